//! Threads that start processes.
//!
//! A process inherits the network namespace of the thread that starts it, and the kernel kills it when that thread
//! ends (parent death signal). So processes are started by threads that live long enough: one for each namespace, and a
//! shared thread for all other processes, which lives as long as this program.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::sync::{LazyLock, mpsc};
use std::thread::JoinHandle;

type Job = Box<dyn FnOnce() + Send>;

/// Handle of a thread that starts processes. The thread ends when the handle is dropped.
pub struct Host {
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Host {
    /// Starts the thread. It first runs `enter`, which may move it into a namespace.
    ///
    /// # Errors
    /// `enter` fails, or the thread cannot be spawned.
    pub fn start<T: Send + 'static>(
        name: &str,
        enter: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<(Host, T), String> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (entered, outcome) = mpsc::channel();
        let body = move || {
            let result = enter();
            let goes_on = result.is_ok();
            if entered.send(result).is_ok() && goes_on {
                queue.into_iter().for_each(|job| job());
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
        let thread = thread.map_err(|e| format!("cannot start a thread for {name}: {e}"))?;
        let result = outcome.recv().map_err(|_| format!("the thread of {name} ended at once"))??;
        Ok((Host { jobs: Some(jobs), thread: Some(thread) }, result))
    }

    /// Returns the host that lives as long as this program.
    pub(crate) fn shared() -> Result<&'static Host, String> {
        static SHARED: LazyLock<Result<Host, String>> =
            LazyLock::new(|| Host::start("host", || Ok(())).map(|(host, ())| host));
        SHARED.as_ref().map_err(Clone::clone)
    }

    /// Starts a process from the thread. On Linux it is killed when the thread ends, even if this program is killed.
    pub(crate) fn spawn(&self, mut command: Command) -> io::Result<Child> {
        let (started, outcome) = mpsc::channel();
        let job = move || {
            // SAFETY: between fork and exec there is one system call and nothing else.
            unsafe {
                command.pre_exec(die_with_parent);
            }
            // The caller waits for this result, so the receiver exists.
            let _ = started.send(command.spawn());
        };
        let gone = || io::Error::other("the thread that starts processes has ended");
        self.jobs.as_ref().ok_or_else(gone)?.send(Box::new(job)).map_err(|_| gone())?;
        outcome.recv().map_err(|_| gone())?
    }
}

fn die_with_parent() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    Ok(())
}

impl Drop for Host {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // If a job panicked, its caller has received an error.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_end_with_their_host() {
        let (host, ()) = Host::start("host", || Ok(())).expect("a thread");
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut child = host.spawn(command).expect("a process");
        assert!(child.try_wait().expect("a child").is_none());
        drop(host);
        let status = child.wait().expect("a child");
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
    }

    #[test]
    fn a_host_that_fails_to_start_returns_the_error() {
        let result = Host::start("host", || Err::<(), _>("no".to_owned()));
        assert_eq!(result.err().as_deref(), Some("no"));
    }
}
