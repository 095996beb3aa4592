//! Hashes and verifies passwords with bcrypt, using a few threads and a bounded queue.
//!
//! Verified passwords are cached in memory as keyed hashes, because a whole fleet of clients logs in again when a
//! member restarts. Each new wrong password costs a full bcrypt hash. After a few of them, logins for that user from
//! that address are temporarily blocked. A repeated one is not a guess, but a client whose password file is late.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::auth::PasswordHash;
use folkmoot_core::error::Error;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use super::idle::preferably_when_idle;
use super::login_queue::{LoginQueue, too_many};
use crate::config::{ClientLimits, Secret};
use crate::limits::{Limit, network_of};

/// Capacity of the caches of right and of wrong passwords.
const KNOWN_MAX: usize = 50_000;
/// Failed logins from one address, across all user names, are limited to `--max-login-failures` times this factor.
const ADDRESS_FACTOR: usize = 10;
/// A client can no longer use the password cache once its cache misses reach `--max-login-failures` times this factor.
/// Otherwise an attacker who shares the real user's address could guess at the speed of SHA-256 rather than bcrypt.
const KNOWN_FACTOR: usize = 100;
const FAILURES_WITHIN: Duration = Duration::from_secs(60);
/// Maximum number of sources (pairs of address and user) for which failed logins are tracked.
const SOURCES_MAX: usize = 10_000;
/// Maximum number of hashing threads unless `--password-hash-threads` is set.
const DEFAULT_THREADS_MAX: usize = 4;
/// Time for each round of bcrypt at idle priority, in microseconds: about three times its usual duration.
const IDLE_ROUND_MICROS: u64 = 200;

/// Longest password that bcrypt hashes completely.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// Hashes and checks passwords.
pub struct Passwords {
    cost: u32,
    queue: LoginQueue,
    /// Random key for the password fingerprints in [`Self::known`] and [`Self::refused`].
    key: [u8; 32],
    known: Arc<Mutex<HashSet<CheckedPassword>>>,
    refused: Arc<Mutex<HashSet<CheckedPassword>>>,
    failures: Arc<Failures>,
    failures_max: usize,
}

impl Passwords {
    /// Creates a hasher with this bcrypt cost.
    pub fn new(cost: u32, limits: &ClientLimits) -> Self {
        let threads = match limits.password_threads {
            0 => {
                let processors = std::thread::available_parallelism().map_or(1, usize::from);
                (processors / 2).clamp(1, DEFAULT_THREADS_MAX)
            }
            count => count,
        };
        Self {
            cost,
            queue: LoginQueue::new(threads),
            key: rand::random(),
            known: Arc::default(),
            refused: Arc::default(),
            failures: Arc::default(),
            failures_max: limits.login_failures,
        }
    }

    /// Returns the bcrypt hash of a new password.
    ///
    /// # Errors
    /// `PasswordTooLong` if the password exceeds 72 bytes, or `TooManyRequests` if the hashing queue is full.
    pub async fn hash(&self, password: Secret) -> Result<String, Error> {
        if password.expose().len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }

        let cost = self.cost;
        let hashed = self.queue.run(move || bcrypt::hash(password.expose().as_bytes(), cost)).await?;
        hashed.map_err(|_| Error::PasswordTooLong)
    }

    /// Returns whether a password from the member's own settings has this hash. It doesn't count as a login.
    ///
    /// # Errors
    /// `TooManyRequests` if the hashing queue is full.
    pub async fn matches(&self, password: Secret, hash: String) -> Result<bool, Error> {
        let cost = self.cost;
        self.queue.run(move || matches_hash(&password, Some(&hash), cost)).await
    }

    /// Checks the password of a login from `address`. `hash` is `None` for a user that does not exist; the check then
    /// takes as long as for a real user.
    ///
    /// # Errors
    /// `AuthFailed` if the password is wrong. `TooManyRequests` after too many failures, or if the hashing queue is
    /// full.
    pub async fn check(
        &self,
        user: &str,
        password: &Secret,
        hash: Option<&PasswordHash>,
        address: Option<IpAddr>,
    ) -> Result<(), Error> {
        let source = Source { address, user: Some(user.to_owned()) };
        let fingerprint = self.fingerprint(user, password, hash.unwrap_or(&PasswordHash::default()));
        let attempt = (fingerprint, SentFrom::Address(address));
        let of_user = self.failures.of(&source);
        let of_address = self.failures.of(&all_users_of(address));

        // A password that was verified from this address passes without a hash, even while logins are blocked. Cache
        // misses are limited too, or an attacker could guess at the speed of the cache.
        if hash.is_some() {
            let may_look_up = of_user.lookups < self.failures_max * KNOWN_FACTOR;
            if may_look_up && self.known.lock().contains(&attempt) {
                return Ok(());
            }
            self.failures.update(source.clone(), |counts| counts.lookups += 1);
        }

        if of_user.wrong >= self.failures_max || of_address.wrong >= self.failures_max * ADDRESS_FACTOR {
            return Err(too_many(Limit::LoginFailures));
        }
        if self.refused.lock().contains(&attempt) {
            return Err(Error::AuthFailed);
        }

        // As in etcd, a hash that cannot be read matches no password.
        let hash = hash.map(|hash| String::from_utf8_lossy(&hash.0).into_owned());
        let hash = hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
        let password = password.clone();
        let cost = self.cost;
        let failures = Arc::clone(&self.failures);
        let known = Arc::clone(&self.known);
        let refused = Arc::clone(&self.refused);
        let check = move || {
            // A password that was verified from another address needs no hash either.
            let is_known = known.lock().contains(&(fingerprint, SentFrom::Anywhere));
            let verify = move || matches_hash(&password, hash.as_deref(), cost);
            // Each increment of `cost` doubles the number of rounds.
            let idle_timeout = Duration::from_micros(IDLE_ROUND_MICROS << cost);
            let is_right = is_known || preferably_when_idle(idle_timeout, verify);

            // Record the result on this thread, so that the attempt counts even if the client cancels its call.
            if !is_right {
                if remember(&refused, attempt) {
                    failures.add(source);
                }
                return Err(Error::AuthFailed);
            }

            failures.clear(&source);
            remember(&known, (fingerprint, SentFrom::Anywhere));
            remember(&known, attempt);
            Ok(())
        };
        self.queue.run(check).await?
    }

    /// Returns a hash of the password that only this process can compute. It also covers the stored bcrypt hash, so a
    /// password change invalidates it.
    fn fingerprint(&self, user: &str, password: &Secret, hash: &PasswordHash) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(self.key);
        for part in [user.as_bytes(), &hash.0, password.expose().as_bytes()] {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

/// Adds a password to a cache, and returns whether it is new.
fn remember(cache: &Mutex<HashSet<CheckedPassword>>, password: CheckedPassword) -> bool {
    let mut cache = cache.lock();
    if cache.len() >= KNOWN_MAX {
        cache.clear();
    }
    cache.insert(password)
}

/// Verifies a password with bcrypt. Without a hash, it fails in the same time as the check for a user that exists.
fn matches_hash(password: &Secret, hash: Option<&str>, cost: u32) -> bool {
    let Some(hash) = hash else {
        let _ = std::hint::black_box(bcrypt::hash(password.expose().as_bytes(), cost));
        return false;
    };
    bcrypt::verify(password.expose().as_bytes(), hash).unwrap_or(false)
}

/// The address and user that failed logins are counted under.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Source {
    address: Option<IpAddr>,
    /// `None` for the total of the address.
    user: Option<String>,
}

/// Fingerprint of a checked password, and the origin of the login that has sent it.
type CheckedPassword = ([u8; 32], SentFrom);

#[derive(PartialEq, Eq, Hash)]
enum SentFrom {
    Anywhere,
    Address(Option<IpAddr>),
}

/// Failed attempts of one source within [`FAILURES_WITHIN`].
#[derive(Clone, Copy, Default)]
struct Counts {
    /// Passwords that were hashed and found wrong.
    wrong: usize,
    /// Attempts that missed the password cache.
    lookups: usize,
}

/// Recent failed attempts by source, with the time of the first one.
#[derive(Default)]
struct Failures(Mutex<HashMap<Source, (Counts, Instant)>>);

/// Returns the key under which an address's failures are summed across all user names.
fn all_users_of(address: Option<IpAddr>) -> Source {
    Source { address: address.map(network_of), user: None }
}

impl Failures {
    /// Returns the counts of a source, which are zero once they are older than [`FAILURES_WITHIN`].
    fn of(&self, source: &Source) -> Counts {
        match self.0.lock().get(source) {
            Some((counts, since)) if since.elapsed() < FAILURES_WITHIN => *counts,
            _ => Counts::default(),
        }
    }

    /// Forgets the failures of a source that has logged in.
    fn clear(&self, source: &Source) {
        self.0.lock().remove(source);
    }

    /// Counts a wrong password.
    fn add(&self, source: Source) {
        for source in [all_users_of(source.address), source] {
            self.update(source, |counts| counts.wrong += 1);
        }
    }

    /// Applies `change` to the counts of a source, after resetting expired ones. Makes room first if the table is full.
    fn update(&self, source: Source, change: impl FnOnce(&mut Counts)) {
        let mut failures = self.0.lock();
        if failures.len() >= SOURCES_MAX {
            failures.retain(|_, (counts, since)| counts.wrong > 0 && since.elapsed() < FAILURES_WITHIN);
            // Unless half of the table is free now, the scan above would soon run again.
            if failures.len() >= SOURCES_MAX / 2 {
                // Dropping the counts is acceptable, because the hashing queue still limits the rate of attempts.
                failures.clear();
            }
        }

        let now = Instant::now();
        let (counts, since) = failures.entry(source).or_insert((Counts::default(), now));
        if since.elapsed() >= FAILURES_WITHIN {
            *counts = Counts::default();
            *since = now;
        }
        change(counts);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const FAILURES_PER_USER_MAX: u32 = 10;
    const FAILURES_PER_ADDRESS_MAX: u32 = 100;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    #[tokio::test]
    async fn a_password_matches_its_own_hash_only() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        let hash = PasswordHash(passwords.hash(secret("right")).await.unwrap().into());
        let check = async |password, hash| passwords.check("ann", &secret(password), hash, None).await;
        assert_eq!(check("right", Some(&hash)).await, Ok(()));
        assert_eq!(check("right", Some(&hash)).await, Ok(()), "recognised");
        assert_eq!(check("wrong", Some(&hash)).await, Err(Error::AuthFailed));
        assert_eq!(check("right", None).await, Err(Error::AuthFailed), "no such user");
        assert_eq!(check("right", Some(&PasswordHash::default())).await, Err(Error::AuthFailed));
        assert_eq!(passwords.hash(secret(&"x".repeat(73))).await, Err(Error::PasswordTooLong));
        assert!(passwords.hash(secret(&"x".repeat(72))).await.is_ok());
    }

    #[tokio::test]
    async fn a_throttled_user_can_log_in_only_from_a_known_address() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        let hash = PasswordHash(passwords.hash(secret("right")).await.unwrap().into());
        let check = async |password: &str, address: u8| {
            let address = Some(IpAddr::from([10, 0, 0, address]));
            passwords.check("ann", &secret(password), Some(&hash), address).await
        };
        assert_eq!(check("right", 1).await, Ok(()));
        for guess in 0..FAILURES_PER_USER_MAX {
            assert_eq!(check(&guess.to_string(), 1).await, Err(Error::AuthFailed));
        }
        assert_eq!(check("wrong", 1).await, Err(Error::TooManyRequests));
        assert_eq!(check("right", 1).await, Ok(()), "this address logged in before");
        for guess in 0..FAILURES_PER_USER_MAX {
            assert_eq!(check(&guess.to_string(), 2).await, Err(Error::AuthFailed), "another address");
        }
        assert_eq!(
            check("right", 2).await,
            Err(Error::TooManyRequests),
            "a throttled guess is not confirmed"
        );
        for _ in 0..FAILURES_PER_USER_MAX as usize * KNOWN_FACTOR {
            assert_eq!(check("wrong", 1).await, Err(Error::TooManyRequests));
        }
        assert_eq!(
            check("right", 1).await,
            Err(Error::TooManyRequests),
            "a known address is eventually throttled, too"
        );
    }

    #[tokio::test]
    async fn clients_that_repeat_one_wrong_password_block_nobody() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        let old = PasswordHash(passwords.hash(secret("old")).await.unwrap().into());
        let new = PasswordHash(passwords.hash(secret("new")).await.unwrap().into());
        let check = async |password, hash| passwords.check("ann", &secret(password), hash, None).await;

        for _ in 0..FAILURES_PER_ADDRESS_MAX {
            assert_eq!(check("new", Some(&old)).await, Err(Error::AuthFailed), "the file is early");
            assert_eq!(check("new", None).await, Err(Error::AuthFailed), "the user is deleted");
            assert_eq!(check("old", Some(&new)).await, Err(Error::AuthFailed), "the file is late");
        }

        assert_eq!(check("new", Some(&new)).await, Ok(()));
    }

    #[tokio::test]
    async fn failed_logins_are_limited_per_address_across_user_names() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        let check = async |user: u32, address: u8| {
            let address = Some(IpAddr::from([10, 0, 0, address]));
            passwords.check(&user.to_string(), &secret("x"), None, address).await
        };
        for user in 0..FAILURES_PER_ADDRESS_MAX {
            assert_eq!(check(user, 1).await, Err(Error::AuthFailed));
        }
        assert_eq!(check(FAILURES_PER_ADDRESS_MAX, 1).await, Err(Error::TooManyRequests));
        assert_eq!(check(FAILURES_PER_ADDRESS_MAX, 2).await, Err(Error::AuthFailed), "another address");
    }

    #[tokio::test]
    async fn a_wrong_password_counts_although_its_call_was_cancelled() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        assert!(passwords.check("ann", &secret("x"), None, None).now_or_never().is_none());
        while passwords.failures.0.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once() {
        let passwords = Passwords::new(4, &ClientLimits::default());
        let _full: Vec<_> = (0..100).map(|_| passwords.queue.0.enter(0)).collect();
        assert_eq!(passwords.hash(secret("x")).now_or_never(), Some(Err(Error::TooManyRequests)));
    }

    #[test]
    fn a_password_does_not_show_in_debug_output() {
        assert_eq!(format!("{:?}", secret("hunter2")), "Secret(..)");
    }
}
