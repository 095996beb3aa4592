//! Receives a request, authorizes it, and passes it to its endpoint.

use std::convert::Infallible;
use std::sync::Arc;

use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use serde_json::json;
use tokio::time::timeout;

use super::paths::{is_read_only, is_write, kv_methods, unknown};
use super::query::Params;
use super::response::{Response, TEXT, document, list_methods, redirect, respond};
use super::scopes::Scopes;
use super::{Api, STEP_TIME_MAX, txn};
use crate::definition::outside;
use crate::error::{Error, Result};
use crate::limits::{Account, Charge, STRING_BYTES};
use crate::metrics::{HTTP_ERRORS, HTTP_REQUESTS};

const BODY_BYTES_MAX: usize = 64 << 10;
/// A request keeps its target up to this often: as received, decoded, and escaped in the keys of its slots.
const TARGET_COPIES: usize = 8;
/// Estimated memory of a change of keys or sessions while it waits, without its body.
const KV_TASK_BYTES: usize = 16 << 10;
/// Most parts into which a path is split. The last one can be an id with slashes.
const PATH_PARTS_MAX: usize = 5;

impl Api {
    /// Answers a request. An error becomes a response in plain text.
    pub(super) async fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        account: Account,
    ) -> std::result::Result<Response, Infallible> {
        HTTP_REQUESTS.add(1);
        let _head_charge = account.charge(head_bytes(&request));

        Ok(self.route(request, &account).await.unwrap_or_else(|error| {
            HTTP_ERRORS.add(1);
            respond(error.status, TEXT, account.charged(format!("{error}\n").into()))
        }))
    }

    /// Authorizes a request, and passes it on by its method and path. `livez` and `readyz` need no token.
    async fn route(self: Arc<Self>, request: Request<Incoming>, account: &Account) -> Result<Response> {
        let (head, body) = request.into_parts();
        let path =
            percent_encoding::percent_decode_str(head.uri.path().trim_start_matches('/')).decode_utf8_lossy();
        let parts: Vec<_> = path.splitn(PATH_PARTS_MAX, '/').collect();
        let params = Params::parse(head.uri.query().unwrap_or_default())?;

        if let [probe @ ("livez" | "readyz")] = parts[..] {
            // While such a guard lives, the connection is not idle. A full listener prefers to close idle ones.
            let _active_connection = account.call();
            if probe == "readyz" {
                self.check_readiness(&params)?;
            }
            return Ok(respond(StatusCode::OK, TEXT, "ok\n"));
        }

        let scopes = || self.access.scopes(&head.headers, params.get("token"));
        let granted = scopes()?;
        if let Some(tenant) = &granted.tenant {
            account.set_tenant(tenant.clone());
        }

        if let Some(allowed) = kv_methods(&parts) {
            let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
            if method == Method::OPTIONS || !allowed.split(',').any(|name| name == method) {
                return Ok(list_methods(method, allowed));
            }
            if method != Method::GET {
                return Box::pin(self.write_kv(&head, &parts, &params, body, &granted, account)).await;
            }
        }

        // A web page cannot send PUT without a preflight, which fails here.
        match (&head.method, is_write(&parts)) {
            (&Method::GET | &Method::HEAD, false) => {
                let authorize = |scopes: &Scopes| match &parts[..] {
                    ["v1", "kv", key @ ..] => scopes.require_read_of(&key.join("/")),
                    _ => scopes.require_read(),
                };
                authorize(&granted)?;
                let _active_connection = account.call();
                if let Some(response) = redirect(&head.uri) {
                    return Ok(response);
                }

                let response = self.get(&parts, &params, account).await;
                // The token may have been revoked during a blocking query.
                authorize(&*scopes()?)?;
                response
            }
            (&Method::PUT, true) => {
                let mut charge = account.charge(0);
                let body = read_body(body, BODY_BYTES_MAX, "shorten it", &mut charge).await?;

                // The connection counts as active only once its request is complete.
                let _active_connection = account.write_call();
                if let ["v1", "catalog", action] = parts[..] {
                    let parse = if action == "register" {
                        outside::Request::register
                    } else {
                        outside::Request::deregister
                    };
                    Box::pin(self.write_catalog(parse, &body, &params, &granted, account)).await?;
                    return Ok(document(&json!(true), account));
                }
                let below_agent = parts[2..].join("/");
                Box::pin(self.write(below_agent, params, body, granted, account.tenant())).await?;
                Ok(respond(StatusCode::OK, TEXT, ""))
            }
            (method, true) => Ok(list_methods(method, "OPTIONS,PUT")),
            (method, false) if is_read_only(&parts) => Ok(list_methods(method, "OPTIONS,GET")),
            _ => Err(unknown(&parts)),
        }
    }

    /// Serves a change of keys or sessions. If the client disconnects, a write that has not begun is dropped.
    async fn write_kv(
        &self,
        head: &http::request::Parts,
        path: &[&str],
        params: &Params,
        body: Incoming,
        scopes: &Scopes,
        account: &Account,
    ) -> Result<Response> {
        let mut charge = account.charge(0);
        let advice = "raise --kv-max-value-bytes";
        let body = read_body(body, self.config.kv_max_value_bytes, advice, &mut charge).await?;
        if let Some(response) = redirect(&head.uri) {
            return Ok(response);
        }

        let _active_connection = account.write_call();
        let _task_charge = account.charge(KV_TASK_BYTES);
        let writer = txn::KvWriter { store: self.kv_store(params)?, scopes, account };
        match path {
            ["v1", "kv", key @ ..] => writer.write_key(&head.method, &key.join("/"), params, body).await,
            ["v1", "session", rest @ ..] => self.write_session(&writer, rest, &body).await,
            _ => self.transact(&writer, body).await,
        }
    }
}

/// Returns the estimated memory of the target and the headers of a request.
fn head_bytes(request: &Request<Incoming>) -> usize {
    let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers().iter();
    let header_bytes: usize =
        headers.map(|(name, value)| 2 * STRING_BYTES + name.as_str().len() + value.len()).sum();
    TARGET_COPIES * target_bytes + header_bytes
}

/// Reads the body of a request, and charges its memory. Fails if it is broken or too slow, and with `advice` if it is
/// too large.
async fn read_body(
    mut body: Incoming,
    bytes_max: usize,
    advice: &str,
    charge: &mut Charge,
) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut length = 0;
    // A large body is read to its end, because the client would otherwise get a reset instead of the error.
    let read = async {
        while let Some(frame) = body.frame().await {
            let data = frame.ok()?.into_data().unwrap_or_default();
            length += data.len();
            if length <= bytes_max {
                bytes.extend_from_slice(&data);
            }
            charge.set(bytes.capacity());
        }
        Some(())
    };

    let is_complete = matches!(timeout(STEP_TIME_MAX, read).await, Ok(Some(())));

    if length > bytes_max {
        // Vault and OpenTofu recognise the words "is too large".
        let text = format!("body is too large, {advice} limit_bytes={bytes_max}");
        return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    if !is_complete {
        return Err(Error::invalid("body incomplete"));
    }
    Ok(bytes)
}
