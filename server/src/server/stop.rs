//! Stops a server, so that the cluster and the backups lose nothing.

use std::time::Duration;

use super::Server;

/// Interval at which a stopping server checks whether a defragmentation has ended.
const DEFRAGMENTATION_POLL: Duration = Duration::from_millis(10);

impl Server {
    /// Ends all calls, writes all data, and stops the server.
    ///
    /// # Errors
    /// Returns the failure reason if the server had already failed, or fails during shutdown.
    pub fn shutdown(mut self) -> Result<(), String> {
        self.stop();
        self.node.lifecycle().fatal_handler().failure().map_or(Ok(()), Err)
    }

    /// Stops without handing leadership over, so that the others have to detect the loss; for tests.
    /// All acknowledged writes are kept.
    #[doc(hidden)]
    pub fn abandon(mut self) {
        self.last_backup = None;
        self.end();
    }

    /// Transfers leadership while this member is still serving, so that the others need not wait for an election
    /// timeout. Waits for at most two election timeouts.
    fn hand_over(&self) {
        let Some(runtimes) = &self.runtimes else { return };
        let has_failed = self.node.lifecycle().fatal_handler().failure().is_some();
        if has_failed || self.node.status().leader() != Some(self.node.member_id()) {
            return;
        }

        let (sender, receiver) = std::sync::mpsc::channel();
        let node = self.node.clone();
        runtimes.spawn(async move {
            if let Err(error) = node.core().step_down().await {
                tracing::warn!(?error, "cannot transfer leadership before shutdown");
            }
            // Fails if the wait has timed out.
            let _ = sender.send(());
        });

        let election = Duration::from_millis(self.node.settings().config.election_ms);
        // On a timeout, the other members elect a leader.
        let _ = receiver.recv_timeout(2 * election);
    }

    /// Transfers leadership, ends the server, and then saves the last changes to the backups, if there are any.
    fn stop(&mut self) {
        let node = self.node.clone();
        if let Some(unreadable) = node.lifecycle().fatal_handler().unreadable() {
            node.disk().damage().stopped_by(&unreadable);
        }

        let last_backup = self.last_backup.take();
        let mut stop = || {
            self.hand_over();
            self.end();
        };
        match last_backup {
            Some(last_backup) => last_backup.run_after(&node, stop),
            None => stop(),
        }
    }

    /// Ends all calls and threads. Does nothing the second time.
    fn end(&mut self) {
        let Some(runtimes) = self.runtimes.take() else { return };
        self.stopping.send_replace(true);
        self.threads.stop_watching();
        runtimes.join();
        self.threads.stop();

        // A defragmentation outlives its runtime, and must not change files after the directory is unlocked. It holds
        // `whole_store`, so cancel it until that lock is free.
        while self.node.budgets().whole_store.try_lock().is_err() {
            self.node.disk().engine().current().cancel_compaction();
            std::thread::sleep(DEFRAGMENTATION_POLL);
        }

        if let Some(traces) = &self.node.counters().traces {
            traces.stop();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;
    use std::sync::Arc;

    use super::*;
    use crate::config::Config;
    use crate::member::NodeHandle;

    #[test]
    fn a_member_starts_again_at_once_although_a_read_outlived_its_runtime() {
        const READ_DURATION: Duration = Duration::from_millis(100);
        type Use = fn(&NodeHandle) -> Box<dyn Any + Send>;
        let uses: [Use; 3] = [
            |node| Box::new(node.reader().clone()),
            |node| Box::new(node.disk().engine().current()),
            |node| Box::new(node.clone()),
        ];
        let folder = tempfile::tempdir().unwrap();
        let config = Config::alone_in(folder.path().join("member"));

        for start_use in uses {
            let mut server = Server::start(config.clone()).unwrap();
            let engine = Arc::downgrade(&server.node.disk().engine().current());
            let held = start_use(&server.node);
            server.stop();
            std::thread::spawn(move || {
                std::thread::sleep(READ_DURATION);
                drop(held);
            });

            drop(server);
            assert_eq!(engine.strong_count(), 0, "the engine is still open");
        }
    }
}
