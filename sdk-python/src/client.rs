//! The client, including the administration of members, leases and users.

use folkmoot_bridge as bridge;
use pyo3::prelude::*;

use crate::callback::health_check;
use crate::config::Config;
use crate::convert::{Get, Keys, PutResult, Txn, bytes, delete, duration, durations, named};
use crate::error::Raise as _;
use crate::macros::calls;
use crate::pending::{Pending, start, start_short};
use crate::recipes::{Claims, Declarations, Stm};
use crate::registry::Registry;

/// CA, certificate and key, each as a file or as PEM text; the server name; whether to skip the verification.
type TlsTuple = (
    Option<String>,
    Option<Vec<u8>>,
    Option<String>,
    Option<Vec<u8>>,
    Option<String>,
    Option<Vec<u8>>,
    Option<String>,
    bool,
);

/// Value, TTL and timeout.
type AcquireTuple = (Vec<u8>, Option<f64>, Option<f64>);

fn acquire_options((value, ttl, timeout): AcquireTuple) -> PyResult<bridge::AcquireOptions> {
    Ok(bridge::AcquireOptions { value: value.into(), ttl: durations(ttl)?, timeout: durations(timeout)? })
}

/// TTL, timeout, first delay, most attempts, time limit and grace.
type ReceiveTuple = (Option<f64>, Option<f64>, Option<f64>, Option<u32>, Option<f64>, Option<f64>);

fn receive_options(
    (ttl, timeout, retry_delay, max_attempts, time_limit, grace): ReceiveTuple,
) -> PyResult<bridge::ReceiveOptions> {
    Ok(bridge::ReceiveOptions {
        ttl: durations(ttl)?,
        timeout: durations(timeout)?,
        retry_delay: durations(retry_delay)?,
        max_attempts,
        time_limit: durations(time_limit)?,
        grace: durations(grace)?,
    })
}

fn bound_leases(name: String) -> PyResult<bridge::BindLeases> {
    use bridge::BindLeases as Bind;
    named(
        "bind_leases",
        &name,
        &[("none", Bind::None), ("registrations", Bind::Registrations), ("all", Bind::All)],
    )
}

fn lock_mode((mode, limit): (String, u32)) -> PyResult<bridge::LockMode> {
    use bridge::LockMode::{Exclusive, Read, Semaphore, Write};
    let modes = [("lock", Exclusive), ("read", Read), ("write", Write), ("semaphore", Semaphore { limit })];
    named("mode", &mode, &modes)
}

#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct Client(bridge::Client);

calls! { Client {
    verify();
    finish_cleanups();
    advertised_host(listening: Vec<String>, port: Option<u16>);
    compact(revision: i64, physical: bool);
    lock_as(
        name: String,
        mode: (String, u32) => lock_mode(mode)?,
        options: AcquireTuple => acquire_options(options)?,
        caller: i64
    );
    try_lock(name: String, options: AcquireTuple => acquire_options(options)?);
    last_run(name: String);
    view(prefix: &[u8] => bytes(prefix));
    increment(key: &[u8] => bytes(key), by: i64);
    hold_barrier(name: String);
    release_barrier(name: String);
    wait_barrier(name: String, timeout: Option<f64> => durations(timeout)?);
    enter_barrier(name: String, count: u32, options: AcquireTuple => acquire_options(options)?);
    enqueue(name: String, value: &[u8] => bytes(value));
    receive(name: String, options: ReceiveTuple => receive_options(options)?);
    configs();
    locks(prefix: String);
    history(key: Vec<u8> => key.into(), limit: u32);
    top(endpoint: String, seconds: f64 => duration(seconds)?);
    leader(name: String);
    observe(name: String);
    lease_grant(ttl: f64 => duration(ttl)?, id: Option<i64>);
    lease_revoke(id: i64);
    lease_ttl(id: i64, keys: bool);
    lease_renew(id: i64);
    leases();
    members();
    member_add(peer_urls: Vec<String>, learner: bool);
    member_remove(id: u64);
    member_update(id: u64, peer_urls: Vec<String>);
    member_promote(id: u64);
    status(endpoint: String);
    alarms();
    defragment(endpoint: String);
    hash_kv(endpoint: String, revision: i64);
    move_leader(endpoint: String, target: u64);
    snapshot(endpoint: String);
} and {
    #[new]
    fn new(
        py: Python<'_>,
        endpoints: Option<Vec<String>>,
        user: Option<String>,
        password: Option<String>,
        password_command: Option<String>,
        tls: Option<TlsTuple>,
        namespace: &[u8],
        connect_timeout: Option<f64>,
        request_timeout: Option<f64>,
        auto_sync: Option<f64>,
        bind_leases: Option<String>,
        instance_id: Option<String>,
        environment: Option<String>,
        program_arguments: Vec<String>,
    ) -> PyResult<Self> {
        let tls = tls.map(|tls| {
            let (ca_file, ca_pem, cert_file, cert_pem, key_file, key_pem, server_name, skip_verify) = tls;
            bridge::TlsOptions {
                ca_file,
                ca_pem: ca_pem.map(Into::into),
                cert_file,
                cert_pem: cert_pem.map(Into::into),
                key_file,
                key_pem: key_pem.map(Into::into),
                server_name,
                skip_verify,
            }
        });
        let options = bridge::ConnectOptions {
            endpoints,
            user,
            password,
            password_command,
            tls,
            namespace: bytes(namespace),
            connect_timeout: durations(connect_timeout)?,
            request_timeout: durations(request_timeout)?,
            auto_sync: durations(auto_sync)?,
            bind_leases: bind_leases.map(bound_leases).transpose()?,
            instance_id,
            program_arguments: Some(program_arguments),
            environment,
        };
        Ok(Self(bridge::Client::create(options).raise(py)?))
    }

    fn namespace(&self, py: Python<'_>, prefix: &[u8]) -> PyResult<Self> {
        Ok(Self(self.0.namespace(bytes(prefix)).raise(py)?))
    }

    fn environment(&self) -> Option<String> {
        self.0.environment()
    }

    fn in_environment(&self, py: Python<'_>, name: String) -> PyResult<Self> {
        Ok(Self(self.0.in_environment(name).raise(py)?))
    }

    fn instance_id(&self) -> String {
        self.0.instance_id()
    }

    fn cluster_id(&self) -> u64 {
        self.0.cluster_id()
    }

    fn endpoints(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        self.0.endpoints().raise(py)
    }

    fn fail_registrations(&self, py: Python<'_>, reason: String) {
        py.detach(|| self.0.fail_registrations(reason));
    }

    fn stop(&self, py: Python<'_>) {
        py.detach(|| self.0.stop());
    }

    fn is_stopped(&self) -> bool {
        self.0.is_stopped()
    }

    fn watch_stream_count(&self) -> usize {
        self.0.watch_stream_count()
    }

    fn get(&self, py: Python<'_>, get: Get) -> PyResult<Pending> {
        let client = self.0.clone();
        start(py, async move { client.get(get.0).await })
    }

    fn put(
        &self,
        py: Python<'_>,
        key: &[u8],
        value: &[u8],
        lease: i64,
        prev: bool,
        keep_value: bool,
        keep_lease: bool,
    ) -> PyResult<Pending> {
        let options = bridge::PutOptions { lease, prev, keep_value, keep_lease };
        let put = bridge::Put::new(key, value).options(options);
        let client = self.0.clone();
        start_short(py, async move { client.put(put).await.map(PutResult) })
    }

    fn delete(&self, py: Python<'_>, keys: Keys, prev: bool) -> PyResult<Pending> {
        let client = self.0.clone();
        start(py, async move { client.delete(delete(keys, prev)).await })
    }

    fn commit(&self, py: Python<'_>, txn: Txn) -> PyResult<Pending> {
        let client = self.0.clone();
        start(py, async move { client.commit(txn.0).await })
    }

    fn watch(
        &self,
        py: Python<'_>,
        keys: Keys,
        from_revision: Option<i64>,
        prev: bool,
        no_puts: bool,
        no_deletes: bool,
        progress: bool,
        fail_when_full: bool,
        buffer: Option<(usize, usize)>,
    ) -> PyResult<Pending> {
        let options = bridge::WatchOptions {
            from_revision,
            prev,
            no_puts,
            no_deletes,
            progress,
            fail_when_full,
            buffer,
        };
        let client = self.0.clone();
        start(py, async move { client.watch(keys.0, options).await })
    }

    fn session(&self, py: Python<'_>, ttl: Option<f64>, allow_short_ttl: bool) -> PyResult<Pending> {
        let options = bridge::SessionOptions { ttl: durations(ttl)?, allow_short_ttl };
        let client = self.0.clone();
        start(py, async move { client.session(options).await })
    }

    fn job(
        &self,
        py: Python<'_>,
        name: String,
        schedule: String,
        time_zone: Option<String>,
        missed: &str,
        repeat: bool,
        ttl: Option<f64>,
        time_limit: Option<f64>,
        grace: Option<f64>,
        retries: u32,
        retry_delay: Option<f64>,
    ) -> PyResult<Claims> {
        use bridge::MissedTicks::{All, Latest, Skip};
        let missed = named("missed", missed, &[("latest", Latest), ("all", All), ("skip", Skip)])?;
        let options = bridge::JobOptions {
            time_zone,
            missed,
            repeat,
            ttl: durations(ttl)?,
            time_limit: durations(time_limit)?,
            grace: durations(grace)?,
            retries,
            retry_delay: durations(retry_delay)?,
        };
        Ok(self.0.job(name, schedule, options).raise(py)?.into())
    }

    fn shards(&self, py: Python<'_>, name: String, partitions: u32, ttl: Option<f64>) -> PyResult<Claims> {
        Ok(self.0.shards(name, partitions, durations(ttl)?).raise(py)?.into())
    }

    fn consumer(&self, py: Python<'_>, name: String, options: ReceiveTuple) -> PyResult<Claims> {
        Ok(self.0.consumer(name, receive_options(options)?).raise(py)?.into())
    }

    fn candidate(
        &self,
        py: Python<'_>,
        name: String,
        options: AcquireTuple,
        check: Option<Py<PyAny>>,
        ping: Option<Py<PyAny>>,
    ) -> PyResult<Claims> {
        let check = check.map(health_check);
        let event_loop = ping.map(health_check).map(bridge::EventLoop);
        Ok(self.0.candidate(name, acquire_options(options)?, check, event_loop).raise(py)?.into())
    }

    fn declarations(&self, py: Python<'_>, service: String, namespace: String) -> PyResult<Declarations> {
        Ok(self.0.declarations(service, namespace).raise(py)?.into())
    }

    fn stm(&self, py: Python<'_>) -> PyResult<Stm> {
        Ok(self.0.stm().raise(py)?.into())
    }

    fn alarm_disarm(&self, py: Python<'_>, member_id: u64, is_corrupt: bool) -> PyResult<Pending> {
        let kind = if is_corrupt { bridge::AlarmKind::Corrupt } else { bridge::AlarmKind::NoSpace };
        let client = self.0.clone();
        start(py, async move { client.alarm_disarm(bridge::Alarm { member_id, kind }).await })
    }

    fn registry(&self, namespace: String, zone: String) -> Registry {
        self.0.registry(namespace, zone).into()
    }

    fn config(&self, namespace: String) -> Config {
        self.0.config(namespace).into()
    }

    fn auth(&self) -> Auth {
        Auth(self.0.auth())
    }
} }

#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct Auth(bridge::Auth);

calls! { Auth {
    enable();
    disable();
    is_enabled();
    user_add(name: String, password: Option<String>);
    user_delete(name: String);
    user_change_password(name: String, password: String);
    user_roles(name: String);
    users();
    user_grant_role(user: String, role: String);
    user_revoke_role(user: String, role: String);
    role_add(name: String);
    role_delete(role: String);
    roles();
    role_grant(role: String, keys: Keys => keys.0, read: bool, write: bool);
    role_revoke(role: String, keys: Keys => keys.0);
    role_permissions(role: String);
} }
