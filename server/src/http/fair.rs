//! Stops a client that sends continuously from starving the other connections on the same runtime.
//!
//! h2 reads from a connection for as long as data is available, and a call can be as small as 70 bytes. [`PollBudget`]
//! limits the bytes read each time the connection's task is polled; then the task yields to the others.
//!
//! Even so, polling a thousand such connections in turn would take seconds. After an expensive poll, a connection
//! therefore joins a fair queue, which releases only one connection per scheduler round. The cost of a poll is known
//! only afterwards, so a round that has had several expensive polls sends its remaining connections to the queue unpolled.
//!
//! A [`Supervisor`] keeps the tasks of a connection from allocating faster than the memory is checked.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use crate::limits::{CallQueue, IS_RECLAIMING, MemoryMonitor, Usage};

/// Bytes read per poll of the task: a few hundred small calls, which take some milliseconds.
const POLL_BYTES_MAX: usize = 16 << 10;
/// A poll that takes at least this long counts as expensive, however few bytes it read.
const POLL_TIME_MAX: Duration = Duration::from_micros(500);
/// Number of expensive polls after which the other connections of a scheduler round must wait for a turn.
const EXPENSIVE_POLLS_MAX: usize = 8;
/// Time for which the runtimes leave a due check to the memory thread.
const CHECK_GRACE: Duration = Duration::from_millis(3);

thread_local! {
    /// Time until which this runtime may serve clients without a check of the memory.
    static CHECKED_UNTIL: Cell<Instant> = Cell::new(Instant::now());
    /// Queue of this runtime's connections that are new, or whose last poll was expensive.
    static EXPENSIVE: CallQueue = CallQueue::for_threads(1, usize::MAX);
    /// Number of expensive polls since the last turn. Each is followed by a turn, which begins in a later round.
    static EXPENSIVE_POLLS: Cell<usize> = const { Cell::new(0) };
}

/// Waits for the scheduler round in which a connection may make an expensive poll.
pub async fn wait_for_turn(usage: &Usage) {
    let mut turn = EXPENSIVE.with(|queue| queue.enter_for(usage)).expect("only the connections bound it");
    turn.started().await;
    tokio::task::yield_now().await;
    EXPENSIVE_POLLS.set(0);
}

/// Returns whether every connection needs a turn now, whatever its last poll has cost.
fn all_need_turns() -> bool {
    // Otherwise all ready connections would allocate before the closing ones get to run.
    let is_reclaiming = IS_RECLAIMING.load(Ordering::Relaxed);
    is_reclaiming || EXPENSIVE_POLLS.get() >= EXPENSIVE_POLLS_MAX
}

/// Runs the tasks of one connection. A task is polled only after a recent check of the memory, because the memory thread
/// can fall behind. It ends as soon as its connection is selected for closing, ahead of the thousands that are ready.
#[derive(Clone)]
pub struct Supervisor(Arc<Supervision>);

struct Supervision {
    usage: Arc<Usage>,
    monitor: Arc<MemoryMonitor>,
}

impl Supervisor {
    /// Creates the supervisor of the connection with this account.
    pub fn new(usage: &Arc<Usage>, monitor: &Arc<MemoryMonitor>) -> Self {
        Self(Arc::new(Supervision { usage: Arc::clone(usage), monitor: Arc::clone(monitor) }))
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Supervisor {
    fn execute(&self, task: F) {
        tokio::spawn(Supervised { task, supervisor: self.clone() });
    }
}

pin_project_lite::pin_project! {
    struct Supervised<F> {
        #[pin]
        task: F,
        supervisor: Supervisor,
    }
}

impl<F: Future<Output = ()>> Future for Supervised<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        let Supervision { usage, monitor } = &*this.supervisor.0;
        if CHECKED_UNTIL.get() <= Instant::now() {
            CHECKED_UNTIL.set(monitor.check() + CHECK_GRACE);
        }

        if usage.is_closing() { Poll::Ready(()) } else { this.task.poll(cx) }
    }
}

/// Bytes read from a connection during the current poll of its task.
#[derive(Clone, Debug, Default)]
pub struct PollBudget(Arc<AtomicUsize>);

impl PollBudget {
    /// Returns whether the connection must yield before it reads more.
    pub fn is_spent(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= POLL_BYTES_MAX
    }

    /// Counts bytes that were read.
    pub fn spend(&self, bytes: usize) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Runs the connection's task. Resets the count before each poll, and joins the queue after an expensive one.
    pub async fn each_poll<F: Future>(&self, usage: &Usage, task: F) -> F::Output {
        tokio::pin!(task);
        let mut has_turn = false;
        loop {
            // Resolves to the task's output, or to `None` once the connection needs a turn.
            let until_expensive = poll_fn(|cx| {
                // A turn is good for one poll.
                let uses_turn = std::mem::take(&mut has_turn);
                if !uses_turn && all_need_turns() {
                    return Poll::Ready(None);
                }

                self.0.store(0, Ordering::Relaxed);
                let start = Instant::now();
                match task.as_mut().poll(cx) {
                    Poll::Pending if self.is_spent() || start.elapsed() >= POLL_TIME_MAX => {
                        EXPENSIVE_POLLS.set(EXPENSIVE_POLLS.get() + 1);
                        Poll::Ready(None)
                    }
                    polled => polled.map(Some),
                }
            });
            if let Some(output) = until_expensive.await {
                return output;
            }

            wait_for_turn(usage).await;
            has_turn = true;
        }
    }
}

/// Forwards a wake-up to the task, and records it.
struct WakeForwarder {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeForwarder {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Wraps `future` so that it is polled only after it has requested a wake-up. A connection's task also waits for rare
/// events, such as a stop. Polling those futures for each request would take a lock and touch cold memory.
pub fn when_woken<F: Future>(future: F) -> impl Future<Output = F::Output> + Unpin {
    let mut future = Box::pin(future);
    let mut last = None::<Arc<WakeForwarder>>;
    poll_fn(move |cx| {
        // A new forwarder starts as woken, so that the future is polled and stores the new waker.
        let forwarder = match &last {
            Some(forwarder) if forwarder.task.will_wake(cx.waker()) => forwarder,
            _ => last.insert(Arc::new(WakeForwarder { is_woken: true.into(), task: cx.waker().clone() })),
        };
        let was_woken = forwarder.is_woken.swap(false, Ordering::Acquire);
        if !was_woken {
            return Poll::Pending;
        }

        let waker = Waker::from(Arc::clone(forwarder));
        future.as_mut().poll(&mut Context::from_waker(&waker))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::sync::oneshot;

    use hyper::rt::Executor as _;
    use tokio::io::AsyncReadExt as _;

    use super::*;
    use crate::config::ClientLimits;
    use crate::http::frames::FrameLimits;
    use crate::limits::ConnectionTable;

    #[tokio::test]
    async fn above_the_memory_limit_a_heavy_connection_runs_no_task_even_without_the_memory_thread() {
        let table =
            ConnectionTable::new(ClientLimits { memory_bytes: 1, connections: 2, ..ClientLimits::default() });
        let monitor = MemoryMonitor::new(Arc::clone(&table), || {});
        for (charged_bytes, runs) in [(1000, false), (0, true)] {
            let connection = table.admit(None, 0).unwrap();
            let (sender, ran) = oneshot::channel();
            let _charge = connection.usage.charge(charged_bytes);
            Supervisor::new(&connection.usage, &monitor).execute(async { sender.send(()).unwrap() });
            assert_eq!(ran.await.is_ok(), runs);
        }
        IS_RECLAIMING.store(false, Ordering::Relaxed);
    }

    #[tokio::test]
    async fn a_long_read_yields_to_other_tasks() {
        let others_ran = AtomicBool::new(false);
        let sent = vec![7; 2 * POLL_BYTES_MAX];
        let budget = PollBudget::default();
        let mut connection = FrameLimits::new(&sent[..], Default::default(), Arc::default(), budget.clone());
        let usage = Usage::default();
        let read = budget.each_poll(&usage, async {
            let mut read = vec![0; sent.len()];
            connection.read_exact(&mut read[..POLL_BYTES_MAX]).await.expect("memory can be read");
            assert!(!others_ran.load(Ordering::Relaxed), "the first read does not yield");
            connection.read_exact(&mut read[POLL_BYTES_MAX..]).await.expect("memory can be read");
            assert!(others_ran.load(Ordering::Relaxed));
            assert_eq!(read, sent);
        });
        let other = async { others_ran.store(true, Ordering::Relaxed) };
        tokio::join!(biased; read, other);
    }

    #[tokio::test]
    async fn a_connection_overtakes_a_flood_that_becomes_ready_at_once() {
        const FLOOD: usize = 1000;
        let connection = |address: [u8; 4]| Usage::new(Some((address, 1).into()));
        let flood_polls = Arc::new(AtomicUsize::new(0));
        for _ in 0..FLOOD {
            let usage = connection([10, 0, 0, 1]);
            let flood_polls = Arc::clone(&flood_polls);
            tokio::spawn(async move {
                let budget = PollBudget::default();
                let read_much = poll_fn(|_| {
                    flood_polls.fetch_add(1, Ordering::Relaxed);
                    budget.spend(POLL_BYTES_MAX);
                    Poll::<()>::Pending
                });
                budget.each_poll(&usage, read_much).await;
            });
        }

        let other = tokio::spawn(async move {
            let count = async { flood_polls.load(Ordering::Relaxed) };
            PollBudget::default().each_poll(&connection([10, 0, 0, 2]), count).await
        });

        let polls_ahead = other.await.unwrap();
        assert!(polls_ahead <= 2 * EXPENSIVE_POLLS_MAX, "{polls_ahead}");
    }

    #[test]
    fn a_future_is_polled_only_after_its_wake_up_or_in_another_task() {
        let (sender, receiver) = oneshot::channel();
        let polls = Cell::new(0);
        let mut receiver = pin!(receiver);
        let mut future = pin!(when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.as_mut().poll(cx)
        })));
        let tasks =
            [(); 2].map(|()| Arc::new(WakeForwarder { is_woken: false.into(), task: Waker::noop().clone() }));
        let wakers = tasks.clone().map(Waker::from);
        let mut poll = |task: usize| future.as_mut().poll(&mut Context::from_waker(&wakers[task]));
        for (task, polls_after) in [(0, 1), (0, 1), (1, 2), (1, 2)] {
            assert_eq!((poll(task), polls.get()), (Poll::Pending, polls_after));
        }
        sender.send(7).expect("the receiver exists");
        assert_eq!(tasks.map(|task| task.is_woken.load(Ordering::Acquire)), [false, true]);
        assert_eq!(poll(1), Poll::Ready(Ok(7)));
    }
}
