//! The index of recipes, with the notes of operators.

use folkmoot_client::unstable::decode::{Process, recorded_recipe, stalled_since_ms};
use folkmoot_client::unstable::{CATALOG_PREFIX, GetOptions, Pages};
use folkmoot_client::{Client, Error, ErrorKind, Get, Keys, RecipeKind, Result};

use super::open::OpenProblems;
use super::{Problem, ProblemKind, has_lasted};
use crate::ending;
use crate::notes::{self, Notes};
use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

/// Most memory of the index.
const BYTES_MAX: usize = 16 << 20;
/// Longest key of a recipe that is checked.
const KEY_BYTES_MAX: usize = 1 << 10;
/// Memory of a recipe, without its name.
const RECIPE_BYTES: usize = 48;
/// Memory of a stall with its leader, without the election's name.
const STALL_BYTES: usize = 320;

/// The state of a range when it was read. It shows with one small response whether a key has changed since.
pub(super) struct Fingerprint {
    pub keys: Keys,
    pub revision: i64,
    pub count: i64,
}

impl Fingerprint {
    /// Returns whether all these ranges still have the keys and values that were read.
    pub async fn all_hold(fingerprints: &[Self], client: &Client) -> Result<bool> {
        for Self { keys, revision, count } in fingerprints {
            // The count of a response ignores the filter, so it reveals deletions.
            let newer = Get::new(keys.clone()).min_mod_revision(revision + 1).keys_only().limit(1);
            let response = client.get(newer).await?;
            if response.count != *count || !response.kvs.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the error of a source whose facts exceed its memory.
pub(super) fn too_large(bytes_max: usize) -> Error {
    let text = "keys exceed the memory limit of the problem scan, delete unused ones";
    Error::new(ErrorKind::ResourceExhausted, format!("{text} limit={bytes_max}"))
}

/// The readable part of the index.
#[derive(Default)]
pub(super) struct Index {
    /// `None` before the first read.
    fingerprints: Option<Vec<Fingerprint>>,
    recipes: Vec<(String, RecipeKind)>,
    stalls: Vec<Stall>,
    notes: Notes,
    pub open: OpenProblems,
}

/// A leader's report that its event loop is blocked.
struct Stall {
    election: Subject,
    revision: i64,
    since_ms: i64,
    leader: Option<Process>,
}

/// Returns the recipe that a key of the index records, unless the key is too long to keep. Any client chooses names,
/// and those of deleted records count for no other limit.
pub(super) fn recipe_of(key: &[u8]) -> Option<(String, RecipeKind)> {
    if key.len() > KEY_BYTES_MAX { None } else { recorded_recipe(key) }
}

impl Index {
    /// Reads the index again if it has changed. After a failure, the former content stays.
    pub async fn refresh(&mut self, client: &Client, scope: &Scope) -> Result<()> {
        if let Some(fingerprints) = &self.fingerprints
            && Fingerprint::all_hold(fingerprints, client).await?
        {
            return Ok(());
        }

        let mut fresh = Self::default();
        let mut fingerprints = Vec::new();
        for keys in scope.within(CATALOG_PREFIX) {
            fingerprints.push(fresh.read(client, scope, keys).await?);
        }
        *self = Self { fingerprints: Some(fingerprints), ..fresh };
        Ok(())
    }

    /// Adds the recipes and the notes of one range.
    async fn read(&mut self, client: &Client, scope: &Scope, keys: Keys) -> Result<Fingerprint> {
        let mut pages = Pages::new(client, keys.clone(), GetOptions::default());
        let mut count = 0;
        while let Some(page) = pages.next().await? {
            for kv in &page.kvs {
                match recipe_of(&kv.key) {
                    Some((name, kind)) if scope.covers(&format!("{name}/")) => {
                        if kind == RecipeKind::Election
                            && let Some(since_ms) = stalled_since_ms(&kv.value)
                        {
                            let election = Subject::new(SubjectKind::Election, &name);
                            let leader = ending::leader_in(Some(&kv.value));
                            self.stalls.push(Stall { election, revision: kv.mod_revision, since_ms, leader });
                        }
                        self.recipes.push((name, kind))
                    }
                    // The caller may read the record, but not the keys of its recipe.
                    Some(_) => {}
                    None => {
                        self.notes.add(kv);
                        self.open.add(kv);
                    }
                }
                count += 1;
            }
            if self.bytes_held() > BYTES_MAX {
                return Err(too_large(BYTES_MAX));
            }
        }
        Ok(Fingerprint { keys, revision: pages.revision(), count })
    }

    pub fn recipes(&self) -> &[(String, RecipeKind)] {
        &self.recipes
    }

    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Returns a problem for each note that is ignored because it is damaged.
    pub fn damaged_notes(&self) -> impl Iterator<Item = Problem> {
        self.notes.damaged().iter().map(|note| {
            // A prefix does not show the kind of a recipe, so such a note counts for the store.
            let subject =
                notes::service_of(&note.prefix).unwrap_or_else(|| Subject::new(SubjectKind::Store, ""));
            let cause = format!("The note {:?} holds no number, and is ignored.", note.key);
            Problem::new(ProblemKind::DamagedRecord, subject, note.revision, None, cause).about_key(&note.key)
        })
    }

    /// Returns a problem for each leader that has been stalled for its threshold.
    pub fn stalled_leaders(&self, now_ms: i64) -> impl Iterator<Item = Problem> {
        const KIND: ProblemKind = ProblemKind::LeaderStalled;
        const CAUSE: &str = "has a blocked event loop, so it still leads but makes no progress.";
        let lasting = self.stalls.iter().filter(move |stall| {
            has_lasted(Some(stall.since_ms), self.notes.threshold(&stall.election, KIND), now_ms)
        });
        lasting.map(|stall| {
            let leader = stall.leader.as_ref();
            let cause = format!("{} {CAUSE}", ending::with_process("Its leader", leader));
            Problem::new(KIND, stall.election.clone(), stall.revision, Some(stall.since_ms), cause)
                .about_process(leader)
        })
    }

    pub fn bytes_held(&self) -> usize {
        let recipes: usize = self.recipes.iter().map(|(name, _)| RECIPE_BYTES + name.len()).sum();
        let stalls: usize = self.stalls.iter().map(|stall| STALL_BYTES + stall.election.name.len()).sum();
        recipes + stalls + self.notes.bytes_held() + self.open.bytes_held()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipe_whose_key_exceeds_the_limit_is_not_kept() {
        let key_of = |name: &str| format!("{CATALOG_PREFIX}{name}/job").into_bytes();
        let longest = "n".repeat(KEY_BYTES_MAX - key_of("").len());
        let too_long = key_of(&format!("{longest}n"));

        assert_eq!(recipe_of(&key_of(&longest)), Some((longest, RecipeKind::Job)));
        assert!(recorded_recipe(&too_long).is_some());
        assert_eq!(recipe_of(&too_long), None);
    }
}
