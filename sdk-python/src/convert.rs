//! Converts `folkmoot-bridge` records to tuples or dataclasses, and tuples to records.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_bridge as bridge;
use folkmoot_bridge::Bytes;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyString, PyTuple, PyType};
use pyo3::{ffi, intern};

use crate::error::exception;

/// A result that can be converted to a Python object.
pub(crate) trait ToPy {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>>;
}

/// Types that `pyo3` converts.
macro_rules! plain {
    ($($type:ty)*) => {
        $(impl ToPy for $type {
            fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
                Ok(self.into_pyobject(py)?.to_owned().into_any().unbind())
            }
        })*
    };
}
plain! { bool i64 u64 u32 u16 f64 String BTreeMap<String, String> }

impl ToPy for () {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(py.None())
    }
}

impl ToPy for Bytes {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(PyBytes::new(py, &self).into_any().unbind())
    }
}

impl ToPy for Duration {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.as_secs_f64().to_py(py)
    }
}

impl<T: ToPy> ToPy for Option<T> {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.map_or_else(|| Ok(py.None()), |value| value.to_py(py))
    }
}

impl<T: ToPy> ToPy for Vec<T> {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let items = self.into_iter().map(|item| item.to_py(py)).collect::<PyResult<Vec<_>>>()?;
        Ok(PyTuple::new(py, items)?.into_any().unbind())
    }
}

impl<A: ToPy, B: ToPy> ToPy for (A, B) {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        tuple(py, [self.0.to_py(py)?, self.1.to_py(py)?])
    }
}

impl ToPy for bridge::BridgeError {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(exception(py, self)?.unbind())
    }
}

fn tuple<const N: usize>(py: Python<'_>, items: [Py<PyAny>; N]) -> PyResult<Py<PyAny>> {
    Ok(PyTuple::new(py, items)?.into_any().unbind())
}

/// Converts records to tuples of these fields.
macro_rules! record {
    ($($type:ident { $($field:ident),* })*) => {
        $(impl ToPy for bridge::$type {
            fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
                tuple(py, [$(self.$field.to_py(py)?),*])
            }
        })*
    };
}

record! {
    Header { cluster_id, member_id, revision, raft_term }
    GetResponse { header, kvs, more, count }
    PutResponse { header, prev }
    DeleteResponse { header, deleted, prev }
    TxnResponse { header, succeeded, responses }
    FencingToken { cluster_id, revision, key }
    Lease { id, ttl }
    LeaseTtl { granted, remaining, keys }
    Member { id, name, peer_urls, client_urls, is_learner }
    MemberStatus {
        header, version, db_size_bytes, db_size_in_use_bytes, leader, raft_index, raft_term,
        raft_applied_index, errors, is_learner
    }
    HashKv { header, hash, compact_revision }
    Leader { key, value, token, revision }
    ClaimInfo { time_ms, index, attempt, id, value }
    ViewSnapshot { revision, stale, kvs }
}

impl ToPy for bridge::EventKind {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let name = match self {
            Self::Put => intern!(py, "put"),
            Self::Delete => intern!(py, "delete"),
        };
        Ok(name.clone().into_any().unbind())
    }
}

impl ToPy for bridge::Alarm {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        (self.member_id, self.kind == bridge::AlarmKind::Corrupt).to_py(py)
    }
}

impl ToPy for bridge::Permission {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let read = self.access != bridge::Access::Write;
        let write = self.access != bridge::Access::Read;
        tuple(py, [read.to_py(py)?, write.to_py(py)?, self.key.to_py(py)?, self.range_end.to_py(py)?])
    }
}

/// Instantiates a frozen dataclass with slots. Skips `__init__`, which alone would cost more than the rest of a put.
fn frozen<const N: usize>(
    class: &Bound<'_, PyType>,
    fields: [(&Bound<'_, PyString>, Py<PyAny>); N],
) -> PyResult<Py<PyAny>> {
    let py = class.py();
    // SAFETY: the class is written in Python, so `object.__new__` allocates its objects with this same call, and
    // leaving slots unset is allowed. The GIL is held.
    let made = unsafe { Bound::from_owned_ptr_or_err(py, ffi::PyType_GenericAlloc(class.as_type_ptr(), 0))? };
    for (name, value) in fields {
        // SAFETY: all three objects are alive. `object.__setattr__` does the same.
        if unsafe { ffi::PyObject_GenericSetAttr(made.as_ptr(), name.as_ptr(), value.as_ptr()) } != 0 {
            return Err(PyErr::fetch(py));
        }
    }
    Ok(made.unbind())
}

/// Converts a record to an object of this class in `folkmoot._types`, with these fields.
macro_rules! object {
    ($py:expr, $class:expr, $record:expr, { $($field:ident),* }) => {{
        static CLASS: PyOnceLock<Py<PyType>> = PyOnceLock::new();
        let py = $py;
        let record = $record;
        let class = CLASS.import(py, "folkmoot._types", $class)?;
        frozen(class, [$((intern!(py, stringify!($field)), record.$field.to_py(py)?)),*])
    }};
}

/// Converts records to the dataclasses of the same names, and enums to their names in lower case.
macro_rules! dataclasses {
    ($($enum:ident),*; $($type:ident $fields:tt)*) => {
        $(impl ToPy for bridge::$enum {
            fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
                format!("{self:?}").to_lowercase().to_py(py)
            }
        })*
        $(impl ToPy for bridge::$type {
            fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
                object!(py, stringify!($type), self, $fields)
            }
        })*
    };
}

dataclasses! {
    ReleaseKind, ReleaseState, ReaderState, RunState;
    KeyValue { key, value, create_revision, mod_revision, version, lease }
    Event { kind, kv, prev }
    WatchBatch { revision, events }
    Contender { key, owner, lease, revision }
    Release {
        number, kind, target, time_ms, author, stated_author, message, paths, revision, state, rejected_by, reason
    }
    ItemChange { path, before, after }
    ReaderStatus { id, user, process, labels, release, state, reason }
    KeyVersion { revision, value, lease, time_ms, user, address }
    LockStatus { name, holder, since_ms, waiters, kind }
    JobRun { tick_ms, attempt, runner, state, error, started_ms, ended_ms, skipped }
    ClientActivity { address, user, calls, received_bytes, sent_bytes, connections, watches }
    PrefixActivity { prefix, reads, writes, written_bytes }
    Activity { clients, prefixes }
}

/// The response to a put, which is converted directly to the public dataclass.
pub(crate) struct PutResult(pub bridge::PutResponse);

struct PutFields {
    header: Py<PyAny>,
    prev: Py<PyAny>,
}

impl ToPy for Py<PyAny> {
    fn to_py(self, _: Python<'_>) -> PyResult<Py<PyAny>> {
        Ok(self)
    }
}

impl ToPy for PutResult {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let header = object!(py, "Header", self.0.header, { cluster_id, member_id, revision, raft_term })?;
        let prev = self.0.prev.to_py(py)?;
        object!(py, "PutResult", PutFields { header, prev }, { header, prev })
    }
}

/// Converts to a `(kind, content)` tuple.
impl ToPy for bridge::OpResponse {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (kind, content) = match self {
            Self::Get(get) => ("get", get.to_py(py)?),
            Self::Put(put) => ("put", put.to_py(py)?),
            Self::Delete(delete) => ("delete", delete.to_py(py)?),
            Self::Txn(txn) => ("txn", txn.to_py(py)?),
        };
        tuple(py, [kind.to_owned().to_py(py)?, content])
    }
}

impl ToPy for bridge::SessionState {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let text = match self {
            Self::Active => "active",
            Self::Suspended => "suspended",
            Self::Lost(bridge::LostReason::LeaseGone) => "lease_gone",
            Self::Lost(bridge::LostReason::ClusterReset) => "cluster_reset",
            // Also for reasons that `folkmoot-client` may add later.
            Self::Lost(_) => "expired",
            Self::Closed => "closed",
        };
        text.to_owned().to_py(py)
    }
}

impl ToPy for bridge::LeaderEvent {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (kind, content) = match self {
            Self::Elected(leader) => ("elected", leader.to_py(py)?),
            Self::Updated(leader) => ("updated", leader.to_py(py)?),
            Self::Vacant { revision } => ("vacant", revision.to_py(py)?),
        };
        tuple(py, [kind.to_owned().to_py(py)?, content])
    }
}

const HEALTHS: [(&str, bridge::Health); 6] = [
    ("STARTING", bridge::Health::Starting),
    ("UP", bridge::Health::Up),
    ("DEGRADED", bridge::Health::Degraded),
    ("DRAINING", bridge::Health::Draining),
    ("DOWN", bridge::Health::Down),
    ("MAINTENANCE", bridge::Health::Maintenance),
];

impl ToPy for bridge::Health {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let (text, _) = HEALTHS.iter().find(|(_, health)| *health == self).expect("all are in the list");
        (*text).to_owned().to_py(py)
    }
}

/// Looks up `text` in `names`. If it is not found, the error lists the valid names.
pub(crate) fn named<T: Copy>(what: &str, text: &str, names: &[(&str, T)]) -> PyResult<T> {
    let known = names.iter().find(|(name, _)| *name == text).map(|(_, value)| *value);
    known.ok_or_else(|| {
        let names: Vec<&str> = names.iter().map(|(name, _)| *name).collect();
        PyValueError::new_err(format!("{what} must be one of {}, not {text:?}", names.join(", ")))
    })
}

pub(crate) fn health(text: &str) -> PyResult<bridge::Health> {
    named("health", text, &HEALTHS)
}

impl ToPy for bridge::Instance {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let addr = self.addr().to_py(py)?;
        let ports = self.ports.into_pyobject(py)?.into_any().unbind();
        let attrs = self.attrs.into_pyobject(py)?.into_any().unbind();
        tuple(
            py,
            [
                self.id.to_py(py)?,
                self.service.to_py(py)?,
                self.namespace.to_py(py)?,
                self.host.to_py(py)?,
                self.port.to_py(py)?,
                ports,
                self.weight.to_py(py)?,
                self.health.to_py(py)?,
                self.version.to_py(py)?,
                self.zone.to_py(py)?,
                attrs,
                self.incarnation.to_py(py)?,
                self.ttl.to_py(py)?,
                addr,
                self.tags.to_py(py)?,
                self.reason.to_py(py)?,
                self.since_ms.to_py(py)?,
            ],
        )
    }
}

impl ToPy for bridge::RegistrationEvent {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match self {
            Self::Reregistered { epoch } => ("reregistered".to_owned(), epoch).to_py(py),
            Self::Conflict => ("conflict".to_owned(), 0_u64).to_py(py),
        }
    }
}

impl ToPy for bridge::ServiceEvent {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let kind = |kind: &str| kind.to_owned().to_py(py);
        match self {
            Self::Snapshot { instances, revision } => {
                tuple(py, [kind("snapshot")?, instances.to_py(py)?, revision.to_py(py)?])
            }
            Self::Delta { added, updated, removed, revision, resync } => tuple(
                py,
                [
                    kind("delta")?,
                    added.to_py(py)?,
                    updated.to_py(py)?,
                    removed.to_py(py)?,
                    revision.to_py(py)?,
                    resync.to_py(py)?,
                ],
            ),
            Self::Stale => tuple(py, [kind("stale")?]),
            Self::Fresh => tuple(py, [kind("fresh")?]),
        }
    }
}

impl ToPy for bridge::ConfigSource {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let text = match self {
            Self::Live => "live",
            Self::DiskCache => "disk_cache",
            Self::Fallback => "fallback",
        };
        text.to_owned().to_py(py)
    }
}

/// Converted to the Python object that was attached when the configuration was accepted.
impl ToPy for bridge::ConfigDocument {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let object = self.attachment.as_ref().and_then(|object| object.downcast_ref::<Py<PyAny>>());
        Ok(object.map_or_else(|| py.None(), |object| object.clone_ref(py)))
    }
}

impl ToPy for bridge::ConfigState {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let document = self.document.to_py(py)?;
        let revision = self.revision.to_py(py)?;
        tuple(py, [document, revision, self.source.to_py(py)?, self.stale.to_py(py)?])
    }
}

impl ToPy for bridge::ConfigEventRecord {
    fn to_py(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        match self {
            Self::Changed { old, new, changed_paths, revision, source } => tuple(
                py,
                [
                    "changed".to_owned().to_py(py)?,
                    old.to_py(py)?,
                    new.to_py(py)?,
                    changed_paths.to_py(py)?,
                    revision.to_py(py)?,
                    source.to_py(py)?,
                ],
            ),
            Self::Rejected { revision, error } => {
                tuple(py, ["rejected".to_owned().to_py(py)?, revision.to_py(py)?, error.to_py(py)?])
            }
            Self::Stale => tuple(py, ["stale".to_owned().to_py(py)?]),
            Self::Fresh => tuple(py, ["fresh".to_owned().to_py(py)?]),
        }
    }
}

pub(crate) fn bytes(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

/// Converts seconds. Python code has already rejected numbers that are negative or not finite.
pub(crate) fn duration(seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(seconds)
        .map_err(|error| PyValueError::new_err(format!("invalid duration: {error} seconds={seconds}")))
}

pub(crate) fn durations(seconds: Option<f64>) -> PyResult<Option<Duration>> {
    seconds.map(duration).transpose()
}

/// A set of keys, from the tuple `(kind, first, end)`.
pub(crate) struct Keys(pub bridge::Keys);

impl<'a, 'py> FromPyObject<'a, 'py> for Keys {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let object = object.to_owned();
        let (kind, first, end): (String, Vec<u8>, Vec<u8>) = object.extract()?;
        let first = Bytes::from(first);
        let end = Bytes::from(end);
        Ok(Self(match kind.as_str() {
            "one" => bridge::Keys::from(first),
            "prefix" => bridge::Keys::prefix(first),
            "range" => bridge::Keys::range(first..end),
            "from" => bridge::Keys::range(first..),
            "all" => bridge::Keys::all(),
            other => return Err(PyValueError::new_err(format!("unknown kind of keys kind={other:?}"))),
        }))
    }
}

const SORTS: [(&str, bridge::SortBy); 5] = [
    ("key", bridge::SortBy::Key),
    ("version", bridge::SortBy::Version),
    ("create", bridge::SortBy::Create),
    ("mod", bridge::SortBy::Mod),
    ("value", bridge::SortBy::Value),
];

type GetTuple = (Keys, i64, i64, Option<String>, bool, bool, bool, bool, (i64, i64, i64, i64));

/// A read, from a tuple.
pub(crate) struct Get(pub bridge::Get);

impl<'a, 'py> FromPyObject<'a, 'py> for Get {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let object = object.to_owned();
        let (keys, limit, revision, sort, descending, serializable, keys_only, count_only, bounds): GetTuple =
            object.extract()?;
        let sort = sort.map(|sort| named("sort_by", &sort, &SORTS)).transpose()?;
        let (min_mod_revision, max_mod_revision, min_create_revision, max_create_revision) = bounds;
        Ok(Self(bridge::Get::new(keys.0).options(bridge::GetOptions {
            limit,
            revision,
            sort,
            descending,
            serializable,
            keys_only,
            count_only,
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        })))
    }
}

type PutTuple = (Vec<u8>, Vec<u8>, i64, bool, bool, bool);

fn put(tuple: PutTuple) -> bridge::Put {
    let (key, value, lease, prev, keep_value, keep_lease) = tuple;
    bridge::Put::new(key, value).options(bridge::PutOptions { lease, prev, keep_value, keep_lease })
}

pub(crate) fn delete(keys: Keys, prev: bool) -> bridge::Delete {
    let delete = bridge::Delete::new(keys.0);
    if prev { delete.prev() } else { delete }
}

struct Op(bridge::Op);

impl<'a, 'py> FromPyObject<'a, 'py> for Op {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let (kind, content): (String, Bound<'py, PyAny>) = object.to_owned().extract()?;
        Ok(Self(match kind.as_str() {
            "get" => bridge::Op::Get(content.extract::<Get>()?.0),
            "put" => bridge::Op::Put(put(content.extract()?)),
            "delete" => {
                let (keys, prev): (Keys, bool) = content.extract()?;
                bridge::Op::Delete(delete(keys, prev))
            }
            "txn" => bridge::Op::Txn(content.extract::<Txn>()?.0),
            other => return Err(PyValueError::new_err(format!("unknown kind of operation kind={other:?}"))),
        }))
    }
}

const COMPARISONS: [(&str, bridge::Is); 4] = [
    ("==", bridge::Is::Equal),
    ("!=", bridge::Is::NotEqual),
    (">", bridge::Is::Greater),
    ("<", bridge::Is::Less),
];

struct Compare(bridge::Compare);

impl<'a, 'py> FromPyObject<'a, 'py> for Compare {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let object = object.to_owned();
        let (keys, target, is, operand): (Keys, String, String, Bound<'py, PyAny>) = object.extract()?;
        let is = named("comparison", &is, &COMPARISONS)?;
        Ok(Self(match target.as_str() {
            "create" => bridge::Compare::create_revision(keys.0, is, operand.extract()?),
            "mod" => bridge::Compare::mod_revision(keys.0, is, operand.extract()?),
            "version" => bridge::Compare::version(keys.0, is, operand.extract()?),
            "lease" => bridge::Compare::lease(keys.0, is, operand.extract()?),
            "value" => bridge::Compare::value(keys.0, is, operand.extract::<Vec<u8>>()?),
            other => return Err(PyTypeError::new_err(format!("unknown comparison target target={other:?}"))),
        }))
    }
}

/// A transaction, from a tuple of three lists: conditions, success operations and failure operations.
pub(crate) struct Txn(pub bridge::Txn);

impl<'a, 'py> FromPyObject<'a, 'py> for Txn {
    type Error = PyErr;

    fn extract(object: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        let (compares, success, failure): (Vec<Compare>, Vec<Op>, Vec<Op>) = object.to_owned().extract()?;
        let txn = compares.into_iter().fold(bridge::Txn::new(), |txn, compare| txn.when(compare.0));
        let txn = success.into_iter().fold(txn, |txn, op| txn.and_then(op.0));
        Ok(Self(failure.into_iter().fold(txn, |txn, op| txn.or_else(op.0))))
    }
}
