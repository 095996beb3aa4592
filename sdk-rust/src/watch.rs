//! Watches deliver every change to the watched keys exactly once, in order, grouped by revision.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::kv::{Event, Header, Keys};
use crate::namespace::Namespace;
use crate::outage::Acceptance;
use crate::watch_hub::queue::{Item, Pop, Queue};
use crate::watch_hub::{Spec, Subscription};

/// A member replays thousands of revisions at once, and those that don't fit are sent again.
const BATCHES_MAX: usize = 16_384;
/// A recipe starts at the current revision, and a process can have many.
const RECIPE_BATCHES_MAX: usize = 1024;
const BYTES_MAX: usize = 64 << 20;
/// Limits both the buffer of a recipe's watch and a single revision in it.
const RECIPE_BYTES_MAX: usize = 16 << 20;

/// All changes of the watched keys at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct WatchBatch {
    /// Member that sent the batch, and the store's revision at that time. That revision may be later than the batch's
    /// own.
    pub header: Header,
    /// Revision of the changes.
    pub revision: i64,
    /// The changes, in the order in which the transaction made them.
    ///
    /// Empty for a progress notification, which only confirms that all changes up to this revision have been delivered.
    /// See [`WatchBuilder::progress`].
    pub events: Vec<Event>,
}

impl IntoIterator for WatchBatch {
    type Item = Event;
    type IntoIter = std::vec::IntoIter<Event>;

    fn into_iter(self) -> Self::IntoIter {
        self.events.into_iter()
    }
}

/// Policy for a consumer that is slower than the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenFull {
    /// Pauses the watch until the consumer catches up, then resumes where it stopped. If the missed history has been
    /// compacted by then, the watch ends with [`Compacted`](crate::ErrorKind::Compacted).
    #[default]
    Wait,
    /// Ends the watch with [`Overflow`](crate::ErrorKind::Overflow).
    Fail,
}

/// The maximum number of unread batches, and their maximum total size in bytes.
pub(crate) type BufferLimits = (usize, usize);

/// Options of a watch as one record, for language bindings.
#[cfg_attr(feature = "unstable", visibility::make(pub))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub(crate) struct WatchOptions {
    /// First revision to deliver; `None` starts with the next change.
    pub from_revision: Option<i64>,
    /// Includes the previous key and value in each event.
    pub prev: bool,
    /// Leaves out puts.
    pub no_puts: bool,
    /// Leaves out deletions.
    pub no_deletes: bool,
    /// Also delivers progress notifications: empty batches with the revision up to which all changes were sent.
    pub progress: bool,
    /// Ends the watch if the consumer is too slow, instead of pausing it.
    pub fail_when_full: bool,
    /// Buffer limits for the consumer, as `(batches, bytes)`.
    pub buffer: Option<BufferLimits>,
}

/// Options of a new watch.
#[derive(Clone, Debug)]
#[must_use = "nothing is watched until it is opened"]
pub struct WatchBuilder {
    client: Client,
    keys: Keys,
    options: WatchOptions,
    reports_connection: bool,
}

impl Client {
    /// Returns a builder for a watch of these keys.
    pub fn watch(&self, keys: impl Into<Keys>) -> WatchBuilder {
        WatchBuilder {
            client: self.clone(),
            keys: keys.into(),
            options: WatchOptions::default(),
            reports_connection: false,
        }
    }

    /// Returns the number of open watch streams.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn watch_stream_count(&self) -> usize {
        self.process_state().map_or(0, |state| state.hub.stream_count())
    }
}

impl WatchBuilder {
    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: WatchOptions) -> Self {
        self.options = options;
        self
    }

    /// Starts with the changes of this revision. By default, the watch starts with the next change.
    pub fn from_revision(mut self, revision: i64) -> Self {
        self.options.from_revision = Some(revision);
        self
    }

    /// Includes the previous key and value in each event, as [`Event::prev`].
    pub fn prev(mut self) -> Self {
        self.options.prev = true;
        self
    }

    /// Leaves out puts.
    pub fn no_puts(mut self) -> Self {
        self.options.no_puts = true;
        self
    }

    /// Leaves out deletions.
    pub fn no_deletes(mut self) -> Self {
        self.options.no_deletes = true;
        self
    }

    /// Also delivers progress notifications: empty batches with the revision up to which all changes were sent.
    pub fn progress(mut self) -> Self {
        self.options.progress = true;
        self
    }

    /// Sets the policy for a slow consumer; [`WhenFull::Wait`] by default.
    pub fn when_full(mut self, policy: WhenFull) -> Self {
        self.options.fail_when_full = policy == WhenFull::Fail;
        self
    }

    /// Sets how much is buffered for the consumer; 16,384 batches and 64 MiB by default.
    ///
    /// A single batch is allowed to exceed the byte limit.
    pub fn buffer(mut self, batches: usize, bytes: usize) -> Self {
        self.options.buffer = Some((batches, bytes));
        self
    }

    /// Also reports when the watch loses or regains its connection to the store.
    pub(crate) fn report_connection(mut self) -> Self {
        self.reports_connection = true;
        self
    }

    /// Starts the watch.
    ///
    /// Without a start revision, the watch delivers all changes made after this call has returned, and possibly some
    /// made during the call.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the start revision is less than 1.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn open(self) -> Result<Watcher> {
        let next = match self.options.from_revision {
            Some(revision) if revision < 1 => {
                return Err(Error::invalid(format!("start revision must be at least 1 revision={revision}")));
            }
            Some(revision) => revision,
            // Use an explicit revision rather than 0 ("latest"). With 0, a stream that broke before its first event
            // would have no revision to resume from.
            None => self.client.revision(&self.keys).await? + 1,
        };
        let revision_bytes_max = usize::MAX;
        self.start(next, revision_bytes_max)
    }

    /// Waits for the first change after `revision`. Meanwhile calls `report` with each new state of the connection.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn until_change(self, revision: i64, mut report: impl FnMut(bool)) -> Result<()> {
        let mut watcher = self.report_connection().open_at(revision + 1)?;
        while let Some(delivery) = std::future::poll_fn(|cx| watcher.poll_delivery(cx)).await {
            match delivery? {
                Delivery::Connected(is_connected) => report(is_connected),
                Delivery::Batch(batch) if batch.events.is_empty() => {}
                Delivery::Batch(_) => return Ok(()),
            }
        }
        Err(Error::closed("the watch"))
    }

    /// Starts the watch of a recipe. A huge revision counts as compacted, so that the recipe reads its keys again.
    pub(crate) fn open_at(self, next: i64) -> Result<Watcher> {
        self.buffer(RECIPE_BATCHES_MAX, RECIPE_BYTES_MAX).start(next, RECIPE_BYTES_MAX)
    }

    /// Starts the watch at the revision `next`. A revision with more than `revision_bytes_max` ends it as compacted.
    fn start(self, next: i64, revision_bytes_max: usize) -> Result<Watcher> {
        let state = self.client.process_state()?;
        let (key, end) = self.keys.wire(self.client.keys());
        let WatchOptions { prev, no_puts, no_deletes, progress, fail_when_full, .. } = self.options;
        let acceptance = Acceptance::default();
        // Unless the caller has named the revision, it comes from a read of the same keys.
        if self.options.from_revision.is_none() {
            acceptance.record();
        }
        let spec = Spec {
            key,
            end,
            prev,
            no_puts,
            no_deletes,
            progress,
            fail_when_full,
            revision_bytes_max,
            acceptance,
        };

        let (batches_max, bytes_max) = self.options.buffer.unwrap_or((BATCHES_MAX, BYTES_MAX));
        let queue = Queue::new(batches_max, bytes_max, self.reports_connection);
        let subscription = state.hub.subscribe(spec, next, queue);
        Ok(Watcher { subscription, keys: self.client.keys().clone(), ended: false })
    }
}

/// A running watch: a stream of [`WatchBatch`]es that continues after connection failures.
///
/// The last item is an error that explains why it ended, such as [`Compacted`](crate::ErrorKind::Compacted),
/// [`Overflow`](crate::ErrorKind::Overflow), [`ClusterReset`](crate::ErrorKind::ClusterReset) or
/// [`Closed`](crate::ErrorKind::Closed). Dropping the watcher ends the watch.
///
/// # Cancel safety
/// The future of `next()` may be dropped at any time; nothing is lost.
#[derive(Debug)]
pub struct Watcher {
    subscription: Subscription,
    keys: Namespace,
    ended: bool,
}

/// An internal watch item: either a batch or a change in connection status.
#[derive(Debug)]
pub(crate) enum Delivery {
    Batch(WatchBatch),
    Connected(bool),
}

impl Watcher {
    /// Converts an item from the protocol's types, and removes the namespace from its keys.
    fn delivery_of(&self, item: Item) -> Delivery {
        match item {
            Item::Batch(batch, header) => {
                let header = Header::from(Some(header));
                let events = batch.events.into_iter().map(|event| Event::from_wire(event, &self.keys));
                Delivery::Batch(WatchBatch { header, revision: batch.revision, events: events.collect() })
            }
            Item::Progress(header) => {
                let header = Header::from(Some(header));
                Delivery::Batch(WatchBatch { header, revision: header.revision, events: Vec::new() })
            }
            Item::Connected(connected) => Delivery::Connected(connected),
        }
    }

    /// Polls for the next batch or change of the connection. Returns the error that ended the watch once, and then
    /// `None`.
    pub(crate) fn poll_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Delivery>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.subscription.is_forked() {
            self.ended = true;
            return Poll::Ready(Some(Err(Error::forked())));
        }

        match ready!(self.subscription.queue.poll_pop(cx)) {
            Pop::Item { item, resume } => {
                // The watch was paused by a full queue, which is half empty now.
                if resume {
                    self.subscription.resume();
                }
                Poll::Ready(Some(Ok(self.delivery_of(item))))
            }
            Pop::End(error) => {
                self.ended = true;
                Poll::Ready(error.map(Err))
            }
        }
    }
}

impl Stream for Watcher {
    type Item = Result<WatchBatch>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.poll_delivery(cx)) {
                Some(Ok(Delivery::Batch(batch))) => return Poll::Ready(Some(Ok(batch))),
                Some(Ok(Delivery::Connected(_))) => {}
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}
