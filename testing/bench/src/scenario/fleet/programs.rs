//! The real programs beside the store, and the queries to them: agents, Envoy and `dig`.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use folkmoot_harness::Port;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use super::model::{FOLLOWED, PORT, service_name};
use crate::scenario::{Error, within};
use crate::wire::dial;

pub const CONFIG_FILE: &str = "config.json";
const LOG_FILE: &str = "log";
const LOG_LINES: usize = 10;
const START_MAX: Duration = Duration::from_secs(60);
const START_POLL: Duration = Duration::from_millis(50);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const DNS_PAYLOAD_BYTES: u16 = 4096;
const TYPE_A_CLASS_IN: [u8; 4] = [0, 1, 0, 1];

pub fn invalid(error: impl ToString) -> Error {
    Error::InvalidRun(error.to_string())
}

/// Reserves ports of the loopback interface until this process ends.
pub fn reserve<const N: usize>() -> Result<[SocketAddr; N], Error> {
    let mut addresses = [SocketAddr::from((Ipv4Addr::LOCALHOST, 0)); N];
    for address in &mut addresses {
        address.set_port(Port::reserve().map_err(invalid)?.keep());
    }
    Ok(addresses)
}

/// A program that runs in a temporary directory, until this value is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    dir: TempDir,
}

impl Process {
    /// Writes `config` to [`CONFIG_FILE`], and starts the program.
    pub fn start(
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
        work_dir: &Path,
        config: Option<&Value>,
    ) -> Result<Self, Error> {
        let start = || -> std::io::Result<Self> {
            let dir = tempfile::Builder::new().prefix("folkmoot-bench-").tempdir_in(work_dir)?;
            if let Some(config) = config {
                fs::write(dir.path().join(CONFIG_FILE), config.to_string())?;
            }
            let log = File::create(dir.path().join(LOG_FILE))?;
            let mut command = Command::new(std::path::absolute(program)?);
            command
                .args(arguments)
                .current_dir(&dir)
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log);
            Ok(Self { child: command.spawn()?, dir })
        };
        start().map_err(|error| invalid(format!("cannot start: {error} path={}", program.display())))
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Repeats `attempt` until it succeeds. Fails with the end of the log if the program exits or takes too long.
    pub async fn wait_until<T>(&mut self, attempt: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let start = Instant::now();
        loop {
            let error = match within(START_MAX, attempt()).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if start.elapsed() > START_MAX || self.child.try_wait().map_err(invalid)?.is_some() {
                let log = fs::read_to_string(self.dir.path().join(LOG_FILE)).unwrap_or_default();
                let lines: Vec<_> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
                return Err(invalid(format!("program is not ready: {error}; last log lines:\n{tail}")));
            }
            tokio::time::sleep(START_POLL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A real agent, of Folkmoot or of Consul.
#[derive(Debug)]
pub struct Agent {
    pub process: Process,
    pub dns: SocketAddr,
    pub http: SocketAddr,
    pub xds: Option<SocketAddr>,
}

impl Agent {
    /// Registers a local program, as an agent on a host does, and requests each followed service once.
    pub async fn prepare(&mut self) -> Result<(), Error> {
        let local = json!({"Name": "local", "Port": PORT}).to_string();
        self.process
            .wait_until(async || http(self.http, "PUT /v1/agent/service/register", &local).await)
            .await?;
        for service in 0..FOLLOWED {
            self.process.wait_until(async || resolve(self.dns, service).await).await?;
        }
        Ok(())
    }
}

#[derive(Debug)]
pub struct Envoy {
    _process: Process,
    pub admin: SocketAddr,
}

impl Envoy {
    /// Starts Envoy with a cluster for each followed service, and waits for their endpoints. It names its clusters,
    /// because a request for all clusters would make the agent follow the whole namespace.
    pub async fn start(program: &Path, work_dir: &Path, xds: SocketAddr) -> Result<Self, Error> {
        const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
        let [admin] = reserve()?;
        let address = |at: SocketAddr| json!({"address": {"socket_address": {"address": at.ip(), "port_value": at.port()}}});
        let mut clusters = vec![json!({
            "name": "agent",
            "typed_extension_protocol_options": {OPTIONS: {
                "@type": format!("type.googleapis.com/{OPTIONS}"),
                "explicit_http_config": {"http2_protocol_options": {}},
            }},
            "load_assignment": {"cluster_name": "agent", "endpoints": [{"lb_endpoints": [{"endpoint": address(xds)}]}]},
        })];
        for name in (0..FOLLOWED).map(service_name) {
            clusters.push(
                json!({"name": name, "type": "EDS", "eds_cluster_config": {"eds_config": {"ads": {}}}}),
            );
        }
        let config = json!({
            "node": {"id": "bench", "cluster": "bench"},
            "admin": address(admin),
            // Fewer statistics make each query cheaper.
            "stats_config": {"stats_matcher": {"inclusion_list": {"patterns": [{"suffix": "membership_healthy"}]}}},
            "dynamic_resources": {
                "ads_config": {"api_type": "GRPC", "grpc_services": [{"envoy_grpc": {"cluster_name": "agent"}}]},
            },
            "static_resources": {"clusters": clusters},
        });

        let arguments = ["--disable-hot-restart", "--concurrency", "1", "-l", "warn", "-c", CONFIG_FILE];
        let mut process = Process::start(program, &arguments, work_dir, Some(&config))?;
        for service in 0..FOLLOWED {
            let has_endpoints = async || match healthy_endpoints(admin, service).await? {
                0 => Err(invalid("Envoy has no endpoints")),
                _ => Ok(()),
            };
            process.wait_until(has_endpoints).await?;
        }
        Ok(Self { _process: process, admin })
    }
}

/// Returns the number of endpoints that Envoy uses for a service.
pub async fn healthy_endpoints(admin: SocketAddr, service: usize) -> Result<usize, Error> {
    let name = format!("cluster.{}.membership_healthy: ", service_name(service));
    let response = http(admin, "GET /stats", "").await?;
    let count = response.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
    count.ok_or_else(|| invalid(format!("Envoy lacks a statistic name={name}")))
}

/// Sends one request, and returns the whole response if its status is 200.
async fn http(address: SocketAddr, method_and_path: &str, body: &str) -> Result<String, Error> {
    let headers = format!("Host: {address}\r\nConnection: close\r\nContent-Length: {}", body.len());
    let request = format!("{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    let mut socket = dial(&address.to_string()).await?;
    socket.write_all(request.as_bytes()).await.map_err(invalid)?;

    // Envoy delays the end of the connection, so the last chunk must end the response too.
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n0\r\n\r\n") {
        if within(QUERY_TIMEOUT, async { socket.read_buf(&mut response).await.map_err(invalid) }).await? == 0
        {
            break;
        }
    }
    let response = String::from_utf8_lossy(&response).into_owned();
    if response.starts_with("HTTP/1.1 200") { Ok(response) } else { Err(invalid(response)) }
}

fn domain_name(service: usize) -> String {
    format!("{}.service.folkmoot.", service_name(service))
}

/// Returns the addresses of a service according to `dig`.
pub async fn dig(dns: SocketAddr, service: usize) -> Result<Vec<Ipv4Addr>, Error> {
    let mut command = tokio::process::Command::new("dig");
    command.args([format!("@{}", dns.ip()), format!("-p{}", dns.port()), domain_name(service)]);
    command.args(["+short", &format!("+bufsize={DNS_PAYLOAD_BYTES}")]).kill_on_drop(true);
    let output =
        command.output().await.map_err(|error| invalid(format!("cannot run dig, install it: {error}")))?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.parse().ok()).collect())
}

/// Returns the addresses of a service by a query of its own, because starting `dig` takes longer than a change.
pub async fn resolve(dns: SocketAddr, service: usize) -> Result<Vec<Ipv4Addr>, Error> {
    /// One question, and one additional record.
    const HEADER: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    const TYPE_OPT: u8 = 41;

    let mut query = HEADER.to_vec();
    for label in domain_name(service).split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend(TYPE_A_CLASS_IN);
    let answers_start = query.len();
    let [high, low] = DNS_PAYLOAD_BYTES.to_be_bytes();
    query.extend([0, 0, TYPE_OPT, high, low, 0, 0, 0, 0, 0, 0]);

    let mut response = vec![0; DNS_PAYLOAD_BYTES.into()];
    let exchange = async {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect(dns).await?;
        socket.send(&query).await?;
        socket.recv(&mut response).await
    };
    let length = within(QUERY_TIMEOUT, async { exchange.await.map_err(invalid) }).await?;
    addresses(&response[..length], answers_start).ok_or_else(|| invalid("DNS query failed"))
}

/// Returns the addresses in a DNS response, or `None` for a failure. An unknown name has no addresses.
fn addresses(response: &[u8], answers_start: usize) -> Option<Vec<Ipv4Addr>> {
    const TRUNCATED: u8 = 0x02;
    const CODE_MASK: u8 = 0x0f;
    const NO_ERROR: u8 = 0;
    const UNKNOWN_NAME: u8 = 3;
    /// An A record begins with a pointer to the name in the question.
    const POINTER_BYTES: usize = 2;
    const RECORD_BYTES: usize = 16;

    let [_, _, flags, code, _, _, high, low] = *response.first_chunk()?;
    if flags & TRUNCATED != 0 || !matches!(code & CODE_MASK, NO_ERROR | UNKNOWN_NAME) {
        return None;
    }
    let count = usize::from(u16::from_be_bytes([high, low]));
    let records = response.get(answers_start..answers_start + count * RECORD_BYTES)?;
    let address = |record: &[u8]| {
        let octets: [u8; 4] = *record.last_chunk()?;
        record[POINTER_BYTES..].starts_with(&TYPE_A_CLASS_IN).then(|| octets.into())
    };
    records.chunks(RECORD_BYTES).map(address).collect()
}
