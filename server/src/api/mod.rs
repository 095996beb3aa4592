//! The gRPC services of the etcd v3 API, one file each.
//!
//! A service checks a request, converts it, passes it to [`crate::node::NodeHandle`] and converts the result back. It
//! keeps no state between calls and contains no state machine logic.

mod auth;
mod caller;
mod cluster;
mod election;
mod header;
mod health;
mod interceptor;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod quota;
mod recipe;
mod response_stream;
mod snapshot;
mod status;
mod watch;
mod watch_access;
mod watch_limits;

pub use auth::Auth;
pub use cluster::Cluster;
pub use election::Election;
pub use header::{bare_header, header};
pub use health::Health;
pub use interceptor::{check_call, requires_leader};
pub use kv::Kv;
pub use lease::Lease;
pub use lock::Lock;
pub use maintenance::Maintenance;
pub use response_stream::ResponseStream;
pub use snapshot::hash_kv;
pub use status::{status, stream_status};
pub use watch::{Watch, WatchCodec};
