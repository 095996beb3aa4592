//! A small disk that a test can fill.

use std::fs::File;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::TempDir;

/// A tmpfs of a fixed size, unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk {
    dir: TempDir,
}

impl SmallDisk {
    /// Mounts a disk of this size. Returns `None` if mounting is not permitted.
    ///
    /// # Panics
    /// As [`skip`](crate::skip).
    pub fn mount(bytes: u64) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        match os::mount_tmpfs(dir.path(), bytes) {
            Ok(()) => Some(Self { dir }),
            Err(error) => {
                crate::skip(&format!("cannot mount a tmpfs, which needs root on Linux: {error}"));
                None
            }
        }
    }

    /// Returns the root directory of the disk.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the free space.
    pub fn free_bytes(&self) -> u64 {
        let disk = statvfs(self.path()).expect("the disk is mounted");
        disk.f_bavail * disk.f_frsize
    }

    /// Fills the disk except for `leave_bytes` with a new file, and returns its path. Space that is freed later stays
    /// free.
    pub fn fill(&self, name: &str, leave_bytes: u64) -> PathBuf {
        const STEP_BYTES: u64 = 256 << 10;
        let path = self.path().join(name);
        let file = File::create(&path).expect("an empty file needs no space");
        let mut bytes = self.free_bytes().saturating_sub(leave_bytes);
        // The code under test may have taken some space meanwhile.
        while bytes > 0 && fallocate(&file, FallocateFlags::empty(), 0, bytes).is_err() {
            bytes = bytes.saturating_sub(STEP_BYTES);
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        os::unmount(self.path()).expect("the disk is mounted");
    }
}

#[cfg(target_os = "linux")]
mod os {
    use std::ffi::CString;
    use std::path::Path;

    use rustix::mount::{MountFlags, UnmountFlags};

    pub fn mount_tmpfs(at: &Path, bytes: u64) -> rustix::io::Result<()> {
        let size = CString::new(format!("size={bytes}")).expect("contains no zero byte");
        // A child process that runs `mount` would briefly inherit the file locks of other tests.
        rustix::mount::mount("tmpfs", at, "tmpfs", MountFlags::empty(), Some(size.as_c_str()))
    }

    pub fn unmount(at: &Path) -> rustix::io::Result<()> {
        // A lazy unmount succeeds even if a failed test still has files open.
        rustix::mount::unmount(at, UnmountFlags::DETACH)
    }
}

#[cfg(not(target_os = "linux"))]
mod os {
    use std::path::Path;

    use rustix::io::{Errno, Result};

    pub fn mount_tmpfs(_: &Path, _bytes: u64) -> Result<()> {
        Err(Errno::NOTSUP)
    }

    pub fn unmount(_: &Path) -> Result<()> {
        Err(Errno::NOTSUP)
    }
}
