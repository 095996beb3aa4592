//! Quotas on the live keys below a prefix. They are a setting of one member, so they never change the result of a
//! command: the member reserves room before it proposes a write.
//!
//! The *size* of a key is its length plus that of its value, or 0 if it does not exist. Its *ceiling* is the largest of
//! its size and the sizes that pending puts would give it. A quota limits the sum of the ceilings. Applying a reserved
//! put raises no ceiling, so the quota holds in whatever order the pending commands are applied.
//!
//! A quota also covers its prefix in the index of recipes, because `role permit` grants the two together. The quota of a
//! role covers several prefixes, and limits only the users that have this role.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::index::{Live, Tree};
use super::reader::Reader;
use super::request::{RequestOp, TxnRequest};
use super::store::Shared;
use crate::types::KeyRange;

/// The index of recipes. The SDKs put it between a client's key prefix and a recipe's name.
const RECIPE_INDEX: &str = ".folkmoot/recipes/";

/// Begins the name of each role that `service add` creates. Such a role has a quota.
pub const SERVICE_ROLE_PREFIX: &str = "service/";

/// A write with a lease may exceed the quota of a role by this part. A service whose data fills its quota can then still
/// register, lock, and take messages from its queues.
const LEASED_MARGIN_DIVISOR: u64 = 8;

/// A limit on the number or on the total size of the live keys below a prefix, or below those of a role.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The prefix, or the name of the role.
    pub subject: String,
    /// The limit, in [`Self::unit`].
    pub max: u64,
    counts_keys: bool,
    /// The prefixes of a role, of which none begins with another.
    role_prefixes: Option<Vec<Bytes>>,
}

impl Quota {
    /// Parses a comma-separated list of `PREFIX:keys=N` and `PREFIX:bytes=N`.
    ///
    /// # Errors
    /// An item has another form, or repeats the prefix and unit of an earlier one.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut quotas: Vec<Self> = Vec::new();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let quota = Self::parse(item).map_err(|reason| format!("{reason}: quota={item:?}"))?;
            if quotas.iter().any(|known| known.subject == quota.subject && known.unit() == quota.unit()) {
                return Err(format!(
                    "prefix has two quotas on its {}, remove one: quota={item:?}",
                    quota.unit()
                ));
            }
            quotas.push(quota);
        }
        Ok(quotas)
    }

    fn parse(item: &str) -> Result<Self, &'static str> {
        const FORM: &str = "expected PREFIX:keys=N or PREFIX:bytes=N, with a comma between quotas";
        let (prefix, limit) = item.rsplit_once(':').ok_or(FORM)?;
        let Some((unit @ ("keys" | "bytes"), max)) = limit.split_once('=') else { return Err(FORM) };
        // A forgotten comma or a stray space would otherwise give a prefix that silently matches no key.
        if prefix.is_empty()
            || prefix.ends_with(' ')
            || prefix.contains(":keys=")
            || prefix.contains(":bytes=")
        {
            return Err(FORM);
        }
        let max = max.parse().map_err(|_| "expected a whole number without a unit, such as 1048576")?;
        Ok(Self { subject: prefix.into(), max, counts_keys: unit == "keys", role_prefixes: None })
    }

    /// Returns a quota with the same limit, for a role that may write below `prefixes`.
    pub fn for_role(&self, role: &str, mut prefixes: Vec<Bytes>) -> Self {
        prefixes.sort();
        prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
        Self { subject: role.into(), role_prefixes: Some(prefixes), ..*self }
    }

    /// Returns whether [`Self::subject`] is a role.
    pub fn is_of_role(&self) -> bool {
        self.role_prefixes.is_some()
    }

    /// Returns `keys` or `bytes`.
    pub fn unit(&self) -> &'static str {
        if self.counts_keys { "keys" } else { "bytes" }
    }

    /// Returns the prefixes of the keys that count towards this quota. No key matches two of them.
    fn covered_prefixes(&self) -> BTreeSet<Bytes> {
        if let Some(prefixes) = &self.role_prefixes {
            return prefixes.iter().cloned().collect();
        }

        // The member doesn't know the tenant's key prefix, which can end anywhere.
        let own = &self.subject;
        let splits = own.char_indices().map(|(at, _)| own.split_at(at));
        let in_index = splits.map(|(key_prefix, name)| format!("{key_prefix}{RECIPE_INDEX}{name}"));
        in_index.filter(|prefix| !prefix.starts_with(own)).chain([own.clone()]).map(Bytes::from).collect()
    }

    /// Returns the usage of the live keys.
    fn count(&self, tree: &Tree) -> u64 {
        let below = |prefix: Bytes| {
            let from = KeyRange::From(prefix);
            let keys = tree.range(&from).take_while(|live| live.key().starts_with(from.start()));
            keys.map(|live| self.cost(size_of_key(live))).sum::<u64>()
        };
        self.covered_prefixes().into_iter().map(below).sum()
    }

    fn cost(&self, size: u64) -> u64 {
        if self.counts_keys { size.min(1) } else { size }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}={}", self.subject, self.unit(), self.max)
    }
}

/// A quota with its counters.
#[derive(Clone, Debug)]
pub struct QuotaUsage {
    /// The quota.
    pub quota: Arc<Quota>,
    /// Usage of the live keys, in the unit of the quota.
    pub used: u64,
    /// Amount that pending puts may add to `used`.
    pub reserved: u64,
}

/// A pending put: its key, the size that it gives the key, and a unique number.
type Claim = (Bytes, u64, u64);

/// Identifies a quota of a store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct QuotaId(u64);

/// The origin of a write, which decides how much each quota allows.
#[derive(Clone, Copy, Default)]
struct Writer<'a> {
    roles: &'a [Arc<str>],
    has_lease: bool,
}

impl Writer<'_> {
    fn limit(self, quota: &Quota) -> u64 {
        if !quota.is_of_role() {
            return quota.max;
        }
        if !self.roles.iter().any(|role| **role == quota.subject) {
            return u64::MAX;
        }
        let margin = if self.has_lease { quota.max / LEASED_MARGIN_DIVISOR } else { 0 };
        quota.max.saturating_add(margin)
    }
}

/// The quotas of a store. Lock it after the store's state.
#[derive(Default)]
pub(super) struct Quotas {
    usages: BTreeMap<QuotaId, QuotaUsage>,
    /// The quotas of each covered prefix.
    by_prefix: BTreeMap<Bytes, Vec<QuotaId>>,
    claims: BTreeSet<Claim>,
    claim_count: u64,
    quota_count: u64,
}

/// Returns whether a put of either branch has a lease.
fn has_lease(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match op {
        RequestOp::Txn(inner) => has_lease(inner),
        RequestOp::Put(put) => put.lease != 0,
        _ => false,
    })
}

fn size_of_key(live: &Live) -> u64 {
    live.key().len() as u64 + u64::from(live.value_bytes)
}

impl Quotas {
    /// Returns the quotas that count `key`.
    fn covering(&self, key: &[u8]) -> Vec<QuotaId> {
        let mut found = Vec::new();
        let mut rest = key;
        // Each further prefix of the key sorts before this candidate, and so is a prefix of the candidate too.
        while let Some((candidate, ids)) =
            self.by_prefix.range::<[u8], _>((Bound::Unbounded, Bound::Included(rest))).next_back()
        {
            let mut shared = candidate.iter().zip(rest).take_while(|(one, other)| one == other).count();
            if shared == candidate.len() {
                found.extend(ids);
                shared = shared.saturating_sub(1);
            }
            if shared == 0 {
                break;
            }
            rest = &rest[..shared];
        }
        found
    }

    /// Returns the largest size that a pending put gives `key`, or 0.
    fn claimed(&self, key: &Bytes) -> u64 {
        let mut claims = self.claims.range((key.clone(), 0, 0)..(key.clone(), u64::MAX, 0));
        claims.next_back().map_or(0, |claim| claim.1)
    }

    /// Updates the counters for a key, given its size and its claimed size before and after a change. Returns a quota
    /// that is exceeded and that the change has taken more of.
    fn update(
        &mut self,
        covering: &[QuotaId],
        sizes: [u64; 2],
        claimed: [u64; 2],
        writer: Writer<'_>,
    ) -> Option<Arc<Quota>> {
        let mut exceeded = None;
        for id in covering {
            let QuotaUsage { quota, used, reserved } =
                self.usages.get_mut(id).expect("is removed with its prefixes");
            let excess = |when: usize| quota.cost(claimed[when]).saturating_sub(quota.cost(sizes[when]));
            *used = *used + quota.cost(sizes[1]) - quota.cost(sizes[0]);
            *reserved = *reserved + excess(1) - excess(0);
            if excess(1) > excess(0) && *used + *reserved > writer.limit(quota) {
                exceeded = Some(Arc::clone(quota));
            }
        }
        exceeded
    }

    /// Records a put or a deletion, given the lengths of the value before and after it.
    #[inline]
    pub fn changed(&mut self, key: &[u8], before: Option<u32>, after: Option<u32>) {
        if self.usages.is_empty() {
            return;
        }
        let covering = self.covering(key);
        if !covering.is_empty() {
            let sizes =
                [before, after].map(|value| value.map_or(0, |bytes| key.len() as u64 + u64::from(bytes)));
            let claimed = [self.claimed(&Bytes::copy_from_slice(key)); 2];
            self.update(&covering, sizes, claimed, Writer::default());
        }
    }

    /// Adds or removes a claim. Returns a quota that an added claim exceeds.
    fn set_claim(
        &mut self,
        tree: &Tree,
        claim: &Claim,
        is_pending: bool,
        writer: Writer<'_>,
    ) -> Option<Arc<Quota>> {
        let key = &claim.0;
        let before = self.claimed(key);
        if is_pending {
            self.claims.insert(claim.clone());
        } else {
            self.claims.remove(claim);
        }
        self.update(
            &self.covering(key),
            [tree.get(key).map_or(0, size_of_key); 2],
            [before, self.claimed(key)],
            writer,
        )
    }

    /// Adds a claim for each put of both branches, and appends it to `claims`. Stops at the first exceeded quota.
    fn claim(
        &mut self,
        tree: &Tree,
        request: &TxnRequest,
        writer: Writer<'_>,
        claims: &mut Vec<Claim>,
    ) -> Result<(), Arc<Quota>> {
        for op in request.success.iter().chain(&request.failure) {
            match op {
                RequestOp::Txn(inner) => self.claim(tree, inner, writer, claims)?,
                // A put with `ignore_value` neither creates nor grows a key.
                RequestOp::Put(put) if !put.ignore_value && !self.covering(&put.key).is_empty() => {
                    self.claim_count += 1;
                    let claim = (put.key.clone(), (put.key.len() + put.value.len()) as u64, self.claim_count);
                    let exceeded = self.set_claim(tree, &claim, true, writer);
                    claims.push(claim);
                    exceeded.map_or(Ok(()), Err)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn release(&mut self, tree: &Tree, claims: &[Claim]) {
        for claim in claims {
            self.set_claim(tree, claim, false, Writer::default());
        }
    }

    /// Counts all claims again, after a change of the quotas or of the index.
    fn recount_claims(&mut self, tree: &Tree) {
        for claim in std::mem::take(&mut self.claims) {
            self.set_claim(tree, &claim, true, Writer::default());
        }
    }

    fn add(&mut self, tree: &Tree, quota: Quota) -> QuotaId {
        let claims = Vec::from_iter(self.claims.iter().cloned());
        self.release(tree, &claims);

        self.quota_count += 1;
        let id = QuotaId(self.quota_count);
        for prefix in quota.covered_prefixes() {
            self.by_prefix.entry(prefix).or_default().push(id);
        }
        self.usages.insert(id, QuotaUsage { used: quota.count(tree), reserved: 0, quota: Arc::new(quota) });

        self.claims.extend(claims);
        self.recount_claims(tree);
        id
    }

    fn remove(&mut self, id: QuotaId) {
        let Some(usage) = self.usages.remove(&id) else { return };
        for prefix in usage.quota.covered_prefixes() {
            let ids = self.by_prefix.entry(prefix.clone()).or_default();
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_prefix.remove(&prefix);
            }
        }
    }

    /// Takes the quotas and claims out of `self`, and counts them against a new index.
    pub fn recounted(&mut self, tree: &Tree) -> Mutex<Self> {
        for QuotaUsage { quota, used, reserved } in self.usages.values_mut() {
            *used = quota.count(tree);
            *reserved = 0;
        }
        self.recount_claims(tree);
        Mutex::new(std::mem::take(self))
    }
}

/// Room for the puts of one command. Keep it until the command is applied or has failed.
pub struct Reservation {
    shared: Arc<Shared>,
    claims: Vec<Claim>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !self.claims.is_empty() {
            let state = self.shared.state.read();
            state.quotas.lock().release(&state.tree, &self.claims);
        }
    }
}

impl Reader {
    /// Adds a quota to the store. Scans the index below its prefixes, and blocks writes meanwhile.
    pub fn add_quota(&self, quota: Quota) -> QuotaId {
        let state = self.shared.state.read();
        state.quotas.lock().add(&state.tree, quota)
    }

    /// Removes a quota.
    pub fn remove_quota(&self, id: QuotaId) {
        self.shared.state.read().quotas.lock().remove(id);
    }

    /// Returns the counters of all quotas, oldest first.
    pub fn quota_usages(&self) -> Vec<QuotaUsage> {
        self.shared.state.read().quotas.lock().usages.values().cloned().collect()
    }

    /// Reserves room for all puts of a validated transaction by a user with these roles. Its conditions are ignored,
    /// because their outcome may change before it is applied.
    ///
    /// # Errors
    /// The quota that the puts would exceed. Nothing is reserved then.
    pub fn reserve(&self, request: &TxnRequest, roles: &[Arc<str>]) -> Result<Reservation, Arc<Quota>> {
        let writer = Writer { roles, has_lease: has_lease(request) };
        let state = self.shared.state.read();
        let mut quotas = state.quotas.lock();
        let mut claims = Vec::new();
        if let Err(quota) = quotas.claim(&state.tree, request, writer, &mut claims) {
            quotas.release(&state.tree, &claims);
            return Err(quota);
        }
        Ok(Reservation { shared: Arc::clone(&self.shared), claims })
    }
}
