//! Job control for a command's process group. Only the group in the foreground may use the terminal.

use std::fs::File;

use rustix::process::{Pid, Signal, getpgrp, kill_current_process_group, kill_process_group};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// The controlling terminal of this process. Dropping it takes the terminal back from the group.
pub(super) struct Terminal {
    device: File,
    group: Pid,
}

impl Terminal {
    /// Returns `None` if this process has no terminal.
    pub fn open(group: Pid) -> Option<Self> {
        File::open("/dev/tty").ok().map(|device| Self { device, group })
    }

    /// Continues the group. If this process is in the foreground, the group first takes its place there.
    pub fn lend(&self) {
        self.pass(getpgrp(), self.group);
        // Signalling fails if the group has ended, or belongs to another user.
        let _ = kill_process_group(self.group, Signal::CONT);
    }

    /// Lends the terminal to a command that was stopped for using it. After Ctrl-Z, or in the background, this
    /// process first stops too, until the user's shell continues it.
    pub fn handle_stop(&self, signal: i32) {
        let foreground = tcgetpgrp(&self.device);
        let is_in_foreground = foreground == Ok(getpgrp());
        // The command may have used the terminal just before it was lent.
        let is_outdated = foreground == Ok(self.group) && matches!(signal, libc::SIGTTIN | libc::SIGTTOU);
        if !is_in_foreground && !is_outdated {
            let _ = kill_current_process_group(Signal::TSTP);
        }
        self.lend();
    }

    /// Makes `to` the foreground group, if `from` is.
    fn pass(&self, from: Pid, to: Pid) {
        if tcgetpgrp(&self.device) == Ok(from) {
            // SAFETY: this program has no handler for SIGTTOU, which would stop it here while it is in the background.
            unsafe {
                let before = libc::signal(libc::SIGTTOU, libc::SIG_IGN);
                let _ = tcsetpgrp(&self.device, to);
                libc::signal(libc::SIGTTOU, before);
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.pass(self.group, getpgrp());
    }
}
