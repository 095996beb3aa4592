//! Keeps a member with data away from emptied members that have created a second cluster with the same ids.
//!
//! Only the disk ids tell the two clusters apart. The member table in the database can lack them after a crash, so a
//! start also reads them from the log, before the first connection.

use std::collections::BTreeMap;

use folkmoot_core::cluster::{Member, rows};
use folkmoot_core::codec::cluster::decode_member_disk;
use folkmoot_core::command::{Entry, Kind};
use folkmoot_core::error::Fatal;
use folkmoot_core::types::MemberId;
use folkmoot_peer::PeerTls;
use folkmoot_storage::CheckedStore;

use super::join::{JoinError, fetch_all};

/// Raft's type of the entries that change no membership.
const NORMAL_ENTRY: u8 = 0;

/// The members of the stored table, with the disk ids from that table and from the committed log.
#[derive(Default)]
pub struct KnownDisks(BTreeMap<MemberId, Member>);

impl KnownDisks {
    /// Reads the disk ids of a store.
    ///
    /// # Errors
    /// The member table or a log entry cannot be decoded.
    pub fn read(store: &CheckedStore) -> Result<Self, Fatal> {
        let (members, ..) = rows::load(store.engine())?;
        let mut known = Self(members.iter().map(|member| (member.id, member.clone())).collect());

        let log = store.recovered();
        for entry in log.entries.iter().filter(|entry| entry.kind == NORMAL_ENTRY && !entry.data.is_empty()) {
            if known.is_complete() || entry.index > log.hard_state.commit {
                break;
            }

            let commands = Entry::decode(entry.data.clone())?.commands.into_iter();
            for (_, command) in commands.filter(|(_, command)| command.kind == Kind::MemberDisk) {
                let (id, disk_id) = decode_member_disk(command.body)?;
                // A disk id of 0 is unknown. The first recorded one stays.
                if let Some(member) = known.0.get_mut(&id).filter(|member| member.disk_id == 0) {
                    member.disk_id = disk_id;
                }
            }
        }
        Ok(known)
    }

    /// Returns whether the disk ids of all members are known, that is, not 0.
    fn is_complete(&self) -> bool {
        self.0.values().all(|member| member.disk_id != 0)
    }

    /// Returns the disk id of a member; `None` if it is unknown, which the table stores as 0.
    fn get(&self, id: MemberId) -> Option<u64> {
        self.0.get(&id).map(|member| member.disk_id).filter(|disk_id| *disk_id != 0)
    }

    /// Returns the disk id of a member of the current table. If the table has none (0), returns the one read at the
    /// start.
    pub(super) fn of(&self, member: &Member) -> Option<u64> {
        if member.disk_id == 0 { self.get(member.id) } else { Some(member.disk_id) }
    }

    /// Queries the members without a known disk id, which the transport accepts with any disk.
    ///
    /// # Errors
    /// `SecondCluster` if one of them reports other disk ids than this member has stored.
    pub fn check_unknown(&self, store: &CheckedStore, tls: &PeerTls) -> Result<(), JoinError> {
        let own_identity = store.dir().identity();
        let unknown =
            self.0.values().filter(|member| member.disk_id == 0 && member.id != own_identity.member_id);
        let urls: Vec<String> = unknown.flat_map(|member| member.peer_urls.clone()).collect();
        // Without any stored disk id, no response could contradict this member.
        if urls.is_empty() || self.0.values().all(|member| member.disk_id == 0) {
            return Ok(());
        }

        let responses = fetch_all(tls, &urls)?.into_iter().flatten();
        for info in responses.filter(|info| info.cluster_id == own_identity.cluster_id) {
            for member in info.members {
                if let Some(reported) = member.disk_id
                    && let Some(stored) = self.get(member.id)
                    && reported != stored
                {
                    return Err(JoinError::SecondCluster { id: member.id });
                }
            }
        }
        Ok(())
    }
}
