//! Joins Kubernetes' Services with their EndpointSlices, and so derives the originals. Performs no I/O.
//!
//! A Service decides whether it is copied, and which port is the main one. Its slices needn't have its labels, so the
//! table holds all slices of the namespace.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::slices::{self, LINK_LABEL, Metadata, Port, Slice, is_dns_label, or_default};
use crate::state::{Missing, Originals, SOURCE_BYTES_MAX};
use crate::{Error, Result};

/// Selects Services if the link names none.
pub(crate) const EXPORT_SELECTOR: &str = "folkmoot.io/export=true";
/// As an annotation or a label of a Service, has the name or the number of the main port.
const PORT_KEY: &str = "folkmoot.io/port";
/// Estimated memory of a Service.
const SERVICE_BYTES: usize = 512;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Service {
    pub metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    r#type: String,
    selector: Option<BTreeMap<String, String>>,
    #[serde(deserialize_with = "or_default")]
    ports: Vec<Port>,
}

/// The name of a Service's main port, which is `None` if it has no ports; or the reason why it can't be copied.
type MainPort = std::result::Result<Option<String>, &'static str>;

impl Service {
    fn main_port(&self) -> MainPort {
        let Metadata { labels, annotations, .. } = &self.metadata;
        if self.spec.r#type == "ExternalName" {
            return Err("a Service of the type ExternalName has no endpoints");
        }
        if labels.contains_key(LINK_LABEL) && self.spec.selector.is_none() {
            return Err("a link has published this Service, and a copy isn't copied again");
        }

        let ports = &self.spec.ports;
        let main = match annotations.get(PORT_KEY).or(labels.get(PORT_KEY)) {
            Some(chosen) => {
                let has_number = |port: &Port| port.port.is_some_and(|number| chosen.parse() == Ok(number));
                let port = ports.iter().find(|port| port.name == *chosen || has_number(port));
                Some(port.ok_or("the Service lacks the port that folkmoot.io/port names")?)
            }
            None => slices::first_port(ports),
        };
        match main {
            Some(port) if !port.name.is_empty() && !is_dns_label(&port.name) => {
                Err("the Service's port has an invalid name")
            }
            _ => Ok(main.map(|port| port.name.clone())),
        }
    }
}

/// The selected Services, and all slices.
pub(crate) struct Table<'a> {
    /// The Services to copy. If empty, the API server selects them by their label.
    wanted: &'a BTreeSet<String>,
    services: BTreeMap<String, MainPort>,
    /// By their Service, and then by their name.
    slices: BTreeMap<String, BTreeMap<String, Slice>>,
    service_of_slice: BTreeMap<String, String>,
    slice_bytes: usize,
}

impl<'a> Table<'a> {
    pub fn new(wanted: &'a BTreeSet<String>) -> Self {
        Self {
            wanted,
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            service_of_slice: BTreeMap::new(),
            slice_bytes: 0,
        }
    }

    /// Applies the change of a Service, and returns the Services whose originals may differ now.
    pub fn apply_service(&mut self, service: Service, is_deleted: bool) -> Result<Vec<String>> {
        let name = &service.metadata.name;
        if !is_dns_label(name) || !(self.wanted.is_empty() || self.wanted.contains(name)) {
            return Ok(Vec::new());
        }

        if is_deleted {
            self.services.remove(name);
        } else {
            self.services.insert(name.clone(), service.main_port());
        }
        self.check_size().map(|()| vec![service.metadata.name])
    }

    /// Like [`Self::apply_service`] for a slice, which may have moved to another Service.
    pub fn apply_slice(&mut self, slice: Slice, is_deleted: bool) -> Result<Vec<String>> {
        let name = slice.metadata.name.clone();
        let mut changed = Vec::from_iter(self.remove_slice(&name));

        let service =
            slice.service().filter(|service| self.wanted.is_empty() || self.wanted.contains(*service));
        if let Some(service) = service.filter(|_| !is_deleted).map(str::to_owned) {
            let slice = slice.compacted();
            self.slice_bytes += slice.originals_bytes() + 2 * name.len();
            self.service_of_slice.insert(name.clone(), service.clone());
            self.slices.entry(service.clone()).or_default().insert(name, slice);
            changed.push(service);
        }

        changed.dedup();
        changed.retain(|service| self.services.contains_key(service));
        self.check_size().map(|()| changed)
    }

    /// Removes a slice, and returns the Service that it belonged to.
    fn remove_slice(&mut self, name: &str) -> Option<String> {
        let service = self.service_of_slice.remove(name)?;
        let siblings = self.slices.get_mut(&service)?;
        self.slice_bytes -= siblings.remove(name)?.originals_bytes() + 2 * name.len();
        if siblings.is_empty() {
            self.slices.remove(&service);
        }
        Some(service)
    }

    fn check_size(&self) -> Result<()> {
        if self.slice_bytes + self.services.len() * SERVICE_BYTES > 2 * SOURCE_BYTES_MAX {
            let text = "the endpoints exceed the memory of a link, select fewer Services with --service";
            return Err(Error::Failed(text.into()));
        }
        Ok(())
    }

    pub fn originals_of(&self, service: &str) -> Originals {
        let (Some(Ok(main_port)), Some(slices)) = (self.services.get(service), self.slices.get(service))
        else {
            return Originals::new();
        };
        slices::originals(service, main_port.as_deref(), slices)
    }

    pub fn originals(&self) -> Originals {
        self.services.keys().flat_map(|service| self.originals_of(service)).collect()
    }

    pub fn missing(&self) -> Missing {
        if self.wanted.is_empty() && self.services.is_empty() {
            return Missing::from([(EXPORT_SELECTOR.to_owned(), "no Service has this label")]);
        }
        let absent = self.wanted.iter().filter(|name| !self.services.contains_key(*name));
        let absent = absent.map(|name| (name.clone(), "no Service has this name"));
        let unusable =
            self.services.iter().filter_map(|(name, main)| Some((name.clone(), *main.as_ref().err()?)));
        absent.chain(unusable).collect()
    }
}

#[cfg(test)]
mod tests {
    use folkmoot_client::recipes::registry::{Health, Instance};
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::slices::{LINK_MANAGER, MANAGER_LABEL, SERVICE_LABEL};

    static BY_LABEL: BTreeSet<String> = BTreeSet::new();

    fn service(name: &str, mut metadata: Value) -> Service {
        metadata["name"] = json!(name);
        let ports = json!([
            {"name": "stats", "port": 8125, "protocol": "UDP"},
            {"name": "web", "port": 80},
            {"name": "metrics", "port": 90},
        ]);
        serde_json::from_value(json!({"metadata": metadata, "spec": {"ports": ports}})).unwrap()
    }

    fn slice(name: &str, service: &str, ports: &[(&str, i64)], endpoints: Value) -> Slice {
        let ports = Vec::from_iter(ports.iter().map(|(name, port)| json!({"name": name, "port": port})));
        let metadata = json!({"name": name, "labels": {SERVICE_LABEL: service}});
        serde_json::from_value(json!({"metadata": metadata, "ports": ports, "endpoints": endpoints})).unwrap()
    }

    fn pod(host: &str, conditions: Value) -> Value {
        json!({"addresses": [host], "conditions": conditions})
    }

    fn table(metadata: Value, slices: impl IntoIterator<Item = Slice>) -> Table<'static> {
        let mut table = Table::new(&BY_LABEL);
        for slice in slices {
            table.apply_slice(slice, false).unwrap();
        }
        table.apply_service(service("api", metadata), false).unwrap();
        table
    }

    fn with_both_ports(endpoints: Value) -> Slice {
        slice("both", "api", &[("metrics", 9090), ("web", 8080)], endpoints)
    }

    fn instances(table: &Table) -> Vec<Instance> {
        table.originals().into_values().flatten().map(|instance| *instance).collect()
    }

    #[test]
    fn the_main_port_is_the_services_first_tcp_port_unless_it_names_another() {
        let outcome = |metadata: Value| {
            let table = table(metadata, [with_both_ports(json!([pod("10.0.0.1", json!({}))]))]);
            (instances(&table).first().map(|instance| instance.port), table.missing().len())
        };
        assert_eq!(outcome(json!({})), (Some(8080), 0));
        assert_eq!(outcome(json!({"annotations": {PORT_KEY: "metrics"}})), (Some(9090), 0));
        assert_eq!(outcome(json!({"annotations": {PORT_KEY: "90"}})), (Some(9090), 0));
        assert_eq!(outcome(json!({"labels": {PORT_KEY: "metrics"}})), (Some(9090), 0));
        assert_eq!(outcome(json!({"annotations": {PORT_KEY: "typo"}})), (None, 1));
    }

    #[test]
    fn endpoints_keep_their_state_zone_and_ports() {
        let mut slice = with_both_ports(json!([
            {"addresses": ["10.0.0.1"], "conditions": {}, "zone": "a", "targetRef": {"name": "api-1"}},
            pod("10.0.0.2", json!({"ready": false})),
            pod("fd00::3", json!({"ready": true, "terminating": true})),
            pod("10.0.0.1", json!({"ready": false, "terminating": true})),
        ]));
        slice.ports[1].app_protocol = Some("grpc".into());

        let all = instances(&table(json!({}), [slice]));

        let states = Vec::from_iter(all.iter().map(|instance| (&*instance.id, instance.health)));
        let expected = [
            ("10.0.0.1:8080", Health::Up),
            ("10.0.0.2:8080", Health::Starting),
            ("[fd00::3]:8080", Health::Draining),
        ];
        assert_eq!(states, expected);
        let Instance { zone, ports, attrs, .. } = &all[0];
        assert_eq!((&**zone, ports["metrics"]), ("a", 9090));
        assert_eq!((&*attrs["kubernetes-pod"], &*attrs["protocol"]), ("api-1", "grpc"));
    }

    #[test]
    fn a_pod_without_the_main_port_and_an_invalid_slice_are_left_out_alone() {
        let ready = |host| json!([pod(host, json!({}))]);
        let slices = [
            with_both_ports(ready("10.0.0.1")),
            slice("partial", "api", &[("metrics", 9090)], ready("10.0.0.2")),
            slice("invalid", "api", &[("web", 70_000)], ready("10.0.0.3")),
            slice("large", "api", &[("web", 8080)], ready(&"1".repeat(300))),
        ];

        let originals = table(json!({}), slices).originals();

        let outcomes = Vec::from_iter(originals.iter().map(|(name, original)| (&**name, original.is_ok())));
        let expected = [
            ("api/10.0.0.1:8080", true),
            ("api/10.0.0.2", false),
            ("api/invalid", false),
            ("api/large", false),
        ];
        assert_eq!(outcomes, expected);
    }

    #[test]
    fn a_terminating_pod_that_serves_is_the_last_resort_while_no_pod_is_ready() {
        let state = |serving: bool, other: Slice| {
            let leaving = pod("10.0.0.1", json!({"ready": false, "serving": serving, "terminating": true}));
            let first = instances(&table(json!({}), [with_both_ports(json!([leaving])), other])).remove(0);
            (first.health, first.is_last_resort())
        };
        let other = |port, ready: bool| {
            slice("other", "api", &[(port, 8080)], json!([pod("10.0.0.2", json!({"ready": ready}))]))
        };

        assert_eq!(state(true, other("web", true)), (Health::Draining, false));
        assert_eq!(state(true, other("web", false)), (Health::Degraded, true));
        assert_eq!(state(true, other("metrics", true)), (Health::Degraded, true));
        assert_eq!(state(false, other("web", false)), (Health::Draining, false));
    }

    #[test]
    fn what_a_link_has_published_is_not_read_back() {
        let mut published = with_both_ports(json!([pod("10.0.0.1", json!({}))]));
        published.metadata.labels.insert(MANAGER_LABEL.into(), LINK_MANAGER.into());
        assert!(table(json!({}), [published]).originals().is_empty());
        assert!(table(json!({"labels": {LINK_LABEL: "other"}}), []).missing().contains_key("api"));
    }

    proptest! {
        #[test]
        fn after_any_events_each_wanted_service_is_copied_or_missing(
            events in prop::collection::vec((prop::option::of(1..5u8), 0..3usize, any::<bool>()), 0..30),
        ) {
            let names = ["api", "db", "unwanted"];
            let wanted = BTreeSet::from(["api".to_owned(), "db".to_owned()]);
            let mut table = Table::new(&wanted);
            let mut followed = Originals::new();
            let mut services = BTreeSet::new();
            let mut slices = BTreeMap::new();

            for (number, choice, is_deleted) in events {
                let name = names[choice];
                let changed = match number {
                    Some(number) => {
                        _ = if is_deleted { slices.remove(&number) } else { slices.insert(number, name) };
                        let endpoints = json!([pod(&format!("10.0.0.{number}"), json!({}))]);
                        table.apply_slice(slice(&number.to_string(), name, &[("web", 80)], endpoints), is_deleted)
                    }
                    None => {
                        _ = if is_deleted { services.remove(name) } else { services.insert(name) };
                        table.apply_service(service(name, json!({})), is_deleted)
                    }
                };
                for service in changed.unwrap() {
                    followed.retain(|name, _| !name.starts_with(&format!("{service}/")));
                    followed.extend(table.originals_of(&service));
                }
            }

            let copied = slices.iter().filter(|(_, name)| wanted.contains(**name) && services.contains(**name));
            let copied = BTreeSet::from_iter(copied.map(|(number, name)| format!("{name}/10.0.0.{number}:80")));
            prop_assert_eq!(BTreeSet::from_iter(followed.into_keys()), copied);
            let absent = wanted.iter().filter(|name| !services.contains(name.as_str())).cloned();
            prop_assert_eq!(Vec::from_iter(table.missing().into_keys()), Vec::from_iter(absent));
        }
    }
}
