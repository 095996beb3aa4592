//! Makes a healthy cluster sick in each documented way. `testing/e2e/operations/test_inspect.py` does so with
//! processes.

use std::collections::BTreeSet;

use folkmoot_proto::etcdserverpb::{
    BackupSetup, BackupStatus, CertificateExpiry, ClusterProblem, HashKvResponse, LimitUsage, Member,
    RefusedSnapshot, ResponseHeader, SharedSetting, TlsStatus, TokenExpiry,
};
use serde_json::json;

use super::*;
use crate::advice::Verdict;

const DAY_SECONDS: i64 = 86_400;
const HOUR_MS: i64 = 3_600_000;
const REVISION: i64 = 2_000_000;
const LEADER: usize = 0;
const FOLLOWER: usize = 1;

fn in_days(days: i64) -> CertificateExpiry {
    CertificateExpiry {
        subject: "CN=ca".into(),
        time_seconds: jiff::Timestamp::now().as_second() + days * DAY_SECONDS,
    }
}

fn healthy_member(id: u64) -> MemberReport {
    let time_ms = jiff::Timestamp::now().as_millisecond();
    let diagnostics = Diagnostics {
        time_ms,
        disk_free_bytes: 200,
        disk_reserved_bytes: 100,
        limits: vec![LimitUsage { percent: 89, ..LimitUsage::default() }],
        tls: vec![TlsStatus {
            certificate: Some(in_days(15)),
            authority: Some(in_days(15)),
            ..TlsStatus::default()
        }],
        backup_setup: Some(BackupSetup {
            fingerprint: 1,
            full_age_max_ms: 3 * HOUR_MS,
            current_age_max_ms: HOUR_MS,
            finds_backups: true,
        }),
        ..Diagnostics::default()
    };
    let status = StatusResponse {
        header: Some(ResponseHeader { member_id: id, revision: REVISION, ..ResponseHeader::default() }),
        leader: 1,
        raft_index: 9_000,
        raft_applied_index: 9_000,
        db_size: 1 << 30,
        db_size_in_use: 1 << 30,
        db_size_quota: 2 << 30,
        backup: (id == 1).then_some(BackupStatus {
            full_time_ms: time_ms,
            current_time_ms: time_ms,
            failing: false,
        }),
        diagnostics: Some(diagnostics),
        ..StatusResponse::default()
    };

    let member =
        Member { id, name: format!("m{id}"), client_urls: vec![format!("m{id}:2379")], ..Member::default() };
    let mut report = MemberReport::new(member, Ok(status));
    report.keys = Ok(5);
    report.hash = Some(Ok(HashKvResponse { compact_revision: REVISION - 1, ..HashKvResponse::default() }));
    report
}

impl Cluster {
    fn healthy(count: u64) -> Self {
        Self::new((1..=count).map(healthy_member).collect())
    }

    /// Makes a member unreachable for clients, but not for its peers.
    fn hide(&mut self, index: usize) {
        let member = self.members[index].member.clone();
        self.members[index] = MemberReport::new(member, Err("connection refused".into()));
    }

    fn stop(&mut self, index: usize) {
        self.hide(index);
        let id = self.members[index].member.id;
        for peer in self.members.iter_mut().filter(|peer| peer.diagnostics().is_some()) {
            peer.status.as_mut().unwrap().diagnostics.as_mut().unwrap().disconnected_peers.push(id);
        }
    }

    fn stall_disk(&mut self, index: usize) {
        self.diagnostics_at(index).disk_stalled_since_ms = 1;
    }

    fn keep_waiting(&mut self, index: usize) {
        self.stop(index);
        self.members[index].is_waiting = true;
    }

    fn quarantine(&mut self, index: usize) {
        let diagnostics = self.diagnostics_at(index);
        diagnostics.damage.get_or_insert_default().description = "lost".into();
        diagnostics.corrupt = true;
    }

    fn fill_disk(&mut self, index: usize) {
        let id = self.members[index].member.id;
        self.diagnostics_at(LEADER).full_members.push(id);
    }

    fn send_snapshot(&mut self, index: usize) {
        let receiver = self.members[index].member.id;
        let transfer = SnapshotTransfer { receiver, bytes: 1, total_bytes: 4, ..Default::default() };
        self.diagnostics_at(LEADER).snapshots.push(transfer);
    }

    fn status_at(&mut self, index: usize) -> &mut StatusResponse {
        self.members[index].status.as_mut().unwrap()
    }

    fn diagnostics_at(&mut self, index: usize) -> &mut Diagnostics {
        self.status_at(index).diagnostics.as_mut().unwrap()
    }

    fn setup_at(&mut self, index: usize) -> &mut BackupSetup {
        self.diagnostics_at(index).backup_setup.as_mut().unwrap()
    }

    fn hash_at(&mut self, index: usize) -> &mut HashKvResponse {
        self.members[index].hash.as_mut().unwrap().as_mut().unwrap()
    }

    fn backup(&mut self) -> &mut BackupStatus {
        self.status_at(LEADER).backup.as_mut().unwrap()
    }

    fn raise(&mut self, id: u64, alarm: &str) {
        self.status_at(LEADER).errors.push(format!("memberID:{id} alarm:{alarm} "));
    }
}

type Harm = fn(&mut Cluster);

/// Each harm to three healthy members, with the check that must report it first.
const HARMS: &[(Check, Harm)] = &[
    (Check::NoQuorum, |all| (1..3).for_each(|index| all.stop(index))),
    (Check::NoQuorum, |all| (0..3).for_each(|index| all.status_at(index).leader = 0)),
    (Check::NoQuorum, |all| (0..3).for_each(|index| all.members[index].probe = Some(Err("late".into())))),
    (Check::Alarm, |all| all.raise(2, "NOSPACE")),
    (Check::Alarm, |all| all.raise(2, "CORRUPT")),
    (Check::Alarm, |all| all.raise(crate::member::FENCE, "CORRUPT")),
    (Check::DataDiffers, |all| all.hash_at(FOLLOWER).hash = 8),
    (Check::DataDiffers, |all| all.members[FOLLOWER].keys = Ok(4)),
    (Check::DataDiffers, |all| all.diagnostics_at(FOLLOWER).corrupt = true),
    (Check::MemoryFull, |all| all.diagnostics_at(FOLLOWER).memory_full = true),
    (Check::OtherCluster, |all| all.strays.push(Stray::Foreign { endpoint: "x:1".into() })),
    (Check::Damaged, |all| {
        all.diagnostics_at(FOLLOWER).damage.get_or_insert_default().description = "lost".into()
    }),
    (Check::Damaged, |all| (1..3).for_each(|index| all.quarantine(index))),
    (Check::Quarantined, |all| all.quarantine(FOLLOWER)),
    (Check::DiskStalled, |all| all.stall_disk(FOLLOWER)),
    (Check::NoQuorum, |all| (0..2).for_each(|index| all.stall_disk(index))),
    (Check::NoQuorum, |all| {
        all.stall_disk(FOLLOWER);
        all.stop(2);
    }),
    (Check::MemberWaiting, |all| all.keep_waiting(FOLLOWER)),
    (Check::MemberDown, |all| all.stop(FOLLOWER)),
    (Check::MemberDown, |all| {
        all.stop(FOLLOWER);
        all.members[FOLLOWER].member.name.clear();
    }),
    // A majority is only unreachable from here.
    (Check::MemberDown, |all| {
        (1..3).for_each(|index| all.stop(index));
        all.members[LEADER].probe = Some(Ok(()));
    }),
    (Check::MemberStalled, |all| all.status_at(FOLLOWER).raft_applied_index = 1),
    (Check::MemberStalled, |all| all.status_at(FOLLOWER).leader = 0),
    (Check::MemberStalled, |all| {
        all.members[LEADER].probe = Some(Ok(()));
        all.members[FOLLOWER].probe = Some(Err("late".into()));
    }),
    (Check::CatchingUp, |all| all.send_snapshot(FOLLOWER)),
    (Check::CatchingUp, |all| {
        all.status_at(FOLLOWER).raft_applied_index = 1;
        all.members[FOLLOWER].is_advancing = true;
    }),
    (Check::PeersDisconnected, |all| all.diagnostics_at(FOLLOWER).disconnected_peers.push(3)),
    (Check::DataMissing, |all| all.diagnostics_at(FOLLOWER).data_missing = true),
    (Check::NextStart, |all| all.status_at(FOLLOWER).errors.push(format!("{UNUSABLE_SETTING}--auth-file"))),
    (Check::NoSpace, |all| all.diagnostics_at(FOLLOWER).space_exhausted = true),
    (Check::DiskFull, |all| all.diagnostics_at(LEADER).full_members.push(2)),
    (Check::Disk, |all| all.diagnostics_at(FOLLOWER).disk_free_bytes -= 1),
    (Check::Disk, |all| all.diagnostics_at(FOLLOWER).snapshot_shortfall_bytes = 1),
    (Check::DiskFull, |all| {
        let diagnostics = all.diagnostics_at(FOLLOWER);
        diagnostics.out_of_service = "it is catching up".into();
        diagnostics.refused_snapshots.push(RefusedSnapshot { receiver: 2, ..RefusedSnapshot::default() });
    }),
    (Check::Quota, |all| all.status_at(FOLLOWER).db_size = 7 << 28),
    (Check::Limit, |all| all.diagnostics_at(FOLLOWER).limits[0].percent += 1),
    (Check::Expiry, |all| all.diagnostics_at(FOLLOWER).tls[0].certificate = Some(in_days(13))),
    (Check::Expiry, |all| all.diagnostics_at(FOLLOWER).tls[0].authority = Some(in_days(-1))),
    (Check::Expiry, |all| {
        all.own_authority = Ok(Some(CertificateExpiry { time_seconds: i64::MIN, subject: String::new() }));
    }),
    (Check::TokenExpiry, |all| report_token(all, TokenExpiry::default())),
    (Check::ShortLivedToken, |all| {
        report_token(all, TokenExpiry { short_lived: true, ..Default::default() })
    }),
    (Check::TlsFiles, |all| all.diagnostics_at(FOLLOWER).tls[0].unusable = true),
    (Check::TlsFiles, |all| all.diagnostics_at(FOLLOWER).tls[0].untrusted = true),
    (Check::IssuerKeys, |all| {
        let issuer = folkmoot_proto::etcdserverpb::IssuerStatus { failing_since_ms: 1, ..Default::default() };
        all.diagnostics_at(FOLLOWER).issuers.push(issuer);
    }),
    (Check::Clocks, |all| all.diagnostics_at(FOLLOWER).time_ms -= HOUR_MS),
    (Check::BackupFails, |all| all.backup().failing = true),
    (Check::BackupOld, |all| all.backup().full_time_ms = 0),
    (Check::BackupOld, |all| all.backup().full_time_ms -= 4 * HOUR_MS),
    (Check::BackupOld, |all| all.backup().current_time_ms -= 2 * HOUR_MS),
    (Check::BackupSettings, |all| all.diagnostics_at(LEADER).backup_setup = None),
    (Check::BackupSettings, |all| all.diagnostics_at(FOLLOWER).backup_setup = None),
    (Check::BackupSettings, |all| all.setup_at(FOLLOWER).fingerprint = 2),
    (Check::BackupStandby, |all| all.setup_at(FOLLOWER).finds_backups = false),
    (Check::Learner, |all| all.members[FOLLOWER].member.is_learner = true),
    (Check::TwoVoters, |all| all.members.truncate(2)),
    (Check::Versions, |all| all.status_at(FOLLOWER).version = "9.0.0".into()),
    (Check::Settings, |all| {
        for index in [LEADER, FOLLOWER] {
            let setting = SharedSetting { flag: "--max-leases".into(), value: index.to_string() };
            all.diagnostics_at(index).settings.push(setting);
        }
    }),
    (Check::Repaired, |all| {
        let diagnostics = all.diagnostics_at(FOLLOWER);
        diagnostics.repairs = 1;
        diagnostics.repaired_time_ms = diagnostics.time_ms;
    }),
    (Check::ScrubOverdue, |all| all.diagnostics_at(FOLLOWER).scrub.get_or_insert_default().overdue = true),
    (Check::Unchecked, |all| all.status_at(FOLLOWER).diagnostics = None),
    (Check::Unchecked, |all| all.status_at(LEADER).backup = None),
    (Check::Unchecked, |all| all.members[FOLLOWER].hash = Some(Err("late".into()))),
    (Check::Unchecked, |all| all.hash_at(FOLLOWER).compact_revision -= 1),
    (Check::Unchecked, |all| all.own_authority = Err("unreadable".into())),
    (Check::Unchecked, |all| {
        all.strays.push(Stray::Silent { endpoint: "x:1".into(), reason: "late".into() });
    }),
    (Check::InitialCluster, |all| all.diagnostics_at(FOLLOWER).bootstraps_alone = true),
    (Check::Unfinalized, |all| (0..3).for_each(|index| all.diagnostics_at(index).newest_format += 1)),
    (Check::Fragmentation, |all| all.status_at(FOLLOWER).db_size_in_use = 1),
    (Check::History, |all| (0..3).for_each(|index| all.hash_at(index).compact_revision = 1)),
];

fn report_token(cluster: &mut Cluster, token: TokenExpiry) {
    for index in 0..cluster.members.len() {
        cluster.diagnostics_at(index).expiring_tokens.push(token.clone());
    }
}

#[test]
fn a_healthy_cluster_is_sound_with_and_without_backups_and_tls() {
    let mut cluster = Cluster::healthy(4);
    cluster.members[3].member.is_observer = true;
    cluster.diagnostics_at(3).backup_setup = None;
    assert!(cluster.advice().is_empty(), "{:?}", cluster.advice());

    cluster.status_at(LEADER).backup = None;
    for index in 0..4 {
        cluster.diagnostics_at(index).backup_setup = None;
        cluster.diagnostics_at(index).tls.clear();
    }
    assert!(cluster.advice().is_empty(), "{:?}", cluster.advice());
}

#[test]
fn each_harm_is_reported_by_its_check_with_a_harmless_command() {
    const CHANGES: [&str; 8] =
        ["remove", "promote", " add ", "disarm", "compact", "defrag", "force", "finalize"];
    for (row, (check, harm)) in HARMS.iter().enumerate() {
        let mut cluster = Cluster::healthy(3);
        harm(&mut cluster);
        let found = cluster.advice();

        assert_eq!(found.first().map(|advice| advice.check), Some(*check), "row {row}: {found:?}");
        assert_eq!(Verdict::of(&found), check.verdict(), "row {row}: {found:?}");
        for advice in found {
            let command = advice.document()["command"].to_string();
            assert!(!CHANGES.iter().any(|word| command.contains(word)), "row {row}: {command}");
        }
    }
}

#[test]
fn the_guide_lists_exactly_the_tested_checks_with_their_verdicts() {
    let guide =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/alerts.md"))
            .unwrap();
    let section = guide.split("\n## ").find(|section| section.starts_with("The checks")).unwrap();
    let rows = section.lines().filter(|line| line.starts_with("| `")).map(|line| {
        let cells: Vec<_> = line.split('|').map(|cell| cell.trim_matches([' ', '`'])).collect();
        json!([cells[1], cells[2]]).to_string()
    });

    let tested = HARMS.iter().map(|(check, _)| json!([check, check.verdict()]).to_string());
    assert_eq!(BTreeSet::from_iter(rows), BTreeSet::from_iter(tested));
}

#[test]
fn no_change_of_members_is_advised_without_a_quorum() {
    for (count, down) in (2..=5).flat_map(|count| (1..count).map(move |down| (count, down))) {
        for leader in [0, 1] {
            let mut cluster = Cluster::healthy(count as u64 + 1);
            cluster.members[count].member.is_learner = true;
            (0..=count).for_each(|index| cluster.status_at(index).leader = leader);
            (0..down).for_each(|index| cluster.stop(index));

            let found = format!("{:?}", cluster.advice());
            let has_majority = 2 * down < count;
            assert_eq!(found.contains("folkmoot member"), has_majority && leader != 0, "{found}");
            assert_eq!(found.contains("--force-new-cluster"), !has_majority, "{found}");
        }
    }
}

#[test]
fn a_lost_quorum_is_explained_by_its_known_causes_and_gets_no_remedy_that_needs_one() {
    type Fault = fn(&mut Cluster, usize);
    let running: [(Fault, &str); 5] = [
        (Cluster::quarantine, "is damaged"),
        (Cluster::fill_disk, "has a full disk"),
        (Cluster::stall_disk, "has a stalled disk"),
        (Cluster::keep_waiting, "is waiting to start"),
        (Cluster::send_snapshot, "has not caught up"),
    ];
    let stopped: (Fault, &str) = (Cluster::stop, "does not respond");

    for (first_fault, first_cause) in running {
        for (second_fault, second_cause) in running.into_iter().chain([stopped]) {
            let mut cluster = Cluster::healthy(3);
            cluster.members[LEADER].probe = Some(Err("late".into()));
            cluster.diagnostics_at(LEADER).space_exhausted = true;
            cluster.raise(1, "NOSPACE");

            // One fault leaves a majority, so it explains nothing.
            first_fault(&mut cluster, 1);
            assert!(cluster.advice()[0].lines()[0].contains("check the connections"));

            second_fault(&mut cluster, 2);
            let found = cluster.advice();

            let causes = format!("because m2 {first_cause} and m3 {second_cause}:");
            assert!(found[0].lines()[0].contains(&causes), "{found:?}");
            assert!(found.iter().all(|advice| advice.document()["remedy"].is_null()), "{found:?}");
        }
    }
}

#[test]
fn a_damaged_learner_is_not_proposed_as_a_voter() {
    let mut cluster = Cluster::healthy(4);
    cluster.members[FOLLOWER].member.is_learner = true;
    assert!(format!("{:?}", cluster.advice()).contains("member promote"));

    cluster.diagnostics_at(FOLLOWER).damage.get_or_insert_default().description = "lost".into();
    assert!(!format!("{:?}", cluster.advice()).contains("member promote"));
}

#[test]
fn a_member_that_is_far_behind_is_not_proposed_for_a_restore() {
    let mut cluster = Cluster::healthy(3);
    for disputed in [LEADER, FOLLOWER] {
        cluster.diagnostics_at(disputed).damage.get_or_insert_default().description = "differs".into();
    }
    assert!(format!("{:?}", cluster.advice()).contains("and restore that"));

    cluster.status_at(2).raft_applied_index = 1;
    let advice = format!("{:?}", cluster.advice());
    assert!(advice.contains("restore and remove nothing"));
    assert!(!advice.contains("and restore that"));
}

#[test]
fn a_member_that_runs_or_catches_up_is_never_treated_as_lost_or_ready() {
    const MISFITS: [&str; 6] =
        ["member remove", "member promote", "member add", "force-new-cluster", "start it", "needs time"];
    let states: [fn(&mut Cluster, usize); 5] = [
        Cluster::hide,
        Cluster::keep_waiting,
        |all, index| {
            all.diagnostics_at(index).out_of_service = "catching up".into();
            all.members[index].hash = Some(Err("out of service".into()));
        },
        |all, index| {
            all.stop(index);
            all.send_snapshot(index);
        },
        |all, index| {
            all.status_at(index).header.as_mut().unwrap().revision = 1;
            all.members[index].hash = Some(Err("future revision".into()));
            all.send_snapshot(index);
        },
    ];
    let roles: [fn(&mut Member); 3] =
        [|_| {}, |member| member.is_learner = true, |member| member.name.clear()];

    for (state, role) in states.iter().flat_map(|state| roles.map(|role| (state, role))) {
        for affected in 1..=2 {
            let mut cluster = Cluster::healthy(3);
            for index in 1..=affected {
                role(&mut cluster.members[index].member);
                state(&mut cluster, index);
            }

            let advice = cluster.advice();
            let text = format!("{advice:?}");
            assert!(!MISFITS.iter().any(|misfit| text.contains(misfit)), "{text}");
            assert_eq!(Verdict::of(&advice), Verdict::Degraded, "{text}");
            assert_eq!(cluster.revision(), REVISION);
        }
    }
}

#[test]
fn a_compaction_is_suggested_only_if_it_can_end_a_lack_of_disk_space() {
    for (is_exhausted, is_large) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new((1..=3).map(healthy_member).collect());
        for index in 0..3 {
            cluster.status_at(index).db_size = if is_large { 1000 } else { 1 };
            cluster.diagnostics_at(index).space_exhausted = is_exhausted;
            cluster.diagnostics_at(index).full_members = if is_exhausted { vec![2, 3] } else { vec![2] };
        }

        let advice = format!("{:?}", cluster.advice());

        assert_eq!(advice.contains("folkmoot compact"), is_exhausted && is_large, "{advice}");
        assert_eq!(advice.contains("its database takes only"), !is_large, "{advice}");
    }
}

impl Cluster {
    /// Runs a round in which the members know `list`, and updates that. Returns the check and start of each open problem.
    fn round(mut self, list: &mut Vec<ClusterProblem>, now_ms: i64) -> Vec<(Check, i64)> {
        let running = self.members.iter().position(|member| member.diagnostics().is_some()).unwrap();
        self.diagnostics_at(running).problems = std::mem::take(list);
        *list = self.track("m1", now_ms);
        list.iter()
            .filter(|problem| problem.open)
            .map(|problem| (Check::of(problem), problem.since_ms))
            .collect()
    }
}

#[test]
fn each_lasting_harm_is_listed_with_its_start_through_any_restart_until_it_is_fixed() {
    const START_MS: i64 = 1;
    const LATER_MS: i64 = 2 * HOUR_MS;
    for (row, (check, harm)) in HARMS.iter().enumerate() {
        assert_eq!(json!(check), check.name());
        let harmed = || {
            let mut cluster = Cluster::healthy(3);
            harm(&mut cluster);
            cluster
        };
        let expected = (check.verdict() != Verdict::Sound).then_some((*check, START_MS));
        let mut list = Vec::new();

        harmed().round(&mut list, START_MS);
        assert_eq!(harmed().round(&mut list, LATER_MS).first(), expected.as_ref(), "row {row}");

        let is_available =
            *check != Check::NoQuorum && !(Check::DiskStalled..=Check::PeersDisconnected).contains(check);
        for index in (0..harmed().members.len()).filter(|_| is_available) {
            let mut restarting = harmed();
            restarting.stop(index);
            restarting.round(&mut list, LATER_MS);
            assert_eq!(harmed().round(&mut list, LATER_MS).first(), expected.as_ref(), "row {row}");
        }

        assert!(Cluster::healthy(3).round(&mut list, LATER_MS).is_empty(), "row {row}");
        Cluster::healthy(3).round(&mut list, LATER_MS + HOUR_MS);
        assert!(list.is_empty(), "row {row}: {list:?}");
    }
}

#[test]
fn a_member_in_a_minority_speaks_only_for_itself_and_offers_no_remedy() {
    for (voters, reachable) in [(2, 1), (3, 1), (5, 1), (5, 2)] {
        let mut cluster = Cluster::healthy(voters);
        (reachable..voters as usize).for_each(|index| cluster.stop(index));

        let list = cluster.track("m1", 1);

        assert!(list[0].cause.starts_with("m1 cannot reach a majority"), "{list:?}");
        assert_eq!(list[0].command, "folkmoot inspect");
        assert!(list.iter().all(|problem| problem.remedy.is_empty()), "{list:?}");
    }
}

#[test]
fn a_problem_stays_open_while_its_member_is_silent() {
    let mut list = Vec::new();
    let mut nearly_full = Cluster::healthy(3);
    nearly_full.diagnostics_at(FOLLOWER).disk_free_bytes -= 1;
    nearly_full.round(&mut list, 1);

    let mut silent = Cluster::healthy(3);
    silent.stop(FOLLOWER);

    assert_eq!(silent.round(&mut list, HOUR_MS), [(Check::Disk, 1)]);
}

#[test]
fn a_member_in_a_crash_loop_is_down_since_its_first_crash() {
    let mut list = Vec::new();
    let mut open = Vec::new();
    for second in 0..60 {
        let mut cluster = Cluster::healthy(3);
        if second % 7 < 5 {
            cluster.stop(FOLLOWER);
        }
        open = cluster.round(&mut list, second * 1000);
    }

    assert_eq!(open, [(Check::MemberDown, 0)]);
}

#[test]
fn a_rolling_upgrade_opens_no_problem() {
    const RESTART_SECONDS: usize = 25;
    let mut list = Vec::new();
    for second in 0..3 * RESTART_SECONDS {
        let restarting = second / RESTART_SECONDS;
        let mut cluster = Cluster::healthy(3);
        (0..restarting).for_each(|index| cluster.status_at(index).version = "9.0.0".into());
        cluster.stop(restarting);

        assert!(cluster.round(&mut list, second as i64 * 1000).is_empty(), "{list:?}");
    }
}

#[test]
fn etcd_has_a_problem_only_if_something_is_wrong() {
    let mut cluster = Cluster::healthy(3);
    (0..3).for_each(|index| cluster.status_at(index).diagnostics = None);
    assert!(cluster.untracked_problems().is_empty());

    cluster.stop(FOLLOWER);
    assert_eq!(cluster.untracked_problems()[0].member, "m2");
}
