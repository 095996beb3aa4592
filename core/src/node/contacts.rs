//! Tracks whether the other members are reachable: how long each has been continuously connected, and whether it
//! responds to this member while this member is the leader.
//!
//! Receiving messages from a peer does not prove that it is reachable: its peer URL could be wrong, for example. Only a
//! response to this leader's messages shows that both directions work.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::types::{Instant64, MemberId};

/// Time without a message after which a connection counts as lost. Members send each other a message at least once a
/// second.
pub const SILENCE: Duration = Duration::from_millis(2500);

#[derive(Clone, Copy)]
struct Contact {
    since: Instant64,
    last: Instant64,
    /// When the peer last responded to a message that this member sent as leader.
    responded: Option<Instant64>,
    /// Whether the connection was lost after the last message.
    lost: bool,
}

/// Reachability of a member, as seen by this leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Unreachable since this time.
    Away(Instant64),
    /// Connected, but it has not had time to answer this leader yet.
    Awaited,
    /// Reachable without a pause since this time.
    InTouch(Instant64),
}

/// Contact times of all other members.
#[derive(Default)]
pub struct Contacts {
    by_id: BTreeMap<MemberId, Contact>,
    /// Time at which this member last became leader.
    leads_since: Instant64,
}

impl Contacts {
    /// Records a message from another member.
    pub fn received(&mut self, from: MemberId, now: Instant64) {
        let new = Contact { since: now, last: now, responded: None, lost: false };
        let contact = self.by_id.entry(from).or_insert(new);
        if contact.lost {
            *contact = new;
        } else if now.since(contact.last) > SILENCE {
            contact.since = now;
        }
        contact.last = now;
    }

    /// Records that a peer responded to a message that this member sent as leader.
    pub fn responded(&mut self, from: MemberId, now: Instant64) {
        if let Some(contact) = self.by_id.get_mut(&from) {
            contact.responded = Some(now);
        }
    }

    /// Records that this member became leader. Responses from its earlier terms no longer count.
    pub fn leads(&mut self, now: Instant64) {
        self.leads_since = now;
        self.by_id.values_mut().for_each(|contact| contact.responded = None);
    }

    /// Records the loss of a connection.
    pub fn lost(&mut self, id: MemberId) {
        if let Some(contact) = self.by_id.get_mut(&id) {
            contact.lost = true;
        }
    }

    /// Forgets a member that was removed from the cluster.
    pub fn forget(&mut self, id: MemberId) {
        self.by_id.remove(&id);
    }

    /// Returns how long each member has been reachable. This is passed to the next leader during a leadership transfer.
    pub fn ages(&self, now: Instant64) -> Vec<(MemberId, Duration)> {
        let age = |id: &MemberId| match self.reach(*id, now) {
            Reach::InTouch(since) => Some((*id, now.since(since))),
            _ => None,
        };
        self.by_id.keys().filter_map(age).collect()
    }

    /// Takes over the contact times of the previous leader. Each peer gets credit for the time it was reachable from
    /// that leader, even if it connected to this member more recently.
    pub fn inherit(&mut self, ages: &[(MemberId, Duration)], now: Instant64) {
        for (id, age) in ages {
            let since = Instant64(now.0.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
            let new = Contact { since, last: now, responded: None, lost: false };
            let contact = self.by_id.entry(*id).or_insert(new);
            if !contact.lost && now.since(contact.last) <= SILENCE {
                contact.since = contact.since.min(since);
            }
        }
    }

    /// Returns whether and since when a member is reachable.
    pub fn reach(&self, id: MemberId, now: Instant64) -> Reach {
        let Some(contact) = self.by_id.get(&id) else { return Reach::Away(self.leads_since) };
        let responded = contact.responded.unwrap_or(self.leads_since.max(contact.since));
        if contact.lost || now.since(contact.last) > SILENCE {
            Reach::Away(contact.last)
        } else if now.since(responded) > SILENCE {
            Reach::Away(responded)
        } else if contact.responded.is_none() {
            Reach::Awaited
        } else {
            Reach::InTouch(contact.since)
        }
    }

    /// Returns whether a member is reachable, or is connected and has not had time to respond yet.
    pub fn is_reachable(&self, id: MemberId, now: Instant64) -> bool {
        !matches!(self.reach(id, now), Reach::Away(_))
    }

    /// Whether any message of a member has arrived during the last `time`.
    pub fn has_sent_within(&self, id: MemberId, time: Duration, now: Instant64) -> bool {
        self.by_id.get(&id).is_some_and(|contact| now.since(contact.last) <= time)
    }

    /// Whether a member has answered this leader during the last `time`.
    pub fn has_responded_within(&self, id: MemberId, time: Duration, now: Instant64) -> bool {
        let responded =
            self.by_id.get(&id).filter(|contact| !contact.lost).and_then(|contact| contact.responded);
        responded.is_some_and(|responded| now.since(responded) <= time)
    }

    /// Whether a member has answered this leader after `moment`.
    pub fn has_responded_after(&self, id: MemberId, moment: Instant64) -> bool {
        self.by_id.get(&id).is_some_and(|contact| !contact.lost && contact.responded > Some(moment))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_touch_for(contacts: &Contacts, id: MemberId, now: Instant64) -> Duration {
        match contacts.reach(id, now) {
            Reach::InTouch(since) => now.since(since),
            _ => Duration::ZERO,
        }
    }

    #[test]
    fn a_long_silence_resets_the_contact_duration() {
        let at = |millis: u64| Instant64(millis * 1_000_000);
        let mut contacts = Contacts::default();
        let id = MemberId(1);
        assert_eq!(in_touch_for(&contacts, id, at(5)), Duration::ZERO);
        for second in 1..=6 {
            contacts.received(id, at(second * 1000));
            contacts.responded(id, at(second * 1000));
        }
        assert_eq!(in_touch_for(&contacts, id, at(6500)), Duration::from_millis(5500));
        assert_eq!(in_touch_for(&contacts, id, at(9000)), Duration::ZERO);
        contacts.received(id, at(9000));
        contacts.responded(id, at(9000));
        assert_eq!(in_touch_for(&contacts, id, at(9500)), Duration::from_millis(500));
        contacts.lost(id);
        assert!(!contacts.is_reachable(id, at(9500)));
        contacts.received(id, at(9600));
        contacts.responded(id, at(9600));
        assert_eq!(in_touch_for(&contacts, id, at(9700)), Duration::from_millis(100));
    }

    #[test]
    fn a_member_that_sends_but_never_responds_is_unreachable() {
        let at = |millis: u64| Instant64(millis * 1_000_000);
        let mut contacts = Contacts::default();
        let id = MemberId(1);
        for second in 1..=6 {
            contacts.received(id, at(second * 1000));
            contacts.responded(id, at(second * 1000));
        }
        contacts.leads(at(6500));
        assert!(contacts.reach(id, at(6600)) == Reach::Awaited);
        assert_eq!(in_touch_for(&contacts, id, at(6600)), Duration::ZERO, "no response in this term yet");
        contacts.received(id, at(8000));
        contacts.received(id, at(9500));
        assert!(!contacts.is_reachable(id, at(9600)));
        contacts.responded(id, at(9700));
        assert_eq!(in_touch_for(&contacts, id, at(9700)), Duration::from_millis(8700));
    }

    #[test]
    fn a_member_is_unreachable_since_its_last_message_or_response() {
        let at = |millis: u64| Instant64(millis * 1_000_000);
        let mut contacts = Contacts::default();
        let id = MemberId(1);
        contacts.leads(at(1000));
        assert_eq!(contacts.reach(id, at(9000)), Reach::Away(at(1000)));
        contacts.received(id, at(2000));
        contacts.responded(id, at(2000));
        contacts.received(id, at(5000));
        assert_eq!(contacts.reach(id, at(5000)), Reach::Away(at(2000)), "the member sends no responses");
        contacts.lost(id);
        assert_eq!(contacts.reach(id, at(5001)), Reach::Away(at(5000)));
    }

    #[test]
    fn a_new_leader_inherits_the_contact_durations_of_the_old_leader() {
        let at = |millis: u64| Instant64(millis * 1_000_000);
        let mut old = Contacts::default();
        let mut new = Contacts::default();
        let early = MemberId(1);
        let late = MemberId(2);
        let silent = MemberId(3);
        for second in 1..=6 {
            old.received(early, at(second * 1000));
            old.responded(early, at(second * 1000));
        }
        new.received(early, at(5000));
        new.received(late, at(5500));
        new.received(silent, at(1000));
        let mut ages = old.ages(at(6000));
        assert_eq!(ages, [(early, Duration::from_secs(5))]);
        ages.push((silent, Duration::from_secs(5)));
        new.inherit(&ages, at(6000));
        new.leads(at(6000));
        for id in [early, late, silent] {
            new.received(id, at(6100));
            new.responded(id, at(6100));
        }
        assert_eq!(new.reach(early, at(6100)), Reach::InTouch(at(1000)));
        assert_eq!(new.reach(late, at(6100)), Reach::InTouch(at(5500)));
        assert_eq!(new.reach(silent, at(6100)), Reach::InTouch(at(6100)), "a silence resets the duration");
    }
}
