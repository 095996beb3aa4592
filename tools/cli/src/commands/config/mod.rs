//! Configuration: the commands below `config`.

mod check_period;
mod copy;
mod diff;
mod encryption;
mod environment;
mod exec;
mod folder;
pub mod literals;
mod publish;
mod read;
pub(super) mod settings;
pub(super) mod status;
mod wait;

use std::io::{self};
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use folkmoot_client::Client;
use folkmoot_client::recipes::config::{
    ConfigBuilder, ConfigEvent, Lookup, NameKind, RollingRestart, Secrets,
};
use folkmoot_client::unstable::config::Reading;
use serde_json::Value;

use self::encryption::KeyFileArgs;
use super::registry::attribute;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{note, note_empty};

/// Read, publish, roll out and roll back configuration
///
/// A namespace contains items, which together form one tree of values. The path of an item is its place
/// in the tree, and the suffix its format: .json, .yaml, .yml, .toml, .properties, .env, or .txt for plain
/// text. An item without a suffix is a text, unless a boolean or a number prints exactly the same. A file
/// named _, such as _.yaml, is placed at the root.
///
/// Each publication is a numbered release. To read plain keys, pass their prefix as the namespace: /myapp/
#[derive(Args)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Subcommand)]
enum ConfigCommand {
    #[command(flatten)]
    Read(read::ReadCommand),
    #[command(flatten)]
    Publish(publish::PublishCommand),
    #[command(flatten)]
    Status(status::StatusCommand),
    #[command(flatten)]
    Encryption(encryption::EncryptionCommand),
    Settings(settings::SettingsArgs),
    Copy(copy::CopyArgs),
    Diff(diff::DiffArgs),
    Exec(exec::ExecArgs),
}

impl ConfigArgs {
    pub(super) fn is_long_running(&self) -> bool {
        matches!(self.command, ConfigCommand::Exec(_) | ConfigCommand::Read(read::ReadCommand::Watch { .. }))
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            ConfigCommand::Read(command) => command.run(context).await,
            ConfigCommand::Publish(command) => command.run(context).await,
            ConfigCommand::Status(command) => command.run(context).await,
            ConfigCommand::Encryption(command) => command.run(context).await,
            ConfigCommand::Settings(args) => args.run(context).await,
            ConfigCommand::Copy(args) => args.run(context).await,
            ConfigCommand::Diff(args) => args.run(context).await,
            ConfigCommand::Exec(args) => args.run(context).await,
        }
    }
}

/// Namespaces that supply default values for the selected namespace.
#[derive(Args)]
struct LayerArgs {
    /// Use the items of this namespace as defaults; if repeated, earlier ones take precedence (experimental)
    #[arg(long, value_name = "NAMESPACE")]
    extends: Vec<String>,
}

#[derive(Args)]
struct ProfileArgs {
    /// Also use the YAML and properties documents for this profile, as in Spring; may be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    profile: Vec<String>,
}

impl ProfileArgs {
    /// Adds the profiles of `--profile` to a reader.
    fn select(&self, builder: ConfigBuilder<Value>) -> ConfigBuilder<Value> {
        self.profile.iter().fold(builder, ConfigBuilder::profile)
    }
}

#[derive(Args, Clone, Copy)]
struct KindArgs {
    /// Take the name as a whole item or as the dotted path of a value, if it could be both
    #[arg(long, value_name = "item|path")]
    kind: Option<NameKind>,
}

/// Chooses among the meanings of a name.
#[derive(Args)]
struct LookupArgs {
    #[command(flatten)]
    kind: KindArgs,
    /// Change the value in the document with this on-profile; '' for the document without one
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
}

impl From<LookupArgs> for Lookup {
    fn from(args: LookupArgs) -> Self {
        Self { kind: args.kind.kind, profile: args.profile }
    }
}

#[derive(Args, Clone, Copy)]
struct SecretArgs {
    /// Print the values that the schema marks as secret (experimental)
    #[arg(long)]
    show_secrets: bool,
}

impl SecretArgs {
    /// Returns the secrets to hide in a namespace; none with `--show-secrets`. Call it after the values were read: a
    /// release may bring a secret together with its mark.
    async fn of(self, store: &Client, namespace: &str) -> folkmoot_client::Result<Secrets> {
        Ok(if self.show_secrets { Secrets::default() } else { store.config(namespace).secrets().await? })
    }
}

/// The identity of a command that runs a configuration.
#[derive(Args)]
pub struct ReaderArgs {
    /// Id in `config readers` and in rollouts [default: FOLKMOOT_INSTANCE_ID, or generated from the host name]
    #[arg(long)]
    id: Option<String>,
    /// Label by which a rollout can select this reader; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = attribute)]
    label: Vec<(String, String)>,
    #[command(flatten)]
    profiles: ProfileArgs,
    #[command(flatten)]
    key: KeyFileArgs,
}

impl ReaderArgs {
    /// Returns a reader that reports each change after the command has confirmed it.
    pub fn builder(&self, store: &Client, namespace: &str) -> ConfigBuilder<Value> {
        let builder = self.key.apply(store.config(namespace)).typed().confirm_manually().on_notice(note);
        let mut builder = self.profiles.select(builder).public_reasons().reading(Reading::Marked);
        if let Some(id) = &self.id {
            builder = builder.id(id);
        }
        for (name, value) in &self.label {
            builder = builder.label(name, value);
        }
        builder
    }
}

/// The rate of a command that restarts or reloads an application.
#[derive(Args)]
pub struct BatchArgs {
    /// Share of the namespace's instances that apply a release at once; at least one does
    #[arg(long, value_name = "PERCENT", default_value_t = 25, conflicts_with = "once")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    batch_percent: u8,
}

impl BatchArgs {
    /// Returns a rolling restart whose batches last at most `limit`, and usually `typical`.
    pub fn with_times(&self, limit: Duration, typical: Duration) -> RollingRestart {
        RollingRestart { percent: self.batch_percent, limit, typical }
    }
}

/// Prints the start or the end of an outage to standard error.
pub fn note_event(event: &ConfigEvent<Value>) {
    match event {
        // The library logs each rejection.
        ConfigEvent::Changed(_) | ConfigEvent::Rejected(_) => {}
        ConfigEvent::Stale => note("cannot read the store, configuration may be stale"),
        ConfigEvent::Fresh => note("store readable again"),
    }
}

/// Notes on standard error that the namespace has no `things`, and lists the namespaces that exist.
async fn note_missing(store: &Client, things: &str) {
    note_empty(
        &format!("configuration namespace has no {things}"),
        "existing_namespaces",
        store.configs().await,
    );
}

fn no_item(path: &str) -> Failure {
    Failure::new(format!("no such item or value; path={path:?}"))
}

/// Returns the client for the other side of a comparison or a copy, which by default lies in the same environment.
fn other_side(store: &Client, environment: Option<&str>) -> Result<Client> {
    Ok(environment.map_or_else(|| Ok(store.clone()), |name| store.in_environment(name))?)
}

/// Reads a text file, or standard input if the path is `-`.
fn content(path: &Path) -> Result<String> {
    /// Enough for the largest release in UTF-16.
    const BYTES_MAX: usize = 2 << 20;
    let text = if path == Path::new("-") {
        folkmoot_text::read(io::stdin(), BYTES_MAX)
    } else {
        folkmoot_text::read_file(path, BYTES_MAX)
    };
    text.map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => unreadable(path, "too large, a release can change at most 700 KiB"),
        _ => unreadable(path, error),
    })
}

fn unreadable(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{reason}; file={}", path.display()))
}

/// Adds the field `value` to a JSON object, or `value_base64` if the value is not UTF-8.
pub fn with_value(mut document: Value, bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => document["value"] = text.into(),
        Err(_) => document["value_base64"] = STANDARD.encode(bytes).into(),
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_that_is_not_utf_8_is_base64() {
        assert_eq!(with_value(Value::Null, b"x").to_string(), r#"{"value":"x"}"#);
        assert_eq!(with_value(Value::Null, &[0xff]).to_string(), r#"{"value_base64":"/w=="}"#);
    }
}
