//! A copy of the member table outside the database, with which a damaged member finds the others. `--initial-cluster`
//! can't serve for that, because it may be years out of date.

use folkmoot_core::cluster::Member;
use folkmoot_core::types::MemberId;
use folkmoot_storage::{DataDir, RecordFile, StorageError};
use prost::Message as _;

#[derive(prost::Message)]
struct Table {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<Row>,
}

#[derive(prost::Message)]
struct Row {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, repeated, tag = "3")]
    peer_urls: Vec<String>,
    #[prost(bool, tag = "4")]
    learner: bool,
    #[prost(fixed64, tag = "5")]
    disk_id: u64,
}

/// Returns the saved members; none if the file is missing or damaged.
pub fn read(dir: &DataDir) -> Vec<Member> {
    let bytes = dir.read_record(RecordFile::Peers).unwrap_or_default();
    let to_member = |Row { id, name, peer_urls, learner, disk_id }| Member {
        id: MemberId(id),
        name,
        peer_urls,
        learner,
        disk_id,
        ..Member::default()
    };
    Table::decode(&bytes[..]).unwrap_or_default().rows.into_iter().map(to_member).collect()
}

/// Durably saves the members, if they have changed. Saves none if they could not repair this one.
pub fn write(dir: &DataDir, members: &[Member]) -> Result<(), StorageError> {
    let members = if others_are_majority(members, dir.identity().member_id) { members } else { &[] };
    let to_row = |Member { id, name, peer_urls, learner, disk_id, .. }| Row {
        id: id.0,
        name,
        peer_urls,
        learner,
        disk_id,
    };
    let bytes = Table { rows: members.iter().cloned().map(to_row).collect() }.encode_to_vec();

    if dir.read_record(RecordFile::Peers).unwrap_or_default() == bytes {
        return Ok(());
    }
    dir.write_record(RecordFile::Peers, &bytes)
}

/// Returns whether the voters can form a majority without `own_id`.
pub fn others_are_majority(members: &[Member], own_id: MemberId) -> bool {
    let voters = || members.iter().filter(|member| !member.learner);
    voters().filter(|voter| voter.id != own_id).count() > voters().count() / 2
}
