//! Encodes and decodes the auth commands in the log: logins, and changes to users, roles and permissions.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use bytes::{Buf, BufMut, Bytes};
use folkmoot_proto::{authpb, etcdserverpb as pb};
use prost::Message;

use crate::auth::{Change, Login, LoginUpdate, PasswordHash, Permission, TokenHash};
use crate::command::{Command, Kind};
use crate::error::Fatal;
use crate::varint::{get_uv, put_uv};

/// Accepts non-zero trailing bits, like the Go base64 decoder that etcd uses.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

// The tags of the variants of `LoginUpdate`.
const USED_AT: u8 = 1;
const IDLE_SINCE: u8 = 2;
const REVOKED: u8 = 3;

/// The command that adds a login.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewLogin {
    /// The login.
    pub login: Login,
    /// Hash of its token.
    pub token_hash: TokenHash,
    /// Raises the user's [`active_until`](crate::auth::User::active_until) to this time.
    pub active_until: u64,
    /// The most logins to keep. It is part of the command, so that members with different settings evict the same ones.
    pub logins_max: u64,
}

/// Encodes a `UserAdd` request. `hashed_password` must be set unless the user has no password; the plain password is
/// removed, so that it never enters the log.
pub fn user_add(request: pb::AuthUserAddRequest) -> Command {
    encode(Kind::UserAdd, &pb::AuthUserAddRequest { password: String::new(), ..request })
}

/// Encodes a password change. The plain password is removed, as in [`user_add`].
pub fn user_change_password(request: pb::AuthUserChangePasswordRequest) -> Command {
    encode(
        Kind::UserChangePassword,
        &pb::AuthUserChangePasswordRequest { password: String::new(), ..request },
    )
}

/// Encodes any other change of users, roles or permissions. `kind` must match the type of `request`.
pub fn encode(kind: Kind, request: &impl Message) -> Command {
    Command::new(kind, request.encode_to_vec())
}

/// Encodes a login.
pub fn login(new: &NewLogin) -> Command {
    let mut body = new.token_hash.to_vec();
    put_uv(&mut body, new.active_until);
    put_uv(&mut body, new.logins_max);
    body.put_slice(&new.login.encode());
    Command::new(Kind::Login, body)
}

/// Decodes a login.
pub fn decode_login(mut body: Bytes) -> Result<NewLogin, Fatal> {
    let unreadable = || Fatal::Entry("login command cannot be decoded".into());
    let token_hash = get_token_hash(&mut body).ok_or_else(unreadable)?;
    let active_until = get_uv(&mut body).ok_or_else(unreadable)?;
    let logins_max = get_uv(&mut body).ok_or_else(unreadable)?;
    let login = Login::decode(body).ok_or_else(unreadable)?;
    Ok(NewLogin { login, token_hash, active_until, logins_max })
}

/// Decodes a login of stored format 1, which has neither a TTL nor a time.
pub fn decode_unstored_login(mut body: Bytes) -> Result<(TokenHash, Login), Fatal> {
    let unreadable = || Fatal::Entry("login command cannot be decoded".into());
    let checked_at = body.try_get_u64_le().map_err(|_| unreadable())?;
    let token_hash = get_token_hash(&mut body).ok_or_else(unreadable)?;
    let user = str::from_utf8(&body).map_err(|_| unreadable())?;
    Ok((token_hash, Login { user: user.into(), tenant: user.into(), checked_at, ..Login::default() }))
}

/// Encodes a member's report about logins.
pub fn login_updates(updates: &[(TokenHash, LoginUpdate)]) -> Command {
    let mut body = Vec::new();
    for (hash, update) in updates {
        let (tag, time_ms) = match *update {
            LoginUpdate::UsedAt(time_ms) => (USED_AT, time_ms),
            LoginUpdate::IdleSince(time_ms) => (IDLE_SINCE, time_ms),
            LoginUpdate::Revoked => (REVOKED, 0),
        };
        body.put_slice(hash);
        body.put_u8(tag);
        put_uv(&mut body, time_ms);
    }
    Command::new(Kind::LoginUpdate, body)
}

/// Decodes a member's report about logins.
pub fn decode_login_updates(mut body: Bytes) -> Result<Vec<(TokenHash, LoginUpdate)>, Fatal> {
    let unreadable = || Fatal::Entry("login update cannot be decoded".into());
    let mut updates = Vec::new();
    while !body.is_empty() {
        let hash = get_token_hash(&mut body).ok_or_else(unreadable)?;
        let tag = body.try_get_u8().map_err(|_| unreadable())?;
        let time_ms = get_uv(&mut body).ok_or_else(unreadable)?;
        let update = match tag {
            USED_AT => LoginUpdate::UsedAt(time_ms),
            IDLE_SINCE => LoginUpdate::IdleSince(time_ms),
            REVOKED => LoginUpdate::Revoked,
            _ => return Err(unreadable()),
        };
        updates.push((hash, update));
    }
    Ok(updates)
}

fn get_token_hash(body: &mut Bytes) -> Option<TokenHash> {
    let mut hash = TokenHash::default();
    body.try_copy_to_slice(&mut hash).ok()?;
    Some(hash)
}

/// Decodes a change of users, roles or permissions.
pub fn decode_change(kind: Kind, body: Bytes) -> Result<Change, Fatal> {
    Ok(match kind {
        Kind::AuthEnable => Change::Enable,
        Kind::AuthDisable => Change::Disable,
        Kind::UserAdd => {
            let pb::AuthUserAddRequest { name, options, hashed_password, .. } = decode(body)?;
            let no_password = options.is_some_and(|options| options.no_password);
            Change::AddUser { name, password: hash(&hashed_password), no_password }
        }
        Kind::UserDelete => Change::DeleteUser { name: decode::<pb::AuthUserDeleteRequest>(body)?.name },
        Kind::UserChangePassword => {
            let pb::AuthUserChangePasswordRequest { name, hashed_password, .. } = decode(body)?;
            Change::ChangePassword { name, password: hash(&hashed_password) }
        }
        Kind::UserGrantRole => {
            let pb::AuthUserGrantRoleRequest { user, role } = decode(body)?;
            Change::GrantRole { user, role }
        }
        Kind::UserRevokeRole => {
            let pb::AuthUserRevokeRoleRequest { name, role } = decode(body)?;
            Change::RevokeRole { user: name, role }
        }
        Kind::RoleAdd => Change::AddRole { name: decode::<pb::AuthRoleAddRequest>(body)?.name },
        Kind::RoleDelete => Change::DeleteRole { name: decode::<pb::AuthRoleDeleteRequest>(body)?.role },
        Kind::RoleGrantPermission => {
            let pb::AuthRoleGrantPermissionRequest { name, perm } = decode(body)?;
            Change::GrantPermission { role: name, permission: perm.map(permission_from_wire) }
        }
        Kind::RoleRevokePermission => {
            let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = decode(body)?;
            Change::RevokePermission { role, key, range_end }
        }
        _ => return Err(Fatal::Entry(format!("command is not about users or roles; kind={kind:?}"))),
    })
}

fn decode<M: Message + Default>(body: Bytes) -> Result<M, Fatal> {
    M::decode(body).map_err(|_| Fatal::Entry("command about users or roles cannot be decoded".into()))
}

/// Decodes the base64 text of a password's hash. Like Go's decoder, it ignores line breaks.
fn hash(text: &str) -> Option<PasswordHash> {
    let text: String = text.chars().filter(|char| !matches!(char, '\r' | '\n')).collect();
    BASE64.decode(text).ok().map(|hash| PasswordHash(hash.into()))
}

fn permission_from_wire(permission: authpb::Permission) -> Permission {
    // Copy the keys: as slices of a log entry, they would keep its whole buffer in memory.
    let key = Bytes::copy_from_slice(&permission.key);
    let range_end = Bytes::copy_from_slice(&permission.range_end);
    Permission { kind: permission.perm_type, key, range_end }
}

/// Converts a permission to its wire message.
pub fn permission_to_wire(permission: Permission) -> authpb::Permission {
    authpb::Permission { perm_type: permission.kind, key: permission.key, range_end: permission.range_end }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_password_never_enters_the_log() {
        let add = pb::AuthUserAddRequest {
            name: "ann".into(),
            password: "secret".into(),
            hashed_password: "aGFz\naB==".into(),
            ..Default::default()
        };
        let change = pb::AuthUserChangePasswordRequest {
            name: "ann".into(),
            password: "secret".into(),
            hashed_password: "x".into(),
        };
        let add = user_add(add);
        let change = user_change_password(change);
        for command in [&add, &change] {
            assert!(!command.body.windows(6).any(|bytes| bytes == b"secret"));
        }
        let password = Some(PasswordHash("hash".into()));
        let expected = Change::AddUser { name: "ann".into(), password, no_password: false };
        assert_eq!(decode_change(add.kind, add.body).unwrap(), expected);
        let expected = Change::ChangePassword { name: "ann".into(), password: None };
        assert_eq!(decode_change(change.kind, change.body).unwrap(), expected, "not base64");
    }

    #[test]
    fn a_login_round_trips_and_a_truncated_login_is_refused() {
        let signature = Some(crate::auth::Signature { key: *b"0123456789abcdef", verified_at_ms: 4 });
        let stored = Login {
            user: "ann".into(),
            tenant: "shop".into(),
            checked_at: 1,
            ttl_ms: 2,
            used_at_ms: 3,
            signature,
        };
        let written = NewLogin { login: stored, token_hash: [7; 32], active_until: 0xff_ff, logins_max: 5 };
        let body = login(&written).body;
        assert_eq!(decode_login(body.clone()).unwrap(), written);
        for length in 0..40 {
            assert!(decode_login(body.slice(..length)).is_err());
        }
    }

    #[test]
    fn a_login_update_round_trips_and_a_truncated_one_is_refused() {
        for update in [LoginUpdate::UsedAt(300), LoginUpdate::IdleSince(400), LoginUpdate::Revoked] {
            let written = [([7; 32], update)];
            let body = login_updates(&written).body;
            assert_eq!(decode_login_updates(body.clone()).unwrap(), written);
            assert!((1..body.len()).all(|length| decode_login_updates(body.slice(..length)).is_err()));
        }
    }

    #[test]
    fn invalid_protobuf_is_refused() {
        for number in Kind::UserAdd as u8..=Kind::RoleRevokePermission as u8 {
            let kind = Kind::from_number(number).unwrap();
            assert!(decode_change(kind, Bytes::from_static(b"\xff\xff")).is_err(), "{kind:?}");
            assert!(decode_change(kind, Bytes::new()).is_ok(), "{kind:?}");
        }
        assert!(decode_change(Kind::Put, Bytes::new()).is_err());
    }
}
