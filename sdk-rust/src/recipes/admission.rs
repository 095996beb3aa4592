//! The rule that admits waiters to mutexes, semaphores and read-write locks.
//!
//! Each key in a wait queue states a limit: the number of holders that it tolerates, itself included. The simulator
//! compiles this file too, so it imports nothing.

/// Returns the limit that a queue key states. `key` is the part after `<name>/`. Unknown keys are exclusive.
pub(crate) fn limit_of(key: &[u8]) -> u32 {
    let limit = match std::str::from_utf8(key).ok().and_then(|key| key.split_once('/')) {
        Some(("read", _)) => Some(u32::MAX),
        Some((folder, _)) => folder.strip_prefix("limit-").and_then(|limit| limit.parse().ok()),
        None => None,
    };
    limit.unwrap_or(1)
}

/// Returns whether a waiter may enter: fewer keys are ahead of it than its own limit, and than each of theirs.
pub(crate) fn admits(own_limit: u32, limits_ahead: impl IntoIterator<Item = u32>) -> bool {
    let mut count_ahead = 0;
    let mut least_limit = own_limit;
    for limit in limits_ahead {
        count_ahead += 1;
        least_limit = least_limit.min(limit);
    }
    count_ahead < least_limit
}
