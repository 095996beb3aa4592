//! The health checks of registrations and leaders, and the pings that detect a blocked event loop.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use folkmoot_client as sdk;
use folkmoot_client::recipes::registry::{Health, HealthReport};
use futures_util::FutureExt as _;
use parking_lot::Mutex as Lock;
use tokio::sync::oneshot;

/// How long a leader's check waits for the event loop. It is below the check's timeout, which would hide the cause.
const PING_TIMEOUT: Duration = Duration::from_millis(2500);

/// The handle through which a health check reports its result. Dropping it without an answer counts as
/// [`Health::Down`].
#[derive(Debug)]
pub struct Probe(Lock<Option<oneshot::Sender<HealthReport>>>);

impl Probe {
    /// Reports the result. Only the first answer counts.
    pub fn answer(&self, report: HealthReport) {
        if let Some(answer) = self.0.lock().take() {
            // The receiver is gone if the answer comes too late.
            let _ = answer.send(report);
        }
    }
}

/// A health check, which runs every 5 s. The health changes after three consecutive results other than [`Health::Up`],
/// or after two consecutive `Up` results. A check that takes longer than 3 s counts as [`Health::Down`].
pub trait HealthCheck: Send + Sync + fmt::Debug {
    /// Reports the result through `probe`, either during this call or later. This method is allowed to block.
    fn check(&self, probe: Probe);
}

/// The event loop in which a leader works, as a check that answers [`Health::Up`] from within that loop.
#[derive(Clone, Debug)]
pub struct EventLoop(pub Arc<dyn HealthCheck>);

impl EventLoop {
    /// Reports the leader as stalled whenever this loop is blocked (E-10).
    pub(crate) fn report_stalls(self, leadership: &sdk::Leadership) {
        leadership.report_stalls(move || run_check(self.0.clone(), Arc::default()).map(drop));
    }
}

/// A leader's health check (E-9). A blocked event loop fails it, even if the check itself runs on another thread.
#[derive(Clone)]
pub(crate) struct LeaderCheck {
    check: Arc<dyn HealthCheck>,
    event_loop: Option<EventLoop>,
    is_checking: Arc<AtomicBool>,
    is_pinging: Arc<AtomicBool>,
}

impl LeaderCheck {
    pub fn new(check: Arc<dyn HealthCheck>, event_loop: Option<EventLoop>) -> Self {
        Self { check, event_loop, is_checking: Arc::default(), is_pinging: Arc::default() }
    }

    pub async fn run(self) -> HealthReport {
        if let Some(EventLoop(ping)) = self.event_loop {
            let answer = tokio::time::timeout(PING_TIMEOUT, run_check(ping, self.is_pinging)).await;
            if !answer.is_ok_and(|answer| answer == HealthReport::from(Health::Up)) {
                return Health::Down.because("event loop is blocked");
            }
        }
        run_check(self.check, self.is_checking).await
    }
}

/// Runs one health check. `is_checking` is true while the previous check is still running. No new check starts in that
/// case, because a hanging check would otherwise tie up more and more threads.
pub(crate) async fn run_check(check: Arc<dyn HealthCheck>, is_checking: Arc<AtomicBool>) -> HealthReport {
    if is_checking.swap(true, Ordering::AcqRel) {
        return Health::Down.because("earlier check has not returned");
    }

    let (answer, answered) = oneshot::channel();
    let probe = Probe(Lock::new(Some(answer)));
    // The check may block, for example on an interpreter lock. If it panics, the probe is dropped, which counts as
    // `Down`.
    tokio::task::spawn_blocking(move || {
        let _clear_on_drop = ClearOnDrop(is_checking);
        check.check(probe);
    });
    answered.await.unwrap_or_else(|_| Health::Down.because("check ended without a result"))
}

/// Clears the `is_checking` flag on drop, so that the next check can run even if this one panicked.
struct ClearOnDrop(Arc<AtomicBool>);

impl Drop for ClearOnDrop {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;

    use super::*;

    #[derive(Debug)]
    struct Hangs {
        is_checking: AtomicUsize,
        end: Lock<mpsc::Receiver<()>>,
    }

    impl HealthCheck for Hangs {
        fn check(&self, _: Probe) {
            self.is_checking.fetch_add(1, Ordering::SeqCst);
            let _ = self.end.lock().recv();
        }
    }

    #[tokio::test]
    async fn a_hung_health_check_occupies_only_one_thread() {
        let (end, ended) = mpsc::channel();
        let check = Arc::new(Hangs { is_checking: AtomicUsize::new(0), end: Lock::new(ended) });
        let is_checking = Arc::new(AtomicBool::new(false));
        let first = tokio::spawn(run_check(check.clone(), is_checking.clone()));
        while check.is_checking.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        for _ in 0..3 {
            let report = run_check(check.clone(), is_checking.clone()).await;
            assert_eq!(report, Health::Down.because("earlier check has not returned"));
        }
        assert_eq!(check.is_checking.load(Ordering::SeqCst), 1);
        drop(end);
        assert_eq!(first.await.expect("no panic"), Health::Down.because("check ended without a result"));
        while is_checking.load(Ordering::SeqCst) {
            tokio::task::yield_now().await;
        }
        run_check(check.clone(), is_checking).await;
        assert_eq!(check.is_checking.load(Ordering::SeqCst), 2, "the check runs again after it returns");
    }
}
