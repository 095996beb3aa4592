//! The interface between a member and its web console. The console builds on the SDK, so the binary supplies it.

use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tonic::body::Body;

/// The value of `--console`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsoleMode {
    /// The console permits all that its user may do.
    On,
    /// The console changes nothing.
    ReadOnly,
    /// The member does not serve the console.
    Off,
}

/// Opens a connection to this member's API. It has the browser's address, and no certificate.
pub type Connect = Arc<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

/// The handler of the paths below `/console`.
pub trait Console: std::fmt::Debug + Send + Sync {
    /// Answers a request of the browser at `address`. Must not compute on the calling thread.
    fn respond(
        &self,
        request: Request<Bytes>,
        address: Option<IpAddr>,
        connect: Connect,
    ) -> BoxFuture<'static, Response<Body>>;
}
