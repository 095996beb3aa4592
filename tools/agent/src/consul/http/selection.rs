//! The parameters `filter` and `node-meta`, which select among the rows of a result.

use std::sync::Arc;

use super::Api;
use super::query::Params;
use super::render::{Format, NodePart};
use super::rows::Rows;
use crate::catalog::Entry;
use crate::consul::filter::shape::{self, Shape};
use crate::consul::filter::{Filter, Predicate};
use crate::definition::node::Meta;
use crate::error::{Error, Result};
use crate::limits::{Account, Buffer};

/// The entries that the metadata of a node must have.
#[derive(Debug, Default)]
pub struct WantedMeta(Meta);

impl WantedMeta {
    /// As in Consul, a key without a colon requires the empty value, and the last value of a key counts.
    fn parse(params: &Params) -> Self {
        let pairs = params.all("node-meta").map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        Self(pairs.map(|(key, value)| (key.into(), value.into())).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the node of an instance, or of its own record, has all entries.
    pub fn accepts(&self, entry: &Entry) -> bool {
        let has_all = |meta: Meta| self.0.iter().all(|(key, value)| meta.get(key) == Some(value));
        self.is_empty() || Rows::of_entry(entry).node_meta().is_some_and(has_all)
    }
}

/// A filter as text, which may be empty. A waiting request holds only this, because compiled patterns are much larger.
#[derive(Clone)]
pub struct FilterText {
    pub text: String,
    shape: &'static Shape,
}

impl FilterText {
    pub fn of(params: &Params, shape: &'static Shape) -> Self {
        Self { text: params.get("filter").unwrap_or_default().into(), shape }
    }
}

/// Returns the selection for a read of the catalog. Fails if its format cannot apply one that was requested.
pub fn parse(format: &Format, params: &Params) -> Result<(FilterText, WantedMeta)> {
    let shape = match format {
        Format::Names | Format::Catalog => &shape::CATALOG,
        Format::Health { .. } => &shape::HEALTH,
        Format::Checks | Format::State(_) | Format::Node(_, NodePart::Checks) => &shape::CHECK,
        Format::Node(_, NodePart::ServicesById | NodePart::ServiceList) => &shape::SERVICE,
        Format::Nodes => &shape::NODE,
        Format::Targets(_) | Format::Members => {
            if params.get("filter").is_some() || params.has("node-meta") {
                let text = "this endpoint supports neither filter nor node-meta, use one below /v1/catalog/";
                return Err(Error::invalid(text));
            }
            &Shape::Record(&[])
        }
    };

    // Consul ignores `node-meta` where the path names the node.
    let node_meta =
        if matches!(format, Format::Node(..)) { WantedMeta::default() } else { WantedMeta::parse(params) };
    Ok((FilterText::of(params, shape), node_meta))
}

impl Api {
    /// Fails if a filter is invalid, so that a blocking query does not wait for its error.
    pub(super) async fn check_filter(
        &self,
        account: &Account,
        subject: &str,
        filter: &FilterText,
    ) -> Result<()> {
        if !filter.text.is_empty() {
            let no_rows = |_: Predicate| ((), Vec::new());
            Box::pin(self.encode_filtered(account, subject, 0, filter.clone(), no_rows)).await?;
        }
        Ok(())
    }

    /// Like `Bodies::encode`, with the predicate of a filter.
    pub(super) async fn encode_filtered<T: Send + 'static>(
        &self,
        account: &Account,
        subject: &str,
        bytes: usize,
        filter: FilterText,
        encode: impl FnOnce(Predicate) -> (T, Vec<u8>) + Send + 'static,
    ) -> Result<(T, Arc<Buffer>)> {
        // A filter can take long on few rows, so it always runs on another thread.
        let bytes = if filter.text.is_empty() { bytes } else { usize::MAX };
        let encode =
            move || match Filter::parse(&filter.text, filter.shape).and_then(|filter| filter.apply(encode)) {
                Ok((head, body)) => (Ok(head), body),
                Err(error) => (Err(error), Vec::new()),
            };
        let (head, body) = self.bodies.encode(account, subject, bytes, encode).await?;
        Ok((head?, body))
    }
}
