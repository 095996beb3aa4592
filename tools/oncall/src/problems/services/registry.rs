//! Reads the facts of all services, and keeps them current.
//!
//! Each page changes the facts and the position together, so a cancelled update continues where it has stopped.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use folkmoot_admin::history;
use folkmoot_client::unstable::{ChangeCursor, GetOptions, Pages, registry};
use folkmoot_client::{Keys, Result};
use tokio::time::{Instant, timeout};

use super::facts::Service;
use super::{ROOT, is_readable, parse_key};
use crate::problems::index::{Fingerprint, too_large};
use crate::problems::{Round, is_remembered, millis};
use crate::subject::Subject;

/// Most memory of all facts.
const BYTES_MAX: usize = 64 << 20;
/// The largest record that the registry reads.
const RECORD_BYTES_MAX: u32 = 64 << 10;
/// The recent history may take this many times as long as the instances, if a round gives it less.
const HISTORY_TIME_FACTOR: u32 = 2;

/// The facts about all readable services.
pub(super) struct Registry {
    pub services: BTreeMap<Subject, Service>,
    /// Length of the history that the services hold.
    pub window: Duration,
    /// Time from which the history is held, if the earlier part was given up.
    pub history_begins_ms: Option<i64>,
    /// Number of responses that the facts contain.
    pub pages: u64,
    /// Time that the pages of instances have taken.
    pub read_time: Duration,
    /// Whether the facts have exceeded their memory, and were dropped.
    pub is_too_large: bool,
    ranges: Vec<Keys>,
    stage: Stage,
    /// The ranges that the stage has not finished.
    unread: VecDeque<Keys>,
    /// Revision before the first page.
    first_revision: i64,
    /// The revision of each page of instances, by the start of its range. A store reads its newest revision fastest.
    page_revisions: BTreeMap<Bytes, i64>,
    fingerprints: Vec<Fingerprint>,
    /// Whether the ranges have any key, or any deleted one.
    has_traces: bool,
}

/// The next step of a [`Registry`]. The first three make up its first read.
#[derive(Clone)]
enum Stage {
    Instances,
    Departures {
        resume: Option<Bytes>,
    },
    Window {
        cursor: Option<ChangeCursor>,
        time_left: Duration,
    },
    /// Read the changes from here.
    Follow(ChangeCursor),
    /// The store has never had an instance. Reading again is cheaper than a search among the writes of other
    /// applications.
    Reload,
    /// The store has no history.
    Compare,
}

impl Registry {
    pub fn new(round: &Round<'_>, window: Duration) -> Self {
        let ranges = round.scope.within(ROOT);
        let fingerprint =
            |keys: &Keys| Fingerprint { keys: keys.clone(), revision: round.revision, count: 0 };
        Self {
            services: BTreeMap::new(),
            window,
            history_begins_ms: None,
            pages: 0,
            read_time: Duration::ZERO,
            is_too_large: false,
            stage: Stage::Instances,
            unread: ranges.clone().into(),
            first_revision: round.revision,
            page_revisions: BTreeMap::new(),
            fingerprints: ranges.iter().map(fingerprint).collect(),
            has_traces: false,
            ranges,
        }
    }

    /// Returns whether the next update may have to read all instances again.
    pub fn cannot_follow(&self) -> bool {
        self.is_too_large || matches!(self.stage, Stage::Compare)
    }

    /// Brings the facts up to the revision of the round.
    pub async fn update(&mut self, round: &Round<'_>, expected: &BTreeMap<Subject, usize>) -> Result<()> {
        let is_outdated = match self.stage {
            Stage::Reload => true,
            Stage::Compare => !Fingerprint::all_hold(&self.fingerprints, round.client).await?,
            _ => self.is_too_large,
        };
        if is_outdated {
            self.restart(round);
        }

        let mut revision = round.revision;
        loop {
            match self.stage.clone() {
                Stage::Instances => self.read_instances(round).await?,
                Stage::Departures { resume } => self.read_departures(round, expected, resume).await?,
                Stage::Window { cursor, time_left } => self.read_window(round, cursor, time_left).await?,
                Stage::Follow(cursor) => {
                    // The pages agree with each other only from the revision of the last one.
                    revision = revision.max(self.page_revisions.values().next_back().copied().unwrap_or(0));
                    if cursor.revision > revision {
                        self.page_revisions.clear();
                        return Ok(());
                    }
                    self.read_changes(round, cursor).await?;
                }
                Stage::Reload | Stage::Compare => return Ok(()),
            }
        }
    }

    /// Moves on to `revision`, up to which no instance has changed.
    pub fn skip_to(&mut self, revision: i64) {
        if let Stage::Follow(cursor) = &mut self.stage
            && cursor.revision <= revision
        {
            *cursor = (revision + 1).into();
        }
    }

    fn restart(&mut self, round: &Round<'_>) {
        *self = Self { pages: self.pages, ..Self::new(round, self.window) };
    }

    /// Drops the steps before the window, and the services that can no longer have a problem.
    pub fn forget_old_facts(
        &mut self,
        round: &Round<'_>,
        expected: &BTreeMap<Subject, usize>,
        window_begins_ms: i64,
    ) {
        self.services.retain(|subject, service| {
            service.forget_steps_before(window_begins_ms);
            // The absence of a declared service stays a problem, however old it is.
            if expected.contains_key(subject) {
                return true;
            }

            service.departure.take_if(|departure| !round.has_history_of(departure.at.revision));
            !service.is_vacant() || is_remembered(service.departure_ms(), round.now_ms)
        });
    }

    /// Returns the facts of the service that a key belongs to, and the id of the instance.
    fn service_of<'a>(&mut self, key: &'a [u8], round: &Round<'_>) -> Option<(&mut Service, &'a str)> {
        let (subject, id) = parse_key(key)?;
        let service = match self.services.entry(subject) {
            Entry::Vacant(new) if !is_readable(new.key(), round) => return None,
            entry => entry.or_default(),
        };
        Some((service, id))
    }

    /// Reads the instances of the first unread range.
    async fn read_instances(&mut self, round: &Round<'_>) -> Result<()> {
        let Some(keys) = self.unread.front() else {
            self.unread = self.ranges.clone().into();
            self.stage = Stage::Departures { resume: None };
            return Ok(());
        };
        let range = self.ranges.len() - self.unread.len();
        let mut pages = Pages::new(round.client, keys.clone(), GetOptions::default());

        loop {
            let start = Instant::now();
            let Some(page) = pages.next().await? else { return Ok(()) };
            pages.unpin();
            for kv in &page.kvs {
                if let Some((service, id)) = self.service_of(&kv.key, round) {
                    service.add(id, kv.mod_revision, registry::read(kv));
                }
            }
            self.fingerprints[range].count += page.kvs.len() as i64;
            self.has_traces |= !page.kvs.is_empty();

            let (first_key, _) = self.unread[0].bounds();
            self.page_revisions.insert(first_key, page.header.revision);
            self.unread.pop_front();
            if let Some(rest) = pages.rest() {
                self.unread.push_front(rest.clone());
            }
            self.read_time += start.elapsed();
            self.end_page(round)?;
        }
    }

    /// Reads a page with the last deletion of each service.
    async fn read_departures(
        &mut self,
        round: &Round<'_>,
        expected: &BTreeMap<Subject, usize>,
        resume: Option<Bytes>,
    ) -> Result<()> {
        let Some(keys) = self.unread.front() else {
            let time_left = round.time_for_history().max(self.read_time * HISTORY_TIME_FACTOR);
            self.stage =
                if self.has_traces { Stage::Window { cursor: None, time_left } } else { Stage::Reload };
            return Ok(());
        };
        let from_revision = 1;
        let newest_per_folder = true;
        let page = match round.client.deletions(keys, from_revision, newest_per_folder, resume).await {
            Err(error) if error.is_unsupported_by_store() => {
                self.stage = Stage::Compare;
                return Ok(());
            }
            page => page?,
        };

        self.has_traces |= !page.deletions.is_empty();
        for deletion in &page.deletions {
            let is_wanted = is_remembered(deletion.revision_meta.time_ms, round.now_ms)
                || parse_key(&deletion.key).is_some_and(|(subject, _)| expected.contains_key(&subject));
            if is_wanted && let Some((service, id)) = self.service_of(&deletion.key, round) {
                service.add_departure(id, deletion);
            }
        }

        if page.resume.is_none() {
            self.unread.pop_front();
        }
        self.stage = Stage::Departures { resume: page.resume };
        self.end_page(round)
    }

    /// Reads a page of the changes before the first revision.
    async fn read_window(
        &mut self,
        round: &Round<'_>,
        cursor: Option<ChangeCursor>,
        time_left: Duration,
    ) -> Result<()> {
        let start = Instant::now();
        let last_revision = self.first_revision;
        let follow = Stage::Follow((last_revision + 1).into());
        let read = async {
            let begins_ms = round.now_ms.saturating_sub(millis(self.window));
            let cursor: ChangeCursor = match cursor {
                Some(cursor) => cursor,
                None => history::revision_since(round.client, &self.ranges[0], begins_ms).await?.into(),
            };
            if round.is_quiet_since(cursor.revision - 1) {
                return Ok(None);
            }
            round.client.changes(&self.ranges, cursor, RECORD_BYTES_MAX).await.map(Some)
        };
        let Ok(page) = timeout(time_left, read).await else {
            // The steps of a service must reach the present without a gap, so a part of them is useless.
            self.give_up_history(round);
            self.stage = follow;
            return Ok(());
        };
        let Some(page) = page? else {
            self.stage = follow;
            return Ok(());
        };

        for change in page.changes.iter().filter(|change| change.revision <= last_revision) {
            if let Some((service, id)) = self.service_of(&change.key, round) {
                service.recall(id, change);
            }
        }
        self.stage = if page.next.revision > last_revision {
            follow
        } else {
            Stage::Window { cursor: Some(page.next), time_left: time_left.saturating_sub(start.elapsed()) }
        };
        self.end_page(round)
    }

    /// Applies a page of the changes after the first revision.
    async fn read_changes(&mut self, round: &Round<'_>, cursor: ChangeCursor) -> Result<()> {
        let page = round.client.changes(&self.ranges, cursor, RECORD_BYTES_MAX).await?;
        // A compaction has removed unread changes, or the records that they replaced.
        if page.compact_revision >= cursor.revision {
            self.restart(round);
            self.first_revision = page.revision;
            return Ok(());
        }

        for change in &page.changes {
            let page_of_key = self.page_revisions.range::<Bytes, _>(..=&change.key).next_back();
            let is_counted = page_of_key.is_some_and(|(_, revision)| change.revision <= *revision);
            match self.service_of(&change.key, round) {
                Some((service, id)) if is_counted => service.remember(id, change),
                Some((service, id)) => service.apply(id, change),
                None => {}
            }
        }
        self.stage = Stage::Follow(page.next);
        self.end_page(round)
    }

    /// Counts a page, and bounds the memory. The least useful facts go first.
    fn end_page(&mut self, round: &Round<'_>) -> Result<()> {
        self.pages += 1;
        if self.bytes_held() <= BYTES_MAX {
            return Ok(());
        }

        self.services.values_mut().filter(|service| service.is_calm()).for_each(Service::forget_steps);
        if self.bytes_held() > BYTES_MAX {
            self.give_up_history(round);
        }
        if self.bytes_held() > BYTES_MAX {
            self.services.clear();
            self.page_revisions.clear();
            self.is_too_large = true;
        }
        self.check_size()
    }

    pub fn check_size(&self) -> Result<()> {
        if self.is_too_large { Err(too_large(BYTES_MAX)) } else { Ok(()) }
    }

    fn give_up_history(&mut self, round: &Round<'_>) {
        self.services.values_mut().for_each(Service::forget_steps);
        self.history_begins_ms = Some(round.now_ms);
    }

    pub fn bytes_held(&self) -> usize {
        let bytes = |(subject, service): (&Subject, &Service)| {
            subject.namespace.len() + subject.name.len() + service.bytes_held()
        };
        self.services.iter().map(bytes).chain(self.page_revisions.keys().map(Bytes::len)).sum()
    }
}
