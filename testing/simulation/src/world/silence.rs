//! The checks of [`crate::plan::Profile::Silent`], which hold *during* each fault.

use super::World;
use super::host::Host;
use crate::faults::{Episode, FaultKind};
use crate::network::HostIndex;
use crate::time::{MS, Nanos, SEC};

/// Time from the start of a disk's hang until its member refuses clients. A watch must have moved after 4 s.
const STEPS_ASIDE_WITHIN: Nanos = 3 * SEC;
/// Time until the others report a paused member. The client's probe takes the rest of 2 s.
const REPORTED_WITHIN: Nanos = 1400 * MS;
/// Time from the end of a fault until its member is no longer reported, and serves again.
const CLEARED_WITHIN: Nanos = 500 * MS;
const RETURNS_WITHIN: Nanos = 6500 * MS;

impl World {
    /// Checks whether the member `at` serves, and whom it reports, against the latest fault.
    pub(super) fn check_silence(&self, at: HostIndex) -> Result<(), String> {
        let Some(running) = &self.hosts[at].running else { return Ok(()) };
        let has_begun =
            |episode: &&Episode| episode.at <= self.now && !self.plan.skip.contains(&episode.number);
        let Some(fault) = self.plan.episodes.iter().rfind(has_begun) else { return Ok(()) };
        let status = running.node.status();
        let id = self.hosts[at].id;
        let end = fault.at + fault.lasts;
        let has_lasted = |time| (fault.at + time..end.min(self.plan.fault_time)).contains(&self.now);

        let is_only_hung_disk =
            fault.kind == FaultKind::StuckSync && self.hosts[at].disk_faults.stuck_until > fault.at;
        match status.out_of_service {
            None if is_only_hung_disk && has_lasted(STEPS_ASIDE_WITHIN) => {
                return Err(format!("a member with a hung disk still takes clients; member={id}"));
            }
            Some(reason) if !is_only_hung_disk || self.now > end + RETURNS_WITHIN => {
                return Err(format!(
                    "a member is out of service without need; member={id} reason={reason:?}"
                ));
            }
            _ => {}
        }

        // After the faults, one member may be killed for a while, and is then reported rightly.
        let was_killed = |host: &Host| host.running.is_none() || host.generation > 1;
        for other in self.hosts.iter().filter(|other| other.id != id && !was_killed(other)) {
            let is_reported = status.silent_members.contains(&other.id);
            let is_paused = other.paused_until > fault.at;
            if is_paused && !is_reported && has_lasted(REPORTED_WITHIN) {
                return Err(format!("a paused member is not reported; member={} witness={id}", other.id));
            }
            let may_be_silent = is_paused || fault.kind == FaultKind::IsolateLeader;
            if is_reported && !(may_be_silent && self.now < end + CLEARED_WITHIN) {
                return Err(format!(
                    "a healthy member is reported as silent; member={} witness={id}",
                    other.id
                ));
            }
        }
        Ok(())
    }
}
