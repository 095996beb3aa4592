//! System interfaces that only Linux has, and their fallbacks for other systems such as macOS and Windows.

use std::fs::File;
use std::io;
use std::path::Path;

#[cfg(unix)]
use rustix::time::ClockId;

/// The clock that counts from the start of the machine, including suspend.
#[cfg(target_os = "linux")]
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// On macOS, `CLOCK_MONOTONIC` includes sleep.
#[cfg(all(unix, not(target_os = "linux")))]
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Returns a word that two processes share only if a process id means the same to both.
#[cfg(target_os = "linux")]
pub(crate) fn pid_namespace(_host: &str) -> Option<String> {
    use std::os::unix::fs::MetadataExt as _;

    /// Counted from the field after the command's name.
    const START_TIME_FIELD: usize = 19;

    // `/proc` can be that of an outer namespace, where the same ids are other processes.
    if std::fs::read_link("/proc/self").ok()?.to_str()? != std::process::id().to_string() {
        return None;
    }
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let (boot, _) = boot_id.split_once('-')?;
    let inode = std::fs::metadata("/proc/self/ns/pid").ok()?.ino();

    // A restarted container often gets the same inode and process ids, but its first process has another start time.
    let stat = std::fs::read_to_string("/proc/1/stat").unwrap_or_default();
    let (_, fields) = stat.rsplit_once(") ").unwrap_or_default();
    let start_time = fields.split(' ').nth(START_TIME_FIELD).unwrap_or_default();
    Some(format!("{boot}{inode:x}{start_time}"))
}

/// Without containers, the host name is enough.
#[cfg(all(unix, not(target_os = "linux")))]
pub(crate) fn pid_namespace(host: &str) -> Option<String> {
    Some(host.replace(' ', "-"))
}

/// Windows compares no process ids, so the lease of an exited process has to expire.
#[cfg(not(unix))]
pub(crate) fn pid_namespace(_host: &str) -> Option<String> {
    None
}

/// Returns whether no process with this id runs. Only Linux also recognizes one that its parent has yet to reap.
#[cfg(unix)]
pub(crate) fn has_exited(pid: u32) -> bool {
    use rustix::io::Errno;
    use rustix::process::{Pid, test_kill_process};

    if let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        // The state follows the command's name, which is in parentheses and can contain any character.
        return stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['Z', 'X']));
    }
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
}

#[cfg(not(unix))]
pub(crate) fn has_exited(_pid: u32) -> bool {
    false
}

/// Returns a folder in memory that the containers of a pod share, and a word that two processes share only if they have
/// the same user and see each other's file locks there.
#[cfg(target_os = "linux")]
pub(crate) fn shared_memory() -> io::Result<(&'static Path, String)> {
    use std::os::unix::fs::MetadataExt as _;

    let folder = Path::new("/dev/shm");
    // A virtual machine or a sandbox can mount the host's folder, and keep the locks to itself.
    let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let device = std::fs::metadata(folder)?.dev();
    let user = rustix::process::geteuid().as_raw();
    Ok((folder, format!("{} {device} {user}", boot_id.trim())))
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn shared_memory() -> io::Result<(&'static Path, String)> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Creates a new file that only this user can open.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true).create_new(true).open(path)
}

/// Opens a regular file of this user for reading, in a folder where anyone can put a link or a pipe.
#[cfg(unix)]
pub(crate) fn open_own(path: &Path) -> Option<File> {
    use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};

    let file =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).ok()?;
    let metadata = file.metadata().ok()?;
    (metadata.is_file() && metadata.uid() == rustix::process::geteuid().as_raw()).then_some(file)
}

#[cfg(not(unix))]
pub(crate) fn open_own(_path: &Path) -> Option<File> {
    None
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

    use super::*;

    #[test]
    fn a_killed_process_has_exited_before_and_after_it_is_reaped() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        assert!(!has_exited(child.id()));

        child.kill().unwrap();
        waitid(WaitId::Pid(Pid::from_child(&child)), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT).unwrap();
        assert!(has_exited(child.id()));

        child.wait().unwrap();
        assert!(has_exited(child.id()));
    }
}
