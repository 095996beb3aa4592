//! Connects to the store through the client library, which fails over between members.
//!
//! The library handles retries and sessions. This module adds a check for interactive use: a command fails at once if
//! no endpoint accepts connections.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use folkmoot_client::{Client, ClientBuilder, ErrorKind, Tls};
use serde::{Deserialize, Serialize};

use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::named_contexts::LoginHandle;
use crate::{environment, instance_id};

/// How long to wait for a response before checking whether any endpoint is listening at all.
const PROBE_AFTER: Duration = Duration::from_millis(100);

/// Endpoints, timeouts, encryption and credentials. The clients work in the [`environment`] of this process.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConnectOptions {
    /// `host:port`, `http://host:port`, `https://host:port`, `unix://path`, or `dns:///host:port` for
    /// all addresses of a name.
    pub endpoints: Vec<String>,
    /// Timeout of one connection attempt.
    pub dial_timeout: Duration,
    /// Timeout of one call, unless the call waits by design, as for a lock.
    pub command_timeout: Duration,
    /// TLS settings. With `None`, only `https://` endpoints use TLS, and they are verified against the system's root
    /// certificates.
    pub tls: Option<TlsOptions>,
    /// User name and password.
    pub credentials: Option<(String, String)>,
    /// Replaces the password at each login.
    pub password_origin: Option<PasswordOrigin>,
    /// Login of a named context, which replaces the password with a fresh ID token at each login.
    pub login: Option<LoginHandle>,
    /// Token that replaces a login.
    pub token: Option<String>,
}

/// The value of `--password-file` or `--password-command`.
#[derive(Clone, Serialize, Deserialize)]
pub enum PasswordOrigin {
    File(PathBuf),
    Command(String),
}

/// TLS settings; files are PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsOptions {
    /// CA bundle to trust; `None` uses the system's root certificates.
    pub authorities: Option<PathBuf>,
    /// Client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Accept any server certificate.
    pub skip_verify: bool,
}

impl TlsOptions {
    /// Reads the CA bundle that is in use, if there is one.
    pub fn read_authorities(&self) -> folkmoot_client::Result<Option<Vec<u8>>> {
        self.for_library().read_authorities()
    }

    /// Converts the options for the client library. `skip_verify` overrides the CA bundle.
    pub fn for_library(&self) -> Tls {
        let tls = match &self.authorities {
            _ if self.skip_verify => Tls::skip_verify(),
            Some(file) => Tls::from_files(file),
            None => Tls::system(),
        };
        match &self.identity {
            Some((certificate, key)) => tls.identity(certificate, key),
            None => tls,
        }
    }
}

/// The flags that select TLS, before they are checked.
pub struct TlsFlags {
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub skip_verify: bool,
    /// Enables TLS even if no file is given.
    pub requires_tls: bool,
}

impl TlsFlags {
    /// Returns the TLS options, or `None` if no flag enables TLS.
    ///
    /// # Errors
    /// Fails if a certificate is given without its key, or a key without its certificate.
    pub fn into_options(self) -> Result<Option<TlsOptions>> {
        let identity = match (self.cert, self.key) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (Some(_), None) => {
                return Err(Failure::usage("--cert requires --key, the private key of the certificate"));
            }
            (None, Some(_)) => {
                return Err(Failure::usage("--key requires --cert, the certificate of the key"));
            }
        };

        let is_wanted = self.requires_tls || self.cacert.is_some() || identity.is_some();
        Ok(is_wanted.then_some(TlsOptions {
            authorities: self.cacert,
            identity,
            skip_verify: self.skip_verify,
        }))
    }
}

/// Returns name and password; `user` may hold both, as `NAME:PASSWORD`. Calls `prompt_for` if no password is given.
///
/// # Errors
/// Fails if a password is given without a user, or if `prompt_for` fails.
pub fn credentials(
    user: Option<String>,
    password: Option<String>,
    prompt_for: impl FnOnce(&str) -> Result<String>,
) -> Result<Option<(String, String)>> {
    // An empty value usually comes from an unset shell variable, as in `--user "$NAME:$PASSWORD"`.
    let user = user.filter(|user| !user.is_empty() && user != ":");
    let password = password.filter(|password| !password.is_empty());

    let ignores_partial = conventions().ignores_partial_credentials;
    match (user, password) {
        (None, None) => Ok(None),
        (None, Some(_)) if ignores_partial => Ok(None),
        (None, Some(_)) => Err(Failure::usage(
            "--password requires --user, to log in; the password of a new user is `user add --new-user-password`",
        )),
        (Some(name), Some(password)) => Ok(Some((name, password))),
        (Some(user), None) => match user.split_once(':') {
            Some(("", _) | (_, "")) if ignores_partial => Ok(None),
            Some((name, password)) => Ok(Some((name.to_owned(), password.to_owned()))),
            None => prompt_for(&user).map(|password| Some((user, password))),
        },
    }
}

impl ConnectOptions {
    /// Connects, and returns the client once any member has responded.
    pub async fn store(&self) -> Result<Client> {
        // The builder takes no token, so the token is set on a lazy client before its first call.
        if self.token.is_some() {
            let client = self.lazy()?;
            self.unless_unreachable(client.verify()).await?;
            return Ok(client);
        }

        let connected = self.unless_unreachable(self.builder().connect()).await;
        connected.map_err(|failure| match self.credentials {
            Some(_) => failure.with_etcd_exit_unless_usage(EtcdExit::BadConnection),
            None => failure,
        })
    }

    /// Connects with the credentials. The outer error means that no endpoint accepts connections.
    pub async fn try_login(&self) -> Result<folkmoot_client::Result<Client>> {
        self.unless_unreachable(async { Ok(self.builder().connect().await) }).await
    }

    /// Returns a client without connecting. Its first call should run in [`ConnectOptions::unless_unreachable`].
    pub fn lazy(&self) -> Result<Client> {
        self.with_token(self.builder().connect_lazy()?)
    }

    /// Like [`ConnectOptions::store`], but the client also owns the leases of the one with this secret.
    pub async fn store_with_secret(&self, secret: u128) -> Result<Client> {
        let client = self.with_token(self.builder().connect_lazy_with_secret(secret)?)?;
        self.unless_unreachable(client.verify()).await?;
        Ok(client)
    }

    fn with_token(&self, client: Client) -> Result<Client> {
        if let Some(token) = &self.token {
            client.messages().set_token(token)?;
        }
        Ok(client)
    }

    /// Returns a builder with all options but the token.
    fn builder(&self) -> ClientBuilder {
        let mut builder = Client::builder()
            .program_arguments(instance_id::program_arguments())
            .ignore_environment()
            .environment(environment::name())
            .endpoints(self.endpoints.clone())
            .connect_timeout(self.dial_timeout)
            .request_timeout(self.command_timeout);

        let is_all_http = self.endpoints.iter().all(|endpoint| endpoint.starts_with("http://"));
        let ignores_tls = conventions().http_overrides_tls && is_all_http;
        if let Some(tls) = &self.tls
            && !ignores_tls
        {
            builder = builder.tls(tls.for_library());
        }

        if let Some((name, password)) = &self.credentials {
            builder = match (&self.login, &self.password_origin) {
                (Some(login), _) => builder.auth_source(name, login.password_source()),
                (None, Some(PasswordOrigin::File(file))) => builder.auth_file(name, file),
                (None, Some(PasswordOrigin::Command(line))) => builder.auth_command(name, line),
                (None, None) => builder.auth(name, password),
            };
        }
        builder
    }

    /// Runs a client's first call, failing fast if no endpoint is reachable.
    ///
    /// The library retries until the call times out. If the server is not running or the port is wrong, the user
    /// should see the error at once, so the endpoints are probed in parallel.
    pub async fn unless_unreachable<T>(
        &self,
        call: impl Future<Output = folkmoot_client::Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            biased;
            response = call => Ok(response?),
            unreachable = self.fail_if_unreachable(), if conventions().fails_fast_if_unreachable => match unreachable {
                Err(failure) => Err(failure),
                Ok(never) => match never {},
            },
        }
    }

    /// Returns a client that connects only to `endpoint`, once that member has responded.
    pub async fn member(&self, endpoint: &str) -> Result<Client> {
        Self { endpoints: vec![endpoint.to_owned()], ..self.clone() }.store().await
    }

    /// Fails if no endpoint accepts connections; otherwise never returns.
    async fn fail_if_unreachable(&self) -> Result<Infallible> {
        tokio::time::sleep(PROBE_AFTER).await;

        let tls = self.tls.as_ref().map(TlsOptions::for_library);
        let mut refusals = Vec::new();
        for endpoint in &self.endpoints {
            let dial = folkmoot_client::unstable::dial(endpoint, tls.as_ref(), self.dial_timeout);
            let reason = match tokio::time::timeout(self.dial_timeout, dial).await {
                // One reachable endpoint is enough: the caller's request decides the outcome.
                Ok(Ok(_)) => return Ok(std::future::pending().await),
                // An endpoint that resolves to several members cannot be dialled directly. Leave it to the library,
                // which reports any error itself.
                Ok(Err(error)) if error.kind() == ErrorKind::InvalidArgument => {
                    return Ok(std::future::pending().await);
                }
                Ok(Err(error)) => error.message().to_owned(),
                Err(_) => format!("connection timed out after --dial-timeout={:?}", self.dial_timeout),
            };
            refusals.push(format!("cannot reach endpoint {endpoint}: {reason}"));
        }
        Err(Failure::new(refusals.join("; ")))
    }
}

/// Splits a comma-separated list, trimming whitespace and dropping empty entries.
pub fn split_endpoints(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_separated_by_commas() {
        assert_eq!(split_endpoints("a:1, b:2,,"), ["a:1", "b:2"]);
        assert!(split_endpoints("").is_empty());
    }
}
