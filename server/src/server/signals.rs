//! Handles termination signals, and notifies systemd of startup and shutdown.

use std::ffi::OsStr;
use std::future::Future;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals that would kill the process by default but mean nothing to the server. Go programs, including etcd, also
/// ignore them.
const IGNORED: [libc::c_int; 8] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGIO,
    libc::SIGXCPU,
    // A write beyond the file size limit then returns an error.
    libc::SIGXFSZ,
];

/// A signal that stops the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopSignal {
    /// SIGINT, from a terminal.
    Interrupt,
    /// SIGTERM, from a supervisor.
    Terminate,
}

/// Event that ends [`StopSignals::wait`].
pub enum Ended {
    /// A signal arrived.
    Signal(StopSignal),
    /// The server failed.
    Failed(String),
    /// The member was removed from its cluster.
    Removed,
}

/// Receives the signals that stop the server.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// Installs the handlers and ignores the [`IGNORED`] signals. Must be called within a tokio runtime.
    pub fn listen() -> io::Result<Self> {
        for number in IGNORED {
            // SAFETY: the call takes only integers and installs no handler.
            unsafe { libc::signal(number, libc::SIG_IGN) };
        }
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for a signal.
    pub async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal::Interrupt,
            _ = self.terminate.recv() => StopSignal::Terminate,
        }
    }

    /// Waits for a signal, the server's failure, or the member's removal.
    pub async fn wait(
        &mut self,
        failed: impl Future<Output = String>,
        removed: impl Future<Output = ()>,
    ) -> Ended {
        tokio::select! {
            signal = self.next() => Ended::Signal(signal),
            reason = failed => Ended::Failed(reason),
            () = removed => Ended::Removed,
        }
    }
}

/// Reports `state` to the supervisor if it expects notifications, as systemd does for a service with `Type=notify`.
pub fn notify_systemd(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return };
    if let Err(error) = send_state(&socket, state) {
        tracing::warn!(%error, socket = %socket.display(), "cannot notify systemd: {state}");
    }
}

fn send_state(socket: &OsStr, state: &str) -> io::Result<()> {
    // A leading `@` names a socket in the abstract namespace.
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => crate::os::abstract_address(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

/// Exits at once. Used when the threads cannot be stopped and [`StopSignal::die`] has no effect, as for PID 1 in a
/// container. All acknowledged writes survive, as they do after a kill.
pub fn leave() -> ! {
    // SAFETY: `_exit` takes only an integer.
    unsafe { libc::_exit(0) }
}

impl StopSignal {
    /// Returns the signal's name as etcd logs it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Interrupt => "interrupt",
            Self::Terminate => "terminated",
        }
    }

    /// Kills this process with the signal, without any cleanup. Returns only if the process is immune to the signal, as
    /// PID 1 in a container is.
    pub fn die(self) {
        let number = match self {
            Self::Interrupt => libc::SIGINT,
            Self::Terminate => libc::SIGTERM,
        };
        if std::process::id() == 1 {
            return;
        }

        // SAFETY: both calls take plain numbers. The default action replaces tokio's handler, which no
        // thread needs any more.
        unsafe {
            libc::signal(number, libc::SIG_DFL);
            libc::raise(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(socket: &UnixDatagram) -> String {
        let mut bytes = [0; 64];
        let length = socket.recv(&mut bytes).expect("was sent before");
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    }

    #[test]
    fn systemd_is_notified_at_a_path_or_an_abstract_address() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("binds");
        send_state(path.as_os_str(), "READY=1").expect("is sent");
        assert_eq!(received(&socket), "READY=1");

        let name = format!("folkmoot-notify-{}", std::process::id());
        let address = crate::os::abstract_address(name.as_bytes()).expect("is a name");
        let socket = UnixDatagram::bind_addr(&address).expect("binds");
        send_state(OsStr::new(&format!("@{name}")), "STOPPING=1").expect("is sent");
        assert_eq!(received(&socket), "STOPPING=1");
        send_state(OsStr::new("/nowhere/notify"), "READY=1").expect_err("has no receiver");
    }
}
