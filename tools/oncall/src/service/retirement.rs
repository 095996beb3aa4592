//! Removes what a stopped service has left in the store.
//!
//! A service is retired by its name, in all registry namespaces at once, because they share its configuration and keys.
//!
//! Invariants:
//! - Nothing is removed while a process uses any of it, or while the search is incomplete.
//! - Each removal is atomic and checks again that its keys are unused. After an interruption, a new plan has the rest.

use std::collections::BTreeSet;
use std::fmt;

use folkmoot_admin::jobs;
use folkmoot_client::kv::{Compare, Is};
use folkmoot_client::recipes::registry::DEFAULT_NAMESPACE;
use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::{Client, Delete, Error, ErrorKind, Get, KeyValue, Keys, Result, Txn};
use serde::Serialize;
use tokio::time::Instant;

use super::parts::own_prefix;
use super::{Node, Parts, ServiceMap, problems_of};
use crate::notes;
use crate::problems::ProblemKind;
use crate::scope::Scope;
use crate::search::{NAMES_MAX, for_each_key, keys_only, push_within};
use crate::subject::{Subject, SubjectKind};

const SERVICES: &str = "services/";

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
    /// The service in each namespace, and its parts.
    #[serde(skip)]
    subjects: Vec<Subject>,
}

impl Retirement {
    /// Searches the keys in `scope` until `deadline`. Changes nothing.
    ///
    /// # Errors
    /// A request fails.
    pub async fn plan(client: &Client, scope: &Scope, name: &str, deadline: Instant) -> Result<Self> {
        if !scope.covers(SERVICES) {
            let text =
                "this needs permission to read all of services/, to be sure that the service runs nowhere";
            return Err(Error::new(ErrorKind::PermissionDenied, text));
        }
        let (mut parts, map, services) = tokio::try_join!(
            Parts::owned_by(client, scope, name, deadline),
            ServiceMap::read(client, scope, deadline),
            in_all_namespaces(client, scope, name),
        )?;

        let mut plan = Self { obstacles: std::mem::take(&mut parts.gaps), ..Self::default() };
        let calls = map.calls.iter().filter(|call| map.services[call.to].service.name == name);
        plan.callers = calls.map(|call| map.services[call.from].clone()).collect();
        plan.callers.dedup();
        plan.obstacles.extend(map.gaps);
        plan.is_incomplete = !plan.obstacles.is_empty();
        if !scope.covers("") {
            plan.remarks.push("Keys that you may not read stay.".to_owned());
        }

        plan.add_jobs(client, &parts).await?;
        plan.add_configs(client, &parts).await?;
        for service in &services {
            let obstacle = format!("Instances are still registered as {}.", service.full_name());
            plan.add_keys(client, service.prefix().unwrap_or_default(), obstacle).await?;
        }
        let own_keys = own_prefix(name);
        let index = format!("{CATALOG_PREFIX}{own_keys}");
        if scope.covers(&own_keys) {
            let obstacle = format!("A process still holds a key below {own_keys}.");
            plan.add_keys(client, own_keys, obstacle).await?;
        }
        let subjects = parts.subjects(&services);
        plan.add_notes(client, scope, &subjects, &index).await?;
        Ok(Self { subjects, ..plan })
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

    async fn add_keys(&mut self, client: &Client, prefix: String, obstacle: String) -> Result<()> {
        let count = Get::prefix(&*prefix).count_only();
        let response = client.commit(if_unused(&prefix).and_then(count.clone()).or_else(count)).await?;
        if !response.succeeded {
            self.obstacles.push(obstacle);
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
        index: &str,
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
        let add = |kv: &KeyValue| push_within(&mut keys, kv.key_text().into_owned(), NAMES_MAX);
        for_each_key(client, scope, index, keys_only(), add).await?;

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
    pub async fn dismiss_losses(&self, client: &Client, scope: &Scope, deadline: Instant) -> Result<usize> {
        let mut problems = problems_of(client, scope, &self.subjects, deadline).await?;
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

/// Returns the service in each registry namespace that has records or notes.
async fn in_all_namespaces(client: &Client, scope: &Scope, name: &str) -> Result<Vec<Subject>> {
    let mut namespaces = BTreeSet::from([DEFAULT_NAMESPACE.to_owned()]);
    for prefix in [SERVICES.to_owned(), format!("{CATALOG_PREFIX}{SERVICES}")] {
        if scope.covers(&prefix) {
            namespaces.extend(client.folders(&prefix).await?);
        }
    }
    namespaces.retain(|namespace| Subject::namespace_of_hosts(namespace).is_none());
    Ok(namespaces.into_iter().map(|namespace| Subject::service(namespace, name)).collect())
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
            Self::Job { name } => jobs::delete(client, name).await,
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
