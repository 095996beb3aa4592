//! Removes what a stopped service has left in the store.
//!
//! Invariants:
//! - Nothing is removed while a process uses any of it, or while the search is incomplete.
//! - Each removal is atomic and checks again that its keys are unused. After an interruption, a new plan has the rest.

use std::fmt;

use folkmoot_client::kv::{Compare, Is};
use folkmoot_client::recipes::registry::DEFAULT_NAMESPACE;
use folkmoot_client::{CATALOG_PREFIX, Client, Delete, Error, ErrorKind, Get, KeyValue, Keys, Result, Txn};
use serde::Serialize;
use tokio::time::Instant;

use super::parts::own_prefix;
use super::{Node, Parts, ServiceMap, problems_of};
use crate::notes;
use crate::problems::ProblemKind;
use crate::scope::Scope;
use crate::search::{NAMES_MAX, for_each_key, keys_only, push_within};
use crate::subject::{Subject, SubjectKind};

/// One thing that retiring a service deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Removal {
    /// A job with its runs.
    Job {
        /// Its name.
        name: String,
    },
    /// A configuration with its releases.
    Config {
        /// Its namespace.
        name: String,
    },
    /// All keys below a prefix.
    Keys {
        /// The prefix.
        prefix: String,
        /// Their number.
        count: i64,
    },
    /// The minimum, thresholds, drains, dismissals and index entries of the service and its parts.
    Notes {
        /// Their keys.
        keys: Vec<String>,
    },
}

impl fmt::Display for Removal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Job { name } => write!(formatter, "the job {name}, with its runs"),
            Self::Config { name } => write!(formatter, "the configuration {name}, with all its releases"),
            Self::Keys { prefix, count: 1 } => write!(formatter, "1 key below {prefix}"),
            Self::Keys { prefix, count } => write!(formatter, "{count} keys below {prefix}"),
            Self::Notes { .. } => formatter.write_str("Folkmoot's own notes about it"),
        }
    }
}

/// The plan for retiring a service.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Retirement {
    /// What will be deleted, in this order.
    pub removals: Vec<Removal>,
    /// The services that still call it.
    pub callers: Vec<Node>,
    /// A sentence for each reason why it can't be retired yet.
    pub obstacles: Vec<String>,
    /// Whether one of them is a search that didn't finish.
    pub is_incomplete: bool,
    /// A sentence for each thing that stays, or that wasn't searched.
    pub remarks: Vec<String>,
    /// Whether all stays that has only the service's name, because it may belong to another registry namespace.
    pub keeps_shared: bool,
}

impl Retirement {
    /// Searches the keys in `scope` until `deadline`. Changes nothing.
    ///
    /// # Errors
    /// A request fails.
    pub async fn plan(client: &Client, scope: &Scope, service: &Subject, deadline: Instant) -> Result<Self> {
        let (mut parts, map) = tokio::try_join!(
            Parts::find(client, scope, service, deadline),
            ServiceMap::read(client, scope, deadline)
        )?;
        let mut plan = Self { callers: map.callers_of(service), ..Self::default() };
        plan.obstacles.append(&mut parts.gaps);
        if scope.covers("") {
            plan.obstacles.extend(map.gaps);
        } else {
            plan.remarks.extend(map.gaps);
            plan.remarks.push("Keys that you may not read stay.".to_owned());
        }
        plan.is_incomplete = !plan.obstacles.is_empty();

        let is_namesake = |node: &&Node| {
            let has_instances = node.health.is_some_and(|health| health != Default::default());
            has_instances && node.service.name == service.name && node.service != *service
        };
        let shared = own_prefix(service);
        let mut prefixes = vec![service.prefix().unwrap_or_default()];
        // Once a service has stopped, nothing reliably tells which namespace it was in. So only the plain name stands for
        // what all namespaces share.
        let reason = match map.services.iter().find(is_namesake) {
            Some(namesake) => Some(format!("because {} shares them", namesake.service.full_name())),
            None if service.namespace == DEFAULT_NAMESPACE => None,
            None => {
                Some(format!("because all namespaces share them; deleting {} removes them", service.name))
            }
        };
        if let Some(reason) = reason {
            plan.keeps_shared = true;
            plan.remarks
                .push(format!("Its configuration, its role and the keys below {shared} stay, {reason}."));
            parts.configs.clear();
            parts.recipes.retain(|recipe| !recipe.name.starts_with(&shared));
        } else {
            prefixes.push(shared);
        }
        // Any other configuration may be shared.
        parts.configs.retain(|name| *name == service.name);

        plan.add_jobs(client, &parts).await?;
        plan.add_configs(client, &parts).await?;
        for prefix in prefixes.into_iter().filter(|prefix| scope.covers(prefix)) {
            plan.add_keys(client, prefix).await?;
        }
        let index = (!plan.keeps_shared).then(|| format!("{CATALOG_PREFIX}{}", own_prefix(service)));
        plan.add_notes(client, scope, &parts.subjects(service), index).await?;
        Ok(plan)
    }

    async fn add_jobs(&mut self, client: &Client, parts: &Parts) -> Result<()> {
        for name in parts.names(SubjectKind::Job) {
            let Some(job) = client.job_status(&name).await? else { continue };
            if job.replicas > 0 {
                self.obstacles.push(format!("A process still runs the job {name}."));
            }
            self.removals.push(Removal::Job { name });
        }

        for name in &parts.unowned_jobs {
            if client.job_status(name).await.is_ok_and(|job| job.is_some_and(|job| job.replicas == 0)) {
                self.remarks.push(format!(
                    "Nothing runs the job {name}. If it was this service's, remove it with `folkmoot job delete`."
                ));
            }
        }
        for name in &parts.unowned_elections {
            self.remarks.push(format!(
                "The election {name} has lost its leader. If it was this service's, use `folkmoot problems dismiss`."
            ));
        }
        Ok(())
    }

    async fn add_configs(&mut self, client: &Client, parts: &Parts) -> Result<()> {
        for name in &parts.configs {
            if let Some(reader) = client.config(name).readers().await?.first() {
                self.obstacles.push(format!("{} still reads the configuration {name}.", reader.id));
            }
            self.removals.push(Removal::Config { name: name.clone() });
        }
        Ok(())
    }

    async fn add_keys(&mut self, client: &Client, prefix: String) -> Result<()> {
        let count = Get::prefix(&*prefix).count_only();
        let response = client.commit(if_unused(&prefix).and_then(count.clone()).or_else(count)).await?;
        if !response.succeeded && prefix.starts_with("services/") {
            self.obstacles.push("Instances are still registered.".to_owned());
        } else if !response.succeeded {
            self.obstacles.push(format!("A process still holds a key below {prefix}."));
        }

        let count = response.get(0).map_or(0, |found| found.count);
        if count > 0 {
            self.removals.push(Removal::Keys { prefix, count });
        }
        Ok(())
    }

    /// Adds the notes of these subjects, and all of the index below the prefix `index`.
    async fn add_notes(
        &mut self,
        client: &Client,
        scope: &Scope,
        subjects: &[Subject],
        index: Option<String>,
    ) -> Result<()> {
        let mut keys = Vec::new();
        for prefix in subjects.iter().filter_map(Subject::prefix) {
            let stem = format!("{CATALOG_PREFIX}{prefix}.");
            let add = |kv: &KeyValue| {
                let key = kv.key_text().into_owned();
                let name = key.strip_prefix(&stem).unwrap_or_default();
                if name.starts_with("declared.") && kv.lease != 0 {
                    self.obstacles
                        .push(format!("A process still declares {}.", prefix.trim_end_matches('/')));
                }
                // Another recipe may lie below this one.
                if name.contains('/') { Ok(()) } else { push_within(&mut keys, key, NAMES_MAX) }
            };
            for_each_key(client, scope, &stem, keys_only(), add).await?;
        }
        if let Some(index) = index {
            let add = |kv: &KeyValue| push_within(&mut keys, kv.key_text().into_owned(), NAMES_MAX);
            for_each_key(client, scope, &index, keys_only(), add).await?;
        }

        self.obstacles.dedup();
        if !keys.is_empty() {
            self.removals.push(Removal::Notes { keys });
        }
        Ok(())
    }

    /// Dismisses the losses that a crash of the service has left in the history. Returns their number.
    ///
    /// # Errors
    /// A request fails.
    pub async fn dismiss_losses(
        client: &Client,
        scope: &Scope,
        service: &Subject,
        deadline: Instant,
    ) -> Result<usize> {
        let subjects = Parts::find(client, scope, service, deadline).await?.subjects(service);
        let mut problems = problems_of(client, scope, &subjects, deadline).await?;
        problems.retain(|problem| {
            let is_loss =
                matches!(problem.kind, ProblemKind::ServiceLost | ProblemKind::ElectionWithoutCandidate);
            is_loss && !problem.is_dismissed
        });
        for problem in &problems {
            notes::dismiss(client, problem).await?;
        }
        Ok(problems.len())
    }
}

/// Starts a transaction that applies only if no key below the prefix has a lease.
fn if_unused(prefix: &str) -> Txn {
    Txn::new().when(Compare::lease(Keys::prefix(prefix), Is::Equal, 0))
}

impl Removal {
    /// Deletes this.
    ///
    /// # Errors
    /// `FailedPrecondition` if a process has begun to use it.
    pub async fn apply(&self, client: &Client) -> Result<()> {
        match self {
            Self::Job { name } => client.delete_job(name).await,
            Self::Config { name } => client.config(name).delete(false).await,
            Self::Keys { prefix, .. } => {
                let delete = if_unused(prefix).and_then(Delete::new(Keys::prefix(&**prefix)));
                if client.commit(delete).await?.succeeded {
                    return Ok(());
                }
                let text = format!("a process holds one of these keys, stop it first prefix={prefix:?}");
                Err(Error::new(ErrorKind::FailedPrecondition, text))
            }
            Self::Notes { keys } => {
                for key in keys {
                    client.delete(Delete::new(&**key)).await?;
                }
                Ok(())
            }
        }
    }
}
