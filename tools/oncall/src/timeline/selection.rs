//! Decides which ranges are read: those of the selected subjects, within the scope. Performs no I/O.

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::unstable::decode::recorded_recipe;
use folkmoot_client::{Keys, RecipeKind};

use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

const SERVICES: &str = "services/";
const CONFIGS: &str = "config/";

/// The subjects of a timeline, and the ranges that do not depend on the recipes in the index.
#[derive(Clone)]
pub(super) struct Selection {
    pub scope: Scope,
    /// Empty for all subjects.
    selectors: Vec<String>,
    /// The ranges in the index of recipes.
    pub index: Vec<Keys>,
    /// The ranges of instances and of configuration.
    pub records: Vec<Keys>,
}

impl Selection {
    pub fn new(scope: &Scope, selector: Option<&str>) -> Self {
        Self::any_of(scope, Vec::from_iter(selector.map(str::to_owned)))
    }

    pub fn any_of(scope: &Scope, selectors: Vec<String>) -> Self {
        let mut index = Vec::new();
        let mut records = Vec::new();
        for (kind, name) in candidates_of_all(&selectors) {
            let Some(prefix) = prefix_of(kind, name) else { continue };
            index.push(format!("{CATALOG_PREFIX}{prefix}"));
            if matches!(kind, SubjectKind::Service | SubjectKind::Host | SubjectKind::Config) {
                records.push(prefix);
            }
        }

        Self { scope: scope.clone(), selectors, index: ranges(scope, index), records: ranges(scope, records) }
    }

    pub fn selects(&self, subject: &Subject) -> bool {
        self.selectors.is_empty() || self.selectors.iter().any(|selector| subject.is_selected_by(selector))
    }

    /// Returns the recipe that a key of the index records, if it has events, is selected and may be read.
    pub fn recipe(&self, key: &[u8]) -> Option<Subject> {
        let (name, kind) = recorded_recipe(key)?;
        let kind = match kind {
            RecipeKind::Job => SubjectKind::Job,
            RecipeKind::Queue => SubjectKind::Queue,
            RecipeKind::Election => SubjectKind::Election,
            RecipeKind::Lock | RecipeKind::Shards => return None,
        };

        let subject = Subject::new(kind, name);
        let is_readable = subject.prefix().is_some_and(|prefix| self.scope.covers(&prefix));
        (is_readable && self.selects(&subject)).then_some(subject)
    }

    /// Returns whether an event of a member can be selected. Any name may be that of a member.
    pub fn may_select_members(&self) -> bool {
        candidates_of_all(&self.selectors).iter().any(|(kind, _)| *kind == SubjectKind::Store)
    }

    /// Returns one key that the user may read; `None` if no range is selected.
    pub fn readable_key(&self) -> Option<Keys> {
        let (start, _end) = self.index.first().or(self.records.first())?.bounds();
        Some(Keys::one(start))
    }
}

fn candidates_of_all(selectors: &[String]) -> Vec<(SubjectKind, &str)> {
    if selectors.is_empty() {
        return candidates("");
    }
    selectors.iter().flat_map(|selector| candidates(selector)).collect()
}

/// Returns the kinds that a selector may name, each with the name; an empty name stands for all.
fn candidates(selector: &str) -> Vec<(SubjectKind, &str)> {
    for kind in SubjectKind::ALL {
        if let Some(name) = selector.strip_prefix(kind.name()).and_then(|rest| rest.strip_prefix(':')) {
            return vec![(kind, name)];
        }
    }
    SubjectKind::ALL.map(|kind| (kind, selector)).to_vec()
}

/// Returns a prefix of all keys of the subjects with this kind and name; `None` if none of them has events.
fn prefix_of(kind: SubjectKind, name: &str) -> Option<String> {
    match (kind, name) {
        (SubjectKind::Store | SubjectKind::Link, _) => None,
        (SubjectKind::Service | SubjectKind::Host, _) => match name.split_once('/') {
            Some((namespace, name)) => Subject { kind, ..Subject::service(namespace, name) }.prefix(),
            // A name alone selects the service in every namespace, also in one that has no key left.
            None => Some(SERVICES.to_owned()),
        },
        (SubjectKind::Config, "") => Some(CONFIGS.to_owned()),
        // Recipes have no common prefix.
        (_, "") => Some(String::new()),
        _ => Subject::new(kind, name).prefix(),
    }
}

/// Returns the readable parts of `prefixes`, without overlaps.
fn ranges(scope: &Scope, mut prefixes: Vec<String>) -> Vec<Keys> {
    // In this order, a prefix directly precedes the longer ones that it covers.
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    prefixes.iter().flat_map(|prefix| scope.within(prefix)).collect()
}
