//! Simple tokens: random strings, whose hashes each member keeps in memory.
//!
//! Logins go through the Raft log, so every member accepts the token. As in etcd, a member drops a token that goes
//! unused on that member for a full TTL. The client then logs in again.
//!
//! A member can apply a login at any later time: when it replays its log, catches up, or joins. Each token therefore
//! ends with the wall-clock deadline for its first use on a member. The hash in the log covers this deadline.
//!
//! The token of a managed user also states a fixed end, which no use extends.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use folkmoot_core::auth::Identity;
use parking_lot::Mutex;
use rand::distr::{Alphanumeric, SampleString as _};
use sha2::{Digest as _, Sha256};

use super::TokenHash;

/// Capacity of each of the two token tables. With more logins than this within one TTL, the unused tokens of the tenants
/// with the most logins expire early.
const TOKENS_MAX: usize = 500_000;
/// Length of the random part of a token in characters, which gives 190 bits of randomness.
const RANDOM_CHARS: usize = 32;

/// Precedes the fixed end of a token.
const END_MARK: &str = ".ends.";

/// The valid tokens of this member.
pub struct Tokens {
    ttl: Duration,
    tables: Mutex<Tables>,
}

/// Two generations of tokens, so that expired ones can be dropped without a scan. When `recent` fills up or ages out,
/// it replaces `older`.
struct Tables {
    recent: HashMap<TokenHash, Entry>,
    older: HashMap<TokenHash, Entry>,
    started: Instant,
    capacity: usize,
}

struct Entry {
    identity: Identity,
    tenant: Arc<str>,
    used: Instant,
    /// Whether `used` is the time of a request. If not, it is the time at which the login was applied.
    was_presented: bool,
}

impl Tokens {
    /// Creates an empty table whose tokens expire after `ttl` without a request.
    pub fn new(ttl: Duration) -> Self {
        let tables = Tables {
            recent: HashMap::new(),
            older: HashMap::new(),
            started: Instant::now(),
            capacity: TOKENS_MAX,
        };
        Self { ttl, tables: Mutex::new(tables) }
    }

    /// Returns a new token and its hash. The token is valid once the hash is inserted. `ends_at` is in seconds since
    /// 1970.
    pub fn issue(&self, ends_at: Option<i64>) -> (String, TokenHash) {
        let random = Alphanumeric.sample_string(&mut rand::rng(), RANDOM_CHARS);
        let end = ends_at.map(|seconds| format!("{END_MARK}{seconds}")).unwrap_or_default();
        // A client still sends this token after a move to etcd. etcd reads a token of two parts as `RANDOM.INDEX`, and
        // blocks the request until its log has that index. It rejects one of three parts, so the client logs in again.
        let token = format!("{random}{end}.until.{}", now_millis() + self.ttl.as_millis());
        let hash = hash_of(&token);
        (token, hash)
    }

    /// Adds the token of a login.
    pub fn insert(&self, hash: TokenHash, identity: Identity, tenant: Arc<str>) {
        let now = Instant::now();
        self.tables.lock().insert(
            hash,
            Entry { identity, tenant, used: now, was_presented: false },
            self.ttl,
        );
    }

    /// Returns the user of a token and extends its life; `None` if the token is unknown or expired.
    pub fn find(&self, token: &str) -> Option<Identity> {
        let is_fresh = || deadline_millis(token).is_some_and(|deadline| now_millis() < deadline);
        self.find_at(&hash_of(token), Instant::now(), is_fresh)
    }

    /// Returns the user of a token that is live at `now`, and extends its life.
    /// `is_fresh` returns whether the deadline for the token's first use is still ahead.
    fn find_at(&self, hash: &TokenHash, now: Instant, is_fresh: impl Fn() -> bool) -> Option<Identity> {
        // Until a request has presented the token, `used` is only the time at which this member applied the login. So
        // the deadline for the first use must hold as well.
        let is_live =
            |entry: &Entry| now.duration_since(entry.used) < self.ttl && (entry.was_presented || is_fresh());

        let mut tables = self.tables.lock();
        if let Some(entry) = tables.recent.get_mut(hash) {
            if !is_live(entry) {
                tables.recent.remove(hash);
                return None;
            }
            entry.used = now;
            entry.was_presented = true;
            return Some(entry.identity.clone());
        }

        // A token in use moves to `recent`, so that it survives the next change of generations.
        let entry = tables.older.remove(hash).filter(is_live)?;
        let identity = entry.identity.clone();
        tables.insert(*hash, Entry { used: now, was_presented: true, ..entry }, self.ttl);
        Some(identity)
    }
}

/// Returns the fixed end that a token states, in seconds since 1970. The hash in the log covers it.
pub fn stated_end(token: &str) -> Option<i64> {
    let (seconds, _) = token.get(RANDOM_CHARS..)?.strip_prefix(END_MARK)?.split_once('.')?;
    seconds.parse().ok()
}

fn hash_of(token: &str) -> TokenHash {
    // An older release would ignore a fixed end. No header has a line feed, so that release never finds such a token.
    let domain = if stated_end(token).is_some() { "\n" } else { "" };
    Sha256::new().chain_update(domain).chain_update(token).finalize().into()
}

/// Returns the deadline for the first use of a token.
fn deadline_millis(token: &str) -> Option<u128> {
    let (_, deadline) = token.rsplit_once('.')?;
    deadline.parse().ok()
}

fn now_millis() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
}

impl Tables {
    /// Adds a token to `recent`. If that table is full or a TTL old, it first replaces `older`.
    fn insert(&mut self, hash: TokenHash, entry: Entry, ttl: Duration) {
        let now = entry.used;
        if now.duration_since(self.started) >= ttl || self.recent.len() >= self.capacity {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.started = now;
            self.recent.retain(|_, entry| now.duration_since(entry.used) < ttl);
            self.evict_heavy_tenants();
            self.recent.shrink_to_fit();
        }
        self.recent.insert(hash, entry);
    }

    /// Leaves `recent` at most half full, by dropping the tokens of each tenant with more than an equal share of that.
    fn evict_heavy_tenants(&mut self) {
        let mut counts = HashMap::<Arc<str>, usize>::new();
        for entry in self.recent.values() {
            *counts.entry(Arc::clone(&entry.tenant)).or_default() += 1;
        }
        let share = self.capacity / 2 / counts.len().max(1);
        self.recent.retain(|_, entry| counts[&entry.tenant] <= share);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn identity(name: &str) -> Identity {
        Identity::new(name, 3)
    }

    #[test]
    fn using_a_token_extends_its_lifetime() {
        let tokens = Tokens::new(TTL);
        tokens.insert([1; 32], identity("ann"), "ann".into());
        let start = Instant::now();
        for round in 1..10 {
            let now = start + TTL * round - Duration::from_secs(u64::from(round));
            assert_eq!(tokens.find_at(&[1; 32], now, || round == 1), Some(identity("ann")), "{round}");
        }
        assert_eq!(tokens.find_at(&[1; 32], start + TTL * 11, || true), None);
        assert_eq!(tokens.find_at(&[2; 32], start, || true), None);
    }

    #[test]
    fn an_issued_token_is_valid_and_names_no_log_index_to_etcd() {
        let tokens = Tokens::new(TTL);
        let (token, hash) = tokens.issue(None);
        tokens.insert(hash, identity("ann"), "ann".into());
        assert_eq!(tokens.find(&token), Some(identity("ann")));
        assert_ne!(token.split('.').count(), 2);
    }

    #[test]
    fn a_flood_of_logins_evicts_only_the_tokens_of_its_tenant() {
        const CAPACITY: usize = 16;
        let tokens = Tokens::new(TTL);
        tokens.tables.lock().capacity = CAPACITY;
        tokens.insert([0; 32], identity("ann"), "pay".into());

        for number in 1..=u8::MAX {
            tokens.insert([number; 32], identity(&number.to_string()), "shop".into());
        }

        assert_eq!(tokens.find_at(&[0; 32], Instant::now(), || true), Some(identity("ann")));
        let tables = tokens.tables.lock();
        assert!(tables.recent.len() + tables.older.len() <= 2 * CAPACITY);
    }

    #[test]
    fn expired_tokens_are_evicted() {
        let tokens = Tokens::new(Duration::ZERO);
        for number in 0..100 {
            tokens.insert([number; 32], identity("ann"), "ann".into());
        }
        let tables = tokens.tables.lock();
        assert!(tables.recent.len() + tables.older.len() <= 2);
    }
}
