//! Keys and values: converts `folkmoot-bridge` records to JavaScript objects and back.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{buffer, bytes, maybe_signed, signed, text};
use super::packed::{Chunks, pack};

pub fn unknown(what: &str, value: &str) -> Error {
    Error::new(Status::InvalidArg, format!("unknown {what} value={value:?}"))
}

#[napi(object)]
pub struct Keys {
    /// `one`, `prefix`, `range`, `from` or `all`.
    pub kind: String,
    pub key: Option<Buffer>,
    pub end: Option<Buffer>,
}

impl TryFrom<&Keys> for bridge::Keys {
    type Error = Error;

    fn try_from(keys: &Keys) -> Result<Self> {
        let key = || keys.key.as_ref().map(bytes).unwrap_or_default();
        Ok(match keys.kind.as_str() {
            "one" => Self::from(key()),
            "prefix" => Self::prefix(key()),
            "range" => Self::range(key()..keys.end.as_ref().map(bytes).unwrap_or_default()),
            "from" => Self::range(key()..),
            "all" => Self::all(),
            kind => return Err(unknown("kind of keys", kind)),
        })
    }
}

#[napi(object)]
pub struct GetIn {
    pub keys: Keys,
    pub limit: Option<i64>,
    pub revision: Option<BigInt>,
    /// `key`, `version`, `create`, `mod` or `value`.
    pub sort: Option<String>,
    pub descending: Option<bool>,
    pub serializable: Option<bool>,
    pub keys_only: Option<bool>,
    pub count_only: Option<bool>,
    pub min_mod_revision: Option<BigInt>,
    pub max_mod_revision: Option<BigInt>,
    pub min_create_revision: Option<BigInt>,
    pub max_create_revision: Option<BigInt>,
}

impl TryFrom<&GetIn> for bridge::Get {
    type Error = Error;

    fn try_from(get: &GetIn) -> Result<Self> {
        let sort = match get.sort.as_deref() {
            None => None,
            Some("key") => Some(bridge::SortBy::Key),
            Some("version") => Some(bridge::SortBy::Version),
            Some("create") => Some(bridge::SortBy::Create),
            Some("mod") => Some(bridge::SortBy::Mod),
            Some("value") => Some(bridge::SortBy::Value),
            Some(other) => return Err(unknown("sort field", other)),
        };
        let keys = bridge::Keys::try_from(&get.keys)?;
        Ok(Self::new(keys).options(bridge::GetOptions {
            limit: get.limit.unwrap_or(0),
            revision: maybe_signed(get.revision.as_ref())?,
            sort,
            descending: get.descending.unwrap_or(false),
            serializable: get.serializable.unwrap_or(false),
            keys_only: get.keys_only.unwrap_or(false),
            count_only: get.count_only.unwrap_or(false),
            min_mod_revision: maybe_signed(get.min_mod_revision.as_ref())?,
            max_mod_revision: maybe_signed(get.max_mod_revision.as_ref())?,
            min_create_revision: maybe_signed(get.min_create_revision.as_ref())?,
            max_create_revision: maybe_signed(get.max_create_revision.as_ref())?,
        }))
    }
}

#[napi(object)]
pub struct PutIn {
    pub key: Buffer,
    pub value: Buffer,
    pub lease: Option<BigInt>,
    pub prev: Option<bool>,
    pub keep_value: Option<bool>,
    pub keep_lease: Option<bool>,
}

impl TryFrom<&PutIn> for bridge::Put {
    type Error = Error;

    fn try_from(put: &PutIn) -> Result<Self> {
        Ok(Self::new(&*put.key, &*put.value).options(bridge::PutOptions {
            lease: maybe_signed(put.lease.as_ref())?,
            prev: put.prev.unwrap_or(false),
            keep_value: put.keep_value.unwrap_or(false),
            keep_lease: put.keep_lease.unwrap_or(false),
        }))
    }
}

#[napi(object)]
pub struct DeleteIn {
    pub keys: Keys,
    pub prev: Option<bool>,
}

impl TryFrom<&DeleteIn> for bridge::Delete {
    type Error = Error;

    fn try_from(delete: &DeleteIn) -> Result<Self> {
        let record = Self::new(bridge::Keys::try_from(&delete.keys)?);
        Ok(if delete.prev.unwrap_or(false) { record.prev() } else { record })
    }
}

#[napi(object)]
pub struct CompareIn {
    pub keys: Keys,
    /// `=`, `!=`, `>` or `<`.
    pub with: String,
    /// `create`, `mod`, `version`, `lease` or `value`.
    pub target: String,
    pub number: Option<BigInt>,
    pub value: Option<Buffer>,
}

impl TryFrom<&CompareIn> for bridge::Compare {
    type Error = Error;

    fn try_from(compare: &CompareIn) -> Result<Self> {
        let number = || maybe_signed(compare.number.as_ref());
        let is = match compare.with.as_str() {
            "=" => bridge::Is::Equal,
            "!=" => bridge::Is::NotEqual,
            ">" => bridge::Is::Greater,
            "<" => bridge::Is::Less,
            other => return Err(unknown("comparison", other)),
        };
        let keys = bridge::Keys::try_from(&compare.keys)?;
        Ok(match compare.target.as_str() {
            "create" => Self::create_revision(keys, is, number()?),
            "mod" => Self::mod_revision(keys, is, number()?),
            "version" => Self::version(keys, is, number()?),
            "lease" => Self::lease(keys, is, number()?),
            "value" => Self::value(keys, is, compare.value.as_ref().map(bytes).unwrap_or_default()),
            other => return Err(unknown("comparison target", other)),
        })
    }
}

/// Exactly one field is set. `txn` has one element.
#[napi(object)]
pub struct OpIn {
    pub get: Option<GetIn>,
    pub put: Option<PutIn>,
    pub delete: Option<DeleteIn>,
    pub txn: Option<Vec<TxnIn>>,
}

impl TryFrom<&OpIn> for bridge::Op {
    type Error = Error;

    fn try_from(op: &OpIn) -> Result<Self> {
        if let Some(get) = &op.get {
            return Ok(Self::Get(get.try_into()?));
        }
        if let Some(put) = &op.put {
            return Ok(Self::Put(put.try_into()?));
        }
        if let Some(delete) = &op.delete {
            return Ok(Self::Delete(delete.try_into()?));
        }
        match op.txn.as_deref() {
            Some([txn]) => Ok(Self::Txn(txn.try_into()?)),
            _ => Err(Error::new(Status::InvalidArg, "operation is empty".to_owned())),
        }
    }
}

#[napi(object)]
pub struct TxnIn {
    pub compares: Vec<CompareIn>,
    pub success: Vec<OpIn>,
    pub failure: Vec<OpIn>,
}

impl TryFrom<&TxnIn> for bridge::Txn {
    type Error = Error;

    fn try_from(txn: &TxnIn) -> Result<Self> {
        let mut record = Self::new();
        for compare in &txn.compares {
            record = record.when(bridge::Compare::try_from(compare)?);
        }
        for op in &txn.success {
            record = record.and_then(bridge::Op::try_from(op)?);
        }
        for op in &txn.failure {
            record = record.or_else(bridge::Op::try_from(op)?);
        }
        Ok(record)
    }
}

#[napi(object)]
pub struct Header {
    pub cluster_id: BigInt,
    pub member_id: BigInt,
    pub revision: BigInt,
    pub raft_term: BigInt,
}

impl From<bridge::Header> for Header {
    fn from(header: bridge::Header) -> Self {
        Self {
            cluster_id: header.cluster_id.into(),
            member_id: header.member_id.into(),
            revision: header.revision.into(),
            raft_term: header.raft_term.into(),
        }
    }
}

#[napi(object)]
pub struct GetOut {
    pub header: Header,
    pub kvs: Vec<Buffer>,
    pub more: bool,
    pub count: BigInt,
}

impl From<bridge::GetResponse> for GetOut {
    fn from(response: bridge::GetResponse) -> Self {
        let bridge::GetResponse { header, kvs, more, count } = response;
        Self { header: header.into(), kvs: pack(kvs), more, count: count.into() }
    }
}

#[napi(object)]
pub struct PutOut {
    pub header: Header,
    pub prev: Vec<Buffer>,
}

impl From<bridge::PutResponse> for PutOut {
    fn from(response: bridge::PutResponse) -> Self {
        Self { header: response.header.into(), prev: pack(response.prev) }
    }
}

#[napi(object)]
pub struct DeleteOut {
    pub header: Header,
    pub deleted: BigInt,
    pub prev: Vec<Buffer>,
}

impl From<bridge::DeleteResponse> for DeleteOut {
    fn from(response: bridge::DeleteResponse) -> Self {
        Self { header: response.header.into(), deleted: response.deleted.into(), prev: pack(response.prev) }
    }
}

/// Exactly one field is set. `txn` has one element.
#[napi(object)]
pub struct OpOut {
    pub get: Option<GetOut>,
    pub put: Option<PutOut>,
    pub delete: Option<DeleteOut>,
    pub txn: Option<Vec<TxnOut>>,
}

impl From<bridge::OpResponse> for OpOut {
    fn from(response: bridge::OpResponse) -> Self {
        let mut out = Self { get: None, put: None, delete: None, txn: None };
        match response {
            bridge::OpResponse::Get(get) => out.get = Some(get.into()),
            bridge::OpResponse::Put(put) => out.put = Some(put.into()),
            bridge::OpResponse::Delete(delete) => out.delete = Some(delete.into()),
            bridge::OpResponse::Txn(txn) => out.txn = Some(vec![txn.into()]),
        }
        out
    }
}

#[napi(object)]
pub struct TxnOut {
    pub header: Header,
    pub succeeded: bool,
    pub responses: Vec<OpOut>,
}

impl From<bridge::TxnResponse> for TxnOut {
    fn from(response: bridge::TxnResponse) -> Self {
        Self {
            header: response.header.into(),
            succeeded: response.succeeded,
            responses: response.responses.into_iter().map(Into::into).collect(),
        }
    }
}

#[napi(object)]
pub struct Token {
    pub cluster_id: BigInt,
    pub revision: BigInt,
    pub key: Buffer,
}

impl From<bridge::FencingToken> for Token {
    fn from(token: bridge::FencingToken) -> Self {
        Self { cluster_id: token.cluster_id.into(), revision: token.revision.into(), key: buffer(&token.key) }
    }
}

#[napi(object)]
pub struct WatchIn {
    pub keys: Keys,
    pub from_revision: Option<BigInt>,
    pub prev: Option<bool>,
    pub no_puts: Option<bool>,
    pub no_deletes: Option<bool>,
    pub progress: Option<bool>,
    pub fail_when_full: Option<bool>,
    pub buffer_batches: Option<u32>,
    pub buffer_bytes: Option<u32>,
}

impl TryFrom<&WatchIn> for bridge::WatchOptions {
    type Error = Error;

    fn try_from(watch: &WatchIn) -> Result<Self> {
        let buffer = match (watch.buffer_batches, watch.buffer_bytes) {
            (Some(batches), Some(bytes)) => Some((batches as usize, bytes as usize)),
            _ => None,
        };
        Ok(Self {
            from_revision: watch.from_revision.as_ref().map(signed).transpose()?,
            prev: watch.prev.unwrap_or(false),
            no_puts: watch.no_puts.unwrap_or(false),
            no_deletes: watch.no_deletes.unwrap_or(false),
            progress: watch.progress.unwrap_or(false),
            fail_when_full: watch.fail_when_full.unwrap_or(false),
            buffer,
        })
    }
}

/// The batches that a watch had received.
#[napi(object)]
pub struct Batches {
    pub chunks: Vec<Buffer>,
    /// The error that has ended the watch after them.
    pub error: Option<String>,
}

impl Batches {
    /// Takes up to `batches_max` batches, and stops early when they have filled a chunk.
    pub fn take(stream: &bridge::WatchStream, batches_max: u32) -> Self {
        let mut chunks = Chunks::default();
        let mut count = 0;
        let end = stream.take_while(|batch| {
            chunks.push_batch(&batch);
            count += 1;
            count < batches_max && !chunks.has_full_chunk()
        });
        Self { chunks: chunks.finish(), error: end.err().as_ref().map(text) }
    }
}
