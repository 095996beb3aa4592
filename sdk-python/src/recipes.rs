//! Sessions, held resources, views and transactional memory.

use folkmoot_bridge as bridge;
use pyo3::prelude::*;

use crate::callback::health_check;
use crate::convert::{ToPy as _, Txn, bytes, duration, durations};
use crate::error::Raise as _;
use crate::macros::{calls, class};
use crate::pending::{Pending, start};
use crate::stream::Stream;

class! { Session Mutex Election Held Claims Declarations View Stm }

calls! { Session {
    lost();
    end() as detached;
} and {
    fn lease(&self, py: Python<'_>) -> PyResult<i64> {
        self.0.lease().raise(py)
    }

    fn ttl(&self, py: Python<'_>) -> PyResult<f64> {
        Ok(self.0.ttl().raise(py)?.as_secs_f64())
    }

    fn state(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.state().raise(py)?.to_py(py)
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.0.check().raise(py)
    }

    fn remaining(&self, py: Python<'_>) -> PyResult<f64> {
        Ok(self.0.remaining().raise(py)?.as_secs_f64())
    }

    fn watch_state(&self, py: Python<'_>) -> PyResult<Stream> {
        Ok(self.0.watch_state().raise(py)?.into())
    }

    fn detach(&self, py: Python<'_>) -> PyResult<()> {
        self.0.detach().raise(py)
    }

    fn mutex(&self, py: Python<'_>, name: String, owner: &[u8], lock_delay: f64) -> PyResult<Mutex> {
        let options = bridge::MutexOptions { value: bytes(owner), lock_delay: duration(lock_delay)? };
        Ok(self.0.mutex(name, options).raise(py)?.into())
    }

    fn election(&self, py: Python<'_>, name: String) -> PyResult<Election> {
        Ok(self.0.election(name).raise(py)?.into())
    }
} }

calls! { Mutex {
    lock(timeout: Option<f64> => durations(timeout)?, caller: i64);
    try_lock();
    contenders();
} }

calls! { Held {
    commit(txn: Txn => txn.0);
    lost();
} and {
    fn release(&self, py: Python<'_>) -> PyResult<Pending> {
        start(py, crate::trace::start_now(py, || self.0.release())?)
    }

    fn leave(&self, py: Python<'_>) -> PyResult<Pending> {
        start(py, crate::trace::start_now(py, || self.0.leave())?)
    }

    fn finish(&self, py: Python<'_>, error: Option<String>) -> PyResult<Pending> {
        start(py, crate::trace::start_now(py, || self.0.finish(error))?)
    }

    fn reject(&self, py: Python<'_>, reason: String) -> PyResult<Pending> {
        start(py, crate::trace::start_now(py, || self.0.reject(reason))?)
    }

    fn info(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.info().raise(py)?.to_py(py)
    }

    fn proclaim(&self, py: Python<'_>, value: &[u8]) -> PyResult<Pending> {
        let held = self.0.clone();
        let value = bytes(value);
        start(py, async move { held.proclaim(value).await })
    }

    fn work_ended(&self) {
        self.0.work_ended();
    }

    fn should_retry(&self, failure: String) -> bool {
        self.0.should_retry(&failure)
    }

    fn hand_over(&self) {
        self.0.hand_over();
    }

    fn token(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.peek_token().raise(py)?.to_py(py)
    }

    fn expose_lease(&self) {
        self.0.expose_lease();
    }

    fn check(&self, py: Python<'_>) -> PyResult<()> {
        self.0.check().raise(py)
    }

    fn detach(&self, py: Python<'_>) -> PyResult<()> {
        self.0.detach().raise(py)
    }
} }

calls! { Election {
    leader();
    observe();
} and {
    fn campaign(
        &self,
        py: Python<'_>,
        value: &[u8],
        timeout: Option<f64>,
        ping: Option<Py<PyAny>>,
    ) -> PyResult<Pending> {
        let election = self.0.clone();
        let value = bytes(value);
        let timeout = durations(timeout)?;
        let event_loop = ping.map(health_check).map(bridge::EventLoop);
        start(py, async move { election.campaign(value, timeout, event_loop).await })
    }
} }

calls! { Claims {
    claim();
    drain();
} and {
    fn leave(&self, py: Python<'_>) -> PyResult<Pending> {
        start(py, crate::trace::start_now(py, || self.0.leave())?)
    }
} }

calls! { Declarations {
    declare(recipes: Vec<String>, config: Option<String>);
    end() as detached;
} and {
    fn permits(&self, py: Python<'_>, recipe: String) -> PyResult<bool> {
        self.0.permits(recipe).raise(py)
    }
} }

calls! { View {
    wait_for(revision: i64, timeout: Option<f64> => durations(timeout)?);
} and {
    fn get(&self, py: Python<'_>, key: &[u8]) -> PyResult<Py<PyAny>> {
        self.0.get(bytes(key)).raise(py)?.to_py(py)
    }

    fn snapshot(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.snapshot().raise(py)?.to_py(py)
    }

    fn stop(&self) {
        self.0.stop();
    }
} }

calls! { Stm {
    get(key: &[u8] => bytes(key));
    commit();
} and {
    fn put(&self, py: Python<'_>, key: &[u8], value: &[u8]) -> PyResult<()> {
        self.0.put(bytes(key), bytes(value)).raise(py)
    }

    fn delete(&self, py: Python<'_>, key: &[u8]) -> PyResult<()> {
        self.0.delete(bytes(key)).raise(py)
    }
} }
