//! `console`, and the console inside a member.

use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use folkmoot_client::Tls;
use folkmoot_console::{Body, Config, Connect, Console};
use folkmoot_server::config::console::{self as plugin, ConsoleMode};
use folkmoot_tls::{Acceptor, TlsOptions, TlsProtocol};
use futures_util::future::BoxFuture;
use http::{Request, Response};

use crate::failure::{Failure, Result};
use crate::globals::Globals;
use crate::os;
use crate::output::{Printer, note, plain};
use crate::signals::StopRequests;

/// Resident memory and age at which a worker exits.
const WORKER_BYTES_MAX: u64 = 128 << 20;
const WORKER_AGE_MAX: Duration = Duration::from_secs(30);
const WORKER_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Serve the web console for any cluster, also for etcd
///
/// Each member of Folkmoot already serves it at /console/ on its client port. Users log in with their own name
/// and password; --cert only opens the connection to the store.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot console --endpoints 10.0.0.5:2379       on http://127.0.0.1:8379/
  folkmoot console --read-only --endpoints https://127.0.0.1:2379 \\
    --cacert ca.crt --cert client.crt --key client.key

docs/guides/console.md describes the pages.")]
pub struct ConsoleArgs {
    /// Address for browsers
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:8379")]
    listen: SocketAddr,
    /// Refuse all changes, and backups
    #[arg(long)]
    read_only: bool,
    /// Host names that browsers may use, besides localhost and IP addresses
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    host_whitelist: Vec<String>,
    /// Serve HTTPS with this certificate
    #[arg(long, value_name = "FILE", requires = "listen_key")]
    listen_cert: Option<PathBuf>,
    /// Private key of --listen-cert
    #[arg(long, value_name = "FILE", requires = "listen_cert")]
    listen_key: Option<PathBuf>,
    /// Run one call of the parent process
    #[arg(long, hide = true)]
    worker: Option<Worker>,
}

/// The kind of process that has started a worker.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Worker {
    OfMember,
    OfConsole,
}

impl ConsoleArgs {
    pub fn run(self, globals: &Globals) -> Result<()> {
        os::disable_huge_pages();
        // A console runs some calls in worker processes, which are this command with `--worker`.
        if self.worker == Some(Worker::OfMember) {
            return work(Console::new(member_config()));
        }

        let connect = globals.unnamed_context()?.connect;
        if connect.credentials.is_some() || connect.token.is_some() {
            return Err(Failure::usage(
                "the console has no user of its own: remove --user or the token, and log in in the browser",
            ));
        }

        let console = Console::new(Config {
            endpoints: connect.endpoints.clone(),
            tls: connect.tls.as_ref().map(|tls| tls.for_library()),
            is_read_only: self.read_only,
            worker: || {
                let mut command = own_command()?;
                command.args(&crate::conventions::original_arguments()[1..]).arg("--worker=of-console");
                Ok(command)
            },
        });
        if self.worker.is_some() {
            return work(console);
        }

        // Invalid endpoints and certificates are reported now, and not in the browser.
        connect.lazy()?.close();
        if let Ok(Some(selection)) = globals.selection()
            && !selection.context.covers(&connect.endpoints)
        {
            note(&format!(
                "The console uses no context, and shows the store at {}. For that of {}, pass --endpoints and --cacert.",
                connect.endpoints.join(","),
                selection.name
            ));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(self.serve(console, globals.printer()?))
    }

    async fn serve(self, console: Console, printer: Printer) -> Result<()> {
        let tls =
            TlsOptions { cert_file: self.listen_cert, key_file: self.listen_key, ..TlsOptions::default() };
        let scheme = if tls.is_on() { "https" } else { "http" };
        let acceptor = if tls.is_on() {
            Acceptor::new(&tls, &TlsProtocol::default(), &[b"http/1.1"])
        } else {
            Ok(Acceptor::plain())
        };
        let acceptor = acceptor.map_err(|error| Failure::new(error.to_string()))?;

        let listener = folkmoot_tls::listen::listen(self.listen).and_then(tokio::net::TcpListener::from_std);
        let listener = listener.map_err(|error| {
            Failure::new(format!(
                "cannot listen, choose another address with --listen: {error}; address={}",
                self.listen
            ))
        })?;

        let mut stop_requests = StopRequests::listen()?;
        let address = SocketAddr::new(self.listen.ip(), listener.local_addr()?.port());
        let url = format!("{scheme}://{address}/console/");
        printer.print(
            || plain::lines([format!("The console is at {url}")]),
            || serde_json::json!({ "url": url }),
        )?;
        if !self.listen.ip().is_loopback() {
            let text = "Other machines can open it. Unless the store has authentication enabled, they need no login.";
            writeln!(io::stderr(), "{text}")?;
        }

        tokio::select! {
            () = console.serve(listener, acceptor, self.host_whitelist) => Ok(()),
            () = stop_requests.next() => Ok(()),
        }
    }
}

/// Returns a command that runs this binary under the name `folkmoot`, also if this process has another name.
fn own_command() -> io::Result<Command> {
    let mut command = Command::new(os::own_program()?);
    command.arg0("folkmoot");
    Ok(command)
}

/// Runs this process as a worker, which kills itself if it grows too large or too old. A limit on the address space
/// would count the reservations of the allocator, so a thread watches the resident memory.
fn work(console: Console) -> Result<()> {
    os::prefer_for_oom_killer();
    std::thread::Builder::new().spawn(|| {
        let start = Instant::now();
        while folkmoot_server::resident_bytes() < WORKER_BYTES_MAX && start.elapsed() < WORKER_AGE_MAX {
            std::thread::sleep(WORKER_CHECK_INTERVAL);
        }
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    })?;

    Ok(console.work()?)
}

/// Returns the base configuration of a member's console and its workers. It has no endpoints: the member passes a
/// connection with each request.
fn member_config() -> Config {
    let worker = || {
        let mut command = own_command()?;
        command.args(["console", "--worker=of-member"]);
        Ok(command)
    };
    Config { endpoints: Vec::new(), tls: None, is_read_only: false, worker }
}

#[derive(Debug)]
struct Embedded(Console);

impl plugin::Console for Embedded {
    fn respond(
        &self,
        request: Request<Bytes>,
        address: Option<IpAddr>,
        connect: Connect,
    ) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.0.clone().respond(request, address, Some(connect)))
    }
}

/// Returns the console of a member, unless it is turned off.
pub fn of_member(config: &folkmoot_server::Config) -> Option<Arc<dyn plugin::Console>> {
    // An operator who has turned the gateway off expects no API on plain HTTP.
    let default = if config.enable_grpc_gateway { ConsoleMode::On } else { ConsoleMode::Off };
    let is_read_only = match config.console_mode.unwrap_or(default) {
        ConsoleMode::Off => return None,
        ConsoleMode::ReadOnly => true,
        ConsoleMode::On => false,
    };

    let authorities = config.client_tls.trusted_ca_file.as_ref().or(config.peer_tls.trusted_ca_file.as_ref());
    let own_ca = config.client_tls.issuance.as_ref().map(|issuance| Tls::from_pem(issuance.ca.bundle()));
    let config = Config { tls: own_ca.or(authorities.map(Tls::from_files)), is_read_only, ..member_config() };
    Some(Arc::new(Embedded(Console::new(config))))
}
