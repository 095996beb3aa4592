//! The client handle and its builder.
//!
//! A forked child starts its own state, and leaves its parent's alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use parking_lot::Mutex;

use crate::clock::ClockCheck;
use crate::error::{Error, ErrorKind, Result};
use crate::identity::Process;
use crate::isolation::Isolation;
use crate::lease_keeper::Keeper;
use crate::lease_keeper::file::LeaseFile;
use crate::lease_keeper::spares::Spares;
use crate::namespace::Namespace;
use crate::transport::endpoint::{ConfiguredEndpoint, check_no_credentials};
use crate::transport::options::{BindLeases, Options};
use crate::transport::password::{Password, PasswordSource};
use crate::transport::tls::Tls;
use crate::transport::{CallOptions, Connections, SocketSource};
use crate::watch_hub::Hub;
use crate::{environment, environments};

/// Shortest allowed `auto_sync` interval. Membership changes are rare, so polling more often would gain nothing.
const AUTO_SYNC_MIN: Duration = Duration::from_secs(1);

/// Environment variable that supplies the endpoints if none were passed to the builder. The CLI reads it too.
const ENDPOINTS_VARIABLE: &str = "FOLKMOOT_ENDPOINTS";

/// The state that all clones of a client share in one process.
#[derive(Debug)]
pub(crate) struct ProcessState {
    pub connections: Arc<Connections>,
    pub keeper: Arc<Keeper>,
    pub spares: Arc<Spares>,
    pub hub: Arc<Hub>,
    /// Records in the catalog of recipes that this client need not write again.
    pub catalogued: Mutex<BTreeSet<Bytes>>,
    /// The file of each job or election that a lifecycle has declared, by its name with the key prefix.
    pub lease_files: Mutex<BTreeMap<Bytes, Weak<LeaseFile>>>,
    pub clock_check: Mutex<Option<ClockCheck>>,
    /// See [`Client::witness_time`].
    pub witnessed_ms: Mutex<i64>,
    pub isolation: Isolation,
}

impl ProcessState {
    fn start(options: Options) -> Result<Arc<Self>> {
        let connections = Connections::start(options)?;
        Ok(Arc::new(Self {
            keeper: Keeper::new(connections.clone()),
            spares: Spares::new(connections.clone()),
            hub: Hub::new(connections.clone()),
            connections,
            catalogued: Mutex::default(),
            lease_files: Mutex::default(),
            clock_check: Mutex::default(),
            witnessed_ms: Mutex::default(),
            isolation: Isolation::default(),
        }))
    }
}

/// A client of one store, which distributes its requests among all known members.
///
/// Cloning is cheap: clones share connections and state. Methods may be called from any thread, and on any async
/// runtime or without one.
///
/// After a `fork`, the client opens new connections in the child process. Sessions, watches and locks created before
/// the fork return [`Forked`](crate::ErrorKind::Forked) there.
#[derive(Clone, Debug)]
pub struct Client {
    /// A forked child replaces the state with its own.
    state: Arc<ArcSwap<ProcessState>>,
    /// Begins with the prefix of `environment`.
    namespace: Namespace,
    environment: Option<Arc<str>>,
    /// Replaces the limit of a view in the options.
    pub(crate) view_limit: Option<usize>,
}

impl Client {
    /// Returns a builder for a client with custom options.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Connects to the store at these endpoints, with default options.
    ///
    /// See [`ClientBuilder::endpoints`] for the formats of endpoints and [`ClientBuilder::connect`] for errors.
    pub async fn connect<I>(endpoints: I) -> Result<Self>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        Self::builder().endpoints(endpoints).connect().await
    }

    /// Returns a client that adds this prefix to all keys in requests, and removes it from keys in answers.
    ///
    /// The prefix is appended to that of this client, so namespaces can be nested.
    pub fn namespace(&self, prefix: impl AsRef<[u8]>) -> Self {
        Self { namespace: self.namespace.nested(prefix.as_ref()), ..self.clone() }
    }

    /// Returns the environment that this client works in; `None` if it has none. See [`ClientBuilder::environment`].
    pub fn environment(&self) -> Option<&str> {
        self.environment.as_deref()
    }

    /// Returns a client with the same connections and key prefix that works in another environment, or for the empty name
    /// in none.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the name is invalid.
    pub fn in_environment(&self, name: &str) -> Result<Self> {
        let old_prefix = environments::prefix_of(self.environment().unwrap_or_default())?;
        let key_prefix = self.namespace.key(b"").slice(old_prefix.len()..);
        let namespace = Namespace::new(environments::prefix_of(name)?).nested(&key_prefix);
        Ok(Self { namespace, environment: (!name.is_empty()).then(|| name.into()), ..self.clone() })
    }

    /// Returns ` environment="NAME"` for a message about something that is missing, or nothing without an environment.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn environment_field(&self) -> String {
        self.environment().map(|name| format!(" environment={name:?}")).unwrap_or_default()
    }

    /// Returns a client with the same connections, whose views each hold at most `bytes`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn with_view_limit(&self, bytes: usize) -> Self {
        Self { view_limit: Some(bytes), ..self.clone() }
    }

    /// Returns the secret by which this client owns its leases (S-17).
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn secret(&self) -> u128 {
        self.state.load().connections.options.client_secret
    }

    /// Returns the name of this application in all recipes. See [`ClientBuilder::instance_id`].
    pub fn instance_id(&self) -> String {
        self.state.load().connections.options.instance_id.text.clone()
    }

    /// Returns whether the instance id was set by the user, rather than generated.
    pub(crate) fn is_instance_id_chosen(&self) -> bool {
        self.state.load().connections.options.instance_id.is_chosen
    }

    /// Returns whether `FOLKMOOT_PASSIVE` is set, so that the client registers nothing and takes no part in releases.
    pub(crate) fn is_passive(&self) -> bool {
        self.state.load().connections.options.is_passive
    }

    /// Returns this process as recipes store it: `<instance>:<pid>`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn process(&self) -> String {
        Process { instance: self.instance_id(), pid: crate::runtime::pid() }.to_string()
    }

    /// Returns the id of the cluster, or 0 before a member has answered.
    pub fn cluster_id(&self) -> u64 {
        self.state.load().connections.seen.cluster_id()
    }

    /// Returns a number that changes whenever the store turns out to have been replaced or restored.
    pub(crate) fn store_epoch(&self) -> u64 {
        self.state.load().connections.seen.epoch()
    }

    /// Closes the client and all its clones: further calls and open watches fail with
    /// [`Closed`](crate::ErrorKind::Closed).
    ///
    /// Open sessions end without revoking their leases, so their locks stay taken until the TTL expires. Close
    /// sessions first. In a forked child, the parent's client is not affected.
    pub fn close(&self) {
        let state = self.state.load();
        // A forked child must not close the parent's connections.
        if !state.connections.is_forked() {
            state.connections.close();
        }
    }

    /// Logs in if the client has credentials, and waits until a member answers a request.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn verify(&self) -> Result<()> {
        self.connections()?.log_in().await?;
        self.check_reachable().await
    }

    /// Checks that at least one member responds. A permission error counts as a response.
    async fn check_reachable(&self) -> Result<()> {
        let rpc = |channel, request| async move {
            MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX).status(request).await
        };
        let response: Result<pb::StatusResponse> =
            self.connections()?.unary(CallOptions::read(), pb::StatusRequest {}, rpc).await;
        match response {
            Err(error) if error.kind() != ErrorKind::PermissionDenied => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the namespace, which maps the keys of this client to those of the store.
    pub(crate) fn keys(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the connections of this process; a forked child gets new ones. Fails if the client was closed.
    pub(crate) fn connections(&self) -> Result<Arc<Connections>> {
        // Each request passes here, so it only borrows the state.
        let state = self.state.load();
        if state.connections.is_forked() {
            return Ok(self.restart_after_fork(&state)?.connections.clone());
        }

        state.connections.check()?;
        Ok(state.connections.clone())
    }

    /// Returns the state of this process. In a forked child, the first call replaces the inherited state.
    pub(crate) fn process_state(&self) -> Result<Arc<ProcessState>> {
        let state = self.state.load_full();
        if state.connections.is_forked() {
            return self.restart_after_fork(&state);
        }

        state.connections.check()?;
        Ok(state)
    }

    /// Replaces the state that a forked child has inherited with a new one, and returns that. Fails if the client was
    /// closed before the fork.
    fn restart_after_fork(&self, inherited: &Arc<ProcessState>) -> Result<Arc<ProcessState>> {
        inherited.connections.check_open()?;
        let fresh = ProcessState::start(inherited.connections.options.clone())?;

        // Leaked on purpose: the threads that own the parent's connections do not exist in this process.
        std::mem::forget(inherited.clone());
        self.state.store(fresh.clone());
        Ok(fresh)
    }
}

/// Returns the given endpoints, or those of the environment variable.
fn endpoints_or(
    given: Option<Vec<String>>,
    variable: impl FnOnce() -> Option<String>,
) -> Result<Vec<String>> {
    if let Some(given) = given {
        return Ok(given);
    }
    match variable() {
        Some(endpoints) if !endpoints.trim().is_empty() => {
            Ok(endpoints.split(',').map(str::to_owned).collect())
        }
        _ => {
            let text = format!("no endpoints given, pass host:port or set {ENDPOINTS_VARIABLE}");
            Err(Error::invalid(text))
        }
    }
}

/// Parses the endpoints, and leaves out empty and repeated ones. Fails if none is left.
fn parse_endpoints(endpoints: &[String], tls: bool) -> Result<Vec<ConfiguredEndpoint>> {
    // All are checked first, because a comma in a password splits its endpoint.
    for endpoint in endpoints {
        check_no_credentials(endpoint)?;
    }

    let mut parsed = Vec::new();
    for endpoint in endpoints.iter().filter(|endpoint| !endpoint.trim().is_empty()) {
        let endpoint = ConfiguredEndpoint::parse(endpoint, tls)?;
        if !parsed.contains(&endpoint) {
            parsed.push(endpoint);
        }
    }

    if parsed.is_empty() {
        return Err(Error::invalid("no endpoints given, pass at least one host:port"));
    }
    Ok(parsed)
}

/// Options of a new [`Client`].
///
/// Without credentials, the client reads `FOLKMOOT_USER`, and `FOLKMOOT_PASSWORD`, `FOLKMOOT_PASSWORD_FILE` or
/// `FOLKMOOT_PASSWORD_COMMAND`. Without TLS options, it reads `FOLKMOOT_CACERT`, `FOLKMOOT_CERT`, `FOLKMOOT_KEY` and
/// `FOLKMOOT_INSECURE_TRANSPORT`.
#[derive(Clone)]
pub struct ClientBuilder {
    endpoints: Option<Vec<String>>,
    namespace: Vec<u8>,
    environment: Option<String>,
    options: Options,
    reads_environment: bool,
    instance_id: Option<String>,
    program_arguments: Option<Vec<String>>,
}

/// Omits the endpoints, which have not been checked for credentials yet.
impl std::fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientBuilder").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        let options = Options { zone: environment::variable("ZONE"), ..Options::default() };
        Self {
            endpoints: None,
            namespace: Vec::new(),
            environment: None,
            options,
            reads_environment: true,
            instance_id: None,
            program_arguments: None,
        }
    }
}

impl ClientBuilder {
    /// Adds endpoints of members: `host:port`, `http://…`, `https://…`, `unix://PATH` or `unixs://PATH`.
    ///
    /// A host alone means port 2379; a URL without a port uses its scheme's default port. One string may contain
    /// several endpoints, separated by commas. If this method is not called, the client reads the environment variable
    /// `FOLKMOOT_ENDPOINTS`.
    ///
    /// Two further formats stand for all members of a cluster:
    ///
    /// - `dns:///host:port`: each address of the host is a member.
    /// - `dns+srv://domain`: the members are the targets of the SRV records `_etcd-client._tcp.domain`, or
    ///   `_etcd-client-ssl._tcp.domain` with [`tls`](Self::tls). Only the records with the best priority are used, and
    ///   weights are ignored. `dns+srv:///_name._tcp.domain` specifies the full record name instead. Requires the
    ///   feature `srv`.
    ///
    /// The client looks these names up every 30 s and when a member fails. If a lookup finds nothing, the client keeps
    /// using the previous result.
    ///
    /// With TLS, the certificate of a member must be valid for the host or domain in the endpoint, because DNS
    /// responses are not authenticated. [`Tls::server_name`] overrides the expected name.
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        let given = self.endpoints.get_or_insert_default();
        for endpoint in endpoints {
            given.extend(endpoint.into().split(',').map(str::to_owned));
        }
        self
    }

    /// Authenticates with this name and password. The client renews its tokens automatically.
    pub fn auth(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.options.credentials = Some((name.into(), Password::Text(password.into())));
        self
    }

    /// Authenticates with the password in the first line of a file. Each login reads the file again.
    pub fn auth_file(mut self, name: impl Into<String>, file: impl Into<std::path::PathBuf>) -> Self {
        self.options.credentials = Some((name.into(), Password::File(file.into())));
        self
    }

    /// Authenticates with the first line that a shell command prints, such as a short-lived token. Each login runs the
    /// command again, for at most 10 s, or the request timeout if that is longer (C-19).
    pub fn auth_command(mut self, name: impl Into<String>, command: impl Into<String>) -> Self {
        self.options.credentials = Some((name.into(), Password::Command(command.into())));
        self
    }

    /// Authenticates with a password that each login requests from `source`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn auth_source(mut self, name: impl Into<String>, source: PasswordSource) -> Self {
        self.options.credentials = Some((name.into(), Password::Source(source)));
        self
    }

    /// Ignores the environment variables for credentials and TLS, and `FOLKMOOT_ENVIRONMENT`, as for a client of a second
    /// cluster.
    pub fn ignore_environment(mut self) -> Self {
        self.reads_environment = false;
        self
    }

    /// Sets the TLS options: the trusted authorities and the client certificate.
    ///
    /// Endpoints without a scheme then use TLS, and `http://` endpoints are rejected. Without this call, `https://`
    /// endpoints trust the authorities of the system.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.options.tls = Some(tls);
        self
    }

    /// Sets the environment, such as `prod`. Its keys, services, configurations, jobs, elections, locks and queues are
    /// separate from those of all others. The empty name selects none.
    ///
    /// A name has up to 63 lowercase letters, digits, `-`, `_` and `.`. The default is `FOLKMOOT_ENVIRONMENT`.
    pub fn environment(mut self, name: impl Into<String>) -> Self {
        self.environment = Some(name.into());
        self
    }

    /// Adds this prefix to all keys, see [`Client::namespace`].
    pub fn namespace(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.namespace = prefix.as_ref().to_owned();
        self
    }

    /// Sets the timeout of one connection attempt; 2 s by default.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// Sets the timeout of a request, retries included; 5 s by default.
    ///
    /// It does not apply to calls that wait by design, such as [`Mutex::lock`](crate::Mutex::lock).
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.options.request_timeout = timeout;
        self
    }

    /// Updates the member list from the cluster at this interval, at least 1 s; off by default.
    ///
    /// Members must advertise client URLs that this client can reach. Endpoints given as URLs stay in use. Members
    /// found through DNS are replaced by the cluster's list; the client falls back to DNS if all members fail.
    ///
    /// If the environment variable `FOLKMOOT_ZONE` is set, the client prefers the members with that `--zone`.
    pub fn auto_sync(mut self, interval: Duration) -> Self {
        self.options.auto_sync = Some(interval);
        self
    }

    /// Selects the leases that end about a second after this process dies, instead of after their TTL.
    ///
    /// Without this call, the client reads `FOLKMOOT_BIND_LEASES`: `none`, `registrations` (the default) or `all`.
    pub fn bind_leases(mut self, leases: BindLeases) -> Self {
        self.options.bind_leases = Some(leases);
        self
    }

    /// Names this application in registrations, locks, elections, jobs and configuration reports. The id has at most
    /// 200 bytes, and no slashes or spaces. The workers of one server should share it.
    ///
    /// The default is `FOLKMOOT_INSTANCE_ID`, or else the pod name in Kubernetes, or else the host name with a hash of
    /// the command line and `PORT`.
    pub fn instance_id(mut self, id: impl Into<String>) -> Self {
        self.instance_id = Some(id.into());
        self
    }

    /// Replaces the command line in a generated instance id. An interpreter's own arguments differ between workers.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn program_arguments(mut self, arguments: Vec<String>) -> Self {
        self.program_arguments = Some(arguments);
        self
    }

    /// Runs the client's background tasks on the caller's tokio runtime instead of this crate's two dedicated threads.
    ///
    /// Sessions are lost if the caller blocks that runtime for longer than their TTL.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn on_current_runtime(mut self) -> Self {
        self.options.runtime = Some(tokio::runtime::Handle::current());
        self
    }

    /// Supplies the connections to the one endpoint.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn sockets(mut self, sockets: SocketSource) -> Self {
        self.options.sockets = Some(sockets);
        self
    }

    /// Sets the author of releases, for a client that acts on behalf of another user.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn author(mut self, author: String) -> Self {
        self.options.author = Some(author);
        self
    }

    #[cfg(all(test, feature = "srv"))]
    pub(crate) fn name_server(mut self, address: std::net::SocketAddr) -> Self {
        self.options.resolver = crate::transport::names::Resolver { server: Some(address) };
        self
    }

    /// Creates the client without waiting for a connection.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if there is no endpoint, or if an endpoint, a TLS file,
    /// the environment, the instance id or the interval of [`auto_sync`](Self::auto_sync) is invalid.
    pub fn connect_lazy(self) -> Result<Client> {
        self.connect_lazy_with_secret(crate::unique::number())
    }

    /// Like [`connect_lazy`](Self::connect_lazy), but also owns the leases of the client with this [`Client::secret`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn connect_lazy_with_secret(self, secret: u128) -> Result<Client> {
        let Self {
            endpoints,
            namespace,
            environment: chosen,
            mut options,
            reads_environment,
            instance_id,
            program_arguments,
        } = self;
        let name = match chosen {
            None if reads_environment => environment::name()?,
            chosen => chosen.unwrap_or_default(),
        };
        let namespace = Namespace::new(environments::prefix_of(&name)?).nested(&namespace);

        options.client_secret = secret;
        options.instance_id = environment::instance_id(instance_id, program_arguments)?;
        if reads_environment && options.tls.is_none() {
            options.tls = environment::tls(environment::variable)?;
        }
        if reads_environment && options.credentials.is_none() {
            options.credentials = environment::credentials(environment::variable)?;
        }
        if options.bind_leases.is_none() {
            options.bind_leases = environment::bind_leases()?;
        }
        if let Some(bytes) = environment::view_bytes_max()? {
            options.view_bytes_max = bytes;
        }
        options.keep_expired = environment::keep_expired()?;
        options.is_passive = environment::passive(environment::lossy_variable)?;

        let endpoints = endpoints_or(endpoints, || std::env::var(ENDPOINTS_VARIABLE).ok())?;
        options.endpoints = parse_endpoints(&endpoints, options.tls.is_some())?;
        if let Some(interval) = options.auto_sync.filter(|interval| *interval < AUTO_SYNC_MIN) {
            return Err(Error::invalid(format!("auto_sync must be at least 1 s auto_sync={interval:?}")));
        }

        let state = ProcessState::start(options)?;
        // A mistyped name looks like an empty environment.
        if !name.is_empty() {
            tracing::info!(environment = name, "client works in an environment");
        }
        Ok(Client {
            state: Arc::new(ArcSwap::new(state)),
            namespace,
            environment: (!name.is_empty()).then(|| name.into()),
            view_limit: None,
        })
    }

    /// Creates the client, logs in, and waits until a member answers.
    ///
    /// # Errors
    /// As for [`connect_lazy`](Self::connect_lazy); [`Unavailable`](crate::ErrorKind::Unavailable) or
    /// [`DeadlineExceeded`](crate::ErrorKind::DeadlineExceeded) if no member answers in time;
    /// [`AuthFailed`](crate::ErrorKind::AuthFailed) if the credentials or the client certificate are rejected.
    pub async fn connect(self) -> Result<Client> {
        let client = self.connect_lazy()?;
        client.connections()?.names_looked_up().await?;
        client.verify().await?;
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_22_an_environment_precedes_the_key_prefix_and_replaces_the_last_one() {
        let builder = Client::builder().endpoints(["h:1"]).namespace("team/").environment("prod");
        let prod = builder.connect_lazy().unwrap().namespace("a/");
        let staging = prod.in_environment("staging").unwrap();
        let outside = staging.in_environment("").unwrap();

        assert_eq!(prod.keys().key(b"k"), ".folkmoot/environments/prod/team/a/k");
        assert_eq!(staging.keys().key(b"k"), ".folkmoot/environments/staging/team/a/k");
        assert_eq!(outside.keys().key(b"k"), "team/a/k");
        assert_eq!(
            [&prod, &staging, &outside].map(Client::environment),
            [Some("prod"), Some("staging"), None]
        );
    }

    #[test]
    fn endpoints_come_from_the_environment_if_none_are_given() {
        let variable = || Some("n1,n2:1".to_owned());
        assert_eq!(endpoints_or(None, variable).unwrap(), ["n1", "n2:1"]);
        assert_eq!(endpoints_or(Some(vec!["n3".to_owned()]), variable).unwrap(), ["n3"]);
        assert!(endpoints_or(Some(Vec::new()), variable).unwrap().is_empty());
        for nothing in [None, Some(" ".to_owned())] {
            let error = endpoints_or(None, || nothing).unwrap_err();
            assert!(error.message().contains("set FOLKMOOT_ENDPOINTS"), "{error}");
        }
    }

    #[cfg(feature = "tls")]
    #[test]
    fn authorities_without_a_certificate_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("ca.pem");
        let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
        for text in ["", "no certificate", key, "-----BEGIN CERTIFICATE-----\nAAAA"] {
            std::fs::write(&file, text).unwrap();
            for (tls, place) in [
                (Tls::from_pem(text), format!("bytes={}", text.len())),
                (Tls::from_files(&file), format!("path={}", file.display())),
            ] {
                let client = Client::builder().endpoints(["https://127.0.0.1:1"]).tls(tls).connect_lazy();
                let error = client.expect_err("trusts nobody");
                assert_eq!(error.code(), "INVALID_ARGUMENT");
                assert!(error.to_string().contains("no CA certificate found"), "{error}");
                assert!(error.to_string().contains(&place), "{error}");
            }
        }
    }

    #[cfg(feature = "tls")]
    #[test]
    fn c_11_a_key_in_place_of_a_path_is_accepted_or_not_repeated() {
        let made = rcgen::generate_simple_self_signed(["h".to_owned()]).unwrap();
        let cert = made.cert.pem();
        let key = made.signing_key.serialize_pem();
        let builder = |[ca, cert, key]: [&str; 3]| {
            Client::builder().endpoints(["h:1"]).tls(Tls::from_files(ca).identity(cert, key))
        };
        builder([&cert, &cert, &key]).connect_lazy().unwrap();
        let line = key.lines().nth(2).unwrap();
        for damaged in
            [&key, &key[1..], &key[..key.len() - 9], &key.replace('\n', "\\n"), &key.replace('\n', " "), line]
        {
            for argument in 0..3 {
                let mut arguments = [&*cert, &cert, &key];
                arguments[argument] = damaged;
                let printed = format!("{:?} {:?}", builder(arguments), builder(arguments).connect_lazy());
                assert!(!printed.contains(&line[..16]), "{printed}");
            }
        }
    }
}
