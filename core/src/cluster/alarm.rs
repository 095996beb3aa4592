//! Replicated alarms. An alarm names one member but affects the whole cluster until it is explicitly deactivated.

use std::collections::BTreeSet;

use crate::types::MemberId;

/// Kind of an alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(i32)]
pub enum AlarmKind {
    /// The space quota is exceeded.
    NoSpace = 1,
    /// A member's state differs from that of the other members.
    Corrupt = 2,
}

impl AlarmKind {
    /// Returns the name that etcd prints.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }

    /// Converts a wire number; `None` for 0 (no alarm) and unknown numbers.
    pub fn from_wire(number: i32) -> Option<Self> {
        match number {
            1 => Some(Self::NoSpace),
            2 => Some(Self::Corrupt),
            _ => None,
        }
    }
}

/// An active alarm.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Alarm {
    /// Member that the alarm is raised for. As in etcd, the id is not checked against the membership.
    pub member: MemberId,
    /// Kind of the alarm.
    pub kind: AlarmKind,
}

impl Alarm {
    /// Freezes keys and leases during a move between etcd and Folkmoot. Its id distinguishes it from real corruption.
    pub const FENCE: Self = Self { member: MemberId(0xfe4ce), kind: AlarmKind::Corrupt };
}

/// The set of active alarms.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Alarms {
    active: BTreeSet<Alarm>,
}

impl Alarms {
    /// Activates an alarm; has no effect if it is already active.
    pub fn activate(&mut self, alarm: Alarm) {
        self.active.insert(alarm);
    }

    /// Deactivates an alarm and returns whether it was active.
    pub fn deactivate(&mut self, alarm: Alarm) -> bool {
        self.active.remove(&alarm)
    }

    /// Returns whether an alarm of this kind is active for any member.
    pub fn any(&self, kind: AlarmKind) -> bool {
        self.active.iter().any(|alarm| alarm.kind == kind)
    }

    /// Returns the active alarms of one kind, or all if `kind` is `None`.
    pub fn list(&self, kind: Option<AlarmKind>) -> Vec<Alarm> {
        self.active.iter().filter(|alarm| kind.is_none_or(|kind| alarm.kind == kind)).copied().collect()
    }
}
