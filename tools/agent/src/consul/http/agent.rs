//! The reads below `/v1/agent/`. They describe this agent and its own registrations, and need no view.

use std::sync::Arc;

use folkmoot_client::recipes::registry::{Health, Instance};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};

use super::paths::unknown;
use super::query::{Blocking, Params};
use super::response::{JSON, Response, TEXT, document, respond};
use super::rows::{Check, CheckList, Rows, node_id};
use super::selection::FilterText;
use super::{Api, render};
use crate::checks::severity;
use crate::consul::filter::{Predicate, shape};
use crate::error::{Error, Result};
use crate::limits::Account;
use crate::local::LocalServices;

/// The version of Consul whose API the agent follows. Nomad places a job with a service only from 1.8.0 on.
const API_VERSION: &str = "1.15.0";
const REVISION: &str = concat!("folkmoot-", env!("CARGO_PKG_VERSION"));
/// Consul's value for the port of a listener that is off.
const NO_PORT: i32 = -1;
/// The port that Consul's servers use among themselves.
const LEADER_PORT: u16 = 8300;

/// Encodes the selected services or checks of this agent.
type List = fn(&LocalServices, Predicate) -> Vec<u8>;

impl Api {
    /// Serves a read of this agent, its services or its checks. `path` is the part after `/v1/agent/`.
    pub(super) async fn read_agent(
        &self,
        path: &[&str],
        params: &Params,
        account: &Account,
    ) -> Result<Response> {
        let (list, shape): (List, _) = match path {
            ["self"] => return Ok(document(&self.describe_self(), account)),
            ["service", id @ ..] => return self.read_local_service(&id.join("/"), params, account).await,
            ["health", "service", selector] => {
                return self.read_local_health(selector, params, account).await;
            }
            ["services"] => (list_services, &shape::SERVICE),
            ["checks"] => (list_checks, &shape::CHECK),
            _ => return Err(unknown(&[&["v1", "agent"], path].concat())),
        };

        let local = self.local.clone();
        // An encoder returns a head and a body. These lists need no head: they have no index, and only one status.
        let encode = move |predicate: Predicate| ((), list(&local, predicate));
        let filter = FilterText::of(params, shape);
        let ((), body) = self.encode_filtered(account, "/agent", self.local.bytes(), filter, encode).await?;
        Ok(respond(StatusCode::OK, JSON, account.send(body)))
    }

    /// Serves one registration. Blocks while the parameter `hash` is that of the registration.
    async fn read_local_service(&self, id: &str, params: &Params, account: &Account) -> Result<Response> {
        let blocking = Blocking::parse(params, &self.config)?;
        let read = || {
            let instance = self.local.instance(id);
            let instance = instance.ok_or_else(|| Error::not_found("unknown service ID on this agent"))?;
            let row = service(&self.local, &instance);
            let hash = format!("{:016x}", xxhash_rust::xxh3::xxh3_64(row.to_string().as_bytes()));
            Result::Ok((row, hash))
        };

        if let Some(known) = params.get("hash") {
            // Each change of the view repeats the comparison, so it compares pointers instead of hashes.
            let definition = || self.local.definition(id).as_ref().map(Arc::downgrade).unwrap_or_default();
            let before = definition();
            let (_, hash) = read()?;
            if hash == known {
                let view = &self.catalog.default_namespace().view;
                blocking.wait_until(view, |_| !definition().ptr_eq(&before)).await;
            }
        }

        let (mut row, hash) = read()?;
        row["ContentHash"] = json!(hash);
        let mut response = document(&row, account);
        let header = HeaderValue::try_from(hash).expect("a hash has only hexadecimal digits");
        response.headers_mut().insert("x-consul-contenthash", header);
        Ok(response)
    }

    /// Serves `agent/health/service/`, followed by `id/ID` or `name/NAME`. The status of the response is the worst health.
    async fn read_local_health(
        &self,
        selector: &str,
        params: &Params,
        account: &Account,
    ) -> Result<Response> {
        let Some((kind @ ("id" | "name"), wanted)) =
            selector.split_once('/').filter(|(_, text)| !text.is_empty())
        else {
            return Err(Error::invalid("missing id/ID or name/NAME at the end of the path"));
        };
        let is_by_id = kind == "id";
        let wanted = wanted.to_owned();
        let local = self.local.clone();

        let encode = move || {
            let has_name =
                |id: &String| local.definition(id).is_some_and(|one| one.instance.service == wanted);
            let ids = if is_by_id {
                vec![wanted.clone()]
            } else {
                local.ids().into_iter().filter(has_name).collect()
            };
            let mut healths = Vec::new();
            let instances =
                ids.iter().filter_map(|id| local.instance(id)).inspect(|one| healths.push(one.health));
            let mut rows = instances.map(|instance| health_row(&local, &instance));
            let body = if is_by_id { json!(rows.next()).to_string().into() } else { render::list(rows) };
            (healths.into_iter().max_by_key(|health| severity(*health)), body)
        };
        let bytes = if is_by_id { 0 } else { self.local.bytes() };
        let (worst, body) = self.bodies.encode(account, "/agent", bytes, encode).await?;

        let (status, word) = match worst {
            Some(health) => aggregated_status(health),
            None if is_by_id => return Err(Error::not_found("unknown service ID on this agent")),
            None => (StatusCode::NOT_FOUND, "critical"),
        };
        Ok(match params.get("format") {
            Some("text") => respond(status, TEXT, word),
            _ => respond(status, JSON, account.send(body)),
        })
    }

    /// Returns the address of the leader. Clients only test that there is one, and discovery works without one.
    pub(super) fn leader(&self) -> String {
        let host = &self.local.address;
        if host.contains(':') { format!("[{host}]:{LEADER_PORT}") } else { format!("{host}:{LEADER_PORT}") }
    }

    /// Describes a client agent without Connect.
    fn describe_self(&self) -> Value {
        let LocalServices { node, address, .. } = &*self.local;
        let datacenter = self.local.datacenter();
        let id = node_id(node);
        let dns = self.config.dns_listen.0;
        let dns_urls: Vec<_> =
            dns.iter().flat_map(|at| [format!("tcp://{at}"), format!("udp://{at}")]).collect();

        let config = json!({
            "Datacenter": datacenter, "PrimaryDatacenter": datacenter, "NodeName": node, "NodeID": id,
            "Revision": REVISION, "Server": false, "Version": API_VERSION,
        });
        let debug_config = json!({
            "Datacenter": datacenter, "NodeName": node, "AdvertiseAddrLAN": address,
            "ConnectEnabled": false, "GRPCPort": NO_PORT, "GRPCTLSPort": NO_PORT,
            "DNSAddrs": dns_urls, "DNSPort": dns.map_or(NO_PORT, |at| at.port().into()),
            "DNSDomain": format!("{}.", self.config.dns_domain.trim_end_matches('.')),
        });
        let member = member(node, address, datacenter);
        let meta = Rows::of_local(&self.local.node_record()).node_meta();
        json!({
            "Config": config, "DebugConfig": debug_config, "Member": member, "Meta": meta,
            "Coord": {"Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.00001},
            "Stats": {
                "build": {"version": API_VERSION, "revision": REVISION, "prerelease": ""},
                "consul": {"leader_addr": self.leader(), "server": "false"},
            },
        })
    }
}

/// Describes a running agent. The numbers about gossip are constants, for clients that require them.
pub fn member(node: &str, address: &str, datacenter: &str) -> Value {
    let tags = json!({
        "build": format!("{API_VERSION}:{REVISION}"), "dc": datacenter, "id": node_id(node), "role": "node",
        "segment": "", "vsn": "2", "vsn_min": "2", "vsn_max": "3",
    });
    json!({
        "Name": node, "Addr": address, "Port": 8301, "Tags": tags, "Status": 1,
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2,
        "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
    })
}

fn aggregated_status(health: Health) -> (StatusCode, &'static str) {
    match health {
        Health::Up => (StatusCode::OK, "passing"),
        Health::Degraded => (StatusCode::TOO_MANY_REQUESTS, "warning"),
        Health::Maintenance => (StatusCode::SERVICE_UNAVAILABLE, "maintenance"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "critical"),
    }
}

fn health_row(local: &LocalServices, instance: &Instance) -> Value {
    let rows = Rows::of_local(instance);
    let mut checks = rows.registered_node_checks();
    checks.extend(rows.checks(CheckList::Full));
    let checks = Vec::from_iter(with_output(local, checks).into_iter().map(|(_, row)| row));
    let (_, word) = aggregated_status(instance.health);
    json!({"AggregatedStatus": word, "Service": service(local, instance), "Checks": checks})
}

/// Returns the id and the row of each check, with the note of its last heartbeat.
fn with_output(local: &LocalServices, checks: Vec<Check>) -> Vec<(String, Value)> {
    let mut rows = Vec::new();
    for mut check in checks {
        check.output = local.output(&check.id).unwrap_or_default();
        rows.push((check.id.clone(), json!(check)));
    }
    rows
}

/// Returns the row of an instance, as the endpoints below `/v1/agent/` show it.
fn service(local: &LocalServices, instance: &Instance) -> Value {
    let rows = Rows::of_local(instance);
    let mut service = rows.service();
    // Nomad registers a service again and again while this row differs from its request.
    if !rows.has_own_address() {
        service.address = "";
    }

    let mut row = json!(service);
    row["Datacenter"] = json!(local.datacenter());
    row
}

fn list_services(local: &LocalServices, predicate: Predicate) -> Vec<u8> {
    render::object(local.ids().into_iter().filter_map(|id| {
        let row = service(local, &local.instance(&id)?);
        predicate.accepts(&row).then_some((id, row))
    }))
}

fn list_checks(local: &LocalServices, predicate: Predicate) -> Vec<u8> {
    let instances = local.ids().into_iter().filter_map(|id| local.instance(&id));
    let of_node = with_output(local, Rows::of_local(&local.node_record()).registered_node_checks());
    let of_instances =
        instances.flat_map(|instance| with_output(local, Rows::of_local(&instance).checks(CheckList::Full)));
    render::object(of_node.into_iter().chain(of_instances).filter(|(_, row)| predicate.accepts(row)))
}
