//! Maintenance: `alarm`, `defrag`, `convert` and `move-leader`.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::{Args, Subcommand};
use folkmoot_client::Client;
use folkmoot_proto::etcdserverpb::alarm_request::AlarmAction;
use folkmoot_proto::etcdserverpb::{AlarmMember, AlarmRequest, MoveLeaderRequest};
use serde_json::{Value, json as value};

use super::endpoint::{Scope, endpoints};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::output::{fields, json, plain};
use crate::values::member_id;

/// List and clear alarms
#[derive(Args)]
pub struct AlarmArgs {
    #[command(subcommand)]
    command: AlarmCommand,
}

#[derive(Subcommand)]
enum AlarmCommand {
    /// List active alarms
    #[command(after_help = "\
Examples:
  folkmoot alarm list                              empty if there is none
  folkmoot alarm list -w json | jq '.alarms // []'")]
    List,
    /// Clear all alarms, after the cause was removed
    #[command(after_help = "\
Examples:
  After NOSPACE, writes fail until there is space and the alarm is cleared:
    folkmoot compact 1200 --physical
    folkmoot defrag --cluster
    folkmoot alarm disarm")]
    Disarm,
}

impl AlarmArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?.messages();
        let mut response = store.alarm(AlarmRequest::default()).await?;

        if matches!(self.command, AlarmCommand::List) && context.printer.wants_own_table() {
            let row = |alarm: &AlarmMember| [format!("{:x}", alarm.member_id), plain::alarm_kind(alarm)];
            let rows = response.alarms.iter().map(row);
            return context.printer.print_table(["MEMBER", "ALARM"], rows, "no alarm is active");
        }

        if matches!(self.command, AlarmCommand::Disarm) {
            // The response then collects the alarms that were cleared.
            let active = std::mem::take(&mut response.alarms);
            for alarm in active {
                let request = AlarmRequest {
                    action: AlarmAction::Deactivate.into(),
                    member_id: alarm.member_id,
                    alarm: alarm.alarm,
                };
                let cleared = store.alarm(request).await?;
                response.header = cleared.header;
                response.alarms.extend(cleared.alarms);
            }
            if !conventions().disarm_has_header {
                response.header = None;
            }
        }

        context.printer.print_response(
            || plain::lines(response.alarms.iter().map(plain::alarm)),
            || fields::alarms(&response),
            || json::alarms(&response),
        )
    }
}

/// Defragment members: return unused space to the file system
///
/// A member may not respond meanwhile, so members are defragmented one after the other. Each may take 12 times
/// --command-timeout, which comes to one minute by default.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot defrag                                  the members of --endpoints
  folkmoot defrag --cluster --command-timeout 60s  all, up to 12 minutes each
  folkmoot defrag --data-dir /var/lib/folkmoot     a member that is stopped")]
pub struct DefragArgs {
    /// Defragment all members of the cluster, not only those of --endpoints
    #[arg(long)]
    cluster: bool,
    /// Defragment the data directory of a stopped member instead
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    data_dir: Option<PathBuf>,
}

impl DefragArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        if let Some(data_dir) = &self.data_dir {
            return defragment_offline(context, data_dir);
        }

        let mut done: Vec<Value> = Vec::new();
        let mut lines = Vec::new();
        let mut failed = Vec::new();
        for endpoint in endpoints(context, Scope::from_flag(self.cluster)).await? {
            let begun = Instant::now();
            let outcome = defragment_member(context, &endpoint).await;

            let took = begun.elapsed();
            match outcome {
                Ok(()) => {
                    lines.push(format!("Finished defragmenting etcd member[{endpoint}]. took {took:?}"));
                    done.push(value!({ "endpoint": endpoint, "took": format!("{took:?}") }));
                }
                // Continue with the other members.
                Err(failure) => failed.push(failure.message().to_owned()),
            }
        }

        context.printer.print(|| plain::lines(lines), || done.into())?;
        if !failed.is_empty() {
            return Err(Failure::new(failed.join("; ")));
        }
        Ok(())
    }
}

async fn defragment_member(context: &Context, endpoint: &str) -> Result<()> {
    let failed = |reason: &str| Failure::new(format!("failed to defragment {endpoint}: {reason}"));
    let member = context.member(endpoint).await?;

    // The client library would retry for a minute, in case the learner is promoted.
    if member.status(endpoint).await.is_ok_and(|status| status.is_learner) {
        return Err(failed(
            "etcdserver: rpc not supported for learner: promote it, or stop it and use --data-dir",
        ));
    }
    member.defragment(endpoint).await.map_err(|error| failed(Failure::from(error).message()))
}

fn defragment_offline(context: &Context, data_dir: &Path) -> Result<()> {
    let begun = Instant::now();
    folkmoot_server::defragment(data_dir).map_err(|error| Failure::new(error.to_string()))?;

    let dir = data_dir.display().to_string();
    let took = begun.elapsed();
    context.printer.confirm(
        || plain::lines([format!("Finished defragmenting directory {dir}. took {took:?}")]),
        || value!({ "dataDir": dir, "took": format!("{took:?}") }),
    )
}

/// Change a stopped member's storage engine (experimental)
///
/// Needs disk space for a copy of the database. The other members continue to serve, so convert one member at a time.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot convert --data-dir /var/lib/folkmoot --storage-engine btree")]
pub struct ConvertArgs {
    /// Data directory of the member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// New storage engine: rocksdb, btree or memory
    #[arg(long, value_name = "ENGINE")]
    storage_engine: folkmoot_server::EngineKind,
}

impl ConvertArgs {
    pub(super) fn run(self, context: &Context) -> Result<()> {
        let dir = self.data_dir.display().to_string();
        let to = self.storage_engine;
        let progress = crate::progress::Progress::of_path("Converting", &self.data_dir);
        let from =
            folkmoot_server::convert(&self.data_dir, to).map_err(|error| Failure::new(error.to_string()))?;
        // Clears the progress line before the result is printed.
        drop(progress);

        context.printer.print(
            || plain::lines([format!("Directory {dir} has the storage engine {to}; it had {from}")]),
            || value!({ "dataDir": dir, "from": from.name(), "to": to.name() }),
        )
    }
}

/// Transfer Raft leadership to another member
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot member list                             prints the member IDs
  folkmoot move-leader bdae9bbc11dd390d --endpoints a:2379,b:2379,c:2379
                                                   must include the Raft leader")]
pub struct MoveLeaderArgs {
    /// Member ID of the new Raft leader, in hexadecimal
    #[arg(value_parser = member_id)]
    target: u64,
}

impl MoveLeaderArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let Leader { id: leader, endpoint, client } = leader(context).await?;
        let request = MoveLeaderRequest { target_id: self.target };
        let response = client.messages().move_leader(&endpoint, request).await?;
        context.printer.print(
            || plain::lines([format!("Leadership transferred from {leader:x} to {:x}", self.target)]),
            || json::header_only(response.header),
        )
    }
}

struct Leader {
    id: u64,
    endpoint: String,
    /// Connects only to the leader.
    client: Client,
}

/// Searches the leader among `--endpoints`.
async fn leader(context: &Context) -> Result<Leader> {
    let endpoints = endpoints(context, Scope::Given).await?;
    let mut unreachable = None;
    for endpoint in &endpoints {
        let client = match context.member(endpoint).await {
            Ok(client) => client,
            Err(failure) => {
                unreachable = Some(failure);
                continue;
            }
        };

        let Ok(status) = client.status(endpoint).await else { continue };
        let member_id = status.header.member_id;
        if member_id != 0 && member_id == status.leader {
            return Ok(Leader { id: member_id, endpoint: endpoint.clone(), client });
        }
    }

    let text = format!("no leader endpoint given at {}", endpoints.join(","));
    Err(match unreachable {
        Some(failure) => Failure::new(format!("{text}; {}", failure.message())),
        None => Failure::new(text).with_etcd_exit(EtcdExit::BadArguments),
    })
}
