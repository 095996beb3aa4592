//! Memory and file descriptors available to this process.

use rustix::process::{Resource, getrlimit};

/// Returns how many files this process may have open.
pub fn open_files_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files).unwrap_or(usize::MAX)
}

/// Returns the machine's memory in bytes, or this process's cgroup limit if that is lower. Returns `None` if the system
/// does not report its memory.
pub fn memory_bytes() -> Option<u64> {
    crate::os::memory_bytes()
}
