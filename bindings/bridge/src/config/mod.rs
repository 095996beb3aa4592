//! Typed configuration, for types that exist only in another language.
//!
//! `folkmoot-client` watches the items, merges namespaces, keeps the last valid value and maintains the disk cache.
//! Here that value is just the merged JSON text, which the language binding validates through a [`ConfigCheck`].

mod listener;

use std::any::Any;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use folkmoot_client::recipes::config as recipe;
use folkmoot_client::unstable::config::{ConfigOptions, PublishOptions, Refusal};
use futures_util::FutureExt as _;
use parking_lot::Mutex as Lock;
use serde::{Deserialize, Deserializer};

use self::listener::Listener;
use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{Result, ffi_call, ffi_future};
use crate::stream::{Cell, Source, stream};

/// How long a thread blocks waiting for a check. `folkmoot-client` rejects the configuration after 5 s anyway, so this
/// timeout serves only to free the thread.
const CHECK_MAX: Duration = Duration::from_secs(6);

/// The object that a language binding has created from a configuration. All later events about that configuration carry
/// this object.
pub type Attachment = Arc<dyn Any + Send + Sync>;

/// A configuration as `folkmoot-client` stores it: the JSON text, plus the attachment once the configuration has been
/// accepted.
struct Document {
    id: u64,
    json: Arc<str>,
    attachment: OnceLock<Attachment>,
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        static LAST: AtomicU64 = AtomicU64::new(0);
        let value = serde_json::Value::deserialize(deserializer)?;
        let id = LAST.fetch_add(1, Ordering::Relaxed) + 1;
        Ok(Self { id, json: value.to_string().into(), attachment: OnceLock::new() })
    }
}

/// A configuration.
#[derive(Clone)]
pub struct ConfigDocument {
    /// Number of the configuration, unique within this process.
    pub id: u64,
    /// The value, as the text of a JSON object.
    pub json: Arc<str>,
    /// Object that was attached when the configuration was accepted.
    pub attachment: Option<Attachment>,
}

impl fmt::Debug for ConfigDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigDocument").field("id", &self.id).finish_non_exhaustive()
    }
}

impl From<&Document> for ConfigDocument {
    fn from(document: &Document) -> Self {
        let Document { id, json, attachment } = document;
        Self { id: *id, json: json.clone(), attachment: attachment.get().cloned() }
    }
}

struct Acceptance {
    attachment: Option<Attachment>,
    unused: Vec<String>,
}

type Verdict = Result<Acceptance, Refusal>;

/// A configuration awaiting validation. Dropping the candidate without accepting it counts as a rejection.
pub struct Candidate {
    document: ConfigDocument,
    old: Option<ConfigDocument>,
    unused: Lock<Vec<String>>,
    verdict_sender: Lock<Option<SyncSender<Verdict>>>,
}

impl fmt::Debug for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Candidate").field("document", &self.document).finish_non_exhaustive()
    }
}

impl Candidate {
    fn new(old: Option<&Document>, new: &Document) -> (Self, Receiver<Verdict>) {
        let (sender, verdicts) = sync_channel(1);
        let verdict_sender = Lock::new(Some(sender));
        let candidate =
            Self { document: new.into(), old: old.map(Into::into), unused: Lock::default(), verdict_sender };
        (candidate, verdicts)
    }

    /// Returns the new configuration. It has its attachment only in a change callback.
    pub fn document(&self) -> ConfigDocument {
        self.document.clone()
    }

    /// Returns the configuration that would be replaced.
    pub fn old(&self) -> Option<ConfigDocument> {
        self.old.clone()
    }

    /// Names the dotted paths for which the model has no field. Publishers see them if the candidate is then accepted.
    pub fn set_unused(&self, paths: Vec<String>) {
        *self.unused.lock() = paths;
    }

    /// Accepts the configuration. Only the first answer counts.
    pub fn accept(&self, attachment: Option<Attachment>) {
        let unused = std::mem::take(&mut *self.unused.lock());
        self.decide(Ok(Acceptance { attachment, unused }));
    }

    /// Rejects the configuration because it does not fit the caller's type. Readers receive `INVALID_CONFIG`, as for
    /// text that cannot be parsed. Each line of `why` should end with the place of its fault, as ` path="a/b"`: the
    /// next candidate then has the other reading of that value, such as the text `"123"` for the number 123.
    pub fn misfit(&self, why: String) {
        self.decide(Err(Refusal::Misfit(why)));
    }

    /// Rejects the configuration for another reason. Readers receive `REJECTED`.
    pub fn reject(&self, why: String) {
        self.decide(Err(Refusal::rejected(why)));
    }

    fn decide(&self, verdict: Verdict) {
        if let Some(verdict_sender) = self.verdict_sender.lock().take() {
            // The receiver is gone if the answer comes too late.
            let _ = verdict_sender.try_send(verdict);
        }
    }
}

/// Decides whether a configuration is accepted.
pub trait ConfigCheck: Send + Sync + fmt::Debug {
    /// Accepts or rejects `candidate`, either during this call or later. If neither happens within 5 s, the
    /// configuration is rejected; only a change callback has no time limit. This method is allowed to block.
    fn check(&self, candidate: Candidate);
}

/// Blocks until the check has accepted or refused a configuration, and stores the attachment. Returns the unused paths.
fn consult(check: &dyn ConfigCheck, old: Option<&Document>, new: &Document) -> Result<Vec<String>, Refusal> {
    let (candidate, answered) = Candidate::new(old, new);
    check.check(candidate);

    let refuse = |why: &str| Err(Refusal::rejected(why));
    match answered.recv_timeout(CHECK_MAX) {
        Ok(Ok(Acceptance { attachment, unused })) => {
            if let Some(attachment) = attachment {
                // The document is new, so it has no attachment yet.
                let _ = new.attachment.set(attachment);
            }
            Ok(unused)
        }
        Ok(Err(refusal)) => Err(refusal),
        Err(RecvTimeoutError::Timeout) => refuse("the check did not answer in time"),
        Err(RecvTimeoutError::Disconnected) => refuse("the check ended without an answer"),
    }
}

/// The last valid configuration and its origin.
#[derive(Clone, Debug)]
pub struct ConfigState {
    /// The configuration.
    pub document: ConfigDocument,
    /// Revision of the store at which the configuration was read.
    pub revision: i64,
    /// Origin of the configuration.
    pub source: recipe::Source,
    /// Whether the connection to the store is lost, in which case the configuration may be outdated.
    pub stale: bool,
}

/// Event of a [`ConfigStream`].
// `ConfigEvent` from `folkmoot-client` is not reused, because it is generic and does not expose the attachment.
#[derive(Clone, Debug)]
pub enum ConfigEventRecord {
    /// There is a new configuration.
    Changed {
        /// The previous configuration that this stream delivered; `None` in the first event.
        old: Option<ConfigDocument>,
        /// The new configuration.
        new: ConfigDocument,
        /// Paths of the values that differ.
        changed_paths: Vec<String>,
        /// Revision of the store at which the configuration was read.
        revision: i64,
        /// Origin of the configuration.
        source: recipe::Source,
    },
    /// The store has a new configuration, but it was rejected or cannot be parsed. The last valid one stays in use.
    Rejected {
        /// Revision of the store at which the configuration was read.
        revision: i64,
        /// Reason for the rejection.
        error: BridgeError,
    },
    /// The connection to the store was lost. The configuration stays in use and may be outdated.
    Stale,
    /// The connection to the store was restored.
    Fresh,
}

impl From<recipe::ConfigEvent<Document>> for ConfigEventRecord {
    fn from(event: recipe::ConfigEvent<Document>) -> Self {
        match event {
            recipe::ConfigEvent::Changed(change) => Self::Changed {
                old: change.old.as_deref().map(Into::into),
                new: (&*change.new).into(),
                changed_paths: change.changed_paths,
                revision: change.revision,
                source: change.source,
            },
            recipe::ConfigEvent::Rejected(rejection) => {
                Self::Rejected { revision: rejection.revision, error: rejection.error.into() }
            }
            recipe::ConfigEvent::Stale => Self::Stale,
            recipe::ConfigEvent::Fresh => Self::Fresh,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Configs {
    watch: recipe::ConfigWatch<Document>,
    /// Streams keep it too, because a change that is not confirmed would hold back the later ones.
    listener: Option<Arc<Listener>>,
}

impl Source for Configs {
    type Item = ConfigEventRecord;
    const QUICK: bool = true;

    async fn pull(&mut self) -> Option<Result<ConfigEventRecord>> {
        Some(self.watch.next().await.map(Into::into).map_err(Into::into))
    }
}

stream! {
    /// Follows a configuration. The first event has its current value. Intermediate values may be skipped, but the
    /// latest is always delivered.
    ConfigStream(Configs) -> ConfigEventRecord
}

/// A configuration namespace. It may be used in a forked child.
#[derive(Clone, Debug)]
pub struct Config {
    client: Client,
    namespace: String,
}

impl Client {
    /// Returns the configuration namespace with this name.
    pub fn config(&self, namespace: String) -> Config {
        Config { client: self.clone(), namespace }
    }
}

fn lookup(kind: Option<String>, profile: Option<String>) -> Result<recipe::Lookup> {
    let kind = kind.map(|name| name.parse()).transpose()?;
    Ok(recipe::Lookup { kind, profile })
}

impl Config {
    fn sdk(&self) -> Result<recipe::Config> {
        Ok(self.client.sdk()?.config(&self.namespace))
    }

    /// Returns an item or the value at a dotted path, or `None` if it does not exist. `kind` is `item` or `path`; see
    /// [`recipe::Lookup`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn get(
        &self,
        path: String,
        kind: Option<String>,
        profile: Option<String>,
    ) -> Result<Option<Bytes>, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.get_with(&path, &lookup(kind, profile)?).await?) }).await
    }

    /// Returns all items, and the revision at which they were read.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn items(&self) -> Result<(Vec<(String, Bytes)>, i64), BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.items().await?) }).await
    }

    /// Updates items or values at dotted paths atomically and returns the revision. `None` removes one. Fails with
    /// `CONFLICT` if an item was set after `based_on`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn publish(
        &self,
        items: Vec<(String, Option<Bytes>)>,
        options: PublishOptions,
        kind: Option<String>,
        profile: Option<String>,
    ) -> Result<i64, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async {
            let mut publish = config.publish().options(options).lookup(lookup(kind, profile)?);
            for (path, value) in items {
                publish = match value {
                    Some(value) => publish.set(path, value),
                    None => publish.remove(path),
                };
            }
            Ok(publish.commit().await?)
        })
        .await
    }

    /// See [`recipe::Config::history`].
    pub async fn history(&self) -> Result<Vec<recipe::Release>, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.history().await?) }).await
    }

    /// See [`recipe::Config::diff`].
    pub async fn diff(
        &self,
        before: Option<i64>,
        after: Option<i64>,
        show_secrets: bool,
    ) -> Result<Vec<recipe::ItemChange>, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.diff(before, after, show_secrets).await?) }).await
    }

    /// See [`recipe::Config::rollback`].
    pub async fn rollback(&self, to: Option<i64>, message: String) -> Result<recipe::Release, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.rollback(to, &message).await?) }).await
    }

    /// See [`recipe::Config::promote`].
    pub async fn promote(&self, message: String) -> Result<recipe::Release, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.promote(&message).await?) }).await
    }

    /// See [`recipe::Config::abort`].
    pub async fn abort(&self, message: String) -> Result<recipe::Release, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.abort(&message).await?) }).await
    }

    /// See [`recipe::Config::set_schema`].
    pub async fn set_schema(&self, schema: Option<String>) -> Result<(), BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.set_schema(schema.as_deref()).await?) }).await
    }

    /// See [`recipe::Config::schema`].
    pub async fn schema(&self) -> Result<Option<String>, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.schema().await?) }).await
    }

    /// See [`recipe::Config::readers`].
    pub async fn readers(&self) -> Result<Vec<recipe::ReaderStatus>, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async { Ok(config.readers().await?) }).await
    }

    /// See [`recipe::Config::wait`].
    pub async fn wait_for_readers(
        &self,
        revision: i64,
        timeout: Option<Duration>,
        rollback_on_reject: bool,
        min_readers: i64,
    ) -> Result<Vec<recipe::ReaderStatus>, BridgeError> {
        let Ok(min_readers) = min_readers.try_into() else {
            let text = format!("number of readers must not be negative min_readers={min_readers}");
            return Err(BridgeError::argument("min_readers", text));
        };

        let config = self.sdk()?;
        let mut wait = config.wait(revision).rollback_on_reject(rollback_on_reject).min_readers(min_readers);
        if let Some(timeout) = timeout {
            wait = wait.timeout(timeout);
        }
        ffi_future(async { Ok(wait.finish().await?) }).await
    }

    /// Reads the configuration once, as the text of a JSON object. It reports nothing, so it confirms no release.
    pub async fn read(&self, options: ConfigOptions) -> Result<String, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async {
            let watch = config.typed::<Document>().options(options).once().open().await?;
            Ok(ConfigDocument::from(&*watch.current()).json.to_string())
        })
        .await
    }

    /// Reads the configuration, and starts to follow it. Without a check, every configuration that can be parsed is
    /// accepted. Fails if neither the store, the cache nor another reader has a valid one.
    ///
    /// `on_change` puts each checked configuration into effect, one at a time, and the first one before this call
    /// returns. If it rejects one, it receives the last accepted configuration again.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn open(
        &self,
        options: ConfigOptions,
        check: Option<Arc<dyn ConfigCheck>>,
        on_change: Option<Arc<dyn ConfigCheck>>,
    ) -> Result<ConfigReader, BridgeError> {
        let config = self.sdk()?;
        ffi_future(async {
            let mut open = config.typed::<Document>().options(options);
            if let Some(check) = check {
                open = open.check(move |old, new: &Document| consult(&*check, old, new));
            }
            if on_change.is_some() {
                open = open.confirm_manually();
            }

            let watch = open.open().await?;
            let listener = match on_change {
                Some(callback) => Some(Arc::new(Listener::start(watch.clone(), callback).await?)),
                None => None,
            };
            Ok(ConfigReader(Arc::new(ArcSwapOption::from_pointee(Configs { watch, listener }))))
        })
        .await
    }
}

/// A configuration that is kept in sync with the store. Syncing ends once the reader and all its streams have been
/// stopped or dropped. In a forked child, it follows the store again from its first use on.
#[derive(Clone, Debug)]
pub struct ConfigReader(Arc<ArcSwapOption<Configs>>);

impl ConfigReader {
    /// Returns a new handle of the watch, whose first event is the current configuration. In a forked child, also
    /// starts the listener again. Fails after [`Self::stop`].
    fn copy(&self) -> Result<Configs> {
        let copy = self.0.load().as_deref().cloned();
        let Some(copy) = copy else { return Err(BridgeError::closed("the configuration")) };

        if let Some(listener) = &copy.listener {
            listener.resume(&copy.watch)?;
        }
        Ok(copy)
    }

    /// Returns the last valid configuration.
    pub fn current(&self) -> Result<ConfigDocument, BridgeError> {
        let document = self.copy()?.watch.current();
        Ok(ConfigDocument::from(&*document))
    }

    /// Returns the last valid configuration and its origin.
    pub fn state(&self) -> Result<ConfigState, BridgeError> {
        let mut copy = self.copy()?.watch;
        ffi_call(|| match copy.next().now_or_never() {
            Some(Ok(recipe::ConfigEvent::Changed(change))) => Ok(ConfigState {
                document: (&*change.new).into(),
                revision: change.revision,
                source: change.source,
                stale: copy.is_stale(),
            }),
            // This should not happen while the reader is open: a fresh copy always yields the current configuration
            // immediately.
            _ => Err(BridgeError::closed("the configuration")),
        })
    }

    /// Watches for changes. The first event carries the current configuration.
    pub fn watch(&self) -> Result<ConfigStream, BridgeError> {
        Ok(ConfigStream(Cell::new(self.copy()?)))
    }

    /// Stops this reader. Its streams continue until they are stopped.
    pub fn stop(&self) {
        self.0.store(None);
    }
}
