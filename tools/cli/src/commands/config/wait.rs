//! `--wait` and its options.

use std::pin::pin;
use std::time::Duration;

use clap::{ArgGroup, Args};
use folkmoot_client::ErrorKind;
use folkmoot_client::recipes::config::{Config, ReaderState, ReaderStatus, WaitProgress};
use folkmoot_client::unstable::config::ReaderCounts;

use crate::failure::Result;
use crate::output::note;
use crate::values::duration;

/// Shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
#[command(group(ArgGroup::new("waits").args(["wait", "rollback_on_reject"]).multiple(true)))]
pub(super) struct WaitArgs {
    /// Wait until all readers run the release; fail if one rejects it, lags or vanishes, or none confirms it
    #[arg(long)]
    wait: bool,
    /// Wait, and take the release back if a reader rejects it
    #[arg(long)]
    pub rollback_on_reject: bool,
    /// Limit of the whole wait [default: 30s and two batches of restarts for each confirmation]
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "waits")]
    timeout: Option<Duration>,
    /// Let the wait succeed without a reader, as in a first deployment
    #[arg(long, requires = "waits")]
    allow_no_readers: bool,
    /// Number of readers that must confirm; workers with one id count once [default: 1]
    #[arg(long, value_name = "N", requires = "waits", conflicts_with = "allow_no_readers")]
    min_readers: Option<usize>,
}

impl WaitArgs {
    pub fn is_requested(&self) -> bool {
        self.wait || self.rollback_on_reject
    }

    /// Waits for the configuration at `revision`. `release` is its number if this command has published it.
    pub async fn run(&self, config: &Config, revision: i64, release: Option<i64>) -> Result<()> {
        if !self.is_requested() {
            return Ok(());
        }
        if self.rollback_on_reject && release.is_none() {
            note("waiting for the existing release, which --rollback-on-reject does not take back");
        }

        let mut wait = config.wait(revision).rollback_on_reject(self.rollback_on_reject && release.is_some());
        if let Some(timeout) = self.timeout {
            wait = wait.timeout(timeout);
        }
        if let Some(count) = self.min_readers {
            wait = wait.min_readers(count);
        } else if self.allow_no_readers {
            wait = wait.min_readers(0);
        }

        let progress = wait.progress();
        let mut finished = pin!(wait.finish());
        let mut shown = None;
        let outcome = loop {
            if let Ok(outcome) = tokio::time::timeout(PROGRESS_INTERVAL, &mut finished).await {
                break outcome;
            }

            let counts = *progress.borrow();
            if shown != Some(counts) {
                shown = Some(counts);
                let WaitProgress { current, lagging, missing, .. } = counts;
                note(&format!("waiting for readers; current={current} lagging={lagging} gone={missing}"));
            }
        };

        let is_unconfirmed =
            outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::FailedPrecondition);
        // If all counts are zero, the wait has failed for lack of readers.
        if is_unconfirmed && *progress.borrow() == WaitProgress::default() {
            note_no_readers(release);
        }
        note_confirmations(&outcome?);
        Ok(())
    }
}

/// Prints hints after a wait that found no reader. `release` is the one that this command has published, if any.
fn note_no_readers(release: Option<i64>) {
    note(
        "for a first deployment, pass --allow-no-readers; with a login, readers need role permit --config-report",
    );
    if release == Some(1) {
        note("this release has created the namespace; if its name is wrong, use config delete-namespace");
    }
}

fn note_confirmations(readers: &[ReaderStatus]) {
    let gone: Vec<_> =
        readers.iter().filter(|reader| reader.state == ReaderState::Gone).map(|reader| &reader.id).collect();

    let running = readers.iter().filter(|reader| reader.state != ReaderState::Gone);
    match ReaderCounts::of(running).total {
        0 => note("no reader runs it yet"),
        count => note(&format!("all readers run it; count={count}")),
    }
    if !gone.is_empty() {
        note(&format!("readers ended after they had confirmed it; gone={gone:?}"));
    }
}
