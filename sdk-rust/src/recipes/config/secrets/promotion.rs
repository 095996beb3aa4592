//! Copies and compares the items of two namespaces, whose ciphertexts are valid only in their own (CF-24). Sends no
//! request.
//!
//! A copy never takes a ciphertext along as it is, and never replaces or drops one of the destination.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_formats::slots::{LITERAL_PREFIX, Scalar};
use folkmoot_formats::tree::Items;
use folkmoot_formats::{edit, pointers, spring};

use super::cipher::{Binding, Keyring, is_ciphertext};
use super::encryption::{SECRETS_MAX, ciphertexts, encrypted_leaves};
use super::masking::{Leaf, Placed, Secrets};
use super::rewrite::rewrite;
use crate::error::{Error, ErrorKind, Result};

/// What a copy does with each encrypted secret, by its dotted path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiedSecrets {
    /// The destination keeps its own value.
    pub kept: BTreeSet<String>,
    /// Only the source has it, and the destination doesn't get it.
    pub left_out: BTreeSet<String>,
    /// Only the source has it, and it was encrypted again for the destination.
    pub added: BTreeSet<String>,
}

/// Turns a ciphertext of the source into one of the destination.
pub(crate) type Reencrypt<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// The [`Leaf::identity`] of a value.
type Identity = (String, String);

fn identity_of(leaf: &Leaf) -> Identity {
    (leaf.on_profile.clone(), leaf.place.pointer.clone())
}

fn refuse(why: &str, item: &str) -> Error {
    Error::new(ErrorKind::InvalidConfig, format!("{why} item={item:?}"))
}

/// A value of the destination, with the name of its item.
struct Stored<'a> {
    item: &'a String,
    leaf: Leaf,
}

/// The copy of the items of one namespace into another.
pub(crate) struct Promotion<'a> {
    destination: &'a Items,
    /// The values of the destination. Only repeated documents have several with one identity.
    stored: BTreeMap<Identity, Vec<Stored<'a>>>,
    /// The secrets of both sides.
    secrets: &'a Secrets,
    /// Without it, the secrets that the destination lacks are left out.
    reencrypt: Option<Reencrypt<'a>>,
    /// The values of the destination that have a place in the copy.
    placed: BTreeSet<Identity>,
    report: CopiedSecrets,
}

impl<'a> Promotion<'a> {
    pub fn new(destination: &'a Items, secrets: &'a Secrets, reencrypt: Option<Reencrypt<'a>>) -> Self {
        let mut stored: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (item, value) in destination {
            for leaf in Placed::all_leaves(item, value) {
                stored.entry(identity_of(&leaf)).or_default().push(Stored { item, leaf });
            }
        }
        Self {
            destination,
            stored,
            secrets,
            reencrypt,
            placed: BTreeSet::new(),
            report: CopiedSecrets::default(),
        }
    }

    /// Returns all items of the destination after the copy.
    pub fn copy(mut self, source: &Items) -> Result<(Items, CopiedSecrets)> {
        let mut items = Items::new();
        for (path, value) in source {
            items.extend(self.copy_item(path, value)?.map(|value| (path.clone(), value)));
        }
        for (path, value) in self.destination {
            self.keep_unplaced(path, value, &mut items)?;
        }
        Ok((items, self.report))
    }

    /// Returns an item of the source with the secrets of the destination; `None` if nothing remains of it.
    fn copy_item(&mut self, path: &str, value: &Bytes) -> Result<Option<Bytes>> {
        let mut leaves = self.secrets.leaves(path, value)?;
        leaves.retain(|leaf| {
            let stored = self.stored.get(&identity_of(leaf)).into_iter().flatten();
            stored.map(|stored| &stored.leaf).chain([leaf]).any(|leaf| is_ciphertext(&leaf.text))
        });
        let (shared, missing): (Vec<_>, Vec<_>) =
            leaves.into_iter().partition(|leaf| self.stored.contains_key(&identity_of(leaf)));

        let keep = |leaf: &Leaf, _: &Scalar| self.stored_value(leaf);
        let mut value = rewrite(path, value, &shared, keep).map_err(|why| refuse(&why, path))?;
        self.placed.extend(shared.iter().map(identity_of));
        self.report.kept.extend(shared.iter().map(|leaf| name_of(leaf, path)));

        let names = missing.iter().map(|leaf| name_of(leaf, path));
        if let Some(reencrypt) = self.reencrypt {
            self.report.added.extend(names);
            let convert = |leaf: &Leaf, _: &Scalar| reencrypt(&leaf.text).map(Scalar::text);
            value = rewrite(path, &value, &missing, convert).map_err(|why| refuse(&why, path))?;
        } else if !missing.is_empty() {
            self.report.left_out.extend(names);
            let Some(rest) = without(path, value, &missing)? else { return Ok(None) };
            value = rest;
        }

        self.check_kept(path, &value, &shared)?;
        Ok(Some(value))
    }

    /// Returns the value that the destination has in the place of a secret.
    fn stored_value(&self, leaf: &Leaf) -> Result<Scalar, String> {
        let [Stored { item, leaf }] = &self.stored[&identity_of(leaf)][..] else {
            return Err("destination has this secret more than once, remove one copy".to_owned());
        };
        if is_ciphertext(&leaf.text) {
            return Ok(Scalar::text(leaf.text.trim_end()));
        }

        // Only the text of the item shows whether a value is a literal.
        let mut found = None;
        rewrite(item, &self.destination[*item], std::slice::from_ref(leaf), |_, value| {
            Ok(found.insert(value.clone()).clone())
        })?;
        Ok(found.unwrap_or_else(|| Scalar::text(&leaf.text)))
    }

    /// Fails if an alias or a changed list would give one host the password of another.
    fn check_kept(&self, path: &str, value: &[u8], kept: &[Leaf]) -> Result<()> {
        if kept.is_empty() {
            return Ok(());
        }
        let copied = Placed::all_leaves(path, value);
        let copied: BTreeMap<_, _> = copied.iter().map(|leaf| (identity_of(leaf), leaf)).collect();
        let is_unchanged = |identity: &Identity| {
            let old = self.stored.get(identity).map(|stored| stored[0].leaf.text.trim_end());
            old == copied.get(identity).map(|leaf| leaf.text.trim_end())
        };

        for leaf in kept {
            // New elements at the end of a list move no secret.
            let list = leaf.list().unwrap_or_default();
            let start = (leaf.on_profile.clone(), list.to_owned());
            let in_list = |identity: &&Identity| {
                leaf.is_in_list() && identity.0 == leaf.on_profile && identity.1.starts_with(list)
            };
            let mut stored = self.stored.range(start..).map(|(identity, _)| identity).take_while(in_list);

            if !is_unchanged(&identity_of(leaf)) || !stored.all(is_unchanged) {
                let why = "destination's secret lies in a list or an alias that differs in the source, so the copy \
                           could misplace it; make the other values of that list equal first";
                return Err(refuse(&leaf.error(why), path));
            }
        }
        Ok(())
    }

    /// Adds the ciphertexts of an item of the destination for which the source has no place.
    fn keep_unplaced(&mut self, path: &str, value: &Bytes, items: &mut Items) -> Result<()> {
        if encrypted_leaves(path, value).is_empty() {
            return Ok(());
        }
        let mut leaves = self.secrets.leaves(path, value)?;
        leaves.retain(|leaf| is_ciphertext(&leaf.text) && !self.placed.contains(&identity_of(leaf)));
        self.report.kept.extend(leaves.iter().map(|leaf| name_of(leaf, path)));

        if leaves.len() == Placed::all_leaves(path, value).len() && !items.contains_key(path) {
            items.insert(path.to_owned(), value.clone());
            return Ok(());
        }
        for leaf in &leaves {
            let Some(item) = item_of_its_own(leaf).filter(|item| !items.contains_key(item)) else {
                let why = "source has no place for an encrypted secret of the destination; add it to the source, or \
                           remove it with `config delete`";
                return Err(refuse(&leaf.error(why), path));
            };
            items.insert(item, leaf.text.clone().into());
        }
        Ok(())
    }
}

/// Returns the name of an item that holds just this ciphertext, at the same place in the tree.
fn item_of_its_own(leaf: &Leaf) -> Option<String> {
    // Without the suffix, a text that looks like a number would become one.
    let suffix = if leaf.text.starts_with(LITERAL_PREFIX) { "" } else { ".txt" };
    let item = format!("{}{suffix}", leaf.place.pointer.strip_prefix('/')?);
    let placed = Placed::all_leaves(&item, leaf.text.as_bytes()).pop()?;
    (placed.identity() == leaf.identity() && !leaf.is_in_list()).then_some(item)
}

/// Returns an item without some of its ciphertexts; `None` if it has no other value.
fn without(path: &str, mut value: Bytes, leaves: &[Leaf]) -> Result<Option<Bytes>> {
    let unwanted: BTreeSet<_> = leaves.iter().map(|leaf| &leaf.text).collect();
    if Placed::all_leaves(path, &value).iter().all(|leaf| unwanted.contains(&leaf.text)) {
        return Ok(None);
    }

    // A removal moves the later elements of a list, so each one is located anew.
    while let Some(leaf) =
        encrypted_leaves(path, &value).into_iter().find(|leaf| unwanted.contains(&leaf.text))
    {
        let position = Placed::new(path, &value).and_then(|item| item.position(&leaf.place));
        let why = "an encrypted secret cannot be left out of its document, pass --with-secrets and the key";
        value = position.and_then(|at| edit::remove(path, &value, &at)).ok_or_else(|| refuse(why, path))?;
    }
    Ok(Some(value))
}

/// Returns the dotted path of a secret, or its item if the path is secret too.
fn name_of(leaf: &Leaf, item: &str) -> String {
    if leaf.has_secret_name {
        return item.to_owned();
    }
    let path = pointers::keys(&leaf.place.pointer).fold(String::new(), |parent, key| {
        if key.parse::<usize>().is_ok() { format!("{parent}[{key}]") } else { spring::join(&parent, &key) }
    });
    if leaf.on_profile.is_empty() { path } else { format!("{path} (profile {})", leaf.on_profile) }
}

/// Returns the `new` items with the `old` ciphertext of each secret that the keys show to be equal, for a comparison.
pub(crate) fn with_equal_ciphertexts(
    (old_binding, old): (Binding, Items),
    (new_binding, mut new): (Binding, Items),
    keyring: &Keyring,
) -> Items {
    let mut remaining = SECRETS_MAX;
    for (path, value) in &mut new {
        let counterparts = ciphertexts(path, old.get(path).map(Bytes::as_ref));
        let mut leaves = encrypted_leaves(path, value);
        leaves.truncate(remaining);
        remaining -= leaves.len();

        leaves.retain(|leaf| {
            let other = counterparts.get(&leaf.place).filter(|text| **text != leaf.text);
            let before = other.map(|text| keyring.decrypt(&old_binding, text));
            before.is_some_and(|before| before.is_ok() && before == keyring.decrypt(&new_binding, &leaf.text))
        });
        // An item that can't be rewritten counts as changed.
        if let Ok(aligned) =
            rewrite(path, value, &leaves, |leaf, _| Ok(Scalar::text(&counterparts[&leaf.place])))
        {
            *value = aligned;
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In an item, `@name` stands for a ciphertext.
    fn items(list: &[(&str, &str)]) -> Items {
        list.iter()
            .map(|(path, text)| ((*path).to_owned(), text.replace('@', "folkmoot-age:").into()))
            .collect()
    }

    fn copy(source: &[(&str, &str)], destination: &[(&str, &str)]) -> Result<(Items, CopiedSecrets)> {
        let destination = items(destination);
        let secrets = Secrets::of_ciphertexts(&Vec::from_iter(destination.clone()));
        Promotion::new(&destination, &secrets, None).copy(&items(source))
    }

    #[test]
    fn cf_24_a_copy_takes_no_ciphertext_and_loses_none_in_any_pair_of_layouts() {
        let layouts: [&[(&str, &str)]; 8] = [
            &[("_.yaml", "db:\n  port: PORT\n  password: SECRET\n")],
            &[("_.json", r#"{"db": {"password": "SECRET", "port": PORT}}"#)],
            &[("db.toml", "password = 'SECRET'\nport = PORT\n")],
            &[("_.properties", "db.password=SECRET\ndb.port=PORT\n")],
            &[("db/password", "SECRET"), ("db/port", "PORT")],
            &[("_.yaml", "db:\n  password: SECRET\nother: 1\n"), ("db/port", "PORT")],
            &[("db.env", "password=SECRET\nport=PORT\n")],
            &[("db/port", "PORT")],
        ];
        let values_of = |items: &Items| {
            let leaves = items.iter().flat_map(|(path, value)| Placed::all_leaves(path, value));
            let mut values =
                Vec::from_iter(leaves.map(|leaf| format!("{}={}", leaf.place.pointer, leaf.text)));
            values.retain(|value| value.starts_with("/db"));
            values.sort();
            values
        };
        let fill = |layout: &[(&str, &str)], secret: &str, port: &str| -> Items {
            let text = |text: &str| text.replace("SECRET", secret).replace("PORT", port).into();
            layout.iter().map(|(path, template)| ((*path).to_owned(), text(template))).collect()
        };

        for (from, to) in layouts.into_iter().flat_map(|from| layouts.map(|to| (from, to))) {
            for (theirs, ours) in [
                ("folkmoot-age:a", "folkmoot-age:b"),
                ("clear", "folkmoot-age:b"),
                ("folkmoot-age:a", "clear"),
            ] {
                let source = fill(from, theirs, "1");
                let destination = fill(to, ours, "2");
                let secrets = Secrets::new([], ["/db/password".to_owned()].into());
                let (copied, report) = Promotion::new(&destination, &secrets, None).copy(&source).unwrap();

                let [in_source, in_destination] =
                    [&source, &destination].map(|items| values_of(items).len() == 2);
                let is_kept = in_destination && (is_ciphertext(ours) || in_source);
                let is_left_out = in_source && !in_destination && is_ciphertext(theirs);
                let password =
                    if is_kept { Some(ours) } else { (in_source && !is_left_out).then_some(theirs) };
                let mut expected = Vec::from_iter(password.map(|text| format!("/db/password={text}")));
                expected.push("/db/port=1".to_owned());
                assert_eq!(values_of(&copied), expected, "{source:?} to {destination:?}");
                assert_eq!(report.kept.contains("db.password"), is_kept);
                assert_eq!(report.left_out.contains("db.password"), is_left_out);
            }
        }
    }

    #[test]
    fn a_secret_stays_in_a_list_only_beside_the_same_values() {
        let source = [("_.yaml", "rps: 2\nhosts:\n- {name: a, key: '@1'}\n- {name: b, key: '@2'}\n")];
        let shorter = [("_.yaml", "rps: 1\nhosts:\n- {name: a, key: '@own'}\n")];
        let reordered = [("_.yaml", "rps: 1\nhosts:\n- {name: b, key: '@own'}\n")];

        let (copied, report) = copy(&source, &shorter).unwrap();
        assert_eq!(copied, items(&[("_.yaml", "rps: 2\nhosts:\n- {name: a, key: \"@own\"}\n- {name: b}\n")]));
        assert_eq!(Vec::from_iter(report.kept), ["hosts[0].key"]);
        assert_eq!(Vec::from_iter(report.left_out), ["hosts[1].key"]);
        assert!(copy(&source, &reordered).unwrap_err().message().contains("could misplace"));
        assert!(copy(&[("_.yaml", "rps: 2")], &shorter).unwrap_err().message().contains("no place"));
    }

    #[test]
    fn an_alias_of_the_source_does_not_merge_two_secrets_of_the_destination() {
        let error = copy(&[("_.yaml", "a: &x '@1'\nb: *x")], &[("_.yaml", "a: '@2'\nb: '@3'")]).unwrap_err();
        assert!(error.message().contains("could misplace"), "{error}");
    }
}
