//! The scan behind the metric `folkmoot_problems` of a member.
//!
//! It never runs on a thread of the server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, LazyLock};

use folkmoot_client::unstable::environments;
use folkmoot_console::Connect;
use folkmoot_oncall::problems::{Coverage, Problem, ProblemKind, ROOTS, StoreScan};
use folkmoot_oncall::{Scope, SubjectKind};
use folkmoot_server::config::problems::{self as plugin, Findings, ProblemCount, ProblemMetrics, Series};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

mod work;

/// Most problems of one kind and environment that get a series of their own. Clients choose the names, and so their
/// number. The length of the list bounds the series of all environments.
const NAMED_PER_KIND_MAX: usize = 100;
/// A problem whose subject has a longer name gets a number instead.
const SUBJECT_BYTES_MAX: usize = 200;

/// The place for the result of one round.
type Request = oneshot::Sender<io::Result<Findings>>;

/// Returns the scanner of a member, unless it is turned off.
pub fn of_member(config: &folkmoot_server::Config) -> Option<Arc<dyn plugin::ProblemScanner>> {
    (config.problem_metrics != ProblemMetrics::Off).then(|| Arc::new(ProblemScanner) as _)
}

#[derive(Debug)]
struct ProblemScanner;

impl plugin::ProblemScanner for ProblemScanner {
    fn prefixes(&self) -> &'static [&'static str] {
        static PREFIXES: LazyLock<Vec<&str>> =
            LazyLock::new(|| [&ROOTS[..], &[environments::PREFIX]].concat());
        &PREFIXES
    }

    fn start(&self, connect: Connect) -> io::Result<Box<dyn plugin::ProblemScan>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let (sender, requests) = mpsc::channel(1);

        let work = move || match runtime {
            Ok(runtime) => runtime.block_on(answer(requests, connect)),
            Err(error) => tracing::warn!(%error, "cannot start the scan for application problems"),
        };
        std::thread::Builder::new().name("problems".into()).spawn(work)?;
        Ok(Box::new(ScanThread(sender)))
    }
}

/// The thread of a scan. It ends when this is dropped.
struct ScanThread(mpsc::Sender<Request>);

impl plugin::ProblemScan for ScanThread {
    fn round(&mut self) -> BoxFuture<'_, io::Result<Findings>> {
        let round = async {
            let (request, result) = oneshot::channel();
            // A request that is not sent is dropped, which the next line reports.
            let _ = self.0.send(request).await;
            result.await.map_err(|_| io::Error::other("problem scan thread has ended"))?
        };
        round.boxed()
    }
}

/// Runs a round for each request.
async fn answer(mut requests: mpsc::Receiver<Request>, connect: Connect) {
    let client = match folkmoot_console::own_member(connect) {
        Ok(client) => client,
        Err(error) => return tracing::warn!(%error, "cannot start the scan for application problems"),
    };
    let mut scan = StoreScan::new(client.clone(), Scope::all(), Coverage::All).writing_notes();
    let mut named = work::WorkMeters::new(NAMED_PER_KIND_MAX);
    let mut anonymous = work::WorkMeters::new(0);

    while let Some(mut request) = requests.recv().await {
        let problems = tokio::select! {
            problems = scan.problems() => problems,
            () = request.closed() => break,
        };
        let findings = problems.map(|problems| Findings {
            named: Series { counts: count(&problems, NAMED_PER_KIND_MAX), work: named.measure(&mut scan) },
            anonymous: Series { counts: count(&problems, 0), work: anonymous.measure(&mut scan) },
            bytes_held: scan.bytes_held() + named.bytes_held() + anonymous.bytes_held(),
            is_reading: scan.is_reading(),
        });
        let _ = request.send(findings.map_err(io::Error::other));
    }
    client.close();
}

/// Returns the series for the problems that are not dismissed. Their sum is the number of those problems.
fn count(problems: &[Problem], named_per_kind_max: usize) -> Vec<ProblemCount> {
    let mut names = BTreeSet::from([""]);
    names.extend(problems.iter().map(|problem| problem.environment.as_str()));
    let of_environment = |name: &str| {
        let open = problems.iter().filter(|problem| problem.environment == name && !problem.is_dismissed);
        count_in(name, &Vec::from_iter(open), named_per_kind_max)
    };
    names.into_iter().flat_map(of_environment).collect()
}

/// Returns the series for the open problems of one environment. Its numbers don't depend on the others.
fn count_in(environment: &str, problems: &[&Problem], named_per_kind_max: usize) -> Vec<ProblemCount> {
    let mut counts = Vec::new();
    let mut numbers = BTreeMap::<_, BTreeMap<_, usize>>::new();
    for kind in ProblemKind::ALL {
        // Each kind has one series without any name, so that a graph shows 0 and not a gap.
        let unnamed = (kind.subject_kind().unwrap_or(SubjectKind::Store), String::new(), kind.severity());
        let mut by_subject = BTreeMap::from_iter(environment.is_empty().then_some((unnamed, 0)));
        let active = problems.iter().filter(|problem| problem.kind == kind);
        for (position, problem) in active.enumerate() {
            let mut subject = problem.subject.full_name();
            if position >= named_per_kind_max || !is_fit_for_label(&subject) {
                // A number in place of the name still gives a second incident an alert of its own.
                let taken = numbers.entry((problem.subject.kind, problem.severity)).or_default();
                let next = taken.len() + 1;
                let number = *taken.entry(&problem.subject).or_insert(next);
                let is_numbered = number <= NAMED_PER_KIND_MAX && problem.subject.kind != SubjectKind::Store;
                subject = if is_numbered { format!("#{number}") } else { String::new() };
            }
            *by_subject.entry((problem.subject.kind, subject, problem.severity)).or_default() += 1;
        }

        for ((subject_kind, subject, severity), count) in by_subject {
            counts.push(ProblemCount {
                environment: environment.to_owned(),
                kind: kind.name(),
                severity: severity.name(),
                subject_kind: subject_kind.name(),
                subject,
                count,
            });
        }
    }
    counts
}

fn is_fit_for_label(subject: &str) -> bool {
    // The format of metrics has no escape for most control characters.
    subject.len() <= SUBJECT_BYTES_MAX && !subject.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use folkmoot_oncall::Subject;

    use super::*;

    #[test]
    fn each_open_problem_is_counted_and_only_a_fit_name_becomes_a_label() {
        let kind = ProblemKind::JobFailed;
        let failed = |name: &str| Problem::new(kind, Subject::new(SubjectKind::Job, name), 1, None, "");
        let problems = [
            failed("a"),
            failed("\x1b[31m"),
            failed("nul\0"),
            failed(&"x".repeat(SUBJECT_BYTES_MAX + 1)),
            Problem { is_dismissed: true, ..failed("dismissed") },
            failed("b"),
        ];
        let series = |named_per_kind_max| {
            let counts = count(&problems, named_per_kind_max);
            let of_kind = counts.iter().filter(|series| series.kind == kind.name());
            Vec::from_iter(of_kind.map(|series| format!("{}={}", series.subject, series.count)))
        };

        assert_eq!(series(NAMED_PER_KIND_MAX), ["=0", "#1=1", "#2=1", "#3=1", "a=1", "b=1"]);
        assert_eq!(series(1), ["=0", "#1=1", "#2=1", "#3=1", "#4=1", "a=1"]);
        assert_eq!(series(0), ["=0", "#1=1", "#2=1", "#3=1", "#4=1", "#5=1"]);
        assert_eq!(count(&[], NAMED_PER_KIND_MAX).len(), ProblemKind::ALL.len());
    }

    #[test]
    fn each_environment_numbers_its_own_problems() {
        let failed = Problem::new(ProblemKind::JobFailed, Subject::new(SubjectKind::Job, "a"), 1, None, "");
        let problems = ["", "prod", "staging"].map(|name| failed.clone().in_environment(name));

        let counts = count(&problems, 0);

        let open = counts.iter().filter(|series| series.count > 0);
        let labels = Vec::from_iter(open.map(|series| format!("{}/{}", series.environment, series.subject)));
        assert_eq!(labels, ["/#1", "prod/#1", "staging/#1"]);
        assert_eq!(counts.len(), ProblemKind::ALL.len() + problems.len());
    }
}
