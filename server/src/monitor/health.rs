//! The health endpoints: `/health`, and the probes `/livez` and `/readyz`.

use folkmoot_core::cluster::AlarmKind;
use folkmoot_core::error::Error;
use folkmoot_peer::{SnapshotProgress, SpaceShortage};
use http::{Response, StatusCode, header};
use serde_json::json;

use crate::member::NodeHandle;
use crate::wire::{NOSNIFF, ResponseBody, plain_text};

/// Precedes the cause of an outage in the responses.
pub const OUT_OF_SERVICE: &str = "member is out of service: ";

/// An endpoint that runs a list of checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    Live,
    Ready,
}

/// One check of a [`Probe`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Probe {
    /// Returns the check of this probe that has this name.
    pub fn check_named(self, name: &str) -> Option<Check> {
        self.checks().iter().copied().find(|check| check.name() == name)
    }

    /// Returns its label in the metrics.
    fn name(self) -> &'static str {
        match self {
            Self::Live => "livez",
            Self::Ready => "readyz",
        }
    }

    fn checks(self) -> &'static [Check] {
        match self {
            Self::Live => &[Check::SerializableRead],
            Self::Ready => {
                &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner]
            }
        }
    }
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    /// Runs the check. The error is the reason that the probe reports.
    async fn run(self, node: &NodeHandle) -> Result<(), String> {
        match self {
            Self::DataCorruption if has_corrupt_alarm(node) => Err("alarm activated: CORRUPT".into()),
            Self::NonLearner if node.status().learner() => Err("not supported for learner".into()),
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::SerializableRead => check_serializable_read(node),
            Self::LinearizableRead => check_linearizable_read(node).await,
        }
    }
}

/// Responds to `/health`.
pub async fn respond(node: &NodeHandle, query: &Query) -> Response<ResponseBody> {
    let reason = unhealthy_reason(node, query).await;
    node.counters().health.answered(reason.is_none());

    match reason {
        None => plain_text(StatusCode::OK, "{\"health\":\"true\",\"reason\":\"\"}".into()),
        Some(reason) => {
            let body = json!({ "health": "false", "reason": reason });
            plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
        }
    }
}

/// Returns why `/health` fails; `None` if the member is healthy. With `serializable`, only alarms count.
async fn unhealthy_reason(node: &NodeHandle, query: &Query) -> Option<String> {
    if let Some(alarm) = node.status().alarms().iter().find(|alarm| !query.excluded(alarm.kind.name())) {
        return Some(format!("ALARM {}", alarm.kind.name()));
    }
    if query.serializable {
        return None;
    }

    if node.status().leader().is_none() {
        return Some("RAFT NO LEADER".into());
    }
    if let Some(reason) = closed_to_clients(node) {
        return Some(format!("NOT SERVING:{reason}"));
    }
    if node.status().is_space_exhausted() && !query.excluded(AlarmKind::NoSpace.name()) {
        return Some("NOSPACE:no majority has disk space".into());
    }
    check_linearizable_read(node).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// Responds to a probe. It runs the check `only`, or else all checks that the query does not exclude.
pub async fn respond_to_probe(
    node: &NodeHandle,
    probe: Probe,
    only: Option<Check>,
    query: &Query,
) -> Response<ResponseBody> {
    if probe == Probe::Ready
        && let Some(reason) = closed_to_clients(node)
    {
        return failed_probe(node, format!("[-]client_port failed: {reason}\n"));
    }

    let mut lines = String::new();
    let mut all_good = true;
    for &check in probe.checks() {
        let name = check.name();
        let is_selected = match only {
            Some(only) => check == only,
            None => !query.excluded(name),
        };
        if !is_selected {
            continue;
        }

        let result = check.run(node).await;
        node.counters().health.checked(probe.name(), name, result.is_ok());
        match result {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(error) => {
                all_good = false;
                lines.push_str(&format!("[-]{name} failed: {error}\n"));
            }
        }
    }

    let mut response = if !all_good {
        failed_probe(node, lines)
    } else if query.verbose {
        plain_text(StatusCode::OK, format!("{lines}ok\n"))
    } else {
        plain_text(StatusCode::OK, "ok\n".into())
    };
    // etcd sets this header even on success.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    response
}

/// Responds with the `lines` of the checks, and with the progress of the snapshot that this member is waiting for.
fn failed_probe(node: &NodeHandle, mut lines: String) -> Response<ResponseBody> {
    for SpaceShortage { to, needed_bytes, free_bytes, .. } in node.peers().space_shortages() {
        if to == node.member_id() {
            lines.push_str(&format!(
                "no disk space for a snapshot, free some or enlarge the disk: needed_bytes={needed_bytes} \
                 free_bytes={free_bytes}\n"
            ));
        }
    }
    for SnapshotProgress { to, bytes, total_bytes, .. } in node.peers().snapshot_progress() {
        if to == node.member_id() {
            lines.push_str(&format!("receiving a snapshot: {bytes} of {total_bytes} bytes\n"));
        }
    }
    plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{lines}\n"))
}

/// Returns the reason why the client listeners do not serve. Metrics listeners open before them.
fn closed_to_clients(node: &NodeHandle) -> Option<String> {
    if node.status().is_removed() {
        Some("member was removed".into())
    } else if *node.lifecycle().stopping().borrow() || node.lifecycle().fatal_handler().failure().is_some() {
        Some("member is stopping".into())
    } else if let Some(outage) = node.status().out_of_service() {
        Some(format!("{OUT_OF_SERVICE}{outage}"))
    } else if node.disk().damage().refuses_clients() {
        Some("member has found damaged data".into())
    } else if !node.status().accepts_clients() {
        Some("member is starting".into())
    } else {
        None
    }
}

fn has_corrupt_alarm(node: &NodeHandle) -> bool {
    node.status().alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt)
}

/// Checks that linearizable reads work, without reading a key.
async fn check_linearizable_read(node: &NodeHandle) -> Result<(), String> {
    node.read_index().await.map_err(|error| crate::wire::status(error).message().to_owned())?;
    check_serializable_read(node)
}

/// Checks that serializable reads work, without reading a key.
fn check_serializable_read(node: &NodeHandle) -> Result<(), String> {
    if node.status().corrupt() {
        return Err(Error::Corrupt.to_string());
    }
    // Nothing else can make a serializable read fail, because the state that it needs is in memory.
    Ok(())
}

/// Query parameters of the endpoints.
#[derive(Default)]
pub struct Query {
    serializable: bool,
    verbose: bool,
    exclude: Vec<String>,
}

impl Query {
    /// Parses a query string. Unknown parameters are ignored.
    pub fn read(text: &str) -> Self {
        let mut query = Self::default();
        for part in text.split('&') {
            match part.split_once('=').unwrap_or((part, "")) {
                ("serializable", value) => query.serializable = value == "true",
                ("verbose", _) => query.verbose = true,
                ("exclude", value) => query.exclude.push(value.to_owned()),
                _ => {}
            }
        }
        query
    }

    fn excluded(&self, name: &str) -> bool {
        self.exclude.iter().any(|excluded| excluded == name)
    }
}
