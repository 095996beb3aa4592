//! Collects the member's state for a metrics scrape, and renders it as Prometheus text.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use folkmoot_core::cluster::Alarm;
use folkmoot_core::mvcc::StoreCounts;
use folkmoot_core::mvcc::quota::QuotaUsage;
use folkmoot_core::node::StatusCounts;
use folkmoot_core::types::MemberId;
use folkmoot_core::watch::HubStats;
use folkmoot_prometheus::write_metric;
use folkmoot_proto::etcdserverpb::Diagnostics;
use folkmoot_storage::DiskSpace;
use folkmoot_tls::ClientCertificates;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::table::METRICS;
use crate::config::SERVICE_ROLE_PREFIX;
use crate::config::problems::{ProblemCount, ProblemMetrics, WorkMetrics};
use crate::counters::{LastScan, Metrics, PeerMetrics, RuntimeMetrics};
use crate::limits::{Client, acquire_permit, unread_bytes};
use crate::member::{NodeHandle, Published};
use crate::os::ProcessUsage;
use crate::wire::ResponseBody;

/// Initial capacity of the output buffer, in bytes.
const TEXT_BYTES: usize = 192 << 10;

/// Sources of the metrics. Numbers that several metrics need are read once.
pub struct View<'a> {
    /// The member.
    pub node: &'a NodeHandle,
    /// Its published status.
    pub status: &'a Published,
    /// Its id, formatted as a label value.
    pub id: String,
    /// The facts that it also reports to `folkmoot inspect`.
    pub diagnostics: Diagnostics,
    /// Its counters.
    pub metrics: &'a Metrics,
    /// The counters of its runtimes.
    pub runtimes: Vec<Arc<RuntimeMetrics>>,
    /// The counters of other members, with their ids.
    pub peers: Vec<(String, Arc<PeerMetrics>)>,
    /// State machine statistics.
    pub counts: StatusCounts,
    /// Key-value store statistics.
    pub store: StoreCounts,
    /// Watch hub statistics.
    pub watches: HubStats,
    /// Storage engine statistics.
    pub engine: EngineState,
    /// Space on the fuller of the disks of the database and the log; `None` if it is unknown.
    pub disk: Option<DiskSpace>,
    /// Whether the series may name services, jobs and queues.
    pub has_names: bool,
    /// The problems of applications, if this member scans them.
    pub last_scan: Option<LastScan>,
    /// The quotas, each with the label of its prefix or service.
    pub quotas: Vec<(String, QuotaUsage)>,
    /// The certificates of its clients.
    pub client_certificates: ClientCertificates,
    /// Resources of the process.
    pub process: ProcessUsage,
}

/// Storage engine statistics.
pub struct EngineState {
    /// Memory of its buffers and caches, in bytes.
    pub memory_bytes: u64,
    /// Number of open read snapshots.
    pub views: u64,
}

impl<'a> View<'a> {
    /// Reads the current state. Blocks for a few milliseconds at most.
    pub fn of(node: &'a NodeHandle, has_names: bool) -> Self {
        let metrics = node.counters();
        let engine = node.disk().engine().current();
        // The scan notices a lost leadership only after its pause.
        let is_leader = node.status().leader() == Some(node.member_id());
        let last_scan = if is_leader { metrics.problems.lock().clone() } else { None };

        let of_clients = metrics.tls.iter().find(|(purpose, ..)| *purpose == "client");
        let now = jiff::Timestamp::now().as_second();

        let view = Self {
            client_certificates: of_clients
                .map(|(_, acceptor, _)| acceptor.client_certificates(now))
                .unwrap_or_default(),
            node,
            has_names,
            last_scan,
            quotas: quotas(node, has_names),
            status: node.status(),
            id: node.member_id().to_string(),
            diagnostics: crate::api::diagnostics(node),
            metrics,
            runtimes: metrics.runtimes(),
            peers: Vec::new(),
            counts: node.status().counts(),
            store: node.reader().counts(),
            watches: node.watches().hub().stats(),
            engine: EngineState { memory_bytes: engine.memory_bytes(), views: engine.view_count() },
            disk: crate::upkeep::fullest_disk(node),
            process: ProcessUsage::read(),
        };

        // The transport only buffers its round-trip times. Each scrape moves them into the histograms.
        for member in view.others() {
            let peer = metrics.peers.of(member);
            for time in node.peers().take_round_trips(member) {
                peer.round_trips.observe(time);
            }
        }
        let peers = metrics.peers.all().into_iter().map(|(id, peer)| (id.to_string(), peer)).collect();
        Self { peers, ..view }
    }

    /// Returns one metric of jobs, queues or links: the environment and the subject of each series, and its value.
    pub fn work(&self, metric: fn(&WorkMetrics) -> &BTreeMap<String, u64>) -> Vec<([&str; 2], u64)> {
        let mut series = Vec::new();
        for (environment, work) in
            self.last_scan.iter().flat_map(|last_scan| &last_scan.series(self.has_names).work)
        {
            series.extend(
                metric(work)
                    .iter()
                    .map(|(subject, value)| ([environment.as_str(), subject.as_str()], *value)),
            );
        }
        series
    }

    /// Returns the series of `folkmoot_problems`. A member that follows a Raft leader leaves them to it.
    pub fn problems(&self) -> Vec<ProblemCount> {
        let mut counts = self
            .last_scan
            .as_ref()
            .map(|last_scan| last_scan.series(self.has_names).counts.clone())
            .unwrap_or_default();
        if self.status.leader().is_none_or(|leader| leader == self.node.member_id()) {
            let detail = match self.node.settings().config.problem_metrics {
                ProblemMetrics::Kinds if self.has_names => ProblemMetrics::Subjects,
                configured => configured,
            };
            super::cluster::count(&self.diagnostics.problems, detail, &mut counts);
        }
        counts
    }

    /// Returns whether this member votes, or may be promoted to a voter.
    pub fn can_lead(&self) -> bool {
        !self.status.members().iter().any(|member| member.id == self.node.member_id() && member.observer)
    }

    /// Returns the ids of the other members.
    pub fn others(&self) -> impl Iterator<Item = MemberId> + use<> {
        let own_id = self.node.member_id();
        let members = self.status.members();
        let ids: Vec<MemberId> = members.iter().map(|member| member.id).filter(|id| *id != own_id).collect();
        ids.into_iter()
    }

    /// Returns the active alarms by type and member. Ids that belong to no member share the label `unknown`, because a
    /// client can raise an alarm for any id.
    pub fn alarms(&self) -> BTreeSet<(&'static str, String)> {
        let members = self.status.members();
        let labels = |alarm: &Alarm| {
            let is_member = members.iter().any(|member| member.id == alarm.member);
            let member = if is_member { alarm.member.to_string() } else { "unknown".into() };
            (alarm.kind.name(), member)
        };
        self.status.alarms().iter().map(labels).collect()
    }

    /// Returns the memory of each part of the server, in bytes.
    pub fn memory_parts(&self) -> [(&'static str, u64); 7] {
        let watch_bytes =
            self.watches.ring_bytes + self.watches.outbox_bytes + self.node.watches().hub().backlog_bytes();
        [
            ("log", self.counts.log_bytes as u64),
            ("index", self.store.index_bytes as u64),
            ("values", self.store.value_bytes as u64),
            ("engine", self.engine.memory_bytes),
            ("watches", watch_bytes as u64),
            ("answers", unread_bytes() as u64),
            ("calls", self.node.budgets().connections.memory_bytes().saturating_sub(unread_bytes()) as u64),
        ]
    }

    /// Returns the sum of a number over all runtimes.
    pub fn sum(&self, number: impl Fn(&RuntimeMetrics) -> u64) -> u64 {
        self.runtimes.iter().map(|runtime| number(runtime)).sum()
    }
}

/// Returns the quotas with their labels. A service is listed once it has used half of a quota, which bounds the series.
fn quotas(node: &NodeHandle, has_names: bool) -> Vec<(String, QuotaUsage)> {
    node.admission().services().follow_roles(node);
    let mut usages = node.reader().quota_usages();
    usages.retain(|usage| !usage.quota.is_of_role() || usage.used > usage.quota.max / 2);

    let mut numbers = 1..;
    let label = |usage: QuotaUsage| {
        let subject = &usage.quota.subject;
        let is_hidden = usage.quota.is_of_role() && (!has_names || subject.contains(char::is_control));
        let number = is_hidden.then(|| numbers.next()).flatten();
        (
            number.map_or_else(|| subject.clone(), |number: usize| format!("{SERVICE_ROLE_PREFIX}#{number}")),
            usage,
        )
    };
    usages.into_iter().map(label).collect()
}

/// Returns all metrics of a member in Prometheus' text format. Blocks for a few milliseconds.
pub fn render(node: &NodeHandle, has_names: bool) -> String {
    let view = View::of(node, has_names);
    let mut text = String::with_capacity(TEXT_BYTES);
    for metric in METRICS {
        write_metric(&mut text, metric.name, metric.metric_type, metric.labels, metric.help, |out| {
            (metric.write)(&view, out)
        });
    }
    text
}

const TEXT_FORMAT: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Returns all of a member's metrics. The response holds one of the connection's permits until it is sent, so a client
/// that stops reading delays only its own requests.
pub async fn respond(node: &NodeHandle, headers: &HeaderMap) -> Response<ResponseBody> {
    let has_names = super::scraper::may_see_names(node, headers).await;
    let metrics = node.counters();
    let _running = metrics.scrapes_running.enter();
    if let Some(client) = Client::current() {
        client.wait_for_response_capacity().await;
    }
    acquire_permit().await;

    let handle = node.clone();
    let renderer = if has_names { &metrics.named_renderer } else { &metrics.renderer };
    let Ok(text) = renderer.next(move || render(&handle, has_names)).await else {
        // The rendering fails only if the server is stopping.
        let mut response = Response::new(ResponseBody::End);
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return response;
    };

    metrics.scrapes.increment();
    let mut response = Response::new(ResponseBody::Plain(text));
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT_FORMAT);
    response
}
