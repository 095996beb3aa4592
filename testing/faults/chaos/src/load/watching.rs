//! A client that watches, and resumes at another member when its stream breaks.

use std::time::Duration;

use folkmoot_checkers::history as h;
use folkmoot_proto::etcdserverpb as pb;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use rand::RngExt;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::session::Client;
use super::{Context, Phase, convert};

/// Timeout for opening a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two progress requests.
const PROGRESS_EVERY: Duration = Duration::from_millis(150);
/// Capacity of a stream's request queue.
const REQUESTS_MAX: usize = 4;

/// Behaviour of a watching client.
#[derive(Clone, Debug)]
pub struct WatchPlan {
    /// The watch to create.
    pub request: h::WatchRequest,
    /// Pause after each message, to imitate a slow client.
    pub pause: Duration,
    /// Whether to request progress notifications.
    pub progress: bool,
    /// Whether a compacted watch resumes at the compacted revision itself, instead of the next one.
    pub from_compacted: bool,
    /// Average time after which the client deliberately drops a healthy stream and resumes, usually on another member.
    pub reconnect_interval: Option<Duration>,
    /// Time after which the client stops in any case.
    pub lifetime: Option<Duration>,
}

impl WatchPlan {
    /// Returns the plan of a fast client without special behaviour.
    pub fn plain(request: h::WatchRequest) -> WatchPlan {
        WatchPlan {
            request,
            pause: Duration::ZERO,
            progress: false,
            from_compacted: true,
            reconnect_interval: None,
            lifetime: None,
        }
    }
}

/// Why a stream ended.
enum StreamEnd {
    /// The stream broke or the watch was cancelled: resume at the next revision.
    Again,
    /// The client is done.
    Done,
}

/// Replays a member's events through a watch, up to revision `to`, which the member must have reached. Events that do
/// not arrive within `time_limit` count as lost.
pub async fn read_history(
    session: &mut Client,
    plan: &WatchPlan,
    to: h::Revision,
    time_limit: Duration,
) -> h::Watch {
    let (phase, context) = Context::standalone(Phase::Drain(to - 1));
    let work = follow(session, &context, plan, |_| {});
    let end = async {
        tokio::time::sleep(time_limit).await;
        phase.send_replace(Phase::Over(Some(to)));
        std::future::pending().await
    };
    let mut watch = tokio::select! {
        watch = work => watch,
        never = end => never,
    };
    watch.drained_to = Some(to);
    watch
}

struct WatchTask<'a> {
    session: &'a mut Client,
    context: &'a Context,
    plan: &'a WatchPlan,
    watch: h::Watch,
    /// The next revision to be delivered. If the watch has no start revision, this is 0 until the member confirms the
    /// watch.
    next: h::Revision,
    /// Newest revision of a delivered event.
    newest: h::Revision,
    ends: Option<Instant>,
}

/// Watches until the load is over and all events up to that point have been delivered. `seen` is called for every
/// event.
pub async fn follow(
    session: &mut Client,
    context: &Context,
    plan: &WatchPlan,
    mut seen: impl FnMut(&h::Event),
) -> h::Watch {
    let (_, member, _) = session.target();
    let watch = h::Watch {
        client: session.client,
        member,
        invoked: session.clock.now(),
        request: plan.request.clone(),
        messages: Vec::new(),
        drained_to: None,
    };
    let ends = plan.lifetime.map(|lifetime| Instant::now() + lifetime);
    let mut watching =
        WatchTask { session, context, plan, watch, next: plan.request.start_revision, newest: 0, ends };
    let mut first = true;
    loop {
        if !first {
            watching.note_resumption();
        }
        first = false;
        match watching.stream(&mut seen).await {
            StreamEnd::Again => watching.session.after_failure().await,
            StreamEnd::Done => break,
        }
        if watching.is_done() {
            break;
        }
    }
    watching.watch.drained_to = match context.phase() {
        // A watch with a limited lifetime need not have received everything.
        _ if plan.lifetime.is_some() => None,
        Phase::Work => None,
        Phase::Drain(revision) => Some(revision),
        Phase::Over(revision) => revision,
    };
    watching.watch
}

impl WatchTask<'_> {
    fn is_done(&self) -> bool {
        let drained = match self.context.phase() {
            Phase::Work => false,
            Phase::Drain(revision) => self.newest > revision,
            Phase::Over(_) => true,
        };
        drained || self.ends.is_some_and(|ends| Instant::now() >= ends)
    }

    fn note_resumption(&mut self) {
        let (_, member, _) = self.session.target();
        let at = self.session.clock.now();
        self.watch.messages.push(h::WatchMessage::Resumed { at, member, start_revision: self.next });
    }

    /// Records the member id from the response header, because the id changes when a member is replaced.
    fn correct_member(&mut self, id: h::MemberId) {
        match self.watch.messages.last_mut() {
            None => self.watch.member = id,
            Some(h::WatchMessage::Resumed { member, .. }) => *member = id,
            Some(_) => {}
        }
    }

    fn ended(&mut self) -> StreamEnd {
        self.watch.messages.push(h::WatchMessage::Ended { at: self.session.clock.now() });
        StreamEnd::Again
    }

    /// Runs one stream from its opening to its end.
    async fn stream(&mut self, seen: &mut impl FnMut(&h::Event)) -> StreamEnd {
        let (_, _, channel) = self.session.target();
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let send = |union| pb::WatchRequest { request_union: Some(union) };
        // The queue is new, so it cannot be full.
        let _ = requests.try_send(send(RequestUnion::CreateRequest(self.create())));
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let opening = tokio::time::timeout(OPEN_TIMEOUT, client.watch(ReceiverStream::new(queue))).await;
        let Ok(Ok(response)) = opening else { return self.ended() };
        let mut responses = response.into_inner();
        let leaves = self.plan.reconnect_interval.map(|reconnect_interval| {
            Instant::now() + reconnect_interval.mul_f64(self.session.rng.random_range(0.3..1.7))
        });
        loop {
            match self.message(&mut responses, leaves).await {
                Some(Ok(Some(response))) => {
                    if let Some(left) = self.take(response, seen) {
                        return left;
                    }
                }
                Some(Ok(None) | Err(_)) => return self.ended(),
                // No message arrived, but another action may be due.
                None if leaves.is_some_and(|leaves| Instant::now() >= leaves) => return self.ended(),
                None if self.plan.progress => {
                    // If the queue is full, it already holds a progress request, so this request can be dropped.
                    let _ =
                        requests.try_send(send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})));
                }
                None => {}
            }
            if self.is_done() {
                return StreamEnd::Done;
            }
            if !self.plan.pause.is_zero() && self.context.phase() == Phase::Work {
                tokio::time::sleep(self.plan.pause).await;
            }
        }
    }

    /// Returns the next message, or `None` when it is time to check the clock and the phase.
    async fn message(
        &mut self,
        responses: &mut Streaming<pb::WatchResponse>,
        leaves: Option<Instant>,
    ) -> Option<Result<Option<pb::WatchResponse>, tonic::Status>> {
        let soon = Instant::now() + PROGRESS_EVERY;
        let wake = [leaves, self.ends].into_iter().flatten().fold(soon, Instant::min);
        tokio::select! {
            message = responses.message() => Some(message),
            () = tokio::time::sleep_until(wake) => None,
        }
    }

    fn create(&self) -> pb::WatchCreateRequest {
        use pb::watch_create_request::FilterType;
        let (key, range_end) = convert::range_to_wire(&self.plan.request.range);
        let mut filters = Vec::new();
        if self.plan.request.no_put {
            filters.push(FilterType::Noput.into());
        }
        if self.plan.request.no_delete {
            filters.push(FilterType::Nodelete.into());
        }
        pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: self.next,
            prev_kv: self.plan.request.prev_kv,
            fragment: self.plan.request.fragment,
            filters,
            ..Default::default()
        }
    }

    fn take(&mut self, response: pb::WatchResponse, seen: &mut impl FnMut(&h::Event)) -> Option<StreamEnd> {
        let at = self.session.clock.now();
        let header = response.header.unwrap_or_default();
        let revision = header.revision;
        if response.canceled {
            if response.compact_revision <= 0 {
                return Some(self.ended());
            }
            let compact_revision = response.compact_revision;
            self.watch.messages.push(h::WatchMessage::Compacted { at, compact_revision });
            self.next = compact_revision + i64::from(!self.plan.from_compacted);
            return Some(StreamEnd::Again);
        }
        if response.created {
            self.correct_member(header.member_id);
            self.watch.messages.push(h::WatchMessage::Created { at, revision });
            if self.next == 0 {
                self.next = revision + 1;
            }
            return None;
        }
        if response.events.is_empty() {
            self.watch.messages.push(h::WatchMessage::Progress { at, revision });
            self.next = self.next.max(revision + 1);
            return None;
        }
        let events: Vec<h::Event> = response.events.into_iter().map(convert::event).collect();
        for event in &events {
            self.next = self.next.max(event.revision() + 1);
            self.newest = self.newest.max(event.revision());
            seen(event);
        }
        let fragment = response.fragment;
        self.watch.messages.push(h::WatchMessage::Events { at, revision, events, fragment });
        None
    }
}
