//! Encodes and decodes the alarm and membership commands in the log, and converts alarms and members to protobuf.

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::cluster::{Alarm, AlarmKind, Member};
use crate::command::{Command, Kind};
use crate::error::Fatal;
use crate::types::MemberId;
use crate::varint::{get_uv, put_uv};

/// Byte after the member id of a removal that bars the member's peer URLs.
const BARS_URLS: u8 = 1;

fn unreadable(what: &str) -> Fatal {
    Fatal::Entry(format!("{what} command cannot be decoded"))
}

/// Action of an alarm request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlarmAction {
    /// Lists the alarms of one kind, or all.
    List(Option<AlarmKind>),
    /// Activates an alarm; has no effect without a kind.
    Activate(MemberId, Option<AlarmKind>),
    /// Deactivates an alarm; has no effect without a kind.
    Deactivate(MemberId, Option<AlarmKind>),
    /// Unknown action number.
    Unknown,
}

/// Encodes an alarm request as a command.
pub fn alarm(request: &pb::AlarmRequest) -> Command {
    Command::new(Kind::Alarm, request.encode_to_vec())
}

/// Returns the command that activates the space alarm for `member`.
pub fn activate_no_space(member: MemberId) -> Command {
    activate(Alarm { member, kind: AlarmKind::NoSpace })
}

/// Returns the command that activates an alarm.
pub fn activate(alarm: Alarm) -> Command {
    alarm_command(pb::alarm_request::AlarmAction::Activate, alarm)
}

/// Returns the command that deactivates an alarm.
pub fn deactivate(alarm: Alarm) -> Command {
    alarm_command(pb::alarm_request::AlarmAction::Deactivate, alarm)
}

fn alarm_command(action: pb::alarm_request::AlarmAction, Alarm { member, kind }: Alarm) -> Command {
    alarm(&pb::AlarmRequest { action: action as i32, member_id: member.0, alarm: kind as i32 })
}

/// Decodes an alarm command.
pub fn decode_alarm(body: Bytes) -> Result<AlarmAction, Fatal> {
    let request = pb::AlarmRequest::decode(body).map_err(|_| unreadable("alarm"))?;
    let member = MemberId(request.member_id);
    let kind = AlarmKind::from_wire(request.alarm);
    Ok(match request.action {
        0 => AlarmAction::List(kind),
        1 => AlarmAction::Activate(member, kind),
        2 => AlarmAction::Deactivate(member, kind),
        _ => AlarmAction::Unknown,
    })
}

/// Converts an alarm to its wire message.
pub fn alarm_to_wire(alarm: Alarm) -> pb::AlarmMember {
    pb::AlarmMember { member_id: alarm.member.0, alarm: alarm.kind as i32 }
}

/// Returns the command with which a member publishes its name and client URLs.
pub fn publish(member: &Member) -> Command {
    Command::new(Kind::MemberPublish, encode_member(member))
}

/// Returns the command that adds a member with its id, peer URLs and learner flag.
pub fn member_add(member: &Member) -> Command {
    Command::new(Kind::MemberAdd, encode_member(member))
}

/// Returns the command that replaces a member's peer URLs.
pub fn member_update(id: MemberId, peer_urls: Vec<String>) -> Command {
    let body = pb::Member { id: id.0, peer_urls, ..pb::Member::default() };
    Command::new(Kind::MemberUpdate, body.encode_to_vec())
}

/// Returns the command that records a member's disk id, the random number that identifies its data directory.
pub fn member_disk(id: MemberId, disk_id: u64) -> Command {
    let body = [id.0.to_le_bytes(), disk_id.to_le_bytes()].concat();
    Command::new(Kind::MemberDisk, body)
}

/// Decodes the member id and its disk id.
pub fn decode_member_disk(mut body: Bytes) -> Result<(MemberId, u64), Fatal> {
    if body.len() != 16 {
        return Err(unreadable("member disk"));
    }
    let disk_id = body.split_off(8);
    let number = |bytes: Bytes| bytes.as_ref().try_into().map(u64::from_le_bytes);
    match (number(body), number(disk_id)) {
        (Ok(id), Ok(disk_id)) => Ok((MemberId(id), disk_id)),
        _ => Err(unreadable("member disk")),
    }
}

/// Returns the command that sets the cluster-wide log entry format.
pub fn entry_format(format: u64) -> Command {
    let mut body = Vec::new();
    put_uv(&mut body, format);
    Command::new(Kind::EntryFormat, body)
}

/// Decodes an entry format.
pub fn decode_entry_format(mut body: Bytes) -> Result<u64, Fatal> {
    get_uv(&mut body).ok_or_else(|| unreadable("entry format"))
}

/// Returns the command that removes a member, whose place an empty process may take by itself.
pub fn member_remove(id: MemberId) -> Command {
    Command::new(Kind::MemberRemove, Bytes::copy_from_slice(&id.0.to_le_bytes()))
}

/// Returns the command with which an operator removes a member. It also bars the member's peer URLs; see
/// [`crate::cluster::Members::barred_urls`].
pub fn member_remove_for_good(id: MemberId) -> Command {
    let mut body = id.0.to_le_bytes().to_vec();
    body.push(BARS_URLS);
    Command::new(Kind::MemberRemove, body)
}

/// Returns whether the body of a removal is that of [`member_remove_for_good`].
pub fn bars_urls(body: &[u8]) -> bool {
    body.get(size_of::<u64>()..) == Some(&[BARS_URLS])
}

/// Returns the body of a removal as [`member_remove`] encodes it.
fn without_bar(body: Bytes) -> Bytes {
    if bars_urls(&body) { body.slice(..size_of::<u64>()) } else { body }
}

/// Returns the command that promotes a learner to a voter.
pub fn member_promote(id: MemberId) -> Command {
    Command::new(Kind::MemberPromote, Bytes::copy_from_slice(&id.0.to_le_bytes()))
}

/// Decodes the member id of a removal or promotion.
pub fn decode_member_id(body: Bytes) -> Result<MemberId, Fatal> {
    let bytes = without_bar(body).as_ref().try_into().map_err(|_| unreadable("membership"))?;
    Ok(MemberId(u64::from_le_bytes(bytes)))
}

/// Returns whether an encoded member is an observer or has a zone.
fn has_extensions(body: &[u8]) -> bool {
    body.first() == Some(&0)
}

fn encode_member(member: &Member) -> Vec<u8> {
    // In the entry format, an observer or a member with a zone starts with a zero byte. No protobuf message does.
    let mark = (member.observer || !member.zone.is_empty()).then_some(0);
    mark.into_iter().chain(member_to_wire(member).encode_to_vec()).collect()
}

/// Decodes a published name and client URLs.
pub fn decode_publish(body: Bytes) -> Result<Member, Fatal> {
    decode_member(body)
}

/// Decodes a member; its disk id is not on the wire and is set to 0.
pub fn decode_member(body: Bytes) -> Result<Member, Fatal> {
    let body = body.slice(usize::from(has_extensions(&body))..);
    let member = pb::Member::decode(body).map_err(|_| unreadable("member"))?;
    Ok(Member {
        id: MemberId(member.id),
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls,
        learner: member.is_learner || member.is_observer,
        observer: member.is_observer,
        zone: member.zone,
        disk_id: 0,
    })
}

/// Converts a member to its wire message.
pub fn member_to_wire(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        // Do not report an observer as a learner: etcd clients would skip it, and operators would try to promote it.
        is_learner: member.learner && !member.observer,
        is_observer: member.observer,
        zone: member.zone.clone(),
    }
}
