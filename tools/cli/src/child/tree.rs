//! The processes of a command: its process group and, on Linux, all of its other descendants.

use std::collections::HashSet;

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, wait};

use crate::os::{self, Process};

/// Makes this process the parent of a command's processes if their watchdog is killed.
pub(super) struct Adoption {
    /// The groups of the children from before the command, as in `sidecar & exec folkmoot`.
    unrelated_groups: HashSet<Pid>,
}

impl Adoption {
    /// Call this before the command starts. It reaps earlier orphans, so no other task may be waiting for a child.
    pub fn prepare() -> Self {
        os::adopt_orphans();
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}

        let processes = os::processes().unwrap_or_default();
        let children = processes.iter().filter(|process| process.parent == Some(getpid()));
        Self { unrelated_groups: children.map(|child| child.group).collect() }
    }

    fn includes(&self, process: &Process) -> bool {
        process.parent == Some(getpid()) && !self.unrelated_groups.contains(&process.group)
    }
}

/// Finds and signals the processes of a command. A signal fails if its process has ended or belongs to another user.
/// That is ignored, because the caller has to wait for the end in both cases.
pub(super) struct ProcessTree {
    pub group: Pid,
    /// The parent of the command and of its orphans; `None` once it has ended.
    pub watchdog: Option<Pid>,
    /// Finds the children of the watchdog after it has ended.
    pub adoption: Option<Adoption>,
    /// The process groups that have received SIGTERM.
    terminated: HashSet<Pid>,
}

impl ProcessTree {
    pub fn new(group: Pid, watchdog: Pid) -> Self {
        Self { group, watchdog: Some(watchdog), adoption: None, terminated: HashSet::new() }
    }

    /// Returns whether a process still runs. This can miss one that has just started.
    pub fn is_running(&self) -> bool {
        os::is_group_running(self.group) || !self.processes().is_empty()
    }

    /// Sends SIGTERM to the command's group and to the groups of its orphans, once to each. Any other process is left to
    /// its parent, which may be a supervisor that drains it first.
    pub fn terminate(&mut self) {
        // A stopped process runs its handler for SIGTERM only after it was continued.
        if self.terminated.insert(self.group) {
            let _ = kill_process_group(self.group, Signal::TERM);
            let _ = kill_process_group(self.group, Signal::CONT);
        }

        let mut processes = self.processes();
        processes.retain(|process| !self.terminated.contains(&process.group));
        let orphans = processes.iter().filter(|process| self.is_child_of_watchdog(process));
        let groups: HashSet<_> = orphans.map(|orphan| orphan.group).collect();

        // Signal them one by one, because an orphan may have joined a group with unrelated processes.
        for process in processes.iter().filter(|process| groups.contains(&process.group)) {
            let _ = kill_process(process.id, Signal::TERM);
            let _ = kill_process(process.id, Signal::CONT);
        }
        self.terminated.extend(groups);
    }

    /// Sends SIGKILL to all processes. Repeat this until they have ended, because one may have forked meanwhile.
    pub fn kill(&self) {
        // The search takes time, so the group goes first. Without a watchdog, that would hide the group's children.
        if let Some(watchdog) = self.watchdog {
            let _ = kill_process_group(self.group, Signal::KILL);
            // A paused watchdog would never report the end.
            let _ = kill_process(watchdog, Signal::CONT);
        }

        for process in self.processes() {
            let _ = kill_process(process.id, Signal::KILL);
        }
        let _ = kill_process_group(self.group, Signal::KILL);
    }

    /// Returns whether the process is a child of the watchdog, or was until that ended.
    fn is_child_of_watchdog(&self, process: &Process) -> bool {
        match self.watchdog {
            Some(watchdog) => process.parent == Some(watchdog),
            None => self.adoption.as_ref().is_some_and(|adoption| adoption.includes(process)),
        }
    }

    /// Returns the members of the group and the children of the watchdog, with all their descendants.
    pub fn processes(&self) -> Vec<Process> {
        let mut others = os::processes().unwrap_or_default();
        let is_root =
            |process: &mut Process| process.group == self.group || self.is_child_of_watchdog(process);
        let mut generation: Vec<_> = others.extract_if(.., is_root).collect();

        let mut found = Vec::new();
        while !generation.is_empty() {
            let parents: HashSet<_> = generation.iter().map(|process| Some(process.id)).collect();
            found.append(&mut generation);
            generation.extend(others.extract_if(.., |process| parents.contains(&process.parent)));
        }
        found
    }
}
