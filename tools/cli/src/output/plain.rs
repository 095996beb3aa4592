//! The text form of results.

use folkmoot_client::{
    DeleteResponse, Event, EventKind, GetResponse, KeyValue, OpResponse, PutResponse, TxnResponse,
};
pub use folkmoot_diagnosis::text::size;
use folkmoot_proto::etcdserverpb::{AlarmMember, AlarmType, LeaseTimeToLiveResponse, Member, StatusResponse};

/// Which parts of a key-value pair to print.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Show {
    /// The key on one line and the value on the next.
    #[default]
    Both,
    Key,
    Value,
}

/// Joins lines, each with a line feed. The result is bytes, because keys and values need not be UTF-8.
pub fn lines<T: AsRef<[u8]>>(lines: impl IntoIterator<Item = T>) -> Vec<u8> {
    let mut out = Vec::new();
    for line in lines {
        push_line(&mut out, line.as_ref());
    }
    out
}

fn push_line(out: &mut Vec<u8>, line: &[u8]) {
    out.extend_from_slice(line);
    out.push(b'\n');
}

fn push_key_value(out: &mut Vec<u8>, kv: &KeyValue, show: Show, hex: bool) {
    let mut push = |bytes: &[u8]| match hex {
        true => push_line(out, escaped(bytes).as_bytes()),
        false => push_line(out, bytes),
    };
    if show != Show::Value {
        push(&kv.key);
    }
    if show != Show::Key {
        push(&kv.value);
    }
}

/// Returns each byte as a hexadecimal escape, such as `\x61`.
fn escaped(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

pub fn range(response: &GetResponse, show: Show, hex: bool) -> Vec<u8> {
    let mut out = Vec::new();
    for kv in &response.kvs {
        push_key_value(&mut out, kv, show, hex);
    }
    out
}

pub fn put(response: &PutResponse, hex: bool) -> Vec<u8> {
    let mut out = b"OK\n".to_vec();
    if let Some(kv) = &response.prev {
        push_key_value(&mut out, kv, Show::Both, hex);
    }
    out
}

pub fn delete(response: &DeleteResponse, hex: bool) -> Vec<u8> {
    let mut out = format!("{}\n", response.deleted).into_bytes();
    for kv in &response.prev {
        push_key_value(&mut out, kv, Show::Both, hex);
    }
    out
}

/// Prints the branch that ran, then each response after an empty line.
pub fn txn(response: &TxnResponse, hex: bool) -> Vec<u8> {
    let mut out = match response.succeeded {
        true => b"SUCCESS\n".to_vec(),
        false => b"FAILURE\n".to_vec(),
    };
    for response in &response.responses {
        out.push(b'\n');
        out.extend(match response {
            OpResponse::Get(response) => range(response, Show::Both, hex),
            OpResponse::Put(response) => put(response, hex),
            OpResponse::Delete(response) => delete(response, hex),
            OpResponse::Txn(response) => txn(response, hex),
        });
    }
    out
}

pub fn event(event: &Event, hex: bool) -> Vec<u8> {
    let mut out = match event.kind {
        EventKind::Put => b"PUT\n".to_vec(),
        EventKind::Delete => b"DELETE\n".to_vec(),
    };
    for kv in event.prev.iter().chain([&event.kv]) {
        push_key_value(&mut out, kv, Show::Both, hex);
    }
    out
}

pub fn lease_time_to_live(response: &LeaseTimeToLiveResponse, with_keys: bool) -> Vec<u8> {
    if response.ttl < 0 {
        return format!("lease {:016x} already expired\n", response.id).into_bytes();
    }

    let mut out = format!(
        "lease {:016x} granted with TTL({}s), remaining({}s)",
        response.id, response.granted_ttl, response.ttl
    )
    .into_bytes();
    if with_keys {
        out.extend_from_slice(b", attached keys([");
        out.extend(response.keys.join(&b' '));
        out.extend_from_slice(b"])");
    }
    out.push(b'\n');
    out
}

pub fn member_state(member: &Member) -> &'static str {
    // A member's name is empty until the member has started for the first time.
    if member.name.is_empty() { "unstarted" } else { "started" }
}

/// Returns the cells of a member's row: id, state, name, peer URLs, client URLs, and whether it is a learner. An
/// observer has the word `observer` in the last cell.
pub fn member(member: &Member) -> Vec<String> {
    vec![
        format!("{:x}", member.id),
        member_state(member).to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        if member.is_observer { "observer".into() } else { member.is_learner.to_string() },
    ]
}

/// Returns the columns of `endpoint status`, as in etcdctl 3.7.
pub fn status(endpoint: &str, response: &StatusResponse) -> Vec<String> {
    let member_id = response.header.as_ref().map_or(0, |header| header.member_id);
    let is_leader = member_id != 0 && response.leader == member_id;

    let unsigned = |bytes: i64| bytes.max(0).unsigned_abs();
    let total = unsigned(response.db_size);
    let in_use = unsigned(response.db_size_in_use);
    let quota = unsigned(response.db_size_quota);
    let percent_in_use = in_use.saturating_mul(100).checked_div(total).unwrap_or(100);
    let downgrade = response.downgrade_info.clone().unwrap_or_default();

    vec![
        endpoint.to_owned(),
        format!("{member_id:x}"),
        response.version.clone(),
        response.storage_version.clone(),
        size(total),
        size(in_use),
        format!("{}%", 100_u64.saturating_sub(percent_in_use)),
        size(quota),
        is_leader.to_string(),
        response.is_learner.to_string(),
        response.raft_term.to_string(),
        response.raft_index.to_string(),
        response.raft_applied_index.to_string(),
        response.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// Returns the alarm's name, or its number if a newer server has sent an alarm that this version does not define.
pub fn alarm_kind(alarm: &AlarmMember) -> String {
    match AlarmType::try_from(alarm.alarm) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => alarm.alarm.to_string(),
    }
}

/// Prints the member id in decimal, as etcdctl does.
pub fn alarm(alarm: &AlarmMember) -> String {
    format!("memberID:{} alarm:{}", alarm.member_id, alarm_kind(alarm))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn kv(key: &'static str, value: &'static str) -> KeyValue {
        KeyValue {
            key: Bytes::from_static(key.as_bytes()),
            value: Bytes::from_static(value.as_bytes()),
            ..KeyValue::default()
        }
    }

    #[test]
    fn a_key_and_its_value_are_two_lines() {
        let response = GetResponse { kvs: vec![kv("a", "1"), kv("b", "2")], ..GetResponse::default() };
        assert_eq!(range(&response, Show::Both, false), b"a\n1\nb\n2\n");
        assert_eq!(range(&response, Show::Key, false), b"a\nb\n");
        assert_eq!(range(&response, Show::Value, false), b"1\n2\n");
    }

    #[test]
    fn keys_and_values_can_be_hexadecimal() {
        let response = GetResponse { kvs: vec![kv("a b", "\n")], ..GetResponse::default() };
        assert_eq!(range(&response, Show::Both, true), b"\\x61\\x20\\x62\n\\x0a\n");
    }

    #[test]
    fn a_transaction_prints_its_branch_and_separates_the_responses() {
        let read = GetResponse { kvs: vec![kv("a", "1")], ..GetResponse::default() };
        let response = TxnResponse {
            succeeded: true,
            responses: vec![OpResponse::Put(PutResponse::default()), OpResponse::Get(read)],
            ..TxnResponse::default()
        };
        assert_eq!(txn(&response, false), b"SUCCESS\n\nOK\n\na\n1\n");
    }

    #[test]
    fn an_event_shows_the_key_before_and_after() {
        let deletion = Event { kind: EventKind::Delete, kv: kv("w", ""), prev: Some(kv("w", "2")) };
        assert_eq!(event(&deletion, false), b"DELETE\nw\n2\nw\n\n");
    }

    #[test]
    fn a_missing_lease_is_printed_as_expired() {
        let response = LeaseTimeToLiveResponse { id: 0x123, ttl: -1, ..LeaseTimeToLiveResponse::default() };
        let text = lease_time_to_live(&response, true);
        assert_eq!(text, b"lease 0000000000000123 already expired\n");
    }

    #[test]
    fn a_lease_lists_its_keys_when_asked() {
        let response = LeaseTimeToLiveResponse {
            id: 0x123,
            ttl: 59,
            granted_ttl: 60,
            keys: vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")],
            header: None,
        };
        let wanted = "lease 0000000000000123 granted with TTL(60s), remaining(59s)";
        assert_eq!(
            lease_time_to_live(&response, true),
            format!("{wanted}, attached keys([a b])\n").into_bytes()
        );
        assert_eq!(lease_time_to_live(&response, false), format!("{wanted}\n").into_bytes());
    }

    #[test]
    fn sizes_have_two_digits_and_a_unit() {
        let cases = [
            (0, "0 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (20_480, "20 kB"),
            (2_147_483_648, "2.1 GB"),
            (9_960, "10 kB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn an_alarm_names_member_and_kind() {
        let text = alarm(&AlarmMember { member_id: 7, alarm: 1 });
        assert_eq!(text, "memberID:7 alarm:NOSPACE");
    }
}
