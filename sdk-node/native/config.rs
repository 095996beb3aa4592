//! Typed configuration. TypeScript builds the typed value from a JSON document, and stores it under the document's id.

use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;

use super::call::{Table, Weak, buffer, bytes, call, fail, maybe_millis, signed, text, weak};
use super::client::Client;
use super::stream::stream;

#[napi(object)]
pub struct Document {
    pub id: f64,
    pub json: String,
}

impl From<bridge::ConfigDocument> for Document {
    fn from(document: bridge::ConfigDocument) -> Self {
        Self { id: document.id as f64, json: document.json.to_string() }
    }
}

fn source(source: bridge::ConfigSource) -> &'static str {
    match source {
        bridge::ConfigSource::Live => "live",
        bridge::ConfigSource::DiskCache => "disk-cache",
        bridge::ConfigSource::Fallback => "fallback",
    }
}

#[napi(object, object_from_js = false)]
pub struct ConfigState {
    pub document: Document,
    pub revision: BigInt,
    /// `live`, `disk-cache` or `fallback`.
    pub source: &'static str,
    pub stale: bool,
}

#[napi(object, object_from_js = false)]
pub struct ConfigEvent {
    /// `changed`, `rejected`, `stale` or `fresh`.
    pub kind: &'static str,
    pub old: Option<Document>,
    pub new: Option<Document>,
    pub changed_paths: Vec<String>,
    pub revision: BigInt,
    pub source: Option<&'static str>,
    /// The error of a rejection, as JSON.
    pub error: Option<String>,
}

impl From<bridge::ConfigEventRecord> for ConfigEvent {
    fn from(event: bridge::ConfigEventRecord) -> Self {
        let mut out = Self {
            kind: "stale",
            old: None,
            new: None,
            changed_paths: vec![],
            revision: BigInt::from(0i64),
            source: None,
            error: None,
        };
        match event {
            bridge::ConfigEventRecord::Changed { old, new, changed_paths, revision, source: from } => {
                out.kind = "changed";
                out.old = old.map(Into::into);
                out.new = Some(new.into());
                out.changed_paths = changed_paths;
                out.revision = revision.into();
                out.source = Some(source(from));
            }
            bridge::ConfigEventRecord::Rejected { revision, error } => {
                out.kind = "rejected";
                out.revision = revision.into();
                out.error = Some(text(&error));
            }
            bridge::ConfigEventRecord::Stale => {}
            bridge::ConfigEventRecord::Fresh => out.kind = "fresh",
        }
        out
    }
}

stream!(ConfigStream(ConfigStream) -> ConfigEvent, ConfigEvent::from);

static CANDIDATES: Table<bridge::Candidate> = Table::new();

/// Accepts a configuration, or rejects it: `refusal` is the reason of the validator, `misfit` the reason why the value
/// does not fit its type, and `unused` the paths for which that has no field. Only the first result for a request has
/// an effect.
#[napi]
pub fn answer_candidate(
    number: u32,
    refusal: Option<String>,
    misfit: Option<String>,
    unused: Option<Vec<String>>,
) {
    if let Some(candidate) = CANDIDATES.take(number) {
        candidate.set_unused(unused.unwrap_or_default());
        match (refusal, misfit) {
            (_, Some(why)) => candidate.misfit(why),
            (Some(why), None) => candidate.reject(why),
            (None, None) => candidate.accept(None),
        }
    }
}

/// A configuration to be checked.
#[napi(object)]
pub struct CheckRequest {
    pub number: u32,
    pub document: Document,
    pub old: Option<Document>,
}

struct Check(Weak<CheckRequest>);

impl std::fmt::Debug for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Check")
    }
}

impl bridge::ConfigCheck for Check {
    fn check(&self, candidate: bridge::Candidate) {
        let document = candidate.document().into();
        let old = candidate.old().map(Into::into);
        let number = CANDIDATES.put(candidate);
        let request = CheckRequest { number, document, old };
        if self.0.call(request, ThreadsafeFunctionCallMode::NonBlocking) != Status::Ok {
            CANDIDATES.take(number);
        }
    }
}

#[napi(object)]
pub struct Item {
    pub path: String,
    /// In a publication, a missing value deletes the item.
    pub value: Option<Buffer>,
}

#[napi(object)]
pub struct Items {
    pub items: Vec<Item>,
    pub revision: BigInt,
}

#[napi(object)]
pub struct ConfigOptions {
    pub extends: Vec<String>,
    pub profiles: Vec<String>,
    pub cache_dir: Option<String>,
    pub age_key_file: Option<String>,
    pub initial_timeout_ms: Option<f64>,
    pub debounce_ms: Option<f64>,
    pub id: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub json_schema: Option<String>,
}

#[napi(object)]
pub struct PublishOptions {
    pub based_on: Option<BigInt>,
    pub message: String,
    pub replace: bool,
    pub labels: BTreeMap<String, String>,
    pub percent: Option<i64>,
    pub keep: Option<i64>,
}

#[napi]
pub struct Config(pub(crate) bridge::Config);

#[napi]
impl Client {
    #[napi]
    pub fn config(&self, namespace: String) -> Config {
        Config(self.0.config(namespace))
    }
}

#[napi]
impl Config {
    #[napi]
    pub fn get<'e>(
        &self,
        env: &'e Env,
        path: String,
        kind: Option<String>,
        profile: Option<String>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Option<Buffer>>> {
        let config = self.0.clone();
        call(env, cancel, async move { config.get(path, kind, profile).await }, |value| {
            value.as_ref().map(buffer)
        })
    }

    #[napi]
    pub fn items<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, Items>> {
        fn items((items, revision): (Vec<(String, bridge::Bytes)>, i64)) -> Items {
            let item = |(path, value): (String, bridge::Bytes)| Item { path, value: Some(buffer(&value)) };
            Items { items: items.into_iter().map(item).collect(), revision: revision.into() }
        }
        let config = self.0.clone();
        call(env, cancel, async move { config.items().await }, items)
    }

    #[napi]
    pub fn publish<'e>(
        &self,
        env: &'e Env,
        items: Vec<Item>,
        options: PublishOptions,
        kind: Option<String>,
        profile: Option<String>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, BigInt>> {
        let items = items.into_iter().map(|item| (item.path, item.value.as_ref().map(bytes))).collect();
        let PublishOptions { based_on, message, replace, labels, percent, keep } = options;
        let based_on = based_on.as_ref().map(signed).transpose()?;
        let options = bridge::PublishOptions { based_on, message, replace, labels, percent, keep };
        let config = self.0.clone();
        call(env, cancel, async move { config.publish(items, options, kind, profile).await }, BigInt::from)
    }

    #[napi]
    pub fn open<'e>(
        &self,
        env: &'e Env,
        options: ConfigOptions,
        check: Function<CheckRequest, ()>,
        on_change: Option<Function<CheckRequest, ()>>,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, ConfigReader>> {
        let options = bridge::ConfigOptions {
            extends: options.extends,
            cache_dir: options.cache_dir.map(Into::into),
            initial_timeout: maybe_millis(options.initial_timeout_ms)?,
            debounce: maybe_millis(options.debounce_ms)?,
            id: options.id,
            labels: options.labels,
            profiles: options.profiles,
            age_key_file: options.age_key_file.map(Into::into),
            json_schema: options.json_schema,
            ..bridge::ConfigOptions::default()
        };
        let check: Arc<dyn bridge::ConfigCheck> = Arc::new(Check(weak(&check)?));
        let on_change =
            on_change.as_ref().map(weak).transpose()?.map(|function| Arc::new(Check(function)) as _);
        let config = self.0.clone();
        call(env, cancel, async move { config.open(options, Some(check), on_change).await }, ConfigReader)
    }
}

#[napi]
pub struct ConfigReader(bridge::ConfigReader);

#[napi]
impl ConfigReader {
    #[napi]
    pub fn current(&self) -> Result<Document> {
        Ok(self.0.current().map_err(fail)?.into())
    }

    #[napi]
    pub fn state(&self) -> Result<ConfigState> {
        let state = self.0.state().map_err(fail)?;
        Ok(ConfigState {
            document: state.document.into(),
            revision: state.revision.into(),
            source: source(state.source),
            stale: state.stale,
        })
    }

    #[napi]
    pub fn watch(&self) -> Result<ConfigStream> {
        Ok(ConfigStream(self.0.watch().map_err(fail)?))
    }

    #[napi]
    pub fn stop(&self) {
        self.0.stop();
    }
}
