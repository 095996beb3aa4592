//! The keys of models, and the models of the readers that report (CF-29).
//!
//! A model lies among the reports, because readers may write nowhere else. Its text is cut into parts that each decode as
//! a report about a future revision, so whatever counts reports ignores them (CF-18).

use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_formats::tree::Items;
use serde::{Deserialize, Serialize};

use super::ledger;
use super::readers::ReaderStatus;
use super::report::Report;
use crate::error::{ErrorKind, Result};
use crate::kv::{Get, KeyValue};
use crate::recipes::config::models::model::Model;
use crate::recipes::config::namespace::{Config, READERS, is_plain, key_of};

const MODEL_PREFIX: &str = ".model.";
/// With its escapes, a part stays within the size of a report.
const PART_BYTES_MAX: usize = 9000;
/// Of more models in one namespace, the newest count.
const MODELS_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
struct Part {
    #[serde(flatten)]
    report: Report,
    text: String,
}

fn prefix_of(namespace: &str, digest: &str) -> String {
    key_of(namespace, &format!("{READERS}{MODEL_PREFIX}{digest}."))
}

/// A model in the form in which all its readers share it.
pub(crate) struct StoredModel {
    pub digest: String,
    /// The keys and their values; at least one.
    pub parts: Vec<(String, Vec<u8>)>,
}

impl StoredModel {
    pub fn new(namespace: &str, model: &Model) -> Result<Self> {
        let text = model.encode()?;
        let digest = ledger::digest(text.as_bytes());
        let prefix = prefix_of(namespace, &digest);

        let mut parts = Vec::new();
        let mut rest = text.as_str();
        while !rest.is_empty() {
            let end = (0..=PART_BYTES_MAX.min(rest.len())).rfind(|end| rest.is_char_boundary(*end));
            let (first, others) = rest.split_at(end.expect("0 is a boundary"));
            let part =
                Part { report: Report { revision: i64::MAX, ..Report::default() }, text: first.to_owned() };
            parts.push((format!("{prefix}{:02}.json", parts.len()), ledger::encode(&part)));
            rest = others;
        }
        Ok(Self { digest, parts })
    }
}

/// Returns the model with this digest; `None` unless the keys have all of it.
fn find_model(kvs: &[KeyValue], namespace: &str, digest: &str) -> Option<Model> {
    let prefix = prefix_of(namespace, digest);
    let parts = kvs.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes()));
    let texts = parts.map(|kv| Some((&kv.key, ledger::decode::<Part>(kv).ok()?.text)));
    let text = String::from_iter(texts.collect::<Option<BTreeMap<_, _>>>()?.into_values());
    if ledger::digest(text.as_bytes()) == digest { Model::decode(&text) } else { None }
}

/// A model that readers report.
pub(crate) struct LiveModel {
    pub model: Arc<Model>,
    /// The items of the namespaces that it extends; `None` if the caller cannot read one of them.
    pub bases: Option<Arc<[Items]>>,
}

/// The readers of a namespace, and their models.
#[derive(Default)]
pub(crate) struct Fleet {
    /// Each reader with the digest of its model, which is empty if it has none.
    pub readers: Vec<(ReaderStatus, String)>,
    /// By digest. A model is missing for a moment after the reader that has stored it ends.
    pub models: BTreeMap<String, LiveModel>,
    /// Whether there may be further readers.
    pub is_partial: bool,
}

impl Config {
    /// Returns whether a reader reports a model, as far as the caller may know.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn has_model(&self) -> Result<bool> {
        let Ok(prefix) = self.own_key(&format!("{READERS}{MODEL_PREFIX}")) else { return Ok(false) };
        match self.client.get(Get::prefix(prefix).count_only()).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
            response => Ok(response?.count > 0),
        }
    }

    /// Returns whether the namespace has items, releases, or a reader whose settings an operator can look at.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn is_in_use(&self) -> Result<bool> {
        Ok(self.exists().await? || self.has_model().await?)
    }

    /// Reads the readers and their models. Returns no readers to a user who may not see them.
    pub(crate) async fn fleet(&self) -> Result<Fleet> {
        let table = match self.report_table().await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(Fleet::default()),
            table => table?,
        };
        let kvs = Vec::from_iter(table.values().cloned());
        let mut fleet = Fleet { is_partial: table.is_partial, ..Fleet::default() };
        if kvs.is_empty() {
            return Ok(fleet);
        }

        let mut reports = self.verified_reports(&kvs, self.last_put().await?).await?;
        reports.sort_by_key(|(kv, _)| -kv.create_revision);
        let mut tried = Vec::new();
        for (kv, reader) in reports {
            let digest = ledger::decode::<Report>(kv)?.model;
            if !digest.is_empty() && !tried.contains(&digest) && tried.len() < MODELS_MAX {
                tried.push(digest.clone());
                if let Some(model) = find_model(&kvs, &self.namespace, &digest) {
                    let bases = self.items_of_bases(&model).await;
                    fleet.models.insert(digest.clone(), LiveModel { model: Arc::new(model), bases });
                }
            }
            fleet.readers.push((reader, digest));
        }
        Ok(fleet)
    }

    async fn items_of_bases(&self, model: &Model) -> Option<Arc<[Items]>> {
        let mut bases = Vec::new();
        for name in &model.bases {
            // A reader must not be able to put arbitrary keys on an operator's screen.
            if is_plain(name) {
                return None;
            }
            bases.push(Items::from_iter(self.client.config(name).items().await.ok()?.0));
        }
        Some(bases.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::recipes::config::releases::readers::counting_report;
    use crate::recipes::config::releases::report::REPORT_BYTES_MAX;
    use crate::recipes::config::secrets::masking::Secrets;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn cf_29_the_parts_of_a_model_pass_for_reports_that_do_not_count(text in r#"["\\é\x00a]{1,3}"#, count in 0..6000usize) {
            let schema = json!({ "description": text.repeat(count) });
            let model = Model::new(&schema.to_string(), &Secrets::default(), Vec::new(), Vec::new())?;
            let StoredModel { digest, parts } = StoredModel::new("shop", &model)?;
            let stored = |(key, value): (String, Vec<u8>)| {
                KeyValue { key: key.into(), value: value.into(), lease: 1, mod_revision: 9, ..KeyValue::default() }
            };
            let kvs = Vec::from_iter(parts.into_iter().map(stored));

            for kv in &kvs {
                prop_assert!(kv.value.len() <= REPORT_BYTES_MAX && ledger::decode::<Report>(kv).is_ok());
                prop_assert!(counting_report(kv, 1).is_none());
            }
            prop_assert_eq!(find_model(&kvs, "shop", &digest).unwrap().schema, schema);
            prop_assert!(find_model(&kvs[1..], "shop", &digest).is_none());
        }
    }
}
