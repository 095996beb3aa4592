//! Output for `-w fields`: one name-value line per response field, as etcdctl prints it.
//!
//! Strings are quoted and escaped, so that a newline in a key or value cannot split a field across lines.

use std::fmt::Display;

use folkmoot_client::{
    DeleteResponse, EventKind, GetResponse, Header, KeyValue, OpResponse, PutResponse, TxnResponse,
    WatchBatch,
};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::etcdserverpb::{
    AlarmResponse, AuthRoleGetResponse, AuthRoleListResponse, HashKvResponse, LeaseGrantResponse,
    LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, Member, ResponseHeader,
    StatusResponse,
};

use super::plain;
use crate::words::quote;

/// A document under construction.
#[derive(Default)]
pub struct Fields(Vec<Field>);

/// One line, without its line feed.
#[derive(Default)]
struct Field {
    line: String,
    /// The line under `--hex`, if it differs.
    hex_line: Option<String>,
}

/// Joins several documents.
impl FromIterator<Fields> for Fields {
    fn from_iter<I: IntoIterator<Item = Self>>(fields: I) -> Self {
        Self(fields.into_iter().flat_map(|fields| fields.0).collect())
    }
}

impl Fields {
    /// Returns the text. With `hex`, ids are hexadecimal.
    pub fn render(self, hex: bool) -> Vec<u8> {
        plain::lines(self.0.into_iter().map(|field| match field.hex_line {
            Some(hex_line) if hex => hex_line,
            _ => field.line,
        }))
    }

    fn line(mut self, line: String, hex_line: Option<String>) -> Self {
        self.0.push(Field { line, hex_line });
        self
    }

    /// Adds a number, or another value that needs no quotes.
    pub fn value(self, name: &str, value: impl Display) -> Self {
        self.line(format!("\"{name}\" : {value}"), None)
    }

    /// Adds the id of a member or a cluster.
    fn id(self, name: &str, id: u64) -> Self {
        self.line(format!("\"{name}\" : {id}"), Some(format!("\"{name}\" : {id:x}")))
    }

    fn lease(self, name: &str, id: i64) -> Self {
        self.line(format!("\"{name}\" : {id}"), Some(format!("\"{name}\" : {id:016x}")))
    }

    /// Adds a string or byte field, quoted and escaped.
    pub fn text(self, name: &str, text: impl AsRef<[u8]>) -> Self {
        self.value(name, quote(text.as_ref()))
    }

    /// Adds the empty line after each item of a list.
    pub fn end_item(mut self) -> Self {
        self.0.push(Field::default());
        self
    }

    /// Adds the fields of each item.
    fn each<T>(self, items: impl IntoIterator<Item = T>, add: impl Fn(Self, T) -> Self) -> Self {
        items.into_iter().fold(self, add)
    }

    fn key_value(self, kv: &KeyValue) -> Self {
        self.key_value_named("", kv)
    }

    fn previous(self, kv: &KeyValue) -> Self {
        self.key_value_named("Prev", kv)
    }

    fn key_value_named(self, prefix: &str, kv: &KeyValue) -> Self {
        self.text(&format!("{prefix}Key"), &kv.key)
            .value(&format!("{prefix}CreateRevision"), kv.create_revision)
            .value(&format!("{prefix}ModRevision"), kv.mod_revision)
            .value(&format!("{prefix}Version"), kv.version)
            .text(&format!("{prefix}Value"), &kv.value)
            .lease(&format!("{prefix}Lease"), kv.lease)
    }
}

/// Returns the fields of a response header. For some responses, this is the whole output.
pub fn header(header: impl Into<Header>) -> Fields {
    let header = header.into();
    let mut fields = Fields::default().id("ClusterID", header.cluster_id).id("MemberID", header.member_id);
    if header.revision > 0 {
        fields = fields.value("Revision", header.revision);
    }
    fields.value("RaftTerm", header.raft_term)
}

pub fn range(response: &GetResponse) -> Fields {
    header(response.header)
        .each(&response.kvs, Fields::key_value)
        .value("More", response.more)
        .value("Count", response.count)
}

pub fn put(response: &PutResponse) -> Fields {
    header(response.header).each(&response.prev, Fields::previous)
}

pub fn delete(response: &DeleteResponse) -> Fields {
    header(response.header).value("Deleted", response.deleted).each(&response.prev, Fields::previous)
}

pub fn txn(response: &TxnResponse) -> Fields {
    let mut fields = header(response.header).value("Succeeded", response.succeeded);
    for response in &response.responses {
        let response = match response {
            OpResponse::Get(response) => range(response),
            OpResponse::Put(response) => put(response),
            OpResponse::Delete(response) => delete(response),
            OpResponse::Txn(response) => txn(response),
        };
        fields.0.extend(response.0);
    }
    fields
}

pub fn watch(batch: &WatchBatch) -> Fields {
    header(Header { revision: batch.revision, ..batch.header }).each(&batch.events, |fields, event| {
        let kind = match event.kind {
            EventKind::Put => "PUT",
            EventKind::Delete => "DELETE",
        };
        fields.value("Type", kind).each(&event.prev, Fields::previous).key_value(&event.kv)
    })
}

pub fn lease_grant(response: &LeaseGrantResponse) -> Fields {
    header(response.header).lease("ID", response.id).value("TTL", response.ttl)
}

pub fn lease_keep_alive(response: &LeaseKeepAliveResponse) -> Fields {
    header(response.header).lease("ID", response.id).value("TTL", response.ttl)
}

pub fn lease_time_to_live(response: &LeaseTimeToLiveResponse) -> Fields {
    header(response.header)
        .lease("ID", response.id)
        .value("TTL", response.ttl)
        .value("GrantedTTL", response.granted_ttl)
        .each(&response.keys, |fields, key| fields.text("Key", key))
}

pub fn lease_list(response: &LeaseLeasesResponse) -> Fields {
    header(response.header).each(&response.leases, |fields, lease| fields.lease("ID", lease.id))
}

pub fn members(response_header: Option<ResponseHeader>, members: &[Member]) -> Fields {
    header(response_header).each(members, |fields, member| {
        fields
            .id("ID", member.id)
            .text("Name", &member.name)
            .each(&member.peer_urls, |fields, url| fields.text("PeerURL", url))
            .each(&member.client_urls, |fields, url| fields.text("ClientURL", url))
            .value("IsLearner", member.is_learner)
            .end_item()
    })
}

pub fn alarms(response: &AlarmResponse) -> Fields {
    header(response.header).each(&response.alarms, |fields, alarm| {
        fields.id("MemberID", alarm.member_id).value("AlarmType", plain::alarm_kind(alarm)).end_item()
    })
}

pub fn status(endpoint: &str, response: &StatusResponse) -> Fields {
    let downgrade = response.downgrade_info.clone().unwrap_or_default();
    header(response.header)
        .text("Version", &response.version)
        .text("StorageVersion", &response.storage_version)
        .value("DBSize", response.db_size)
        .value("DBSizeInUse", response.db_size_in_use)
        .value("DBSizeQuota", response.db_size_quota)
        .value("Leader", response.leader)
        .value("IsLearner", response.is_learner)
        .value("RaftIndex", response.raft_index)
        .value("RaftAppliedIndex", response.raft_applied_index)
        .value("Errors", format_args!("[{}]", response.errors.join(" ")))
        .text("Endpoint", endpoint)
        .text("DowngradeTargetVersion", downgrade.target_version)
        .value("DowngradeEnabled", downgrade.enabled)
        .end_item()
}

pub fn hash_kv(endpoint: &str, response: &HashKvResponse) -> Fields {
    header(response.header)
        .text("Endpoint", endpoint)
        .value("Hash", response.hash)
        .value("HashRevision", response.hash_revision)
        .end_item()
}

pub fn role(response: &AuthRoleGetResponse) -> Fields {
    let permission = |fields: Fields, permission: &Permission| {
        fields
            // etcdctl prints two blanks here.
            .value("PermType", format_args!(" {}", permission.perm_type().as_str_name()))
            .text("Key", &permission.key)
            .text("RangeEnd", &permission.range_end)
    };
    header(response.header).each(&response.perm, permission)
}

pub fn roles(response: &AuthRoleListResponse) -> Fields {
    let roles: String = response.roles.iter().map(|role| format!(" {}", quote(role.as_bytes()))).collect();
    header(response.header).line(format!("\"Roles\" :{roles}"), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_is_one_line_whatever_it_contains() {
        let kv = KeyValue {
            key: "a\n".into(),
            value: "x \"y\"".into(),
            create_revision: 2,
            mod_revision: 4,
            version: 3,
            lease: 0,
        };
        let response = GetResponse { kvs: vec![kv], count: 1, ..GetResponse::default() };
        let wanted = "\
\"ClusterID\" : 0
\"MemberID\" : 0
\"RaftTerm\" : 0
\"Key\" : \"a\\n\"
\"CreateRevision\" : 2
\"ModRevision\" : 4
\"Version\" : 3
\"Value\" : \"x \\\"y\\\"\"
\"Lease\" : 0
\"More\" : false
\"Count\" : 1
";
        assert_eq!(range(&response).render(false), wanted.as_bytes());
    }
}
