//! Validation of peer messages before `raft` processes them. `raft` panics on a heartbeat whose commit index is beyond
//! the log, and it accepts messages addressed to other members.

use bytes::Buf;
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::wire;
use crate::types::MemberId;

/// Reason for dropping a peer's message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// The bytes are not a raft message.
    #[error("message cannot be decoded")]
    Undecodable,
    /// This version does not know the message type or an entry type.
    #[error("unknown message type")]
    UnknownKind,
    /// The receiver is not this member, or the sender is not the member at the other end of the connection.
    #[error("message has the wrong sender or receiver")]
    Misaddressed,
    /// The message type is only valid within a member.
    #[error("message type is only valid within a member")]
    Local,
    /// The message contains something that a correct member never sends: entries that are not consecutive or are newer
    /// than the message's term, a read-index request without a context, or a response about entries beyond the leader's
    /// log.
    #[error("message is inconsistent")]
    Inconsistent,
    /// The snapshot message came without the snapshot's files, which are transferred separately.
    #[error("snapshot message without its files")]
    BareSnapshot,
    /// The leader's messages refer to entries that this member acknowledged but no longer has: its disk was wiped or
    /// restored to an earlier state.
    #[error("log entries that this member acknowledged are missing, its disk was wiped or restored")]
    LogLost,
}

/// Returns whether the entries have consecutive indexes, and terms that never decrease or exceed the message's term.
fn is_consistent(message: &Message) -> bool {
    let mut index = message.index;
    let mut term = message.log_term;
    message.entries.iter().all(|entry| {
        let follows =
            index.checked_add(1) == Some(entry.index) && term <= entry.term && entry.term <= message.term;
        index = entry.index;
        term = entry.term;
        follows
    })
}

/// Terms must be below this limit, so that incrementing one can never overflow.
const TERM_MAX: u64 = 1 << 62;

/// Returns whether the message has the fields that `raft` requires or assumes for its type.
fn is_well_formed(message: &Message, kind: MessageType) -> bool {
    // `raft` treats a message without a term as local. Every message between members has a term, except for read-index
    // requests.
    let is_read_index = kind == MessageType::MsgReadIndex;
    let has_its_term = (message.term == 0) == is_read_index && message.term < TERM_MAX;
    has_its_term
        && match kind {
            MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => {
                matches!(message.entries.as_slice(), [entry] if !entry.data.is_empty())
            }
            // `raft` reports term 0 for an index beyond the end of the log, so a `log_term` of 0 would wrongly match
            // there. It is valid only at index 0.
            MessageType::MsgAppend => (message.index == 0 || message.log_term > 0) && is_consistent(message),
            // A rejection's hint must not exceed the rejected index. In a snapshot request, the hint is the sender's
            // last index and must not exceed the requested snapshot index.
            MessageType::MsgAppendResponse => {
                !message.reject || message.reject_hint <= message.index.max(message.request_snapshot)
            }
            // Members set no election priority. `raft` panics if a member in term 0 rejects a vote because of the
            // candidate's priority.
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                message.priority == 0 && message.deprecated_priority == 0
            }
            MessageType::MsgSnapshot => message.get_snapshot().get_metadata().index > 0,
            _ => true,
        }
}

/// Returns whether the message is a follower's response to its leader.
pub fn is_response(message: &Message) -> bool {
    matches!(message.msg_type, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

/// Checks that a current-term response does not refer to an entry beyond `last_index`, the end of the leader's log.
pub fn check_response(message: &Message, last_index: u64) -> Result<(), Refused> {
    let is_response = message.msg_type == MessageType::MsgAppendResponse;
    match is_response && message.index.max(message.request_snapshot) > last_index {
        true => Err(Refused::Inconsistent),
        false => Ok(()),
    }
}

/// Decodes a message without checking it. If `bytes` is a [`bytes::Bytes`], the entries are slices of it.
pub fn decode(bytes: impl Buf) -> Result<Message, Refused> {
    wire::Message::decode(bytes).map_err(|_| Refused::Undecodable)?.into_raft().ok_or(Refused::UnknownKind)
}

/// Decodes and checks a message from `from` to `me`, whose log ends at `last_index`.
pub fn check(bytes: impl Buf, from: MemberId, me: MemberId, last_index: u64) -> Result<Message, Refused> {
    let message = decode(bytes)?;
    let kind = message.msg_type;
    if message.to != me.0 || message.from != from.0 || from == me {
        return Err(Refused::Misaddressed);
    }
    let is_local = matches!(kind, MessageType::MsgPropose | MessageType::MsgTransferLeader);
    if raft::raw_node::is_local_msg(kind) || is_local {
        return Err(Refused::Local);
    }
    if !is_well_formed(&message, kind) {
        return Err(Refused::Inconsistent);
    }
    if kind == MessageType::MsgHeartbeat && message.commit > last_index {
        return Err(Refused::LogLost);
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::wire::{Entry, Message};

    const ME: MemberId = MemberId(1);
    const PEER: MemberId = MemberId(2);

    fn message(kind: i32) -> Message {
        Message { msg_type: kind, to: ME.0, from: PEER.0, term: 3, ..Message::default() }
    }

    fn refused(message: &Message) -> Option<Refused> {
        check(&message.encode_to_vec()[..], PEER, ME, 5).err()
    }

    #[test]
    fn messages_that_would_panic_or_mislead_raft_are_refused() {
        let heartbeat = MessageType::MsgHeartbeat as i32;
        assert_eq!(refused(&message(heartbeat)), None);
        assert_eq!(refused(&message(99)), Some(Refused::UnknownKind));
        assert_eq!(refused(&message(MessageType::MsgPropose as i32)), Some(Refused::Local));
        assert_eq!(refused(&message(MessageType::MsgHup as i32)), Some(Refused::Local));
        assert_eq!(refused(&Message { to: 9, ..message(heartbeat) }), Some(Refused::Misaddressed));
        assert_eq!(refused(&Message { from: 9, ..message(heartbeat) }), Some(Refused::Misaddressed));
        assert_eq!(refused(&Message { commit: 6, ..message(heartbeat) }), Some(Refused::LogLost));
        let strange = Message {
            entries: vec![Entry { entry_type: 77, ..Entry::default() }],
            ..message(MessageType::MsgAppend as i32)
        };
        assert_eq!(refused(&strange), Some(Refused::UnknownKind));
        let append = |entries: &[(u64, u64)]| Message {
            index: 4,
            log_term: 2,
            term: 3,
            entries: entries
                .iter()
                .map(|(index, term)| Entry { index: *index, term: *term, ..Entry::default() })
                .collect(),
            ..message(MessageType::MsgAppend as i32)
        };
        assert_eq!(refused(&append(&[(5, 2), (6, 3)])), None);
        for entries in [&[(6, 2)][..], &[(5, 1)], &[(5, 4)], &[(5, 3), (6, 2)], &[(5, 2), (5, 2)]] {
            assert_eq!(refused(&append(entries)), Some(Refused::Inconsistent), "{entries:?}");
        }
        assert_eq!(check(&b"\xff\xff"[..], PEER, ME, 5), Err(Refused::Undecodable));
    }

    #[test]
    fn messages_that_no_correct_member_sends_are_refused() {
        let kind = |kind: MessageType| message(kind as i32);
        let text = |data: &[u8]| vec![Entry { data: data.to_vec().into(), ..Entry::default() }];
        let read_index = Message { term: 0, entries: text(b"q"), ..kind(MessageType::MsgReadIndex) };
        let response = Message { entries: text(b"q"), ..kind(MessageType::MsgReadIndexResp) };
        let append = kind(MessageType::MsgAppend);
        let rejection = Message { reject: true, index: 4, ..kind(MessageType::MsgAppendResponse) };
        let near = Message { reject_hint: 4, ..rejection.clone() };
        let requests_snapshot = Message { reject_hint: 9, request_snapshot: 9, ..rejection.clone() };
        for fine in [&read_index, &response, &append, &rejection, &near, &requests_snapshot] {
            assert_eq!(refused(fine), None, "{fine:?}");
        }
        assert_eq!(refused(&kind(MessageType::MsgTransferLeader)), Some(Refused::Local));
        let strange = [
            Message { term: 3, ..read_index.clone() },
            Message { entries: vec![], ..read_index.clone() },
            Message { entries: text(b""), ..read_index.clone() },
            Message { entries: [text(b"q"), text(b"q")].concat(), ..read_index },
            Message { term: 0, ..response.clone() },
            Message { entries: vec![], ..response },
            // `raft` reports term 0 beyond the end of the log.
            Message { index: 9, log_term: 0, ..append.clone() },
            Message { term: 0, ..append },
            Message { reject_hint: u64::MAX, ..rejection },
            Message { term: u64::MAX, ..kind(MessageType::MsgHeartbeat) },
            kind(MessageType::MsgSnapshot),
        ];
        for message in strange {
            assert_eq!(refused(&message), Some(Refused::Inconsistent), "{message:?}");
        }
        let acknowledges = |index| Message { index, ..kind(MessageType::MsgAppendResponse) };
        let check_response =
            |response: &Message, last| check_response(&response.clone().into_raft().unwrap(), last);
        assert_eq!(check_response(&acknowledges(5), 5), Ok(()));
        assert_eq!(check_response(&acknowledges(6), 5), Err(Refused::Inconsistent));
        let requests_snapshot = Message { request_snapshot: 6, ..acknowledges(5) };
        assert_eq!(check_response(&requests_snapshot, 5), Err(Refused::Inconsistent));
    }
}
