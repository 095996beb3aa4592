//! The implementation for other systems.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::SocketAddr;

use rustix::process::Rlimit;
use rustix::time::ClockId;

use super::ProcessUsage;

/// On macOS, `CLOCK_MONOTONIC` includes sleep.
pub const BOOT_CLOCK: ClockId = ClockId::Monotonic;

pub fn set_thread_idle() {}

pub fn set_batch_policy(_is_batch: bool) {}

/// The hard limit on macOS is usually infinite, but `setrlimit` may reject a soft limit above `OPEN_MAX`. A soft limit
/// that is already higher stays.
pub fn open_files_ceiling(limit: Rlimit) -> Option<u64> {
    const OPEN_MAX: u64 = 10_240;
    let ceiling = limit.maximum.unwrap_or(OPEN_MAX).min(OPEN_MAX);
    limit.current.map(|current| current.max(ceiling))
}

pub fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn limit_unsent_bytes(_: &TcpListener) {}

pub fn trim_c_library() {}

pub fn usage_from_procfs() -> ProcessUsage {
    ProcessUsage::default()
}

/// Returns 0, so `--max-memory-bytes` closes no connections.
pub fn resident_bytes() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_open_files_rises_to_a_finite_value_and_never_falls() {
        let ceiling = |current, maximum| open_files_ceiling(Rlimit { current, maximum });
        assert_eq!(ceiling(Some(256), None), Some(10_240));
        assert_eq!(ceiling(Some(256), Some(4096)), Some(4096));
        assert_eq!(ceiling(Some(65_536), None), Some(65_536));
        assert_eq!(ceiling(None, None), None);
    }
}
