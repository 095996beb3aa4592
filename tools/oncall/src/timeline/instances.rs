//! The events of instances. Performs no I/O.

use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::unstable::KeyChange;

use super::event::{Event, EventKind, detail, with_detail};
use crate::ending::{self, Ending};
use crate::subject::Subject;

/// Returns the service or host and the id, if `key` is that of an instance.
pub(super) fn parse_key(key: &str) -> Option<(Subject, &str)> {
    let (namespace, rest) = key.strip_prefix("services/")?.split_once('/')?;
    let (service, id) = rest.split_once('/')?;
    let has_names = !namespace.is_empty() && !service.is_empty();
    has_names.then(|| (Subject::in_registry(namespace, service), id))
}

/// Returns the events of a change of an instance's key. A quick restart has two: the crash and the registration.
pub(super) fn events(service: &Subject, id: &str, change: &KeyChange) -> Vec<Event> {
    let instance = format!("Instance {} of {service}", detail(id));
    let with_names = |event: Event| {
        let name = if event.is_bad { ending::registered_by(change) } else { None };
        Event { registered_by: name.map(|name| detail(&name)), ..event.about(id) }
    };
    if change.value.is_none() {
        return vec![with_names(ended(service, &instance, change, ending::of_instance(change)))];
    }

    let old = ending::instance_before(change);
    let new = ending::instance_after(change);
    let crash = ending::before_restart(change, old.as_ref(), new.as_ref());
    let crash = crash.map(|ending| ended(service, &instance, change, ending));
    let update = written(service, &instance, change, old, new);
    crash.into_iter().chain(update).map(with_names).collect()
}

/// Returns the event of a put; `None` if callers see no difference.
fn written(
    service: &Subject,
    instance: &str,
    change: &KeyChange,
    old: Option<Instance>,
    new: Option<Instance>,
) -> Option<Event> {
    let Some(new) = new else {
        // Only the first of several damaged values is an event.
        let was_damaged = change.previous.is_some() && old.is_none();
        return (!was_damaged).then(|| Event::damaged(change, service));
    };

    let (kind, text) = match old {
        Some(old) if old.incarnation != new.incarnation => {
            (EventKind::InstanceRegistered, format!("{instance} registered again {}", arrival(&new)))
        }
        Some(old) if old.health != new.health => {
            let text = format!("{instance} went from {} to {}", name_of(old.health), state(&new));
            (EventKind::InstanceHealthChanged, text)
        }
        Some(old) => (EventKind::InstanceUpdated, format!("{instance} now has {}", differences(&old, &new)?)),
        None => (EventKind::InstanceRegistered, format!("{instance} registered {}", arrival(&new))),
    };

    let is_failing = matches!(new.health, Health::Down | Health::Degraded);
    let is_bad = is_failing && kind != EventKind::InstanceUpdated;
    Some(Event { is_bad, ..Event::of(change, kind, service, &text) })
}

fn ended(service: &Subject, instance: &str, change: &KeyChange, ending: Ending) -> Event {
    let lost = |text: String| Event::of(change, EventKind::InstanceLost, service, &text).bad();
    match ending {
        Ending::Restarted => lost(format!("{instance} crashed and was restarted")),
        Ending::Expired => lost(format!("{instance} was lost: its lease expired")),
        Ending::AgentLost(host) => lost(ending::describe_lost_agent(instance, &host)),
        Ending::LockedOut(token) => lost(ending::describe_expiry(instance, Some(&token))),
        Ending::Failed(reason) => lost(with_detail(format!("{instance} ended while it was DOWN"), &reason)),
        Ending::Orderly => {
            // Without revision metadata, an expiry looks the same as a deregistration.
            let verb = if change.revision_meta.time_ms.is_some() { "deregistered" } else { "is gone" };
            Event::of(change, EventKind::InstanceDeregistered, service, &format!("{instance} {verb}"))
        }
    }
}

/// Describes a new instance, as in `at 10.0.0.7:80 with version 2, and is UP`.
fn arrival(instance: &Instance) -> String {
    let version = match instance.version.as_str() {
        "" => String::new(),
        version => format!(" with version {}", detail(version)),
    };
    format!("at {}{version}, and is {}", instance.addr(), state(instance))
}

pub(super) fn state(instance: &Instance) -> String {
    with_detail(name_of(instance.health).to_owned(), &instance.reason)
}

/// Lists the new address, version and weight; `None` if all are unchanged.
fn differences(old: &Instance, new: &Instance) -> Option<String> {
    let mut parts = Vec::new();
    if old.addr() != new.addr() {
        parts.push(format!("address {}", new.addr()));
    }
    if old.version != new.version {
        parts.push(format!("version {}", detail(&new.version)));
    }
    if old.weight != new.weight {
        parts.push(format!("weight {}", new.weight));
    }
    (!parts.is_empty()).then(|| parts.join(" and "))
}

fn name_of(health: Health) -> &'static str {
    match health {
        Health::Starting => "STARTING",
        Health::Up => "UP",
        Health::Degraded => "DEGRADED",
        Health::Draining => "DRAINING",
        Health::Down => "DOWN",
        Health::Maintenance => "MAINTENANCE",
    }
}
