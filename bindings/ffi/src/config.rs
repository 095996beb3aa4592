//! Configuration. It crosses the FFI boundary as JSON text, which each SDK decodes into the caller's type.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_bridge::{self as bridge, Bytes};

use crate::completions::{Callback, start_call};
use crate::error::{Failure, Result};
use crate::reply::Reply;
use crate::stream::NativeStream;

/// All items of a namespace by path, and the revision at which they were read.
#[derive(uniffi::Record)]
pub struct ConfigItems {
    items: HashMap<String, Bytes>,
    revision: i64,
}

impl From<(Vec<(String, Bytes)>, i64)> for Reply {
    fn from((items, revision): (Vec<(String, Bytes)>, i64)) -> Self {
        Self::Items { value: ConfigItems { items: items.into_iter().collect(), revision } }
    }
}

/// The bridge's event, with JSON text in place of documents.
#[derive(uniffi::Enum)]
pub enum ConfigEventRecord {
    Changed {
        old_json: Option<String>,
        new_json: String,
        changed_paths: Vec<String>,
        revision: i64,
        source: bridge::ConfigSource,
    },
    Rejected {
        revision: i64,
        failure: Failure,
    },
    Stale,
    Fresh,
}

fn json(document: bridge::ConfigDocument) -> String {
    document.json.to_string()
}

impl From<bridge::ConfigEventRecord> for Reply {
    fn from(event: bridge::ConfigEventRecord) -> Self {
        use bridge::ConfigEventRecord::{Changed, Fresh, Rejected, Stale};
        let value = match event {
            Changed { old, new, changed_paths, revision, source } => ConfigEventRecord::Changed {
                old_json: old.map(json),
                new_json: json(new),
                changed_paths,
                revision,
                source,
            },
            Rejected { revision, error } => ConfigEventRecord::Rejected { revision, failure: error.into() },
            Stale => ConfigEventRecord::Stale,
            Fresh => ConfigEventRecord::Fresh,
        };
        Self::ConfigChanged { value }
    }
}

/// A configuration that the SDK must accept or reject.
#[derive(uniffi::Object)]
pub struct Candidate(bridge::Candidate);

#[uniffi::export]
impl Candidate {
    pub fn new_json(&self) -> String {
        json(self.0.document())
    }

    pub fn old_json(&self) -> Option<String> {
        self.0.old().map(json)
    }

    pub fn set_unused(&self, paths: Vec<String>) {
        self.0.set_unused(paths);
    }

    pub fn accept(&self) {
        self.0.accept(None);
    }

    pub fn misfit(&self, reason: String) {
        self.0.misfit(reason);
    }

    pub fn reject(&self, reason: String) {
        self.0.reject(reason);
    }
}

impl bridge::ConfigCheck for Callback {
    fn check(&self, candidate: bridge::Candidate) {
        self.invoke(Reply::CheckConfig { value: Arc::new(Candidate(candidate)) });
    }
}

#[derive(uniffi::Object)]
pub struct NativeConfig(pub(crate) bridge::Config);

#[uniffi::export]
impl NativeConfig {
    pub fn get(&self, call: i64, path: String, kind: Option<String>, profile: Option<String>) {
        start_call!(call, self.0 => get(path, kind, profile));
    }

    pub fn items(&self, call: i64) {
        start_call!(call, self.0 => items());
    }

    pub fn publish(
        &self,
        call: i64,
        items: HashMap<String, Option<Bytes>>,
        options: bridge::PublishOptions,
        kind: Option<String>,
        profile: Option<String>,
    ) {
        start_call!(call, self.0 => publish(items.into_iter().collect(), options, kind, profile));
    }

    pub fn history(&self, call: i64) {
        start_call!(call, self.0 => history());
    }

    pub fn diff(&self, call: i64, before: Option<i64>, after: Option<i64>, show_secrets: bool) {
        start_call!(call, self.0 => diff(before, after, show_secrets));
    }

    pub fn rollback(&self, call: i64, to: Option<i64>, message: String) {
        start_call!(call, self.0 => rollback(to, message));
    }

    pub fn promote(&self, call: i64, message: String) {
        start_call!(call, self.0 => promote(message));
    }

    pub fn abort(&self, call: i64, message: String) {
        start_call!(call, self.0 => abort(message));
    }

    pub fn set_schema(&self, call: i64, schema: Option<String>) {
        start_call!(call, self.0 => set_schema(schema));
    }

    pub fn schema(&self, call: i64) {
        start_call!(call, self.0 => schema());
    }

    pub fn readers(&self, call: i64) {
        start_call!(call, self.0 => readers());
    }

    pub fn wait_for_readers(
        &self,
        call: i64,
        revision: i64,
        timeout: Option<Duration>,
        rollback_on_reject: bool,
        min_readers: i64,
    ) {
        start_call!(call, self.0 => wait_for_readers(revision, timeout, rollback_on_reject, min_readers));
    }

    /// `check` and `on_change` are ids of callbacks, which receive `Reply::CheckConfig`.
    pub fn open_reader(&self, call: i64, options: bridge::ConfigOptions, check: i64, on_change: Option<i64>) {
        let check = Arc::new(Callback(check));
        let on_change = on_change.map(|id| Arc::new(Callback(id)) as _);
        start_call!(call, self.0 => open(options, Some(check), on_change));
    }
}

/// A configuration, and its number within this process.
#[derive(uniffi::Record)]
pub struct Document {
    id: i64,
    json: String,
}

#[derive(uniffi::Object)]
pub struct NativeConfigReader(bridge::ConfigReader);

impl From<bridge::ConfigReader> for NativeConfigReader {
    fn from(handle: bridge::ConfigReader) -> Self {
        Self(handle)
    }
}

#[uniffi::export]
impl NativeConfigReader {
    /// Returns the last valid configuration, or `None` if it is still the one with the id `known`.
    pub fn current(&self, known: i64) -> Result<Option<Document>> {
        let document = self.0.current()?;
        let id = document.id.cast_signed();
        Ok((id != known).then(|| Document { id, json: json(document) }))
    }

    pub fn is_stale(&self) -> Result<bool> {
        Ok(self.0.state()?.stale)
    }

    pub fn watch(&self) -> Result<NativeStream> {
        Ok(self.0.watch()?.into())
    }

    pub fn stop(&self) {
        self.0.stop();
    }
}
