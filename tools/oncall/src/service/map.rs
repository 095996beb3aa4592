//! Who calls whom, according to the records of the instances.

use std::collections::{BTreeMap, BTreeSet};

use folkmoot_client::recipes::registry::Instance;
use folkmoot_client::unstable::GetOptions;
use folkmoot_client::unstable::registry::{self, HealthCounts, Layout, Record};
use folkmoot_client::{Client, KeyValue, Result};
use serde::Serialize;
use tokio::time::Instant;

use crate::scope::Scope;
use crate::search::{attempt, exhausted, for_each_key};
use crate::subject::{Subject, SubjectKind};

/// The attribute in which a service without an SDK lists its callees, separated by commas.
const CALLS_ATTRIBUTE: &str = "folkmoot-calls";
const SERVICES_MAX: usize = 20_000;
const CALLS_MAX: usize = 100_000;
/// A longer text names no service.
const NAME_BYTES_MAX: usize = 512;

/// The services of an environment, and their calls.
#[derive(Debug, Default, Serialize)]
pub struct ServiceMap {
    /// The services that have an instance or a caller, sorted.
    pub services: Vec<Node>,
    /// The calls between them.
    pub calls: Vec<Call>,
    /// A sentence for each reason why services or calls may be missing.
    pub gaps: Vec<String>,
}

/// A service on the map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Node {
    /// Its name.
    pub service: Subject,
    /// Its instances; `None` if they weren't read.
    pub health: Option<HealthCounts>,
}

/// The calls of one service to another. Both are positions in [`ServiceMap::services`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Call {
    /// The caller.
    pub from: usize,
    /// The callee.
    pub to: usize,
}

impl ServiceMap {
    /// Reads the registry within `scope` until `deadline`.
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn read(client: &Client, scope: &Scope, deadline: Instant) -> Result<Self> {
        let mut tally = Tally::default();
        let scan = for_each_key(client, scope, "services/", GetOptions::default(), |kv| tally.add(kv));
        let gap = attempt("Services and calls", deadline, scan).await?;

        let was_read = |service: &Subject| {
            let is_native = !Layout::of(&service.namespace).is_of_framework();
            gap.is_none() && is_native && service.prefix().is_some_and(|prefix| scope.covers(&prefix))
        };
        let mut map = tally.into_map(was_read);
        map.gaps.extend(gap);
        if !scope.covers("services/") {
            map.gaps.push("Only the services that you may read were searched for callers.".to_owned());
        }
        Ok(map)
    }

    /// Returns the services that call `service`.
    pub fn callers_of(&self, service: &Subject) -> Vec<Node> {
        let calls = self.calls.iter().filter(|call| self.services[call.to].service == *service);
        calls.map(|call| self.services[call.from].clone()).collect()
    }

    /// Returns the services that `service` calls.
    pub fn callees_of(&self, service: &Subject) -> Vec<Node> {
        let calls = self.calls.iter().filter(|call| self.services[call.from].service == *service);
        calls.map(|call| self.services[call.to].clone()).collect()
    }
}

/// Counts records. Performs no I/O.
#[derive(Default)]
struct Tally {
    /// Each service with a number, in the order of its discovery.
    services: BTreeMap<Subject, (usize, HealthCounts)>,
    calls: BTreeSet<(usize, usize)>,
}

impl Tally {
    fn add(&mut self, kv: &KeyValue) -> Result<()> {
        let Some(instance) = registry::read(kv) else { return Ok(()) };
        let caller = Subject::in_registry(&instance.namespace, &instance.service);
        if caller.kind != SubjectKind::Service {
            return Ok(());
        }

        let (from, health) = self.entry(caller)?;
        health.add(super::health_for_callers(&instance));
        let from = *from;
        for callee in callees(kv, &instance) {
            let to = self.entry(callee)?.0;
            if self.calls.len() == CALLS_MAX {
                return Err(exhausted(format!("there are more than {CALLS_MAX} calls")));
            }
            if from != to {
                self.calls.insert((from, to));
            }
        }
        Ok(())
    }

    fn entry(&mut self, service: Subject) -> Result<&mut (usize, HealthCounts)> {
        let count = self.services.len();
        if count == SERVICES_MAX && !self.services.contains_key(&service) {
            return Err(exhausted(format!("there are more than {SERVICES_MAX} services")));
        }
        Ok(self.services.entry(service).or_insert((count, HealthCounts::default())))
    }

    /// `was_read` tells a service without instances from one whose instances are unknown.
    fn into_map(self, was_read: impl Fn(&Subject) -> bool) -> ServiceMap {
        let mut map = ServiceMap::default();
        let mut positions = vec![0; self.services.len()];
        for (service, (number, health)) in self.services {
            positions[number] = map.services.len();
            let is_known = health != HealthCounts::default() || was_read(&service);
            map.services.push(Node { service, health: is_known.then_some(health) });
        }

        map.calls =
            self.calls.iter().map(|&(from, to)| Call { from: positions[from], to: positions[to] }).collect();
        map.calls.sort_by_key(|call| (call.from, call.to));
        map
    }
}

/// Returns the services that an instance's SDK has recorded, and those in its attribute.
fn callees(kv: &KeyValue, instance: &Instance) -> Vec<Subject> {
    // Most of the time would otherwise go into decoding each record a second time.
    let has_field = str::from_utf8(&kv.value).is_ok_and(|value| value.contains("\"calls\""));
    let recorded =
        has_field.then(|| Record::read(kv)).flatten().map(|record| record.calls).unwrap_or_default();
    let stated = instance.attrs.get(CALLS_ATTRIBUTE).into_iter().flat_map(|list| list.split(','));

    let subject = |name: &str| {
        // The namespace of a framework may contain a slash.
        let (namespace, service) = name.rsplit_once('/').unwrap_or((&instance.namespace, name));
        let is_valid = !namespace.is_empty() && !service.is_empty() && name.len() <= NAME_BYTES_MAX;
        is_valid.then(|| Subject::service(namespace, service))
    };
    recorded.iter().map(String::as_str).chain(stated.map(str::trim)).filter_map(subject).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    proptest! {
        #[test]
        fn the_map_has_exactly_the_calls_that_the_records_state(
            records in vec(("[a-d]", vec("[a-f]", 0..3), vec("[a-f]", 0..3)), 0..8),
        ) {
            let mut tally = Tally::default();
            let mut expected = BTreeSet::new();
            for (id, (service, recorded, stated)) in records.iter().enumerate() {
                let attrs = json!({ CALLS_ATTRIBUTE: stated.join(" , ") });
                let fields = json!({ "workers": ["w 7 42@ up"], "calls": recorded, "attrs": attrs });
                let value = json!({ "Addr": "h:1", "Metadata": fields }).to_string().into();
                let key = format!("services/default/{service}/{id}").into();
                tally.add(&KeyValue { key, value, lease: 7, ..KeyValue::default() }).unwrap();
                let others = recorded.iter().chain(stated).filter(|callee| *callee != service);
                expected.extend(others.map(|callee| (service, callee)));
            }

            let map = tally.into_map(|service| service.name != "f");

            let name = |position: usize| &map.services[position].service.name;
            let calls = Vec::from_iter(map.calls.iter().map(|call| (name(call.from), name(call.to))));
            prop_assert_eq!(calls, Vec::from_iter(expected));
            for Node { service, health } in &map.services {
                let instances = records.iter().filter(|(name, ..)| *name == service.name).count();
                prop_assert_eq!(health.map(|health| health.up), (service.name != "f").then_some(instances));
            }
        }
    }
}
