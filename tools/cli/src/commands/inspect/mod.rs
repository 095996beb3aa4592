//! `inspect`: the state of a cluster on one page, and what needs attention.
//!
//! `members` collects facts until a deadline, `folkmoot-diagnosis` turns them into advice, and `report` prints both.

use std::time::Duration;

use clap::Args;
use folkmoot_diagnosis::{Advice, Check, Cluster, FirstStep, MemberReport, Verdict};
use folkmoot_oncall::problems::Problem;
use folkmoot_proto::etcdserverpb::{CertificateExpiry, MemberListRequest};
use folkmoot_tls::Expiry;
use tokio::time::Instant;

use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::values::duration;

pub(super) mod members;
mod report;
mod sample;
mod waiting;

use sample::Sample;

/// Part of `--command-timeout` in which members must report their status: 2 s by default.
const STATUS_SHARE: f64 = 0.4;
/// Part of `--command-timeout` after which all requests end. The rest is for the start and the output.
const REQUESTS_SHARE: f64 = 0.8;
/// Part of `--command-timeout` for a second status, which follows a failed read.
const RECHECK_SHARE: f64 = 0.05;

/// Check whether the cluster is sound
///
/// Also shows its members, busiest clients and largest keys, and the problems of applications. Those change
/// the exit code only with --fail-on-problems.
///
/// Checks the quorum, alarms, disks, limits, certificates and backups, and compares settings and hashes.
/// Changes nothing, and ends within --command-timeout even if members hang. The hash needs the role root and
/// reads the whole store of each member: raise --command-timeout for a large one, or use --no-hash.
#[derive(Args)]
#[command(after_help = "\
Exit codes:
  0  sound: all checks have passed
  3  degraded: something needs attention, or could not be checked
  1  failed: the cluster rejects writes, its members differ, or none responds
  2  wrong usage

Examples:
  folkmoot inspect
  folkmoot inspect --prefix jobs/ --max-keys 1000000 --max-time 1m
                                                   more keys, only of jobs/
  folkmoot inspect -w json | jq -r '.attention[].command'")]
pub struct InspectArgs {
    /// Read only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Stop after this number of keys (experimental)
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    max_keys: u64,
    /// Stop reading keys after this time [default: within --command-timeout]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_time: Option<Duration>,
    /// Number of clients, prefixes and values to show (experimental)
    #[arg(long, value_name = "N", default_value_t = 10)]
    top: usize,
    /// Do not compare the hashes of the members
    #[arg(long)]
    no_hash: bool,
    /// Report certificates and authorities that expire within this time (experimental) [default: 336h, two weeks]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    expiry_warning: Option<Duration>,
    /// Exit with code 3 also if an application has a problem, or could not be checked
    #[arg(long)]
    fail_on_problems: bool,
}

/// The findings of one run.
struct Report {
    cluster: Cluster,
    clients: members::Activities,
    /// Space that the keys take, or the reason why they could not be read.
    sample: std::result::Result<Sample, String>,
    /// Whether `--no-hash` has excluded the comparison of the data.
    skips_hashes: bool,
    advice: Vec<Advice>,
    /// The problems of applications, without the dismissed ones.
    problems: Vec<Problem>,
}

impl InspectArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let deadline = deadline_at(context, REQUESTS_SHARE);
        let (mut cluster, connections) = members::reach(context, deadline_at(context, STATUS_SHARE)).await?;
        if let Some(warning) = self.expiry_warning {
            cluster.expiry_warning = warning;
        }
        cluster.own_authority = own_authority(context);

        let revision = cluster.revision();
        let connected = cluster.members.iter().filter(|member| connections.to(member).is_some());
        let reader = connected
            .min_by_key(|member| cluster.is_behind(member))
            .and_then(|member| connections.to(member))
            .cloned();
        // The scan needs a quorum, which another member that responds may lack.
        let scan_client =
            cluster.leader().and_then(|member| connections.to(member)).or(reader.as_ref()).cloned();
        let sampling = async {
            let limit = self.max_time.map_or(deadline, |time| deadline.max(Instant::now() + time));
            let sample = self.sample(reader, revision, deadline).await;
            // A refusal, as for a lack of permissions or after a compaction, comes before the limit.
            let has_timed_out = sample.is_err() && Instant::now() >= limit;
            (sample, has_timed_out)
        };
        let (clients, (sample, has_timed_out), problems) = tokio::join!(
            members::examine(&mut cluster, &connections, revision, !self.no_hash, deadline),
            sampling,
            problems_of_applications(scan_client, deadline),
        );

        // These reads may be the first to meet damaged data.
        if sample.is_err() || cluster.members.iter().any(|member| matches!(member.hash, Some(Err(_)))) {
            members::look_for_new_damage(&mut cluster, &connections, deadline_at(context, RECHECK_SHARE))
                .await;
        }

        let mut advice = cluster.advice();
        // A member can fail after it has reported its status.
        if has_timed_out && matches!(Verdict::of(&advice), Verdict::Sound) {
            let problem = "no key was read in time, so a member may have just failed: repeat the command";
            advice.insert(0, Advice::new(Check::Unchecked, problem, FirstStep::InspectLonger));
        }

        let sample = sample.map_err(reason);
        let report = Report { cluster, clients, sample, skips_hashes: self.no_hash, advice, problems };
        context.printer.print(|| report.text(context.printer, self.top), || report.document(self.top))?;
        match Verdict::of(&report.advice) {
            Verdict::Sound if self.fail_on_problems && !report.problems.is_empty() => {
                Err(Failure::silent(Verdict::Degraded.exit_code()))
            }
            Verdict::Sound => Ok(()),
            verdict => Err(Failure::silent(verdict.exit_code())),
        }
    }

    /// Reads a sample of the keys at `revision` through `reader`. `--max-time` replaces `deadline`.
    async fn sample(
        &self,
        reader: Option<folkmoot_client::Client>,
        revision: i64,
        deadline: Instant,
    ) -> Result<Sample> {
        let reader = reader.ok_or_else(|| Failure::new("no member responds"))?;
        let deadline = self.max_time.map_or(deadline, |time| Instant::now() + time);
        let limits = sample::Limits { keys: self.max_keys, deadline, largest: self.top };
        sample::read(&reader, &self.prefix, revision, limits).await
    }
}

/// Returns the problems that are not dismissed. A failure to find them is one, too.
async fn problems_of_applications(store: Option<folkmoot_client::Client>, deadline: Instant) -> Vec<Problem> {
    let outcome = match store {
        Some(store) => super::problem::scan_problems(&store, deadline).await,
        None => Err(Failure::new("no member responds")),
    };
    match outcome {
        Ok(problems) => problems.into_iter().filter(|problem| !problem.is_dismissed).collect(),
        Err(failure) => {
            vec![Problem::unchecked(format!("Applications were not checked: {}", failure.message()))]
        }
    }
}

/// Returns the time at which this share of `--command-timeout` will have passed, counted from now.
fn deadline_at(context: &Context, share: f64) -> Instant {
    Instant::now() + context.connect.command_timeout.mul_f64(share)
}

/// Returns the first authority in `--cacert` to expire; `None` without that flag. The members cannot always report it:
/// one that verifies no clients has no copy of the authority that has signed its certificate.
fn own_authority(context: &Context) -> std::result::Result<Option<CertificateExpiry>, String> {
    let Some(tls) = &context.connect.tls else { return Ok(None) };
    let content = tls.read_authorities().map_err(|error| error.to_string())?;
    let expiry = content.and_then(|content| Expiry::of_authorities(&content));
    Ok(expiry.map(|Expiry { subject, time_seconds }| CertificateExpiry { subject, time_seconds }))
}

/// Returns all members, each with its status or with the reason why it does not respond.
pub(super) async fn all_members(context: &Context) -> Result<Vec<MemberReport>> {
    let (cluster, _) = members::reach(context, deadline_at(context, STATUS_SHARE)).await?;
    Ok(cluster.members)
}

/// Returns the endpoint of the leader, which need not be among `--endpoints`, and a client for it.
pub(super) async fn leader(context: &Context) -> Result<(String, folkmoot_client::Client)> {
    // This linearizable request waits for the end of an election.
    context.store().await?.messages().member_list(MemberListRequest { linearizable: true }).await?;

    let (cluster, _) = members::reach(context, deadline_at(context, REQUESTS_SHARE)).await?;
    let leader =
        cluster.leader().ok_or_else(|| Failure::new("leader does not respond: add it to --endpoints"))?;
    let endpoint = leader.endpoint();
    let client = context.member(&endpoint).await?;
    Ok((endpoint, client))
}

/// Returns the result of `request`, or fails at the deadline.
async fn before<T, E: Into<Failure>>(
    deadline: Instant,
    request: impl Future<Output = std::result::Result<T, E>>,
) -> Result<T> {
    match tokio::time::timeout_at(deadline, request).await {
        Ok(result) => result.map_err(Into::into),
        Err(_) => Err(Failure::new("no response in time")),
    }
}

fn reason(failure: Failure) -> String {
    failure.message().to_owned()
}
