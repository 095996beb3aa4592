//! The findings as text and as JSON.

use folkmoot_client::ClientActivity;
use folkmoot_diagnosis::{Advice, MemberReport, Verdict};
use folkmoot_oncall::problems::{Problem, ProblemKind};
use folkmoot_proto::etcdserverpb::{BackupStatus, SnapshotTransfer, StatusResponse};
use folkmoot_text::{redact, redact_key};
use serde_json::{Value, json as value};

use super::Report;
use super::sample::{Sample, Usage};
use crate::output::{Printer, json, list, plain};
use crate::words::quote;

const MEMBER_TITLES: [&str; 12] = [
    "NAME", "ENDPOINT", "ROLE", "VERSION", "REVISION", "KEYS", "HASH", "DB SIZE", "IN USE", "QUOTA", "TERM",
    "LAG",
];
const CLIENT_TITLES: [&str; 8] =
    ["MEMBER", "ADDRESS", "USER", "CALLS", "RECEIVED", "SENT", "CONNECTIONS", "WATCHES"];
const PREFIX_TITLES: [&str; 4] = ["PREFIX", "KEYS", "SIZE", "PUTS"];
const VALUE_TITLES: [&str; 2] = ["KEY", "VALUE SIZE"];
/// Longest key in a table, in characters.
const KEY_CHARS_MAX: usize = 60;
/// Most problems of applications in the text. JSON has all.
const PROBLEMS_SHOWN_MAX: usize = 20;

impl Report {
    /// Renders the report as text: tables of at most `top` prefixes and values, followed by the problems found.
    pub fn text(&self, printer: Printer, top: usize) -> Vec<u8> {
        let last_index = self.cluster.last_index();
        let rows: Vec<_> = self.cluster.members.iter().map(|member| member_row(member, last_index)).collect();
        let mut out =
            plain::lines([format!("Members, with keys and hashes at revision {}:", self.cluster.revision())]);
        out.extend(printer.draw(MEMBER_TITLES, rows));

        if let Some(backup) = self.backup() {
            out.extend(plain::lines(["", &backup_line(backup)]));
        }
        if let Some(line) = scrub_line(&self.cluster.members) {
            out.extend(plain::lines(["", &line]));
        }

        let clients: Vec<_> = self.busiest_clients(top).iter().map(client_row).collect();
        if !clients.is_empty() {
            out.extend(plain::lines(["", "Busiest clients, by calls since their member started:"]));
            out.extend(printer.draw(CLIENT_TITLES, clients));
        }

        match &self.sample {
            Ok(sample) => out.extend(sample_text(printer, sample, top)),
            Err(reason) => out.extend(plain::lines(["", &format!("Keys were not read: {reason}")])),
        }
        out.extend(plain::lines(self.conclusion()));
        out
    }

    /// Returns the lines with the advice and the verdict.
    fn conclusion(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.skips_hashes {
            lines.push("\nNot checked, because of --no-hash: whether all members have the same data.".into());
        }

        lines.extend(self.problem_lines().iter().map(|line| redact(line).into_owned()));

        let (hints, problems): (Vec<_>, Vec<_>) = self.advice.iter().partition(|advice| advice.is_hint());
        for (title, all) in [("Hints", hints), ("Needs attention", problems)] {
            if !all.is_empty() {
                lines.push(format!("\n{title}:"));
                lines.extend(all.into_iter().flat_map(Advice::lines));
            }
        }

        let has_problems = self.problems.iter().any(|problem| problem.kind != ProblemKind::Unchecked);
        let verdict = match Verdict::of(&self.advice) {
            Verdict::Sound if has_problems => {
                "The cluster has passed its checks, but applications have problems."
            }
            Verdict::Sound if !self.problems.is_empty() => {
                "The cluster has passed its checks, but the applications were not fully checked."
            }
            Verdict::Sound if self.skips_hashes => "All other checks have passed.",
            Verdict::Sound => "Nothing needs attention.",
            Verdict::Degraded => "The cluster is degraded, or was not fully checked.",
            Verdict::Failed => "The cluster has failed.",
        };
        lines.push(format!("\n{verdict}"));
        lines
    }

    /// Returns the section with the problems of applications; nothing without any.
    fn problem_lines(&self) -> Vec<String> {
        if self.problems.is_empty() {
            return Vec::new();
        }

        let mut lines = vec!["\nProblems of applications:".to_owned()];
        lines.extend(self.problems.iter().take(PROBLEMS_SHOWN_MAX).flat_map(lines_of_problem));
        let omitted = self.problems.len().saturating_sub(PROBLEMS_SHOWN_MAX);
        if omitted > 0 {
            lines.extend([format!("- {omitted} more:"), "    folkmoot problems".to_owned()]);
        }
        lines
    }

    /// Returns the findings as a JSON document.
    pub fn document(&self, top: usize) -> Value {
        let last_index = self.cluster.last_index();
        let (hints, problems): (Vec<_>, Vec<_>) = self.advice.iter().partition(|advice| advice.is_hint());
        let of_store = problems.iter().map(|advice| value!(Problem::of_cluster(&self.cluster.dated(advice))));
        let all_problems =
            Value::from_iter(of_store.chain(self.problems.iter().map(|problem| value!(problem))));
        value!({
            "verdict": Verdict::of(&self.advice),
            "revision": self.cluster.revision(),
            "members": self.cluster.members.iter()
                .map(|member| member_document(member, last_index, self.cluster.snapshot_to(member)))
                .collect::<Vec<_>>(),
            "busiestClients": Value::from_iter(self.busiest_clients(top).iter().map(client_document)),
            "backups": self.backup().map(|backup| value!({
                "fullTimeMs": backup.full_time_ms,
                "currentTimeMs": backup.current_time_ms,
                "failing": backup.failing,
            })),
            "alarms": Value::from_iter(self.cluster.alarms().iter().map(json::alarm)),
            "keys": self.sample.as_ref().map_or_else(error_document, |sample| sample_document(sample, top)),
            "attention": Value::from_iter(problems.into_iter().map(Advice::document)),
            "problems": all_problems,
            "hints": Value::from_iter(hints.into_iter().map(Advice::document)),
            "skipped": Value::from_iter(self.skips_hashes.then_some("hashes")),
        })
    }

    /// Returns the state of the scheduled backups, which only the leader reports.
    fn backup(&self) -> Option<BackupStatus> {
        self.cluster.members.iter().find_map(|member| member.status().ok()?.backup)
    }

    /// Returns the `top` clients by number of calls, across all members.
    fn busiest_clients(&self, top: usize) -> Vec<BusyClient<'_>> {
        let mut all = Vec::new();
        for (member, clients) in self.cluster.members.iter().zip(&self.clients) {
            all.extend(clients.iter().map(|client| BusyClient { member, client }));
        }

        all.sort_by_key(|busy| std::cmp::Reverse(busy.client.calls));
        all.truncate(top);
        all
    }
}

/// A client, and the member that has reported it.
struct BusyClient<'a> {
    member: &'a MemberReport,
    client: &'a ClientActivity,
}

fn lines_of_problem(problem: &Problem) -> Vec<String> {
    let Problem { cause, next_step, command, remedy, .. } = problem;
    let subject = problem.full_subject();
    let since =
        problem.since_ms.map(|time_ms| format!(" since {}", list::time(Some(time_ms)))).unwrap_or_default();
    let mut lines = vec![
        format!("- {subject}, {}{since}: {cause}", problem.kind.name()),
        format!("  {next_step}"),
        format!("    {command}"),
    ];
    if let Some(remedy) = remedy {
        lines.extend([format!("  {}:", remedy.condition), format!("    {}", remedy.command)]);
    }
    lines.iter().map(|line| list::printable(line)).collect()
}

fn size(bytes: i64) -> String {
    plain::size(bytes.max(0).unsigned_abs())
}

fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

fn client_row(BusyClient { member, client }: &BusyClient<'_>) -> [String; 8] {
    let cell = |text: &str| short_name(text.as_bytes());
    [
        cell(&member.label()),
        cell(&client.address),
        cell(&client.user),
        client.calls.to_string(),
        size(client.received_bytes),
        size(client.sent_bytes),
        client.connections.to_string(),
        client.watches.to_string(),
    ]
}

fn client_document(BusyClient { member, client }: &BusyClient<'_>) -> Value {
    value!({
        "address": non_empty(&client.address),
        "user": non_empty(&client.user),
        "calls": client.calls,
        "receivedBytes": client.received_bytes,
        "sentBytes": client.sent_bytes,
        "connections": client.connections,
        "watches": client.watches,
        "member": member.label(),
    })
}

fn backup_line(backup: BackupStatus) -> String {
    if backup.full_time_ms == 0 {
        return "Backups: none yet".to_owned();
    }
    let current = list::time(Some(backup.current_time_ms));
    let full = list::time(Some(backup.full_time_ms));
    format!("Backups: all writes up to {current}; last full backup at {full}")
}

/// Returns the state of each member's scrub; `None` if no member runs Folkmoot.
fn scrub_line(members: &[MemberReport]) -> Option<String> {
    let describe = |member: &MemberReport| {
        let state = match &member.diagnostics()?.scrub {
            _ if member.diagnostics()?.damage.is_some() => "reports damage".to_owned(),
            None => "is not scrubbed".to_owned(),
            Some(scrub) if scrub.passed_time_ms == 0 => "has no result yet".to_owned(),
            Some(scrub) if scrub.skipped_slices > 0 => {
                let time = list::time(Some(scrub.passed_time_ms));
                format!("passed at {time}, without some leases or users that kept changing")
            }
            Some(scrub) => format!("passed at {}", list::time(Some(scrub.passed_time_ms))),
        };
        let percent = member.diagnostics()?.scrub.as_ref().and_then(|scrub| scrub.percent);
        let progress = percent.map(|percent| format!(" (current pass: {percent} %)")).unwrap_or_default();
        Some(format!("{} {state}{progress}", list::printable(&member.label())))
    };
    let states: Vec<_> = members.iter().filter_map(describe).collect();
    (!states.is_empty()).then(|| format!("Scrub: {}", states.join("; ")))
}

fn error_document(reason: impl AsRef<str>) -> Value {
    value!({ "error": reason.as_ref() })
}

fn role(member: &MemberReport, status: &StatusResponse) -> &'static str {
    if status.leader == member.member.id {
        "leader"
    } else if member.member.is_learner {
        "learner"
    } else if member.member.is_observer {
        "observer"
    } else {
        "follower"
    }
}

/// Returns the number of log entries up to the cluster's `last_index` that a member has not applied.
fn lag(status: &StatusResponse, last_index: u64) -> u64 {
    last_index.saturating_sub(status.raft_applied_index)
}

fn member_row(member: &MemberReport, last_index: u64) -> [String; 12] {
    let unknown = String::new;
    let Ok(status) = member.status() else {
        let state = if member.is_waiting { "waiting" } else { "no response" };
        let mut known = [member.label(), member.endpoint(), state.to_owned()].into_iter();
        return std::array::from_fn(|_| known.next().unwrap_or_else(unknown));
    };

    let hash = member.hash.as_ref().and_then(|hash| hash.as_ref().ok());
    let lowered_quota = member.diagnostics().and_then(|diagnostics| diagnostics.lowered_quota_bytes);
    let quota = lowered_quota.map_or(status.db_size_quota, u64::cast_signed);
    [
        member.label(),
        member.endpoint(),
        role(member, status).to_owned(),
        status.version.clone(),
        status.header.map_or(0, |header| header.revision).to_string(),
        member.keys.as_ref().map_or_else(|_| unknown(), ToString::to_string),
        hash.map_or_else(unknown, |hash| format!("{:08x}", hash.hash)),
        size(status.db_size),
        size(status.db_size_in_use),
        if quota > 0 { size(quota) } else { unknown() },
        status.raft_term.to_string(),
        lag(status, last_index).to_string(),
    ]
}

fn member_document(member: &MemberReport, last_index: u64, snapshot: Option<&SnapshotTransfer>) -> Value {
    let mut document = value!({
        "ID": member.member.id,
        "name": member.member.name,
        "endpoint": member.endpoint(),
    });
    if let Some(snapshot) = snapshot {
        document["snapshot"] = value!({
            "bytes": snapshot.bytes,
            "total_bytes": snapshot.total_bytes,
            "started_time_ms": snapshot.started_time_ms,
        });
    }

    let status = match member.status() {
        Ok(status) => status,
        Err(reason) => {
            document["error"] = reason.into();
            return document;
        }
    };

    document["role"] = role(member, status).into();
    document["lag"] = lag(status, last_index).into();
    document["status"] = json::status_fields(status);
    document["keys"] = member.keys.as_ref().map_or_else(error_document, |keys| (*keys).into());
    if let Some(hash) = &member.hash {
        document["hash"] = hash.as_ref().map_or_else(error_document, json::hash_kv_fields);
    }
    if let Some(scrub) = member.diagnostics().and_then(|diagnostics| diagnostics.scrub.as_ref()) {
        document["scrub"] = value!({
            "passed_time_ms": scrub.passed_time_ms,
            "percent": scrub.percent,
            "skipped_slices": scrub.skipped_slices,
        });
    }
    if let Some(damage) = member.diagnostics().and_then(|diagnostics| diagnostics.damage.as_ref()) {
        document["damage"] = value!({
            "description": damage.description,
            "since_ms": damage.since_ms,
            "repair": damage.repair().as_str_name(),
        });
    }
    document
}

/// Escapes a key or prefix as for `folkmoot txn` input, but without the surrounding quotes. People pass the report on,
/// so a credential in it is masked.
fn name(key: &[u8]) -> String {
    let quoted = quote(key);
    redact_key(&quoted[1..quoted.len() - 1]).into_owned()
}

fn short_name(key: &[u8]) -> String {
    // Once it's cut, a credential may no longer be recognized.
    let name = redact(&name(key)).into_owned();
    match name.char_indices().nth(KEY_CHARS_MAX) {
        Some((at, _)) => format!("{}…", &name[..at]),
        None => name,
    }
}

fn sample_text(printer: Printer, sample: &Sample, top: usize) -> Vec<u8> {
    let Sample { total, read, .. } = sample;
    let size = plain::size(read.bytes);
    let heading = if read.keys < *total {
        format!("The first {} of {total} keys ({size}); --max-keys and --max-time read more:", read.keys)
    } else {
        format!("All {} keys ({size}):", read.keys)
    };
    let mut out = plain::lines(["", &heading]);
    if read.keys == 0 {
        return out;
    }

    let row = |(prefix, usage): (&[u8], Usage)| {
        let prefix = if prefix.is_empty() { "(no prefix)".to_owned() } else { short_name(prefix) };
        [prefix, usage.keys.to_string(), plain::size(usage.bytes), usage.puts.to_string()]
    };
    let rows = |measure: fn(&Usage) -> u64| sample.top(top, measure).into_iter().map(row).collect::<Vec<_>>();
    out.extend(plain::lines(["", "Largest prefixes:"]));
    out.extend(printer.draw(PREFIX_TITLES, rows(|usage| usage.bytes)));
    out.extend(plain::lines(["", "Busiest prefixes, by puts since their keys were created:"]));
    out.extend(printer.draw(PREFIX_TITLES, rows(|usage| usage.puts)));

    let largest = sample.largest.iter().map(|(bytes, key)| [short_name(key), plain::size(*bytes)]);
    out.extend(plain::lines(["", "Largest values:"]));
    out.extend(printer.draw(VALUE_TITLES, largest));
    out
}

fn sample_document(sample: &Sample, top: usize) -> Value {
    let prefixes = |measure: fn(&Usage) -> u64| {
        sample.top(top, measure).into_iter().map(prefix_document).collect::<Vec<_>>()
    };
    let largest = sample.largest.iter().map(|(bytes, key)| value!({ "key": name(key), "bytes": bytes }));
    value!({
        "total": sample.total,
        "read": sample.read.keys,
        "bytes": sample.read.bytes,
        "largestPrefixes": prefixes(|usage| usage.bytes),
        "busiestPrefixes": prefixes(|usage| usage.puts),
        "largestValues": largest.collect::<Vec<_>>(),
    })
}

fn prefix_document((prefix, usage): (&[u8], Usage)) -> Value {
    value!({ "prefix": name(prefix), "keys": usage.keys, "bytes": usage.bytes, "puts": usage.puts })
}
