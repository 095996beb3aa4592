//! Checks that the members agree in the settings that govern the whole cluster, and that these still fit it.

use std::collections::BTreeMap;

use super::{Advice, Check, Cluster, FirstStep};

/// The names of the members that have each value of a setting.
type Values<'a> = BTreeMap<&'a str, Vec<String>>;

/// Compares each setting among the members that report it. An observer or another release may report fewer.
pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut flags: BTreeMap<&str, Values<'_>> = BTreeMap::new();
    for (member, diagnostics) in cluster.diagnostics() {
        for setting in &diagnostics.settings {
            let values = flags.entry(&setting.flag).or_default();
            values.entry(&setting.value).or_default().push(member.label());
        }
    }

    flags.retain(|_, values| values.len() > 1);
    flags.iter().map(|(flag, values)| difference(flag, values)).collect()
}

/// Reports each member of a grown cluster that still has the settings with which it began alone.
pub(super) fn initial_cluster(cluster: &Cluster) -> Vec<Advice> {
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
