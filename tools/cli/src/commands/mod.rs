//! The commands, one file per subject: flags, requests and output.
//!
//! A command only calls the client library and prints the result. Any real logic belongs in the server or in the
//! library.

use clap::Subcommand;

use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::Result;
use crate::output::{log_warnings, stderr};

pub mod auth;
pub mod backup;
mod catalog;
pub mod check;
pub mod cluster;
pub mod config;
pub mod contexts;
pub mod elect;
pub mod endpoint;
pub mod environment;
mod environment_guard;
pub mod events;
pub mod every;
mod health_check;
pub mod history;
pub mod import;
pub mod inspect;
pub mod instance;
pub mod job;
pub mod kv;
mod leader_check;
pub mod lease;
pub mod link;
pub mod local;
pub mod lock;
pub mod locks;
pub mod login;
pub mod maintenance;
pub mod member;
mod member_start;
pub mod mirror;
mod permit;
pub mod problem;
mod prometheus_files;
pub mod queue;
pub mod registry;
mod remaining;
mod remaining_leases;
pub mod render;
pub mod role;
mod service_access;
mod service_delete;
mod service_show;
pub mod snapshot;
pub mod statefulset;
pub mod status;
pub mod token;
pub mod top;
pub mod txn;
pub mod upgrade;
pub mod user;
pub mod watch;

/// The commands that speak to members.
#[derive(Subcommand)]
pub enum ClientCommand {
    Put(kv::PutArgs),
    Get(kv::GetArgs),
    #[command(name = conventions().delete_command)]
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
    Instance(instance::InstanceArgs),
    Environment(environment::EnvironmentArgs),
    Link(Box<link::LinkArgs>),
    Site(link::SiteArgs),
    Config(config::ConfigArgs),
    Render(render::RenderArgs),
    Member(member::MemberArgs),
    Endpoint(endpoint::EndpointArgs),
    Status(status::StatusArgs),
    Inspect(inspect::InspectArgs),
    Problem(problem::ProblemArgs),
    Events(events::EventsArgs),
    Top(top::TopArgs),
    Alarm(maintenance::AlarmArgs),
    Defrag(maintenance::DefragArgs),
    Convert(maintenance::ConvertArgs),
    MoveLeader(maintenance::MoveLeaderArgs),
    Token(token::TokenArgs),
    Upgrade(upgrade::UpgradeArgs),
    Snapshot(snapshot::SnapshotArgs),
    Backup(backup::BackupArgs),
    Import(Box<import::ImportArgs>),
    MakeMirror(Box<mirror::MakeMirrorArgs>),
    Check(check::CheckArgs),
    User(user::UserArgs),
    Role(role::RoleArgs),
    Auth(auth::AuthArgs),
    Whoami(login::WhoamiArgs),
    Statefulset(statefulset::StatefulsetArgs),
}

/// What a command works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// The keys of the selected environment.
    Environment,
    /// What all environments share. The command ignores the selected one.
    Cluster,
}

impl ClientCommand {
    /// Returns what the command works on. There's no default, so a new command doesn't compile until it's listed.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub fn reach(&self) -> Reach {
        match self {
            Self::Import(args) if !args.is_from_etcd() => Reach::Environment,
            Self::Put(_)
            | Self::Get(_)
            | Self::Del(_)
            | Self::History(_)
            | Self::Undo(_)
            | Self::Txn(_)
            | Self::Watch(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::Every(_)
            | Self::Job(_)
            | Self::Queue(_)
            | Self::Locks(_)
            | Self::Leader(_)
            | Self::Registry(_)
            | Self::Instance(_)
            | Self::Environment(_)
            | Self::Link(_)
            | Self::Site(_)
            | Self::Config(_)
            | Self::Render(_)
            | Self::Status(_)
            | Self::Problem(_)
            | Self::Events(_)
            | Self::MakeMirror(_)
            | Self::Check(_)
            | Self::Role(_)
            | Self::Whoami(_) => Reach::Environment,
            Self::Compact(_)
            | Self::Lease(_)
            | Self::Member(_)
            | Self::Endpoint(_)
            | Self::Inspect(_)
            | Self::Top(_)
            | Self::Alarm(_)
            | Self::Defrag(_)
            | Self::Convert(_)
            | Self::MoveLeader(_)
            | Self::Token(_)
            | Self::Upgrade(_)
            | Self::Snapshot(_)
            | Self::Backup(_)
            | Self::Import(_)
            | Self::User(_)
            | Self::Auth(_)
            | Self::Statefulset(_) => Reach::Cluster,
        }
    }

    /// Returns whether the command waits, follows or holds without a time limit of its own.
    fn is_long_running(&self) -> bool {
        match self {
            Self::Watch(_)
            | Self::Lock(_)
            | Self::Elect(_)
            | Self::Every(_)
            | Self::Render(_)
            | Self::MakeMirror(_) => true,
            Self::Lease(args) => args.is_long_running(),
            Self::Registry(args) => args.is_long_running(),
            Self::Link(args) => args.is_long_running(),
            Self::Config(args) => args.is_long_running(),
            Self::Events(args) => args.is_long_running(),
            _ => false,
        }
    }

    /// Runs the command to its end.
    pub async fn run(self, context: &Context) -> Result<()> {
        // The library retries through an outage, so only its log shows one.
        if self.is_long_running() && conventions().logs_warnings {
            stderr::start_thread()?;
            log_warnings();
        }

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
            Self::Instance(args) => args.run(context).await,
            Self::Environment(args) => args.run(context).await,
            Self::Link(args) => args.run(context).await,
            Self::Site(args) => args.run(context).await,
            Self::Config(args) => args.run(context).await,
            Self::Render(args) => args.run(context).await,
            Self::Member(args) => args.run(context).await,
            Self::Endpoint(args) => args.run(context).await,
            Self::Status(args) => args.run(context).await,
            Self::Inspect(args) => args.run(context).await,
            Self::Problem(args) => args.run(context).await,
            Self::Events(args) => args.run(context).await,
            Self::Top(args) => args.run(context).await,
            Self::Alarm(args) => args.run(context).await,
            Self::Defrag(args) => args.run(context).await,
            Self::Convert(args) => args.run(context),
            Self::MoveLeader(args) => args.run(context).await,
            Self::Token(args) => args.run(context).await,
            Self::Upgrade(args) => args.run(context).await,
            Self::Snapshot(args) => args.run(context).await,
            Self::Import(args) => args.run(context).await,
            Self::Backup(args) => args.run(context).await,
            Self::MakeMirror(args) => args.run(context).await,
            Self::Check(args) => args.run(context).await,
            Self::User(args) => args.run(context).await,
            Self::Role(args) => args.run(context).await,
            Self::Auth(args) => args.run(context).await,
            Self::Whoami(args) => args.run(context).await,
            Self::Statefulset(args) => args.run(context).await,
        }
    }
}
