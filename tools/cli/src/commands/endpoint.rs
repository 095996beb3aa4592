//! Commands for single members: `endpoint status`, `health` and `hashkv`.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use folkmoot_client::ErrorKind;
use folkmoot_proto::etcdserverpb::{AlarmRequest, HashKvRequest, HashKvResponse, StatusResponse};
use futures_util::future::join_all;
use serde_json::{Value, json as value};

use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::fields::{self, Fields};
use crate::output::{json, note, plain};
use crate::values::boolean;
use crate::variables::{flag_or_variable, from_environment};

const STATUS_TITLES: [&str; 13] = [
    "ENDPOINT", "ID", "LEADER", "LEARNER", "VERSION", "REVISION", "DB SIZE", "IN USE", "QUOTA", "TERM",
    "INDEX", "APPLIED", "ERRORS",
];
const ETCDCTL_STATUS_TITLES: [&str; 16] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];
const HASH_TITLES: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];
const HEALTH_TITLES: [&str; 4] = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const NO_ENDPOINTS: &str = "no member has a client URL";

/// Show the status, health and checksum of single members
#[derive(Args)]
pub struct EndpointArgs {
    #[command(subcommand)]
    command: EndpointCommand,
    /// Query all members of the cluster, not only those of --endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

#[derive(Subcommand)]
enum EndpointCommand {
    /// Show the version, database size, role and Raft state
    ///
    /// With -w simple, the columns are those of etcdctl 3.7.
    #[command(after_help = "\
Examples:
  folkmoot endpoint status
  folkmoot endpoint status --cluster               all members
  folkmoot endpoint status -w json | jq '.[].Status.dbSize'")]
    Status,
    /// Check whether requests succeed, and how long they take
    #[command(after_help = "\
Examples:
  folkmoot endpoint health                         exit code 1 if one fails
  folkmoot endpoint health --cluster -w json")]
    Health,
    /// Show the checksum of all keys and their history
    ///
    /// Equal on all members at the same revision: set --rev if clients write meanwhile.
    #[command(after_help = "\
Examples:
  folkmoot endpoint hashkv --cluster
  folkmoot endpoint hashkv --rev 1200 -w json      up to a revision")]
    Hashkv {
        /// Hash the history up to this revision; 0 for the latest
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        rev: i64,
    },
}

impl EndpointArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let cluster = flag_or_variable(self.cluster.then_some(true), "CLUSTER", from_environment, boolean)?;
        let endpoints = endpoints(context, Scope::from_flag(cluster == Some(true))).await?;
        match self.command {
            EndpointCommand::Status => status(context, &endpoints).await,
            EndpointCommand::Health => health(context, &endpoints).await,
            EndpointCommand::Hashkv { rev } => hash_kv(context, &endpoints, rev).await,
        }
    }
}

/// The members that a command addresses one by one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Those of `--endpoints`.
    Given,
    /// All members, by their client URLs.
    Cluster,
}

impl Scope {
    /// Returns the scope that `--cluster` selects.
    pub fn from_flag(cluster: bool) -> Self {
        if cluster { Self::Cluster } else { Self::Given }
    }
}

/// Returns the endpoints in a scope.
pub async fn endpoints(context: &Context, scope: Scope) -> Result<Vec<String>> {
    if scope == Scope::Cluster {
        let members = context.store().await?.members().await?;
        return Ok(members.into_iter().flat_map(|member| member.client_urls).collect());
    }

    let given = &context.connect.endpoints;
    // A `dns+srv://` endpoint stands for several members, so the client library has to resolve it.
    if given.iter().any(|endpoint| endpoint.starts_with("dns+srv://")) {
        return Ok(context.store().await?.endpoints()?);
    }
    Ok(given.clone())
}

/// Sends the request to all endpoints concurrently, so that an unresponsive one does not delay the others.
async fn query_each<T>(endpoints: &[String], query: impl AsyncFn(&str) -> T) -> Vec<(String, T)> {
    let query = &query;
    join_all(endpoints.iter().map(async |endpoint| (endpoint.clone(), query(endpoint).await))).await
}

/// The forms of one endpoint's response of type `T`, one for each output format.
struct Forms<T, const N: usize> {
    /// Names the response in errors.
    subject: &'static str,
    titles: [&'static str; N],
    row: fn(&str, &T) -> [String; N],
    etcdctl_titles: &'static [&'static str],
    etcdctl_row: fn(&str, &T) -> Vec<String>,
    fields: fn(&str, &T) -> Fields,
    document: fn(&str, &T) -> Value,
}

/// Prints the successful responses, and fails if any endpoint failed.
fn finish<T, const N: usize>(
    context: &Context,
    responses: Vec<(String, Result<T>)>,
    forms: Forms<T, N>,
) -> Result<()> {
    let Forms { subject, titles, row, etcdctl_titles, etcdctl_row, fields, document } = forms;
    let mut succeeded = Vec::new();
    let mut failed = Vec::new();
    for (endpoint, response) in responses {
        match response {
            Ok(response) => succeeded.push((endpoint, response)),
            Err(failure) => failed.push((endpoint, failure)),
        }
    }

    if context.printer.wants_own_table() {
        // If all endpoints have failed, the error explains the empty table.
        if failed.is_empty() || !succeeded.is_empty() {
            let rows = succeeded.iter().map(|(endpoint, response)| row(endpoint, response));
            context.printer.print_table(titles, rows, NO_ENDPOINTS)?;
        }
        return combine(&failed);
    }

    let reports_each = conventions().reports_each_failed_endpoint;
    let documents = || {
        if reports_each && succeeded.is_empty() {
            return Value::Null;
        }
        succeeded.iter().map(|(endpoint, response)| document(endpoint, response)).collect()
    };
    context.printer.print_rows(
        etcdctl_titles,
        || succeeded.iter().map(|(endpoint, response)| etcdctl_row(endpoint, response)).collect(),
        || succeeded.iter().map(|(endpoint, response)| fields(endpoint, response)).collect(),
        documents,
    )?;

    if reports_each { report_each(subject, failed) } else { combine(&failed) }
}

/// Prints the failure of each endpoint, and returns the last one without its message.
fn report_each(subject: &str, failed: Vec<(String, Failure)>) -> Result<()> {
    let mut outcome = Ok(());
    for (endpoint, failure) in failed {
        note(&format!("Failed to get the {subject} of endpoint {endpoint} ({})", failure.message()));
        outcome = Err(failure.reported());
    }
    outcome
}

/// Returns one failure that names all failed endpoints, if there are any.
fn combine(failed: &[(String, Failure)]) -> Result<()> {
    if failed.is_empty() {
        return Ok(());
    }

    let describe = |(endpoint, failure): &(String, Failure)| {
        let message = failure.message();
        if message.contains(endpoint.as_str()) {
            message.to_owned()
        } else {
            format!("{endpoint}: {message}")
        }
    };
    let messages: Vec<String> = failed.iter().map(describe).collect();
    Err(Failure::new(messages.join("; ")))
}

async fn status(context: &Context, endpoints: &[String]) -> Result<()> {
    let query = async |endpoint: &str| -> Result<_> {
        let messages = context.member(endpoint).await?.messages();
        if conventions().shows_real_version {
            return Ok(messages.status_with_real_version(endpoint).await?);
        }
        Ok(messages.status(endpoint).await?)
    };
    let forms = Forms {
        subject: "status",
        titles: STATUS_TITLES,
        row: status_row,
        etcdctl_titles: &ETCDCTL_STATUS_TITLES,
        etcdctl_row: plain::status,
        fields: fields::status,
        document: json::status,
    };
    finish(context, query_each(endpoints, query).await, forms)
}

fn status_row(endpoint: &str, status: &StatusResponse) -> [String; 13] {
    let header = status.header.unwrap_or_default();
    let is_leader = header.member_id != 0 && header.member_id == status.leader;
    let size = |bytes: i64| plain::size(bytes.max(0).unsigned_abs());
    // Older versions of etcd do not report their quota.
    let quota = if status.db_size_quota > 0 { size(status.db_size_quota) } else { String::new() };
    [
        endpoint.to_owned(),
        format!("{:x}", header.member_id),
        is_leader.to_string(),
        status.is_learner.to_string(),
        status.version.clone(),
        header.revision.to_string(),
        size(status.db_size),
        size(status.db_size_in_use),
        quota,
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
    ]
}

async fn hash_kv(context: &Context, endpoints: &[String], revision: i64) -> Result<()> {
    let query = async |endpoint: &str| -> Result<_> {
        let member = context.member(endpoint).await?;
        Ok(member.messages().hash_kv(endpoint, HashKvRequest { revision }).await?)
    };
    let forms = Forms {
        subject: "hash",
        titles: HASH_TITLES,
        row: hash_row,
        etcdctl_titles: &HASH_TITLES,
        etcdctl_row: |endpoint, response| hash_row(endpoint, response).to_vec(),
        fields: fields::hash_kv,
        document: json::hash_kv,
    };
    finish(context, query_each(endpoints, query).await, forms)
}

fn hash_row(endpoint: &str, response: &HashKvResponse) -> [String; 3] {
    [endpoint.to_owned(), response.hash.to_string(), response.hash_revision.to_string()]
}

struct Health {
    endpoint: String,
    took: Duration,
    /// Reason if the member is unhealthy.
    error: Option<String>,
}

async fn health(context: &Context, endpoints: &[String]) -> Result<()> {
    let query = async |endpoint: &str| {
        let started = Instant::now();
        let error = check(context, endpoint).await.err().map(|failure| failure.message().to_owned());
        Health { endpoint: endpoint.to_owned(), took: started.elapsed(), error }
    };
    let all: Vec<Health> = query_each(endpoints, query).await.into_iter().map(|(_, health)| health).collect();

    let documents = || all.iter().map(health_document).collect();
    let fields = || all.iter().map(health_fields).collect();
    if context.printer.wants_own_table() {
        context.printer.print_table(HEALTH_TITLES, all.iter().map(health_row), NO_ENDPOINTS)?;
    } else if context.printer.is_table() {
        let rows = || all.iter().map(health_cells).collect();
        context.printer.print_rows(&HEALTH_TITLES, rows, fields, documents)?;
    } else {
        context.printer.print_response(|| health_text(&all), fields, documents)?;
    }

    if all.iter().any(|health| health.error.is_some()) {
        return Err(Failure::new("unhealthy cluster"));
    }
    Ok(())
}

/// Returns the lines of the healthy members, and prints the others to standard error. Scripts count the lines of
/// standard output to find out whether there is a quorum.
fn health_text(all: &[Health]) -> Vec<u8> {
    let (healthy, unhealthy): (Vec<_>, Vec<_>) = all.iter().partition(|health| health.error.is_none());
    for health in unhealthy {
        note(&health_line(health));
    }
    plain::lines(healthy.into_iter().map(health_line))
}

/// A member is healthy if it serves a linearizable read and reports no alarm.
async fn check(context: &Context, endpoint: &str) -> Result<()> {
    let member = context.member(endpoint).await?;
    // Fail now: the client library would retry the read until it times out, in case the member begins to serve.
    let status = member.messages().status_with_real_version(endpoint).await?;
    if status.is_learner {
        return Err(Failure::new("etcdserver: rpc not supported for learner"));
    }
    if let Some(outage) =
        status.diagnostics.filter(|found| !found.out_of_service.is_empty() && !found.corrupt)
    {
        return Err(Failure::new(format!("member is out of service: {}", outage.out_of_service)));
    }

    // A permission error still proves health: the member returns it only after it has reached a quorum.
    if let Err(error) = member.get("health").await
        && error.kind() != ErrorKind::PermissionDenied
    {
        return Err(error.into());
    }

    let alarms = member.messages().alarm(AlarmRequest::default()).await?.alarms;
    if !alarms.is_empty() {
        let alarms: Vec<String> = alarms.iter().map(plain::alarm_kind).collect();
        return Err(Failure::new(format!("Active Alarm(s): {} ", alarms.join(" "))));
    }
    Ok(())
}

fn health_row(health: &Health) -> [String; 4] {
    let verdict = if health.error.is_none() { "healthy" } else { "unhealthy" };
    [
        health.endpoint.clone(),
        verdict.to_owned(),
        format!("{:.1?}", health.took),
        health.error.clone().unwrap_or_default(),
    ]
}

fn health_cells(health: &Health) -> Vec<String> {
    vec![
        health.endpoint.clone(),
        health.error.is_none().to_string(),
        format!("{:?}", health.took),
        health.error.clone().unwrap_or_default(),
    ]
}

fn health_fields(health: &Health) -> Fields {
    Fields::default()
        .text("Endpoint", &health.endpoint)
        .value("Health", health.error.is_none())
        .value("Took", format_args!("{:?}", health.took))
        .value("Error", health.error.as_deref().unwrap_or_default())
        .end_item()
}

fn health_line(health: &Health) -> String {
    let endpoint = &health.endpoint;
    let took = health.took;
    match &health.error {
        None => format!("{endpoint} is healthy: successfully committed proposal: took = {took:?}"),
        Some(error) => format!("{endpoint} is unhealthy: failed to commit proposal: {error}"),
    }
}

fn health_document(health: &Health) -> Value {
    let mut document = value!({
        "endpoint": health.endpoint,
        "health": health.error.is_none(),
        "took": format!("{:?}", health.took),
    });
    if let Some(error) = &health.error {
        document["error"] = error.as_str().into();
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_shows_the_latency_or_the_error() {
        let mut health = Health { endpoint: "a:1".into(), took: Duration::from_micros(1058), error: None };
        assert_eq!(health_line(&health), "a:1 is healthy: successfully committed proposal: took = 1.058ms");
        assert_eq!(
            health_document(&health).to_string(),
            r#"{"endpoint":"a:1","health":true,"took":"1.058ms"}"#
        );
        health.error = Some("etcdserver: no leader".into());
        assert_eq!(
            health_line(&health),
            "a:1 is unhealthy: failed to commit proposal: etcdserver: no leader"
        );
        assert_eq!(health_document(&health)["error"], "etcdserver: no leader");
    }
}
