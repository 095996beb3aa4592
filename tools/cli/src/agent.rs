//! `agent`, and `dev`, which runs an agent inside a member's process.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use clap::{Args, CommandFactory as _, Parser, ValueEnum};
use folkmoot_agent::{Agent, Config};
use folkmoot_client::Client;
use folkmoot_server::config::{LogFormat, LogLevel};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::client::ConnectOptions;
use crate::command_line::{self, split_flag};
use crate::failure::{Failure, Result, exit_with};
use crate::globals::Globals;
use crate::serve::RunningCompanion;
use crate::signals::StopRequests;
use crate::{environment, os, serve, service_runtime};

const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 4;
/// Longest wait for the runtime at the end. The lookup of a host name cannot be cancelled.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
const DEV_KV_PREFIX: &str = "consul/";
/// The settings with which `dev` starts its member, unless a flag or a variable sets them.
const DEV_DEFAULTS: [(&str, &str); 2] = [("log-format", "console"), ("log-level", "warn")];

const CLIENT_PORT: u16 = 2379;
/// The agent's flags that `--trusted-network` stands for, beside those for [`PRIVATE_NETWORKS`].
const OPEN_LISTENERS: [&str; 5] = [
    "--dns-listen=0.0.0.0:8600",
    "--http-listen=0.0.0.0:8500",
    "--xds-listen=0.0.0.0:8502",
    "--http-insecure",
    "--xds-insecure",
];
/// Container networks take their addresses from these. A name server that answered everyone could amplify an attack.
const PRIVATE_NETWORKS: [&str; 4] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];

/// Serve the registry by DNS, Consul's API and xDS
///
/// Also registers local applications, and checks their health.
///
/// The agent answers from memory, also while the store is down. It works with etcd too. SIGHUP reloads the
/// service files. After SIGTERM, its instances stay for --ttl, so a restart is not noticed.
///
/// If all instances of a service expire, it serves them for five more minutes. FOLKMOOT_KEEP_EXPIRED_SECONDS=0 turns
/// that off.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot agent --endpoints 10.0.0.5:2379
  dig @127.0.0.1 -p 8600 api.service.folkmoot SRV  from another shell
  curl '127.0.0.1:8500/v1/health/service/api?passing'
  folkmoot agent --services-dir /etc/folkmoot.d    registers local applications
  folkmoot agent --kv-prefix consul/ --kv-writes   adds Consul's keys and locks
  folkmoot agent --kv-prefix consul/ --kv-writes --kv-max-value-bytes 1MiB
  folkmoot agent --environment prod                serves only that one
  folkmoot agent --node web1 --node-meta rack:r12  describes its node
  folkmoot agent --namespace go-zero:              exports services of go-zero
  folkmoot agent --failover west,south             uses the copies of links
  folkmoot agent --on-demand --follow db           on each host of a fleet
  folkmoot agent --max-memory-bytes 2147483648     for a large namespace
  folkmoot agent --dns-listen 10.0.0.7:53 --dns-allow 10.0.0.0/8

The guides are docs/guides/agent.md and docs/guides/gateways.md.")]
pub struct AgentArgs {
    /// Format of the log on standard error (experimental)
    #[arg(long, value_name = "FORMAT", default_value = "console")]
    log_format: AgentLogFormat,
    #[command(flatten)]
    config: Config,
}

#[derive(Clone, Copy, ValueEnum)]
enum AgentLogFormat {
    Console,
    Json,
}

/// Run a member and an agent in one process, for development
///
/// Accepts the flags of serve and of agent. The agent's data is in the folder agent of the member's --data-dir.
/// Without --kv-prefix, the agent runs with --kv-prefix consul/ --kv-writes. Only warnings and errors are
/// logged, unless you pass --log-level info.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot dev                                     ports 2379, 8600, 8500, 8502
  folkmoot dev --data-dir /tmp/demo --dns-domain consul --xds-listen off
  folkmoot dev --environment test                  its agent serves that one
  folkmoot dev --trusted-network                   in a Compose file")]
pub struct DevArgs {
    /// Serve other containers too, without TLS or tokens
    ///
    /// The member and the agent listen on all addresses, so whoever reaches them can read and change everything. DNS
    /// answers private networks, and health checks may connect to them. Other flags override these defaults.
    #[arg(long)]
    trusted_network: bool,
}

impl From<folkmoot_agent::Error> for Failure {
    fn from(error: folkmoot_agent::Error) -> Self {
        Self::new(error.to_string())
    }
}

fn runtime() -> Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(THREADS_MIN, usize::from);
    let threads = cores.clamp(THREADS_MIN, THREADS_MAX);
    Ok(service_runtime::builder().worker_threads(threads).thread_name("agent").build()?)
}

fn start(config: Config, client: Client) -> Result<Agent> {
    let agent = Agent::start(config, client)?;
    let [dns, http, xds] = [agent.dns, agent.http, agent.xds].map(|address| address.map(|at| at.to_string()));
    let environment = Some(environment::name()).filter(|name| !name.is_empty());
    tracing::info!(dns, http, xds, environment, "agent started");
    Ok(agent)
}

impl AgentArgs {
    pub fn run(self, globals: &Globals) -> Result<()> {
        self.config.check().map_err(|error| Failure::usage(error.to_string()))?;
        let name = globals.environment(None)?;
        // SAFETY: no thread has started yet.
        unsafe { environment::enter(name) };
        os::disable_huge_pages();
        let connect = globals.unnamed_context()?.connect;

        let log_format = match self.log_format {
            AgentLogFormat::Console => LogFormat::Console,
            AgentLogFormat::Json => LogFormat::Json,
        };
        let log = folkmoot_server::Config { log_level: LogLevel::Info, log_format, ..Default::default() };
        folkmoot_server::log::init(&log).map_err(Failure::new)?;
        folkmoot_server::raise_file_limit();

        let runtime = runtime()?;
        let outcome = runtime.block_on(run_until_stopped(self.config, &connect));
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        outcome
    }
}

async fn run_until_stopped(mut config: Config, connect: &ConnectOptions) -> Result<()> {
    config.may_leave = true;
    let mut stop_requests = StopRequests::listen()?;
    let mut reloads = signal(SignalKind::hangup())?;
    let mut agent = start(config, connect.lazy()?)?;

    loop {
        tokio::select! {
            () = stop_requests.next() => break,
            outcome = agent.ended() => break outcome?,
            _ = reloads.recv() => match agent.reload() {
                Ok(()) => tracing::info!("reloaded the service files and the tokens"),
                Err(error) => tracing::error!(%error, "reload failed, the invalid tokens or services were not applied"),
            },
        }
    }

    agent.stop().await;
    Ok(())
}

/// A reloader stops the service at each save, and would wait for its drain.
const DEV_DRAIN_HINT: &str = "Let your services stop and reload without waiting for their drain:\n\n    \
                              export FOLKMOOT_DRAIN_SECONDS=0\n\n";

/// The agent of `dev`, before it starts.
#[derive(Parser)]
#[command(name = "folkmoot dev", no_binary_name = true, args_override_self = true)]
struct DevAgent {
    #[command(flatten)]
    dev: DevArgs,
    #[arg(long, value_parser = environment::parse)]
    environment: Option<String>,
    #[command(flatten)]
    config: Config,
}

/// Runs `dev`. A flag of both programs goes to the member.
pub fn dev(words: Vec<OsString>) -> Result<()> {
    let mut member_words = Vec::new();
    let definition = DevAgent::command();
    let mut agent_words = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        match dev_word(&definition, &word) {
            DevWord::OfMember => member_words.push(word),
            DevWord::AgentFlag => agent_words.push(word),
            DevWord::AgentFlagBeforeValue => {
                agent_words.push(word);
                agent_words.extend(words.next());
            }
        }
    }

    let parse = |words| command_line::parse::<DevAgent>(words).unwrap_or_else(|error| exit_with(&error));
    let mut agent = parse(agent_words.clone());
    let mut defaults = Vec::from(DEV_DEFAULTS.map(|(setting, value)| (setting, value.to_owned())));
    if agent.dev.trusted_network {
        let address = folkmoot_agent::network_address().unwrap_or(Ipv4Addr::LOCALHOST.into());
        agent = parse(trusted_network_flags().chain(agent_words).collect());
        agent.config.advertise_address.get_or_insert_with(|| address.to_string());

        // Clients such as Patroni move to the advertised URL, so it must fit the listener and work in their container.
        if !serve::is_set("listen-client-urls", &member_words) {
            defaults.push(("listen-client-urls", format!("http://0.0.0.0:{CLIENT_PORT}")));
            defaults
                .push(("advertise-client-urls", format!("http://{}", SocketAddr::new(address, CLIENT_PORT))));
        }
    }

    defaults.retain(|(setting, _)| !serve::is_set(setting, &member_words));
    member_words.splice(..0, defaults.iter().map(|(setting, value)| format!("--{setting}={value}").into()));

    // Keys that the user has named stay read-only without the flag.
    if agent.config.kv_prefix.is_none() {
        agent.config.kv_prefix = Some(DEV_KV_PREFIX.into());
        agent.config.kv_writes = true;
    }
    agent.config.check().map_err(|error| Failure::usage(error.to_string()))?;

    let name = match agent.environment.take() {
        None => environment::from_variable().map_err(Failure::usage)?,
        given => given,
    };
    // SAFETY: no thread has started yet.
    unsafe { environment::enter(name) };
    serve::run(member_words, Some(Box::new(|url, data_dir| agent.start(url, data_dir))))
}

fn trusted_network_flags() -> impl Iterator<Item = OsString> {
    let allow = |network| [format!("--dns-allow={network}"), format!("--check-allow={network}")];
    let networks = PRIVATE_NETWORKS.into_iter().flat_map(allow);
    OPEN_LISTENERS.map(String::from).into_iter().chain(networks).map(OsString::from)
}

/// The role of a word in the command line of `dev`.
enum DevWord {
    OfMember,
    AgentFlag,
    /// A flag of the agent whose value is the next word.
    AgentFlagBeforeValue,
}

/// Returns whether `word` goes to the member or to the agent. A word that is no flag of the agent goes to the member.
fn dev_word(agent: &clap::Command, word: &OsStr) -> DevWord {
    if word.to_str().is_some_and(crate::settings::line::is_flag) {
        return DevWord::OfMember;
    }
    let Some((name, value)) = split_flag(word) else { return DevWord::OfMember };

    let long = name.get("--".len()..);
    match agent.get_arguments().find(|flag| flag.get_long().map(str::as_bytes) == long) {
        None => DevWord::OfMember,
        Some(flag) if value.is_none() && flag.get_action().takes_values() => DevWord::AgentFlagBeforeValue,
        Some(_) => DevWord::AgentFlag,
    }
}

/// Ends the tasks of `dev`'s agent when it is dropped, so that they don't report the member's shutdown as an outage.
struct AgentRuntime(Option<Runtime>);

impl Drop for AgentRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        }
    }
}

impl DevAgent {
    fn start(self, url: &str, data_dir: &Path) -> Result<RunningCompanion> {
        let mut config = self.config;
        config.data_dir = data_dir.join("agent");
        config.advertise_address.get_or_insert_with(|| "127.0.0.1".into());
        let domain = config.dns_domain.clone();

        let runtime = runtime()?;
        let client = Client::builder().endpoints([url]).environment(environment::name()).connect_lazy()?;
        let agent = runtime.block_on(async { start(config, client) })?;

        let mut greeting = greeting(&agent, &domain);
        greeting += DEV_DRAIN_HINT;
        if self.dev.trusted_network {
            greeting +=
                "With --trusted-network, whoever reaches these ports can read and change everything.\n";
        }
        Ok(RunningCompanion { greeting, _guard: Box::new((AgentRuntime(Some(runtime)), agent)) })
    }
}

/// Returns commands with which a user can try the agent; empty if it serves no HTTP.
fn greeting(agent: &Agent, domain: &str) -> String {
    let Some(http) = agent.http.map(on_this_host) else { return String::new() };

    let mut text = format!(
        "Register a service, and find it:\n\n    \
         curl -X PUT {http}/v1/agent/service/register -d '{{\"Name\": \"api\", \"Port\": 8080}}'\n    \
         curl {http}/v1/health/service/api\n"
    );
    if let Some(dns) = agent.dns.map(on_this_host) {
        let _ = writeln!(text, "    dig @{} -p {} api.service.{domain} SRV", dns.ip(), dns.port());
    }
    if !environment::name().is_empty() {
        let _ = writeln!(text, "    folkmoot registry list{}", environment::flag());
    }
    text + "\n"
}

/// Returns an address at which a local client reaches a listener.
fn on_this_host(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listener.port()).into() } else { listener }
}
