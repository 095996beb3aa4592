//! Gives each role of `service add` a quota on the prefixes that it may write (`--service-quotas`).
//!
//! The quotas follow from the replicated roles, so a new service needs no restart, and nothing more is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use folkmoot_core::auth::{Auth, Caller, Permission, ROOT, permission_type};
use folkmoot_core::mvcc::quota::{Quota, QuotaId};
use parking_lot::Mutex;

use crate::config::{ANY_SERVICE, QUOTA_BYTES_DEFAULT, SERVICE_ROLE_PREFIX, Settings};
use crate::member::NodeHandle;
use crate::wire::prefix_end;

/// By default, a service may take this part of the store's quota.
const STORE_PART: u64 = 16;
/// Small keys would fill a member's memory long before they reach that size.
const KEYS_DEFAULT: u64 = 100_000;

/// The quotas that the key store has for services.
pub struct ServiceQuotas {
    /// The configured limits, followed by the defaults.
    limits: Vec<Quota>,
    /// The version of users and roles that `by_role` reflects.
    version: AtomicU64,
    by_role: Mutex<BTreeMap<Arc<str>, RoleQuotas>>,
}

struct RoleQuotas {
    prefixes: Vec<Bytes>,
    ids: [QuotaId; 2],
}

impl ServiceQuotas {
    pub(super) fn new(settings: &Settings) -> Self {
        let bytes = settings.quota_bytes.unwrap_or(QUOTA_BYTES_DEFAULT as u64) / STORE_PART;
        let defaults = format!("{ANY_SERVICE}:keys={KEYS_DEFAULT},{ANY_SERVICE}:bytes={bytes}");
        let defaults = Quota::parse_list(&defaults).expect("has the right form");
        let limits = [settings.config.service_quotas.clone(), defaults].concat();
        Self { limits, version: AtomicU64::new(0), by_role: Mutex::default() }
    }

    /// Brings the quotas up to date with the roles. Costs one atomic load if nothing has changed.
    pub fn follow_roles(&self, node: &NodeHandle) {
        // The state is at least as new as a version that was read before it.
        let version = node.authenticator().version();
        if self.version.load(Ordering::Acquire) == version {
            return;
        }
        let mut by_role = self.by_role.lock();
        let state = node.authenticator().load();

        let mut former = std::mem::take(&mut *by_role);
        for (name, prefixes) in counted_prefixes(&state) {
            let entry = if former.get(name).is_some_and(|known| known.prefixes == prefixes) {
                former.remove(name).expect("was just found")
            } else {
                let ids = self.quotas_of(name, &prefixes).map(|quota| node.reader().add_quota(quota));
                RoleQuotas { prefixes, ids }
            };
            by_role.insert(Arc::clone(name), entry);
        }
        for id in former.into_values().flat_map(|known| known.ids) {
            node.reader().remove_quota(id);
        }
        self.version.store(version, Ordering::Release);
    }

    fn quotas_of(&self, name: &str, prefixes: &[Bytes]) -> [Quota; 2] {
        ["keys", "bytes"].map(|unit| {
            let find = |subject: &str| {
                self.limits.iter().find(|limit| limit.subject == subject && limit.unit() == unit)
            };
            let limit = find(&name[SERVICE_ROLE_PREFIX.len()..]).or_else(|| find(ANY_SERVICE));
            limit.expect("each unit has a default").for_role(name, prefixes.to_vec())
        })
    }
}

/// Returns the prefixes that count for each service: those that it may write, unless they enclose another service's.
/// Otherwise one full service would fill the quota of the agents, which register all others.
fn counted_prefixes(state: &Auth) -> Vec<(&Arc<str>, Vec<Bytes>)> {
    let roles = state.roles().filter(|(name, _)| name.starts_with(SERVICE_ROLE_PREFIX));
    let writable =
        roles.map(|(name, role)| (name, role.permissions.iter().filter_map(writable_prefix).collect()));
    let mut services: Vec<(_, Vec<Bytes>)> = writable.collect();

    let mut owners: BTreeMap<Bytes, BTreeSet<&Arc<str>>> = BTreeMap::new();
    for (name, prefixes) in &services {
        for prefix in prefixes {
            owners.entry(prefix.clone()).or_default().insert(name);
        }
    }
    for (name, prefixes) in &mut services {
        prefixes.retain(|prefix| {
            let later = owners.range::<Bytes, _>((Bound::Excluded(prefix), Bound::Unbounded));
            let mut enclosed = later.take_while(|(other, _)| other.starts_with(prefix));
            enclosed.all(|(_, names)| names.contains(name))
        });
    }
    services
}

fn writable_prefix(permission: &Permission) -> Option<Bytes> {
    let is_prefix = permission.range_end == prefix_end(&permission.key);
    (is_prefix && permission.kind != permission_type::READ).then(|| permission.key.clone())
}

/// Returns the roles of a caller that is subject to the quota of a service; empty for any other.
pub(super) fn limited_roles<'a>(state: &'a Auth, caller: &Caller) -> &'a [Arc<str>] {
    let Caller::User(identity) = caller else { return &[] };
    let is_service = |role: &Arc<str>| role.starts_with(SERVICE_ROLE_PREFIX);
    match state.user(&identity.name) {
        Some(user) if user.roles.iter().any(is_service) && !user.has_role(ROOT) => &user.roles,
        _ => &[],
    }
}
