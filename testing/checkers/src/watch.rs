//! Checks watches: each delivers all events in its range once, in order and in whole revisions. If the store skips
//! events, it must report that to the client.
//!
//! A session starts with the first request, and again each time the client resumes the watch. Each session is checked
//! separately: from its start to its last message, it must deliver exactly the events in the [`Timeline`] that match
//! the request.

use crate::context::Context;
use crate::display::{At, List};
use crate::history::{Change, Event, KeyRange, Nanos, Revision, Watch, WatchMessage};
use crate::refusal::Compactions;
use crate::witness::Timeline;
use crate::{Report, Rule};

/// Builds the list of committed changes (the ground truth) from a watch on all keys that started at revision 2.
///
/// The watch must have delivered everything up to the last write, and its client must have resumed it without a gap.
/// Events that it delivered again after a resume are dropped.
pub fn truth_of(watch: &Watch) -> Vec<Change> {
    let mut truth: Vec<Change> = Vec::new();
    // Last revision already present when the watch was resumed.
    let mut skip_to = 0;
    for message in &watch.messages {
        match message {
            WatchMessage::Resumed { .. } => skip_to = truth.last().map_or(0, |change| change.revision),
            WatchMessage::Events { events, .. } => {
                for event in events.iter().filter(|event| event.revision() > skip_to) {
                    let event = Event { prev_kv: None, ..event.clone() };
                    match truth.last_mut() {
                        Some(change) if change.revision == event.revision() => change.events.push(event),
                        _ => truth.push(Change { revision: event.revision(), events: vec![event], at: None }),
                    }
                }
            }
            _ => {}
        }
    }
    truth
}

/// Checks all watches.
pub fn check(context: &Context, timeline: &Timeline, compactions: &Compactions, report: &mut Report) {
    for (number, watch) in context.history.watches.iter().enumerate() {
        let mut check = WatchChecker {
            context,
            timeline,
            compactions,
            report,
            number,
            watch,
            session: WatchState::new(watch.request.start_revision),
        };
        for message in &watch.messages {
            check.message(message);
        }
        check.close();
        check.drained();
    }
}

/// State of one session.
struct WatchState {
    /// First revision to deliver; `None` until the store has sent the current revision.
    start: Option<Revision>,
    /// Next revision to deliver; all earlier ones are delivered.
    next: Option<Revision>,
    /// Revision of the last event; 0 before the first.
    last_event: Revision,
    /// Revision of the last progress message.
    progress: Revision,
    /// Delivered revisions, in ascending order.
    delivered: Vec<Revision>,
    /// Revision being delivered, with its events so far.
    open: Option<(Revision, Vec<Event>)>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Compacted,
    Ended,
}

impl WatchState {
    fn new(start: Revision) -> Self {
        let start = (start > 0).then_some(start);
        Self {
            start,
            next: start,
            last_event: 0,
            progress: 0,
            delivered: Vec::new(),
            open: None,
            state: State::Running,
        }
    }
}

struct WatchChecker<'a> {
    context: &'a Context<'a>,
    timeline: &'a Timeline,
    compactions: &'a Compactions,
    report: &'a mut Report,
    number: usize,
    watch: &'a Watch,
    session: WatchState,
}

impl WatchChecker<'_> {
    fn message(&mut self, message: &WatchMessage) {
        if self.session.state != State::Running {
            let (rule, what) = match self.session.state {
                State::Compacted => (Rule::WatchCompaction, "was cancelled by compaction"),
                _ => (Rule::Recording, "ended"),
            };
            if matches!(message, WatchMessage::Events { .. } | WatchMessage::Progress { .. }) {
                self.violation(rule, || {
                    format!("it {what}, but delivered another message at {}", At(message.at()))
                });
                return;
            }
        }
        match message {
            WatchMessage::Created { revision, .. } => {
                if self.session.start.is_none() {
                    self.session.start = Some(revision + 1);
                    self.session.next = Some(revision + 1);
                }
            }
            WatchMessage::Events { at, revision, events, fragment } => {
                self.events(*at, *revision, events, *fragment);
            }
            WatchMessage::Progress { at, revision } => self.progress(*at, *revision),
            WatchMessage::Compacted { at, compact_revision } => self.compacted(*at, *compact_revision),
            WatchMessage::Ended { .. } => {
                // A stream that breaks in the middle of a fragmented revision is not a violation.
                if self.watch.request.fragment {
                    self.session.open = None;
                }
                self.close();
                self.session.state = State::Ended;
            }
            WatchMessage::Resumed { start_revision, .. } => {
                if self.watch.request.fragment {
                    self.session.open = None;
                }
                self.close();
                self.session = WatchState::new(*start_revision);
            }
        }
    }

    fn events(&mut self, at: Nanos, header: Revision, events: &[Event], fragment: bool) {
        if fragment && !self.watch.request.fragment {
            self.violation(Rule::WatchTorn, || {
                format!("it delivered a fragment at {}, but fragments were not requested", At(at))
            });
        }
        for event in events {
            let revision = event.revision();
            match &mut self.session.open {
                Some((open, seen)) if *open == revision => seen.push(event.clone()),
                _ => {
                    self.close();
                    self.begin(at, event);
                }
            }
            self.prev_kv(at, event);
        }
        if !fragment {
            self.close();
        }
        if let Some(last) = events.last().filter(|last| header != 0 && header < last.revision()) {
            self.violation(Rule::WatchProgress, || {
                format!(
                    "a message at {} with header revision {header} contains a later event: {last}",
                    At(at)
                )
            });
        }
    }

    /// Handles the first event of a revision.
    fn begin(&mut self, at: Nanos, event: &Event) {
        let revision = event.revision();
        let session = &mut self.session;
        if session.start.is_some_and(|start| revision < start) {
            self.violation(Rule::WatchWrongEvent, || {
                format!("at {} it delivered an event from before its start: {event}", At(at))
            });
            return;
        }
        if revision <= session.last_event {
            let last = session.last_event;
            let again = session.delivered.binary_search(&revision).is_ok();
            // This is the rest of a revision that was split across messages. `WatchTorn` was already reported for the
            // first part.
            if again && last == revision && !self.repeats(event) {
                return;
            }
            let rule = if again { Rule::WatchDuplicate } else { Rule::WatchOrder };
            let what = if again { "again" } else { "late" };
            self.violation(rule, || {
                format!("at {}, after revision {last}, it delivered {what}: {event}", At(at))
            });
            return;
        }
        if revision <= session.progress {
            let progress = session.progress;
            self.violation(Rule::WatchProgress, || {
                format!(
                    "at {}, after progress to revision {progress}, it delivered an older event: {event}",
                    At(at)
                )
            });
        } else if let Some(next) = session.next {
            self.gap(next, revision - 1, at, Rule::WatchGap, "delivered", &event.to_string());
        }
        let session = &mut self.session;
        session.last_event = revision;
        session.next = Some(revision + 1);
        session.start.get_or_insert(revision);
        session.delivered.push(revision);
        session.open = Some((revision, vec![event.clone()]));
    }

    /// Whether `event` starts a duplicate delivery of its revision, as opposed to continuing a partly delivered one. A
    /// duplicate starts with the revision's first event that matches the watch.
    fn repeats(&self, event: &Event) -> bool {
        let Some(resolved) = self.timeline.get(event.revision()) else { return true };
        let first = resolved.events.iter().find(|other| self.watch.request.wants(other));
        first.is_none_or(|first| first.kv == event.kv)
    }

    /// Checks the events collected in `WatchState::open`, once no more events of that revision are expected.
    fn close(&mut self) {
        let Some((revision, seen)) = self.session.open.take() else { return };
        let Some(resolved) = self.timeline.get(revision) else {
            let last = self.timeline.last();
            self.violation(Rule::WatchWrongEvent, || {
                format!(
                    "it delivered revision {revision} {}, but the store was only at revision {last}",
                    List(&seen)
                )
            });
            return;
        };
        if !resolved.known {
            return;
        }
        let wanted: Vec<&Event> =
            resolved.events.iter().filter(|event| self.watch.request.wants(event)).collect();
        let same = |a: &Event, b: &Event| a.kind == b.kind && a.kv == b.kv;
        if wanted.len() == seen.len() && wanted.iter().zip(&seen).all(|(a, b)| same(a, b)) {
            return;
        }
        let foreign = seen.iter().any(|event| !wanted.iter().any(|wanted| same(wanted, event)));
        let twice = seen
            .iter()
            .enumerate()
            .any(|(index, event)| seen[..index].iter().any(|other| same(other, event)));
        let (rule, what) = if foreign {
            (Rule::WatchWrongEvent, "it delivered events that were not committed")
        } else if twice {
            (Rule::WatchDuplicate, "it delivered an event twice")
        } else if seen.len() < wanted.len() {
            (Rule::WatchTorn, "it delivered a part of a revision")
        } else {
            (Rule::WatchOrder, "it delivered the events of a revision in another order")
        };
        let context = self.context;
        let timeline = self.timeline;
        let wanted: Vec<Event> = wanted.into_iter().cloned().collect();
        self.violation(rule, || {
            format!(
                "{what}: {} instead of {}; {}",
                List(&seen),
                List(&wanted),
                timeline.describe(revision, context)
            )
        });
    }

    fn prev_kv(&mut self, at: Nanos, event: &Event) {
        if !self.watch.request.prev_kv {
            if event.prev_kv.is_some() {
                self.violation(Rule::WatchPrevKv, || {
                    format!("it delivered a previous value that was not requested: {event}")
                });
            }
            return;
        }
        let revision = event.revision();
        let Some(resolved) = self.timeline.get(revision).filter(|resolved| resolved.prev_known) else {
            return;
        };
        let same = |other: &&Event| other.kind == event.kind && other.kv == event.kv;
        let Some(expected) = resolved.events.iter().find(same) else { return };
        let may_be_absent = event.prev_kv.is_none() && revision <= self.compactions.reach(at);
        if expected.prev_kv != event.prev_kv && !may_be_absent {
            let shown = |kv: &Option<crate::history::KeyValue>| {
                kv.as_ref().map_or_else(|| "absent".into(), ToString::to_string)
            };
            self.violation(Rule::WatchPrevKv, || {
                format!(
                    "it delivered the previous value as {}, but that was {}: {event}",
                    shown(&event.prev_kv),
                    shown(&expected.prev_kv)
                )
            });
        }
    }

    fn progress(&mut self, at: Nanos, revision: Revision) {
        self.close();
        let session = &self.session;
        let before = session.progress.max(session.last_event);
        if revision < before {
            self.violation(Rule::WatchProgress, || {
                format!("progress went back from revision {before} to {revision} at {}", At(at))
            });
            return;
        }
        if revision > self.timeline.last() {
            let last = self.timeline.last();
            self.violation(Rule::WatchProgress, || {
                format!(
                    "progress to revision {revision} at {}, but the store was only at revision {last}",
                    At(at)
                )
            });
            return;
        }
        if let Some(next) = session.next {
            self.gap(
                next,
                revision,
                at,
                Rule::WatchProgress,
                "reported progress to",
                &format!("revision {revision}"),
            );
        }
        let session = &mut self.session;
        session.progress = revision;
        session.next = session.next.map(|next| next.max(revision + 1));
    }

    fn compacted(&mut self, at: Nanos, compact_revision: Revision) {
        self.close();
        self.session.state = State::Compacted;
        let reach = self.compactions.reach(at);
        if compact_revision > reach {
            self.violation(Rule::WatchCompaction, || {
                format!(
                    "it was cancelled at {} for a compaction to revision {compact_revision}, but the highest one \
                     requested by then was to {reach}",
                    At(at)
                )
            });
        }
        if let Some(next) = self.session.next.filter(|next| *next >= compact_revision) {
            self.violation(Rule::WatchCompaction, || {
                format!(
                    "it was cancelled at {} for a compaction to revision {compact_revision}, but it needed only \
                     revision {next} and later",
                    At(at)
                )
            });
        }
    }

    fn drained(&mut self) {
        let (Some(drained), State::Running) = (self.watch.drained_to, self.session.state) else { return };
        if let Some(next) = self.session.next {
            let at = self.watch.messages.last().map_or(self.watch.invoked, WatchMessage::at);
            self.gap(
                next,
                drained,
                at,
                Rule::WatchGap,
                "should have delivered up to",
                &format!("revision {drained}"),
            );
        }
    }

    /// Reports a violation if the watch skipped an event in the revisions `from..=to`.
    fn gap(&mut self, from: Revision, to: Revision, at: Nanos, rule: Rule, did: &str, what: &str) {
        if let Some(missing) = self.first_wanted(from, to) {
            let context = self.context;
            let timeline = self.timeline;
            self.violation(rule, || {
                format!("by {} it {did} {what}, but left out {}", At(at), timeline.describe(missing, context))
            });
        }
    }

    /// Returns the first revision in `from..=to` with an event that the watch must deliver.
    fn first_wanted(&self, from: Revision, to: Revision) -> Option<Revision> {
        let request = &self.watch.request;
        if let KeyRange::One(key) = &request.range {
            let changes = self.timeline.of_key_from(key, from);
            let mut changes = changes.take_while(|(revision, _)| *revision <= to);
            let known = |revision| self.timeline.get(revision).is_some_and(|resolved| resolved.known);
            return changes
                .find(|(revision, event)| request.wants(event) && known(*revision))
                .map(|(r, _)| r);
        }
        (from..=to.min(self.timeline.last())).find(|revision| {
            self.timeline.get(*revision).is_some_and(|resolved| {
                resolved.known && resolved.events.iter().any(|event| request.wants(event))
            })
        })
    }

    fn violation(&mut self, rule: Rule, text: impl FnOnce() -> String) {
        let context = self.context;
        let number = self.number;
        self.report.add(rule, || format!("{}: {}", context.describe_watch(number), text()));
    }
}
