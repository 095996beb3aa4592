//! The fleet on Consul: instances in the catalog of three servers, and one blocking query for each followed service.
//!
//! A simulated agent sends its queries on one connection, as Consul's agents do. They use a private protocol. The public
//! one that can share a connection is HTTP/2, which Consul offers only with TLS.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_harness::Authority;
use h2::client::SendRequest;
use http::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::model::{Change, Id, Instance, PORT, host_address, host_name, residents_of_host, service_name};
use super::programs::{Agent, CONFIG_FILE, Process, invalid, reserve};
use super::store::{Backoff, Connections, Store, VOTERS, members_for};
use super::tally::Tally;
use crate::scenario::Error;
use crate::wire::{Access, CallError};

/// Consul's limit.
const OPERATIONS_PER_TXN: usize = 64;
/// All simulated agents have the same address, so the limit for one address must not apply.
const CONNECTIONS_MAX: usize = 1_000_000;
const WINDOW_BYTES: u32 = 4 << 20;

#[derive(Debug)]
struct Server {
    https: SocketAddr,
    raft: SocketAddr,
    gossip: SocketAddr,
}

pub struct Consul {
    program: PathBuf,
    work_dir: PathBuf,
    servers: Vec<Server>,
    access: Access,
    connections: Connections<Connection>,
    tally: Arc<Tally>,
}

impl Consul {
    /// Starts three servers. They end when the processes are dropped.
    pub async fn start(
        program: &Path,
        work_dir: &Path,
        tally: Arc<Tally>,
    ) -> Result<(Self, Vec<Process>), Error> {
        let certificates = tempfile::tempdir().map_err(invalid)?;
        let authority = Authority::create(certificates.path(), "authority");
        let issued = authority.issue("server", &["127.0.0.1"]);
        let access = Access::trusting(&authority.certificate()).map_err(invalid)?;

        let mut servers = Vec::new();
        let mut processes = Vec::new();
        for number in 0..VOTERS {
            let [https, raft, gossip] = reserve()?;
            let settings = json!({
                "server": true,
                "bootstrap_expect": VOTERS,
                "ports": {
                    "https": https.port(), "server": raft.port(), "serf_lan": gossip.port(),
                    "serf_wan": -1, "http": -1, "dns": -1,
                },
                "cert_file": issued.certificate,
                "key_file": issued.key,
                "limits": {"http_max_conns_per_client": CONNECTIONS_MAX, "https_handshake_timeout": "60s"},
                // Consul recommends this for production. It gives the same election timeout as Folkmoot's.
                "performance": {"raft_multiplier": 1},
            });
            processes.push(start(program, work_dir, &format!("server-{number}"), &servers, settings)?);
            servers.push(Server { https, raft, gossip });
        }

        let mut connections = Vec::new();
        for (server, process) in servers.iter().zip(&mut processes) {
            let serves = async || {
                let connection = Connection::open(&access, server).await?;
                connection.clone().send(Method::GET, "/v1/catalog/nodes?consistent", None).await?;
                Ok(connection)
            };
            connections.push(process.wait_until(serves).await?);
        }
        let connections = Connections::new(connections);
        Ok((
            Self { program: program.into(), work_dir: work_dir.into(), servers, access, connections, tally },
            processes,
        ))
    }

    async fn get(&self, path: &str) -> Result<Vec<u8>, Error> {
        Ok(self.connections.call(|connection| connection.send(Method::GET, path, None)).await?.body)
    }

    async fn put(&self, path: &str, body: Value) -> Result<(), Error> {
        self.connections.call(|connection| connection.send(Method::PUT, path, Some(body))).await.map(drop)
    }

    /// Follows all services at one server, until an error.
    async fn follow_all(self: &Arc<Self>, server: &Server, services: &[usize]) -> Result<(), Error> {
        let connection = Connection::open(&self.access, server).await?;
        let mut queries = JoinSet::new();
        for service in services {
            queries.spawn(Arc::clone(self).follow(connection.clone(), *service));
        }
        queries.join_next().await.transpose().map_err(invalid)?.transpose().map(drop)
    }

    /// Repeats a blocking query. With `stale`, each server answers from its own state.
    async fn follow(self: Arc<Self>, connection: Connection, service: usize) -> Result<Infallible, Error> {
        let mut subscription = None;
        let mut known = Vec::new();
        let mut index = 0;
        loop {
            let path = format!("/v1/health/service/{}?stale&index={index}", service_name(service));
            let response = connection.clone().send(Method::GET, &path, None).await?;
            let ids = ids(&response.body);
            self.tally.counts().read_bytes += response.body.len();
            self.tally.counts().vanished_in_simulated.check(service, &ids);

            if subscription.is_some() {
                ids.iter().filter(|id| !known.contains(*id)).for_each(|id| self.tally.received(*id));
            }
            subscription.get_or_insert_with(|| self.tally.subscribed());
            known = ids;
            index = response.index;
        }
    }
}

impl Store for Consul {
    const NAME: &str = "Consul";

    async fn leader(&self) -> Result<usize, Error> {
        let address: String =
            serde_json::from_slice(&self.get("/v1/status/leader").await?).map_err(invalid)?;
        let leader = self.servers.iter().position(|server| server.raft.to_string() == address);
        leader.ok_or_else(|| invalid("the cluster has no leader"))
    }

    fn start_agent(&self, name: &str) -> Result<Agent, Error> {
        let [dns, http, gossip] = reserve()?;
        let settings = json!({
            "ports": {"dns": dns.port(), "http": http.port(), "serf_lan": gossip.port()},
            "domain": "folkmoot",
            // With the cache, the agent follows the requested services. Without it, each query would reach a server.
            "dns_config": {"use_cache": true},
        });
        let process = start(&self.program, &self.work_dir, name, &self.servers, settings)?;
        // Current versions of Envoy do not speak the version of xDS that Consul 1.7 has.
        Ok(Agent { process, dns, http, xds: None })
    }

    async fn add_host(&self, host: usize) -> Result<(), Error> {
        let node = host_name(host);
        self.put("/v1/catalog/register", json!({"Node": node, "Address": host_address(host)})).await?;

        for instances in residents_of_host(host).chunks(OPERATIONS_PER_TXN) {
            let set = |instance: &Instance| json!({"Service": {"Verb": "set", "Node": node, "Service": record(*instance, "http")}});
            self.put("/v1/txn", instances.iter().map(set).collect()).await?;
        }
        Ok(())
    }

    /// Entries of the catalog do not expire. Real hosts would add gossip and periodic syncs, which Consul is spared.
    async fn keep_host(&self, _host: usize) {}

    async fn restart_host(self: Arc<Self>, _host: usize) {
        // An agent of Consul writes only the instances that differ from the catalog.
        self.tally.counts().restarted_hosts += 1;
    }

    async fn remove_host(&self, host: usize) -> Result<(), Error> {
        self.put("/v1/catalog/deregister", json!({"Node": host_name(host)})).await
    }

    async fn write(&self, instance: Instance, change: Change) -> Result<(), Error> {
        let node = host_name(instance.host());
        let tag = match change {
            Change::Register => "http",
            Change::Drain => "draining",
            Change::Deregister => {
                return self
                    .put("/v1/catalog/deregister", json!({"Node": node, "ServiceID": instance.name()}))
                    .await;
            }
        };
        // An update of the node would wake the queries of all its services.
        let registration = json!({"Node": node, "SkipNodeUpdate": true, "Service": record(instance, tag)});
        self.put("/v1/catalog/register", registration).await
    }

    async fn list(&self, service: usize) -> Result<Vec<Id>, Error> {
        Ok(ids(&self.get(&format!("/v1/health/service/{}?consistent", service_name(service))).await?))
    }

    async fn simulate_agent(self: Arc<Self>, host: usize, services: Vec<usize>) {
        let mut backoff = Backoff::default();
        for member in members_for(host, VOTERS) {
            if let Err(error) = self.follow_all(&self.servers[member], &services).await {
                self.tally.failed(&error);
            }
            backoff.wait().await;
        }
    }
}

/// Starts a server or an agent, which joins `servers`.
fn start(
    program: &Path,
    work_dir: &Path,
    name: &str,
    servers: &[Server],
    mut settings: Value,
) -> Result<Process, Error> {
    settings["node_name"] = name.into();
    settings["retry_join"] = servers.iter().map(|server| server.gossip.to_string()).collect();
    settings["retry_interval"] = "1s".into();
    settings["disable_update_check"] = true.into();
    let arguments =
        ["agent", "-bind=127.0.0.1", "-data-dir=data", "-log-level=warn", "-config-file", CONFIG_FILE];
    Process::start(program, &arguments, work_dir, Some(&settings))
}

fn record(instance: Instance, tag: &str) -> Value {
    json!({
        "ID": instance.name(),
        "Service": service_name(instance.service),
        "Address": instance.address(),
        "Port": PORT,
        "Tags": [tag],
        "Meta": {"version": "1.2.3"},
    })
}

/// Finds the ids in a list of instances. Parsing all of the JSON would take CPU time from the servers.
fn ids(body: &[u8]) -> Vec<Id> {
    const FIELD: &[u8] = br#""ID":""#;
    let values = memchr::memmem::find_iter(body, FIELD).map(|start| &body[start + FIELD.len()..]);
    values.filter_map(|value| Id::parse(&value[..memchr::memchr(b'"', value)?])).collect()
}

#[derive(Clone)]
struct Connection(SendRequest<Bytes>);

struct Response {
    index: u64,
    body: Vec<u8>,
}

impl Connection {
    async fn open(access: &Access, server: &Server) -> Result<Self, CallError> {
        let socket = access.connect(&server.https.to_string()).await?;
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .handshake(socket)
            .await?;
        // Each open request reports the error of the connection too.
        tokio::spawn(connection);
        Ok(Self(send))
    }

    async fn send(self, method: Method, path: &str, body: Option<Value>) -> Result<Response, CallError> {
        let request = http::Request::builder().method(method).uri(format!("https://127.0.0.1{path}"));
        let request = request.body(()).expect("the paths of this module are valid");
        let (response, mut outgoing) = self.0.ready().await?.send_request(request, body.is_none())?;
        if let Some(body) = body {
            outgoing.send_data(body.to_string().into(), true)?;
        }

        let (head, mut incoming) = response.await?.into_parts();
        let mut body = Vec::new();
        while let Some(chunk) = incoming.data().await.transpose()? {
            incoming.flow_control().release_capacity(chunk.len())?;
            body.extend_from_slice(&chunk);
        }
        if !head.status.is_success() {
            let message = String::from_utf8_lossy(&body).into_owned();
            return Err(CallError::Status { code: head.status.as_u16().into(), message });
        }

        let index = head.headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        Ok(Response { index: index.unwrap_or(0), body })
    }
}
