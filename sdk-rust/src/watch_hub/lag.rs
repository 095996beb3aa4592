//! Notices that the member of a watch stream is behind a revision that the client has seen elsewhere (W-7). Performs no
//! I/O.

use std::time::Duration;

/// Interval of [`Lag::tick`], and so the least time that a member gets to reach a revision.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);

/// The revisions of one connection of a stream.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The newest revision in a response.
    reached: i64,
    /// The newest revision that the client had seen at the last tick.
    seen: i64,
    /// The same for the tick before it. The member should have this one by now.
    due: i64,
    is_behind: bool,
}

impl Lag {
    /// Takes the newest revision that the client has seen. Returns whether to ask the member for its progress.
    pub fn tick(&mut self, seen: i64) -> bool {
        self.due = std::mem::replace(&mut self.seen, seen);
        self.is_open()
    }

    /// Returns whether the member has yet to show that it has the due revision.
    pub fn is_open(&self) -> bool {
        self.reached < self.due
    }

    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Takes the revision of a response. Only the response to a progress request is sure to have the member's newest.
    /// Returns whether [`Self::is_behind`] has changed.
    pub fn responded(&mut self, revision: i64, is_progress: bool) -> bool {
        self.reached = self.reached.max(revision);
        let is_behind = self.is_open() && (self.is_behind || is_progress);
        std::mem::replace(&mut self.is_behind, is_behind) != is_behind
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn w_7_a_member_is_behind_if_it_lacks_a_revision_for_a_whole_interval(
            steps in prop::collection::vec((0_i64..3, 0_usize..4), 1..50),
        ) {
            let mut lag = Lag::default();
            let mut revisions = vec![0];
            let mut member = 0;
            for (writes, delay) in steps {
                let previous = revisions[revisions.len() - 1];
                revisions.push(previous + writes);
                member = member.max(revisions[(revisions.len() - 1).saturating_sub(delay)]);

                if lag.tick(previous + writes) {
                    lag.responded(member, true);
                }

                prop_assert_eq!(lag.is_behind(), member < previous);
            }
        }
    }

    #[test]
    fn w_7_an_idle_client_requests_no_progress() {
        let mut lag = Lag::default();
        lag.responded(7, false);
        assert!((0..10).all(|_| !lag.tick(7)));
    }
}
