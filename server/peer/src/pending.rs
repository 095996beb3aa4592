//! Accepted connections that have not finished their handshake. Their number is bounded, and the available slots are
//! shared fairly between addresses, so that silent connections from one machine cannot lock the other members out.

use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The pending handshakes, the oldest first.
#[derive(Default)]
pub(crate) struct PendingHandshakes(Mutex<Vec<(IpAddr, oneshot::Sender<()>)>>);

impl PendingHandshakes {
    /// Registers a handshake for as long as the returned receiver lives. The receiver resolves if the handshake is
    /// evicted.
    ///
    /// If `count_max` handshakes are already pending, evicts the oldest one from the address that has the most. Returns
    /// `None` instead if `from` itself has at least as many as any other address.
    pub fn admit(&self, from: IpAddr, count_max: usize) -> Option<oneshot::Receiver<()>> {
        let mut pending = self.0.lock();
        pending.retain(|(_, abandon)| !abandon.is_closed());
        if pending.len() >= count_max {
            let count = |address: IpAddr| pending.iter().filter(|(other, _)| *other == address).count();
            let oldest = (0..pending.len()).rev().max_by_key(|at| count(pending[*at].0))?;
            if count(pending[oldest].0) <= count(from) {
                return None;
            }
            pending.remove(oldest);
        }
        let (abandon, abandoned) = oneshot::channel();
        pending.push((from, abandon));
        Some(abandoned)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn one_address_cannot_hold_all_handshake_slots() {
        let pending = PendingHandshakes::default();
        let admit = |host: u8| pending.admit([10, 0, 0, host].into(), 3);
        let mut silent = [1, 1, 1].map(|host| admit(host).unwrap());
        let mut member = admit(2).unwrap();
        assert!(admit(1).is_none());
        assert_eq!(silent[0].try_recv(), Err(TryRecvError::Closed));
        assert_eq!(member.try_recv(), Err(TryRecvError::Empty));
    }
}
