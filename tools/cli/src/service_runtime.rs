//! The tokio runtime of the agent and the proxy, which run for months.

use std::time::Duration;

use tokio::runtime::Builder;

/// A thread for blocking work ends after this time without a task. Idle threads take turns, so with tokio's default of
/// 10 seconds, light work would keep all threads of one burst alive.
const THREAD_KEEP_ALIVE: Duration = Duration::from_millis(100);

/// Returns the builder of a multi-threaded runtime with timers and sockets.
pub fn builder() -> Builder {
    let mut builder = Builder::new_multi_thread();
    builder.thread_keep_alive(THREAD_KEEP_ALIVE).enable_all();
    builder
}
