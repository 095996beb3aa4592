//! Network and mount namespaces for this program and its members.
//!
//! The program moves into a new network namespace, and each member gets a namespace of its own. None of these
//! namespaces is connected to the machine's own network, which is left unchanged. The kernel removes the namespaces
//! with their devices and mounts once their last process is gone, even if it was killed.
//!
//! The program must enter its namespaces while it has a single thread: without root privileges it needs a user
//! namespace, and a multithreaded process cannot enter one.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::ioctl;
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::thread::UnshareFlags;

/// Device file for creating tunnel devices.
const TUN_PATH: &str = "/dev/net/tun";
/// Name of the tunnel device in each namespace.
const DEVICE: &str = "moot0";
/// MTU in bytes. Larger than usual, because every packet passes through this program.
const MTU: u32 = 9000;

/// Proof that the program is in namespaces of its own.
#[derive(Clone, Copy, Debug)]
pub struct Isolated(());

/// Failure to move the program into namespaces.
#[derive(Debug)]
pub enum EnterError {
    /// The machine does not permit this. The program is still in its original namespaces.
    NotPermitted(String),
    /// The program is in the new namespaces, but their setup failed. The program has no network there and must exit.
    Incomplete(String),
}

/// Moves the program into new network and mount namespaces.
///
/// # Errors
/// See [`EnterError`].
pub fn enter() -> Result<Isolated, EnterError> {
    open_tun().and_then(|_| run_ip(&["-V"])).map_err(EnterError::NotPermitted)?;
    let mut flags = UnshareFlags::NEWNET | UnshareFlags::NEWNS;
    let uid = rustix::process::geteuid();
    let gid = rustix::process::getegid();
    if !uid.is_root() {
        flags |= UnshareFlags::NEWUSER;
    }
    unshare(flags).map_err(EnterError::NotPermitted)?;
    let user = flags.contains(UnshareFlags::NEWUSER).then_some((uid, gid));
    set_up(user).map_err(EnterError::Incomplete)?;
    Ok(Isolated(()))
}

/// Sets up the new namespaces. In a user namespace, `user` becomes root.
fn set_up(user: Option<(rustix::process::Uid, rustix::process::Gid)>) -> Result<(), String> {
    if let Some((uid, gid)) = user {
        let write = |file: &str, text: String| {
            std::fs::write(file, text).map_err(|e| format!("cannot map ids file={file}: {e}"))
        };
        write("/proc/self/setgroups", "deny".into())?;
        write("/proc/self/uid_map", format!("0 {} 1", uid.as_raw()))?;
        write("/proc/self/gid_map", format!("0 {} 1", gid.as_raw()))?;
    }
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change("/", private).map_err(|e| format!("cannot keep mounts private: {e}"))?;
    run_ip(&["link", "set", "lo", "up"])
}

impl Isolated {
    /// Moves the calling thread, and all processes that it starts from now on, into another network namespace.
    pub fn enter_another_network(self) -> Result<(), String> {
        unshare(UnshareFlags::NEWNET)?;
        run_ip(&["link", "set", "lo", "up"])
    }

    /// Creates a tunnel device with this address in the calling thread's network namespace. Reading the returned
    /// descriptor yields the namespace's outgoing packets; writing to it injects incoming packets.
    pub fn device(self, address: std::net::Ipv4Addr, prefix_bits: u8) -> Result<OwnedFd, String> {
        let tun = open_tun()?;
        let request = InterfaceRequest::new(DEVICE);
        // SAFETY: TUNSETIFF reads a `struct ifreq`, and `InterfaceRequest` has the same layout.
        unsafe {
            let set = ioctl::Setter::<TUNSETIFF, InterfaceRequest>::new(request);
            ioctl::ioctl(&tun, set).map_err(|e| format!("cannot make a tunnel device: {e}"))?;
        }
        run_ip(&["address", "add", &format!("{address}/{prefix_bits}"), "dev", DEVICE])?;
        run_ip(&["link", "set", DEVICE, "mtu", &MTU.to_string(), "up"])?;
        Ok(tun)
    }

    /// Mounts a tmpfs that only this program and its children can see.
    pub fn mount_memory(self, at: &Path, bytes: u64) -> Result<(), String> {
        let options = std::ffi::CString::new(format!("size={bytes},mode=0700")).unwrap_or_default();
        rustix::mount::mount("tmpfs", at, "tmpfs", rustix::mount::MountFlags::empty(), options.as_c_str())
            .map_err(|e| format!("cannot mount memory at={}: {e}", at.display()))
    }

    /// Unmounts a file system mounted by `mount_memory`.
    pub fn unmount(self, at: &Path) -> Result<(), String> {
        rustix::mount::unmount(at, rustix::mount::UnmountFlags::DETACH)
            .map_err(|e| format!("cannot unmount at={}: {e}", at.display()))
    }
}

fn unshare(flags: UnshareFlags) -> Result<(), String> {
    // SAFETY: the flags change only namespaces; the descriptor table stays shared.
    unsafe { rustix::thread::unshare_unsafe(flags) }
        .map_err(|e| format!("namespaces are not permitted here flags={flags:?}: {e}"))
}

fn open_tun() -> Result<OwnedFd, String> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(TUN_PATH, flags, Mode::empty())
        .map_err(|e| format!("cannot open tunnel devices path={TUN_PATH}: {e}"))
}

fn run_ip(arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new("ip");
    command.args(arguments).stdin(Stdio::null());
    let output = command.output().map_err(|e| format!("cannot run ip (package iproute2): {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(format!("ip {} failed: {reason}", arguments.join(" ")))
}

/// `_IOW('T', 202, int)`, as in `linux/if_tun.h`.
const TUNSETIFF: ioctl::Opcode = ioctl::opcode::write::<std::ffi::c_int>(b'T', 202);
const IFF_TUN: u16 = 0x0001;
const IFF_NO_PI: u16 = 0x1000;

/// The fields of `struct ifreq` (`linux/if.h`) that TUNSETIFF reads, padded to the full size.
#[repr(C)]
struct InterfaceRequest {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

impl InterfaceRequest {
    fn new(device: &str) -> InterfaceRequest {
        let mut name = [0; 16];
        // The name must end with a zero byte.
        for (to, from) in name[..15].iter_mut().zip(device.bytes()) {
            *to = from;
        }
        InterfaceRequest { name, flags: IFF_TUN | IFF_NO_PI, rest: [0; 22] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interface_request_matches_the_kernel_layout() {
        assert_eq!(std::mem::size_of::<InterfaceRequest>(), 40);
        assert_eq!(std::mem::offset_of!(InterfaceRequest, flags), 16);
        assert_eq!(TUNSETIFF, 0x4004_54ca);
    }
}
