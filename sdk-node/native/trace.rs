//! The span of the application that a new call belongs to.

use std::cell::Cell;

use folkmoot_bridge::{TraceParent, start_with_parent};
use napi_derive::napi;

thread_local! {
    /// JavaScript sets it before it starts a call, and clears it before any other code runs on this thread.
    static PARENT: Cell<Option<TraceParent>> = const { Cell::new(None) };
}

/// Sets the `traceparent` of the calls that this thread starts. An invalid one counts as none.
#[napi]
pub fn set_trace_parent(header: Option<String>) {
    PARENT.set(header.and_then(|header| header.parse().ok()));
}

/// Returns the parent of a call that starts now.
pub fn current() -> Option<TraceParent> {
    PARENT.get()
}

/// Creates a call that starts at once, such as a release, as a child of the current span.
pub fn start_now<T>(create: impl FnOnce() -> T) -> T {
    start_with_parent(current(), create)
}
