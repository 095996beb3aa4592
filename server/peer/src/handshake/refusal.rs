//! Reasons for which a member refuses another one.

use bytes::BufMut;
use folkmoot_core::types::{ClusterId, MemberId};

use crate::codec::{Malformed, Reader, cut, put_bytes};

/// Longest text in a refusal, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// Why a member refused a connection or a snapshot. The dialler opened the connection, the acceptor accepted it;
/// either may refuse.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The members belong to different clusters.
    #[error(
        "members belong to different clusters, check peer URLs and data directories; after a restore, all members \
         need the same backup file and options: acceptor={acceptor} dialler={dialler}"
    )]
    WrongCluster {
        /// The acceptor's cluster.
        acceptor: ClusterId,
        /// The dialler's cluster.
        dialler: ClusterId,
    },
    /// The member listening at the URL is not the one that was dialled.
    #[error("another member listens at this peer URL, check it: acceptor={acceptor} wanted={wanted}")]
    NotForMe {
        /// The member that listens.
        acceptor: MemberId,
        /// The member that was dialled.
        wanted: MemberId,
    },
    /// The dialler is not in the acceptor's member list, perhaps because the acceptor has not yet applied the entry
    /// that adds it.
    #[error("member is not in the acceptor's member list: member={member}")]
    UnknownMember {
        /// The dialler.
        member: MemberId,
    },
    /// The member was removed from the cluster for good.
    #[error(
        "member was removed from the cluster, add it again with an empty data directory: member={member}"
    )]
    Removed {
        /// The dialler.
        member: MemberId,
    },
    /// The member's disk is not the one it joined with: the record of its votes may be lost.
    #[error(
        "member has another disk than the one it joined with, remove the member and add a new one: \
         expected={expected:x} found={found:x}"
    )]
    DiskReplaced {
        /// Disk id in the membership.
        expected: u64,
        /// Disk id that the member sent.
        found: u64,
    },
    /// The dialler is a stale process: a more recently started process of the same member has already connected.
    #[error("a newer process of the same member has connected, stop this one: newest={newest} found={found}")]
    OldGeneration {
        /// Highest generation seen from the dialling member. A member's generation increases each time it starts.
        newest: u64,
        /// The dialler's generation.
        found: u64,
    },
    /// The members have different protocol versions.
    #[error("peer protocol versions differ, upgrade the older member: acceptor={acceptor} dialler={dialler}")]
    Version {
        /// The acceptor's version.
        acceptor: u16,
        /// The dialler's version.
        dialler: u16,
    },
    /// Too many connections at once; a retry may succeed.
    #[error("too many connections at once, retry")]
    Busy,
    /// The disk for received snapshots is full.
    #[error("no disk space for the snapshot, free some: needed_bytes={needed_bytes} free_bytes={free_bytes}")]
    NoSpace {
        /// Bytes still to be received, plus the reserve that must stay free.
        needed_bytes: u64,
        /// Bytes that are free.
        free_bytes: u64,
    },
    /// The snapshot is larger than the acceptor allows.
    #[error("snapshot too large: bytes={bytes} max={bytes_max}")]
    TooLarge {
        /// Size of the snapshot.
        bytes: u64,
        /// The acceptor's limit.
        bytes_max: u64,
    },
    /// The acceptor could not write the snapshot.
    #[error("cannot write the snapshot, check the disk of the receiver: {0}")]
    WriteFailed(String),
    /// The snapshot's description, one of its chunks or one of its files is invalid.
    #[error("invalid snapshot: {0}")]
    BadSnapshot(String),
    /// The dialler's certificate belongs to another member, or its name is not allowed.
    #[error("client certificate authentication failed, check the files of the dialler: {0}")]
    Certificate(String),
    /// A received file does not match its checksum; a retry may succeed.
    #[error("snapshot file does not match its checksum: file={0}")]
    Corrupt(String),
}

impl Refusal {
    /// Returns the kind as one word, for logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::WrongCluster { .. } => "wrong_cluster",
            Self::NotForMe { .. } => "not_for_me",
            Self::UnknownMember { .. } => "unknown_member",
            Self::Removed { .. } => "removed",
            Self::DiskReplaced { .. } => "disk_replaced",
            Self::OldGeneration { .. } => "old_boot",
            Self::Version { .. } => "version",
            Self::Busy => "busy",
            Self::NoSpace { .. } => "no_space",
            Self::TooLarge { .. } => "too_large",
            Self::WriteFailed(_) => "write_failed",
            Self::BadSnapshot(_) => "bad_snapshot",
            Self::Corrupt(_) => "corrupt",
            Self::Certificate(_) => "certificate",
        }
    }

    /// Encodes the refusal as a code, two numbers and a text.
    #[doc(hidden)]
    pub fn encode(&self) -> Vec<u8> {
        let (code, a, b, text) = match self {
            Self::WrongCluster { acceptor, dialler } => (1, acceptor.0, dialler.0, ""),
            Self::NotForMe { acceptor, wanted } => (2, acceptor.0, wanted.0, ""),
            Self::UnknownMember { member } => (3, member.0, 0, ""),
            Self::Removed { member } => (4, member.0, 0, ""),
            Self::DiskReplaced { expected, found } => (5, *expected, *found, ""),
            Self::OldGeneration { newest, found } => (6, *newest, *found, ""),
            Self::Version { acceptor, dialler } => (7, u64::from(*acceptor), u64::from(*dialler), ""),
            Self::Busy => (8, 0, 0, ""),
            Self::NoSpace { needed_bytes, free_bytes } => (9, *needed_bytes, *free_bytes, ""),
            Self::TooLarge { bytes, bytes_max } => (10, *bytes, *bytes_max, ""),
            Self::WriteFailed(text) => (11, 0, 0, text.as_str()),
            Self::BadSnapshot(text) => (12, 0, 0, text.as_str()),
            Self::Corrupt(text) => (13, 0, 0, text.as_str()),
            Self::Certificate(text) => (14, 0, 0, text.as_str()),
        };
        let mut out = Vec::new();
        out.put_u8(code);
        out.put_u64_le(a);
        out.put_u64_le(b);
        put_bytes(&mut out, cut(text, TEXT_BYTES_MAX).as_bytes());
        out
    }

    #[doc(hidden)]
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut bytes = Reader::new(bytes);
        let code = bytes.u8("refusal")?;
        let a = bytes.u64("refusal")?;
        let b = bytes.u64("refusal")?;
        let text = bytes.text(TEXT_BYTES_MAX, "refusal text")?;
        bytes.end()?;
        let version = |number: u64| u16::try_from(number).map_err(|_| Malformed("version"));
        Ok(match code {
            1 => Self::WrongCluster { acceptor: ClusterId(a), dialler: ClusterId(b) },
            2 => Self::NotForMe { acceptor: MemberId(a), wanted: MemberId(b) },
            3 => Self::UnknownMember { member: MemberId(a) },
            4 => Self::Removed { member: MemberId(a) },
            5 => Self::DiskReplaced { expected: a, found: b },
            6 => Self::OldGeneration { newest: a, found: b },
            7 => Self::Version { acceptor: version(a)?, dialler: version(b)? },
            8 => Self::Busy,
            9 => Self::NoSpace { needed_bytes: a, free_bytes: b },
            10 => Self::TooLarge { bytes: a, bytes_max: b },
            11 => Self::WriteFailed(text),
            12 => Self::BadSnapshot(text),
            13 => Self::Corrupt(text),
            14 => Self::Certificate(text),
            _ => return Err(Malformed("refusal")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_refusal_round_trips() {
        let refusals = [
            Refusal::WrongCluster { acceptor: ClusterId(1), dialler: ClusterId(2) },
            Refusal::NotForMe { acceptor: MemberId(1), wanted: MemberId(2) },
            Refusal::UnknownMember { member: MemberId(3) },
            Refusal::Removed { member: MemberId(4) },
            Refusal::DiskReplaced { expected: 5, found: 6 },
            Refusal::OldGeneration { newest: 7, found: 6 },
            Refusal::Version { acceptor: 1, dialler: 2 },
            Refusal::Busy,
            Refusal::NoSpace { needed_bytes: u64::MAX, free_bytes: 0 },
            Refusal::TooLarge { bytes: 9, bytes_max: 8 },
            Refusal::WriteFailed("why".to_owned()),
            Refusal::BadSnapshot("why".to_owned()),
            Refusal::Corrupt("file".to_owned()),
            Refusal::Certificate("name".to_owned()),
        ];
        for refusal in refusals {
            assert_eq!(Refusal::decode(&refusal.encode()), Ok(refusal));
        }
        let long = Refusal::WriteFailed("ä".repeat(3000));
        assert_eq!(Refusal::decode(&long.encode()), Ok(Refusal::WriteFailed("ä".repeat(512))));
    }

    proptest! {
        #[test]
        fn decoding_any_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(refusal) = Refusal::decode(&bytes) {
                prop_assert!(refusal.encode().len() == bytes.len());
            }
        }
    }
}
