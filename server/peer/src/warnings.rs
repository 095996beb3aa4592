//! Rate limit for warnings that recur on every connection attempt. One warning per interval is logged, along with a
//! count of those suppressed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use folkmoot_core::types::MemberId;
use parking_lot::Mutex;

/// Maximum number of tracked warnings. Without a limit, the table would grow with every address that connects.
const ENTRIES_MAX: usize = 256;

/// Subject of a warning.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Subject {
    Peer(MemberId),
    Address(IpAddr),
    /// Used for all subjects when the table is full, and for warnings without a subject.
    Other,
}

struct Entry {
    logged: Instant,
    suppressed: u64,
}

/// Decides which warnings are logged.
pub(crate) struct Warnings {
    interval: Duration,
    entries: Mutex<HashMap<(Subject, &'static str), Entry>>,
}

impl Warnings {
    pub fn new(interval: Duration) -> Self {
        Self { interval, entries: Mutex::new(HashMap::new()) }
    }

    /// Returns how many warnings were suppressed since the last logged one, or `None` if this one must not be logged.
    pub fn admit(&self, about: Subject, kind: &'static str) -> Option<u64> {
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let fresh = |entry: &Entry| now.saturating_duration_since(entry.logged) < self.interval;
        let mut key = (about, kind);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&key) {
            entries.retain(|_, entry| fresh(entry));
            if entries.len() >= ENTRIES_MAX {
                key = (Subject::Other, kind);
            }
        }
        match entries.get_mut(&key) {
            Some(entry) if fresh(entry) => {
                entry.suppressed += 1;
                None
            }
            Some(entry) => {
                entry.logged = now;
                Some(std::mem::take(&mut entry.suppressed))
            }
            None => {
                entries.insert(key, Entry { logged: now, suppressed: 0 });
                Some(0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_warning_is_suppressed_and_counted() {
        let warnings = Warnings::new(Duration::from_secs(3600));
        let about = Subject::Peer(MemberId(1));
        assert_eq!(warnings.admit(about, "busy"), Some(0));
        assert_eq!(warnings.admit(about, "busy"), None);
        assert_eq!(warnings.admit(about, "removed"), Some(0));
        let warnings = Warnings::new(Duration::ZERO);
        assert_eq!(warnings.admit(about, "busy"), Some(0));
        assert_eq!(warnings.admit(about, "busy"), Some(0));
    }

    #[test]
    fn warnings_about_many_addresses_use_bounded_memory() {
        let warnings = Warnings::new(Duration::from_secs(3600));
        let logged = (0..10_000_u32)
            .filter(|n| warnings.admit(Subject::Address(IpAddr::from(n.to_be_bytes())), "magic").is_some())
            .count();
        assert_eq!(logged, ENTRIES_MAX + 1);
        assert!(warnings.entries.lock().len() <= ENTRIES_MAX + 1);
    }
}
