//! Responses to the handshake requests that a server can send without being a member.

use bytes::BufMut;
use folkmoot_core::cluster::auto::Standing;
use folkmoot_core::types::{ClusterId, MemberId};

use super::block::INFO_BYTES_MAX;
use crate::codec::{Malformed, Reader, put_bytes, put_count};

const MEMBERS_MAX: usize = 1024;
const REMOVED_MAX: usize = INFO_BYTES_MAX / 8;
/// Minimum size of an encoded member: id, empty name, two empty lists, two flags.
const MEMBER_BYTES_MIN: usize = 8 + 3 * 4 + 2;

/// A member of a [`ClusterInfo`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberInfo {
    /// Member id.
    pub id: MemberId,
    /// Name; empty until the member has started.
    pub name: String,
    /// URLs for other members.
    pub peer_urls: Vec<String>,
    /// URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether it is a learner, which does not vote.
    pub learner: bool,
    /// Id of its disk, once known.
    pub disk_id: Option<u64>,
}

/// Description of a cluster for a server that wants to join it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterInfo {
    /// Cluster id.
    pub cluster_id: ClusterId,
    /// Current members.
    pub members: Vec<MemberInfo>,
    /// Ids of removed members, which may never be used again.
    pub removed: Vec<MemberId>,
    /// The current leader, if the answering member has one.
    pub leader: Option<MemberId>,
    /// The cluster version, as `major.minor.patch`.
    pub version: String,
    /// The `--initial-cluster-token` that the cluster was bootstrapped with; empty if the answering member has not
    /// stored it.
    pub token: String,
    /// Whether the answering process has data.
    pub standing: Standing,
    /// The backups that the answering process sees, if it is not a member yet.
    pub backups: BackupReport,
}

/// The content of the destination of backups, as an empty process has listed it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum BackupReport {
    /// It has no destination, or no backup that counts.
    #[default]
    Clear,
    /// Its listing has not ended yet, or has failed.
    Unlisted,
    /// It has found backups. Processes that see the same ones report the same text.
    Found(String),
}

impl MemberInfo {
    /// Maximum length of a name or URL that the decoder accepts, in bytes. A longer one must never get into the
    /// membership, or joining members could not decode the [`ClusterInfo`].
    pub const TEXT_BYTES_MAX: usize = 4 * 1024;
    /// Maximum number of URLs that the decoder accepts in a member's peer or client URL list.
    pub const URLS_MAX: usize = 64;
}

impl ClusterInfo {
    /// Describes a process without data. `cluster_id` is that of the cluster that it would bootstrap.
    pub fn of_newcomer(cluster_id: ClusterId, standing: Standing, backups: BackupReport) -> Self {
        let (members, removed, leader, version, token) = Default::default();
        Self { cluster_id, members, removed, leader, version, token, standing, backups }
    }

    /// Returns whether the answering process is not a member yet.
    pub fn is_of_newcomer(&self) -> bool {
        self.standing != Standing::Used && self.members.is_empty()
    }

    /// Encodes the body. Returns `None` if it is larger than a dialler accepts.
    #[doc(hidden)]
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        out.put_u64_le(self.cluster_id.0);
        put_count(&mut out, self.members.len());
        for member in &self.members {
            out.put_u64_le(member.id.0);
            put_bytes(&mut out, member.name.as_bytes());
            for urls in [&member.peer_urls, &member.client_urls] {
                put_count(&mut out, urls.len());
                urls.iter().for_each(|url| put_bytes(&mut out, url.as_bytes()));
            }
            out.put_u8(u8::from(member.learner));
            put_optional(&mut out, member.disk_id);
        }
        put_count(&mut out, self.removed.len());
        self.removed.iter().for_each(|id| out.put_u64_le(id.0));
        put_optional(&mut out, self.leader.map(|id| id.0));
        put_bytes(&mut out, self.version.as_bytes());
        put_bytes(&mut out, self.token.as_bytes());
        match self.standing {
            Standing::Used => {}
            Standing::Blank(id) => {
                out.put_u64_le(id.0);
                put_optional(&mut out, None);
            }
            Standing::Replacing { initial, offered } => {
                out.put_u64_le(initial.0);
                put_optional(&mut out, Some(offered.0));
            }
        }

        // A process with data ends its description before the standing.
        if self.standing != Standing::Used {
            put_backups(&mut out, &self.backups);
        }
        (out.len() <= INFO_BYTES_MAX).then_some(out)
    }

    #[doc(hidden)]
    pub fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut body = Reader::new(body);
        let cluster_id = ClusterId(body.u64("cluster")?);
        let count = body.count(MEMBERS_MAX, MEMBER_BYTES_MIN, "members")?;
        let members = (0..count).map(|_| member(&mut body)).collect::<Result<_, _>>()?;
        let count = body.count(REMOVED_MAX, 8, "removed")?;
        let removed = (0..count).map(|_| body.u64("removed").map(MemberId)).collect::<Result<_, _>>()?;
        let leader = optional(&mut body, "leader")?.map(MemberId);
        let version = body.text(MemberInfo::TEXT_BYTES_MAX, "version")?;
        let token = body.text(MemberInfo::TEXT_BYTES_MAX, "token")?;
        let standing = if body.is_empty() { Standing::Used } else { standing(&mut body)? };
        let backups = if body.is_empty() { BackupReport::Clear } else { backups(&mut body)? };
        body.end()?;
        Ok(Self { cluster_id, members, removed, leader, version, token, standing, backups })
    }
}

/// Identity of the member that listens at a peer URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeResponse {
    /// Cluster id.
    pub cluster_id: ClusterId,
    /// Member id.
    pub member: MemberId,
    /// Id of its disk.
    pub disk_id: u64,
    /// Generation: grows with each start of the process on the same disk.
    pub generation: u64,
}

impl ProbeResponse {
    #[doc(hidden)]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(32);
        for number in [self.cluster_id.0, self.member.0, self.disk_id, self.generation] {
            out.put_u64_le(number);
        }
        out
    }

    #[doc(hidden)]
    pub fn decode(body: &[u8]) -> Result<Self, Malformed> {
        let mut body = Reader::new(body);
        let response = Self {
            cluster_id: ClusterId(body.u64("cluster")?),
            member: MemberId(body.u64("member")?),
            disk_id: body.u64("disk id")?,
            generation: body.u64("boot")?,
        };
        body.end()?;
        Ok(response)
    }
}

fn member(body: &mut Reader<'_>) -> Result<MemberInfo, Malformed> {
    let id = MemberId(body.u64("member id")?);
    let name = body.text(MemberInfo::TEXT_BYTES_MAX, "name")?;
    let urls = |body: &mut Reader<'_>| {
        let count = body.count(MemberInfo::URLS_MAX, 4, "urls")?;
        (0..count).map(|_| body.text(MemberInfo::TEXT_BYTES_MAX, "url")).collect::<Result<_, _>>()
    };
    let peer_urls = urls(body)?;
    let client_urls = urls(body)?;
    let learner = body.flag("learner")?;
    let disk_id = optional(body, "disk id")?;
    Ok(MemberInfo { id, name, peer_urls, client_urls, learner, disk_id })
}

fn standing(body: &mut Reader<'_>) -> Result<Standing, Malformed> {
    let initial = MemberId(body.u64("initial id")?);
    let offered = optional(body, "offered id")?.map(MemberId);
    Ok(offered.map_or(Standing::Blank(initial), |offered| Standing::Replacing { initial, offered }))
}

/// Appends nothing for `Clear`. The others have a flag that is set for `Found`, and then its text.
fn put_backups(out: &mut Vec<u8>, backups: &BackupReport) {
    match backups {
        BackupReport::Clear => {}
        BackupReport::Unlisted => out.put_u8(0),
        BackupReport::Found(text) => {
            out.put_u8(1);
            put_bytes(out, text.as_bytes());
        }
    }
}

fn backups(body: &mut Reader<'_>) -> Result<BackupReport, Malformed> {
    if !body.flag("backups")? {
        return Ok(BackupReport::Unlisted);
    }
    body.text(MemberInfo::TEXT_BYTES_MAX, "backups").map(BackupReport::Found)
}

fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    out.put_u8(u8::from(number.is_some()));
    if let Some(number) = number {
        out.put_u64_le(number);
    }
}

fn optional(body: &mut Reader<'_>, field: &'static str) -> Result<Option<u64>, Malformed> {
    body.flag(field)?.then(|| body.u64(field)).transpose()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn info() -> impl Strategy<Value = ClusterInfo> {
        let urls = || proptest::collection::vec("http://[a-z]{1,8}:[0-9]{1,5}", 0..3);
        let member = (any::<u64>(), ".{0,9}", urls(), urls(), any::<bool>(), any::<Option<u64>>());
        let member = member.prop_map(|(id, name, peer_urls, client_urls, learner, disk_id)| MemberInfo {
            id: MemberId(id),
            name,
            peer_urls,
            client_urls,
            learner,
            disk_id,
        });
        let members = proptest::collection::vec(member, 0..5);
        let removed = proptest::collection::vec(any::<u64>().prop_map(MemberId), 0..5);
        (any::<u64>(), members, removed, any::<Option<u64>>(), ".{0,9}", ".{0,9}").prop_map(
            |(cluster, members, removed, leader, version, token)| ClusterInfo {
                cluster_id: ClusterId(cluster),
                members,
                removed,
                leader: leader.map(MemberId),
                version,
                token,
                standing: Standing::Used,
                backups: BackupReport::Clear,
            },
        )
    }

    #[test]
    fn the_backups_of_a_newcomer_round_trip() {
        for backups in [BackupReport::Clear, BackupReport::Unlisted, BackupReport::Found("a-1".into())] {
            let info = ClusterInfo::of_newcomer(ClusterId(1), Standing::Blank(MemberId(2)), backups);
            assert_eq!(ClusterInfo::decode(&info.encode().unwrap()), Ok(info));
        }
    }

    proptest! {
        #[test]
        fn cluster_info_round_trips_and_is_rejected_when_truncated(info in info()) {
            let bytes = info.encode().unwrap();
            for end in 0..bytes.len() {
                prop_assert!(ClusterInfo::decode(&bytes[..end]).is_err());
            }

            prop_assert_eq!(ClusterInfo::decode(&bytes), Ok(info));
        }

        #[test]
        fn a_corrupt_byte_never_panics_the_decoder(info in info(), at in any::<usize>(), to in any::<u8>()) {
            let mut bytes = info.encode().unwrap();
            let at = at % bytes.len();
            bytes[at] = to;
            let _ = ClusterInfo::decode(&bytes);
            let _ = ProbeResponse::decode(&bytes);
        }
    }
}
