//! System interfaces that only Linux has, and their fallbacks for other Unix systems such as macOS.
//!
//! The other modules of this crate use only interfaces that Linux and macOS share.

use std::io;
use std::path::PathBuf;

use rustix::process::{Pid, test_kill_process_group};

/// Disables transparent huge pages. mimalloc reserves memory in large blocks and touches little of each; huge pages
/// would make all of it resident. A failure just costs memory, so it is ignored.
pub fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Makes this process the first that Linux kills when memory runs out. Other systems lack the file, so a failure is
/// ignored.
pub fn prefer_for_oom_killer() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Locks all current and future pages of this process in RAM as they are touched.
#[cfg(target_os = "linux")]
pub fn lock_memory() -> io::Result<()> {
    // SAFETY: the argument is a constant.
    let result = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(not(target_os = "linux"))]
pub fn lock_memory() -> io::Result<()> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "supported on Linux only"))
}

/// Returns the path of this binary. On Linux it stays valid when an upgrade replaces the file.
pub fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

/// Returns whether a process group has a member. On Linux, zombies do not count: many containers never reap them.
pub fn is_group_running(group: Pid) -> bool {
    if test_kill_process_group(group) == Err(rustix::io::Errno::SRCH) {
        return false;
    }
    // Without `/proc`, zombies cannot be recognised, and the test above decides.
    let Ok(processes) = std::fs::read_dir("/proc") else { return true };

    let group = group.as_raw_nonzero().to_string();
    let mut stats = processes.flatten().filter_map(|entry| std::fs::read(entry.path().join("stat")).ok());
    stats.any(|stat| is_live_member(&String::from_utf8_lossy(&stat), &group))
}

/// Returns whether the content of `/proc/PID/stat` describes a process of `group` that still runs.
fn is_live_member(stat: &str, group: &str) -> bool {
    // Positions after the name, which may contain blanks and ends with a parenthesis: see proc_pid_stat(5).
    const STATE: usize = 0;
    const GROUP: usize = 2;
    const THREAD_COUNT: usize = 17;

    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let fields: Vec<_> = after_name.split_whitespace().collect();
    // The state is also `Z` if only the main thread has exited.
    let is_zombie = fields.get(STATE) == Some(&"Z") && fields.get(THREAD_COUNT) == Some(&"1");
    fields.get(GROUP) == Some(&group) && !is_zombie
}
