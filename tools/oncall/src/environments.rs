//! Finds the environments of a store. None is declared anywhere: its keys show it, or a permission that names it.

use std::collections::BTreeSet;

use folkmoot_client::unstable::Pages;
use folkmoot_client::unstable::environments::{PREFIX, split};
use folkmoot_client::{Client, Keys, Result};
use futures_util::future::try_join_all;
use tokio::time::{Instant, timeout_at};

use crate::scope::Scope;

/// Most environments in a list.
pub const ENVIRONMENTS_MAX: usize = 1000;
/// A page only has to reach the next environment, and a key can be as large as a request.
const PAGE_KEYS: usize = 8;
const CONCURRENT_READS: usize = 16;

/// The environments of which a user may read at least a part.
#[derive(Clone, Debug, Default)]
pub struct Environments {
    /// At most [`ENVIRONMENTS_MAX`].
    pub names: BTreeSet<String>,
    /// Whether that limit or a deadline has cut the list.
    pub is_partial: bool,
}

impl Environments {
    /// Lists the environments that have a key in `scope`, or in which one of its ranges begins. `store` must have
    /// neither an environment nor a key prefix.
    ///
    /// # Errors
    /// Fails if the store is unreachable, or denies a range of `scope`.
    pub async fn list(store: &Client, scope: &Scope, deadline: Instant) -> Result<Self> {
        let mut found = Self::default();
        for keys in scope.within(PREFIX) {
            found.add(&keys.bounds().0);
        }

        for keys in found.gaps(scope) {
            match timeout_at(deadline, found.add_stored(store, keys)).await {
                Ok(outcome) => outcome?,
                Err(_) => found.is_partial = true,
            }
            if found.is_partial {
                break;
            }
        }
        Ok(found)
    }

    /// Adds the environments that have only deleted keys, as after the crash of their only service. Adds none on etcd.
    pub(crate) async fn add_vanished(
        &mut self,
        store: &Client,
        scope: &Scope,
        deadline: Instant,
    ) -> Result<()> {
        for gaps in self.gaps(scope).chunks(CONCURRENT_READS) {
            let reads = try_join_all(gaps.iter().map(|keys| Self::with_deletions(store, keys)));
            match timeout_at(deadline, reads).await {
                Ok(Ok(parts)) => {
                    self.is_partial |= parts.iter().any(|part| part.is_partial);
                    parts.iter().flat_map(|part| &part.names).for_each(|name| self.add_name(name));
                }
                Ok(Err(error)) if error.is_unsupported_by_store() => break,
                Ok(Err(error)) => return Err(error),
                Err(_) => self.is_partial = true,
            }
            if self.is_partial {
                break;
            }
        }
        Ok(())
    }

    /// Adds the environment that a key lies in, if any.
    pub(crate) fn add(&mut self, key: &[u8]) {
        if let Some((name, _)) = split(key) {
            self.add_name(name);
        }
    }

    fn add_name(&mut self, name: &str) {
        if self.names.len() < ENVIRONMENTS_MAX {
            self.names.insert(name.to_owned());
        } else if !self.names.contains(name) {
            self.is_partial = true;
        }
    }

    /// Returns the readable ranges in which further environments can lie.
    fn gaps(&self, scope: &Scope) -> Vec<Keys> {
        let readable = Scope::from_ranges(scope.within(PREFIX));
        self.names.iter().fold(readable, |rest, name| rest.without(&prefix_of(name))).within(PREFIX)
    }

    async fn add_stored(&mut self, store: &Client, keys: Keys) -> Result<()> {
        let mut pages = Pages::of_keys(store, keys, 0, PAGE_KEYS);
        while !self.is_partial
            && let Some(page) = pages.next().await?
        {
            page.kvs.iter().for_each(|kv| self.add(&kv.key));
            if let Some((name, _)) = page.kvs.last().and_then(|last| split(&last.key)) {
                pages.skip_prefix(prefix_of(name).as_bytes());
            }
            pages.unpin();
        }
        Ok(())
    }

    async fn with_deletions(store: &Client, keys: &Keys) -> Result<Self> {
        let (start, end) = keys.bounds();
        let mut start = start.to_vec();
        let end = end.to_vec();
        let mut found = Self::default();
        while start < end && !found.is_partial {
            let from_revision = 1;
            let newest_per_folder = true;
            let rest = Keys::range(start..end.clone());
            let page = store.deletions(&rest, from_revision, newest_per_folder, None).await?;
            page.deletions.iter().for_each(|deletion| found.add(&deletion.key));

            let Some(resume) = page.resume else { break };
            let is_found = split(&resume).is_some_and(|(name, _)| found.names.contains(name));
            start = if is_found { after_environment(&resume) } else { resume.to_vec() };
        }
        Ok(found)
    }
}

/// Returns the key prefix of an environment in a list.
pub fn prefix_of(name: &str) -> String {
    format!("{PREFIX}{name}/")
}

/// Returns the first key after the environment that `key` lies in, or else after `key`.
fn after_environment(key: &[u8]) -> Vec<u8> {
    match split(key) {
        // `0` is the byte after `/`.
        Some((name, _)) => format!("{PREFIX}{name}0").into_bytes(),
        None => [key, b"\0"].concat(),
    }
}
