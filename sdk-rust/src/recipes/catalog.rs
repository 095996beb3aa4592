//! The names and kinds of jobs, queues, groups and elections, below one reserved prefix (M-15).
//!
//! A record is the empty key `.folkmoot/recipes/<name>/<kind>`. No recipe depends on its record, so a client without the
//! right to write it still works.

use std::sync::Arc;

use super::retry::commit_with_retry;
use super::waiter::Waiter;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::{Compare, Keys, Put, Txn};
use crate::outage::is_outage;
use crate::scan;
use crate::selection::SmallValues;
use crate::session::Session;

/// The reserved prefix, within the namespace of a client.
#[doc(hidden)]
pub const CATALOG_PREFIX: &str = ".folkmoot/recipes/";
/// Most records that a client remembers. If there are more, it forgets all.
const REMEMBERED_MAX: usize = 1024;
/// A record is empty, but a later version may give it a value.
const RECORD_BYTES_MAX: usize = 1024;

/// A kind of recipe that records its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecipeKind {
    /// An election. It is recorded while the session of its leader lasts.
    Election,
    /// A scheduled job.
    Job,
    /// A queue of messages.
    Queue,
    /// A group that shares partitions.
    Shards,
}

impl RecipeKind {
    const ALL: [Self; 4] = [Self::Election, Self::Job, Self::Queue, Self::Shards];

    fn segment(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Job => "job",
            Self::Queue => "queue",
            Self::Shards => "shards",
        }
    }

    /// Returns the key of the record of a recipe.
    pub(super) fn key(self, name: &str) -> String {
        format!("{CATALOG_PREFIX}{name}/{}", self.segment())
    }
}

/// Returns the recipe of a record. If the record lies in a namespace, the name begins with that.
pub(super) fn parse(key: &[u8]) -> Option<(String, RecipeKind)> {
    let (namespace, record) = std::str::from_utf8(key).ok()?.split_once(CATALOG_PREFIX)?;
    let (name, segment) = record.rsplit_once('/')?;
    let kind = RecipeKind::ALL.into_iter().find(|kind| kind.segment() == segment)?;
    Some((format!("{namespace}{name}"), kind))
}

/// Returns the transaction that puts the record of a recipe, unless it exists.
fn create(name: &str, kind: RecipeKind) -> Txn {
    let key = kind.key(name);
    Txn::new().when(Compare::absent(&*key)).and_then(Put::new(&key, ""))
}

fn log_failure(name: &str, error: &Error) {
    tracing::info!(%error, name, "recipe was not recorded, so lists may omit it or call it a lock");
}

/// Records a job or group, through the outages that its session survives.
pub(super) async fn record(session: &Session, name: &str, kind: RecipeKind) {
    if let Err(error) = commit_with_retry(session, &create(name, kind)).await {
        log_failure(name, &error);
    }
}

/// Records a queue. Each client does that only once, because a queue has many short calls.
pub(super) async fn record_queue(client: &Client, name: &str) {
    // No recipe depends on its record, and the queue's own request reports this error.
    let Ok(state) = client.process_state() else { return };
    let key = client.keys().key(name.as_bytes());
    if state.catalogued.lock().contains(&key) {
        return;
    }

    match client.commit_idempotent(create(name, RecipeKind::Queue)).await {
        Ok(_) => {}
        // The next call tries again.
        Err(error) if is_outage(&error) => return,
        Err(error) => log_failure(name, &error),
    }

    let mut remembered = state.catalogued.lock();
    if remembered.len() >= REMEMBERED_MAX {
        remembered.clear();
    }
    remembered.insert(key);
}

/// Records an election on the lease of its leader. Fails only if the leadership is lost.
///
/// An election has no other lasting key, so a lasting record would pile up for names that are used once.
pub(super) async fn record_leader(leader: &Waiter) -> Result<()> {
    let put = Put::new(RecipeKind::Election.key(&leader.name), "").lease(leader.session.lease());
    match commit_with_retry(&leader.session, &Txn::new().when(leader.fence()).and_then(put)).await {
        Ok(response) if !response.succeeded => return Err(leader.missing_key()),
        Ok(_) => {}
        Err(error) => log_failure(&leader.name, &error),
    }
    leader.check()
}

impl Client {
    /// Returns the names and kinds of the jobs, queues, groups and elections whose names begin with `prefix`.
    ///
    /// Reads only their records, so it omits the recipes of clients that may not write one.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn recipes(&self, prefix: &str) -> Result<Vec<(String, RecipeKind)>> {
        let keys = Keys::prefix(format!("{CATALOG_PREFIX}{prefix}"));
        let small = SmallValues { prefix_bytes: CATALOG_PREFIX.len(), value_bytes_max: RECORD_BYTES_MAX };
        let records = scan::read(self, &keys, Some(Arc::new(small)), 0).await?;

        let is_listed = |name: &str| name.starts_with(prefix) && super::keys::check_name(name).is_ok();
        let recipes = records.values().filter_map(|kv| parse(&kv.key));
        Ok(recipes.filter(|(name, _)| is_listed(name)).collect())
    }
}
