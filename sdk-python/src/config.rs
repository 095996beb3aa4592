//! Typed configuration. Python code converts and validates the values.

use std::collections::BTreeMap;
use std::sync::Arc;

use folkmoot_bridge as bridge;
use pyo3::prelude::*;

use crate::callback::Callback;
use crate::convert::{ToPy as _, durations};
use crate::error::Raise as _;
use crate::macros::{calls, class};
use crate::pending::{Pending, start};
use crate::stream::Stream;

type PublishTuple = (Option<i64>, String, bool, BTreeMap<String, String>, Option<i64>, Option<i64>);

class! { Config ConfigReader }

/// A configuration to be checked.
#[pyclass(frozen, module = "folkmoot._native")]
pub(crate) struct Candidate(bridge::Candidate);

impl Candidate {
    pub fn new(candidate: bridge::Candidate) -> Self {
        Self(candidate)
    }
}

#[pymethods]
impl Candidate {
    /// Returns the value, as the text of a JSON object.
    fn json(&self) -> String {
        self.0.document().json.to_string()
    }

    /// Returns the Python object of the new configuration, in a change callback.
    fn value(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.document().to_py(py)
    }

    /// Returns the Python object of the configuration that would be replaced, or `None`.
    fn old(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.old().to_py(py)
    }

    /// Names the dotted paths for which the model has no field.
    fn set_unused(&self, paths: Vec<String>) {
        self.0.set_unused(paths);
    }

    /// Accepts the configuration, with this Python object as its value.
    fn accept(&self, object: Py<PyAny>) {
        self.0.accept(Some(Arc::new(object)));
    }

    /// Rejects the configuration because it does not fit the type. Readers receive `InvalidConfig`.
    fn misfit(&self, why: String) {
        self.0.misfit(why);
    }

    /// Rejects the configuration for another reason. Readers receive `Rejected`.
    fn reject(&self, why: String) {
        self.0.reject(why);
    }
}

calls! { Config {
    get(path: String, kind: Option<String>, profile: Option<String>);
    items();
    history();
    diff(before: Option<i64>, after: Option<i64>, show_secrets: bool);
    rollback(to: Option<i64>, message: String);
    promote(message: String);
    abort(message: String);
    set_schema(schema: Option<String>);
    schema();
    readers();
    wait_for_readers(
        revision: i64, seconds: Option<f64> => durations(seconds)?, rollback_on_reject: bool, min_readers: i64
    );
} and {
    fn publish(
        &self,
        py: Python<'_>,
        items: Vec<(String, Option<Vec<u8>>)>,
        options: PublishTuple,
        kind: Option<String>,
        profile: Option<String>,
    ) -> PyResult<Pending> {
        let (based_on, message, replace, labels, percent, keep) = options;
        let options = bridge::PublishOptions { based_on, message, replace, labels, percent, keep };
        let items = items.into_iter().map(|(path, value)| (path, value.map(bridge::Bytes::from))).collect();
        let config = self.0.clone();
        start(py, async move { config.publish(items, options, kind, profile).await })
    }

    fn read(
        &self,
        py: Python<'_>,
        extends: Vec<String>,
        profiles: Vec<String>,
        cache_dir: Option<String>,
    ) -> PyResult<Pending> {
        let cache_dir = cache_dir.map(Into::into);
        let options = bridge::ConfigOptions { extends, profiles, cache_dir, ..bridge::ConfigOptions::default() };
        let config = self.0.clone();
        start(py, async move { config.read(options).await })
    }

    fn open(
        &self,
        py: Python<'_>,
        callbacks: (Py<PyAny>, Option<Py<PyAny>>),
        selection: (Vec<String>, Vec<String>, Option<String>),
        paths: (Option<String>, Option<String>),
        times: (Option<f64>, Option<f64>),
        identity: (Option<String>, BTreeMap<String, String>),
    ) -> PyResult<Pending> {
        let (extends, profiles, json_schema) = selection;
        let (cache_dir, age_key_file) = paths;
        let (initial_timeout, debounce) = times;
        let (id, labels) = identity;
        let options = bridge::ConfigOptions {
            extends,
            cache_dir: cache_dir.map(Into::into),
            initial_timeout: durations(initial_timeout)?,
            debounce: durations(debounce)?,
            id,
            labels,
            profiles,
            age_key_file: age_key_file.map(Into::into),
            json_schema,
            ..bridge::ConfigOptions::default()
        };

        let (check, on_change) = callbacks;
        let on_change = on_change.map(|callable| Arc::new(Callback(callable)) as _);
        let config = self.0.clone();
        start(py, async move { config.open(options, Some(Arc::new(Callback(check))), on_change).await })
    }
} }

#[pymethods]
impl ConfigReader {
    fn current(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.current().raise(py)?.to_py(py)
    }

    /// Returns the current value, its revision and its source, and whether it may be stale.
    fn state(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        self.0.state().raise(py)?.to_py(py)
    }

    fn watch(&self, py: Python<'_>) -> PyResult<Stream> {
        Ok(self.0.watch().raise(py)?.into())
    }

    fn stop(&self) {
        self.0.stop();
    }
}

impl bridge::ConfigCheck for Callback {
    fn check(&self, candidate: bridge::Candidate) {
        self.invoke(Candidate::new(candidate));
    }
}
