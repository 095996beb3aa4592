//! `render`: files from templates. A file is replaced only after all templates have rendered and all checks have passed.

mod sources;
mod templates;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tempfile::TempPath;
use tokio::time::{Instant, timeout};

use self::sources::Sources;
use self::templates::Templates;
use super::Context;
use super::config::ReaderArgs;
use crate::args::duration;
use crate::child::Running;
use crate::failure::{Failure, Result};
use crate::output::note;
use crate::signals::StopRequests;

/// A check or a reload may fail for a reason that passes without a change in the store.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Write files from Jinja templates over configuration, services and keys, and keep them current
///
/// A template calls config(NAMESPACE), service(NAME), services(), key(KEY) and keys(PREFIX). An undefined
/// value is an error. If a template or a check fails, all files stay as they are, and `config readers`
/// shows the release as rejected.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot render hosts.j2:hosts --once
  folkmoot render nginx.j2:/etc/nginx/nginx.conf \\
    --check 'nginx -t -c $FOLKMOOT_FILE' --reload 'nginx -s reload'

A template:
  {% for one in service('api') %}server {{ one.addr }};{% endfor %}
  keepalive_timeout {{ config('edge').keepalive }};")]
pub struct RenderArgs {
    /// Template, and the file to write
    #[arg(required = true, value_name = "TEMPLATE:FILE", value_parser = pair)]
    files: Vec<(String, PathBuf)>,
    /// Shell command that must accept each new file first; FOLKMOOT_FILE is its path, FOLKMOOT_TARGET its destination
    #[arg(long, value_name = "COMMAND")]
    check: Option<String>,
    /// Shell command to run after files were replaced
    #[arg(long, value_name = "COMMAND")]
    reload: Option<String>,
    /// Write the files, and exit
    #[arg(long)]
    once: bool,
    /// Shortest pause between two updates
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Time after which a check or a reload is killed, and counts as failed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    timeout: Duration,
    /// Permissions of the files, in octal [default: those of the old file, or else 600]
    #[arg(long, value_parser = |text: &str| u32::from_str_radix(text, 8))]
    mode: Option<u32>,
    /// Namespace of the services, unless a template passes one as the last argument
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    #[command(flatten)]
    reader: ReaderArgs,
}

fn pair(text: &str) -> std::result::Result<(String, PathBuf), &'static str> {
    let (template, file) =
        text.split_once(':').filter(|(_, file)| !file.is_empty()).ok_or("expected TEMPLATE:FILE")?;
    Ok((template.to_owned(), file.into()))
}

fn target_of(file: &Path) -> io::Result<PathBuf> {
    file.canonicalize().or_else(|_| std::path::absolute(file))
}

impl RenderArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let mut targets = BTreeSet::new();
        for (_, file) in &self.files {
            if !targets.insert(target_of(file)?) {
                return Err(Failure::usage(format!(
                    "two templates have the same file; file={}",
                    file.display()
                )));
            }
        }
        let templates = Templates::load(
            self.files.iter().map(|(template, _)| template.clone()).collect(),
            &self.namespace,
        )?;
        let mut sources = Sources::new(context.connect.lazy()?, &self.reader);
        let result = self.follow(&templates, &mut sources).await;
        sources.withdraw().await;
        result
    }

    async fn follow(&self, templates: &Templates, sources: &mut Sources<'_>) -> Result<()> {
        let mut stop_requests = StopRequests::listen()?;
        loop {
            let replace = async { self.replace(&templates.render(sources).await?).await };
            let mut result = tokio::select! {
                result = replace => result,
                () = stop_requests.next() => return if self.once { Err(Failure::new("interrupted")) } else { Ok(()) },
            };
            if let Some(reload) =
                self.reload.as_ref().filter(|_| self.reload_mark().exists() && result.is_ok())
            {
                result = self
                    .shell("reload", reload, &[])
                    .await
                    .and_then(|()| Ok(fs::remove_file(self.reload_mark())?));
            }
            if self.once {
                return result;
            }
            let result = result.map_err(|failure| failure.message().to_owned()).inspect_err(|why| note(why));
            sources.confirm(&result);
            let pause = async {
                let start = Instant::now();
                let _ = timeout(if result.is_ok() { Duration::MAX } else { RETRY_AFTER }, sources.changed())
                    .await;
                while timeout(self.interval.saturating_sub(start.elapsed()), sources.changed()).await.is_ok()
                    && start.elapsed() < self.interval
                {}
            };
            tokio::select! {
                () = pause => {}
                () = stop_requests.next() => return Ok(()),
            }
        }
    }

    /// Returns the file that exists while a reload is due. The next process would find no other reason for one.
    fn reload_mark(&self) -> PathBuf {
        let (_, first) = &self.files[0];
        first.with_file_name(format!(".folkmoot-{}.reload", first.file_name().unwrap_or_default().display()))
    }

    async fn replace(&self, texts: &[String]) -> Result<()> {
        let failed = |file: &Path, error: io::Error| {
            Failure::new(format!("cannot write: {error}; file={}", file.display()))
        };
        let mut checked = Vec::new();
        for ((_, file), text) in self.files.iter().zip(texts) {
            let Some((new, target)) = self.stage(file, text).map_err(|error| failed(file, error))? else {
                continue;
            };
            if let Some(check) = &self.check {
                let variables = [("FOLKMOOT_FILE", new.as_os_str()), ("FOLKMOOT_TARGET", file.as_os_str())];
                self.shell(&format!("check of {}", file.display()), check, &variables).await?;
            }
            checked.push((new, target));
        }
        if self.reload.is_some() && !checked.is_empty() {
            File::create(self.reload_mark()).map_err(|error| failed(&self.reload_mark(), error))?;
        }
        for (new, target) in checked {
            new.persist(&target).map_err(|error| failed(&target, error.error))?;
            File::open(target.with_file_name(""))
                .and_then(|folder| folder.sync_all())
                .map_err(|error| failed(&target, error))?;
            note(&format!("wrote {}", target.display()));
        }
        Ok(())
    }

    /// Writes `text` beside the file, unless the file has it. Also returns the file's path without links.
    fn stage(&self, file: &Path, text: &str) -> io::Result<Option<(TempPath, PathBuf)>> {
        let target = target_of(file)?;
        let old = fs::metadata(&target).ok();
        if old.as_ref().is_some_and(|old| !old.is_file()) {
            return Err(io::Error::other("not a regular file"));
        }
        if fs::read(&target).is_ok_and(|old| old == text.as_bytes()) {
            return Ok(None);
        }
        // The name matches no pattern such as `*.conf`, so no program includes it before the check.
        let mut new = tempfile::Builder::new().prefix(".folkmoot-").tempfile_in(target.with_file_name(""))?;
        new.write_all(text.as_bytes())?;
        if let Some(old) = &old {
            fchown(&new, Some(old.uid()), Some(old.gid()))?;
        }
        new.as_file().set_permissions(Permissions::from_mode(
            self.mode.or(old.map(|old| old.mode())).unwrap_or(0o600),
        ))?;
        new.as_file().sync_all()?;
        Ok(Some((new.into_temp_path(), target)))
    }

    async fn shell(&self, purpose: &str, line: &str, variables: &[(&str, &OsStr)]) -> Result<()> {
        let mut running =
            Running::start(&["sh".into(), "-c".into(), line.into()], variables.iter().copied())?;
        match timeout(self.timeout, running.wait()).await.ok().transpose()? {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(Failure::new(format!("{purpose} failed with {status}"))),
            None => {
                running.stop(Duration::ZERO).await?;
                Err(Failure::new(format!("{purpose} did not end in time; timeout={:?}", self.timeout)))
            }
        }
    }
}
