//! The implementation for Linux.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, OFlags};

/// Opens an existing file for direct writes. Returns `None` on any error, because buffered writes work as well.
pub fn open_direct(path: &Path) -> Option<File> {
    File::options().write(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path).ok()
}

/// Allocates disk space for the first `bytes` of a file. Fails with `OPNOTSUPP` if the file system cannot do that.
pub fn allocate(file: &File, bytes: u64) -> rustix::io::Result<()> {
    rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes)
}

/// Removes a file from the page cache. Errors are ignored: a compaction may have deleted the file.
#[cfg(feature = "rocksdb")]
pub fn evict_from_page_cache(path: &Path) {
    if let Ok(file) = File::open(path) {
        let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    }
}

/// Sets the nice value of the calling thread. Returns whether that was permitted.
pub fn set_thread_nice(nice: i32) -> bool {
    // On Linux a priority set for "this process" applies to the calling thread only.
    rustix::process::setpriority_process(None, nice).is_ok()
}

/// Returns the machine's memory in bytes, or this process's cgroup limit if that is lower.
pub fn memory_bytes() -> Option<u64> {
    memory_bytes_below(Path::new("/"))
}

fn memory_bytes_below(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let machine_kib: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    let machine_bytes = machine_kib.saturating_mul(1024);

    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().filter_map(|line| limit_of_group(root, line));
    Some(limits.fold(machine_bytes, u64::min))
}

/// Returns the memory limit for a line of `/proc/self/cgroup`: `id:controllers:group`. Version 2 names no controllers.
fn limit_of_group(root: &Path, line: &str) -> Option<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let controllers = fields.next()?;
    let group = fields.next()?;
    match controllers {
        "" => smallest_limit(&root.join("sys/fs/cgroup"), group, "memory.max"),
        "memory" => smallest_limit(&root.join("sys/fs/cgroup/memory"), group, "memory.limit_in_bytes"),
        _ => None,
    }
}

/// Returns the lowest limit set on a cgroup or any of its ancestors. Missing directories are skipped, because a
/// container may mount the process's cgroup at the root instead of at its reported path.
fn smallest_limit(top: &Path, group: &str, file: &str) -> Option<u64> {
    let inside: PathBuf = top.join(group.trim_start_matches('/'));
    inside
        .ancestors()
        .take_while(|dir| dir.starts_with(top))
        .filter_map(|dir| fs::read_to_string(dir.join(file)).ok()?.trim().parse::<u64>().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_limit_is_the_smallest_of_ram_and_cgroup_limits() {
        let root = tempfile::tempdir().expect("temp dir");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("has one")).expect("create");
            fs::write(path, text).expect("write");
        };
        let memory = || memory_bytes_below(root.path());
        assert_eq!(memory(), None);
        write("proc/meminfo", "MemTotal:       24684060 kB\nMemFree:        1 kB\n");
        assert_eq!(memory(), Some(24_684_060 * 1024));
        write("proc/self/cgroup", "0::/system.slice/folkmoot.service\n");
        write("sys/fs/cgroup/system.slice/folkmoot.service/memory.max", "max\n");
        assert_eq!(memory(), Some(24_684_060 * 1024));
        write("sys/fs/cgroup/system.slice/memory.max", "943718400\n");
        assert_eq!(memory(), Some(943_718_400));
        write("proc/self/cgroup", "5:cpu:/x\n4:memory:/docker/1\n");
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000000\n");
        assert_eq!(memory(), Some(1_000_000));
    }
}
