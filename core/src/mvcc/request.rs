//! Requests and responses of the key store: the fields of the etcd v3 API as plain types, without a wire format.
//!
//! Enum fields are kept as raw integers, because clients may send undefined values. Such values are handled by
//! [`super::validate`] or by the code that reads the field.

use bytes::Bytes;

use crate::types::KeyValue;

/// Values of [`RangeRequest::sort_order`].
pub mod sort_order {
    /// Not set: ascending.
    pub const NONE: i32 = 0;
    /// Smallest first.
    pub const ASCEND: i32 = 1;
    /// Largest first.
    pub const DESCEND: i32 = 2;
}

/// Values of [`RangeRequest::sort_target`].
pub mod sort_target {
    /// By key.
    pub const KEY: i32 = 0;
    /// By version.
    pub const VERSION: i32 = 1;
    /// By create revision.
    pub const CREATE: i32 = 2;
    /// By mod revision.
    pub const MOD: i32 = 3;
    /// By value, bytewise.
    pub const VALUE: i32 = 4;
}

/// Values of [`Compare::result`].
pub mod compare_result {
    /// The key's field equals the operand.
    pub const EQUAL: i32 = 0;
    /// The key's field is greater than the operand.
    pub const GREATER: i32 = 1;
    /// The key's field is less than the operand.
    pub const LESS: i32 = 2;
    /// The key's field differs from the operand.
    pub const NOT_EQUAL: i32 = 3;
}

/// Values of [`Compare::target`].
pub mod compare_target {
    /// The version.
    pub const VERSION: i32 = 0;
    /// The create revision.
    pub const CREATE: i32 = 1;
    /// The mod revision.
    pub const MOD: i32 = 2;
    /// The value.
    pub const VALUE: i32 = 3;
    /// The lease.
    pub const LEASE: i32 = 4;
}

/// Request to read a range of keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RangeRequest {
    /// First key.
    pub key: Bytes,
    /// End of the range; see [`crate::types::KeyRange::from_wire`].
    pub range_end: Bytes,
    /// Maximum number of keys to return; 0 or less for all.
    pub limit: i64,
    /// Revision to read at; 0 for the current one.
    pub revision: i64,
    /// One of [`sort_order`].
    pub sort_order: i32,
    /// One of [`sort_target`].
    pub sort_target: i32,
    /// Whether this member may answer from its own state, which may be stale.
    pub serializable: bool,
    /// Return the keys without their values.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Smallest mod revision to return; 0 for no bound.
    pub min_mod_revision: i64,
    /// Largest mod revision to return; 0 for no bound.
    pub max_mod_revision: i64,
    /// Smallest create revision to return; 0 for no bound.
    pub min_create_revision: i64,
    /// Largest create revision to return; 0 for no bound.
    pub max_create_revision: i64,
}

impl RangeRequest {
    /// Returns whether the request lists keys in key order with no revision filters. It may still have a limit.
    pub fn is_in_key_order(&self) -> bool {
        let bounds = [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ];
        self.sort_target == sort_target::KEY && self.sort_order != sort_order::DESCEND && bounds == [0; 4]
    }
}

/// Response to a [`RangeRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RangeResponse {
    /// The store's current revision at the time of the read, even if the request named an older one.
    pub revision: i64,
    /// The keys in the requested order.
    pub kvs: Vec<KeyValue>,
    /// Whether the limit truncated the result.
    pub more: bool,
    /// Number of keys in the range, regardless of the limit and the revision bounds.
    pub count: i64,
}

/// Request to write one key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PutRequest {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Lease to attach the key to, 0 for none.
    pub lease: i64,
    /// Return the previous record.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
}

/// Response to a [`PutRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PutResponse {
    /// Revision of the put.
    pub revision: i64,
    /// The previous record, if it was requested and the key existed.
    pub prev_kv: Option<KeyValue>,
}

/// Request to delete a range of keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeleteRangeRequest {
    /// First key.
    pub key: Bytes,
    /// End of the range; see [`crate::types::KeyRange::from_wire`].
    pub range_end: Bytes,
    /// Return the deleted records.
    pub prev_kv: bool,
}

impl DeleteRangeRequest {
    /// Returns the request that reads the keys to be deleted.
    pub fn interval(&self) -> RangeRequest {
        RangeRequest { key: self.key.clone(), range_end: self.range_end.clone(), ..RangeRequest::default() }
    }
}

/// Response to a [`DeleteRangeRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeleteRangeResponse {
    /// Revision of the deletion, or the current one if nothing was deleted.
    pub revision: i64,
    /// Number of keys deleted.
    pub deleted: i64,
    /// The deleted records in key order, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

/// The value that a condition compares a key's field with.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum CompareOperand {
    /// Not set: counts as zero, or as an empty value.
    #[default]
    Unset,
    /// A version.
    Version(i64),
    /// A create revision.
    CreateRevision(i64),
    /// A mod revision.
    ModRevision(i64),
    /// A value.
    Value(Bytes),
    /// A lease.
    Lease(i64),
}

/// One condition of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Compare {
    /// One of [`compare_result`].
    pub result: i32,
    /// One of [`compare_target`].
    pub target: i32,
    /// The key, or the first key of a range.
    pub key: Bytes,
    /// End of the range. Every key in it must satisfy the condition.
    pub range_end: Bytes,
    /// The operand. It counts as zero, or as an empty value, if its kind does not match `target`.
    pub operand: CompareOperand,
}

/// One operation of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum RequestOp {
    /// Not set: the request is refused.
    #[default]
    Unset,
    /// Read.
    Range(RangeRequest),
    /// Write.
    Put(PutRequest),
    /// Delete.
    DeleteRange(DeleteRangeRequest),
    /// A transaction inside the transaction.
    Txn(TxnRequest),
}

/// Request to run all of `success` if every condition holds, and all of `failure` otherwise, atomically.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TxnRequest {
    /// The conditions. An empty list always holds.
    pub compare: Vec<Compare>,
    /// Operations that run if every condition holds.
    pub success: Vec<RequestOp>,
    /// Operations that run otherwise.
    pub failure: Vec<RequestOp>,
}

impl TxnRequest {
    /// Returns whether any branch puts a key that matches. The depth of the transaction must be bounded.
    pub fn puts_any(&self, matches: &impl Fn(&[u8]) -> bool) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            RequestOp::Put(put) => matches(&put.key),
            RequestOp::Txn(inner) => inner.puts_any(matches),
            _ => false,
        })
    }
}

/// Response to one operation of a transaction. The variant matches that of the request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ResponseOp {
    /// Response to a read.
    Range(RangeResponse),
    /// Response to a write.
    Put(PutResponse),
    /// Response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// Response to an inner transaction; its revision is 0.
    Txn(TxnResponse),
}

/// Response to a [`TxnRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TxnResponse {
    /// Revision of the transaction, or the current one if it changed nothing.
    pub revision: i64,
    /// Whether every condition held.
    pub succeeded: bool,
    /// One response for each operation of the branch that ran.
    pub responses: Vec<ResponseOp>,
}
