//! Explores every state that a few readers and releases can reach under the rules.
//!
//! Between any two steps, a process can be killed, exit, fail for another reason, lose its disk, or lose the store
//! together with its report. A publisher can publish or retry. The model has one namespace without rollouts, and
//! batches of one reader. Taking a slot is one step here, because the queue has its own tests.

use std::collections::HashSet;

use super::ReleaseState::{Failed, Pending, Stable};
use super::{Choice, Decision, Evidence, Outcome, ReleaseState, Start};

type Release = u8;
/// The name of a violated property.
type Checked<T = ()> = Result<T, &'static str>;

const READERS_MAX: usize = 3;
const RELEASES_MAX: usize = 3;
/// Enough steps of each reader to end its start, try a release, return from it and record that.
const ROUNDS: usize = 16;

/// A deliberate mistake, which the search must find.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    NoCompareAndSwap,
    TrustsRecreatedKey,
    FirstSuccessIsEnough,
    RunningIgnoresFailure,
    StartIgnoresFailure,
    StartIgnoresBatch,
    NoSecondChoice,
    ForgetsPasses,
    IgnoresVanishedChecks,
    FailureIsFinal,
    StartIgnoresFleet,
    NoPreviousRelease,
}

#[derive(Clone, Copy)]
struct Setup {
    /// For each reader, whether it restarts in batches.
    in_batches: &'static [bool],
    releases: Release,
    has_disks: bool,
    flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct StateKey {
    is_open: bool,
    has_failure: bool,
    needs_check: bool,
    passed: [bool; READERS_MAX],
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    accepted: Option<Release>,
    /// The release in its health check period.
    checking: Option<Release>,
    has_slot: bool,
    /// The remaining choices of its start.
    choices: [Option<Release>; RELEASES_MAX],
    has_rejected_newest: bool,
    is_offline: bool,
    /// A change that is on its way to the store.
    write: Option<Decision>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct World {
    newest: Release,
    stable_before: Release,
    /// The release that was stable before that one.
    previous_before: Option<Release>,
    key: StateKey,
    /// For each release, a bit for each reader that cannot run it.
    victims: [u8; RELEASES_MAX],
    processes: [Option<Process>; READERS_MAX],
    caches: [Option<Release>; READERS_MAX],
}

#[derive(Clone, Copy, PartialEq)]
enum Event {
    Publish {
        victims: u8,
    },
    Retry,
    /// A hostile reader writes a failure, whatever the state.
    Forge,
    Step(usize),
    StartOffline(usize),
    Accident(usize),
    Exit(usize),
    Kill(usize),
    LoseDisk(usize),
    ToggleOutage(usize),
}

fn require(holds: bool, violation: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(violation) }
}

impl World {
    fn state(&self) -> ReleaseState {
        super::state(self.key.is_open, self.key.has_failure)
    }

    /// Returns the state that readers act on: a failure also stops a stable release from spreading.
    fn state_for_readers(&self) -> ReleaseState {
        if self.key.has_failure { Failed } else { self.state() }
    }

    fn stable(&self) -> Release {
        super::stable_release(self.stable_before.into(), self.newest.into(), self.state()) as Release
    }

    fn previous(&self) -> Option<Release> {
        if self.stable() == self.stable_before { self.previous_before } else { Some(self.stable_before) }
    }

    /// Returns the release that all reporting readers have accepted, apart from those that have accepted none.
    fn running(&self) -> Option<Release> {
        let mut accepted = self.reporting().filter_map(|(_, process)| process.accepted);
        accepted.next().filter(|first| accepted.all(|other| other == *first))
    }

    /// Returns whether all reporting readers that have worked run the newest release, and can vouch for it.
    fn runs_newest(&self, setup: Setup) -> bool {
        let is_checked =
            |(reader, process): (usize, Process)| setup.in_batches[reader] && process.accepted.is_some();
        self.running() == Some(self.newest) && (!self.key.needs_check || self.reporting().any(is_checked))
    }

    fn harms(&self, release: Release, reader: usize) -> bool {
        self.victims[usize::from(release)] & (1 << reader) != 0
    }

    fn reporting(&self) -> impl Iterator<Item = (usize, Process)> {
        let running = (0..READERS_MAX).filter_map(|reader| Some((reader, self.processes[reader]?)));
        running.filter(|(_, process)| !process.is_offline)
    }

    fn is_batch_full(&self) -> bool {
        self.reporting().any(|(_, process)| process.has_slot)
    }

    fn is_awaited(&self) -> bool {
        self.reporting().any(|(reader, process)| {
            let repeats_pass =
                !self.key.has_failure && self.key.passed[reader] && process.checking == Some(self.newest);
            process.accepted != Some(self.newest) && !repeats_pass
        })
    }

    fn process(&mut self, reader: usize) -> &mut Process {
        self.processes[reader].as_mut().unwrap()
    }

    /// Fails the comparisons of the writes that are on their way.
    fn outdate_writes(&mut self, setup: Setup) {
        if setup.flaw != Some(Flaw::NoCompareAndSwap) {
            self.processes.iter_mut().flatten().for_each(|process| process.write = None);
        }
    }

    fn begin_attempt(&mut self, setup: Setup, is_open: bool) {
        self.key = StateKey { is_open, needs_check: self.key.needs_check, ..StateKey::default() };
        self.processes.iter_mut().flatten().for_each(|process| process.has_rejected_newest = false);
        self.outdate_writes(setup);
    }

    fn start(&mut self, setup: Setup, reader: usize) -> Checked {
        let cache = self.caches[reader];
        let mut start = Start {
            state: self.state_for_readers(),
            has_passed: self.key.passed[reader] || cache == Some(self.newest),
            has_other_cache: cache.is_some_and(|cache| cache != self.newest),
            is_running: self.runs_newest(setup) && setup.flaw != Some(Flaw::StartIgnoresFleet),
        };
        if setup.flaw == Some(Flaw::StartIgnoresFailure) && start.state == Failed {
            start.state = Pending;
        }

        let is_batch_full = setup.in_batches[reader] && self.is_batch_full();
        let order = start.order(is_batch_full && setup.flaw != Some(Flaw::StartIgnoresBatch));
        let mut choices = [None; RELEASES_MAX];
        let releases = order.iter().filter_map(|choice| match choice {
            Choice::Newest => Some(self.newest),
            Choice::Running if setup.flaw == Some(Flaw::StartIgnoresFleet) => None,
            Choice::Running => self.running().filter(|running| *running != self.newest),
            Choice::Stable => Some(self.stable()).filter(|stable| *stable != self.newest),
            Choice::Cache => cache.filter(|cache| *cache != self.newest),
            Choice::Previous => self.previous().filter(|_| setup.flaw != Some(Flaw::NoPreviousRelease)),
        });
        for release in releases {
            // Each gets one try.
            if let Some(place) = choices.iter_mut().find(|choice| choice.is_none_or(|known| known == release))
            {
                *place = Some(release);
            }
        }
        if setup.flaw == Some(Flaw::NoSecondChoice) && order[0] == Choice::Newest {
            choices[1..].fill(None);
        }
        for release in [Some(self.newest), Some(self.stable()), cache, self.previous()].into_iter().flatten()
        {
            require(self.harms(release, reader) || choices.contains(&Some(release)), "an instance is lost")?;
        }

        let checking = choices.iter_mut().find_map(Option::take);
        let takes_newest = checking == Some(self.newest);
        let has_alternative = self.stable() != self.newest || start.has_other_cache;
        let is_needless_risk =
            takes_newest && has_alternative && self.harms(self.newest, reader) && !self.runs_newest(setup);
        require(!(is_needless_risk && self.key.has_failure), "a failed release is tried again")?;
        require(!(is_needless_risk && is_batch_full), "a release takes down more than a batch")?;
        require(takes_newest || is_batch_full || self.key.has_failure, "a start is outdated without reason")?;

        let has_slot = takes_newest
            && setup.in_batches[reader]
            && start.needs_slot()
            && !self.key.has_failure
            && !is_batch_full;
        self.processes[reader] = Some(Process { checking, has_slot, choices, ..Process::default() });
        self.outdate_writes(setup);
        self.begin_health_check(setup, reader)
    }

    fn begin_health_check(&mut self, setup: Setup, reader: usize) -> Checked {
        match self.decide(setup, reader, Outcome::Checking, false) {
            Some(decision) if setup.in_batches[reader] => self.commit(setup, reader, decision),
            _ => Ok(()),
        }
    }

    fn end_health_check(&mut self, setup: Setup, reader: usize, has_passed: bool) {
        let newest = self.newest;
        let process = self.process(reader);
        let release = process.checking.take();
        if has_passed {
            process.accepted = release;
            process.choices = Default::default();
            self.caches[reader] = release.filter(|_| setup.has_disks);
            return;
        }

        process.has_rejected_newest |= release == Some(newest);
        process.checking = process.choices.iter_mut().find_map(Option::take);
        if process.checking.or(process.accepted).is_none() {
            self.processes[reader] = None;
        }
    }

    fn decide(&self, setup: Setup, reader: usize, outcome: Outcome, is_leaving: bool) -> Option<Decision> {
        let is_awaited = self.is_awaited() && setup.flaw != Some(Flaw::FirstSuccessIsEnough);
        let has_check = setup.in_batches[reader] || setup.flaw == Some(Flaw::IgnoresVanishedChecks);
        let needs_check = self.key.needs_check;
        let state = self.state_for_readers();
        // A rollout keeps its failure.
        let is_rollout = setup.flaw == Some(Flaw::FailureIsFinal);
        Evidence { state, outcome, is_awaited, is_leaving, has_check, needs_check, is_rollout }.decide()
    }

    fn commit(&mut self, setup: Setup, reader: usize, decision: Decision) -> Checked {
        match decision {
            Decision::MarkStable => {
                let is_harmful = self.reporting().any(|(other, _)| self.harms(self.newest, other));
                let is_disputed = self.state() == Failed && self.is_awaited();
                require(!is_harmful && !is_disputed, "a bad release becomes stable")?;
                require(setup.in_batches[reader] || !self.key.needs_check, "a health check is skipped")?;
                self.key = StateKey::default();
            }
            Decision::RequireCheck => self.key.needs_check = true,
            Decision::RecordFailure => self.key.has_failure = true,
            Decision::RecordPass => self.key.passed[reader] = setup.flaw != Some(Flaw::ForgetsPasses),
        }
        self.outdate_writes(setup);
        Ok(())
    }

    /// Takes the reader's next regular step, if it has one.
    fn step(&mut self, setup: Setup, reader: usize) -> Checked {
        let Some(process) = self.processes[reader] else { return self.start(setup, reader) };
        if let Some(decision) = self.process(reader).write.take() {
            return self.commit(setup, reader, decision);
        }
        if let Some(release) = process.checking {
            self.end_health_check(setup, reader, !self.harms(release, reader));
            return Ok(());
        }
        if process.is_offline {
            return Ok(());
        }

        if process.has_rejected_newest || process.accepted == Some(self.newest) {
            let outcome = if process.has_rejected_newest { Outcome::Rejected } else { Outcome::Accepted };
            let write = self.decide(setup, reader, outcome, false);
            // A failure is in the store before its slot is free.
            self.process(reader).has_slot &= write == Some(Decision::RecordFailure);
            self.process(reader).write = write;
            return Ok(());
        }

        self.process(reader).has_slot = false;
        let may_try = super::may_try(self.state_for_readers(), process.accepted.is_some());
        let must_wait = setup.in_batches[reader] && self.is_batch_full();
        if (may_try || setup.flaw == Some(Flaw::RunningIgnoresFailure)) && !must_wait {
            require(!self.key.has_failure, "a failed release is tried again")?;
            self.process(reader).checking = Some(self.newest);
            self.process(reader).has_slot = setup.in_batches[reader];
            self.begin_health_check(setup, reader)?;
        }
        Ok(())
    }

    fn exit(&mut self, setup: Setup, reader: usize, outcome: Outcome) -> Checked {
        let Some(process) = self.processes[reader] else { return Ok(()) };
        if !process.is_offline
            && process.accepted == Some(self.newest)
            && let Some(decision) = self.decide(setup, reader, outcome, true)
        {
            self.commit(setup, reader, decision)?;
        }
        self.processes[reader] = None;
        Ok(())
    }

    fn apply(&mut self, setup: Setup, event: Event) -> Checked {
        match event {
            Event::Publish { victims } if self.newest + 1 < setup.releases => {
                self.previous_before = self.previous();
                self.stable_before = self.stable();
                self.newest += 1;
                self.victims[usize::from(self.newest)] = victims;
                self.key.needs_check = false;
                self.begin_attempt(setup, true);
            }
            Event::Retry if self.key.has_failure => self.begin_attempt(setup, self.key.is_open),
            Event::Forge => {
                self.key.has_failure = true;
                self.key.is_open |= setup.flaw == Some(Flaw::TrustsRecreatedKey);
                self.outdate_writes(setup);
            }
            Event::Step(reader) => self.step(setup, reader)?,
            Event::StartOffline(reader) if self.caches[reader].is_some() => {
                let process =
                    Process { checking: self.caches[reader], is_offline: true, ..Process::default() };
                self.processes[reader] = Some(process);
            }
            Event::Accident(reader) => match self.processes[reader] {
                Some(Process { checking: Some(_), .. }) => self.end_health_check(setup, reader, false),
                _ => self.exit(setup, reader, Outcome::FailedLater)?,
            },
            Event::Exit(reader) => self.exit(setup, reader, Outcome::Accepted)?,
            Event::Kill(reader) => self.processes[reader] = None,
            Event::LoseDisk(reader) if self.processes[reader].is_none() => self.caches[reader] = None,
            Event::ToggleOutage(reader) if self.processes[reader].is_some() => {
                self.process(reader).is_offline ^= true;
                if !self.process(reader).is_offline {
                    self.outdate_writes(setup);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn after(self, setup: Setup, event: Event) -> Checked<Self> {
        let mut next = self;
        next.apply(setup, event)?;

        let is_operator = matches!(event, Event::Publish { .. } | Event::Retry);
        let is_final =
            is_operator || self.state() == Pending || [self.state(), Stable].contains(&next.state());
        require(is_final && next.stable() >= self.stable(), "a reader reverses a decision")?;
        Ok(next)
    }

    /// Checks that a failed release becomes stable if all live readers run it.
    fn check_recovery(mut self, setup: Setup) -> Checked {
        if !self.key.has_failure || self.is_awaited() || !self.runs_newest(setup) {
            return Ok(());
        }
        let live = Vec::from_iter(self.reporting().map(|(reader, _)| reader));
        for reader in (0..ROUNDS).flat_map(|_| &live) {
            self.step(setup, *reader)?;
        }
        require(self.state_for_readers() == Stable, "a release that all readers run stays failed")
    }

    /// Checks that a fleet keeps its release while its instances are replaced, unless a newer one is on its way.
    fn check_deployment(mut self, setup: Setup) -> Checked {
        let readers = 0..setup.in_batches.len();
        let is_settled =
            self.reporting().filter(|(_, process)| process.checking.is_none()).count() == readers.len();
        let running = self.running().filter(|running| *running == self.newest || self.key.has_failure);
        if !is_settled || running.is_none() {
            return Ok(());
        }

        for reader in readers {
            self.exit(setup, reader, Outcome::Accepted)?;
            self.caches[reader] = None;
            self.start(setup, reader)?;
            self.step(setup, reader)?;
            let accepted = self.processes[reader].and_then(|process| process.accepted);
            require(accepted == running, "a deployment changes the values")?;
        }
        Ok(())
    }

    /// Checks that a good release becomes stable once the faults end, with one retry if they have failed it. Workers
    /// that `recycle` exit after each health check period.
    fn check_progress(mut self, setup: Setup, recycle: bool) -> Checked {
        if self.victims[usize::from(self.newest)] != 0 {
            return Ok(());
        }
        self.processes.iter_mut().flatten().for_each(|process| process.is_offline = false);
        let is_rejected = self.reporting().any(|(_, process)| process.has_rejected_newest);
        if is_rejected || self.key.has_failure {
            self.begin_attempt(setup, self.key.is_open);
        }

        for reader in (0..ROUNDS).flat_map(|_| 0..setup.in_batches.len()) {
            let runs_newest = |process: Process| process.checking.or(process.accepted) == Some(self.newest);
            if self.state() == Stable && self.reporting().all(|(_, process)| runs_newest(process)) {
                return Ok(());
            }

            self.step(setup, reader)?;
            if recycle && self.processes[reader].is_some_and(|process| process.checking.is_none()) {
                self.exit(setup, reader, Outcome::Accepted)?;
                self.start(setup, reader)?;
            }
        }
        Err("a good release is stuck")
    }
}

/// Returns the number of reachable states. At first, a good release is stable, and nothing runs.
fn explore(setup: Setup) -> Checked<usize> {
    use Event::{Accident, Exit, Kill, LoseDisk, StartOffline, Step, ToggleOutage};
    let readers = setup.in_batches.len();
    let mut events = vec![Event::Retry, Event::Forge];
    events.extend((0..1 << readers).map(|victims| Event::Publish { victims }));
    for event in [Step, StartOffline, Accident, Exit, Kill, LoseDisk, ToggleOutage] {
        events.extend((0..readers).map(event));
    }

    let mut seen = HashSet::from([World::default()]);
    let mut unexplored = vec![World::default()];
    while let Some(world) = unexplored.pop() {
        for recycle in [false, true] {
            world.check_progress(setup, recycle)?;
        }
        world.check_recovery(setup)?;
        world.check_deployment(setup)?;
        for &event in &events {
            let next = world.after(setup, event)?;
            if next != world && seen.insert(next) {
                unexplored.push(next);
            }
        }
    }
    Ok(seen.len())
}

const PAIR: Setup = Setup { in_batches: &[true, true], releases: 2, has_disks: true, flaw: None };

#[test]
fn cf_26_the_rules_hold_in_every_reachable_state() {
    for in_batches in [&[true, true], &[true, false]] {
        for has_disks in [false, true] {
            explore(Setup { in_batches, has_disks, ..PAIR }).unwrap();
        }
    }
}

#[test]
#[ignore = "explores millions of states"]
fn the_rules_hold_for_three_readers_and_for_three_releases() {
    explore(Setup { releases: 3, ..PAIR }).unwrap();
    explore(Setup { in_batches: &[true, true, false], ..PAIR }).unwrap();
}

#[test]
fn cf_26_the_search_finds_each_deliberate_mistake() {
    for (flaw, violation) in [
        (Flaw::NoCompareAndSwap, "a bad release becomes stable"),
        (Flaw::TrustsRecreatedKey, "a reader reverses a decision"),
        (Flaw::FirstSuccessIsEnough, "a bad release becomes stable"),
        (Flaw::RunningIgnoresFailure, "a failed release is tried again"),
        (Flaw::StartIgnoresFailure, "a failed release is tried again"),
        (Flaw::StartIgnoresBatch, "a release takes down more than a batch"),
        (Flaw::NoSecondChoice, "an instance is lost"),
        (Flaw::ForgetsPasses, "a good release is stuck"),
        (Flaw::FailureIsFinal, "a release that all readers run stays failed"),
        (Flaw::StartIgnoresFleet, "a deployment changes the values"),
        (Flaw::NoPreviousRelease, "an instance is lost"),
    ] {
        assert_eq!(explore(Setup { flaw: Some(flaw), has_disks: false, ..PAIR }), Err(violation), "{flaw:?}");
    }

    let mixed = Setup { in_batches: &[true, false], flaw: Some(Flaw::IgnoresVanishedChecks), ..PAIR };
    assert_eq!(explore(mixed), Err("a health check is skipped"));
}
