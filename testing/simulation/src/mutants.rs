//! Reintroduces known bugs ("mutants") into the core, one at a time, and checks that the simulator finds each. An
//! undetected mutant counts as a bug in the simulator.

use std::path::PathBuf;

use folkmoot_core::mutant;
use parking_lot::RwLock;

use crate::batch::{self, Batch};
use crate::plan::{Overrides, Profile};
use crate::run::run_seed;
use crate::shrink::KeptSeed;
use crate::world::Finding;

/// A known bug of the core or of a client.
pub struct Mutant {
    /// Its name in `mutant!`.
    pub name: &'static str,
    /// A description of the bug and where it was first seen.
    pub bug: &'static str,
}

macro_rules! mutants {
    ($($name:tt: $bug:literal;)*) => {
        &[$(Mutant { name: $name, bug: $bug },)*]
    };
}

/// The mutants of the core, except those of bound leases.
const GENERAL: &[Mutant] = mutants! {
    "a_write_is_acknowledged_before_the_sync": "a write is acknowledged before its log entry is synced (etcd #14370, NATS JetStream)";
    "the_commit_of_a_change_is_not_logged": "a restarted member requests votes from members that were removed (found by seed 25488)";
    "a_removed_member_stops_before_its_removal_is_durable": "of two members, the removed one stops before the other has durably logged the removal";
    "a_corrupt_member_rejects_an_applied_write": "a member that detects its corrupt state rejects a write that took effect";
    "a_sole_voter_leads_in_an_unwritten_term": "after a power cut, a sole voter leads the same term again, with other entries than its learner has (Raft §5.2)";
    "an_impossible_snapshot_is_requested": "a leader needs a member to commit entries, and that member accepts only a snapshot that includes them (raft-rs request_snapshot)";
    "votes_and_acks_are_sent_before_the_sync": "votes and append responses are sent before the state they assert is synced (Raft §5.2)";
    "hard_state_is_not_logged": "term and vote are lost in a restart (Raft §5.2)";
    "late_responses_confirm_later_rounds": "a late response to an old read-index round confirms a newer one (etcd #20418 family)";
    "a_former_leader_confirms_a_read": "a member that no longer leads responds to the read-index request of a follower";
    "a_reader_of_any_term_counts": "a follower's read-index request counts towards the quorum without the leader's term";
    "a_reading_observer_counts": "an observer's read-index request counts towards the quorum";
    "two_voters_confirm_any_read": "the leader and the reading follower confirm a read among four or more voters";
    "a_reader_counts_during_a_membership_change": "a follower's read-index request counts while the voters may have changed";
    "a_new_leader_confirms_a_read_at_once": "a leader confirms a read before it has committed an entry of its term (Raft thesis §6.4)";
    "reads_do_not_wait_for_apply": "a linearizable read runs before its index is applied";
    "forwards_are_not_bound_to_a_term": "a later leader proposes a forwarded command again, and it takes effect twice";
    "retry_before_the_term_is_settled": "a command in flight is sent again while the first attempt can still succeed (jetcd, etcd #14092)";
    "keepalives_need_no_quorum": "a deposed leader acknowledges keepalives (etcd #15247 family)";
    COUNTED_STALL: "leases expire while their keepalives wait in the sockets of a paused store (milvus #50156)";
    "deadlines_outlive_the_leadership": "a member that leads again uses the lease deadlines of its earlier leadership";
    "a_deposed_leader_revokes_leases": "the next leader applies a deposed leader's proposal to revoke leases (etcd #15247)";
    "a_restarted_member_counts_as_down": "a voter that has just restarted is removed as if it were down, while another one is down: the quorum is lost";
    "a_lagging_learner_is_promoted": "a learner is promoted before it has the log (etcd: learner promotion check)";
    "a_leader_with_a_stuck_disk_keeps_leading": "a leader whose disk hangs keeps leading (etcd: no stall detector)";
    "a_stalled_member_keeps_serving": "a member whose disk hangs keeps its clients waiting (etcd #7321 family)";
    "every_stuck_member_steps_aside": "when all disks hang, all members refuse the keepalives that need no disk";
    "a_silent_member_is_not_reported": "an idle watcher learns of a paused member only from its ping";
    "a_corrupt_state_is_not_detected": "the states of members differ undetected (etcd #13766)";
    "hashes_outlive_a_snapshot": "state hashes from before a snapshot are compared with hashes after it";
    "mismatches_of_different_times_count_together": "a healthy member is outvoted by two that were corrupt at different times (found by seed 13927)";
    "a_corrupt_member_does_not_report": "a corrupt member does not report its state: the only other member left cannot decide which of the two is corrupt, and never repairs it";
    "the_log_is_purged_although_others_lack_it": "one of three members is down, another one is corrupt and lags beyond the log: nothing is committed (found by seed 9009904)";
    "a_disputed_state_is_sent_as_a_snapshot": "a leader whose state is in dispute sends it to other members as a snapshot";
    "a_late_duplicate_is_rejected": "a copy of a command that arrives in a later term is rejected, although the command is in the log (found by seed 5072)";
    "forwards_are_applied_twice": "a forwarded command that arrives twice is applied twice";
    "reads_trust_the_clock": "linearizable reads use a leader lease: a paused leader returns stale data (raft ReadOnlyOption::LeaseBased)";
    "an_expired_lease_is_renewed": "a keepalive succeeds although the revoke of its lease is proposed (etcd #20615)";
    "a_new_leader_forgets_when_leases_end": "leases expire much too late after leader changes (etcd #12105)";
    "keys_of_leases_are_lost_at_a_restart": "after a restart, the expiry of a lease does not delete its keys (etcd lease reload)";
    "evidence_skips_the_pre_vote": "a follower with a broken link to the leader starts a new term (Raft thesis §9.6)";
    "voters_trust_the_evidence_of_a_candidate": "a voter that still reaches the leader grants a pre-vote (Raft thesis §4.2.3)";
    "a_follower_has_only_one_turn": "a pre-vote that arrives before the voter's own evidence is not repeated";
    "reads_stall_after_a_failover": "a read that reaches a new leader before its first commit waits 500 ms for its retry";
    "a_blank_majority_bootstraps": "two members with empty volumes create a cluster while the third is down";
    "a_newcomer_is_added_as_a_voter": "the replacement of a lost member counts for the quorum before it has started";
    "a_removed_id_is_reused": "a new member gets the id of a removed one (etcd #13466 family)";
    "an_update_makes_a_learner_a_voter": "a change of its peer URLs turns a learner into a voter (etcd #12288 family)";
    "the_position_is_written_before_its_rows": "the applied index is durable before the rows (etcd #13766)";
    "the_log_is_purged_before_the_engine_is_durable": "log entries are purged before the engine has made them durable";
    "the_log_is_reset_before_the_rows_are_installed": "the log is reset before a snapshot's rows are installed, and the member crashes in between (etcd #10219 family)";
    "an_old_database_resets_the_log": "a member that starts with an old or recreated database discards its log";
    "applying_does_not_wait_for_the_engine": "a replay or a burst of entries queues rows for the engine without a bound";
    "revision_is_derived_from_the_rows_left": "the revision decreases after a compaction and a restart (etcd #17780)";
    "compaction_takes_the_tombstone_at_its_revision": "a watch from the compacted revision misses a delete (etcd #19179)";
    "a_full_outbox_drops_events": "a slow watch loses events (etcd #17529)";
    "a_slow_watch_skips_what_was_compacted": "a slow watch silently skips compacted revisions (etcd #18089)";
    "a_watch_that_catches_up_repeats_events": "a watch that catches up gets an event twice";
    "a_watch_of_the_future_gets_events": "a watch from a future revision gets earlier events (etcd #15220 family)";
    "progress_overtakes_events": "a progress notification is sent before the events that it covers (etcd #15220)";
    "a_snapshot_rewinds_watches": "after a snapshot, a watch gets old events again (etcd #20221 family)";
    "a_snapshot_makes_watches_skip_events": "after a snapshot, a watch misses the events that the snapshot skipped (etcd #15271 family)";
    "a_revoked_permission_stays_in_the_merged_ranges": "a revoked permission still counts, until the member restarts (etcd #14571 family)";
    "nested_transactions_need_no_permission": "operations in nested transactions need no permission (etcd GHSA-rfx7)";
    "auth_changes_do_not_move_the_applied_index": "after a crash, changes of users and permissions are applied twice on one member (etcd #11651)";
    "a_dropped_snapshot_is_sent": "a deposed leader sends a snapshot that it has deleted (found by seed 351954)";
};

/// The mutant that needs [`Profile::Stalls`].
const COUNTED_STALL: &str = "a_stall_counts_against_leases";

/// The mutants of the core that need [`Profile::Bound`].
const OF_BOUND_LEASES: &[Mutant] = mutants! {
    "a_late_report_ends_a_renewed_lease": "the report of a close ends a lease that was renewed at another member (found by an attack)";
    "a_repeated_keepalive_hides_a_later_one": "a late copy of a connection's last keepalive counts as the newest, so its report ends a renewed lease";
    "a_cancelled_report_is_not_withdrawn": "the next leader starts a grace that a keepalive has cancelled (found by an attack)";
    "a_keepalive_in_progress_withdraws_no_report": "a report that arrives while a keepalive waits for its quorum goes to the next leader too";
    "a_report_never_gets_old": "a member reports a close to a new leader after the client has stopped its frequent renewals";
    "a_paused_member_reports_an_old_close": "a close counts from the end of the member's pause (found by an attack)";
    "graces_outlive_the_leadership": "a member that leads again continues the graces of its earlier term";
    "a_pause_of_the_leader_uses_up_the_grace": "a grace ends while the keepalives wait in the sockets of a paused leader";
    "a_grace_ends_without_a_quorum": "a leader without a quorum appends a revocation, and commits it when the quorum returns";
    "a_keepalive_succeeds_after_the_grace": "a keepalive succeeds although the revocation of its lease is in the log";
    "a_report_ends_a_later_lease_with_its_id": "a report ends a lease that was granted after the connection's last keepalive (found by an attack)";
    "a_report_ends_a_grant_in_flight": "the revocation after a grace follows a new grant of the id in the log";
    "an_early_end_needs_no_permission": "a close deletes a key that the client may not delete (found by an attack)";
    "the_death_of_a_proxy_ends_leases": "many connections that close together end their leases";
    "only_one_leader_gets_a_report": "the lease of a dead client keeps its TTL after a transfer of leadership";
};

/// The mutants of the core that need [`Profile::Repeats`].
const OF_WRITE_IDS: &[Mutant] = mutants! {
    "a_repeat_is_applied_again": "the leader ignores the ids of applied writes";
    "an_unapplied_write_counts_as_new": "the leader ignores the ids of the entries that it has not applied yet";
    "a_new_leader_judges_ids_at_once": "a new leader ignores the ids in the unapplied entries of earlier terms";
    "a_closed_write_counts_as_new": "a late original is applied after its client has reported that it no longer waits";
    "a_forgotten_write_counts_as_new": "a repeat is applied after the leader has forgotten its client";
    "a_restarted_member_knows_all_writes": "a repeat is applied after a restart has lost the id of its original";
    "a_member_knows_the_writes_in_a_snapshot": "a repeat is applied by a leader that got its original in a snapshot";
    "a_position_may_be_ahead": "a write enters the log before its position, where no member looks for it";
    "a_position_outlives_a_restore": "a repeat is applied although the restored backup has its original";
    "a_repeat_needs_no_permission": "a repeat returns values that its caller may no longer read";
    "an_exceeded_allowance_is_an_outcome": "a write that needs a larger allowance fails for good";
    "one_tenant_takes_the_room_of_all": "a tenant that fills the table of writes blocks the writes of others";
};

/// Mutants of the model of an SDK that repeats writes. Every build contains them.
const OF_THE_REPEATER: &[Mutant] = mutants! {
    REFUSAL_IS_DEFINITE: "a client reports the refusal of a repeat, although an earlier attempt may be applied";
    LATER_POSITION: "a client repeats a write with a later position";
};
pub(crate) const REFUSAL_IS_DEFINITE: &str = "a_refused_repeat_is_definite";
pub(crate) const LATER_POSITION: &str = "a_repeat_has_a_later_position";

/// Mutants of the simulated lock clients. Every build contains them.
const OF_LOCK_CLIENTS: &[Mutant] = mutants! {
    IGNORED_LIMITS: "a semaphore counts against its own limit, although an earlier client has a smaller one";
    OVERTAKING_READER: "a reader joins the readers that hold the lock, although a writer waits";
};
pub(crate) const IGNORED_LIMITS: &str = "a_semaphore_ignores_the_limits_of_others";
pub(crate) const OVERTAKING_READER: &str = "a_reader_overtakes_a_waiting_writer";

/// Mutants of the model of the SDK's keepalive stream. Every build contains them.
const OF_THE_KEEPER: &[Mutant] = mutants! {
    NO_HURRY: "a client renews at its usual pace after its connection broke";
    HURRY_NEEDS_A_RESPONSE: "a client renews at its usual pace if its connection broke before the first response";
    LATE_FALLBACK: "a client that reconnects to a silent member waits a sixth of the TTL (found by an attack)";
    FALLBACK_TO_ONE: "a client that reconnects to a silent member tries only one other (found by an attack)";
};
pub(crate) const NO_HURRY: &str = "a_client_does_not_hurry";
pub(crate) const HURRY_NEEDS_A_RESPONSE: &str = "a_client_hurries_only_after_a_response";
pub(crate) const LATE_FALLBACK: &str = "the_fallback_misses_the_grace";
pub(crate) const FALLBACK_TO_ONE: &str = "the_fallback_goes_to_one_member";

fn of_the_core() -> impl Iterator<Item = &'static Mutant> {
    GENERAL.iter().chain(OF_BOUND_LEASES).chain(OF_WRITE_IDS)
}

fn of_clients() -> impl Iterator<Item = &'static Mutant> {
    OF_LOCK_CLIENTS.iter().chain(OF_THE_KEEPER).chain(OF_THE_REPEATER)
}

/// Returns whether a mutant has this name, in this build or in the one with mutants.
pub fn exists(name: &str) -> bool {
    of_the_core().chain(of_clients()).any(|mutant| mutant.name == name)
}

/// The active mutant of the clients.
pub(crate) static CLIENT_MUTANT: RwLock<Option<&str>> = RwLock::new(None);

/// Returns whether this mutant of the clients is active.
pub(crate) fn is_chosen(name: &str) -> bool {
    *CLIENT_MUTANT.read() == Some(name)
}

/// Activates a mutant of the core or of the clients for this process. Returns whether this build contains it.
pub fn choose(name: Option<&str>) -> bool {
    let of_clients = of_clients().map(|mutant| mutant.name).find(|known| Some(*known) == name);
    *CLIENT_MUTANT.write() = of_clients;
    mutant::choose(name) || of_clients.is_some()
}

/// Mutants that almost no seed detects. Tests in the core crate cover them, so the simulator runs them only if they are
/// named on the command line.
const LEFT_TO_THE_CORE: [&str; 21] = [
    "a_member_knows_the_writes_in_a_snapshot",
    "a_position_may_be_ahead",
    "a_position_outlives_a_restore",
    "a_repeat_needs_no_permission",
    "an_exceeded_allowance_is_an_outcome",
    "one_tenant_takes_the_room_of_all",
    "the_log_is_purged_although_others_lack_it",
    "a_former_leader_confirms_a_read",
    "a_reader_of_any_term_counts",
    "a_reading_observer_counts",
    "two_voters_confirm_any_read",
    "a_reader_counts_during_a_membership_change",
    "a_new_leader_confirms_a_read_at_once",
    "a_grace_ends_without_a_quorum",
    "a_keepalive_in_progress_withdraws_no_report",
    "a_dropped_snapshot_is_sent",
    "an_impossible_snapshot_is_requested",
    "mismatches_of_different_times_count_together",
    "a_late_duplicate_is_rejected",
    "a_removed_member_stops_before_its_removal_is_durable",
    "a_corrupt_member_does_not_report",
];

/// Mutants that are detectable only while authentication is enabled.
const ABOUT_USERS: [&str; 3] = [
    "a_revoked_permission_stays_in_the_merged_ranges",
    "nested_transactions_need_no_permission",
    "auth_changes_do_not_move_the_applied_index",
];

/// Profiles tried in rotation for all other mutants: some show up only under heavy load, others only under light load.
const PROFILES: [Profile; 5] =
    [Profile::Default, Profile::Hostile, Profile::Leases, Profile::Small, Profile::Operators];

/// Number of seeds to run with one profile before the next profile is tried.
const SEEDS_AT_ONCE: u64 = 4;

/// Runs up to about `budget` seeds against each mutant, until one fails. Reports a table through `print`; returns true
/// if every mutant was found.
///
/// A seed that is kept for the mutant in `testing/simulation/seeds` replaces the search, unless `names` selects the
/// mutant.
pub fn run(names: &[String], start: u64, budget: u64, jobs: usize, print: &dyn Fn(&str)) -> bool {
    let wanted = |mutant: &&Mutant| match names.is_empty() {
        true => !LEFT_TO_THE_CORE.contains(&mutant.name),
        false => names.iter().any(|name| name == mutant.name),
    };
    print(&format!("{:<40} {:>6}  {:<20} bug", "mutant", "seeds", "found by"));
    let mut survivors = 0;
    for known in of_the_core().chain(of_clients()).filter(wanted) {
        if !choose(Some(known.name)) {
            print("this build contains no known bugs, build it with `make mutant-programs`");
            return false;
        }
        let mut seeds = 0;
        let mut killer = if names.is_empty() { killed_by_a_kept_seed(known.name) } else { None };
        let profiles: &[Profile] = match known.name {
            "an_old_database_resets_the_log" => &[Profile::Volumes],
            "applying_does_not_wait_for_the_engine" => &[Profile::Pieces],
            "a_blank_majority_bootstraps" | "a_newcomer_is_added_as_a_voter" => &[Profile::Auto],
            "evidence_skips_the_pre_vote"
            | "voters_trust_the_evidence_of_a_candidate"
            | "a_follower_has_only_one_turn"
            | "reads_stall_after_a_failover" => &[Profile::Failover],
            IGNORED_LIMITS | OVERTAKING_READER => &[Profile::Locks],
            "a_stalled_member_keeps_serving"
            | "every_stuck_member_steps_aside"
            | "a_silent_member_is_not_reported" => &[Profile::Silent],
            COUNTED_STALL => &[Profile::Stalls],
            name if OF_BOUND_LEASES.iter().chain(OF_THE_KEEPER).any(|bound| bound.name == name) => {
                &[Profile::Bound]
            }
            name if OF_WRITE_IDS.iter().chain(OF_THE_REPEATER).any(|known| known.name == name) => {
                &[Profile::Repeats]
            }
            name if ABOUT_USERS.contains(&name) => &[Profile::Users],
            _ => &PROFILES,
        };
        for round in 0.. {
            if seeds >= budget || killer.is_some() {
                break;
            }
            for &profile in profiles {
                let batch = Batch {
                    start: start + round * SEEDS_AT_ONCE,
                    seeds: SEEDS_AT_ONCE,
                    jobs,
                    profile,
                    overrides: Overrides::default(),
                    findings_max: usize::MAX,
                    twice_one_in: 0,
                    longest: None,
                };
                let outcome = batch::run(&batch, &|_| {});
                seeds += outcome.seeds;
                for (seed, verdict) in outcome.failed {
                    // A seed that also fails without the mutant does not count as detecting the mutant.
                    choose(None);
                    let sound = run_seed(seed, profile, &Overrides::default(), false).finding.is_none();
                    choose(Some(known.name));
                    if sound {
                        killer = verdict.finding.map(|finding| (finding, seed, profile));
                        break;
                    }
                }
                if killer.is_some() {
                    break;
                }
            }
        }
        choose(None);
        match killer {
            Some((finding, seed, profile)) => {
                let rule = finding.text.split([':', ';']).next().unwrap_or_default();
                let rule: String = rule.chars().take(60).collect();
                print(&format!(
                    "{:<40} {seeds:>6}  {:<20} {} [seed {seed} {}: {rule}]",
                    known.name,
                    finding.checker,
                    known.bug,
                    profile.name()
                ));
            }
            None => {
                survivors += 1;
                print(&format!("{:<40} {seeds:>6}  {:<20} {}", known.name, "NOT FOUND", known.bug));
            }
        }
    }
    print(&format!("{survivors} mutants not found"));
    survivors == 0
}

/// Runs the seed saved for a mutant. Seeds are saved because some bugs show up in only one seed out of thousands.
fn killed_by_a_kept_seed(name: &str) -> Option<(Finding, u64, Profile)> {
    let dir = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or("testing/simulation".into(), PathBuf::from)
        .join("seeds");
    let text = std::fs::read_to_string(dir.join(format!("{name}.toml"))).ok()?;
    let kept = KeptSeed::parse(&text).ok().filter(|kept| kept.mutant.as_deref() == Some(name))?;
    let finding = run_seed(kept.seed, kept.profile, &kept.overrides, false).finding?;
    Some((finding, kept.seed, kept.profile))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn names_in(dir: &Path, names: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                names_in(&path, names);
            } else if path.file_name().is_some_and(|name| name != "mutant.rs") {
                let text = std::fs::read_to_string(&path).unwrap_or_default();
                names.extend(
                    text.split("mutant!(\"")
                        .skip(1)
                        .filter_map(|rest| rest.split('"').next())
                        .map(str::to_owned),
                );
            }
        }
    }

    #[test]
    fn the_list_has_every_mutant_of_the_core_and_no_other() {
        let mut in_core = BTreeSet::new();
        names_in(
            &Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("../../core/src"),
            &mut in_core,
        );
        let listed: BTreeSet<String> = of_the_core().map(|mutant| mutant.name.to_owned()).collect();
        assert_eq!(listed, in_core);
        assert_eq!(listed.len(), of_the_core().count());
    }
}
