//! Runs Folkmoot and etcd members as child processes, for tests and tools.
//!
//! [`Member`] starts, pauses and stops a process. [`Port`] keeps a port reserved even while no server is listening on
//! it. [`Proxy`] injects faults into the connections to a member. [`Host`] starts processes in another network
//! namespace. [`Authority`] signs certificates.

mod authority;
mod host;
mod member;
mod port;
mod proxy;

pub use authority::{Authority, Issued, P521_KEY, revocation_list, to_version_1};
pub use host::Host;
pub use member::{Kind, Member, Program, Settings};
pub use port::Port;
pub use proxy::{Faults, Proxy};
