//! Violations found by the checkers, and counts of what was checked.

use std::collections::BTreeMap;
use std::fmt;

use crate::context::{Context, claimed};
use crate::history::{Outcome, WatchMessage};
use crate::witness::{Cause, Timeline};

/// Guarantee that was violated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Rule {
    /// The history contradicts itself: a reply whose kind does not match its request, or a completion before the
    /// invocation. This is a bug in the recording code, not in the store.
    Recording,
    /// The committed changes do not have consecutive revisions from 2 on.
    RevisionSequence,
    /// Two acknowledged writes have the same revision.
    RevisionClaimedTwice,
    /// A reply differs from the reference model at its revision.
    WrongReply,
    /// A reply has an older revision than one observed before the operation was invoked. For a write, an equal revision
    /// is a violation too.
    StaleRevision,
    /// A reply has a revision that the store had not reached.
    FutureRevision,
    /// A change took effect after it was acknowledged or observed, or before it was requested.
    OutsideInterval,
    /// A committed change cannot be attributed to any operation or lease expiry.
    UnexplainedChange,
    /// A rejected operation took effect.
    RefusedTookEffect,
    /// The reason for a rejection is false.
    WrongRefusal,
    /// A committed change does not match the write that was acknowledged at that revision, for example because part of
    /// a transaction is missing.
    TornChange,
    /// An acknowledged write is missing from the committed changes.
    LostWrite,
    /// A watch delivered an older revision after a newer one, or the events of one revision in the wrong order.
    WatchOrder,
    /// A watch delivered an event twice.
    WatchDuplicate,
    /// A watch skipped an event.
    WatchGap,
    /// A watch delivered only a part of a revision.
    WatchTorn,
    /// A watch delivered an event that matches no committed change, or one outside its range, filters or start
    /// revision.
    WatchWrongEvent,
    /// An event's `prev_kv` is wrong or missing.
    WatchPrevKv,
    /// A progress notification moved backwards or overtook undelivered events, or a response header had an older
    /// revision than its events.
    WatchProgress,
    /// A watch was cancelled as compacted although the revisions it needed were still available, or a watch kept
    /// delivering messages after such a cancellation.
    WatchCompaction,
    /// A lease ended before its time to live had passed.
    LeaseEarly,
    /// A lease still existed long after its time to live had passed.
    LeaseLate,
    /// A lease was renewed or used after it had ended.
    LeaseAfterEnd,
    /// A protected resource accepted an older fencing token after a newer one.
    FenceOrder,
    /// A client considered a lock acquired, although according to the store it was not the holder.
    LockExclusion,
    /// A client saw the revision decrease between two linearizable replies from the same member.
    SessionOrder,
    /// One key has two different contents at one revision.
    ContentDiffers,
    /// Two members have different states after the same log entry.
    StateHash,
}

/// One violated guarantee.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The guarantee.
    pub rule: Rule,
    /// Description for readers, with the operations involved.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

/// Amount of data checked. A report without violations means little if these numbers are small.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Operations in the history.
    pub operations: u64,
    /// Operations with a reply.
    pub answered: u64,
    /// Operations with a reply that changed a key.
    pub writes: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// Operations with an unknown outcome that certainly took effect.
    pub unknown_took_effect: u64,
    /// Revisions created by the end of a lease.
    pub lease_ends: u64,
    /// Number of revisions, not counting the initial revision 1.
    pub revisions: u64,
    /// Revisions whose changes are not fully known, so that they could not be checked.
    pub doubtful_revisions: u64,
    /// Events delivered by watches.
    pub watch_events: u64,
    /// Number of times that a watch was resumed.
    pub watch_resumes: u64,
    /// Number of times that a watch was cancelled by compaction.
    pub watch_compactions: u64,
    /// Number of times that a client held a lock.
    pub holds: u64,
}

impl Counts {
    /// Adds the counts of another history.
    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        self.answered += other.answered;
        self.writes += other.writes;
        self.unknown += other.unknown;
        self.unknown_took_effect += other.unknown_took_effect;
        self.lease_ends += other.lease_ends;
        self.revisions += other.revisions;
        self.doubtful_revisions += other.doubtful_revisions;
        self.watch_events += other.watch_events;
        self.watch_resumes += other.watch_resumes;
        self.watch_compactions += other.watch_compactions;
        self.holds += other.holds;
    }
}

/// Counts the data of one history.
pub(crate) fn count(context: &Context, timeline: &Timeline) -> Counts {
    let mut counts = Counts { holds: context.history.holds.len() as u64, ..Counts::default() };
    for operation in &context.history.operations {
        counts.operations += 1;
        match &operation.outcome {
            Outcome::Ok(reply) => {
                counts.answered += 1;
                counts.writes += u64::from(claimed(reply).is_some());
            }
            Outcome::Unknown => counts.unknown += 1,
            Outcome::Refused(_) => {}
        }
    }
    for (_, resolved) in timeline.iter() {
        counts.revisions += 1;
        counts.doubtful_revisions += u64::from(!resolved.known);
        match resolved.cause {
            Cause::Operation(number) => {
                let unknown = context.history.operations[number].outcome == Outcome::Unknown;
                counts.unknown_took_effect += u64::from(unknown);
            }
            Cause::LeaseEnd(_) => counts.lease_ends += 1,
            Cause::Several | Cause::Nothing => {}
        }
    }
    for message in context.history.watches.iter().flat_map(|watch| &watch.messages) {
        match message {
            WatchMessage::Events { events, .. } => counts.watch_events += events.len() as u64,
            WatchMessage::Resumed { .. } => counts.watch_resumes += 1,
            WatchMessage::Compacted { .. } => counts.watch_compactions += 1,
            _ => {}
        }
    }
    counts
}

/// Result of the checkers: the number of violations, and a description of the first ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    violations: Vec<Violation>,
    found: BTreeMap<Rule, u64>,
    cap: u64,
    /// Amount of data checked.
    pub counts: Counts,
}

impl Report {
    /// Returns an empty report that keeps the descriptions of at most `cap` violations per rule.
    pub fn new(cap: u64) -> Self {
        Self { violations: Vec::new(), found: BTreeMap::new(), cap, counts: Counts::default() }
    }

    /// Whether no violation was found.
    pub fn is_ok(&self) -> bool {
        self.found.is_empty()
    }

    /// Returns the violations whose descriptions were kept, in the order found.
    pub fn violations(&self) -> &[Violation] {
        &self.violations
    }

    /// Returns the number of violations per rule, including those beyond the cap.
    pub fn found(&self) -> &BTreeMap<Rule, u64> {
        &self.found
    }

    /// Returns the number of all violations, including those beyond the cap.
    pub fn total(&self) -> u64 {
        self.found.values().sum()
    }

    /// Whether a violation of `rule` was found.
    pub fn has(&self, rule: Rule) -> bool {
        self.found.contains_key(&rule)
    }

    /// Adds the report of another history.
    pub fn merge(&mut self, other: Self) {
        self.counts.add(&other.counts);
        let mut beyond = other.found;
        for violation in other.violations {
            if let Some(count) = beyond.get_mut(&violation.rule) {
                *count = count.saturating_sub(1);
            }
            self.push(violation);
        }
        for (rule, count) in beyond.into_iter().filter(|(_, count)| *count > 0) {
            *self.found.entry(rule).or_default() += count;
        }
    }

    /// Adds a violation.
    pub fn push(&mut self, violation: Violation) {
        self.add(violation.rule, || violation.text);
    }

    /// Adds a violation. The description is created only if it is kept.
    pub fn add(&mut self, rule: Rule, text: impl FnOnce() -> String) {
        let found = self.found.entry(rule).or_default();
        *found += 1;
        if *found <= self.cap {
            self.violations.push(Violation { rule, text: text() });
        }
    }
}

impl Default for Report {
    /// Returns a report that keeps 20 violations per rule.
    fn default() -> Self {
        Self::new(20)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ok() {
            return f.write_str("no violation\n");
        }
        for violation in &self.violations {
            writeln!(f, "{violation}\n")?;
        }
        writeln!(f, "{} violations, {} shown: {:?}", self.total(), self.violations.len(), self.found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_reports_count_violations_beyond_the_cap() {
        let mut a = Report::new(2);
        let mut b = Report::new(2);
        for report in [&mut a, &mut b] {
            for _ in 0..5 {
                report.add(Rule::LostWrite, || "lost".into());
            }
        }
        b.add(Rule::WatchGap, || "gap".into());
        a.merge(b);
        assert_eq!((a.total(), a.violations().len()), (11, 3));
        assert!(a.has(Rule::WatchGap) && !a.is_ok());
        assert!(a.to_string().contains("LostWrite: 10"));
    }
}
