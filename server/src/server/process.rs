//! Runs a server as the main task of a process, until a signal, a failure or its removal ends it.

use std::time::Duration;

use super::{Server, placeholder, signals};
use crate::config::Config;
use crate::member::{StartError, Unreadable};
use crate::os::raise_file_limit;

/// Time that a removed member keeps running, to notify the other members that it has applied its removal.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Reason why a server exited without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The server could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The server failed while it ran.
    #[error("server failed: {0}")]
    Failed(String),
}

/// Serves until the process receives SIGINT or SIGTERM, then shuts down and re-raises the signal, so that the exit
/// status reflects it. Returns only on an error, after the member was removed, if `LLVM_PROFILE_FILE` is set, or if the
/// signal cannot kill the process (PID 1 in a container). Calls `ready` once the server accepts clients, and drops its
/// result before the server shuts down.
///
/// # Errors
/// The reason why the server did not start, or why it failed.
pub fn run<Guard>(config: Config, ready: impl FnOnce(&Server) -> Guard) -> Result<(), RunError> {
    raise_file_limit();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(StartError::Thread)?;
    // Install the signal handlers before anything that can block, such as waiting for a quorum: PID 1 in a container
    // ignores any signal that has no handler.
    let mut signals =
        runtime.block_on(async { signals::StopSignals::listen() }).map_err(StartError::Thread)?;

    let mut server = runtime.block_on(start_unless_signalled(config.clone(), None, &mut signals))?;
    let guard = server.node.status().accepts_clients().then(|| ready(&server));
    if guard.is_some() {
        signals::notify_systemd("READY=1");
    }

    let ended = loop {
        let ended = runtime.block_on(signals.wait(server.failed(), server.removed()));
        let unreadable = server.node.lifecycle().fatal_handler().unreadable();
        let Some(unreadable) = unreadable.filter(|_| matches!(ended, signals::Ended::Failed(_))) else {
            break ended;
        };

        drop(server);
        if !placeholder::is_repairable(&config) {
            return Err(RunError::Failed(unreadable.cause));
        }
        server = runtime.block_on(start_unless_signalled(config.clone(), Some(unreadable), &mut signals))?;
    };

    signals::notify_systemd("STOPPING=1");
    drop(guard);
    match ended {
        signals::Ended::Removed => {
            std::thread::sleep(REMOVAL_GRACE);
            tracing::warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            tracing::warn!(
                advice = "after --force-new-cluster, keep a copy: it may have writes that the cluster lacks",
                "data-dir used by this member must be removed"
            );
            server.shutdown().map_err(RunError::Failed)?;
            tracing::info!("closed etcd server");
            Ok(())
        }
        signals::Ended::Failed(reason) => {
            // Ends all pending calls.
            drop(server);
            Err(RunError::Failed(reason))
        }
        signals::Ended::Signal(signal) => {
            tracing::info!(signal = signal.name(), "received signal; shutting down");
            tracing::info!("closing etcd server");
            server.shutdown().map_err(RunError::Failed)?;
            tracing::info!("closed etcd server");
            signal.die();
            Ok(())
        }
    }
}

/// Starts a server on another thread. If a signal arrives first, it ends the process.
async fn start_unless_signalled(
    config: Config,
    unreadable: Option<Unreadable>,
    signals: &mut signals::StopSignals,
) -> Result<Server, RunError> {
    let (sender, started) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("start".into())
        // The send fails only if the process is about to end.
        .spawn(move || drop(sender.send(Server::start_or_repair(&config, unreadable))))
        .map_err(StartError::Thread)?;

    tokio::select! {
        biased;
        started = started => match started {
            Ok(server) => Ok(server?),
            Err(_) => Err(RunError::Failed("startup panicked".into())),
        },
        signal = signals.next() => {
            tracing::info!(signal = signal.name(), "received signal during startup");
            signal.die();
            signals::leave()
        }
    }
}
