//! The state of one xDS stream. Performs no I/O.
//!
//! Each type has at most one response without an acknowledgement, so a slow client receives only the newest state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::messages::{ASSIGNMENT, CLUSTER, DiscoveryRequest, DiscoveryResponse, LISTENER};
use super::resources;
use crate::catalog::{Catalog, Service};
use crate::limits::STRING_BYTES;
use crate::metrics::XDS_REJECTIONS;

/// In the order in which clients need them.
const TYPES: [&str; 3] = [CLUSTER, ASSIGNMENT, LISTENER];
/// A stream with more names of one type is large.
const FEW_NAMES: usize = 16;

#[derive(Default)]
struct Subscription {
    names: BTreeSet<String>,
    is_wildcard: bool,
    /// An empty list means all resources only until the client has named one.
    has_named: bool,
    /// The version of each resource that the client has.
    sent: BTreeMap<String, u64>,
    /// Number of responses, which is also the last nonce.
    responses: u64,
    /// Whether the client has a request without a response.
    is_waiting: bool,
    /// Whether the versions must be compared again.
    may_differ: bool,
}

pub struct Subscriptions {
    catalog: Catalog,
    by_type: [Subscription; 3],
}

impl Subscriptions {
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, by_type: Default::default() }
    }

    pub fn on_request(&mut self, request: DiscoveryRequest) {
        let Some(at) = TYPES.iter().position(|name| *name == request.type_url) else { return };
        let subscription = &mut self.by_type[at];
        // A stale request gets no response. Its names count, because the client has dropped all other resources.
        subscription.is_waiting |=
            subscription.responses == 0 || request.response_nonce == subscription.responses.to_string();
        if let Some(error) = request.error_detail.filter(|_| XDS_REJECTIONS.is_worth_a_log_line()) {
            let error: String = error.message.chars().take(500).collect();
            tracing::warn!(?error, r#type = TYPES[at], "xDS client rejected a response");
        }
        let mut names: BTreeSet<_> = request.resource_names.into_iter().collect();
        subscription.has_named |= !names.is_empty();
        let is_wildcard = (names.remove("*") || !subscription.has_named) && TYPES[at] != ASSIGNMENT;
        subscription.sent.retain(|name, _| is_wildcard || names.contains(name));
        subscription.may_differ |= (&names, is_wildcard) != (&subscription.names, subscription.is_wildcard);
        (subscription.names, subscription.is_wildcard) = (names, is_wildcard);
    }

    pub fn on_change(&mut self) {
        self.by_type.iter_mut().for_each(|subscription| subscription.may_differ = true);
    }

    /// Returns whether [`Self::next_response`] has anything to compare.
    pub fn may_respond(&self) -> bool {
        self.by_type.iter().any(|one| one.is_waiting && one.may_differ)
    }

    pub fn is_large(&self) -> bool {
        self.by_type.iter().any(|one| one.is_wildcard || one.names.len() > FEW_NAMES)
    }

    /// Returns the estimated memory of all names, including those that a wildcard stands for.
    pub fn memory_bytes(&self) -> usize {
        let names = self.by_type.iter().flat_map(|one| one.names.iter().chain(one.sent.keys()));
        names.map(|name| STRING_BYTES + name.len()).sum()
    }

    pub fn next_response(&mut self) -> Option<DiscoveryResponse> {
        (0..TYPES.len()).find_map(|at| self.respond(at))
    }

    fn respond(&mut self, at: usize) -> Option<DiscoveryResponse> {
        let kind = TYPES[at];
        let subscription = &mut self.by_type[at];
        if !subscription.is_waiting || !std::mem::take(&mut subscription.may_differ) {
            return None;
        }
        // Envoy's listeners are its own, so their wildcard is empty.
        let services = select(
            &self.catalog,
            &subscription.names,
            subscription.is_wildcard && kind == CLUSTER,
            kind == ASSIGNMENT,
        )?;
        let version = |service: &Option<Arc<Service>>| match (kind, service) {
            (CLUSTER, Some(service)) => resources::is_grpc(service).into(),
            (ASSIGNMENT, Some(service)) => service.generation,
            _ => 0,
        };
        let changed: Vec<_> = services
            .iter()
            .filter(|(name, service)| subscription.sent.get(*name) != Some(&version(service)))
            .collect();
        let is_first_wildcard = subscription.is_wildcard && subscription.responses == 0;
        if changed.is_empty() && services.len() == subscription.sent.len() && !is_first_wildcard {
            return None;
        }
        subscription.sent.extend(changed.iter().map(|&(name, service)| (name.clone(), version(service))));
        if subscription.sent.len() > services.len() {
            subscription.sent.retain(|name, _| services.contains_key(name));
        }
        subscription.responses += 1;
        subscription.is_waiting = false;
        let nonce = subscription.responses.to_string();
        let resources = match kind {
            CLUSTER => {
                // Envoy does not use a changed cluster before it has received the assignment again.
                let [_, assignments, _] = &mut self.by_type;
                assignments.may_differ |=
                    changed.iter().filter_map(|(name, _)| assignments.sent.remove(*name)).count() > 0;
                services
                    .iter()
                    .map(|(name, service)| resources::cluster(name, version(service) == 1))
                    .collect()
            }
            ASSIGNMENT => changed
                .iter()
                .map(|(name, service)| resources::assignment(name, service.as_deref()))
                .collect(),
            _ => services.keys().map(|name| resources::listener(name)).collect(),
        };
        Some(DiscoveryResponse { version_info: nonce.clone(), resources, type_url: kind.into(), nonce })
    }
}

/// Returns the services by the name of their resource: `SERVICE`, or `NAMESPACE/SERVICE` outside the default namespace.
/// With `needs_view`, leaves out the names whose namespace has no view. With `with_all`, returns `None` in that case.
fn select(
    catalog: &Catalog,
    names: &BTreeSet<String>,
    with_all: bool,
    needs_view: bool,
) -> Option<BTreeMap<String, Option<Arc<Service>>>> {
    let mut services = Vec::new();
    for name in names {
        let (namespace, service) = match name.split_once('/') {
            Some((namespace, service)) => (catalog.find(namespace), service),
            None => (Some(catalog.default_namespace()), name.as_str()),
        };
        let view = namespace.map(|namespace| namespace.view.borrow());
        if needs_view && view.as_ref().is_some_and(|view| !view.is_ready) {
            continue;
        }
        services.push((name.clone(), view.and_then(|view| view.service(service).cloned())));
    }
    for (at, namespace) in catalog.namespaces().iter().enumerate().filter(|_| with_all) {
        let view = Some(namespace.view.borrow()).filter(|view| view.is_ready)?;
        // Lower case, so that an instance with another spelling cannot rename a cluster.
        let name = |key: &String| if at == 0 { key.clone() } else { format!("{}/{key}", namespace.name) };
        let printable =
            view.services.iter().filter(|(key, _)| *key != "*" && !key.contains(char::is_control));
        services.extend(printable.map(|(key, service)| (name(key), Some(service.clone()))));
    }
    Some(services.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use folkmoot_client::recipes::registry::Instance;

    use super::*;
    use crate::catalog::tests::catalog;

    impl Subscriptions {
        /// Returns the number of resources in each response.
        fn drain(&mut self) -> Vec<usize> {
            std::iter::from_fn(|| self.next_response()).map(|response| response.resources.len()).collect()
        }

        fn request(&mut self, kind: &str, nonce: &str, names: &str) -> Vec<usize> {
            let resource_names = names.split_whitespace().map(String::from).collect();
            let type_url = kind.into();
            let response_nonce = nonce.into();
            self.on_request(DiscoveryRequest {
                resource_names,
                type_url,
                response_nonce,
                error_detail: None,
            });
            self.drain()
        }

        fn put(&mut self, namespace: usize, instance: Instance) -> Vec<usize> {
            self.catalog.namespaces()[namespace].view.send_modify(|view| {
                view.apply(1, [instance], &[]);
                view.is_ready = true;
            });
            self.on_change();
            self.drain()
        }
    }

    const NONE: [usize; 0] = [];

    #[test]
    fn a_client_receives_only_changed_assignments_and_only_after_its_acknowledgement() {
        let mut stream = Subscriptions::new(catalog(Vec::new()));
        assert_eq!(stream.request("unknown", "", "a"), NONE);
        assert_eq!(stream.request(ASSIGNMENT, "of an earlier stream", "a b"), [2]);
        assert_eq!(stream.put(0, Instance::new("a", "10.0.0.1:1")), NONE);
        assert_eq!(stream.request(ASSIGNMENT, "0", "a b c"), NONE);
        assert_eq!(stream.request(ASSIGNMENT, "1", "a b"), [1]);
        assert_eq!(stream.request(ASSIGNMENT, "2", "b"), NONE);
        assert_eq!(stream.put(0, Instance::new("c", "10.0.0.1:1")), NONE);
        assert_eq!(stream.request(ASSIGNMENT, "2", "a b"), [1]);
        assert_eq!(stream.request(ASSIGNMENT, "2", "a"), NONE);
        assert_eq!(stream.request(ASSIGNMENT, "3", "a b other/without-view"), [1]);
    }

    #[test]
    fn a_wildcard_waits_for_all_views_and_a_changed_cluster_gets_its_assignment_again() {
        let mut stream = Subscriptions::new(catalog(vec![Instance::new("a", "10.0.0.1:1")]));
        assert_eq!(stream.request(CLUSTER, "", ""), NONE);
        assert_eq!(stream.put(1, Instance::new("b", "10.0.0.1:1")), [2]);
        assert_eq!(stream.request(ASSIGNMENT, "", "a other/b"), [2]);
        assert_eq!(stream.request(ASSIGNMENT, "1", "a other/b"), NONE);
        assert_eq!(stream.put(1, Instance::new("b", "10.0.0.1:1").attr("protocol", "grpc")), [1]);
        assert_eq!(stream.request(ASSIGNMENT, "2", "a other/b"), NONE);
        assert_eq!(stream.request(CLUSTER, "1", ""), [2, 1]);
        assert_eq!(stream.request(CLUSTER, "2", "a"), NONE);
        assert_eq!(stream.request(CLUSTER, "2", ""), NONE);
    }
}
