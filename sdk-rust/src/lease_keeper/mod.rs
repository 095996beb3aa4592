//! Keepalive streams, which renew up to 64 leases each.
//!
//! A member answers the keepalives on a stream strictly in order, so a slow response for an expiring lease holds up all
//! the others. Each stream therefore carries only a few leases. When a response is overdue, the client also sends that
//! lease's keepalive to another member, on a separate stream.
//!
//! Bound leases have their own streams, each on a connection of its own (decision 44).
//!
//! A spare lease has no key, and no put in flight. A live process never unlocks a file that lists a lease.

pub(crate) mod abandoned;
pub(crate) mod calls;
pub(crate) mod file;
pub(crate) mod spares;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::lease_client::LeaseClient;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::Status;

use self::abandoned::AbandonedLeases;
use self::calls::{GrantedBy, keep_alive_once, outgoing};
use crate::backoff::Backoff;
use crate::clock::BootInstant;
use crate::error::Error;
use crate::lease_deadline::{LeaseDeadline, LostReason};
use crate::transport::status::{self, Fault};
use crate::transport::{Connections, Consistency, Freshness, UsedToken, Verdict};

/// Most leases on one stream.
const LEASES_MAX: usize = 64;
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Time after which a new stream connects, unless a keepalive is due earlier. The session of a short lock has ended by then.
const CONNECT_DELAY: Duration = Duration::from_millis(50);
/// Minimum pause between iterations of the keepalive loop, however short the TTLs are.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Maximum pause between iterations, however long the TTLs are.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Metadata that binds the leases of a stream. Its value is the local address of the connection.
const BIND_HEADER: &str = "folkmoot-bind";
/// Number of leases that a member binds in the lifetime of one stream.
const BOUND_LEASES_MAX: usize = 1024;
/// Time for which a bound stream without leases stays open, so that a series of short sessions shares one connection.
const LINGER: Duration = Duration::from_secs(1);
/// A member reports a closed connection to each leader of the next 5 s. Each report starts a grace of 1 s, so bound leases
/// are renewed every [`HURRY_INTERVAL`] for this long after their connection broke.
const HURRY_FOR: Duration = Duration::from_secs(6);
const HURRY_INTERVAL: Duration = Duration::from_millis(500);

enum Command {
    Add(Arc<LeaseDeadline>),
    Remove(i64),
}

#[derive(Debug)]
struct StreamHandle {
    id: u64,
    commands: mpsc::UnboundedSender<Command>,
    current_leases: usize,
    /// Number of leases so far, including the removed ones.
    lifetime_leases: usize,
    is_bound: bool,
}

impl StreamHandle {
    /// Returns whether the stream can take another lease. A member binds only so many leases in the lifetime of a
    /// stream, so a bound stream also counts its removed ones.
    fn has_room(&self) -> bool {
        self.current_leases < LEASES_MAX && (!self.is_bound || self.lifetime_leases < BOUND_LEASES_MAX)
    }
}

/// All keepalive streams of a client.
#[derive(Debug)]
pub(crate) struct Keeper {
    connections: Arc<Connections>,
    streams: Mutex<Vec<StreamHandle>>,
    ids: AtomicU64,
    pub abandoned: Arc<AbandonedLeases>,
}

impl Keeper {
    pub fn new(connections: Arc<Connections>) -> Arc<Self> {
        let abandoned = AbandonedLeases::new(connections.clone());
        Arc::new(Self { connections, streams: Mutex::default(), ids: AtomicU64::new(0), abandoned })
    }

    /// Revokes the lease of a lost session, so that nobody has to wait for it to expire.
    fn abandon_if_lost(&self, deadline: &LeaseDeadline) {
        if deadline.is_lost() && deadline.revoke_on_loss.load(Ordering::Relaxed) {
            self.abandoned.add(deadline);
        }
    }

    /// Starts renewing the lease on a stream that has room for it.
    pub fn keep(self: &Arc<Self>, deadline: &Arc<LeaseDeadline>) -> KeepAliveGuard {
        let mut streams = self.streams.lock();
        let is_bound = deadline.is_bound;
        let handle = match streams.iter().position(|handle| handle.is_bound == is_bound && handle.has_room())
        {
            Some(position) => &mut streams[position],
            None => {
                let id = self.ids.fetch_add(1, Ordering::Relaxed);
                let (commands, receiver) = mpsc::unbounded_channel();
                self.connections.handle.spawn(Stream::new(self.clone(), id, is_bound, receiver).run());
                streams.push(StreamHandle { id, commands, current_leases: 0, lifetime_leases: 0, is_bound });
                streams.last_mut().expect("was just added")
            }
        };

        handle.current_leases += 1;
        handle.lifetime_leases += 1;
        // Send while holding the lock. A stream checks for commands under this lock before it exits, so it cannot miss this
        // command.
        let _ = handle.commands.send(Command::Add(deadline.clone()));
        KeepAliveGuard {
            keeper: self.clone(),
            stream: handle.id,
            commands: handle.commands.clone(),
            lease: deadline.lease,
        }
    }

    /// Removes the stream. If another command has arrived, keeps the stream and returns that command instead.
    fn try_end(&self, stream: u64, commands: &mut mpsc::UnboundedReceiver<Command>) -> Option<Command> {
        let mut streams = self.streams.lock();
        if let Ok(command) = commands.try_recv() {
            return Some(command);
        }
        streams.retain(|handle| handle.id != stream);
        None
    }

    pub fn stream_count(&self) -> usize {
        self.streams.lock().len()
    }
}

/// A guard that keeps a lease alive until the guard is dropped.
#[derive(Debug)]
pub(crate) struct KeepAliveGuard {
    keeper: Arc<Keeper>,
    stream: u64,
    commands: mpsc::UnboundedSender<Command>,
    lease: i64,
}

impl Drop for KeepAliveGuard {
    fn drop(&mut self) {
        // In a forked child, the stream and its lease belong to the parent.
        if self.keeper.connections.is_forked() {
            return;
        }

        // Sending fails only if the stream has ended, in which case it no longer renews the lease anyway.
        let _ = self.commands.send(Command::Remove(self.lease));
        let mut streams = self.keeper.streams.lock();
        if let Some(handle) = streams.iter_mut().find(|handle| handle.id == self.stream) {
            handle.current_leases -= 1;
        }
    }
}

/// Event from the connection of a stream.
enum ConnectionEvent {
    Response(pb::LeaseKeepAliveResponse),
    Down {
        status: Option<Status>,
        login_error: Option<Error>,
    },
    /// The store has ended the login of an API token. `Down` follows after the next login, which can take any time.
    TokenLoginEnded,
    /// The client has found the member silent.
    Silent,
    /// Another member has renewed this lease.
    RenewedElsewhere(i64),
}

/// An event, after the number of its connection.
type NumberedEvent = (u64, ConnectionEvent);

struct Connection {
    /// Distinguishes the events of this connection from those of earlier ones.
    number: u64,
    /// Index of the member.
    index: usize,
    request_sender: mpsc::UnboundedSender<pb::LeaseKeepAliveRequest>,
    reader: AbortHandle,
    /// Time of the last response.
    last_response: Option<BootInstant>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

struct Entry {
    deadline: Arc<LeaseDeadline>,
    /// Time of the next keepalive.
    due: BootInstant,
    /// Send times of the unanswered keepalives.
    unanswered: VecDeque<BootInstant>,
    /// When this lease started waiting for a keepalive response. Once the response is overdue, the lease is also
    /// renewed through another member. A reconnect resets this time only after that fallback was tried,
    /// because frequent reconnects caused by a short-TTL lease could otherwise postpone the fallback forever.
    waiting_since: Option<BootInstant>,
    /// Whether an extra keepalive has been sent to another member since the last response.
    has_sent_fallback: bool,
}

impl Entry {
    /// Returns whether the connection looks dead: a keepalive for this lease has gone unanswered for a third of its
    /// TTL, and no other response has arrived in that time. One such lease is enough to declare the whole stream dead:
    /// if the client waited for leases with longer TTLs to time out too, this lease could expire.
    fn finds_dead(&self, last_response: Option<BootInstant>, now: BootInstant) -> bool {
        self.unanswered.front().is_some_and(|sent| {
            now.since(*sent) >= self.deadline.ttl / 3
                && last_response.is_none_or(|last_response| last_response < *sent)
        })
    }
}

struct Stream {
    keeper: Arc<Keeper>,
    connections: Arc<Connections>,
    id: u64,
    commands: mpsc::UnboundedReceiver<Command>,
    entries: HashMap<i64, Entry>,
    connection: Option<Connection>,
    /// Number of connections so far.
    connection_count: u64,
    event_sender: mpsc::UnboundedSender<NumberedEvent>,
    events: mpsc::UnboundedReceiver<NumberedEvent>,
    backoff: Backoff,
    connect_at: BootInstant,
    /// The member of the last failed connection.
    avoid: Option<usize>,
    is_bound: bool,
    /// See [`HURRY_FOR`].
    hurry_until: BootInstant,
}

impl Stream {
    fn new(keeper: Arc<Keeper>, id: u64, is_bound: bool, commands: mpsc::UnboundedReceiver<Command>) -> Self {
        let (event_sender, events) = mpsc::unbounded_channel();
        Self {
            connections: keeper.connections.clone(),
            keeper,
            id,
            commands,
            entries: HashMap::new(),
            connection: None,
            connection_count: 0,
            event_sender,
            events,
            backoff: Backoff::new(BACKOFF_FIRST, BACKOFF_MAX),
            connect_at: BootInstant::now() + CONNECT_DELAY,
            avoid: None,
            is_bound,
            hurry_until: BootInstant::now(),
        }
    }

    /// Renews the leases of this stream, until it has none left.
    async fn run(mut self) {
        // A new epoch means that the store was reset, which ends all leases.
        let mut epochs = self.connections.seen.epochs();
        epochs.mark_unchanged();
        let mut closing = self.connections.closing();
        // The client may have been closed before this task started.
        if *closing.borrow() {
            closing.mark_changed();
        }

        loop {
            if self.entries.is_empty() {
                // A bound stream has a connection of its own. It lingers while it is empty, so that a series of short
                // sessions shares that connection.
                if self.is_bound
                    && self.connections.check_open().is_ok()
                    && let Ok(Some(command)) = tokio::time::timeout(LINGER, self.commands.recv()).await
                {
                    // A reset of the store during the wait does not concern a lease that was granted after it.
                    epochs.mark_unchanged();
                    self.handle_command(command);
                    continue;
                }

                // The stream ends, unless a command has arrived meanwhile.
                match self.keeper.try_end(self.id, &mut self.commands) {
                    Some(command) => self.handle_command(command),
                    None => return,
                }
                continue;
            }

            // Process queued responses before checking deadlines, so that a renewed lease does not look expired just
            // because this task ran late.
            while let Ok((number, event)) = self.events.try_recv() {
                self.handle_event_from(number, event);
            }
            self.beat(BootInstant::now());

            let pause = self.wake_at().since(BootInstant::now()).max(PAUSE_MIN);
            tokio::select! {
                Some(command) = self.commands.recv() => self.handle_command(command),
                Some((number, event)) = self.events.recv() => self.handle_event_from(number, event),
                Ok(()) = epochs.changed() => {
                    self.entries.values().for_each(|entry| entry.deadline.lose(LostReason::ClusterReset));
                }
                // Once the client is closed its leases will expire, so their sessions must stop reporting as active.
                Ok(()) = closing.changed() => self.entries.values().for_each(|entry| entry.deadline.close()),
                () = tokio::time::sleep_until(Instant::now() + pause) => {}
            }
        }
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Add(deadline) => {
                // Only a keepalive binds a lease.
                let delay = if self.is_bound { Duration::ZERO } else { interval(&deadline) };
                let due = deadline.renewed() + delay;
                // The store has just granted this lease, so cut short any pause after a failure.
                self.connect_at = self.connect_at.min(due);

                let entry = Entry {
                    deadline,
                    due,
                    unanswered: VecDeque::new(),
                    waiting_since: None,
                    has_sent_fallback: false,
                };
                self.entries.insert(entry.deadline.lease, entry);
            }
            Command::Remove(lease) => {
                // The holder may have noticed a loss, and dropped its session, before this stream did.
                if let Some(entry) = self.entries.remove(&lease) {
                    self.keeper.abandon_if_lost(&entry.deadline);
                }
            }
        }
    }

    /// Runs one iteration of the keepalive loop: removes ended leases, connects, and sends the keepalives that are due.
    fn beat(&mut self, now: BootInstant) {
        self.remove_ended(now);

        // Keepalives may have been lost with the last connection, so a new one renews all leases at once.
        if self.connection.is_none() && now >= self.connect_at && !self.entries.is_empty() {
            self.connect();
            for entry in self.entries.values_mut() {
                entry.due = now;
            }
        }

        self.send_keepalives(now);

        if let Some(connection) = &self.connection
            && let Some(entry) =
                self.entries.values().find(|entry| entry.finds_dead(connection.last_response, now))
        {
            let waited = entry.unanswered.front().map_or(Duration::ZERO, |sent| now.since(*sent));
            self.connections.timed_out_after(connection.index, waited);
            self.down();
        }
    }

    /// Removes the leases whose sessions are over, and revokes the lost ones.
    fn remove_ended(&mut self, now: BootInstant) {
        self.entries.retain(|_, Entry { deadline, .. }| {
            deadline.tick(now);
            if !deadline.is_over() {
                return true;
            }
            self.keeper.abandon_if_lost(deadline);
            false
        });
    }

    /// Sends the keepalives that are due. A lease whose response is overdue is also renewed at other members.
    fn send_keepalives(&mut self, now: BootInstant) {
        let Some(connection) = &self.connection else { return };
        // After a broken connection, a bound lease ends unless it is renewed within a grace of 1 s. So the stream
        // hurries for a while: it renews every `HURRY_INTERVAL`, and falls back to all other members at once.
        let is_hurrying = now < self.hurry_until;
        let interval_max = if is_hurrying { HURRY_INTERVAL } else { Duration::MAX };

        for (lease, entry) in &mut self.entries {
            if now >= entry.due {
                entry.due = now + interval(&entry.deadline).min(interval_max);
                entry.unanswered.push_back(now);
                entry.waiting_since.get_or_insert(now);
                // Each new leader starts another grace, so one fallback is not enough while this member is silent.
                if is_hurrying {
                    entry.has_sent_fallback = false;
                }
                // Sending fails only if the connection has ended, and the reader task reports that separately.
                let _ = connection.request_sender.send(pb::LeaseKeepAliveRequest { id: *lease });
            }

            // A member that does not respond must not use up the grace of a bound lease.
            let timeout = response_timeout(&entry.deadline).min(interval_max);
            let is_overdue = entry.waiting_since.is_some_and(|since| now.since(since) >= timeout);
            if !is_overdue || entry.has_sent_fallback {
                continue;
            }

            entry.has_sent_fallback = true;
            self.connections.doubt(connection.index);
            // The grace leaves no time to try the members in turn.
            let fallback_count = if is_hurrying { self.connections.member_count() } else { 1 };
            let other_members: HashSet<_> =
                (0..fallback_count).map(|_| self.connections.pick(Some(connection.index)).0).collect();
            for index in other_members {
                let renewal = renew_at(self.connections.clone(), entry.deadline.clone(), index, is_hurrying);
                let events = self.event_sender.clone();
                let event = (connection.number, ConnectionEvent::RenewedElsewhere(*lease));
                self.connections.handle.spawn(async move {
                    if renewal.await {
                        // Sending fails only if this stream has ended.
                        let _ = events.send(event);
                    }
                });
            }
        }
    }

    /// Returns when the keepalive loop should next run.
    fn wake_at(&self) -> BootInstant {
        let now = BootInstant::now();
        let mut wake = now + PAUSE_MAX;
        if self.connection.is_none() {
            wake = wake.min(self.connect_at);
        }
        for entry in self.entries.values() {
            // Sleep at most a sixth of the TTL, so that expiry during a system suspend is detected soon after resume.
            let suspend_check = now + entry.deadline.ttl / 6;
            wake = wake.min(suspend_check).min(entry.deadline.instant());
            if self.connection.is_some() {
                wake = wake.min(entry.due);
            }
        }
        wake
    }

    /// Opens a keepalive stream to the next member. A reader task reports its responses and its end as events.
    fn connect(&mut self) {
        let connections = self.connections.clone();
        let (index, link) = connections.pick(self.avoid.take());
        self.connection_count += 1;
        let number = self.connection_count;

        let (request_sender, requests) = mpsc::unbounded_channel();
        let token = connections.current_token();
        let mut request = connections.stream_request(outgoing(requests), &token);
        GrantedBy::ThisClient.add_to(request.metadata_mut());
        let is_bound = self.is_bound && link.target.is_tcp();

        let events = self.event_sender.clone();
        let reader = self.connections.handle.spawn(async move {
            // If the receiver is gone, the event is no longer needed.
            let report = |event| drop(events.send((number, event)));
            let responses = async {
                // Bound leases end with their connection, so they get one of their own, which the header names.
                let channel = if is_bound {
                    let not_sent = |error| Status::from_error(Box::new(tonic::ConnectError(error)));
                    let (channel, address) =
                        connections.dialer.connect_bound(&link.target).await.map_err(not_sent)?;
                    let address = address.to_string().parse().expect("is ASCII");
                    request.metadata_mut().insert(BIND_HEADER, address);
                    channel
                } else {
                    link.channel.clone()
                };

                let mut client = LeaseClient::new(channel);
                let mut responses = client.lease_keep_alive(request).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    report(ConnectionEvent::Response(response));
                }
                Ok::<_, Status>(())
            };

            let status = tokio::select! {
                result = responses => result.err(),
                // Dropping the channel sends GOAWAY, so the member takes the close for no crash when it wakes up.
                () = connections.until_judged(index, Verdict::Silent) => return report(ConnectionEvent::Silent),
            };
            let login_error = match &status {
                Some(status) if connections.needs_login(status, &token) => {
                    if connections.has_api_token() && token.is_some() {
                        report(ConnectionEvent::TokenLoginEnded);
                    }
                    log_in_again(connections.clone(), token).await
                }
                _ => None,
            };
            report(ConnectionEvent::Down { status, login_error });
        });

        let reader = reader.abort_handle();
        self.connection = Some(Connection { number, index, request_sender, reader, last_response: None });
    }

    /// Returns the longest pause before the next connection.
    ///
    /// A member without a leader rejects the stream at once. While the grace of a bound lease may be running, the
    /// stream must still reach the first member that has a leader again within [`HURRY_INTERVAL`].
    fn reconnect_pause_max(&self, now: BootInstant) -> Duration {
        if now >= self.hurry_until {
            return BACKOFF_MAX;
        }
        HURRY_INTERVAL.div_f64(self.connections.member_count() as f64)
    }

    /// Drops the connection, and schedules the next one.
    fn down(&mut self) {
        let now = BootInstant::now();
        self.avoid = self.connection.take().map(|connection| connection.index);
        self.connect_at = now + self.backoff.next().min(self.reconnect_pause_max(now));

        for entry in self.entries.values_mut() {
            entry.unanswered.clear();
            if entry.has_sent_fallback {
                // Allow another fallback keepalive, in case the next connection is unresponsive too.
                entry.waiting_since = None;
                entry.has_sent_fallback = false;
            }
            entry.deadline.stream_down(now);
        }
    }

    /// Handles an event of the connection with this `number`. Events of earlier connections are dropped, except
    /// renewals at other members, which do not depend on the connection.
    fn handle_event_from(&mut self, number: u64, event: ConnectionEvent) {
        let is_from_current = self.connection.as_ref().is_some_and(|connection| connection.number == number);
        if is_from_current || matches!(event, ConnectionEvent::RenewedElsewhere(_)) {
            self.handle_event(event);
        }
    }

    fn handle_event(&mut self, event: ConnectionEvent) {
        let index = self.connection.as_ref().map_or(0, |connection| connection.index);
        match event {
            ConnectionEvent::Response(response) => self.on_response(index, response),
            ConnectionEvent::Silent => self.down(),
            ConnectionEvent::RenewedElsewhere(lease) => {
                // A lease is bound only while its newest keepalive is from this stream. The delay keeps
                // keepalives and fallbacks from multiplying each other in a slow cluster.
                if self.is_bound
                    && let Some(entry) = self.entries.get_mut(&lease)
                {
                    entry.due = entry.due.min(BootInstant::now() + HURRY_INTERVAL);
                }
            }
            ConnectionEvent::TokenLoginEnded => {
                self.entries.values().for_each(|entry| entry.deadline.token_login_ended(BootInstant::now()));
            }
            ConnectionEvent::Down { status, login_error } => {
                if let Some(reason) = refusal_of(status.as_ref(), login_error.as_ref()) {
                    self.entries.values().for_each(|entry| entry.deadline.refused(&reason));
                }
                self.on_down(index, status);
            }
        }
    }

    /// Passes a response of the member `index` to its lease, as the acknowledgement of the oldest unanswered keepalive.
    fn on_response(&mut self, index: usize, response: pb::LeaseKeepAliveResponse) {
        self.connections.served(index);
        self.connections.renew_ahead();
        self.backoff.reset();
        let now = BootInstant::now();
        if let Some(connection) = &mut self.connection {
            connection.last_response = Some(now);
        }

        let mark = self.connections.seen.mark();
        let freshness = self.connections.check_header(response.header.as_ref(), mark, Consistency::Unordered);
        // The response of a replaced store renews nothing. `run` receives the new epoch, and marks all leases as lost.
        if freshness == Freshness::Reset {
            return;
        }

        let Some(entry) = self.entries.get_mut(&response.id) else { return };
        let Some(sent) = entry.unanswered.pop_front() else { return };
        entry.waiting_since = entry.unanswered.front().copied();
        entry.has_sent_fallback = false;
        entry.deadline.acknowledged(sent, response.ttl, now);
    }

    /// Handles the end of the connection to the member `index`. `status` is `None` if the member ended the stream
    /// without an error. If the connection broke, bound leases are renewed more often for [`HURRY_FOR`].
    fn on_down(&mut self, index: usize, status: Option<Status>) {
        if let Some(status) = &status {
            self.connections.log_stream_failure(index, status);
        }
        if let Some(fault @ (Fault::NotSent | Fault::Broken)) = status.as_ref().map(status::fault) {
            self.connections.failed(index);

            let has_responded =
                self.connection.as_ref().is_some_and(|connection| connection.last_response.is_some());
            // A keepalive binds its lease even if the response is lost with the connection.
            let may_have_bound = has_responded || fault == Fault::Broken;
            if self.is_bound && may_have_bound {
                self.hurry_until = BootInstant::now() + HURRY_FOR;
            }
        }

        tracing::debug!(?status, "a keepalive stream ended");
        self.down();
    }
}

/// Returns the reason for the end of a keepalive stream, if that is a matter of credentials or permissions.
fn refusal_of(status: Option<&Status>, login_error: Option<&Error>) -> Option<String> {
    if let Some(error) = login_error {
        return Some(format!("the login has failed: {}", error.message()));
    }
    let text = "permission denied, the user must have permission to write each key of its leases";
    (status::fault(status?) == Fault::Denied).then(|| text.to_owned())
}

/// Renews the token of a keepalive stream. Returns the error if that fails.
async fn log_in_again(connections: Arc<Connections>, token: UsedToken) -> Option<Error> {
    // Log in on a separate task, because the calling task is aborted if the connection looks dead. A slow login can
    // trigger that abort: when authentication is switched on, all clients log in at once.
    let login = tokio::spawn(async move { connections.renew_token(&token).await }).await;
    tracing::debug!(?login, "token of a keepalive stream was rejected");
    login.ok()?.err()
}

/// Returns a third of the TTL, varied by up to 10 % so that many leases are not renewed at the same time.
fn interval(deadline: &LeaseDeadline) -> Duration {
    (deadline.ttl / 3).mul_f64(rand::rng().random_range(0.9..=1.1))
}

/// Returns how long a response may take before the lease is renewed at another member.
fn response_timeout(deadline: &LeaseDeadline) -> Duration {
    deadline.ttl / 6
}

/// Renews a lease once at one member, on a stream of its own. Returns whether the member has responded.
async fn renew_at(
    connections: Arc<Connections>,
    deadline: Arc<LeaseDeadline>,
    index: usize,
    is_hurrying: bool,
) -> bool {
    // The grace of a bound lease leaves no time for a handshake.
    let link = if is_hurrying { connections.link(index) } else { connections.fresh_link(index) };
    let sent = BootInstant::now();
    let time_left = deadline.instant().since(sent);
    let token = connections.current_token();
    let response =
        keep_alive_once(&connections, link.channel.clone(), deadline.lease, GrantedBy::ThisClient, &token);

    match tokio::time::timeout(time_left, response).await {
        Ok(Ok(Some(response))) => {
            connections.served(index);
            deadline.acknowledged(sent, response.ttl, BootInstant::now());
            return true;
        }
        Ok(Err(status)) if matches!(status::fault(&status), Fault::NotSent | Fault::Broken) => {
            connections.failed(index)
        }
        // This was only a fallback: the lease's own stream continues to renew it.
        Ok(_) | Err(_) => {}
    }
    false
}

#[cfg(test)]
mod tests;
