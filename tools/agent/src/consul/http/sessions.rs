//! The endpoints below `/v1/session/`.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::KeyValue;
use http::StatusCode;
use serde_json::{Value, json};

use super::bodies::{Content, Encoded, Head};
use super::fresh::{FreshQuery, LastChange, with_index};
use super::paths::unknown;
use super::query::{Blocking, Params};
use super::response::{JSON, Response, document};
use super::txn::KvWriter;
use super::{Api, render};
use crate::consul::kv::layout::{Behavior, Folder, LOCK_DELAY_DEFAULT, NODE_CHECK, Session, decode, encode};
use crate::consul::kv::snapshot::{Selection, Snapshot};
use crate::consul::kv::{Caller, Changes, Store};
use crate::definition::{Fields, parse_duration};
use crate::error::{Error, Result};
use crate::limits::Account;

const TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Consul takes a smaller number of nanoseconds for seconds.
const DELAY_NANOSECONDS_MIN: u64 = 1000;
const SESSION_BYTES_MAX: usize = 4 << 10;
/// The length of a UUID.
const ID_BYTES: usize = 36;
/// All requests for sessions share the queues of this name.
const SUBJECT: &str = ".sessions";

#[derive(Clone, Debug)]
enum SessionRead {
    One(String),
    OfNode(String),
    All,
}

impl FreshQuery for SessionRead {
    fn subject(&self) -> &str {
        SUBJECT
    }

    fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        match self {
            Self::One(id) => selection.keys.push(Folder::Sessions.key(id)),
            Self::OfNode(_) | Self::All => selection.ranges.push(Folder::Sessions.key("")),
        }
        selection
    }

    fn last_change(&self, changes: &Changes) -> LastChange {
        LastChange::at(changes.sessions)
    }

    async fn encode_snapshot(
        &self,
        api: &Api,
        _: &Arc<Store>,
        snapshot: Snapshot,
        last_change: LastChange,
        account: &Account,
    ) -> Result<Encoded> {
        let bytes = snapshot.bytes;
        let read = self.clone();
        let encode = move || read.encode(&snapshot, last_change);
        let (head, body) = api.bodies.encode(account, SUBJECT, bytes, encode).await?;
        Ok((head, Content::Kept(body)))
    }
}

impl SessionRead {
    fn encode(&self, snapshot: &Snapshot, last_change: LastChange) -> (Head, Vec<u8>) {
        let revisions =
            snapshot.records(Folder::Sessions).map(|(_, record)| record.mod_revision.unsigned_abs());
        let index = revisions.fold(last_change.of_result, u64::max);

        let is_selected = |row: &Value| match self {
            Self::OfNode(node) => row["Node"].as_str().is_some_and(|name| name.eq_ignore_ascii_case(node)),
            Self::One(_) | Self::All => true,
        };
        let rows = snapshot.records(Folder::Sessions).filter_map(|(id, record)| row(id, record));
        let body = render::list(rows.filter(is_selected));
        (Head::new(StatusCode::OK, index, &body), body)
    }
}

fn row(id: &str, record: &KeyValue) -> Option<Value> {
    let session: Session = decode(record)?;
    let delay = i64::try_from(session.lock_delay.as_nanos()).unwrap_or(i64::MAX);
    let service_checks: Vec<_> =
        session.service_checks.iter().map(|id| json!({"ID": id, "Namespace": ""})).collect();
    let service_checks = (!service_checks.is_empty()).then_some(service_checks);

    let mut row = json!({
        "ID": id, "Name": session.name, "Node": session.node, "LockDelay": delay, "Behavior": session.behavior,
        "TTL": session.ttl, "NodeChecks": session.node_checks, "ServiceChecks": service_checks,
        "CreateIndex": record.create_revision, "ModifyIndex": record.mod_revision,
    });
    if !session.checks.is_empty() {
        row["Checks"] = session.checks.into();
    }
    Some(row)
}

fn parse_id(text: &str) -> Result<String> {
    if text.is_empty() {
        return Err(Error::invalid("missing session ID at the end of the path"));
    }
    if text.len() != ID_BYTES || !text.chars().all(|letter| letter == '-' || letter.is_ascii_hexdigit()) {
        return Err(Error::internal(
            "invalid session ID, expected the UUID that /v1/session/create has returned",
        ));
    }
    Ok(text.to_ascii_lowercase())
}

fn parse_lock_delay(fields: &mut Fields) -> Result<Duration> {
    let delay = match fields.take("LockDelay", "")? {
        None => Some(LOCK_DELAY_DEFAULT),
        Some(Value::String(text)) => parse_duration(&text),
        Some(number) => number.as_f64().map(|nanoseconds| Duration::from_nanos(nanoseconds as u64)),
    };
    let delay = delay
        .ok_or_else(|| Error::invalid("invalid field, expected a duration such as 15s field=LockDelay"))?;

    let means_seconds = delay < Duration::from_nanos(DELAY_NANOSECONDS_MIN);
    Ok(if means_seconds { Duration::from_secs(delay.subsec_nanos().into()) } else { delay })
}

/// Returns `None` for a session without a TTL.
fn parse_ttl(text: &str, ttl_min: Duration) -> Result<Option<Duration>> {
    if text.is_empty() {
        return Ok(None);
    }
    match parse_duration(text).filter(|_| !text.starts_with('-')) {
        Some(Duration::ZERO) => Ok(None),
        Some(ttl) if (ttl_min..=TTL_MAX).contains(&ttl) => Ok(Some(ttl)),
        // Patroni recognises the status and the first words.
        _ => Err(Error::internal(format!(
            "Invalid Session TTL, expected a duration from {ttl_min:?} (--min-session-ttl) to 24h field=TTL"
        ))),
    }
}

/// Returns `None` for an omitted field. As in Consul, `null` is an empty list.
fn parse_check_ids(fields: &mut Fields, name: &str) -> Result<Option<Vec<String>>> {
    let is_stated = fields.has(name);
    Ok(fields.take(name, "a list of check IDs")?.or_else(|| is_stated.then(Vec::new)))
}

/// Parses the body of `create`. As in Consul, unknown fields are ignored.
fn parse_session(body: &[u8], own_node: &str) -> Result<Session> {
    let is_empty = matches!(body.trim_ascii(), b"" | b"null");
    let mut fields = Fields::parse(if is_empty { b"{}" } else { body })?;
    fields.expect("Namespace", "default")?;
    fields.expect("Partition", "default")?;

    let behavior = match fields.text("Behavior")?.as_deref() {
        None | Some("release") => Behavior::Release,
        Some("delete") => Behavior::Delete,
        Some(_) => return Err(Error::internal("invalid field, expected release or delete field=Behavior")),
    };

    // The older field `Checks` adds to the default, or removes it if it is empty.
    let default = || vec![NODE_CHECK.to_owned()];
    let checks = parse_check_ids(&mut fields, "Checks")?.filter(|checks| *checks != default());
    let keeps_default = checks.as_ref().is_none_or(|checks| !checks.is_empty());
    let node_checks = parse_check_ids(&mut fields, "NodeChecks")?.or_else(|| keeps_default.then(default));

    let mut service_checks = Vec::new();
    for mut check in fields.objects(["ServiceChecks"])? {
        check.expect("Namespace", "default")?;
        service_checks.push(check.text("ID")?.unwrap_or_default());
    }

    let other_node = fields.name("Node")?.filter(|node| !node.eq_ignore_ascii_case(own_node));
    let session = Session {
        name: fields.text("Name")?.unwrap_or_default(),
        node: other_node.unwrap_or_else(|| own_node.to_owned()),
        behavior,
        lock_delay: parse_lock_delay(&mut fields)?,
        ttl: fields.text("TTL")?.unwrap_or_default(),
        checks: checks.unwrap_or_default(),
        node_checks: node_checks.unwrap_or_default(),
        service_checks,
        ..Session::default()
    };
    if encode(&session).len() > SESSION_BYTES_MAX {
        return Err(Error::invalid(format!(
            "session too large, shorten its name or its list of checks limit_bytes={SESSION_BYTES_MAX}"
        )));
    }
    Ok(session)
}

impl Api {
    /// Serves `info`, `list` and `node`. `path` is the part after `/v1/session/`.
    pub(super) async fn read_sessions(
        &self,
        path: &[&str],
        params: &Params,
        account: &Account,
    ) -> Result<Response> {
        let store = self.kv_store(params)?;
        let read = match path {
            ["list"] => SessionRead::All,
            ["info", id] => SessionRead::One(parse_id(id)?),
            ["node", ""] => return Err(Error::invalid("missing node name at the end of the path")),
            ["node", node] => SessionRead::OfNode((*node).to_owned()),
            _ => return Err(unknown(&["v1"])),
        };

        let blocking = Blocking::parse(params, &self.config)?;
        let (head, body) = self.read_fresh(store, &read, &blocking, account).await?;
        Ok(with_index(body.respond(head.status, JSON, account), head.index))
    }

    /// Serves `create`, `renew` and `destroy`. `path` is the part after `/v1/session/`.
    pub(super) async fn write_session(
        &self,
        writer: &KvWriter<'_>,
        path: &[&str],
        body: &[u8],
    ) -> Result<Response> {
        let KvWriter { store, scopes, account } = *writer;
        scopes.require_session()?;

        let caller = writer.caller(SUBJECT);
        let answer = match path {
            ["create"] => {
                self.require_presence()?;
                json!({"ID": self.create_session(store, caller, body).await?})
            }
            ["destroy", id] => {
                store.destroy_session(&caller, &parse_id(id)?).await?;
                json!(true)
            }
            ["renew", id] => {
                let id = parse_id(id)?;
                let row = store.renew_session(&caller, &id).await?.and_then(|record| row(&id, &record));
                json!([row.ok_or_else(|| Error::not_found(format!(
                    "session not found, create a new one id={id}"
                )))?])
            }
            _ => return Err(unknown(&["v1"])),
        };
        Ok(document(&answer, account))
    }

    async fn create_session(&self, store: &Arc<Store>, caller: Caller, body: &[u8]) -> Result<String> {
        let own_node = &self.local.node;
        let session = parse_session(body, own_node)?;
        let ttl = parse_ttl(&session.ttl, Duration::from_secs(self.config.min_session_ttl))?;

        let node = &session.node;
        if node != own_node {
            if !self.has_node(node).await? {
                return Err(Error::internal(format!("missing node registration node={node:?}")));
            }
            if session.agent_checks().next().is_some() {
                return Err(Error::invalid(format!(
                    "a session with checks must be created at the agent that runs them node={node:?}"
                )));
            }
        }
        if let Some(check) = session.agent_checks().find(|check| store.has_failed(check)) {
            return Err(Error::internal(format!("check is missing or in critical state check={check:?}")));
        }

        Arc::clone(store).create_session(caller, session, ttl).await
    }
}
