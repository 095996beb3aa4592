//! `inspect`: the state of a cluster on one page, and what needs attention.
//!
//! Asks each member directly, and reads some of the keys. Changes nothing.

use std::time::Duration;

use clap::Args;
use folkmoot_console::MemberState;
use folkmoot_proto::etcdserverpb::{AlarmMember, AlarmRequest, Member, MemberListRequest};

use super::Context;
use crate::args::duration;
use crate::failure::{Failure, Result};

mod advice;
mod members;
mod report;
mod sample;

use advice::Advice;
use members::MemberReport;
use sample::Sample;

/// Show the state of all members, the busiest clients, the largest keys, and what needs attention
///
/// Compares revision, number of keys and hash of all members, and reads keys in pages to find the prefixes
/// and values that use most space. Changes nothing. The hash reads the whole store of each member: raise
/// --command-timeout for a large one, or use --no-hash.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot inspect
  folkmoot inspect --prefix jobs/ --max-keys 1000000 --max-time 1m
                                                   more keys, only of jobs/
  folkmoot inspect -w json | jq -r '.attention[].command'")]
pub struct InspectArgs {
    /// Read only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Stop after this number of keys
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    max_keys: u64,
    /// Stop reading keys after this time
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    max_time: Duration,
    /// Number of clients, prefixes and values to show
    #[arg(long, value_name = "N", default_value_t = 10)]
    top: usize,
    /// Do not compare the hashes of the members
    #[arg(long)]
    no_hash: bool,
}

/// The findings of one run.
struct Report {
    members: Vec<MemberReport>,
    /// The highest revision that every responding member has reached.
    revision: i64,
    /// Active alarms, or the reason why they are unknown.
    alarms: std::result::Result<Vec<AlarmMember>, String>,
    /// Space that the keys take, or the reason why they could not be read.
    sample: std::result::Result<Sample, String>,
    advice: Vec<Advice>,
}

impl InspectArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = context.store().await?;
        let messages = store.messages();
        // Use a serializable read, so that the command also works without a leader.
        let list = messages.member_list(MemberListRequest { linearizable: false }).await?.members;
        let mut members = members::reach(context, list).await?;
        let revision =
            common_revision(&members).ok_or_else(|| Failure::new("no member responds with its status"))?;
        let ((), alarms) = tokio::join!(
            members::compare(&mut members, revision, !self.no_hash),
            messages.alarm(AlarmRequest::default()),
        );
        let alarms = alarms.map(|response| response.alarms).map_err(|error| reason(error.into()));
        let sample = self.sample(&store, revision).await.map_err(reason);
        let advice = advice::of(&members, revision, alarms.as_deref().unwrap_or_default());
        let report = Report { members, revision, alarms, sample, advice };
        context.printer.print(|| report.text(self.top), || report.document(self.top))
    }

    async fn sample(&self, store: &folkmoot_client::Client, revision: i64) -> Result<Sample> {
        let limits = sample::Limits { keys: self.max_keys, time: self.max_time, largest: self.top };
        sample::read(store, &self.prefix, revision, limits).await
    }
}

/// Returns the problems and commands that follow from the status of the members alone, for the console.
pub fn advise(members: &[(Member, MemberState)], alarms: &[AlarmMember]) -> Vec<(String, String)> {
    let members =
        Vec::from_iter(members.iter().cloned().map(|(member, state)| MemberReport::of_state(member, state)));
    let all = advice::of(&members, common_revision(&members).unwrap_or(0), alarms);
    all.into_iter().map(|advice| (advice.problem, advice.command)).collect()
}

/// Returns the endpoint of the leader, which need not be among `--endpoints`, and a client for it.
pub(super) async fn leader(context: &Context) -> Result<(String, folkmoot_client::Client)> {
    let list =
        context.store().await?.messages().member_list(MemberListRequest { linearizable: true }).await?;
    let members = members::reach(context, list.members).await?;
    let leader = members.iter().find(|one| one.status().is_ok_and(|status| status.leader == one.member.id));
    let endpoint =
        leader.ok_or_else(|| Failure::new("leader does not respond: add it to --endpoints"))?.endpoint();
    Ok((endpoint.clone(), context.member(&endpoint).await?))
}

fn common_revision(members: &[MemberReport]) -> Option<i64> {
    members.iter().filter_map(|member| member.status().ok()?.header).map(|header| header.revision).min()
}

fn reason(failure: Failure) -> String {
    failure.message().to_owned()
}
