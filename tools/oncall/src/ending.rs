//! Tells a crash from an orderly end. Problems and the timeline share this rule.

use bytes::Bytes;
use folkmoot_client::KeyValue;
use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::KeyChange;
use folkmoot_client::unstable::decode::{ElectionRecord, Process};
use folkmoot_client::unstable::registry::{self, Record};

/// Stands for the lease of an earlier record, which the history omits. Without one, the record would read as down.
const ANY_LEASE: i64 = 1;

/// Longest reason of a leader's failure that is shown.
const LEADER_REASON_BYTES_MAX: usize = 100;

/// The way in which an instance has left the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It has deregistered, or was taken out of service before.
    Orderly,
    /// Its lease has expired: the process has died, or was cut off.
    Expired,
    /// It has died, and was restarted before its lease could expire.
    Restarted,
    /// The lease of the agent on this host has expired. The process itself may still run.
    AgentLost(String),
    /// Its lease has expired, because the API token of this name had.
    LockedOut(String),
    /// It has deregistered while it was down, for this reason. The reason may be empty.
    Failed(String),
}

/// Returns the instance as it was before a change; `None` if there was no readable record, or if it is compacted.
pub(crate) fn instance_before(change: &KeyChange) -> Option<Instance> {
    read_instance(change, change.previous.as_ref()?, ANY_LEASE)
}

/// Returns the instance after a change; `None` for a deletion or a damaged record.
pub(crate) fn instance_after(change: &KeyChange) -> Option<Instance> {
    read_instance(change, change.value.as_ref()?, change.lease)
}

/// Returns the instance id of the client that had registered the changed record.
pub(crate) fn registered_by(change: &KeyChange) -> Option<String> {
    let value = change.previous.as_ref().or(change.value.as_ref())?;
    Some(Record::read(&key_value(change, value, ANY_LEASE))?.name)
}

fn read_instance(change: &KeyChange, value: &Bytes, lease: i64) -> Option<Instance> {
    registry::read(&key_value(change, value, lease))
}

fn key_value(change: &KeyChange, value: &Bytes, lease: i64) -> KeyValue {
    KeyValue {
        key: change.key.clone(),
        value: value.clone(),
        create_revision: change.create_revision,
        mod_revision: change.revision,
        version: 0,
        lease,
    }
}

/// Returns the crash that a put reveals, given the instance before and after it.
///
/// An instance keeps its id, so a quick restart replaces the record of its dead workers, and nothing is deleted. Workers
/// that join, leave or take the record over keep its incarnation.
pub(crate) fn before_restart(
    put: &KeyChange,
    old: Option<&Instance>,
    new: Option<&Instance>,
) -> Option<Ending> {
    let (old, new) = old.zip(new)?;
    if old.incarnation == new.incarnation || old.addr() != new.addr() {
        return None;
    }
    // Only a record with workers tells: an agent also replaces its records after an orderly restart.
    for value in [&put.previous, &put.value] {
        Record::read(&key_value(put, value.as_ref()?, ANY_LEASE))?;
    }

    match old.health {
        Health::Draining | Health::Maintenance => None,
        Health::Down => Some(Ending::Failed(old.reason.clone())),
        Health::Starting | Health::Up | Health::Degraded => Some(Ending::Restarted),
    }
}

/// Returns how the instance whose key `deletion` has removed has ended.
pub(crate) fn of_instance(deletion: &KeyChange) -> Ending {
    let last = instance_before(deletion);
    let agent = last.as_ref().and_then(agent_of);
    match last.map(|instance| (instance.health, instance.reason)) {
        // A supervisor may kill a process that drains for too long. It received no requests by then.
        Some((Health::Draining | Health::Maintenance, _)) => Ending::Orderly,
        _ if deletion.revision_meta.is_expiry => {
            let lockout = deletion.revision_meta.expired_token.clone().map(Ending::LockedOut);
            lockout.or(agent.map(Ending::AgentLost)).unwrap_or(Ending::Expired)
        }
        Some((Health::Down, reason)) => Ending::Failed(reason),
        _ => Ending::Orderly,
    }
}

/// Returns the host whose agent has registered an instance, in lower case as in the key of that host.
pub(crate) fn agent_of(instance: &Instance) -> Option<String> {
    (!instance.node.is_empty()).then(|| instance.node.to_ascii_lowercase())
}

/// Says that an instance has expired together with the agent that had registered it.
pub(crate) fn describe_lost_agent(instance: &str, host: &str) -> String {
    format!("{instance} was lost with its agent on host {host}")
}

/// Says why the lease of `holder` has expired.
pub(crate) fn describe_expiry(holder: &str, expired_token: Option<&str>) -> String {
    match expired_token {
        Some(name) => format!("{holder} lost its lease when the API token {name} expired"),
        None => format!("{holder} crashed or was cut off (its lease expired)"),
    }
}

/// Returns the process that the record of an election names.
pub(crate) fn leader_in(record: Option<&[u8]>) -> Option<Process> {
    ElectionRecord::parse(record?).process
}

/// Appends the process to its role, as in `Its leader web-1:42`, if it is known.
pub(crate) fn with_process(role: &str, process: Option<&Process>) -> String {
    process.map_or_else(|| role.to_owned(), |process| format!("{role} {process}"))
}

/// Returns the reason that a leader whose work has failed has left in the record of its election.
pub(crate) fn failure_of_leader(record: Option<&[u8]>) -> Option<String> {
    let reason = ElectionRecord::parse(record?).failure?;
    let shown = reason.get(..LEADER_REASON_BYTES_MAX).unwrap_or(reason);
    Some(String::from_utf8_lossy(shown).into_owned())
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::RevisionMeta;
    use serde_json::json;

    use super::*;

    fn ending(health: Option<&str>, is_expiry: bool) -> Ending {
        let record = |health| json!({ "Addr": "h:1", "Metadata": { "health": health, "reason": "exit 3" } });
        of_instance(&KeyChange {
            key: "services/default/api/a".into(),
            revision: 9,
            create_revision: 2,
            lease: 7,
            value: None,
            previous: health.map(|health| record(health).to_string().into()),
            is_truncated: false,
            revision_meta: RevisionMeta { is_expiry, ..RevisionMeta::default() },
        })
    }

    #[test]
    fn the_last_health_and_the_expiry_decide_the_ending() {
        for (health, deregistered, expired) in [
            (Some("UP"), Ending::Orderly, Ending::Expired),
            (Some("STARTING"), Ending::Orderly, Ending::Expired),
            (Some("DEGRADED"), Ending::Orderly, Ending::Expired),
            (Some("DRAINING"), Ending::Orderly, Ending::Orderly),
            (Some("MAINTENANCE"), Ending::Orderly, Ending::Orderly),
            (Some("DOWN"), Ending::Failed("exit 3".into()), Ending::Expired),
            (None, Ending::Orderly, Ending::Expired),
        ] {
            assert_eq!(ending(health, false), deregistered, "{health:?}");
            assert_eq!(ending(health, true), expired, "{health:?}");
        }
    }
}
