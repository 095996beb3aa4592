//! The audit log: one JSON line for each authorization decision.
//!
//! A line records the caller (user, certificate, address), the method, the target (keys, users or roles), the outcome
//! and the revision. It never contains a value, password or token. A dedicated thread writes the lines, so requests
//! never wait for the disk. If the disk cannot keep up, the busiest callers lose lines, and the next line reports how
//! many. [`super::audit_retention`] shares the disk space.

use std::borrow::Cow;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use folkmoot_core::auth::{AuthReader, Call, Caller, Change};
use folkmoot_core::cluster::Member;
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::mvcc::{RequestOp, TxnRequest};
use folkmoot_core::node::Reply;
use folkmoot_core::types::{KeyRange, MemberId};
use folkmoot_proto::authpb::permission::Type as PermissionType;
use folkmoot_text::{redact, redact_key};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use super::audit_retention::keep_shares;
use super::managed::tenant_of;
use crate::config::LogRotation;
use crate::limits::{Client, Shares, Tenant};
use crate::log::{LogThrottle, RotatedFile, timestamp};

/// Maximum total size of the lines queued for writing, in bytes. Further lines are dropped.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Callers share the queue in units of this size, which holds a typical line.
const UNIT_BYTES: usize = 256;
/// Maximum number of lines per write.
const LINES_PER_WRITE: usize = 1000;
/// Number of rotated files to keep, at 100 MiB each.
const OLD_FILES_MAX: usize = 9;
/// Maximum number of a transaction's keys that a line lists.
const KEYS_MAX: usize = 16;
/// Length in bytes at which a key or name is truncated.
const TEXT_BYTES_MAX: usize = 256;
/// Maximum number of lines per minute about denials that a client can trigger at any rate.
const DENIALS_PER_MINUTE_MAX: usize = 1000;
/// Field with the id of the member that a change of members concerns.
const ABOUT_MEMBER: &str = "about-member";
const ABOUT_USER: &str = "about-user";

/// The audit log of a member.
pub struct Audit {
    auth: AuthReader,
    lines: Sender<Line>,
    counters: Arc<Counters>,
    /// Rate-limits lines about denied requests, which could otherwise rotate everything else out of the log.
    denials: LogThrottle,
    denial_shares: Mutex<Shares>,
}

#[derive(Default)]
struct Counters {
    backlog: Mutex<Backlog>,
    /// Number of dropped lines that have not been reported yet.
    dropped: AtomicU64,
}

/// A line that waits to be written.
struct Line {
    tenant: Tenant,
    text: String,
}

impl Line {
    fn units(&self) -> usize {
        self.text.len().div_ceil(UNIT_BYTES)
    }
}

/// The space that the waiting lines take.
#[derive(Default)]
struct Backlog {
    units: usize,
    shares: Shares,
}

impl Backlog {
    /// Takes the space for a line. Returns false, and takes none, if that exceeds the share of its tenant.
    fn admit(&mut self, line: &Line) -> bool {
        for taken in 0..line.units() {
            if !self.shares.take(&line.tenant, self.units, WAITING_BYTES_MAX / UNIT_BYTES) {
                self.release(&line.tenant, taken);
                return false;
            }
            self.units += 1;
        }
        true
    }

    fn release(&mut self, tenant: &Tenant, units: usize) {
        self.units -= units;
        for _ in 0..units {
            self.shares.release(tenant);
        }
    }
}

/// A request and the decision about it.
pub struct Decision {
    method: String,
    /// Keys, lease, user and role that the request concerns.
    about: Map<String, Value>,
    error: Option<String>,
    /// Whether the request may have taken effect in spite of the error.
    is_uncertain: bool,
    revision: Option<i64>,
}

impl Decision {
    /// Describes a request by its method.
    pub fn new(method: impl Into<String>) -> Self {
        Self { method: method.into(), about: Map::new(), error: None, is_uncertain: false, revision: None }
    }

    /// Describes a request by its method name and the target of `call`, such as its keys.
    pub fn of_call(method: impl Into<String>, call: &Call<'_>) -> Self {
        let decision = Self::new(method);
        match call {
            Call::Range(range) => decision.about_keys(&[range_of(&range.key, &range.range_end)]),
            Call::History(ranges) => decision.about_keys(ranges),
            Call::Watch(range) => decision.about_keys(&[(*range).clone()]),
            Call::Put(put) => decision.about_keys(&[KeyRange::One(put.key.clone())]),
            Call::DeleteRange(delete) => decision.about_keys(&[range_of(&delete.key, &delete.range_end)]),
            Call::Txn(txn) => {
                let mut keys = Vec::new();
                keys_of_txn(txn, &mut keys);
                decision.about_keys(&keys)
            }
            Call::LeaseRevoke(id) => decision.with("lease", *id),
            Call::UserGet(user) => decision.about_user(user),
            Call::RoleGet(role) => decision.about_role(role),
            _ => decision,
        }
    }

    /// Describes a command before it is proposed.
    pub fn of_command(command: &Command) -> Self {
        let method = format!("{:?}", command.kind);
        Self::of_body(&method, command).unwrap_or_else(|| Self::new(method))
    }

    /// Describes a command by its body. Returns `None` if its kind has no target, or the body cannot be decoded.
    fn of_body(method: &str, command: &Command) -> Option<Self> {
        let body = command.body.clone();
        Some(match command.kind {
            Kind::Put => Self::of_call(method, &Call::Put(&codec::kv::decode_put(body).ok()?)),
            Kind::DeleteRange => {
                let delete = codec::kv::decode_delete_range(body).ok()?;
                Self::of_call(method, &Call::DeleteRange(&delete))
            }
            Kind::Txn => Self::of_call(method, &Call::Txn(&codec::kv::decode_txn(body).ok()?)),
            Kind::LeaseRevoke => {
                let id = codec::lease::decode_revoke(body).ok()?;
                Self::of_call(method, &Call::LeaseRevoke(id))
            }
            Kind::MemberAdd | Kind::MemberUpdate => {
                Self::of_member(method, &codec::cluster::decode_member(body).ok()?)
            }
            Kind::MemberRemove | Kind::MemberPromote => {
                let id = codec::cluster::decode_member_id(body).ok()?;
                Self::new(method).about_member(id)
            }
            kind => Self::of_change(method, &codec::auth::decode_change(kind, body).ok()?),
        })
    }

    fn of_member(method: &str, member: &Member) -> Self {
        let urls = Vec::from_iter(member.peer_urls.iter().map(|url| redact(url)));
        let decision = Self::new(method).about_member(member.id).with("peer-urls", urls);
        if member.learner { decision.with("voter", false) } else { decision }
    }

    fn of_change(method: &str, change: &Change) -> Self {
        let decision = Self::new(method);
        match change {
            Change::Enable | Change::Disable => decision,
            Change::AddUser { name, .. }
            | Change::DeleteUser { name }
            | Change::ChangePassword { name, .. } => decision.about_user(name),
            Change::GrantRole { user, role } | Change::RevokeRole { user, role } => {
                decision.about_user(user).about_role(role)
            }
            Change::AddRole { name } | Change::DeleteRole { name } => decision.about_role(name),
            Change::GrantPermission { role, permission: None } => decision.about_role(role),
            Change::GrantPermission { role, permission: Some(permission) } => {
                let kind = PermissionType::try_from(permission.kind).map_or("", |kind| kind.as_str_name());
                decision.about_role(role).about_keys(&[permission.keys()]).with("permission", kind)
            }
            Change::RevokePermission { role, key, range_end } => {
                decision.about_role(role).about_keys(&[range_of(key, range_end)])
            }
        }
    }

    /// Adds the user that the request concerns.
    pub fn about_user(self, name: &str) -> Self {
        self.with(ABOUT_USER, show(name.as_bytes()))
    }

    /// Adds the member that a change of members concerns.
    pub fn about_member(self, id: MemberId) -> Self {
        self.with(ABOUT_MEMBER, id.to_string())
    }

    /// Returns whether this is a change of members that has succeeded, or whose outcome is unknown.
    fn may_have_changed_members(&self) -> bool {
        self.about.contains_key(ABOUT_MEMBER) && (self.error.is_none() || self.is_uncertain)
    }

    /// Returns whether this is a denial that a client can trigger at an unlimited rate. Wrong passwords do not count,
    /// because failed logins are already throttled.
    fn is_cheap_denial(&self) -> bool {
        !self.is_uncertain && self.error.as_ref().is_some_and(|error| *error != Error::AuthFailed.to_string())
    }

    fn about_role(self, name: &str) -> Self {
        self.with("about-role", show(redact(name).as_bytes()))
    }

    fn about_keys(self, keys: &[KeyRange]) -> Self {
        let decision = self.with("keys", keys.iter().take(KEYS_MAX).map(show_range).collect::<Vec<_>>());
        if keys.len() > KEYS_MAX { decision.with("key-count", keys.len()) } else { decision }
    }

    fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.about.insert(field.into(), value.into());
        self
    }

    /// Adds the error of a command. After a timeout, or a repeat without an outcome, the write may still take effect.
    pub fn with_failure(self, status: &Status) -> Self {
        // The leader rejects an unsafe change of members before it appends it.
        let is_rejected = status.message() == Error::Unhealthy.to_string();
        let is_timeout = !is_rejected && matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded);
        let lacks_outcome =
            [Error::WriteUnknown, Error::AppliedWithoutResponse].map(|error| error.to_string());
        let is_uncertain = is_timeout || lacks_outcome.iter().any(|text| text == status.message());
        Self { is_uncertain, error: Some(status.message().to_owned()), ..self }
    }

    /// Adds the outcome: either an error or a revision. Revision 0 means that there is none to record.
    pub fn with_outcome(self, outcome: Result<i64, String>) -> Self {
        match outcome {
            Ok(0) => Self { revision: None, ..self },
            Ok(revision) => Self { revision: Some(revision), ..self },
            Err(error) => Self { error: Some(error), ..self },
        }
    }
}

/// Returns the revision of a reply, if it is available without loading the reply's values.
pub fn revision_of(reply: &Reply) -> Option<i64> {
    Some(match reply {
        Reply::Put(put) => put.revision,
        Reply::Compact { revision }
        | Reply::LeaseGrant { revision, .. }
        | Reply::LeaseRevoke { revision }
        | Reply::Alarm { revision, .. }
        | Reply::Auth { revision }
        | Reply::Done { revision } => *revision,
        _ => return None,
    })
}

fn range_of(key: &Bytes, range_end: &Bytes) -> KeyRange {
    KeyRange::from_wire(key.clone(), range_end.clone())
}

/// Appends the keys of all comparisons and operations to `keys`, including those of nested transactions.
fn keys_of_txn(txn: &TxnRequest, keys: &mut Vec<KeyRange>) {
    keys.extend(txn.compare.iter().map(|compare| range_of(&compare.key, &compare.range_end)));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => keys.push(range_of(&range.key, &range.range_end)),
            RequestOp::Put(put) => keys.push(KeyRange::One(put.key.clone())),
            RequestOp::DeleteRange(delete) => keys.push(range_of(&delete.key, &delete.range_end)),
            RequestOp::Txn(inner) => keys_of_txn(inner, keys),
            RequestOp::Unset => {}
        }
    }
}

fn show_range(range: &KeyRange) -> Value {
    match range {
        KeyRange::One(key) => json!(show_key(key)),
        KeyRange::From(key) => json!({ "from": show_key(key) }),
        KeyRange::Span(key, end) => json!({ "from": show_key(key), "to": show_key(end) }),
    }
}

/// Returns a key or a name as text. Unprintable bytes are escaped as in Rust's byte strings, and long input is
/// truncated.
fn show(bytes: &[u8]) -> String {
    if bytes.len() > TEXT_BYTES_MAX {
        return format!("{}...", bytes[..TEXT_BYTES_MAX].escape_ascii());
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}

fn show_key(key: &[u8]) -> String {
    match redact_key(&String::from_utf8_lossy(key)) {
        Cow::Owned(masked) => show(masked.as_bytes()),
        Cow::Borrowed(_) => show(key),
    }
}

impl Audit {
    /// Opens the audit log, creating it with owner-only permissions if necessary.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn open(path: &Path, auth: AuthReader) -> io::Result<Self> {
        let rotation = LogRotation { max_backups: Some(OLD_FILES_MAX), ..LogRotation::default() };
        let file = RotatedFile::open_with(path, rotation, keep_shares)?;

        let (lines, queue) = unbounded();
        let counters = Arc::new(Counters::default());
        let shared = Arc::clone(&counters);
        std::thread::Builder::new()
            .name("audit".into())
            .spawn(move || write_lines(&file, &queue, &shared))?;

        let denials = LogThrottle::new(DENIALS_PER_MINUTE_MAX, Duration::from_secs(60));
        Ok(Self { auth, lines, counters, denials, denial_shares: Mutex::default() })
    }

    /// Records `decision`, with the address and certificate of the client that made the current call.
    pub fn record(&self, caller: &Caller, decision: Decision) {
        let user = match caller {
            Caller::User(identity) => Some(show(identity.name.as_bytes())),
            Caller::Anonymous => None,
            Caller::Member if decision.may_have_changed_members() => None,
            // The member's other internal requests are not audited.
            Caller::Member => return,
        };

        let tenant = match caller {
            Caller::User(identity) => Tenant::User(tenant_of(&self.auth, &identity.name)),
            Caller::Anonymous | Caller::Member => Tenant::current(),
        };
        // A client can cause denials at any rate, which would rotate all other lines out of the log. So they are
        // rate-limited, and the shares keep one tenant from using up the whole limit.
        let has_room = |lines, max| self.denial_shares.lock().take(&tenant, lines, max);
        if decision.is_cheap_denial() && self.denials.admit_if(has_room).is_none() {
            self.count_dropped(&tenant, 1);
            return;
        }

        let client = Client::current();
        let address = client.as_ref().and_then(|client| client.peer()).map(|peer| peer.to_string());
        let certificate = client.as_ref().and_then(|client| client.certificate());
        let certificate = certificate.map(|certificate| show(certificate.subject().as_bytes()));

        let shared_tenant = match (caller, &tenant) {
            (Caller::User(identity), Tenant::User(tenant)) if *tenant != identity.name => Some(&**tenant),
            _ => None,
        };

        let Decision { method, about: mut fields, error, is_uncertain, revision } = decision;
        for (name, value) in [
            ("time", Some(timestamp(SystemTime::now()).into())),
            ("method", Some(show(redact(&method).as_bytes()).into())),
            // Omitted if the outcome is unknown.
            ("allowed", (!is_uncertain).then(|| error.is_none().into())),
            ("user", user.map(Value::from)),
            ("tenant", shared_tenant.map(Value::from)),
            ("automatic", (*caller == Caller::Member).then_some(true.into())),
            ("certificate", certificate.map(Value::from)),
            ("address", address.map(Value::from)),
            ("error", error.map(|error| redact(&error).into())),
            ("revision", revision.map(Value::from)),
        ] {
            if let Some(value) = value {
                fields.insert(name.to_owned(), value);
            }
        }

        // After a successful change the name is genuine, even if its user has just been deleted.
        if revision.is_none() {
            self.mask_unknown_user(&mut fields);
        }
        self.write(tenant, fields);
    }

    /// Masks a token or `NAME:PASSWORD` in place of a user's name. A real user stays visible, whatever it is called.
    fn mask_unknown_user(&self, fields: &mut Map<String, Value>) {
        let Some(Value::String(given)) = fields.get_mut(ABOUT_USER) else { return };
        let state = self.auth.load();
        if state.user(given.as_str()).is_some() {
            return;
        }

        let masked = redact(given).into_owned();
        *given = match masked.split_once(':') {
            Some((name, _)) => format!("{name}:***"),
            None => masked,
        };
    }

    /// Queues a line for the writing thread, or counts it as dropped. The line reports the lines dropped before it.
    fn write(&self, tenant: Tenant, mut fields: Map<String, Value>) {
        let Counters { backlog, dropped } = self.counters.as_ref();
        let missing = dropped.swap(0, Ordering::Relaxed);
        if missing > 0 {
            fields.insert("dropped-lines".into(), missing.into());
        }

        let line = Line { tenant, text: format!("{}\n", Value::Object(fields)) };
        let is_admitted = backlog.lock().admit(&line);
        // If this line is dropped too, the next one must report it and the `missing` ones.
        if !is_admitted {
            self.count_dropped(&line.tenant, missing + 1);
        } else if let Err(unsent) = self.lines.send(line) {
            self.count_dropped(&unsent.0.tenant, missing + 1);
        }
    }

    /// Counts lines for the field `dropped-lines`. Also warns, because no further line may follow.
    fn count_dropped(&self, tenant: &Tenant, lines: u64) {
        static WARNINGS: LogThrottle = LogThrottle::new(1, Duration::from_secs(60));

        self.counters.dropped.fetch_add(lines, Ordering::Relaxed);
        if let Some(suppressed) = WARNINGS.admit() {
            tracing::warn!(
                owner = ?tenant,
                suppressed,
                "caller exceeds its share of the audit log, dropping its lines"
            );
        }
    }
}

/// Writes lines until the log is dropped.
fn write_lines(file: &RotatedFile, queue: &Receiver<Line>, counters: &Counters) {
    let mut was_failing = false;
    while let Ok(first) = queue.recv() {
        let mut batch = String::new();
        let mut count = 0;
        for line in std::iter::once(first).chain(queue.try_iter()).take(LINES_PER_WRITE) {
            batch.push_str(&line.text);
            count += 1;
            counters.backlog.lock().release(&line.tenant, line.units());
        }

        let result = file.write(batch.as_bytes());
        if let Err(error) = &result {
            counters.dropped.fetch_add(count, Ordering::Relaxed);
            if !was_failing {
                tracing::error!(%error, "cannot write the audit log, dropping lines");
            }
        }
        was_failing = result.is_err();
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use folkmoot_core::auth::Identity;
    use folkmoot_core::mvcc::PutRequest;
    use folkmoot_proto::{authpb, etcdserverpb as pb};

    use super::*;

    /// Records decisions in a new log, and returns its lines.
    fn lines_of<const N: usize>(decisions: [(Caller, Decision); N]) -> Vec<Value> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("audit.log");
        let audit = Audit::open(&path, AuthReader::new(Arc::default())).unwrap();
        let count = decisions.iter().filter(|(caller, _)| *caller != Caller::Member).count();
        decisions.into_iter().for_each(|(caller, decision)| audit.record(&caller, decision));
        loop {
            let text = fs::read_to_string(&path).unwrap();
            if text.ends_with('\n') && text.lines().count() >= count {
                return text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            }
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_line_names_user_method_keys_and_decision_but_no_value() {
        let ann = Caller::User(Identity::new("ann", 1));
        let put = PutRequest {
            key: Bytes::from_static(b"a/\xff"),
            value: Bytes::from_static(b"hunter2"),
            ..PutRequest::default()
        };
        let txn = TxnRequest { success: vec![RequestOp::Put(put)], ..TxnRequest::default() };
        let denied = Decision::of_call("Txn", &Call::Txn(&txn)).with_outcome(Err("denied".into()));
        let added = Decision::new("UserAdd").about_user("bob").with_outcome(Ok(7));
        let own = Decision::of_call("Compact", &Call::Compact);
        let lines = lines_of([(Caller::Member, own), (ann, denied), (Caller::Anonymous, added)]);
        assert!(!format!("{lines:?}").contains("hunter2"));
        assert_eq!((&lines[0]["user"], &lines[0]["method"]), (&json!("ann"), &json!("Txn")));
        assert_eq!(lines[0]["keys"], json!(["a/\\xff"]));
        assert_eq!((&lines[0]["allowed"], &lines[0]["error"]), (&json!(false), &json!("denied")));
        assert_eq!((&lines[1]["about-user"], &lines[1]["revision"]), (&json!("bob"), &json!(7)));
        assert!(lines.len() == 2 && lines[1].get("user").is_none());
    }

    #[test]
    fn a_grant_is_logged_with_its_user_role_and_permission() {
        let about = |command: Command| Value::Object(Decision::of_command(&command).about);
        let granted = pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "root".into() };
        let granted = about(codec::auth::encode(Kind::UserGrantRole, &granted));
        assert_eq!(granted, json!({ "about-user": "ann", "about-role": "root" }));
        let perm = authpb::Permission { perm_type: 1, key: "a".into(), range_end: "b".into() };
        let permitted = pb::AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
        let permitted = about(codec::auth::encode(Kind::RoleGrantPermission, &permitted));
        let keys = json!([{ "from": "a", "to": "b" }]);
        assert_eq!(permitted, json!({ "about-role": "r", "keys": keys, "permission": "WRITE" }));
    }

    #[test]
    fn a_flood_leaves_room_in_the_queue_for_the_lines_of_others() {
        let line = |user: &str, bytes| Line { tenant: Tenant::User(user.into()), text: "x".repeat(bytes) };
        for bytes in [200, 20_000] {
            let mut backlog = Backlog::default();
            let flood = line("eve", bytes);
            let admitted = (0..100_000).take_while(|_| backlog.admit(&flood)).count();
            assert!(admitted * bytes < WAITING_BYTES_MAX);
            assert_eq!(backlog.units, admitted * flood.units());
            assert!((0..1000).all(|_| backlog.admit(&line("ann", 200))));
        }
    }

    #[test]
    fn long_keys_and_long_key_lists_are_truncated() {
        let put = PutRequest { key: vec![0xff; 1 << 20].into(), ..PutRequest::default() };
        let txn = TxnRequest { success: vec![RequestOp::Put(put); 100], ..TxnRequest::default() };
        let Decision { about, .. } = Decision::of_call("Txn", &Call::Txn(&txn));
        assert_eq!(about["key-count"], 100);
        assert!(Value::Object(about).to_string().len() < 2 * KEYS_MAX * "\\\\xff".len() * TEXT_BYTES_MAX);
    }
}
