//! A gRPC stream that carries many watches, connected to one member at a time.
//!
//! After a failure, the stream reconnects to another member and each watch resumes where it left off. An error that
//! affects only one watch is delivered through that watch's queue.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use folkmoot_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use folkmoot_proto::etcdserverpb::watch_client::WatchClient;
use folkmoot_proto::etcdserverpb::watch_create_request::FilterType;
use folkmoot_proto::etcdserverpb::watch_request::RequestUnion;
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::bookmark::Bookmark;
use super::lag::{self, Lag};
use super::{Command, Entry, Hub, progress, witness};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind};
use crate::transport::denial::describe_permission;
use crate::transport::status::{self, Fault};
use crate::transport::{
    CallOptions, Connections, Consistency, Freshness, Mark, RENEWALS_MAX, UsedToken, Verdict,
};

/// Interval of the progress requests that keep quiet watches ahead of compactions.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(25);
/// Time that a connected member has to open the stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a refused watch causes a new login, which interrupts the other watches of its stream.
const LOGIN_INTERVAL: Duration = Duration::from_secs(30);

/// The state of a watch that the store has accepted, and now refuses.
struct Refusal {
    since: Instant,
    backoff: Backoff,
}

struct Watch {
    entry: Entry,
    /// Id of the watch on the current stream; `None` while it is paused or refused, or the stream is closed.
    wire_id: Option<i64>,
    /// Whether the watch waits until its consumer drains the queue.
    is_paused: bool,
    /// Number of token renewals since a member last accepted this watch.
    renewals: u32,
    /// Newest revision that this watch has received, or 0. The store has certainly reached it.
    reached: i64,
    /// The store state that the client had seen when it sent this watch's create request. The response is checked
    /// against this state rather than the current one, because other calls may since have returned newer revisions.
    mark_at_create: Option<Mark>,
    /// Revision of the member when it confirmed the latest create request; `None` until then.
    confirmed_at: Option<i64>,
    refusal: Option<Box<Refusal>>,
}

impl Watch {
    /// Returns the name of the watch in the log.
    fn name(&self) -> String {
        String::from_utf8_lossy(&self.entry.spec.key).into_owned()
    }

    /// Records that the member has sent all events up to the revision of `header`.
    fn advance(&mut self, header: pb::ResponseHeader) {
        self.reached = self.reached.max(header.revision);
        let has_moved = self.entry.cursor.on_progress(header.revision);
        if has_moved && self.entry.spec.progress {
            self.entry.queue.push_progress(header);
        }
    }
}

/// The action to take after handling a message.
enum Next {
    GoOn,
    /// Open the stream again at another member.
    Reopen(&'static str),
    /// Renew the token, then open the stream again.
    Renew,
}

struct Stream {
    connections: Arc<Connections>,
    id: u64,
    commands: mpsc::UnboundedReceiver<Command>,
    /// Changes when the store was replaced or restored, which ends all watches.
    epochs: watch::Receiver<u64>,
    closing: watch::Receiver<bool>,
    watches: HashMap<u64, Watch>,
    /// The watch for each id on the current stream.
    watch_by_wire_id: HashMap<i64, u64>,
    /// Ids of pending create requests, oldest first. A rejection carries no id, so it is matched by order.
    unanswered: VecDeque<i64>,
    next_wire_id: i64,
    /// Sender of requests; `None` between connections.
    out: Option<mpsc::UnboundedSender<pb::WatchRequest>>,
    /// Token that the stream was opened with.
    token: UsedToken,
    bookmark: Bookmark,
    backoff: Backoff,
    /// When the refused watches are sent again, if there are any.
    retry_at: Option<Instant>,
    /// When this stream last requested a new token.
    renewed_at: Instant,
    /// Index of the member whose stream has just failed. The next connection prefers another one.
    avoid: Option<usize>,
    /// Index of the member that the stream is connected to.
    member: usize,
    lag: Lag,
    /// The result of [`progress::is_ordered`] for this connection, once it has arrived.
    is_progress_ordered: Option<bool>,
}

/// Runs a stream until it has no watches.
pub(crate) async fn run(
    hub: Arc<Hub>,
    id: u64,
    commands: mpsc::UnboundedReceiver<Command>,
    epochs: watch::Receiver<u64>,
    closing: watch::Receiver<bool>,
) {
    let mut stream = Stream {
        epochs,
        closing,
        connections: hub.connections.clone(),
        id,
        commands,
        watches: HashMap::new(),
        watch_by_wire_id: HashMap::new(),
        unanswered: VecDeque::new(),
        next_wire_id: 1,
        out: None,
        token: None,
        bookmark: Bookmark::default(),
        backoff: Backoff::default(),
        retry_at: None,
        renewed_at: Instant::now(),
        avoid: None,
        member: 0,
        lag: Lag::default(),
        is_progress_ordered: None,
    };
    // The client may have been closed before this task started.
    if *stream.closing.borrow() {
        stream.closing.mark_changed();
    }

    loop {
        if stream.watches.is_empty() {
            match hub.try_end(stream.id, &mut stream.commands) {
                // A command has arrived before the hub could remove the stream.
                Some(command) => stream.handle_command(command),
                None => return,
            }
            continue;
        }

        // All watches wait for their consumers, so no connection is needed until one resumes.
        if stream.watches.values().all(|watch| watch.wire_id.is_none() && watch.is_paused) {
            tokio::select! {
                command = stream.commands.recv() => stream.handle_command_or_end(command),
                Ok(()) = stream.epochs.changed() => stream.reset(),
                Ok(()) = stream.closing.changed() => stream.close(),
            }
            continue;
        }

        let why = stream.connection().await;
        stream.disconnected();
        if !stream.watches.is_empty() {
            tracing::debug!(why, "reopening a watch stream");
            stream.pause().await;
        }
    }
}

impl Stream {
    /// Waits until the next connection is due, and handles commands meanwhile.
    async fn pause(&mut self) {
        let earliest = Instant::now() + self.backoff.next();
        loop {
            // Refused watches need no connection before their next attempt.
            let are_all_waiting = !self.watches.is_empty()
                && self.watches.values().all(|watch| watch.refusal.is_some() || watch.is_paused);
            let due = self.retry_at.filter(|_| are_all_waiting).map_or(earliest, |at| at.max(earliest));
            tokio::select! {
                () = tokio::time::sleep_until(due) => break,
                command = self.commands.recv() => self.handle_command_or_end(command),
                Ok(()) = self.epochs.changed() => self.reset(),
                Ok(()) = self.closing.changed() => self.close(),
            }
        }
    }

    /// Opens a connection and uses it until it fails or is no longer needed. Returns why it ended.
    async fn connection(&mut self) -> &'static str {
        // Queue the create requests of all watches. They are sent once the call is open.
        let (out, requests) = mpsc::unbounded_channel();
        self.out = Some(out);
        self.create_all();

        let connections = self.connections.clone();
        let (index, link) = connections.pick(self.avoid);
        self.avoid = None;
        self.member = index;
        // Responses are checked against the client's state before the call, to detect a replaced store.
        let mark = connections.seen.mark();

        let requests = futures_util::stream::unfold(requests, |mut requests| async {
            requests.recv().await.map(|request| (request, requests))
        });
        let mut client = WatchClient::new(link.channel.clone()).max_decoding_message_size(usize::MAX);
        self.token = connections.current_token();
        let mut request = connections.stream_request(requests, &self.token);
        self.bookmark.attach(&mut request);

        let opening = async move { client.watch(request).await };
        let start = Instant::now();
        let timeout = connections.options.connect_timeout + OPEN_TIMEOUT;
        let given_up = connections.until_given_up(index, Verdict::Late, timeout);
        tokio::pin!(opening, given_up);
        // Wait for the call to open, and keep handling commands meanwhile.
        let responses = loop {
            tokio::select! {
                opened = &mut opening => match opened {
                    Ok(response) => break response.into_inner(),
                    Err(status) => return self.broken(index, status).await,
                },
                () = &mut given_up => {
                    // The failure counts against the member for the whole client, not only for this stream.
                    connections.timed_out_after(index, start.elapsed());
                    self.avoid = Some(index);
                    return "no response from the member";
                }
                command = self.commands.recv() => self.handle_command_or_end(command),
                Ok(()) = self.epochs.changed() => self.reset(),
                Ok(()) = self.closing.changed() => self.close(),
            }
            if self.watches.is_empty() {
                return "no watches left";
            }
        };

        self.receive(responses, mark, link.channel.clone()).await
    }

    /// Handles the responses of an open connection. Returns why it ended.
    async fn receive(
        &mut self,
        mut responses: tonic::Streaming<pb::WatchResponse>,
        mark: Mark,
        channel: tonic::transport::Channel,
    ) -> &'static str {
        let connections = self.connections.clone();
        let index = self.member;
        let found_silent = connections.until_judged(index, Verdict::Silent);
        let lag_due = tokio::time::sleep(lag::INTERVAL);
        tokio::pin!(found_silent, lag_due);
        self.lag = Lag::default();
        // Its one task ends with this connection.
        let mut witness = JoinSet::new();

        // The check waits, so that it adds no request to a failover or to a short watch.
        let order_check = async {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            progress::is_ordered(&connections, MaintenanceClient::new(channel)).await
        };
        let progress_due = tokio::time::sleep(PROGRESS_INTERVAL);
        tokio::pin!(order_check, progress_due);
        self.is_progress_ordered = None;

        loop {
            let retry_due = OptionFuture::from(self.retry_at.map(tokio::time::sleep_until));
            tokio::select! {
                message = responses.message() => match message {
                    Ok(Some(response)) => {
                        // A member without a quorum still confirms watches, but it has no new events.
                        if response.events.is_empty() {
                            connections.responded(index);
                            connections.outage_log.served();
                        } else {
                            connections.served(index);
                        }
                        let member_id = response.header.map_or(0, |header| header.member_id);
                        let next = self.on_response(response, mark);
                        if witness.is_empty() && self.bookmark.is_known() {
                            witness.spawn(witness::follow(connections.clone(), index, member_id));
                        } else if witness.is_empty() {
                            witness.spawn(witness::poll(connections.clone(), index));
                        }
                        match next {
                            // A member at its limit of watches responds too, and must not be retried at once.
                            Next::GoOn if self.unanswered.is_empty() => self.backoff.reset(),
                            Next::GoOn => {}
                            Next::Reopen(why) => {
                                self.avoid = Some(index);
                                return why;
                            }
                            Next::Renew => {
                                // Log in again even if the client already has a newer token than the stream's, because
                                // the newer token could be outdated too. Old etcd versions report an outdated token as
                                // "permission denied", and a second denial counts as a refusal.
                                self.renew(&connections.current_token()).await;
                                return "token rejected";
                            }
                        }
                    }
                    Ok(None) => {
                        self.avoid = Some(index);
                        return "member ended the stream";
                    }
                    Err(status) => return self.broken(index, status).await,
                },
                Some(()) = retry_due => self.retry_refused(),
                is_ordered = &mut order_check, if self.is_progress_ordered.is_none() => {
                    self.is_progress_ordered = Some(is_ordered);
                }
                () = &mut progress_due, if self.is_progress_ordered == Some(true) => {
                    self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
                    progress_due.as_mut().reset(Instant::now() + PROGRESS_INTERVAL);
                }
                () = &mut found_silent => {
                    self.avoid = Some(index);
                    return "member is silent";
                }
                () = &mut lag_due => {
                    self.check_lag();
                    lag_due.as_mut().reset(Instant::now() + lag::INTERVAL);
                }
                command = self.commands.recv() => self.handle_command_or_end(command),
                Ok(()) = self.epochs.changed() => self.reset(),
                Ok(()) = self.closing.changed() => self.close(),
            }
            if self.watches.is_empty() {
                return "no watches left";
            }
        }
    }

    /// Asks for the member's progress if it may lack a revision that the client has seen.
    fn check_lag(&mut self) {
        // A healthy member ignores progress requests while a watch catches up, so only a check can decide.
        if self.lag.is_open() || !self.unanswered.is_empty() {
            self.connections.doubt(self.member);
        }
        if self.lag.tick(self.connections.seen.revision()) {
            self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        }
    }

    /// Tells the consumers of the confirmed watches whether their member is up to date.
    fn report_lag(&self) {
        let is_confirmed = |watch: &&Watch| watch.wire_id.is_some() && watch.confirmed_at.is_some();
        for watch in self.watches.values().filter(is_confirmed) {
            watch.entry.queue.push_connected(!self.lag.is_behind());
        }
    }

    /// Handles the failure of the stream at the member `index`: renews the token, marks the member, or ends all
    /// watches. Returns the reason for the log.
    async fn broken(&mut self, index: usize, status: tonic::Status) -> &'static str {
        if self.bookmark.reset_if_refused(&status, &self.connections) {
            return "store was rolled back";
        }

        self.avoid = Some(index);
        if self.connections.needs_login(&status, &self.token) {
            self.renew(&self.token.clone()).await;
            return "token rejected";
        }

        self.connections.log_stream_failure(index, &status);
        match status::fault(&status) {
            Fault::NotSent | Fault::Broken => self.connections.failed(index),
            Fault::Refused | Fault::Denied => {
                // Another member would respond in the same way.
                if matches!(status.code(), tonic::Code::PermissionDenied | tonic::Code::Unimplemented) {
                    let name = self.connections.link(index).name.clone();
                    self.fail_all(&status::error(status, &name));
                }
            }
            // The member has responded, so it is not marked. The stream reopens at another one.
            Fault::Busy | Fault::Ambiguous | Fault::Token => {}
        }
        "stream failed"
    }

    /// Replaces the `refused` token. If that fails, the next stream tries again.
    async fn renew(&mut self, refused: &UsedToken) {
        self.renewed_at = Instant::now();
        let Err(error) = self.connections.renew_token(refused).await else { return };

        // An outage of any length must not use up the renewals.
        self.watches.values_mut().for_each(|watch| watch.renewals = 0);
        if error.is_refusal() {
            self.fail_all(&error);
        }
    }

    /// Ends a watch with `error`, unless it outlasts that. It then leaves the stream until its next attempt (W-2).
    fn fail(&mut self, id: u64, error: Error) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if !watch.entry.spec.acceptance.outlasts(&error) {
            return self.end(id, error);
        }
        let Some(wire_id) = watch.wire_id.take() else { return };
        self.watch_by_wire_id.remove(&wire_id);
        watch.entry.cursor.disconnected();
        watch.entry.queue.push_connected(false);

        if watch.refusal.is_none() {
            tracing::warn!(error = error.as_field(), name = watch.name(), "watch was refused, will retry");
        }
        let now = Instant::now();
        let refusal = watch
            .refusal
            .get_or_insert_with(|| Box::new(Refusal { since: now, backoff: Backoff::default() }));
        let due = now + refusal.backoff.next_after(&error);
        self.retry_at = Some(self.retry_at.map_or(due, |other| other.min(due)));
    }

    fn fail_all(&mut self, error: &Error) {
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.fail(id, error.clone());
        }
    }

    /// Sends the refused watches again. The stream's token may be outdated by now, or another may have more permissions.
    fn retry_refused(&mut self) {
        if self.renewed_at.elapsed() >= LOGIN_INTERVAL {
            self.watches.values_mut().for_each(|watch| watch.renewals = 0);
        }
        self.create_all();
    }

    fn create_all(&mut self) {
        self.retry_at = None;
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.create(id);
        }
    }

    fn send(&self, union: RequestUnion) {
        if let Some(out) = &self.out {
            // Sending fails only if the stream has ended, which the read loop detects.
            let _ = out.send(pb::WatchRequest { request_union: Some(union) });
        }
    }

    /// Sends the create request of a watch, from its cursor and under a new id on the stream. Does nothing if the watch
    /// is paused, or was sent on this stream already.
    fn create(&mut self, id: u64) {
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if watch.is_paused || watch.wire_id.is_some() {
            return;
        }

        let wire_id = self.next_wire_id;
        self.next_wire_id += 1;
        watch.wire_id = Some(wire_id);
        watch.confirmed_at = None;
        watch.mark_at_create = Some(self.connections.seen.mark_at(watch.reached));

        let spec = &watch.entry.spec;
        let mut request = pb::WatchCreateRequest {
            key: spec.key.clone(),
            range_end: spec.end.clone(),
            start_revision: watch.entry.cursor.next(),
            progress_notify: true,
            prev_kv: spec.prev,
            watch_id: wire_id,
            fragment: true,
            ..Default::default()
        };
        if spec.no_puts {
            request.filters.push(FilterType::Noput as i32);
        }
        if spec.no_deletes {
            request.filters.push(FilterType::Nodelete as i32);
        }

        self.watch_by_wire_id.insert(wire_id, id);
        self.unanswered.push_back(wire_id);
        self.send(RequestUnion::CreateRequest(request));
    }

    /// Cancels the watch at the member.
    fn cancel_wire(&mut self, wire_id: i64) {
        self.watch_by_wire_id.remove(&wire_id);
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: wire_id }));
    }

    fn handle_command_or_end(&mut self, command: Option<Command>) {
        match command {
            Some(command) => self.handle_command(command),
            // The hub holds a sender while this stream is registered, so a closed channel means shutdown.
            None => self.close(),
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Open(id, entry) => {
                // Treat a new watch as connected, because its consumer has just read from the store. If the store has
                // since become unreachable, the consumer is notified when this stream fails.
                let watch = Watch {
                    entry,
                    wire_id: None,
                    is_paused: false,
                    renewals: 0,
                    reached: 0,
                    mark_at_create: None,
                    confirmed_at: None,
                    refusal: None,
                };
                self.watches.insert(id, watch);
                if self.out.is_some() {
                    self.create(id);
                }
            }
            Command::Close(id) => {
                if let Some(wire_id) = self.watches.remove(&id).and_then(|watch| watch.wire_id) {
                    self.cancel_wire(wire_id);
                }
            }
            Command::Resume(id) => {
                if let Some(watch) = self.watches.get_mut(&id)
                    && watch.is_paused
                {
                    watch.is_paused = false;
                    if self.out.is_some() {
                        self.create(id);
                    }
                }
            }
        }
    }

    /// Forgets the state of the ended connection, and reports the loss to the watches that are not paused.
    fn disconnected(&mut self) {
        self.out = None;
        self.watch_by_wire_id.clear();
        self.unanswered.clear();
        for watch in self.watches.values_mut() {
            watch.wire_id = None;
            if !watch.is_paused {
                watch.entry.cursor.disconnected();
                watch.entry.queue.push_connected(false);
            }
        }
    }

    /// Ends a watch with `error`, and cancels it at the member.
    fn end(&mut self, id: u64, error: Error) {
        if let Some(watch) = self.watches.remove(&id) {
            watch.entry.queue.end(error);
            if let Some(wire_id) = watch.wire_id {
                self.cancel_wire(wire_id);
            }
        }
    }

    fn end_all(&mut self, error: &Error) {
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.end(id, error.clone());
        }
    }

    /// Ends all watches, because the store was replaced or restored.
    fn reset(&mut self) {
        self.bookmark = Bookmark::default();
        let text = format!("watch ended, read the keys again: {}", self.connections.seen.last_reset());
        self.end_all(&Error::new(ErrorKind::ClusterReset, text));
    }

    /// Checks with a linearizable read whether the store went back in time.
    ///
    /// Called if a member reports an older revision than this client has seen. Either that member lags behind, or the
    /// store was restored from a backup and will never send the events that the watches expect. In the second case, the
    /// read's revision is too old as well, which makes the client report a cluster reset.
    fn check_for_reset(&self, seen: Mark, key: Bytes, range_end: Bytes) {
        let connections = Arc::clone(&self.connections);
        let request = pb::RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
        tokio::spawn(async move {
            let rpc = |channel, request| async move { KvClient::new(channel).range(request).await };
            let reply: Result<pb::RangeResponse, Error> =
                connections.unary(CallOptions::read(), request, rpc).await;
            match reply {
                // `check_header` signals a reset to the client itself, so its result is not needed.
                Ok(response) => {
                    let _ =
                        connections.check_header(response.header.as_ref(), seen, Consistency::Linearizable);
                }
                // The next stream repeats the check.
                Err(error) => tracing::debug!(%error, "could not check whether the store was restored"),
            }
        });
    }

    fn close(&mut self) {
        self.end_all(&Error::closed("the client"));
    }

    /// Dispatches a response by its kind. `mark` is the state that the client had seen when the stream was opened.
    fn on_response(&mut self, response: pb::WatchResponse, mark: Mark) -> Next {
        let freshness = self.connections.check_header(response.header.as_ref(), mark, Consistency::Unordered);
        if freshness == Freshness::Reset {
            self.reset();
            return Next::Reopen("store was replaced or restored");
        }
        self.bookmark.update(&response, mark);

        // A negative id marks the response to a progress request, or a rejection.
        let is_progress = response.watch_id < 0 && !response.canceled;
        if self.lag.responded(response.header.map_or(0, |header| header.revision), is_progress) {
            self.report_lag();
        }

        // A rejection also has the flag `created`, so this check comes first.
        if response.canceled {
            return self.on_canceled(response);
        }
        if response.created {
            self.on_created(&response);
            return Next::GoOn;
        }
        if is_progress {
            self.on_stream_progress(response.header.unwrap_or_default());
            return Next::GoOn;
        }

        self.on_events(response);
        Next::GoOn
    }

    /// Handles the response to a progress request, which stands for all watches of the stream.
    fn on_stream_progress(&mut self, header: pb::ResponseHeader) {
        if self.is_progress_ordered != Some(true) {
            return;
        }

        for watch in self.watches.values_mut().filter(|watch| watch.wire_id.is_some()) {
            // On etcd, a confirmation can overtake this response. Only a newer revision proves that the member had the
            // watch when it responded.
            if watch.confirmed_at.is_some_and(|revision| revision < header.revision) {
                watch.advance(header);
            }
        }
    }

    /// Handles the confirmation of a watch. If the member is behind this client, checks whether the store was restored.
    fn on_created(&mut self, response: &pb::WatchResponse) {
        self.unanswered.retain(|wire_id| *wire_id != response.watch_id);
        let is_behind = self.lag.is_behind();
        let Some(watch) = self.watch_of(response.watch_id) else { return };

        // The token was accepted, so allow the full number of renewals again when it expires.
        watch.renewals = 0;
        watch.entry.spec.acceptance.record();
        watch.entry.queue.push_connected(!is_behind);
        if let Some(refusal) = watch.refusal.take() {
            let duration = Duration::from_secs(refusal.since.elapsed().as_secs());
            // A warning too, so that no filter shows the start without the end.
            tracing::warn!(name = watch.name(), ?duration, "watch is accepted again");
        }

        let revision = response.header.map_or(0, |header| header.revision);
        watch.confirmed_at = Some(revision);
        if let Some(mark) = watch.mark_at_create
            && mark.is_after(revision)
        {
            let key = watch.entry.spec.key.clone();
            let end = watch.entry.spec.end.clone();
            self.check_for_reset(mark, key, end);
        }
    }

    /// Queues the events of a response, or its progress if it has none.
    fn on_events(&mut self, response: pb::WatchResponse) {
        let header = response.header.unwrap_or_default();
        let Some(id) = self.watch_by_wire_id.get(&response.watch_id).copied() else { return };
        let Some(watch) = self.watches.get_mut(&id) else { return };
        let newest = response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).max();
        watch.reached = watch.reached.max(newest.unwrap_or(0));

        let is_progress = response.events.is_empty() && !response.fragment;
        if is_progress {
            watch.advance(header);
            return;
        }

        // The fragments of one revision exceed the limit. Report that as a compaction of the revision, because the
        // consumer must recover in the same way: it reads the keys again, and watches from a later revision.
        if let Some(revision) = watch.entry.cursor.oversized(watch.entry.spec.revision_bytes_max) {
            let kind = ErrorKind::Compacted { compact_revision: revision + 1 };
            let text = format!("revision is too large for this watch revision={revision}");
            self.end(id, Error::new(kind, text));
            return;
        }

        for batch in watch.entry.cursor.on_events(response.events, response.fragment) {
            let revision = batch.revision;
            let is_queued = watch.entry.queue.push(batch, header);
            if is_queued {
                continue;
            }

            if watch.entry.spec.fail_when_full {
                let kind = ErrorKind::Overflow { resume_revision: revision };
                let text = format!("watch consumer is too slow resume_revision={revision}");
                self.end(id, Error::new(kind, text));
            } else {
                // The queue is full. Cancel the watch at the member, and restart it here when the consumer has caught
                // up.
                watch.entry.cursor.rewind(revision);
                watch.is_paused = true;
                watch.wire_id = None;
                self.cancel_wire(response.watch_id);
            }
            break;
        }
    }

    /// Returns the watch that has this id on the current stream.
    fn watch_of(&mut self, wire_id: i64) -> Option<&mut Watch> {
        self.watches.get_mut(self.watch_by_wire_id.get(&wire_id)?)
    }

    /// Fails a watch that the member has rejected.
    fn refused(&mut self, id: u64, kind: ErrorKind, reason: &str) {
        // If the reason is a gRPC status as formatted by Go, only its description is used.
        let text = reason.split_once(" desc = ").map_or(reason, |(_, text)| text);
        let member = self.connections.link(self.member).name.clone();
        let error = Error::new(kind, format!("watch rejected: {text}")).at(&member);

        let spec = self.watches.get(&id).map(|watch| &watch.entry.spec);
        let permissions =
            || spec.iter().map(|spec| describe_permission("read", &spec.key, &spec.end)).collect();
        let error = self.connections.name_permissions(error, permissions);
        self.fail(id, error);
    }

    /// Handles a watch that the member has rejected or cancelled. A compaction or a final rejection ends that watch. An
    /// outdated token is renewed, and any other reason reopens the stream.
    fn on_canceled(&mut self, response: pb::WatchResponse) -> Next {
        // A rejected create request carries no id, so it belongs to the oldest unanswered one.
        let wire_id = if response.created && response.watch_id < 0 {
            match self.unanswered.pop_front() {
                Some(wire_id) => wire_id,
                None => return Next::Reopen("member rejected an unknown watch"),
            }
        } else {
            self.unanswered.retain(|wire_id| *wire_id != response.watch_id);
            response.watch_id
        };

        // Ignore the acknowledgement of our own cancel request: that watch id has already been removed.
        let Some(id) = self.watch_by_wire_id.get(&wire_id).copied() else { return Next::GoOn };
        let Some(watch) = self.watches.get_mut(&id) else { return Next::GoOn };
        let reason = response.cancel_reason;

        if response.compact_revision != 0 {
            let kind = ErrorKind::Compacted { compact_revision: response.compact_revision };
            let text = format!(
                "requested revision has been compacted revision={} compact_revision={}",
                watch.entry.cursor.next(),
                response.compact_revision
            );
            self.end(id, Error::new(kind, text));
            return Next::GoOn;
        }

        let denied = reason.contains("permission denied");
        if status::is_token_text(&reason) || denied {
            // Old etcd versions report an outdated token as a denial, so a denial gets one renewal too. If the watch
            // has worked until now, the new token may just as well have been invalidated in turn.
            let has_worked = watch.entry.spec.acceptance.is_recorded() && watch.refusal.is_none();
            let may_be_outdated = !denied || (has_worked && !self.bookmark.is_known());
            let renewals_max = if may_be_outdated { RENEWALS_MAX } else { 1 };
            if watch.renewals < renewals_max && self.connections.options.credentials.is_some() {
                // One login serves all watches of the stream.
                let renewals = watch.renewals + 1;
                self.watches
                    .values_mut()
                    .filter(|watch| !watch.is_paused)
                    .for_each(|watch| watch.renewals = renewals);
                return Next::Renew;
            }
            let kind = if denied { ErrorKind::PermissionDenied } else { ErrorKind::AuthFailed };
            self.refused(id, kind, &reason);
            return Next::GoOn;
        }

        if reason.contains("range is empty") || reason.contains("has been compacted") {
            self.refused(id, ErrorKind::InvalidArgument, &reason);
            return Next::GoOn;
        }
        Next::Reopen("member cancelled a watch")
    }
}
