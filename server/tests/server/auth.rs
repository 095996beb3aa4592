//! Users, roles, permissions and logins.

use std::path::{Path, PathBuf};

use folkmoot_harness::Authority;
use folkmoot_proto::authpb::permission::Type as Access;
use folkmoot_proto::authpb::{Permission, UserAddOptions};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_client::AuthClient;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use folkmoot_proto::etcdserverpb::watch_client::WatchClient;
use folkmoot_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use folkmoot_proto::v3lockpb::LockRequest;
use folkmoot_server::{Config, RestoreChanges, restore};
use folkmoot_tls::TlsOptions;
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::common::{TestServer, Watcher, assert_status, bytes, put_request, watch_key};
use crate::restore::back_up;
use crate::security::{HOST, connector, options, secure_channel};

pub const DENIED: &str = "etcdserver: permission denied";
pub const NO_USER: &str = "etcdserver: user name is empty";
pub const BAD_TOKEN: &str = "etcdserver: invalid auth token";
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

pub fn cheap_hashes(config: &mut Config) {
    config.bcrypt_cost = 4;
}

/// Returns a request with this token.
pub fn by<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Adds a user and a role, both called `name`. The password is also `name`. The role is granted `permissions`, whose
/// prefixes must end in `/`.
pub async fn add_user(auth: &mut AuthClient<Channel>, name: &str, permissions: &[(Access, &str)]) {
    let user = pb::AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.unwrap();
    for (access, prefix) in permissions {
        let perm = Some(prefix_permission(*access, prefix));
        let grant = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
        auth.role_grant_permission(grant).await.unwrap();
    }
    let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    auth.user_grant_role(grant).await.unwrap();
}

fn prefix_permission(access: Access, prefix: &str) -> Permission {
    // `0` is the next ASCII character after `/`.
    let range_end = bytes(&prefix.replace('/', "0"));
    Permission { perm_type: access.into(), key: bytes(prefix), range_end }
}

/// Adds `root`, and enables authentication.
pub async fn enable(auth: &mut AuthClient<Channel>) {
    add_user(auth, "root", &[]).await;
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

pub async fn log_in(auth: &mut AuthClient<Channel>, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(auth.authenticate(request).await?.into_inner().token)
}

async fn change_password(auth: &mut AuthClient<Channel>, root: &str, name: &str, password: &str) {
    let change = pb::AuthUserChangePasswordRequest {
        name: name.into(),
        password: password.into(),
        ..Default::default()
    };
    auth.user_change_password(by(root, change)).await.unwrap();
}

#[tokio::test]
async fn authentication_needs_a_root_and_only_root_disables_it() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    let mut kv = server.kv().await;
    let enabled = auth.auth_enable(pb::AuthEnableRequest {}).await;
    assert_status(enabled, Code::FailedPrecondition, "etcdserver: root user does not exist");
    let root = pb::AuthUserAddRequest { name: "root".into(), password: "root".into(), ..Default::default() };
    auth.user_add(root).await.unwrap();
    let enabled = auth.auth_enable(pb::AuthEnableRequest {}).await;
    assert_status(enabled, Code::FailedPrecondition, "etcdserver: root user does not have root role");
    let off = "etcdserver: authentication is not enabled";
    assert_status(log_in(&mut auth, "root", "root").await, Code::FailedPrecondition, off);
    // The role `root` can be granted without being created first.
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    add_user(&mut auth, "ann", &[]).await;
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();

    assert_status(kv.put(put_request("a", "1")).await, Code::InvalidArgument, NO_USER);
    assert_status(log_in(&mut auth, "root", "wrong").await, Code::InvalidArgument, FAILED);
    assert_status(log_in(&mut auth, "eve", "root").await, Code::InvalidArgument, FAILED);
    let ann = log_in(&mut auth, "ann", "ann").await.unwrap();
    let disabled = auth.auth_disable(by(&ann, pb::AuthDisableRequest {})).await;
    assert_status(disabled, Code::PermissionDenied, DENIED);
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    kv.put(by(&root, put_request("a", "1"))).await.unwrap();
    auth.auth_disable(by(&root, pb::AuthDisableRequest {})).await.unwrap();
    // Tokens are ignored now.
    kv.put(by("any", put_request("a", "2"))).await.unwrap();
}

#[tokio::test]
async fn a_password_change_invalidates_tokens_and_users_survive_a_restart() {
    let mut server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    add_user(&mut auth, "ann", &[(Access::Readwrite, "k/")]).await;
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    let old = log_in(&mut auth, "ann", "ann").await.unwrap();
    let mut kv = server.kv().await;
    kv.put(by(&old, put_request("k/a", "1"))).await.unwrap();
    assert_status(kv.put(by(&old, put_request("x", "1"))).await, Code::PermissionDenied, DENIED);

    change_password(&mut auth, &root, "ann", "new").await;
    assert_status(kv.put(by(&old, put_request("k/a", "2"))).await, Code::Unauthenticated, BAD_TOKEN);
    assert_status(log_in(&mut auth, "ann", "ann").await, Code::InvalidArgument, FAILED);
    // A client may still send its old token when it logs in.
    let login = pb::AuthenticateRequest { name: "ann".into(), password: "new".into() };
    let token = auth.authenticate(by(&old, login)).await.unwrap().into_inner().token;
    kv.put(by(&token, put_request("k/a", "2"))).await.unwrap();

    let delete = pb::AuthUserDeleteRequest { name: "ann".into() };
    auth.user_delete(by(&root, delete)).await.unwrap();
    assert_status(kv.put(by(&token, put_request("k/a", "3"))).await, Code::Unauthenticated, BAD_TOKEN);

    server.restart().await;
    let mut auth = server.auth().await;
    let mut kv = server.kv().await;
    assert_status(kv.put(put_request("k/a", "3")).await, Code::InvalidArgument, NO_USER);
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    kv.put(by(&root, put_request("k/a", "3"))).await.unwrap();
}

#[tokio::test]
async fn losing_permission_cancels_a_watch_and_an_invalid_token_ends_the_stream() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    add_user(&mut auth, "ann", &[(Access::Read, "k/"), (Access::Read, "q/")]).await;
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    let ann = log_in(&mut auth, "ann", "ann").await.unwrap();
    let mut kv = server.kv().await;
    let (requests, receiver) = tokio::sync::mpsc::channel(16);
    let stream = tokio_stream::wrappers::ReceiverStream::new(receiver);
    let responses = WatchClient::new(server.channel().await).watch(by(&ann, stream)).await.unwrap();
    let mut watcher = Watcher { requests, responses: responses.into_inner() };

    let refused = watcher.create(watch_key("x")).await;
    assert!(refused.created && refused.canceled);
    assert_eq!(refused.cancel_reason, format!("rpc error: code = PermissionDenied desc = {DENIED}"));
    let of_k = watcher.create(watch_key("k/a")).await.watch_id;
    let of_q = watcher.create(watch_key("q/a")).await.watch_id;
    kv.put(by(&root, put_request("k/a", "1"))).await.unwrap();
    assert_eq!(watcher.next().await.events.len(), 1);

    let Permission { key, range_end, .. } = prefix_permission(Access::Read, "k/");
    let revoke = pb::AuthRoleRevokePermissionRequest { role: "ann".into(), key, range_end };
    auth.role_revoke_permission(by(&root, revoke)).await.unwrap();
    kv.put(by(&root, put_request("k/a", "2"))).await.unwrap();
    let last = watcher.next().await;
    assert!(last.canceled && last.events.is_empty());
    assert_eq!((last.watch_id, last.cancel_reason.as_str()), (of_k, DENIED));
    kv.put(by(&root, put_request("q/a", "1"))).await.unwrap();
    assert_eq!(watcher.next().await.watch_id, of_q);

    change_password(&mut auth, &root, "ann", "new").await;
    // This status makes clients log in again and open a new stream.
    assert_eq!(watcher.responses.message().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn a_watch_of_a_client_without_a_login_ends_when_authentication_is_enabled() {
    let server = TestServer::start_with(cheap_hashes);
    let mut watcher = server.watcher().await;
    watcher.create(watch_key("a")).await;
    enable(&mut server.auth().await).await;
    assert_eq!(watcher.responses.message().await.unwrap_err().code(), Code::Unavailable);
    let mut watcher = server.watcher().await;
    let refused = watcher.create(watch_key("a")).await;
    assert_eq!(refused.cancel_reason, format!("rpc error: code = InvalidArgument desc = {NO_USER}"));
}

#[tokio::test]
async fn a_certificate_authenticates_the_user_in_its_common_name() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path(), "ca");
    let own = options(&authority, &authority.issue("server", &[HOST]));
    let server = TestServer::start_with(|config| {
        cheap_hashes(config);
        config.listen_client_urls = vec![format!("https://{HOST}:0")];
        config.client_tls = TlsOptions { client_cert_auth: true, ..own };
    });
    let connect = async |name: &str| {
        let issued = authority.issue(name, &[]);
        secure_channel(server.addr(), &connector(&options(&authority, &issued))).await.unwrap()
    };
    let channel = connect("ann").await;
    let mut auth = AuthClient::new(channel.clone());
    let mut kv = KvClient::new(channel);
    let no_password = Some(UserAddOptions { no_password: true });
    auth.user_add(pb::AuthUserAddRequest { name: "ann".into(), options: no_password, ..Default::default() })
        .await
        .unwrap();
    enable(&mut auth).await;
    assert_status(kv.put(put_request("a", "1")).await, Code::PermissionDenied, DENIED);
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    kv.put(by(&root, put_request("a", "1"))).await.expect("a token overrides the certificate");
    let grant = pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "root".into() };
    auth.user_grant_role(by(&root, grant)).await.unwrap();
    kv.put(put_request("a", "2")).await.unwrap();
    // A gateway's certificate must not authenticate the requests that it forwards.
    let mut request = Request::new(put_request("a", "3"));
    request.metadata_mut().insert("grpcgateway-accept", "*/*".parse().unwrap());
    assert_status(kv.put(request).await, Code::InvalidArgument, NO_USER);
    let mut stranger = KvClient::new(connect("bob").await);
    assert_status(stranger.put(put_request("a", "3")).await, Code::PermissionDenied, DENIED);
}

#[tokio::test]
async fn a_backup_is_restored_with_its_users_or_without() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    server.kv().await.put(by(&root, put_request("a", "1"))).await.unwrap();
    let backup = back_up(&server, by(&root, pb::SnapshotRequest {})).await;
    let folder = tempfile::tempdir().unwrap();
    for drop_auth in [false, true] {
        let mut config = Config::alone_in(folder.path().join(drop_auth.to_string()));
        cheap_hashes(&mut config);
        restore(backup.path(), &config, RestoreChanges { drop_auth, ..RestoreChanges::default() }).unwrap();
        let restored = TestServer::start_with(|given| *given = config);
        let mut auth = restored.auth().await;
        let status = auth.auth_status(pb::AuthStatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.enabled, !drop_auth);
        if drop_auth {
            assert!(auth.user_list(pb::AuthUserListRequest {}).await.unwrap().into_inner().users.is_empty());
            restored.assert_serves().await;
        } else {
            log_in(&mut auth, "root", "root").await.unwrap();
        }
    }
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_in(&path) } else { vec![path] }).collect()
}

#[tokio::test]
async fn passwords_and_tokens_are_never_written_to_disk() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("audit.log");
    let mut server = TestServer::start_with(|config| {
        cheap_hashes(config);
        config.data_dir = folder.path().join("member");
        config.audit_log = Some(log.clone());
    });
    let mut auth = server.auth().await;
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    let secrets = ["first-canary", "second-canary", "wrong-canary"];
    let add =
        pb::AuthUserAddRequest { name: "ann".into(), password: secrets[0].into(), ..Default::default() };
    auth.user_add(by(&root, add)).await.unwrap();
    change_password(&mut auth, &root, "ann", secrets[1]).await;
    let ann = log_in(&mut auth, "ann", secrets[1]).await.unwrap();
    log_in(&mut auth, "ann", secrets[2]).await.unwrap_err();
    let mut kv = server.kv().await;
    assert_status(kv.put(by(&ann, put_request("a", "value"))).await, Code::PermissionDenied, DENIED);

    let denied = loop {
        let text = std::fs::read_to_string(&log).unwrap();
        let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        if let Some(line) = lines.find(|line| line["error"] == DENIED) {
            break line;
        }
        tokio::task::yield_now().await;
    };
    assert!(denied["user"] == "ann" && denied["method"] == "Put", "{denied}");
    assert!(denied["address"].as_str().unwrap().starts_with(HOST), "{denied}");
    server.stop().await;
    for path in files_in(folder.path()) {
        let content = std::fs::read(&path).unwrap();
        for secret in secrets.iter().copied().chain([root.as_str(), ann.as_str()]) {
            let found = memchr::memmem::find(&content, secret.as_bytes());
            assert_eq!(found, None, "{secret} in {}", path.display());
        }
    }
}

#[tokio::test]
async fn waiters_and_observers_lose_access_without_a_further_event() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    let mut election = server.election().await;
    let mut kv = server.kv().await;
    add_user(&mut auth, "ann", &[(Access::Readwrite, "q/")]).await;
    let campaign = CampaignRequest { name: bytes("q"), ..Default::default() };
    election.campaign(campaign.clone()).await.unwrap();
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    let ann = log_in(&mut auth, "ann", "ann").await.unwrap();
    let mut leaders =
        election.observe(by(&ann, LeaderRequest { name: bytes("q") })).await.unwrap().into_inner();
    leaders.message().await.unwrap().expect("the first leader");
    let waiter = tokio::spawn(async move { election.campaign(by(&ann, campaign)).await });
    let queue = pb::RangeRequest { key: bytes("q/"), range_end: bytes("q0"), ..Default::default() };
    while kv.range(by(&root, queue.clone())).await.unwrap().into_inner().count < 2 {}
    auth.role_delete(by(&root, pb::AuthRoleDeleteRequest { role: "ann".into() })).await.unwrap();
    assert_status(leaders.message().await, Code::PermissionDenied, DENIED);
    assert_status(waiter.await.unwrap(), Code::Unknown, DENIED);
    assert!(
        kv.range(by(&root, queue)).await.unwrap().into_inner().count > 0,
        "the leader's lease has not expired"
    );
}

#[tokio::test]
async fn a_waiter_that_loses_its_access_has_left_the_queue_when_its_call_fails() {
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Loss {
        AuthEnabled,
        UserDeleted,
        PasswordChanged,
        RoleDeleted,
        ReadOnly,
    }

    for loss in
        [Loss::AuthEnabled, Loss::UserDeleted, Loss::PasswordChanged, Loss::RoleDeleted, Loss::ReadOnly]
    {
        let server = TestServer::start_with(cheap_hashes);
        let mut auth = server.auth().await;
        let mut election = server.election().await;
        let mut locks = server.lock().await;
        let mut kv = server.kv().await;
        add_user(&mut auth, "ann", &[(Access::Readwrite, "q/")]).await;
        kv.put(put_request("q/holder", "")).await.unwrap();
        if loss != Loss::AuthEnabled {
            enable(&mut auth).await;
        }
        let mut root = log_in(&mut auth, "root", "root").await.unwrap_or_default();
        let ann = log_in(&mut auth, "ann", "ann").await.unwrap_or_default();

        let lock = by(&ann, LockRequest { name: bytes("q"), lease: 0 });
        let campaign = by(&ann, CampaignRequest { name: bytes("q"), ..Default::default() });
        let waiters =
            tokio::spawn(async move { tokio::join!(locks.lock(lock), election.campaign(campaign)) });
        let queue = pb::RangeRequest { key: bytes("q/"), range_end: bytes("q0"), ..Default::default() };
        while kv.range(by(&root, queue.clone())).await.unwrap().into_inner().count < 3 {}

        match loss {
            Loss::AuthEnabled => {
                enable(&mut auth).await;
                root = log_in(&mut auth, "root", "root").await.unwrap();
            }
            Loss::UserDeleted => {
                auth.user_delete(by(&root, pb::AuthUserDeleteRequest { name: "ann".into() })).await.unwrap();
            }
            Loss::PasswordChanged => change_password(&mut auth, &root, "ann", "new").await,
            Loss::ReadOnly => {
                let perm = Some(prefix_permission(Access::Read, "q/"));
                let downgrade = pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm };
                auth.role_grant_permission(by(&root, downgrade)).await.unwrap();
            }
            Loss::RoleDeleted => {
                auth.role_delete(by(&root, pb::AuthRoleDeleteRequest { role: "ann".into() })).await.unwrap();
            }
        }

        assert!(matches!(waiters.await.unwrap(), (Err(_), Err(_))), "{loss:?}");
        let queued = kv.range(by(&root, queue)).await.unwrap().into_inner().kvs;
        assert_eq!(queued.iter().map(|kv| &kv.key).collect::<Vec<_>>(), ["q/holder"], "{loss:?}");
    }
}

#[tokio::test]
async fn a_write_without_a_login_does_not_enter_the_log() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    let mut maintenance = server.maintenance().await;
    enable(&mut auth).await;
    let root = log_in(&mut auth, "root", "root").await.unwrap();
    let mut index =
        async || maintenance.status(by(&root, pb::StatusRequest {})).await.unwrap().into_inner().raft_index;
    let before = index().await;
    assert_status(server.kv().await.put(put_request("a", "1")).await, Code::InvalidArgument, NO_USER);
    assert_eq!(index().await, before);
}

#[tokio::test]
async fn a_bcrypt_hash_from_go_is_accepted() {
    // The password "moved", hashed with etcd's bcrypt library (golang.org/x/crypto/bcrypt) and base64-encoded.
    const HASH: &str = "JDJhJDA0JFllcG52QTk1aUlyY0FlOFE4Vy5RNC5ncEE1YlUyMTd4UEhWNEg5bVI5UUxzRjdYV2JvRmlx";
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    add_user(&mut auth, "ann", &[]).await;
    let change = pb::AuthUserChangePasswordRequest {
        name: "ann".into(),
        hashed_password: HASH.into(),
        ..Default::default()
    };
    auth.user_change_password(change).await.unwrap();
    enable(&mut auth).await;
    log_in(&mut auth, "ann", "moved").await.unwrap();
}
