//! Messages between members: Raft messages, requests forwarded to the leader, and status reports.
//!
//! A message is `kind u8 | body`:
//!
//! ```text
//!  1 raft            the encoded message
//!  2 forward         term u64 le | entry       commands for the leader of this term, to be appended to the log
//!  3 membership      term u64 le | entry       one membership command for the leader of this term
//!  4 refused         generation u64 le | text length u8 | text | requests uv…
//!  5 lease requests  generation u64 le | (request uv | renew u8 | lease i64 le)…
//!  6 lease replies   generation u64 le | (request uv | ttl i64 le | granted i64 le | applied u64 le)…
//!  7 hash            index u64 le | hash u64 le
//!  8 no snapshot     term u64 le | copies u64 le
//!  9 wrong           index u64 le
//! 10 unhealthy       generation u64 le | request uv | (member u64 le | is back u8 | milliseconds uv)…
//! 11 contacts        0 u64 le | (member u64 le | milliseconds uv)…
//! 11 entry format    newest u64 le
//! 12 (retired)
//! 13 disconnected    term u64 le | auth revision uv | user length uv | user | client uv, if there is a user
//!                    | (lease i64 le | renewal u64 le | applied uv)…
//! 14 withdraw        term u64 le | lease i64 le…
//! 15 space           applied u64 le | is full u8 | capacity uv
//! ```
//!
//! The entry format report and the contacts message share a kind number. The first field distinguishes them.
//!
//! `generation` is the requesting member's, and increases each time it starts. `uv` is an unsigned varint.
//!
//! Decoding never panics, whatever the bytes. Messages may be lost, repeated or delayed. This is safe for commands,
//! because each is valid in only one term and the leader deduplicates them within that term ([`super::dedup`]). It is
//! safe for replies, because each carries a generation and request number that are never reused.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::MemberSpace;
use super::Renewal;
use super::Uncounted;
use crate::auth::{Caller, Identity};
use crate::error::Error;
use crate::raft::Outgoing;
use crate::types::{ClientId, LeaseId, LogIndex, MemberId, Term};
use crate::varint::{get_bytes, get_uv, put_bytes, put_uv};

/// Kind number of [`Message::Raft`].
const RAFT: u8 = 1;

/// Returns whether the message of an [`Output::Send`](super::Output::Send) is a heartbeat, which is safe to repeat.
pub fn is_heartbeat(message: &[u8]) -> bool {
    message.strip_prefix(&[RAFT]).is_some_and(crate::raft::is_heartbeat)
}

/// Message from one member to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// Message of the `raft` crate, encoded.
    Raft(Bytes),
    /// Commands for the leader to append to its log.
    Forward {
        /// Term in which the receiver must lead.
        term: Term,
        /// Log entry with the commands, encoded.
        entry: Bytes,
    },
    /// Membership command for the leader.
    Membership {
        /// Term in which the receiver must lead.
        term: Term,
        /// Log entry with the command, encoded.
        entry: Bytes,
    },
    /// Rejects forwarded commands. They are not in the log, and this forwarding attempt will never add them.
    Refused {
        /// Generation of the receiver.
        generation: u64,
        /// Reason for the rejection. After `NotLeader` the receiver forwards the commands again.
        error: Error,
        /// Request numbers of the commands.
        requests: Vec<u64>,
    },
    /// Keepalives of leases and queries for their remaining time.
    LeaseRequests {
        /// Generation of the sender.
        generation: u64,
        /// Requests of the sender's clients.
        requests: Vec<LeaseRequest>,
    },
    /// Replies to [`Message::LeaseRequests`].
    LeaseReplies {
        /// Generation of the receiver.
        generation: u64,
        /// Replies for the receiver's clients.
        replies: Vec<LeaseReply>,
    },
    /// Reports [`super::Input::ClientDisconnected`] to the leader.
    Disconnected {
        /// Term in which the receiver must lead.
        term: Term,
        /// The client. Any caller but a user arrives as anonymous.
        caller: Caller,
        /// Each lease, with its last acknowledged keepalive on the closed connection.
        leases: Vec<(LeaseId, Renewal)>,
    },
    /// Keeps the receiver from repeating a [`Self::Disconnected`] to the next leader.
    Withdraw {
        /// Term in which the sender has received the report.
        term: Term,
        /// Leases whose grace was cancelled.
        leases: Vec<LeaseId>,
    },
    /// Hash of the sender's state at one log index.
    Hash {
        /// Log index of the hash.
        index: LogIndex,
        /// Hash over all entries up to that index.
        hash: u64,
    },
    /// The sender cannot provide a snapshot at present.
    NoSnapshot {
        /// Term of the sender.
        term: Term,
        /// Nonzero if the sender's state may be corrupt. The receiver must then not install any of the sender's
        /// snapshots with an id up to this number, even one that is already in transit.
        copies: u64,
    },
    /// The sender's state is corrupt: it differs from that of a quorum that includes the receiver.
    Corrupt {
        /// Last log index that the sender has applied.
        newest: LogIndex,
    },
    /// Rejects a membership command because too few voters are reliably connected.
    Unhealthy {
        /// Generation of the receiver.
        generation: u64,
        /// Request number of the command.
        request: u64,
        /// Voters that did not count towards the quorum.
        uncounted: Vec<Uncounted>,
    },
    /// Peer connection history, which a leader sends to its successor during a leadership transfer.
    Contacts {
        /// Time for which each member has been connected to the sender.
        ages: Vec<(MemberId, Duration)>,
    },
    /// The sender's space.
    Space {
        /// Last log index that the sender has applied.
        applied: LogIndex,
        /// Its latest measurement.
        space: MemberSpace,
    },
    /// Reports to the leader which log entries the sender can read.
    EntryFormat {
        /// Newest entry format; never 0.
        newest: u64,
    },
}

/// Request about one lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    /// Request number of the sender.
    pub number: u64,
    /// Whether to renew the lease. Otherwise its remaining time is requested.
    pub renew: bool,
    /// Id of the lease.
    pub id: LeaseId,
}

/// Reply about one lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseReply {
    /// Request number of the receiver.
    pub request: u64,
    /// Reply to a renewal: granted seconds, 0 if the lease does not exist. Reply to a query: remaining seconds, -1 if
    /// it does not exist.
    pub ttl: i64,
    /// Granted time to live in seconds; 0 if the lease does not exist.
    pub granted_ttl: i64,
    /// Last log index that the leader had applied.
    pub applied: LogIndex,
}

impl Message {
    /// Encodes a [`Self::Raft`] message without copying its entries a second time.
    pub fn encode_raft(message: &Outgoing) -> Bytes {
        message.encode_after(RAFT)
    }

    /// Encodes the message.
    pub fn encode(&self) -> Bytes {
        let mut buf = BytesMut::with_capacity(32);
        match self {
            Self::Raft(message) => {
                buf.reserve(message.len() + 1);
                buf.put_u8(RAFT);
                buf.put_slice(message);
            }
            Self::Forward { term, entry } | Self::Membership { term, entry } => {
                buf.reserve(entry.len() + 9);
                buf.put_u8(if matches!(self, Self::Forward { .. }) { 2 } else { 3 });
                buf.put_u64_le(term.0);
                buf.put_slice(entry);
            }
            Self::Refused { generation, error, requests } => {
                let text = error.to_string();
                buf.put_u8(4);
                buf.put_u64_le(*generation);
                buf.put_u8(u8::try_from(text.len()).expect("error texts are short"));
                buf.put_slice(text.as_bytes());
                requests.iter().for_each(|request| put_uv(&mut buf, *request));
            }
            Self::LeaseRequests { generation, requests } => {
                buf.put_u8(5);
                buf.put_u64_le(*generation);
                for request in requests {
                    put_uv(&mut buf, request.number);
                    buf.put_u8(u8::from(request.renew));
                    buf.put_i64_le(request.id.get());
                }
            }
            Self::LeaseReplies { generation, replies } => {
                buf.put_u8(6);
                buf.put_u64_le(*generation);
                for reply in replies {
                    put_uv(&mut buf, reply.request);
                    buf.put_i64_le(reply.ttl);
                    buf.put_i64_le(reply.granted_ttl);
                    buf.put_u64_le(reply.applied.0);
                }
            }
            Self::Disconnected { term, caller, leases } => {
                buf.put_u8(13);
                buf.put_u64_le(term.0);
                if let Caller::User(user) = caller {
                    put_uv(&mut buf, user.revision);
                    put_bytes(&mut buf, user.name.as_bytes());
                    put_uv(&mut buf, user.client.map_or(0, ClientId::get));
                } else {
                    put_uv(&mut buf, 0);
                    put_bytes(&mut buf, &[]);
                }
                for (id, renewal) in leases {
                    buf.put_i64_le(id.get());
                    buf.put_u64_le(renewal.id.get());
                    put_uv(&mut buf, renewal.applied.0);
                }
            }
            Self::Withdraw { term, leases } => {
                buf.put_u8(14);
                buf.put_u64_le(term.0);
                leases.iter().for_each(|id| buf.put_i64_le(id.get()));
            }
            Self::Space { applied, space } => {
                buf.put_u8(15);
                buf.put_u64_le(applied.0);
                buf.put_u8(u8::from(space.is_full));
                put_uv(&mut buf, space.capacity_bytes);
            }
            Self::Hash { index, hash } => {
                buf.put_u8(7);
                buf.put_u64_le(index.0);
                buf.put_u64_le(*hash);
            }
            Self::NoSnapshot { term, copies } => {
                buf.put_u8(8);
                buf.put_u64_le(term.0);
                buf.put_u64_le(*copies);
            }
            Self::Corrupt { newest } => {
                buf.put_u8(9);
                buf.put_u64_le(newest.0);
            }
            Self::Unhealthy { generation, request, uncounted } => {
                buf.put_u8(10);
                buf.put_u64_le(*generation);
                put_uv(&mut buf, *request);
                for Uncounted { member, is_back, time } in uncounted {
                    buf.put_u64_le(member.0);
                    buf.put_u8(u8::from(*is_back));
                    put_millis(&mut buf, *time);
                }
            }
            Self::Contacts { ages } => {
                buf.put_u8(11);
                buf.put_u64_le(0);
                for (member, age) in ages {
                    buf.put_u64_le(member.0);
                    put_millis(&mut buf, *age);
                }
            }
            Self::EntryFormat { newest } => {
                buf.put_u8(11);
                buf.put_u64_le(*newest);
            }
        }
        buf.freeze()
    }

    /// Decodes a message. Returns `None` if it is malformed or of an unknown kind.
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        if kind == RAFT {
            return Some(Self::Raft(bytes));
        }
        let first = bytes.try_get_u64_le().ok()?;
        Some(match kind {
            2 => Self::Forward { term: Term(first), entry: bytes },
            3 => Self::Membership { term: Term(first), entry: bytes },
            4 => {
                let length = usize::from(bytes.try_get_u8().ok()?);
                if length > bytes.len() {
                    return None;
                }
                let text = bytes.split_to(length);
                let error = Error::ALL.iter().find(|error| error.to_string().as_bytes() == text)?;
                let requests = read_all(&mut bytes, get_uv)?;
                Self::Refused { generation: first, error: *error, requests }
            }
            5 => {
                let requests = read_all(&mut bytes, |bytes| {
                    let number = get_uv(bytes)?;
                    let renew = get_bool(bytes)?;
                    let id = LeaseId::from_wire(bytes.try_get_i64_le().ok()?)?;
                    Some(LeaseRequest { number, renew, id })
                })?;
                Self::LeaseRequests { generation: first, requests }
            }
            6 => {
                let replies = read_all(&mut bytes, |bytes| {
                    let request = get_uv(bytes)?;
                    let ttl = bytes.try_get_i64_le().ok()?;
                    let granted_ttl = bytes.try_get_i64_le().ok()?;
                    let applied = LogIndex(bytes.try_get_u64_le().ok()?);
                    Some(LeaseReply { request, ttl, granted_ttl, applied })
                })?;
                Self::LeaseReplies { generation: first, replies }
            }
            7 => {
                let hash = bytes.try_get_u64_le().ok()?;
                if bytes.has_remaining() {
                    return None;
                }
                Self::Hash { index: LogIndex(first), hash }
            }
            8 => {
                let copies = bytes.try_get_u64_le().ok()?;
                if bytes.has_remaining() {
                    return None;
                }
                Self::NoSnapshot { term: Term(first), copies }
            }
            9 if !bytes.has_remaining() => Self::Corrupt { newest: LogIndex(first) },
            10 => {
                let request = get_uv(&mut bytes)?;
                let uncounted = read_all(&mut bytes, |bytes| {
                    let member = MemberId(bytes.try_get_u64_le().ok()?);
                    let is_back = get_bool(bytes)?;
                    Some(Uncounted { member, is_back, time: Duration::from_millis(get_uv(bytes)?) })
                })?;
                Self::Unhealthy { generation: first, request, uncounted }
            }
            11 if first != 0 => Self::EntryFormat { newest: first },
            11 => {
                let ages = read_all(&mut bytes, |bytes| {
                    let member = MemberId(bytes.try_get_u64_le().ok()?);
                    Some((member, Duration::from_millis(get_uv(bytes)?)))
                })?;
                Self::Contacts { ages }
            }
            13 => {
                let caller = match (get_uv(&mut bytes)?, get_bytes(&mut bytes)?) {
                    (0, _) => Caller::Anonymous,
                    (revision, name) => {
                        let client = ClientId::from_wire(get_uv(&mut bytes)?);
                        Caller::User(Identity { name: str::from_utf8(&name).ok()?.into(), revision, client })
                    }
                };
                let leases = read_all(&mut bytes, |bytes| {
                    let id = LeaseId::from_wire(bytes.try_get_i64_le().ok()?)?;
                    let renewal = bytes.try_get_u64_le().ok()?.try_into().ok()?;
                    Some((id, Renewal { id: renewal, applied: LogIndex(get_uv(bytes)?) }))
                })?;
                Self::Disconnected { term: Term(first), caller, leases }
            }
            14 => {
                let leases = read_all(&mut bytes, |bytes| LeaseId::from_wire(bytes.try_get_i64_le().ok()?))?;
                Self::Withdraw { term: Term(first), leases }
            }
            15 => {
                let space =
                    MemberSpace { is_full: get_bool(&mut bytes)?, capacity_bytes: get_uv(&mut bytes)? };
                Self::Space { applied: LogIndex(first), space }
            }
            _ => return None,
        })
    }
}

fn put_millis(buf: &mut BytesMut, time: Duration) {
    put_uv(buf, u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
}

fn get_bool(bytes: &mut Bytes) -> Option<bool> {
    match bytes.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn read_all<T>(bytes: &mut Bytes, mut one: impl FnMut(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    let mut all = Vec::new();
    while bytes.has_remaining() {
        all.push(one(bytes)?);
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn any_message() -> impl Strategy<Value = Message> {
        let renewal =
            (1..=u64::MAX).prop_map(|id| Renewal { id: id.try_into().unwrap(), applied: LogIndex(id / 2) });
        let payload = || prop::collection::vec(any::<u8>(), 0..50).prop_map(Bytes::from);
        let lease = || any::<i64>().prop_filter_map("no lease", LeaseId::from_wire);
        let request = (any::<u64>(), any::<bool>(), lease()).prop_map(|(number, renew, id)| LeaseRequest {
            number,
            renew,
            id,
        });
        let reply = (any::<u64>(), any::<i64>(), any::<i64>(), any::<u64>()).prop_map(
            |(request, ttl, granted_ttl, applied)| LeaseReply {
                request,
                ttl,
                granted_ttl,
                applied: LogIndex(applied),
            },
        );
        let requests = prop::collection::vec(any::<u64>(), 0..20);
        let time = || any::<u64>().prop_map(Duration::from_millis);
        let age = (any::<u64>(), time()).prop_map(|(id, age)| (MemberId(id), age));
        let uncounted = (any::<u64>(), any::<bool>(), time()).prop_map(|(id, is_back, time)| Uncounted {
            member: MemberId(id),
            is_back,
            time,
        });
        prop_oneof![
            payload().prop_map(Message::Raft),
            any::<(u64, bool, u64)>().prop_map(|(applied, is_full, capacity_bytes)| Message::Space {
                applied: LogIndex(applied),
                space: MemberSpace { is_full, capacity_bytes },
            }),
            (any::<u64>(), payload()).prop_map(|(term, entry)| Message::Forward { term: Term(term), entry }),
            (any::<u64>(), payload())
                .prop_map(|(term, entry)| Message::Membership { term: Term(term), entry }),
            (any::<u64>(), 0..Error::ALL.len(), requests).prop_map(|(generation, error, requests)| {
                Message::Refused { generation, error: Error::ALL[error], requests }
            }),
            (any::<u64>(), prop::collection::vec(request, 0..20))
                .prop_map(|(generation, requests)| Message::LeaseRequests { generation, requests }),
            (any::<u64>(), prop::collection::vec(reply, 0..20))
                .prop_map(|(generation, replies)| Message::LeaseReplies { generation, replies }),
            (any::<u64>(), any::<u64>())
                .prop_map(|(index, hash)| Message::Hash { index: LogIndex(index), hash }),
            (any::<u64>(), any::<u64>())
                .prop_map(|(term, copies)| Message::NoSnapshot { term: Term(term), copies }),
            any::<u64>().prop_map(|newest| Message::Corrupt { newest: LogIndex(newest) }),
            (any::<u64>(), any::<u64>(), prop::collection::vec(uncounted, 0..5)).prop_map(
                |(generation, request, uncounted)| Message::Unhealthy { generation, request, uncounted }
            ),
            prop::collection::vec(age, 0..5).prop_map(|ages| Message::Contacts { ages }),
            (any::<u64>(), prop::collection::vec((lease(), renewal), 0..5)).prop_map(|(term, leases)| {
                Message::Disconnected {
                    term: Term(term),
                    caller: Caller::User(Identity {
                        client: ClientId::from_wire(300),
                        ..Identity::new("ann", 7)
                    }),
                    leases,
                }
            }),
            prop::collection::vec(lease(), 0..5)
                .prop_map(|leases| Message::Withdraw { term: Term(7), leases }),
            (1..=u64::MAX).prop_map(|newest| Message::EntryFormat { newest }),
        ]
    }

    proptest! {
        #[test]
        fn a_message_reads_back_as_it_was_written(message in any_message()) {
            prop_assert_eq!(Message::decode(message.encode()), Some(message));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = Message::decode(bytes.into());
        }
    }
}
