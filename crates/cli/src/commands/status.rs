//! `status`: whether everything is all right, and where to look next.

use clap::Args;
use folkmoot_client::recipes::registry::ServiceSummary;
use folkmoot_diagnosis::{Cluster, Verdict};
use folkmoot_oncall::problems::{Coverage, Problem, ProblemKind, or_unchecked};
use folkmoot_oncall::{Subject, SubjectKind};
use serde_json::json;
use tokio::time::timeout;

use super::problem::{self, Search};
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::list::printable;
use crate::output::style::{Styled, Tone};

/// `problems` lists the others.
const PROBLEMS_MAX: usize = 10;

/// Show whether the cluster and its applications are all right
///
/// Lists the most urgent problems, each with the command that shows more. Exits with 3 if there is one.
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

struct Status {
    /// `None` if the members couldn't be listed.
    cluster: Option<Cluster>,
    /// The services of the selected environment; `None` if they couldn't be read in time.
    services: Option<Vec<ServiceSummary>>,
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
                let leader = cluster.leader().map(|leader| leader.label());
                json!({ "total": cluster.members.len(), "responding": responding(cluster), "leader": leader })
            });
            json!({
                "is_ok": status.problems.is_empty(), "members": members, "services": status.services,
                "problems": status.problems, "dismissed": status.dismissed,
            })
        };
        context.printer.print_styled(|| status.text(context), document)?;
        if status.problems.is_empty() { Ok(()) } else { Err(Failure::silent(Verdict::Degraded.exit_code())) }
    }

    async fn read(&self, context: &Context) -> Result<Status> {
        let store = match context.try_login().await? {
            Ok(store) => store,
            Err(error) => {
                let problems =
                    or_unchecked("Cannot log in, which needs a majority of the members", Err(error))?;
                return Ok(Status {
                    cluster: None,
                    services: None,
                    problems,
                    dismissed: 0,
                    extent: String::new(),
                });
            }
        };

        let search = Search { context, store: &store, key_prefix: &self.key_prefix, coverage: Coverage::All };
        let own_keys = store.namespace(&self.key_prefix);
        // Whatever keeps these two from being read is among the problems.
        let (found, members, services) = tokio::join!(
            Box::pin(search.with_cluster(None)),
            Box::pin(super::inspect::all_members(context)),
            timeout(context.connect.command_timeout, own_keys.service_summaries()),
        );

        let (mut problems, extent) = found?;
        let dismissed = problems.extract_if(.., |problem| problem.is_dismissed).count();
        let mut services = services.ok().and_then(std::result::Result::ok);
        if let Some(services) = &mut services {
            services.retain(|service| Subject::namespace_of_hosts(&service.namespace).is_none());
        }
        Ok(Status { cluster: members.ok().map(Cluster::new), services, problems, dismissed, extent })
    }
}

fn responding(cluster: &Cluster) -> usize {
    cluster.members.iter().filter(|member| member.status().is_ok()).count()
}

/// Returns `1 problem` or `2 problems`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Status {
    fn text(&self, context: &Context) -> Styled {
        let (of_cluster, of_applications): (Vec<_>, Vec<_>) =
            self.problems.iter().partition(|problem| matches!(problem.kind, ProblemKind::Cluster(_)));
        let is_unchecked = of_applications.iter().any(|problem| problem.subject.kind == SubjectKind::Store);

        let mut text = Styled::default();
        text.push(Tone::Heading, "Cluster       ");
        push_verdict(&mut text, &of_cluster, is_unchecked);
        text.push_line(Tone::Plain, &printable(&self.members()));
        text.push(Tone::Heading, "Applications  ");
        push_verdict(&mut text, &of_applications, false);
        text.push_line(Tone::Plain, &self.applications());

        let shown = &self.problems[..self.problems.len().min(PROBLEMS_MAX)];
        text.push_section(problem::table(context.printer, shown));
        text.push_section(self.pointers());
        text
    }

    fn members(&self) -> String {
        let Some(cluster) = &self.cluster else { return String::new() };
        let leader =
            cluster.leader().map(|leader| format!(", Raft leader {}", leader.label())).unwrap_or_default();
        format!("; {} of {} up{leader}", responding(cluster), counted(cluster.members.len(), "member"))
    }

    fn applications(&self) -> String {
        let mut line = self.extent.clone();
        if self.dismissed > 0 {
            line += &format!(" ({} dismissed)", self.dismissed);
        }
        if let Some(services) = self.services.as_ref().filter(|services| !services.is_empty()) {
            let instances = services.iter().map(|service| service.instances).sum();
            let healthy: usize =
                services.iter().map(|service| service.health.up + service.health.degraded).sum();
            let services = counted(services.len(), "service");
            line += &format!("; {services}, {healthy} of {} healthy", counted(instances, "instance"));
        }
        line
    }

    fn pointers(&self) -> Styled {
        let has_more = self.problems.len() > PROBLEMS_MAX || self.dismissed > 0;
        let flag = environment::flag();
        let pointers = [
            (format!("problems --all{flag}"), "all problems", has_more),
            (format!("service show NAME{flag}"), "everything about one service", true),
            (format!("events{flag}"), "what has happened lately", true),
            ("inspect".to_owned(), "a full check of the members and their data", true),
            ("top".to_owned(), "the busiest clients", true),
        ];
        let width = pointers.iter().map(|(command, ..)| command.len()).max().unwrap_or(0);

        let mut text = Styled::default();
        for (command, purpose, _) in pointers.iter().filter(|(.., applies)| *applies) {
            text.push_line(Tone::Plain, &format!("folkmoot {command:width$}  {purpose}"));
        }
        text
    }
}

fn push_verdict(text: &mut Styled, problems: &[&Problem], may_be_unchecked: bool) {
    let is_critical = problems.iter().any(|problem| problem::tone(problem) == Tone::Bad);
    match problems.len() {
        0 if may_be_unchecked => text.push(Tone::Warning, "no known problem"),
        0 => text.push(Tone::Good, "no problems"),
        count => text.push(if is_critical { Tone::Bad } else { Tone::Warning }, &counted(count, "problem")),
    }
}
