//! `status`: whether everything is all right, and where to look next.

use clap::Args;
use folkmoot_client::ErrorKind;
use folkmoot_diagnosis::{Check, Cluster, MemberReport, Verdict};
use folkmoot_oncall::problems::{Coverage, Problem, ProblemKind};
use folkmoot_oncall::service::{Node, ServiceMap};
use serde_json::json;
use tokio::time::Instant;

use super::problem::{self, Search, scope_until};
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::Printer;
use crate::output::list::{Cell, printable};
use crate::output::style::{Styled, Tone};

/// Most problems, and most calls without an instance, that are listed.
const ROWS_MAX: usize = 10;

/// Show whether the cluster and its applications are all right
///
/// Lists the most urgent problems, each with the command that shows more. Exits with 3 if there is one,
/// or if a member doesn't respond.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot status
  folkmoot status --environment prod               the cluster, and only prod")]
pub struct StatusArgs {
    /// Prefix that the applications' clients add to all keys
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

#[derive(Default)]
struct Status {
    /// Why the cluster couldn't be asked at all.
    outage: Option<String>,
    /// `None` if the members couldn't be listed.
    cluster: Option<Cluster>,
    /// The services of the selected environment; `None` if they couldn't be read.
    map: Option<ServiceMap>,
    problems: Vec<Problem>,
    dismissed: usize,
    /// Ends the sentence that says that there are no problems.
    extent: String,
}

impl StatusArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let status = self.read(context).await?;
        let document = || {
            let members = status.cluster.as_ref().map(|cluster| {
                let leader = cluster.leader().map(MemberReport::label);
                json!({ "total": cluster.members.len(), "silent": status.silent_members(), "leader": leader })
            });
            json!({
                "is_ok": status.is_ok(), "outage": status.outage, "members": members,
                "services": status.map.as_ref().map(|map| &map.services),
                "problems": status.problems, "dismissed": status.dismissed,
            })
        };
        context.printer.print_styled(|| status.text(context.printer), document)?;
        if status.is_ok() { Ok(()) } else { Err(Failure::silent(Verdict::Degraded.exit_code())) }
    }

    async fn read(&self, context: &Context) -> Result<Status> {
        use ErrorKind::{Ambiguous, DeadlineExceeded, Unavailable};
        let store = match context.try_login().await? {
            Err(error) if matches!(error.kind(), Ambiguous | DeadlineExceeded | Unavailable) => {
                return Ok(Status { outage: Some(error.message().to_owned()), ..Status::default() });
            }
            store => store?,
        };

        let search = Search { context, store: &store, key_prefix: &self.key_prefix, coverage: Coverage::All };
        let read_map = async {
            let deadline = Instant::now() + context.connect.command_timeout;
            let scope = scope_until(&store, deadline).await?.below(&self.key_prefix);
            ServiceMap::read(&store.namespace(&self.key_prefix), &scope, deadline).await
        };
        // Whatever keeps the last two from being read is among the problems.
        let (found, members, map) = tokio::join!(
            Box::pin(search.with_cluster(None)),
            Box::pin(super::inspect::all_members(context)),
            Box::pin(read_map),
        );

        let (mut problems, extent) = found?;
        let dismissed = problems.extract_if(.., |problem| problem.is_dismissed).count();
        Ok(Status {
            outage: None,
            cluster: members.ok().map(Cluster::new),
            map: map.ok(),
            problems,
            dismissed,
            extent,
        })
    }
}

/// Returns `1 problem` or `2 problems`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn healthy(node: &Node) -> Option<usize> {
    node.health.map(|health| health.up + health.degraded)
}

/// Returns the number of problems in words, with the tone of the worst.
fn verdict(problems: &[&Problem]) -> (Tone, String) {
    let is_critical = problems.iter().any(|problem| problem::tone(problem) == Tone::Bad);
    match problems.len() {
        0 => (Tone::Good, "no problems".to_owned()),
        count => (if is_critical { Tone::Bad } else { Tone::Warning }, counted(count, "problem")),
    }
}

impl Status {
    /// The members take some seconds to report each other.
    fn silent_members(&self) -> Vec<String> {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.members);
        members
            .filter(|member| member.status().is_err() && !member.is_unknown)
            .map(MemberReport::label)
            .collect()
    }

    fn is_ok(&self) -> bool {
        self.outage.is_none() && self.problems.is_empty() && self.silent_members().is_empty()
    }

    fn text(&self, printer: Printer) -> Styled {
        let mut text = Styled::default();
        for (title, (tone, verdict), details) in [
            ("Cluster       ", self.cluster_verdict(), self.members()),
            ("Applications  ", self.applications_verdict(), self.applications()),
        ] {
            text.push(Tone::Heading, title);
            text.push(tone, &printable(&verdict));
            text.push_line(Tone::Plain, &printable(&details));
        }

        text.push_section(problem::table(printer, &self.problems[..self.problems.len().min(ROWS_MAX)]));
        text.push_section(self.failing_calls(printer));
        text.push_section(self.pointers(printer));
        text
    }

    fn problems_of_cluster(&self, is_of_cluster: bool) -> Vec<&Problem> {
        let is_selected =
            |problem: &&Problem| matches!(problem.kind, ProblemKind::Cluster(_)) == is_of_cluster;
        self.problems.iter().filter(is_selected).collect()
    }

    fn cluster_verdict(&self) -> (Tone, String) {
        let problems = self.problems_of_cluster(true);
        let silent = self.silent_members();
        match &self.outage {
            Some(reason) => (Tone::Bad, format!("not answering, so most members may be down: {reason}")),
            None if !problems.is_empty() => verdict(&problems),
            None if !silent.is_empty() => (Tone::Warning, format!("no response from {}", silent.join(", "))),
            None if self.cluster.is_none() && !self.problems.is_empty() => {
                (Tone::Warning, "unknown".to_owned())
            }
            None => verdict(&[]),
        }
    }

    fn applications_verdict(&self) -> (Tone, String) {
        let has_no_quorum =
            self.problems.iter().any(|problem| problem.kind == ProblemKind::Cluster(Check::NoQuorum));
        let problems = self.problems_of_cluster(false);
        let is_unchecked =
            !problems.is_empty() && problems.iter().all(|problem| problem.kind == ProblemKind::Unchecked);
        if self.outage.is_some() || has_no_quorum || is_unchecked {
            return (Tone::Warning, "unknown".to_owned());
        }
        verdict(&problems)
    }

    fn members(&self) -> String {
        let Some(cluster) = &self.cluster else { return String::new() };
        let responding = cluster.members.iter().filter(|member| member.status().is_ok()).count();
        let leader =
            cluster.leader().map(|leader| format!(", Raft leader {}", leader.label())).unwrap_or_default();
        format!("; {responding} of {} up{leader}", counted(cluster.members.len(), "member"))
    }

    fn applications(&self) -> String {
        let mut line = self.extent.clone();
        if self.dismissed > 0 {
            line += &format!(" ({} dismissed)", self.dismissed);
        }

        let nodes = self.map.iter().flat_map(|map| &map.services);
        let running = Vec::from_iter(
            nodes.filter(|node| node.health.is_some_and(|health| health != Default::default())),
        );
        if !running.is_empty() {
            let available = running.iter().filter(|node| healthy(node) != Some(0)).count();
            line += &format!("; {available} of {} available", counted(running.len(), "service"));
        }
        line
    }

    /// A callee stays in a record until its caller restarts, so such a call is shown, but isn't a problem.
    fn failing_calls(&self, printer: Printer) -> Styled {
        let Some(map) = &self.map else { return Styled::default() };
        let failing = map.calls.iter().filter(|call| healthy(&map.services[call.to]) == Some(0));
        let name = |at: usize| map.services[at].service.full_name();
        let rows = failing
            .take(ROWS_MAX)
            .map(|call| [name(call.from).into(), Cell { tone: Tone::Bad, ..name(call.to).into() }]);
        printer.table(["CALLER", "FINDS NO HEALTHY INSTANCE OF"], rows)
    }

    fn pointers(&self, printer: Printer) -> Styled {
        let is_up = self.outage.is_none();
        let has_more = self.problems.len() > ROWS_MAX || self.dismissed > 0;
        let flag = environment::flag();
        let pointers = [
            ("all problems", format!("problems --all{flag}"), has_more),
            ("one service", format!("service show NAME{flag}"), is_up),
            ("what has happened", format!("events{flag}"), is_up),
            ("a full check of the members", "inspect".to_owned(), true),
            ("the busiest clients", "top".to_owned(), is_up),
        ];
        let rows = pointers.into_iter().filter(|(.., applies)| *applies).map(|(purpose, command, _)| {
            [purpose.to_owned().into(), Cell { is_whole: true, ..format!("folkmoot {command}").into() }]
        });
        printer.table(["TO SEE", "RUN"], rows)
    }
}
