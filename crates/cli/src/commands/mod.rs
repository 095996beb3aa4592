//! The commands, one file per subject: flags, requests and output.
//!
//! A command only calls the client library and prints the result. Any real logic belongs in the server or in the
//! library.

use clap::Subcommand;
use folkmoot_client::RecipeKind;
use folkmoot_server::config::{LogFormat, LogLevel};

use crate::client::ConnectOptions;
use crate::failure::{Failure, Result};
use crate::output::{Printer, list, note};

pub mod auth;
pub mod backup;
pub mod check;
pub mod config;
pub mod elect;
pub mod endpoint;
pub mod every;
mod health_check;
pub mod history;
pub mod import;
pub mod inspect;
pub mod job;
pub mod kv;
pub mod lease;
pub mod local;
pub mod lock;
pub mod locks;
pub mod maintenance;
pub mod member;
pub mod mirror;
mod permit;
pub mod queue;
pub mod registry;
pub mod render;
pub mod role;
pub mod snapshot;
pub mod statefulset;
pub mod top;
pub mod txn;
pub mod user;
pub mod watch;

pub use inspect::advise;

/// Connection options and printer of a client command.
pub struct Context {
    /// Endpoints, timeouts, encryption and credentials.
    pub connect: ConnectOptions,
    /// Writes the results.
    pub printer: Printer,
}

impl Context {
    /// Returns a client that is connected to the store.
    pub async fn store(&self) -> Result<folkmoot_client::Client> {
        self.connect.store().await
    }

    /// Returns a client that is connected to this member alone.
    pub async fn member(&self, endpoint: &str) -> Result<folkmoot_client::Client> {
        self.connect.member(endpoint).await
    }
}

/// The commands that speak to members.
#[derive(Subcommand)]
pub enum ClientCommand {
    Put(kv::PutArgs),
    Get(kv::GetArgs),
    Del(kv::DelArgs),
    History(history::HistoryArgs),
    Undo(history::UndoArgs),
    Txn(txn::TxnArgs),
    Compact(kv::CompactArgs),
    Watch(watch::WatchArgs),
    Lease(lease::LeaseArgs),
    Lock(lock::LockArgs),
    Elect(elect::ElectArgs),
    Every(every::EveryArgs),
    Job(job::JobArgs),
    Queue(queue::QueueArgs),
    Locks(locks::LocksArgs),
    Leader(locks::LeaderArgs),
    Registry(registry::RegistryArgs),
    Config(config::ConfigArgs),
    Render(render::RenderArgs),
    Member(member::MemberArgs),
    Endpoint(endpoint::EndpointArgs),
    Inspect(inspect::InspectArgs),
    Top(top::TopArgs),
    Alarm(maintenance::AlarmArgs),
    Defrag(maintenance::DefragArgs),
    Convert(maintenance::ConvertArgs),
    MoveLeader(maintenance::MoveLeaderArgs),
    Snapshot(snapshot::SnapshotArgs),
    Backup(backup::BackupArgs),
    Import(Box<import::ImportArgs>),
    MakeMirror(Box<mirror::MakeMirrorArgs>),
    Check(check::CheckArgs),
    User(user::UserArgs),
    Role(role::RoleArgs),
    Auth(auth::AuthArgs),
    Statefulset(statefulset::StatefulsetArgs),
}

impl ClientCommand {
    /// Runs the command to its end.
    pub async fn run(self, context: &Context) -> Result<()> {
        match self {
            Self::Put(args) => args.run(context).await,
            Self::Get(args) => args.run(context).await,
            Self::Del(args) => args.run(context).await,
            Self::History(args) => args.run(context).await,
            Self::Undo(args) => args.run(context).await,
            Self::Txn(args) => args.run(context).await,
            Self::Compact(args) => args.run(context).await,
            Self::Watch(args) => args.run(context).await,
            Self::Lease(args) => args.run(context).await,
            Self::Lock(args) => args.run(context).await,
            Self::Elect(args) => args.run(context).await,
            Self::Every(args) => args.run(context).await,
            Self::Job(args) => args.run(context).await,
            Self::Queue(args) => args.run(context).await,
            Self::Locks(args) => args.run(context).await,
            Self::Leader(args) => args.run(context).await,
            Self::Registry(args) => args.run(context).await,
            Self::Config(args) => args.run(context).await,
            Self::Render(args) => args.run(context).await,
            Self::Member(args) => args.run(context).await,
            Self::Endpoint(args) => args.run(context).await,
            Self::Inspect(args) => args.run(context).await,
            Self::Top(args) => args.run(context).await,
            Self::Alarm(args) => args.run(context).await,
            Self::Defrag(args) => args.run(context).await,
            Self::Convert(args) => args.run(context),
            Self::MoveLeader(args) => args.run(context).await,
            Self::Snapshot(args) => args.run(context).await,
            Self::Import(args) => args.run(context).await,
            Self::Backup(args) => args.run(context).await,
            Self::MakeMirror(args) => args.run(context).await,
            Self::Check(args) => args.run(context).await,
            Self::User(args) => args.run(context).await,
            Self::Role(args) => args.run(context).await,
            Self::Auth(args) => args.run(context).await,
            Self::Statefulset(args) => args.run(context).await,
        }
    }
}

/// Writes the warnings of the library to standard error. It reports outages and failed runs only there.
fn log_warnings() -> Result<()> {
    let log = folkmoot_server::Config {
        log_level: LogLevel::Warn,
        log_format: LogFormat::Console,
        ..Default::default()
    };
    folkmoot_server::log::init(&log).map_err(Failure::new)?;
    Ok(())
}

/// Returns the recorded names of the recipes of one kind.
async fn recipe_names(
    store: &folkmoot_client::Client,
    prefix: &str,
    kind: RecipeKind,
) -> Result<Vec<String>> {
    log_warnings()?;
    let recipes = store.recipes(prefix).await?.into_iter();
    Ok(recipes.filter(|(_, recorded)| *recorded == kind).map(|(name, _)| name).collect())
}

/// Explains an empty result with the names that exist, if the user may list them.
fn note_empty(fact: &str, kind: &str, names: folkmoot_client::Result<Vec<String>>) {
    match names.unwrap_or_default().chunks(50).next() {
        Some(names) => note(&list::printable(&format!("{fact}; {kind}={}", names.join(",")))),
        None => note(fact),
    }
}

/// Parses a lease id, which is printed in hexadecimal.
pub fn lease_id(text: &str) -> std::result::Result<i64, String> {
    i64::from_str_radix(text, 16)
        .map_err(|_| "expected a lease ID in hexadecimal, as printed by lease grant".into())
}

/// Parses a member id, which is printed in hexadecimal.
pub fn member_id(text: &str) -> std::result::Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_| "expected a member ID in hexadecimal, as printed by member list".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_and_member_ids_are_hexadecimal() {
        assert_eq!(lease_id("390da2025f938412"), Ok(0x390d_a202_5f93_8412));
        assert_eq!(lease_id("-1"), Ok(-1));
        assert_eq!(member_id("bdae9bbc11dd390d"), Ok(0xbdae_9bbc_11dd_390d));
        lease_id("lease").expect_err("not a number");
        member_id("-1").expect_err("not a member ID");
    }
}
