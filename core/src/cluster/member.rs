//! Cluster members and their ids.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{ClusterId, MemberId};

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Member {
    /// Id of the member.
    pub id: MemberId,
    /// Name of the member; empty until it has started and published its name.
    pub name: String,
    /// URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// URLs for clients; empty until the member has published them.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner: it receives the log but does not vote.
    pub learner: bool,
    /// Whether the member is an observer: a learner that serves all requests and is never promoted.
    pub observer: bool,
    /// Zone that the member has published; empty for none.
    pub zone: String,
    /// Random number that identifies the member's data directory; 0 until the member has reported it. If the member
    /// returns with a different number, it has lost its votes and acknowledged log entries.
    pub disk_id: u64,
}

/// The current members, and the ids of removed ones, which are never reused.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    by_id: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    barred_urls: BTreeSet<String>,
}

impl Members {
    /// Adds a member, or replaces the one with the same id.
    pub fn put(&mut self, member: Member) {
        self.by_id.insert(member.id, member);
    }

    /// Removes a member and blocks its id for ever.
    pub fn remove(&mut self, id: MemberId) -> Option<Member> {
        self.removed.insert(id);
        self.by_id.remove(&id)
    }

    /// Returns the member with this id.
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.by_id.get(&id)
    }

    /// Returns whether a member with this id was removed.
    pub fn was_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Iterates over the members, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }

    /// Returns the ids of removed members, ascending.
    pub fn removed(&self) -> Vec<MemberId> {
        self.removed.iter().copied().collect()
    }

    /// Returns the peer URLs of the members that an operator has removed, except those that a member has had since.
    /// `--initial-cluster-state auto` adds no member at them. Ids cannot do that, because each process offers a new one.
    pub fn barred_urls(&self) -> Vec<String> {
        self.barred_urls.iter().cloned().collect()
    }

    /// Adds a URL to [`Self::barred_urls`].
    pub fn bar(&mut self, url: String) {
        self.barred_urls.insert(url);
    }

    /// Removes a URL from [`Self::barred_urls`], and returns whether it was there.
    pub fn lift_bar(&mut self, url: &str) -> bool {
        self.barred_urls.remove(url)
    }

    /// Returns the members, ordered by id.
    pub fn list(&self) -> Vec<Member> {
        self.by_id.values().cloned().collect()
    }
}

/// Derives the id of an initial member of a new cluster, as etcd does: the first eight bytes of SHA-1 over the sorted
/// peer URLs and the cluster token. The caller passes the hash function `sha1`, so that this crate does not need a
/// SHA-1 dependency.
pub fn member_id(sha1: impl Fn(&[u8]) -> [u8; 20], peer_urls: &[String], token: &str) -> MemberId {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    MemberId(first_eight(sha1((sorted.concat() + token).as_bytes())))
}

/// Derives the id of a new cluster, as etcd does: the first eight bytes of SHA-1 over the sorted member ids, eight
/// bytes each, big-endian.
pub fn cluster_id(sha1: impl Fn(&[u8]) -> [u8; 20], members: &[MemberId]) -> ClusterId {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let bytes: Vec<u8> = sorted.iter().flat_map(|id| id.0.to_be_bytes()).collect();
    ClusterId(first_eight(sha1(&bytes)))
}

fn first_eight(hash: [u8; 20]) -> u64 {
    u64::from_be_bytes(hash[..8].try_into().expect("eight of twenty bytes"))
}
