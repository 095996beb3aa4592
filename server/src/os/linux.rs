//! The implementation for Linux.

use std::net::TcpListener;
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use rustix::process::Rlimit;
use rustix::time::ClockId;

use super::ProcessUsage;

/// The clock that counts from the start of the machine, including suspend.
pub const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Clock ticks per second in `/proc` (`USER_HZ`), which is the same on all current Linux platforms.
const TICKS_PER_SECOND: f64 = 100.0;
/// See [`limit_unsent_bytes`].
const UNSENT_BYTES_MAX: libc::c_int = 256 << 10;

/// Lets the calling thread run only on otherwise idle processors. If that fails, the thread keeps its priority.
pub fn set_thread_idle() {
    set_policy(libc::SCHED_IDLE);
}

/// Switches the calling thread between the default policy and one in which it preempts no other thread when it wakes. Its
/// share of the processors stays the same. Does nothing if an operator has chosen a policy for the process.
pub fn set_batch_policy(is_batch: bool) {
    let from = if is_batch { libc::SCHED_OTHER } else { libc::SCHED_BATCH };
    let to = if is_batch { libc::SCHED_BATCH } else { libc::SCHED_OTHER };

    let is_process_default = || policy(std::process::id().cast_signed()) == libc::SCHED_OTHER;
    let calling_thread = 0;
    if policy(calling_thread) == from && is_process_default() {
        set_policy(to);
    }
}

/// Returns the scheduling policy of a thread. 0 means the calling one.
pub fn policy(thread: libc::pid_t) -> libc::c_int {
    // SAFETY: the call has no preconditions.
    unsafe { libc::sched_getscheduler(thread) }
}

fn set_policy(policy: libc::c_int) {
    // SAFETY: an all-zero `sched_param` is valid, and is what these policies require. Pid 0 means the calling thread.
    unsafe { libc::sched_setscheduler(0, policy, &std::mem::zeroed()) };
}

/// Returns the value to which the soft limit of open files can be raised.
pub fn open_files_ceiling(limit: Rlimit) -> Option<u64> {
    limit.maximum
}

/// Returns the address of a Unix socket in the abstract namespace.
pub fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Limits the unsent bytes that the kernel buffers for each accepted connection. By default, the kernel would buffer
/// megabytes for a client that stops reading, outside the server's own limits. Bytes in flight are not limited.
pub fn limit_unsent_bytes(listener: &TcpListener) {
    let bytes = UNSENT_BYTES_MAX;
    let value = (&raw const bytes).cast();
    let size = size_of_val(&bytes) as libc::socklen_t;
    // SAFETY: the socket is open, and `value` points to `size` bytes. If the call fails, the default stays.
    unsafe {
        libc::setsockopt(listener.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, value, size)
    };
}

/// Releases memory that RocksDB has freed back to the OS. RocksDB uses the C library's allocator, unless the
/// program replaces it.
pub fn trim_c_library() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the function has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Returns the part of the usage that `/proc` reports.
pub fn usage_from_procfs() -> ProcessUsage {
    usage_below(Path::new("/proc"))
}

/// Reads the usage from a procfs that is mounted at `proc`. A missing number is 0.
fn usage_below(proc: &Path) -> ProcessUsage {
    let text = |path: &str| fs::read_to_string(proc.join(path)).unwrap_or_default();
    let memory = text("self/status");
    let network = text("self/net/netstat");
    // Subtract the descriptor that is used to list this directory.
    let open_files =
        fs::read_dir(proc.join("self/fd")).map_or(0, |files| (files.count() as u64).saturating_sub(1));

    ProcessUsage {
        open_files,
        resident_bytes: memory_bytes(&memory, "VmRSS:"),
        virtual_bytes: memory_bytes(&memory, "VmSize:"),
        started_at: started_at(&text("self/stat"), &text("stat")).unwrap_or(0.0),
        received_bytes: octets(&network, "InOctets").unwrap_or(0),
        sent_bytes: octets(&network, "OutOctets").unwrap_or(0),
        ..ProcessUsage::default()
    }
}

/// Returns the resident memory of this process in bytes; 0 if the kernel does not report it.
pub fn resident_bytes() -> u64 {
    memory_bytes(&fs::read_to_string("/proc/self/status").unwrap_or_default(), "VmRSS:")
}

/// Reads a field from `/proc/self/status` and converts it from kilobytes to bytes.
fn memory_bytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kilobytes = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Returns the start of this process in seconds since the Unix epoch, from `/proc/self/stat` and `/proc/stat`.
fn started_at(process_stat: &str, machine_stat: &str) -> Option<f64> {
    // Counted from 0, after the name of the program. That name may contain spaces and parentheses.
    const START_TIME_FIELD: usize = 19;

    let (_, fields) = process_stat.rsplit_once(')')?;
    let ticks_since_boot = fields.split_whitespace().nth(START_TIME_FIELD)?.parse::<f64>().ok()?;

    let boot = machine_stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    let boot_seconds = boot.trim().parse::<f64>().ok()?;
    Some(boot_seconds + ticks_since_boot / TICKS_PER_SECOND)
}

/// Reads a counter from `/proc/self/net/netstat`, where one `IpExt:` line holds the names and the next holds the
/// values.
fn octets(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let names = lines.next()?;
    let numbers = lines.next()?;
    let position = names.split_whitespace().position(|known| known == name)?;
    numbers.split_whitespace().nth(position)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_metrics_are_read_from_procfs() {
        let proc = tempfile::tempdir().expect("temp dir");
        let write = |path: &str, text: &str| {
            let path = proc.path().join(path);
            fs::create_dir_all(path.parent().expect("has one")).expect("create");
            fs::write(path, text).expect("write");
        };
        write("self/status", "Name:\tx\nVmSize:\t   12 kB\nVmRSS:\t    3 kB\n");
        write("self/stat", "42 (a) b) S 1 42 42 0 -1 0 1 0 0 0 1 2 0 0 20 0 3 0 250 99 7\n");
        write("stat", "cpu 1 2\nbtime 1700000000\n");
        write("self/net/netstat", "TcpExt: A\nTcpExt: 1\nIpExt: InA InOctets OutOctets\nIpExt: 5 60 70\n");
        for file in ["self/fd/0", "self/fd/1", "self/fd/2"] {
            write(file, "");
        }
        let usage = usage_below(proc.path());
        let expected = ProcessUsage {
            open_files: 2,
            resident_bytes: 3072,
            virtual_bytes: 12_288,
            started_at: 1_700_000_002.5,
            received_bytes: 60,
            sent_bytes: 70,
            ..ProcessUsage::default()
        };
        assert_eq!(usage, expected);
    }
}
