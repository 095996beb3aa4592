//! The tree of keys, the search, and the history of a key. Values are in Base64.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use folkmoot_client::{Client, Compare, Delete, ErrorKind, Get, Is, KeyValue, KeyVersion, Op, Put, unstable};
use memchr::memmem::Finder;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::{Key, Range};
use crate::scan::{Content, Readable, Scan};
use crate::secret::is_secret;

/// Longest time that one call waits for a change.
const WAIT: Duration = Duration::from_secs(5);
const WATCHES_MAX: usize = 32;
const CHILDREN_MAX: usize = 200;
const MATCHES_MAX: usize = 50;
/// A search returns after this time, and the browser continues it. Other calls get their turn in between.
const SEARCH_STEP: Duration = Duration::from_millis(100);
/// Bytes of a value on each side of a match.
const CONTEXT_BYTES: usize = 40;
const TEXT_BYTES_MAX: usize = 1024;
const VERSIONS_MAX: usize = 20;
/// A response ends with the match or the version that exceeds this size.
const RESPONSE_BYTES: usize = 2 << 20;

#[derive(Deserialize)]
pub struct Changed {
    prefix: Key,
    after: i64,
    #[serde(default)]
    readable: Readable,
}

/// Waits a while for a change below a prefix. Returns the `after` of the next call.
pub async fn changed(caller: &Caller, Changed { prefix, after, readable }: Changed) -> Result<i64> {
    let ranges = Vec::from_iter(readable.within(&prefix.0).iter().map(Range::keys));
    if ranges.is_empty() || ranges.len() > WATCHES_MAX {
        return Err(Error::invalid("prefix has no readable range or too many, poll instead"));
    }
    Ok(unstable::changed(&caller.store()?, &ranges, after, WAIT).await?)
}

#[derive(Deserialize)]
pub struct Selection {
    prefix: Key,
    /// The `next` of the previous response.
    from: Option<Key>,
    /// The text to search for.
    #[serde(default)]
    text: String,
    #[serde(default)]
    readable: Readable,
}

impl Selection {
    /// Returns a scan of the readable keys below the prefix, which continues at `from`.
    fn scan<'a>(&self, store: &'a Client, content: Content) -> Scan<'a> {
        let mut scan = Scan::new(store, self.readable.within(&self.prefix.0), content);
        scan.seek(self.from.clone().unwrap_or_default());
        scan
    }
}

/// Returns one page of the keys and folders directly below a prefix.
pub async fn list(caller: &Caller, selection: Selection) -> Result<Value> {
    let store = caller.store()?;
    let scan = selection.scan(&store, Content::Keys);
    let (children, next) = scan.children(selection.prefix.0.len(), CHILDREN_MAX).await?;
    Ok(json!({ "children": children, "next": next }))
}

/// Takes one step of a search in keys and values. ASCII letters match in either case.
pub async fn search(caller: &Caller, selection: Selection) -> Result<Value> {
    if selection.text.len() > TEXT_BYTES_MAX {
        return Err(Error::invalid(format!("search text exceeds {TEXT_BYTES_MAX} bytes")));
    }

    let store = caller.store()?;
    let text = Key::from(selection.text.clone()).0.to_ascii_lowercase();
    let finder = Finder::new(&text);
    let mut lower = Vec::new();
    let mut find = |bytes: &[u8]| {
        bytes.clone_into(&mut lower);
        lower.make_ascii_lowercase();
        finder.find(&lower)
    };

    let mut scan = selection.scan(&store, Content::KeysAndValues);
    let start = Instant::now();
    let mut matches = Vec::new();
    let mut bytes = 0;
    let next = 'scan: loop {
        let Some(page) = scan.next().await? else { break None };
        for (index, KeyValue { key, value, .. }) in page.iter().enumerate() {
            // If only the key matches, the excerpt shows the start of the value.
            let at = match find(value) {
                Some(at) => at,
                None if find(key).is_some() => 0,
                None => continue,
            };
            if matches.len() == MATCHES_MAX || bytes > RESPONSE_BYTES {
                // The next step reads the rest of this page again.
                scan.keys -= page.len() - index;
                break 'scan Some(Key::of(key));
            }

            let excerpt = if is_secret(key, value) { None } else { Some(excerpt(value, at, text.len())) };
            matches.push(json!({ "key": Key::of(key), "excerpt": excerpt }));
            bytes += key.len();
        }

        if !page.is_empty() && start.elapsed() >= SEARCH_STEP {
            break scan.position().cloned();
        }
    };
    Ok(json!({ "matches": matches, "next": next, "keys": scan.keys, "bytes": scan.bytes }))
}

/// Returns a match with the bytes around it.
fn excerpt(value: &[u8], at: usize, match_bytes: usize) -> Cow<'_, str> {
    let start = at.saturating_sub(CONTEXT_BYTES);
    let end = value.len().min(at + match_bytes + CONTEXT_BYTES);
    String::from_utf8_lossy(&value[start..end])
}

#[derive(Deserialize)]
pub struct History {
    key: Key,
    /// Newest revision to return; 0 for the current one.
    until: i64,
    reveal: bool,
}

/// Returns the last change of a key up to a revision. On etcd it has no time and no author, and is never a deletion.
/// Returns `None` if there is none, or if it has been compacted.
async fn version_at(store: &Client, key: &[u8], revision: i64) -> Result<Option<KeyVersion>> {
    let version = match store.history_at(key, revision, 1).await {
        // etcd has no history service, so the key is read at that revision instead.
        Err(error) if error.kind() == ErrorKind::FailedPrecondition => {
            let response = store.get(Get::new(key).at_revision(revision)).await;
            response.map(|mut response| response.kvs.pop().map(version_without_author))
        }
        versions => versions.map(|mut versions| versions.pop()),
    };

    match version {
        Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => Ok(None),
        version => Ok(version?),
    }
}

fn version_without_author(KeyValue { mod_revision, value, lease, .. }: KeyValue) -> KeyVersion {
    KeyVersion {
        revision: mod_revision,
        value: Some(value),
        lease,
        time_ms: None,
        user: Default::default(),
        address: Default::default(),
    }
}

/// The reason why a list of versions ends.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum HistoryEnd {
    /// The list has the first version of the key.
    Start,
    Compaction,
    /// The response is full.
    Limit,
}

/// Returns versions of a key, newest first, and the reason why the list ends.
pub async fn history(caller: &Caller, History { key, mut until, reveal }: History) -> Result<Value> {
    let store = caller.store()?;

    let mut versions = Vec::new();
    let mut bytes = 0;
    let end = loop {
        let Some(version) = version_at(&store, &key.0, until).await? else {
            // Only a read at that revision shows whether older versions were compacted, or never existed. An `until` of
            // 0 would read the current revision, so the read is then at the first one.
            let before = store.get(Get::new(&key.0[..]).count_only().at_revision(until.max(1))).await;
            let is_compacted = before.is_err_and(|error| matches!(error.kind(), ErrorKind::Compacted { .. }));
            break if is_compacted { HistoryEnd::Compaction } else { HistoryEnd::Start };
        };
        if versions.len() == VERSIONS_MAX || bytes > RESPONSE_BYTES {
            break HistoryEnd::Limit;
        }

        until = version.revision - 1;
        bytes += version.value.as_ref().map_or(0, |value| value.len());
        versions.push(version);
    };

    let mut values = versions.iter().filter_map(|version| version.value.as_ref());
    let is_hidden = !reveal && values.any(|value| is_secret(&key.0, value));
    let versions = versions.iter().map(|version| {
        let shown = if is_hidden { None } else { version.value.as_ref() };
        json!({
            "revision": version.revision, "time_ms": version.time_ms, "author": version.author(),
            "lease": (version.lease != 0).then(|| format!("{:x}", version.lease)),
            "size_bytes": version.value.as_ref().map(|value| value.len()),
            "value": shown.map(|value| BASE64_STANDARD.encode(value)),
        })
    });
    Ok(json!({ "versions": Value::from_iter(versions), "end": end, "is_hidden": is_hidden }))
}

#[derive(Deserialize)]
pub struct Write {
    key: Key,
    /// Revision of the value that the user has seen; 0 if the key did not exist.
    based_on: i64,
    change: Change,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Change {
    Put(String),
    /// Returns to the value and the lease of this revision.
    Restore(i64),
    Delete,
}

/// Changes a key, unless another client has changed it since the user saw it.
pub async fn write(caller: &Caller, Write { key: Key(key), based_on, change }: Write) -> Result<()> {
    let store = caller.store()?;
    let key = &key[..];

    let op: Op = match change {
        Change::Put(value) => {
            let value = BASE64_STANDARD.decode(value).map_err(|_| Error::invalid("value is not Base64"))?;
            let put = Put::new(key, value);
            let is_new = based_on == 0;
            if is_new { put.into() } else { put.keep_lease().into() }
        }
        Change::Restore(to) => match version_at(&store, key, to).await? {
            Some(KeyVersion { revision, value: Some(value), lease, .. }) if revision == to => {
                Put::new(key, value).lease(lease).into()
            }
            _ => {
                let text = format!("version has been compacted revision={to}");
                return Err(Error::new(ErrorKind::NotFound, text));
            }
        },
        Change::Delete => Delete::new(key).into(),
    };

    let is_unchanged = Compare::mod_revision(key, Is::Equal, based_on);
    match store.txn().when(is_unchanged).and_then(op).commit().await {
        Ok(response) if response.succeeded => Ok(()),
        Ok(_) => {
            Err(Error::new(ErrorKind::Conflict, "another client has changed the key, and nothing was saved"))
        }
        Err(error) if error.kind() == ErrorKind::LeaseNotFound => Err(Error::new(
            error.kind(),
            "the lease of this version has ended, save its value to keep it without one",
        )),
        Err(error) => Err(error.into()),
    }
}
