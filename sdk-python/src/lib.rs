//! The native part of the Python package `folkmoot`: a thin wrapper around each function of `folkmoot-bridge`.
//! The public classes are written in Python on top of it.
//!
//! Every call that waits returns a [`Pending`](pending::Pending), on which an event loop or a thread can wait.
//!
//! Invariant: no thread of the bridge's runtime ever takes the GIL, because it could not renew leases while waiting for
//! it. Callbacks run on separate threads that are allowed to block.

// This crate has no Rust tests, but `cargo test --lib` would compile it again.
#![cfg(not(test))]
#![allow(clippy::too_many_arguments, reason = "Python passes the arguments one by one")]

mod callback;
mod client;
mod completion_queue;
mod config;
mod convert;
mod error;
mod exit;
mod lifecycle;
mod macros;
mod metrics;
mod os;
mod pending;
mod recipes;
mod registry;
mod stream;
mod trace;

use pyo3::prelude::*;

#[pymodule]
mod _native {
    #[pymodule_export]
    use crate::callback::log_to;
    #[pymodule_export]
    use crate::client::{Auth, Client};
    #[pymodule_export]
    use crate::completion_queue::CompletionQueue;
    #[pymodule_export]
    use crate::config::{Candidate, Config, ConfigReader};
    #[pymodule_export]
    use crate::exit::{after_fork, at_exit};
    #[pymodule_export]
    use crate::lifecycle::lifecycle_variables;
    #[pymodule_export]
    use crate::metrics::metrics_snapshot;
    #[pymodule_export]
    use crate::pending::Pending;
    #[pymodule_export]
    use crate::recipes::{Claims, Declarations, Election, Held, Mutex, Session, Stm, View};
    #[pymodule_export]
    use crate::registry::{Balancer, HttpCall, Pick, Probe, Registration, Registry, http_connect_timeout};
    #[pymodule_export]
    use crate::stream::Stream;
    #[pymodule_export]
    use crate::trace::trace_with;

    use pyo3::prelude::*;

    #[pymodule_init]
    fn init(module: &Bound<'_, PyModule>) -> PyResult<()> {
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}
