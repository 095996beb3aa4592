//! Delivers each new event once and in order, through outages, compactions and restorations.

use std::collections::VecDeque;
use std::time::Duration;

use folkmoot_client::unstable::{KeyChange, RevisionMeta};
use folkmoot_client::{Client, Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::event::{Event, now_ms};
use super::history::{Cursor, History, Step, is_compacted};
use super::members::Members;
use super::recipes::Recipes;
use super::selection::Selection;
use super::watches::{Purpose, Watches};
use crate::scope::Scope;

/// Interval of the requests for the events of members, which no watch reports. It also bounds each wait for a change.
const IDLE_INTERVAL: Duration = Duration::from_secs(3);
/// Least time between two reads of the history, so that one read serves many changes of a busy store.
const READ_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The place after an event, at which another [`Follower`] with the same scope and selector can continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    history: Cursor,
    /// Time of the next event of a member.
    members_ms: i64,
}

/// The first event of a [`Follower`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The next one that happens. Only this works on etcd.
    Now,
    /// The first one at or after a time, in milliseconds since 1970.
    Since(i64),
    /// The one at a position.
    At(Position),
}

/// An endless sequence of events. Where some are missing, it has an event of the kind [`Gap`](super::EventKind::Gap).
///
/// On etcd, events have no time and no author, and only those of one subject are in order.
pub struct Follower {
    history: History,
    members: Members,
    watches: Watches,
    /// Events that were read and not yet returned. The history is read only while this is empty.
    ready: VecDeque<(Event, Cursor)>,
    position: Position,
    /// Whether the last read has reached the end of the history, or has failed.
    is_caught_up: bool,
    is_in_outage: bool,
    next_read: Instant,
    next_poll: Instant,
}

impl Follower {
    /// Begins to follow the subjects that `selector` names, or all, within `scope`.
    ///
    /// # Errors
    /// Fails if the store is unreachable, and on etcd for any start but [`Start::Now`].
    pub async fn new(client: &Client, scope: &Scope, selector: Option<&str>, start: Start) -> Result<Self> {
        let selection = Selection::new(scope, selector);
        // This request only probes whether the store has a history with times.
        let purpose = match History::since(client, selection.clone(), now_ms()).await {
            Ok(_) => Purpose::Wake,
            Err(error) if error.is_unsupported_by_store() && start == Start::Now => Purpose::Deliver,
            Err(error) => return Err(error),
        };

        let (history, members_ms) = match start {
            Start::Now => (History::now(client, selection).await?, now_ms()),
            Start::Since(since_ms) => (History::since(client, selection, since_ms).await?, since_ms),
            Start::At(position) => (History::at(client, selection, position.history), position.members_ms),
        };
        Ok(Self {
            members: Members::new(client, &history.selection, members_ms),
            watches: Watches::new(purpose),
            ready: VecDeque::new(),
            position: Position { history: history.cursor, members_ms },
            history,
            is_caught_up: false,
            is_in_outage: false,
            next_read: Instant::now(),
            next_poll: Instant::now(),
        })
    }

    /// Returns the place after the last event that [`Follower::next`] has returned; `None` on etcd.
    pub fn position(&self) -> Option<Position> {
        (self.watches.purpose == Purpose::Wake).then_some(self.position)
    }

    /// Waits for the next event. Returns `None` after a read without one, because the position may have advanced.
    ///
    /// An outage is logged, and the call retries until it ends.
    ///
    /// # Errors
    /// Fails if a retry cannot help, as after the user has lost a permission.
    ///
    /// # Cancel safety
    /// After the future was dropped, only [`Follower::position`] may be called.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        if let Some(event) = self.pop() {
            return Ok(Some(event));
        }

        let step = match self.watches.purpose {
            Purpose::Wake => self.read_history().await,
            Purpose::Deliver => self.read_watches().await,
        };
        match step {
            Ok(step) => {
                if self.is_in_outage {
                    tracing::warn!("store is reachable again, events continue");
                }
                self.is_in_outage = false;
                self.is_caught_up = !step.more;
                self.ready.extend(step.events);
            }
            Err(error) if is_transient(&error) => {
                if !self.is_in_outage {
                    tracing::warn!(%error, "store is unavailable, events will continue when it returns");
                }
                self.is_in_outage = true;
                // The events of members explain an outage, so they must not wait for its end.
                self.is_caught_up = true;
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
        Ok(self.pop())
    }

    /// Removes the oldest event that is ready, and advances the position.
    fn pop(&mut self) -> Option<Event> {
        let of_member = match self.ready.front() {
            Some((next, _)) => self.members.pop_before(next),
            None if self.is_caught_up => self.members.pop(),
            // The unread history may have older events than those of the members.
            None => None,
        };
        if let Some(event) = of_member {
            let after_ms = event.time_ms.unwrap_or_default().saturating_add(1);
            self.position.members_ms = self.position.members_ms.max(after_ms);
            return Some(event);
        }

        let next = self.ready.pop_front();
        self.position.history = next.as_ref().map_or(self.history.cursor, |(_, cursor)| *cursor);
        next.map(|(event, _)| event)
    }

    /// Reads the next page of the history. At its end, first waits for a change.
    async fn read_history(&mut self) -> Result<Step> {
        if self.is_caught_up && !self.is_in_outage {
            self.wait_for_change().await?;
            sleep_until(self.next_read).await;
        }
        if Instant::now() >= self.next_poll {
            // A member that is silent now reports its events later.
            self.members.poll().await;
            self.next_poll = Instant::now() + IDLE_INTERVAL;
        }

        self.next_read = Instant::now() + READ_INTERVAL;
        let step = self.history.advance().await?;
        // The cursor has jumped, so the watches may belong to a store that has been restored since.
        if self.history.recipes.is_none() {
            self.watches.clear();
        }
        Ok(step)
    }

    /// Waits until a watch reports a change that was not read yet, or until the members are due.
    async fn wait_for_change(&mut self) -> Result<()> {
        let revision = self.history.cursor.revision;
        self.watches.cover(&self.history.client, self.history.ranges(), revision).await?;

        while let Ok(item) = timeout_at(self.next_poll, self.watches.next()).await {
            match item {
                Ok(batch) if batch.revision >= revision => break,
                Err(error) if error.kind() == ErrorKind::ClusterReset => {
                    self.history.is_restored = true;
                    break;
                }
                // An overflow also shows that there are changes.
                Err(error) if matches!(error.kind(), ErrorKind::Overflow { .. }) => break,
                // The next wait starts a failed watch again. A lasting cause also fails the read of the history.
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Takes the next changes from the watches, on a store that has no other history.
    async fn read_watches(&mut self) -> Result<Step> {
        let error = match self.next_batch().await {
            Err(error) if is_compacted(&error) || error.kind() == ErrorKind::ClusterReset => error,
            step => return step,
        };

        self.watches.clear();
        // Revision 0 makes the next call begin at the current one.
        let cursor = Cursor { revision: 0, ..self.history.cursor };
        Ok(self.history.jump(cursor, &format!("Events may be missing, because a watch has ended: {error}")))
    }

    /// Waits for the next batch of any watch, and translates it.
    async fn next_batch(&mut self) -> Result<Step> {
        let history = &mut self.history;
        if history.cursor.revision == 0 {
            history.cursor = History::now(&history.client, history.selection.clone()).await?.cursor;
        }
        let revision = history.cursor.revision;
        if history.recipes.is_none() {
            history.recipes = Some(Recipes::read(&history.client, &history.selection, revision - 1).await?);
        }

        // The cursor follows the last batch, so the watch of a new recipe begins right after its record.
        self.watches.cover(&history.client, history.ranges(), revision).await?;
        let batch = self.watches.next().await?;
        let changes: Vec<_> = batch.events.into_iter().map(change_of).collect();
        Ok(Step { events: history.translate(&changes, batch.revision + 1).await, more: true })
    }
}

/// Returns whether the same read may succeed later.
pub fn is_transient(error: &Error) -> bool {
    let kind = error.kind();
    kind.is_retryable()
        || kind.maybe_applied()
        || matches!(kind, ErrorKind::ResourceExhausted | ErrorKind::ClusterReset)
}

fn change_of(event: folkmoot_client::Event) -> KeyChange {
    let is_put = event.kind == folkmoot_client::EventKind::Put;
    // A deletion carries neither the lease nor the create revision of its key.
    let stored = if is_put { &event.kv } else { event.prev.as_ref().unwrap_or(&event.kv) };
    let create_revision = stored.create_revision;
    let lease = stored.lease;

    KeyChange {
        key: event.kv.key,
        revision: event.kv.mod_revision,
        create_revision,
        lease,
        value: is_put.then_some(event.kv.value),
        previous: event.prev.map(|previous| previous.value),
        is_truncated: false,
        revision_meta: RevisionMeta::default(),
    }
}
