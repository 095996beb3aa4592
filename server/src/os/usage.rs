//! Resources of this process.

use std::time::Duration;

use folkmoot_storage::machine;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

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

/// Returns the processor time that all threads of this process have used.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

impl ProcessUsage {
    /// Reads the current usage. Can take a few milliseconds if many files are open.
    pub fn read() -> Self {
        Self {
            cpu_seconds: cpu_time().as_secs_f64(),
            open_files_max: machine::open_files_max() as u64,
            virtual_bytes_max: getrlimit(Resource::As).current.unwrap_or(u64::MAX),
            ..super::usage_from_procfs()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_uses_memory_and_files() {
        let usage = ProcessUsage::read();
        assert!(usage.resident_bytes > 0 && usage.virtual_bytes >= usage.resident_bytes);
        assert!(usage.open_files > 0 && usage.open_files <= usage.open_files_max);
        assert!(usage.started_at > 1_000_000_000.0 && usage.cpu_seconds > 0.0);
    }
}
