//! Hosts that are down, and the outages of services that they explain. No I/O.
//!
//! Invariants:
//! - Only a service's own records tie it to a host, so the permission to write those of hosts changes no cause.
//! - An outage is always in the list: by itself, or as an effect of a problem that is not dismissed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::facts::{Departure, Moment, Service, State, with_reason};
use crate::ending::{self, Ending};
use crate::notes::Notes;
use crate::problems::{Problem, ProblemKind, has_lasted};
use crate::subject::{Subject, SubjectKind};

/// After this time, a lost host that no service misses counts as replaced.
pub(in crate::problems) const REPLACED_AFTER: Duration = Duration::from_secs(60 * 60);
/// Most services that a cause names.
const NAMES_MAX: usize = 8;

/// A host, with all that its verdict depends on.
struct Host<'a> {
    subject: &'a Subject,
    records: &'a Service,
    /// Whether `registry expect` says that it must exist.
    is_declared: bool,
    /// Whether its loss explains an outage that is not dismissed.
    is_missed: bool,
    /// The services whose last deletion was the expiry of its agent's lease.
    taken_along: Vec<&'a str>,
}

/// Adds the problems of hosts to `found`, which has those of the services, and links each outage to its host.
pub(super) fn evaluate(
    registry: &BTreeMap<Subject, Service>,
    notes: &Notes,
    now_ms: i64,
    found: &mut Vec<Problem>,
) {
    let mut hosts = BTreeMap::new();
    for (subject, records) in registry.iter().filter(|(subject, _)| subject.kind == SubjectKind::Host) {
        let is_declared = notes.declaration(subject).is_some();
        let host = Host { subject, records, is_declared, is_missed: false, taken_along: Vec::new() };
        hosts.insert(subject, host);
    }

    for (subject, service) in registry.iter().filter(|(subject, _)| subject.kind == SubjectKind::Service) {
        if let Some(departure) = &service.departure
            && let Some(host) = lost_host(&mut hosts, subject, departure)
        {
            host.taken_along.push(&subject.name);
        }
    }

    let expected = notes.expected();
    for outage in &mut *found {
        let Some(service) = registry.get(&outage.subject) else { continue };
        let Some(departure) = cause_of(outage, service) else { continue };
        if matches!(departure.ending, Ending::AgentLost(_)) {
            ProblemKind::HostDown.next_step().clone_into(&mut outage.next_step);
        }
        if let Some(host) = lost_host(&mut hosts, &outage.subject, departure) {
            host.is_missed |= !notes.is_dismissed(outage, now_ms);

            // Only the last deletion is known, so a larger shortage may have other causes too.
            let lacks_one = expected.get(&outage.subject) == Some(&(service.count(State::Healthy) + 1));
            if outage.kind == ProblemKind::ServiceLost || lacks_one {
                outage.caused_by = Some(host.subject.clone());
            }
        }
    }

    found.extend(hosts.values().filter_map(|host| host.problem(notes, now_ms)));
}

/// Returns the deletion that explains a problem. Instances that are down report a cause of their own.
fn cause_of<'a>(problem: &Problem, service: &'a Service) -> Option<&'a Departure> {
    let departure = service.departure.as_ref()?;
    let is_shortage = matches!(problem.kind, ProblemKind::ServiceLost | ProblemKind::ServiceBelowMinimum);
    let has_own_cause = departure.was_down || service.count(State::Down) > 0;
    let is_explained = is_shortage && departure.at.revision >= problem.revision && !has_own_cause;
    is_explained.then_some(departure)
}

/// Returns the host that an instance of `service` was lost with, unless its agent has been back since.
fn lost_host<'h, 'a>(
    hosts: &'h mut BTreeMap<&'a Subject, Host<'a>>,
    service: &Subject,
    departure: &Departure,
) -> Option<&'h mut Host<'a>> {
    let subject = Subject::host(&service.namespace, departure.agent.as_ref()?);
    let host = hosts.get_mut(&subject)?;
    let joined_revision = host.records.departure.as_ref()?.create_revision;
    (host.records.instances() == 0 && joined_revision < departure.at.revision).then_some(host)
}

impl Host<'_> {
    fn problem(&self, notes: &Notes, now_ms: i64) -> Option<Problem> {
        let problem = if self.records.instances() == 0 { self.absence(now_ms) } else { self.failed_check() }?;
        // An outage has already lasted for its own threshold.
        let threshold = notes.threshold(self.subject, problem.kind);
        (self.is_missed || has_lasted(problem.since_ms, threshold, now_ms)).then_some(problem)
    }

    fn absence(&self, now_ms: i64) -> Option<Problem> {
        let Some(departure) = &self.records.departure else {
            let cause = "It is expected, but no agent has registered it.";
            return self.is_declared.then(|| self.down(Moment::default(), cause));
        };

        let has_crashed = departure.agent.is_some();
        let is_replaced = has_lasted(departure.at.time_ms, REPLACED_AFTER, now_ms);
        let is_reported = self.is_declared || self.is_missed || (has_crashed && !is_replaced);
        if !is_reported {
            return None;
        }

        let token = match &departure.ending {
            Ending::LockedOut(token) => Some(token.as_str()),
            _ => None,
        };
        let fate = if has_crashed {
            ending::describe_expiry("Its agent", token)
        } else {
            "Its agent was stopped and hasn't come back".to_owned()
        };
        let cause = format!("{fate}.{}", self.describe_services());
        Some(self.down(departure.at, &cause).with_expired_token(token))
    }

    fn failed_check(&self) -> Option<Problem> {
        let record = self.records.others.values().find(|record| record.state == State::Down)?;
        let cause = with_reason("It is unhealthy".to_owned(), &record.reason) + ".";
        let next_step = "Fix what makes the host's check fail.".to_owned();
        self.is_declared.then(|| Problem { next_step, ..self.down(record.since, &cause) })
    }

    /// Returns a further sentence that names the services, if there are any.
    fn describe_services(&self) -> String {
        let (named, others) = self.taken_along.split_at(self.taken_along.len().min(NAMES_MAX));
        let names = named.join(", ");
        match others.len() {
            _ if named.is_empty() => String::new(),
            0 => format!(" It took along instances of {names}."),
            count => format!(" It took along instances of {names} and {count} more."),
        }
    }

    fn down(&self, start: Moment, cause: &str) -> Problem {
        Problem::new(ProblemKind::HostDown, self.subject.clone(), start.revision, start.time_ms, cause)
    }
}

/// Moves each outage into the problem of the host that has caused it, unless either is dismissed. Hosts must precede
/// services in `list`.
pub(in crate::problems) fn fold_effects(list: Vec<Problem>) -> Vec<Problem> {
    let mut folded: Vec<Problem> = Vec::new();
    let mut positions = BTreeMap::<Subject, usize>::new();
    for problem in list {
        if problem.kind == ProblemKind::HostDown && !problem.is_dismissed {
            positions.insert(problem.subject.clone(), folded.len());
        }
        match problem.caused_by.as_ref().and_then(|host| positions.get(host)) {
            Some(&position) if !problem.is_dismissed => folded[position].effects.push(problem),
            _ => folded.push(problem),
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::{KeyChange, RevisionMeta};
    use proptest::prelude::*;
    use serde_json::json;

    use super::super::{evaluate_all, parse_key};
    use super::*;
    use crate::problems::arrange;

    const HOST: &str = "prod.nodes/n1/agent";
    const API: &str = "prod/api/a";
    const WEB: &str = "prod/web/a";
    const HOUR_SECONDS: i64 = 3600;

    /// A store, and a scan that follows it.
    #[derive(Default)]
    struct Fleet {
        now_ms: i64,
        revision: i64,
        records: BTreeMap<String, KeyChange>,
        registry: BTreeMap<Subject, Service>,
        notes: Notes,
    }

    impl Fleet {
        /// Returns an agent with two services. As in a real record, its name isn't in lower case.
        fn running() -> Self {
            let mut fleet = Self { now_ms: 1_800_000_000_000, ..Self::default() };
            fleet.put(HOST, "N1", "UP").put(API, "N1", "UP").put(WEB, "N1", "UP");
            fleet
        }

        fn change(&mut self, path: &str, value: Option<String>, revision_meta: RevisionMeta) -> &mut Self {
            self.revision += 1;
            let former = self.records.remove(path).filter(|former| former.value.is_some());
            let change = KeyChange {
                key: format!("services/{path}").into(),
                revision: self.revision,
                create_revision: former.as_ref().map_or(self.revision, |former| former.create_revision),
                lease: 7,
                value: value.map(Into::into),
                previous: former.and_then(|former| former.value),
                is_truncated: false,
                revision_meta: RevisionMeta { time_ms: Some(self.now_ms), ..revision_meta },
            };

            let (subject, id) = parse_key(&change.key).expect("is the key of a record");
            self.registry.entry(subject).or_default().apply(id, &change);
            self.records.insert(path.to_owned(), change);
            self
        }

        fn put(&mut self, path: &str, node: &str, health: &str) -> &mut Self {
            let record = json!({ "Addr": "h:80", "Metadata": { "health": health, "node": node } });
            self.change(path, Some(record.to_string()), RevisionMeta::default())
        }

        fn delete(&mut self, path: &str) -> &mut Self {
            self.change(path, None, RevisionMeta::default())
        }

        fn expire(&mut self, paths: &[&str]) -> &mut Self {
            for path in paths {
                self.change(path, None, RevisionMeta { is_expiry: true, ..RevisionMeta::default() });
            }
            self
        }

        fn note(&mut self, path: &str, number: i64) -> &mut Self {
            self.revision += 1;
            let notes = std::mem::take(&mut self.notes);
            self.notes = notes.with(&format!("services/{path}"), &number.to_string(), self.revision);
            self
        }

        /// Lets time pass, and returns the problems that are not dismissed.
        fn after(&mut self, seconds: i64) -> Vec<Problem> {
            self.now_ms += seconds * 1000;
            let found = evaluate_all(&self.registry, &self.notes, self.now_ms);
            let mut list = arrange(found, &self.notes, self.now_ms);
            list.retain(|problem| !problem.is_dismissed);
            list
        }
    }

    fn names(problems: &[Problem]) -> String {
        Vec::from_iter(problems.iter().map(|problem| problem.subject.name.as_str())).join(" ")
    }

    #[test]
    fn a_dead_agent_is_one_problem_until_it_returns() {
        let mut fleet = Fleet::running();
        let died_ms = fleet.now_ms;
        assert_eq!(fleet.expire(&[API, WEB, HOST]).after(9), []);

        for seconds in [1, 24 * HOUR_SECONDS] {
            let list = fleet.after(seconds);
            assert_eq!(names(&list), "n1");
            assert_eq!(names(&list[0].effects), "api web");
            assert_eq!(list[0].since_ms, Some(died_ms));
            assert!(list[0].cause.ends_with("expired). It took along instances of api, web."), "{list:?}");
        }

        // The second death doesn't explain a service that never came back from the first.
        assert_eq!(names(&fleet.put(HOST, "N1", "UP").put(API, "N1", "UP").after(0)), "web");
        assert_eq!(names(&fleet.expire(&[HOST, API]).after(10)), "n1 web");
    }

    #[test]
    fn a_host_that_no_service_misses_counts_as_replaced_unless_it_is_declared() {
        let mut fleet = Fleet::running();
        fleet.expire(&[HOST, API, WEB]).put("prod/api/b", "n2", "UP").put("prod/web/b", "n2", "UP");

        assert_eq!(names(&fleet.after(HOUR_SECONDS - 1)), "n1");
        assert_eq!(fleet.after(1), []);
        assert_eq!(names(&fleet.note("prod.nodes/n1/.expected", 1).after(0)), "n1");
        assert_eq!(names(&fleet.put(HOST, "N1", "DOWN").after(10)), "n1");
        assert_eq!(fleet.put(HOST, "N1", "UP").after(0), []);
    }

    #[test]
    fn an_orderly_end_is_a_problem_only_if_a_service_suffers() {
        assert_eq!(Fleet::running().delete(API).delete(WEB).delete(HOST).after(60), []);

        let mut fleet = Fleet::running();
        fleet.delete(API).put("prod/web/b", "n2", "UP").put(HOST, "N1", "DRAINING").expire(&[HOST, WEB]);
        assert_eq!(fleet.after(60), []);

        let list = fleet.note("prod/web/.expected", 2).after(0);
        assert_eq!(names(&list), "n1");
        assert!(list[0].cause.starts_with("Its agent was stopped"), "{list:?}");
    }

    #[test]
    fn a_shortage_that_began_earlier_stays_a_problem_of_its_service() {
        let mut fleet = Fleet::running();
        fleet.put("prod/web/b", "n2", "UP").note("prod/web/.expected", 3).expire(&[HOST, API, WEB]);

        assert_eq!(names(&fleet.after(10)), "n1 web");
    }

    #[test]
    fn a_service_that_was_down_stays_in_the_list_when_its_agent_dies() {
        let mut fleet = Fleet::running();
        assert_eq!(names(&fleet.put(WEB, "N1", "DOWN").after(60)), "web");

        assert_eq!(names(&fleet.expire(&[HOST, API, WEB]).after(0)), "web");
        assert_eq!(names(&fleet.after(10)), "n1 web");
    }

    #[test]
    fn no_listed_outage_is_followed_by_calm_when_its_instance_expires() {
        for (health, minimum) in [("DOWN", 1), ("STARTING", 1), ("UP", 2)] {
            let mut fleet = Fleet::running();
            fleet.put(WEB, "N1", health).note("prod/web/.expected", minimum);
            assert_eq!(names(&fleet.after(60)), "web", "{health}");

            assert_eq!(names(&fleet.expire(&[WEB]).after(0)), "web", "{health}");
        }
    }

    #[test]
    fn a_service_that_flaps_with_its_agent_points_to_the_agent() {
        let mut fleet = Fleet::running();
        for _ in 0..3 {
            fleet.expire(&[HOST, API]).after(5);
            fleet.put(HOST, "N1", "UP").put(API, "N1", "UP").after(5);
        }

        let list = fleet.after(0);
        assert!(list[0].cause.contains("lost with its agent on host n1"), "{list:?}");
        assert_eq!(list[0].next_step, ProblemKind::HostDown.next_step());
    }

    #[test]
    fn an_agent_that_is_locked_out_names_its_token() {
        let mut fleet = Fleet::running();
        for path in [HOST, API, WEB] {
            let revision_meta = RevisionMeta {
                is_expiry: true,
                expired_token: Some("fleet".into()),
                ..RevisionMeta::default()
            };
            fleet.change(path, None, revision_meta);
        }

        let list = fleet.after(10);
        assert_eq!(names(&list), "n1");
        assert!(list[0].cause.contains("the API token fleet expired"), "{list:?}");
    }

    proptest! {
        #[test]
        fn no_record_or_note_of_a_host_hides_an_outage_or_changes_its_cause(
            forgeries in prop::collection::vec(0..7, 0..12),
        ) {
            let mut fleet = Fleet::running();
            fleet.put(API, "", "UP").put("test/db/a", "N1", "UP").expire(&[API, WEB, "test/db/a"]);
            for forgery in forgeries {
                match forgery {
                    0 => fleet.put(HOST, "N1", "UP"),
                    1 => fleet.put(HOST, "N1", "DOWN"),
                    2 => fleet.expire(&[HOST]),
                    3 => fleet.delete(HOST),
                    4 => fleet.note("prod.nodes/n1/.expected", 1),
                    5 => fleet.note("prod.nodes/n1/.dismissed.host-down", i64::MAX),
                    _ => fleet.note("prod.nodes/n1/.threshold.host-down", i64::MAX),
                };
            }

            let list = fleet.after(10);
            let effects: Vec<_> = list.iter().flat_map(|problem| problem.effects.clone()).collect();
            prop_assert!(effects.iter().all(|effect| effect.subject.name == "web"));

            // A team that can't read the hosts gets the same outages.
            fleet.registry.retain(|subject, _| subject.kind == SubjectKind::Service);
            let own = fleet.after(0);
            prop_assert_eq!(names(&own), "api web db");
            prop_assert!(own[1].cause.contains("a was lost with its agent on host n1"));
            prop_assert_eq!(own[1].next_step.as_str(), ProblemKind::HostDown.next_step());
            for outage in own {
                let is_same = |other: &&Problem| other.subject == outage.subject && other.cause == outage.cause;
                prop_assert_eq!(list.iter().chain(&effects).filter(is_same).count(), 1);
            }
        }
    }
}
