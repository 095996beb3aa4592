//! The client, with reads, writes and watches.

use folkmoot_bridge as bridge;
use napi::bindgen_prelude::*;
use napi_derive::napi;

use super::call::{buffer, bytes, call, fail, maybe_millis, signed};
use super::kv::{
    Batches, DeleteIn, DeleteOut, GetIn, GetOut, Header, PutIn, PutOut, TxnIn, TxnOut, WatchIn, unknown,
};
use super::stream::stream;

#[napi(object)]
pub struct TlsIn {
    pub ca_file: Option<String>,
    pub ca_pem: Option<Buffer>,
    pub cert_file: Option<String>,
    pub cert_pem: Option<Buffer>,
    pub key_file: Option<String>,
    pub key_pem: Option<Buffer>,
    pub server_name: Option<String>,
    pub skip_verify: Option<bool>,
}

#[napi(object)]
pub struct ConnectIn {
    pub endpoints: Option<Vec<String>>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub password_command: Option<String>,
    pub tls: Option<TlsIn>,
    pub namespace: Option<Buffer>,
    pub connect_timeout_ms: Option<f64>,
    pub request_timeout_ms: Option<f64>,
    pub auto_sync_ms: Option<f64>,
    /// `none`, `registrations` or `all`.
    pub bind_leases: Option<String>,
    pub instance_id: Option<String>,
    pub program_arguments: Option<Vec<String>>,
    pub environment: Option<String>,
}

stream!(WatchStream(WatchStream));

#[napi]
impl WatchStream {
    #[napi]
    pub fn take_batches(&self, batches_max: u32) -> Batches {
        Batches::take(&self.0, batches_max)
    }
}
stream!(SnapshotStream(SnapshotStream) -> Buffer, |piece| buffer(&piece));

#[napi]
pub struct Client(pub(crate) bridge::Client);

#[napi]
impl Client {
    #[napi(factory)]
    pub fn create(options: ConnectIn) -> Result<Self> {
        let tls = options.tls.map(|tls| bridge::TlsOptions {
            ca_file: tls.ca_file,
            ca_pem: tls.ca_pem.as_ref().map(bytes),
            cert_file: tls.cert_file,
            cert_pem: tls.cert_pem.as_ref().map(bytes),
            key_file: tls.key_file,
            key_pem: tls.key_pem.as_ref().map(bytes),
            server_name: tls.server_name,
            skip_verify: tls.skip_verify.unwrap_or_default(),
        });
        let options = bridge::ConnectOptions {
            endpoints: options.endpoints,
            user: options.user,
            password: options.password,
            password_command: options.password_command,
            tls,
            namespace: options.namespace.as_ref().map(bytes).unwrap_or_default(),
            connect_timeout: maybe_millis(options.connect_timeout_ms)?,
            request_timeout: maybe_millis(options.request_timeout_ms)?,
            auto_sync: maybe_millis(options.auto_sync_ms)?,
            bind_leases: match options.bind_leases.as_deref() {
                None => None,
                Some("none") => Some(bridge::BindLeases::None),
                Some("registrations") => Some(bridge::BindLeases::Registrations),
                Some("all") => Some(bridge::BindLeases::All),
                Some(other) => return Err(unknown("choice of bound leases", other)),
            },
            instance_id: options.instance_id,
            program_arguments: options.program_arguments,
            environment: options.environment,
        };
        Ok(Self(bridge::Client::create(options).map_err(fail)?))
    }

    #[napi]
    pub fn verify<'e>(&self, env: &'e Env, cancel: Option<u32>) -> Result<PromiseRaw<'e, ()>> {
        let client = self.0.clone();
        call(env, cancel, async move { client.verify().await }, |()| ())
    }

    #[napi]
    pub fn finish_cleanups<'e>(&self, env: &'e Env) -> Result<PromiseRaw<'e, ()>> {
        let client = self.0.clone();
        call(env, None, async move { client.finish_cleanups().await }, |()| ())
    }

    #[napi]
    pub fn namespace(&self, prefix: Buffer) -> Result<Self> {
        Ok(Self(self.0.namespace(bytes(&prefix)).map_err(fail)?))
    }

    #[napi]
    pub fn environment(&self) -> Option<String> {
        self.0.environment()
    }

    #[napi]
    pub fn in_environment(&self, name: String) -> Result<Self> {
        Ok(Self(self.0.in_environment(name).map_err(fail)?))
    }

    #[napi]
    pub fn instance_id(&self) -> String {
        self.0.instance_id()
    }

    #[napi]
    pub fn cluster_id(&self) -> BigInt {
        self.0.cluster_id().into()
    }

    #[napi]
    pub fn endpoints(&self) -> Result<Vec<String>> {
        self.0.endpoints().map_err(fail)
    }

    #[napi]
    pub fn is_stopped(&self) -> bool {
        self.0.is_stopped()
    }

    #[napi]
    pub fn stop(&self) {
        self.0.stop();
    }

    #[napi]
    pub fn watch_stream_count(&self) -> u32 {
        self.0.watch_stream_count() as u32
    }

    #[napi]
    pub fn get<'e>(&self, env: &'e Env, get: GetIn, cancel: Option<u32>) -> Result<PromiseRaw<'e, GetOut>> {
        let client = self.0.clone();
        let get = bridge::Get::try_from(&get)?;
        call(env, cancel, async move { client.get(get).await }, GetOut::from)
    }

    #[napi]
    pub fn put<'e>(&self, env: &'e Env, put: PutIn, cancel: Option<u32>) -> Result<PromiseRaw<'e, PutOut>> {
        let client = self.0.clone();
        let put = bridge::Put::try_from(&put)?;
        call(env, cancel, async move { client.put(put).await }, PutOut::from)
    }

    #[napi]
    pub fn delete<'e>(
        &self,
        env: &'e Env,
        what: DeleteIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, DeleteOut>> {
        let client = self.0.clone();
        let delete = bridge::Delete::try_from(&what)?;
        call(env, cancel, async move { client.delete(delete).await }, DeleteOut::from)
    }

    #[napi]
    pub fn commit<'e>(
        &self,
        env: &'e Env,
        txn: TxnIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, TxnOut>> {
        let client = self.0.clone();
        let txn = bridge::Txn::try_from(&txn)?;
        call(env, cancel, async move { client.commit(txn).await }, TxnOut::from)
    }

    #[napi]
    pub fn compact<'e>(
        &self,
        env: &'e Env,
        revision: BigInt,
        physical: bool,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, Header>> {
        let client = self.0.clone();
        let revision = signed(&revision)?;
        call(env, cancel, async move { client.compact(revision, physical).await }, Header::from)
    }

    #[napi]
    pub fn watch<'e>(
        &self,
        env: &'e Env,
        watch: WatchIn,
        cancel: Option<u32>,
    ) -> Result<PromiseRaw<'e, WatchStream>> {
        let keys = bridge::Keys::try_from(&watch.keys)?;
        let options = bridge::WatchOptions::try_from(&watch)?;
        let client = self.0.clone();
        call(env, cancel, async move { client.watch(keys, options).await }, WatchStream)
    }
}
