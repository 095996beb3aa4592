//! Makes every API call as callers with different permissions. Each new method or request field needs a row in the test
//! table below.

use std::collections::BTreeSet;

use ::bytes::{Buf as _, BufMut as _, Bytes};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::authpb::permission::Type as Access;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::folkmootpb::{
    BackUpRequest, ChangesRequest, DeletionsRequest, FinalizeRequest, IssuersRequest, KeyRange, KeyRevision,
    LogOutRequest, MemberEventsRequest, RemainingAccessRequest, RevisionAtRequest, SilentMembersRequest,
    TokenCreateRequest, TokenListRequest, TokenRevokeRequest, TopRequest, VersionsRequest, WhoAmIRequest,
    WritersRequest,
};
use folkmoot_proto::health::HealthCheckRequest;
use folkmoot_proto::v3electionpb as election;
use folkmoot_proto::v3lockpb as lock;
use pb::compare::TargetUnion as Target;
use pb::request_op::Request as Op;
use pb::watch_request::RequestUnion;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, ReflectMessage as _, Value};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::auth::{BAD_TOKEN, DENIED, NO_USER, add_user, by, cheap_hashes, enable};
use crate::common::{TestServer, bytes, put_request, watch_key};

/// The stream ends without a response or an error, as in etcd.
const ENDED: &str = "(ended)";
const LOG_OUT: &str = "/folkmootpb.Logins/LogOut";

/// The test users. `none` has no permissions. `reader` can read `k/`, `q/` and `r/`. `writer` can write `k/`, and can
/// both read and write `q/`.
const USERS: [&str; 4] = ["none", "reader", "writer", "root"];

/// Expected error message for each caller, empty for success. The order is: no token, invalid token, then the
/// [`USERS`].
type Outcomes = [&'static str; 6];

const ALL: Outcomes = [""; 6];
const ANY_USER: Outcomes = [NO_USER, BAD_TOKEN, "", "", "", ""];
const READERS: Outcomes = [NO_USER, BAD_TOKEN, DENIED, "", DENIED, ""];
const WRITERS: Outcomes = [NO_USER, BAD_TOKEN, DENIED, DENIED, "", ""];
const BOTH: Outcomes = [NO_USER, BAD_TOKEN, DENIED, "", "", ""];
const ROOT: Outcomes = [NO_USER, BAD_TOKEN, DENIED, DENIED, DENIED, ""];

/// Returns the outcomes of a call that `root` is permitted to make, but that then fails with `error`.
const fn root_gets(error: &'static str) -> Outcomes {
    [NO_USER, BAD_TOKEN, DENIED, DENIED, DENIED, error]
}

fn row(path: &'static str, message: &impl Message, outcomes: Outcomes) -> (&'static str, Bytes, Outcomes) {
    (path, message.encode_to_vec().into(), outcomes)
}

fn range(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), ..Default::default() }
}

fn txn(ops: Vec<Op>) -> pb::TxnRequest {
    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn table() -> Vec<(&'static str, Bytes, Outcomes)> {
    let delete = |prev_kv| pb::DeleteRangeRequest { key: bytes("k/b"), prev_kv, ..Default::default() };
    let with_prev_kv = pb::PutRequest { prev_kv: true, ..put_request("k/a", "1") };
    let compare = pb::Compare { key: bytes("k/a"), ..Default::default() };
    let put = || Op::RequestPut(put_request("k/a", "1"));
    let compared = pb::TxnRequest { compare: vec![compare], ..txn(vec![put()]) };
    let create = RequestUnion::CreateRequest(watch_key("k/a"));
    let time = |id, keys| pb::LeaseTimeToLiveRequest { id, keys };
    let leader = |rev| {
        let name = bytes("q/election");
        let key = bytes("q/election/9");
        Some(election::LeaderKey { name, key, rev, lease: 9 })
    };
    let campaign = election::CampaignRequest { name: bytes("q/election"), lease: 9, value: bytes("v") };
    let observe = election::LeaderRequest { name: bytes("q/election") };
    let not_found = "etcdserver: member not found";
    let url = || vec!["http://127.0.0.1:1".to_owned()];
    let name = || "new".to_owned();
    let perm = Permission { perm_type: Access::Read.into(), key: bytes("a"), range_end: Bytes::new() };
    let key = bytes("k/a");
    let beyond = bytes("l");
    let all_options = pb::RangeRequest {
        key: key.clone(),
        range_end: bytes("k0"),
        limit: 1,
        revision: 2,
        sort_order: 2,
        sort_target: 4,
        serializable: true,
        keys_only: true,
        count_only: true,
        min_mod_revision: 1,
        max_mod_revision: 9,
        min_create_revision: 1,
        max_create_revision: 9,
    };
    let watch = |range_end| {
        let create = pb::WatchCreateRequest {
            key: key.clone(),
            range_end,
            start_revision: 2,
            progress_notify: true,
            filters: vec![1],
            prev_kv: true,
            watch_id: 5,
            fragment: true,
        };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let compares = |range_end: &str| {
        let targets = [
            Target::Version(1),
            Target::CreateRevision(1),
            Target::ModRevision(1),
            Target::Value(bytes("1")),
            Target::Lease(7),
        ];
        let compare = (0..).zip(targets).map(|(target, value)| pb::Compare {
            result: 1,
            target,
            key: key.clone(),
            range_end: bytes(range_end),
            target_union: Some(value),
        });
        pb::TxnRequest { compare: compare.collect(), ..Default::default() }
    };
    let otherwise = |op| pb::TxnRequest { failure: txn(vec![op]).success, ..Default::default() };
    let changes = |ranges: &[(&str, &str)]| ChangesRequest {
        ranges: ranges.iter().map(|(key, end)| KeyRange { key: bytes(key), range_end: bytes(end) }).collect(),
        from_revision: 2,
        from_index: 1,
        value_bytes_max: 1,
        age_ms_max: 1,
        only_deletions: true,
    };
    let deletions = |range_end: &str| DeletionsRequest {
        key: bytes("k/"),
        range_end: bytes(range_end),
        from_revision: 2,
        newest_per_folder: true,
        resume_key: bytes("k/a"),
        value_bytes_max: 1,
    };
    let leased = |lease| pb::PutRequest { lease, ..put_request("k/c", "1") };
    let unchanged = pb::PutRequest { ignore_value: true, ignore_lease: true, ..put_request("k/leased", "") };
    vec![
        row("/etcdserverpb.KV/Range", &all_options, READERS),
        row("/etcdserverpb.KV/Range", &pb::RangeRequest { range_end: beyond.clone(), ..all_options }, ROOT),
        row("/etcdserverpb.KV/Put", &leased(7), WRITERS),
        row("/etcdserverpb.KV/Put", &leased(6), ROOT),
        row("/etcdserverpb.KV/Put", &unchanged, WRITERS),
        row(
            "/etcdserverpb.KV/DeleteRange",
            &pb::DeleteRangeRequest { key: bytes("k/x"), range_end: beyond.clone(), prev_kv: false },
            ROOT,
        ),
        row("/etcdserverpb.KV/Txn", &compares("k0"), READERS),
        row("/etcdserverpb.KV/Txn", &compares("l"), ROOT),
        row(
            "/etcdserverpb.KV/Txn",
            &otherwise(Op::RequestTxn(otherwise(Op::RequestDeleteRange(delete(true))))),
            ROOT,
        ),
        row("/etcdserverpb.Watch/Watch", &watch(bytes("k0")), READERS),
        row("/etcdserverpb.Watch/Watch", &watch(beyond), ROOT),
        row("/etcdserverpb.KV/Range", &range("k/a"), READERS),
        row("/etcdserverpb.KV/RangeStream", &range("k/a"), READERS),
        row("/etcdserverpb.KV/Put", &put_request("k/a", "1"), WRITERS),
        row("/etcdserverpb.KV/Put", &with_prev_kv, ROOT),
        row("/etcdserverpb.KV/DeleteRange", &delete(false), WRITERS),
        row("/etcdserverpb.KV/DeleteRange", &delete(true), ROOT),
        row("/etcdserverpb.KV/Txn", &txn(vec![]), ANY_USER),
        row("/etcdserverpb.KV/Txn", &txn(vec![Op::RequestRange(range("k/a"))]), READERS),
        row("/etcdserverpb.KV/Txn", &txn(vec![Op::RequestTxn(txn(vec![put()]))]), WRITERS),
        row("/etcdserverpb.KV/Txn", &compared, ROOT),
        row("/etcdserverpb.KV/Compact", &pb::CompactionRequest { revision: 1, physical: true }, ROOT),
        row("/etcdserverpb.Watch/Watch", &pb::WatchRequest { request_union: Some(create) }, READERS),
        row("/etcdserverpb.Lease/LeaseGrant", &pb::LeaseGrantRequest { ttl: 600, id: 0 }, ANY_USER),
        row("/etcdserverpb.Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: 7 }, WRITERS),
        row("/etcdserverpb.Lease/LeaseKeepAlive", &pb::LeaseKeepAliveRequest { id: 0 }, ANY_USER),
        row("/etcdserverpb.Lease/LeaseTimeToLive", &time(7, false), ANY_USER),
        row("/etcdserverpb.Lease/LeaseTimeToLive", &time(7, true), READERS),
        row("/etcdserverpb.Lease/LeaseTimeToLive", &time(0, true), ANY_USER),
        row("/etcdserverpb.Lease/LeaseLeases", &pb::LeaseLeasesRequest {}, READERS),
        row(
            "/etcdserverpb.Lease/LeaseRevoke",
            &pb::LeaseRevokeRequest { id: 8 },
            [NO_USER, BAD_TOKEN, DENIED, DENIED, "", "etcdserver: requested lease not found"],
        ),
        row(
            "/folkmootpb.History/Versions",
            &VersionsRequest { key: bytes("k/a"), max_revision: 9, limit: 1 },
            READERS,
        ),
        row(
            "/folkmootpb.History/RevisionAt",
            &RevisionAtRequest { key: bytes("k/a"), time_ms: i64::MAX },
            READERS,
        ),
        row(
            "/folkmootpb.History/Writers",
            &WritersRequest {
                key: bytes("k/a"),
                range_end: bytes("k/b"),
                puts: vec![KeyRevision { key: bytes("k/a"), revision: 2 }],
            },
            READERS,
        ),
        row("/folkmootpb.History/Changes", &changes(&[]), ANY_USER),
        row("/folkmootpb.History/Changes", &changes(&[("k/", "k0"), ("r/a", "")]), READERS),
        row("/folkmootpb.History/Changes", &changes(&[("k/", "k0"), ("r/", "s")]), ROOT),
        row("/folkmootpb.History/Deletions", &deletions("k0"), READERS),
        row("/folkmootpb.History/Deletions", &deletions("l"), ROOT),
        row("/folkmootpb.History/MemberEvents", &MemberEventsRequest { since_ms: 1 }, ANY_USER),
        row("/folkmootpb.Activity/Top", &TopRequest { duration_ms: 1, limit: 1 }, ROOT),
        row(
            "/folkmootpb.Backups/BackUp",
            &BackUpRequest {},
            root_gets("member has no destination for backups: start it with --backup-to"),
        ),
        row("/folkmootpb.Upgrade/Finalize", &FinalizeRequest {}, ROOT),
        row("/folkmootpb.Logins/Issuers", &IssuersRequest {}, ALL),
        row("/folkmootpb.Logins/WhoAmI", &WhoAmIRequest {}, ANY_USER),
        row(LOG_OUT, &LogOutRequest {}, ANY_USER),
        row(
            "/folkmootpb.Logins/TokenCreate",
            &TokenCreateRequest { name: name(), roles: vec!["reader".into()], ttl_seconds: 60 },
            ROOT,
        ),
        row("/folkmootpb.Logins/TokenList", &TokenListRequest {}, ROOT),
        row("/folkmootpb.Logins/TokenRevoke", &TokenRevokeRequest { name: name() }, ROOT),
        row("/folkmootpb.Logins/RemainingAccess", &RemainingAccessRequest::default(), ROOT),
        row("/v3lockpb.Lock/Lock", &lock::LockRequest { name: bytes("q/lock"), lease: 9 }, WRITERS),
        row("/v3lockpb.Lock/Unlock", &lock::UnlockRequest { key: bytes("q/lock/9") }, WRITERS),
        row("/v3electionpb.Election/Campaign", &campaign, WRITERS),
        row("/v3electionpb.Election/Leader", &observe, BOTH),
        row("/v3electionpb.Election/Observe", &observe, [ENDED, BAD_TOKEN, ENDED, "", "", ""]),
        row(
            "/v3electionpb.Election/Proclaim",
            &election::ProclaimRequest { leader: leader(1), value: bytes("v") },
            [NO_USER, BAD_TOKEN, DENIED, DENIED, "election: not leader", "election: not leader"],
        ),
        row("/v3electionpb.Election/Resign", &election::ResignRequest { leader: leader(1) }, WRITERS),
        row("/etcdserverpb.Cluster/MemberList", &pb::MemberListRequest { linearizable: true }, ANY_USER),
        row("/etcdserverpb.Cluster/MemberRemove", &pb::MemberRemoveRequest { id: 1 }, root_gets(not_found)),
        row(
            "/etcdserverpb.Cluster/MemberUpdate",
            &pb::MemberUpdateRequest { id: 1, peer_urls: url() },
            root_gets(not_found),
        ),
        row("/etcdserverpb.Cluster/MemberPromote", &pb::MemberPromoteRequest { id: 1 }, root_gets(not_found)),
        row(
            "/etcdserverpb.Cluster/MemberAdd",
            &pb::MemberAddRequest { peer_urls: url(), is_learner: true, is_observer: true },
            ROOT,
        ),
        row("/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest::default(), ANY_USER),
        row("/etcdserverpb.Maintenance/Alarm", &pb::AlarmRequest { action: 1, ..Default::default() }, ROOT),
        row("/etcdserverpb.Maintenance/Status", &pb::StatusRequest {}, ANY_USER),
        row("/etcdserverpb.Maintenance/Defragment", &pb::DefragmentRequest {}, ROOT),
        row("/etcdserverpb.Maintenance/Hash", &pb::HashRequest {}, ROOT),
        row("/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision: 0 }, ROOT),
        row("/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest {}, ROOT),
        row(
            "/etcdserverpb.Maintenance/MoveLeader",
            &pb::MoveLeaderRequest { target_id: 1 },
            root_gets("etcdserver: bad leader transferee"),
        ),
        row(
            "/etcdserverpb.Maintenance/Downgrade",
            &pb::DowngradeRequest { action: 2, ..Default::default() },
            ROOT,
        ),
        row("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}, ROOT),
        row("/etcdserverpb.Auth/AuthStatus", &pb::AuthStatusRequest {}, ["", BAD_TOKEN, "", "", "", ""]),
        row(
            "/etcdserverpb.Auth/Authenticate",
            &pb::AuthenticateRequest { name: "root".into(), password: "root".into() },
            ALL,
        ),
        row(
            "/etcdserverpb.Auth/UserAdd",
            &pb::AuthUserAddRequest { name: name(), password: "p".into(), ..Default::default() },
            ROOT,
        ),
        row("/etcdserverpb.Auth/UserGet", &pb::AuthUserGetRequest { name: "reader".into() }, READERS),
        row("/etcdserverpb.Auth/UserList", &pb::AuthUserListRequest {}, ROOT),
        row(
            "/etcdserverpb.Auth/UserChangePassword",
            &pb::AuthUserChangePasswordRequest { name: name(), password: "q".into(), ..Default::default() },
            ROOT,
        ),
        row(
            "/etcdserverpb.Auth/UserGrantRole",
            &pb::AuthUserGrantRoleRequest { user: name(), role: "reader".into() },
            ROOT,
        ),
        row(
            "/etcdserverpb.Auth/UserRevokeRole",
            &pb::AuthUserRevokeRoleRequest { name: name(), role: "reader".into() },
            ROOT,
        ),
        row("/etcdserverpb.Auth/UserDelete", &pb::AuthUserDeleteRequest { name: name() }, ROOT),
        row("/etcdserverpb.Auth/RoleAdd", &pb::AuthRoleAddRequest { name: name() }, ROOT),
        row("/etcdserverpb.Auth/RoleGet", &pb::AuthRoleGetRequest { role: "reader".into() }, READERS),
        row("/etcdserverpb.Auth/RoleList", &pb::AuthRoleListRequest {}, ROOT),
        row(
            "/etcdserverpb.Auth/RoleGrantPermission",
            &pb::AuthRoleGrantPermissionRequest { name: name(), perm: Some(perm) },
            ROOT,
        ),
        row(
            "/etcdserverpb.Auth/RoleRevokePermission",
            &pb::AuthRoleRevokePermissionRequest { role: name(), key: bytes("a"), range_end: Bytes::new() },
            ROOT,
        ),
        row("/etcdserverpb.Auth/RoleDelete", &pb::AuthRoleDeleteRequest { role: name() }, ROOT),
        row("/grpc.health.v1.Health/Check", &HealthCheckRequest::default(), ALL),
        row("/grpc.health.v1.Health/Watch", &HealthCheckRequest::default(), ALL),
        row(SILENT_MEMBERS, &SilentMembersRequest {}, ALL),
        // Must be last, because it turns off the permission checks.
        row("/etcdserverpb.Auth/AuthDisable", &pb::AuthDisableRequest {}, ROOT),
    ]
}

/// Pass-through codec for messages that are already encoded.
struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}

const SILENT_MEMBERS: &str = "/folkmootpb.Witness/SilentMembers";

/// Makes a call with one request message. Returns the error message, or an empty string on success.
async fn outcome(channel: &Channel, path: &str, message: &Bytes, token: Option<&str>) -> String {
    let mut client = tonic::client::Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    client.ready().await.unwrap();
    let request = match token {
        Some(token) => by(token, message.clone()),
        None => Request::new(message.clone()),
    };
    // A unary call looks the same on the wire as a server-streaming one, so this handles both.
    let first = match client.server_streaming(request, path.parse().unwrap(), Encoded).await {
        // A lone member has nobody to report.
        Ok(_) if path == SILENT_MEMBERS => return String::new(),
        Ok(responses) => responses.into_inner().message().await,
        Err(status) => Err(status),
    };
    match first {
        // A denied watch is reported in a response message, not as a gRPC status.
        Ok(Some(response)) if path == "/etcdserverpb.Watch/Watch" => {
            let reason = pb::WatchResponse::decode(response).unwrap().cancel_reason;
            reason.rsplit("desc = ").next().unwrap_or_default().to_owned()
        }
        Ok(Some(_)) => String::new(),
        Ok(None) => ENDED.to_owned(),
        Err(status) => status.message().to_owned(),
    }
}

#[tokio::test]
async fn each_call_admits_only_the_callers_listed_in_the_table() {
    let server = TestServer::start_with(cheap_hashes);
    let mut auth = server.auth().await;
    let mut kv = server.kv().await;
    let mut leases = server.lease().await;
    for (lease, key) in [(6, "r/foreign"), (7, "k/leased"), (8, "k/revoked"), (9, "q/leased")] {
        leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: lease }).await.unwrap();
        kv.put(pb::PutRequest { lease, ..put_request(key, "1") }).await.unwrap();
    }
    add_user(&mut auth, USERS[0], &[]).await;
    add_user(&mut auth, USERS[1], &[(Access::Read, "k/"), (Access::Read, "q/"), (Access::Read, "r/")]).await;
    add_user(&mut auth, USERS[2], &[(Access::Write, "k/"), (Access::Readwrite, "q/")]).await;
    enable(&mut auth).await;
    let mut callers = vec![("no user", None), ("a wrong token", Some("wrong".to_owned()))];
    for name in USERS {
        let login = pb::AuthenticateRequest { name: name.into(), password: name.into() };
        callers.push((name, Some(auth.authenticate(login).await.unwrap().into_inner().token)));
    }

    let channel = server.channel().await;
    let table = table();
    let mut wrong = Vec::new();
    for (path, message, outcomes) in &table {
        for ((caller, token), expected) in callers.iter().zip(outcomes) {
            // A logout ends its own token, and the other rows show that it ends no other.
            let mut token = token.clone();
            if *path == LOG_OUT && expected.is_empty() {
                let login = pb::AuthenticateRequest { name: (*caller).into(), password: (*caller).into() };
                token = Some(auth.authenticate(login).await.unwrap().into_inner().token);
            }
            let found = outcome(&channel, path, message, token.as_deref()).await;
            if *path == LOG_OUT && expected.is_empty() {
                assert_eq!(outcome(&channel, path, message, token.as_deref()).await, BAD_TOKEN);
            }
            if found != *expected {
                wrong.push(format!("{path} by {caller}: {found:?}, expected {expected:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    server.assert_serves().await;
}

/// Request fields that no row of the test table sets, because they do not affect authorization.
const FIELDS_WITHOUT_ROW: &[&str] = &[
    // These affect only the caller's own stream or its new lease.
    "WatchRequest.cancel_request",
    "WatchRequest.progress_request",
    "WatchCancelRequest.watch_id",
    "LeaseGrantRequest.ID",
    "HealthCheckRequest.service",
    // These matter only in root-only calls.
    "AlarmRequest.memberID",
    "AlarmRequest.alarm",
    "HashKVRequest.revision",
    "DowngradeRequest.version",
    "AuthUserAddRequest.options",
    "AuthUserAddRequest.hashedPassword",
    "UserAddOptions.no_password",
    "AuthUserChangePasswordRequest.hashedPassword",
    "Permission.permType",
    "Permission.range_end",
    "AuthRoleRevokePermissionRequest.range_end",
    "RemainingAccessRequest.user",
    "RemainingAccessRequest.only_denied",
];

fn add_declared_fields(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
    for field in message.fields() {
        if names.insert(format!("{}.{}", message.name(), field.name()))
            && let Some(inner) = field.kind().as_message()
        {
            add_declared_fields(inner, names);
        }
    }
}

fn add_set_fields(value: &Value, names: &mut BTreeSet<String>) {
    value.as_list().into_iter().flatten().for_each(|item| add_set_fields(item, names));
    let Some(message) = value.as_message() else { return };
    for (field, value) in message.fields() {
        names.insert(format!("{}.{}", message.descriptor().name(), field.name()));
        add_set_fields(value, names);
    }
}

#[test]
fn each_method_and_each_field_of_its_request_has_a_row() {
    let table = table();
    let mut declared = BTreeSet::new();
    let mut covered: BTreeSet<String> = FIELDS_WITHOUT_ROW.iter().map(ToString::to_string).collect();
    for service in DescriptorPool::decode(folkmoot_proto::DESCRIPTOR_SET).unwrap().services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            assert!(table.iter().any(|row| row.0 == path), "{path} has no row");
            add_declared_fields(&method.input(), &mut declared);
            for (_, message, _) in table.iter().filter(|row| row.0 == path) {
                let message = DynamicMessage::decode(method.input(), message.clone()).unwrap();
                add_set_fields(&Value::Message(message), &mut covered);
            }
        }
    }
    assert_eq!(declared.symmetric_difference(&covered).collect::<Vec<_>>(), [""; 0]);
}
