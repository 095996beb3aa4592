//! Sends the requests of `folkmoot agent --on-demand`. It checks the keys that it receives, and keeps no records.
//!
//! The originals are `tools/agent/src/catalog/follower.rs`, and the SDK's watch stream and record watches.

use std::convert::Infallible;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::mvccpb::event::EventType;
use pb::watch_request::RequestUnion;
use prost::Message;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, interval_at, sleep, timeout};

use super::group::Progress;
use super::{NAMESPACE, RANGE, TXN, id, key, next, range, unary};
use crate::scenario::Error;
use crate::scenario::fleet::model::{FOLLOWED, Id, Instance, RESIDENTS, service_name};
use crate::scenario::fleet::store::{Backoff, up_to};
use crate::scenario::fleet::tally::Tally;
use crate::wire::{CallError, Channel, Incoming, Method, Outgoing, frame};

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Mean pause after a read that has timed out.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(25);
/// Mean pause between two searches and comparisons of one service.
const SEARCH_PAUSE: Duration = Duration::from_secs(225);
/// Mean pause between those of two services after an outage or a restart.
const COMPARE_PAUSE: Duration = Duration::from_secs(5);
/// The ids of a stream begin with the services. The host's own records follow.
const FIRST_WATCH_ID: i64 = 1;

pub struct SimulatedAgent {
    views: Vec<View>,
    /// The records of this host, which the agent watches for changes by other clients.
    records: Vec<Instance>,
    records_revision: Option<i64>,
    progress: Receiver<Progress>,
    pub backoff: Backoff,
}

impl SimulatedAgent {
    pub fn new(services: &[usize], records: Vec<Instance>, progress: Receiver<Progress>) -> Self {
        let views = services.iter().map(|service| View { service: *service, ..View::default() }).collect();
        Self { views, records, records_revision: None, progress, backoff: Backoff::default() }
    }

    /// Forgets all that a real agent does not have on its disk.
    pub fn restart(&mut self) {
        self.records_revision = None;
        for view in &mut self.views {
            view.revision = None;
        }
    }

    /// Follows all services at one member, until an error. As in the SDK, reads have a connection of their own.
    pub async fn follow(&mut self, endpoint: &str, tally: &Tally) -> Result<Infallible, Error> {
        let mut streams = Channel::connect(endpoint).await?;
        let reader = Reader { channel: Channel::connect(endpoint).await?, tally };
        let (mut requests, responses) = streams.stream(&Method::new("/etcdserverpb.Watch/Watch")).await?;
        let mut records = RecordWatches { records: self.records.clone(), opened: 0 };
        let has_cache = self.views.iter().any(|view| !view.newest.is_empty());
        self.subscribe(&reader, &mut requests, &mut records).await?;

        let views = self.views.clone();
        let progress = self.progress.clone();
        tokio::select! {
            failed = self.receive(&reader, responses) => failed,
            failed = keep_requesting(requests, records, progress) => failed,
            never = reader.keep_comparing(&views, has_cache) => match never {},
        }
    }

    /// Opens all watches. Those of the services come last, so their confirmations complete the recovery.
    async fn subscribe(
        &mut self,
        reader: &Reader<'_>,
        requests: &mut Outgoing,
        records: &mut RecordWatches,
    ) -> Result<(), Error> {
        let revision = match self.records_revision {
            Some(revision) => revision,
            None => reader.revision().await?,
        };
        self.records_revision = Some(revision);
        let watched = self.progress.borrow().watched;
        records.open(requests, watched, revision)?;

        for (watch_id, view) in (FIRST_WATCH_ID..).zip(&mut self.views) {
            let revision = match view.revision {
                Some(revision) => revision,
                None => view.start(reader).await?,
            };
            view.revision = Some(revision);
            watch(requests, watch_id, range(view.service), revision)?;
        }
        Ok(())
    }

    async fn receive(&mut self, reader: &Reader<'_>, mut responses: Incoming) -> Result<Infallible, Error> {
        let mut subscriptions = Vec::new();
        loop {
            let response: pb::WatchResponse = next(&mut responses).await?;
            reader.tally.counts().read_bytes += response.encoded_len();
            if response.canceled {
                self.restart();
                return Err(Error::InvalidRun(format!(
                    "watch cancelled reason={:?}",
                    response.cancel_reason
                )));
            }

            // The response to a progress request has a negative id, and applies to all watches.
            let Ok(index) = usize::try_from(response.watch_id - FIRST_WATCH_ID) else {
                self.advance(revision_of(response.header));
                continue;
            };
            let Some(view) = self.views.get_mut(index) else { continue };
            view.apply(reader, &response).await?;

            if response.created {
                subscriptions.push(reader.tally.subscribed());
            }
            if subscriptions.len() == FOLLOWED {
                self.backoff = Backoff::default();
            }
        }
    }

    fn advance(&mut self, revision: i64) {
        self.records_revision = Some(revision);
        for view in &mut self.views {
            view.revision = Some(revision);
        }
    }
}

/// The watches of one stream on the records of its host.
struct RecordWatches {
    records: Vec<Instance>,
    opened: usize,
}

impl RecordWatches {
    /// Watches the first `count` records, unless they have a watch.
    fn open(&mut self, requests: &mut Outgoing, count: usize, revision: i64) -> Result<(), CallError> {
        let numbered = (FIRST_WATCH_ID + FOLLOWED as i64..).zip(&self.records);
        for (watch_id, record) in numbered.take(count).skip(self.opened) {
            watch(requests, watch_id, get(*record), revision)?;
        }
        self.opened = count;
        Ok(())
    }
}

/// A followed service.
#[derive(Clone, Default)]
struct View {
    service: usize,
    /// The view has all changes up to this revision. `None` after a start.
    revision: Option<i64>,
    /// The newest resident and then the guests, by their revisions. They stand for the cache on disk.
    newest: Vec<(i64, Id)>,
    /// Whether the view comes from the cache. Its first change then causes a read.
    is_resumed: bool,
}

impl View {
    /// Reads the service, unless the store confirms the cache. Returns the revision.
    async fn start(&mut self, reader: &Reader<'_>) -> Result<i64, Error> {
        reader.search(self.service).await?;
        let confirmed = self.confirm(reader).await?;
        self.is_resumed = confirmed.is_some();
        if let Some(revision) = confirmed {
            return Ok(revision);
        }

        let (revision, mut records) = reader.read(self.service).await?;
        records.sort_by_key(|(revision, _)| *revision);
        let last_resident = records.iter().rposition(|(_, id)| matches!(id, Id::Resident { .. }));
        self.newest = records.split_off(last_resident.unwrap_or(0));
        Ok(revision)
    }

    /// Returns the revision of the store, if the service has no newer record and the same number of them.
    async fn confirm(&self, reader: &Reader<'_>) -> Result<Option<i64>, Error> {
        let Some(&(revision, id)) = self.newest.last() else { return Ok(None) };
        let keys = range(self.service);
        let has_no_put = pb::Compare {
            result: pb::compare::CompareResult::Less.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(revision + 1)),
            key: keys.key.clone(),
            range_end: keys.range_end.clone(),
        };
        let newest = get(Instance { service: self.service, id });
        let count = pb::RangeRequest { count_only: true, limit: 0, ..keys };
        let response = reader.txn(vec![has_no_put], vec![newest, count]).await?;

        let guests = self.newest.len() - 1;
        let is_confirmed = match response.responses.last().and_then(|last| last.response.as_ref()) {
            Some(pb::response_op::Response::ResponseRange(range)) => {
                range.count as usize == RESIDENTS + guests
            }
            _ => false,
        };
        Ok(is_confirmed.then(|| revision_of(response.header)))
    }

    async fn apply(&mut self, reader: &Reader<'_>, response: &pb::WatchResponse) -> Result<(), Error> {
        if self.is_resumed && !response.events.is_empty() {
            reader.read(self.service).await?;
            self.is_resumed = false;
        }

        for event in &response.events {
            let Some((kv, id)) = event.kv.as_ref().and_then(|kv| Some((kv, id(kv)?))) else { continue };
            self.revision = Some(kv.mod_revision);
            self.newest.retain(|(_, other)| *other != id);
            match (event.r#type(), id) {
                (EventType::Put, _) => self.newest.push((kv.mod_revision, id)),
                (EventType::Delete, Id::Guest { .. }) => {}
                (EventType::Delete, Id::Resident { slot }) => {
                    reader.tally.counts().vanished_in_simulated.0.insert((self.service, slot));
                }
            }
            if kv.version == 1 {
                reader.tally.received(id);
            }
        }
        Ok(())
    }
}

/// Sends the linearizable reads of one agent, and counts their bytes.
struct Reader<'a> {
    channel: Channel,
    tally: &'a Tally,
}

impl Reader<'_> {
    /// Repeats a read that times out. The watches stay open meanwhile.
    async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message + Clone,
    ) -> Result<R, Error> {
        let response: R = loop {
            match timeout(REQUEST_TIMEOUT, unary(self.channel.clone(), method, request.clone())).await {
                Ok(response) => break response?,
                Err(elapsed) => self.tally.failed(&elapsed),
            }
            sleep(up_to(2 * RETRY_PAUSE)).await;
        };
        self.tally.counts().read_bytes += response.encoded_len();
        Ok(response)
    }

    async fn txn(
        &self,
        compare: Vec<pb::Compare>,
        reads: Vec<pb::RangeRequest>,
    ) -> Result<pb::TxnResponse, Error> {
        let operation = |read| pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(read)) };
        let success = reads.into_iter().map(operation).collect();
        self.call(TXN, pb::TxnRequest { compare, success, failure: Vec::new() }).await
    }

    async fn revision(&self) -> Result<i64, Error> {
        let request = pb::RangeRequest { key: NAMESPACE.into(), ..Default::default() };
        Ok(revision_of(self.call::<pb::RangeResponse>(RANGE, request).await?.header))
    }

    /// Reads and checks a service, which fits into one page. Returns the revision of the read, and of each record.
    async fn read(&self, service: usize) -> Result<(i64, Vec<(i64, Id)>), Error> {
        let response: pb::RangeResponse = self.call(RANGE, range(service)).await?;
        let records: Vec<_> = response.kvs.iter().filter_map(|kv| Some((kv.mod_revision, id(kv)?))).collect();
        let ids: Vec<_> = records.iter().map(|(_, id)| *id).collect();
        self.tally.counts().vanished_in_simulated.check(service, &ids);
        Ok((revision_of(response.header), records))
    }

    /// Searches for the spellings of a name: as it is, and with a first capital at each letter.
    async fn search(&self, service: usize) -> Result<(), Error> {
        let name = service_name(service);
        let first_key = pb::RangeRequest { limit: 1, keys_only: true, ..range(service) };
        let mut reads = vec![first_key.clone()];
        for (index, letter) in name.char_indices().filter(|(_, letter)| letter.is_ascii_lowercase()) {
            let start = format!("{NAMESPACE}{}{}", &name[..index], letter.to_ascii_uppercase());
            let rest = &name[index + 1..];
            let key = format!("{start}{}/", rest.to_ascii_uppercase()).into();
            let range_end = format!("{start}{rest}0").into();
            reads.push(pb::RangeRequest { key, range_end, ..first_key.clone() });
        }
        self.txn(Vec::new(), reads).await.map(drop)
    }

    /// Repeats the searches and comparisons at the mean rate of an agent. Only their cost matters, not their results.
    async fn keep_comparing(&self, views: &[View], has_cache: bool) -> Infallible {
        let usual_pause = SEARCH_PAUSE / FOLLOWED as u32;
        let mut pause = if has_cache { COMPARE_PAUSE } else { usual_pause };
        loop {
            for view in views {
                sleep(up_to(2 * pause)).await;
                let searched = self.search(view.service).await;
                if let Err(error) = searched.and(view.confirm(self).await) {
                    self.tally.failed(&error);
                }
            }
            pause = usual_pause;
        }
    }
}

/// Requests the progress of the stream, and watches the host's records as they move.
async fn keep_requesting(
    mut requests: Outgoing,
    mut records: RecordWatches,
    mut moves: Receiver<Progress>,
) -> Result<Infallible, Error> {
    let mut ticks = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => send(&mut requests, RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))?,
            Ok(()) = moves.changed() => {
                let Progress { watched, revision, .. } = *moves.borrow();
                records.open(&mut requests, watched, revision)?;
            }
        }
    }
}

/// Watches the changes of `keys` after `revision`.
fn watch(
    requests: &mut Outgoing,
    watch_id: i64,
    keys: pb::RangeRequest,
    revision: i64,
) -> Result<(), CallError> {
    let create = pb::WatchCreateRequest {
        key: keys.key,
        range_end: keys.range_end,
        start_revision: revision + 1,
        progress_notify: true,
        fragment: true,
        watch_id,
        ..Default::default()
    };
    send(requests, RequestUnion::CreateRequest(create))
}

fn send(requests: &mut Outgoing, request: RequestUnion) -> Result<(), CallError> {
    requests.send(frame(&pb::WatchRequest { request_union: Some(request) }))
}

pub fn get(instance: Instance) -> pb::RangeRequest {
    pb::RangeRequest { key: key(instance), ..Default::default() }
}

pub fn revision_of(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
