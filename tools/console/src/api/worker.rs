//! Runs a call in a process of its own. A few bytes of YAML or of a schema can take gigabytes to evaluate, and only a
//! process can be stopped at a limit.
//!
//! A member is too large to fork, and `posix_spawn` passes only the three standard streams. Standard error therefore
//! carries the call and its result. The other two are the SDK's two connections to the member.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::sync::Arc;

use folkmoot_client::ErrorKind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Effect, run};
use crate::caller::{Caller, Identity, Shared, register};
use crate::config::Connect;
use crate::error::{Error, Result};

const RESULT_BYTES_MAX: u64 = 16 << 20;

#[derive(Serialize, Deserialize)]
struct Job {
    identity: Identity,
    name: String,
    arguments: String,
}

/// Runs a call in a worker, and returns its JSON. Dropping the future kills the worker.
pub async fn call(caller: &Caller, name: &str, arguments: &[u8], effect: Effect) -> Result<String> {
    let arguments =
        String::from_utf8(arguments.into()).map_err(|_| Error::invalid("request is not UTF-8"))?;
    let job = serde_json::to_vec(&Job { identity: caller.identity.clone(), name: name.into(), arguments })?;

    // Standard input and output are the worker's two connections to the member. Standard error carries the job and
    // its result.
    let connection = || match &caller.connect {
        Some(connect) => connect().map(|socket| OwnedFd::from(socket).into()),
        None => Ok(Stdio::null()),
    };
    let (parent_end, worker_end) = UnixStream::pair()?;
    let _kills_worker_on_drop = tokio::process::Command::from((caller.shared.config.worker)()?)
        .stdin(connection()?)
        .stdout(connection()?)
        .stderr(OwnedFd::from(worker_end))
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| {
            Error::new(ErrorKind::Internal, format!("cannot start the console's worker: {error}"))
        })?;

    let mut parent_end = register(parent_end)?;
    parent_end.write_all(&job).await?;
    parent_end.shutdown().await?;
    let mut output = Vec::new();
    parent_end.take(RESULT_BYTES_MAX).read_to_end(&mut output).await?;

    // Log lines may precede the result.
    let result = output.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    // A worker that ends without a result is taken to have reached its limit of memory.
    serde_json::from_slice(result).unwrap_or_else(|_| {
        let text = "configuration takes too much memory for the console, use folkmoot config";
        Err(Error {
            maybe_applied: effect == Effect::Change,
            ..Error::new(ErrorKind::ResourceExhausted, text)
        })
    })
}

/// The worker's side of [`call`].
pub fn work(shared: Arc<Shared>) -> io::Result<()> {
    // Standard error is a socket, which carries the job and its result.
    let mut parent = UnixStream::from(io::stderr().as_fd().try_clone_to_owned()?);
    let mut job = Vec::new();
    parent.read_to_end(&mut job)?;
    let Job { identity, name, arguments } = serde_json::from_slice(&job)?;

    // If the parent is a member, standard input and output are connections to it. Each can be taken once.
    let sockets = Mutex::new(vec![
        io::stdin().as_fd().try_clone_to_owned()?,
        io::stdout().as_fd().try_clone_to_owned()?,
    ]);
    let connect: Connect = Arc::new(move || {
        let socket = sockets.lock().pop().ok_or(io::ErrorKind::ConnectionReset)?;
        Ok(socket.into())
    });
    let is_inside_member = shared.config.endpoints.is_empty();
    let connect = is_inside_member.then_some(connect);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(run(&Caller::new(shared, identity, connect), &name, arguments.as_bytes()));
    runtime.shutdown_background();

    parent.write_all(&serde_json::to_vec(&result)?)
}
