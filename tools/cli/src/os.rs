//! System interfaces that only Linux has, and their fallbacks for other Unix systems such as macOS.
//!
//! The other modules of this crate use only interfaces that Linux and macOS share.

use std::io;
use std::os::unix::fs::FileExt as _;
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

/// Switches to `user` for good if this process runs as root. Its groups stay the same.
pub fn drop_root(user: u32) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    // SAFETY: the call takes no pointer. Unlike the bare system call, it applies to all threads.
    if unsafe { libc::setuid(user) } != 0 {
        return Err(io::Error::last_os_error());
    }

    // Otherwise the files in `/proc/self` would still belong to root.
    #[cfg(target_os = "linux")]
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?;
    Ok(())
}

/// Overwrites the command line that other processes see. Both arguments have the words with zero bytes between them, and
/// the same length. Fails without Linux's `/proc`.
pub fn replace_command_line(current: &[u8], new: &[u8]) -> io::Result<()> {
    // The position after the name, which may contain blanks and ends with a parenthesis: see proc_pid_stat(5).
    const ARGUMENTS_START: usize = 45;
    assert_eq!(current.len(), new.len());

    let stat = std::fs::read("/proc/self/stat")?;
    let stat = String::from_utf8_lossy(&stat);
    let field = stat.rsplit(')').next().and_then(|fields| fields.split_whitespace().nth(ARGUMENTS_START));
    let address = field.and_then(|field| field.parse().ok()).ok_or(io::ErrorKind::Unsupported)?;

    // Under an emulator, something else is at that address.
    let memory = std::fs::File::options().read(true).write(true).open("/proc/self/mem")?;
    let mut found = vec![0; current.len()];
    memory.read_exact_at(&mut found, address)?;
    if found != current {
        return Err(io::ErrorKind::Unsupported.into());
    }
    memory.write_all_at(new, address)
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
    processes().is_none_or(|processes| processes.iter().any(|process| process.group == group))
}

/// Makes this process the parent of each descendant whose own parent ends. Where the system can't do that, as on macOS
/// or under an emulator, orphans go to the init process as usual.
pub fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// A running process.
pub struct Process {
    pub id: Pid,
    /// `None` if the parent is outside this container.
    pub parent: Option<Pid>,
    pub group: Pid,
}

/// Lists the running processes, without zombies. Returns `None` if the system has no usable `/proc`.
pub fn processes() -> Option<Vec<Process>> {
    // In the `/proc` of another PID namespace, the same ids belong to other processes.
    let own_id = std::fs::read_link("/proc/self").ok()?;
    if own_id.to_str()?.parse() != Ok(std::process::id()) {
        return None;
    }

    let entries = std::fs::read_dir("/proc").ok()?.flatten();
    Some(entries.filter_map(|entry| read_process(&entry)).collect())
}

/// Reads an entry of `/proc`. Returns `None` unless it is a process that still runs.
fn read_process(entry: &std::fs::DirEntry) -> Option<Process> {
    // Positions after the name, which may contain blanks and ends with a parenthesis: see proc_pid_stat(5).
    const STATE: usize = 0;
    const PARENT: usize = 1;
    const GROUP: usize = 2;
    const THREAD_COUNT: usize = 17;

    let parse_id = |text: &str| text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw);
    let id = parse_id(entry.file_name().to_str()?)?;
    let stat = std::fs::read(entry.path().join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<_> = stat.rsplit(')').next()?.split_whitespace().collect();

    // The state is also `Z` if only the main thread has exited.
    let is_zombie = fields.get(STATE) == Some(&"Z") && fields.get(THREAD_COUNT) == Some(&"1");
    if is_zombie {
        return None;
    }
    Some(Process { id, parent: parse_id(fields.get(PARENT)?), group: parse_id(fields.get(GROUP)?)? })
}
