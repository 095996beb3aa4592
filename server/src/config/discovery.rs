//! Discovery: how a member without data finds the other members of a new cluster.

use std::path::PathBuf;
use std::time::Duration;

/// Settings for how a new cluster's members find each other: through a separate etcd v3 store, or through DNS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Discovery {
    /// `--discovery-token`: names the new cluster in the store. It also becomes the cluster token.
    pub token: String,
    /// `--discovery-endpoints`: endpoints of the discovery store. Empty disables store-based discovery.
    pub endpoints: Vec<String>,
    /// `--discovery-dial-timeout`: timeout of one connection attempt.
    pub dial_timeout: Duration,
    /// `--discovery-request-timeout`: timeout of one request.
    pub request_timeout: Duration,
    /// `--discovery-insecure-transport`: whether connections without TLS are allowed.
    pub insecure_transport: bool,
    /// `--discovery-insecure-skip-tls-verify`: whether any certificate is accepted.
    pub insecure_skip_tls_verify: bool,
    /// `--discovery-cert`: client certificate (PEM).
    pub cert: Option<PathBuf>,
    /// `--discovery-key`: private key of `cert` (PEM).
    pub key: Option<PathBuf>,
    /// `--discovery-cacert`: authorities that sign the store's certificates (PEM).
    pub cacert: Option<PathBuf>,
    /// `--discovery-user`: `name` or `name:password`. Empty for no user.
    pub user: String,
    /// `--discovery-password`.
    pub password: String,
    /// `--discovery-srv`: domain whose SRV records list the members. Empty disables DNS discovery.
    pub srv: String,
    /// `--discovery-srv-name`: suffix of the service in the SRV records.
    pub srv_name: String,
}

impl Default for Discovery {
    fn default() -> Self {
        Self {
            token: String::new(),
            endpoints: Vec::new(),
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            cert: None,
            key: None,
            cacert: None,
            user: String::new(),
            password: String::new(),
            srv: String::new(),
            srv_name: String::new(),
        }
    }
}

impl Discovery {
    /// Returns whether the members of a new cluster must be discovered.
    pub fn is_wanted(&self) -> bool {
        !self.endpoints.is_empty() || !self.srv.is_empty()
    }
}
