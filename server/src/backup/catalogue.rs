//! The names at a destination, and the decisions that follow from them. Performs no I/O.
//!
//! ```text
//! HISTORY/full-REVISION-TIME-POINT
//! HISTORY/changes-FIRST-LAST-TIME-POINT-POINT     leads from the first point to the second
//! HISTORY/member-MARK                             empty; see `capture::marks`
//! HISTORY/cluster-ID-INDEX-REVISION-MEMBERS       empty; the one with the highest log index is current
//! HISTORY/behind-REVISION                         empty; it began without the backed-up writes above this revision
//! revision-REVISION                               empty; a cluster has served at this revision or a later one
//! ```
//!
//! Other names are ignored. FIRST is LAST + 1 if only leases or users have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::Member;
use folkmoot_core::limits::RECOVERY_REVISION_BUMP;
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};

use super::provenance::{is_safe, label};
use super::{BackupError, Result};
use crate::config::{InitialCluster, Period, Retention};

/// A write may be committed this long after the leader has timestamped it.
const COMMIT_MS_MAX: i64 = 10_000;
/// Length at which the list of members is cut. A file name has at most 255 bytes.
const MEMBERS_BYTES_MAX: usize = 180;
/// No cluster reaches this revision. A name with a higher one must not use up the revisions of a restored cluster.
const REVISION_MAX: i64 = 1 << 61;
/// Revision of a store in which no key was ever written.
const EMPTY_REVISION: i64 = 1;
/// Start of a name that records a mark.
const MARK_PREFIX: &str = "member-";
/// Start of a name that records a revision.
pub(super) const REVISION_PREFIX: &str = "revision-";
/// Start of a name that records [`History::behind`].
pub(super) const BEHIND_PREFIX: &str = "behind-";

/// Identifies a state of the store. A revision would not, because leases and users change without one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Point {
    /// The applied log index.
    pub index: u64,
    /// See `capture::fingerprint`.
    pub fingerprint: u64,
}

impl Point {
    fn parse(text: &str) -> Option<Self> {
        let (index, fingerprint) = text.split_once('.')?;
        Some(Self { index: index.parse().ok()?, fingerprint: u64::from_str_radix(fingerprint, 16).ok()? })
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:08x}", self.index, self.fingerprint)
    }
}

/// A full backup or a change file. It is displayed as its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Object {
    /// Revision of the store at its end.
    pub revision: i64,
    /// Time at which it was taken, in milliseconds since 1970.
    pub time_ms: i64,
    /// Size at the destination.
    pub bytes: u64,
    pub(super) point: Point,
    /// `None` for a full backup.
    pub(super) start: Option<Start>,
}

/// The beginning of a change file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Start {
    /// Its first revision.
    pub first: i64,
    /// The state before it.
    pub base: Point,
}

impl Object {
    /// Returns whether this is a full backup.
    pub fn is_full(&self) -> bool {
        self.start.is_none()
    }

    /// Returns whether this is the name of a full backup or a change file.
    pub fn is_name(name: &str) -> bool {
        Self::parse(name, 0).is_some()
    }

    /// Returns the state that a change file continues; `None` for a full backup.
    fn base(&self) -> Option<Point> {
        self.start.map(|start| start.base)
    }

    /// Returns whether the state at `revision` is in this object.
    fn covers(&self, revision: i64) -> bool {
        // If only leases or users have changed, `start.first` is above `revision`.
        let first = self.start.map_or(self.revision, |start| start.first.min(self.revision));
        (first..=self.revision).contains(&revision)
    }

    /// Parses the name of an object that has this size. Returns `None` unless it is exactly a name that `Display`
    /// writes.
    pub(super) fn parse(name: &str, bytes: u64) -> Option<Self> {
        let ending_at = |revision: &str, time: &str, point: &str| {
            let time_ms = time.parse::<Timestamp>().ok()?.as_millisecond();
            Some(Self {
                revision: revision.parse().ok()?,
                time_ms,
                bytes,
                point: Point::parse(point)?,
                start: None,
            })
        };

        let object = match name.split('-').collect::<Vec<_>>()[..] {
            ["full", revision, time, point] => ending_at(revision, time, point)?,
            ["changes", first, last, time, base, point] => {
                let start = Start { first: first.parse().ok()?, base: Point::parse(base)? };
                Self { start: Some(start), ..ending_at(last, time, point)? }
            }
            _ => return None,
        };
        (object.to_string() == name).then_some(object)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, point, .. } = self;
        let time = compact_time(self.time_ms);
        match self.start {
            None => write!(f, "full-{revision:012}-{time}-{point}"),
            Some(Start { first, base }) => {
                write!(f, "changes-{first:012}-{revision:012}-{time}-{base}-{point}")
            }
        }
    }
}

/// Formats milliseconds since 1970 as an RFC 3339 time.
pub(super) fn time(time_ms: i64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time_ms).unwrap_or_default())
}

fn compact_time(time_ms: i64) -> String {
    time(time_ms).replace(['-', ':'], "")
}

/// The state to restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The newest one.
    Newest,
    /// The one with this revision.
    Revision(i64),
    /// The one at this time, in milliseconds since 1970.
    Time(i64),
}

impl Target {
    /// Returns whether all of an object is at or before the target.
    pub(super) fn includes(self, object: &Object) -> bool {
        match self {
            Self::Newest => true,
            Self::Revision(revision) => object.revision <= revision,
            Self::Time(time_ms) => object.time_ms <= time_ms,
        }
    }
}

/// Two objects between which every state can be restored.
#[derive(Clone, Copy, Debug)]
pub struct Range {
    /// The full backup at the start.
    pub first: Object,
    /// The object at the end.
    pub last: Object,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first.revision;
        let last = self.last.revision;
        let from = time(self.first.time_ms);
        if self.first == self.last {
            write!(f, "revision {first} ({from})")
        } else {
            write!(f, "revisions {first} to {last} ({from} to {})", time(self.last.time_ms))
        }
    }
}

/// The cluster that writes a history. It is stored in a name, so that a listing needs neither a key nor a download.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// Id of the cluster.
    pub id: u64,
    /// Its members as `NAME@HOST,...`. A long list is cut.
    pub members: String,
    index: u64,
    /// Reveals the bump of a restored cluster before its first full backup is complete.
    revision: i64,
}

impl Cluster {
    pub(super) fn new(applied: &Applied, members: &[Member]) -> Self {
        let mut labels = Vec::from_iter(members.iter().map(|member| label(&member.name, &member.peer_urls)));
        labels.sort();
        let mut members = labels.join(",");
        members.truncate(MEMBERS_BYTES_MAX);
        Self { id: applied.cluster_id.0, members, index: applied.index.0, revision: applied.revision }
    }

    pub(super) fn name(&self) -> String {
        format!("cluster-{:016x}-{}-{}-{}", self.id, self.index, self.revision, self.members)
    }

    /// Parses a result of [`Self::name`]. Returns `None` for any other name.
    fn parse(name: &str) -> Option<Self> {
        if !name.chars().all(is_safe) {
            return None;
        }

        let mut parts = name.strip_prefix("cluster-")?.splitn(4, '-');
        let id = u64::from_str_radix(parts.next()?, 16).ok()?;
        let index = parts.next()?.parse().ok()?;
        let revision = parts.next()?.parse().ok()?;
        Some(Self { id, index, revision, members: parts.next()?.into() })
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {:x} ({})", self.id, self.members)
    }
}

/// Returns the bump that takes `revision` at least half of [`RECOVERY_REVISION_BUMP`] above all of these histories.
///
/// It is rounded to whole steps, so that all members get the same one while another cluster still writes backups.
pub(crate) fn bump_above(histories: &[History], revision: i64) -> u64 {
    let of_objects = histories.iter().flat_map(|history| &history.objects).map(|object| object.revision);
    let of_clusters = histories.iter().flat_map(|history| &history.cluster).map(|cluster| cluster.revision);
    let recorded = histories.iter().map(|history| history.recorded_revision);
    // No cluster reaches `REVISION_MAX`. A name with a higher revision must not use up those of the restored cluster.
    let plausible =
        of_objects.chain(of_clusters).chain(recorded).filter(|candidate| *candidate <= REVISION_MAX);
    let highest = plausible.fold(revision, i64::max);

    let bump_min = highest.abs_diff(revision) + RECOVERY_REVISION_BUMP / 2;
    bump_min.next_multiple_of(RECOVERY_REVISION_BUMP)
}

/// Returns the highest revision in the backups of these histories.
pub(crate) fn highest_revision(histories: &[History]) -> i64 {
    let objects =
        histories.iter().filter(|history| history.is_written()).flat_map(|history| &history.objects);
    objects.map(|object| object.revision).filter(|revision| *revision <= REVISION_MAX).max().unwrap_or(0)
}

/// Returns the value of `--abandon-history` that covers exactly the backups in these histories, if there are any.
///
/// It changes with each backup, whatever the clock of its writer.
pub(crate) fn consent<'a>(histories: impl Iterator<Item = &'a History>) -> Option<String> {
    let histories = Vec::from_iter(histories.filter(|history| history.is_written()));
    let newest = histories.iter().max_by_key(|history| history.last_written_ms())?;

    let mut hash = Sha256::new();
    for history in &histories {
        for object in &history.objects {
            hash.update(history.path(object));
        }
    }
    let digest = u32::from_be_bytes(*hash.finalize().first_chunk().expect("has 32 bytes"));
    Some(format!("{}-{digest:08x}", newest.name))
}

/// The backups of one cluster, from its bootstrap, restore or forced start on.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Name of its folder; empty if the URL names that folder.
    pub name: String,
    /// The objects, oldest first. A full backup follows the change file that leads to the same state.
    pub objects: Vec<Object>,
    /// The cluster that writes it, unless that name is missing, as in a partial copy.
    pub cluster: Option<Cluster>,
    pub(super) marks: BTreeSet<u64>,
    /// Set if its cluster began below the revisions of other histories. It may lack their writes above this revision.
    pub(crate) behind: Option<i64>,
    /// The highest revision that a starting member has recorded. Such names are outside the folders.
    recorded_revision: i64,
}

impl History {
    /// Returns an empty history. Its name sorts after those of earlier ones.
    pub(super) fn new(now_ms: i64, random: u32) -> Self {
        Self { name: format!("{}-{random:08x}", compact_time(now_ms)), ..Self::default() }
    }

    /// Returns whether [`Self::new`] could have chosen this name.
    pub(super) fn is_name(name: &str) -> bool {
        name.split_once('-').is_some_and(|(time, random)| {
            time.parse::<Timestamp>().is_ok() && u32::from_str_radix(random, 16).is_ok()
        })
    }

    /// Groups paths and their sizes into histories, oldest first.
    pub(super) fn all(listing: &[(String, u64)]) -> Vec<Self> {
        let mut all = BTreeMap::<&str, Self>::new();
        for (path, bytes) in listing {
            let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
            if folder.is_empty() || Self::is_name(folder) {
                let history =
                    all.entry(folder).or_insert_with(|| Self { name: folder.into(), ..Self::default() });
                history.add_name(name, *bytes);
            }
        }

        for history in all.values_mut() {
            history.objects.sort_by_key(|object| (object.point.index, object.is_full(), object.time_ms));
        }
        all.into_values().collect()
    }

    /// Records one name in the history's folder. Ignores an unknown or malformed one.
    fn add_name(&mut self, name: &str, bytes: u64) {
        let revision_after = |prefix: &str| name.strip_prefix(prefix)?.parse::<i64>().ok();

        if let Some(object) = Object::parse(name, bytes) {
            self.objects.push(object);
        }
        if let Some(revision) = revision_after(REVISION_PREFIX)
            && revision <= REVISION_MAX
        {
            self.recorded_revision = self.recorded_revision.max(revision);
        }
        if self.behind.is_none() {
            self.behind = revision_after(BEHIND_PREFIX);
        }
        if let Some(cluster) = Cluster::parse(name)
            && self.cluster.as_ref().is_none_or(|known| known.index <= cluster.index)
        {
            self.cluster = Some(cluster);
        }
        if let Some(mark) = name.strip_prefix(MARK_PREFIX)
            && let Ok(mark) = u64::from_str_radix(mark, 16)
        {
            self.marks.insert(mark);
        }
    }

    /// Returns the path of an object within the destination.
    pub fn path(&self, name: impl fmt::Display) -> String {
        if self.name.is_empty() { name.to_string() } else { format!("{}/{name}", self.name) }
    }

    pub(super) fn mark_path(&self, mark: u64) -> String {
        self.path(format!("{MARK_PREFIX}{mark:016x}"))
    }

    /// Returns one line with the cluster and the newest states that can be restored.
    pub fn summary(&self) -> String {
        let newest = self.ranges().last().map_or("no full backup".into(), ToString::to_string);
        match &self.cluster {
            Some(cluster) => format!("{cluster}, {newest}"),
            None => newest,
        }
    }

    /// Returns whether a member has saved backups in it. Members write only into folders.
    pub(crate) fn is_written(&self) -> bool {
        !self.name.is_empty() && !self.objects.is_empty()
    }

    /// Returns whether a cluster with one of these marks has written it. Members write only into folders, so a history
    /// without a name never matches.
    pub(crate) fn has_mark(&self, marks: &[u64]) -> bool {
        !self.name.is_empty() && marks.iter().any(|mark| self.marks.contains(mark))
    }

    /// Returns the time of its newest backup, in milliseconds since 1970.
    pub(crate) fn last_written_ms(&self) -> Option<i64> {
        self.objects.iter().map(|object| object.time_ms).max()
    }

    /// Returns whether a member has saved a later revision in it.
    pub(crate) fn exceeds(&self, revision: i64) -> bool {
        self.is_written() && self.objects.iter().any(|object| object.revision > revision)
    }

    /// Returns whether a member has saved a later state in it. Users, permissions and leases change without a revision.
    pub(crate) fn is_ahead_of(&self, applied: &Applied) -> bool {
        let is_later =
            |object: &Object| (object.revision, object.point.index) > (applied.revision, applied.index.0);
        self.is_written() && self.objects.iter().any(is_later)
    }

    /// Returns whether one of its recorded members has the name and the host of an initial member.
    pub(crate) fn shares_member(&self, initial: &InitialCluster) -> bool {
        let mut recorded = self.cluster.iter().flat_map(|cluster| cluster.members.split(','));
        recorded.any(|recorded_label| {
            initial.members.iter().any(|member| label(&member.name, &member.peer_urls) == recorded_label)
        })
    }

    /// Returns whether the initial members are more than half of its recorded ones. The others may still run otherwise.
    pub(crate) fn shares_majority(&self, initial: &InitialCluster) -> bool {
        let Some(Cluster { members, .. }) = &self.cluster else { return false };
        let mut recorded = Vec::from_iter(members.split(','));
        // The last label of a long list is incomplete.
        if members.len() == MEMBERS_BYTES_MAX {
            recorded.pop();
        }

        let labels =
            Vec::from_iter(initial.members.iter().map(|member| label(&member.name, &member.peer_urls)));
        let shared = recorded.iter().filter(|one| labels.iter().any(|label| label == **one));
        2 * shared.count() > recorded.len()
    }

    /// Returns the other histories with backups that began after this one's cluster did, or that were ahead of it when
    /// it began. They supersede it, unless an operator decides otherwise. A history without any key supersedes none: its
    /// cluster was created by mistake, or has nothing to lose.
    pub(crate) fn successors<'a>(&self, all: &'a [Self]) -> Vec<&'a Self> {
        // A disk that was put back begins a history, but its marks show the age of its cluster.
        let related =
            all.iter().filter(|other| !other.name.is_empty() && !other.marks.is_disjoint(&self.marks));
        let first_of_cluster = related.map(|other| &other.name).fold(&self.name, Ord::min);

        // Names sort by the time at which the histories began.
        let is_successor = |other: &&Self| {
            let was_ahead =
                other.name != self.name && self.behind.is_some_and(|revision| other.exceeds(revision));
            let is_later_cluster = other.name > *first_of_cluster && other.marks.is_disjoint(&self.marks);
            was_ahead || other.name > self.name || is_later_cluster
        };
        all.iter().filter(|other| other.exceeds(EMPTY_REVISION)).filter(is_successor).collect()
    }

    /// Keeps only the object with this name, and those that a restore of it needs.
    pub(super) fn narrow_to(&mut self, name: &str) {
        let position = self.objects.iter().position(|object| object.to_string() == name);
        self.objects.truncate(position.map_or(0, |at| at + 1));
        if let Ok(chain) = self.chain(Target::Newest) {
            self.objects = chain;
        }
    }

    /// Returns the states that can be restored, oldest first.
    pub fn ranges(&self) -> Vec<Range> {
        let mut ranges = Vec::<Range>::new();
        let mut range_of = BTreeMap::<Point, usize>::new();
        for &object in &self.objects {
            // A change file extends the range that has its base. A full backup joins the range that has its state, or
            // begins a new one.
            let continued = object.base().unwrap_or(object.point);
            let range_index = match range_of.get(&continued) {
                Some(range_index) => *range_index,
                None if object.is_full() => {
                    ranges.push(Range { first: object, last: object });
                    ranges.len() - 1
                }
                // No full backup leads to this change file.
                None => continue,
            };
            ranges[range_index].last = object;
            range_of.insert(object.point, range_index);
        }
        ranges
    }

    /// Returns the object with the newest state that can be restored.
    pub(super) fn newest_restorable(&self) -> Option<Object> {
        let ends = self.ranges().into_iter().map(|range| range.last);
        ends.max_by_key(|last| (last.point.index, last.time_ms))
    }

    /// Returns the change files whose predecessor is missing.
    pub fn gaps(&self) -> impl Iterator<Item = &Object> {
        let points: BTreeSet<_> = self.objects.iter().map(|object| object.point).collect();
        self.objects.iter().filter(move |object| object.base().is_some_and(|base| !points.contains(&base)))
    }

    /// Returns a full backup and the change files that lead from it to the target.
    pub(super) fn chain(&self, target: Target) -> Result<Vec<Object>> {
        let is_reachable = |object: &Object| self.chain_to(object.point, target).is_some();
        let end = match target {
            Target::Newest => self.objects.last(),
            Target::Revision(wanted) => {
                self.objects.iter().find(|object| object.covers(wanted) && is_reachable(object))
            }
            Target::Time(wanted_ms) => self.end_for_time(wanted_ms),
        };

        let chain = end.and_then(|end| self.chain_to(end.point, target));
        chain.ok_or_else(|| self.not_covered(target))
    }

    /// Returns the last object that may have a write from `wanted_ms` or before; `None` if all objects are older.
    fn end_for_time(&self, wanted_ms: i64) -> Option<&Object> {
        let at = self.objects.iter().position(|object| object.time_ms >= wanted_ms)?;
        let end = &self.objects[at];
        if end.time_ms.saturating_sub(wanted_ms) >= COMMIT_MS_MAX {
            return Some(end);
        }

        // A write is timestamped before it is committed, so one from `wanted_ms` may be in the next change file.
        let next = self.objects[at + 1..].iter().rfind(|next| next.base() == Some(end.point));
        Some(next.unwrap_or(end))
    }

    fn not_covered(&self, target: Target) -> BackupError {
        let fact = match target {
            Target::Newest => "a change file or full backup is missing before the newest state".into(),
            Target::Revision(revision) => format!("the backups do not cover revision {revision}"),
            Target::Time(time_ms) => format!("the backups do not cover {}", time(time_ms)),
        };

        let ranges: String = self.ranges().iter().map(|range| format!("\n  {range}")).collect();
        let ranges = if ranges.is_empty() { " nothing" } else { &ranges };
        format!("{fact}; --rev or --at can restore:{ranges}").into()
    }

    /// Returns a full backup at or before `target`, and the change files that lead from it to `wanted`; `None` if one
    /// is missing. Follows the links backwards, which skips the files that a deposed leader has added.
    pub(super) fn chain_to(&self, mut wanted: Point, target: Target) -> Option<Vec<Object>> {
        let mut chain = Vec::new();
        for object in self.objects.iter().rev() {
            if object.point != wanted || (object.is_full() && !target.includes(object)) {
                continue;
            }
            chain.push(*object);
            let Some(base) = object.base() else {
                chain.reverse();
                return Some(chain);
            };
            wanted = base;
        }
        None
    }

    /// Returns the objects to delete now that `verified` was read back. Change files come first, from the newest to the
    /// oldest, and then full backups, so that an interrupted deletion leaves no change file without its base.
    pub(super) fn expired(&self, keep: &Retention, verified: &Object) -> Vec<Object> {
        // Nothing expires while the newest state cannot be restored.
        let Ok(newest_chain) = self.chain(Target::Newest) else { return Vec::new() };
        let fulls: Vec<_> = self.objects.iter().filter(|object| object.is_full()).collect();

        // `fulls` is in order, oldest first. Every state from `fulls[cutoff]` on stays restorable, so the cutoff must
        // not be after any of these:
        // - `verified`;
        // - `newest_chain[0]`, the full backup from which the newest state is restored;
        // - the full backup that restores the start of the period `keep.all`.
        let first_in_use =
            fulls.iter().position(|full| *full == verified || **full == newest_chain[0]).unwrap_or(0);
        let cutoff_max = start_of_period(&fulls, keep.all, verified.time_ms).min(first_in_use);
        // Step back over full backups that a change file bypasses: it begins before the backup and ends after it.
        // A cutoff there would delete that file, which later states may need.
        let cutoff = (0..=cutoff_max).rfind(|at| !self.is_bypassed(fulls[*at])).unwrap_or(0);

        // Earlier full backups expire, except one in each unit of the thinned periods.
        let mut old_fulls: BTreeSet<usize> = (0..cutoff).collect();
        for period in &keep.thinned {
            for at in one_per_unit(&fulls, *period) {
                old_fulls.remove(&at);
            }
        }

        // All change files that begin before the cutoff expire.
        let is_old_change =
            |object: &&Object| object.base().is_some_and(|from| from.index < fulls[cutoff].point.index);
        let old_changes = self.objects.iter().rev().filter(is_old_change);
        old_changes.chain(old_fulls.into_iter().map(|at| fulls[at])).copied().collect()
    }

    /// Returns whether a change file leads past a full backup, as after a failed upload or a change of the leader.
    fn is_bypassed(&self, full: &Object) -> bool {
        let index = full.point.index;
        self.objects.iter().any(|object| {
            let begins_before = object.base().is_some_and(|base| base.index < index);
            begins_before && index < object.point.index
        })
    }
}

/// Returns the position in `fulls` of the backup that is needed to restore the start of a period that ends at `end_ms`.
fn start_of_period(fulls: &[&Object], period: Period, end_ms: i64) -> usize {
    // A period without a unit counts full backups.
    let Some(unit_ms) = period.unit_ms else {
        return fulls.len().saturating_sub(period.count as usize);
    };

    let start_ms = end_ms - i64::from(period.count) * unit_ms;
    let earlier_count = fulls.iter().take_while(|full| full.time_ms <= start_ms).count();
    earlier_count.saturating_sub(1)
}

/// Returns the positions in `fulls` of the first backup in each of the newest units of a period.
///
/// Only units with a backup count, so that an outage or a wrong clock does not expire all of them.
fn one_per_unit(fulls: &[&Object], period: Period) -> Vec<usize> {
    let mut first_of_unit = BTreeMap::new();
    for (at, full) in fulls.iter().enumerate() {
        // In a period that counts full backups, each backup is a unit.
        let unit = period.unit_ms.map_or(at as i64, |unit_ms| full.time_ms / unit_ms);
        first_of_unit.entry(unit).or_insert(at);
    }
    first_of_unit.into_values().rev().take(period.count as usize).collect()
}
