//! What the embedding process passes to a console.

use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use folkmoot_client::Tls;

/// Opens a connection to the member that embeds the console.
pub type Connect = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// Settings of a console.
#[derive(Debug)]
pub struct Config {
    /// Client addresses of the store; empty inside a member.
    pub endpoints: Vec<String>,
    /// TLS settings for the endpoints, and for the `https` URLs of members. A client certificate is never a login.
    pub tls: Option<Tls>,
    /// Refuses all changes, and backups.
    pub is_read_only: bool,
    /// Returns the command of a process that calls [`crate::Console::work`] with the same endpoints, and limits its memory.
    pub worker: fn() -> io::Result<std::process::Command>,
}
