//! Stores the cluster state in the engine's `Sys` column family. The row keys are `member/<id>`, `removed/<id>`,
//! `barred/<url>`, `alarm/<id><kind>`, `cver` (the cluster version), `token` and `format`. An id is a big-endian u64,
//! and a kind is one byte.
//!
//! Decoding never panics, whatever the bytes are.

use bytes::{Buf, BufMut, Bytes};

use super::{Alarm, AlarmKind, Alarms, Member, Members};
use crate::env::{Engine, Family, WriteBatch, for_each_row};
use crate::error::Fatal;
use crate::format::{ENTRY_FORMAT_MIN, newest_entry_format};
use crate::types::MemberId;
use crate::varint::{get_bytes, get_uv, put_bytes, put_uv};

const MEMBER: &[u8] = b"member/";
const REMOVED: &[u8] = b"removed/";
const BARRED: &[u8] = b"barred/";
const ALARM: &[u8] = b"alarm/";
const CLUSTER_VERSION: &[u8] = b"cver";
const CLUSTER_TOKEN: &[u8] = b"token";
const ENTRY_FORMAT: &[u8] = b"format";

fn id_key(prefix: &[u8], id: MemberId) -> Vec<u8> {
    [prefix, &id.0.to_be_bytes()].concat()
}

/// Writes a member.
pub fn put_member(rows: &mut WriteBatch, member: &Member) {
    let mut value = Vec::new();
    value.put_u8(u8::from(member.learner) + u8::from(member.observer));
    put_bytes(&mut value, member.name.as_bytes());
    put_list(&mut value, &member.peer_urls);
    put_list(&mut value, &member.client_urls);
    value.put_u64_le(member.disk_id);
    if !member.zone.is_empty() {
        put_bytes(&mut value, member.zone.as_bytes());
    }
    rows.put(Family::Sys, &id_key(MEMBER, member.id), &value);
}

/// Deletes a member's row and writes a tombstone for its id.
pub fn remove_member(rows: &mut WriteBatch, id: MemberId) {
    rows.delete(Family::Sys, &id_key(MEMBER, id));
    rows.put(Family::Sys, &id_key(REMOVED, id), &[]);
}

/// Writes one of [`Members::barred_urls`].
pub fn put_bar(rows: &mut WriteBatch, url: &str) {
    rows.put(Family::Sys, &[BARRED, url.as_bytes()].concat(), &[]);
}

/// Deletes the row of a barred URL.
pub fn remove_bar(rows: &mut WriteBatch, url: &str) {
    rows.delete(Family::Sys, &[BARRED, url.as_bytes()].concat());
}

/// Writes an active alarm.
pub fn put_alarm(rows: &mut WriteBatch, alarm: Alarm) {
    rows.put(Family::Sys, &alarm_key(alarm), &[]);
}

/// Deletes an alarm's row.
pub fn remove_alarm(rows: &mut WriteBatch, alarm: Alarm) {
    rows.delete(Family::Sys, &alarm_key(alarm));
}

fn alarm_key(alarm: Alarm) -> Vec<u8> {
    let mut key = id_key(ALARM, alarm.member);
    key.push(alarm.kind as u8);
    key
}

/// Writes the cluster version.
pub fn put_cluster_version(rows: &mut WriteBatch, version: &str) {
    rows.put(Family::Sys, CLUSTER_VERSION, version.as_bytes());
}

/// Writes the `--initial-cluster-token` with which the cluster was created.
pub fn put_cluster_token(rows: &mut WriteBatch, token: &str) {
    rows.put(Family::Sys, CLUSTER_TOKEN, token.as_bytes());
}

/// Reads the token with which the cluster was created; empty if it was not stored.
pub fn load_cluster_token(engine: &dyn Engine) -> Result<String, Fatal> {
    let token = engine.get(Family::Sys, CLUSTER_TOKEN)?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&token).into_owned())
}

/// Writes the newest entry format that all members can read.
pub fn put_entry_format(rows: &mut WriteBatch, format: u64) {
    let mut value = Vec::new();
    put_uv(&mut value, format);
    rows.put(Family::Sys, ENTRY_FORMAT, &value);
}

/// Reads the newest entry format that all members can read.
///
/// # Errors
/// `OlderFormat` if it is below [`ENTRY_FORMAT_MIN`]. This build would derive other rows from such a log than the other
/// members did.
pub fn load_entry_format(engine: &dyn Engine) -> Result<u64, Fatal> {
    let Some(mut value) = engine.get(Family::Sys, ENTRY_FORMAT)? else {
        // A member that joins has no rows until its first snapshot. Format 1 had members, but not this row.
        let (members, ..) = load(engine)?;
        let has_members = members.iter().next().is_some();
        return if has_members { Err(Fatal::OlderFormat { format: 1 }) } else { Ok(ENTRY_FORMAT_MIN) };
    };

    let format = get_uv(&mut value)
        .ok_or_else(|| Fatal::Damaged("row of the entry format cannot be decoded".into()))?;
    if format < ENTRY_FORMAT_MIN {
        return Err(Fatal::OlderFormat { format });
    }
    Ok(format)
}

/// Checks that this build reads the entry format that the cluster has agreed on.
///
/// # Errors
/// `OlderFormat` or `NewerFormat`. A newer format may derive other rows from the same commands.
pub fn check_entry_format(engine: &dyn Engine) -> Result<(), Fatal> {
    let format = load_entry_format(engine)?;
    if format > newest_entry_format() {
        return Err(Fatal::NewerFormat { format });
    }
    Ok(())
}

/// Returns whether a key of [`Family::Sys`] is that of the entry format.
pub fn is_entry_format_row(key: &[u8]) -> bool {
    key == ENTRY_FORMAT
}

/// Returns the entry format for a cluster that is restored from these rows. It keeps the format of its backup, so a
/// restore neither finalizes an upgrade nor takes one back.
///
/// # Errors
/// `NewerFormat` if this build cannot read the backup.
pub fn restored_entry_format(backup: &dyn Engine) -> Result<u64, Fatal> {
    match check_entry_format(backup) {
        Ok(()) => load_entry_format(backup),
        // A backup has no log, and the rows of older formats are still readable.
        Err(Fatal::OlderFormat { .. }) => Ok(ENTRY_FORMAT_MIN),
        Err(other) => Err(other),
    }
}

/// Reads the members, the alarms and the cluster version.
pub fn load(engine: &dyn Engine) -> Result<(Members, Alarms, String), Fatal> {
    let mut members = Members::default();
    let mut alarms = Alarms::default();
    let mut version = String::new();
    let mut damaged = None;
    for_each_row(engine, Family::Sys, |key, value| {
        let read = read_row(key, value, &mut members, &mut alarms, &mut version);
        if read.is_none() {
            damaged =
                Some(Fatal::Damaged(format!("row of the cluster state cannot be decoded; key={key:?}")));
            return std::ops::ControlFlow::Break(());
        }
        std::ops::ControlFlow::Continue(())
    })?;
    damaged.map_or(Ok((members, alarms, version)), Err)
}

fn read_row(
    key: &[u8],
    value: &[u8],
    members: &mut Members,
    alarms: &mut Alarms,
    version: &mut String,
) -> Option<()> {
    if let Some(id) = key.strip_prefix(MEMBER) {
        members.put(read_member(read_id(id)?, value)?);
    } else if let Some(id) = key.strip_prefix(REMOVED) {
        members.remove(read_id(id)?);
    } else if let Some(url) = key.strip_prefix(BARRED) {
        members.bar(std::str::from_utf8(url).ok()?.to_owned());
    } else if let Some(rest) = key.strip_prefix(ALARM) {
        let (id, kind) = rest.split_at_checked(8)?;
        let kind = AlarmKind::from_wire(i32::from(*kind.first()?))?;
        alarms.activate(Alarm { member: read_id(id)?, kind });
    } else if key == CLUSTER_VERSION {
        *version = std::str::from_utf8(value).ok()?.to_owned();
    }
    // Token and entry format are read separately. Unknown keys belong to other modules or were written by a newer
    // release.
    Some(())
}

fn read_id(bytes: &[u8]) -> Option<MemberId> {
    Some(MemberId(u64::from_be_bytes(bytes.try_into().ok()?)))
}

fn read_member(id: MemberId, value: &[u8]) -> Option<Member> {
    let mut rest = Bytes::copy_from_slice(value);
    let (learner, observer) = match rest.has_remaining().then(|| rest.get_u8())? {
        0 => (false, false),
        1 => (true, false),
        2 => (true, true),
        _ => return None,
    };
    let name = get_text(&mut rest)?;
    let peer_urls = get_list(&mut rest)?;
    let client_urls = get_list(&mut rest)?;
    let disk_id = rest.try_get_u64_le().ok()?;
    let zone = if rest.has_remaining() { get_text(&mut rest)? } else { String::new() };
    Some(Member { id, name, peer_urls, client_urls, learner, observer, zone, disk_id })
}

fn put_list(buf: &mut Vec<u8>, list: &[String]) {
    put_uv(buf, list.len() as u64);
    for text in list {
        put_bytes(buf, text.as_bytes());
    }
}

fn get_text(rest: &mut Bytes) -> Option<String> {
    String::from_utf8(get_bytes(rest)?.to_vec()).ok()
}

fn get_list(rest: &mut Bytes) -> Option<Vec<String>> {
    let count = get_uv(rest)?;
    (0..count).map(|_| get_text(rest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::MemoryEngine;

    #[test]
    fn the_cluster_state_reads_back_as_it_was_written() {
        let engine = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        let member = Member {
            id: MemberId(5),
            name: "one".into(),
            peer_urls: vec!["http://a:1".into(), "http://b:2".into()],
            client_urls: vec![],
            learner: true,
            observer: true,
            zone: "west".into(),
            disk_id: 77,
        };
        let alarm = Alarm { member: MemberId(9), kind: AlarmKind::Corrupt };
        put_member(&mut rows, &member);
        put_alarm(&mut rows, alarm);
        remove_member(&mut rows, MemberId(6));
        put_bar(&mut rows, "http://c:3");
        put_bar(&mut rows, "http://d:4");
        remove_bar(&mut rows, "http://d:4");
        put_cluster_version(&mut rows, "3.6.0");
        assert_eq!(load_cluster_token(&engine).unwrap(), "");
        put_cluster_token(&mut rows, "one");
        assert_eq!(load_entry_format(&engine).unwrap(), ENTRY_FORMAT_MIN);
        put_entry_format(&mut rows, 300);
        engine.write(&rows).unwrap();
        assert_eq!(load_entry_format(&engine).unwrap(), 300);
        assert_eq!(load_cluster_token(&engine).unwrap(), "one");
        let (members, alarms, version) = load(&engine).unwrap();
        assert_eq!(members.list(), vec![member]);
        assert!(members.was_removed(MemberId(6)) && !members.was_removed(MemberId(5)));
        assert_eq!(members.barred_urls(), ["http://c:3"]);
        assert_eq!(alarms.list(None), vec![alarm]);
        assert_eq!(version, "3.6.0");
    }

    #[test]
    fn every_older_entry_format_is_refused() {
        let engine = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        put_member(&mut rows, &Member::default());
        engine.write(&rows).unwrap();
        assert_eq!(load_entry_format(&engine), Err(Fatal::OlderFormat { format: 1 }));

        for format in 2..ENTRY_FORMAT_MIN {
            put_entry_format(&mut rows, format);
            engine.write(&rows).unwrap();
            assert_eq!(load_entry_format(&engine), Err(Fatal::OlderFormat { format }));
        }
    }

    #[test]
    fn a_newer_entry_format_is_refused() {
        let engine = MemoryEngine::new();
        let newer = crate::format::ENTRY_FORMAT + 1;
        let outcomes =
            [(crate::format::ENTRY_FORMAT, Ok(())), (newer, Err(Fatal::NewerFormat { format: newer }))];
        for (format, outcome) in outcomes {
            let mut rows = WriteBatch::new();
            put_entry_format(&mut rows, format);
            engine.write(&rows).unwrap();
            assert_eq!(check_entry_format(&engine), outcome);
        }
    }

    #[test]
    fn a_damaged_row_is_refused() {
        let engine = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        rows.put(Family::Sys, b"member/12345678", &[0, 200]);
        engine.write(&rows).unwrap();
        assert!(matches!(load(&engine), Err(Fatal::Damaged(_))));
    }
}
