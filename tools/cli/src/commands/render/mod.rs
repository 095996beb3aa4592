//! `render`: files from templates. A file is replaced only after all templates have rendered and all checks have passed.

mod errors;
mod files;
mod filters;
mod includes;
mod limit;
mod lists;
mod namespace;
mod operators;
mod owner;
mod predicates;
mod rewrite;
mod sources;
mod templates;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use folkmoot_client::Client;
use folkmoot_client::recipes::config::ConfigBuilder;
use tokio::time::{Instant, timeout};

use self::files::{FileArgs, Previous, ReloadMark, target_of, unwritable};
use self::includes::Includes;
use self::sources::Sources;
use self::templates::Templates;
use super::config::{BatchArgs, ReaderArgs};
use crate::child::{CredentialArgs, Running};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{self, Printer, note, note_with_environment};
use crate::signals::StopRequests;
use crate::values::duration;

/// A check or a reload may fail for a reason that passes without a change in the store.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Pause before the application receives texts again that it has refused, because each attempt may stop it.
const REFUSAL_PAUSE: Duration = Duration::from_secs(300);
/// Time that a batch allows for reading the store and writing the files.
const BATCH_MARGIN: Duration = Duration::from_secs(5);

/// Write files from Jinja templates, and keep them current
///
/// A template calls config(NAMESPACE), service(NAME), services(), key(KEY), keys(PREFIX) and env(NAME). It
/// has the filters of Jinja, and b64encode, b64decode, tojson, fromjson, toyaml and fromyaml. An undefined
/// value is an error. If a template, a check or the reload fails, the release is rejected, and the files
/// continue with the last good one.
#[derive(Args)]
#[command(group = ArgGroup::new("commands").multiple(true))]
#[command(mut_arg("batch_percent", |flag| flag.requires("reload")))]
#[command(after_help = "\
Examples:
  folkmoot render hosts.j2:hosts --once
  folkmoot render app.j2:app.yaml --include-dir parts --owner app --mode 640
  folkmoot render nginx.j2:/etc/nginx/nginx.conf \\
    --check 'nginx -t -c $FOLKMOOT_FILE' --reload 'nginx -s reload'

A template:
  {% for one in service('api') %}server {{ one.addr }};{% endfor %}
  keepalive_timeout {{ config('edge').keepalive }};")]
pub struct RenderArgs {
    /// Template, and the file to write
    #[arg(required = true, value_name = "TEMPLATE:FILE", value_parser = pair)]
    files: Vec<(String, PathBuf)>,
    /// Shell command that must accept each new file first; FOLKMOOT_FILE is its path, FOLKMOOT_TARGET its destination; may be repeated
    #[arg(long, value_name = "COMMAND", group = "commands")]
    check: Vec<String>,
    /// Shell command to run after files were replaced, by the readers of a release in batches; may be repeated
    #[arg(long, value_name = "COMMAND", group = "commands")]
    reload: Vec<String>,
    /// Folder of the files for include, import and extends; may be repeated (experimental)
    #[arg(long, value_name = "DIR")]
    include_dir: Vec<PathBuf>,
    /// Write the files, and exit
    #[arg(long, conflicts_with = "interval")]
    once: bool,
    /// Print the texts with their secrets hidden, and exit; write no file and run no command
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, print the secrets too (experimental)
    #[arg(long, requires = "dry_run")]
    show_secrets: bool,
    /// Shortest pause between two updates (experimental)
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Time after which a check or a reload is killed, and counts as failed
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration, requires = "commands")]
    timeout: Duration,
    /// Keep the last good configurations here, to start while the newest is rejected
    #[arg(long, value_name = "DIR", conflicts_with = "once")]
    cache_dir: Option<PathBuf>,
    #[command(flatten)]
    writing: FileArgs,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    batches: BatchArgs,
    /// Registry namespace of the services, unless a template passes one as the last argument
    #[arg(long, value_name = "NAMESPACE", default_value = "default")]
    namespace: String,
    #[command(flatten)]
    reader: ReaderArgs,
}

fn pair(text: &str) -> std::result::Result<(String, PathBuf), &'static str> {
    match text.split_once(':') {
        Some((template, file)) if !file.is_empty() => Ok((template.to_owned(), file.into())),
        _ => Err("expected TEMPLATE:FILE"),
    }
}

/// Texts with which the reload failed, while it succeeded with the restored files.
struct Refused {
    texts: Vec<String>,
    failure: Failure,
    at: Instant,
}

impl Refused {
    /// Repeats the failure for the same texts, until the pause has passed.
    fn check(&self, texts: &[String]) -> Result<()> {
        if self.texts == texts && self.at.elapsed() < REFUSAL_PAUSE {
            Err(self.failure.clone())
        } else {
            Ok(())
        }
    }
}

impl RenderArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let includes = Includes::open(&self.include_dir)?;
        let names: Vec<_> = self.files.iter().map(|(template, _)| template.as_str()).collect();
        self.check_targets(&names, &includes)?;
        let templates = Templates::load(&names, includes, &self.namespace, self.credentials)?;

        let store_timeout = context.connect.command_timeout;
        let reader =
            |store: &Client, namespace: &str| self.reader_of(store, namespace).initial_timeout(store_timeout);
        let mut sources = Sources::new(context.connect.lazy()?, &reader);

        let result = if self.dry_run {
            self.preview(&templates, &mut sources).await.and_then(|texts| self.print(context.printer, &texts))
        } else {
            self.follow(&templates, &mut sources).await
        };
        sources.withdraw().await;
        result
    }

    /// Fails if two templates write the same file, or if a written file or the cache could be read as a template.
    fn check_targets(&self, templates: &[&str], includes: &Includes) -> Result<()> {
        let templates: Vec<_> = templates.iter().flat_map(|name| Path::new(name).canonicalize()).collect();
        let mut targets = BTreeSet::new();
        for (_, file) in &self.files {
            let refuse = |why: &str| Err(Failure::usage(format!("{why}; file={}", file.display())));
            let target = target_of(file).map_err(|error| unwritable(file, error))?;
            if templates.contains(&target) || includes.contains(&target) {
                return refuse(
                    "values would become template code, write the file outside the templates and --include-dir",
                );
            }
            if !targets.insert(target) {
                return refuse("two templates have the same file");
            }
        }

        if let Some(dir) = &self.cache_dir
            && target_of(dir).is_ok_and(|dir| includes.contains(&dir))
        {
            return Err(Failure::usage(
                "values would become template code, put --cache-dir outside --include-dir",
            ));
        }
        Ok(())
    }

    /// Returns the reader of a configuration namespace. With `--reload`, the readers apply a release in batches.
    fn reader_of(&self, store: &Client, namespace: &str) -> ConfigBuilder<serde_json::Value> {
        let mut builder = self.reader.builder(store, namespace);
        if self.once || self.dry_run {
            return builder.once();
        }
        if let Some(dir) = &self.cache_dir {
            builder = builder.cache_dir(dir);
        }
        if self.reload.is_empty() {
            return builder;
        }

        let checks = self.files.len() * self.check.len();
        // A failed reload is followed by one with the old files.
        let reloads = 2 * self.reload.len();
        // A batch must allow each of these commands its full timeout.
        let limit = self.timeout * (checks + reloads) as u32 + self.interval + BATCH_MARGIN;
        builder.begin_with_cache().rolling_restart(self.batches.with_times(limit, self.interval))
    }

    /// Returns the texts for `--dry-run`.
    async fn preview(&self, templates: &Templates, sources: &mut Sources<'_>) -> Result<Vec<String>> {
        let mut texts = templates.render(sources).await?;
        if self.show_secrets {
            return Ok(texts);
        }

        for (index, (text, (template, _))) in texts.iter_mut().zip(&self.files).enumerate() {
            let masked = templates.render_masked(index, text, sources).await?.ok_or_else(|| {
                let why = "template works, but computes with a secret; pass --show-secrets to print its text";
                Failure::new(format!("{why}; template={template}"))
            })?;
            if masked != *text {
                note(&format!("secrets are hidden, --show-secrets prints them; template={template}"));
            }
            *text = masked;
        }
        Ok(texts)
    }

    /// Fails if a text that depends on a secret would go into a file that everyone can read.
    async fn check_privacy(
        &self,
        templates: &Templates,
        sources: &mut Sources<'_>,
        texts: &[String],
    ) -> Result<()> {
        for (index, (text, (_, file))) in texts.iter().zip(&self.files).enumerate() {
            if self.writing.would_expose(file, text.as_bytes())
                && templates.render_masked(index, text, sources).await?.as_ref() != Some(text)
            {
                let why = "the text has a secret, and everyone can read the file; run `chmod o-r` on it, or set --mode";
                return Err(Failure::new(format!("{why}; file={}", file.display())));
            }
        }
        Ok(())
    }

    fn print(&self, printer: Printer, texts: &[String]) -> Result<()> {
        if printer.is_json() {
            let files = self.files.iter().map(|(_, file)| file.to_string_lossy());
            let documents =
                files.zip(texts).map(|(file, text)| serde_json::json!({ "file": file, "text": text }));
            return printer.print(Vec::new, || documents.collect());
        }

        for ((_, file), text) in self.files.iter().zip(texts) {
            note(&format!("would write {}", file.display()));
            output::write(text.as_bytes())?;
        }
        Ok(())
    }

    /// Updates the files after each change, until a stop request; with `--once` a single time. An update renders the
    /// templates, replaces the files, runs the reload, and reports the result to the publishers.
    async fn follow(&self, templates: &Templates, sources: &mut Sources<'_>) -> Result<()> {
        let mut stop_requests = StopRequests::listen()?;
        let (_, first_file) = &self.files[0];
        let mut mark = ReloadMark::open(first_file)?;
        let mut retry_at = None;
        // The texts with which the application has failed to reload, while it works with the old files.
        let mut refused: Option<Refused> = None;

        loop {
            // The mark is set while the application has not loaded the files on disk.
            let were_files_loaded = !mark.is_set();
            let replace = async {
                let texts = templates.render(sources).await?;
                if let Some(refused) = &refused {
                    refused.check(&texts)?;
                }
                refused = None;
                self.check_privacy(templates, sources, &texts).await?;
                let previous = self.replace(&texts, &mut mark).await?;
                Ok::<_, Failure>((texts, previous))
            };
            let replaced = tokio::select! {
                replaced = replace => replaced,
                () = stop_requests.next() => {
                    return if self.once { Err(Failure::new("interrupted")) } else { Ok(()) };
                }
            };

            // A release that has reached the application gets no second try, because each one may stop the
            // application.
            let may_retry = replaced.is_err();
            let result = match replaced {
                Ok((texts, previous)) if were_files_loaded => {
                    let result = self.reload_or_restore(&previous, &mut mark).await;
                    // A cleared mark means that the reload has succeeded with the restored files.
                    if let Err(failure) = &result
                        && !mark.is_set()
                    {
                        refused = Some(Refused { texts, failure: failure.clone(), at: Instant::now() });
                    }
                    result
                }
                // The old files have failed too, and the application may need the new ones to start.
                Ok(_) => self.reload(&mut mark).await,
                Err(failure) => Err(failure),
            };
            if self.once {
                return result;
            }

            let conclude = async {
                if let Err(failure) = result {
                    note(failure.message());
                    retry_at = Some(Instant::now() + RETRY_AFTER);
                    let has_fallback = sources.reject(failure.message(), may_retry).await;
                    if has_fallback {
                        // Skips the pause, so that the next update applies the last good values at once.
                        return note("release rejected, continuing with the last good one");
                    }
                } else {
                    sources.accept().await;
                    sources.retain(|source| templates.uses(source));
                }
                self.pause(sources, &mut retry_at).await;
            };
            tokio::select! {
                () = conclude => {}
                () = stop_requests.next() => return Ok(()),
            }
        }
    }

    /// Waits for a change or for `retry_at`, and collects further changes until the interval has passed.
    async fn pause(&self, sources: &mut Sources<'_>, retry_at: &mut Option<Instant>) {
        let start = Instant::now();
        let until_retry = retry_at.map_or(Duration::MAX, |at| at.saturating_duration_since(start));
        // A change and the timeout both end this wait.
        let _ = timeout(until_retry, sources.changed()).await;
        if retry_at.take_if(|at| *at <= Instant::now()).is_some() {
            sources.retry().await;
        }

        while let Some(rest) = self.interval.checked_sub(start.elapsed()) {
            let _ = timeout(rest, sources.changed()).await;
        }
    }

    /// Checks and writes the files that differ. Returns their old contents, or restores these after a failure.
    async fn replace(&self, texts: &[String], mark: &mut ReloadMark) -> Result<Vec<Previous>> {
        let mut checked = Vec::new();
        for ((_, file), text) in self.files.iter().zip(texts) {
            let failed = |error| unwritable(file, error);
            let Some(mut staged) = self.writing.stage(file, text.as_bytes()).map_err(failed)? else {
                continue;
            };

            for check in &self.check {
                let copy = staged.copy_path().map_err(failed)?;
                let variables = [("FOLKMOOT_FILE", copy.as_os_str()), ("FOLKMOOT_TARGET", file.as_os_str())];
                self.shell(&format!("check of {}", file.display()), check, &variables).await?;
            }
            checked.push((file, staged));
        }

        // The mark records that a reload is due. It is set before the first write, and reset if the writes are undone.
        let was_reload_due = mark.is_set();
        if !self.reload.is_empty() && !checked.is_empty() {
            mark.set();
        }

        let mut previous = Vec::new();
        for (file, mut staged) in checked {
            previous.extend(staged.take_previous());
            if let Err(error) = staged.commit() {
                self.restore(&previous);
                if !was_reload_due {
                    mark.clear();
                }
                return Err(unwritable(file, error));
            }
            note_with_environment(&format!("wrote {}", file.display()));
        }
        Ok(previous)
    }

    /// Runs the reload, if one is due.
    async fn reload(&self, mark: &mut ReloadMark) -> Result<()> {
        if mark.is_set() && !self.reload.is_empty() {
            for reload in &self.reload {
                self.shell("reload", reload, &[]).await?;
            }
            mark.clear();
        }
        Ok(())
    }

    /// Runs the reload, and returns its result. Restores the old files if the reload fails, because the application
    /// would not start again with the new ones.
    async fn reload_or_restore(&self, previous: &[Previous], mark: &mut ReloadMark) -> Result<()> {
        let result = self.reload(mark).await;
        if result.is_err() && !previous.is_empty() {
            self.restore(previous);
            if let Err(failure) = self.reload(mark).await {
                note(&format!("with the restored files, {}", failure.message()));
            }
        }
        result
    }

    fn restore(&self, previous: &[Previous]) {
        for file in previous {
            self.writing.restore(file);
        }
    }

    /// Runs `line` with `sh -c`. Fails unless it succeeds within `--timeout`; `purpose` names it in the error.
    async fn shell(&self, purpose: &str, line: &str, variables: &[(&str, &OsStr)]) -> Result<()> {
        let command = ["sh".into(), "-c".into(), line.into()];
        let mut running = Running::start_withholding(&command, variables.iter().copied(), self.credentials)?;

        let Ok(status) = timeout(self.timeout, running.wait()).await else {
            let kill_after = Duration::ZERO;
            running.stop(kill_after).await?;
            return Err(Failure::new(format!("{purpose} did not end in time; timeout={:?}", self.timeout)));
        };
        let status = status?;
        if !status.success() {
            return Err(Failure::new(format!("{purpose} failed with {status}")));
        }
        Ok(())
    }
}
