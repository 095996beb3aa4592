//! Agrees on the format of log entries, and writes them in it. See [`crate::command`].
//!
//! Once a second, each member reports to the leader which format it can read. The leader proposes that format once all
//! members have reported it. The reports stop once that proposal is applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use super::message::Message;
use crate::auth::Caller;
use crate::codec;
use crate::command::{
    Command, ENTRY_FORMAT, ENTRY_FORMAT_WITH_ALLOWANCES, ENTRY_FORMAT_WITH_BARS, ENTRY_FORMAT_WITH_STAMPS,
    Kind, add_time,
};
use crate::error::Error;
use crate::limits::USER_NAME_BYTES_MAX;
use crate::raft::Role;
use crate::types::{Instant64, MemberId};

/// Time for which a member's report stays valid. Reports expire because the member may restart with an older build.
const REPORT_VALID_FOR: Duration = Duration::from_millis(2500);

/// Members that can read this build's entry format, each with the time at which it reported that to this leader.
#[derive(Default)]
pub struct EntryFormats {
    reported: BTreeMap<MemberId, Instant64>,
}

/// Returns the oldest entry format that can represent this command.
fn format_of(command: &Command) -> u64 {
    let has_extension = matches!(command.kind, Kind::MemberAdd | Kind::MemberPublish)
        && codec::cluster::has_extensions(&command.body);
    if has_extension { 3 } else { command.kind.entry_format() }
}

impl Node {
    /// Reports this build's format to the leader. If this member is the leader, proposes the format once all members
    /// can read it. Called once a second, and at the start of a term.
    pub(super) fn agree_on_entry_format(&mut self) {
        if self.machine.entry_format() >= ENTRY_FORMAT {
            return;
        }
        if self.raft.role() == Role::Leader {
            let me = self.config.member_id;
            let now = self.now;
            let reported = &self.entry_formats.reported;
            let can_read =
                |id| id == me || reported.get(&id).is_some_and(|at| now.since(*at) < REPORT_VALID_FOR);
            if self.machine.members().iter().all(|member| can_read(member.id)) {
                self.proposals.push_own(codec::cluster::entry_format(ENTRY_FORMAT));
            }
        } else if let Some(leader) = self.raft.leader() {
            self.notices.push((leader, Message::EntryFormat { newest: ENTRY_FORMAT }.encode()));
        }
    }

    /// Handles the report of another member.
    pub(super) fn entry_format_reported(&mut self, from: MemberId, newest: u64) {
        if newest >= ENTRY_FORMAT {
            self.entry_formats.reported.insert(from, self.now);
            if self.raft.role() == Role::Leader {
                self.agree_on_entry_format();
            }
        }
    }

    /// Sets the time of day, in milliseconds since 1970, for the entries that this member appends as the leader. No
    /// decision depends on it, so it may jump. Call it before each group of steps.
    pub fn set_wall_clock(&mut self, time_ms: u64) {
        self.wall_clock_ms = time_ms;
    }

    /// Appends entries with commands to the leader's log, all of them or none.
    pub(super) fn append(&mut self, mut payloads: Vec<Vec<u8>>) -> bool {
        if self.machine.entry_format() >= ENTRY_FORMAT_WITH_STAMPS {
            payloads.iter_mut().for_each(|payload| add_time(payload, self.wall_clock_ms));
        }
        self.raft.propose(payloads)
    }

    /// Prepares a command for the log. Checks that all members can read its format, and strips the caller if
    /// authentication is disabled.
    ///
    /// # Errors
    /// `NotCapable` if the cluster has not agreed on the format of the command. `PermissionDenied` if the caller's name
    /// exceeds the maximum user name length.
    pub(super) fn in_agreed_format(&self, mut command: Command) -> Result<Command, Error> {
        if format_of(&command) > self.machine.entry_format() {
            return Err(Error::NotCapable);
        }
        if self.machine.entry_format() < ENTRY_FORMAT_WITH_STAMPS {
            command.address = None;
        }
        if self.machine.entry_format() < ENTRY_FORMAT_WITH_ALLOWANCES {
            command.allowance_bytes = None;
        }
        // A dead member prevents the agreement, so its removal must work in the older format.
        if command.kind == Kind::MemberRemove && self.machine.entry_format() < ENTRY_FORMAT_WITH_BARS {
            command.body = codec::cluster::without_bar(command.body);
        }
        if !self.machine.auth().is_enabled() {
            return Ok(command.by(Caller::Anonymous));
        }
        match &command.caller {
            Caller::User(identity) if identity.name.len() > USER_NAME_BYTES_MAX => {
                Err(Error::PermissionDenied)
            }
            _ => Ok(command),
        }
    }
}
