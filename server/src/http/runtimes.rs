//! The single-threaded runtimes that serve clients.
//!
//! A request is read, checked and answered on one thread, and shares only the core's inbox with other threads. One task
//! accepts connections and assigns each to the runtime with the fewest open connections.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use folkmoot_core::limits;
use folkmoot_storage::lower_thread_priority;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::listener::{Accepted, Listener, RegisteredListener, Serves, Service};
use super::router::Router;
use super::serve::spawn_connection;
use crate::limits::Admitted;
use crate::member::{NodeHandle, spawn_thread};

/// How long in-flight calls may keep running after shutdown begins.
const GRACE: Duration = Duration::from_millis(500);
/// Interval at which a stopping runtime checks whether its connections have ended.
const ENDED_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Pause after a failed accept. The usual cause is running out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Metrics listeners accept this many connections beyond `--max-connections`, so that health checks still work.
const METRICS_CONNECTIONS: usize = 16;

/// A running runtime.
struct RuntimeThread {
    /// Receives the runtime's connections.
    lane: Lane,
    handle: Handle,
    thread: JoinHandle<()>,
}

/// Passes connections to one runtime.
#[derive(Clone)]
struct Lane {
    connections: mpsc::UnboundedSender<Incoming>,
    open_count: Arc<AtomicUsize>,
}

/// An accepted connection, its entry in the connection table, and its listener.
struct Incoming {
    accepted: Accepted,
    admitted: Admitted,
    service: Arc<Service>,
}

/// Starts a runtime on a thread of its own.
fn start(number: usize, node: NodeHandle) -> std::io::Result<RuntimeThread> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(limits::LONG_WORK_THREADS + limits::SHORT_WORK_THREADS)
        .thread_name(format!("read-{number}"))
        // This hook runs only on blocking-pool threads, not on the thread that drives the runtime.
        .on_thread_start(|| {
            // A new thread inherits the policy of a runtime that coalesces.
            crate::os::set_batch_policy(false);
            lower_thread_priority();
        })
        .build()?;

    let (sender, receiver) = mpsc::unbounded_channel();
    let lane = Lane { connections: sender, open_count: Arc::default() };
    let open_count = Arc::clone(&lane.open_count);
    let handle = runtime.handle().clone();

    let fatal_handler = node.lifecycle().fatal_handler().clone();
    let work = move || {
        runtime.block_on(serve(node, receiver, open_count));
        // Do not wait for long reads whose clients are gone.
        runtime.shutdown_background();
    };
    let thread = spawn_thread(&format!("serve-{number}"), &fatal_handler, work, || {})?;
    Ok(RuntimeThread { lane, handle, thread })
}

/// Serves the connections that this runtime receives until the server stops, then gives open calls [`GRACE`] to end.
async fn serve(
    node: NodeHandle,
    mut connections: mpsc::UnboundedReceiver<Incoming>,
    open_count: Arc<AtomicUsize>,
) {
    node.spawn_tasks();
    tokio::spawn(Arc::clone(&node.budgets().memory).release_periodically());
    let mut stopping = node.lifecycle().stopping();
    let router = Router::new(node.clone());

    loop {
        let incoming = tokio::select! {
            incoming = connections.recv() => incoming,
            _ = stopping.wait_for(|stopping| *stopping) => None,
        };
        let Some(Incoming { accepted, admitted, service }) = incoming else { break };

        // Both guards count the connection until its task ends. `deal` has already raised `open_count`.
        let open = (OpenConnection(Arc::clone(&open_count)), node.metrics().connection());
        match accepted.register() {
            Ok(socket) => spawn_connection(socket, admitted, service, router.clone(), open),
            Err(error) => tracing::warn!(%error, "cannot serve an accepted connection"),
        }
    }

    let ended = async {
        while open_count.load(Ordering::Relaxed) > 0 {
            tokio::time::sleep(ENDED_CHECK_INTERVAL).await;
        }
    };
    if tokio::time::timeout(GRACE, ended).await.is_err() {
        tracing::info!(
            connections = open_count.load(Ordering::Relaxed),
            "closing connections with open calls"
        );
    }
}

/// Guard that decrements the runtime's open-connection count when dropped.
struct OpenConnection(Arc<AtomicUsize>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All runtimes of the server, at least one.
pub struct Runtimes {
    threads: Vec<RuntimeThread>,
}

impl Runtimes {
    /// Starts one runtime for each handle. The first one also accepts connections.
    pub fn start(nodes: Vec<NodeHandle>) -> std::io::Result<Self> {
        let threads = nodes.into_iter().enumerate().map(|(number, node)| start(number, node));
        Ok(Self { threads: threads.collect::<Result<_, _>>()? })
    }

    /// Accepts connections on a listener until the server stops.
    pub fn accept(&self, listener: Listener, service: Service, node: NodeHandle) -> std::io::Result<()> {
        let listener = {
            // A socket registers with the current runtime, which this guard sets.
            let _runtime_context = self.threads[0].handle.enter();
            listener.register()?
        };
        let lanes: Vec<Lane> = self.threads.iter().map(|thread| thread.lane.clone()).collect();
        let service = Arc::new(service);
        self.spawn(async move { accept_all(&listener, &service, &node, &lanes).await });
        Ok(())
    }

    /// Runs a task on the first runtime.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.threads[0].handle.spawn(work);
    }

    /// Waits until all runtimes have ended, which they do once the server stops.
    pub fn join(self) {
        for runtime in self.threads {
            // If the thread panicked, the panic has already been reported to `FatalHandler`.
            let _ = runtime.thread.join();
        }
    }
}

/// Accepts connections until the server stops. Passes those that the connection table admits to a runtime, and closes
/// the others.
async fn accept_all(
    listener: &RegisteredListener,
    service: &Arc<Service>,
    node: &NodeHandle,
    lanes: &[Lane],
) {
    let mut stopping = node.lifecycle().stopping();

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        let accepted = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        let extra = if service.serves == Serves::Metrics { METRICS_CONNECTIONS } else { 0 };
        let table = &node.budgets().connections;
        let login_required = node.authenticator().is_enabled();
        if let Some(admitted) = table.admit_or_evict(accepted.peer(), extra, login_required).await {
            deal(Incoming { accepted, admitted, service: Arc::clone(service) }, lanes);
        }
    }
}

/// Passes a connection to the runtime with the fewest open ones.
fn deal(incoming: Incoming, lanes: &[Lane]) {
    let lane = lanes.iter().min_by_key(|lane| lane.open_count.load(Ordering::Relaxed));
    let lane = lane.expect("there is a runtime");
    lane.open_count.fetch_add(1, Ordering::Relaxed);
    // Fails only while the server stops.
    let _ = lane.connections.send(incoming);
}
