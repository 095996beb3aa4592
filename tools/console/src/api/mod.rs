//! The calls of the web application, each as `POST /console/api/NAME` with JSON. `web/src/lib/api.ts` has their
//! types. This table decides for all of them whether they are allowed, and where and how long they run.

mod access;
mod cluster;
mod config;
mod environments;
mod events;
mod instances;
mod jobs;
mod keys;
mod locks;
mod problems;
mod queues;
mod service_page;
mod services;
pub mod single_sign_on;
mod states;
mod values;
pub mod worker;

use std::time::{Duration, SystemTime};

use folkmoot_client::ErrorKind;
use folkmoot_client::unstable::limit_reads;
use futures_util::TryStreamExt as _;
use http::{HeaderValue, Response, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio::time::timeout;
use tonic::body::Body;

use crate::caller::{Caller, Login};
use crate::error::{Error, Result};
use crate::permits::{Class, Permit, QUEUE_TIMEOUT};

/// Bytes that a call may read from the store, apart from the pages of a scan.
const READ_BYTES_MAX: usize = 16 << 20;
/// Size of the arguments of a call that carries no value.
const SMALL_BYTES_MAX: usize = 64 << 10;
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The arguments of a call that needs none.
type Nothing = serde::de::IgnoredAny;

/// The effect of a call on the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    Read,
    /// A read-only console refuses the call. After a timeout, it may have been applied.
    Change,
}

macro_rules! calls {
    ($($effect:ident $class:ident $module:ident::$function:ident;)*) => {
        /// Returns the class and the effect of a call.
        fn properties(name: &str) -> Result<(Class, Effect)> {
            match name.split_once('/') {
                $(Some((stringify!($module), stringify!($function))) => Ok((Class::$class, Effect::$effect)),)*
                _ => Err(unknown()),
            }
        }

        /// Runs a call that was admitted, and returns its JSON.
        pub async fn run(caller: &Caller, name: &str, arguments: &[u8]) -> Result<String> {
            match name.split_once('/') {
                $(Some((stringify!($module), stringify!($function))) => {
                    let call = Box::pin($module::$function(caller, serde_json::from_slice(arguments)?));
                    let result = limit_reads(READ_BYTES_MAX, call).await?;
                    Ok(serde_json::to_string(&result)?)
                })*
                _ => Err(unknown()),
            }
        }
    };
}

calls! {
    Read Small access::session;
    Read Data access::list;
    Read Data access::explain;
    Change Small access::change;
    Change Small access::create_token;
    Read Small cluster::ping;
    Read Small cluster::status;
    Read Small cluster::activity;
    Change Small cluster::change;
    Read Data config::list;
    Read Worker config::states;
    Read Worker config::get;
    Read Worker config::values;
    Read Worker config::settings;
    Read Worker config::diff;
    Read Worker config::preview;
    Read Worker config::review;
    Change Worker config::publish;
    Change Worker config::conclude;
    Change Worker config::delete;
    Read Data environments::list;
    Read Data events::list;
    Read Data instances::get;
    Read Data jobs::list;
    Read Data jobs::get;
    Change Data jobs::change;
    Read Wait keys::changed;
    Read Data keys::list;
    Read Data keys::search;
    Read Data keys::history;
    Change Data keys::write;
    Read Data locks::list;
    Change Data locks::release;
    Read Data problems::list;
    Change Small problems::change;
    Read Data queues::list;
    Read Data queues::get;
    Read Data queues::message;
    Change Data queues::change;
    Read Data service_page::get;
    Read Data service_page::history;
    Read Data service_page::map;
    Read Data services::list;
    Read Data services::instances;
    Read Data services::hosts;
    Read Data services::on_host;
    Change Worker services::drain;
    Change Worker services::weigh;
    Change Data services::maintenance;
}

fn unknown() -> Error {
    Error::new(ErrorKind::NotFound, "no such call, reload the page")
}

/// Checks that a call is allowed and not too large, and waits for a permit of its class.
async fn admit(caller: &Caller, class: Class, effect: Effect, arguments: &[u8]) -> Result<Permit> {
    if effect == Effect::Change && caller.shared.config.is_read_only {
        return Err(Error::new(ErrorKind::PermissionDenied, "this console is read-only"));
    }
    let carries_values = matches!(class, Class::Data | Class::Worker);
    if !carries_values && arguments.len() > SMALL_BYTES_MAX {
        return Err(Error::invalid(format!("request exceeds {SMALL_BYTES_MAX} bytes")));
    }

    // A browser that cannot wait for a change polls instead.
    let patience = if class == Class::Wait { Duration::ZERO } else { QUEUE_TIMEOUT };
    let permit = caller.shared.permits.of(class).acquire(caller.identity.address, patience).await;
    permit.ok_or_else(|| {
        Error::new(ErrorKind::ResourceExhausted, "console is busy with other requests, retry later")
    })
}

/// Admits and runs a call, and returns its JSON.
pub async fn call(caller: &Caller, name: &str, arguments: &[u8]) -> Result<String> {
    let (class, effect) = properties(name)?;

    // The login is checked first in two cases. A stranger must not occupy scarce permits. And etcd 3.4 serves some
    // small calls without a login; only a console that a member embeds is sure not to talk to etcd.
    let has_scarce_permits = class != Class::Small;
    let may_be_etcd = caller.connect.is_none();
    if has_scarce_permits || (may_be_etcd && name != "access/session") {
        let _permit = admit(caller, Class::Small, effect, b"").await?;
        access::check_login(caller).await?;
    }

    let _permit = admit(caller, class, effect, arguments).await?;
    let result = match class {
        Class::Worker => timeout(CALL_TIMEOUT, worker::call(caller, name, arguments, effect)).await,
        _ => timeout(CALL_TIMEOUT, run(caller, name, arguments)).await,
    };
    result.map_err(|_| Error {
        maybe_applied: effect == Effect::Change,
        ..Error::new(ErrorKind::ResourceExhausted, format!("request takes too long timeout={CALL_TIMEOUT:?}"))
    })?
}

/// Returns the login for a name and a password; `None` if authentication is disabled.
pub async fn log_in(caller: &Caller, arguments: &[u8]) -> Result<Option<Login>> {
    let _permit = admit(caller, Class::Login, Effect::Read, arguments).await?;
    access::log_in(&caller.anonymous(), serde_json::from_slice(arguments)?).await
}

/// Streams a backup. A read-only console refuses it, because it holds all secrets and the hashes of the passwords.
pub async fn backup(caller: &Caller) -> Result<Response<Body>> {
    let permit = admit(caller, Class::Backup, Effect::Change, b"").await?;
    let mut pieces = cluster::snapshot(caller).await?;

    // A refusal must arrive as an error, and not as an empty file.
    let first = futures_util::stream::iter(pieces.try_next().await?.map(Ok));
    let frames = futures_util::StreamExt::chain(first, pieces).map_ok(move |piece| {
        // The body holds the permit until the download ends.
        let _held = &permit;
        Frame::data(piece)
    });

    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    let disposition = HeaderValue::from_static("attachment; filename=\"backup.db\"");
    headers.insert(header::CONTENT_DISPOSITION, disposition);
    Ok(response)
}

/// Returns the time in milliseconds since 1970.
fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}

/// Returns the start of a text that a client controls, for a cell of a table.
fn short(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 300;
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(BYTES_MAX)]);
    if bytes.len() > BYTES_MAX { format!("{text}…") } else { text.into_owned() }
}
