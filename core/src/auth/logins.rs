//! The logins behind simple tokens: replicated state, in the engine's `Sys` family (decision 85).
//!
//! ```text
//! login/<token hash>   user | tenant | auth revision uv | ttl uv | used at uv | for an issuer: key id, verified at uv
//! ```
//!
//! Only log entries add, renew and remove a login, and they carry their own times, so applying them needs no clock.
//! A restore drops these rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;

use crate::env::{Engine, Family, ScanStep, WriteBatch};
use crate::error::Fatal;
use crate::varint::{get_bytes, get_uv, put_bytes, put_uv};

const ROW_PREFIX: &[u8] = b"login/";

/// SHA-256 of a simple token.
pub type TokenHash = [u8; 32];

/// A login whose credentials were checked.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Login {
    /// Name of the user.
    pub user: Arc<str>,
    /// The tenant that is charged for the login.
    pub tenant: Arc<str>,
    /// Auth revision at which the credentials were checked.
    pub checked_at: u64,
    /// Time without a request after which the login expires; 0 in stored format 1, where that of the member applies.
    pub ttl_ms: u64,
    /// The last use that a member has reported, in milliseconds since 1970.
    pub used_at_ms: u64,
    /// Set if the credential was an issuer's token.
    pub signature: Option<Signature>,
}

/// The verified signature of an issuer's token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signature {
    /// Identifies the signing key.
    pub key: [u8; 16],
    /// When the verification began, in milliseconds since 1970.
    pub verified_at_ms: u64,
}

/// What a member reports about a login. Times are in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoginUpdate {
    /// A request has used the login at this time.
    UsedAt(u64),
    /// The login has expired, unless another member has reported a use after this time.
    IdleSince(u64),
    /// The login's credential is no longer valid.
    Revoked,
}

/// A login as this member knows it. Only `stored` is replicated, so no row may depend on the other fields.
#[derive(Debug)]
pub struct KnownLogin {
    stored: Login,
    /// The last request to this process.
    used_here_at_ms: u64,
    /// How long this member has been the Raft leader without a report of a use.
    pub unreported_for: Duration,
}

impl KnownLogin {
    fn new(stored: Login) -> Self {
        Self { stored, used_here_at_ms: 0, unreported_for: Duration::ZERO }
    }

    /// Returns the replicated part.
    pub fn stored(&self) -> &Login {
        &self.stored
    }

    /// Returns the time of the last use, whether or not this member has reported it yet.
    pub fn last_use_ms(&self) -> u64 {
        self.used_here_at_ms.max(self.stored.used_at_ms)
    }

    /// Records a request to this member.
    pub fn record_use(&mut self, now_ms: u64) {
        self.used_here_at_ms = self.used_here_at_ms.max(now_ms);
    }
}

/// Handle for the current logins. Clones are cheap and see the same state.
#[derive(Clone, Debug, Default)]
pub struct Logins(Arc<Mutex<Table>>);

impl Logins {
    /// Calls `visit` with a login, under the table's lock. Returns `None` if there is no such login.
    pub fn with<T>(&self, hash: &TokenHash, visit: impl FnOnce(&mut KnownLogin) -> T) -> Option<T> {
        let Table { by_hash, unstored, .. } = &mut *self.0.lock();
        by_hash.get_mut(hash).or_else(|| unstored.get_mut(hash)).map(visit)
    }

    /// Visits up to `limit` logins that follow the hash `after`, under the table's lock. Returns the last visited hash.
    pub fn scan(
        &self,
        after: Option<TokenHash>,
        limit: usize,
        mut visit: impl FnMut(&TokenHash, &mut KnownLogin),
    ) -> Option<TokenHash> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = None;
        for (hash, login) in self.0.lock().by_hash.range_mut((start, Bound::Unbounded)).take(limit) {
            visit(hash, login);
            last = Some(*hash);
        }
        last
    }

    /// Replaces the logins with those in `engine`. Keeps the uses that this member has yet to report.
    pub(crate) fn load(&self, engine: &dyn Engine) -> Result<(), Fatal> {
        let mut loaded = Table::default();
        let mut is_damaged = false;
        engine.scan(Family::Sys, ROW_PREFIX, None, &mut |key, value| {
            let Some(hash) = key.strip_prefix(ROW_PREFIX) else { return ScanStep::Stop };
            match (TokenHash::try_from(hash), Login::decode(Bytes::copy_from_slice(value))) {
                (Ok(hash), Some(stored)) => loaded.insert(hash, KnownLogin::new(stored)),
                _ => is_damaged = true,
            }
            ScanStep::Next
        })?;
        if is_damaged {
            return Err(Fatal::Damaged("row of a login cannot be decoded".into()));
        }

        let mut table = self.0.lock();
        for (hash, login) in &mut loaded.by_hash {
            login.used_here_at_ms = table.by_hash.get(hash).map_or(0, |known| known.used_here_at_ms);
        }
        *table = loaded;
        Ok(())
    }

    /// Adds a login. At `logins_max`, the tenant with the most logins loses its least recently used one.
    pub(crate) fn add(&self, hash: TokenHash, stored: Login, logins_max: u64, rows: &mut WriteBatch) {
        let mut table = self.0.lock();
        if let Some(evicted) = table.to_evict(logins_max) {
            table.remove(&evicted);
            rows.delete(Family::Sys, &row_key(&evicted));
        }

        rows.put(Family::Sys, &row_key(&hash), &stored.encode());
        table.insert(hash, KnownLogin::new(stored));
    }

    /// Adds a login that only this process knows, and that no scan visits.
    pub(crate) fn add_unstored(&self, hash: TokenHash, login: Login) {
        self.0.lock().unstored.insert(hash, KnownLogin::new(login));
    }

    /// Renews or removes a login. A removed one never returns.
    pub(crate) fn update(&self, hash: TokenHash, update: LoginUpdate, rows: &mut WriteBatch) {
        let mut table = self.0.lock();
        table.unstored.remove(&hash);
        let Some(mut login) = table.remove(&hash) else { return };
        match update {
            LoginUpdate::UsedAt(time_ms) => {
                login.stored.used_at_ms = login.stored.used_at_ms.max(time_ms);
                login.unreported_for = Duration::ZERO;
                rows.put(Family::Sys, &row_key(&hash), &login.stored.encode());
                table.insert(hash, login);
            }
            LoginUpdate::IdleSince(time_ms) if login.stored.used_at_ms > time_ms => table.insert(hash, login),
            LoginUpdate::IdleSince(_) | LoginUpdate::Revoked => rows.delete(Family::Sys, &row_key(&hash)),
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    by_hash: BTreeMap<TokenHash, KnownLogin>,
    /// Each tenant's logins, ordered by their last reported use.
    by_tenant: BTreeMap<Arc<str>, BTreeSet<(u64, TokenHash)>>,
    /// The logins from a log of stored format 1. They have no row, and must not affect any.
    unstored: BTreeMap<TokenHash, KnownLogin>,
}

impl Table {
    fn insert(&mut self, hash: TokenHash, login: KnownLogin) {
        self.remove(&hash);
        let of_tenant = self.by_tenant.entry(Arc::clone(&login.stored.tenant)).or_default();
        of_tenant.insert((login.stored.used_at_ms, hash));
        self.by_hash.insert(hash, login);
    }

    fn remove(&mut self, hash: &TokenHash) -> Option<KnownLogin> {
        let login = self.by_hash.remove(hash)?;
        let of_tenant = self.by_tenant.get_mut(&login.stored.tenant).expect("each login is in both maps");
        of_tenant.remove(&(login.stored.used_at_ms, *hash));
        if of_tenant.is_empty() {
            self.by_tenant.remove(&login.stored.tenant);
        }
        Some(login)
    }

    /// Returns the login that has to make room for a new one; `None` unless the table is full.
    fn to_evict(&self, logins_max: u64) -> Option<TokenHash> {
        if (self.by_hash.len() as u64) < logins_max {
            return None;
        }
        let heaviest = self.by_tenant.values().max_by_key(|logins| logins.len())?;
        heaviest.first().map(|(_, hash)| *hash)
    }
}

fn row_key(hash: &TokenHash) -> Vec<u8> {
    [ROW_PREFIX, hash.as_slice()].concat()
}

impl Login {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::new();
        put_bytes(&mut value, self.user.as_bytes());
        put_bytes(&mut value, self.tenant.as_bytes());
        put_uv(&mut value, self.checked_at);
        put_uv(&mut value, self.ttl_ms);
        put_uv(&mut value, self.used_at_ms);
        if let Some(signature) = &self.signature {
            value.put_slice(&signature.key);
            put_uv(&mut value, signature.verified_at_ms);
        }
        value
    }

    /// Reads a login; `None` if it is malformed.
    pub(crate) fn decode(mut value: Bytes) -> Option<Self> {
        let user = get_text(&mut value)?;
        let tenant = get_text(&mut value)?;
        let checked_at = get_uv(&mut value)?;
        let ttl_ms = get_uv(&mut value)?;
        let used_at_ms = get_uv(&mut value)?;

        let mut signature = None;
        if !value.is_empty() {
            let key = value.try_get_u128().ok()?.to_be_bytes();
            signature = Some(Signature { key, verified_at_ms: get_uv(&mut value)? });
        }
        Some(Self { user, tenant, checked_at, ttl_ms, used_at_ms, signature })
    }
}

fn get_text(value: &mut Bytes) -> Option<Arc<str>> {
    std::str::from_utf8(&get_bytes(value)?).ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::MemoryEngine;

    #[test]
    fn a_flood_of_logins_evicts_only_the_least_recently_used_of_its_tenant() {
        const LOGINS_MAX: u64 = 16;
        const OTHER_TENANTS: TokenHash = [0; 32];
        const IN_USE: TokenHash = [1; 32];
        let logins = Logins::default();
        let mut rows = WriteBatch::new();
        logins.add(OTHER_TENANTS, Login { tenant: "pay".into(), ..Login::default() }, LOGINS_MAX, &mut rows);

        for number in 1..=u8::MAX {
            let used_at_ms = u64::from(number);
            logins.add(
                [number; 32],
                Login { tenant: "shop".into(), used_at_ms, ..Login::default() },
                LOGINS_MAX,
                &mut rows,
            );
            logins.update(IN_USE, LoginUpdate::UsedAt(used_at_ms), &mut rows);
        }

        let engine = MemoryEngine::new();
        engine.write(&rows).unwrap();
        let restarted = Logins::default();
        restarted.load(&engine).unwrap();
        let table = restarted.0.lock();
        assert_eq!(table.by_tenant, logins.0.lock().by_tenant);
        assert_eq!(table.by_hash.len() as u64, LOGINS_MAX);
        assert!(table.by_hash.contains_key(&OTHER_TENANTS) && table.by_hash.contains_key(&IN_USE));
    }

    #[test]
    fn a_damaged_row_is_reported() {
        let mut rows = WriteBatch::new();
        rows.put(Family::Sys, &row_key(&[0; 32]), b"\x03ann");
        let engine = MemoryEngine::new();
        engine.write(&rows).unwrap();

        assert!(matches!(Logins::default().load(&engine), Err(Fatal::Damaged(_))));
    }
}
