//! The state of one xDS stream. Performs no I/O.
//!
//! Each type has at most one response without an acknowledgement, so a slow client receives only the newest state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::messages::{ASSIGNMENT, Any, CLUSTER, DiscoveryRequest, DiscoveryResponse, LISTENER};
use super::resources;
use crate::catalog::{Catalog, FOLLOWER_BYTES, Hold, Service};
use crate::limits::{STRING_BYTES, Tenant};
use crate::metrics::XDS_REJECTIONS;

/// A stream with more names of one type is large.
const FEW_NAMES: usize = 16;
/// Limit of a client's error message in the log.
const LOGGED_CHARS_MAX: usize = 500;

/// The services by the name of their resource: `SERVICE`, or `NAMESPACE/SERVICE` outside the default namespace. An
/// unknown service is `None`.
type Selection = BTreeMap<String, Option<Arc<Service>>>;

/// The type of a resource.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Cluster,
    Assignment,
    Listener,
}

impl Kind {
    /// In the order in which clients need them.
    const ALL: [Self; 3] = [Self::Cluster, Self::Assignment, Self::Listener];

    fn type_url(self) -> &'static str {
        match self {
            Self::Cluster => CLUSTER,
            Self::Assignment => ASSIGNMENT,
            Self::Listener => LISTENER,
        }
    }

    /// Returns a number that changes whenever the resource of a service does.
    fn version(self, service: Option<&Service>) -> u64 {
        match (self, service) {
            (Self::Cluster, Some(service)) => resources::is_grpc(service).into(),
            (Self::Assignment, Some(service)) => service.generation,
            _ => 0,
        }
    }

    fn resource(self, name: &str, service: Option<&Service>) -> Any {
        match self {
            Self::Cluster => resources::cluster(name, service.is_some_and(resources::is_grpc)),
            Self::Assignment => resources::assignment(name, service),
            Self::Listener => resources::listener(name),
        }
    }
}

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

impl Subscription {
    /// Records a response with the current versions of `services`, and returns the names whose version has changed.
    /// Returns `None` if the client needs no response.
    fn advance<'a>(&mut self, kind: Kind, services: &'a Selection) -> Option<Vec<&'a String>> {
        let mut changed = Vec::new();
        for (name, service) in services {
            if self.sent.get(name) != Some(&kind.version(service.as_deref())) {
                changed.push(name);
            }
        }

        // The first request for a wildcard gets a response even if there are no resources.
        let is_first_wildcard = self.is_wildcard && self.responses == 0;
        let client_is_current = changed.is_empty() && services.len() == self.sent.len();
        if client_is_current && !is_first_wildcard {
            return None;
        }

        for &name in &changed {
            self.sent.insert(name.clone(), kind.version(services[name].as_deref()));
        }
        if self.sent.len() > services.len() {
            self.sent.retain(|name, _| services.contains_key(name));
        }
        self.responses += 1;
        self.is_waiting = false;
        Some(changed)
    }
}

pub struct Subscriptions {
    catalog: Catalog,
    /// By [`Kind`].
    by_type: [Subscription; 3],
    /// With `--on-demand`, by the name of the resource.
    holds: BTreeMap<String, Hold>,
}

impl Subscriptions {
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, by_type: Default::default(), holds: BTreeMap::new() }
    }

    /// Records the names that a request subscribes to. If it has the newest nonce, its type may get the next response.
    /// Unknown types are ignored.
    pub fn on_request(&mut self, request: DiscoveryRequest) {
        let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.type_url() == request.type_url) else {
            return;
        };
        let subscription = &mut self.by_type[kind as usize];

        // A stale request gets no response. Its names count, because the client has dropped all other resources.
        let is_current =
            subscription.responses == 0 || request.response_nonce == subscription.responses.to_string();
        subscription.is_waiting |= is_current;
        if let Some(error) = request.error_detail
            && XDS_REJECTIONS.is_worth_a_log_line()
        {
            let error: String = error.message.chars().take(LOGGED_CHARS_MAX).collect();
            tracing::warn!(?error, r#type = kind.type_url(), "xDS client rejected a response");
        }

        let mut names: BTreeSet<_> = request.resource_names.into_iter().collect();
        subscription.has_named |= !names.is_empty();
        // An empty list means all resources only until the client has named one. Assignments have no wildcard.
        let has_star = names.remove("*");
        let is_wildcard = (has_star || !subscription.has_named) && kind != Kind::Assignment;

        subscription.sent.retain(|name, _| is_wildcard || names.contains(name));
        subscription.may_differ |= names != subscription.names || is_wildcard != subscription.is_wildcard;
        subscription.names = names;
        subscription.is_wildcard = is_wildcard;
    }

    /// With `--on-demand`, keeps exactly the subscribed services followed. Fails for a wildcard for clusters: all would
    /// load the whole namespace, and a part would make Envoy delete the others.
    pub fn hold_services(&mut self, tenant: &Tenant) -> Result<(), &'static str> {
        if self.catalog.default_namespace().demand.is_none() {
            return Ok(());
        }
        if self.by_type[Kind::Cluster as usize].is_wildcard {
            return Err(
                "an agent with --on-demand does not list all clusters, name them or use an agent without the flag",
            );
        }

        self.holds
            .retain(|name, _| self.by_type.iter().any(|subscription| subscription.names.contains(name)));
        for name in self.by_type.iter().flat_map(|subscription| &subscription.names) {
            if !self.holds.contains_key(name)
                && let Some((namespace, service)) = self.catalog.locate(name)
                && let Some(hold) =
                    namespace.hold(service, |demand| demand.queue(tenant.clone(), "xds", service))
            {
                self.holds.insert(name.clone(), hold);
            }
        }
        Ok(())
    }

    /// Records that a view has changed, so that all types are compared again.
    pub fn on_change(&mut self) {
        for subscription in &mut self.by_type {
            subscription.may_differ = true;
        }
    }

    /// Returns whether [`Self::next_response`] has anything to compare.
    pub fn may_respond(&self) -> bool {
        self.by_type.iter().any(|subscription| subscription.is_waiting && subscription.may_differ)
    }

    /// Returns whether the stream has a wildcard or many names, so that a comparison needs a permit.
    pub fn is_large(&self) -> bool {
        self.by_type
            .iter()
            .any(|subscription| subscription.is_wildcard || subscription.names.len() > FEW_NAMES)
    }

    /// Returns the estimated memory of all names, including those that a wildcard stands for.
    pub fn memory_bytes(&self) -> usize {
        let names = self
            .by_type
            .iter()
            .flat_map(|subscription| subscription.names.iter().chain(subscription.sent.keys()));
        names.map(|name| STRING_BYTES + name.len()).sum::<usize>() + self.holds.len() * FOLLOWER_BYTES
    }

    /// Returns the response of the first type that is due; `None` if the client is up to date or has not acknowledged.
    pub fn next_response(&mut self) -> Option<DiscoveryResponse> {
        Kind::ALL.into_iter().find_map(|kind| self.respond(kind))
    }

    /// Returns the response for one type, if the client waits for one and its resources have changed.
    fn respond(&mut self, kind: Kind) -> Option<DiscoveryResponse> {
        let subscription = &mut self.by_type[kind as usize];
        if !subscription.is_waiting || !subscription.may_differ {
            return None;
        }
        subscription.may_differ = false;

        let services = select(&self.catalog, kind, subscription)?;
        let changed = subscription.advance(kind, &services)?;
        let nonce = subscription.responses.to_string();
        if kind == Kind::Cluster {
            self.resend_assignments(&changed);
        }

        // Only assignments are sent in part.
        let resources = if kind == Kind::Assignment {
            changed.iter().map(|&name| kind.resource(name, services[name].as_deref())).collect()
        } else {
            services.iter().map(|(name, service)| kind.resource(name, service.as_deref())).collect()
        };
        Some(DiscoveryResponse {
            version_info: nonce.clone(),
            resources,
            type_url: kind.type_url().into(),
            nonce,
        })
    }

    /// Marks the assignments of these clusters as not sent. Envoy does not use a changed cluster before it has received
    /// the assignment again.
    fn resend_assignments(&mut self, clusters: &[&String]) {
        let assignments = &mut self.by_type[Kind::Assignment as usize];
        for &name in clusters {
            if assignments.sent.remove(name).is_some() {
                assignments.may_differ = true;
            }
        }
    }
}

/// Returns the services of a subscription. The assignment of an unread service is left out. While a namespace has no
/// view, a wildcard for clusters gets `None`.
fn select(catalog: &Catalog, kind: Kind, subscription: &Subscription) -> Option<Selection> {
    let mut services = Vec::new();
    for name in &subscription.names {
        let Some((namespace, service)) = catalog.locate(name) else {
            services.push((name.clone(), None));
            continue;
        };
        let view = catalog.routed(namespace).view.borrow();
        // A client that has an assignment already keeps it.
        let may_send =
            view.can_answer(service) || (view.has_read(service) && subscription.sent.contains_key(name));
        if kind != Kind::Assignment || may_send {
            services.push((name.clone(), view.service(service).cloned()));
        }
    }

    // Envoy's listeners are its own, so their wildcard is empty.
    let selects_all = subscription.is_wildcard && kind == Kind::Cluster;
    if !selects_all {
        return Some(services.into_iter().collect());
    }

    for (at, namespace) in catalog.namespaces().iter().enumerate() {
        let view = catalog.routed(namespace).view.borrow();
        if !view.is_ready {
            return None;
        }

        let is_default = at == 0;
        // Lower case, so that an instance with another spelling cannot rename a cluster.
        let name = |key: &String| if is_default { key.clone() } else { format!("{}/{key}", namespace.name) };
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
