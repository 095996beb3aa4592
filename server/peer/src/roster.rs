//! Checks connecting members against the current membership.
//!
//! No I/O. Invariants: a removed id is always refused with `Removed`, never with `UnknownMember`. Once a member has
//! connected, any older process of that member with the same disk id is refused.

use std::collections::{BTreeMap, BTreeSet};

use folkmoot_core::types::MemberId;

use crate::config::Identity;
use crate::handshake::{Hello, Refusal, Welcome};
use crate::member::PeerMember;

pub(crate) struct Roster {
    me: Identity,
    /// The other members, each with the id of its disk if known.
    members: BTreeMap<MemberId, Option<u64>>,
    removed: BTreeSet<MemberId>,
    /// The disk id and generation from each member's most recent accepted connection. A member's generation increases
    /// each time it starts.
    newest: BTreeMap<MemberId, (u64, u64)>,
}

impl Roster {
    pub fn new(me: Identity) -> Self {
        Self { me, members: BTreeMap::new(), removed: BTreeSet::new(), newest: BTreeMap::new() }
    }

    /// Replaces the membership.
    pub fn update(&mut self, members: &[PeerMember], removed: &[MemberId]) {
        self.removed = removed.iter().copied().collect();
        self.members = members
            .iter()
            .filter(|member| member.id != self.me.member && !self.removed.contains(&member.id))
            .map(|member| (member.id, member.disk_id))
            .collect();
        self.newest.retain(|id, _| self.members.contains_key(id));
    }

    /// Checks whether a member may connect.
    pub fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        if hello.cluster != self.me.cluster {
            return Err(Refusal::WrongCluster { acceptor: self.me.cluster, dialler: hello.cluster });
        }
        if hello.to != self.me.member {
            return Err(Refusal::NotForMe { acceptor: self.me.member, wanted: hello.to });
        }
        if self.removed.contains(&hello.from) {
            return Err(Refusal::Removed { member: hello.from });
        }
        let Some(expected) = self.members.get(&hello.from) else {
            return Err(Refusal::UnknownMember { member: hello.from });
        };
        check_disk(*expected, hello.disk_id)?;
        match self.newest.get(&hello.from) {
            Some((disk_id, newest)) if *disk_id == hello.disk_id && *newest > hello.generation => {
                Err(Refusal::OldGeneration { newest: *newest, found: hello.generation })
            }
            _ => Ok(()),
        }
    }

    /// Records the disk id and generation of a member that passed [`Self::check`] and is connected.
    pub fn saw(&mut self, hello: &Hello) {
        self.newest.insert(hello.from, (hello.disk_id, hello.generation));
    }

    /// Checks that the member that answered is the one that was dialled. The other side runs a similar check, but
    /// cannot detect that its own disk was wiped, so the disk id must be checked here.
    pub fn check_welcome(&self, wanted: &PeerMember, welcome: &Welcome) -> Result<(), Refusal> {
        if welcome.cluster != self.me.cluster {
            return Err(Refusal::WrongCluster { acceptor: welcome.cluster, dialler: self.me.cluster });
        }
        if welcome.member != wanted.id {
            return Err(Refusal::NotForMe { acceptor: welcome.member, wanted: wanted.id });
        }
        check_disk(wanted.disk_id, welcome.disk_id)
    }
}

/// Checks the disk id of a member. Any id passes while the expected one is unknown.
pub(crate) fn check_disk(expected: Option<u64>, found: u64) -> Result<(), Refusal> {
    match expected {
        Some(expected) if expected != found => Err(Refusal::DiskReplaced { expected, found }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::types::ClusterId;

    use super::*;

    const ME: Identity = Identity { cluster: ClusterId(9), member: MemberId(1), generation: 1, disk_id: 100 };

    fn hello() -> Hello {
        Hello {
            cluster: ClusterId(9),
            from: MemberId(2),
            to: MemberId(1),
            generation: 5,
            disk_id: 200,
            nonce: 0,
        }
    }

    fn roster(disk_id: Option<u64>) -> Roster {
        let mut roster = Roster::new(ME);
        let me = PeerMember { id: MemberId(1), urls: vec![], disk_id: None };
        let other = PeerMember { id: MemberId(2), urls: vec![], disk_id };
        let gone = PeerMember { id: MemberId(3), urls: vec![], disk_id: None };
        roster.update(&[me, other, gone], &[MemberId(3)]);
        roster
    }

    #[test]
    fn only_a_current_member_with_its_disk_may_connect() {
        assert_eq!(roster(None).check(&hello()), Ok(()));
        let roster = roster(Some(200));
        assert_eq!(roster.check(&hello()), Ok(()));
        let refused = |change: fn(&mut Hello)| {
            let mut hello = hello();
            change(&mut hello);
            roster.check(&hello).unwrap_err()
        };
        let acceptor = ClusterId(9);
        let dialler = ClusterId(8);
        assert_eq!(refused(|h| h.cluster = ClusterId(8)), Refusal::WrongCluster { acceptor, dialler });
        let acceptor = MemberId(1);
        let wanted = MemberId(7);
        assert_eq!(refused(|h| h.to = MemberId(7)), Refusal::NotForMe { acceptor, wanted });
        assert_eq!(refused(|h| h.from = MemberId(3)), Refusal::Removed { member: MemberId(3) });
        assert_eq!(refused(|h| h.from = MemberId(4)), Refusal::UnknownMember { member: MemberId(4) });
        assert_eq!(refused(|h| h.from = MemberId(1)), Refusal::UnknownMember { member: MemberId(1) });
        assert_eq!(refused(|h| h.disk_id = 201), Refusal::DiskReplaced { expected: 200, found: 201 });
    }

    #[test]
    fn an_older_generation_of_the_same_disk_is_refused() {
        let mut roster = roster(None);
        roster.saw(&hello());
        assert_eq!(roster.check(&hello()), Ok(()));
        assert_eq!(roster.check(&Hello { generation: 6, ..hello() }), Ok(()));
        let old = Hello { generation: 4, ..hello() };
        assert_eq!(roster.check(&old), Err(Refusal::OldGeneration { newest: 5, found: 4 }));
        assert_eq!(roster.check(&Hello { disk_id: 201, ..old }), Ok(()));
    }

    #[test]
    fn the_responding_member_must_be_the_dialled_member() {
        let wanted = PeerMember { id: MemberId(2), urls: vec![], disk_id: Some(200) };
        let welcome =
            Welcome { cluster: ClusterId(9), member: MemberId(2), generation: 1, disk_id: 200, nonce: 0 };
        let check = |welcome: Welcome| roster(None).check_welcome(&wanted, &welcome);
        assert_eq!(check(welcome), Ok(()));
        assert!(matches!(
            check(Welcome { cluster: ClusterId(8), ..welcome }),
            Err(Refusal::WrongCluster { .. })
        ));
        assert!(matches!(check(Welcome { member: MemberId(3), ..welcome }), Err(Refusal::NotForMe { .. })));
        assert!(matches!(check(Welcome { disk_id: 1, ..welcome }), Err(Refusal::DiskReplaced { .. })));
    }
}
