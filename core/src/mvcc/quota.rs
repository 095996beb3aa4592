//! Quotas on the live keys below a prefix. They are a setting of one member, so they never change the result of a
//! command: the member reserves room before it proposes a write.
//!
//! The *size* of a key is its length plus that of its value, or 0 if it does not exist. Its *ceiling* is the largest of
//! its size and the sizes that pending puts would give it. A quota limits the sum of the ceilings. Applying a reserved
//! put raises no ceiling, so the quota holds in whatever order the pending commands are applied.
//!
//! A quota also covers its prefix in the index of recipes, because `role permit` grants the two together.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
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

/// A limit on the number or on the total size of the live keys below a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quota {
    /// The prefix.
    pub prefix: String,
    /// The limit, in [`Self::unit`].
    pub max: u64,
    counts_keys: bool,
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
            if quotas.iter().any(|known| known.prefix == quota.prefix && known.unit() == quota.unit()) {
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
        Ok(Self { prefix: prefix.into(), max, counts_keys: unit == "keys" })
    }

    /// Returns `keys` or `bytes`.
    pub fn unit(&self) -> &'static str {
        if self.counts_keys { "keys" } else { "bytes" }
    }

    /// Returns the prefixes of the keys that count towards this quota. No key matches two of them.
    fn covered_prefixes(&self) -> BTreeSet<String> {
        // The member doesn't know the tenant's key prefix, which can end anywhere.
        let splits = self.prefix.char_indices().map(|(at, _)| self.prefix.split_at(at));
        let in_index = splits.map(|(key_prefix, name)| format!("{key_prefix}{RECIPE_INDEX}{name}"));
        in_index.filter(|prefix| !prefix.starts_with(&self.prefix)).chain([self.prefix.clone()]).collect()
    }

    fn cost(&self, size: u64) -> u64 {
        if self.counts_keys { size.min(1) } else { size }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}={}", self.prefix, self.unit(), self.max)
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

/// The quotas of a store. Lock it after the store's state.
#[derive(Default)]
pub(super) struct Quotas {
    /// Ordered by prefix.
    usages: Vec<QuotaUsage>,
    /// For each covered prefix, the indexes of its quotas in `usages`.
    by_prefix: BTreeMap<Vec<u8>, Vec<usize>>,
    prefix_lengths: BTreeSet<usize>,
    claims: BTreeSet<Claim>,
    claim_count: u64,
}

fn size_of_key(live: &Live) -> u64 {
    live.key().len() as u64 + u64::from(live.value_bytes)
}

impl Quotas {
    /// Returns the indexes of the quotas that apply to `key`.
    fn covering(&self, key: &[u8]) -> Vec<usize> {
        let prefixes = self.prefix_lengths.range(..=key.len()).map(|length| &key[..*length]);
        prefixes.filter_map(|prefix| self.by_prefix.get(prefix)).flatten().copied().collect()
    }

    /// Returns the largest size that a pending put gives `key`, or 0.
    fn claimed(&self, key: &Bytes) -> u64 {
        let mut claims = self.claims.range((key.clone(), 0, 0)..(key.clone(), u64::MAX, 0));
        claims.next_back().map_or(0, |claim| claim.1)
    }

    /// Updates the counters for a key, given its size and its claimed size before and after a change. Returns a quota
    /// that is exceeded and that the change has taken more of.
    fn update(&mut self, covering: &[usize], sizes: [u64; 2], claimed: [u64; 2]) -> Option<Arc<Quota>> {
        let mut exceeded = None;
        for &at in covering {
            let QuotaUsage { quota, used, reserved } = &mut self.usages[at];
            let excess = |when: usize| quota.cost(claimed[when]).saturating_sub(quota.cost(sizes[when]));
            *used = *used + quota.cost(sizes[1]) - quota.cost(sizes[0]);
            *reserved = *reserved + excess(1) - excess(0);
            if excess(1) > excess(0) && *used + *reserved > quota.max {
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
            self.update(&covering, sizes, [self.claimed(&Bytes::copy_from_slice(key)); 2]);
        }
    }

    /// Adds or removes a claim. Returns a quota that an added claim exceeds.
    fn set_claim(&mut self, tree: &Tree, claim: &Claim, is_pending: bool) -> Option<Arc<Quota>> {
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
        )
    }

    /// Adds a claim for each put of both branches, and appends it to `claims`. Stops at the first exceeded quota.
    fn claim(
        &mut self,
        tree: &Tree,
        request: &TxnRequest,
        claims: &mut Vec<Claim>,
    ) -> Result<(), Arc<Quota>> {
        for op in request.success.iter().chain(&request.failure) {
            match op {
                RequestOp::Txn(inner) => self.claim(tree, inner, claims)?,
                // A put with `ignore_value` neither creates nor grows a key.
                RequestOp::Put(put) if !put.ignore_value && !self.covering(&put.key).is_empty() => {
                    self.claim_count += 1;
                    let claim = (put.key.clone(), (put.key.len() + put.value.len()) as u64, self.claim_count);
                    let exceeded = self.set_claim(tree, &claim, true);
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
            self.set_claim(tree, claim, false);
        }
    }

    /// Takes the quotas and claims out of `self`, and counts them against a new index.
    pub fn recounted(&mut self, tree: &Tree) -> Mutex<Self> {
        for QuotaUsage { quota, used, reserved } in &mut self.usages {
            *used = 0;
            *reserved = 0;
            for prefix in quota.covered_prefixes() {
                let from = KeyRange::From(prefix.into());
                let keys = tree.range(&from).take_while(|live| live.key().starts_with(from.start()));
                *used += keys.map(|live| quota.cost(size_of_key(live))).sum::<u64>();
            }
        }
        for claim in std::mem::take(&mut self.claims) {
            self.set_claim(tree, &claim, true);
        }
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
    /// Sets the quotas of the store. Scans the index below their prefixes, and blocks the store meanwhile.
    pub fn set_quotas(&self, list: &[Quota]) {
        let state = &mut *self.shared.state.write();
        let quotas = state.quotas.get_mut();
        let unused = |quota: &Quota| QuotaUsage { quota: Arc::new(quota.clone()), used: 0, reserved: 0 };
        quotas.usages = list.iter().map(unused).collect();
        quotas.usages.sort_by(|a, b| a.quota.prefix.cmp(&b.quota.prefix));

        quotas.by_prefix.clear();
        for (at, usage) in quotas.usages.iter().enumerate() {
            for prefix in usage.quota.covered_prefixes() {
                quotas.by_prefix.entry(prefix.into()).or_default().push(at);
            }
        }
        quotas.prefix_lengths = quotas.by_prefix.keys().map(Vec::len).collect();
        state.quotas = quotas.recounted(&state.tree);
    }

    /// Returns the counters of all quotas.
    pub fn quota_usages(&self) -> Vec<QuotaUsage> {
        self.shared.state.read().quotas.lock().usages.clone()
    }

    /// Reserves room for all puts of a validated transaction. Its conditions are ignored, because their outcome may
    /// change before it is applied.
    ///
    /// # Errors
    /// The quota that the puts would exceed. Nothing is reserved then.
    pub fn reserve(&self, request: &TxnRequest) -> Result<Reservation, Arc<Quota>> {
        let state = self.shared.state.read();
        let mut quotas = state.quotas.lock();
        let mut claims = Vec::new();
        if let Err(quota) = quotas.claim(&state.tree, request, &mut claims) {
            quotas.release(&state.tree, &claims);
            return Err(quota);
        }
        Ok(Reservation { shared: Arc::clone(&self.shared), claims })
    }
}
