//! One of the processes that serve an instance.

use std::fmt;

use serde::Deserialize as _;
use serde_json::Value;

use super::instance::Health;
use super::reason::HealthReport;
use crate::os;

/// A registration's entry in the record of its instance.
///
/// It is stored as the string `<id> <lease> <pid>@<pid namespace> <health> [<reason>]`. An object for each worker would
/// exceed the limits within which readers parse a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Worker {
    /// Random, and the same in all sessions of a registration.
    pub id: String,
    pub lease: i64,
    pub pid: u32,
    /// Identifies the machine and container in which `pid` is valid. Empty if they are unknown.
    pub pid_namespace: String,
    pub health: Health,
    pub reason: String,
}

impl Worker {
    pub(super) fn parse(entry: &str) -> Option<Self> {
        let mut fields = entry.splitn(5, ' ');
        let id = fields.next()?.to_owned();
        let lease = u64::from_str_radix(fields.next()?, 16).ok()?.cast_signed();
        let (pid, pid_namespace) = fields.next()?.split_once('@')?;
        let health = Health::deserialize(Value::from(fields.next()?.to_ascii_uppercase())).ok()?;
        let reason = health.because(fields.next().unwrap_or_default()).reason;

        let pid = pid.parse().ok()?;
        (lease != 0).then(|| Self { id, lease, pid, pid_namespace: pid_namespace.to_owned(), health, reason })
    }

    pub(super) fn report(&self) -> HealthReport {
        self.health.because(&self.reason)
    }

    /// Returns whether this worker can see that the process of `sibling` has exited. Sends no request.
    pub(super) fn sees_exit_of(&self, sibling: &Self) -> bool {
        #[cfg(test)]
        if crate::virtual_store::elapsed().is_some() {
            return crate::virtual_store::with(|store| store.leases_of_exited.contains(&sibling.lease));
        }
        let is_local = !self.pid_namespace.is_empty() && sibling.pid_namespace == self.pid_namespace;
        is_local && os::has_exited(sibling.pid)
    }
}

impl fmt::Display for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, lease, pid, pid_namespace, health, reason } = self;
        // In lower case, so that an operator who replaces `UP` in the record changes only the instance's health.
        let health = format!("{health:?}").to_ascii_lowercase();
        let separator = if reason.is_empty() { "" } else { " " };
        write!(f, "{id} {lease:x} {pid}@{pid_namespace} {health}{separator}{reason}")
    }
}
