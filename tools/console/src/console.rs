//! The handle of a console, and its thread.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Request, Response};
use tonic::body::Body;

use crate::caller::Shared;
use crate::config::{Config, Connect};
use crate::permits::ClassPermits;
use crate::{api, web};

/// A console. It has no thread and no connection before its first call. Clones share their limits.
#[derive(Clone, Debug)]
pub struct Console(Arc<Shared>);

impl Console {
    /// Creates a console.
    pub fn new(config: Config) -> Self {
        Self(Arc::new(Shared {
            config,
            permits: ClassPermits::new(),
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

    /// Runs one call as the [worker](crate::Config::worker) of another process. The process must exit afterwards.
    ///
    /// # Errors
    /// If the standard streams do not come from a console.
    pub fn work(self) -> io::Result<()> {
        api::worker::work(self.0)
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
