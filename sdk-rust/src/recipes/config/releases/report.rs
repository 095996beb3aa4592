//! The stored form of a reader's report (CF-17).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ledger;
use crate::environment;
use crate::error::{Error, Result};
use crate::kv::KeyValue;
use crate::recipes::config::formats::limits::record_bytes;
use crate::selection::{Selection, Verdict};

/// Longest turn that a report can state.
pub(crate) const LIMIT_MAX: Duration = Duration::from_secs(3600);
/// Publishers skip a larger report. The next two limits keep a reader below it, also with escapes.
pub(crate) const REPORT_BYTES_MAX: usize = 20 << 10;
const IDENTITY_BYTES_MAX: usize = 4 << 10;
pub(crate) const REJECTION_CHARS_MAX: usize = 2500;

/// Selects the reports below a prefix of this length.
#[derive(Debug)]
pub(crate) struct Reports {
    pub prefix_bytes: usize,
}

impl Selection for Reports {
    fn prefix_bytes(&self) -> usize {
        self.prefix_bytes
    }

    fn judge(&self, kv: &KeyValue) -> Verdict {
        if kv.value.len() > REPORT_BYTES_MAX {
            return Verdict::Skip;
        }
        Verdict::Keep { extra_bytes: record_bytes(&kv.value) }
    }
}

/// The properties by which a rollout selects a reader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub id: String,
    pub labels: BTreeMap<String, String>,
}

impl Identity {
    /// Completes the options of a reader from the environment.
    pub fn new(id: Option<String>, mut labels: BTreeMap<String, String>) -> Result<Self> {
        for label in environment::variable("LABELS").iter().flat_map(|labels| labels.split(',')) {
            let invalid =
                || Error::invalid(format!("FOLKMOOT_LABELS must be NAME=VALUE,... label={label:?}"));
            let (name, value) = label.trim().split_once('=').ok_or_else(invalid)?;
            labels.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        if labels.contains_key("id") {
            return Err(Error::invalid("the label id is reserved, set the id of the reader instead"));
        }

        let id = id.or_else(|| environment::variable("READER_ID")).unwrap_or_else(environment::host);
        let identity = Self { id, labels };

        let bytes = ledger::encode(&identity).len();
        if bytes > IDENTITY_BYTES_MAX {
            let text = "id and labels of the reader are too long, shorten them";
            return Err(Error::invalid(format!("{text} bytes={bytes} limit={IDENTITY_BYTES_MAX}")));
        }
        Ok(identity)
    }
}

/// Content of a key in `readers/`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    pub identity: Identity,
    pub process: String,
    /// The release that the program has accepted last; 0 for none.
    pub release: i64,
    /// Revision of the newest configuration, once the reader has accepted or rejected it; else 0.
    pub revision: i64,
    pub rejection: Option<String>,
    #[serde(default)]
    pub phase: Phase,
    /// Has a meaning only in the phase [`Phase::Trial`].
    #[serde(default)]
    pub trial: TrialKind,
    /// `None` for a reader that takes no turns.
    pub turns: Option<TurnTerms>,
    /// Names the newest configuration among readers. Empty in a namespace that the reader only extends.
    #[serde(default)]
    pub version: String,
    /// Whether the rejection stops the readers that wait for the same version.
    #[serde(default)]
    pub stops_release: bool,
    /// `None` in a namespace that the reader only extends.
    pub proven: Option<Proven>,
}

impl Report {
    pub fn has_accepted(&self, version: &str) -> bool {
        self.version == version && self.revision > 0 && self.rejection.is_none()
    }

    /// Returns `None` unless the reader is on trial.
    pub fn trial_kind(&self) -> Option<TrialKind> {
        (self.phase == Phase::Trial).then_some(self.trial)
    }
}

/// Releases that have passed a trial together, also of the namespaces in which the reader may not report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Proven {
    /// Digest of the reader's namespaces.
    pub namespaces: String,
    pub releases: Vec<i64>,
}

impl Proven {
    pub fn digest(namespaces: &[String]) -> String {
        ledger::digest(&ledger::encode(&namespaces))
    }

    /// Returns one release for each namespace, if the reader has just these namespaces.
    pub fn releases_of(self, namespaces: &[String]) -> Option<Vec<i64>> {
        let fits = self.namespaces == Self::digest(namespaces) && self.releases.len() == namespaces.len();
        fits.then_some(self.releases)
    }
}

/// A reader's step in applying a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// The reader has accepted or rejected it.
    #[default]
    Settled,
    /// The reader waits for its turn.
    Waiting,
    /// The program starts or reloads. With a rejection, it returns to the earlier values.
    Trial,
    /// The reader does not try it, because another one has rejected it. The rejection names that reader.
    Stopped,
}

/// The occasion of a trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TrialKind {
    /// The program tries values that are new to it, or returns from them.
    #[default]
    Turn,
    /// A new process claims a turn. It may still begin with an earlier configuration.
    Claim,
    /// A routine start with the newest configuration, which has passed a trial before.
    RepeatsNewest,
    /// A routine start with an earlier configuration.
    RepeatsEarlier,
}

/// The part of a reader's turns that a report states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TurnTerms {
    pub percent: u8,
    pub limit_ms: u64,
}

impl TurnTerms {
    /// Returns the longest time for a trial, and for the return to the old values after it.
    pub fn limit_with_return(self) -> Duration {
        self.limit() * 2
    }

    pub fn limit(self) -> Duration {
        Duration::from_millis(self.limit_ms).min(LIMIT_MAX)
    }
}
