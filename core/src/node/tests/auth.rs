//! Tests of users, roles and permissions on single-member and three-member clusters.

use folkmoot_proto::{authpb, etcdserverpb as pb};

use super::harness::TestCluster;
use super::members::{SECOND, add, ok, same_everywhere, settled};
use crate::auth::{Call, Caller, Identity, Login, permission_type};
use crate::codec;
use crate::command::{Command, Kind};
use crate::node::*;
use crate::types::{ClientId, KeyRange, LeaseId};

pub fn by(cluster: &TestCluster, at: usize, name: &str) -> Caller {
    let revision = cluster.hosts[at].node().auth().revision();
    Caller::User(Identity::new(name, revision))
}

pub fn add_user(name: &str) -> Command {
    let options = Some(authpb::UserAddOptions { no_password: true });
    codec::auth::user_add(pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() })
}

pub fn grant(user: &str, role: &str) -> Command {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    codec::auth::encode(Kind::UserGrantRole, &request)
}

fn permit(role: &str, perm_type: i32, key: &str, range_end: &str) -> Command {
    let key = key.as_bytes().to_vec().into();
    let range_end = range_end.as_bytes().to_vec().into();
    let perm = Some(authpb::Permission { perm_type, key, range_end });
    let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
    codec::auth::encode(Kind::RoleGrantPermission, &request)
}

pub fn delete_user(name: &str) -> Command {
    codec::auth::encode(Kind::UserDelete, &pb::AuthUserDeleteRequest { name: name.into() })
}

/// Returns a login of `ann`, whose token's hash repeats the byte `token`.
fn log_in(token: u8, checked_at: u64, active_until: u64) -> Command {
    let login = Login { user: "ann".into(), checked_at, ..Login::default() };
    codec::auth::login(&codec::auth::NewLogin {
        login,
        token_hash: [token; 32],
        active_until,
        logins_max: 10,
    })
}

fn has_login(node: &Node, token: u8) -> bool {
    node.logins().with(&[token; 32], |_| ()).is_some()
}

pub fn put(key: &str, lease: i64) -> Command {
    codec::kv::put(&pb::PutRequest { key: key.as_bytes().to_vec().into(), lease, ..Default::default() })
}

pub fn result(cluster: &mut TestCluster, at: usize, command: Command) -> Result<Reply, Error> {
    let slot = cluster.command(at, command);
    cluster.pass(SECOND / 10);
    cluster.reply(at, slot).cloned().expect("answered within a tenth of a second")
}

/// Enables authentication. The user `ann` may write the keys `[a, c)` and read `[a, b)`.
pub fn protect(cluster: &mut TestCluster, at: usize) {
    let commands = [
        add_user("root"),
        grant("root", "root"),
        add_user("ann"),
        codec::auth::encode(Kind::RoleAdd, &pb::AuthRoleAddRequest { name: "r".into() }),
        permit("r", permission_type::READ_WRITE, "a", "b"),
        permit("r", permission_type::WRITE, "b", "c"),
        grant("ann", "r"),
        codec::auth::encode(Kind::AuthEnable, &pb::AuthEnableRequest {}),
    ];
    for command in commands {
        assert!(matches!(result(cluster, at, command), Ok(Reply::Auth { .. })));
    }
}

fn protected() -> TestCluster {
    let mut cluster = TestCluster::new(1);
    protect(&mut cluster, 0);
    cluster
}

#[test]
fn without_credentials_only_internal_commands_pass() {
    let mut cluster = protected();
    let user_empty = Err(Error::UserEmpty);
    for number in 1..=u8::MAX {
        let Some(kind) = Kind::from_number(number) else { continue };
        let (body, expected) = match kind {
            Kind::Put
            | Kind::DeleteRange
            | Kind::Txn
            | Kind::Compact
            | Kind::LeaseGrant
            | Kind::LeaseRevoke
            | Kind::Alarm
            | Kind::MemberAdd
            | Kind::MemberUpdate
            | Kind::AuthEnable
            | Kind::AuthDisable
            | Kind::UserAdd
            | Kind::UserDelete
            | Kind::UserChangePassword
            | Kind::UserGrantRole
            | Kind::UserRevokeRole
            | Kind::RoleAdd
            | Kind::RoleDelete
            | Kind::RoleGrantPermission
            | Kind::RoleRevokePermission => (vec![], user_empty),
            Kind::MemberRemove | Kind::MemberPromote => (vec![0; 8], user_empty),
            Kind::Login => (log_in(7, 0, 0).body.to_vec(), Err(Error::AuthOldRevision)),
            Kind::UnstoredLogin => (vec![0; 40], Err(Error::AuthOldRevision)),
            Kind::LoginUpdate => (vec![], Ok(())),
            Kind::LeaseExpire => (vec![0; 8], Ok(())),
            Kind::MemberDisk => (vec![0; 16], Ok(())),
            Kind::EntryFormat => (vec![0], Ok(())),
            Kind::LeaseCheckpoint | Kind::MemberPublish | Kind::ClusterVersion => (vec![], Ok(())),
        };
        let command = Command::new(kind, body);
        assert_eq!(result(&mut cluster, 0, command).map(|_| ()), expected, "{kind:?}");
    }
}

#[test]
fn a_denied_command_changes_only_the_index_and_the_hash() {
    let (mut cluster, leader) = settled();
    protect(&mut cluster, leader);
    cluster.pass(SECOND);
    let follower = (leader + 1) % 3;
    let before = cluster.hosts[follower].node().chain_hash();
    let ann = by(&cluster, follower, "ann");
    assert_eq!(result(&mut cluster, follower, put("c", 0).by(ann.clone())), Err(Error::PermissionDenied));
    cluster.pass(SECOND);
    same_everywhere(&cluster);
    let after = cluster.hosts[follower].node().chain_hash();
    assert!(after.0 == before.0 && after.1 != before.1);
    assert_eq!(cluster.get(follower, "c"), None);
    // A put that returns the previous record also needs read permission. Every member must enforce that, not just the
    // one serving the client.
    let request = pb::PutRequest { key: "b".into(), prev_kv: true, ..Default::default() };
    let command = codec::kv::put(&request).by(ann.clone());
    assert_eq!(result(&mut cluster, follower, command), Err(Error::PermissionDenied));
    assert!(result(&mut cluster, follower, put("b", 0).by(ann)).is_ok());
    cluster.pass(SECOND);
    same_everywhere(&cluster);
}

#[test]
fn permissions_survive_restarts_and_reach_a_new_member_with_its_snapshot() {
    let (mut cluster, leader) = settled();
    protect(&mut cluster, leader);
    let root = by(&cluster, leader, "root");
    let slot = cluster.command(leader, add(4, true).by(root));
    cluster.pass(SECOND);
    ok(cluster.reply(leader, slot));
    let new = cluster.join(4);
    cluster.pass(3 * SECOND);
    assert!(cluster.hosts[new].installed > 0 && cluster.hosts[new].auth_changes > 0);
    (0..4).for_each(|at| cluster.crash(at));
    (0..4).for_each(|at| cluster.start(at));
    cluster.elect();
    cluster.pass(SECOND);
    for at in 0..4 {
        assert!(cluster.hosts[at].node().auth().is_enabled());
        let ann = by(&cluster, at, "ann");
        for (key, is_permitted) in [("a", true), ("b", true), ("c", false)] {
            let slot = cluster.command(at, put(key, 0).by(ann.clone()));
            cluster.pass(SECOND);
            assert_eq!(cluster.reply(at, slot).unwrap().is_ok(), is_permitted, "{at} {key}");
        }
    }
    same_everywhere(&cluster);
}

#[test]
fn a_login_is_invalid_after_its_user_is_recreated() {
    let mut cluster = protected();
    let root = by(&cluster, 0, "root");
    let ann = by(&cluster, 0, "ann");
    let reader = cluster.hosts[0].node().auth();
    let changes = cluster.hosts[0].auth_changes;
    result(&mut cluster, 0, delete_user("ann").by(root.clone())).unwrap();
    assert_eq!(result(&mut cluster, 0, put("a", 0).by(ann.clone())), Err(Error::AuthOldRevision));
    result(&mut cluster, 0, add_user("ann").by(root.clone())).unwrap();
    result(&mut cluster, 0, grant("ann", "r").by(root.clone())).unwrap();
    assert_eq!(result(&mut cluster, 0, put("a", 0).by(ann)), Err(Error::AuthOldRevision));
    let ann = by(&cluster, 0, "ann");
    assert!(result(&mut cluster, 0, put("a", 0).by(ann.clone())).is_ok());
    assert_eq!(cluster.hosts[0].auth_changes, changes + 3);
    let published = reader.load();
    assert!(reader.is_enabled() && published.is_enabled());
    assert_eq!(reader.revision(), published.revision());
    let range = KeyRange::One("a".into());
    let check = |caller| reader.check(caller, &Call::Watch(&range));
    assert_eq!(check(&ann), Ok(()));
    assert_eq!(check(&Caller::Anonymous), Err(Error::UserEmpty));
    assert_eq!(published.user("ann").map(|user| user.since), Some(reader.revision() - 1));
    // Granting the role again changes nothing, so watches need not check their permissions again.
    result(&mut cluster, 0, grant("ann", "r").by(root)).unwrap();
    assert_eq!(cluster.hosts[0].auth_changes, changes + 3);
}

#[test]
fn a_login_reaches_every_member_unless_the_user_has_changed() {
    let (mut cluster, leader) = settled();
    protect(&mut cluster, leader);
    let checked_at = cluster.hosts[leader].node().auth().revision();
    assert!(result(&mut cluster, leader, log_in(7, checked_at, 0)).is_ok());
    cluster.pass(SECOND);
    assert!(cluster.hosts.iter().all(|host| has_login(host.node(), 7)));
    let root = by(&cluster, leader, "root");
    let change = pb::AuthUserChangePasswordRequest { name: "ann".into(), ..Default::default() };
    result(&mut cluster, leader, codec::auth::user_change_password(change).by(root)).unwrap();
    assert_eq!(result(&mut cluster, leader, log_in(8, checked_at, 0)), Err(Error::AuthOldRevision));
    assert!(!has_login(cluster.hosts[leader].node(), 8));
}

#[test]
fn every_member_stores_the_latest_expiry_of_a_users_logins() {
    let (mut cluster, leader) = settled();
    protect(&mut cluster, leader);
    let checked_at = cluster.hosts[leader].node().auth().revision();

    for active_until in [600, 900, 300] {
        result(&mut cluster, leader, log_in(7, checked_at, active_until)).unwrap();
    }
    cluster.pass(SECOND);

    for host in &cluster.hosts {
        let stored = crate::auth::rows::load(&*host.engine).unwrap();
        assert_eq!(stored.user("ann").unwrap().active_until, 900);
        assert_eq!(stored.revision(), checked_at);
    }
}

#[test]
fn s_14_a_disconnect_ends_only_leases_that_the_caller_may_revoke() {
    let mut cluster = protected();
    let root = by(&cluster, 0, "root");
    let ann = by(&cluster, 0, "ann");
    for (id, key) in [(1, "a"), (2, "c"), (3, "a2")] {
        result(&mut cluster, 0, codec::lease::grant(id, 60).by(ann.clone())).unwrap();
        result(&mut cluster, 0, put(key, id).by(root.clone())).unwrap();
    }
    // Reports of an empty lease do not count as many disconnects.
    result(&mut cluster, 0, codec::lease::grant(4, 60).by(ann.clone())).unwrap();
    for id in [1, 2, 3].into_iter().chain([4; 9]) {
        let leases = vec![cluster.renew(0, id)];
        cluster.submit(0, |_| Input::ClientDisconnected { leases, caller: ann.clone() });
    }
    result(&mut cluster, 0, put("late", 3).by(root)).unwrap();
    cluster.pass(3 * SECOND);
    assert_eq!(["a", "c", "late"].map(|key| cluster.get(0, key).is_some()), [false, true, true]);
}

/// The client that owns the lease of [`owned_grant`].
const OWNER: u64 = 7;

/// Grants the lease 1 to [`OWNER`].
fn owned_grant() -> Command {
    codec::lease::Grant { id: 1, ttl: 60, client: OWNER }.command()
}

/// Returns a user who calls through `client`, or without a client secret if that is 0.
fn through(cluster: &TestCluster, name: &str, client: u64) -> Caller {
    let revision = cluster.hosts[0].node().auth().revision();
    Caller::User(Identity { name: name.into(), revision, client: ClientId::from_wire(client) })
}

/// Adds `bob` with the same permissions as `ann`, so that etcd's rule never tells them apart.
fn add_bob(cluster: &mut TestCluster) {
    for command in [add_user("bob"), grant("bob", "r")] {
        result(cluster, 0, command.by(Caller::Member)).unwrap();
    }
}

fn nested_put(key: &'static str, lease: i64) -> Command {
    use pb::request_op::Request as Op;

    let only = |op| vec![pb::RequestOp { request: Some(op) }];
    let put = pb::PutRequest { key: key.into(), lease, ..Default::default() };
    let inner = pb::TxnRequest { failure: only(Op::RequestPut(put)), ..Default::default() };
    codec::kv::txn(&pb::TxnRequest { success: only(Op::RequestTxn(inner)), ..Default::default() })
}

#[test]
fn s_17_only_its_client_its_user_and_root_attach_keys_to_a_lease_or_revoke_it() {
    let callers = ["ann", "bob", "root"].map(|user| [0, OWNER, OWNER + 1].map(|client| (user, client)));
    for case in 0..16 {
        let is_owned = case & 1 != 0;
        let predates_auth = case & 2 != 0;
        let has_key = case & 4 != 0;
        let restarts = case & 8 != 0;

        for &(user, client) in callers.as_flattened() {
            let mut cluster = TestCluster::new(1);
            let grant = if is_owned { owned_grant() } else { codec::lease::grant(1, 60) };
            if predates_auth {
                result(&mut cluster, 0, grant).unwrap();
                protect(&mut cluster, 0);
            } else {
                protect(&mut cluster, 0);
                let ann = by(&cluster, 0, "ann");
                result(&mut cluster, 0, grant.by(ann)).unwrap();
            }
            add_bob(&mut cluster);
            if restarts {
                cluster.crash(0);
                cluster.start(0);
                cluster.elect();
            }

            // Drains and takeovers (R-13) edit attached keys and renew the lease, whoever owns it.
            let caller = through(&cluster, user, client);
            if has_key {
                result(&mut cluster, 0, put("a5", 1).by(Caller::Member)).unwrap();
                result(&mut cluster, 0, put("a5", 1).by(caller.clone())).unwrap();
            }
            let id = LeaseId::from_wire(1).unwrap();
            let renewal =
                cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller: caller.clone(), owner: None });
            cluster.pass(SECOND / 10);
            assert!(matches!(cluster.reply(0, renewal), Some(Ok(Reply::LeaseRenewed { ttl: 60, .. }))));

            let is_granting_user = user == "ann" && !predates_auth;
            let is_allowed = !is_owned || client == OWNER || is_granting_user || user == "root";
            let expected = (!is_allowed).then_some(Error::LeaseNotOwned);
            for command in [nested_put("a1", 1), put("a2", 1), codec::lease::revoke(1)] {
                let error = result(&mut cluster, 0, command.by(caller.clone())).err();
                assert_eq!(error, expected, "case={case} user={user} client={client}");
            }
        }
    }
}

#[test]
fn s_17_a_session_does_not_renew_another_lease_with_the_same_id() {
    let id = LeaseId::from_wire(1).unwrap();
    let owner = ClientId::from_wire(OWNER);
    for case in 0..16 {
        let has_auth = case & 1 != 0;
        let has_forbidden_key = case & 2 != 0;
        let is_at_follower = case & 4 != 0;
        let next_owner = if case & 8 != 0 { OWNER + 1 } else { 0 };

        let mut cluster = TestCluster::new(3);
        let leader = cluster.elect();
        let at = if is_at_follower { (leader + 1) % 3 } else { leader };
        result(&mut cluster, leader, owned_grant()).unwrap();
        if has_auth {
            protect(&mut cluster, leader);
        }
        cluster.pass(SECOND);

        let caller = if has_auth { through(&cluster, "ann", OWNER) } else { Caller::Anonymous };
        let renewal_error = |cluster: &mut TestCluster| {
            let slot =
                cluster.submit(at, |slot| Input::LeaseRenew { slot, id, caller: caller.clone(), owner });
            cluster.pass(SECOND);
            cluster.reply(at, slot).unwrap().as_ref().err().copied()
        };
        assert_eq!(renewal_error(&mut cluster), None, "case={case}");

        let next_grant = codec::lease::Grant { id: 1, ttl: 60, client: next_owner }.command();
        let mut commands = vec![codec::lease::revoke(1), next_grant];
        commands.extend(has_forbidden_key.then(|| put("forbidden", 1)));
        for command in commands {
            result(&mut cluster, leader, command.by(Caller::Member)).unwrap();
        }

        assert_eq!(renewal_error(&mut cluster), Some(Error::LeaseNotFound), "case={case}");
    }
}

#[test]
fn s_17_only_the_disconnect_of_its_owner_ends_a_bound_lease() {
    let mut cluster = TestCluster::new(3);
    let leader = cluster.elect();
    let follower = (leader + 1) % 3;
    result(&mut cluster, follower, owned_grant()).unwrap();
    result(&mut cluster, follower, put("a", 1)).unwrap();
    protect(&mut cluster, leader);
    cluster.pass(3 * SECOND);

    for (client, leases_left) in [(OWNER + 1, 1), (OWNER, 0)] {
        let caller = through(&cluster, "ann", client);
        let leases = vec![cluster.renew(follower, 1)];
        cluster.submit(follower, |_| Input::ClientDisconnected { leases, caller });
        cluster.pass(3 * SECOND);

        assert_eq!(cluster.hosts[leader].node().leases().len(), leases_left);
    }
}

/// The log is stuck from a time around the grace until after it. A command and a keepalive may arrive meanwhile.
#[test]
fn s_14_an_early_end_respects_all_that_was_acknowledged_before_it() {
    let id = LeaseId::from_wire(1).unwrap();
    let commands = [(put("forbidden", 1), true), (delete_user("ann"), true), (put("a2", 1), false)];
    for ((command, forbids), tenths) in commands.iter().flat_map(|one| (0..14).map(move |at| (one, at))) {
        let mut cluster = protected();
        let root = by(&cluster, 0, "root");
        let ann = by(&cluster, 0, "ann");
        result(&mut cluster, 0, codec::lease::grant(1, 60).by(ann.clone())).unwrap();
        result(&mut cluster, 0, put("a", 1).by(ann.clone())).unwrap();
        let leases = vec![cluster.renew(0, 1)];
        cluster.submit(0, |_| Input::ClientDisconnected { leases, caller: ann });
        cluster.pass(tenths * SECOND / 10);
        let is_ahead = cluster.get(0, "a").is_some();
        assert!(is_ahead || tenths > 10);
        cluster.stuck = vec![cluster.hosts[0].id];
        cluster.command(0, command.clone().by(root));
        cluster.pass((15 - tenths) * SECOND / 10);
        let renewal =
            cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller: Caller::Member, owner: None });
        cluster.stuck.clear();
        cluster.sync(0);
        cluster.pass(SECOND);
        let Some(Ok(Reply::LeaseRenewed { ttl, .. })) = cluster.reply(0, renewal) else { panic!("{tenths}") };
        assert_eq!(
            [cluster.get(0, "a").is_some(), *ttl > 0],
            [is_ahead && *forbids; 2],
            "{command:?} {tenths}"
        );
    }
}

#[test]
fn lease_calls_need_the_permissions_for_the_attached_keys() {
    let mut cluster = protected();
    let root = by(&cluster, 0, "root");
    let ann = by(&cluster, 0, "ann");
    for (id, keys) in [(1, ["a", "a2"]), (2, ["a3", "b"]), (3, ["a4", "c"])] {
        result(&mut cluster, 0, codec::lease::grant(id, 60).by(ann.clone())).unwrap();
        for key in keys {
            result(&mut cluster, 0, put(key, id).by(root.clone())).unwrap();
        }
    }
    // `ann` may read and write both keys of lease 1. Lease 2 has a key that `ann` may only write, and lease 3 has a key
    // that `ann` may not access at all.
    let denied = |slot, cluster: &TestCluster| cluster.reply(0, slot) == Some(&Err(Error::PermissionDenied));
    for (number, is_readable, is_writable) in [(1, true, true), (2, false, true), (3, false, false)] {
        let id = LeaseId::from_wire(number).unwrap();
        let caller = ann.clone();
        let slot = cluster.submit(0, |slot| Input::LeaseRenew { slot, id, caller, owner: None });
        assert_eq!(denied(slot, &cluster), !is_writable, "{id}");
        for keys in [false, true] {
            let caller = ann.clone();
            let slot = cluster.submit(0, |slot| Input::LeaseTimeToLive { slot, id, keys, caller });
            assert_eq!(denied(slot, &cluster), keys && !is_readable, "{id}");
        }
        let with_lease = result(&mut cluster, 0, put("a9", number).by(ann.clone()));
        assert_eq!(with_lease.is_ok(), is_writable, "{id}");
    }
    let revoke = codec::lease::revoke(3).by(ann.clone());
    assert_eq!(result(&mut cluster, 0, revoke), Err(Error::PermissionDenied));
    for (caller, expected) in [
        (ann.clone(), Err(Error::PermissionDenied)),
        (Caller::Anonymous, Err(Error::UserEmpty)),
        (root, Ok(3)),
    ] {
        let slot = cluster.submit(0, |slot| Input::LeaseList { slot, caller });
        cluster.run();
        let listed = cluster.reply(0, slot).cloned().unwrap().map(|reply| match reply {
            Reply::LeaseList { leases, .. } => leases.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(listed, expected);
    }
    // The expiry of a lease needs no permission.
    cluster.pass(62 * SECOND);
    assert_eq!(cluster.get(0, "c"), None);
}

#[test]
fn a_denied_removal_of_the_leader_does_not_transfer_leadership() {
    let (mut cluster, leader) = settled();
    protect(&mut cluster, leader);
    let ann = by(&cluster, leader, "ann");
    let id = cluster.hosts[leader].id;
    for at in 0..3 {
        let slot = cluster.command(at, codec::cluster::member_remove(id).by(ann.clone()));
        cluster.pass(SECOND);
        assert_eq!(cluster.reply(at, slot), Some(&Err(Error::PermissionDenied)));
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.hosts[leader].node().conf_state().voters.len(), 3);
}
