//! Transactions: conditions and two lists of operations, applied atomically at one revision.

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use folkmoot_proto::etcdserverpb::{request_op, response_op};

use super::options::{Delete, Get, Keys, Put};
use super::types::{DeleteResponse, GetResponse, Header, PutResponse};
use crate::client::Client;
use crate::error::Result;
use crate::namespace::Namespace;
use crate::transport::Consistency;

/// Operator of a [`Compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Is {
    /// The stored value equals the given one.
    Equal,
    /// The stored value differs from the given one.
    NotEqual,
    /// The stored value is greater than the given one.
    Greater,
    /// The stored value is less than the given one.
    Less,
}

/// A condition of a transaction.
///
/// If it covers a range of keys, each of them must satisfy it. An empty range is treated like a single missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Compare {
    keys: Keys,
    relation: Is,
    operand: Operand,
}

/// The field of a key that a condition tests, and the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
enum Operand {
    CreateRevision(i64),
    ModRevision(i64),
    Version(i64),
    Value(Bytes),
    Lease(i64),
}

impl Compare {
    fn new(keys: impl Into<Keys>, relation: Is, operand: Operand) -> Self {
        Self { keys: keys.into(), relation, operand }
    }

    /// Compares the revision at which the key was created; 0 if it does not exist.
    pub fn create_revision(keys: impl Into<Keys>, is: Is, revision: i64) -> Self {
        Self::new(keys, is, Operand::CreateRevision(revision))
    }

    /// Compares the revision of the last put; 0 if the key does not exist.
    pub fn mod_revision(keys: impl Into<Keys>, is: Is, revision: i64) -> Self {
        Self::new(keys, is, Operand::ModRevision(revision))
    }

    /// Compares the number of puts since the key was created; 0 if it does not exist.
    pub fn version(keys: impl Into<Keys>, is: Is, version: i64) -> Self {
        Self::new(keys, is, Operand::Version(version))
    }

    /// Compares the value. The condition is always false for a key that does not exist.
    pub fn value(keys: impl Into<Keys>, is: Is, value: impl AsRef<[u8]>) -> Self {
        let value = Bytes::copy_from_slice(value.as_ref());
        Self::new(keys, is, Operand::Value(value))
    }

    /// Compares the id of the attached lease; 0 if there is none.
    pub fn lease(keys: impl Into<Keys>, is: Is, lease: i64) -> Self {
        Self::new(keys, is, Operand::Lease(lease))
    }

    /// Requires that the key does not exist.
    pub fn absent(key: impl Into<Keys>) -> Self {
        Self::create_revision(key, Is::Equal, 0)
    }

    /// Requires that the key exists.
    pub fn exists(key: impl Into<Keys>) -> Self {
        Self::create_revision(key, Is::Greater, 0)
    }

    fn wire(&self, namespace: &Namespace) -> pb::Compare {
        let (key, range_end) = self.keys.wire(namespace);
        let result = match self.relation {
            Is::Equal => CompareResult::Equal,
            Is::NotEqual => CompareResult::NotEqual,
            Is::Greater => CompareResult::Greater,
            Is::Less => CompareResult::Less,
        };
        let (target, operand) = match self.operand.clone() {
            Operand::CreateRevision(revision) => {
                (CompareTarget::Create, TargetUnion::CreateRevision(revision))
            }
            Operand::ModRevision(revision) => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
            Operand::Version(version) => (CompareTarget::Version, TargetUnion::Version(version)),
            Operand::Value(value) => (CompareTarget::Value, TargetUnion::Value(value)),
            Operand::Lease(lease) => (CompareTarget::Lease, TargetUnion::Lease(lease)),
        };

        pb::Compare {
            result: result.into(),
            target: target.into(),
            key,
            range_end,
            target_union: Some(operand),
        }
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Op {
    /// A read.
    Get(Get),
    /// A put.
    Put(Put),
    /// A deletion.
    Delete(Delete),
    /// A nested transaction.
    Txn(Txn),
}

impl From<Get> for Op {
    fn from(get: Get) -> Self {
        Self::Get(get)
    }
}

impl From<Put> for Op {
    fn from(put: Put) -> Self {
        Self::Put(put)
    }
}

impl From<Delete> for Op {
    fn from(delete: Delete) -> Self {
        Self::Delete(delete)
    }
}

impl From<Txn> for Op {
    fn from(txn: Txn) -> Self {
        Self::Txn(txn)
    }
}

impl Op {
    fn wire(&self, namespace: &Namespace) -> pb::RequestOp {
        let request = match self {
            Self::Get(get) => request_op::Request::RequestRange(get.wire(namespace)),
            Self::Put(put) => request_op::Request::RequestPut(put.wire(namespace)),
            Self::Delete(delete) => request_op::Request::RequestDeleteRange(delete.wire(namespace)),
            Self::Txn(txn) => request_op::Request::RequestTxn(txn.wire(namespace)),
        };
        pb::RequestOp { request: Some(request) }
    }

    /// Returns whether this is a serializable read, which a member serves from its local state.
    fn is_local(&self) -> bool {
        matches!(self, Self::Get(get) if get.is_serializable())
    }

    fn is_read(&self) -> bool {
        matches!(self, Self::Get(_))
    }
}

/// A transaction: applies the `and_then` operations if all conditions hold, and the `or_else` operations otherwise.
///
/// All operations take effect at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Txn {
    pub(crate) compare: Vec<Compare>,
    pub(crate) success: Vec<Op>,
    pub(crate) failure: Vec<Op>,
}

impl Txn {
    /// Creates an empty transaction. If no conditions are added, the `and_then` operations are always applied.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a condition.
    pub fn when(mut self, compare: Compare) -> Self {
        self.compare.push(compare);
        self
    }

    /// Adds an operation that is applied if all conditions hold.
    pub fn and_then(mut self, op: impl Into<Op>) -> Self {
        self.success.push(op.into());
        self
    }

    /// Adds an operation that is applied if a condition does not hold.
    pub fn or_else(mut self, op: impl Into<Op>) -> Self {
        self.failure.push(op.into());
        self
    }

    pub(crate) fn wire(&self, namespace: &Namespace) -> pb::TxnRequest {
        let ops = |ops: &[Op]| ops.iter().map(|op| op.wire(namespace)).collect();
        pb::TxnRequest {
            compare: self.compare.iter().map(|compare| compare.wire(namespace)).collect(),
            success: ops(&self.success),
            failure: ops(&self.failure),
        }
    }

    /// Returns the consistency level, which determines how the client checks the response's revision. If every
    /// operation is a serializable read, the member serves the transaction from its local state.
    pub(crate) fn consistency(&self) -> Consistency {
        if self.success.iter().chain(&self.failure).all(Op::is_local) {
            Consistency::Serializable
        } else {
            Consistency::Linearizable
        }
    }

    /// Returns whether both branches only read, so that a retry is safe. A nested transaction counts as a write.
    pub(crate) fn is_read(&self) -> bool {
        self.success.iter().chain(&self.failure).all(Op::is_read)
    }
}

/// Answer to one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum OpResponse {
    /// Answer to a read.
    Get(GetResponse),
    /// Answer to a put.
    Put(PutResponse),
    /// Answer to a deletion.
    Delete(DeleteResponse),
    /// Answer to a nested transaction.
    Txn(TxnResponse),
}

impl OpResponse {
    fn from_wire(response: pb::ResponseOp, namespace: &Namespace) -> Self {
        match response.response {
            Some(response_op::Response::ResponseRange(range)) => {
                Self::Get(GetResponse::from_wire(range, namespace))
            }
            Some(response_op::Response::ResponsePut(put)) => {
                Self::Put(PutResponse::from_wire(put, namespace))
            }
            Some(response_op::Response::ResponseDeleteRange(delete)) => {
                Self::Delete(DeleteResponse::from_wire(delete, namespace))
            }
            Some(response_op::Response::ResponseTxn(txn)) => {
                Self::Txn(TxnResponse::from_wire(txn, namespace))
            }
            None => Self::Get(GetResponse::default()),
        }
    }
}

/// Answer to a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct TxnResponse {
    /// Member that answered, and the store's revision at that time.
    pub header: Header,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// Answers to the operations that were applied, in their order.
    pub responses: Vec<OpResponse>,
}

impl TxnResponse {
    pub(crate) fn from_wire(response: pb::TxnResponse, namespace: &Namespace) -> Self {
        Self {
            header: response.header.into(),
            succeeded: response.succeeded,
            responses: response
                .responses
                .into_iter()
                .map(|op| OpResponse::from_wire(op, namespace))
                .collect(),
        }
    }

    /// Returns the answer to the operation at this index, if it was a read.
    pub fn get(&self, index: usize) -> Option<&GetResponse> {
        match self.responses.get(index)? {
            OpResponse::Get(get) => Some(get),
            _ => None,
        }
    }
}

/// A transaction bound to the client that will commit it.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct ClientTxn {
    client: Client,
    txn: Txn,
}

impl ClientTxn {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, txn: Txn::new() }
    }

    /// Adds a condition.
    pub fn when(mut self, compare: Compare) -> Self {
        self.txn = self.txn.when(compare);
        self
    }

    /// Adds an operation that is applied if all conditions hold.
    pub fn and_then(mut self, op: impl Into<Op>) -> Self {
        self.txn = self.txn.and_then(op);
        self
    }

    /// Adds an operation that is applied if a condition does not hold.
    pub fn or_else(mut self, op: impl Into<Op>) -> Self {
        self.txn = self.txn.or_else(op);
        self
    }

    /// Stores a value if all conditions hold.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.and_then(Put::new(key, value))
    }

    /// Deletes keys if all conditions hold.
    pub fn delete(self, keys: impl Into<Keys>) -> Self {
        self.and_then(Delete::new(keys))
    }

    /// Commits the transaction.
    ///
    /// # Errors
    /// As for [`Client::commit`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(self) -> Result<TxnResponse> {
        self.client.commit(self.txn).await
    }
}
