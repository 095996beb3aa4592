//! The settings that must agree between members, which `folkmoot inspect` compares.
//!
//! A setting belongs here if it governs the whole cluster, so that a difference makes the outcome depend on which member
//! leads or gets the request. Settings that fit a member to its machine don't.
//!
//! Invariants:
//! - Each value is the one in effect, so two spellings of it are equal.
//! - Every user may read the values. They contain no secret, no hash of one, and no key prefix.

use std::time::Duration;

use folkmoot_diagnosis::{CLUSTER_FILE, LISTED_VOTERS};
use folkmoot_proto::etcdserverpb::SharedSetting;
use sha2::{Digest as _, Sha256};

use crate::config::{AutoCompaction, Backups, Gate, Settings, ca_fingerprint};
use crate::member::NodeHandle;

const NONE: &str = "none";

/// Returns this member's values. It leaves out the settings that have no effect on it.
pub(super) fn shared_settings(node: &NodeHandle) -> Vec<SharedSetting> {
    let settings = node.settings();
    let members = node.status().members();
    let is_observer = members.iter().any(|member| member.id == node.member_id() && member.observer);

    let mut all = for_requests(node);
    all.extend(for_cluster_file(node));
    if !is_observer {
        all.extend(for_leading(settings));
        all.extend(for_backups(&settings.config.backups));
    }
    all
}

fn for_requests(node: &NodeHandle) -> Vec<SharedSetting> {
    let Settings { config, quota_bytes, .. } = node.settings();
    let quota = quota_bytes.map_or(NONE.into(), |bytes| bytes.to_string());
    let issuers = node.authenticator().issuers().iter().map(|issuer| issuer.fingerprint);

    vec![
        setting("--quota-backend-bytes", quota),
        setting("--compact-near-quota", config.compact_near_quota != Some(false)),
        setting("--prefix-quotas", hash_of_set(config.prefix_quotas.iter().map(ToString::to_string))),
        setting("--service-quotas", hash_of_set(config.service_quotas.iter().map(ToString::to_string))),
        setting("--max-request-bytes", config.max_request_bytes),
        setting("--max-txn-ops", config.max_txn_ops),
        setting("--max-leases", config.limits.leases),
        setting("--max-users", config.limits.users),
        setting("--max-roles", config.limits.roles),
        setting("--auth-token", node.authenticator().token_kind()),
        setting("--auth-token-ttl", config.auth_token_ttl.as_secs()),
        setting("--issuers-file", hash_of_set(issuers)),
    ]
}

fn for_cluster_file(node: &NodeHandle) -> Vec<SharedSetting> {
    let Some(file) = &node.settings().config.cluster_file else { return Vec::new() };
    let listed_voters = node.counters().next_start.listed_voters.lock().clone();
    vec![
        setting(
            CLUSTER_FILE,
            format!(
                "{} and version {} of the secrets {}",
                ca_fingerprint(&file.ca),
                file.listing.lineage.len(),
                file.listing.checksum()
            ),
        ),
        setting(LISTED_VOTERS, listed_voters.as_ref().unwrap_or(&file.listing.voters)),
    ]
}

fn for_leading(settings: &Settings) -> Vec<SharedSetting> {
    let config = &settings.config;
    let retention = match settings.auto_compaction {
        AutoCompaction::Off => NONE.into(),
        AutoCompaction::Periodic(period) => seconds(period),
        AutoCompaction::Revision(count) => format!("{count} revisions"),
    };
    let has_checkpoints = config.feature_gates.is_on(Gate::LeaseCheckpoint);

    vec![
        setting("--election-timeout", config.election_ms),
        setting("--heartbeat-interval", config.heartbeat_ms),
        setting("--auto-compaction-retention", retention),
        setting("--max-learners", config.max_learners),
        setting("--strict-reconfig-check", config.strict_reconfig_check),
        setting("--feature-gates", format!("LeaseCheckpoint={has_checkpoints}")),
    ]
}

/// The destination and the key have a check of their own.
fn for_backups(backups: &Backups) -> Vec<SharedSetting> {
    if backups.to.is_empty() {
        return Vec::new();
    }
    vec![
        setting("--backup-interval", seconds(backups.interval)),
        setting("--backup-changes-interval", seconds(backups.changes_interval)),
        setting("--backup-keep", &backups.keep),
    ]
}

fn setting(flag: &str, value: impl ToString) -> SharedSetting {
    SharedSetting { flag: flag.into(), value: value.to_string() }
}

fn seconds(duration: Duration) -> String {
    format!("{}s", duration.as_secs_f64())
}

/// Returns a short hash that doesn't depend on the order of the items.
fn hash_of_set(items: impl Iterator<Item = impl AsRef<[u8]>>) -> String {
    let hashes =
        items.map(|item| u32::from_be_bytes(*Sha256::digest(item).first_chunk().expect("has 32 bytes")));
    hashes.reduce(u32::wrapping_add).map_or(NONE.into(), |hash| format!("hash {hash:08x}"))
}
