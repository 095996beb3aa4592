//! Runs the members of one test store, either inside this process or as child processes that take etcd's flags.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use folkmoot_harness::{
    Authority, FAST_ELECTION_MS, Issued, Kind as ProgramKind, Port, Program, STEADY_ELECTION_MS,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::Refusal;

const START_MAX: Duration = Duration::from_secs(60);
const HEARTBEAT_MS: u64 = 50;
/// The lowest bcrypt cost for password hashes, because many stores run at the same time and each client logs in.
const BCRYPT_COST: u32 = 4;
/// Hosts that the members' TLS certificate is valid for.
const HOSTS: [&str; 2] = ["127.0.0.1", "store.test"];

/// Implementation of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Folkmoot in this process.
    #[cfg(feature = "embedded")]
    Embedded,
    /// An external program.
    Process(Program),
}

impl Kind {
    /// Returns whether the members are etcd processes.
    pub fn is_etcd(&self) -> bool {
        match self {
            #[cfg(feature = "embedded")]
            Self::Embedded => false,
            Self::Process(program) => program.kind == ProgramKind::Etcd,
        }
    }

    /// Parses `embedded`, `etcd`, `folkmoot`, `etcd=PATH` or `folkmoot=PATH`.
    ///
    /// # Errors
    /// The text is none of these.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, path) = text.split_once('=').unwrap_or((text, text));
        match name.parse() {
            #[cfg(feature = "embedded")]
            _ if name == "embedded" => Ok(Self::Embedded),
            Ok(kind) => Ok(Self::Process(Program::new(kind, path))),
            Err(_) => {
                Err(format!("expected embedded, etcd, folkmoot, etcd=PATH or folkmoot=PATH store={text:?}"))
            }
        }
    }

    /// Returns the name for reports.
    pub fn name(&self) -> &str {
        match self {
            #[cfg(feature = "embedded")]
            Self::Embedded => "embedded",
            Self::Process(program) => program.kind.name(),
        }
    }
}

/// Options of a new store.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Number of members: 1, 3 or 5.
    pub members: usize,
    /// Server implementation, in the syntax of [`Kind::parse`]. Defaults to the one chosen on the command line.
    pub store: Option<String>,
    /// Extra command-line flags for the member processes.
    pub flags: Vec<String>,
    /// Whether clients must use TLS with a client certificate. [`Store::client_files`] returns the files they need.
    pub tls: bool,
    /// Whether a cluster replaces a lost leader quickly, for tests of elections.
    pub fast_elections: bool,
}

impl Options {
    /// Returns the election timeout. A sole member cannot lose its leadership, and a short timeout permits short
    /// leases.
    fn election_ms(&self) -> u64 {
        if self.fast_elections || self.members == 1 { FAST_ELECTION_MS } else { STEADY_ELECTION_MS }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self { members: 1, store: None, flags: Vec::new(), tls: false, fast_elections: false }
    }
}

/// Certificate and key files for clients that use TLS.
#[derive(Clone, Debug, Serialize)]
pub struct ClientFiles {
    /// The authority that signed all certificates.
    ca: PathBuf,
    /// A certificate for clients. The user that it names does not exist.
    cert: PathBuf,
    /// Private key of the certificate.
    key: PathBuf,
}

struct Certificates {
    server: Issued,
    client: ClientFiles,
}

impl Certificates {
    fn create(folder: &Path) -> Self {
        let authority = Authority::create(folder, "ca");
        let Issued { certificate: cert, key, .. } = authority.issue("client", &[]);
        let client = ClientFiles { ca: authority.certificate(), cert, key };
        Self { server: authority.issue("server", &HOSTS), client }
    }

    /// Returns a member's TLS flags. The member also listens on `admin` without TLS, for administrative calls.
    fn flags(&self, address: SocketAddr, admin: SocketAddr) -> [String; 5] {
        let file = |flag: &str, path: &Path| format!("--{flag}={}", path.display());
        [
            format!("--listen-client-urls=https://{address},http://{admin}"),
            file("cert-file", &self.server.certificate),
            file("key-file", &self.server.key),
            file("trusted-ca-file", &self.client.ca),
            "--client-cert-auth".into(),
        ]
    }
}

struct Member {
    /// The member's child process. An embedded member never starts it, and uses only its settings and ports.
    process: folkmoot_harness::Member,
    /// Plaintext port for administrative calls when clients use TLS. It is a separate port because etcd 3.4 sometimes
    /// hangs when it serves HTTP and HTTPS on the same one.
    admin_port: Port,
    #[cfg(feature = "embedded")]
    embedded: Option<Box<folkmoot_server::Server>>,
}

impl Member {
    fn is_running(&self) -> bool {
        #[cfg(feature = "embedded")]
        if self.embedded.is_some() {
            return true;
        }
        self.process.pid().is_some()
    }
}

/// A store of one or more members. All methods block. Dropping it stops the members.
pub struct Store {
    kind: Kind,
    options: Options,
    dir: TempDir,
    /// TLS certificates; `None` without TLS.
    certificates: Option<Certificates>,
    members: Vec<Member>,
    /// How many times the cluster was replaced. The count is part of the cluster token, so each replacement gets new
    /// cluster and member ids.
    clusters: u32,
}

impl Store {
    /// Starts a store.
    ///
    /// # Errors
    /// The number of members is not 1, 3 or 5, a member does not start, or extra flags are given for an embedded store.
    pub fn start(kind: Kind, options: Options) -> Result<Self, Refusal> {
        let count = options.members;
        if !matches!(count, 1 | 3 | 5) {
            return Err(Refusal::wrong(format!("expected 1, 3 or 5 members members={count}")));
        }
        #[cfg(feature = "embedded")]
        if kind == Kind::Embedded && !options.flags.is_empty() {
            return Err(Refusal::wrong("an embedded store has no flags"));
        }
        let dir = tempfile::Builder::new().prefix("folkmoot-testd-").tempdir()?;
        let certificates = options.tls.then(|| Certificates::create(dir.path()));
        let mut store = Self { kind, options, dir, certificates, members: Vec::new(), clusters: 0 };
        for _ in 0..count {
            store.add_member()?;
        }
        store.start_members(&(0..count).collect::<Vec<_>>())?;
        Ok(store)
    }

    /// Adds a member with its own ports, without starting it.
    fn add_member(&mut self) -> Result<(), Refusal> {
        let program = match &self.kind {
            #[cfg(feature = "embedded")]
            Kind::Embedded => Program::new(ProgramKind::Folkmoot, "embedded"),
            Kind::Process(program) => program.clone(),
        };
        let name = format!("m{}", self.members.len());
        let process = folkmoot_harness::Member::alone(program, &name, self.dir.path().join(&name));
        let mut process = process.map_err(Refusal::failed)?;
        let settings = &mut process.settings;
        settings.tls = self.options.tls;
        settings.flags = vec![
            format!("--heartbeat-interval={HEARTBEAT_MS}"),
            format!("--election-timeout={}", self.options.election_ms()),
        ];
        settings.flags.push(format!("--bcrypt-cost={BCRYPT_COST}"));
        settings.flags.push("--unsafe-no-fsync".into());
        let admin_port = Port::reserve().map_err(|error| Refusal::failed(error.to_string()))?;
        if let Some(certificates) = &self.certificates {
            settings.flags.extend(certificates.flags(settings.client, admin_port.address()));
        }
        settings.flags.extend_from_slice(&self.options.flags);
        self.members.push(Member {
            process,
            admin_port,
            #[cfg(feature = "embedded")]
            embedded: None,
        });
        Ok(())
    }

    /// Prepares an additional member and returns its index and peer URL. Add it to the cluster's member list, then
    /// start it with [`Self::start_members`].
    ///
    /// # Errors
    /// The store is embedded, or no port is free.
    pub fn prepare_member(&mut self) -> Result<(usize, String), Refusal> {
        #[cfg(feature = "embedded")]
        if self.kind == Kind::Embedded {
            return Err(Refusal::wrong("members cannot join an embedded store"));
        }
        self.add_member()?;
        let at = self.members.len() - 1;
        let settings = &mut self.members[at].process.settings;
        settings.joins = true;
        Ok((at, settings.peer_url()))
    }

    /// Returns the last log lines of each member process.
    pub fn log_tails(&self) -> String {
        self.members.iter().map(|member| member.process.log_tail()).collect::<Vec<_>>().join("\n")
    }

    /// Returns each member's plaintext address, for administrative calls.
    pub fn admin_addresses(&self) -> Vec<SocketAddr> {
        match self.options.tls {
            true => self.members.iter().map(|member| member.admin_port.address()).collect(),
            false => self.addresses(),
        }
    }

    /// Returns the client address of each member.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.process.settings.client).collect()
    }

    /// Returns the clients' certificate and key files if they must use TLS.
    pub fn client_files(&self) -> Option<ClientFiles> {
        self.certificates.as_ref().map(|certificates| certificates.client.clone())
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        self.members[at].process.settings.data_dir.clone()
    }

    /// Starts stopped members and waits until they accept connections.
    ///
    /// # Errors
    /// One of the members is already running or fails to start.
    pub fn start_members(&mut self, which: &[usize]) -> Result<(), Refusal> {
        if let Some(at) = which.iter().find(|at| self.members[**at].is_running()) {
            return Err(Refusal::wrong(format!("member already runs member={at}")));
        }
        let entries: Vec<_> = self.members.iter().map(|member| member.process.settings.entry()).collect();
        for member in &mut self.members {
            member.process.settings.initial_cluster = entries.join(",");
            member.process.settings.token = format!("{}-{}", self.dir.path().display(), self.clusters);
        }
        match self.kind {
            #[cfg(feature = "embedded")]
            Kind::Embedded => self.start_embedded(which),
            Kind::Process(_) => self.start_processes(which).map_err(Refusal::failed),
        }
    }

    #[cfg(feature = "embedded")]
    fn start_embedded(&mut self, which: &[usize]) -> Result<(), Refusal> {
        let config = |at: &usize| {
            let settings = &self.members[*at].process.settings;
            let mut config = folkmoot_server::Config {
                name: settings.name.clone(),
                listen_client_urls: vec![settings.client_url()],
                advertise_client_urls: vec![settings.client_url()],
                listen_peer_urls: vec![settings.peer_url()],
                initial_advertise_peer_urls: vec![settings.peer_url()],
                initial_cluster: settings.initial_cluster.clone(),
                initial_cluster_token: settings.token.clone(),
                heartbeat_ms: HEARTBEAT_MS,
                election_ms: self.options.election_ms(),
                bcrypt_cost: BCRYPT_COST,
                // The scenarios do not test power failures.
                unsafe_no_fsync: true,
                runtime_threads: 1,
                ..folkmoot_server::Config::alone_in(&settings.data_dir)
            };
            if let Some(Certificates { server, client }) = &self.certificates {
                config.listen_client_urls.push(format!("http://{}", self.members[*at].admin_port.address()));
                let tls = &mut config.client_tls;
                (tls.cert_file, tls.key_file) = (Some(server.certificate.clone()), Some(server.key.clone()));
                tls.trusted_ca_file = Some(client.ca.clone());
                tls.client_cert_auth = true;
            }
            config
        };
        let configs: Vec<_> = which.iter().map(config).collect();
        // Members of a new cluster do not serve before all of them run, so they must be started concurrently.
        let servers: Vec<_> = std::thread::scope(|scope| {
            let start = |config| scope.spawn(move || folkmoot_server::Server::start(config));
            let starts: Vec<_> = configs.into_iter().map(start).collect();
            starts.into_iter().map(|start| start.join().expect("starting does not panic")).collect()
        });
        for (at, server) in which.iter().zip(servers) {
            let server =
                server.map_err(|error| Refusal::failed(format!("cannot start a member: {error}")))?;
            self.members[*at].embedded = Some(Box::new(server));
        }
        Ok(())
    }

    fn start_processes(&mut self, which: &[usize]) -> Result<(), String> {
        which.iter().try_for_each(|at| self.members[*at].process.start())?;
        which.iter().try_for_each(|at| self.members[*at].process.wait_until_listening(START_MAX))
    }

    /// Stops a member. With `leave`, it shuts down gracefully and hands over leadership; otherwise it stops abruptly,
    /// as in a crash.
    ///
    /// # Errors
    /// The member does not run.
    pub fn stop(&mut self, at: usize, leave: bool) -> Result<(), Refusal> {
        let member = self.running_member(at)?;
        #[cfg(feature = "embedded")]
        if let Some(server) = member.embedded.take() {
            if leave {
                return server.shutdown().map_err(Refusal::failed);
            }
            server.abandon();
            return Ok(());
        }
        if leave {
            member.process.stop()
        } else {
            member.process.kill()
        };
        for line in member.process.log().lines() {
            tracing::debug!(member = at, "{line}");
        }
        Ok(())
    }

    /// Pauses the process of a member with SIGSTOP, or resumes it. An embedded member has no process of its own and
    /// keeps running.
    ///
    /// # Errors
    /// The member does not run.
    pub fn pause(&mut self, at: usize, pause: bool) -> Result<(), Refusal> {
        let process = &mut self.running_member(at)?.process;
        if pause {
            process.pause()
        } else {
            process.resume()
        };
        Ok(())
    }

    fn running_member(&mut self, at: usize) -> Result<&mut Member, Refusal> {
        let member = &mut self.members[at];
        if member.is_running() {
            Ok(member)
        } else {
            Err(Refusal::wrong(format!("member does not run member={at}")))
        }
    }

    /// Returns the indexes of the running members.
    pub fn running(&self) -> Vec<usize> {
        (0..self.members.len()).filter(|at| self.members[*at].is_running()).collect()
    }

    /// Replaces the store by an empty one that belongs to a new cluster.
    ///
    /// # Errors
    /// A member does not stop or start.
    pub fn replace(&mut self) -> Result<(), Refusal> {
        self.stop_all()?;
        self.clusters += 1;
        for at in 0..self.members.len() {
            std::fs::remove_dir_all(self.data_dir(at))?;
        }
        self.start_members(&(0..self.members.len()).collect::<Vec<_>>())
    }

    /// Copies the data directories of all members. The members are restarted.
    ///
    /// # Errors
    /// A file cannot be copied, or a member does not stop or start.
    pub fn back_up(&mut self) -> Result<(), Refusal> {
        self.stop_all()?;
        for at in 0..self.members.len() {
            copy(&self.data_dir(at), &self.backup_dir(at))?;
        }
        self.start_members(&(0..self.members.len()).collect::<Vec<_>>())
    }

    /// Replaces the data of all members by the copy that [`Store::back_up`] made.
    ///
    /// # Errors
    /// There is no copy, or a member does not start.
    pub fn restore(&mut self) -> Result<(), Refusal> {
        if !self.backup_dir(0).exists() {
            return Err(Refusal::wrong("there is no backup to restore: call back_up first"));
        }
        self.stop_all()?;
        for at in 0..self.members.len() {
            std::fs::remove_dir_all(self.data_dir(at))?;
            copy(&self.backup_dir(at), &self.data_dir(at))?;
        }
        self.start_members(&(0..self.members.len()).collect::<Vec<_>>())
    }

    fn backup_dir(&self, at: usize) -> PathBuf {
        self.data_dir(at).with_extension("backup")
    }

    fn stop_all(&mut self) -> Result<(), Refusal> {
        self.running().into_iter().try_for_each(|at| self.stop(at, true))
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        for at in self.running() {
            if let Err(error) = self.stop(at, false) {
                tracing::warn!(%error, at, "a member did not end well");
            }
        }
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    std::fs::create_dir_all(to)?;
    std::fs::set_permissions(to, std::fs::metadata(from)?.permissions())?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let place = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &place)?;
        } else {
            std::fs::copy(entry.path(), place)?;
        }
    }
    Ok(())
}

/// A store that is shared by all tasks which stop and start members.
pub type SharedStore = Arc<tokio::sync::Mutex<Store>>;
