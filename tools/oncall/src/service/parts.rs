//! Finds what belongs to a service (decision 103).
//!
//! A recipe below `apps/SERVICE/` belongs to that service. Any other belongs to the service whose lifecycle has declared it.
//! One that nobody has declared counts as the service's while one of its instances leads it, or was the last to run it.

use std::collections::{BTreeMap, BTreeSet};

use folkmoot_admin::history::Deletions;
use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::decode::{ElectionRecord, Process, declared_by, recorded_recipe};
use folkmoot_client::unstable::registry::{self, HealthCounts, Record};
use folkmoot_client::unstable::{CATALOG_PREFIX, GetOptions};
use folkmoot_client::{Client, KeyValue, RecipeKind, Result};
use futures_util::{StreamExt as _, stream};
use tokio::time::Instant;

use crate::scope::Scope;
use crate::search::{NAMES_MAX, attempt, for_each_key, keys_only, namespaces_with_readers, push_within};
use crate::subject::{Subject, SubjectKind};

const APPS: &str = "apps/";
/// Most instances whose records are kept. The others are only counted.
const INSTANCES_MAX: usize = 200;
/// Most recipes of one service.
const RECIPES_MAX: usize = 200;
pub(super) const CONCURRENT_READS: usize = 16;

/// The instances, configurations and recipes of a service.
#[derive(Debug, Default)]
pub struct Parts {
    /// The first instances.
    pub instances: Vec<Instance>,
    /// All instances.
    pub health: HealthCounts,
    /// The configuration with the service's name, or else those that its instances read.
    pub configs: Vec<String>,
    /// Its jobs, elections, queues, shards and contended locks.
    pub recipes: Vec<Subject>,
    /// The elections that it had declared, and that have left no record. They may still have problems and events.
    pub former: Vec<Subject>,
    /// The jobs that no service is known to own.
    pub unowned_jobs: Vec<String>,
    /// The elections whose last leader has crashed, and that no service is known to own.
    pub unowned_elections: Vec<String>,
    /// A sentence for each part of the store that wasn't searched.
    pub gaps: Vec<String>,
}

/// Returns the prefix below which a service keeps its own keys.
pub(super) fn own_prefix(service: &str) -> String {
    format!("{APPS}{service}/")
}

impl Parts {
    /// Searches the keys in `scope` until `deadline`.
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn find(client: &Client, scope: &Scope, service: &Subject, deadline: Instant) -> Result<Self> {
        let namespace = Some(service.namespace.as_str());
        Self::search(
            Search { client, scope, namespace, name: &service.name, instance_ids: BTreeSet::new() },
            deadline,
        )
        .await
    }

    /// Finds what the name owns, in whichever registry namespace the service has run. Reads no instance.
    pub(super) async fn owned_by(
        client: &Client,
        scope: &Scope,
        name: &str,
        deadline: Instant,
    ) -> Result<Self> {
        Self::search(Search { client, scope, namespace: None, name, instance_ids: BTreeSet::new() }, deadline)
            .await
    }

    async fn search(mut search: Search<'_>, deadline: Instant) -> Result<Self> {
        let mut parts = Self::default();
        let gap = attempt("Instances", deadline, search.instances(&mut parts)).await?;

        let mut configs = Vec::new();
        let gaps = tokio::try_join!(
            attempt("Configurations", deadline, search.configs(&mut configs)),
            attempt("Jobs, elections or queues", deadline, search.recipes(&mut parts)),
        )?;
        parts.configs = configs;
        parts.recipes.sort();
        parts.gaps.extend([gap, gaps.0, gaps.1].into_iter().flatten());
        Ok(parts)
    }

    /// Returns these services, followed by the parts.
    pub fn subjects(&self, services: &[Subject]) -> Vec<Subject> {
        let configs = self.configs.iter().map(|name| Subject::new(SubjectKind::Config, name));
        let recipes = self.recipes.iter().chain(&self.former).cloned();
        services.iter().cloned().chain(configs).chain(recipes).collect()
    }

    /// Returns the names of its recipes of one kind.
    pub fn names(&self, kind: SubjectKind) -> Vec<String> {
        self.recipes.iter().filter(|recipe| recipe.kind == kind).map(|recipe| recipe.name.clone()).collect()
    }
}

/// The last declaration of a name.
#[derive(Clone, Copy)]
struct Declaration {
    is_own: bool,
    /// The revision of its deletion; `None` while it's live.
    ended: Option<i64>,
}

struct Search<'a> {
    client: &'a Client,
    scope: &'a Scope,
    namespace: Option<&'a str>,
    name: &'a str,
    /// The ids under which the service's processes lead, run jobs and report.
    instance_ids: BTreeSet<String>,
}

impl Search<'_> {
    fn is_own_process(&self, process: &[u8]) -> bool {
        Process::parse(process).is_some_and(|process| self.instance_ids.contains(&process.instance))
    }

    fn may_read(&self, subject: &Subject) -> bool {
        subject.prefix().is_some_and(|prefix| self.scope.covers(&prefix))
    }

    async fn instances(&mut self, parts: &mut Parts) -> Result<()> {
        let Some(namespace) = self.namespace else { return Ok(()) };
        let prefix = Subject::service(namespace, self.name).prefix().unwrap_or_default();
        let ids = &mut self.instance_ids;
        let add = |kv: &KeyValue| {
            let Some(instance) = registry::read(kv) else { return Ok(()) };
            parts.health.add(super::health_for_callers(&instance));
            if ids.len() < NAMES_MAX {
                ids.insert(Record::read(kv).map_or_else(|| instance.id.clone(), |record| record.name));
            }
            if parts.instances.len() < INSTANCES_MAX {
                parts.instances.push(instance);
            }
            Ok(())
        };
        for_each_key(self.client, self.scope, &prefix, GetOptions::default(), add).await
    }

    async fn configs(&self, found: &mut Vec<String>) -> Result<()> {
        let name = self.name;
        let may_read = |name: &str| self.may_read(&Subject::new(SubjectKind::Config, name));
        if may_read(name) && self.client.config(name).is_in_use().await? {
            found.push(name.to_owned());
            return Ok(());
        }
        if self.instance_ids.is_empty() {
            return Ok(());
        }

        let mut namespaces = Vec::new();
        let mut outcome = namespaces_with_readers(self.client, self.scope, &mut namespaces).await;
        namespaces.retain(|name| may_read(name));
        let read = |name: String| async move { (self.client.config(&name).readers().await, name) };
        let mut reports = stream::iter(namespaces).map(read).buffered(CONCURRENT_READS);
        // One unreadable namespace doesn't hide the others.
        while let Some((readers, name)) = reports.next().await {
            match readers {
                Ok(readers)
                    if readers.iter().any(|reader| self.is_own_process(reader.process.as_bytes())) =>
                {
                    push_within(found, name, RECIPES_MAX)?;
                }
                other => outcome = outcome.and(other.map(drop)),
            }
        }
        outcome
    }

    async fn recipes(&self, parts: &mut Parts) -> Result<()> {
        let mut declarations = self.declarations().await?;
        let own_prefix = own_prefix(self.name);

        let mut undeclared_jobs = Vec::new();
        let add = |kv: &KeyValue| {
            if let Some(name) = abandoned_election(&kv.key).filter(|name| !declarations.contains_key(*name)) {
                return match name.strip_prefix(APPS) {
                    None => push_within(&mut parts.unowned_elections, name.to_owned(), NAMES_MAX),
                    Some(_) => Ok(()),
                };
            }
            let Some((name, kind)) = recorded_recipe(&kv.key) else { return Ok(()) };
            let recipe = Subject::new(subject_kind(kind), &name);
            let declaration =
                declarations.get(&name).filter(|_| matches!(kind, RecipeKind::Job | RecipeKind::Election));
            let is_led = || {
                let leader =
                    ElectionRecord::parse(&kv.value).process.filter(|_| kind == RecipeKind::Election);
                leader.is_some_and(|leader| self.instance_ids.contains(&leader.instance))
            };
            let is_own = match declaration {
                _ if !self.may_read(&recipe) => false,
                _ if name.starts_with(APPS) => name.starts_with(&own_prefix),
                Some(declaration) => declaration.is_own,
                None if kind == RecipeKind::Job => return push_within(&mut undeclared_jobs, name, NAMES_MAX),
                None => is_led(),
            };
            if is_own { push_within(&mut parts.recipes, recipe, RECIPES_MAX) } else { Ok(()) }
        };
        for_each_key(self.client, self.scope, CATALOG_PREFIX, GetOptions::default(), add).await?;

        // A job always has a record, and an election only while it has a leader.
        declarations.retain(|name, declaration| {
            let is_own =
                if name.starts_with(APPS) { name.starts_with(&own_prefix) } else { declaration.is_own };
            is_own && !parts.recipes.iter().any(|recipe| recipe.name == *name)
        });
        for (name, declaration) in declarations {
            let list = if declaration.ended.is_none() { &mut parts.recipes } else { &mut parts.former };
            let election = Subject::new(SubjectKind::Election, name);
            if self.may_read(&election) {
                push_within(list, election, RECIPES_MAX)?;
            }
        }
        self.assign_by_runner(undeclared_jobs, parts).await
    }

    /// Returns the last declaration of each name, as far as the history reaches.
    async fn declarations(&self) -> Result<BTreeMap<String, Declaration>> {
        let mut found = BTreeMap::<String, Declaration>::new();
        let mut add = |key: &[u8], ended: Option<i64>| {
            let Some((name, is_own)) = declared_by(key, self.namespace, self.name) else {
                return;
            };
            let is_newer = |last: &Declaration| ended.unwrap_or(i64::MAX) > last.ended.unwrap_or(i64::MAX);
            if found.get(name).map_or(found.len() < NAMES_MAX, is_newer) {
                found.insert(name.to_owned(), Declaration { is_own, ended });
            }
        };

        let add_live = |kv: &KeyValue| {
            if kv.lease != 0 {
                add(&kv.key, None);
            }
            Ok(())
        };
        for_each_key(self.client, self.scope, CATALOG_PREFIX, keys_only(), add_live).await?;

        for keys in self.scope.within(CATALOG_PREFIX) {
            let from_revision = 0;
            let mut pages = Deletions::new(self.client, &keys, from_revision);
            while let Some(deletions) = match pages.next().await {
                Err(error) if error.is_unsupported_by_store() => return Ok(found),
                page => page?,
            } {
                deletions.iter().for_each(|deletion| add(&deletion.key, Some(deletion.revision)));
            }
        }
        Ok(found)
    }

    async fn assign_by_runner(&self, jobs: Vec<String>, parts: &mut Parts) -> Result<()> {
        if self.instance_ids.is_empty() {
            parts.unowned_jobs = jobs;
            return Ok(());
        }

        let read = |name: String| async move { (self.client.last_run(&name).await, name) };
        let mut runs = stream::iter(jobs).map(read).buffered(CONCURRENT_READS);
        while let Some((run, name)) = runs.next().await {
            // A damaged job is a problem of its own.
            if run.ok().flatten().is_some_and(|run| self.is_own_process(run.runner.as_bytes())) {
                push_within(&mut parts.recipes, Subject::new(SubjectKind::Job, name), RECIPES_MAX)?;
            } else {
                parts.unowned_jobs.push(name);
            }
        }
        Ok(())
    }
}

/// Returns the election for which this key notes that no candidate is left.
fn abandoned_election(key: &[u8]) -> Option<&str> {
    str::from_utf8(key).ok()?.strip_prefix(CATALOG_PREFIX)?.strip_suffix("/.open.election-without-candidate")
}

fn subject_kind(kind: RecipeKind) -> SubjectKind {
    match kind {
        RecipeKind::Election => SubjectKind::Election,
        RecipeKind::Job => SubjectKind::Job,
        RecipeKind::Lock => SubjectKind::Lock,
        RecipeKind::Queue => SubjectKind::Queue,
        RecipeKind::Shards => SubjectKind::Shards,
    }
}
