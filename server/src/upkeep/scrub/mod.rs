//! The scrub: each member slowly reads its stored rows, checks them, and compares them with those of a quorum.
//!
//! It only records damage, on which `repair` acts. See `docs/decisions/0063-scrub.md`.
//!
//! Invariants:
//! - A pass stays at a damaged slice, and a restart continues there.
//! - Its own finding ends when that slice is intact, and any other when a whole later pass is.

mod comparison;
mod progress;

use std::time::Duration;

use folkmoot_core::scrub::{Damage, End, Part, Slice};
use folkmoot_core::types::MemberId;
use folkmoot_proto::etcdserverpb::ScrubStatus;
use folkmoot_storage::{DataDir, RecordFile};
use prost::Message as _;
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, sleep};

use crate::limits::{WorkLength, in_background};
use crate::member::NodeHandle;
use crate::member::peer::ScrubMessage;
use comparison::{Comparison, Reply, Verdict};
use progress::Progress;

/// Delay of the first slice, which leaves the start to the returning clients.
const START_DELAY: Duration = Duration::from_secs(60);
/// The pause after a slice is this multiple of its read, so a busy disk or processor slows the scrub down.
const PAUSE_PER_READ: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Lets a pass end on a slow disk, too.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Pause before a slice is read again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Bad results in a row that count as damage. A single one may come from a write in flight.
const BAD_RESULTS_MIN: u32 = 3;
/// Times that leases or users may change during their comparison, before their slice is left to the next pass.
const CHANGES_MAX: u32 = 50;
/// A restart repeats at most this much of a pass.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// A pass is overdue after two days.
const PASS_MS_MAX: i64 = 2 * 24 * 3600 * 1000;
/// Capacity of the queue of replies. One is awaited at a time, and the others are late.
const REPLIES_MAX: usize = 16;

/// Scrubs this member's rows, and answers the scrubs of the others. Ends when the member stops.
pub async fn scrub(node: NodeHandle, messages: Receiver<(MemberId, ScrubMessage)>) {
    let (sender, replies) = mpsc::channel(REPLIES_MAX);
    tokio::select! {
        () = comparison::serve(&node, messages, sender) => {}
        () = Scrubber::new(node.clone(), replies).run() => {}
    }
}

/// The state that outlives the process.
#[derive(prost::Message)]
struct Record {
    /// Number of the current [`Part`].
    #[prost(uint32, tag = "1")]
    part: u32,
    /// Start of the current slice.
    #[prost(bytes = "vec", tag = "2")]
    start: Vec<u8>,
    #[prost(message, required, tag = "3")]
    status: ScrubStatus,
    /// Start of the current pass, in milliseconds since 1970; `None` between two passes.
    #[prost(int64, optional, tag = "4")]
    started_ms: Option<i64>,
    #[prost(message, required, tag = "10")]
    progress: Progress,
}

impl Record {
    fn read(dir: &DataDir) -> Self {
        // Without a readable record, a new pass finds the same damage again.
        let saved = dir.read_record(RecordFile::Scrub).and_then(|bytes| Self::decode(&bytes[..]).ok());
        saved.filter(|record| Part::from_number(record.part).is_some()).unwrap_or_default()
    }
}

/// The bad results of the current slice.
#[derive(Default)]
struct Suspicion {
    last: Option<Comparison>,
    /// Bad results in a row. For rows that change in place, only equal ones count.
    count: u32,
    /// Times that such rows have changed between two results.
    changes: u32,
}

impl Suspicion {
    fn add(&mut self, part: Part, comparison: &Comparison) {
        let is_comparable_only_at_rest = part.changes_in_place() && comparison.own.is_ok();
        if is_comparable_only_at_rest && self.last.as_ref().is_some_and(|last| last != comparison) {
            self.count = 0;
            self.changes += 1;
        }
        self.count = self.count.saturating_add(1);
        self.last = Some(comparison.clone());
    }
}

/// A snapshot has replaced the rows, so the pass and its findings are void.
struct Replaced;

/// The facts of one pass.
struct Pass {
    started_ms: i64,
    /// Later revisions are left to the next pass.
    revision: i64,
    /// Slices of leases or users that changed too often for a comparison.
    skipped_slices: u64,
}

struct Scrubber {
    node: NodeHandle,
    replies: Receiver<Reply>,
    record: Record,
    /// Identifies the rows that the record describes.
    epoch: u64,
}

impl Scrubber {
    fn new(node: NodeHandle, replies: Receiver<Reply>) -> Self {
        let record = Record::read(node.disk().data_dir());
        let epoch = node.reader().epoch();
        Self { node, replies, record, epoch }
    }

    /// Runs a pass after each start, because files can change while a member is stopped, and then at the interval.
    async fn run(mut self) {
        self.rest_if_disabled().await;
        self.publish();
        // Known damage is checked at once: the operator may have put the files back.
        if self.node.disk().damage().current().is_none() {
            self.pause(START_DELAY).await;
        }

        loop {
            let is_resumed = self.record.started_ms.is_some();
            match self.run_pass().await {
                // Its first slices were read before the restart, so a whole pass follows.
                Ok(()) if is_resumed => {}
                Ok(()) => sleep(self.node.settings().config.scrub_interval).await,
                Err(Replaced) => {
                    self.epoch = self.node.reader().epoch();
                    self.record = Record::default();
                    self.save().await;
                }
            }
            self.rest_if_disabled().await;
        }
    }

    /// Never returns if the scrub is disabled and reports no damage. A report outlasts the setting, because it keeps
    /// the damage out of the backups.
    async fn rest_if_disabled(&self) {
        if self.node.settings().config.scrub_interval.is_zero()
            && self.node.disk().damage().current().is_none()
        {
            *self.node.counters().scrub.lock() = None;
            std::future::pending().await
        }
    }

    /// Checks all slices from the recorded one on.
    async fn run_pass(&mut self) -> Result<(), Replaced> {
        let started_ms = *self.record.started_ms.get_or_insert_with(now_ms);
        let revision = self.node.reader().stored_revision();
        let mut pass = Pass { started_ms, revision, skipped_slices: 0 };
        let mut saved_at = Instant::now();

        while let Some(part) = Part::from_number(self.record.part) {
            let next = self.check_slice(part, &mut pass).await?;
            // A third member has decided, or the rows were compacted.
            self.node.disk().damage().clear_if(|damage| damage.scrubbed_part() == Some(part));
            if saved_at.elapsed() >= SAVE_INTERVAL {
                self.save().await;
                saved_at = Instant::now();
            }

            self.record
                .progress
                .advance(part, || self.node.reader().share_of_keys_before(&self.record.start));
            if next.is_none() {
                self.record.part += 1;
            }
            self.record.start = next.unwrap_or_default();
        }

        self.node.disk().damage().clear_if(|damage| damage.since_ms < started_ms);
        self.record = Record::default();
        self.record.status.passed_time_ms = now_ms();
        self.record.status.skipped_slices = pass.skipped_slices;
        self.save().await;
        tracing::info!(
            "took-ms" = now_ms().saturating_sub(started_ms),
            "skipped-slices" = pass.skipped_slices,
            "finished scrub: no damage found"
        );
        Ok(())
    }

    /// Repeats the current slice until it is intact. Returns the start of the next one, if the part has another.
    async fn check_slice(&mut self, part: Part, pass: &mut Pass) -> Result<Option<Vec<u8>>, Replaced> {
        let mut suspicion = Suspicion::default();
        while self.epoch == self.node.reader().epoch() {
            self.record.status.overdue = now_ms().saturating_sub(pass.started_ms) > PASS_MS_MAX;
            self.record.status.percent = Some(self.record.progress.percent);
            self.publish();

            let slice = Slice {
                part,
                start: self.record.start.clone(),
                end: End::Open,
                compact_revision: self.node.reader().compact_revision(),
                revision: pass.revision,
            };
            let Some((comparison, read_time)) =
                comparison::compare(&self.node, &mut self.replies, slice).await
            else {
                self.pause(RETRY_PAUSE).await;
                continue;
            };
            sleep((read_time * PAUSE_PER_READ).clamp(PAUSE_MIN, PAUSE_MAX)).await;

            // Damage that was reported must not end because its neighbours change.
            let may_skip = suspicion.changes >= CHANGES_MAX && self.node.disk().damage().current().is_none();
            match (comparison.verdict(), &comparison.own) {
                (Verdict::Intact, Ok(digest)) => return Ok(digest.next.clone()),
                (Verdict::Unconfirmed, _) => {}
                (_, Ok(digest)) if may_skip => {
                    pass.skipped_slices += 1;
                    return Ok(digest.next.clone());
                }
                _ => {
                    suspicion.add(part, &comparison);
                    if suspicion.count >= BAD_RESULTS_MIN {
                        self.report(part, &comparison).await;
                    } else if part.changes_in_place() && comparison.own.is_ok() {
                        // These rows must stay unchanged during all attempts, so the attempts follow each other closely.
                        continue;
                    }
                }
            }
            self.pause(RETRY_PAUSE).await;
        }
        Err(Replaced)
    }

    /// Records damage in the current slice.
    async fn report(&self, part: Part, comparison: &Comparison) {
        if self.node.disk().damage().current().is_none_or(|damage| damage.scrubbed_part().is_none()) {
            // A restart at an earlier slice would take the damage for disproved.
            self.save().await;
        }
        if self.epoch != self.node.reader().epoch() || self.node.status().corrupt() {
            return;
        }

        let cause = match &comparison.own {
            Err(Damage::Unreadable(cause)) => Some(cause.as_str()),
            _ => None,
        };
        let is_disputed = comparison.verdict() != Verdict::Outvoted;
        if !is_disputed {
            *self.node.disk().damage().other_outvoted.lock() = comparison.dissenters();
        }
        self.node.disk().damage().found_by_scrub(part, describe(part, comparison), is_disputed, cause);
    }

    /// Waits for `duration`. A shorter interval of passes shortens the wait too.
    async fn pause(&self, duration: Duration) {
        let interval = self.node.settings().config.scrub_interval;
        let shortened = if interval.is_zero() { duration } else { duration.min(interval) };
        sleep(shortened.max(PAUSE_MIN)).await;
    }

    fn publish(&self) {
        *self.node.counters().scrub.lock() = Some(self.record.status);
    }

    async fn save(&self) {
        let node = self.node.clone();
        let bytes = self.record.encode_to_vec();
        let write = move || node.disk().data_dir().write_record(RecordFile::Scrub, &bytes);
        if let Err(error) = in_background(WorkLength::Short, write).await {
            tracing::warn!(%error, "cannot save the position of the scrub, a restart repeats more of it");
        }
        self.publish();
    }
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Describes damage for every user who may read the status, so without keys, values and paths.
fn describe(part: Part, comparison: &Comparison) -> String {
    let rows = match part {
        Part::Access => "users and roles",
        Part::Leases => "leases",
        Part::Versions | Part::History => "keys",
    };
    match (&comparison.own, comparison.verdict()) {
        (Err(damage), _) => damage.to_string(),
        (Ok(_), Verdict::Outvoted) => format!("its {rows} differ from those of a majority"),
        (Ok(_), _) => {
            format!("its {rows} differ from another member's, and no majority shows which is right")
        }
    }
}
