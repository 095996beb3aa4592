//! Format of log entries: a versioned header followed by one or more commands.
//!
//! An entry's payload is `version u8 (1) | origin member u64 le | origin generation u64 le | commands…`, and a command
//! is `[id] | [allowance] | [client] | kind u8 | [caller] | [address] | request uv | length uv | body`. `uv` is an unsigned varint, and `le` means little-endian.
//! The origin is the member that accepted the requests, and `generation` increases each time its process starts. The
//! body of a client request is its wire message in the etcd API, unchanged; [`crate::codec`] decodes it. `origin` and
//! `request` let that member route each response to its client; they never influence what is applied.
//!
//! The highest bit of `kind` is set if the `caller` field is present. That field is
//! `auth revision uv | length uv | user name`, or a single 0 for [`Caller::Member`]. Commands carry a caller only while
//! authentication is enabled, or if their origin is corrupt.
//!
//! The second highest bit is set if the client's `address` is present, encoded as in [`crate::revision_meta`]. The
//! leader appends its time (be48, milliseconds since 1970) to the payload, and marks that with version 2.
//!
//! The `allowance` is the byte 63, followed by [`Command::allowance_bytes`] as a `uv`. The `client` is the byte 62,
//! followed by the caller's [`Identity::client`] as a `u64 le`. [`crate::write_id`] describes the `id`.
//!
//! [`crate::format`] has the rules for changing this format.
//!
//! Decoding never panics: any bytes give an [`Entry`] or a [`Fatal::Entry`].

use std::net::IpAddr;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::auth::{Caller, Identity};
use crate::error::Fatal;
use crate::limits;
use crate::revision_meta::{TIME_BYTES, get_address, put_address};
use crate::types::{ClientId, MemberId};
use crate::varint::{get_bytes, get_uv, put_bytes, put_uv};
use crate::write_id::WriteId;

/// Version of the layout of entries.
pub const ENTRY_VERSION: u8 = 1;
/// Version of an entry that ends with a time.
const ENTRY_VERSION_WITH_TIME: u8 = 2;

/// Flag in the `kind` byte, set if the command carries a caller.
const HAS_CALLER: u8 = 0x80;
/// Flag in the `kind` byte, set if the command carries an address.
const HAS_ADDRESS: u8 = 0x40;
/// First byte of a command that has an allowance. No kind has this number.
const ALLOWANCE: u8 = 63;
/// First byte of a client id. No kind has this number.
const CLIENT: u8 = 62;

/// Command kinds. The numbers are stored on disk: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    /// `etcdserverpb.PutRequest`
    Put = 1,
    /// `etcdserverpb.DeleteRangeRequest`
    DeleteRange = 2,
    /// `etcdserverpb.TxnRequest`
    Txn = 3,
    /// `etcdserverpb.CompactionRequest`
    Compact = 4,
    /// `etcdserverpb.LeaseGrantRequest` with the lease id already assigned, and the owning client in field 100
    LeaseGrant = 5,
    /// `etcdserverpb.LeaseRevokeRequest`
    LeaseRevoke = 6,
    /// Expired leases: the proposing leader's term (u64 le), then each lease's id (i64 le) and grant log index (u64 le)
    LeaseExpire = 7,
    /// `etcdserverpb.LeaseCheckpointRequest`
    LeaseCheckpoint = 8,
    /// `etcdserverpb.AlarmRequest`
    Alarm = 9,
    /// `etcdserverpb.Member`: name and client URLs of a member that has started
    MemberPublish = 10,
    /// Cluster version as UTF-8 text, such as `3.6.0`
    ClusterVersion = 11,
    /// `etcdserverpb.Member` with id, peer URLs and learner flag; only in membership entries
    MemberAdd = 12,
    /// Id of the member to remove, u64 le; only in membership entries
    MemberRemove = 13,
    /// Id of the learner to promote, u64 le; only in membership entries
    MemberPromote = 14,
    /// `etcdserverpb.Member` with id and new peer URLs
    MemberUpdate = 15,
    /// Member id (u64 le), then the random number that identifies the member's data directory (u64 le)
    MemberDisk = 16,
    /// `etcdserverpb.AuthEnableRequest`
    AuthEnable = 17,
    /// `etcdserverpb.AuthDisableRequest`
    AuthDisable = 18,
    /// `etcdserverpb.AuthUserAddRequest` with the password only as a hash
    UserAdd = 19,
    /// `etcdserverpb.AuthUserDeleteRequest`
    UserDelete = 20,
    /// `etcdserverpb.AuthUserChangePasswordRequest` with the password only as a hash
    UserChangePassword = 21,
    /// `etcdserverpb.AuthUserGrantRoleRequest`
    UserGrantRole = 22,
    /// `etcdserverpb.AuthUserRevokeRoleRequest`
    UserRevokeRole = 23,
    /// `etcdserverpb.AuthRoleAddRequest`
    RoleAdd = 24,
    /// `etcdserverpb.AuthRoleDeleteRequest`
    RoleDelete = 25,
    /// `etcdserverpb.AuthRoleGrantPermissionRequest`
    RoleGrantPermission = 26,
    /// `etcdserverpb.AuthRoleRevokePermissionRequest`
    RoleRevokePermission = 27,
    /// The login of stored format 1: auth revision (u64 le), SHA-256 of the token (32 bytes), then the user name
    UnstoredLogin = 28,
    /// Entry format that all members can read, uv
    EntryFormat = 29,
    /// For each login: SHA-256 of its token (32 bytes), the kind of update (u8), and a time (uv)
    LoginUpdate = 30,
    /// SHA-256 of the new token (32 bytes), the user's `active_until` and the most logins (uv), then the login's row
    Login = 31,
}

impl Kind {
    /// Returns the kind with this number on disk.
    pub fn from_number(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Put,
            2 => Self::DeleteRange,
            3 => Self::Txn,
            4 => Self::Compact,
            5 => Self::LeaseGrant,
            6 => Self::LeaseRevoke,
            7 => Self::LeaseExpire,
            8 => Self::LeaseCheckpoint,
            9 => Self::Alarm,
            10 => Self::MemberPublish,
            11 => Self::ClusterVersion,
            12 => Self::MemberAdd,
            13 => Self::MemberRemove,
            14 => Self::MemberPromote,
            15 => Self::MemberUpdate,
            16 => Self::MemberDisk,
            17 => Self::AuthEnable,
            18 => Self::AuthDisable,
            19 => Self::UserAdd,
            20 => Self::UserDelete,
            21 => Self::UserChangePassword,
            22 => Self::UserGrantRole,
            23 => Self::UserRevokeRole,
            24 => Self::RoleAdd,
            25 => Self::RoleDelete,
            26 => Self::RoleGrantPermission,
            27 => Self::RoleRevokePermission,
            28 => Self::UnstoredLogin,
            29 => Self::EntryFormat,
            30 => Self::LoginUpdate,
            31 => Self::Login,
            _ => return None,
        })
    }

    /// Returns whether the command changes the set of voters or learners. Only the leader may propose such a command,
    /// one at a time, in a Raft configuration-change entry.
    pub fn changes_membership(self) -> bool {
        matches!(self, Self::MemberAdd | Self::MemberRemove | Self::MemberPromote)
    }

    /// Returns whether the command adds, renews or removes logins. It needs no caller, because only a member builds it.
    pub fn is_about_logins(self) -> bool {
        matches!(self, Self::Login | Self::LoginUpdate | Self::UnstoredLogin)
    }

    /// Returns whether the command concerns members or alarms, rather than client data.
    pub fn is_about_cluster(self) -> bool {
        let about_one = matches!(self, Self::MemberUpdate | Self::MemberPublish | Self::MemberDisk);
        let about_all = matches!(self, Self::Alarm | Self::ClusterVersion | Self::EntryFormat);
        self.changes_membership() || about_one || about_all
    }
}

/// A command: its kind, its encoded body and its caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    /// Kind of the command.
    pub kind: Kind,
    /// Encoded request, in the format given at [`Kind`].
    pub body: Bytes,
    /// Caller whose permissions apply.
    pub caller: Caller,
    /// Address of the client, for the revision metadata.
    pub address: Option<IpAddr>,
    /// Most [work](crate::mvcc::work) that applying the command may take. A command that needs more has no effect, and
    /// fails with `ResponseTooLarge`. `None` is no limit, for commands whose work does not depend on the state.
    pub allowance_bytes: Option<usize>,
    /// Makes a write apply at most once, however often it is proposed. Boxed, because most commands have none.
    pub id: Option<Box<WriteId>>,
}

impl Command {
    /// Creates a command without credentials.
    pub fn new(kind: Kind, body: impl Into<Bytes>) -> Self {
        Self {
            kind,
            body: body.into(),
            caller: Caller::Anonymous,
            address: None,
            allowance_bytes: None,
            id: None,
        }
    }

    /// Returns the command with this caller.
    pub fn by(self, caller: Caller) -> Self {
        Self { caller, ..self }
    }
}

/// Builds the payload of a log entry.
#[derive(Debug)]
pub struct EntryBuilder {
    buf: BytesMut,
    count: usize,
    /// Number of puts with `prev_kv`.
    prev_kv_count: usize,
    /// Sum of the commands' allowances.
    allowance_bytes: usize,
}

impl EntryBuilder {
    /// Creates an empty entry for member `origin` in the given generation.
    pub fn new(origin: MemberId, generation: u64) -> Self {
        let mut buf = BytesMut::with_capacity(1024);
        buf.put_u8(ENTRY_VERSION);
        buf.put_u64_le(origin.0);
        buf.put_u64_le(generation);
        Self { buf, count: 0, prev_kv_count: 0, allowance_bytes: 0 }
    }

    /// Allocates memory for commands whose bodies have this many bytes, with a margin for their headers.
    pub fn reserve(&mut self, body_bytes: usize) {
        self.buf.reserve(body_bytes + body_bytes / 16);
    }

    /// Appends a command with the origin's request number.
    pub fn push(&mut self, request: u64, command: &Command) {
        if let Some(id) = &command.id {
            id.encode(&mut self.buf);
        }
        if let Some(bytes) = command.allowance_bytes {
            self.buf.put_u8(ALLOWANCE);
            put_uv(&mut self.buf, bytes as u64);
            self.allowance_bytes += bytes;
        }

        let kind = command.kind as u8 | command.address.map_or(0, |_| HAS_ADDRESS);
        match &command.caller {
            Caller::Anonymous => self.buf.put_u8(kind),
            Caller::Member => self.buf.put_slice(&[kind | HAS_CALLER, 0]),
            Caller::User(identity) => {
                if let Some(client) = identity.client {
                    self.buf.put_u8(CLIENT);
                    self.buf.put_u64_le(client.get());
                }
                self.buf.put_u8(kind | HAS_CALLER);
                // Never write revision 0: it encodes `Caller::Member`, which has all permissions.
                put_uv(&mut self.buf, identity.revision.max(1));
                put_bytes(&mut self.buf, identity.name.as_bytes());
            }
        }
        if command.address.is_some() {
            put_address(&mut self.buf, command.address, 0);
        }
        put_uv(&mut self.buf, request);
        put_uv(&mut self.buf, command.body.len() as u64);
        self.buf.extend_from_slice(&command.body);
        self.count += 1;
        self.prev_kv_count += usize::from(command.kind == Kind::Put && peek_put_prev_kv(&command.body));
    }

    /// Returns whether `next` must go into another entry.
    pub fn is_full(&self, next: &Command) -> bool {
        self.count >= limits::ENTRY_COMMANDS_MAX
            || self.prev_kv_count >= limits::ENTRY_PREV_KVS_MAX
            || self.allowance_bytes + next.allowance_bytes.unwrap_or(0) > limits::WORK_BYTES_MAX
            || self.count > 0 && self.size_bytes() + next.body.len() > limits::ENTRY_BYTES_TARGET
    }

    /// Returns the number of commands.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the size of the payload in bytes.
    pub fn size_bytes(&self) -> usize {
        self.buf.len()
    }

    /// Returns the payload.
    pub fn finish(self) -> Vec<u8> {
        self.buf.into()
    }
}

/// Adds the leader's time to a payload from [`EntryBuilder::finish`].
pub fn add_time(payload: &mut Vec<u8>, time_ms: u64) {
    if let Some(version @ &mut ENTRY_VERSION) = payload.first_mut() {
        *version = ENTRY_VERSION_WITH_TIME;
        payload.reserve_exact(TIME_BYTES);
        payload.put_uint(time_ms, TIME_BYTES);
    }
}

/// Copies a payload into a buffer in which [`add_time`] need not move it.
pub fn copy_with_room_for_time(payload: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(payload.len() + TIME_BYTES);
    copy.extend_from_slice(payload);
    copy
}

/// A decoded log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Member that accepted the requests.
    pub origin: MemberId,
    /// Generation of that member: a counter that increases each time its process starts.
    pub generation: u64,
    /// Commands in order, each with the origin's request number.
    pub commands: Vec<(u64, Command)>,
    /// Time at which the leader appended the entry, in milliseconds since 1970.
    pub time_ms: Option<u64>,
}

impl Entry {
    /// Decodes a payload. Command bodies are slices of `payload`, not copies.
    pub fn decode(payload: Bytes) -> Result<Self, Fatal> {
        let mut rest = payload;
        let short = |what: &str| Fatal::Entry(format!("truncated in its {what}"));
        if rest.len() < 17 {
            return Err(short("header"));
        }
        let version = rest.get_u8();
        if !matches!(version, ENTRY_VERSION | ENTRY_VERSION_WITH_TIME) {
            return Err(Fatal::Entry(format!(
                "unknown format version, possibly written by a newer version of folkmoot; version={version}"
            )));
        }
        let origin = MemberId(rest.get_u64_le());
        let generation = rest.get_u64_le();
        let time_ms = match (version, rest.len().checked_sub(TIME_BYTES)) {
            (ENTRY_VERSION, _) => None,
            (_, Some(at)) => Some(rest.split_off(at).get_uint(TIME_BYTES)),
            (_, None) => return Err(short("time")),
        };
        let mut commands = Vec::new();
        while rest.has_remaining() {
            let id = match WriteId::begins_with(rest[0]) {
                true => Some(Box::new(WriteId::decode(&mut rest).ok_or_else(|| short("id"))?)),
                false => None,
            };
            let allowance_bytes = match rest.first() {
                Some(&ALLOWANCE) => Some(get_allowance(&mut rest).ok_or_else(|| short("allowance"))?),
                _ => None,
            };
            let client = match rest.first() {
                Some(&CLIENT) => Some(get_client(&mut rest).ok_or_else(|| short("client"))?),
                _ => None,
            };
            let first = rest.try_get_u8().map_err(|_| short("kind"))?;
            let number = first & !(HAS_CALLER | HAS_ADDRESS);
            let kind = Kind::from_number(number).ok_or_else(|| {
                Fatal::Entry(format!(
                    "unknown command kind, possibly written by a newer version of folkmoot; kind={number}"
                ))
            })?;
            let caller = match first & HAS_CALLER {
                0 => Caller::Anonymous,
                _ => get_caller(&mut rest, client).ok_or_else(|| short("caller"))?,
            };
            let address = match first & HAS_ADDRESS {
                0 => None,
                _ => get_address(&mut rest).ok_or_else(|| short("address"))?.0,
            };
            let request = get_uv(&mut rest).ok_or_else(|| short("request number"))?;
            let body = get_bytes(&mut rest).ok_or_else(|| short("command body"))?;
            commands.push((request, Command { kind, body, caller, address, allowance_bytes, id }));
        }
        Ok(Self { origin, generation, commands, time_ms })
    }
}

fn get_allowance(buf: &mut Bytes) -> Option<usize> {
    buf.advance(size_of_val(&ALLOWANCE));
    let bytes = get_uv(buf)?.min(limits::WORK_BYTES_MAX as u64);
    usize::try_from(bytes).ok()
}

fn get_client(buf: &mut Bytes) -> Option<ClientId> {
    buf.advance(size_of_val(&CLIENT));
    ClientId::from_wire(buf.try_get_u64_le().ok()?)
}

fn get_caller(buf: &mut Bytes, client: Option<ClientId>) -> Option<Caller> {
    match get_uv(buf)? {
        0 => Some(Caller::Member),
        revision => {
            let name = get_bytes(buf)?;
            Some(Caller::User(Identity { name: std::str::from_utf8(&name).ok()?.into(), revision, client }))
        }
    }
}

/// Returns whether an encoded put has the field `prev_kv`, without decoding the other fields.
fn peek_put_prev_kv(mut body: &[u8]) -> bool {
    const PREV_KV_FIELD: u32 = 4;
    while !body.is_empty()
        && let Ok((field, wire_type)) = decode_key(&mut body)
        && skip_field(wire_type, field, &mut body, DecodeContext::default()).is_ok()
    {
        if field == PREV_KV_FIELD {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(commands: &[(u64, Command)]) -> Vec<u8> {
        let mut builder = EntryBuilder::new(MemberId(7), 3);
        for (request, command) in commands {
            builder.push(*request, command);
        }
        builder.finish()
    }

    fn any_caller() -> impl Strategy<Value = Caller> {
        let user = (".{0,9}", 1..u64::MAX, 0..3u64).prop_map(|(name, revision, client)| {
            Caller::User(Identity { name: name.into(), revision, client: ClientId::from_wire(client) })
        });
        prop_oneof![Just(Caller::Anonymous), Just(Caller::Member), user]
    }

    fn any_id() -> impl Strategy<Value = WriteId> {
        any::<(u128, [u64; 4], i64, bool)>().prop_map(
            |(client, [number, other, index, tenant], revision, is_skipped)| {
                let position = crate::write_id::Position { index: crate::types::LogIndex(index), revision };
                WriteId { client, number, oldest_open: other.min(number), position, tenant, is_skipped }
            },
        )
    }

    proptest! {
        #[test]
        fn an_entry_reads_back_as_it_was_written(
            bodies in prop::collection::vec(
                (any::<u64>(), prop::collection::vec(any::<u8>(), 0..300), any_caller()), 0..20
            ),
            address: Option<IpAddr>,
            allowance_bytes in prop::option::of(0..=limits::WORK_BYTES_MAX),
            id in prop::option::of(any_id()),
            time_ms in prop::option::of(0..1u64 << 48),
        ) {
            let commands: Vec<_> = bodies
                .into_iter()
                .map(|(request, body, caller)| (request, Command { kind: Kind::Txn, body: body.into(), caller, address, allowance_bytes, id: id.map(Box::new) }))
                .collect();
            let mut payload = entry(&commands);
            time_ms.into_iter().for_each(|time_ms| add_time(&mut payload, time_ms));
            let read = Entry::decode(payload.into()).unwrap();
            prop_assert_eq!(read, Entry { origin: MemberId(7), generation: 3, commands, time_ms });
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Entry::decode(payload.into());
        }
    }

    #[test]
    fn the_allowances_of_an_entry_stay_within_the_limit_of_one_command() {
        let half =
            Command { allowance_bytes: Some(limits::WORK_BYTES_MAX / 2), ..Command::new(Kind::Txn, "") };
        let mut builder = EntryBuilder::new(MemberId(7), 3);
        for request in 0..2 {
            assert!(!builder.is_full(&half));
            builder.push(request, &half);
        }
        assert!(builder.is_full(&half));
        assert!(!builder.is_full(&Command::new(Kind::Put, "")));
    }

    #[test]
    fn an_entry_cut_short_is_refused() {
        let caller = Caller::User(Identity::new("ann", 300));
        for caller in [Caller::Anonymous, Caller::Member, caller] {
            let whole = entry(&[(1, Command::new(Kind::Put, "abc").by(caller))]);
            for length in 0..whole.len() {
                let cut = Entry::decode(Bytes::copy_from_slice(&whole[..length]));
                assert!(length == 17 || cut.is_err(), "cut at {length}");
            }
        }
    }

    #[test]
    fn a_command_has_fixed_bytes_for_each_kind_of_caller() {
        let written = entry(&[(300, Command::new(Kind::Txn, "abc"))]);
        assert_eq!(written[17..], *b"\x03\xac\x02\x03abc");
        let identity = Identity::new("ann", 5);
        let written = entry(&[(300, Command::new(Kind::Txn, "abc").by(Caller::User(identity)))]);
        assert_eq!(written[17..], *b"\x83\x05\x03ann\xac\x02\x03abc");
        let written = entry(&[(300, Command::new(Kind::Txn, "abc").by(Caller::Member))]);
        assert_eq!(written[17..], *b"\x83\x00\xac\x02\x03abc");
    }

    #[test]
    fn a_user_caller_is_never_encoded_as_a_member_caller() {
        let caller = |revision| Caller::User(Identity::new("ann", revision));
        let read = Entry::decode(entry(&[(1, Command::new(Kind::Put, "").by(caller(0)))]).into()).unwrap();
        assert_eq!(read.commands[0].1.caller, caller(1));
    }

    #[test]
    fn each_command_kind_has_a_fixed_number() {
        for number in 0..=u8::MAX {
            let Some(kind) = Kind::from_number(number) else { continue };
            assert_eq!(kind as u8, number);
            assert!(number < CLIENT && !WriteId::begins_with(number));
        }
    }

    #[test]
    fn an_entry_of_a_newer_format_is_refused_with_its_version() {
        let mut payload = entry(&[]);
        payload[0] = 9;
        let error = Entry::decode(payload.into()).unwrap_err().to_string();
        assert!(error.contains("version=9"), "{error}");
    }
}
