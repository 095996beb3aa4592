//! Elections: `elect`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use clap::Args;
use folkmoot_client::{Client, ErrorKind, Get, GetResponse, KeyValue, Leader, LeaderEvent, Session};

use super::Context;
use super::lock::{SessionArgs, key_of, lost, release_in_time};
use crate::child::{ChildArgs, Running};
use crate::failure::{Failure, Result};
use crate::output::plain::Show;
use crate::output::{fields, json, plain};
use crate::signals::StopRequests;

/// Environment variable that passes the leader key to the child command.
const KEY_VARIABLE: &str = "FOLKMOOT_LEADER_KEY";
/// Environment variable with the fencing token, a number that grows with every leader.
const REVISION_VARIABLE: &str = "FOLKMOOT_LEADER_REV";

/// Campaign for leadership, or observe the leaders with --listen
///
/// Waits until elected, prints the key and the value of the leadership, and leads until Ctrl-C.
///
/// With a command: runs it while leading, prints nothing itself, and exits with the command's exit code.
/// FOLKMOOT_LEADER_KEY contains the key of the leadership, and FOLKMOOT_LEADER_REV the fencing token, a
/// number that grows with every leader. The command's process group is stopped as by `folkmoot lock`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot elect scheduler host-a                  leads as host-a until Ctrl-C
  folkmoot elect scheduler host-a -- ./scheduler   runs it while leading
  folkmoot elect -l scheduler                      prints every leader
  folkmoot elect -l scheduler -w json              as JSON, one per line")]
pub struct ElectArgs {
    /// Name of the election
    name: String,
    /// Value to publish while leading, usually the address of this candidate
    #[arg(required_unless_present = "listen", conflicts_with = "listen")]
    value: Option<OsString>,
    /// Command to run while leading, with its arguments, after --
    #[arg(last = true, conflicts_with = "listen")]
    command: Vec<OsString>,
    /// Print every leader instead of campaigning
    #[arg(short, long)]
    listen: bool,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    child: ChildArgs,
}

impl ElectArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let mut stop_requests = StopRequests::listen_to_all()?;
        let Some(value) = self.value.clone() else {
            return tokio::select! {
                end = observe(context, &self.name) => end,
                () = stop_requests.next() => Ok(()),
            };
        };
        let open = async {
            let store = context.store().await?;
            self.session.open(&store).await
        };
        let session = tokio::select! {
            session = open => session?,
            () = stop_requests.next() => return Err(interrupted()),
        };
        let outcome = self.lead(context, &session, &value.into_vec(), &mut stop_requests).await;
        // Revoking the lease also deletes the leader's key, even if resigning failed or was skipped by an early return.
        let closed = session.close().await;
        outcome.and(Ok(closed?))
    }

    async fn lead(
        &self,
        context: &Context,
        session: &Session,
        value: &[u8],
        stop_requests: &mut StopRequests,
    ) -> Result<()> {
        let election = session.election(&self.name);
        let leadership = tokio::select! {
            leadership = election.campaign(value) => leadership?,
            () = stop_requests.next() => return Err(interrupted()),
        };
        let outcome = match self.command.is_empty() {
            true => {
                let held = key_of(session.client(), leadership.key()).await?;
                print_leader(context, &held)?;
                tokio::select! {
                    why = leadership.lost() => Err(lost("leadership", &why)),
                    () = stop_requests.next() => Ok(()),
                }
            }
            false => {
                let revision = OsString::from(leadership.token().revision.to_string());
                let key = (KEY_VARIABLE, OsStr::from_bytes(leadership.key()));
                let lost = async { lost("leadership", &leadership.lost().await) };
                Running::run_while_held(
                    &self.command,
                    [key, (REVISION_VARIABLE, &revision)],
                    session,
                    &context.connect,
                    lost,
                    stop_requests,
                    self.child.kill_after,
                )
                .await
            }
        };
        if leadership.check().is_ok() {
            let resigned = release_in_time(context, "the leadership", leadership.resign()).await;
            return outcome.and(resigned);
        }
        outcome
    }
}

fn interrupted() -> Failure {
    Failure::new("interrupted while waiting to be elected")
}

/// Prints every leader. As in etcdctl, nothing is printed while there is no leader.
async fn observe(context: &Context, name: &str) -> Result<()> {
    let store = context.store().await?;
    let mut observer = store.observe(name).await?;
    loop {
        let leader = match observer.next().await? {
            LeaderEvent::Elected(leader) | LeaderEvent::Updated(leader) => leader,
            LeaderEvent::Vacant { .. } => continue,
        };
        let seen = match context.printer.is_json() || context.printer.is_fields() {
            true => in_full(&store, leader).await?,
            false => as_range(leader),
        };
        print_leader(context, &seen)?;
    }
}

fn print_leader(context: &Context, key: &GetResponse) -> Result<()> {
    context.printer.print_response(
        || plain::range(key, Show::Both, context.printer.is_hex()),
        || fields::range(key),
        || json::range(key),
    )
}

/// Reads the leader's key as of the revision in `leader`, to get the fields that [`Leader`] lacks.
async fn in_full(store: &Client, leader: Leader) -> Result<GetResponse> {
    match store.get(Get::new(leader.key.clone()).at_revision(leader.revision)).await {
        // The revision may be compacted if this observer lags behind.
        Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => Ok(as_range(leader)),
        response => Ok(response?),
    }
}

/// Converts `leader` to a range response that contains its key, which is what etcdctl prints.
fn as_range(leader: Leader) -> GetResponse {
    let kv = KeyValue {
        key: leader.key,
        value: leader.value,
        create_revision: leader.token,
        mod_revision: leader.revision,
        ..KeyValue::default()
    };
    GetResponse { kvs: vec![kv], count: 1, ..GetResponse::default() }
}
