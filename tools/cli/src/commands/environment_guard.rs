//! Asks before a command without an environment deletes keys of environments, which it sees as plain keys.

use std::io::{self, IsTerminal as _};

use clap::Args;
use folkmoot_client::unstable::environments;
use folkmoot_client::{Client, Get, Keys};

use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output;

/// The consent that a deletion needs before it may reach into environments.
#[derive(Args)]
pub struct GuardArgs {
    /// Without an environment, don't ask before deleting the keys of environments
    #[arg(long, hide = !conventions().has_environments)]
    delete_environments: bool,
}

impl GuardArgs {
    /// Returns the part of `keys` that needs a confirmation.
    pub fn unconfirmed(&self, keys: &Keys) -> Option<Keys> {
        within_environments(keys).filter(|_| !self.delete_environments && conventions().has_environments)
    }
}

fn within_environments(keys: &Keys) -> Option<Keys> {
    let (first, end) = Keys::prefix(environments::PREFIX).bounds();
    let (key, range_end) = keys.bounds();
    let end = match &range_end[..] {
        b"" => return key.starts_with(&first).then(|| keys.clone()),
        b"\0" => end,
        _ => end.min(range_end),
    };
    let first = first.max(key);
    (first < end).then(|| Keys::range(first..end))
}

/// Succeeds if the ranges from [`GuardArgs::unconfirmed`] are empty, or if the person at the terminal agrees.
pub async fn confirm(store: &Client, ranges: impl IntoIterator<Item = Keys>) -> Result<()> {
    if store.environment().is_some() {
        return Ok(());
    }

    let mut count = 0;
    let mut example = None;
    for keys in ranges {
        let response = store.get(Get::new(keys).keys_only().limit(1)).await.map_err(|error| {
            Failure::new(format!(
                "cannot check for keys of environments, --delete-environments skips that: {}",
                Failure::from(error).message()
            ))
        })?;
        count += response.count;
        example = example.or_else(|| response.first().map(|kv| kv.key.escape_ascii().to_string()));
    }
    let Some(example) = example else { return Ok(()) };

    let details = format!("keys={count} first=\"{example}\"");
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "this would delete keys of environments: select one with --environment, or add --delete-environments; \
             {details}"
        )));
    }
    if !output::agrees(&format!("This can delete keys of environments; {details}\nContinue?"))? {
        return Err(Failure::new("cancelled, nothing was deleted"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn contains(keys: &Keys, key: &str) -> bool {
        let (first, end) = keys.bounds();
        match &end[..] {
            b"" => first == key,
            b"\0" => first <= key,
            _ => first <= key && end > key,
        }
    }

    proptest! {
        #[test]
        fn exactly_the_deleted_keys_of_environments_are_guarded(
            [start, end, key] in prop::array::uniform3(r"(\.(folkmoot/(environments)?)?)?[./0a]{1,2}"),
        ) {
            let shapes = [Keys::one(&start), Keys::prefix(&start), Keys::range(&*start..), Keys::range(&*start..&*end)];
            for deleted in shapes.into_iter().chain([Keys::all()]) {
                let is_guarded = within_environments(&deleted).is_some_and(|guarded| contains(&guarded, &key));
                prop_assert_eq!(is_guarded, contains(&deleted, &key) && key.starts_with(environments::PREFIX));
            }
        }
    }
}
