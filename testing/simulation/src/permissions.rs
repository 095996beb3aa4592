//! Checks permissions with a model that is as simple as possible: it replays the log that the cluster has committed,
//! and looks at single keys instead of merged ranges.
//!
//! - A request succeeds if and only if the permissions in effect at its log index allow it.
//! - At the end of a run, every member has the same users, roles and permissions as the model, and makes the same
//!   access decisions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_core::auth::{Auth, Call, Caller, Change, Identity, permission_type};
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Entry, Kind};
use folkmoot_core::mvcc::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use folkmoot_core::types::KeyRange;
use folkmoot_core::wal::{Record, records};

use crate::ledger::stamp_hash;

/// The keys that users access. Every range starts at one of these keys, and either ends at one or is open-ended.
pub const KEYS: [&str; 6] = ["vault/a", "vault/b", "vault/c", "vault/d", "vault/e", "vault/f"];
/// A key that sorts after all others, so only open-ended ranges contain it.
const LAST: &str = "vault/z";

/// Payloads of log entries, and the results of users' requests.
#[derive(Default)]
pub struct PermissionLog {
    /// Ordinary log entries by the hash of their [`crate::ledger::Stamp`].
    payloads: BTreeMap<u64, Bytes>,
    /// Whether each answered request was permitted, keyed by request body. Bodies are unique.
    results: BTreeMap<Bytes, bool>,
}

impl PermissionLog {
    /// Remembers the entries that a member writes to its log.
    pub fn written(&mut self, batch: &[u8]) {
        for record in records(batch) {
            if let Ok(Record::Entry { kind: 0, data, .. }) = record {
                self.payloads.insert(stamp_hash(0, data), Bytes::copy_from_slice(data));
            }
        }
    }

    /// Remembers whether a request was permitted.
    pub fn answered(&mut self, body: Bytes, is_permitted: bool) {
        self.results.insert(body, is_permitted);
    }

    /// Compares all answers with the model, in the order of the log. `committed` are the hashes of the committed
    /// entries. Returns the model's last state.
    pub fn replay(&self, committed: impl Iterator<Item = u64>) -> Result<Model, String> {
        let mut model = Model { revision: 1, ..Model::default() };
        let mut answered = 0;
        for payload in committed.filter_map(|hash| self.payloads.get(&hash)).filter(|data| !data.is_empty()) {
            let entry = Entry::decode(payload.clone()).expect("the core encodes entries");
            for (_, command) in entry.commands {
                answered += usize::from(self.results.contains_key(&command.body));
                model.follow(&command, self.results.get(&command.body))?;
            }
        }
        match answered == self.results.len() {
            true => Ok(model),
            false => Err("a request was answered that is not in the committed log".to_owned()),
        }
    }
}

#[derive(Clone, Default, PartialEq, Debug)]
struct ModelUser {
    since: u64,
    roles: BTreeSet<String>,
}

/// Users, roles and permissions after a log entry. The model omits the rule against revoking the `root` role from the
/// `root` user, because the simulation never attempts that.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Model {
    enabled: bool,
    revision: u64,
    disabled_at: u64,
    users: BTreeMap<String, ModelUser>,
    roles: BTreeMap<String, BTreeMap<(Bytes, Bytes), i32>>,
}

impl Model {
    fn follow(&mut self, command: &Command, result: Option<&bool>) -> Result<(), String> {
        match command.kind {
            Kind::Txn => {
                let txn = codec::kv::decode_txn(command.body.clone()).expect("the core encodes requests");
                let expected = self.permits_all(&command.caller, &txn);
                if result.is_some_and(|result| *result != expected) {
                    return Err(format!(
                        "a request was {} against the state at its log entry; caller={:?} txn={txn:?} {self:?}",
                        if expected { "denied" } else { "permitted" },
                        command.caller
                    ));
                }
            }
            kind if (Kind::AuthEnable as u8..=Kind::RoleRevokePermission as u8).contains(&(kind as u8)) => {
                let change = codec::auth::decode_change(kind, command.body.clone());
                if self.is_root(&command.caller) && self.change(change.expect("the core encodes changes")) {
                    self.revision += 1;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies a change. Returns whether it increments the auth revision.
    fn change(&mut self, change: Change) -> bool {
        let next = self.revision + 1;
        match change {
            Change::Enable => {
                self.enabled |= self.users.get("root").is_some_and(|root| root.roles.contains("root"));
                false
            }
            Change::Disable => {
                if self.enabled {
                    self.disabled_at = next;
                }
                std::mem::take(&mut self.enabled)
            }
            Change::AddUser { name, .. } => {
                let is_new = !self.users.contains_key(&name);
                self.users.entry(name).or_insert(ModelUser { since: next, ..ModelUser::default() });
                is_new
            }
            Change::DeleteUser { name } => self.users.remove(&name).is_some(),
            Change::ChangePassword { name, .. } => match self.users.get_mut(&name) {
                Some(user) => {
                    user.since = next;
                    true
                }
                None => false,
            },
            Change::GrantRole { user, role } => {
                let exists = role == "root" || self.roles.contains_key(&role);
                exists && self.users.get_mut(&user).is_some_and(|user| user.roles.insert(role))
            }
            Change::RevokeRole { user, role } => {
                self.users.get_mut(&user).is_some_and(|user| user.roles.remove(&role))
            }
            Change::AddRole { name } => {
                let is_new = !self.roles.contains_key(&name);
                self.roles.entry(name).or_default();
                is_new
            }
            Change::DeleteRole { name } => {
                self.users.values_mut().for_each(|user| {
                    user.roles.remove(&name);
                });
                self.roles.remove(&name).is_some()
            }
            Change::GrantPermission { role, permission } => {
                let permission = permission.expect("administrators give one");
                let role = self.roles.get_mut(&role);
                let given =
                    role.map(|role| role.insert((permission.key, permission.range_end), permission.kind));
                given.is_some()
            }
            Change::RevokePermission { role, key, range_end } => {
                self.roles.get_mut(&role).is_some_and(|role| role.remove(&(key, range_end)).is_some())
            }
        }
    }

    /// Returns the caller's user, if its login is still valid.
    fn user(&self, caller: &Caller) -> Option<&ModelUser> {
        let Caller::User(Identity { name, revision, .. }) = caller else { return None };
        let user = self.users.get(&**name)?;
        (*revision >= user.since && *revision >= self.disabled_at).then_some(user)
    }

    fn is_root(&self, caller: &Caller) -> bool {
        !self.enabled || self.user(caller).is_some_and(|user| user.roles.contains("root"))
    }

    /// Whether a user with these roles may access a single key.
    fn permits(&self, user: &ModelUser, key: &[u8], writes: bool) -> bool {
        let kind = if writes { permission_type::WRITE } else { permission_type::READ };
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten();
        let mut fitting = permissions.filter(|(_, is)| **is == kind || **is == permission_type::READ_WRITE);
        fitting.any(|((from, to), _)| KeyRange::from_wire(from.clone(), to.clone()).contains(key))
    }

    fn permits_all(&self, caller: &Caller, txn: &TxnRequest) -> bool {
        if self.is_root(caller) {
            return true;
        }
        let Some(user) = self.user(caller) else { return false };
        let mut accesses = Vec::new();
        accesses_of(txn, &mut accesses);
        // Test each key both as is and with "0" appended. The latter stands in for everything between that key and the
        // next.
        let keys = KEYS.iter().chain([&LAST]).flat_map(|key| [(*key).to_owned(), format!("{key}0")]);
        let keys: Vec<String> = keys.collect();
        accesses.iter().all(|(range, writes)| {
            let mut inside = keys.iter().filter(|key| range.contains(key.as_bytes()));
            inside.all(|key| self.permits(user, key.as_bytes(), *writes))
        })
    }

    /// Checks that a member has the same state and makes the same decisions.
    pub fn equals(&self, auth: &Auth) -> Result<(), String> {
        let users = auth.users().map(|(name, user)| {
            let roles = user.roles.iter().map(ToString::to_string).collect();
            (name.to_string(), ModelUser { since: user.since, roles })
        });
        let roles = auth.roles().map(|(name, role)| {
            let permissions = role.permissions.iter();
            let ranges = permissions.map(|is| ((is.key.clone(), is.range_end.clone()), is.kind)).collect();
            (name.to_string(), ranges)
        });
        let found = Self {
            enabled: auth.is_enabled(),
            revision: auth.revision(),
            disabled_at: self.disabled_at,
            users: users.collect(),
            roles: roles.collect(),
        };
        if found != *self {
            return Err(format!("users or roles differ; model={self:?} found={found:?}"));
        }
        for (name, user) in self.users.iter().filter(|_| self.enabled) {
            let caller = Caller::User(Identity::new(name.as_str(), self.revision));
            for key in KEYS.map(|key| Bytes::from_static(key.as_bytes())) {
                let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
                let put = PutRequest { key: key.clone(), ..PutRequest::default() };
                for (call, writes) in [(Call::Range(&read), false), (Call::Put(&put), true)] {
                    let expected = user.roles.contains("root") || self.permits(user, &key, writes);
                    if auth.check(&caller, &call).is_ok() != expected {
                        return Err(format!("{call:?} of {name} must be permitted: {expected}; {self:?}"));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Appends to `accesses` each key range that `txn` may access, with a flag for whether the access is a write.
fn accesses_of(txn: &TxnRequest, accesses: &mut Vec<(KeyRange, bool)>) {
    let range = |key: &Bytes, end: &Bytes| KeyRange::from_wire(key.clone(), end.clone());
    accesses.extend(txn.compare.iter().map(|compare| (range(&compare.key, &compare.range_end), false)));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Unset => {}
            RequestOp::Range(read) => accesses.push((range(&read.key, &read.range_end), false)),
            RequestOp::Put(put) => {
                accesses.push((KeyRange::One(put.key.clone()), true));
                accesses.extend(put.prev_kv.then(|| (KeyRange::One(put.key.clone()), false)));
            }
            RequestOp::DeleteRange(delete) => {
                let keys = range(&delete.key, &delete.range_end);
                accesses.extend(delete.prev_kv.then(|| (keys.clone(), false)));
                accesses.push((keys, true));
            }
            RequestOp::Txn(inner) => accesses_of(inner, accesses),
        }
    }
}
