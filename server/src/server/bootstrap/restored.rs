//! Compares a restored member with `--backup-to` before it first serves, because a restore from a file can't.
//!
//! It drops later writes only with `--abandon-history`, and never repeats a revision that the backups show. It can't
//! raise its revision by itself: members that start at different times would choose different ones.

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::rows;
use folkmoot_core::types::LogIndex;
use folkmoot_peer::PeerTls;
use folkmoot_storage::CheckedStore;

use super::backups::{competing, missing_consent, restore_advice};
use super::rules::has_run;
use crate::backup::{
    History, RestoreOrigin, RestoreSource, bump_above, highest_revision, list_before_recovery,
};
use crate::config::{Config, InitialCluster, Settings};
use crate::member::{StartError, peer};

/// Checks the first start of a restored or imported member.
///
/// # Errors
/// `Restored`, with the operator's choices.
pub fn check_restored(settings: &Settings, tls: &PeerTls, store: &CheckedStore) -> Result<(), StartError> {
    let backups = &settings.config.backups;
    if backups.to.is_empty() || store.dir().has_started() {
        return Ok(());
    }
    let origin =
        RestoreOrigin::load(store.engine()).map_err(|error| StartError::Restored(error.to_string()))?;
    let Some(origin) = origin else { return Ok(()) };

    let refusal = match list_before_recovery(backups) {
        Ok(histories) => {
            let (config, cluster) = as_restored(&settings.config, store)?;
            compare(&config, &cluster, &histories, origin, store.applied())
        }
        Err(error) if origin.source == RestoreSource::File => Some(format!(
            "the backups may have writes that the snapshot lacks: repair --backup-to, or start without it; {error}"
        )),
        // The restore has read that destination.
        Err(_) => None,
    };
    match refusal {
        // Ask after the listing, which may show the backups of this member's own cluster.
        Some(reason) if !has_cluster_run(tls, store)? => Err(StartError::Restored(reason)),
        _ => Ok(()),
    }
}

/// Returns the settings and the members that the restore was given. The start need not repeat them.
fn as_restored(config: &Config, store: &CheckedStore) -> Result<(Config, InitialCluster), StartError> {
    let (members, ..) = rows::load(store.engine())?;
    let own = members.iter().find(|member| member.id == store.dir().identity().member_id);
    let config = Config {
        name: own.map_or(&config.name, |member| &member.name).clone(),
        initial_cluster_token: rows::load_cluster_token(store.engine())?,
        ..config.clone()
    };

    let urls = members.iter().flat_map(|one| one.peer_urls.iter().map(|url| (one.name.clone(), url.clone())));
    Ok((config, InitialCluster::from_pairs(urls.collect())))
}

/// Returns why the member must not start beside these backups, if so.
fn compare(
    config: &Config,
    cluster: &InitialCluster,
    histories: &[History],
    origin: RestoreOrigin,
    applied: &Applied,
) -> Option<String> {
    let highest = highest_revision(histories);
    let repeats_revisions = highest > origin.revision && highest >= applied.revision;
    let restore_again = format!(
        "restore all members again with --bump-revision {} --mark-compacted",
        bump_above(histories, origin.revision)
    );

    let restored = Applied { revision: origin.revision, index: LogIndex(origin.index), ..applied.clone() };
    let mut newer = competing(histories, cluster);
    // Positions compare only within one cluster.
    let is_covered = |history: &History| {
        history.cluster.as_ref().is_some_and(|writer| writer.id == origin.cluster_id)
            && !history.is_ahead_of(&restored)
    };
    newer.retain(|history| origin.source == RestoreSource::File && !is_covered(history));

    match missing_consent(&config.backups, histories).filter(|_| !newer.is_empty()) {
        Some(consent) => Some(format!(
            "the backups may have keys, users or leases that its snapshot of revision {} lacks: {}; to keep the \
             snapshot instead, {}add \
             --abandon-history={consent}",
            origin.revision,
            restore_advice(config, cluster, &newer),
            if repeats_revisions { format!("{restore_again}, and ") } else { String::new() },
        )),
        None if repeats_revisions => Some(format!(
            "fencing tokens would go back, because the backups reach revision {highest}, and it would continue after \
             {}: {restore_again}",
            applied.revision
        )),
        None => None,
    }
}

/// Returns whether other members have already formed the restored cluster, so that this one decides nothing.
fn has_cluster_run(tls: &PeerTls, store: &CheckedStore) -> Result<bool, StartError> {
    let me = store.dir().identity();
    let (members, ..) = rows::load(store.engine())?;
    let others = members.iter().filter(|member| member.id != me.member_id);
    let urls = Vec::from_iter(others.flat_map(|member| member.peer_urls.clone()));

    let responses = peer::fetch_each(tls, &urls).map_err(StartError::Thread)?;
    Ok(responses.iter().flatten().any(|info| info.cluster_id == me.cluster_id && has_run(info)))
}
