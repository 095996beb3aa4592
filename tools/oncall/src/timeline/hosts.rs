//! The events of hosts. Performs no I/O.

use folkmoot_client::recipes::registry::Health;
use folkmoot_client::unstable::KeyChange;

use super::event::{Event, EventKind};
use super::instances::state;
use crate::ending::{self, Ending};
use crate::subject::Subject;

/// Returns the event of a change of a host's record; `None` if neither its agent nor its health has changed.
pub(super) fn event(host: &Subject, change: &KeyChange) -> Option<Event> {
    let name = host.full_name();
    let agent = format!("The agent of host {name}");
    let event = |kind, text: String| Event::of(change, kind, host, &text);

    if change.value.is_none() {
        let token = change.revision_meta.expired_token.as_deref();
        return Some(match ending::of_instance(change) {
            Ending::Orderly | Ending::Failed(_) => event(EventKind::HostLeft, format!("Host {name} left")),
            _ => event(EventKind::HostLost, ending::describe_expiry(&agent, token)).bad(),
        });
    }

    let old = ending::instance_before(change);
    let Some(new) = ending::instance_after(change) else {
        let was_damaged = change.previous.is_some() && old.is_none();
        return (!was_damaged).then(|| Event::damaged(change, host));
    };

    let state = state(&new);
    let (kind, text) = match old {
        None => (EventKind::HostJoined, format!("Host {name} joined, and is {state}")),
        Some(old) if old.incarnation != new.incarnation => {
            (EventKind::HostChanged, format!("{agent} restarted, and the host is {state}"))
        }
        Some(old) if old.health == new.health => return None,
        Some(_) if new.health == Health::Draining => (EventKind::HostChanged, format!("{agent} stopped")),
        Some(_) => (EventKind::HostChanged, format!("Host {name} is now {state}")),
    };
    Some(Event { is_bad: matches!(new.health, Health::Down | Health::Degraded), ..event(kind, text) })
}
