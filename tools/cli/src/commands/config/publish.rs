//! The commands that write a release.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand};
use folkmoot_client::Client;
use folkmoot_client::recipes::config::{
    Config, Lookup, Publish, Release, ReleaseAction, ReleaseKind, Secrets,
};
use folkmoot_client::unstable::config::ModelCheck;
use serde_json::{Value, json};

use super::encryption::{KeyFileArgs, PinArgs};
use super::wait::WaitArgs;
use super::{LookupArgs, attribute, content, diff, folder, no_item, other_side, status, unreadable};
use crate::commands::kv::value_from_stdin;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{log_warnings, note, plain};

#[derive(Subcommand)]
pub(super) enum PublishCommand {
    /// Set one value or a whole item
    ///
    /// A dotted path such as db.pool_size edits the value in the file that holds it, and keeps the rest
    /// of that file. A name that ends in a format's suffix, has a slash or exists is an item.
    ///
    /// Rejects a value that does not parse or violates the schema, and an item that contradicts another
    /// one, such as limits/rps if limits.json contains rps. Without --force, it also rejects a value or a
    /// name that the models of all running readers would; `config settings` lists what they take.
    ///
    /// Also rejects the change if the namespace was modified since --rev, or
    /// since this command began to read --file: an edit in a pipeline does not overwrite another
    /// user's change.
    #[command(after_help = "\
Examples:
  folkmoot config set gateway debug true -m 'find the slow route'
  folkmoot config set gateway db.pool_size 20      wherever it is stored
  folkmoot config set gateway rps 20 --wait --rollback-on-reject
  folkmoot config set gateway rps 20 --percent 10  for some readers first
  folkmoot config set gateway limits.yaml --file limits.yaml
  folkmoot config set gateway limits.yaml --file limits.yaml --rev 41
                                                   only if unchanged since 41
  folkmoot config get gateway limits.yaml | sed s/10/20/ |
    folkmoot config set gateway limits.yaml --file -")]
    Set {
        /// Configuration namespace
        namespace: String,
        /// Dotted path or item
        path: String,
        /// Value; required without --file
        #[arg(allow_negative_numbers = true)]
        value: Option<String>,
        /// Read the value from this file; - for standard input
        #[arg(long, value_name = "FILE", conflicts_with = "value")]
        file: Option<PathBuf>,
        #[command(flatten)]
        lookup: LookupArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Delete values or items in one transaction
    #[command(after_help = "\
Examples:
  folkmoot config delete gateway debug
  folkmoot config delete gateway debug limits.yaml both at one revision")]
    Delete {
        /// Configuration namespace
        namespace: String,
        /// Dotted paths or items
        #[arg(required = true)]
        paths: Vec<String>,
        #[command(flatten)]
        lookup: LookupArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Copy an encrypted secret to another namespace or environment
    ///
    /// A ciphertext is valid only in its own namespace, so this decrypts it with your key and encrypts it
    /// for the destination's recipients. The destination's schema cannot check it.
    #[command(after_help = "\
Examples:
  folkmoot config copy-secret shop billing db.password --age-key-file shop.key
  folkmoot config copy-secret shop shop db.password --environment prod \\
        --from-environment staging --age-key-file staging.key")]
    CopySecret {
        /// Configuration namespace that has the secret
        source: String,
        /// Configuration namespace that receives it
        destination: String,
        /// Dotted path or item
        path: String,
        /// Dotted path or item in the destination [default: the same]
        new_path: Option<String>,
        /// Environment of the source; '' for none [default: that of the destination]
        #[arg(long, value_name = "NAME")]
        from_environment: Option<String>,
        #[command(flatten)]
        lookup: LookupArgs,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Make a namespace equal to a folder, in one release
    ///
    /// Each file is an item. Items without a file are deleted. Hidden files and the leftovers of editors,
    /// such as db.yaml~, are skipped. An unchanged folder makes no release. An encrypted secret stays if it
    /// has no file, or is "***".
    #[command(after_help = "\
Examples:
  folkmoot config apply deploy/gateway --dry-run   checks, and prints the diff
  folkmoot config apply deploy/gateway -m 'commit 3f2a1c' --wait
  folkmoot config apply . --namespace gateway --schema ../gateway.json")]
    Apply {
        /// Folder
        dir: PathBuf,
        /// Configuration namespace [default: the name of the folder]
        #[arg(long)]
        namespace: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Publish the items of an earlier release again; during a rollout, abort it
    ///
    /// If the newest release is a rollback itself, --release is required.
    #[command(after_help = "\
Examples:
  folkmoot config rollback gateway                 takes the last change back
  folkmoot config rollback gateway --dry-run       checks, and prints the diff
  folkmoot config rollback gateway --release 7 --wait")]
    Rollback {
        /// Configuration namespace
        namespace: String,
        /// Release [default: the last one with other items]
        #[arg(long = "release", value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
        to: Option<i64>,
        #[command(flatten)]
        preview: PreviewArgs,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Select other readers for the running rollout
    ///
    /// To start a rollout, pass --label or --percent to set, delete or apply.
    #[command(group(ArgGroup::new("readers").args(["label", "percent"]).required(true).multiple(true)))]
    #[command(after_help = "Examples:\n  folkmoot config rollout gateway --percent 50 --wait")]
    Rollout {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Publish the values of the rollout to all readers
    #[command(after_help = "\
Examples:
  folkmoot config promote gateway --dry-run        checks, and prints the diff
  folkmoot config promote gateway --rev 41 --wait  only if unchanged since 41")]
    Promote {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        preview: PreviewArgs,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// End the rollout, and return its readers to the values of all others
    #[command(after_help = "Examples:\n  folkmoot config abort gateway -m 'latency has doubled'")]
    Abort {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        preview: PreviewArgs,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Make a failed release pending again, so that all readers give it another try
    ///
    /// Use it when the cause lay elsewhere, as with a canary that was killed. `config history` shows the reason.
    #[command(after_help = "Examples:\n  folkmoot config retry gateway --wait")]
    Retry {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete a namespace with its items, its schema and all its releases (experimental)
    ///
    /// Fails while `config readers` lists a reader. No rollback restores a deleted namespace.
    #[command(after_help = "Examples:\n  folkmoot config delete-namespace gatway")]
    DeleteNamespace {
        /// Configuration namespace
        namespace: String,
        /// Delete it although it has readers; they receive a configuration without items
        #[arg(long)]
        force: bool,
    },
    /// Manage the JSON Schema that each publication must match
    #[command(subcommand)]
    Schema(SchemaCommand),
}

#[derive(Subcommand)]
pub(super) enum SchemaCommand {
    /// Store a schema; the current items must match it
    ///
    /// Mark a secret with "writeOnly": true or "format": "password".
    #[command(after_help = "Examples:\n  folkmoot config schema set gateway schema.json")]
    Set {
        /// Configuration namespace
        namespace: String,
        /// File; - for standard input
        file: PathBuf,
        #[command(flatten)]
        release: ReleaseArgs,
    },
    /// Print the schema
    #[command(after_help = "Examples:\n  folkmoot config schema get gateway")]
    Get {
        /// Configuration namespace
        namespace: String,
    },
    /// Delete the schema
    #[command(after_help = "Examples:\n  folkmoot config schema delete gateway")]
    Delete {
        /// Configuration namespace
        namespace: String,
        #[command(flatten)]
        release: ReleaseArgs,
    },
}

/// Options of every release.
#[derive(Args)]
pub(super) struct ReleaseArgs {
    /// Description for the history
    #[arg(short, long, default_value = "", hide_default_value = true)]
    message: String,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    key: KeyFileArgs,
    #[command(flatten)]
    pin: PinArgs,
}

#[derive(Args)]
pub(super) struct PreviewArgs {
    /// Check the change and print its diff, but publish nothing
    #[arg(long)]
    dry_run: bool,
    /// In the diff, print the values that the schema marks as secret (experimental)
    #[arg(long, requires = "dry_run")]
    show_secrets: bool,
    /// Reject the change if the namespace was modified after this revision, as printed by --dry-run or get -w json
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    pub rev: Option<i64>,
}

/// Options of a release that changes items.
#[derive(Args)]
pub(super) struct ChangeArgs {
    #[command(flatten)]
    pub release: ReleaseArgs,
    /// Roll out only to readers with this label, or with id=ID; if repeated, all must match
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    label: Vec<(String, String)>,
    /// Roll out only to this share of the readers, chosen by their ids; from 1 to 100
    #[arg(long, value_name = "PERCENT")]
    percent: Option<u8>,
    /// Replace the schema in the same release
    #[arg(long, value_name = "FILE")]
    schema: Option<PathBuf>,
    /// Replace the recipients of the secrets in the same release; public age keys, with commas (experimental)
    #[arg(long, value_name = "KEYS", value_delimiter = ',')]
    pub recipients: Vec<String>,
    /// Number of releases that the namespace keeps from now on (experimental) [at first: 100]
    #[arg(long, value_name = "2..1000")]
    keep: Option<u16>,
    #[command(flatten)]
    pub preview: PreviewArgs,
    /// Publish what the readers' models reject or don't know; without --rev, also overwrite concurrent changes
    #[arg(long)]
    force: bool,
}

impl PublishCommand {
    pub async fn run(self, context: &Context) -> Result<()> {
        log_warnings();
        let store = context.store().await?;
        match self {
            Self::Set { namespace, path, value, file, lookup, change } => {
                let config = change.release.config(&store, &namespace);
                // Read the revision before the value: the user may edit the value for a long time, and a change by
                // another client in the meantime must be detected.
                let (items, revision) = config.items().await?;
                let revision = file.is_some().then_some(revision);
                let value = match (value, file) {
                    (Some(value), _) => value,
                    (None, Some(file)) if file == Path::new("-") => {
                        let bytes = value_from_stdin("on standard input")?;
                        folkmoot_text::decode(&bytes).map_err(|error| unreadable(&file, error))?.into_owned()
                    }
                    (None, Some(file)) => content(&file)?,
                    // In a loop of a shell, an empty variable would otherwise publish the rest of the loop's input.
                    (None, None) => {
                        return Err(Failure::usage(
                            "value missing: pass it as the third argument, with --file FILE, or with --file - on \
                             standard input; an empty value is ''",
                        ));
                    }
                };

                let lookup = Lookup::from(lookup);
                if let Some(text) = lookup.note(&items, &path) {
                    note(&text);
                }
                let publish = config.publish().lookup(lookup).set(path, value);
                change.run(context, &config, publish, revision).await
            }
            Self::Delete { namespace, paths, lookup, change } => {
                let config = change.release.config(&store, &namespace);
                let (items, revision) = config.items().await?;
                let lookup = Lookup::from(lookup);
                for path in &paths {
                    lookup.find(&items, path)?.ok_or_else(|| no_item(path))?;
                }
                let publish = paths.iter().fold(config.publish().lookup(lookup), Publish::remove);
                change.run(context, &config, publish, Some(revision)).await
            }
            Self::CopySecret { source, destination, path, new_path, from_environment, lookup, release } => {
                let lookup = Lookup::from(lookup);
                let other = other_side(&store, from_environment.as_deref())?;
                let source = release.config(&other, &source);
                let missing = || {
                    Failure::new(format!(
                        "source has no such item or value; path={path:?}{}",
                        other.environment_field()
                    ))
                };
                let stored = source.get_with(&path, &lookup).await?.ok_or_else(missing)?;

                let config = release.config(&store, &destination);
                let copy = config.encrypt_copy(&source, String::from_utf8_lossy(&stored).into()).await?;
                let publish = config.publish().lookup(lookup).set(new_path.unwrap_or(path), copy);
                release.run(context, &config, publish).await
            }
            Self::Apply { dir, namespace, change } => {
                let folder_name = folder::name(&dir)?;
                let namespace = namespace.unwrap_or(folder_name);
                let config = change.release.config(&store, &namespace);
                let (items, revision) = config.items().await?;
                let files = folder::read(&dir)?;

                let unencrypted = items.iter().filter(|(path, value)| !Secrets::is_encrypted(path, value));
                let without_file = unencrypted.filter(|(path, _)| !files.contains_key(path)).count();
                if without_file > 0 {
                    note(&format!(
                        "the release deletes the items that have no file; namespace={namespace:?} count={without_file}"
                    ));
                }
                let publish = folder::add_to(config.publish(), files);
                change.run(context, &config, publish, Some(revision)).await
            }
            Self::Rollout { namespace, change } => {
                let config = change.release.config(&store, &namespace);
                let (_, revision) = config.items().await?;
                change.run(context, &config, config.publish(), Some(revision)).await
            }
            Self::Rollback { namespace, to, preview, release } => {
                let config = release.config(&store, &namespace);
                if to.is_none() {
                    refuse_second_rollback(&config).await?;
                }
                preview.run(context, &config, config.action(ReleaseAction::Rollback(to)), &release).await
            }
            Self::Promote { namespace, preview, release } => {
                let config = release.config(&store, &namespace);
                preview.run(context, &config, config.action(ReleaseAction::Promote), &release).await
            }
            Self::Abort { namespace, preview, release } => {
                let config = release.config(&store, &namespace);
                preview.run(context, &config, config.action(ReleaseAction::Abort), &release).await
            }
            Self::Retry { namespace, wait } => {
                let config = store.config(&namespace);
                let revision = config.retry().await?;
                context.printer.print(
                    || plain::lines(["readers will try the release again"]),
                    || json!({ "revision": revision }),
                )?;
                wait.run(&config, revision, None).await
            }
            Self::DeleteNamespace { namespace, force } => {
                store.config(&namespace).delete(force).await?;
                context
                    .printer
                    .print(|| plain::lines(["namespace deleted"]), || json!({ "deleted": namespace }))
            }
            Self::Schema(SchemaCommand::Set { namespace, file, release }) => {
                let config = release.config(&store, &namespace);
                let schema = content(&file)?;
                release.run(context, &config, config.publish().schema(Some(&schema))).await
            }
            Self::Schema(SchemaCommand::Delete { namespace, release }) => {
                let config = release.config(&store, &namespace);
                release.run(context, &config, config.publish().schema(None)).await
            }
            Self::Schema(SchemaCommand::Get { namespace }) => {
                let missing = || Failure::new(format!("namespace has no schema; namespace={namespace:?}"));
                let schema = store.config(&namespace).schema().await?.ok_or_else(missing)?;
                context
                    .printer
                    .print(|| plain::lines([schema.trim_end()]), || schema.parse().unwrap_or(Value::Null))
            }
        }
    }
}

impl ChangeArgs {
    /// Adds the options to `publish`, and publishes or previews it. It fails if the namespace was modified after
    /// `--rev`, or else, without `--force`, after `revision`.
    pub async fn run(
        self,
        context: &Context,
        config: &Config,
        mut publish: Publish,
        revision: Option<i64>,
    ) -> Result<()> {
        for (name, value) in &self.label {
            publish = publish.label(name, value);
        }
        if let Some(percent) = self.percent {
            publish = publish.percent(percent);
        }
        if let Some(keep) = self.keep {
            publish = publish.keep(keep);
        }
        if !self.recipients.is_empty() {
            publish = publish.recipients(&self.recipients);
        }
        if let Some(revision) = revision.filter(|_| !self.force && self.preview.rev.is_none()) {
            publish = publish.based_on(revision);
        }
        if let Some(file) = &self.schema {
            publish = publish.schema(Some(&content(file)?));
        }
        let check = if self.force { ModelCheck::Warn } else { ModelCheck::RefuseUnanimous };
        self.preview.run(context, config, publish.model_check(check), &self.release).await
    }
}

impl PreviewArgs {
    /// Publishes, or with `--dry-run` prints what that would change.
    async fn run(
        &self,
        context: &Context,
        config: &Config,
        mut publish: Publish,
        release: &ReleaseArgs,
    ) -> Result<()> {
        if let Some(revision) = self.rev {
            publish = publish.unchanged_since(revision);
        }
        if !self.dry_run {
            return release.run(context, config, publish).await;
        }

        let preview = release.describe(publish).review(self.show_secrets).await?;
        if release.wait.is_requested() {
            note("a dry run waits for no reader, so their validators have not checked the change");
        }
        if preview.ends_rollout {
            note("the running rollout would end too");
        }
        diff::print_preview(context, &preview)?;
        note(&format!("to make exactly this change, pass --rev {}", preview.revision));
        Ok(())
    }
}

impl ReleaseArgs {
    /// Returns the namespace, with the key and the pin of this command.
    pub fn config(&self, store: &Client, namespace: &str) -> Config {
        self.pin.apply(self.key.apply(store.config(namespace)))
    }

    /// Adds the message of this command, unless it has none.
    fn describe(&self, publish: Publish) -> Publish {
        if self.message.is_empty() { publish } else { publish.message(&self.message) }
    }

    /// Publishes, prints the result, and waits for the readers if requested. A publication that changes nothing makes
    /// no release.
    pub async fn run(&self, context: &Context, config: &Config, publish: Publish) -> Result<()> {
        if self.wait.rollback_on_reject {
            publish.check_revertible().await?;
        }
        let (revision, release) = self.describe(publish).revision_and_release().await?;
        if let Some(release) = release {
            return self.finish(context, config, release).await;
        }

        context.printer.print(
            || plain::lines(["nothing changed"]),
            || json!({ "revision": revision, "release": null }),
        )?;
        if !self.message.is_empty() {
            note("the message is not stored, because there is no new release");
        }
        self.wait.run(config, revision, None).await
    }

    /// Prints a release that was published, and waits for its readers if requested.
    async fn finish(&self, context: &Context, config: &Config, release: Release) -> Result<()> {
        let Release { number, revision, .. } = release;
        let kind = match release.kind {
            ReleaseKind::Publish if release.target.is_empty() => String::new(),
            _ => format!(" ({})", status::kind(&release)),
        };
        context.printer.print(
            || plain::lines([format!("release {number}{kind} published at revision {revision}")]),
            || json!({ "revision": revision, "release": number }),
        )?;
        self.wait.run(config, revision, Some(number)).await
    }
}

/// Fails if the newest release is a rollback. A retry, or a second operator, would publish the bad values again.
async fn refuse_second_rollback(config: &Config) -> Result<()> {
    let newest = config.newest_releases(1).await?.pop();
    let Some(rollback) = newest.filter(|release| release.kind == ReleaseKind::Rollback) else {
        return Ok(());
    };

    let taken_back = rollback.number - 1;
    Err(Failure::new(format!(
        "the newest release is a rollback already; choose one with --release N from `config history`, or pass \
         --release {taken_back} to publish the values that it took back; release={}",
        rollback.number
    )))
}
