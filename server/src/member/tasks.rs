//! Starts threads and tasks whose failure stops the server.
//!
//! Every thread of the server, and every task that others depend on, runs under a [`FatalHandler`]. The first failure
//! is logged, pending requests end, and the process exits. No thread is restarted and no failed write is retried,
//! because the state after a failure is unknown. After damage, the whole server starts again for its repair.

use std::fmt::Display;
use std::future::Future;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use folkmoot_core::error::Fatal;
use folkmoot_storage::DamagedPart;
use futures_util::FutureExt as _;
use tokio::sync::watch;

use super::Unreadable;

/// Records the first fatal failure of the server. Each thread has a clone.
#[derive(Clone, Default)]
pub struct FatalHandler {
    failed: watch::Sender<Option<String>>,
    unreadable: Arc<OnceLock<Unreadable>>,
}

impl FatalHandler {
    /// Stops the server. Only the first failure is kept and logged; later ones are consequences of it.
    pub fn fail(&self, thread: &str, error: &dyn Display) {
        let is_first = self.failed.send_if_modified(|failed| {
            if failed.is_some() {
                return false;
            }
            *failed = Some(error.to_string());
            true
        });

        if is_first {
            tracing::error!(thread, %error, "server failed, stopping");
        }
    }

    /// Stops the server after a failure that may come from damaged data.
    pub fn fail_on_data(&self, thread: &str, fatal: &Fatal) {
        match Unreadable::new(DamagedPart::of(fatal), fatal) {
            Some(unreadable) => self.stop_for_repair(unreadable),
            None => self.fail(thread, fatal),
        }
    }

    /// Stops a server that cannot continue with its data, unless it has failed before.
    pub fn stop_for_repair(&self, unreadable: Unreadable) {
        self.failed.send_if_modified(|failed| {
            let is_first = failed.is_none();
            failed.get_or_insert_with(|| self.unreadable.get_or_init(|| unreadable).to_string());
            is_first
        });
    }

    /// Returns the damage that has stopped the server, if any.
    pub fn unreadable(&self) -> Option<Unreadable> {
        self.unreadable.get().cloned()
    }

    /// Returns the failure, if there was one.
    pub fn failure(&self) -> Option<String> {
        self.failed.borrow().clone()
    }

    /// Waits for a failure and returns it.
    pub async fn failed(&self) -> String {
        let mut failed = self.failed.subscribe();
        let failed = failed.wait_for(Option::is_some).await.expect("this value owns a sender");
        failed.clone().unwrap_or_default()
    }
}

/// Spawns a thread and stops the server if it panics. `after` runs once `work` has returned or panicked.
pub fn spawn_thread(
    name: &str,
    fatal_handler: &FatalHandler,
    work: impl FnOnce() + Send + 'static,
    after: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let fatal_handler = fatal_handler.clone();
    let thread_name = name.to_owned();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(work)).is_err() {
            fatal_handler.fail(&thread_name, &"thread panicked");
        }
        after();
    })
}

/// Spawns a task on the current runtime and stops the server if the task panics.
pub fn spawn_task(
    name: &'static str,
    fatal_handler: &FatalHandler,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let fatal_handler = fatal_handler.clone();
    tokio::spawn(async move {
        if AssertUnwindSafe(work).catch_unwind().await.is_err() {
            fatal_handler.fail(name, &"task panicked");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_thread_panic_fails_the_server() {
        let fatal_handler = FatalHandler::default();
        let (sender, receiver) = std::sync::mpsc::channel();
        let thread = spawn_thread(
            "test",
            &fatal_handler,
            || panic!("on purpose"),
            move || sender.send(()).expect("the test waits"),
        );
        thread.unwrap().join().unwrap();
        assert_eq!(fatal_handler.failed().await, "thread panicked");
        receiver.recv().unwrap();
        spawn_task("task", &fatal_handler, async { panic!("on purpose") });
        tokio::task::yield_now().await;
        fatal_handler.fail("other", &"later");
        assert_eq!(fatal_handler.failure().as_deref(), Some("thread panicked"));
    }
}
