//! The page `/metrics`, in Prometheus' text format.

use folkmoot_prometheus::{Samples, Type, write_metric};

use crate::catalog::{Catalog, Followed, View};
use crate::metrics::OF_PROCESS;

type Measure = fn(&View) -> u64;

const OF_NAMESPACE: [(&str, &str, Measure); 10] = [
    ("view_ready", "1 if the agent has a view to answer from.", |view| view.is_ready.into()),
    ("view_stale", "1 while the view does not follow the store.", |view| {
        view.stale_since_for(None).is_some().into()
    }),
    ("view_partial", "1 while valid records are skipped for lack of room.", |view| {
        (view.is_partial || view.followed.values().any(Followed::is_partial)).into()
    }),
    ("view_age_seconds", "Time since the view last followed the store.", |view| view.age(None).as_secs()),
    ("followed_services", "Services in the view.", |view| view.services.len() as u64),
    ("service_watches", "Watches of single services, which may not exist yet.", |view| {
        view.followed.values().map(|followed| followed.sources.len() as u64).sum()
    }),
    ("failing_services", "Requested services that do not follow the store.", |view| {
        view.followed.values().filter(|followed| followed.stale_since.is_some()).count() as u64
    }),
    ("instances", "Registered instances in the view.", |view| {
        view.entries().filter(|entry| !entry.instance.is_expired).count() as u64
    }),
    (
        "expired_instances",
        "Expired instances that are served, because their service has no others.",
        |view| view.entries().filter(|entry| entry.instance.is_expired).count() as u64,
    ),
    ("unresolved_instances", "Instances whose host name has no address.", |view| {
        view.entries().filter(|entry| entry.ip.is_none()).count() as u64
    }),
];

pub fn render(catalog: &Catalog) -> String {
    let mut text = String::new();
    for &(name, help, metric) in OF_PROCESS {
        write(&mut text, name, &[], help, |out| out.integer(&[], metric.get()));
    }

    for (name, help, measure) in OF_NAMESPACE {
        write(&mut text, name, &["namespace"], help, |out| {
            for namespace in catalog.namespaces() {
                out.integer(&[&namespace.name], measure(&namespace.view.borrow()));
            }
        });
    }

    let help = "1 while the records of nodes are not followed, or some are skipped for lack of room.";
    write(&mut text, "nodes_incomplete", &["namespace"], help, |out| {
        for nodes in catalog.namespaces().iter().filter_map(|namespace| namespace.nodes.as_ref()) {
            let view = nodes.view.borrow();
            out.labelled(&[&nodes.name], view.is_partial || view.stale_since.is_some());
        }
    });
    text
}

/// Writes a metric with the agent's prefix.
fn write(
    text: &mut String,
    name: &str,
    labels: &'static [&'static str],
    help: &str,
    samples: impl FnOnce(&mut Samples<'_>),
) {
    let metric_type = if name.ends_with("_total") { Type::Counter } else { Type::Gauge };
    write_metric(text, &format!("folkmoot_agent_{name}"), metric_type, labels, help, samples);
}
