//! The rules of bootstrap and of `--initial-cluster-state auto`, for the server and the simulator. See
//! `docs/decisions/0041-automatic-membership.md`.
//!
//! A process without data is a [`Newcomer`]. It takes its initial member id only if no initial member has ever voted.
//! Otherwise it offers a new id, which the members add with [`replace`].
//!
//! Invariants:
//! - An id under which a member may have voted or acknowledged an entry never gets a second disk. As with `existing`,
//!   an id from `member add` is protected only once its member has published its name.
//! - The members never remove an id that an operator has added for a newcomer, which may be joining under it.
//! - A newcomer that has offered a new id never takes its initial id, which the members may be removing.

use super::Member;
use crate::mutant::mutant;
use crate::types::{LogIndex, MemberId, Term};

/// An offered id ends in this many bits of the initial id. An id from `member add` is a hash, and almost never does.
const SUFFIX_BITS: u32 = 24;
const SUFFIX_MASK: u64 = (1 << SUFFIX_BITS) - 1;

/// Returns the id that a process offers in place of `initial`. Each process needs its own `number`.
pub fn offered_id(initial: MemberId, number: u64) -> MemberId {
    MemberId(((number << SUFFIX_BITS) | (initial.0 & SUFFIX_MASK)).max(1))
}

/// Returns whether the member at the URLs of `initial` comes from `member add`, and has not published its name yet.
pub fn is_added_by_operator(id: MemberId, name: &str, initial: MemberId) -> bool {
    name.is_empty() && id.0 & SUFFIX_MASK != initial.0 & SUFFIX_MASK
}

/// State that a process reports on its peer port.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Standing {
    /// A member that may have voted, or may have data.
    #[default]
    Used,
    /// This initial member has no data and has never voted. Its data directory may exist.
    Blank(MemberId),
    /// A process without data that waits to be added to an existing cluster.
    Replacing {
        /// Id that follows from its peer URLs and the cluster token.
        initial: MemberId,
        /// Id under which it will join. Each process draws its own.
        offered: MemberId,
    },
}

impl Standing {
    /// Returns the standing of a running member. A restored member starts at the same term and index as a new one.
    pub fn of_member(id: MemberId, term: Term, applied: LogIndex, is_restored: bool) -> Self {
        if term <= Term(1) && applied == LogIndex(1) && !is_restored { Self::Blank(id) } else { Self::Used }
    }
}

/// Response of another initial member to a newcomer.
#[derive(Clone, Debug)]
pub struct Report {
    /// Its standing.
    pub standing: Standing,
    /// Ids in its member table.
    pub members: Vec<MemberId>,
}

/// Next step of a [`Newcomer`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Query the others again.
    Wait,
    /// Write the first rows of the cluster, and start with the initial id.
    Bootstrap,
    /// Start with the offered id, in the cluster of the report at this index.
    Join(usize),
}

/// A process without data. Nothing of it is stored: after a crash, the next process starts over.
#[derive(Clone, Debug)]
pub struct Newcomer {
    /// Id that follows from its peer URLs and the cluster token.
    pub initial: MemberId,
    /// An [`offered_id`] that no other process uses.
    pub offered: MemberId,
    /// Whether there is evidence of an existing cluster. It is never reset.
    pub cluster_exists: bool,
}

impl Newcomer {
    /// Returns the standing to report.
    pub fn standing(&self) -> Standing {
        match self.cluster_exists {
            true => Standing::Replacing { initial: self.initial, offered: self.offered },
            false => Standing::Blank(self.initial),
        }
    }

    /// Decides on the responses of all other initial members, each with its initial id; `None` for no response. They
    /// may be of any age, but must have been requested by this process.
    pub fn decide(&mut self, others: &[(MemberId, Option<Report>)]) -> Decision {
        let mut blank = 0;
        for (at, (id, report)) in others.iter().enumerate() {
            let Some(Report { standing, members }) = report else { continue };
            if members.contains(&self.offered) {
                return Decision::Join(at);
            }
            self.cluster_exists |= *standing == Standing::Used;
            blank += usize::from(*standing == Standing::Blank(*id));
        }
        let needed =
            if mutant!("a_blank_majority_bootstraps") { others.len().div_ceil(2) } else { others.len() };
        if blank >= needed && !self.cluster_exists { Decision::Bootstrap } else { Decision::Wait }
    }
}

/// A membership change on the way to a replacement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Remove the member whose data is lost.
    Remove(MemberId),
    /// Add this learner.
    Add(Member),
}

/// Returns the member that uses a peer URL of `initial`.
pub fn member_at<'a>(members: &'a [Member], initial: &Member) -> Option<&'a Member> {
    members.iter().find(|member| member.peer_urls.iter().any(|url| initial.peer_urls.contains(url)))
}

/// Returns the change to propose when `standing` is reported at the peer URLs of the initial member `initial`.
///
/// `members` must be read before the standing is requested. A later table could list the successor of the process that
/// responded, and that healthy member would be removed. The change itself may be delayed or repeated.
pub fn replace(members: &[Member], initial: &Member, standing: Standing) -> Option<Change> {
    let offered = match standing {
        Standing::Replacing { initial: id, offered } if id == initial.id => offered,
        _ => return None,
    };
    match member_at(members, initial) {
        // An observer would come back as a voter.
        Some(member) if member.id == offered || member.observer => None,
        // The newcomer takes this id.
        Some(member) if is_added_by_operator(member.id, &member.name, initial.id) => None,
        Some(lost) => Some(Change::Remove(lost.id)),
        None => Some(Change::Add(Member {
            id: offered,
            peer_urls: initial.peer_urls.clone(),
            learner: !mutant!("a_newcomer_is_added_as_a_voter"),
            ..Member::default()
        })),
    }
}

/// Returns whether the member `id` requests its own promotion. The leader grants it once the member has caught up.
pub fn wants_promotion(members: &[Member], id: MemberId) -> bool {
    members.iter().any(|member| member.id == id && member.learner && !member.observer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn initial_member(id: MemberId) -> Member {
        Member { id, name: "a".into(), peer_urls: vec!["http://a:1".into()], ..Member::default() }
    }

    #[test]
    fn an_unused_id_is_removed_only_if_no_operator_has_added_it() {
        let initial = initial_member(MemberId(1));
        let offers =
            |number| Standing::Replacing { initial: initial.id, offered: offered_id(initial.id, number) };
        let Some(Change::Add(automatic)) = replace(&[], &initial, offers(8)) else { panic!("is not added") };
        let explicit = Member { id: MemberId(7), ..automatic.clone() };
        let removal = Change::Remove(automatic.id);

        assert_eq!(replace(&[automatic], &initial, offers(9)), Some(removal));
        assert_eq!(replace(&[explicit], &initial, offers(9)), None);
    }

    #[test]
    fn a_response_from_the_wrong_process_does_not_count() {
        let [a, b, c, offered] = [1, 2, 3, 9].map(MemberId);
        let blank = |id| Some(Report { standing: Standing::Blank(id), members: Vec::new() });
        let mut newcomer = Newcomer { initial: a, offered, cluster_exists: false };
        assert_eq!(newcomer.decide(&[(b, blank(b)), (c, blank(b))]), Decision::Wait);
        assert_eq!(newcomer.decide(&[(b, blank(b)), (c, blank(c))]), Decision::Bootstrap);

        let members = [initial_member(a)];
        let change = |initial| replace(&members, &members[0], Standing::Replacing { initial, offered });
        assert_eq!((change(a), change(b)), (Some(Change::Remove(a)), None));
    }
}
