//! The service registry.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use folkmoot_bridge as bridge;
use pyo3::prelude::*;

use crate::callback::{Callback, health_check};
use crate::convert::{ToPy as _, bytes, duration, durations, health, named};
use crate::error::Raise as _;
use crate::macros::{calls, class};
use crate::pending::{Pending, start};
use crate::stream::Stream;

class! { Registry Registration Balancer Pick HttpCall }

/// The handle through which a health check reports its result.
#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct Probe(bridge::Probe);

impl Probe {
    pub fn new(probe: bridge::Probe) -> Self {
        Self(probe)
    }
}

#[pymethods]
impl Probe {
    fn answer(&self, status: &str, reason: &str) -> PyResult<()> {
        self.0.answer(health(status)?.because(reason));
        Ok(())
    }
}

const CONFLICTS: [(&str, bridge::OnConflict); 3] = [
    ("fail", bridge::OnConflict::Fail),
    ("takeover", bridge::OnConflict::Takeover),
    ("suffix", bridge::OnConflict::Suffix),
];

const POLICIES: [(&str, bridge::Policy); 4] = [
    ("round_robin", bridge::Policy::RoundRobin),
    ("weighted_random", bridge::Policy::WeightedRandom),
    ("p2c", bridge::Policy::P2c),
    ("ring_hash", bridge::Policy::RingHash),
];

calls! { Registry {
    resolve(service: String);
    subscribe(service: String);
    services();
    subscribe_all();
} and {
    fn register(
        &self,
        py: Python<'_>,
        id: String,
        service: String,
        host: String,
        port: u16,
        ports: BTreeMap<String, u16>,
        weight: u32,
        status: &str,
        version: String,
        zone: String,
        attrs: BTreeMap<String, String>,
        tags: Vec<String>,
        ttl: Option<f64>,
        on_conflict: &str,
        check: Option<Py<PyAny>>,
    ) -> PyResult<Pending> {
        let mut instance = bridge::Instance::new(service, "")
            .id(id)
            .weight(weight)
            .health(health(status)?)
            .version(version)
            .zone(zone);
        (instance.host, instance.port, instance.ports, instance.attrs) = (host, port, ports, attrs);
        instance.tags = tags;
        let on_conflict = named("on_conflict", on_conflict, &CONFLICTS)?;
        let options = bridge::RegisterOptions { ttl: durations(ttl)?, on_conflict };
        let check = check.map(health_check);
        let registry = self.0.clone();
        start(py, async move { registry.register(instance, options, check).await })
    }

    fn matching(
        &self,
        version: Option<String>,
        zone: Option<String>,
        tags: Vec<String>,
        attrs: BTreeMap<String, String>,
    ) -> Self {
        Self(self.0.matching(bridge::Filter { version, zone, tags, attrs }))
    }

    fn cached(&self, dir: Option<String>, max_age: Option<f64>) -> PyResult<Self> {
        Ok(Self(self.0.cached(dir, durations(max_age)?)))
    }

    fn balancer(&self, py: Python<'_>, service: String, policy: &str) -> PyResult<Pending> {
        let registry = self.0.clone();
        let policy = named("policy", policy, &POLICIES)?;
        start(py, async move { registry.balancer(service, policy).await })
    }
} }

calls! { Registration {
    drain(grace: f64 => duration(grace)?);
    deregister() as detached;
    fail(reason: String) as detached;
} and {
    fn hand_over(&self) {
        self.0.hand_over();
    }

    fn id(&self, py: Python<'_>) -> PyResult<String> {
        self.0.id().raise(py)
    }

    fn set_health(&self, py: Python<'_>, status: &str, reason: &str) -> PyResult<()> {
        self.0.set_health(health(status)?.because(reason)).raise(py)
    }

    fn events(&self, py: Python<'_>) -> PyResult<Stream> {
        Ok(self.0.events().raise(py)?.into())
    }
} }

#[pymethods]
impl Balancer {
    fn pick(&self, py: Python<'_>, key: Option<&[u8]>) -> PyResult<Pick> {
        Ok(self.0.pick(key.map(bytes)).raise(py)?.into())
    }

    fn instances(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.instances().raise(py)?.to_py(py)
    }

    fn http_call(
        &self,
        py: Python<'_>,
        method: String,
        has_idempotency_key: bool,
        hash_key: &[u8],
        attempts: Option<NonZeroU32>,
    ) -> PyResult<HttpCall> {
        let request =
            bridge::HttpRequest { method, has_idempotency_key, hash_key: bytes(hash_key), attempts };
        Ok(self.0.http_call(request).raise(py)?.into())
    }
}

#[pyfunction]
pub(crate) fn http_connect_timeout() -> f64 {
    bridge::HTTP_CONNECT_TIMEOUT.as_secs_f64()
}

#[pymethods]
impl HttpCall {
    fn target(&self, py: Python<'_>) -> PyResult<Option<(String, u16)>> {
        Ok(self.0.target().raise(py)?.map(|target| (target.host, target.port)))
    }

    fn failed(&self, py: Python<'_>, failure: &str, caller_time: f64, can_resend: bool) -> PyResult<bool> {
        self.0.failed(failure, duration(caller_time)?, can_resend).raise(py)
    }

    fn responded(&self, py: Python<'_>, status: u16) -> PyResult<bool> {
        self.0.responded(status).raise(py)
    }

    fn body_failed(
        &self,
        py: Python<'_>,
        failure: &str,
        caller_time: f64,
        has_length: bool,
        content_type: String,
        pause: f64,
        longest_pause: f64,
    ) -> PyResult<()> {
        let pause = duration(pause)?;
        let longest_pause = duration(longest_pause)?;
        let body = bridge::HttpBody { has_length, content_type, pause, longest_pause };
        self.0.body_failed(failure, duration(caller_time)?, &body).raise(py)
    }

    fn finish(&self, py: Python<'_>) -> PyResult<()> {
        self.0.finish().raise(py)
    }

    fn describe(&self, py: Python<'_>, service: &str, cause: &str) -> PyResult<String> {
        self.0.describe(service, cause).raise(py)
    }
}

#[pymethods]
impl Pick {
    fn instance(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.instance().raise(py)?.to_py(py)
    }

    fn addr(&self) -> String {
        self.0.addr()
    }

    fn finish(&self, py: Python<'_>, success: bool, latency: Option<f64>) -> PyResult<()> {
        self.0.finish(success, durations(latency)?).raise(py)
    }
}

impl bridge::HealthCheck for Callback {
    fn check(&self, probe: bridge::Probe) {
        self.invoke(Probe::new(probe));
    }
}
