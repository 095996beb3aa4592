//! One Folkmoot member as a deterministic state machine.
//!
//! The crate takes messages, the current time and bytes read from disk, and returns data to persist, messages to
//! send, entries to apply and responses for clients. It never opens a file or a socket, reads a clock, draws random
//! numbers of its own or starts a thread: inputs arrive through [`mod@env`] and [`node::Input`], outputs leave as
//! [`node::Output`]. The server and the simulator run the same [`node::Node`].
//!
//! [`mvcc`] (keys and their history), [`lease`], [`watch`] and [`cluster`] (members, alarms) never import each other;
//! only [`apply`] and [`node`] combine them. [`auth`] (users, roles, permissions) imports only the request types of
//! [`mvcc`]. [`wal`] defines the byte format of the log, [`raft`] drives consensus, and only [`codec`] uses the wire
//! messages.

pub mod apply;
pub mod auth;
pub mod cluster;
pub mod codec;
pub mod command;
pub mod env;
pub mod error;
pub mod event;
pub mod format;
pub mod lease;
pub mod limits;
pub mod mutant;
pub mod mvcc;
pub mod node;
pub mod raft;
pub mod revision_meta;
pub mod scrub;
pub mod types;
pub mod wal;
pub mod watch;
pub mod write_id;

mod reply;
#[cfg(test)]
mod tests;
mod varint;
