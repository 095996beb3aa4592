//! Ends the logins that rest on a rule which `--issuers-file` no longer has, before the member accepts a client.
//!
//! A login doesn't name its rule, so each member compares its rules with those of its own last start. The logins with a
//! role of a changed rule end on all members, and clients that still match a rule log in again. A member that still has the
//! old file can grant further ones, which end at its own restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_core::auth::{Auth, Login, LoginUpdate};
use folkmoot_core::codec;
use folkmoot_core::command::Command;
use folkmoot_storage::{DataDir, RecordFile};
use serde::{Deserialize, Serialize};

use crate::auth::issuers::Issuer;
use crate::auth::managed::issuer_of;
use crate::member::NodeHandle;
use crate::upkeep::UPDATES_PER_COMMAND;

/// The number of this record's format. Builds that don't know the record ignore its file.
const FORMAT: u32 = 1;

/// The rules at one start, which are stored as JSON.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    format: u32,
    /// For each issuer, the roles of each rule under the rule's hash.
    issuers: BTreeMap<String, BTreeMap<String, BTreeSet<String>>>,
}

impl Record {
    fn of(issuers: &[Arc<Issuer>]) -> Self {
        let rules = |issuer: &Arc<Issuer>| (issuer.settings.name.clone(), issuer.settings.roles_by_rule());
        Self { format: FORMAT, issuers: issuers.iter().map(rules).collect() }
    }

    /// Returns `None` for a new or restored member, and for one whose earlier build wrote no record.
    fn read(dir: &DataDir) -> Option<Self> {
        let record: Self = serde_json::from_slice(&dir.read_record(RecordFile::IssuerRules)?).ok()?;
        (record.format == FORMAT).then_some(record)
    }

    /// Returns the issuer and role of each grant by a rule that `later` lacks.
    fn lost_in(&self, later: &Self) -> BTreeSet<(&str, &str)> {
        let mut lost = BTreeSet::new();
        for (issuer, rules) in &self.issuers {
            let stays =
                |hash: &String| later.issuers.get(issuer).is_some_and(|rules| rules.contains_key(hash));
            let roles = rules.iter().filter(|(hash, _)| !stays(hash)).flat_map(|(_, roles)| roles);
            lost.extend(roles.map(|role| (issuer.as_str(), role.as_str())));
        }
        lost
    }
}

/// Returns whether a login may rest on a rule that is gone. Without `lost`, the earlier rules are unknown.
fn has_lost_rule(login: &Login, state: &Auth, lost: Option<&BTreeSet<(&str, &str)>>) -> bool {
    let Some(issuer) = issuer_of(&login.user).filter(|_| login.signature.is_some()) else { return false };
    let roles = state.user(&login.user).map_or(&[][..], |user| &user.roles);
    lost.is_none_or(|lost| roles.iter().any(|role| lost.contains(&(issuer, &**role))))
}

/// Ends these logins through `commit`, and then records the current rules. The member must have caught up.
pub async fn end_logins_of_changed_rules<F: Future<Output = ()>>(
    node: &NodeHandle,
    commit: impl Fn(Command) -> F,
) {
    let authenticator = node.authenticator();
    let current = Record::of(authenticator.issuers());
    let earlier = Record::read(node.disk().data_dir());
    let is_unchanged = earlier.as_ref().map_or(current.issuers.is_empty(), |earlier| *earlier == current);
    if is_unchanged {
        return;
    }

    let ended = {
        let lost = earlier.as_ref().map(|earlier| earlier.lost_in(&current));
        let state = authenticator.load();
        authenticator.find_logins(|login| has_lost_rule(login, &state, lost.as_ref()))
    };
    for hashes in ended.chunks(UPDATES_PER_COMMAND) {
        let updates = Vec::from_iter(hashes.iter().map(|hash| (*hash, LoginUpdate::Revoked)));
        commit(codec::auth::login_updates(&updates)).await;
    }
    if !ended.is_empty() {
        tracing::info!(
            logins = ended.len(),
            "ended the logins that may rest on earlier rules of --issuers-file"
        );
    }

    let bytes = serde_json::to_vec(&current).expect("has only strings as keys");
    if let Err(error) = node.disk().data_dir().write_record(RecordFile::IssuerRules, &bytes) {
        tracing::warn!(%error, "cannot record the rules of --issuers-file, so the next start may miss a change of them");
    }
}
