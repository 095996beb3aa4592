//! Generates random scripts (sequences of requests). The same seed always gives the same script.
//!
//! Each script uses only a few keys, so that most requests affect existing keys. Revisions are chosen relative to the
//! current one, so that most of them exist. Invalid input (empty keys, unknown enum values, mismatched fields) is
//! rare in a single request, but present in almost every script.

mod kv;
mod lease;
mod universe;
pub mod users;
mod watch;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use rand::RngExt;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::request::{CURRENT, Caller, Request, StreamIndex};
use universe::Universe;

/// Generator of one script.
pub struct Generator {
    rng: ChaCha8Rng,
    universe: Universe,
    /// Whether watchers of this script may request history. etcd sends history only every 100 ms, which slows the test
    /// down, so only some scripts use it.
    history: bool,
    /// The lease to use for each lock or election. With only one contender each, no request blocks.
    holders: Vec<i64>,
    /// Sender of the next request.
    caller: Caller,
    /// Index of this caller's first watch stream.
    first_stream: StreamIndex,
    /// Permissions that the script has granted to roles, as `(role, key, range_end)`.
    granted: Vec<(String, Bytes, Bytes)>,
    script: Vec<Request>,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let universe = Universe::new(&mut rng);
        let history = rng.random_bool(0.3);
        Generator {
            rng,
            universe,
            history,
            holders: Vec::new(),
            caller: Caller::Anonymous,
            first_stream: 0,
            granted: Vec::new(),
            script: Vec::new(),
        }
    }
}

/// Generates a script of about `steps` requests from a seed.
pub fn script(seed: u64, steps: usize) -> Vec<Request> {
    let mut generator = Generator::new(seed);
    generator.prepare();
    while generator.script.len() < steps {
        generator.step();
    }
    generator.script
}

/// Generates a script that creates several users and then sends about `steps` requests on their behalf.
pub fn script_of_users(seed: u64, steps: usize) -> Vec<Request> {
    let mut generator = Generator::new(seed);
    // Whether etcd permits an inverted range (one that ends before it starts) depends on the internal order of the
    // user's permissions.
    generator.universe.inverts_ranges = false;
    generator.prepare();
    generator.prepare_users();
    let end = generator.script.len() + steps;
    while generator.script.len() < end {
        generator.step_as_user();
    }
    // Folkmoot ends a watch when its permission is revoked, and etcd does not. So these scripts contain no watches; the
    // server's own tests cover watch permissions.
    let is_about_watches = |request: &Request| {
        matches!(request, Request::Watch { .. } | Request::Cancel { .. } | Request::Progress { .. })
    };
    generator.script.retain(|request| !is_about_watches(request));
    generator.script
}

/// Returns requests that give a fresh store some history, most of it compacted.
pub fn past() -> Vec<Request> {
    let put = Request::Put(pb::PutRequest { key: "past".into(), ..Default::default() });
    let compact = Request::Compact(pb::CompactionRequest { revision: CURRENT - 2, physical: true });
    let delete = Request::DeleteRange(pb::DeleteRangeRequest { key: "past".into(), ..Default::default() });
    [vec![put; 20], vec![compact, delete]].concat()
}

impl Generator {
    /// Adds some leases and keys, and perhaps a compaction and a watcher.
    fn prepare(&mut self) {
        for _ in 0..universe::NAMES.len() {
            let lease = self.universe.lease(&mut self.rng);
            self.holders.push(lease);
        }
        if self.rng.random_bool(0.3) {
            self.compact();
        }
        for _ in 0..self.rng.random_range(1..6) {
            self.grant_long();
        }
        if self.rng.random_bool(0.7) {
            self.watch();
        }
        for _ in 0..self.rng.random_range(2..6) {
            self.put();
        }
    }

    fn step(&mut self) {
        // Weights in percent.
        match self.rng.random_range(0..100) {
            0..24 => self.put(),
            24..46 => self.range(),
            46..52 => self.delete_range(),
            52..69 => self.txn(),
            69..73 => self.compact(),
            73..76 => self.grant(),
            76..78 => self.revoke(),
            78..81 => self.time_to_live(),
            81..82 => self.script.push(Request::Leases),
            82..83 => self.keep_alive(),
            83..88 => self.watch(),
            88..90 => self.cancel(),
            90..91 => self.progress(),
            91..93 => self.hash(),
            93..96 => self.lock(),
            _ => self.election(),
        }
    }

    /// Returns `true` with probability 1/`n`.
    fn once_in(&mut self, n: u32) -> bool {
        self.rng.random_ratio(1, n)
    }

    /// Returns one of the choices at random.
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_seed_always_gives_the_same_script() {
        assert_eq!(script(7, 40), script(7, 40));
        assert_ne!(script(7, 40), script(8, 40));
    }

    #[test]
    fn generated_scripts_cover_every_request_kind() {
        let kinds: BTreeSet<&str> =
            (0..200).flat_map(|seed| script(seed, 40)).map(|request| request.kind()).collect();
        // Only the driver creates `Settle` requests.
        assert_eq!(kinds.len(), 21, "{kinds:?}");
        let kinds: BTreeSet<&str> =
            (0..200).flat_map(|seed| script_of_users(seed, 40)).map(|request| request.kind()).collect();
        // The kinds above, minus 3 watch requests, plus 28 auth, cluster and maintenance calls, `Snapshot` and
        // `CallAs`.
        assert_eq!(kinds.len(), 21 - 3 + 28 + 2, "{kinds:?}");
    }
}
