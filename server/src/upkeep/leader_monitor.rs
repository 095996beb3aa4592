//! Detects that the cluster has been without a leader for a while.
//!
//! While there is no leader, new calls that require one fail immediately. Open streams that require one are closed only
//! after three consecutive checks, one election timeout apart, find no leader. As in etcd, this lets streams survive an
//! ordinary election.

use std::time::Duration;

use tokio::sync::watch;

use crate::member::NodeHandle;

/// Consecutive checks without a leader, after which streams that require one are closed.
const CHECKS: u32 = 3;

/// Checks for a leader and sets `leaderless`; never returns.
pub async fn watch_for_a_leader(node: NodeHandle, leaderless: watch::Sender<bool>) {
    let mut ticker = tokio::time::interval(Duration::from_millis(node.settings().config.election_ms));
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut missed = 0;
    loop {
        ticker.tick().await;
        missed = missed_after(missed, node.status().leader().is_some());

        let is_leaderless = missed >= CHECKS;
        leaderless.send_if_modified(|published| {
            let has_changed = *published != is_leaderless;
            *published = is_leaderless;
            has_changed
        });
    }
}

/// Returns the number of consecutive checks without a leader after one more check, up to [`CHECKS`].
fn missed_after(missed: u32, has_leader: bool) -> u32 {
    if has_leader { 0 } else { (missed + 1).min(CHECKS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_loss_is_reported_after_three_consecutive_failed_checks() {
        let after =
            |checks: &[bool]| checks.iter().fold(0, |missed, has_leader| missed_after(missed, *has_leader));
        assert!(after(&[false, false, true, false, false]) < CHECKS);
        assert!(after(&[true, false, false, false]) >= CHECKS);
        assert!(after(&[false, false, false, false, true]) < CHECKS);
    }
}
