//! The record of a link in the local store. It ties the name to one source, and carries a leader's state to the next.
//!
//! The keys are `.folkmoot/links/<name>/status`, and the election below `.folkmoot/links/<name>/leader/`.

use std::time::Duration;

use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::{GetOptions, Pages};
use folkmoot_client::{Client, Compare, Delete, Get, Is, KeyValue, Keys, Put, Txn};
use folkmoot_text::shell_word;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::state::now_ms;
use crate::to_registry::BATCH_WRITES_MAX;
use crate::{Direction, Error, Link, Result, copy};

/// The prefix of the keys of all links.
pub const LINKS_PREFIX: &str = ".folkmoot/links/";
const STATUS_SUFFIX: &str = "/status";
const STATUS_BYTES_MAX: usize = 16 << 10;
/// A leader reports every 10 s, and its successor may need a session's TTL to take over.
const SILENCE_MS_MAX: i64 = 30_000;

/// What a link copies, and how well that works. Times are in milliseconds since 1970, on the leader's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Random. Marks the link's objects in Kubernetes, where links of other stores may have the same name.
    pub id: String,
    /// The source, for people.
    pub source: String,
    /// The destination, for people.
    pub destination: String,
    /// The local namespace that has the copies; `None` if they are in Kubernetes.
    pub namespace: Option<String>,
    /// Hashes of the source and the destination. A replica must share one of them.
    pub fingerprints: Vec<String>,
    /// The instance id of the last leader.
    pub leader: String,
    /// When the leader wrote this record, which it does at least every 10 s.
    pub reported_ms: i64,
    /// When the source was last known to be read up to date.
    pub read_ms: i64,
    /// The copies have all changes that the source had at this time.
    pub synced_ms: i64,
    /// A revision by which the current lag had begun; 0 while the link keeps up.
    pub lag_revision: i64,
    /// Number of copied instances.
    pub instances: usize,
    /// Why the source can't be read, or the destination can't be written.
    pub failure: Option<String>,
    /// What the link was asked to copy, and doesn't.
    pub omission: Option<Omission>,
}

/// The services that a link can't find, and the instances that it leaves out in whole or in part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Omission {
    /// Their number.
    pub count: usize,
    /// The first of each kind, with their reasons.
    pub example: String,
    /// Since when there have been any.
    pub since_ms: i64,
    /// A revision by which there were any.
    pub revision: i64,
}

impl Status {
    /// Returns the name of the link, if this is the key of a status.
    pub fn name_of(key: &[u8]) -> Option<&str> {
        let name = str::from_utf8(key).ok()?.strip_prefix(LINKS_PREFIX)?.strip_suffix(STATUS_SUFFIX)?;
        crate::slices::is_label_value(name).then_some(name)
    }

    /// Decodes the value of a status key. Returns `None` if it is damaged.
    pub fn read(kv: &KeyValue) -> Option<Self> {
        if kv.value.len() > STATUS_BYTES_MAX {
            return None;
        }
        serde_json::from_slice(&kv.value)
            .ok()
            .filter(|status: &Self| crate::slices::is_label_value(&status.id))
    }

    /// Returns whether no leader has reported for so long that the link must be down.
    pub fn is_silent(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.reported_ms) > SILENCE_MS_MAX
    }

    /// Returns how old the copies may be. It is a few seconds for a healthy link, which checks its source at intervals.
    pub fn lag(&self, now_ms: i64) -> Duration {
        let until_ms = if self.is_silent(now_ms) { now_ms } else { self.reported_ms };
        Duration::from_millis(until_ms.saturating_sub(self.synced_ms).max(0).unsigned_abs())
    }

    pub(crate) fn key(name: &str) -> String {
        format!("{LINKS_PREFIX}{name}{STATUS_SUFFIX}")
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a status has only texts and numbers")
    }

    /// Returns the status of a link that has never run.
    fn new(link: &Link) -> Self {
        let local = link.namespace.clone();
        let (other, identities) = match &link.direction {
            Direction::FromCluster { client, endpoints, namespace } => {
                // Only a framework's namespace can have a slash, and its colon comes first, so this is unambiguous.
                let namespace =
                    client.environment().map_or(namespace.clone(), |name| format!("{name}/{namespace}"));
                let without_scheme = |endpoint: &String| {
                    format!(
                        "{} {namespace}",
                        endpoint.split_once("://").map_or(&**endpoint, |(_, rest)| rest)
                    )
                };
                let first = endpoints.first().map_or("", String::as_str);
                (format!("{first}/{namespace}"), Vec::from_iter(endpoints.iter().map(without_scheme)))
            }
            Direction::FromKubernetes(kubernetes) | Direction::ToKubernetes(kubernetes) => {
                let namespace = &kubernetes.namespace;
                let identities = kubernetes.identities.iter().map(|cluster| format!("{cluster} {namespace}"));
                (format!("kubernetes/{namespace}"), identities.collect())
            }
        };

        let is_outbound = matches!(link.direction, Direction::ToKubernetes(_));
        let fingerprint = |identity: &String| short_hash(&format!("{is_outbound} {local} {identity}"));
        let now_ms = now_ms();
        Self {
            id: format!("{:016x}", rand::random::<u64>()),
            source: if is_outbound { local.clone() } else { other.clone() },
            destination: if is_outbound { other } else { local.clone() },
            fingerprints: identities.iter().map(fingerprint).collect(),
            namespace: (!is_outbound).then_some(local),
            reported_ms: now_ms,
            read_ms: now_ms,
            synced_ms: now_ms,
            ..Self::default()
        }
    }
}

/// Returns 16 hexadecimal digits that stand for a text.
pub(crate) fn short_hash(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text)[..8])
}

/// Returns ` --environment NAME` for a command in advice, or nothing without an environment.
pub(crate) fn environment_flag(store: &Client) -> String {
    store.environment().map(|name| format!(" --environment {name}")).unwrap_or_default()
}

pub(crate) fn election(name: &str) -> String {
    format!("{LINKS_PREFIX}{name}/leader")
}

/// Returns the link's status and its revision, and creates the status if necessary.
///
/// # Errors
/// [`Error::Refused`] if the name belongs to a link with another source or destination.
pub(crate) async fn claim(link: &Link) -> Result<(Status, i64)> {
    let key = Status::key(&link.name);
    let own = Status::new(link);
    loop {
        let response = link.store.get(&key).await?;
        let revision = response.first().map_or(0, |kv| kv.mod_revision);

        let Some(stored) = response.first().and_then(Status::read) else {
            let unchanged = Compare::mod_revision(&key, Is::Equal, revision);
            link.store.commit(Txn::new().when(unchanged).and_then(Put::new(&key, own.encode()))).await?;
            continue;
        };
        if !stored.fingerprints.iter().any(|fingerprint| own.fingerprints.contains(fingerprint)) {
            return Err(Error::Refused(format!(
                "another link has this name; set --name, or stop that link and run `folkmoot link delete{} {}` \
                 source={:?} destination={:?}",
                environment_flag(&link.store),
                shell_word(&link.name),
                stored.source,
                stored.destination
            )));
        }

        // A time in the future, from a wrong clock, would keep the copies of a lost source for too long.
        let now_ms = now_ms();
        let status = Status {
            id: stored.id,
            read_ms: stored.read_ms.min(now_ms),
            synced_ms: stored.synced_ms.min(now_ms),
            lag_revision: stored.lag_revision,
            instances: stored.instances,
            omission: stored.omission,
            ..own
        };
        return Ok((status, revision));
    }
}

/// Deletes a stopped link and its copies in the store. Returns its last status, unless that was damaged.
///
/// # Errors
/// There is no such link, or a replica is running. After any other failure, a repeated call finishes the work.
pub async fn delete(store: &Client, name: &str) -> Result<Option<Status>> {
    let key = Status::key(name);
    let response = store.get(&key).await?;
    let Some(kv) = response.first() else {
        return Err(Error::Failed(format!(
            "link not found, see `folkmoot link list{}` name={name:?}",
            environment_flag(store)
        )));
    };
    let status = Status::read(kv);

    let commit_while_stopped = async |txn: Txn| {
        let no_replica = Compare::absent(Keys::prefix(format!("{}/", election(name))));
        if !store.commit(txn.when(no_replica)).await?.succeeded {
            return Err(Error::Failed(format!("link is running, stop all its replicas first name={name:?}")));
        }
        Ok(())
    };

    // The keys are deleted one by one. Revoking their lease could remove anybody's keys.
    if let Some(namespace) = status.as_ref().and_then(|status| status.namespace.as_ref()) {
        let records = Keys::prefix(Layout::of(namespace).prefix());
        let mut pages = Pages::new(store, records, GetOptions::default());
        while let Some(page) = pages.next().await? {
            let copies: Vec<_> = page.kvs.iter().filter(|kv| copy::belongs_to(kv, name)).collect();
            for batch in copies.chunks(BATCH_WRITES_MAX) {
                let txn = batch.iter().fold(Txn::new(), |txn, kv| txn.and_then(Delete::new(kv.key.clone())));
                commit_while_stopped(txn).await?;
            }
        }
    }
    commit_while_stopped(Txn::new().and_then(Delete::new(&key))).await?;
    Ok(status)
}

/// Returns the number of running replicas.
pub(crate) async fn count_replicas(link: &Link) -> Result<i64> {
    Ok(link.store.get(Get::prefix(format!("{}/", election(&link.name))).count_only()).await?.count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_in_stored_names_never_changes() {
        assert_eq!(short_hash("abc"), "ba7816bf8f01cfea");
    }
}
