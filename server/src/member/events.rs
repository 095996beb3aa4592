//! The latest changes of the cluster that this member has seen. They are not replicated, and end with the process.

use std::collections::{BTreeSet, VecDeque};

use folkmoot_core::cluster::{AlarmKind, Member};
use folkmoot_core::node::OutOfService;
use folkmoot_core::types::MemberId;

/// Most events in the ring. A further one replaces the oldest.
const EVENTS_MAX: usize = 1000;

/// A change that concerns one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// This member has started.
    Started,
    /// The member leads in this term.
    LeaderElected(u64),
    /// The member no longer leads, and has no known successor.
    LeaderLost,
    /// The member was added to the cluster.
    Added,
    /// The learner became a voter.
    Promoted,
    /// The member was removed from the cluster.
    Removed,
    /// The connection to the member has ended.
    Unreachable,
    /// The member is connected again.
    Reachable,
    /// An alarm was raised for the member.
    AlarmRaised(AlarmKind),
    /// An alarm of the member was cleared.
    AlarmCleared(AlarmKind),
    /// This member has found damage in its data.
    Damaged,
    /// This member has replaced its damaged data.
    Repaired,
    /// This member has begun to send its clients to the others.
    OutOfService(OutOfService),
    /// This member serves clients again.
    BackInService,
    /// The ring of this member has dropped events up to this time.
    EventsDropped,
}

impl MemberChange {
    /// Returns the `kind` of the event in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::LeaderElected(_) => "leader-elected",
            Self::LeaderLost => "leader-lost",
            Self::Added => "added",
            Self::Promoted => "promoted",
            Self::Removed => "removed",
            Self::Unreachable => "unreachable",
            Self::Reachable => "reachable",
            Self::AlarmRaised(_) => "alarm-raised",
            Self::AlarmCleared(_) => "alarm-cleared",
            Self::Damaged => "damaged",
            Self::Repaired => "repaired",
            Self::OutOfService(_) => "out-of-service",
            Self::BackInService => "back-in-service",
            Self::EventsDropped => "events-dropped",
        }
    }

    /// Returns the change of the member `name` as a sentence.
    pub fn sentence(self, name: &str) -> String {
        match self {
            Self::Started => format!("Member {name} started."),
            // A member that starts cannot see whether the leader is new.
            Self::LeaderElected(term) => format!("Member {name} leads the cluster in term {term}."),
            Self::LeaderLost => format!("Member {name} no longer leads the cluster."),
            Self::Added => format!("Member {name} was added to the cluster."),
            Self::Promoted => format!("Member {name} was promoted to a voter."),
            Self::Removed => format!("Member {name} was removed from the cluster."),
            Self::Unreachable => format!("Member {name} became unreachable."),
            Self::Reachable => format!("Member {name} is reachable again."),
            Self::AlarmRaised(kind) => format!("The alarm {} was raised for member {name}.", kind.name()),
            Self::AlarmCleared(kind) => format!("The alarm {} of member {name} was cleared.", kind.name()),
            Self::Damaged => format!("Member {name} has damaged data."),
            Self::Repaired => format!("Member {name} was repaired with the leader's data."),
            Self::OutOfService(cause) => format!("Member {name} went out of service: {cause}."),
            Self::BackInService => format!("Member {name} is back in service."),
            Self::EventsDropped => format!("Member {name} has dropped its older events of the cluster."),
        }
    }
}

/// A change with its time and its member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberEvent {
    /// Time on this member, in milliseconds since 1970.
    pub time_ms: u64,
    /// The change.
    pub change: MemberChange,
    id: MemberId,
    /// The name at the time of the event, which a removed member has nowhere else.
    name: Option<String>,
}

impl MemberEvent {
    /// Returns the name of the member, or else its id. A new member gets its name in `members` only when it starts.
    pub fn member(&self, members: &[Member]) -> String {
        self.name.clone().or_else(|| name_of(self.id, members)).unwrap_or_else(|| self.id.to_string())
    }
}

fn name_of(id: MemberId, members: &[Member]) -> Option<String> {
    members.iter().find(|member| member.id == id && !member.name.is_empty()).map(|member| member.name.clone())
}

/// The last [`EVENTS_MAX`] events.
pub(super) struct EventRing {
    pub own_id: MemberId,
    events: VecDeque<MemberEvent>,
    /// Time of the last event that was dropped.
    dropped_ms: Option<u64>,
    unreachable: BTreeSet<MemberId>,
}

impl EventRing {
    pub fn new(own_id: MemberId) -> Self {
        Self { own_id, events: VecDeque::new(), dropped_ms: None, unreachable: BTreeSet::new() }
    }

    /// Adds a change of the member `id`, unless it is no news.
    pub fn record(&mut self, time_ms: u64, change: MemberChange, id: MemberId, members: &[Member]) {
        let is_news = match change {
            // The connection to a removed member ends, too.
            MemberChange::Unreachable => {
                members.iter().any(|member| member.id == id) && self.unreachable.insert(id)
            }
            MemberChange::Reachable => self.unreachable.remove(&id),
            MemberChange::Removed => {
                self.unreachable.remove(&id);
                true
            }
            _ => true,
        };
        if !is_news {
            return;
        }

        if self.events.len() == EVENTS_MAX {
            self.dropped_ms = self.events.pop_front().map(|event| event.time_ms);
        }
        self.events.push_back(MemberEvent { time_ms, change, id, name: name_of(id, members) });
    }

    /// Returns the events at or after a time, oldest first.
    pub fn since(&self, since_ms: u64) -> Vec<MemberEvent> {
        let change = MemberChange::EventsDropped;
        let gap = self.dropped_ms.map(|time_ms| MemberEvent { time_ms, change, id: self.own_id, name: None });
        gap.iter().chain(&self.events).filter(|event| event.time_ms >= since_ms).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::MemberChange::{EventsDropped, LeaderLost, Reachable, Removed, Unreachable};
    use super::*;

    #[test]
    fn only_a_change_of_the_reachability_of_a_member_is_an_event() {
        let id = MemberId(2);
        let members = [Member { id, name: "m2".into(), ..Member::default() }];
        let mut ring = EventRing::new(MemberId(1));
        for change in [Reachable, Unreachable, Unreachable, Reachable, Reachable, Removed] {
            ring.record(5, change, id, &members);
        }
        ring.record(5, Unreachable, id, &[]);

        let events = ring.since(5);
        let changes: Vec<_> = events.iter().map(|event| event.change).collect();
        assert_eq!(changes, [Unreachable, Reachable, Removed]);
        assert_eq!(events[2].member(&[]), "m2");
    }

    #[test]
    fn a_full_ring_reports_the_gap_to_a_caller_that_misses_events() {
        let mut ring = EventRing::new(MemberId(1));
        for time_ms in 1..=EVENTS_MAX as u64 + 2 {
            ring.record(time_ms, LeaderLost, MemberId(2), &[]);
        }
        assert_eq!(ring.since(0).len(), 1 + EVENTS_MAX);
        assert_eq!(ring.since(2)[0].change, EventsDropped);
        assert_eq!(ring.since(3)[0].change, LeaderLost);
    }
}
