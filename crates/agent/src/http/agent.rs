//! The reads below `/v1/agent/`. They describe this agent and its own registrations, and need no view.

use std::sync::Arc;

use folkmoot_client::recipes::registry::Instance;
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};

use super::query::{Blocking, Params};
use super::rows::{CheckList, NodeMeta, Rows, node_id};
use super::{Api, JSON, Response, document, render, respond, unknown};
use crate::limits::Account;
use crate::local::LocalServices;
use crate::{Error, Result};

/// The version of Consul whose API the agent follows. Nomad places a job with a service only from 1.8.0 on.
const API_VERSION: &str = "1.15.0";
const REVISION: &str = concat!("folkmoot-", env!("CARGO_PKG_VERSION"));
/// Consul's value for the port of a listener that is off.
const NO_PORT: i32 = -1;

impl Api {
    /// Serves a read of this agent, its services or its checks. `path` is the part after `/v1/agent/`.
    pub(super) async fn read_agent(
        &self,
        path: &[&str],
        params: &Params,
        account: &Account,
    ) -> Result<Response> {
        let list = match path {
            ["self"] => return Ok(document(&self.describe_self(), account)),
            ["service", id @ ..] => return self.read_local_service(&id.join("/"), params, account).await,
            ["services"] => list_services,
            ["checks"] => list_checks,
            _ => return Err(unknown(&["v1"])),
        };

        let local = self.local.clone();
        // An encoder returns a head and a body. These lists need no head: they have no index, and only one status.
        let encode = move || ((), list(&local));
        let ((), body) = self.bodies.encode(account, "/agent", self.local.bytes(), encode).await?;
        Ok(respond(StatusCode::OK, JSON, account.send(body)))
    }

    /// Serves one registration. Blocks while the parameter `hash` is that of the registration.
    async fn read_local_service(&self, id: &str, params: &Params, account: &Account) -> Result<Response> {
        let blocking = Blocking::parse(params)?;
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

    /// Describes a client agent without Connect. The numbers about gossip are constants, for clients that require them.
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
        let tags = json!({
            "build": format!("{API_VERSION}:{REVISION}"), "dc": datacenter, "id": id, "role": "node",
            "segment": "", "vsn": "2", "vsn_min": "2", "vsn_max": "3",
        });
        let member = json!({
            "Name": node, "Addr": address, "Port": 8301, "Tags": tags, "Status": 1,
            "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2,
            "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
        });
        json!({
            "Config": config, "DebugConfig": debug_config, "Member": member, "Meta": NodeMeta::default(),
            "Coord": {"Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.00001},
            "Stats": {"build": {"version": API_VERSION, "revision": REVISION, "prerelease": ""}},
        })
    }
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

fn list_services(local: &LocalServices) -> Vec<u8> {
    render::object(local.ids().into_iter().filter_map(|id| {
        let row = service(local, &local.instance(&id)?);
        Some((id, row))
    }))
}

fn list_checks(local: &LocalServices) -> Vec<u8> {
    let instances = local.ids().into_iter().filter_map(|id| local.instance(&id));
    render::object(instances.flat_map(|instance| {
        let mut rows = Vec::new();
        for mut check in Rows::of_local(&instance).checks(CheckList::Full) {
            check.output = local.output(&check.id).unwrap_or_default();
            rows.push((check.id.clone(), json!(check)));
        }
        rows
    }))
}
