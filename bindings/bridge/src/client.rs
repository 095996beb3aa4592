//! The client handle.

use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use folkmoot_client as sdk;
use folkmoot_client::unstable::{LockMode, environments};

use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, ffi_call, ffi_future};
use crate::held::{Held, Holders, Resource};
use crate::registrations::Registrations;

const AUTO_SYNC_MIN: Duration = Duration::from_secs(1);

/// TLS options. Each certificate or key is given either as a file or as PEM text.
// Unlike `folkmoot_client::Tls`, this type can hold invalid combinations, so that the bridge can reject them with an
// error that names the argument.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// File with the trusted CA certificates. If neither this nor `ca_pem` is set, the system's roots are trusted.
    pub ca_file: Option<String>,
    /// The trusted authorities as PEM text.
    pub ca_pem: Option<Bytes>,
    /// File with the client certificate.
    pub cert_file: Option<String>,
    /// The client certificate as PEM text.
    pub cert_pem: Option<Bytes>,
    /// File with the key of the client certificate.
    pub key_file: Option<String>,
    /// The key of the client certificate as PEM text.
    pub key_pem: Option<Bytes>,
    /// Name expected in the members' certificates, instead of the endpoint's host.
    pub server_name: Option<String>,
    /// Accepts any server certificate, so an attacker can read and change the traffic; for tests only. Cannot be
    /// combined with `ca_file` or `ca_pem`.
    pub skip_verify: bool,
}

/// Endpoints, credentials and timeouts. `None` means the default of `folkmoot-client`.
// Unlike `folkmoot_client::ClientBuilder`, this type can hold a user without a password, so that the bridge can reject
// this combination with an error that names the argument.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConnectOptions {
    /// `host:port`, `http://…`, `https://…` or `dns:///host:port`. One string may hold several endpoints, separated
    /// by commas.
    pub endpoints: Option<Vec<String>>,
    /// User name; requires a password or a password command.
    pub user: Option<String>,
    /// Password; requires a user name.
    pub password: Option<String>,
    /// Shell command that prints the password for each login; requires a user name.
    pub password_command: Option<String>,
    /// TLS options.
    pub tls: Option<TlsOptions>,
    /// Prefix that is added to all keys.
    pub namespace: Bytes,
    /// Timeout of one connection attempt.
    pub connect_timeout: Option<Duration>,
    /// Timeout of a request, retries included, except for calls that are meant to block, such as waiting for a lock.
    pub request_timeout: Option<Duration>,
    /// Interval at which the member list is updated from the cluster; `None` turns that off.
    pub auto_sync: Option<Duration>,
    /// The leases that end about a second after this process dies.
    pub bind_leases: Option<sdk::BindLeases>,
    /// Name of the application in all recipes.
    pub instance_id: Option<String>,
    /// The command line as the language sees it, from which the default instance id is generated.
    pub program_arguments: Option<Vec<String>>,
    /// The environment to work in; the empty name selects none.
    pub environment: Option<String>,
}

/// Omits the private key.
impl std::fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TlsOptions").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

/// Omits the credentials, and the endpoints, which have not been checked for any yet.
impl std::fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectOptions").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}

/// Converts the options for the SDK, and rejects those that contradict each other.
fn tls(options: TlsOptions) -> Result<sdk::Tls> {
    let TlsOptions { ca_file, ca_pem, cert_file, cert_pem, key_file, key_pem, server_name, skip_verify } =
        options;
    if skip_verify && (ca_file.is_some() || ca_pem.is_some()) {
        let text = "ca and skip_verify are mutually exclusive";
        return Err(BridgeError::argument("ca", text));
    }

    let mut tls = match (ca_file, ca_pem) {
        (Some(_), Some(_)) => {
            return Err(BridgeError::argument("ca", "ca given both as a file and as text, choose one"));
        }
        (Some(file), None) => sdk::Tls::from_files(file),
        (None, Some(pem)) => sdk::Tls::from_pem(pem),
        (None, None) if skip_verify => sdk::Tls::skip_verify(),
        (None, None) => sdk::Tls::system(),
    };

    tls = match (cert_file, key_file, cert_pem, key_pem) {
        (None, None, None, None) => tls,
        (Some(cert), Some(key), None, None) => tls.identity(cert, key),
        (None, None, Some(cert), Some(key)) => tls.identity_pem(cert, key),
        _ => {
            let text = "client certificate and key must be given together, both as files or both as text";
            return Err(BridgeError::argument("cert", text));
        }
    };

    if let Some(name) = server_name {
        tls = tls.server_name(name);
    }
    Ok(tls)
}

/// Validates the options, and passes them to a builder.
fn builder(options: ConnectOptions) -> Result<sdk::ClientBuilder> {
    let mut builder = sdk::Client::builder().namespace(options.namespace);
    if let Some(endpoints) = options.endpoints {
        builder = builder.endpoints(endpoints);
    }
    if let Some(name) = options.environment {
        builder = builder.environment(name);
    }

    builder = match (options.user, options.password, options.password_command) {
        (None, None, None) => builder,
        (Some(user), Some(password), None) => builder.auth(user, password),
        (Some(user), None, Some(command)) => builder.auth_command(user, command),
        (Some(_), None, None) => {
            return Err(BridgeError::argument("password", "user given without a password"));
        }
        (Some(_), Some(_), Some(_)) => {
            let text = "password given both as text and as a command, choose one";
            return Err(BridgeError::argument("password", text));
        }
        (None, _, _) => return Err(BridgeError::argument("user", "password given without a user")),
    };
    if let Some(options) = options.tls {
        builder = builder.tls(tls(options)?);
    }

    if let Some(timeout) = options.connect_timeout {
        builder = builder.connect_timeout(positive("connect_timeout", timeout)?);
    }
    if let Some(timeout) = options.request_timeout {
        builder = builder.request_timeout(positive("request_timeout", timeout)?);
    }

    if let Some(interval) = options.auto_sync {
        if interval < AUTO_SYNC_MIN {
            let text = format!("auto_sync must be at least 1 s auto_sync={interval:?}");
            return Err(BridgeError::argument("auto_sync", text));
        }
        builder = builder.auto_sync(interval);
    }
    if let Some(leases) = options.bind_leases {
        builder = builder.bind_leases(leases);
    }

    if let Some(id) = options.instance_id {
        builder = builder.instance_id(id);
    }
    if let Some(arguments) = options.program_arguments {
        builder = builder.program_arguments(arguments);
    }
    Ok(builder)
}

fn positive(argument: &str, timeout: Duration) -> Result<Duration> {
    if timeout.is_zero() {
        return Err(BridgeError::argument(argument, format!("{argument} must be greater than 0")));
    }
    Ok(timeout)
}

#[derive(Debug)]
struct Lifecycle {
    pid: u32,
    stopped: AtomicBool,
    holders: ArcSwap<OwnedByProcess<Holders>>,
    registrations: Registrations,
}

#[derive(Debug)]
struct Inner {
    life: Arc<Lifecycle>,
    /// Prefix of all keys, below that of the client that was created.
    prefix: Vec<u8>,
    client: ManuallyDrop<sdk::Client>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.life.pid != std::process::id() {
            // In a forked child, leak the client: the inherited connections belong to the parent. Any connections that
            // the child opened are closed when it exits.
            return;
        }

        // SAFETY: the client is dropped only here, and not used afterwards.
        let drop_client = || unsafe { ManuallyDrop::drop(&mut self.client) };
        if let Err(panic) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(drop_client)) {
            tracing::error!(error = %BridgeError::panicked(&*panic), "panic while dropping a client");
        }
    }
}

/// A client of one store. In a forked child, it opens new connections.
#[derive(Clone, Debug)]
pub struct Client(Arc<Inner>);

impl Client {
    /// Creates a client without connecting to the store.
    pub fn create(options: ConnectOptions) -> Result<Self, BridgeError> {
        ffi_call(|| {
            let client = builder(options)?.connect_lazy()?;
            let holders = ArcSwap::from_pointee(OwnedByProcess::new(Holders::default()));
            let life = Arc::new(Lifecycle {
                pid: std::process::id(),
                stopped: AtomicBool::new(false),
                holders,
                registrations: Registrations::default(),
            });
            Ok(Self::wrap(life, Vec::new(), client))
        })
    }

    fn wrap(life: Arc<Lifecycle>, prefix: Vec<u8>, client: sdk::Client) -> Self {
        Self(Arc::new(Inner { life, prefix, client: ManuallyDrop::new(client) }))
    }

    /// Returns the SDK's client. Fails with `CLOSED` after [`Self::stop`].
    pub(crate) fn sdk(&self) -> Result<&sdk::Client> {
        if self.0.life.stopped.load(Ordering::Acquire) {
            return Err(BridgeError::closed("the client"));
        }
        Ok(&self.0.client)
    }

    /// Waits until a member answers a request, so that wrong options are detected early.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn verify(&self) -> Result<(), BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            client.verify().await?;
            Ok(())
        })
        .await
    }

    /// Waits briefly until cancelled calls have deleted their keys. Call it before [`Self::stop`].
    pub async fn finish_cleanups(&self) -> Result<(), BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.finish_cleanups().await?) }).await
    }

    /// Waits for a lock that has a session of its own. `caller` is as for [`Mutex::lock`](crate::Mutex::lock).
    ///
    /// # Cancel safety
    /// Dropping the future removes the caller from the queue. If the lock had just been acquired, it is released.
    pub async fn lock(
        &self,
        name: String,
        options: sdk::AcquireOptions,
        caller: i64,
    ) -> Result<Held, BridgeError> {
        self.lock_as(name, LockMode::Exclusive, options, caller).await
    }

    /// As [`Client::lock`], also for semaphores and read-write locks.
    pub async fn lock_as(
        &self,
        name: String,
        mode: LockMode,
        options: sdk::AcquireOptions,
        caller: i64,
    ) -> Result<Held, BridgeError> {
        let holders = &self.0.life.holders;
        // A forked child holds none of its parent's locks.
        if holders.load().is_forked() {
            holders.store(Arc::new(OwnedByProcess::new(Holders::default())));
        }

        let lock = async { Ok(Resource::Lock(self.sdk()?.lock_as(&name, mode, options).await?)) };
        let environment = environments::prefix_of(self.0.client.environment().unwrap_or_default())?;
        let full_name = [environment.as_bytes(), &self.0.prefix, name.as_bytes()].concat();
        ffi_future(holders.load_full().get()?.acquire(&full_name, mode, caller, lock)).await
    }

    /// Acquires a lock that has a session of its own, or fails with `WOULD_BLOCK`.
    ///
    /// # Cancel safety
    /// As for [`Client::lock`].
    pub async fn try_lock(&self, name: String, options: sdk::AcquireOptions) -> Result<Held, BridgeError> {
        ffi_future(async {
            let guard = self.sdk()?.try_lock_with(&name, options).await?;
            Ok(Held::new(Resource::Lock(guard)))
        })
        .await
    }

    /// Returns a client that adds this prefix to all keys.
    pub fn namespace(&self, prefix: Bytes) -> Result<Self, BridgeError> {
        let full_prefix = [&*self.0.prefix, &prefix].concat();
        let client = self.sdk()?.namespace(prefix);
        Ok(Self::wrap(self.0.life.clone(), full_prefix, client))
    }

    /// Returns the environment that this client works in, if it has one.
    pub fn environment(&self) -> Option<String> {
        self.0.client.environment().map(str::to_owned)
    }

    /// Returns a client with the same key prefix that works in another environment, or for the empty name in none.
    pub fn in_environment(&self, name: String) -> Result<Self, BridgeError> {
        let client = self.sdk()?.in_environment(&name)?;
        Ok(Self::wrap(self.0.life.clone(), self.0.prefix.clone(), client))
    }

    /// Returns the name of the application in all recipes.
    pub fn instance_id(&self) -> String {
        self.0.client.instance_id()
    }

    /// Returns the id of the cluster, or 0 before a member has answered.
    pub fn cluster_id(&self) -> u64 {
        self.0.client.cluster_id()
    }

    /// Returns the endpoints of the client.
    pub fn endpoints(&self) -> Result<Vec<String>, BridgeError> {
        let client = self.sdk()?;
        ffi_call(|| Ok(client.endpoints()?))
    }

    /// Returns whether [`Client::stop`] was called.
    pub fn is_stopped(&self) -> bool {
        self.0.life.stopped.load(Ordering::Acquire)
    }

    pub(crate) fn registrations(&self) -> &Registrations {
        &self.0.life.registrations
    }

    /// Ends the remaining registrations as after a crash. Call it before [`Self::stop`]; it blocks as that does.
    pub fn fail_registrations(&self, reason: String) {
        self.registrations().end(Some(reason));
    }

    /// Closes the client, its clones and its namespaces: calls fail, and streams end. Open sessions are not revoked,
    /// but expire after their TTL. In a forked child, the parent's client is not affected.
    ///
    /// Remaining instances are deregistered first, which blocks for up to a second.
    pub fn stop(&self) {
        if !self.0.life.stopped.swap(true, Ordering::AcqRel) {
            self.registrations().end(None);
            self.0.client.close();
        }
    }

    /// Returns the number of open watch streams.
    #[doc(hidden)]
    pub fn watch_stream_count(&self) -> usize {
        self.0.client.watch_stream_count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_and_skip_verify_exclude_each_other() {
        let skipping = || TlsOptions { skip_verify: true, ..TlsOptions::default() };
        assert!(tls(skipping()).is_ok());
        let both = TlsOptions { ca_file: Some("ca.pem".to_owned()), ..skipping() };
        let error = tls(both).expect_err("the options conflict");
        assert!(error.message.contains("skip_verify"), "{}", error.message);
    }
}
