//! System interfaces that only Linux has, and their fallbacks for other Unix systems such as macOS.
//!
//! The other modules of this crate use only interfaces that Linux and macOS share.

#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", expect(dead_code, reason = "only its tests run here"))]
mod fallback;
#[cfg(target_os = "linux")]
mod linux;
mod usage;

use std::io;
use std::time::Duration;

use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[cfg(not(target_os = "linux"))]
pub use fallback::*;
#[cfg(target_os = "linux")]
pub use linux::*;
pub use usage::{ProcessUsage, cpu_time};

/// Enables TCP keepalive, so that connections of vanished clients end within minutes even while idle.
/// Accepted connections inherit it.
pub fn enable_keepalive(listener: &impl std::os::fd::AsFd) -> io::Result<()> {
    const EVERY: Duration = Duration::from_secs(30);
    sockopt::set_socket_keepalive(listener, true)?;
    sockopt::set_tcp_keepidle(listener, EVERY)?;
    sockopt::set_tcp_keepintvl(listener, EVERY)?;
    Ok(())
}

/// Raises the limit of open files to the maximum. Every connection takes a file descriptor, and the usual limit of
/// 1024 is meant for programs that use `select`.
pub fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: open_files_ceiling(limit), ..limit };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "cannot raise the limit of open files, which also limits connections");
    }
}
