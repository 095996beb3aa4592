//! The client, and its calls on keys and leases.

use std::time::Duration;

use folkmoot_bridge::{self as bridge, Bytes, ConnectOptions, Keys, TlsOptions};

use crate::admin::NativeAuth;
use crate::completions::{Task, start, start_call};
use crate::config::NativeConfig;
use crate::error::Result;
use crate::registry::NativeRegistry;

// These two records mirror types of `folkmoot-bridge`, and the compiler checks that the fields match. Deriving
// `uniffi::Record` in that crate instead would add a third set of generated files.
#[uniffi::remote(Record)]
struct TlsOptions {
    ca_file: Option<String>,
    ca_pem: Option<Bytes>,
    cert_file: Option<String>,
    cert_pem: Option<Bytes>,
    key_file: Option<String>,
    key_pem: Option<Bytes>,
    server_name: Option<String>,
    skip_verify: bool,
}

#[uniffi::remote(Record)]
struct ConnectOptions {
    endpoints: Option<Vec<String>>,
    user: Option<String>,
    password: Option<String>,
    password_command: Option<String>,
    tls: Option<TlsOptions>,
    namespace: Bytes,
    connect_timeout: Option<Duration>,
    request_timeout: Option<Duration>,
    auto_sync: Option<Duration>,
    bind_leases: Option<bridge::BindLeases>,
    instance_id: Option<String>,
    program_arguments: Option<Vec<String>>,
    environment: Option<String>,
}

#[uniffi::export]
pub fn keys_with_prefix(prefix: Bytes) -> Keys {
    Keys::prefix(prefix)
}

#[uniffi::export]
pub fn keys_from(start: Bytes) -> Keys {
    Keys::range(start..)
}

#[derive(uniffi::Object)]
pub struct NativeClient(pub(crate) bridge::Client);

/// Reads the variables that override the options of a service.
#[uniffi::export]
pub fn lifecycle_variables() -> Result<bridge::LifecycleVariables> {
    Ok(bridge::lifecycle_variables()?)
}

#[uniffi::export]
impl NativeClient {
    #[uniffi::constructor]
    pub fn new(options: ConnectOptions) -> Result<Self> {
        Ok(Self(bridge::Client::create(options)?))
    }

    pub fn namespace(&self, prefix: Bytes) -> Result<Self> {
        Ok(Self(self.0.namespace(prefix)?))
    }

    pub fn environment(&self) -> Option<String> {
        self.0.environment()
    }

    pub fn in_environment(&self, name: String) -> Result<Self> {
        Ok(Self(self.0.in_environment(name)?))
    }

    pub fn advertised_host(&self, call: i64, listening: Vec<String>, port: Option<u16>) {
        start_call!(call, self.0 => advertised_host(listening, port));
    }

    pub fn instance_id(&self) -> String {
        self.0.instance_id()
    }

    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id()
    }

    pub fn endpoints(&self) -> Result<Vec<String>> {
        Ok(self.0.endpoints()?)
    }

    pub fn stop(&self) {
        self.0.stop();
    }

    pub fn registry(&self, namespace: String, zone: String) -> NativeRegistry {
        NativeRegistry(self.0.registry(namespace, zone))
    }

    pub fn config(&self, namespace: String) -> NativeConfig {
        NativeConfig(self.0.config(namespace))
    }

    pub fn auth(&self) -> NativeAuth {
        NativeAuth(self.0.auth())
    }

    pub fn put(&self, call: i64, request: bridge::Put) {
        let client = self.0.clone();
        start(call, Task::Shared, Box::pin(async move { Ok(client.put(request).await?.into()) }));
    }

    /// Starts one put for each call id.
    pub fn put_all(&self, calls: Vec<i64>, requests: Vec<bridge::Put>) {
        for (call, request) in calls.into_iter().zip(requests) {
            self.put(call, request);
        }
    }

    pub fn verify(&self, call: i64) {
        start_call!(call, self.0 => verify());
    }

    pub fn get(&self, call: i64, request: bridge::Get) {
        start_call!(call, self.0 => get(request));
    }

    pub fn delete(&self, call: i64, request: bridge::Delete) {
        start_call!(call, self.0 => delete(request));
    }

    pub fn commit(&self, call: i64, txn: bridge::Txn) {
        start_call!(call, self.0 => commit(txn));
    }

    pub fn compact(&self, call: i64, revision: i64, physical: bool) {
        start_call!(call, self.0 => compact(revision, physical));
    }

    pub fn watch(&self, call: i64, keys: Keys, options: bridge::WatchOptions) {
        start_call!(call, self.0 => watch(keys, options));
    }

    pub fn lease_grant(&self, call: i64, ttl: Duration, id: Option<i64>) {
        start_call!(call, self.0 => lease_grant(ttl, id));
    }

    pub fn lease_revoke(&self, call: i64, id: i64) {
        start_call!(call, self.0 => lease_revoke(id));
    }

    pub fn lease_ttl(&self, call: i64, id: i64, keys: bool) {
        start_call!(call, self.0 => lease_ttl(id, keys));
    }

    pub fn lease_renew(&self, call: i64, id: i64) {
        start_call!(call, self.0 => lease_renew(id));
    }

    pub fn leases(&self, call: i64) {
        start_call!(call, self.0 => leases());
    }

    pub fn session(&self, call: i64, options: bridge::SessionOptions) {
        start_call!(call, self.0 => session(options));
    }

    pub fn lock(&self, call: i64, name: String, options: bridge::AcquireOptions, caller: i64) {
        start_call!(call, self.0 => lock(name, options, caller));
    }

    pub fn try_lock(&self, call: i64, name: String, options: bridge::AcquireOptions) {
        start_call!(call, self.0 => try_lock(name, options));
    }

    pub fn configs(&self, call: i64) {
        start_call!(call, self.0 => configs());
    }

    pub fn locks(&self, call: i64, prefix: String) {
        start_call!(call, self.0 => locks(prefix));
    }

    pub fn history(&self, call: i64, key: Bytes, limit: i64) {
        start_call!(call, self.0 => history(key, limit.try_into().unwrap_or(u32::MAX)));
    }

    pub fn top(&self, call: i64, endpoint: String, duration: Duration) {
        start_call!(call, self.0 => top(endpoint, duration));
    }

    pub fn leader(&self, call: i64, name: String) {
        start_call!(call, self.0 => leader(name));
    }

    pub fn observe(&self, call: i64, name: String) {
        start_call!(call, self.0 => observe(name));
    }
}
