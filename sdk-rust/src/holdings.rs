//! The recipes that one session holds, so that its loss is logged by their names (C-15).

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::runtime;

/// Most names in one log line.
const NAMES_MAX: usize = 10;

/// The noun of a resource, such as "lock", and the name of its recipe.
type Subject = (&'static str, String);

/// The number of resources that a session holds, for each subject. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holdings(Arc<Mutex<BTreeMap<Subject, usize>>>);

impl Holdings {
    /// Lists a resource until the result is dropped.
    pub fn add(&self, noun: &'static str, name: &str) -> Holding {
        let subject = (noun, name.to_owned());
        *self.0.lock().entry(subject.clone()).or_default() += 1;
        Holding { pid: runtime::pid(), holdings: Some(self.clone()), subject }
    }

    /// Returns each noun with its names as one text.
    pub fn describe(&self) -> Vec<(&'static str, String)> {
        let held = self.0.lock();
        let mut names_by_noun = BTreeMap::<&'static str, Vec<&str>>::new();
        for (noun, name) in held.keys() {
            names_by_noun.entry(noun).or_default().push(name);
        }
        names_by_noun.into_iter().map(|(noun, names)| (noun, joined(&names))).collect()
    }
}

fn joined(names: &[&str]) -> String {
    if names.len() <= NAMES_MAX {
        return names.join(",");
    }
    format!("{} and {} more", names[..NAMES_MAX].join(","), names.len() - NAMES_MAX)
}

/// One entry of [`Holdings`].
#[derive(Debug)]
#[must_use = "a holding that is dropped is no longer listed"]
pub(crate) struct Holding {
    pid: u32,
    /// `None` if the entry stays.
    holdings: Option<Holdings>,
    subject: Subject,
}

impl Holding {
    /// Lists the resource until the session ends.
    pub fn keep(mut self) {
        self.holdings = None;
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        // A forked child may have inherited the lock in its locked state.
        let Some(holdings) = self.holdings.as_ref().filter(|_| self.pid == runtime::pid()) else { return };
        let mut held = holdings.0.lock();
        let Some(count) = held.get_mut(&self.subject) else { return };
        *count -= 1;
        if *count == 0 {
            held.remove(&self.subject);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_15_a_recipe_is_named_once_and_until_its_last_resource_is_released() {
        let holdings = Holdings::default();
        let first = holdings.add("partition", "g");
        let second = holdings.add("partition", "g");
        assert_eq!(holdings.describe(), [("partition", "g".to_owned())]);
        drop(first);
        assert_eq!(holdings.describe().len(), 1);
        drop(second);
        assert!(holdings.describe().is_empty());

        for name in 'a'..='l' {
            holdings.add("lock", &name.to_string()).keep();
        }
        assert_eq!(holdings.describe(), [("lock", "a,b,c,d,e,f,g,h,i,j and 2 more".to_owned())]);
    }
}
