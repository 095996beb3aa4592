//! Keeps a Service without a selector, and its EndpointSlices, for each selected service.
//!
//! Each round lists the objects that have the link's id as a label, and changes no others. An update requires the
//! resource version that was listed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use folkmoot_client::Leadership;
use folkmoot_client::recipes::registry::Instance;
use folkmoot_kubernetes::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::slices::{
    self, LINK_LABEL, LINK_MANAGER, MAIN_PORT, MANAGER_LABEL, Metadata, SERVICE_LABEL, Slice,
};
use crate::state::{Knowledge, Omitted, State, now_ms};
use crate::status::short_hash;
use crate::{Error, Kubernetes, Link, Result};

const ID_LABEL: &str = "folkmoot.io/link-id";
/// Changes that come within this time share a round.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// Longest time without a round, which also repairs the changes of other clients.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Limits for one Service. Anyone who can register an instance chooses its ports, and each set of ports needs a slice.
const SERVICE_PORTS_MAX: usize = 32;
const SLICES_MAX: usize = 1000;
/// Limit of all objects with the link's label.
const OBJECTS_MAX: usize = 100_000;

pub(crate) struct Writer<'a> {
    pub link: &'a Link,
    pub id: &'a str,
    pub kubernetes: &'a Kubernetes,
    pub leadership: &'a Leadership,
    pub state: &'a State,
}

/// The link's objects for one service.
#[derive(Default)]
struct Objects {
    service: Option<Value>,
    slices: BTreeMap<String, Slice>,
}

impl Writer<'_> {
    pub async fn run(self) -> Infallible {
        let mut pause = ROUND_PAUSE;
        loop {
            sleep(pause).await;
            self.state.source.lock().take_changed();
            let outcome = self.round().await;
            self.state.destination.lock().note_outcome(&outcome);

            pause = if outcome.is_ok() { ROUND_PAUSE } else { RETRY_PAUSE };
            if outcome.is_ok() {
                let _ = timeout(ROUND_INTERVAL, self.wait_for_change()).await;
            }
        }
    }

    async fn wait_for_change(&self) {
        while self.state.source.lock().take_changed().is_empty() {
            self.state.has_changed.notified().await;
        }
    }

    async fn round(&self) -> Result<()> {
        let start_ms = now_ms();
        let knowledge = self.state.source.lock().knowledge(start_ms);
        // Kubernetes has no state for a last resort, so the endpoints stay as they are.
        if matches!(knowledge, Knowledge::Unread | Knowledge::Unreachable) {
            return Ok(());
        }

        let mut owned = self.list_owned().await?;
        let mut omitted = Omitted::default();
        // The failure of one service must not delay the others.
        let mut outcome = Ok(());
        for service in &self.link.services {
            let objects = owned.remove(service).unwrap_or_default();
            let instances = match knowledge {
                Knowledge::Expired => Vec::new(),
                _ => self.instances(service, &mut omitted),
            };
            outcome = outcome.and(self.publish(service, &instances, objects, &mut omitted).await);
        }
        for objects in owned.into_values() {
            outcome = outcome.and(self.withdraw(objects).await);
        }

        outcome?;
        let source = self.state.source.lock();
        let mut destination = self.state.destination.lock();
        destination.note_round(start_ms, &source, &omitted);
        if knowledge == Knowledge::Expired {
            destination.instances = 0;
        }
        Ok(())
    }

    /// Returns the link's objects, by the name of their Service.
    async fn list_owned(&self) -> Result<BTreeMap<String, Objects>> {
        let selector = format!("{ID_LABEL}={}", self.id);
        let mut owned = BTreeMap::<String, Objects>::new();
        let mut count = 0;
        let mut count_one = || {
            count += 1;
            if count > OBJECTS_MAX {
                return Err(Error::Failed(format!("too many objects have the label {selector}")));
            }
            Ok(())
        };

        let take_service = |service: Value| {
            let name = service["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            // Whoever has added a selector has taken the Service over, and `kubectl apply` keeps the link's labels.
            if service["spec"]["selector"].is_null() {
                owned.entry(name).or_default().service = Some(service);
            }
            count_one()
        };
        self.kubernetes.list(&self.kubernetes.services_path(), &selector, take_service).await?;

        let take_slice = |slice: Slice| {
            let service = slice.metadata.labels.get(SERVICE_LABEL).cloned().unwrap_or_default();
            owned.entry(service).or_default().slices.insert(slice.metadata.name.clone(), slice);
            count_one()
        };
        self.kubernetes.list(&self.kubernetes.slices_path(), &selector, take_slice).await?;
        Ok(owned)
    }

    /// Returns the instances of a service that can be endpoints, and records the others.
    fn instances(&self, service: &str, omitted: &mut Omitted) -> Vec<(IpAddr, Instance)> {
        let source = self.state.source.lock();
        let mut instances = Vec::new();
        for (name, original) in source.below(&format!("{service}/")) {
            let usable = original.as_ref().map_err(|reason| *reason).and_then(|instance| {
                slices::endpoint_address(instance).map(|ip| (ip, Instance::clone(instance)))
            });
            match usable {
                Ok(endpoint) => instances.push(endpoint),
                Err(reason) => _ = omitted.instances.insert(name.clone(), reason.to_owned()),
            }
        }
        instances
    }

    /// Makes the objects of one service match its instances. Its Service stays while it has none, and keeps its IP.
    async fn publish(
        &self,
        name: &str,
        instances: &[(IpAddr, Instance)],
        objects: Objects,
        omitted: &mut Omitted,
    ) -> Result<()> {
        let mut omit_all = |reason: &str| {
            for (_, instance) in instances {
                omitted.instances.insert(format!("{name}/{}", instance.id), reason.to_owned());
            }
        };

        let service = match self.publish_service(name, instances, objects.service).await {
            // Slices for somebody else's Service would divert its traffic.
            Err(Error::Refused(reason)) => {
                omit_all(&reason);
                None
            }
            service => service?,
        };

        let mut surplus = objects.slices;
        if let Some(service) = service {
            let port_names = port_names(&service);
            let wanted = slices::slices_of(instances, &port_names);
            if wanted.len() > SLICES_MAX {
                omit_all("the instances have too many different ports, so the Service isn't updated");
                return Ok(());
            }
            for (_, instance) in instances {
                if let Some(port) = unpublished_port(instance, &port_names) {
                    let reason =
                        format!("its port {port:?} needs a DNS label as its name, and a number of its own");
                    omitted.instances.insert(format!("{name}/{}", instance.id), reason);
                }
            }
            for slice in wanted {
                let slice_name = format!("{name}-{}", short_hash(&format!("{} {}", self.id, slice.group)));
                let stored = surplus.remove(&slice_name);
                self.publish_slice(&service, &slice_name, slice, stored).await?;
            }
        }
        // Only now, so that the Service never lacks endpoints while they move to another slice.
        self.withdraw(Objects { service: None, slices: surplus }).await
    }

    /// Creates a Service or adds the ports that it lacks, and returns it. It can't be created before it has a port.
    ///
    /// # Errors
    /// [`Error::Refused`] if the link may not have a Service with this name.
    async fn publish_service(
        &self,
        name: &str,
        instances: &[(IpAddr, Instance)],
        stored: Option<Value>,
    ) -> Result<Option<Value>> {
        let is_new = stored.is_none();
        let mut service = stored.unwrap_or_else(|| {
            json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"name": name, "labels": self.labels()},
                "spec": {"ipFamilyPolicy": "PreferDualStack", "ports": []},
            })
        });
        if !add_ports(&mut service, instances) {
            return Ok((!is_new).then_some(service));
        }
        if !is_new {
            let path = format!("{}/{name}", self.kubernetes.services_path());
            return self.call(Method::PUT, &path, &service).await.map(Some);
        }

        match self.call(Method::POST, &self.kubernetes.services_path(), &service).await {
            Err(Error::Kubernetes(error)) if error.status == Some(StatusCode::CONFLICT) => {
                Err(Error::Refused("a Service with this name exists, and isn't this link's".into()))
            }
            Err(Error::Kubernetes(error)) if error.status == Some(StatusCode::UNPROCESSABLE_ENTITY) => {
                Err(Error::Refused(error.to_string()))
            }
            created => created.map(Some),
        }
    }

    async fn publish_slice(
        &self,
        service: &Value,
        name: &str,
        wanted: slices::WantedSlice,
        stored: Option<Slice>,
    ) -> Result<()> {
        if stored
            .as_ref()
            .is_some_and(|slice| slice.endpoints == wanted.endpoints && slice.ports == wanted.ports)
        {
            return Ok(());
        }

        let owner = &service["metadata"];
        let mut labels = self.labels();
        labels[SERVICE_LABEL] = owner["name"].clone();
        labels[MANAGER_LABEL] = json!(LINK_MANAGER);
        let mut slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": name,
                "labels": labels,
                "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": owner["name"], "uid": owner["uid"]}],
            },
            "addressType": wanted.address_type,
            "ports": wanted.ports,
            "endpoints": wanted.endpoints,
        });

        let path = self.kubernetes.slices_path();
        let Some(stored) = stored else { return self.call(Method::POST, &path, &slice).await.map(drop) };
        slice["metadata"]["resourceVersion"] = json!(stored.metadata.resource_version);
        self.call(Method::PUT, &format!("{path}/{name}"), &slice).await.map(drop)
    }

    /// Deletes objects, unless they have changed since they were listed.
    async fn withdraw(&self, objects: Objects) -> Result<()> {
        let service =
            objects.service.and_then(|service| serde_json::from_value(service["metadata"].clone()).ok());
        let slices =
            objects.slices.into_values().map(|slice| (self.kubernetes.slices_path(), slice.metadata));
        let service = service.map(|metadata: Metadata| (self.kubernetes.services_path(), metadata));

        for (path, metadata) in slices.chain(service) {
            let options =
                json!({"preconditions": {"uid": metadata.uid, "resourceVersion": metadata.resource_version}});
            match self.call(Method::DELETE, &format!("{path}/{}", metadata.name), &options).await {
                Err(Error::Kubernetes(error)) if error.status == Some(StatusCode::NOT_FOUND) => {}
                outcome => _ = outcome?,
            }
        }
        Ok(())
    }

    fn labels(&self) -> Value {
        json!({"app.kubernetes.io/managed-by": "folkmoot", LINK_LABEL: self.link.name, ID_LABEL: self.id})
    }

    /// Sends a change, unless the leadership may have passed to another replica.
    async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value> {
        self.leadership.check()?;
        Ok(self.kubernetes.api.call(method, path, Some(body)).await?)
    }
}

fn port_names(service: &Value) -> Vec<String> {
    let ports = service["spec"]["ports"].as_array().into_iter().flatten();
    ports.filter_map(|port| Some(port["name"].as_str()?.to_owned())).collect()
}

/// Returns the name of a port that callers can't reach through the Service, not even under another name.
fn unpublished_port<'a>(instance: &'a Instance, port_names: &[String]) -> Option<&'a String> {
    let is_published = |number: u16| {
        slices::ports_of(instance)
            .any(|(name, port)| port == number && port_names.iter().any(|known| known == name))
    };
    instance.ports.iter().find(|(_, number)| !is_published(**number)).map(|(name, _)| name)
}

/// Adds the ports of the instances that a Service lacks, and returns whether there were any.
///
/// A port gets the lowest number that an instance has for it. It keeps that number, because callers depend on it.
fn add_ports(service: &mut Value, instances: &[(IpAddr, Instance)]) -> bool {
    let mut lowest = BTreeMap::new();
    for (name, port) in instances.iter().flat_map(|(_, instance)| slices::ports_of(instance)) {
        let is_named = name != MAIN_PORT;
        let number = lowest.entry((is_named, name)).or_insert(port);
        *number = port.min(*number);
    }

    let Some(ports) = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return false };
    let ports_before = ports.len();
    for ((_, name), number) in lowest {
        let is_taken = ports.iter().any(|port| port["name"] == name || port["port"] == number);
        if !is_taken && ports.len() < SERVICE_PORTS_MAX {
            ports.push(json!({"name": name, "port": number}));
        }
    }
    ports.len() > ports_before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_gains_ports_and_keeps_their_numbers() {
        let at = |port: u16| Instance::new("api", format!("10.0.0.1:{port}"));
        let add = |service: &mut Value, instances: Vec<Instance>| {
            add_ports(service, &Vec::from_iter(instances.into_iter().map(|one| ([10, 0, 0, 1].into(), one))))
        };
        let mut service = json!({"spec": {"ports": []}});

        assert!(add(&mut service, vec![at(8081), at(8080).port_named("alias", 8080)]));
        assert!(!add(&mut service, vec![at(80).port_named("Not a label", 81)]));
        assert!(add(&mut service, vec![at(80).port_named("admin", 9000)]));

        let ports = json!([{"name": "default", "port": 8080}, {"name": "admin", "port": 9000}]);
        assert_eq!(service["spec"]["ports"], ports);
        let names = port_names(&service);
        assert_eq!(
            unpublished_port(&at(8080).port_named("alias", 8080).port_named("admin", 1), &names),
            None
        );
        assert!(unpublished_port(&at(80).port_named("Not a label", 81), &names).is_some());
    }
}
