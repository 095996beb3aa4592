//! Tracks the cluster id and highest revision that this client has seen, to detect stale reads and resets. A reset
//! means that the store was replaced, restored from a backup or rolled back.

use parking_lot::Mutex;
use tokio::sync::watch;

use folkmoot_proto::etcdserverpb::ResponseHeader;

/// Consistency level of a response, which determines how its revision is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// The response reflects every previously acknowledged write.
    Linearizable,
    /// From the state of one member, which may be outdated.
    Serializable,
    /// The revision carries no ordering guarantee. Only the cluster id is checked.
    Unordered,
}

/// A snapshot of what the client had seen when it sent a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    epoch: u64,
    revision: i64,
}

impl Mark {
    /// Returns whether the store was known to be past this revision.
    pub fn is_after(&self, revision: i64) -> bool {
        self.revision > revision
    }
}

/// Result of checking a response against earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Fresh,
    /// The response is from a member that lags behind.
    Stale,
    /// The response is from another cluster, or the store has gone back in time.
    Reset,
}

#[derive(Clone, Copy, Debug, Default)]
struct State {
    /// 0 before the first response.
    cluster_id: u64,
    revision: i64,
}

/// Describes a reset by the state of the store before and after it.
fn describe_reset(before: State, after: State) -> String {
    if before.cluster_id != after.cluster_id {
        format!(
            "cluster id changed: the store was replaced, or the endpoints belong to two clusters \
             cluster_id={:x} before={:x}",
            after.cluster_id, before.cluster_id
        )
    } else {
        format!(
            "revision went backwards: the store was restored from a backup revision={} before={}",
            after.revision, before.revision
        )
    }
}

/// The highest revision seen from the current cluster.
#[derive(Debug)]
pub(crate) struct RevisionTracker {
    state: Mutex<State>,
    last_reset: Mutex<Option<String>>,
    /// Number of resets.
    epoch: watch::Sender<u64>,
}

impl Default for RevisionTracker {
    fn default() -> Self {
        Self { state: Mutex::default(), last_reset: Mutex::default(), epoch: watch::Sender::new(0) }
    }
}

impl RevisionTracker {
    /// Captures what the client has seen so far. Call this before sending a request.
    pub fn mark(&self) -> Mark {
        let state = self.state.lock();
        Mark { epoch: *self.epoch.borrow(), revision: state.revision }
    }

    /// Like [`Self::mark`], but raises the revision to at least `reached`.
    pub fn mark_at(&self, reached: i64) -> Mark {
        let mark = self.mark();
        Mark { revision: mark.revision.max(reached), ..mark }
    }

    /// Compares a response with `mark`, the state that the client had seen when it sent the request, and records it.
    /// Each reset starts a new epoch.
    ///
    /// Returns `Reset` for another cluster id, or for a linearizable response behind `mark`. Returns `Stale` for a
    /// serializable response behind it.
    pub fn check_header(&self, header: &ResponseHeader, mark: Mark, consistency: Consistency) -> Freshness {
        // Without a cluster id, there is nothing to compare.
        if header.cluster_id == 0 {
            return Freshness::Fresh;
        }

        let mut state = self.state.lock();
        let epoch = *self.epoch.borrow();
        let is_same_epoch = mark.epoch == epoch;
        let is_behind = header.revision < mark.revision;

        let is_other_cluster = state.cluster_id != 0 && state.cluster_id != header.cluster_id;
        let has_gone_back = consistency == Consistency::Linearizable && is_behind;
        if is_other_cluster || has_gone_back {
            // A call sent before the last reset may have reached the old store, so it must not trigger another reset.
            if is_same_epoch {
                let after = State { cluster_id: header.cluster_id, revision: header.revision };
                let before = State { revision: state.revision.max(mark.revision), ..*state };
                *state = after;
                self.start_epoch(describe_reset(before, after));
            }
            return Freshness::Reset;
        }

        state.cluster_id = header.cluster_id;
        if consistency == Consistency::Serializable && is_same_epoch && is_behind {
            return Freshness::Stale;
        }
        if consistency != Consistency::Unordered {
            state.revision = state.revision.max(header.revision);
        }
        Freshness::Fresh
    }

    /// Records a member's report that the store has lost a write from the epoch of `mark`. Further reports about that
    /// epoch describe the same reset.
    pub fn rolled_back(&self, mark: Mark, reason: &str) {
        let mut state = self.state.lock();
        let epoch = *self.epoch.borrow();
        if mark.epoch == epoch {
            state.revision = 0;
            self.start_epoch(reason.to_owned());
        }
    }

    /// Announces a reset. The caller holds the lock of the state.
    fn start_epoch(&self, reason: String) {
        tracing::warn!("all sessions and watches are lost: {reason}");
        *self.last_reset.lock() = Some(reason);
        self.epoch.send_modify(|epoch| *epoch += 1);
    }

    /// Returns the highest revision that the store is known to have reached.
    pub fn revision(&self) -> i64 {
        self.state.lock().revision
    }

    /// Returns the cluster id, or 0 before the first response.
    pub fn cluster_id(&self) -> u64 {
        self.state.lock().cluster_id
    }

    /// Returns the description of the last reset, for errors.
    pub fn last_reset(&self) -> String {
        match &*self.last_reset.lock() {
            Some(reset) => reset.clone(),
            None => "the store was replaced or restored".into(),
        }
    }

    /// Returns the number of resets so far.
    pub fn epoch(&self) -> u64 {
        *self.epoch.borrow()
    }

    /// Returns a receiver that is notified of resets.
    pub fn epochs(&self) -> watch::Receiver<u64> {
        self.epoch.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(cluster_id: u64, revision: i64) -> ResponseHeader {
        ResponseHeader { cluster_id, member_id: 1, revision, raft_term: 1 }
    }

    #[test]
    fn c_5_a_serializable_read_that_is_behind_is_stale() {
        let seen = RevisionTracker::default();
        let verdict = seen.check_header(&header(1, 10), seen.mark(), Consistency::Linearizable);
        assert_eq!(verdict, Freshness::Fresh);
        assert_eq!(
            seen.check_header(&header(1, 9), seen.mark(), Consistency::Serializable),
            Freshness::Stale
        );
        assert_eq!(
            seen.check_header(&header(1, 10), seen.mark(), Consistency::Serializable),
            Freshness::Fresh
        );
        assert_eq!(seen.check_header(&header(1, 2), seen.mark(), Consistency::Unordered), Freshness::Fresh);
    }

    #[test]
    fn c_5_a_linearizable_read_of_an_older_revision_counts_as_one_reset() {
        let seen = RevisionTracker::default();
        let epochs = seen.epochs();
        seen.check_header(&header(1, 10), seen.mark(), Consistency::Linearizable);
        let early = seen.mark();
        assert_eq!(
            seen.check_header(&header(1, 3), seen.mark(), Consistency::Linearizable),
            Freshness::Reset
        );
        assert!(seen.last_reset().ends_with("revision=3 before=10"), "{}", seen.last_reset());
        assert_eq!(seen.check_header(&header(1, 4), early, Consistency::Linearizable), Freshness::Reset);
        assert_eq!(*epochs.borrow(), 1);
        assert_eq!(
            seen.check_header(&header(1, 4), seen.mark(), Consistency::Linearizable),
            Freshness::Fresh
        );
    }

    #[test]
    fn c_5_a_rollback_that_several_streams_report_counts_as_one_reset() {
        let seen = RevisionTracker::default();
        seen.check_header(&header(1, 10), seen.mark(), Consistency::Linearizable);
        let before = seen.mark();

        seen.rolled_back(before, "first stream");
        seen.rolled_back(before, "second stream");
        seen.check_header(&header(1, 3), seen.mark(), Consistency::Linearizable);

        assert_eq!(*seen.epochs().borrow(), 1);
        assert_eq!(seen.last_reset(), "first stream");
    }

    #[test]
    fn c_5_reordered_responses_are_not_a_reset() {
        let seen = RevisionTracker::default();
        let before = seen.mark();
        seen.check_header(&header(1, 10), before, Consistency::Linearizable);
        assert_eq!(seen.check_header(&header(1, 9), before, Consistency::Linearizable), Freshness::Fresh);
    }

    #[test]
    fn c_5_a_different_cluster_id_is_a_reset() {
        let seen = RevisionTracker::default();
        seen.check_header(&header(1, 10), seen.mark(), Consistency::Unordered);
        assert_eq!(seen.check_header(&header(2, 99), seen.mark(), Consistency::Unordered), Freshness::Reset);
        assert!(seen.last_reset().ends_with("cluster_id=2 before=1"), "{}", seen.last_reset());
        assert_eq!(seen.cluster_id(), 2);
    }
}
