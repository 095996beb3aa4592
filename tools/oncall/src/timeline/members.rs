//! The events of members. Each member keeps those that it has seen, so they are merged over all endpoints.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use folkmoot_client::Client;
use folkmoot_client::unstable::MemberEvent;
use futures_util::future::join_all;

use super::event::{Event, EventKind};
use super::selection::Selection;
use crate::subject::{Subject, SubjectKind};

/// Time for the response of one of several members. During an incident, one of them is often down.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// Two members that report the same within this time have seen the same event.
const SAME_EVENT_MS: i64 = 5000;
/// Number of events that are remembered for this comparison.
const RECENT_MAX: usize = 4096;

/// An event, and the endpoints that have reported it.
struct Reported {
    event: MemberEvent,
    endpoints: Vec<String>,
}

/// Merges the reports of several members. Performs no I/O.
#[derive(Default)]
pub(super) struct Merger {
    recent: VecDeque<Reported>,
}

impl Merger {
    /// Records a report, and returns whether no other endpoint has reported this event.
    pub fn is_new(&mut self, endpoint: &str, event: &MemberEvent) -> bool {
        // A second report of the same endpoint is a second event.
        let is_same = |earlier: &&mut Reported| {
            earlier.event.time_ms.abs_diff(event.time_ms) <= SAME_EVENT_MS.unsigned_abs()
                && earlier.event.kind == event.kind
                && earlier.event.member == event.member
                && !earlier.endpoints.iter().any(|reporter| reporter == endpoint)
        };
        if let Some(earlier) = self.recent.iter_mut().find(is_same) {
            earlier.endpoints.push(endpoint.to_owned());
            return false;
        }

        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(Reported { event: event.clone(), endpoints: vec![endpoint.to_owned()] });
        true
    }
}

/// The events of members that wait for their place among those of the history.
pub(super) struct Members {
    client: Client,
    selection: Selection,
    since_ms: i64,
    /// The time of the first event that each endpoint has not reported yet.
    next_ms: HashMap<String, i64>,
    merger: Merger,
    /// Oldest first.
    pending: VecDeque<Event>,
}

impl Members {
    pub fn new(client: &Client, selection: &Selection, since_ms: i64) -> Self {
        Self {
            client: client.clone(),
            selection: selection.clone(),
            since_ms,
            next_ms: HashMap::new(),
            merger: Merger::default(),
            pending: VecDeque::new(),
        }
    }

    /// Requests the new events of all members. Returns the number of those that did not respond.
    pub async fn poll(&mut self) -> usize {
        if !self.selection.may_select_members() {
            return 0;
        }

        // A closed client has no endpoints, and its next read of the history fails.
        let endpoints = self.client.endpoints().unwrap_or_default();
        let mut requests = Vec::new();
        for endpoint in &endpoints {
            requests.push(self.request(endpoint, endpoints.len() == 1));
        }
        let responses = join_all(requests).await;
        self.next_ms.retain(|endpoint, _| endpoints.contains(endpoint));

        let mut silent = 0;
        for (endpoint, response) in endpoints.into_iter().zip(responses) {
            let Some(reports) = response else {
                silent += 1;
                continue;
            };
            for report in &reports {
                if self.merger.is_new(&endpoint, report) && report.time_ms >= self.since_ms {
                    self.pending.push_back(event_of(report));
                }
            }
            if let Some(newest_ms) = reports.iter().map(|report| report.time_ms).max() {
                self.next_ms.insert(endpoint, newest_ms.saturating_add(1));
            }
        }

        self.pending.retain(|event| event.kind == EventKind::Gap || self.selection.selects(&event.subject));
        self.pending.make_contiguous().sort_by_key(|event| event.time_ms);
        silent
    }

    /// Returns the events that one member has not reported yet; `None` if it does not respond.
    async fn request(&self, endpoint: &str, is_only_endpoint: bool) -> Option<Vec<MemberEvent>> {
        // An event just before the start must be known, or another member's report of it would count as new.
        let first_ms = self.since_ms.saturating_sub(SAME_EVENT_MS);
        let since_ms = self.next_ms.get(endpoint).copied().unwrap_or(first_ms);

        if is_only_endpoint {
            return self.client.member_events(since_ms).await.ok();
        }
        let request = self.client.member_events_at(endpoint, since_ms);
        let response = tokio::time::timeout(RESPONSE_TIME_MAX, request).await.ok()?;
        response.ok()
    }

    /// Removes the oldest pending event.
    pub fn pop(&mut self) -> Option<Event> {
        self.pending.pop_front()
    }

    /// Removes the oldest pending event, if it is older than `event`. The time of a gap is that of its discovery.
    pub fn pop_before(&mut self, event: &Event) -> Option<Event> {
        let is_older = event.kind != EventKind::Gap && self.pending.front()?.time_ms < event.time_ms;
        if is_older { self.pop() } else { None }
    }
}

fn event_of(report: &MemberEvent) -> Event {
    let kind = match report.kind.as_str() {
        "started" => EventKind::MemberStarted,
        "leader-elected" => EventKind::MemberElected,
        "leader-lost" => EventKind::MemberLeaderLost,
        "added" => EventKind::MemberAdded,
        "promoted" => EventKind::MemberPromoted,
        "removed" => EventKind::MemberRemoved,
        "unreachable" => EventKind::MemberUnreachable,
        "reachable" => EventKind::MemberReachable,
        "damaged" => EventKind::MemberDamaged,
        "repaired" => EventKind::MemberRepaired,
        "out-of-service" => EventKind::MemberOutOfService,
        "back-in-service" => EventKind::MemberBackInService,
        "alarm-raised" => EventKind::AlarmRaised,
        "alarm-cleared" => EventKind::AlarmCleared,
        "events-dropped" => EventKind::Gap,
        _ => EventKind::MemberChanged,
    };
    let is_bad = matches!(
        kind,
        EventKind::MemberLeaderLost
            | EventKind::MemberUnreachable
            | EventKind::MemberDamaged
            | EventKind::MemberOutOfService
            | EventKind::AlarmRaised
            | EventKind::Gap
    );

    let member = Subject::new(SubjectKind::Store, report.member.as_str());
    Event { time_ms: Some(report.time_ms), is_bad, ..Event::new(kind, &member, &report.text) }
}
