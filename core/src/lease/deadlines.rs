//! Tracks lease deadlines on a timer wheel. Only the leader keeps deadlines, in memory, and it discards them when its
//! term ends.
//!
//! A new leader does not have to compute a deadline for every lease at once. A lease that has not been granted or
//! renewed since this member became leader (its promotion) expires at *promotion + full TTL*. This is never too early,
//! because any renewal that an earlier leader acknowledged came before the promotion. A checkpointed lease gets its
//! checkpointed remaining TTL instead, plus one election timeout so that its client has time to find the new leader.
//! These deadlines are computed on demand, and the leases are added to the wheel in batches, in id order. A renewal
//! only updates the deadline; the lease moves to a new wheel slot when its old slot comes due.
//!
//! An expired lease cannot be renewed. A renewal that arrives after the deadline waits until the revocation is applied
//! or this member loses leadership. Otherwise a keepalive could succeed for a lease that is already being revoked (etcd
//! issue 20615).
//!
//! Invariants: [`Deadlines::due`] never returns a lease before its deadline. If it is called at every
//! [`Deadlines::next_wakeup`], it returns each lease at most one [`SLOT_TIME`](super::SLOT_TIME) late. It returns a
//! lease again only after [`Deadlines::unmark`]. Every lease on the wheel also has a stored deadline.
//!
//! This module does not verify that the member still leads. A proposal to revoke expired leases must contain
//! [`Deadlines::term`]; otherwise a leader that was paused and replaced could revoke leases (etcd issue 15247).
//!
//! All times are those of the caller's lease clock, which stops while the store is stalled.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use crate::mutant::mutant;
use crate::types::{Instant64, LeaseId, Term};

use super::leases::{Lease, Leases};
use super::min_ttl;
use super::wheel::Wheel;

/// Number of leases processed per call when the wheel is filled after a promotion, when checkpoints are created, and
/// when leases are listed.
const SLICE_LEASES: usize = 10_000;
/// Maximum number of lease ids that one call to `due` takes off the wheel, whether or not they have expired.
const MOVES_PER_CALL: usize = 20_000;
/// A lease is checkpointed once this interval has passed since its last renewal or checkpoint, provided that its
/// remaining TTL is longer than the interval.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
/// Pause between two passes that look for leases to checkpoint.
const SWEEP_PAUSE: Duration = Duration::from_secs(60);
/// Largest number of leases in one checkpoint entry, as in etcd.
pub const CHECKPOINTS_PER_ENTRY_MAX: usize = 1_000;

/// Result of a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenewOutcome {
    /// The lease expires `ttl` seconds from now.
    Renewed {
        /// Full time to live in seconds.
        ttl: i64,
        /// Whether the lease's checkpoint must be cleared, by checkpointing a remaining TTL of 0, before the renewal is
        /// acknowledged. Otherwise the next leader would use the stale checkpoint and expire the lease early.
        clear_checkpoint: bool,
    },
    /// The lease does not exist; the client receives a time to live of 0.
    NotFound,
    /// The lease has expired, but its revocation is not applied yet. The request must wait until the revocation is
    /// applied (it then gets `NotFound`) or this member loses leadership.
    Expiring,
    /// This member is not the leader and has no deadlines.
    NotLeader,
}

/// Deadlines of all leases; empty unless this member leads.
#[derive(Default)]
pub struct Deadlines {
    primary: Option<Primary>,
}

struct Primary {
    term: Term,
    /// When this member became leader. Leases with no entry in `by_id` count their TTL from this time.
    promoted: Instant64,
    election_timeout: Duration,
    /// Minimum time to live in seconds. It depends on the election timeout, so a lease granted before that timeout was
    /// raised may have a shorter TTL.
    min_ttl: i64,
    by_id: BTreeMap<LeaseId, Deadline>,
    wheel: Wheel,
    fill: Fill,
    sweep: Sweep,
}

/// Tracks how far a new leader has got in adding the existing leases to the wheel.
enum Fill {
    After(Option<LeaseId>),
    Done,
}

/// A pass over all leases that looks for ones to checkpoint.
struct Sweep {
    /// The pass continues after this id.
    after: Option<LeaseId>,
    not_before: Instant64,
}

#[derive(Clone, Copy)]
struct Deadline {
    expires: Instant64,
    location: Location,
    /// Id of the newest renewal in this term.
    renewal: Option<NonZeroU64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Location {
    /// The lease is in this slot of the wheel. Other slots may still contain the id from before a move.
    Slot(u64),
    /// `due` has reported the lease as expired, and its revocation is pending.
    Expiring,
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs())
}

impl Primary {
    fn implied(&self, lease: &Lease) -> Instant64 {
        if mutant!("a_new_leader_forgets_when_leases_end") {
            return self.promoted.after(seconds(lease.granted_ttl) * 10);
        }
        let from = match lease.remaining_ttl > 0 {
            true => self.promoted.after(self.election_timeout),
            false => self.promoted,
        };
        from.after(seconds(lease.ttl_after_promotion().max(self.min_ttl)))
    }

    fn expires(&self, id: LeaseId, lease: &Lease) -> Instant64 {
        self.by_id.get(&id).map_or_else(|| self.implied(lease), |deadline| deadline.expires)
    }

    fn is_expiring(&self, id: LeaseId) -> bool {
        self.by_id.get(&id).is_some_and(|deadline| deadline.location == Location::Expiring)
    }

    /// Sets a lease's deadline. A lease that is already on the wheel moves only if its deadline becomes earlier;
    /// after a renewal it moves when its old slot elapses.
    fn set(&mut self, id: LeaseId, expires: Instant64) {
        let location = match self.by_id.get(&id) {
            Some(Deadline { expires: before, location: location @ Location::Slot(_), .. })
                if *before <= expires =>
            {
                *location
            }
            _ => Location::Slot(self.wheel.insert(id, expires)),
        };
        self.by_id.insert(id, Deadline { expires, location, renewal: None });
    }

    /// Like [`Self::set`], but keeps the id of the newest renewal. An expired lease stays expired.
    fn move_to(&mut self, now: Instant64, id: LeaseId, expires: Instant64) {
        if self.is_expiring(id) {
            return;
        }
        let renewal = self.by_id.get(&id).and_then(|deadline| deadline.renewal);
        self.wheel.advance(now);
        self.set(id, expires);
        self.by_id.get_mut(&id).expect("was just set").renewal = renewal;
    }

    fn fill(&mut self, leases: &Leases) {
        let Fill::After(after) = self.fill else { return };
        let mut last = None;
        for (id, lease) in leases.iter_after(after).take(SLICE_LEASES) {
            if !self.by_id.contains_key(&id) {
                self.set(id, self.implied(lease));
            }
            last = Some(id);
        }
        self.fill = last.map_or(Fill::Done, |id| Fill::After(Some(id)));
    }

    fn is_filled(&self) -> bool {
        matches!(self.fill, Fill::Done)
    }
}

impl Deadlines {
    /// Creates an empty set of deadlines, as on a follower.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts the deadlines of a new term and discards all earlier ones. Called when this member leads and has
    /// applied the first entry of its term.
    pub fn promote(&mut self, now: Instant64, term: Term, election_timeout: Duration) {
        if mutant!("deadlines_outlive_the_leadership")
            && let Some(primary) = &mut self.primary
        {
            primary.term = term;
            return;
        }
        self.primary = Some(Primary {
            term,
            promoted: now,
            election_timeout,
            min_ttl: min_ttl(election_timeout),
            by_id: BTreeMap::new(),
            wheel: Wheel::new(now),
            fill: Fill::After(None),
            sweep: Sweep { after: None, not_before: now.after(CHECKPOINT_INTERVAL) },
        });
    }

    /// Discards all deadlines, because this member no longer leads.
    pub fn demote(&mut self) {
        if mutant!("deadlines_outlive_the_leadership") {
            return;
        }
        self.primary = None;
    }

    /// Returns the term of the deadlines, or `None` if this member does not lead.
    pub fn term(&self) -> Option<Term> {
        self.primary.as_ref().map(|primary| primary.term)
    }

    /// Sets the deadline of a newly granted lease with the effective time to live `ttl`. Has no effect if this member
    /// does not lead.
    pub fn granted(&mut self, now: Instant64, id: LeaseId, ttl: i64) {
        if let Some(primary) = &mut self.primary {
            primary.wheel.advance(now);
            primary.set(id, now.after(seconds(ttl.max(primary.min_ttl))));
        }
    }

    /// Removes the deadline of a revoked lease.
    pub fn revoked(&mut self, id: LeaseId) {
        if let Some(primary) = &mut self.primary {
            primary.by_id.remove(&id);
        }
    }

    /// Renews the lease: its time to live starts again at `now`.
    pub fn renew(&mut self, now: Instant64, leases: &Leases, id: LeaseId) -> RenewOutcome {
        let Some(primary) = &mut self.primary else { return RenewOutcome::NotLeader };
        let Some(lease) = leases.get(id) else { return RenewOutcome::NotFound };
        let late = primary.is_expiring(id) || primary.expires(id, lease) <= now;
        if late && !mutant!("an_expired_lease_is_renewed") {
            return RenewOutcome::Expiring;
        }
        let ttl = lease.granted_ttl.max(primary.min_ttl);
        primary.wheel.advance(now);
        primary.set(id, now.after(seconds(ttl)));
        RenewOutcome::Renewed { ttl, clear_checkpoint: lease.remaining_ttl > 0 }
    }

    /// Lets a lease expire in at most `ttl` seconds, unless it is renewed.
    pub fn shorten(&mut self, now: Instant64, id: LeaseId, lease: &Lease, ttl: i64) {
        let Some(primary) = &mut self.primary else { return };
        let latest = now.after(seconds(ttl.max(primary.min_ttl)));
        if primary.expires(id, lease) > latest {
            primary.move_to(now, id, latest);
        }
    }

    /// Gives a lease its full time to live again, if it has at most `ttl` seconds left.
    pub fn undo_shortening(&mut self, now: Instant64, id: LeaseId, lease: &Lease, ttl: i64) {
        let Some(primary) = &mut self.primary else { return };
        let expires = primary.expires(id, lease);
        if now < expires && expires <= now.after(seconds(ttl.max(primary.min_ttl))) {
            primary.move_to(now, id, now.after(seconds(lease.granted_ttl.max(primary.min_ttl))));
        }
    }

    /// Records the id of the renewal that [`Self::renew`] has just made.
    pub fn identify_renewal(&mut self, id: LeaseId, renewal: NonZeroU64) {
        if let Some(deadline) = self.primary.as_mut().and_then(|primary| primary.by_id.get_mut(&id)) {
            deadline.renewal = Some(renewal);
        }
    }

    /// Returns whether the newest renewal of the lease in this term is another one than `renewal`.
    pub fn is_renewed_after(&self, id: LeaseId, renewal: NonZeroU64) -> bool {
        let newest = self.primary.as_ref().and_then(|primary| primary.by_id.get(&id)?.renewal);
        newest.is_some_and(|newest| newest != renewal) && !mutant!("a_late_report_ends_a_renewed_lease")
    }

    /// Returns the seconds until the lease expires, rounded towards zero as in etcd; 0 or negative if it has expired
    /// and is not revoked yet. `None` if the lease does not exist or this member does not lead.
    pub fn remaining(&self, now: Instant64, leases: &Leases, id: LeaseId) -> Option<i64> {
        let primary = self.primary.as_ref()?;
        let expires = primary.expires(id, leases.get(id)?);
        let (left, sign) = if expires >= now { (expires.since(now), 1) } else { (now.since(expires), -1) };
        Some(i64::try_from(left.as_secs()).map_or(i64::MAX, |seconds| seconds * sign))
    }

    /// Returns up to `ids_max` expired leases. Each is returned once and can no longer be renewed. The work per call
    /// is bounded; call again at [`Deadlines::next_wakeup`].
    pub fn due(&mut self, now: Instant64, leases: &Leases, ids_max: usize) -> Vec<LeaseId> {
        let Some(primary) = &mut self.primary else { return Vec::new() };
        primary.fill(leases);
        primary.wheel.advance(now);
        let mut due = Vec::new();
        for _ in 0..MOVES_PER_CALL {
            if due.len() >= ids_max {
                break;
            }
            let Some((id, slot)) = primary.wheel.pop() else { break };
            // The lease was revoked, or has moved to another slot.
            let Some(deadline) = primary.by_id.get_mut(&id) else { continue };
            if deadline.location != Location::Slot(slot) {
                continue;
            }
            if deadline.expires <= now {
                deadline.location = Location::Expiring;
                due.push(id);
            } else {
                deadline.location = Location::Slot(primary.wheel.insert(id, deadline.expires));
            }
        }
        due
    }

    /// Lets [`Deadlines::due`] return these expired leases again, after their revocation failed to enter the log. They
    /// are delayed by one wheel slot, to avoid a busy loop while the member cannot propose.
    ///
    /// Call this only if it is certain that the revocation will never be applied.
    pub fn unmark(&mut self, now: Instant64, ids: &[LeaseId]) {
        let Some(primary) = &mut self.primary else { return };
        primary.wheel.advance(now);
        for id in ids {
            if let Some(deadline) = primary.by_id.get_mut(id)
                && deadline.location == Location::Expiring
            {
                deadline.location = Location::Slot(primary.wheel.insert(*id, now));
            }
        }
    }

    /// Returns when to call [`Deadlines::due`] next, which may be in the past; `None` if no lease can expire.
    pub fn next_wakeup(&self, now: Instant64) -> Option<Instant64> {
        let primary = self.primary.as_ref()?;
        if !primary.is_filled() {
            return Some(now);
        }
        primary.wheel.next_due()
    }

    /// Returns up to `ids_max` leases to checkpoint, each with its remaining seconds. A lease qualifies if it has more
    /// than [`CHECKPOINT_INTERVAL`] left and was not renewed or checkpointed within the last such interval.
    ///
    /// Each call examines a slice of the leases. Call it about once a second while checkpoints are enabled (off by
    /// default, as in etcd).
    pub fn checkpoints(&mut self, now: Instant64, leases: &Leases, ids_max: usize) -> Vec<(LeaseId, i64)> {
        let Some(primary) = &mut self.primary else { return Vec::new() };
        if !primary.is_filled() || now < primary.sweep.not_before {
            return Vec::new();
        }
        let interval_seconds = CHECKPOINT_INTERVAL.as_secs() as i64;
        let mut out = Vec::new();
        let mut last = None;
        for (id, lease) in leases.iter_after(primary.sweep.after).take(SLICE_LEASES) {
            if out.len() >= ids_max {
                break;
            }
            last = Some(id);
            let left = primary.expires(id, lease).since(now);
            let remaining = i64::try_from(left.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
            if left > CHECKPOINT_INTERVAL
                && lease.ttl_after_promotion() - remaining >= interval_seconds
                && !primary.is_expiring(id)
            {
                out.push((id, remaining));
            }
        }
        primary.sweep.after = last;
        if last.is_none() {
            primary.sweep.not_before = now.after(SWEEP_PAUSE);
        }
        out
    }

    /// Appends the next batch of leases after the id `after` to `list`, in id order. Each comes with its deadline, or
    /// with time 0 if this member is not the leader. Returns the `after` for the next call, or `None` at the end.
    pub fn list(
        &self,
        leases: &Leases,
        after: Option<LeaseId>,
        list: &mut Vec<(Instant64, LeaseId)>,
    ) -> Option<LeaseId> {
        let expires = |id, lease: &Lease| match &self.primary {
            Some(primary) => primary.expires(id, lease),
            None => Instant64(0),
        };
        let before = list.len();
        list.extend(leases.iter_after(after).take(SLICE_LEASES).map(|(id, lease)| (expires(id, lease), id)));
        list.last().filter(|_| list.len() - before == SLICE_LEASES).map(|(_, id)| *id)
    }
}
