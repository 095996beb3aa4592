//! `agent`, and `dev`, which runs an agent inside a member's process.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::Path;

use clap::{Args, CommandFactory as _, Parser};
use folkmoot_agent::{Agent, Config};
use folkmoot_client::Client;
use folkmoot_server::config::{LogFormat, LogLevel};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use crate::command_line::{self, split_flag};
use crate::failure::{Failure, Result};
use crate::globals::Globals;
use crate::signals::StopRequests;
use crate::{os, serve};

/// Serve the registry by DNS, Consul's API and xDS, and check the health of local programs
///
/// The agent answers from memory, also while the store is down. It works with etcd too. SIGHUP reloads the
/// service files and the tokens. After SIGTERM, its instances stay for --ttl, so a restart is not noticed.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot agent --endpoints 10.0.0.5:2379
  dig @127.0.0.1 -p 8600 api.service.folkmoot SRV  from another shell
  curl '127.0.0.1:8500/v1/health/service/api?passing'
  folkmoot agent --services-dir /etc/folkmoot.d    registers local programs
  folkmoot agent --namespace go-zero:              exports services of go-zero
  folkmoot agent --max-memory-bytes 2147483648     for a large fleet
  folkmoot agent --dns-listen 10.0.0.7:53 --dns-allow 10.0.0.0/8

docs/agent.md describes the interfaces, and docs/gateways.md their consumers.")]
pub struct AgentArgs {
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", default_value = "console", value_parser = ["console", "json"])]
    log_format: String,
    #[command(flatten)]
    config: Config,
}

/// Run a member and an agent in one process, for development
///
/// Accepts the flags of serve and of agent. The agent's data is in the folder agent of the member's --data-dir.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot dev                                     ports 2379, 8600, 8500, 8502
  folkmoot dev --data-dir /tmp/trial --dns-domain consul --xds-listen off")]
pub struct DevArgs {}

impl From<folkmoot_agent::Error> for Failure {
    fn from(error: folkmoot_agent::Error) -> Self {
        Self::new(error.to_string())
    }
}

fn runtime() -> Result<Runtime> {
    let threads = std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 4);
    Ok(tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("agent")
        .enable_all()
        .build()?)
}

async fn start(config: Config, client: Client) -> Result<Agent> {
    let agent = Agent::start(config, client).await?;
    let [dns, http, xds] = [agent.dns, agent.http, agent.xds].map(|address| address.map(|at| at.to_string()));
    tracing::info!(dns, http, xds, "agent started");
    Ok(agent)
}

impl AgentArgs {
    pub fn run(self, globals: &Globals) -> Result<()> {
        self.config.check().map_err(|error| Failure::usage(error.to_string()))?;
        os::disable_huge_pages();
        let connect = globals.context()?.connect;
        let log_format = if self.log_format == "json" { LogFormat::Json } else { LogFormat::Console };
        let log = folkmoot_server::Config { log_level: LogLevel::Info, log_format, ..Default::default() };
        folkmoot_server::log::init(&log).map_err(Failure::new)?;
        folkmoot_server::raise_file_limit();
        let runtime = runtime()?;
        let outcome = runtime.block_on(async {
            let mut stop_requests = StopRequests::listen()?;
            let mut reloads = signal(SignalKind::hangup())?;
            let mut agent = start(self.config, connect.lazy()?).await?;
            loop {
                tokio::select! {
                    () = stop_requests.next() => break,
                    () = agent.failed() => return Err(Failure::new("a part of the agent failed")),
                    _ = reloads.recv() => match agent.reload() {
                        Ok(()) => tracing::info!("reloaded the service files and the tokens"),
                        Err(error) => tracing::error!(%error, "reload failed, the invalid tokens or services were not applied"),
                    },
                }
            }
            agent.stop().await;
            Ok(())
        });
        // The lookup of a host name cannot be cancelled.
        runtime.shutdown_timeout(std::time::Duration::from_secs(1));
        outcome
    }
}

/// The agent of `dev`, before it starts.
#[derive(Parser)]
#[command(name = "folkmoot dev", no_binary_name = true, args_override_self = true)]
struct DevAgent {
    #[command(flatten)]
    config: Config,
}

/// Runs `dev`. A flag of both programs goes to the member.
pub fn dev(words: Vec<OsString>) -> Result<()> {
    let command = DevAgent::command();
    let mut words = words.into_iter();
    let mut of_member = Vec::new();
    let mut of_agent = Vec::new();
    if ["ETCD_LOG_FORMAT", "FOLKMOOT_LOG_FORMAT"].iter().all(|name| std::env::var_os(name).is_none()) {
        of_member.push("--log-format=console".into());
    }
    while let Some(word) = words.next() {
        let takes_next = split_flag(&word).filter(|_| !word.to_str().is_some_and(serve::is_flag)).and_then(
            |(name, value)| {
                let flag = command
                    .get_arguments()
                    .find(|flag| flag.get_long().map(str::as_bytes) == name.get(2..))?;
                Some(value.is_none() && flag.get_action().takes_values())
            },
        );
        match takes_next {
            Some(takes_next) => {
                of_agent.extend([word].into_iter().chain(words.by_ref().take(takes_next.into())))
            }
            None => of_member.push(word),
        }
    }
    let agent: DevAgent = command_line::parse(of_agent).unwrap_or_else(|error| error.exit());
    agent.config.check().map_err(|error| Failure::usage(error.to_string()))?;
    serve::run(of_member, Some(Box::new(|url, data_dir| agent.start(url, data_dir))))
}

impl DevAgent {
    /// Starts the agent for the rest of the process, and returns its part of the greeting. The member is useful without
    /// it, so a failure is only reported.
    fn start(self, url: &str, data_dir: &Path) -> String {
        let mut config = self.config;
        config.data_dir = data_dir.join("agent");
        config.advertise_address.get_or_insert_with(|| "127.0.0.1".into());
        let domain = config.dns_domain.clone();
        let started = runtime().and_then(|runtime| {
            let agent =
                runtime.block_on(start(config, Client::builder().endpoints([url]).connect_lazy()?))?;
            Ok(&Box::leak(Box::new((agent, runtime))).0)
        });
        match started {
            Ok(agent) => greeting(agent, &domain),
            Err(failure) => {
                tracing::error!(error = failure.message(), "agent not started");
                format!("The agent did not start: {}\n\n", failure.message())
            }
        }
    }
}

fn greeting(agent: &Agent, domain: &str) -> String {
    let Some(http) = agent.http else { return String::new() };
    let mut text = format!(
        "Register a service, and find it:\n\n    \
         curl -X PUT {http}/v1/agent/service/register -d '{{\"Name\": \"api\", \"Port\": 8080}}'\n    \
         curl {http}/v1/health/service/api\n"
    );
    if let Some(dns) = agent.dns {
        let _ = writeln!(text, "    dig @{} -p {} api.service.{domain} SRV", dns.ip(), dns.port());
    }
    text + "\n"
}
