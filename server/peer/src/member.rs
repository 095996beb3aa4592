//! The description of another member.

use folkmoot_core::types::MemberId;

/// Another member of the cluster, as listed in the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerMember {
    /// Member id.
    pub id: MemberId,
    /// Peer URLs, tried in turn.
    pub urls: Vec<String>,
    /// Random id of the member's data directory, once known. The member is refused if it presents a different id.
    pub disk_id: Option<u64>,
}
