//! Decides which problem a service has. No I/O.
//!
//! A service has at most one problem besides its damaged records, because one outage must not page twice.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::unstable::registry::KEEP_EXPIRED_MAX;

use super::facts::{Departure, Moment, Record, Service, State, Step, describe};
use crate::ending::Ending;
use crate::notes::Notes;
use crate::problem::Shortage;
use crate::problems::incidents::{FLAPS_MIN, is_looping};
use crate::problems::{Problem, ProblemKind, Severity, has_lasted, is_remembered, millis};
use crate::subject::Subject;

/// A threshold is this many times as long while instances are being replaced, and none has failed.
const REPLACEMENT_FACTOR: u32 = 6;
/// The worst comes first.
const UNHEALTHY_STATES: [(State, &str); 4] = [
    (State::Down, "down"),
    (State::Starting, "starting"),
    (State::Draining, "draining"),
    (State::Maintenance, "in maintenance"),
];

/// A service, with all that its verdict depends on.
pub(super) struct Case<'a> {
    pub subject: &'a Subject,
    pub service: &'a Service,
    /// Declared number of healthy instances; 0 without a declaration.
    pub minimum: usize,
    pub notes: &'a Notes,
    pub now_ms: i64,
}

/// The numbers of instances at one moment.
#[derive(Clone, Copy)]
struct Census {
    healthy: usize,
    /// Starting or down.
    unready: usize,
    /// Starting or draining.
    changing: usize,
}

impl Census {
    /// Returns the numbers before a step.
    fn before(self, step: &Step) -> Self {
        let undo = |count: usize, is_counted: fn(State) -> bool| {
            let was_counted = usize::from(step.before.is_some_and(is_counted));
            (count + was_counted).saturating_sub(usize::from(step.after.is_some_and(is_counted)))
        };
        Self {
            healthy: undo(self.healthy, |state| state == State::Healthy),
            unready: undo(self.unready, State::is_unready),
            changing: undo(self.changing, |state| matches!(state, State::Starting | State::Draining)),
        }
    }
}

/// Counts the failures of a group of instances. Several failures without a recovery between them are one incident.
#[derive(Default)]
struct Flaps<'a> {
    failures: Vec<&'a Step>,
    awaits_recovery: bool,
}

impl<'a> Flaps<'a> {
    fn add(&mut self, step: &'a Step) {
        // A new registration counts too, because an instance in a crash loop may never become healthy.
        let is_recovery = step.before.is_none() || step.after == Some(State::Healthy);
        if step.failure.is_some() && !self.awaits_recovery {
            self.failures.push(step);
            self.awaits_recovery = true;
        } else if is_recovery {
            self.awaits_recovery = false;
        }
    }
}

impl Case<'_> {
    pub fn evaluate(&self) -> impl Iterator<Item = Problem> + use<> {
        let outage = self.outage().map(|problem| self.with_token_advice(problem));
        let is_restarting = self.last_failure().is_some_and(|at| is_looping(at.time_ms, self.now_ms));
        let trouble = match (outage, self.flapping()) {
            // Each turn of a crash loop passes through the other states.
            (Some(outage), Some(mut flapping)) if is_restarting => {
                flapping.severity = flapping.severity.max(outage.severity);
                if outage.kind != ProblemKind::ServiceLost {
                    flapping.add_to_cause(&outage.cause);
                }
                Some(flapping)
            }
            (outage, flapping) => outage.or(flapping),
        };
        trouble.into_iter().chain(self.damaged_records())
    }

    fn last_failure(&self) -> Option<Moment> {
        self.service.steps.iter().rfind(|step| step.failure.is_some()).map(|step| step.at)
    }

    fn with_token_advice(&self, outage: Problem) -> Problem {
        match &self.service.departure {
            // Instances that are down have logged in, and report a cause of their own.
            _ if outage.kind == ProblemKind::ServiceDown => outage,
            Some(Departure { at, ending: Ending::LockedOut(token), .. })
                if at.revision >= outage.revision =>
            {
                outage.with_expired_token(Some(token))
            }
            _ => outage,
        }
    }

    /// Returns the problem of the present state, if that has lasted for its threshold.
    fn outage(&self) -> Option<Problem> {
        let unready = self.service.count(State::Starting) + self.service.count(State::Down);
        let changing = self.service.count(State::Starting) + self.service.count(State::Draining);
        let census = Census { healthy: self.service.count(State::Healthy), unready, changing };
        if census.healthy > 0 {
            return self.below_minimum(census);
        }
        if census.unready > 0 {
            return self.down(census);
        }
        match self.loss() {
            Some((start, cause)) => {
                let kind = ProblemKind::ServiceLost;
                // A service that was already in trouble must not leave the list for another threshold.
                let has_lasted = |since| self.has_lasted(since, self.threshold(kind));
                let is_due = has_lasted(start)
                    || has_lasted(self.start_of_outage(census))
                    || has_lasted(self.last_fall_below(self.minimum, census));
                let last = self.service.departure.as_ref().map(|last| last.id.as_str());
                is_due.then(|| self.problem(kind, start, cause + self.fallback_note()).about_instance(last))
            }
            None => self.below_minimum(census),
        }
    }

    /// Returns the start and the cause, if a service without working instances has not stopped in order.
    fn loss(&self) -> Option<(Moment, String)> {
        let Service { others, departure, .. } = self.service;
        let is_declared = self.minimum > 0;
        let Some(departure) = departure else {
            // The history is compacted, or the store has none.
            let cause = || format!("No instance is registered, and the minimum is {}.", self.minimum);
            return (is_declared && others.is_empty()).then(|| (Moment::default(), cause()));
        };

        let crash = describe(&departure.id, &departure.ending)?;
        // Only paused instances are left. One that was paused after the crash has survived it.
        let is_last_event = others.values().all(|paused| paused.since.revision < departure.at.revision);
        let is_current = is_declared || is_remembered(departure.at.time_ms, self.now_ms);
        (is_last_event && is_current).then(|| (departure.at, format!("The last instance is gone: {crash}.")))
    }

    /// Returns the moment since which no instance has been healthy.
    ///
    /// An orderly absence is no part of the outage, unless it's a short one between two unready instances. Otherwise a
    /// supervisor that keeps restarting a broken service would look like a series of deployments.
    fn start_of_outage(&self, mut census: Census) -> Moment {
        let restart_time_max = self.threshold(ProblemKind::ServiceDown).saturating_mul(REPLACEMENT_FACTOR);
        let mut end_of_absence: Option<Moment> = None;

        let mut steps = self.service.steps.iter().rev().peekable();
        while let Some(step) = steps.next() {
            census = census.before(step);
            if census.healthy > 0 {
                return end_of_absence.unwrap_or(step.at);
            }

            if let Some(end) = end_of_absence
                && end.time_ms.is_none_or(|end_ms| has_lasted(step.at.time_ms, restart_time_max, end_ms))
            {
                return end;
            }

            let follows_crash = steps.peek().is_some_and(|previous| previous.failure.is_some());
            if census.unready > 0 {
                end_of_absence = None;
            } else if !follows_crash {
                end_of_absence.get_or_insert(step.at);
            }
        }
        end_of_absence.unwrap_or_else(|| self.start_before_steps())
    }

    /// Returns the problem of a service that has starting or failing instances, and no healthy one.
    fn down(&self, census: Census) -> Option<Problem> {
        let start = self.start_of_outage(census);
        let kind = ProblemKind::ServiceDown;
        let is_since_start = |step: &&Step| step.at.revision >= start.revision;
        let has_failed = self.service.count(State::Down) > 0
            || self.service.steps.iter().filter(is_since_start).any(|step| step.failure.is_some());
        let factor = if has_failed { 1 } else { REPLACEMENT_FACTOR };

        if !self.has_lasted(start, self.threshold(kind).saturating_mul(factor)) {
            // A shortage doesn't end with the last healthy instance.
            return self.below_minimum(census).filter(|shortage| shortage.revision < start.revision);
        }

        let cause = format!("No instance is healthy: {}.", self.describe_unhealthy().join(", "));
        Some(self.problem(kind, start, cause + self.fallback_note()).about_instance(self.worst_instance()))
    }

    /// Returns a further sentence for a service without healthy instances, while callers use its expired ones.
    fn fallback_note(&self) -> &'static str {
        match self.service.steps.iter().rfind(|step| step.before == Some(State::Healthy)) {
            Some(last) if last.is_cut_off && !self.has_lasted(last.at, KEEP_EXPIRED_MAX) => {
                " Gateways and balancers may still call its expired instances, for up to 5 minutes."
            }
            _ => "",
        }
    }

    fn below_minimum(&self, census: Census) -> Option<Problem> {
        if census.healthy >= self.minimum {
            return None;
        }
        let kind = ProblemKind::ServiceBelowMinimum;
        let start = self.last_fall_below(self.minimum, census);
        if !self.is_shortage_due(start, census) {
            return None;
        }

        // The instance that left last may be back already.
        let absent = self.service.absent.first().filter(|absent| absent.at.revision >= start.revision);
        let instance = absent.map(|absent| absent.id.as_str()).or(self.worst_instance());
        let mut details = self.describe_unhealthy();
        details.extend(absent.map(|departure| {
            describe(&departure.id, &departure.ending)
                .unwrap_or_else(|| format!("{} has stopped", departure.id))
        }));
        let separator = if details.is_empty() { "" } else { ": " };
        let verb = if census.healthy == 1 { "is" } else { "are" };
        let counts = format!("{} of {} expected instances {verb} healthy", census.healthy, self.minimum);
        let cause = format!("{counts}{separator}{}.", details.join(", "));

        let Moment { revision, time_ms } = self.last_fall_below(census.healthy + 1, census);
        let shortage = Shortage { missing: self.minimum - census.healthy, revision, time_ms };
        Some(Problem {
            shortage: Some(shortage),
            ..self.problem(kind, start, cause).about_instance(instance)
        })
    }

    /// Returns whether a shortage has been due at any time since its start. So only a recovery ends it.
    fn is_shortage_due(&self, start: Moment, mut census: Census) -> bool {
        let threshold = self.threshold(ProblemKind::ServiceBelowMinimum);
        if self.has_lasted(start, threshold.saturating_mul(REPLACEMENT_FACTOR)) {
            return true;
        }

        let steps = &self.service.steps;
        let mut time_ms = self.now_ms;
        for count in (0..=steps.len()).rev() {
            if !has_lasted(start.time_ms, threshold, time_ms) {
                break;
            }
            // A deployment drains an instance, stops it, and only then starts its successor.
            let recent = steps
                .range(..count)
                .rev()
                .take_while(|step| !has_lasted(step.at.time_ms, threshold, time_ms));
            let stopped = recent.filter(|step| step.after.is_none() && step.failure.is_none()).count();
            if census.healthy + census.changing + stopped < self.minimum {
                return true;
            }

            let Some(step) = steps.range(..count).next_back() else { break };
            census = census.before(step);
            time_ms = step.at.time_ms.unwrap_or(time_ms);
        }
        false
    }

    /// Returns the moment since which fewer than `count` instances have been healthy.
    fn last_fall_below(&self, count: usize, mut census: Census) -> Moment {
        for step in self.service.steps.iter().rev() {
            census = census.before(step);
            if census.healthy >= count {
                return step.at;
            }
        }
        self.start_before_steps()
    }

    /// Returns the start of trouble that is older than all steps. It has lasted at least since an instance last left or
    /// became unhealthy before them.
    fn start_before_steps(&self) -> Moment {
        let first = self.service.steps.front().map(|step| step.at);
        // A rewritten record has a new revision, but still states the time at which its state began.
        let is_older = |moment: &Moment| {
            first.is_none_or(|first| {
                moment.revision < first.revision
                    || (moment.time_ms.is_some() && moment.time_ms < first.time_ms)
            })
        };

        let unhealthy = self.service.others.values().filter(|record| record.state != State::Healthy);
        let departure = self.service.departure.as_ref().map(|last| last.at);
        let losses = unhealthy.map(|record| record.since).chain(departure);
        losses.filter(is_older).max_by_key(|moment| (moment.time_ms, moment.revision)).unwrap_or_default()
    }

    /// Describes the unhealthy instances, such as `2 down (web-1: status 503)`, with an example of each state.
    fn describe_unhealthy(&self) -> Vec<String> {
        let account = |(state, word): (State, &str)| {
            let (id, Record { reason, .. }) = self.example_of(state)?;
            let separator = if reason.is_empty() { "" } else { ": " };
            Some(format!("{} {word} ({id}{separator}{reason})", self.service.count(state)))
        };
        UNHEALTHY_STATES.into_iter().filter_map(account).collect()
    }

    /// Returns the instance that has entered a state last, preferring those that give a reason.
    fn example_of(&self, state: State) -> Option<(&String, &Record)> {
        let records = self.service.others.iter().filter(|(_, record)| record.state == state);
        records.max_by_key(|(_, record)| (!record.reason.is_empty(), record.since.time_ms))
    }

    fn worst_instance(&self) -> Option<&str> {
        let (id, _) = UNHEALTHY_STATES.into_iter().find_map(|(state, _)| self.example_of(state))?;
        Some(id.as_str())
    }

    /// Returns the repeated failures within the threshold, on one host or across the service.
    fn flaps(&self) -> Option<Vec<&Step>> {
        let kind = ProblemKind::ServiceFlapping;
        let begins_ms = self.now_ms.saturating_sub(millis(self.threshold(kind)));
        let recent = self.service.steps.iter().filter(|step| step.at.time_ms > Some(begins_ms));

        let mut of_service = Flaps::default();
        let mut by_host = BTreeMap::<&str, Flaps<'_>>::new();
        for step in recent.skip_while(|step| step.failure.is_none()) {
            of_service.add(step);
            by_host.entry(&step.host).or_default().add(step);
        }

        // Among many instances, failures on different hosts are routine.
        let concerns_all = of_service.failures.len() >= self.service.instances();
        let of_all = concerns_all.then_some(of_service.failures);
        let of_hosts = by_host.into_values().map(|flaps| flaps.failures);
        // The last of equals wins, so a loop on one host is not mixed up with the failures of others.
        let worst = of_all.into_iter().chain(of_hosts).max_by_key(Vec::len);
        worst.filter(|failures| failures.len() >= FLAPS_MIN)
    }

    fn flapping(&self) -> Option<Problem> {
        let failures = self.flaps()?;
        let start = failures.first()?.at;
        let last = failures.last()?.failure.as_ref()?;
        let (severity, fact) = if self.has_steady_instance(start) {
            (Severity::Warning, "Some instances keep failing")
        } else {
            (Severity::Critical, "Instances keep failing, and none stays healthy")
        };

        let cause = format!("{fact}. Most recently, {}.", last.account);
        let mut problem = Problem { severity, ..self.problem(ProblemKind::ServiceFlapping, start, cause) };
        if let Some(Departure { at, ending: Ending::AgentLost(_), .. }) = &self.service.departure
            && Some(*at) == self.last_failure()
        {
            ProblemKind::HostDown.next_step().clone_into(&mut problem.next_step);
        }
        Some(problem.about_instance(Some(&last.id)))
    }

    /// Returns whether the failures since `start` have spared a healthy instance.
    fn has_steady_instance(&self, start: Moment) -> bool {
        /// The healthy instances that a host has gained since a step, and the most since one of its failures.
        #[derive(Default)]
        struct Gain {
            since_step: isize,
            since_failure: isize,
        }

        let healthy = self.service.count(State::Healthy) as isize;
        let mut healthy_then = healthy;
        let mut gains = BTreeMap::<&str, Gain>::new();
        for step in self.service.steps.iter().rev().take_while(|step| step.at.revision >= start.revision) {
            let gain = gains.entry(&step.host).or_default();
            if step.failure.is_some() {
                if healthy_then <= 0 {
                    return false;
                }
                gain.since_failure = gain.since_failure.max(gain.since_step);
            }

            let count = |state| isize::from(state == Some(State::Healthy));
            let added = count(step.after) - count(step.before);
            gain.since_step += added;
            healthy_then -= added;
        }

        // Replicas that crash in turn always leave one that has just started.
        healthy > gains.values().map(|gain| gain.since_failure).sum::<isize>()
    }

    fn damaged_records(&self) -> Option<Problem> {
        let (id, revision) = self.service.damaged.iter().max_by_key(|(_, revision)| **revision)?;
        let count = self.service.damaged.len();
        let cause = format!("Clients skip {count} of its records as invalid, the newest with the id {id:?}.");
        Some(self.problem(ProblemKind::DamagedRecord, Moment { revision: *revision, time_ms: None }, cause))
    }

    fn threshold(&self, kind: ProblemKind) -> Duration {
        self.notes.threshold(self.subject, kind)
    }

    fn has_lasted(&self, start: Moment, threshold: Duration) -> bool {
        has_lasted(start.time_ms, threshold, self.now_ms)
    }

    fn problem(&self, kind: ProblemKind, start: Moment, cause: String) -> Problem {
        Problem::new(kind, self.subject.clone(), start.revision, start.time_ms, cause)
    }
}
