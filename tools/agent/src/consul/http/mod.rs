//! The HTTP API: the discovery subset of Consul's, Prometheus' targets, metrics and health.
//!
//! A listing that breaks off never looks complete, and an invalid token file grants nothing.

mod access;
mod agent;
mod bodies;
mod fresh;
mod keys;
mod kv;
mod leave;
mod listing;
mod metrics;
mod nodes;
mod on_demand;
mod operator;
mod query;
mod render;
mod rows;
mod scopes;
mod selection;
mod sessions;
mod token_file;
mod txn;

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client::Client;
use folkmoot_client::recipes::registry::Health;
use folkmoot_tls::Acceptor;
use http::header::{ALLOW, CONTENT_TYPE, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

use self::access::Access;
use self::bodies::{Bodies, Head};
use self::query::{Blocking, Params};
use self::render::{Format, NodePart, Read};
use self::scopes::Scopes;
use self::selection::FilterText;
use crate::catalog::{Catalog, Namespace, View};
use crate::config::Config;
use crate::consul::filter::Predicate;
use crate::definition::node::{NODE_FROM_API, is_node};
use crate::definition::{Check, Definition, Fields, outside};
use crate::error::{Error, Result};
use crate::limits::{Account, Charge, FairQueue, STRING_BYTES, Tenant, Width, family};
use crate::listener::Listener;
use crate::local::LocalServices;
use crate::metrics::{HTTP_ERRORS, HTTP_REQUESTS, RELOAD_FAILURES};

const BODY_BYTES_MAX: usize = 64 << 10;
/// Longer than the 90 s for which Go's client keeps an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// Limit for receiving a body, and for a consistent read.
const STEP_TIME_MAX: Duration = Duration::from_secs(10);
/// A request keeps its target up to this often: as received, decoded, and escaped in the keys of its slots.
const TARGET_COPIES: usize = 8;
/// Consistent reads in progress. Each can load a whole namespace.
const CONSISTENT_READS: Width = Width { subject: 1, tenant: 2, all: 2 };
/// Changes of registrations in progress. They wait for one disk.
const CHANGES: Width = Width { subject: 16, tenant: 32, all: 64 };
/// Estimated memory of a change of keys or sessions while it waits, without its body.
const KV_TASK_BYTES: usize = 16 << 10;
/// Changes of outside nodes in progress. Those of one node would only conflict.
const CATALOG_CHANGES: Width = Width { subject: 1, tenant: 2, all: 4 };
/// Most parts into which a path is split. The last one can be an id with slashes.
const PATH_PARTS_MAX: usize = 5;
const METRICS_TEXT: &str = "text/plain; version=0.0.4";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

type Body = UnsyncBoxBody<Bytes, Error>;
type Response = http::Response<Body>;

pub struct Api {
    pub config: Config,
    pub catalog: Catalog,
    pub local: Arc<LocalServices>,
    pub access: Access,
    client: Client,
    keys: watch::Sender<keys::Keys>,
    /// `None` without `--kv-writes`.
    kv: Option<Arc<crate::consul::kv::Store>>,
    bodies: Arc<Bodies>,
    consistent_reads: FairQueue,
    large_listings: FairQueue,
    changes: FairQueue,
    catalog_changes: FairQueue,
    status_reads: FairQueue,
    departure: leave::Departure,
}

fn respond(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let body = Full::<Bytes>::new(body.into()).map_err(|never| -> Error { match never {} });
    let mut response = Response::new(body.boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns a JSON response, whose memory is charged to the connection until it is sent.
fn document(json: &Value, account: &Account) -> Response {
    respond(StatusCode::OK, JSON, account.charged(json.to_string().into()))
}

/// Responds to `OPTIONS`, or to a method that is not among the `allowed` ones of an endpoint.
fn list_methods(method: &Method, allowed: &'static str) -> Response {
    let mut response = if method == Method::OPTIONS {
        respond(StatusCode::OK, TEXT, "")
    } else {
        HTTP_ERRORS.add(1);
        respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, format!("method not allowed allowed={allowed}\n"))
    };
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Redirects a path with repeated slashes, as Consul does. Applications rely on that for keys such as `/app/port`.
/// Returns `None` for any other path.
fn redirect(uri: &Uri) -> Option<Response> {
    if !uri.path().starts_with("/v1/") || !uri.path().contains("//") {
        return None;
    }

    let mut target = uri.path().as_bytes().to_vec();
    target.dedup_by(|next, previous| *next == b'/' && *previous == b'/');
    if let Some(query) = uri.query() {
        target.push(b'?');
        target.extend(query.bytes());
    }

    let mut response = respond(StatusCode::MOVED_PERMANENTLY, TEXT, "");
    response.headers_mut().insert(LOCATION, target.try_into().ok()?);
    Some(response)
}

/// Adds the headers that repeat the mode of a read of the catalog.
fn with_consistency(mut response: Response, params: &Params) -> Response {
    let mode = ["consistent", "stale"].into_iter().find(|mode| params.has(mode)).unwrap_or("leader");
    response.headers_mut().insert("x-consul-effective-consistency", HeaderValue::from_static(mode));
    if params.has("cached") {
        response.headers_mut().insert("x-cache", HeaderValue::from_static("MISS"));
    }
    response
}

/// Returns whether the agent serves a path, and Consul allows only GET for it.
fn is_read_only(path: &[&str]) -> bool {
    matches!(
        path,
        ["v1", "catalog", "services" | "service" | "datacenters" | "nodes" | "node" | "node-services", ..]
            | ["v1", "health", "service" | "checks" | "state" | "node", ..]
            | ["v1", "agent", "self" | "services" | "service" | "checks" | "members" | "health", ..]
            | ["v1", "status", "leader" | "peers"]
            | ["v1", "agent", "metrics"]
            | ["v1", "operator", "raft", "configuration"]
            | ["v1", "operator", "autopilot", "health"]
            | ["v1", "coordinate", "nodes" | "node" | "datacenters", ..]
    )
}

/// Returns whether a path changes a registration, and so allows only PUT.
fn is_write(path: &[&str]) -> bool {
    matches!(
        path,
        ["v1", "agent", "check", ..]
            | ["v1", "agent", "maintenance" | "reload" | "leave"]
            | ["v1", "catalog", "register" | "deregister"]
            | ["v1", "agent", "service", "register" | "deregister" | "maintenance", ..]
    )
}

/// Returns the methods of an endpoint for keys or sessions; `None` for any other path.
fn kv_methods(path: &[&str]) -> Option<&'static str> {
    match path {
        ["v1", "kv", ..] => Some("OPTIONS,GET,PUT,DELETE"),
        ["v1", "txn"] | ["v1", "session", "create" | "renew" | "destroy", ..] => Some("OPTIONS,PUT"),
        ["v1", "session", "info" | "list" | "node", ..] => Some("OPTIONS,GET"),
        _ => None,
    }
}

/// Returns the estimated memory of the target and the headers of a request.
fn head_bytes(request: &Request<Incoming>) -> usize {
    let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers().iter();
    let header_bytes: usize =
        headers.map(|(name, value)| 2 * STRING_BYTES + name.as_str().len() + value.len()).sum();
    TARGET_COPIES * target_bytes + header_bytes
}

/// Adds the headers of a blocking query.
fn indexed(mut response: Response, index: u64, namespace: &Namespace, service: Option<&str>) -> Response {
    let view = namespace.view.borrow();
    let knows_leader = if view.stale_since_for(service).is_none() { "true" } else { "false" };

    let headers = response.headers_mut();
    headers.insert("x-consul-index", index.into());
    headers.insert("x-consul-lastcontact", (view.age(service).as_millis() as u64).into());
    headers.insert("x-consul-knownleader", HeaderValue::from_static(knows_leader));
    response
}

/// Fails until the view has been filled from the store or from the cache.
fn require_view(namespace: &Namespace) -> Result<()> {
    if namespace.view.borrow().is_ready {
        return Ok(());
    }
    let text =
        format!("the agent has not read the registry from the store yet namespace={:?}", namespace.name);
    Err(Error::unavailable(text))
}

/// Encodes the current result of a read of the catalog.
fn encode_view(
    read: &Read,
    view: &watch::Receiver<View>,
    nodes: Option<&Namespace>,
    predicate: Predicate,
) -> (Head, Vec<u8>) {
    let view = view.borrow();
    let mut index = read.index(&view);
    let mut records = Vec::new();
    if let Some(nodes) = nodes {
        let nodes = nodes.view.borrow();
        index += nodes.index;
        records = read.select(&nodes);
    }
    let services = read.select(&view);
    // The service may have been dropped for lack of room during the wait.
    let is_known = read.service.as_ref().is_none_or(|name| view.can_answer(name));
    let status = if is_known { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // The borrow would block updates of the view during the encoding.
    drop(view);

    let body = read.encode(&services, &records, predicate);
    // Gateways watch the list of names to learn of new instances too, which works in Consul.
    let signal = if read.format == Format::Names { index } else { 0 };
    (Head::new(status, index, &body).waking_on(signal), body)
}

/// Returns the error for a path that is not served: 501 within Consul's API, and otherwise 404.
fn unknown(path: &[&str]) -> Error {
    let text = match path {
        ["v1", "acl", ..] | ["v1", "agent", "token", ..] => "the ACL API is left out, use --http-token-file",
        ["v1", "query", ..] => "prepared queries are left out, use health/service with a filter",
        ["v1", "agent", "metrics"] => "metrics in JSON are left out, add ?format=prometheus",
        ["v1", "event", ..] => "events are left out, write a key and watch it",
        ["v1", "connect" | "config" | "discovery-chain", ..]
        | ["v1", "agent" | "catalog" | "health", "connect" | "ingress" | "gateway-services", ..] => {
            "Connect, the service mesh, is left out"
        }
        ["v1", ..] => "not in the agent's subset of Consul's API",
        _ => {
            return Error::not_found(
                "unknown path, try /v1/catalog/services, /prometheus/targets or /metrics",
            );
        }
    };
    Error::new(StatusCode::NOT_IMPLEMENTED, format!("{text}, see docs/reference/agent.md"))
}

/// Returns whether a tenant stands for all applications of this host that send no token.
fn is_this_host(tenant: &Tenant) -> bool {
    // A tenant's IPv6 address is already reduced to its network, so `::1` appears as `::`.
    matches!(tenant, Tenant::Address(ip) if *ip == Ipv4Addr::LOCALHOST || ip.is_unspecified())
}

/// Reads the body of a request, and charges its memory. Fails if it is broken or too slow, and with `advice` if it is
/// too large.
async fn read_body(
    mut body: Incoming,
    bytes_max: usize,
    advice: &str,
    charge: &mut Charge,
) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut length = 0;
    // A large body is read to its end, because the client would otherwise get a reset instead of the error.
    let read = async {
        while let Some(frame) = body.frame().await {
            let data = frame.ok()?.into_data().unwrap_or_default();
            length += data.len();
            if length <= bytes_max {
                bytes.extend_from_slice(&data);
            }
            charge.set(bytes.capacity());
        }
        Some(())
    };

    let is_complete = matches!(timeout(STEP_TIME_MAX, read).await, Ok(Some(())));

    if length > bytes_max {
        // Vault and OpenTofu recognise the words "is too large".
        let text = format!("body is too large, {advice} limit_bytes={bytes_max}");
        return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    if !is_complete {
        return Err(Error::invalid("body incomplete"));
    }
    Ok(bytes)
}

impl Api {
    pub fn new(config: Config, client: Client, catalog: Catalog, local: Arc<LocalServices>) -> Result<Self> {
        let access = Access::new(&config)?;
        let kv = crate::consul::kv::Store::new(&config, &client, &local).map(Arc::new);
        Ok(Self {
            config,
            catalog,
            local,
            access,
            client,
            keys: watch::Sender::new(keys::Keys::new(kv.is_some())),
            kv,
            bodies: Bodies::new(),
            consistent_reads: FairQueue::new(CONSISTENT_READS),
            large_listings: FairQueue::new(listing::LARGE_LISTINGS),
            changes: FairQueue::new(CHANGES),
            catalog_changes: FairQueue::new(CATALOG_CHANGES),
            status_reads: FairQueue::new(operator::STATUS_READS),
            departure: leave::Departure::default(),
        })
    }

    /// Serves the connections of a listener, and follows the keys below `--kv-prefix`, for the life of the agent.
    pub async fn serve(self: Arc<Self>, listener: Listener, acceptor: Acceptor) {
        let api = self.clone();
        let connection = |stream, account: Account| async move {
            let service = hyper::service::service_fn(|request| api.clone().handle(request, account.clone()));
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_MAX)
                .max_buf_size(api.config.http_max_header_bytes)
                .title_case_headers(true);
            // An error ends only this connection.
            let _ = builder.serve_connection(TokioIo::new(stream), service).await;
        };
        tokio::join!(self.follow_keys(), listener.serve(acceptor, connection));
    }

    /// Keeps the sessions alive, and ends the failed ones, for the life of the agent.
    pub async fn maintain_sessions(self: Arc<Self>) {
        match &self.kv {
            Some(store) => store.maintain().await,
            None => std::future::pending().await,
        }
    }

    /// Answers a request. An error becomes a response in plain text.
    async fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        account: Account,
    ) -> std::result::Result<Response, Infallible> {
        HTTP_REQUESTS.add(1);
        let _head_charge = account.charge(head_bytes(&request));

        Ok(self.route(request, &account).await.unwrap_or_else(|error| {
            HTTP_ERRORS.add(1);
            respond(error.status, TEXT, account.charged(format!("{error}\n").into()))
        }))
    }

    /// Authorizes a request, and passes it on by its method and path. `livez` and `readyz` need no token.
    async fn route(self: Arc<Self>, request: Request<Incoming>, account: &Account) -> Result<Response> {
        let (head, body) = request.into_parts();
        let path =
            percent_encoding::percent_decode_str(head.uri.path().trim_start_matches('/')).decode_utf8_lossy();
        let parts: Vec<_> = path.splitn(PATH_PARTS_MAX, '/').collect();
        let params = Params::parse(head.uri.query().unwrap_or_default())?;

        if let [probe @ ("livez" | "readyz")] = parts[..] {
            // While such a guard lives, the connection is not idle. A full listener prefers to close idle ones.
            let _active_connection = account.call();
            if probe == "readyz" {
                self.check_readiness(&params)?;
            }
            return Ok(respond(StatusCode::OK, TEXT, "ok\n"));
        }

        let scopes = || self.access.scopes(&head.headers, params.get("token"));
        let granted = scopes()?;
        if let Some(tenant) = &granted.tenant {
            account.set_tenant(tenant.clone());
        }

        if let Some(allowed) = kv_methods(&parts) {
            let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
            if method == Method::OPTIONS || !allowed.split(',').any(|name| name == method) {
                return Ok(list_methods(method, allowed));
            }
            if method != Method::GET {
                return Box::pin(self.write_kv(&head, &parts, &params, body, &granted, account)).await;
            }
        }

        // A web page cannot send PUT without a preflight, which fails here.
        match (&head.method, is_write(&parts)) {
            (&Method::GET | &Method::HEAD, false) => {
                let authorize = |scopes: &Scopes| match &parts[..] {
                    ["v1", "kv", key @ ..] => scopes.require_read_of(&key.join("/")),
                    _ => scopes.require_read(),
                };
                authorize(&granted)?;
                let _active_connection = account.call();
                if let Some(response) = redirect(&head.uri) {
                    return Ok(response);
                }

                let response = self.get(&parts, &params, account).await;
                // The token may have been revoked during a blocking query.
                authorize(&*scopes()?)?;
                response
            }
            (&Method::PUT, true) => {
                let mut charge = account.charge(0);
                let body = read_body(body, BODY_BYTES_MAX, "shorten it", &mut charge).await?;

                // The connection counts as active only once its request is complete.
                let _active_connection = account.write_call();
                if let ["v1", "catalog", action] = parts[..] {
                    let parse = if action == "register" {
                        outside::Request::register
                    } else {
                        outside::Request::deregister
                    };
                    Box::pin(self.write_catalog(parse, &body, &params, &granted, account)).await?;
                    return Ok(document(&json!(true), account));
                }
                let below_agent = parts[2..].join("/");
                Box::pin(self.write(below_agent, params, body, granted, account.tenant())).await?;
                Ok(respond(StatusCode::OK, TEXT, ""))
            }
            (method, true) => Ok(list_methods(method, "OPTIONS,PUT")),
            (method, false) if is_read_only(&parts) => Ok(list_methods(method, "OPTIONS,GET")),
            _ => Err(unknown(&parts)),
        }
    }

    /// Serves a change of keys or sessions. If the client disconnects, a write that has not begun is dropped.
    async fn write_kv(
        &self,
        head: &http::request::Parts,
        path: &[&str],
        params: &Params,
        body: Incoming,
        scopes: &Scopes,
        account: &Account,
    ) -> Result<Response> {
        let mut charge = account.charge(0);
        let advice = "raise --kv-max-value-bytes";
        let body = read_body(body, self.config.kv_max_value_bytes, advice, &mut charge).await?;
        if let Some(response) = redirect(&head.uri) {
            return Ok(response);
        }

        let _active_connection = account.write_call();
        let _task_charge = account.charge(KV_TASK_BYTES);
        let writer = txn::KvWriter { store: self.kv_store(params)?, scopes, account };
        match path {
            ["v1", "kv", key @ ..] => writer.write_key(&head.method, &key.join("/"), params, body).await,
            ["v1", "session", rest @ ..] => self.write_session(&writer, rest, &body).await,
            _ => self.transact(&writer, body).await,
        }
    }

    /// Reads the token file and the service files again.
    pub fn reload(&self) -> Result<()> {
        let tokens = self.access.token_file.as_ref().map_or(Ok(()), |file| file.reload());
        let services = self.local.reload();
        tokens.and(services).inspect_err(|_| RELOAD_FAILURES.add(1))
    }

    /// Returns the namespace that a request names, or else the default one.
    fn namespace(&self, name: Option<&str>) -> Result<&Arc<Namespace>> {
        let Some(name) = name else { return Ok(self.catalog.default_namespace()) };
        self.catalog.find(name).ok_or_else(|| {
            Error::internal(format!("no path to datacenter, export it with --namespace dc={name:?}"))
        })
    }

    /// Fails while a read would fail for lack of data.
    fn check_readiness(&self, params: &Params) -> Result<()> {
        for namespace in self.catalog.namespaces() {
            require_view(self.catalog.routed(namespace))?;
        }
        for (namespace, name) in self.config.follow.iter().filter_map(|name| self.catalog.locate(name)) {
            if !namespace.view.borrow().has_read(name) {
                return Err(namespace.unread(name));
            }
        }
        match params.get("exclude") {
            None => self.require_keys(),
            Some("keys") => Ok(()),
            Some(_) => Err(Error::invalid("invalid parameter, expected keys parameter=exclude")),
        }
    }

    /// Serves a `GET` or a `HEAD`. `path` has the decoded parts between the slashes.
    async fn get(&self, path: &[&str], params: &Params, account: &Account) -> Result<Response> {
        // These ignore `dc`, which some clients add to every request.
        match path {
            // Only Consul's servers are in its pool for the WAN.
            ["v1", "agent", "members"] if params.get("wan").is_some() => {
                return Ok(document(&json!([]), account));
            }
            ["v1", "agent", "members"] => {}
            ["v1", "agent", "metrics"] if params.get("format") == Some("prometheus") => {}
            ["v1", "agent", "metrics"] => return Err(unknown(path)),
            ["v1", "coordinate", "datacenters"] => {
                let area = |namespace: &Arc<Namespace>| json!({"Datacenter": namespace.name, "AreaID": "wan", "Coordinates": []});
                return Ok(document(&self.catalog.namespaces().iter().map(area).collect(), account));
            }
            ["v1", "agent", rest @ ..] => return Box::pin(self.read_agent(rest, params, account)).await,
            ["v1", "catalog", "datacenters"] => {
                let names = self.catalog.namespaces().iter().map(|namespace| namespace.name.as_str());
                return Ok(document(&names.collect(), account));
            }
            _ => {}
        }

        let namespace = self.namespace(params.get("dc").or(params.get("namespace")))?;

        let name = |parts: &[&str]| match parts {
            [] | [""] => {
                Err(Error::invalid("missing service name, node name or state at the end of the path"))
            }
            _ => Ok(parts.join("/")),
        };
        let node =
            |parts, part| name(parts).map(|name| (Format::Node(name.to_ascii_lowercase(), part), None));
        let (format, service) = match path {
            ["v1", "operator", "raft", "configuration"] => {
                return Box::pin(self.raft_configuration(account)).await;
            }
            ["v1", "operator", "autopilot", "health"] => return Box::pin(self.store_health(account)).await,
            ["metrics"] | ["v1", "agent", "metrics"] => {
                let page = account.charged(metrics::render(&self.catalog).into());
                return Ok(respond(StatusCode::OK, METRICS_TEXT, page));
            }
            ["followed"] => return Ok(document(&on_demand::describe(namespace)?, account)),
            ["prometheus", "targets"] => (
                Format::Targets(params.get("port").map(String::from)),
                params.get("service").map(String::from),
            ),
            ["v1", "catalog", "services"] => (Format::Names, None),
            ["v1", "catalog", "service", rest @ ..] => (Format::Catalog, Some(name(rest)?)),
            ["v1", "health", "service", rest @ ..] => {
                (Format::Health { only_passing: params.flag("passing")? }, Some(name(rest)?))
            }
            ["v1", "health", "checks", rest @ ..] => (Format::Checks, Some(name(rest)?)),
            ["v1", "health", "state", rest @ ..] => (Format::State(name(rest)?), None),
            ["v1", "session", rest @ ..] => return Box::pin(self.read_sessions(rest, params, account)).await,
            ["v1", "kv", key @ ..] => return Box::pin(self.read_keys(&key.join("/"), params, account)).await,
            ["v1", "catalog", "nodes"] => (Format::Nodes, None),
            ["v1", "agent", "members"] => (Format::Members, None),
            ["v1", "catalog", "node", rest @ ..] => node(rest, NodePart::ServicesById)?,
            ["v1", "catalog", "node-services", rest @ ..] => node(rest, NodePart::ServiceList)?,
            ["v1", "health", "node", rest @ ..] => node(rest, NodePart::Checks)?,
            // Agents measure no round trips. These are the responses of a Consul without coordinates.
            ["v1", "coordinate", "nodes"] => {
                let index = 1;
                let blocking = Blocking::parse(params, &self.config)?;
                blocking.wait_until(&namespace.view, |_| !blocking.has_seen(&(index..=index))).await;
                return Ok(indexed(document(&json!([]), account), index, namespace, None));
            }
            ["v1", "coordinate", "node", ..] => return Err(Error::not_found("nodes have no coordinates")),
            ["v1", "status", "leader"] => return Ok(document(&json!(self.leader()), account)),
            ["v1", "status", "peers"] => return Ok(document(&json!([self.leader()]), account)),
            _ => return Err(unknown(path)),
        };

        let namespace = if format.follows_failover() { self.catalog.routed(namespace) } else { namespace };
        let tags = match format {
            Format::Catalog | Format::Health { .. } | Format::Targets(_) => params.tags(),
            _ => Vec::new(),
        };
        let (filter, node_meta) = selection::parse(&format, params)?;
        let read =
            Read { format, service, tags, node_meta, with_weight_tag: self.config.traefik_weight_tags };
        let blocking = Blocking::parse(params, &self.config)?;
        let response = self.read(namespace, read, filter, blocking, account).await?;
        Ok(with_consistency(response, params))
    }

    /// Serves a read of the catalog, which may be a blocking or a consistent query. Equal requests share one body.
    async fn read(
        &self,
        namespace: &Namespace,
        read: Read,
        filter: FilterText,
        blocking: Blocking,
        account: &Account,
    ) -> Result<Response> {
        let _hold = Box::pin(on_demand::hold(namespace, read.service.as_deref(), account)).await?;
        require_view(namespace)?;
        let subject = read.service.as_deref().unwrap_or_default().to_ascii_lowercase();
        self.check_filter(account, &subject, &filter).await?;
        if blocking.is_consistent {
            let service = read.service.as_deref();
            let catch_up = Box::pin(async {
                match &self.catalog.failover {
                    Some(failover) if std::ptr::eq(namespace, &*failover.combined) => {
                        failover.catch_up(&self.client, service).await
                    }
                    _ => namespace.catch_up(&self.client, service).await,
                }
            });
            self.consult_store(account, &subject, catch_up).await?;
        }

        let nodes = namespace.nodes.clone().filter(|_| read.format.lists_nodes());
        if let Some(nodes) = &nodes {
            let outcome = Box::pin(self.require_nodes(namespace)).await;
            // Gateways need this list for its instances, also from a cache that has no nodes.
            if !matches!(read.format, Format::State(_)) {
                outcome?;
            }
            if blocking.is_consistent && !nodes.view.borrow().is_denied {
                self.consult_store(account, &subject, Box::pin(nodes.catch_up(&self.client, None))).await?;
            }
        }

        let read = Arc::new(read);
        // The two views receive their changes in any order, so only the sum of their indexes moves with each.
        let indexes_of = |view: &View| {
            let index = read.index(view) + nodes.as_ref().map_or(0, |nodes| nodes.view.borrow().index);
            index..=index
        };
        let encode = || {
            let node_bytes = nodes.as_ref().map_or(0, |nodes| nodes.view.borrow().bytes);
            let bytes = read.bytes(&namespace.view.borrow()) + node_bytes;
            let view = namespace.view.subscribe();
            let read = read.clone();
            let nodes = nodes.clone();
            let encode = move |predicate: Predicate| encode_view(&read, &view, nodes.as_deref(), predicate);
            Box::pin(self.encode_filtered(account, &subject, bytes, filter.clone(), encode))
        };
        let key = format!("view/{}/{read:?}/{:?}", namespace.name, filter.text);
        let (Head { status, index, .. }, body) =
            self.bodies.answer(key, &blocking, &namespace.view, indexes_of, encode).await?;
        if status != StatusCode::OK {
            return Err(namespace.unread(&subject));
        }

        Ok(indexed(body.respond(status, JSON, account), index, namespace, Some(&subject)))
    }

    /// Runs a consistent read once it has a permit.
    async fn consult_store(
        &self,
        account: &Account,
        subject: &str,
        read: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let limited = async {
            let _permit = self.consistent_reads.acquire(&account.tenant(), subject).await;
            read.await
        };
        timeout(STEP_TIME_MAX, limited)
            .await
            .map_err(|_| Error::unavailable("store not reached for a consistent read"))?
    }

    /// Runs a heartbeat at once, and any other change once it has a permit. `path` is the part after `/v1/agent/`.
    async fn write(
        self: Arc<Self>,
        path: String,
        params: Params,
        body: Vec<u8>,
        scopes: Arc<Scopes>,
        tenant: Tenant,
    ) -> Result<()> {
        if path == "leave" {
            return self.request_leave(&scopes).await;
        }
        self.require_presence()?;

        let service = match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["check", "pass" | "warn" | "fail" | "update", _] => {
                return self.put(&path, &params, &body, &scopes, tenant).await;
            }
            ["reload"] => {
                scopes.require_node(&self.local.node)?;
                let api = self.clone();
                let reloaded = self.catalog_changes.run(&tenant, "/reload", move || api.reload()).await;
                return reloaded.ok_or_else(|| Error::internal("the reload failed"))?;
            }
            // Only the name is kept while the request waits, because a definition can be much larger than its JSON.
            ["service", "register"] => Definition::from_request(&body)?.instance.service,
            // Other changes identify their instance or check by id, so those of one tenant share one unnamed queue.
            _ => String::new(),
        };
        let permit = self.changes.acquire(&tenant, family(&service)).await;

        // A change must end, or be undone, even if the client disconnects.
        let change = tokio::spawn(async move {
            let _permit = permit;
            self.put(&path, &params, &body, &scopes, tenant).await
        });
        change.await.map_err(|_| Error::internal("the change failed"))?
    }

    /// Applies a change of a service or a check, or a heartbeat. `path` is the part after `/v1/agent/`.
    async fn put(
        &self,
        path: &str,
        params: &Params,
        body: &[u8],
        scopes: &Scopes,
        tenant: Tenant,
    ) -> Result<()> {
        let local = &self.local;
        let authorize = &|service: &str| match service {
            "" => scopes.require_node(&local.node),
            _ => scopes.require_register(service),
        };
        let set_maintenance = |id| async move {
            if params.get("enable").is_none() {
                return Err(Error::invalid("missing parameter=enable"));
            }
            let reason = params.get("reason").unwrap_or_default();
            local.set_maintenance(id, params.flag("enable")?, reason, authorize).await
        };
        let note = params.get("note").unwrap_or_default();

        match path.splitn(3, '/').collect::<Vec<_>>()[..] {
            ["service", "register"] => {
                let mut definition = Definition::from_request(body)?;
                authorize(&definition.instance.service)?;
                self.access.require_id(scopes, &definition.instance.id)?;
                for check in &definition.checks {
                    self.access.require_id(scopes, &check.id)?;
                }

                // All applications of this host have the same address, and must not compete for one share. Without a
                // client, the instance and its probes use the shares of its service.
                definition.client = (!is_this_host(&tenant)).then_some(tenant);
                local.register(definition, params.flag("replace-existing-checks")?, authorize).await
            }
            ["service", "deregister" | "maintenance", id] if is_node(id) => {
                Err(Error::invalid("missing service ID at the end of the path"))
            }
            ["service", "deregister", id] => local.deregister(id, authorize).await,
            ["service", "maintenance", id] => set_maintenance(id).await,
            ["maintenance"] => set_maintenance(NODE_FROM_API).await,
            ["check", "register"] => {
                let (id, check) = Check::from_request(body)?;
                self.access.require_id(scopes, &check.id)?;
                local.register_check(&id, check, authorize).await
            }
            ["check", "deregister", id] => local.deregister_check(id, authorize).await,
            ["check", "pass", id] => local.heartbeat(id, Health::Up, note, authorize).await,
            ["check", "warn", id] => local.heartbeat(id, Health::Degraded, note, authorize).await,
            ["check", "fail", id] => local.heartbeat(id, Health::Down, note, authorize).await,
            ["check", "update", id] => {
                let mut fields = Fields::parse(body)?;
                let status = fields.status()?.ok_or_else(|| Error::invalid("missing field=Status"))?;
                let output = fields.text("Output")?.unwrap_or_default();
                local.heartbeat(id, status, &output, authorize).await
            }
            _ => Err(unknown(&["v1"])),
        }
    }
}
