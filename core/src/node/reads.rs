//! Linearizable reads: requests that wait for a read-index round, and then for an applied index.
//!
//! All waiting requests share one round (Raft thesis §6.4). A round without a reply is repeated under a new number.
//! Replies to an old number are ignored, so that a late one cannot confirm newer requests.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease_requests::Requester;
use super::{Node, Reply, Slot};
use crate::mutant::mutant;
use crate::raft::ReadRound;
use crate::types::{Instant64, LeaseId, LogIndex};

/// Time after which a round without a reply is repeated; etcd's value.
pub const ROUND_RETRY: Duration = Duration::from_millis(500);

/// Request that needs confirmed leadership and an applied index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Waiter {
    /// Linearizable read.
    Read(Slot),
    /// Keepalive of a lease.
    Renew(Requester, LeaseId),
    /// Query for the remaining time of a lease.
    TimeToLive(Requester, LeaseId),
    /// Reply from the leader about a lease. It needs no read-index round, and only waits until this member reaches the
    /// leader's applied index.
    LeaseReply {
        /// Request number on this member.
        request: u64,
        /// Remaining seconds.
        ttl: i64,
        /// Granted seconds.
        granted_ttl: i64,
    },
}

struct Round {
    number: ReadRound,
    sent_at: Instant64,
    /// Requests in this round, each with its arrival time.
    waiters: Vec<(Instant64, Waiter)>,
}

/// Queue of requests that need a read-index round.
#[derive(Default)]
pub struct Reads {
    /// Requests for the next round, each with its arrival time.
    waiting: Vec<(Instant64, Waiter)>,
    round: Option<Round>,
    /// Confirmed requests, keyed by the log index they are waiting for, so that an unreachable index does not block the
    /// other requests.
    confirmed: BTreeMap<LogIndex, Vec<(Instant64, Waiter)>>,
    last_number: u64,
}

impl Reads {
    /// Adds a request to the next round.
    pub fn push(&mut self, now: Instant64, waiter: Waiter) {
        self.waiting.push((now, waiter));
    }

    /// Adds a request that waits only until `index` is applied.
    pub fn push_confirmed(&mut self, now: Instant64, index: LogIndex, waiter: Waiter) {
        self.confirmed.entry(index).or_default().push((now, waiter));
    }

    /// Starts a round for the waiting requests, unless one is already in flight and not yet overdue. `start` sends it
    /// and returns whether that succeeded.
    pub fn start(&mut self, now: Instant64, start: impl FnOnce(ReadRound) -> bool) {
        if let Some(round) = &mut self.round {
            if now.since(round.sent_at) < ROUND_RETRY {
                return;
            }
            self.waiting.append(&mut round.waiters);
            self.round = None;
        }
        if self.waiting.is_empty() {
            return;
        }
        self.last_number += 1;
        let number = ReadRound(self.last_number);
        if start(number) {
            self.round = Some(Round { number, sent_at: now, waiters: std::mem::take(&mut self.waiting) });
        }
    }

    /// Handles the reply to a round; ignored unless that round is the open one.
    pub fn confirm(&mut self, number: ReadRound, index: LogIndex) {
        let any = mutant!("late_responses_confirm_later_rounds");
        if let Some(round) = self.round.take_if(|round| round.number == number || any) {
            self.confirmed.entry(index).or_default().extend(round.waiters);
        }
    }

    /// Removes and returns the requests whose index is applied, in the order of their indexes.
    pub fn ready(&mut self, applied: LogIndex) -> Vec<Waiter> {
        let mut ready = Vec::new();
        while let Some(first) = self.confirmed.first_entry()
            && (*first.key() <= applied || mutant!("reads_do_not_wait_for_apply"))
        {
            ready.extend(first.remove().into_iter().map(|(_, waiter)| waiter));
        }
        ready
    }

    /// Ends the open round after a change of leader, because it may never get a reply. Its requests join the next
    /// round.
    pub fn abort_round(&mut self) {
        if let Some(round) = &mut self.round {
            self.waiting.append(&mut round.waiters);
            self.round = None;
        }
    }

    /// Drops reads that have waited for `longest` or more, and returns their slots. Also drops lease replies of that
    /// age, whose requests have timed out too.
    pub fn expire(&mut self, now: Instant64, longest: Duration) -> Vec<Slot> {
        let mut gone = Vec::new();
        let rounds = self.round.iter_mut().map(|round| &mut round.waiters);
        let confirmed = self.confirmed.values_mut();
        for waiters in rounds.chain(confirmed).chain([&mut self.waiting]) {
            waiters.retain(|(since, waiter)| match waiter {
                _ if now.since(*since) < longest => true,
                Waiter::Read(slot) => {
                    gone.push(*slot);
                    false
                }
                Waiter::LeaseReply { .. } => false,
                Waiter::Renew(..) | Waiter::TimeToLive(..) => true,
            });
        }
        self.confirmed.retain(|_, waiters| !waiters.is_empty());
        gone
    }

    /// Returns when the open round is due to be repeated.
    pub fn retry_at(&self) -> Option<Instant64> {
        self.round.as_ref().map(|round| round.sent_at.after(ROUND_RETRY))
    }
}

impl Node {
    /// Serves the requests whose index is applied.
    pub(super) fn serve_waiters(&mut self) {
        if self.raft.is_installing() {
            // The key store is closed until the snapshot is installed.
            return;
        }
        for waiter in self.reads.ready(self.machine.applied().index) {
            match waiter {
                Waiter::Read(slot) => {
                    let applied = self.machine.applied().index;
                    self.replies.push((slot, Ok(Reply::ReadIndex { applied })));
                }
                Waiter::Renew(requester, id) => self.renew(requester, id),
                Waiter::TimeToLive(requester, id) => self.time_to_live(requester, id),
                Waiter::LeaseReply { request, ttl, granted_ttl } => {
                    self.reply_to_lease_request(request, ttl, granted_ttl);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATER: Instant64 = Instant64(600_000_000);

    #[test]
    fn waiting_reads_share_a_round() {
        let mut reads = Reads::default();
        reads.push(Instant64(0), Waiter::Read(Slot(1)));
        reads.push(Instant64(0), Waiter::Read(Slot(2)));
        reads.start(Instant64(0), |_| true);
        reads.push(Instant64(0), Waiter::Read(Slot(3)));
        reads.start(Instant64(1), |_| panic!("one round at a time"));
        reads.confirm(ReadRound(1), LogIndex(5));
        assert_eq!(reads.ready(LogIndex(4)), vec![]);
        assert_eq!(reads.ready(LogIndex(5)), vec![Waiter::Read(Slot(1)), Waiter::Read(Slot(2))]);
    }

    #[test]
    fn a_late_confirmation_of_an_old_round_is_ignored() {
        let mut reads = Reads::default();
        reads.push(Instant64(0), Waiter::Read(Slot(1)));
        reads.start(Instant64(0), |_| true);
        reads.start(LATER, |number| {
            assert_eq!(number, ReadRound(2));
            true
        });
        reads.confirm(ReadRound(1), LogIndex(1));
        assert_eq!(reads.ready(LogIndex(9)), vec![]);
        reads.confirm(ReadRound(2), LogIndex(2));
        assert_eq!(reads.ready(LogIndex(9)), vec![Waiter::Read(Slot(1))]);
    }

    #[test]
    fn a_round_that_cannot_start_leaves_its_readers_waiting() {
        let mut reads = Reads::default();
        reads.push(Instant64(0), Waiter::Read(Slot(1)));
        reads.start(Instant64(0), |_| false);
        reads.start(Instant64(1), |_| true);
        reads.abort_round();
        reads.confirm(ReadRound(2), LogIndex(0));
        assert_eq!(reads.ready(LogIndex(9)), vec![]);
        reads.start(Instant64(2), |_| true);
        reads.confirm(ReadRound(3), LogIndex(0));
        assert_eq!(reads.ready(LogIndex(9)), vec![Waiter::Read(Slot(1))]);
    }

    #[test]
    fn an_index_that_is_never_reached_blocks_no_other_read_and_is_forgotten() {
        let longest = Duration::from_nanos(10);
        let mut reads = Reads::default();
        let waiter = Waiter::LeaseReply { request: 1, ttl: 1, granted_ttl: 1 };
        reads.push_confirmed(Instant64(0), LogIndex(u64::MAX), waiter);
        reads.push(Instant64(0), Waiter::Read(Slot(1)));
        reads.start(Instant64(0), |_| true);
        reads.confirm(ReadRound(1), LogIndex(5));
        assert_eq!(reads.ready(LogIndex(5)), vec![Waiter::Read(Slot(1))]);
        assert_eq!(reads.expire(Instant64(10), longest), vec![]);
        assert!(reads.confirmed.is_empty());
    }

    #[test]
    fn a_read_times_out_whether_queued_or_confirmed() {
        let longest = Duration::from_nanos(10);
        let mut reads = Reads::default();
        reads.push(Instant64(0), Waiter::Read(Slot(1)));
        reads.start(Instant64(0), |_| true);
        reads.confirm(ReadRound(1), LogIndex(9));
        reads.push(Instant64(5), Waiter::Read(Slot(2)));
        reads.push(Instant64(0), Waiter::Renew(Requester::Local(1), LeaseId::from_wire(1).unwrap()));
        assert_eq!(reads.expire(Instant64(9), longest), vec![]);
        assert_eq!(reads.expire(Instant64(10), longest), vec![Slot(1)]);
        assert_eq!(reads.expire(Instant64(15), longest), vec![Slot(2)]);
    }
}
