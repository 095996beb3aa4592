//! What the embedding process passes to a console.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use folkmoot_client::Tls;
use folkmoot_proto::etcdserverpb::{Member, StatusResponse};

/// Opens a connection to the member that embeds the console.
pub type Connect = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// Returns the problems of these members, as `folkmoot inspect -w json` lists them under `attention`.
pub type Advise = fn(&[(Member, MemberState)]) -> Vec<serde_json::Value>;

/// The result of a request for a member's status.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one value for each member")]
pub enum MemberState {
    /// The member responds.
    Up(StatusResponse),
    /// The member does not respond, for this reason.
    Down(String),
    /// The console cannot query the member, for this reason. It may well be running.
    Unknown(String),
}

/// Settings of a console.
#[derive(Debug)]
pub struct Config {
    /// Client addresses of the store; empty inside a member.
    pub endpoints: Vec<String>,
    /// TLS settings for the endpoints, and for the `https` URLs of members. A client certificate is never a login.
    pub tls: Option<Tls>,
    /// Refuses all changes, and backups.
    pub is_read_only: bool,
    /// The rules of `folkmoot inspect`.
    pub advise: Advise,
    /// Returns the command of a process that calls [`crate::Console::work`] with the same endpoints, and limits its memory.
    pub worker: fn() -> io::Result<std::process::Command>,
}
