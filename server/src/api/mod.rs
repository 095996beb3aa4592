//! The gRPC services of the etcd v3 API and Folkmoot's own, one file each.
//!
//! A service checks a request, converts it, passes it to [`crate::member::NodeHandle`] and converts the result back. It
//! keeps no state between calls and contains no state machine logic.

mod activity;
mod auth;
mod auth_size;
mod backups;
mod checks;
mod cluster;
mod diagnostics;
mod election;
mod health;
mod history;
mod kv;
mod lease;
mod lease_binding;
mod lock;
mod logins;
mod maintenance;
mod managed_login;
mod recipe;
mod response_stream;
mod shared_settings;
mod snapshot;
mod upgrade;
mod user_changes;
mod watch;
mod watch_access;
mod watch_bookmark;
mod watch_limits;
mod witness;
mod write_ids;

pub use activity::Activity;
pub use auth::Auth;
pub use backups::Backups;
pub use checks::{caller_of, check_call, requires_leader};
pub use cluster::Cluster;
pub use diagnostics::diagnostics;
pub use election::Election;
pub use health::Health;
pub use history::History;
pub use kv::Kv;
pub use lease::{Lease, time_to_live};
pub use lock::Lock;
pub use logins::Logins;
pub use maintenance::Maintenance;
pub use response_stream::in_etcds_words;
pub use upgrade::Upgrade;
pub use watch::{Watch, WatchCodec};
pub use witness::{Witness, is_probe, probe};
pub use write_ids::{add_position, wants_position, write_id};

/// Result of a call.
type Answer<T> = Result<tonic::Response<T>, tonic::Status>;
