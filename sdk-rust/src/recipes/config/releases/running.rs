//! Rebuilds the trees that the readers of a namespace run, from their reports and the kept releases.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use folkmoot_formats::item::Reading;
use folkmoot_formats::tree::Items;
use serde_json::Value;

use super::history::Snapshot;
use super::ledger::Rollout;
use super::live_models::Fleet;
use super::readers::{ReaderState, ReaderStatus};
use crate::error::Result;
use crate::recipes::config::models::model::{Model, trees};
use crate::recipes::config::namespace::Config;

/// Readers with further combinations of releases and a model are left out.
const GROUPS_MAX: usize = 16;

/// Readers that run the same values.
pub(super) struct Group<'a> {
    pub ids: BTreeSet<&'a str>,
    pub model: Option<&'a Model>,
    pub runs: Value,
    /// The tree that is published for them.
    pub due: Value,
    pub has_rejected: bool,
    /// The values of their own namespace, if it's unknown which ones they run of another.
    pub known: Option<Value>,
}

/// One of the namespaces from which readers build their tree.
pub(super) struct Layer {
    config: Config,
    pub snapshot: Snapshot,
    /// The release of each reader that isn't current, by its id and process; `None` for one that is.
    earlier: HashMap<(String, String), Option<i64>>,
}

/// The items that a reader has of one layer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    earlier: Option<i64>,
    /// Whether the layer's rollout selects it.
    is_selected: bool,
    /// Whether the reader is behind, and may not report in this layer.
    is_unknown: bool,
}

impl Layer {
    pub fn new<'a>(
        config: Config,
        snapshot: Snapshot,
        readers: impl Iterator<Item = &'a ReaderStatus>,
    ) -> Self {
        let entry = |reader: &ReaderStatus| {
            let earlier = (reader.state != ReaderState::Current).then_some(reader.release);
            ((reader.id.clone(), reader.process.clone()), earlier)
        };
        Self { config, snapshot, earlier: readers.map(entry).collect() }
    }

    /// Reads a namespace that readers extend.
    pub async fn read(config: Config) -> Result<Self> {
        let snapshot = config.snapshot().await?;
        let readers = config.readers().await?;
        Ok(Self::new(config, snapshot, readers.iter()))
    }

    fn position(&self, reader: &ReaderStatus) -> Position {
        let head = &self.snapshot.head;
        let reported = self.earlier.get(&(reader.id.clone(), reader.process.clone()));
        let selects = |rollout: &Rollout| rollout.selects(&self.config.namespace, &reader.id, &reader.labels);
        Position {
            earlier: reported.copied().flatten(),
            is_unknown: reported.is_none() && reader.state != ReaderState::Current,
            is_selected: head.rollout.as_ref().is_some_and(selects),
        }
    }

    /// Returns the items that a reader runs, and those that are published for it.
    async fn items(&self, position: Position) -> Result<(Items, Items)> {
        let snapshot = &self.snapshot;
        let due = if position.is_selected { snapshot.items_with_staged() } else { snapshot.items.clone() };
        let runs = match position.earlier {
            Some(release) => self.config.values(snapshot, snapshot.manifest(release)?).await?,
            None => due.clone(),
        };
        Ok((runs, due))
    }
}

/// Returns the values as a reader with this model gets them, each with its written text. The last layer is its own.
pub(super) fn tree_for(model: Option<&Model>, layers: &[Items]) -> Result<Value> {
    let (own, bases) = layers.split_last().expect("has the reader's own namespace");
    let profiles = model.map(|model| &model.profiles[..]).unwrap_or_default();
    Ok(trees(Reading::Written, profiles, bases, own)?.0)
}

/// Returns the layers of a reader with this model, as far as they could be read.
pub(super) fn layers_of<'a>(
    model: Option<&Model>,
    own: &'a Layer,
    bases: &'a BTreeMap<&str, Layer>,
) -> Vec<&'a Layer> {
    let names = model.into_iter().flat_map(|model| &model.bases);
    names.filter_map(|name| bases.get(name.as_str())).chain([own]).collect()
}

/// Returns the readers by the values that they run, and whether that covers all of them.
pub(super) async fn groups<'a>(
    fleet: &'a Fleet,
    own: &Layer,
    bases: &BTreeMap<&str, Layer>,
) -> (Vec<Group<'a>>, bool) {
    let model_of = |digest: &str| fleet.models.get(digest).map(|live| &*live.model);
    let mut ids = BTreeMap::<_, BTreeSet<&str>>::new();
    for (reader, digest) in &fleet.readers {
        let layers = layers_of(model_of(digest), own, bases);
        let positions = Vec::from_iter(layers.iter().map(|layer| layer.position(reader)));
        ids.entry((digest, positions, reader.state == ReaderState::Rejected)).or_default().insert(&reader.id);
    }

    let count = ids.len();
    let mut groups = Vec::new();
    for ((digest, positions, has_rejected), ids) in ids.into_iter().take(GROUPS_MAX) {
        let model = model_of(digest);
        let has_unknown = positions.iter().any(|position| position.is_unknown);
        let group = async {
            let mut all: (Vec<_>, Vec<_>) = Default::default();
            for (layer, position) in layers_of(model, own, bases).into_iter().zip(positions) {
                all.extend([layer.items(position).await?]);
            }
            let runs = tree_for(model, &all.0)?;
            let due = tree_for(model, &all.1)?;
            let known = has_unknown.then(|| tree_for(model, &all.0[all.0.len() - 1..])).transpose()?;
            Result::<_>::Ok(Group { ids, model, runs, due, has_rejected, known })
        };
        // Their release may have expired.
        groups.extend(group.await.ok());
    }
    let is_complete = groups.len() == count && !fleet.is_partial;
    (groups, is_complete)
}
