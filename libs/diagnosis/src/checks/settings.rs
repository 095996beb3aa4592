//! Checks that the members agree in the settings that govern the whole cluster, and that these still fit it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Advice, Check, Cluster, FirstStep};

/// The shared setting of a member with a cluster file. Its value begins with the fingerprint of the CAs that the member
/// trusts, and its last word is the checksum of all secrets.
pub const CLUSTER_FILE: &str = "--cluster-file";
/// The shared setting with the voters in that file, in the form of `--initial-cluster`. It changes without a restart.
pub const LISTED_VOTERS: &str = "--cluster-file members";

/// The names of the members that have each value of a setting.
type Values<'a> = BTreeMap<&'a str, Vec<String>>;

/// Compares each setting among the members that report it. An observer or another release may report fewer.
pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut flags: BTreeMap<&str, Values<'_>> = BTreeMap::new();
    for (member, diagnostics) in cluster.diagnostics() {
        for setting in diagnostics.settings.iter().filter(|setting| setting.flag != LISTED_VOTERS) {
            let values = flags.entry(&setting.flag).or_default();
            values.entry(&setting.value).or_default().push(member.label());
        }
    }

    flags.retain(|_, values| values.len() > 1);
    flags.iter().map(|(flag, values)| difference(flag, values)).collect()
}

/// Reports each member whose settings describe an earlier size of the cluster.
pub(super) fn initial_cluster(cluster: &Cluster) -> Vec<Advice> {
    [began_alone(cluster), outdated_files(cluster)].into_iter().flatten().collect()
}

/// Reports each member whose cluster file lists other voters than the cluster has. Learners count as voters.
fn outdated_files(cluster: &Cluster) -> Vec<Advice> {
    let voters = cluster.members.iter().map(|report| &report.member).filter(|member| !member.is_observer);
    let actual = BTreeSet::from_iter(voters.flat_map(|member| &member.peer_urls).map(String::as_str));

    let mut all = Vec::new();
    for (member, diagnostics) in cluster.diagnostics() {
        let Some(setting) = diagnostics.settings.iter().find(|setting| setting.flag == LISTED_VOTERS) else {
            continue;
        };
        let listed =
            BTreeSet::from_iter(setting.value.split(',').filter_map(|pair| Some(pair.split_once('=')?.1)));
        let difference = match (actual.difference(&listed).next(), listed.difference(&actual).next()) {
            (Some(url), _) => format!("lacks the member at {url}"),
            (None, Some(url)) => format!("lists {url}, which is not a member"),
            (None, None) => continue,
        };
        let problem = format!(
            "the cluster file of {} {difference}, which could mislead it after the loss of its volume: give every \
             member the current file, which needs no restart",
            member.label()
        );
        all.push(Advice::new(Check::InitialCluster, problem, FirstStep::MemberList).about(member));
    }
    all
}

/// Reports each member of a grown cluster that still has the settings with which it began alone.
fn began_alone(cluster: &Cluster) -> Vec<Advice> {
    if cluster.members.len() < 2 {
        return Vec::new();
    }

    let alone = cluster.diagnostics().filter(|(_, diagnostics)| diagnostics.bootstraps_alone);
    let advice = alone.map(|(member, _)| {
        let problem = format!(
            "{} lists only itself in --initial-cluster, so after the loss of its volume it would serve an empty store \
             until another member reaches it: start it with --initial-cluster-state=existing from now on",
            member.label()
        );
        Advice::new(Check::InitialCluster, problem, FirstStep::MemberList).about(member)
    });
    advice.collect()
}

fn difference(flag: &str, values: &Values<'_>) -> Advice {
    let groups = values.iter().map(|(value, names)| format!("{value} on {}", names.join(", ")));
    let groups = Vec::from_iter(groups).join("; ");
    let problem = format!(
        "members differ in {flag} ({groups}), so the cluster's behaviour depends on which one leads or gets a \
         request: restart them with the same value, one at a time"
    );
    Advice::new(Check::Settings, problem, FirstStep::Inspect).with_item(flag)
}
