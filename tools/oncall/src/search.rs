//! Searches of the store that no index supports. A part that fails or reaches a limit keeps what it has found, and
//! reports a gap.

use folkmoot_client::unstable::decode::ConfigKey;
use folkmoot_client::unstable::{GetOptions, Pages};
use folkmoot_client::{Client, Error, ErrorKind, KeyValue, Result};
use tokio::time::{Instant, timeout_at};

use crate::problem::one_short_line;
use crate::problems::is_outage;
use crate::scope::Scope;

/// Most recorded recipes, and most configurations, that are searched.
pub(crate) const NAMES_MAX: usize = 10_000;
const KEY_BYTES_MAX: usize = 1 << 10;

/// Visits the readable keys below `prefix`, holding one page at a time.
pub(crate) async fn for_each_key(
    client: &Client,
    scope: &Scope,
    prefix: &str,
    options: GetOptions,
    mut visit: impl FnMut(&KeyValue) -> Result<()>,
) -> Result<()> {
    for keys in scope.within(prefix) {
        let mut pages = Pages::new(client, keys, options);
        while let Some(page) = pages.next().await? {
            pages.unpin();
            page.kvs.iter().filter(|kv| kv.key.len() <= KEY_BYTES_MAX).try_for_each(&mut visit)?;
        }
    }
    Ok(())
}

pub(crate) fn keys_only() -> GetOptions {
    GetOptions { keys_only: true, ..GetOptions::default() }
}

/// Adds the configurations in which a reader reports.
pub(crate) async fn namespaces_with_readers(
    client: &Client,
    scope: &Scope,
    found: &mut Vec<String>,
) -> Result<()> {
    let add = |kv: &KeyValue| match str::from_utf8(&kv.key).ok().and_then(ConfigKey::parse) {
        Some((namespace, ConfigKey::Report)) if found.last().is_none_or(|last| last != namespace) => {
            push_within(found, namespace.to_owned(), NAMES_MAX)
        }
        _ => Ok(()),
    };
    for_each_key(client, scope, "config/", keys_only(), add).await
}

/// Runs one part of a search, and returns its gap if it has one.
pub(crate) async fn attempt(
    part: &str,
    deadline: Instant,
    work: impl Future<Output = Result<()>>,
) -> Result<Option<String>> {
    match until(deadline, Box::pin(work)).await {
        Ok(()) => Ok(None),
        Err(error) if is_outage(&error) => Err(error),
        Err(error) => Ok(Some(one_short_line(&format!("{part} may be missing: {}", error.message())))),
    }
}

pub(crate) async fn until(deadline: Instant, work: impl Future<Output = Result<()>>) -> Result<()> {
    timeout_at(deadline, work).await.map_err(|_| exhausted("the search timed out".to_owned()))?
}

pub(crate) fn push_within<T>(list: &mut Vec<T>, item: T, limit: usize) -> Result<()> {
    if list.len() == limit {
        return Err(exhausted(format!("there are more than {limit}")));
    }
    list.push(item);
    Ok(())
}

pub(crate) fn exhausted(message: String) -> Error {
    Error::new(ErrorKind::ResourceExhausted, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_part_that_hangs_is_a_gap_and_an_outage_is_an_error() {
        let gap = attempt("Locks", Instant::now(), std::future::pending()).await;
        assert_eq!(gap.ok().flatten().as_deref(), Some("Locks may be missing: the search timed out"));

        let outage = std::future::ready(Err(Error::new(ErrorKind::Unavailable, "no leader")));
        assert!(attempt("Locks", Instant::now(), outage).await.is_err());
    }
}
