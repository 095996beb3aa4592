//! The per-process queue that carries call results, callback invocations and log records to the SDK.

use std::collections::HashMap;
use std::io::{PipeReader, PipeWriter, Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, Ordering};

use folkmoot_bridge::{self as bridge, BridgeError, LogLevel, LogRecord, Running};
use parking_lot::Mutex;

use crate::error::Result;
use crate::reply::Reply;

/// Id of completions that carry a log record. SDKs count their ids from 1.
const LOG_ID: i64 = 0;
/// Maximum number of completions returned at once. UniFFI copies them into one buffer of at most 2 GiB.
const BATCH_MAX: usize = 64;

/// The result of a call, or one invocation of a callback.
#[derive(uniffi::Record)]
pub struct Completion {
    id: i64,
    reply: Reply,
}

struct Queue {
    pid: u32,
    running: Mutex<HashMap<i64, Running>>,
    completed: Mutex<Vec<Completion>>,
    /// The pipe holds one byte while `completed` is not empty.
    reader: PipeReader,
    writer: PipeWriter,
}

// Not behind a mutex: if another thread held it during a fork, it would stay locked forever in the child.
static CURRENT: AtomicPtr<Queue> = AtomicPtr::new(std::ptr::null_mut());

impl Queue {
    /// Returns the queue of this process, or `None` before `open_completions`.
    fn current() -> Option<&'static Self> {
        // SAFETY: a stored pointer is never freed.
        unsafe { CURRENT.load(Ordering::Acquire).as_ref() }.filter(|queue| queue.pid == std::process::id())
    }

    fn push(&self, id: i64, reply: Reply) {
        let mut completed = self.completed.lock();
        completed.push(Completion { id, reply });
        let is_first = completed.len() == 1;
        drop(completed);
        if is_first {
            self.notify();
        }
    }

    fn notify(&self) {
        // Cannot fail: the pipe is empty, and its reader is never closed.
        let _ = (&self.writer).write_all(&[0]);
    }
}

/// Creates the queue of this process. Call it once before all other functions, and again in a forked child.
///
/// Returns a descriptor that is readable when `next_completions` would not block, or -1 on Windows.
#[uniffi::export]
pub fn open_completions() -> Result<i32> {
    if Queue::current().is_some() {
        let text = "another copy of the SDK uses this native library, give each copy a file of its own";
        return Err(BridgeError::new(folkmoot_client::ErrorKind::FailedPrecondition, text).into());
    }
    let (reader, writer) = std::io::pipe()?;
    #[cfg(unix)]
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&reader);
    #[cfg(not(unix))]
    let descriptor = -1;
    let (running, completed) = Default::default();
    let queue = Queue { pid: std::process::id(), running, completed, reader, writer };
    // The queue of a parent process is leaked: the locks and sessions in it belong to the parent.
    CURRENT.store(Box::into_raw(Box::new(queue)), Ordering::Release);
    bridge::log_to(Arc::new(Logger));
    Ok(descriptor)
}

/// Blocks until there are completions, and returns them in order. Only one thread may call it.
#[uniffi::export]
pub fn next_completions() -> Result<Vec<Completion>> {
    let queue = Queue::current().ok_or_else(|| BridgeError::closed("the completion queue"))?;
    (&queue.reader).read_exact(&mut [0])?;
    let mut completed = queue.completed.lock();
    let count = completed.len().min(BATCH_MAX);
    let batch = completed.drain(..count).collect();
    if !completed.is_empty() {
        queue.notify();
    }
    Ok(batch)
}

/// Cancels a call. Its completion may still arrive; pass that reply to `discard_reply`.
#[uniffi::export]
pub fn cancel_call(call: i64) {
    if let Some(running) = Queue::current().and_then(|queue| queue.running.lock().remove(&call)) {
        running.abort();
    }
}

/// Selects the task on which a call runs.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Task {
    Own,
    /// The task that all short calls share; see `folkmoot_bridge::spawn_short`.
    Shared,
    /// A task that `cancel_call` does not stop. Used for calls that release something: if such a call were cancelled
    /// before its first poll, it would release nothing.
    Detached,
}

type Work = std::pin::Pin<Box<dyn Future<Output = Result<Reply, BridgeError>> + Send>>;

/// Starts a call. Its result is queued unless the call is cancelled first.
pub(crate) fn start(call: i64, task: Task, work: Work) {
    let Some(queue) = Queue::current() else { return };
    let work = async move {
        let reply = work.await.unwrap_or_else(Reply::failed);
        let is_wanted = task == Task::Detached || queue.running.lock().remove(&call).is_some();
        if is_wanted {
            reply.hand_over();
            queue.push(call, reply);
        }
    };
    // Lock before spawning, so that the call cannot complete before it has been inserted into `running`.
    let mut running = queue.running.lock();
    let spawned = match task {
        Task::Own | Task::Detached => bridge::spawn(work),
        Task::Shared => bridge::spawn_short(work),
    };
    match spawned {
        Ok(_) if task == Task::Detached => {}
        Ok(handle) => drop(running.insert(call, handle)),
        Err(error) => queue.push(call, Reply::failed(error)),
    }
}

/// Starts a call of a bridge method: `start_call!(call, handle => method(arguments))`, optionally with a `Task`.
macro_rules! start_call {
    ($call:expr, $handle:expr => $method:ident $arguments:tt) => {
        start_call!($call, $handle => $method $arguments, Own)
    };
    ($call:expr, $handle:expr => $method:ident $arguments:tt, $task:ident) => {{
        let handle = $handle.clone();
        let work = async move { Ok(handle.$method $arguments.await?.into()) };
        $crate::completions::start($call, $crate::completions::Task::$task, Box::pin(work))
    }};
}
pub(crate) use start_call;

/// The id of a callback in the SDK. Dropping it sends `Reply::Done`, after which the SDK forgets the id.
#[derive(Debug)]
pub(crate) struct Callback(pub i64);

impl Callback {
    pub fn invoke(&self, argument: Reply) {
        if let Some(queue) = Queue::current() {
            queue.push(self.0, argument);
        }
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        self.invoke(Reply::Done);
    }
}

struct Logger;

impl bridge::Log for Logger {
    fn log(&self, record: LogRecord) {
        if let Some(queue) = Queue::current() {
            queue.push(
                LOG_ID,
                Reply::Log { text: record.message, is_warning: record.level != LogLevel::Info },
            );
        }
    }
}
