//! Listeners, connections and routing: gRPC calls and plain HTTP requests on one port.
//!
//! `runtimes` accepts connections, `serve` runs one of them, and `router` passes each request to its service. The
//! router itself reads and answers the calls that make up nearly all load (put, range, delete, txn). All others go
//! through tonic.
//!
//! The accept loop never waits for a client.

mod authority;
mod coalescing;
mod console;
mod fair;
mod frames;
mod hpack;
pub(crate) mod listener;
mod own_connection;
mod problems;
mod request_body;
mod router;
pub(crate) mod runtimes;
mod sent_body;
mod serve;
pub(crate) mod waiting;

#[doc(hidden)]
pub use authority::AnyAuthority;

pub(crate) use listener::{Listener, Serves, Service, by_address};
pub(crate) use problems::scan_while_leading;
pub(crate) use runtimes::Runtimes;
pub use waiting::WAITING_PREFIX;

pub use crate::monitor::health::OUT_OF_SERVICE;
