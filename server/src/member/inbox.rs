//! The input queue of the core thread.
//!
//! The inbox holds two queues behind one lock: one for client requests and one for completions. A completion reports
//! work that another server thread has finished. The request queue is bounded. The completion queue needs no bound,
//! because the core limits the work that it hands out. Completions are never refused and never wait behind requests.
//! The core thread drains both queues at once.

use std::time::Instant;

use bytes::Bytes;
use folkmoot_core::limits;
use folkmoot_core::node::Input;
use folkmoot_core::types::MemberId;
use parking_lot::{Condvar, Mutex};

/// Maximum number of queued client requests. Far more than the core thread processes in one iteration, so the queue
/// fills only if that thread hangs.
pub const WAITING_REQUESTS_MAX: usize = 65_536;
/// Bytes of peer messages that may wait for the core thread.
pub const WAITING_BYTES_MAX: usize = limits::PENDING_BYTES_MAX;

/// Reason why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// Too many requests are already queued.
    Full,
    /// The core thread has stopped.
    Closed,
}

/// The input queues of the core thread.
#[derive(Default)]
pub struct Inbox {
    queues: Mutex<Queues>,
    filled: Condvar,
}

#[derive(Default)]
struct Queues {
    requests: Vec<Input>,
    completions: Vec<Input>,
    /// Total size of the peer messages, which share the completion queue.
    peer_bytes: usize,
    closed: bool,
}

impl Inbox {
    /// Adds a client request. The caller must call [`Self::wake`] soon afterwards; one call covers many requests.
    pub fn request(&self, input: Input) -> Result<(), Refused> {
        let mut queues = self.queues.lock();
        if queues.closed {
            return Err(Refused::Closed);
        }
        if queues.requests.len() >= WAITING_REQUESTS_MAX {
            return Err(Refused::Full);
        }

        queues.requests.push(input);
        Ok(())
    }

    /// Wakes the core thread if it is waiting for inputs.
    pub fn wake(&self) {
        self.filled.notify_one();
    }

    /// Adds a message from another member. Returns `false` if the core thread is behind: the message is still queued,
    /// but the transport should pause before it reads more.
    pub fn peer(&self, from: MemberId, message: Bytes) -> bool {
        let mut queues = self.queues.lock();
        if queues.closed {
            return true;
        }

        queues.peer_bytes += message.len();
        let is_below_limit = queues.peer_bytes <= WAITING_BYTES_MAX;
        queues.completions.push(Input::Peer { from, message });
        drop(queues);

        self.filled.notify_one();
        is_below_limit
    }

    /// Adds a completion. Drops it if the core thread has stopped.
    pub fn complete(&self, input: Input) {
        let mut queues = self.queues.lock();
        if queues.closed {
            return;
        }

        queues.completions.push(input);
        drop(queues);
        self.filled.notify_one();
    }

    /// Takes all inputs, completions first. Waits until there is one or `until` has passed. Returns
    /// `false` once the inbox is closed.
    pub fn take(&self, until: Instant, into: &mut Vec<Input>) -> bool {
        let mut queues = self.queues.lock();
        while !queues.closed && queues.requests.is_empty() && queues.completions.is_empty() {
            if self.filled.wait_until(&mut queues, until).timed_out() {
                break;
            }
        }

        into.append(&mut queues.completions);
        into.append(&mut queues.requests);
        queues.peer_bytes = 0;
        !queues.closed
    }

    /// Refuses all further inputs and wakes the core thread, which then stops.
    pub fn close(&self) {
        self.queues.lock().closed = true;
        self.filled.notify_all();
    }

    /// Returns whether [`Self::close`] was called.
    pub fn is_closed(&self) -> bool {
        self.queues.lock().closed
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_core::node::Slot;

    use super::*;

    fn read_index(slot: u64) -> Input {
        Input::ReadIndex { slot: Slot(slot) }
    }

    #[test]
    fn completions_come_before_requests_and_both_in_order() {
        let inbox = Inbox::default();
        inbox.request(read_index(1)).unwrap();
        inbox.complete(Input::WalDone { number: 7 });
        inbox.request(read_index(2)).unwrap();
        let mut taken = Vec::new();
        assert!(inbox.take(Instant::now(), &mut taken));
        let texts: Vec<String> = taken.iter().map(|input| format!("{input:?}")).collect();
        assert!(texts[0].starts_with("WalDone"), "{texts:?}");
        assert!(texts[1].contains("Slot(1)") && texts[2].contains("Slot(2)"), "{texts:?}");
    }

    #[test]
    fn a_full_inbox_refuses_requests_but_not_completions() {
        let inbox = Inbox::default();
        for slot in 0..WAITING_REQUESTS_MAX as u64 {
            inbox.request(read_index(slot)).unwrap();
        }
        assert_eq!(inbox.request(read_index(0)), Err(Refused::Full));
        inbox.complete(Input::WalDone { number: 1 });
        let mut taken = Vec::new();
        inbox.take(Instant::now(), &mut taken);
        assert_eq!(taken.len(), WAITING_REQUESTS_MAX + 1);
    }

    #[test]
    fn closing_the_inbox_wakes_the_receiver_and_rejects_requests() {
        let inbox = Inbox::default();
        inbox.close();
        assert!(!inbox.take(Instant::now() + std::time::Duration::from_secs(3600), &mut Vec::new()));
        assert_eq!(inbox.request(read_index(1)), Err(Refused::Closed));
    }
}
