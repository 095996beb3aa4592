//! Passwords: bcrypt hashes, on a few threads and with a bounded queue.
//!
//! A password that was checked once is recognised by a keyed hash in memory, because after the restart of a member a
//! whole fleet logs in anew. Wrong passwords always cost a bcrypt hash, and after a few of them the same user and
//! address have to wait.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use folkmoot_core::auth::PasswordHash;
use folkmoot_core::error::Error;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use crate::observe::metrics::{Limit, limited};

/// Hashes that are computed at the same time, on all runtimes together.
const AT_ONCE: usize = 2;
/// Passwords that are hashed or wait for it. Further ones are refused.
const WAITING_MAX: usize = 100;
/// Checked passwords that are remembered.
const KNOWN_MAX: usize = 10_000;
/// Wrong passwords for one user from one address until further ones are refused, within [`FAILURES_WITHIN`].
const FAILURES_PER_USER_MAX: u32 = 10;
/// Wrong passwords from one address, so that it cannot occupy all threads with the names of many users.
const FAILURES_PER_ADDRESS_MAX: u32 = 100;
const FAILURES_WITHIN: Duration = Duration::from_secs(60);
/// Sources whose failures are counted.
const SOURCES_MAX: usize = 10_000;

/// A password. Its memory is overwritten when it is dropped, and it has no readable `Debug` output.
#[derive(Clone)]
pub struct Secret(Arc<Zeroizing<String>>);

impl Secret {
    /// Takes over a password.
    pub fn new(password: String) -> Self {
        Self(Arc::new(Zeroizing::new(password)))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Hashes and checks passwords.
pub struct Passwords {
    cost: u32,
    threads: Arc<Semaphore>,
    queue: Arc<Semaphore>,
    /// Random key of [`Self::known`].
    key: [u8; 32],
    known: Mutex<HashSet<[u8; 32]>>,
    failures: Arc<Failures>,
    /// A hash that no password matches, to spend the same time on users without a valid one.
    stand_in: Arc<OnceLock<String>>,
}

impl Passwords {
    /// Creates a hasher with this bcrypt cost.
    pub fn new(cost: u32) -> Self {
        Self {
            cost,
            threads: Arc::new(Semaphore::new(AT_ONCE)),
            queue: Arc::new(Semaphore::new(WAITING_MAX)),
            key: rand::random(),
            known: Mutex::default(),
            failures: Arc::default(),
            stand_in: Arc::default(),
        }
    }

    /// Returns the bcrypt hash of a new password.
    ///
    /// # Errors
    /// `PasswordTooLong` above 72 bytes, `TooManyRequests` if too many passwords wait.
    pub async fn hash(&self, password: Secret) -> Result<String, Error> {
        const BYTES_MAX: usize = 72;
        if password.0.len() > BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let cost = self.cost;
        self.run(move || bcrypt::hash(password.0.as_bytes(), cost)).await?.map_err(|_| Error::PasswordTooLong)
    }

    /// Checks the password of a login from `address`. `hash` is `None` for a user that does not exist; the check then
    /// takes as long as for others.
    ///
    /// # Errors
    /// `AuthFailed` if the password is wrong. `TooManyRequests` after too many failures, or if too many passwords wait.
    pub async fn check(
        &self,
        user: &str,
        password: &Secret,
        hash: Option<&PasswordHash>,
        address: Option<IpAddr>,
    ) -> Result<(), Error> {
        let fingerprint = hash.map(|hash| self.fingerprint(user, password, hash));
        if fingerprint.is_some_and(|fingerprint| self.known.lock().contains(&fingerprint)) {
            return Ok(());
        }
        let source = (address, Some(user.to_owned()));
        if self.failures.are_too_many(&source) {
            return Err(too_many());
        }
        // As in etcd, a hash that cannot be read matches no password.
        let hash = hash.map(|hash| String::from_utf8_lossy(&hash.0).into_owned());
        let hash = hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
        let (password, cost, stand_in) = (password.clone(), self.cost, Arc::clone(&self.stand_in));
        let failures = Arc::clone(&self.failures);
        let check = move || {
            let is_right = match hash {
                Some(hash) => bcrypt::verify(password.0.as_bytes(), &hash).unwrap_or(false),
                None => {
                    let stand_in = stand_in.get_or_init(|| bcrypt::hash("", cost).unwrap_or_default());
                    let _ = bcrypt::verify(password.0.as_bytes(), stand_in);
                    false
                }
            };
            // Counted here: a client that cancels its call has used up the time, too.
            failures.add(source, is_right);
            is_right
        };
        match (self.run(check).await?, fingerprint) {
            (true, Some(fingerprint)) => {
                let mut known = self.known.lock();
                if known.len() >= KNOWN_MAX {
                    known.clear();
                }
                known.insert(fingerprint);
                Ok(())
            }
            _ => Err(Error::AuthFailed),
        }
    }

    /// Runs work on a blocking thread once it is its turn.
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let place = Arc::clone(&self.queue).try_acquire_owned().map_err(|_| too_many())?;
        let thread = Arc::clone(&self.threads).acquire_owned().await.map_err(|_| Error::Stopped)?;
        let work = tokio::task::spawn_blocking(move || {
            // Held until the end, even if the call was cancelled.
            let _held = (place, thread);
            work()
        });
        work.await.map_err(|_| Error::Stopped)
    }

    /// Returns a hash of the password that only this process can compute. It changes with the stored hash.
    fn fingerprint(&self, user: &str, password: &Secret, hash: &PasswordHash) -> [u8; 32] {
        let mut digest = Sha256::new();
        digest.update(self.key);
        for part in [user.as_bytes(), &hash.0, password.0.as_bytes()] {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }
}

/// Source of wrong passwords: an address, and a user; `None` for all users together.
type Source = (Option<IpAddr>, Option<String>);

/// Recent wrong passwords: their number by source, and the time of the first one.
#[derive(Default)]
struct Failures(Mutex<HashMap<Source, (u32, Instant)>>);

impl Failures {
    /// Returns whether further passwords for this user from this address are refused.
    fn are_too_many(&self, source: &Source) -> bool {
        let failures = self.0.lock();
        let reached = |source: &Source, max: u32| {
            failures
                .get(source)
                .is_some_and(|(count, since)| *count >= max && since.elapsed() < FAILURES_WITHIN)
        };
        reached(source, FAILURES_PER_USER_MAX) || reached(&(source.0, None), FAILURES_PER_ADDRESS_MAX)
    }

    /// Counts a wrong password. A right one ends the count for its user.
    fn add(&self, source: Source, is_right: bool) {
        let mut failures = self.0.lock();
        if is_right {
            failures.remove(&source);
            return;
        }
        if failures.len() >= SOURCES_MAX {
            failures.retain(|_, (_, since)| since.elapsed() < FAILURES_WITHIN);
            if failures.len() >= SOURCES_MAX {
                // The queue for hashes still limits the attempts.
                failures.clear();
            }
        }
        for source in [(source.0, None), source] {
            let now = Instant::now();
            let (count, since) = failures.entry(source).or_insert((0, now));
            if since.elapsed() >= FAILURES_WITHIN {
                (*count, *since) = (0, now);
            }
            *count += 1;
        }
    }
}

/// Counts a refused password, and returns the error for it.
fn too_many() -> Error {
    limited(Limit::Logins);
    Error::TooManyRequests
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    #[tokio::test]
    async fn a_password_matches_its_own_hash_only() {
        let passwords = Passwords::new(4);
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
    async fn after_many_failures_only_a_known_password_logs_in() {
        let passwords = Passwords::new(4);
        let hash = PasswordHash(passwords.hash(secret("right")).await.unwrap().into());
        let check = async |password, address: u8| {
            let address = Some(IpAddr::from([10, 0, 0, address]));
            passwords.check("ann", &secret(password), Some(&hash), address).await
        };
        assert_eq!(check("right", 1).await, Ok(()));
        for _ in 0..FAILURES_PER_USER_MAX {
            assert_eq!(check("wrong", 1).await, Err(Error::AuthFailed));
        }
        assert_eq!(check("wrong", 1).await, Err(Error::TooManyRequests));
        assert_eq!(check("right", 1).await, Ok(()), "a program that logged in before");
        assert_eq!(check("wrong", 2).await, Err(Error::AuthFailed), "another address");
    }

    #[tokio::test]
    async fn an_address_cannot_try_many_names() {
        let passwords = Passwords::new(4);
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
        let passwords = Passwords::new(4);
        assert!(passwords.check("ann", &secret("x"), None, None).now_or_never().is_none());
        while passwords.failures.0.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once() {
        let passwords = Passwords::new(4);
        let _full = passwords.queue.try_acquire_many(WAITING_MAX as u32).unwrap();
        assert_eq!(passwords.hash(secret("x")).await, Err(Error::TooManyRequests));
    }

    #[test]
    fn a_password_does_not_show_in_debug_output() {
        assert_eq!(format!("{:?}", secret("hunter2")), "Secret(..)");
    }
}
