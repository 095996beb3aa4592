//! The task that reports a reader's release on a lease (CF-17). Its failures never affect the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::ledger::{self, READERS};
use super::limits::record_bytes;
use super::{is_plain, key_of};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::environment;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{KeyValue, Put};
use crate::selection::{Selection, Verdict};
use crate::session::Session;

/// Time for which the report of a dead reader remains.
const TTL: Duration = Duration::from_secs(10);
/// Publishers skip a larger report. The next two limits keep a reader below it, also with escapes.
const REPORT_BYTES_MAX: usize = 20 << 10;
const IDENTITY_BYTES_MAX: usize = 4 << 10;
const REJECTION_CHARS_MAX: usize = 2500;

/// Selects the reports below a prefix of this length.
#[derive(Debug)]
pub(super) struct Reports(pub usize);

impl Selection for Reports {
    fn prefix_bytes(&self) -> usize {
        self.0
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
pub(super) struct Identity {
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
pub(super) struct Report {
    #[serde(flatten)]
    pub identity: Identity,
    pub process: String,
    /// The release that the reader runs.
    pub release: i64,
    /// Revision of the newest configuration that it has accepted or rejected.
    pub revision: i64,
    pub rejection: Option<String>,
}

/// The state of a reader. Its lists have one element for each namespace, or none before the store has responded.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub revisions: Vec<i64>,
    /// The releases of the last accepted configuration.
    pub releases: Vec<i64>,
    pub rejection: Option<String>,
    /// Revision of the last accepted configuration, if the program confirms each one.
    pub awaited: Option<i64>,
    /// Revision of the configuration that the program has confirmed last, and its error.
    pub confirmed: (Option<i64>, Option<String>),
    pub is_withdrawn: bool,
}

async fn put_report(client: &Client, key: &str, lease: i64, report: &mut Report) -> Result<()> {
    let put = |report: &Report| Put::new(key, ledger::encode(report)).lease(lease);
    let written_at = client.put_with(put(report)).await?.header.revision;

    // The store was restored to an earlier revision, and publishers ignore a report about the future (CF-18).
    if report.revision >= written_at {
        report.revision = written_at;
        client.put_with(put(report)).await?;
    }
    Ok(())
}

pub(super) struct Reporter {
    client: Client,
    namespaces: Vec<String>,
    /// One for each namespace.
    reports: Vec<Report>,
    session: Option<Session>,
    /// Shows a warning to a person.
    warn: fn(&str),
    /// The namespaces for which the missing right has caused a warning.
    denied: BTreeSet<String>,
}

impl Reporter {
    pub fn new(client: Client, namespaces: Vec<String>, identity: Identity, warn: fn(&str)) -> Self {
        let reports =
            vec![Report { identity, process: environment::process(), ..Report::default() }; namespaces.len()];
        Self { client, namespaces, reports, session: None, warn, denied: BTreeSet::new() }
    }

    /// Reports until the reader ends. Drops `started` after the first attempt.
    pub async fn run(mut self, mut progress: watch::Receiver<Progress>, started: oneshot::Sender<()>) {
        let (mut backoff, mut started) = (Backoff::default(), Some(started));
        loop {
            let now = progress.borrow_and_update().clone();
            if now.is_withdrawn {
                break;
            }
            let result = if now.revisions.is_empty() { Ok(()) } else { self.report(now).await };
            started.take();
            let again = async {
                match (result, &self.session) {
                    (Ok(()), Some(session)) => {
                        backoff.reset();
                        session.lost().await;
                    }
                    (Err(error), _) if error.kind() != ErrorKind::Closed => {
                        tracing::debug!(%error, "release could not be reported, will retry");
                        backoff.wait().await;
                    }
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = progress.changed() => if changed.is_err() { break },
                () = again => {}
            }
        }
        if let Some(session) = self.session {
            // If the revocation fails, the lease expires.
            let _ = session.close().await;
        }
    }

    async fn report(&mut self, progress: Progress) -> Result<()> {
        let Progress { revisions, releases, rejection, awaited, confirmed: (confirmed, failure), .. } =
            progress;
        for (index, report) in self.reports.iter_mut().enumerate().filter(|_| awaited == confirmed) {
            let reason = rejection.as_ref().or(failure.as_ref());
            report.rejection = reason.map(|reason| reason.chars().take(REJECTION_CHARS_MAX).collect());
            report.revision = revisions[index];
            report.release = *releases.get(index).filter(|_| failure.is_none()).unwrap_or(&report.release);
        }
        let session = match self.session.take().filter(|session| session.check().is_ok()) {
            Some(session) => session,
            None => self.client.session().ttl(TTL).open().await?,
        };
        let (lease, mut is_permitted) = (self.session.insert(session).lease(), false);
        for (namespace, report) in
            self.namespaces.iter().zip(&mut self.reports).filter(|(name, _)| !is_plain(name))
        {
            // A key that ends with a slash and its lease would count as a lock.
            let key = key_of(namespace, &format!("{READERS}{lease:x}.json"));
            match put_report(&self.client, &key, lease, report).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    if self.denied.insert(namespace.clone()) {
                        (self.warn)(&format!(
                            "user may not report its release, so publishers do not wait for this reader; \
                             grant role permit --config-report namespace={namespace:?}"
                        ));
                    }
                }
                result => is_permitted = result.map(|()| true)?,
            }
        }
        self.session.take_if(|_| !is_permitted);
        Ok(())
    }
}
