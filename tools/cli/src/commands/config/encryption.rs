//! The commands for encrypted secrets: `config keygen`, `recipients`, `encrypt` and `purge`.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use folkmoot_client::recipes::config::{Config, Purge};
use folkmoot_client::unstable::config::generate_key;
use serde_json::json;

use super::content;
use super::publish::ReleaseArgs;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{log_warnings, note, plain};

/// Only the owner may read a private key.
const KEY_FILE_MODE: u32 = 0o600;

#[derive(Args)]
pub(super) struct KeyFileArgs {
    /// File with the private age keys that decrypt secrets [default: FOLKMOOT_AGE_KEY_FILE]
    #[arg(long, value_name = "FILE")]
    age_key_file: Option<PathBuf>,
}

impl KeyFileArgs {
    pub fn apply(&self, config: Config) -> Config {
        match &self.age_key_file {
            Some(file) => config.age_key_file(file),
            None => config,
        }
    }
}

#[derive(Args)]
pub(super) struct PinArgs {
    /// Fail unless the secrets have exactly these recipients, with commas [default: FOLKMOOT_EXPECT_RECIPIENTS]
    #[arg(long, value_name = "KEYS", value_delimiter = ',')]
    expect_recipients: Vec<String>,
}

impl PinArgs {
    pub fn apply(&self, config: Config) -> Config {
        if self.expect_recipients.is_empty() {
            config
        } else {
            config.expect_recipients(&self.expect_recipients)
        }
    }
}

#[derive(Subcommand)]
pub(super) enum EncryptionCommand {
    /// Write a new private age key to a file, and print its public key
    #[command(after_help = "Examples:\n  folkmoot config keygen shop.key")]
    Keygen {
        /// File; it must not exist
        file: PathBuf,
        /// Create a post-quantum key, which adds 2 KiB to each secret (experimental)
        #[arg(long)]
        post_quantum: bool,
    },
    /// Manage the public keys to which the secrets of a namespace are encrypted
    #[command(subcommand)]
    Recipients(RecipientsCommand),
    /// Print the ciphertext of the secret on standard input, to write it into a file
    ///
    /// The line break after a single line is dropped. The schema cannot check such a secret.
    #[command(after_help = "Examples:\n  folkmoot config encrypt shop < password.txt")]
    Encrypt {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        pin: PinArgs,
    },
    /// Remove all replaced secrets from the releases of a namespace
    ///
    /// The releases keep their other values. No rollback restores a purged secret.
    #[command(after_help = "Examples:\n  folkmoot config purge shop")]
    Purge {
        /// Configuration namespace
        namespace: String,
    },
}

#[derive(Subcommand)]
pub(super) enum RecipientsCommand {
    /// Replace the recipients, and encrypt all secrets to them, in one release
    ///
    /// The schema marks the secrets. If any are already encrypted, this needs a key that decrypts them.
    #[command(after_help = "\
Examples:
  folkmoot config recipients set shop age1...
  folkmoot config recipients set shop age1... age1... --age-key-file shop.key")]
    Set {
        /// Configuration namespace
        namespace: String,
        /// Public keys, as printed by `config keygen` or age-keygen
        #[arg(required = true, value_delimiter = ',')]
        recipients: Vec<String>,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Print the recipients, one on each line
    #[command(after_help = "Examples:\n  folkmoot config recipients get shop")]
    Get {
        /// Configuration namespace
        namespace: String,
    },
    /// Delete all recipients, and store the secrets in the clear again
    #[command(
        after_help = "Examples:\n  folkmoot config recipients delete shop --decrypt --age-key-file shop.key"
    )]
    Delete {
        /// Configuration namespace
        namespace: String,
        /// Confirm that the store and its backups receive the secrets in the clear
        #[arg(long, required = true)]
        decrypt: bool,
        #[command(flatten)]
        release: ReleaseArgs,
    },
}

impl EncryptionCommand {
    pub async fn run(self, context: &Context) -> Result<()> {
        log_warnings();
        let printer = context.printer;
        match self {
            Self::Keygen { file, post_quantum } => {
                let (private, public) = generate_key(post_quantum);
                write_key(&file, &private).map_err(|error| {
                    Failure::new(format!("key was not written: {error}; file={}", file.display()))
                })?;
                printer.print(|| plain::lines([&public]), || json!({ "recipient": public }))
            }
            Self::Recipients(command) => command.run(context).await,
            Self::Encrypt { namespace, pin } => {
                let config = pin.apply(context.store().await?.config(namespace));
                let ciphertext = config.encrypt(&secret_from_stdin()?).await?;
                printer.print(|| plain::lines([&ciphertext]), || json!({ "ciphertext": ciphertext }))
            }
            Self::Purge { namespace } => {
                let purge = context.store().await?.config(namespace).purge().await?;
                printer.print(|| plain::lines(describe(&purge)), || json!(purge))
            }
        }
    }
}

impl RecipientsCommand {
    async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        match self {
            Self::Set { namespace, recipients, release } => {
                let config = release.config(&store, &namespace);
                let (items, _) = config.items().await?;
                let was_encrypted = config.recipients().await.is_ok_and(|old| !old.is_empty());
                release.run(context, &config, config.publish().recipients(recipients)).await?;
                if was_encrypted && !items.is_empty() {
                    note("the old keys still decrypt earlier releases, `config purge` removes their secrets");
                } else if !items.is_empty() {
                    note(
                        "the store's history and backups still have the secrets in the clear, so change them",
                    );
                }
                Ok(())
            }
            Self::Delete { namespace, release, decrypt: _ } => {
                let config = release.config(&store, &namespace);
                release.run(context, &config, config.publish().recipients(Vec::<String>::new())).await
            }
            Self::Get { namespace } => {
                let recipients = store.config(&namespace).recipients().await?;
                if recipients.is_empty() {
                    let text = "namespace has no recipients, its secrets are not encrypted";
                    return Err(Failure::new(format!("{text}; namespace={namespace:?}")));
                }
                context.printer.print(|| plain::lines(&recipients), || json!({ "recipients": recipients }))
            }
        }
    }
}

/// Creates a key file. It never replaces one, because the old key may be the only one for some secrets.
fn write_key(path: &Path, key: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(KEY_FILE_MODE).open(path)?;
    let written = file.write_all(key.as_bytes()).and_then(|()| file.sync_all());
    if written.is_err() {
        // The caller needs the first error.
        let _ = fs::remove_file(path);
    }
    written
}

fn secret_from_stdin() -> Result<String> {
    let text = content(Path::new("-"))?;
    let lines: Vec<_> = text.lines().filter(|line| !line.is_empty()).collect();
    match lines[..] {
        [] => Err(Failure::usage("secret is empty, pass it on standard input")),
        [only] => Ok(only.to_owned()),
        _ => Ok(text.clone()),
    }
}

/// Returns the result of a purge, and the copies that it cannot reach.
fn describe(purge: &Purge) -> Vec<String> {
    let Purge { releases, revision, unencrypted, .. } = purge;
    let result = if releases.is_empty() {
        "no release has a replaced secret".to_owned()
    } else {
        format!("replaced secrets removed; releases={releases:?}")
    };

    let mut lines = vec![
        result,
        "Copies of replaced secrets remain:".to_owned(),
        format!(
            "  in the history of the store, until `folkmoot compact {revision}` or an automatic compaction"
        ),
        "  on the disks of the members, until `folkmoot defrag --cluster`, and until their logs are replaced"
            .to_owned(),
        "  in all backups and snapshots from before that compaction, until you delete them".to_owned(),
        "  in the cache of each reader that has not accepted a later release".to_owned(),
        "  in a failed release's reason, if an application quoted one before the schema marked any"
            .to_owned(),
        "If a secret was ever stored in the clear, change it where it is valid.".to_owned(),
    ];
    if !unencrypted.is_empty() {
        lines.push(format!(
            "Secrets in use are not encrypted, see `config recipients set`; items={unencrypted:?}"
        ));
    }
    lines
}
