//! Names the user, the access and the keys of a denied request, which the store's error leaves out (C-13).

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::request_op::Request;

use super::connections::Connections;
use crate::error::{Error, ErrorKind};
use crate::namespace::prefix_end;

/// Most rights in one message.
const RIGHTS_MAX: usize = 8;

/// A request that needs permissions.
pub(crate) trait Rights {
    /// Describes each permission, with [`right`].
    fn rights(&self) -> Vec<String>;
}

/// Describes access to a range, in the words of `role grant-permission`.
pub(crate) fn right(access: &str, key: &[u8], end: &[u8]) -> String {
    let start = String::from_utf8_lossy(key);
    match end {
        [] => format!("access={access} key={start:?}"),
        end if prefix_end(key) == end => format!("access={access} prefix={start:?}"),
        end => format!("access={access} key={start:?} range_end={:?}", String::from_utf8_lossy(end)),
    }
}

fn write_access(returns_previous: bool) -> &'static str {
    if returns_previous { "readwrite" } else { "write" }
}

impl Rights for pb::RangeRequest {
    fn rights(&self) -> Vec<String> {
        vec![right("read", &self.key, &self.range_end)]
    }
}

impl Rights for pb::PutRequest {
    fn rights(&self) -> Vec<String> {
        vec![right(write_access(self.prev_kv), &self.key, &[])]
    }
}

impl Rights for pb::DeleteRangeRequest {
    fn rights(&self) -> Vec<String> {
        vec![right(write_access(self.prev_kv), &self.key, &self.range_end)]
    }
}

impl Rights for pb::TxnRequest {
    fn rights(&self) -> Vec<String> {
        let operations = self.success.iter().chain(&self.failure).flat_map(|op| match &op.request {
            Some(Request::RequestRange(range)) => range.rights(),
            Some(Request::RequestPut(put)) => put.rights(),
            Some(Request::RequestDeleteRange(delete)) => delete.rights(),
            Some(Request::RequestTxn(txn)) => txn.rights(),
            None => Vec::new(),
        });
        let compares = self.compare.iter().map(|compare| right("read", &compare.key, &compare.range_end));
        let distinct: std::collections::BTreeSet<_> = operations.chain(compares).collect();
        distinct.into_iter().collect()
    }
}

impl Connections {
    /// Appends the user and the rights that a denied request needs. Other errors stay unchanged.
    pub fn name_rights(&self, error: Error, rights: impl FnOnce() -> Vec<String>) -> Error {
        if error.kind() != ErrorKind::PermissionDenied {
            return error;
        }

        let user = match self.user() {
            Some(name) => format!("{name:?}"),
            None => "<named by the client certificate or token>".to_owned(),
        };

        let mut rights = rights();
        if rights.len() > RIGHTS_MAX {
            let more = rights.drain(RIGHTS_MAX..).len();
            rights.push(format!("more={more}"));
        }

        let text = format!("{} user={user} {}", error.message(), rights.join(", "));
        error.with_message(text)
    }
}
