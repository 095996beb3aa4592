//! Writes of keys: `PUT` and `DELETE` of `/v1/kv/KEY`, and `/v1/txn`. A single write is a transaction of one operation.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{Method, StatusCode};
use serde_json::{Map, Value, json};

use super::listing::{FIRST_PASS_TIME_MAX, Part, Style};
use super::query::Params;
use super::response::{JSON, Response, document, respond};
use super::scopes::Scopes;
use super::{Api, render};
use crate::consul::kv::layout::check_name;
use crate::consul::kv::operations::{Operation, Refusal, Row, Verb};
use crate::consul::kv::tree::{COMPACTED, Cursor};
use crate::consul::kv::{Caller, Store, unread_results};
use crate::definition::Fields;
use crate::error::{Error, Result};
use crate::limits::Account;

/// The limit of Consul 1.15.
const OPERATIONS_MAX: usize = 128;
/// Ends the response to a transaction without writes.
const END_OF_READ: &str = r#","Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}"#;

/// Fails unless the name of an operation is valid, and the token covers it.
fn check(operation: &Operation, scopes: &Scopes) -> Result<()> {
    let key = &operation.key;
    if key.is_empty() && operation.verb != Verb::DeleteTree && operation.verb != Verb::GetTree {
        return Err(Error::invalid("missing key name"));
    }
    check_name(key)?;

    if operation.verb.is_write() { scopes.require_write(key) } else { scopes.require_read_of(key) }
}

/// Parses a number. An empty one is invalid: a script with an unset variable must not write without its `cas`.
fn number(params: &Params, name: &str) -> Result<u64> {
    if !params.has(name) {
        return Ok(0);
    }
    let invalid = |_| Error::invalid(format!("invalid parameter, expected a number from 0 parameter={name}"));
    params.get(name).unwrap_or_default().parse().map_err(invalid)
}

fn parse_write(method: &Method, key: &str, params: &Params, body: Vec<u8>) -> Result<Operation> {
    let (plain, variants): (_, &[_]) = if method == Method::DELETE {
        (Verb::Delete, &[("cas", Verb::DeleteCas), ("recurse", Verb::DeleteTree)])
    } else {
        (Verb::Set, &[("cas", Verb::Cas), ("acquire", Verb::Lock), ("release", Verb::Unlock)])
    };
    let verb = match variants.iter().filter(|(name, _)| params.has(name)).collect::<Vec<_>>()[..] {
        [] => plain,
        [(_, verb)] => *verb,
        [(first, _), (second, _), ..] => {
            return Err(Error::invalid(format!("conflicting parameters, use {first} or {second}")));
        }
    };

    Ok(Operation {
        verb,
        key: key.to_owned(),
        value: body.into(),
        flags: number(params, "flags")?,
        index: number(params, "cas")?,
        session: params.get("acquire").or(params.get("release")).unwrap_or_default().to_owned(),
    })
}

fn parse_operation(item: Map<String, Value>) -> Result<Operation> {
    let mut item = Fields::from(item);
    let fields = item.object("KV")?;
    if !item.is_blank() {
        let text =
            "a transaction supports only KV operations, use /v1/catalog/register for nodes and services";
        return Err(Error::new(StatusCode::NOT_IMPLEMENTED, text));
    }

    let mut fields = fields.ok_or_else(|| Error::invalid("missing field=KV"))?;
    fields.expect("Namespace", "default")?;
    fields.expect("Partition", "default")?;
    let verb = fields.take("Verb", "a verb such as set, cas, get or delete")?;
    let value = BASE64_STANDARD.decode(fields.text("Value")?.unwrap_or_default().replace(['\r', '\n'], ""));
    let operation = Operation {
        verb: verb.ok_or_else(|| Error::invalid("missing field=Verb"))?,
        key: fields.text("Key")?.unwrap_or_default(),
        value: value.map_err(|_| Error::invalid("invalid field, expected base64 field=Value"))?.into(),
        flags: fields.take("Flags", "a number from 0")?.unwrap_or(0),
        index: fields.take("Index", "a number from 0")?.unwrap_or(0),
        session: fields.name("Session")?.unwrap_or_default(),
    };
    fields.finish()?;
    Ok(operation)
}

fn parse_transaction(body: &[u8], scopes: &Scopes) -> Result<Vec<Operation>> {
    // The parser's own message can quote a value.
    let invalid = |error: serde_json::Error| {
        Error::invalid(format!(
            "expected a JSON list of operations line={} column={}",
            error.line(),
            error.column()
        ))
    };
    let items: Option<Vec<Map<String, Value>>> = serde_json::from_slice(body).map_err(invalid)?;
    let items = items.unwrap_or_default();

    if items.len() > OPERATIONS_MAX {
        let text = format!("too many operations, split the transaction limit={OPERATIONS_MAX}");
        return Err(Error::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }

    let mut operations = Vec::new();
    for (position, item) in items.into_iter().enumerate() {
        let with_position = |error: Error| Error::new(error.status, format!("{error} operation={position}"));
        let operation = parse_operation(item).map_err(with_position)?;
        check(&operation, scopes).map_err(with_position)?;
        operations.push(operation);
    }
    Ok(operations)
}

/// Returns the response to an applied transaction. `revision` is that of the snapshot on which it was evaluated.
fn results(rows: Vec<Row>, revision: i64, end: &'static str) -> Vec<Part> {
    let mut parts = vec![Part::Text(r#"{"Results":["#)];
    for row in rows {
        match (row, parts.last_mut()) {
            (Row::Key(name, entry), Some(Part::Keys(page))) => page.push((name, entry)),
            (Row::Key(name, entry), _) => parts.push(Part::Keys(vec![(name, entry)])),
            (Row::Tree(prefix, earlier), _) => {
                parts.push(Part::Tree(Cursor::entries(&prefix, revision, earlier)))
            }
        }
    }
    parts.extend([Part::Text(r#"],"Errors":null"#), Part::Text(end)]);
    parts
}

/// Returns the response to a refused transaction.
fn errors(refusals: &[(usize, Refusal)], operations: &[Operation], end: &str) -> Vec<u8> {
    let describe =
        |&(at, refusal): &(usize, Refusal)| json!({"OpIndex": at, "What": refusal.describe(&operations[at])});
    let mut body = br#"{"Results":null,"Errors":"#.to_vec();
    body.extend(render::list(refusals.iter().map(describe)));
    body.extend(end.bytes());
    body
}

/// A client's access to the store, for one change of keys or sessions.
pub(super) struct KvWriter<'a> {
    pub store: &'a Arc<Store>,
    pub scopes: &'a Scopes,
    pub account: &'a Account,
}

impl KvWriter<'_> {
    /// Starts a request about the key or session `name`, with the client's share and write scopes.
    pub(super) fn caller(&self, name: &str) -> Caller {
        self.store.caller(self.account.tenant(), name).with_write_prefixes(self.scopes.write_prefixes())
    }

    /// Serves `PUT` and `DELETE` of `/v1/kv/KEY`.
    pub(super) async fn write_key(
        &self,
        method: &Method,
        key: &str,
        params: &Params,
        body: Vec<u8>,
    ) -> Result<Response> {
        let operation = parse_write(method, key, params, body)?;
        check(&operation, self.scopes)?;

        let caller = self.caller(key);
        match self.store.write(&caller, &operation).await? {
            Some(refusal @ Refusal::UnknownSession) => Err(Error::internal(refusal.describe(&operation))),
            refusal => Ok(document(&refusal.is_none().into(), self.account)),
        }
    }
}

impl Api {
    /// Serves `PUT /v1/txn`.
    pub(super) async fn transact(&self, writer: &KvWriter<'_>, body: Vec<u8>) -> Result<Response> {
        let operations = parse_transaction(&body, writer.scopes)?;
        drop(body);

        let KvWriter { store, account, .. } = *writer;
        let first_key = operations.first().map_or("", |operation| &operation.key);
        let folder = first_key.split('/').next().unwrap_or_default();
        let is_read = !operations.iter().any(|operation| operation.verb.is_write());
        let end = if is_read { END_OF_READ } else { "}" };

        let caller = writer.caller(first_key);
        let response = loop {
            let (outcome, snapshot) = store.transact(&caller, &operations).await?;
            if !outcome.refusals.is_empty() {
                let body = errors(&outcome.refusals, &operations, end);
                break respond(StatusCode::CONFLICT, JSON, account.charged(body));
            }

            // From here on, the rows are charged to the connection.
            let parts = results(outcome.rows, snapshot.revision, end);
            drop(snapshot);
            let first_pass = Box::pin(self.measure(store, folder, Style::TransactionResult, parts, account));
            match writer.caller(first_key).with_time_max(FIRST_PASS_TIME_MAX).in_time(first_pass).await {
                Ok(listing) => break listing.content.respond(StatusCode::OK, JSON, account),
                Err(_) if !is_read => return Err(unread_results()),
                Err(error) if error.status == COMPACTED => {}
                Err(error) => return Err(error),
            }
        };
        Ok(if is_read { super::fresh::from_leader(response) } else { response })
    }
}
