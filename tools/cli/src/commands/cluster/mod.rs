//! `cluster`: creates and changes the cluster file.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use folkmoot_client::{Client, ErrorKind};
use folkmoot_diagnosis::CLUSTER_FILE;
use folkmoot_proto::etcdserverpb::{Member, MemberListRequest};
use folkmoot_text::shell_word;
use futures_util::future::join_all;
use serde_json::json;

use crate::client::{ConnectOptions, TlsOptions};
use crate::failure::{Failure, Result};
use crate::globals::Globals;
use crate::named_contexts::ContextsFile;
use crate::output::{Printer, note, plain};
use crate::settings::cluster_file::{self, Address, ClusterFile, Editor, Secrets};

mod members;
mod rotate;
mod saved_login;

const OWN_PATH: &str = "cluster.yaml";
/// The path that the systemd unit reads.
const SYSTEM_PATH: &str = "/etc/folkmoot/cluster.yaml";
const ROOT: &str = "root";

/// Create a secure cluster, and change its members and keys
///
/// One file describes the cluster. Each member starts from a copy of it, with TLS, authentication, an audit log and
/// compaction, and issues its own certificates. The guide is docs/guides/production.md.
#[derive(Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    command: ClusterCommand,
    /// The cluster file [default: cluster.yaml, or else /etc/folkmoot/cluster.yaml]
    #[arg(long, global = true, value_name = "FILE")]
    cluster_file: Option<PathBuf>,
}

#[derive(Subcommand)]
enum ClusterCommand {
    /// Write the file of a new cluster, and save a context for its administrator
    ///
    /// The context becomes the current one, and --context names it. No file or context is overwritten.
    #[command(after_help = "\
Examples:
  folkmoot cluster init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 \\
    --backup-to s3://backups/folkmoot --context prod
  folkmoot cluster init m1=store.example.com --no-backups
  folkmoot serve --cluster-file cluster.yaml       then, on each machine")]
    Init(InitArgs),
    /// Save a context that logs in as root, with the password in the file
    ///
    /// Run it on a member's machine if you have lost your login. The context becomes the current one.
    #[command(after_help = "\
Examples:
  sudo folkmoot cluster login                      on a member's machine
  folkmoot cluster login --cluster-file prod.yaml --context prod")]
    Login,
    Add(members::AddArgs),
    Remove(members::RemoveArgs),
    Rotate(rotate::RotateArgs),
    /// Print the CA for clients, or the key of the backups
    #[command(after_help = "\
Examples:
  folkmoot cluster export ca > ca.pem
  folkmoot cluster export ca-variable              a line for shop.env
  (umask 077; folkmoot cluster export backup-key > backup.key)")]
    Export {
        /// What to print
        what: Exported,
    },
}

#[derive(Args)]
struct InitArgs {
    /// Each member, with its host name or IP address; HOST:CLIENT_PORT[:PEER_PORT] replaces 2379 and 2380
    #[arg(required = true, value_name = "NAME=HOST", value_parser = member)]
    members: Vec<(String, Address)>,
    /// Destination of the encrypted backups: s3://BUCKET/PREFIX, or file:///DIRECTORY that all members share
    #[arg(long, value_name = "URL", conflicts_with = "no_backups")]
    backup_to: Option<String>,
    /// Take no backups
    #[arg(long)]
    no_backups: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Exported {
    /// The certificates that clients must trust, as PEM
    Ca,
    /// The same as FOLKMOOT_CACERT=...
    CaVariable,
    /// The newest key, for --backup-key-file; --cluster-file has all of them
    BackupKey,
}

fn member(text: &str) -> std::result::Result<(String, Address), &'static str> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=HOST, such as m1=10.0.0.1")?;
    Ok((name.to_owned(), address.parse()?))
}

/// What the subcommands share.
struct Invocation<'a> {
    path: PathBuf,
    globals: &'a Globals,
    printer: Printer,
}

impl ClusterArgs {
    pub async fn run(self, globals: &Globals) -> Result<()> {
        let is_new = matches!(self.command, ClusterCommand::Init(_));
        let is_on_member = !is_new && !Path::new(OWN_PATH).exists() && Path::new(SYSTEM_PATH).exists();
        let default = if is_on_member { SYSTEM_PATH } else { OWN_PATH };
        let path = self.cluster_file.unwrap_or_else(|| default.into());
        let invocation = Invocation { path, globals, printer: globals.printer()? };

        match self.command {
            ClusterCommand::Init(args) => args.run(&invocation),
            ClusterCommand::Login => invocation.log_in().await,
            ClusterCommand::Add(args) => args.run(&invocation).await,
            ClusterCommand::Remove(args) => args.run(&invocation).await,
            ClusterCommand::Rotate(args) => args.run(&invocation).await,
            ClusterCommand::Export { what } => invocation.export(what),
        }
    }
}

impl InitArgs {
    fn run(self, invocation: &Invocation<'_>) -> Result<()> {
        if self.backup_to.is_none() && !self.no_backups {
            return Err(Failure::usage(
                "a cluster needs backups: set --backup-to s3://BUCKET/PREFIX or file:///DIRECTORY, or decline them \
                 with --no-backups",
            ));
        }
        cluster_file::check_members(self.members.iter().map(|(name, address)| (name, address)))
            .map_err(Failure::usage)?;
        let voters = self.members.into_iter().collect();
        let secrets = Secrets::generate().map_err(|error| Failure::new(error.to_string()))?;
        let (text, file) =
            cluster_file::new_text(&voters, self.backup_to.as_deref(), &secrets).map_err(Failure::usage)?;

        // The file is created last, under the lock of the contexts, so that a taken name leaves nothing behind.
        let path = &invocation.path;
        let name = saved_login::save(&file, invocation.globals.context_name(), || create(path, &text))?;

        let lines = [
            format!("Cluster file {} written", path.display()),
            format!("Context {name} is current"),
            String::new(),
            format!("Copy the file to each member. The systemd unit reads {SYSTEM_PATH}; without it, run:"),
            format!("  {}", invocation.serve_command()),
            "Whoever can read the file controls the cluster. Keep a copy in a safe place: a restore needs it.".into(),
        ];
        invocation.printer.print(|| plain::lines(lines), || json!({ "file": path, "context": name }))?;
        if voters.len() % 2 == 0 {
            note("An even number of members survives no more failures than one member fewer.");
        }
        Ok(())
    }
}

/// Warns if this workstation has seen newer secrets than a file has. A restore must still work with it.
pub(super) fn note_if_outdated(path: &Path) {
    if let Ok(file) = ClusterFile::read(path)
        && let Err(reason) = saved_login::check_follows(&file)
    {
        note(&format!(
            "Warning: {reason}. Start the members with the current file, or they use retired keys."
        ));
    }
}

/// Returns the member's setting [`CLUSTER_FILE`]; empty if it runs without a file.
async fn secrets_of_member(connection: &ConnectOptions, endpoint: &str) -> Result<String> {
    let member = connection.member(endpoint).await?;
    let status = member.messages().status_with_real_version(endpoint).await?;
    let mut settings = status.diagnostics.unwrap_or_default().settings.into_iter();
    Ok(settings.find(|setting| setting.flag == CLUSTER_FILE).map(|setting| setting.value).unwrap_or_default())
}

/// Creates a file that only its owner can read. It appears only when it is complete.
fn create(path: &Path, text: &str) -> Result<()> {
    let write = || -> io::Result<()> {
        let folder = path.with_file_name(".");
        let mut draft = tempfile::NamedTempFile::new_in(&folder)?;
        draft.write_all(text.as_bytes())?;
        draft.as_file().sync_all()?;
        draft.persist_noclobber(path)?;
        File::open(folder)?.sync_all()
    };
    write().map_err(|error| {
        let reason = match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "the file exists, and may have the only keys of a cluster".to_owned()
            }
            kind => format!("cannot create the cluster file ({kind})"),
        };
        Failure::new(format!("{reason}: choose another path with --cluster-file; path={}", path.display()))
    })
}

impl Invocation<'_> {
    fn read(&self) -> Result<ClusterFile> {
        ClusterFile::read(&self.path).map_err(Failure::new)
    }

    fn edit(&self) -> Result<Editor> {
        let editor = Editor::open(&self.path).map_err(Failure::new)?;
        saved_login::check_follows(editor.file()).map_err(|reason| self.outdated(reason))?;
        Ok(editor)
    }

    /// Returns the error for a file that lacks secrets which this workstation has seen.
    fn outdated(&self, reason: &str) -> Failure {
        Failure::new(format!(
            "{reason}; use the current one; if no member has used that, run `folkmoot cluster login` with this one; \
             path={}",
            self.path.display()
        ))
    }

    /// Like [`Self::check_is_current`], but also logs in with the context's password, which a new one replaces only when
    /// a member restarts. Fails if the cluster cannot be asked.
    async fn confirm_is_current(&self, file: &ClusterFile) -> Result<()> {
        let of_file = self.connection(file)?;
        let saved = saved_login::password(file).filter(|saved| *saved != file.secrets.root_password);
        let mut reason = String::new();
        for password in saved.into_iter().chain([file.secrets.root_password.clone()]) {
            let connection = ConnectOptions { credentials: Some((ROOT.into(), password)), ..of_file.clone() };
            reason = match connection.try_login().await {
                Ok(Ok(client)) => return self.check_is_current(file, &connection, &client).await,
                Ok(Err(refusal)) => refusal.message().to_owned(),
                Err(failure) => failure.message().to_owned(),
            };
        }
        Err(Failure::new(format!(
            "cannot ask the cluster whether this copy of the file is current, and an outdated one would lose keys: use a \
             member's copy, or pass --force if it is one; {reason}"
        )))
    }

    /// Fails if a member runs with secrets that the file lacks, and warns of a member that it lacks.
    async fn check_is_current(
        &self,
        file: &ClusterFile,
        connection: &ConnectOptions,
        client: &Client,
    ) -> Result<()> {
        let members = client.messages().member_list(MemberListRequest::default()).await?.members;
        let listed = Vec::from_iter(file.members().map(|(_, address)| address.peer_url()));
        for member in members.iter().filter(|member| !member.peer_urls.iter().any(|url| listed.contains(url)))
        {
            note(&format!(
                "The file may be outdated: it lacks the member at {}.",
                member.peer_urls.join(",")
            ));
        }

        let ask =
            async |member: &Member| secrets_of_member(connection, member.client_urls.first()?).await.ok();
        for (member, reported) in members.iter().zip(join_all(members.iter().map(ask)).await) {
            let Some(reported) = reported.filter(|reported| !reported.is_empty()) else { continue };
            let checksum = reported.rsplit(' ').next().unwrap_or_default();
            file.listing().check_follows(checksum).map_err(|reason| {
                Failure::new(format!(
                    "{reason}; copy the file of {:?}; if that one is refused too, two copies were rotated: see \
                     \"Diverged copies\" in docs/reference/cluster-file.md; path={}",
                    member.name,
                    self.path.display()
                ))
            })?;
        }
        Ok(())
    }

    /// Writes a change, and passes it on to the contexts of this cluster.
    fn save(&self, editor: Editor) -> Result<()> {
        let file = editor.save().map_err(Failure::new)?;
        if let Ok(contexts) = ContextsFile::locate()
            && let Err(failure) = saved_login::refresh(&contexts, &file)
        {
            note(&format!("The context is outdated, run `folkmoot cluster login`: {}", failure.message()));
        }
        Ok(())
    }

    /// Returns the command that starts a member from a copy of the file in its working directory.
    fn serve_command(&self) -> String {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        format!("folkmoot serve --cluster-file {}", shell_word(&name))
    }

    /// Returns the options that lead to the file's cluster, and to no other, whatever the current context is.
    fn connection(&self, file: &ClusterFile) -> Result<ConnectOptions> {
        let of_flags = self.globals.connect(|_| None, |_| Ok(String::new()))?;
        let authorities = folkmoot_tls::inline_authorities(file.secrets.ca.bundle().as_bytes());
        Ok(ConnectOptions {
            endpoints: file.endpoints(),
            tls: Some(TlsOptions { authorities: Some(authorities.into()), ..TlsOptions::default() }),
            credentials: Some((ROOT.into(), file.secrets.root_password.clone())),
            password_origin: None,
            token: None,
            ..of_flags
        })
    }

    async fn connect(&self, file: &ClusterFile) -> Result<Client> {
        match self.connection(file)?.try_login().await? {
            Ok(client) => Ok(client),
            Err(error) if error.kind() == ErrorKind::AuthFailed => Err(Failure::new(format!(
                "root has another password than the cluster file: if this file is new, restart a member with it; if \
                 it's outdated, use the current one; if two copies were rotated, see \"Diverged copies\" in \
                 docs/reference/cluster-file.md; if someone has changed the password by hand, run `folkmoot cluster \
                 rotate password --force` and restart a member with the result; path={}",
                self.path.display()
            ))),
            Err(error) => Err(error.into()),
        }
    }

    async fn connect_if_current(&self, file: &ClusterFile) -> Result<Client> {
        let client = self.connect(file).await?;
        self.check_is_current(file, &self.connection(file)?, &client).await?;
        Ok(client)
    }

    async fn log_in(&self) -> Result<()> {
        let file = self.read()?;
        let client = self.connect(&file).await?;
        // If two copies have diverged, neither is current, and someone must be able to log in.
        if let Err(failure) = self.check_is_current(&file, &self.connection(&file)?, &client).await {
            note(&format!("Warning: {}", failure.message()));
        }
        let name = saved_login::save(&file, self.globals.context_name(), || Ok(()))?;
        let text = format!("Context {name} is current, and logs in as {ROOT}");
        self.printer.print(|| plain::lines([text]), || json!({ "context": name }))
    }

    fn export(&self, what: Exported) -> Result<()> {
        let file = self.read()?;
        match (saved_login::check_follows(&file), what) {
            (Ok(()), _) => {}
            // A copy that has diverged may have the only key of some backups.
            (Err(reason), Exported::BackupKey) => {
                note(&format!("Warning: {reason}. Newer backups may need another key."))
            }
            (Err(reason), Exported::Ca | Exported::CaVariable) => return Err(self.outdated(reason)),
        }

        let Secrets { ca, backup_keys, .. } = file.secrets;
        let text = match what {
            Exported::Ca => ca.bundle().trim_end().to_owned(),
            Exported::CaVariable => {
                format!("FOLKMOOT_CACERT={}", folkmoot_tls::inline_authorities(ca.bundle().as_bytes()))
            }
            Exported::BackupKey => backup_keys.first().cloned().unwrap_or_default(),
        };
        self.printer.print(|| format!("{text}\n").into_bytes(), || json!({ "value": text }))
    }
}
