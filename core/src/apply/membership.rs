//! Commands that change the cluster membership.
//!
//! The leader checks whether a change is safe (enough members started, connected and caught up) before it proposes the
//! change. This module checks only conditions that evaluate the same way on every member. The member rows and the
//! configuration of `raft` change in the same entry.

use super::machine::{Effect, Machine};
use crate::cluster::{Member, rows};
use crate::error::{Error, Failure};
use crate::mutant::mutant;
use crate::raft::MembershipChange;
use crate::reply::Reply;
use crate::types::MemberId;

impl Machine {
    /// Checks whether this member can be added, without adding it.
    pub fn check_add(&self, member: &Member) -> Result<(), Error> {
        if self.members.was_removed(member.id) && !mutant!("a_removed_id_is_reused") {
            return Err(Error::MemberNotFound);
        }
        if self.members.get(member.id).is_some() {
            return Err(Error::MemberExist);
        }
        self.check_urls(member.id, &member.peer_urls)
    }

    /// Rejects peer URLs that another member uses.
    fn check_urls(&self, id: MemberId, urls: &[String]) -> Result<(), Error> {
        let taken =
            |member: &Member| member.id != id && urls.iter().any(|url| member.peer_urls.contains(url));
        match self.members.iter().any(taken) {
            true => Err(Error::PeerUrlExist),
            false => Ok(()),
        }
    }

    fn lift_bars(&mut self, urls: &[String]) {
        for url in urls {
            if self.members.lift_bar(url) {
                rows::remove_bar(&mut self.rows, url);
            }
        }
    }

    pub(super) fn add_member(&mut self, member: Member, effects: &mut Vec<Effect>) -> Result<Reply, Failure> {
        self.check_add(&member)?;
        self.lift_bars(&member.peer_urls);
        let change = match member.learner {
            true => MembershipChange::AddLearner(member.id),
            false => MembershipChange::AddVoter(member.id),
        };
        // The member publishes its name and client URLs itself once it has started.
        let member = Member { name: String::new(), client_urls: Vec::new(), disk_id: 0, ..member };
        rows::put_member(&mut self.rows, &member);
        self.members.put(member);
        Ok(self.membership_changed(change, effects))
    }

    /// Checks whether this member can be removed, without removing it.
    pub fn check_remove(&self, id: MemberId) -> Result<(), Error> {
        if self.members.get(id).is_none() {
            return Err(Error::MemberNotFound);
        }
        // A cluster without voters can never commit an entry again.
        if self.applied.conf_state.voters == [id] {
            return Err(Error::MemberNotEnoughStarted);
        }
        Ok(())
    }

    pub(super) fn remove_member(
        &mut self,
        id: MemberId,
        bars_urls: bool,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        self.check_remove(id)?;
        rows::remove_member(&mut self.rows, id);
        let removed = self.members.remove(id);
        if bars_urls && let Some(removed) = removed {
            for url in removed.peer_urls {
                rows::put_bar(&mut self.rows, &url);
                self.members.bar(url);
            }
        }
        Ok(self.membership_changed(MembershipChange::Remove(id), effects))
    }

    /// Checks whether this member can be promoted, without promoting it.
    pub fn check_promote(&self, id: MemberId) -> Result<(), Error> {
        match self.members.get(id) {
            None => Err(Error::MemberNotFound),
            Some(member) if !member.learner => Err(Error::MemberNotLearner),
            Some(_) => Ok(()),
        }
    }

    pub(super) fn promote_member(
        &mut self,
        id: MemberId,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        self.check_promote(id)?;
        if let Some(member) = self.members.get(id) {
            let member = Member { learner: false, observer: false, ..member.clone() };
            rows::put_member(&mut self.rows, &member);
            self.members.put(member);
        }
        Ok(self.membership_changed(MembershipChange::AddVoter(id), effects))
    }

    /// Records the disk id of a member, unless one is already recorded.
    pub(super) fn name_disk(&mut self, id: MemberId, disk_id: u64, effects: &mut Vec<Effect>) {
        let Some(known) = self.members.get(id).filter(|member| member.disk_id == 0) else { return };
        let member = Member { disk_id, ..known.clone() };
        rows::put_member(&mut self.rows, &member);
        self.members.put(member);
        effects.push(Effect::ClusterChanged);
    }

    /// Replaces a member's peer URLs and leaves its other fields unchanged.
    pub(super) fn update_member(
        &mut self,
        update: Member,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        let known = self.members.get(update.id).cloned().ok_or(Error::MemberNotFound)?;
        self.check_urls(update.id, &update.peer_urls)?;
        self.lift_bars(&update.peer_urls);
        let learner = known.learner && !mutant!("an_update_makes_a_learner_a_voter");
        let member = Member { peer_urls: update.peer_urls, learner, ..known };
        rows::put_member(&mut self.rows, &member);
        self.members.put(member);
        effects.push(Effect::ClusterChanged);
        Ok(Reply::Members(self.members.list()))
    }

    fn membership_changed(&mut self, change: MembershipChange, effects: &mut Vec<Effect>) -> Reply {
        self.applied.conf_state = change.applied_to(&self.applied.conf_state);
        effects.push(Effect::MembershipChanged(change, self.applied.conf_state.clone()));
        effects.push(Effect::ClusterChanged);
        Reply::Members(self.members.list())
    }
}
