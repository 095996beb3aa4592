//! The keys of declarations, and the transaction that decides about them. Performs no I/O.
//!
//! Each process has a leased key `<folder>.declared.<registry namespace>.<service>.<lease>.json` for each name. The
//! folders are the only ones that the permissions for the name let all its users write: `.folkmoot/recipes/<name>/` for a
//! job or an election, and `config/<name>/readers/` for a configuration.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Keys, Order, Put, SortBy, Txn, TxnResponse};
use crate::recipes::catalog::CATALOG_PREFIX;

/// Number of keys that are read from a range to find a live one. Copies without a lease may lie among them.
const CANDIDATES_MAX: i64 = 4;
/// Longest text of another process that an error repeats.
const QUOTED_CHARS_MAX: usize = 256;

/// Something that only one service may use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Config(String),
    /// A job or an election.
    Recipe(String),
}

impl Name {
    pub fn text(&self) -> &str {
        let (Self::Config(name) | Self::Recipe(name)) = self;
        name
    }

    /// Returns the beginning of all declarations of this name, up to their first dot.
    fn stem(&self) -> String {
        match self {
            Self::Config(name) => format!("config/{name}/readers/.declared"),
            Self::Recipe(name) => format!("{CATALOG_PREFIX}{name}/.declared"),
        }
    }
}

/// The value of a declaration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Owner {
    pub service: String,
    pub namespace: String,
    pub process: String,
}

/// Escapes all that could be taken for a separator.
fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns the job or election that a key of the index declares, and whether that is for this service. Without a
/// namespace, any counts.
pub fn declared_by<'a>(key: &'a [u8], namespace: Option<&str>, service: &str) -> Option<(&'a str, bool)> {
    let (name, file) = str::from_utf8(key).ok()?.strip_prefix(CATALOG_PREFIX)?.rsplit_once('/')?;
    let mut owner = file.strip_prefix(".declared.")?.split('.');
    let its_namespace = owner.next()?;
    let its_service = owner.next()?;
    let is_in_namespace = namespace.is_none_or(|namespace| its_namespace == escape(namespace));
    Some((name, is_in_namespace && its_service == escape(service)))
}

impl Owner {
    fn stem(&self, name: &Name) -> String {
        format!("{}.{}.{}", name.stem(), escape(&self.namespace), escape(&self.service))
    }

    /// Returns the declarations of all other owners: those that sort before this one's, and those after them.
    fn others(&self, name: &Name) -> [Keys; 2] {
        let all = name.stem();
        let own = self.stem(name);
        // A slash follows the dot in ASCII.
        [Keys::range(format!("{all}.")..format!("{own}.")), Keys::range(format!("{own}/")..format!("{all}/"))]
    }

    fn put(&self, name: &Name, lease: i64) -> Put {
        let mut value = json!(self);
        // Publishers take every key in this folder for a report, and one that they cannot decode for damage. They ignore a
        // report about a future revision (CF-18).
        if matches!(name, Name::Config(_)) {
            value["id"] = json!("");
            value["labels"] = json!({});
            value["release"] = json!(0);
            value["revision"] = json!(i64::MAX);
        }
        Put::new(format!("{}.{lease:x}.json", self.stem(name)), value.to_string()).lease(lease)
    }

    /// Returns a transaction that declares all names on `lease`, unless another owner has a live declaration of one.
    /// Without a lease, it only checks that.
    pub fn transaction(&self, names: &[Name], lease: Option<i64>) -> Txn {
        let mut txn = Txn::new();
        for name in names {
            for others in self.others(name) {
                // This also holds for an empty range. A copy of a declaration has no lease, and would never end.
                txn = txn.when(Compare::lease(others.clone(), Is::Equal, 0));
                txn = txn
                    .or_else(Get::new(others).sort(SortBy::Create, Order::Descending).limit(CANDIDATES_MAX));
            }
            if let Some(lease) = lease {
                txn = txn.and_then(self.put(name, lease));
            }
        }
        txn
    }

    /// Returns the names that others have, each with its refusal, given the response to [`Self::transaction`].
    pub fn conflicts(&self, names: &[Name], response: &TxnResponse) -> Result<Vec<(Name, Error)>> {
        if response.succeeded {
            return Ok(Vec::new());
        }

        let mut conflicts = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let reads = [2 * index, 2 * index + 1].into_iter().filter_map(|at| response.get(at));
            if let Some(live) = reads.flat_map(|read| &read.kvs).find(|kv| kv.lease != 0) {
                conflicts.push((name.clone(), self.refusal(name, live)));
            }
        }
        if conflicts.is_empty() {
            return Err(Error::internal("copies without a lease hide a live declaration, delete them"));
        }
        Ok(conflicts)
    }

    fn refusal(&self, name: &Name, declaration: &KeyValue) -> Error {
        let text = match name {
            Name::Config(_) => {
                "this service runs with the same configuration in another registry namespace; give each its own \
                 environment (FOLKMOOT_ENVIRONMENT) or configuration, or name the configuration explicitly to share it"
            }
            Name::Recipe(_) => {
                "another service or registry namespace has declared this job or election; give each its own \
                 environment (FOLKMOOT_ENVIRONMENT), choose another name such as apps/SERVICE/NAME, or call the client \
                 directly to share it"
            }
        };

        let damaged = || Owner { process: declaration.key_text().into_owned(), ..Owner::default() };
        let other = serde_json::from_slice(&declaration.value).unwrap_or_else(|_| damaged());
        let [service, namespace, process] = [other.service, other.namespace, other.process]
            .map(|text| text.chars().take(QUOTED_CHARS_MAX).collect::<String>());
        let message = format!(
            "{text} name={:?} service={:?} namespace={:?} other_service={service:?} other_namespace={namespace:?} \
             other_process={process:?}",
            name.text(),
            self.service,
            self.namespace
        );
        Error::new(ErrorKind::FailedPrecondition, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_names_stay_as_they_are_stored() {
        assert_eq!(escape("a-Z_0.b/c d~%é"), "a-Z_0%2Eb%2Fc%20d%7E%25%C3%A9");
    }
}
