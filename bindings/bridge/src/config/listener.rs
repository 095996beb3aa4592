//! Calls the change callback of a typed configuration, and confirms each change with its outcome (CF-23).

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use folkmoot_client::ErrorKind;
use folkmoot_client::recipes::config::{ConfigChange, ConfigEvent, ConfigWatch};
use folkmoot_client::unstable::config::Refusal;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::{Candidate, ConfigCheck, Document};
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, runtime};

/// Interval of the warnings about a callback that has not returned. A time limit would let two calls overlap.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
const NO_RESULT: &str = "it ended without a result";

thread_local! {
    /// Id of the document that the callback on this thread is applying. A child that the callback forks inherits it.
    static APPLYING: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The latest call of the callback.
struct Call {
    document: Arc<Document>,
    has_succeeded: bool,
}

struct Failure {
    reason: String,
    /// Whether an earlier configuration follows as the next change.
    has_replacement: bool,
}

struct Applier {
    callback: Arc<dyn ConfigCheck>,
    /// `None` until a call has succeeded.
    last_call: ArcSwapOption<Call>,
}

impl Applier {
    fn record(&self, document: Arc<Document>, has_succeeded: bool) {
        self.last_call.store(Some(Arc::new(Call { document, has_succeeded })));
    }

    /// Calls the callback for a change, and confirms the change with the outcome.
    async fn apply(
        &self,
        watch: &ConfigWatch<Document>,
        change: &ConfigChange<Document>,
    ) -> Result<(), Failure> {
        let outcome = self.call(change.new.clone()).await;
        if let Err(reason) = &outcome {
            tracing::warn!(revision = change.revision, "{reason}");
        }

        let has_replacement = watch.confirm(change, outcome.clone()).await;
        outcome.map_err(|reason| Failure { reason, has_replacement })
    }

    /// Runs the callback on a blocking thread, unless its last call has succeeded with the same values. Returns the
    /// reason of a failure.
    async fn call(&self, new: Arc<Document>) -> Result<(), String> {
        let last_call = self.last_call.load_full();
        // The same values arrive again after a fork, and when the store takes over from the cache.
        if last_call.as_ref().is_some_and(|call| call.has_succeeded && call.document.json == new.json) {
            return Ok(());
        }

        let old = last_call.map(|call| call.document.clone());
        let is_first = old.is_none();
        let callback = self.callback.clone();
        let document = new.clone();
        let running = tokio::task::spawn_blocking(move || run(&*callback, old.as_deref(), &document));
        let outcome = warn_while_pending(running).await.unwrap_or_else(|_| Err(NO_RESULT.to_owned()));

        // A failed call may have applied some of its values, so they are the old ones of the next call. But until a
        // call has succeeded, each is a first call, without old values.
        if outcome.is_ok() || !is_first {
            self.record(new, outcome.is_ok());
        }

        outcome.map_err(|reason| format!("configuration could not be applied: {reason}"))
    }

    /// Applies each change until the watch fails or ends.
    async fn follow(self: Arc<Self>, mut watch: ConfigWatch<Document>) {
        while let Ok(change) = next_change(&mut watch).await {
            // A failure is logged and reported, and the next release may fix it.
            let _ = self.apply(&watch, &change).await;
        }
    }
}

async fn next_change(watch: &mut ConfigWatch<Document>) -> Result<ConfigChange<Document>> {
    loop {
        if let ConfigEvent::Changed(change) = watch.next().await? {
            return Ok(change);
        }
    }
}

/// Blocks until the callback has ended.
fn run(callback: &dyn ConfigCheck, old: Option<&Document>, new: &Document) -> Result<(), String> {
    let (candidate, verdicts) = Candidate::new(old, new);
    // A child that the callback forks inherits this mark, and so does not repeat the call.
    APPLYING.set(Some(new.id));
    callback.check(candidate);
    APPLYING.set(None);

    match verdicts.recv() {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(Refusal::Misfit(reason) | Refusal::Rejected(reason))) => Err(reason),
        Err(_) => Err(NO_RESULT.to_owned()),
    }
}

/// Waits for `call`, and logs a warning every [`WARNING_INTERVAL`] until it ends.
async fn warn_while_pending<F: Future + Unpin>(mut call: F) -> F::Output {
    let start = Instant::now();
    loop {
        if let Ok(output) = tokio::time::timeout(WARNING_INTERVAL, &mut call).await {
            return output;
        }
        let seconds = start.elapsed().as_secs();
        tracing::warn!(seconds, "configuration is still being applied, and later releases wait for that");
    }
}

/// The task that calls a change callback. Dropping it stops the task.
pub(super) struct Listener {
    applier: Arc<Applier>,
    task: ArcSwap<OwnedByProcess<Mutex<JoinSet<()>>>>,
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listener").finish_non_exhaustive()
    }
}

impl Listener {
    /// Applies the first configuration, and starts the task. Fails with `REJECTED` if the callback accepts neither that
    /// configuration nor its replacement.
    pub async fn start(mut watch: ConfigWatch<Document>, callback: Arc<dyn ConfigCheck>) -> Result<Self> {
        let applier = Arc::new(Applier { callback, last_call: ArcSwapOption::empty() });
        loop {
            let change = next_change(&mut watch).await?;
            match applier.apply(&watch, &change).await {
                Ok(()) => break,
                // Try the replacement, which is the next change.
                Err(Failure { has_replacement: true, .. }) => {}
                Err(Failure { reason, .. }) => {
                    watch.withdraw().await;
                    return Err(BridgeError::new(ErrorKind::Rejected, reason));
                }
            }
        }

        let mut task = JoinSet::new();
        task.spawn(applier.clone().follow(watch));
        Ok(Self { applier, task: ArcSwap::from_pointee(OwnedByProcess::new(Mutex::new(task))) })
    }

    /// Starts the task again if this process is a forked child.
    pub fn resume(&self, watch: &ConfigWatch<Document>) -> Result<()> {
        let inherited = self.task.load();
        if !inherited.is_forked() {
            return Ok(());
        }

        // Several threads may get here, and only one may start a task.
        let runtime = runtime()?;
        let own_task = Arc::new(OwnedByProcess::new(Mutex::default()));
        let replaced = self.task.compare_and_swap(&*inherited, own_task.clone());
        if !Arc::ptr_eq(&replaced, &inherited) {
            return Ok(());
        }

        // A child repeats a call that the fork has interrupted. If that call has forked, it would do so without end.
        let current = watch.current();
        if APPLYING.get() == Some(current.id) {
            // Recorded as a success, the call is not repeated.
            self.applier.record(current, true);
        }
        own_task.get()?.lock().spawn_on(self.applier.clone().follow(watch.clone()), &runtime);
        Ok(())
    }
}
