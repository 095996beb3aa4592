//! The task that reports a reader's release on a lease (CF-17). Its failures never affect the configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::ledger::{self, READERS};
use super::{is_plain, key_of};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::environment;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::Put;
use crate::session::Session;

/// Time for which the report of a dead reader remains.
const TTL: Duration = Duration::from_secs(10);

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
        Ok(Self {
            id: id.or_else(|| environment::variable("READER_ID")).unwrap_or_else(environment::host),
            labels,
        })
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

pub(super) struct Reporter {
    client: Client,
    namespaces: Vec<String>,
    /// One for each namespace.
    reports: Vec<Report>,
    session: Option<Session>,
}

impl Reporter {
    pub fn new(client: Client, namespaces: Vec<String>, identity: Identity) -> Self {
        let reports =
            vec![Report { identity, process: environment::process(), ..Report::default() }; namespaces.len()];
        Self { client, namespaces, reports, session: None }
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
            (report.revision, report.rejection) =
                (revisions[index], rejection.clone().or_else(|| failure.clone()));
            report.release = *releases.get(index).filter(|_| failure.is_none()).unwrap_or(&report.release);
        }
        let session = match self.session.take().filter(|session| session.check().is_ok()) {
            Some(session) => session,
            None => self.client.session().ttl(TTL).open().await?,
        };
        let (lease, mut is_permitted) = (self.session.insert(session).lease(), false);
        for (namespace, report) in
            self.namespaces.iter().zip(&self.reports).filter(|(name, _)| !is_plain(name))
        {
            // A key that ends with a slash and its lease would count as a lock.
            let key = key_of(namespace, &format!("{READERS}{lease:x}.json"));
            match self.client.put_with(Put::new(key, ledger::encode(report)).lease(lease)).await {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    tracing::debug!(%error, "release is not reported")
                }
                result => is_permitted = result.map(|_| true)?,
            }
        }
        self.session.take_if(|_| !is_permitted);
        Ok(())
    }
}
