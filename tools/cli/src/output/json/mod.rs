//! The JSON documents of `-w json`, in the shape of etcdctl's.
//!
//! Fields use their protobuf names, zero values are omitted, 64-bit integers are numbers, bytes are base64, enums are
//! their numbers. For leases, watches and endpoints, etcdctl prints its Go client's structs instead of protobuf
//! messages. These documents therefore follow the Go structs' field names and include zero values.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folkmoot_client::{
    DeleteResponse, Event, EventKind, GetResponse, Header, KeyValue, OpResponse, PutResponse, TxnResponse,
    WatchBatch,
};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AuthRoleGetResponse, AuthStatusResponse, HashKvResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, Member, ResponseHeader,
    StatusResponse,
};
use serde_json::{Map, Value, json};

/// A JSON object under construction; fields keep their order.
#[derive(Default)]
pub struct Object(Map<String, Value>);

impl Object {
    fn always(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a field unless it has protobuf's default value.
    fn some<T: Into<Value> + Default + PartialEq>(self, name: &str, value: T) -> Self {
        if value == T::default() {
            return self;
        }
        self.always(name, value)
    }

    /// Adds a field in base64, unless it is empty.
    fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() {
            return self;
        }
        self.always(name, base64(value))
    }

    fn message(self, name: &str, value: Option<Value>) -> Self {
        match value {
            Some(value) => self.always(name, value),
            None => self,
        }
    }

    fn list(self, name: &str, values: Vec<Value>) -> Self {
        if values.is_empty() {
            return self;
        }
        self.always(name, values)
    }

    /// Adds the header unless it is empty, which is how a missing header is represented.
    fn header(self, header: impl Into<Header>) -> Self {
        let fields = header_fields(header);
        if fields.0.is_empty() { self } else { self.always("header", fields) }
    }
}

impl From<Object> for Value {
    fn from(object: Object) -> Self {
        Self::Object(object.0)
    }
}

fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Returns the header's fields as an object. Lease responses put these at the top level instead of under `header`.
fn header_fields(header: impl Into<Header>) -> Object {
    let header = header.into();
    Object::default()
        .some("cluster_id", header.cluster_id)
        .some("member_id", header.member_id)
        .some("revision", header.revision)
        .some("raft_term", header.raft_term)
}

/// Returns the document of a response that has only a header.
pub fn header_only(header: impl Into<Header>) -> Value {
    Object::default().header(header).into()
}

fn key_value(kv: &KeyValue) -> Value {
    Object::default()
        .bytes("key", &kv.key)
        .some("create_revision", kv.create_revision)
        .some("mod_revision", kv.mod_revision)
        .some("version", kv.version)
        .bytes("value", &kv.value)
        .some("lease", kv.lease)
        .into()
}

fn key_values(kvs: &[KeyValue]) -> Vec<Value> {
    kvs.iter().map(key_value).collect()
}

pub fn range(response: &GetResponse) -> Value {
    Object::default()
        .header(response.header)
        .list("kvs", key_values(&response.kvs))
        .some("more", response.more)
        .some("count", response.count)
        .into()
}

pub fn put(response: &PutResponse) -> Value {
    Object::default().header(response.header).message("prev_kv", response.prev.as_ref().map(key_value)).into()
}

pub fn delete(response: &DeleteResponse) -> Value {
    Object::default()
        .header(response.header)
        .some("deleted", response.deleted)
        .list("prev_kvs", key_values(&response.prev))
        .into()
}

pub fn txn(response: &TxnResponse) -> Value {
    Object::default()
        .header(response.header)
        .some("succeeded", response.succeeded)
        .list("responses", response.responses.iter().map(response_op).collect())
        .into()
}

fn response_op(response: &OpResponse) -> Value {
    let (name, value) = match response {
        OpResponse::Get(response) => ("response_range", range(response)),
        OpResponse::Put(response) => ("response_put", put(response)),
        OpResponse::Delete(response) => ("response_delete_range", delete(response)),
        OpResponse::Txn(response) => ("response_txn", txn(response)),
    };
    json!({ "Response": { name: value } })
}

/// Returns the document of a watch response: events or progress. If `compact_revision` is set, the watch was
/// cancelled because its start revision is compacted.
pub fn watch(batch: &WatchBatch, compact_revision: Option<i64>) -> Value {
    json!({
        "Header": Value::from(header_fields(Header { revision: batch.revision, ..batch.header })),
        "Events": batch.events.iter().map(event).collect::<Vec<_>>(),
        "CompactRevision": compact_revision.unwrap_or(0),
        "Canceled": compact_revision.is_some(),
        "Created": false,
        "CancelReason": "",
    })
}

fn event(event: &Event) -> Value {
    // In protobuf, PUT is 0 and DELETE is 1.
    let event_type = i32::from(event.kind == EventKind::Delete);
    Object::default()
        .some("type", event_type)
        .always("kv", key_value(&event.kv))
        .message("prev_kv", event.prev.as_ref().map(key_value))
        .into()
}

pub fn lease_grant(response: &LeaseGrantResponse) -> Value {
    header_fields(response.header)
        .always("ID", response.id)
        .always("TTL", response.ttl)
        .always("Error", response.error.as_str())
        .into()
}

pub fn lease_keep_alive(response: &LeaseKeepAliveResponse) -> Value {
    header_fields(response.header).always("ID", response.id).always("TTL", response.ttl).into()
}

pub fn lease_time_to_live(response: &LeaseTimeToLiveResponse) -> Value {
    let keys: Vec<_> = response.keys.iter().map(|key| base64(key)).collect();
    header_fields(response.header)
        .always("id", response.id)
        .always("ttl", response.ttl)
        .always("granted-ttl", response.granted_ttl)
        .always("keys", if keys.is_empty() { Value::Null } else { keys.into() })
        .into()
}

pub fn lease_list(response: &LeaseLeasesResponse) -> Value {
    let leases: Vec<_> = response.leases.iter().map(|lease| json!({ "id": lease.id })).collect();
    header_fields(response.header).always("leases", leases).into()
}

fn member(member: &Member) -> Value {
    Object::default()
        .some("ID", member.id)
        .some("name", member.name.as_str())
        .some("peerURLs", member.peer_urls.clone())
        .some("clientURLs", member.client_urls.clone())
        .some("isLearner", member.is_learner)
        .some("isObserver", member.is_observer)
        .some("zone", member.zone.as_str())
        .into()
}

/// Returns the member list as JSON. For `member add`, `added` is the new member.
pub fn members(header: Option<&ResponseHeader>, added: Option<&Member>, all: &[Member]) -> Value {
    let mut object = Object::default().header(header.copied());
    if let Some(added) = added {
        object = object.some("member", member(added));
    }
    object.list("members", all.iter().map(member).collect()).into()
}

/// Replaces the cluster id and the member ids in a document of [`members`] by hexadecimal strings, for `--hex`.
pub fn with_hex_ids(mut document: Value) -> Value {
    let mut paths = ["/header/cluster_id", "/header/member_id", "/member/ID"].map(String::from).to_vec();
    let member_count = document["members"].as_array().map_or(0, Vec::len);
    paths.extend((0..member_count).map(|at| format!("/members/{at}/ID")));

    for path in paths {
        if let Some(id) = document.pointer_mut(&path)
            && let Some(number) = id.as_u64()
        {
            *id = format!("{number:x}").into();
        }
    }
    document
}

pub fn alarm(alarm: &AlarmMember) -> Value {
    Object::default().some("memberID", alarm.member_id).some("alarm", alarm.alarm).into()
}

pub fn alarms(response: &AlarmResponse) -> Value {
    Object::default()
        .header(response.header)
        .list("alarms", response.alarms.iter().map(alarm).collect())
        .into()
}

pub fn auth_status(response: &AuthStatusResponse) -> Value {
    Object::default()
        .header(response.header)
        .some("enabled", response.enabled)
        .some("authRevision", response.auth_revision)
        .into()
}

/// Returns the document of a list of users or roles.
pub fn names(header: Option<ResponseHeader>, list: &str, names: &[String]) -> Value {
    let names = names.iter().map(|name| name.as_str().into()).collect();
    Object::default().header(header).list(list, names).into()
}

pub fn permission(permission: &Permission) -> Value {
    Object::default()
        .some("permType", permission.perm_type)
        .bytes("key", &permission.key)
        .bytes("range_end", &permission.range_end)
        .into()
}

pub fn role(response: &AuthRoleGetResponse) -> Value {
    let permissions = response.perm.iter().map(permission).collect();
    Object::default().header(response.header).list("perm", permissions).into()
}

pub fn status(endpoint: &str, response: &StatusResponse) -> Value {
    json!({ "Endpoint": endpoint, "Status": status_fields(response) })
}

/// Returns a status response as JSON, without the wrapper object that names the endpoint.
pub fn status_fields(response: &StatusResponse) -> Value {
    let downgrade = response.downgrade_info.as_ref().map(|info| {
        Object::default()
            .some("enabled", info.enabled)
            .some("targetVersion", info.target_version.as_str())
            .into()
    });

    Object::default()
        .header(response.header)
        .some("version", response.version.as_str())
        .some("dbSize", response.db_size)
        .some("leader", response.leader)
        .some("raftIndex", response.raft_index)
        .some("raftTerm", response.raft_term)
        .some("raftAppliedIndex", response.raft_applied_index)
        .some("errors", response.errors.clone())
        .some("dbSizeInUse", response.db_size_in_use)
        .some("isLearner", response.is_learner)
        .some("storageVersion", response.storage_version.as_str())
        .some("dbSizeQuota", response.db_size_quota)
        .message("downgradeInfo", downgrade)
        .into()
}

pub fn hash_kv(endpoint: &str, response: &HashKvResponse) -> Value {
    json!({ "Endpoint": endpoint, "HashKV": hash_kv_fields(response) })
}

/// Returns a HashKV response as JSON, without the wrapper object that names the endpoint.
pub fn hash_kv_fields(response: &HashKvResponse) -> Value {
    Object::default()
        .header(response.header)
        .some("hash", response.hash)
        .some("compact_revision", response.compact_revision)
        .some("hash_revision", response.hash_revision)
        .into()
}

#[cfg(test)]
mod tests;
