//! Reads the store's history in whole revisions, across compactions and restorations.

use folkmoot_admin::history;
use folkmoot_client::unstable::{ChangeCursor, KeyChange};
use folkmoot_client::{Client, Error, ErrorKind, Get, Header, Keys, Result};
use serde::{Deserialize, Serialize};

use super::event::{Event, now_ms};
use super::lookups::Lookups;
use super::recipes::{RECIPES_MAX, Recipes};
use super::selection::Selection;
use super::translate;

/// Length at which values are cut. No reader accepts a larger record of an instance, a run or a reader.
const VALUE_BYTES_MAX: u32 = 64 << 10;
/// Memory for the changes of one revision that takes several pages.
const REVISION_BYTES_MAX: usize = 32 << 20;
/// A store begins with revision 1, which has no changes.
const FIRST_CHANGE: i64 = 2;

/// The next event in the history of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub cluster_id: u64,
    pub revision: i64,
    /// Number of the revision's events that lie before the cursor.
    pub delivered: usize,
    /// A time before the next event. A restored store numbers its revisions anew, so only this still has a meaning.
    pub time_ms: i64,
}

/// The result of [`History::advance`].
#[derive(Default)]
pub(super) struct Step {
    /// Each event with the cursor after it.
    pub events: Vec<(Event, Cursor)>,
    /// Whether the history continues.
    pub more: bool,
}

/// Whole revisions of some ranges.
struct Page {
    changes: Vec<KeyChange>,
    /// The first revision after the page.
    end: i64,
    more: bool,
    compact_revision: i64,
    /// Whether the page has only a part of its single revision.
    is_cut: bool,
}

/// A reader of the events in the history.
pub(super) struct History {
    pub client: Client,
    pub selection: Selection,
    pub cursor: Cursor,
    /// The recipes just before the cursor; `None` after a jump.
    pub recipes: Option<Recipes>,
    /// Set if the client has noticed that the store went back.
    pub is_restored: bool,
    has_reported_overflow: bool,
}

impl History {
    pub fn at(client: &Client, selection: Selection, cursor: Cursor) -> Self {
        Self {
            client: client.clone(),
            selection,
            cursor: Cursor { revision: cursor.revision.max(FIRST_CHANGE), ..cursor },
            recipes: None,
            is_restored: false,
            has_reported_overflow: false,
        }
    }

    /// Begins at a time. Fails on etcd.
    pub async fn since(client: &Client, selection: Selection, since_ms: i64) -> Result<Self> {
        let revision = match selection.readable_key() {
            Some(key) => history::revision_since(client, &key, since_ms).await?,
            None => FIRST_CHANGE,
        };
        let cluster_id = client.cluster_id();
        let cursor = Cursor { cluster_id, revision, delivered: 0, time_ms: since_ms.saturating_sub(1) };
        Ok(Self::at(client, selection, cursor))
    }

    /// Begins after the current revision, whatever the clocks say.
    pub async fn now(client: &Client, selection: Selection) -> Result<Self> {
        let mut history = Self::at(client, selection, Cursor { time_ms: now_ms(), ..Cursor::default() });
        if let Some(Header { cluster_id, revision, .. }) = history.header().await? {
            history.cursor = Cursor { cluster_id, revision: revision + 1, ..history.cursor };
        }
        Ok(history)
    }

    /// Returns the state of the store; `None` if no range is selected.
    pub async fn header(&self) -> Result<Option<Header>> {
        let Some(key) = self.selection.readable_key() else { return Ok(None) };
        Ok(Some(self.client.get(Get::new(key).count_only()).await?.header))
    }

    /// Returns the ranges in which the next event can occur.
    pub fn ranges(&self) -> Vec<Keys> {
        self.recipes.as_ref().map(|recipes| recipes.ranges(&self.selection)).unwrap_or_default()
    }

    /// Reads the next page of events. After an error, the same call continues without loss.
    pub async fn advance(&mut self) -> Result<Step> {
        match self.read_step().await {
            Err(error) if error.kind() == ErrorKind::ClusterReset => {
                self.is_restored = true;
                Ok(Step { events: Vec::new(), more: true })
            }
            Err(error) if is_compacted(&error) => {
                let compact_revision = history::compact_revision(&self.client).await?;
                Ok(self.skip_compacted(compact_revision))
            }
            step => step,
        }
    }

    async fn read_step(&mut self) -> Result<Step> {
        let Some(header) = self.header().await? else { return Ok(Step::default()) };
        // The cursor is at most one revision ahead of the store that it has read.
        let has_gone_back = header.revision + 1 < self.cursor.revision;
        let is_other_store = header.cluster_id != self.cursor.cluster_id || has_gone_back;
        if self.is_restored || is_other_store {
            return self.enter_restored(header).await;
        }

        let start = self.cursor.revision;
        if self.recipes.is_none() {
            self.recipes = Some(Recipes::read(&self.client, &self.selection, start - 1).await?);
        }
        // There is no new change, but an overflow of the index may still have to be reported.
        if header.revision < start {
            return Ok(Step { events: self.translate(&[], start).await, more: false });
        }

        let mut page = read_page(&self.client, &self.ranges(), start).await?;
        // The page lacks the changes of the recipes that begin within it, so it is read again with their ranges.
        let wider =
            self.recipes.as_ref().and_then(|recipes| recipes.with_new(&self.selection, &page.changes));
        if let Some(wider) = &wider {
            let first = page;
            page = read_page(&self.client, &wider.ranges(&self.selection), start).await?;
            // Further recipes may begin behind the first page, and these ranges lack them too.
            if page.end > first.end {
                page.changes.retain(|change| change.revision < first.end);
                page.end = first.end;
                page.more = first.more;
            }
        }
        if page.compact_revision >= start {
            return Ok(self.skip_compacted(page.compact_revision));
        }

        if let (Some(recipes), Some(wider)) = (&mut self.recipes, wider) {
            recipes.has_overflowed |= wider.has_overflowed;
        }
        let mut events = self.translate(&page.changes, page.end).await;
        if page.is_cut {
            let text = format!("Events of revision {start} are missing, because it changes too many keys");
            events.push((Event::gap(&text), self.cursor));
        }
        Ok(Step { events, more: page.more })
    }

    /// Returns the events of whole revisions that lie beyond the cursor, and moves the cursor to the revision `end`.
    pub async fn translate(&mut self, changes: &[KeyChange], end: i64) -> Vec<(Event, Cursor)> {
        let lookups = Lookups::read(&self.client, &self.selection, changes).await;
        let recipes = self.recipes.get_or_insert_default();

        let mut events = Vec::new();
        for changes in changes.chunk_by(|one, other| one.revision == other.revision) {
            let revision = changes[0].revision;
            let before = self.cursor;
            // A saved position may lie between two events of one revision.
            let delivered = if before.revision == revision { before.delivered } else { 0 };
            let time_ms = changes[0].revision_meta.time_ms.unwrap_or_default().max(before.time_ms);
            self.cursor = Cursor { revision: revision + 1, delivered: 0, time_ms, ..before };

            let all = translate::revision(&self.selection, recipes, &lookups, changes);
            let count = all.len();
            for (index, event) in all.into_iter().enumerate().skip(delivered) {
                let is_last = index + 1 == count;
                let after =
                    if is_last { self.cursor } else { Cursor { revision, delivered: index + 1, ..before } };
                events.push((event, after));
            }
        }
        if self.cursor.revision != end {
            self.cursor = Cursor { revision: end, delivered: 0, ..self.cursor };
        }

        if recipes.has_overflowed && !self.has_reported_overflow {
            self.has_reported_overflow = true;
            let text = format!(
                "Events of some recipes are missing, because the index has more than {RECIPES_MAX}, or very long \
                 names. Select a subject to see them"
            );
            events.push((Event::gap(&text), self.cursor));
        }
        events
    }

    /// Continues after the revision of a compaction, whose own changes have lost their previous values.
    fn skip_compacted(&mut self, compact_revision: i64) -> Step {
        if compact_revision < self.cursor.revision {
            return Step { events: Vec::new(), more: true };
        }
        let text = format!(
            "Events up to revision {compact_revision} are missing, because the history was compacted"
        );
        self.jump(Cursor { revision: compact_revision + 1, ..self.cursor }, &text)
    }

    /// Continues in a restored store, with the first change after the last one that was read.
    async fn enter_restored(&mut self, header: Header) -> Result<Step> {
        let since_ms = self.cursor.time_ms.saturating_add(1);
        let restored = Self::since(&self.client, self.selection.clone(), since_ms).await?;
        self.is_restored = false;

        let text = "The store was restored or replaced, so earlier events may be missing or undone";
        Ok(self.jump(Cursor { cluster_id: header.cluster_id, ..restored.cursor }, text))
    }

    /// Moves the cursor, and reports the gap.
    pub fn jump(&mut self, cursor: Cursor, reason: &str) -> Step {
        self.cursor = Cursor { delivered: 0, ..cursor };
        self.recipes = None;
        Step { events: vec![(Event::gap(reason), self.cursor)], more: true }
    }
}

pub(super) fn is_compacted(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Compacted { .. })
}

/// Reads changes from the revision `start` on. An event may depend on all changes of its revision, so a page never ends
/// within one.
async fn read_page(client: &Client, ranges: &[Keys], start: i64) -> Result<Page> {
    let mut changes = Vec::new();
    let mut bytes = 0;
    let mut from = ChangeCursor::from(start);
    loop {
        let part = client.changes(ranges, from, VALUE_BYTES_MAX).await?;
        from = part.next;
        bytes += part.changes.iter().map(size_bytes).sum::<usize>();
        changes.extend(part.changes);

        let is_within_first = part.more && from.revision == start;
        let is_cut = is_within_first && bytes > REVISION_BYTES_MAX;
        if is_within_first && !is_cut {
            continue;
        }

        // The next page reads an unfinished revision again, unless that one is too large and was cut.
        let end = if is_cut { start + 1 } else { from.revision };
        changes.retain(|change| change.revision < end);
        return Ok(Page { changes, end, more: part.more, compact_revision: part.compact_revision, is_cut });
    }
}

fn size_bytes(change: &KeyChange) -> usize {
    let values = change.value.iter().chain(&change.previous).map(|value| value.len());
    size_of::<KeyChange>() + change.key.len() + values.sum::<usize>()
}
