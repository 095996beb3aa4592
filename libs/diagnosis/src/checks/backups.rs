//! Checks that the leader saves backups, and that each possible successor would continue them.

use std::collections::BTreeMap;

use folkmoot_proto::etcdserverpb::BackupSetup;

use super::{Advice, Check, Cluster, FirstStep, MemberReport, labels};
use crate::text;

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    // A cluster without any destination has chosen to have no backups.
    if cluster.diagnostics().all(|(_, diagnostics)| diagnostics.backup_setup.is_none()) {
        return Vec::new();
    }

    let mut all = Vec::from_iter(without_destination(cluster));
    all.extend(different_destinations(cluster));
    all.extend(not_saved(cluster));
    // After any of these problems, there may be no backup to find.
    if all.is_empty() {
        all.extend(not_found(cluster));
    }
    all
}

/// Returns the responding members that lead or may come to lead, with their settings.
fn candidates(cluster: &Cluster) -> impl Iterator<Item = (&MemberReport, Option<BackupSetup>)> {
    let all = cluster.diagnostics().map(|(member, diagnostics)| (member, diagnostics.backup_setup));
    all.filter(|(member, _)| !member.member.is_observer)
}

fn leads(cluster: &Cluster, member: &MemberReport) -> bool {
    cluster.leader().is_some_and(|leader| leader.member.id == member.member.id)
}

/// Reports each possible leader that lacks `--backup-to`.
fn without_destination(cluster: &Cluster) -> impl Iterator<Item = Advice> {
    candidates(cluster).filter(|(_, setup)| setup.is_none()).map(|(member, _)| {
        let effect = if leads(cluster, member) {
            "and leads, so no backups are saved"
        } else {
            "and saves no backups if it leads"
        };
        let problem =
            format!("{} lacks --backup-to {effect}: restart it with the flag of the others", member.label());
        Advice::new(Check::BackupSettings, problem, FirstStep::Snapshot(member.endpoint())).about(member)
    })
}

/// Reports possible leaders that differ in their destination or key, which the fingerprint covers.
fn different_destinations(cluster: &Cluster) -> Option<Advice> {
    let mut groups: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for (member, setup) in candidates(cluster) {
        if let Some(setup) = setup {
            groups.entry(setup.fingerprint).or_default().push(member.label());
        }
    }
    if groups.len() <= 1 {
        return None;
    }

    let groups: Vec<_> = groups.values().map(|names| names.join(", ")).collect();
    let groups = groups.join(" versus ");
    let problem = format!(
        "members differ in --backup-to or in the key of --backup-key-file ({groups}), so a restore may miss \
         the newest backups: give all the same"
    );
    Some(Advice::new(Check::BackupSettings, problem, FirstStep::Inspect))
}

/// Reports that the leader's backups fail, are overdue, or could not be checked.
fn not_saved(cluster: &Cluster) -> Option<Advice> {
    let unchecked = || {
        let problem = "the backups were not checked, because no leader has reported their state";
        Advice::new(Check::Unchecked, problem, FirstStep::Inspect)
    };
    let Some(leader) = cluster.leader() else { return Some(unchecked()) };
    let diagnostics = leader.diagnostics()?;
    let setup = diagnostics.backup_setup?;
    let Some(backup) = leader.status().ok()?.backup else { return Some(unchecked()) };

    let saved = match backup.full_time_ms {
        0 => "the leader has saved or found none yet".into(),
        _ => format!(
            "writes are saved up to {}, and the last full backup is from {}",
            text::time(backup.current_time_ms),
            text::time(backup.full_time_ms)
        ),
    };
    if backup.failing && !super::data::is_intact(diagnostics) {
        let problem =
            format!("backups fail ({saved}), because {} is damaged: repair that first", leader.label());
        return Some(Advice::new(Check::BackupFails, problem, cluster.status_of_all()));
    }
    if backup.failing {
        let label = leader.label();
        let problem = format!(
            "backups fail ({saved}): the log of {label} has the reason, such as a destination that fails, has lost \
             a file, or has another history with writes that this cluster may lack"
        );
        return Some(Advice::new(Check::BackupFails, problem, FirstStep::BackUp));
    }

    let age_ms = |time_ms: i64| diagnostics.time_ms.saturating_sub(time_ms);
    let is_overdue = backup.full_time_ms == 0
        || age_ms(backup.full_time_ms) > setup.full_age_max_ms
        || age_ms(backup.current_time_ms) > setup.current_age_max_ms;
    if !is_overdue {
        return None;
    }
    Some(Advice::new(Check::BackupOld, format!("a backup is overdue: {saved}"), FirstStep::BackUp))
}

/// Reports the possible successors of the leader that cannot find its backups.
fn not_found(cluster: &Cluster) -> Option<Advice> {
    let lacking = candidates(cluster).filter(|(_, setup)| setup.is_some_and(|setup| !setup.finds_backups));
    let names = labels(lacking.map(|(member, _)| member).filter(|member| !leads(cluster, member)))?;
    let problem = format!(
        "{names} cannot find the leader's backups, and could not continue them: check the mount or the \
         credentials there; members look again within 30 s"
    );
    Some(Advice::new(Check::BackupStandby, problem, FirstStep::Inspect))
}
