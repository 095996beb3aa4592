//! Plays scenarios of a service, and checks the verdict in each second.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_client::unstable::{KeyChange, RevisionMeta};
use proptest::prelude::*;
use serde_json::json;

use super::evaluate::Case;
use super::facts::{Service, incident_change};
use super::parse_key;
use crate::ending;
use crate::notes::Notes;
use crate::problems::ProblemKind::{self, *};
use crate::problems::incidents::{Limits, Trace};
use crate::problems::{Problem, Severity, millis};
use crate::subject::Subject;

const START_MS: i64 = 1_800_000_000_000;
const DAY_SECONDS: i64 = 24 * 60 * 60;

/// A store with one service, and a scan that follows it.
#[derive(Default)]
struct Scenario {
    minimum: usize,
    elapsed_ms: i64,
    history: Vec<KeyChange>,
    /// The last put of each registered id.
    records: BTreeMap<String, KeyChange>,
    incarnations: BTreeMap<String, usize>,
    followed: Service,
    /// The kinds that any second has shown.
    shown: Vec<ProblemKind>,
}

impl Scenario {
    fn declared(minimum: usize) -> Self {
        Self { minimum, ..Self::default() }
    }

    fn now_ms(&self) -> i64 {
        START_MS + self.elapsed_ms
    }

    fn change(&mut self, id: &str, value: Option<Bytes>, is_expiry: bool) -> &mut Self {
        let former = self.records.remove(id);
        let revision = self.history.len() as i64 + 2;
        let change = KeyChange {
            key: format!("services/default/api/{id}").into(),
            revision,
            create_revision: former.as_ref().map_or(revision, |former| former.create_revision),
            lease: 7,
            value,
            previous: former.and_then(|former| former.value),
            is_truncated: false,
            revision_meta: RevisionMeta {
                time_ms: Some(self.now_ms()),
                is_expiry,
                ..RevisionMeta::default()
            },
        };

        if change.value.is_some() {
            self.records.insert(id.to_owned(), change.clone());
        }
        self.followed.apply(id, &change);
        self.history.push(change);
        self
    }

    /// Writes an instance. The first letter of its id is its host. Each write lists another worker.
    fn set(&mut self, id: &str, health: &str) -> &mut Self {
        let reason = if health == "DOWN" { "status 503" } else { "" };
        let metadata = json!({
            "health": health, "reason": reason, "since_ms": self.now_ms(),
            "incarnation": self.incarnations.get(id).unwrap_or(&0).to_string(),
            "workers": [format!("w 7 {}@ up", self.history.len())],
        });
        let record = json!({ "Addr": format!("{}:80", &id[..1]), "Metadata": metadata });
        self.change(id, Some(record.to_string().into()), false)
    }

    /// Crashes an instance, and starts it again before its lease expires.
    fn restart(&mut self, id: &str, health: &str) -> &mut Self {
        self.incarnations.insert(id.to_owned(), self.history.len());
        self.set(id, health)
    }

    fn stop(&mut self, id: &str) -> &mut Self {
        self.change(id, None, false)
    }

    fn crash(&mut self, id: &str) -> &mut Self {
        self.change(id, None, true)
    }

    fn wait(&mut self, seconds: i64) -> &mut Self {
        for _ in 0..seconds {
            self.skip(1);
            let kinds = self.kinds();
            self.shown.extend(kinds);
        }
        self
    }

    /// Lets time pass without a look at each second.
    fn skip(&mut self, seconds: i64) -> &mut Self {
        self.elapsed_ms += seconds * 1000;
        let begins_ms = self.window_begins_ms();
        self.followed.forget_steps_before(begins_ms);
        self
    }

    fn window_begins_ms(&self) -> i64 {
        self.now_ms() - millis(ServiceFlapping.default_threshold())
    }

    fn evaluate(&self, service: &Service) -> Vec<Problem> {
        let subject = &Subject::service("default", "api");
        let notes = &Notes::default();
        Case { subject, service, minimum: self.minimum, notes, now_ms: self.now_ms() }.evaluate().collect()
    }

    fn problems(&self) -> Vec<Problem> {
        self.evaluate(&self.followed)
    }

    /// Returns the problem with the start that a new search in the history finds.
    fn incident(&self) -> Option<Problem> {
        let mut problem = self.problems().pop()?;
        let replay = |lookback_ms: i64| {
            let begins_ms = self.history.last().unwrap().revision_meta.time_ms.unwrap() - lookback_ms;
            let mut trace = Trace::new(Limits::of(&problem.subject, &Notes::default()), begins_ms);
            let recent = self.history.iter().filter(|change| change.revision_meta.time_ms >= Some(begins_ms));
            recent.filter_map(incident_change).for_each(|change| trace.add(&change));
            trace
        };
        let missing = problem.shortage.map_or(0, |shortage| shortage.missing);
        let mut traces = (0..20).map(|doublings| replay(600_000 << doublings));
        let trace = traces.find(|trace| !trace.is_too_short(missing))?;
        trace.losses.date(&mut problem);
        trace.streak.date(&mut problem);
        Some(problem)
    }

    fn incident_start_ms(&self) -> Option<i64> {
        self.incident()?.since_ms
    }

    fn kinds(&self) -> Vec<ProblemKind> {
        self.problems().iter().map(|problem| problem.kind).collect()
    }

    /// Returns the facts of a new scan of a store without a history.
    fn instances_alone(&self) -> Service {
        let mut service = Service::default();
        for (id, put) in &self.records {
            service.add(id, put.revision, ending::instance_after(put));
        }
        service
    }

    /// Returns the facts of a new scan.
    fn fresh(&self) -> Service {
        let mut service = self.instances_alone();
        for change in &self.history {
            let (_, id) = parse_key(&change.key).expect("is the key of an instance");
            if change.revision_meta.time_ms >= Some(self.window_begins_ms()) {
                service.recall(id, change);
            } else if change.value.is_none() {
                service.add_departure(id, change);
            } else {
                service.forget_absence(id, change.revision);
            }
        }
        service
    }
}

#[test]
fn r_18_a_lost_service_says_for_five_minutes_that_its_expired_instances_are_in_use() {
    let says_so = |scenario: &Scenario| scenario.evaluate(&scenario.followed)[0].cause.contains("still call");
    let mut scenario = Scenario::default();

    assert!(says_so(scenario.set("a", "UP").crash("a").skip(299)));
    assert_eq!(scenario.kinds(), [ServiceLost]);
    assert!(!says_so(scenario.skip(2)));
    assert!(!says_so(scenario.set("a", "UP").set("a", "DOWN").crash("a").skip(60)));
}

#[test]
fn rolling_deployments_are_no_problem() {
    for hosts in [&["a"][..], &["a", "b", "c"]] {
        for minimum in [0, hosts.len()] {
            let mut scenario = Scenario::declared(minimum);
            for host in hosts {
                scenario.set(&format!("{host}0"), "UP");
            }
            for version in 0..10 {
                for host in hosts {
                    let old = format!("{host}{version}");
                    let new = format!("{host}{}", version + 1);
                    scenario.set(&old, "DRAINING").wait(15).stop(&old).wait(8);
                    scenario.set(&new, "STARTING").wait(30).set(&new, "UP");
                }
            }
            assert_eq!(scenario.shown, [], "{hosts:?} with the minimum {minimum}");
        }
    }
}

#[test]
fn only_a_crash_of_the_last_instance_is_a_loss() {
    let mut scenario = Scenario::default();
    scenario.set("a", "UP").set("b", "UP").crash("a").wait(20).stop("b").wait(20);
    assert_eq!(scenario.shown, []);

    scenario.set("c", "UP").crash("c").wait(9);
    assert_eq!(scenario.shown, []);
    assert_eq!(scenario.wait(1).kinds(), [ServiceLost]);
    // For five minutes, the cause also says that the instance is still in use.
    let lost = scenario.skip(300).problems();
    assert_eq!(lost[0].since_ms, Some(START_MS + 40_000));

    assert_eq!(scenario.skip(6 * DAY_SECONDS).problems(), lost);
    assert_eq!(scenario.evaluate(&scenario.fresh()), lost);
    assert_eq!(scenario.skip(DAY_SECONDS).kinds(), []);
    scenario.minimum = 1;
    assert_eq!(scenario.problems(), lost);
}

#[test]
fn an_instance_that_exits_while_down_is_lost_with_its_reason() {
    let mut scenario = Scenario::declared(2);
    let problems = scenario.set("a", "UP").set("a", "DOWN").stop("a").wait(10).problems();
    assert_eq!(scenario.kinds(), [ServiceLost]);
    assert_eq!(problems[0].cause, "The last instance is gone: a failed (status 503).");
}

#[test]
fn an_instance_in_maintenance_hides_no_crash_of_the_others() {
    let mut scenario = Scenario::default();
    assert_eq!(scenario.set("a", "MAINTENANCE").set("b", "UP").crash("b").wait(10).kinds(), [ServiceLost]);
    assert_eq!(scenario.set("c", "UP").set("c", "MAINTENANCE").wait(10).kinds(), []);
}

#[test]
fn a_service_is_down_from_the_failure_of_its_last_healthy_instance() {
    let mut scenario = Scenario::declared(1);
    scenario.set("a", "UP").set("b", "UP").set("a", "DOWN").wait(30).set("b", "DOWN").wait(9);
    assert_eq!(scenario.shown, []);

    let down = scenario.wait(1).problems();
    assert_eq!(scenario.kinds(), [ServiceDown]);
    assert_eq!(down[0].cause, "No instance is healthy: 2 down (b: status 503).");
    assert_eq!(down[0].instance.as_deref(), Some("b"));
    assert_eq!(scenario.skip(DAY_SECONDS).problems(), down);
    assert_eq!(scenario.evaluate(&scenario.instances_alone()), down);
    assert_eq!(scenario.set("a", "UP").kinds(), []);
}

#[test]
fn a_start_gets_a_minute_unless_it_follows_a_crash() {
    let mut scenario = Scenario::default();
    scenario.set("a", "UP").stop("a").wait(100).set("b", "STARTING").wait(59);
    assert_eq!(scenario.shown, []);
    assert_eq!(scenario.wait(1).kinds(), [ServiceDown]);

    scenario.set("b", "UP").crash("b").wait(2).set("c", "STARTING");
    assert_eq!(scenario.wait(8).kinds(), [ServiceDown]);
}

#[test]
fn orderly_restarts_of_a_service_that_stays_broken_hide_no_outage() {
    for (minimum, run_seconds, pause_seconds) in [(0, 30, 1), (1, 30, 1), (0, 5, 0), (1, 10, 59), (0, 50, 40)]
    {
        for health in ["DOWN", "STARTING"] {
            let case = format!("{health} minimum={minimum} run={run_seconds} pause={pause_seconds}");
            let mut scenario = Scenario::declared(minimum);
            scenario.set("a", "UP").set("a", health).skip(60);

            for _ in 0..30 {
                scenario.set("a", "DRAINING").stop("a").skip(pause_seconds).set("a", "STARTING");
                assert_eq!(scenario.kinds(), [ServiceDown], "{case}");
                if scenario.window_begins_ms() < START_MS {
                    assert_eq!(scenario.incident_start_ms(), Some(START_MS), "{case}");
                }
                assert_eq!(scenario.skip(run_seconds).kinds(), [ServiceDown], "{case}");
            }

            // A service that was switched off gets a new chance.
            scenario.stop("a").skip(60).set("a", "STARTING");
            assert!(!scenario.skip(59).kinds().contains(&ServiceDown), "{case}");
        }
    }
}

#[test]
fn a_shortage_keeps_its_start_while_it_deepens() {
    let mut scenario = Scenario::declared(3);
    let first = scenario.set("a", "UP").set("b", "UP").set("c", "UP").crash("c").wait(10).problems();
    assert_eq!(scenario.kinds(), [ServiceBelowMinimum]);

    let deeper = scenario.crash("b").problems();
    assert_eq!(deeper[0].revision, first[0].revision);
    assert!(deeper[0].cause.starts_with("1 of 3 expected instances is healthy: b crashed"), "{deeper:?}");
    assert_eq!(scenario.set("d", "UP").set("e", "DEGRADED").kinds(), []);
}

#[test]
fn a_shortage_keeps_the_start_of_its_first_loss_beyond_the_recent_history() {
    for second_loss_seconds in [60, 3600] {
        let mut scenario = Scenario::declared(3);
        scenario.set("a", "UP").set("b", "UP").set("c", "UP").skip(100);
        scenario.crash("a").skip(second_loss_seconds).set("b", "DOWN");
        for _ in 0..10 {
            assert_eq!(scenario.skip(60).incident_start_ms(), Some(START_MS + 100_000));
        }
    }
}

#[test]
fn a_dismissed_shortage_returns_when_it_deepens() {
    let mut scenario = Scenario::declared(3);
    scenario.set("a", "UP").set("b", "UP").set("c", "UP").skip(100).crash("a").skip(20);
    let note = "services/default/api/.dismissed.service-below-minimum";
    let notes =
        Notes::default().with(note, &scenario.now_ms().to_string(), scenario.history.len() as i64 + 1);
    let is_dismissed =
        |scenario: &Scenario| notes.is_dismissed(&scenario.incident().unwrap(), scenario.now_ms());

    assert!(is_dismissed(scenario.skip(20)));
    assert!(!is_dismissed(scenario.set("b", "DOWN")));
    assert!(!is_dismissed(scenario.skip(DAY_SECONDS)));
    assert!(is_dismissed(scenario.set("b", "UP")));
}

proptest! {
    #[test]
    fn an_open_shortage_ends_only_when_enough_instances_are_healthy(
        steps in prop::collection::vec((0..3usize, 0..6usize, 0..25i64), 1..12),
    ) {
        let mut scenario = Scenario::declared(3);
        scenario.set("a", "UP").set("b", "UP").set("c", "UP").skip(100);

        let mut was_open = false;
        for (id, action, seconds) in steps {
            let id = ["a", "b", "c"][id];
            match action {
                0..4 => scenario.set(id, ["UP", "DOWN", "STARTING", "DRAINING"][action]),
                _ if !scenario.records.contains_key(id) => continue,
                4 => scenario.stop(id),
                _ => scenario.crash(id),
            };
            for _ in 0..=seconds {
                let kinds = scenario.kinds();
                was_open &= scenario.followed.health().up < 3;
                prop_assert!(!was_open || !kinds.is_empty());
                was_open |= kinds.contains(&ServiceBelowMinimum);
                scenario.skip(1);
            }
        }
    }
}

#[test]
fn a_shortage_names_the_instance_that_has_not_come_back() {
    let mut scenario = Scenario::declared(2);
    let problems =
        scenario.set("a", "UP").set("b", "UP").crash("b").crash("a").set("a", "UP").skip(10).problems();

    assert_eq!(problems[0].instance.as_deref(), Some("b"));
    assert!(problems[0].cause.contains(": b crashed"), "{problems:?}");
}

#[test]
fn changing_workers_and_restarts_during_a_drain_are_no_problem() {
    let mut scenario = Scenario::declared(1);
    scenario.set("a", "UP").set("b", "DRAINING");
    for _ in 0..5 {
        scenario.set("a", "UP").restart("b", "DRAINING").wait(5).crash("b").set("b", "DRAINING").wait(5);
    }
    assert_eq!(scenario.shown, []);
}

#[test]
fn a_declared_service_is_reported_without_a_history() {
    let mut scenario = Scenario::declared(1);
    assert_eq!(scenario.set("a", "UP").stop("a").wait(10).kinds(), [ServiceBelowMinimum]);

    let compacted = scenario.evaluate(&scenario.instances_alone());
    assert_eq!(Vec::from_iter(compacted.iter().map(|problem| problem.kind)), [ServiceLost]);
}

#[test]
fn a_crash_loop_and_a_toggling_check_are_flapping_until_they_end() {
    let mut crashing = Scenario::default();
    let mut toggling = Scenario::default();
    toggling.set("a", "UP").set("b", "UP");
    for id in ["a", "b", "c"] {
        assert_eq!([crashing.kinds(), toggling.kinds()].concat(), []);
        crashing.set(id, "UP").wait(2).crash(id).wait(2);
        toggling.set("a", "DOWN").wait(2).set("a", "UP").wait(2);
    }
    crashing.set("d", "UP");

    for scenario in [&mut crashing, &mut toggling] {
        assert_eq!(scenario.kinds(), [ServiceFlapping]);
        assert_eq!(scenario.skip(300).kinds(), []);
    }
}

#[test]
fn the_loss_of_a_machine_and_scattered_failures_are_not_flapping() {
    let mut scenario = Scenario::default();
    for id in ["a1", "a2", "a3", "b", "c", "d", "e", "f", "g"] {
        scenario.set(id, "UP");
    }
    scenario.crash("a1").crash("a2").crash("a3").wait(1);
    for id in ["b", "c", "d"] {
        scenario.crash(id).set(id, "UP").wait(1);
    }
    assert_eq!(scenario.shown, []);
}

#[test]
fn a_damaged_record_is_reported_and_its_end_is_no_loss() {
    let mut scenario = Scenario::default();
    assert_eq!(scenario.change("a", Some("{".into()), false).kinds(), [DamagedRecord]);
    assert_eq!(scenario.crash("a").wait(20).shown, []);
}

#[test]
fn instances_that_are_up_take_no_memory() {
    let mut scenario = Scenario::default();
    for number in 0..2000 {
        scenario.set(&format!("a{number}"), "UP");
    }
    assert_eq!(scenario.fresh().instances(), 2000);
    assert_eq!(scenario.fresh().bytes_held(), Service::default().bytes_held());
}

#[test]
fn an_outage_keeps_its_start_until_an_instance_is_healthy() {
    let mut scenario = Scenario::default();
    scenario.set("a", "UP").set("a", "DOWN").skip(3600);
    assert_eq!(scenario.crash("a").skip(30).incident_start_ms(), Some(START_MS));
    assert_eq!(scenario.set("b", "STARTING").skip(3600).incident_start_ms(), Some(START_MS));

    let crashed_ms = scenario.set("b", "UP").skip(5).crash("b").now_ms();
    assert_eq!(scenario.skip(30).incident_start_ms(), Some(crashed_ms));
}

#[test]
fn the_clock_of_an_instance_does_not_move_the_start() {
    let record = json!({ "Addr": "a:80", "Metadata": { "health": "DOWN", "since_ms": START_MS - 89 } });
    let mut short = Scenario::declared(2);
    short.set("b", "UP");

    for mut scenario in [Scenario::default(), short] {
        scenario.set("a", "UP").change("a", Some(record.to_string().into()), false);
        assert_eq!(scenario.skip(10).incident_start_ms(), Some(START_MS));
        assert_eq!(scenario.skip(3600).incident_start_ms(), Some(START_MS));
    }
}

#[test]
fn a_crash_loop_keeps_its_start_under_the_backoff_of_kubernetes() {
    let mut scenario = Scenario::default();
    scenario.set("a", "UP").crash("a").set("a", "UP").crash("a");
    for seconds in [10, 20, 40, 80, 160, 300, 300, 300, DAY_SECONDS] {
        scenario.set("a", "UP").skip(2).crash("a").skip(seconds);
        assert_eq!(scenario.incident_start_ms(), Some(START_MS), "{seconds}");
    }
}

#[test]
fn short_lived_instances_end_an_incident_once_they_have_been_healthy_for_a_minute() {
    for (deployments, is_recovery) in [(1, false), (2, true), (20, true)] {
        let mut scenario = Scenario::default();
        for _ in 0..3 {
            scenario.set("a", "UP").crash("a");
        }
        let path = "services/default/api/.dismissed.service-down";
        let notes =
            Notes::default().with(path, &scenario.now_ms().to_string(), scenario.history.len() as i64 + 1);

        for _ in 0..deployments {
            scenario.set("a", "UP").skip(25).set("a", "DRAINING").stop("a");
        }
        let crashed_ms = scenario.set("a", "UP").skip(25).crash("a").now_ms();

        let outage = scenario.skip(10).incident().unwrap();
        assert_eq!(outage.since_ms, Some(if is_recovery { crashed_ms } else { START_MS }), "{deployments}");
        assert_eq!(notes.is_dismissed(&outage, scenario.now_ms()), !is_recovery, "{deployments}");
    }
}

#[test]
fn replicas_that_crash_in_turn_are_critical() {
    let mut scenario = Scenario::default();
    scenario.set("a", "UP").set("b", "UP");
    for id in ["a", "b", "a"] {
        scenario.crash(id).skip(1).set(id, "UP").skip(1);
    }
    assert_eq!(scenario.problems()[0].severity, Severity::Critical);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_crash_counts_the_same_if_the_restart_beats_the_expiry(
        rounds in prop::collection::vec((any::<bool>(), "UP|STARTING", 1..100_i64), 3..20),
    ) {
        let mut expiring = Scenario::default();
        let mut mixed = Scenario::default();
        expiring.set("a", "UP");
        mixed.set("a", "UP");
        let shown = |scenario: &Scenario| {
            scenario.incident().map(|found| (found.kind, found.severity, found.since_ms, found.instance))
        };

        for (is_quick, health, seconds) in rounds {
            expiring.skip(seconds).crash("a").set("a", &health);
            mixed.skip(seconds);
            if is_quick { mixed.restart("a", &health) } else { mixed.crash("a").set("a", &health) };
            prop_assert_eq!(shown(&mixed), shown(&expiring));
        }
        prop_assert_eq!(mixed.kinds(), [ServiceFlapping]);
    }

    #[test]
    fn a_dismissal_hides_no_outage_after_a_recovery_while_another_replica_keeps_crashing(
        loop_health in "UP|STARTING",
        loop_seconds in 30..250_i64,
        crashes in 2..20,
        ending in 0..3,
        seconds_later in 10..200_i64,
    ) {
        let keep_crashing = |scenario: &mut Scenario, crashes| {
            for _ in 0..crashes {
                scenario.skip(loop_seconds).set("a", &loop_health).skip(2).crash("a");
            }
        };
        let mut scenario = Scenario::declared(1);
        keep_crashing(scenario.set("b", "UP"), 3);
        keep_crashing(scenario.crash("b"), 3);
        let first = scenario.skip(10).incident().unwrap();
        let path = "services/default/api/.dismissed.service-down";
        let notes = Notes::default().with(path, &scenario.now_ms().to_string(), scenario.history.len() as i64 + 1);
        prop_assert!(notes.is_dismissed(&first, scenario.now_ms()));

        keep_crashing(scenario.set("b", "UP"), crashes);
        let ended_ms = scenario.now_ms();
        match ending {
            0 => scenario.crash("b"),
            1 => scenario.set("b", "DOWN"),
            _ => scenario.stop("b"),
        };

        let second = scenario.skip(seconds_later).incident().unwrap();
        prop_assert_eq!(second.since_ms, Some(ended_ms));
        prop_assert!(!notes.is_dismissed(&second, scenario.now_ms()));
    }

    #[test]
    fn a_crash_loop_has_one_kind_one_severity_and_one_start(
        minimum in 0..3_usize,
        has_steady_instance in any::<bool>(),
        changes_host in any::<bool>(),
        turns in prop::collection::vec((any::<[bool; 2]>(), 1..30_i64, 1..30_i64), 4..40),
    ) {
        let mut scenario = Scenario::declared(minimum);
        if has_steady_instance {
            scenario.set("_", "UP");
        }
        // An earlier loop is another incident.
        for _ in 0..3 {
            scenario.set("A", "UP").crash("A");
        }
        scenario.set("A", "UP").skip(600).stop("A");

        let severity = if has_steady_instance { Severity::Warning } else { Severity::Critical };
        let wanted = Some((ServiceFlapping, severity, Some(scenario.now_ms() + turns[0].1 * 1000)));
        let shown = |scenario: &Scenario| scenario.incident().map(|found| (found.kind, found.severity, found.since_ms));
        for (turn, ([gets_healthy, is_killed], run_seconds, pause_seconds)) in (0_u8..).zip(turns) {
            let host = if changes_host { char::from(b'A' + turn % 26) } else { 'A' };
            let id = &format!("{host}{turn}");
            scenario.set(id, if gets_healthy { "UP" } else { "STARTING" }).skip(run_seconds);
            if turn >= 3 {
                prop_assert_eq!(shown(&scenario), wanted);
            }

            if is_killed { scenario.crash(id) } else { scenario.set(id, "DOWN").stop(id) };
            scenario.skip(pause_seconds);
            if turn >= 2 {
                prop_assert_eq!(shown(&scenario), wanted);
            }
        }
    }
}

proptest! {
    #[test]
    fn a_new_scan_agrees_with_one_that_has_followed(
        minimum in 0..3_usize,
        acts in prop::collection::vec((0..3_usize, 0..7_usize, prop::sample::select(vec![0, 3, 20, 200_i64])), 1..30),
    ) {
        let mut scenario = Scenario::declared(minimum);
        let mut healths = [None; 3];
        for (instance, act, seconds) in acts {
            let id = ["a", "b", "c"][instance];
            let health = ["UP", "STARTING", "DOWN", "DRAINING", "MAINTENANCE"].get(act).copied();
            if std::mem::replace(&mut healths[instance], health) == health {
                continue;
            }
            match health {
                Some(health) => scenario.set(id, health),
                None => scenario.change(id, None, act % 2 == 0),
            };

            let problems = scenario.skip(seconds).problems();
            prop_assert_eq!(&scenario.evaluate(&scenario.fresh()), &problems);
            let healthy = healths.iter().filter(|health| **health == Some("UP")).count();
            prop_assert_eq!(scenario.followed.health().up, healthy);
            prop_assert_eq!(scenario.followed.health(), scenario.fresh().health());
            if healthy >= minimum.max(1) {
                prop_assert!(problems.iter().all(|problem| problem.kind == ServiceFlapping), "{:?}", problems);
            }
        }

        // However a shortage has come about, it is reported once, and within a minute.
        let healthy = healths.iter().filter(|health| **health == Some("UP")).count();
        if healthy < minimum {
            let kinds = scenario.skip(60).kinds();
            prop_assert!(matches!(kinds[..], [ServiceLost | ServiceDown | ServiceBelowMinimum]), "{:?}", kinds);
        }
    }
}
