//! The stored form of a reader's report (CF-17).

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_formats::limits::record_bytes;
use serde::{Deserialize, Serialize};

use super::ledger;
use crate::environment;
use crate::error::{Error, Result};
use crate::kv::KeyValue;
use crate::selection::{Selection, Verdict};

/// Longest restart that a report can state.
pub(crate) const LIMIT_MAX: Duration = Duration::from_secs(3600);
/// Publishers skip a larger report. The next limits keep a reader below it, also with escapes.
pub(crate) const REPORT_BYTES_MAX: usize = 20 << 10;
const IDENTITY_BYTES_MAX: usize = 4 << 10;
pub(crate) const REJECTION_CHARS_MAX: usize = 2500;
pub(crate) const UNUSED_NAMES_MAX: usize = 100;
/// A report has either a rejection or unused paths, so they share their room.
const UNUSED_BYTES_MAX: usize = 2 << 10;

/// Selects the reports below a prefix of this length.
#[derive(Debug)]
pub(crate) struct Reports {
    pub prefix_bytes: usize,
}

impl Selection for Reports {
    fn prefix_bytes(&self) -> usize {
        self.prefix_bytes
    }

    fn classify(&self, kv: &KeyValue) -> Verdict {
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
    /// Completes the labels of a reader from the environment.
    pub fn new(id: String, mut labels: BTreeMap<String, String>) -> Result<Self> {
        for label in environment::variable("LABELS").iter().flat_map(|labels| labels.split(',')) {
            let invalid =
                || Error::invalid(format!("FOLKMOOT_LABELS must be NAME=VALUE,... label={label:?}"));
            let (name, value) = label.trim().split_once('=').ok_or_else(invalid)?;
            labels.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
        if labels.contains_key("id") {
            return Err(Error::invalid("the label id is reserved, set the id of the reader instead"));
        }

        let identity = Self { id, labels };

        let bytes = ledger::encode(&identity).len();
        if bytes > IDENTITY_BYTES_MAX {
            let text = "id and labels of the reader are too long, shorten them";
            return Err(Error::invalid(format!("{text} bytes={bytes} limit={IDENTITY_BYTES_MAX}")));
        }
        Ok(identity)
    }
}

/// Dotted paths for which a model has no field. The list may be incomplete, so any other value counts as used.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unused(Vec<String>);

impl Unused {
    /// Keeps the first paths that fit into a report.
    pub fn new(paths: impl IntoIterator<Item = String>) -> Self {
        let mut bytes = 0;
        let fitting = paths.into_iter().take_while(|path| {
            bytes += path.len();
            bytes <= UNUSED_BYTES_MAX
        });
        Self(fitting.take(UNUSED_NAMES_MAX).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a bounded number of paths, even if the report was forged.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.iter().take(UNUSED_NAMES_MAX)
    }
}

/// Content of a key in `readers/`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    pub identity: Identity,
    pub process: String,
    /// The release that the application has accepted last; 0 for none.
    pub release: i64,
    /// Revision of the newest configuration, once the reader has accepted or rejected it; else 0.
    pub revision: i64,
    pub rejection: Option<String>,
    /// Empty unless the reader has accepted the newest configuration.
    #[serde(default, skip_serializing_if = "Unused::is_empty")]
    pub unused: Unused,
    #[serde(default)]
    pub phase: Phase,
    /// Has a meaning only in the phase [`Phase::Checking`].
    #[serde(default)]
    pub check: CheckKind,
    /// `None` for a reader that does not restart in batches.
    pub restart: Option<BatchTerms>,
    /// Names the newest configuration among readers. Empty in a namespace that the reader only extends.
    #[serde(default)]
    pub version: String,
    /// The digest of its model. Empty if it has none, and in a namespace that the reader only extends.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub model: String,
}

impl Report {
    /// Returns `None` unless the reader is being checked.
    pub fn check_kind(&self) -> Option<CheckKind> {
        (self.phase == Phase::Checking).then_some(self.check)
    }
}

/// A reader's step in applying a release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    /// The reader has accepted or rejected it.
    #[default]
    Settled,
    /// The reader waits for its slot.
    Waiting,
    /// The application starts or reloads. With a rejection, it returns to the earlier values.
    Checking,
    /// The reader does not try it, because another one has rejected it. The rejection names that reader.
    Stopped,
}

/// The occasion of a health check period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckKind {
    /// The application tries values that are new to it, or returns from them.
    #[default]
    Change,
    /// A new process claims a slot. It may still begin with an earlier configuration.
    Claim,
    /// A routine start with the newest configuration, which has passed a health check period before.
    RepeatsNewest,
    /// A routine start with an earlier configuration.
    RepeatsEarlier,
}

/// The part of a rolling restart's options that a report states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchTerms {
    pub percent: u8,
    pub limit_ms: u64,
}

impl BatchTerms {
    /// Returns the longest time for a health check period, and for the return to the old values after it.
    pub fn limit_with_return(self) -> Duration {
        self.limit() * 2
    }

    pub fn limit(self) -> Duration {
        Duration::from_millis(self.limit_ms).min(LIMIT_MAX)
    }
}
