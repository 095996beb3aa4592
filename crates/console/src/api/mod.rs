//! The calls of the web application, each as `POST /console/api/NAME` with JSON. `console/src/lib/api.ts` has their
//! types. This table decides for all of them whether they are allowed, and where and how long they run.

mod access;
mod cluster;
mod config;
mod keys;
mod locks;
mod services;

use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_client::embedding::limit_reads;
use futures_util::TryStreamExt as _;
use http::{HeaderValue, Response, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::time::timeout;

pub use self::cluster::active_alarms;
use crate::caller::{Caller, Login};
use crate::error::{Error, Result};
use crate::permits::{Permit, Permits};
use crate::{Body, worker};

/// Bytes that a call may read from the store, apart from the pages of a scan.
const READ_BYTES_MAX: usize = 16 << 20;
/// Size of the arguments of a call that carries no value.
const SMALL_BYTES_MAX: usize = 64 << 10;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The resources of a call. Each class has its own permits, so that the status is available while data calls hang.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// Needs little memory.
    Small,
    /// Holds keys and values.
    Data,
    /// Parses a configuration, in a process of its own.
    Worker,
    /// Waits for a change.
    Wait,
    Login,
    Backup,
}

/// Returns the permits of each [`Class`].
pub fn permits() -> [Permits; 6] {
    [(8, 6), (3, 2), (2, 1), (48, 32), (4, 2), (2, 1)].map(|(count, share)| Permits::new(count, share))
}

/// The arguments of a call that needs none.
type Nothing = serde::de::IgnoredAny;

const READ: bool = false;
const CHANGE: bool = true;

macro_rules! calls {
    ($($effect:ident $class:ident $module:ident::$function:ident;)*) => {
        /// Returns the class of a call, and whether it changes the store.
        fn properties(name: &str) -> Result<(Class, bool)> {
            match name.split_once('/') {
                $(Some((stringify!($module), stringify!($function))) => Ok((Class::$class, $effect)),)*
                _ => Err(unknown()),
            }
        }

        /// Runs a call that was admitted, and returns its JSON.
        pub async fn run(caller: &Caller, name: &str, arguments: &[u8]) -> Result<String> {
            match name.split_once('/') {
                $(Some((stringify!($module), stringify!($function))) => {
                    let result = Box::pin($module::$function(caller, serde_json::from_slice(arguments)?));
                    Ok(serde_json::to_string(&limit_reads(READ_BYTES_MAX, result).await?)?)
                })*
                _ => Err(unknown()),
            }
        }
    };
}

calls! {
    READ Small access::session;
    READ Data access::list;
    READ Data access::explain;
    CHANGE Small access::change;
    READ Small cluster::status;
    READ Small cluster::activity;
    CHANGE Small cluster::change;
    READ Data config::list;
    READ Worker config::get;
    READ Worker config::diff;
    READ Worker config::preview;
    CHANGE Worker config::publish;
    CHANGE Worker config::conclude;
    CHANGE Worker config::delete;
    READ Wait keys::changed;
    READ Data keys::list;
    READ Data keys::search;
    READ Data keys::history;
    CHANGE Data keys::write;
    READ Data locks::list;
    CHANGE Data locks::release;
    READ Data services::list;
    READ Data services::instances;
    CHANGE Worker services::drain;
}

fn unknown() -> Error {
    Error::new(ErrorKind::NotFound, "no such call, reload the page")
}

async fn admit(caller: &Caller, class: Class, is_change: bool, arguments: &[u8]) -> Result<Permit> {
    if is_change && caller.shared.config.is_read_only {
        return Err(Error::new(ErrorKind::PermissionDenied, "this console is read-only"));
    }
    if !matches!(class, Class::Data | Class::Worker) && arguments.len() > SMALL_BYTES_MAX {
        return Err(Error::invalid(format!("request exceeds {SMALL_BYTES_MAX} bytes")));
    }
    // A browser that cannot wait for a change polls instead.
    let patience = if class == Class::Wait { Duration::ZERO } else { QUEUE_TIMEOUT };
    let permit = caller.shared.permits[class as usize].acquire(caller.identity.address, patience).await;
    permit.ok_or_else(|| {
        Error::new(ErrorKind::ResourceExhausted, "console is busy with other requests, retry later")
    })
}

/// Admits and runs a call, and returns its JSON.
pub async fn call(caller: &Caller, name: &str, arguments: &[u8]) -> Result<String> {
    let (class, is_change) = properties(name)?;
    // A stranger must not occupy scarce permits. etcd 3.4 also serves some small calls without a login.
    if class != Class::Small || (caller.connect.is_none() && name != "access/session") {
        let _permit = admit(caller, Class::Small, is_change, b"").await?;
        access::check_login(caller).await?;
    }
    let _permit = admit(caller, class, is_change, arguments).await?;
    let result = match class {
        Class::Worker => timeout(CALL_TIMEOUT, worker::call(caller, name, arguments, is_change)).await,
        _ => timeout(CALL_TIMEOUT, run(caller, name, arguments)).await,
    };
    result.map_err(|_| Error {
        maybe_applied: is_change,
        ..Error::new(ErrorKind::ResourceExhausted, format!("request takes too long timeout={CALL_TIMEOUT:?}"))
    })?
}

/// Returns the login for a name and a password; `None` if authentication is disabled.
pub async fn log_in(caller: &Caller, arguments: &[u8]) -> Result<Option<Login>> {
    let _permit = admit(caller, Class::Login, READ, arguments).await?;
    access::log_in(&caller.anonymous(), serde_json::from_slice(arguments)?).await
}

/// Streams a backup. A read-only console refuses it, because it holds all secrets and the hashes of the passwords.
pub async fn backup(caller: &Caller) -> Result<Response<Body>> {
    let permit = admit(caller, Class::Backup, CHANGE, b"").await?;
    let mut pieces = cluster::snapshot(caller).await?;
    // A refusal must arrive as an error, and not as an empty file.
    let first = futures_util::stream::iter(pieces.try_next().await?.map(Ok));
    let frames = futures_util::StreamExt::chain(first, pieces).map_ok(move |piece| {
        let _held = &permit;
        Frame::data(piece)
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers
        .insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"backup.db\""));
    Ok(response)
}

/// Returns the start of a text that a client controls, for a cell of a table.
fn short(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 300;
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(BYTES_MAX)]);
    if bytes.len() > BYTES_MAX { format!("{text}…") } else { text.into_owned() }
}
