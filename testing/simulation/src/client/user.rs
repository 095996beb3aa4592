//! Users with restricted permissions, and an administrator who keeps changing the permissions.
//!
//! A user sends transactions that never write: their compares are false at every nesting level. The server still
//! requires permission for both branches, so these transactions test permissions without changing other clients' keys.

use bytes::Bytes;
use folkmoot_core::auth::{Caller, Identity, permission_type};
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_proto::{authpb, etcdserverpb as pb};

use super::CALL_TIMEOUT;
use crate::bound_leases::OWN_KEYS;
use crate::network::HostIndex;
use crate::permissions::KEYS;
use crate::plan::Plan;
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{MS, SEC};
use crate::world::{Admin, CallResult, World};

/// The user of the clients with bound leases. It has the role `writer`.
pub const BOUND_USER: &str = "bob";
const USERS: [&str; 3] = ["ann", BOUND_USER, "eve"];
const ROLES: [&str; 3] = ["reader", "writer", "clerk"];
/// The ranges that permissions are granted on, as `(key, range_end)`. The list is short so that a random revocation
/// often matches a granted permission. Some ranges overlap or are adjacent.
const GRANTED: [(&str, &str); 5] =
    [("vault/a", ""), ("vault/a", "vault/c"), ("vault/b", "vault/e"), ("vault/c", "\0"), ("vault/e", "")];

/// A user, or the administrator.
pub struct UserClient {
    random: Random,
    member: Option<HostIndex>,
    part: Part,
}

enum Part {
    /// `first` holds the setup commands that enable authentication, in reverse order. Once they are sent, the
    /// administrator makes random changes.
    Administrator { first: Vec<Command> },
    /// The identity from the last login, and the body of the in-flight request.
    User { login: Option<Identity>, body: Bytes },
}

impl UserClient {
    /// Creates the administrator if `position` is 0, and a regular user otherwise.
    pub fn new(random: Random, position: usize, plan: &Plan) -> Self {
        let part = match position {
            0 => Part::Administrator { first: first_commands(plan) },
            _ => Part::User { login: None, body: Bytes::new() },
        };
        Self { random, member: None, part }
    }

    pub(super) fn step(&mut self, at: usize, world: &mut World) {
        if world.is_closing() {
            return;
        }
        let member = world.choose_member(&mut self.random, self.member);
        self.member = Some(member);
        let command = match &mut self.part {
            Part::Administrator { first } => match first.last() {
                Some(command) => command.clone(),
                // The checker of bound leases relies on fixed permissions.
                None if world.plan.bound_clients > 0 => return,
                None => change(&mut self.random),
            },
            Part::User { login, body } => {
                if login.is_none() || self.random.one_in(20) {
                    let name = *self.random.pick(&USERS);
                    *login = world.auth_revision(member).map(|revision| Identity::new(name, revision));
                }
                let identity = login.clone().unwrap_or(Identity::new("nobody", 1));
                let command = codec::kv::txn(&request(&mut self.random, 0)).by(Caller::User(identity));
                *body = command.body.clone();
                command
            }
        };
        world.call_admin(at, member, Admin::Command(command), CALL_TIMEOUT);
    }

    pub(super) fn receive(&mut self, at: usize, result: CallResult, world: &mut World) {
        if matches!(result, CallResult::Lost | CallResult::NotConnected) {
            self.member = None;
        }
        match &mut self.part {
            Part::Administrator { first } => {
                let is_done = matches!(
                    result,
                    CallResult::AdminOk(_)
                        | CallResult::Error(Error::UserAlreadyExist | Error::RoleAlreadyExist)
                );
                if is_done {
                    first.pop();
                }
            }
            Part::User { login, body } => {
                let is_permitted = match result {
                    CallResult::AdminOk(_) => Some(true),
                    CallResult::Error(
                        Error::PermissionDenied | Error::UserEmpty | Error::AuthOldRevision,
                    ) => Some(false),
                    _ => None,
                };
                if let Some(is_permitted) = is_permitted {
                    world.permissions.answered(std::mem::take(body), is_permitted);
                    world.met(if is_permitted { Situation::UserPermitted } else { Situation::UserDenied });
                }
                if matches!(result, CallResult::Error(Error::AuthOldRevision)) {
                    world.met(Situation::LoginOutdated);
                    *login = None;
                }
            }
        }
        let pause = self.random.wait(100 * MS).min(SEC);
        world.wake_client(at, pause.max(MS));
    }
}

fn add_user(name: &str) -> Command {
    let options = Some(authpb::UserAddOptions { no_password: true });
    codec::auth::user_add(pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() })
}

fn grant(user: &str, role: &str) -> Command {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    codec::auth::encode(Kind::UserGrantRole, &request)
}

fn add_role(name: &str) -> Command {
    codec::auth::encode(Kind::RoleAdd, &pb::AuthRoleAddRequest { name: name.into() })
}

fn first_commands(plan: &Plan) -> Vec<Command> {
    let mut commands = vec![add_user("root"), grant("root", "root")];
    commands.extend(USERS.map(add_user));
    commands.extend(ROLES.map(add_role));
    commands.extend(USERS.iter().zip(ROLES).map(|(user, role)| grant(user, role)));
    if plan.bound_clients > 0 {
        let perm = authpb::Permission {
            perm_type: permission_type::READ_WRITE,
            key: Bytes::from_static(OWN_KEYS.as_bytes()),
            range_end: Bytes::from_static(b"\0"),
        };
        let request = pb::AuthRoleGrantPermissionRequest { name: "writer".into(), perm: Some(perm) };
        commands.push(codec::auth::encode(Kind::RoleGrantPermission, &request));
    }
    commands.push(codec::auth::encode(Kind::AuthEnable, &pb::AuthEnableRequest {}));
    commands.reverse();
    commands
}

/// Returns a random key range, as key and range end.
fn range(random: &mut Random) -> (Bytes, Bytes) {
    let key = |at: usize| Bytes::from_static(KEYS[at].as_bytes());
    let first = random.below(KEYS.len() as u64) as usize;
    let end = match random.below(8) {
        0 => Bytes::from_static(b"\0"),
        1..5 if first + 1 < KEYS.len() => {
            key(random.between(first as u64 + 1, KEYS.len() as u64 - 1) as usize)
        }
        _ => Bytes::new(),
    };
    (key(first), end)
}

/// Returns a random change of users, roles or permissions.
fn change(random: &mut Random) -> Command {
    let user = (*random.pick(&USERS)).to_owned();
    let role = (*random.pick(&ROLES)).to_owned();
    let (key, range_end) = *random.pick(&GRANTED);
    let key = Bytes::from_static(key.as_bytes());
    let range_end = Bytes::from_static(range_end.as_bytes());
    match random.below(40) {
        0 => add_user(&user),
        1 => codec::auth::encode(Kind::UserDelete, &pb::AuthUserDeleteRequest { name: user }),
        2..4 => codec::auth::user_change_password(pb::AuthUserChangePasswordRequest {
            name: user,
            ..Default::default()
        }),
        4..10 => grant(&user, &role),
        10..13 => {
            let request = pb::AuthUserRevokeRoleRequest { name: user, role };
            codec::auth::encode(Kind::UserRevokeRole, &request)
        }
        13..15 => add_role(&role),
        15 => codec::auth::encode(Kind::RoleDelete, &pb::AuthRoleDeleteRequest { role }),
        16 => codec::auth::encode(Kind::AuthDisable, &pb::AuthDisableRequest {}),
        17..20 => codec::auth::encode(Kind::AuthEnable, &pb::AuthEnableRequest {}),
        // Grants are rarer than revocations, because many revocations match no granted permission.
        20..26 => {
            let kinds = [permission_type::READ, permission_type::WRITE, permission_type::READ_WRITE];
            let perm = Some(authpb::Permission { perm_type: *random.pick(&kinds), key, range_end });
            let request = pb::AuthRoleGrantPermissionRequest { name: role, perm };
            codec::auth::encode(Kind::RoleGrantPermission, &request)
        }
        _ => {
            let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
            codec::auth::encode(Kind::RoleRevokePermission, &request)
        }
    }
}

/// Returns a transaction that has no effect. Its first compare is always false, and contains a random number that makes
/// the request unique.
fn request(random: &mut Random, depth: u64) -> pb::TxnRequest {
    let (key, _) = range(random);
    // No key has a negative version.
    let unique = pb::compare::TargetUnion::Version(-1 - random.below(1 << 62) as i64);
    let condition = pb::Compare { key, target_union: Some(unique), ..pb::Compare::default() };
    let writes = random.one_in(2).then(|| write(random));
    let reads = match depth < 3 && random.one_in(2) {
        true => pb::request_op::Request::RequestTxn(request(random, depth + 1)),
        false => {
            let (key, range_end) = range(random);
            pb::request_op::Request::RequestRange(pb::RangeRequest { key, range_end, ..Default::default() })
        }
    };
    let op = |request| pb::RequestOp { request: Some(request) };
    pb::TxnRequest {
        compare: vec![condition],
        success: writes.into_iter().map(op).collect(),
        failure: vec![op(reads)],
    }
}

fn write(random: &mut Random) -> pb::request_op::Request {
    let (key, range_end) = range(random);
    let prev_kv = random.one_in(3);
    match random.one_in(2) {
        true => pb::request_op::Request::RequestPut(pb::PutRequest { key, prev_kv, ..Default::default() }),
        false => {
            pb::request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
        }
    }
}
