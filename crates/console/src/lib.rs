//! The backend of the web console: the files of `console/`, and a JSON API on top of the Rust SDK.
//!
//! The backend has no rights and no sessions. Each request gets a client of its own, with the token from the browser's
//! cookie, and the store decides. Inside a member, it is bounded in three ways (decision 38): one thread, a limit on
//! the requests in progress and on the bytes that each reads, and a [worker](Console::work) process for parsers.

mod api;
mod caller;
mod error;
mod files;
mod key;
mod large_registry;
mod listen;
mod metrics;
mod permits;
mod scan;
mod secret;
mod web;
mod worker;

use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use folkmoot_client::Tls;
use folkmoot_proto::etcdserverpb::{Member, StatusResponse};
use http::{Request, Response};
pub use tonic::body::Body;

pub use crate::api::active_alarms;
pub use crate::caller::own_member;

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
    /// Returns the command of a process that calls [`Console::work`] with the same endpoints, and limits its memory.
    pub worker: fn() -> io::Result<std::process::Command>,
}

/// A console. It has no thread and no connection before its first call. Clones share their limits.
#[derive(Clone, Debug)]
pub struct Console(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: Config,
    permits: api::ClassPermits,
    issuers: api::single_sign_on::IssuerClients,
    large_registry: large_registry::LargeRegistry,
}

impl Console {
    /// Creates a console.
    pub fn new(config: Config) -> Self {
        Self(Arc::new(Shared {
            config,
            permits: api::ClassPermits::new(),
            issuers: Default::default(),
            large_registry: Default::default(),
        }))
    }

    /// Answers a request of the browser at `address`. Inside a member, `connect` leads to that member. The caller must
    /// have checked the `Host` header.
    pub async fn respond(
        self,
        request: Request<Bytes>,
        address: Option<IpAddr>,
        connect: Option<Connect>,
    ) -> Response<Body> {
        let response = async {
            // Dropping the set cancels the request of a browser that has left.
            let mut task = tokio::task::JoinSet::new();
            task.spawn_on(web::route(self.0, request, address, connect), runtime()?.handle());
            task.join_next().await.expect("has a task").map_err(io::Error::other)?
        };
        web::with_policy(response.await.unwrap_or_else(web::failure))
    }
}

/// Returns the one thread of the console, so that it never takes more than a core.
fn runtime() -> io::Result<&'static tokio::runtime::Runtime> {
    static RUNTIME: OnceLock<tokio::runtime::Runtime> = OnceLock::new();
    const BLOCKING_THREADS_MAX: usize = 8;

    if RUNTIME.get().is_none() {
        let built = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("console")
            .enable_all()
            .build()?;
        // A concurrent request may have been faster.
        if let Err(second) = RUNTIME.set(built) {
            second.shutdown_background();
        }
    }
    Ok(RUNTIME.wait())
}
