//! Resources of this process, as the kernel reports them in `/proc`.

use std::fs;
use std::path::Path;

use folkmoot_storage::machine;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// Clock ticks per second in `/proc` (`USER_HZ`), which is the same on all current Linux platforms.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resources that the process uses. A number that the kernel does not report is 0.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ProcessUsage {
    /// Processor time in seconds.
    pub cpu_seconds: f64,
    /// Open file descriptors.
    pub open_files: u64,
    /// Limit on open file descriptors.
    pub open_files_max: u64,
    /// Memory in use, in bytes.
    pub resident_bytes: u64,
    /// Address space in use, in bytes.
    pub virtual_bytes: u64,
    /// Limit on the address space, in bytes.
    pub virtual_bytes_max: u64,
    /// Start of the process, in seconds since 1970.
    pub started_at: f64,
    /// Bytes received by all processes in the same network namespace.
    pub received_bytes: u64,
    /// Bytes sent by all processes in the same network namespace.
    pub sent_bytes: u64,
}

impl ProcessUsage {
    /// Reads the current usage. Can take a few milliseconds if many files are open.
    pub fn read() -> Self {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Self {
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            open_files_max: machine::open_files_max() as u64,
            virtual_bytes_max: getrlimit(Resource::As).current.unwrap_or(u64::MAX),
            ..Self::read_below(Path::new("/proc"))
        }
    }

    fn read_below(proc: &Path) -> Self {
        let text = |path: &str| fs::read_to_string(proc.join(path)).unwrap_or_default();
        let (memory, network) = (text("self/status"), text("self/net/netstat"));
        Self {
            // Subtract the descriptor that is used to list this directory.
            open_files: fs::read_dir(proc.join("self/fd"))
                .map_or(0, |files| (files.count() as u64).saturating_sub(1)),
            resident_bytes: memory_bytes(&memory, "VmRSS:"),
            virtual_bytes: memory_bytes(&memory, "VmSize:"),
            started_at: started_at(&text("self/stat"), &text("stat")).unwrap_or(0.0),
            received_bytes: octets(&network, "InOctets").unwrap_or(0),
            sent_bytes: octets(&network, "OutOctets").unwrap_or(0),
            ..Self::default()
        }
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

fn started_at(own: &str, machine: &str) -> Option<f64> {
    // The name of the program may contain spaces and parentheses. The start time is the 20th field after it.
    let (_, fields) = own.rsplit_once(')')?;
    let ticks = fields.split_whitespace().nth(19)?.parse::<f64>().ok()?;
    let boot = machine.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse::<f64>().ok()?;
    Some(boot + ticks / TICKS_PER_SECOND)
}

/// Reads a counter from `/proc/self/net/netstat`, where one `IpExt:` line holds the names and the next holds the
/// values.
fn octets(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt:"));
    let (names, numbers) = (lines.next()?, lines.next()?);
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
        let usage = ProcessUsage::read_below(proc.path());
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

    #[test]
    fn this_process_uses_memory_and_files() {
        let usage = ProcessUsage::read();
        assert!(usage.resident_bytes > 0 && usage.virtual_bytes >= usage.resident_bytes);
        assert!(usage.open_files > 0 && usage.open_files <= usage.open_files_max);
        assert!(usage.started_at > 1_000_000_000.0 && usage.cpu_seconds > 0.0);
    }
}
