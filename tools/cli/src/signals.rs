//! Stop requests from the keyboard or from the system.

use std::io;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGINT (Ctrl-C) and SIGTERM. Once this struct has been created, these signals no longer terminate the
/// process, and a signal that arrives between two calls of [`StopRequests::next`] is not lost.
pub struct StopRequests(Vec<Signal>);

impl StopRequests {
    /// Installs the signal handlers.
    pub fn listen() -> io::Result<Self> {
        Ok(Self(vec![signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Also receives the other signals that users send to end a process, so that a child can exit first.
    pub fn listen_to_all() -> io::Result<Self> {
        let mut requests = Self::listen()?;
        for number in [libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM] {
            // An ignored signal stays ignored, as `nohup` expects.
            if !is_ignored(number) {
                requests.0.push(signal(SignalKind::from_raw(number))?);
            }
        }
        Ok(requests)
    }

    /// Waits for the next stop request.
    pub async fn next(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}

fn is_ignored(number: libc::c_int) -> bool {
    // SAFETY: zeroes are a valid `sigaction`, and the call only fills it.
    let handler = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(number, std::ptr::null(), &raw mut action);
        action.sa_sigaction
    };
    handler == libc::SIG_IGN
}
