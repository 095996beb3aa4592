//! Encrypts and decrypts the secrets within items (CF-24). Sends no request.
//!
//! The rule of a namespace with recipients: each secret that a release stores is a ciphertext for that namespace
//! and exactly those recipients. [`violations`] is the only test of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_formats::slots::{self, ItemText, Replacements, Scalar};
use folkmoot_formats::tree::Items;
use parking_lot::Mutex;

use super::cipher::{
    Binding, Ciphertext, Keyring, Recipients, UNBOUND, embeds_ciphertext, is_ciphertext, may_have_ciphertext,
};
use super::masking::{Leaf, MASK, Place, Secrets};
use super::rewrite::rewrite;
use crate::error::{Error, ErrorKind, Result};

/// Most encrypted values in a namespace. Each costs every reader a key exchange.
pub(super) const SECRETS_MAX: usize = 500;

fn refuse(why: &str, path: &str) -> Error {
    Error::new(ErrorKind::InvalidConfig, format!("{why} item={path:?}"))
}

fn check_count(count: usize) -> Result<(), String> {
    if count > SECRETS_MAX {
        return Err(format!("namespace has too many secrets, use several namespaces limit={SECRETS_MAX}"));
    }
    Ok(())
}

pub(crate) fn has_ciphertext(items: &Items) -> bool {
    items.values().any(|value| may_have_ciphertext(value))
}

/// Returns the encrypted values of an item; none if it cannot be parsed.
pub(super) fn encrypted_leaves(path: &str, value: &[u8]) -> Vec<Leaf> {
    if !may_have_ciphertext(value) {
        return Vec::new();
    }
    Secrets::default().leaves(path, value).unwrap_or_default()
}

/// Returns the ciphertexts of an item, if it exists.
pub(crate) fn ciphertexts(path: &str, value: Option<&[u8]>) -> BTreeMap<Place, String> {
    let leaves = encrypted_leaves(path, value.unwrap_or_default());
    leaves.into_iter().map(|leaf| (leaf.place, leaf.text)).collect()
}

/// Returns the secrets of each item that are not ciphertexts for `binding` and `recipients`. Fails for one that no
/// encryption would reach.
pub(crate) fn violations(
    binding: &Binding,
    items: &Items,
    secrets: &Secrets,
    recipients: &Recipients,
) -> Result<BTreeMap<String, Vec<Leaf>>> {
    let fingerprint = recipients.fingerprint_in(binding);
    let obeys = |leaf: &Leaf| {
        if !is_ciphertext(&leaf.text) {
            return recipients.is_empty();
        }
        Ciphertext::parse(&leaf.text).is_ok_and(|parsed| Some(parsed.fingerprint) == fingerprint.as_deref())
    };

    let mut found = BTreeMap::new();
    let mut count = 0;
    for (path, value) in items {
        let mut leaves = secrets.leaves(path, value)?;
        count += leaves.len();
        check_count(count).map_err(|why| refuse(&why, path))?;

        leaves.retain(|leaf| !obeys(leaf));
        if !leaves.is_empty() {
            found.insert(path.clone(), leaves);
        } else if !recipients.is_empty() {
            secrets.check_no_remains(path, value)?;
        }
    }
    Ok(found)
}

/// The ciphertexts that one release has chosen for its secrets.
///
/// A release during a rollout encrypts two sets of items. A secret that is equal in both must get one ciphertext, or it
/// would count as a value of the rollout.
#[derive(Clone, Default)]
pub(crate) struct ChosenCiphertexts(Arc<Mutex<BTreeMap<NamedSecret, String>>>);

/// A secret in the clear, with its [identity](Leaf::identity).
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamedSecret {
    on_profile: String,
    pointer: String,
    text: String,
    is_literal: bool,
}

/// The encryption of one release.
pub(crate) struct Encryption<'a> {
    pub binding: &'a Binding,
    /// The recipients after the release.
    pub recipients: &'a Recipients,
    /// Whether this release changes them.
    pub sets_recipients: bool,
    pub keyring: &'a Keyring,
    /// Whether this process may handle a secret in the clear.
    pub may_encrypt: bool,
    /// The items that the release replaces.
    pub stored: &'a Items,
    pub chosen: &'a ChosenCiphertexts,
}

impl Encryption<'_> {
    /// Returns `items` without [`violations`].
    pub fn apply(&self, mut items: Items, secrets: &Secrets) -> Result<Items> {
        let violations = violations(self.binding, &items, secrets, self.recipients)?;
        for (path, value) in items.iter().filter(|(path, value)| self.stored.get(*path) != Some(*value)) {
            self.check_supplied(path, value).map_err(|why| refuse(&why, path))?;
        }

        for (path, leaves) in violations {
            if leaves.iter().any(|leaf| leaf.has_secret_name) && !self.recipients.is_empty() {
                tracing::warn!(
                    item = path,
                    "secret is an object: its values are encrypted, its names are not"
                );
            }

            let stored = ciphertexts(&path, self.stored.get(&path).map(Bytes::as_ref));
            let convert = |leaf: &Leaf, value: &Scalar| self.convert(leaf, value, stored.get(&leaf.place));
            let value = rewrite(&path, &items[&path], &leaves, convert).map_err(|why| refuse(&why, &path))?;
            items.insert(path, value);
        }
        Ok(items)
    }

    /// Fails if an item has a ciphertext that its readers could not decrypt.
    fn check_supplied(&self, path: &str, value: &[u8]) -> Result<(), String> {
        if !may_have_ciphertext(value) {
            return Ok(());
        }
        let slots = ItemText::new(path, value).map(|item| item.slots).unwrap_or_default();
        if slots.iter().any(|slot| embeds_ciphertext(&slot.value.text)) {
            let why =
                "ciphertext is only a part of a value; remove the text around it, or encrypt the whole value";
            return Err(why.to_owned());
        }

        for leaf in encrypted_leaves(path, value) {
            self.keyring.check_intact(self.binding, &leaf.text).map_err(|why| leaf.error(&why))?;
        }
        Ok(())
    }

    /// Returns the form in which a value is stored. `stored` is the ciphertext that it replaces.
    fn convert(&self, leaf: &Leaf, value: &Scalar, stored: Option<&String>) -> Result<Scalar, String> {
        if !self.may_encrypt {
            return Err(
                "secret is not encrypted to the recipients of the namespace, and the console cannot \
                        encrypt; make this change with `folkmoot config`"
                    .to_owned(),
            );
        }
        let value =
            if is_ciphertext(&value.text) { self.decrypt(&value.text, stored)? } else { value.clone() };
        if self.recipients.is_empty() {
            return Ok(value);
        }

        let secret = NamedSecret {
            on_profile: leaf.on_profile.clone(),
            pointer: leaf.place.pointer.clone(),
            text: value.text.clone(),
            is_literal: value.is_literal,
        };
        let mut chosen = self.chosen.0.lock();
        if let Some(ciphertext) = chosen.get(&secret) {
            return Ok(Scalar::text(ciphertext));
        }
        let ciphertext = self.encrypt(&value, stored)?;
        chosen.insert(secret, ciphertext.clone());
        Ok(Scalar::text(ciphertext))
    }

    /// Returns a ciphertext of `value`: the `stored` one if that is known to fit, or else a new one.
    fn encrypt(&self, value: &Scalar, stored: Option<&String>) -> Result<String, String> {
        // Each encryption gives another ciphertext, so only a publisher with a key can find a value unchanged.
        if let Some(stored) = stored
            && self.keyring.has_file
        {
            self.keyring.check()?;
            let fingerprint = Ciphertext::parse(stored).ok().map(|parsed| parsed.fingerprint.to_owned());
            let is_current = fingerprint == self.recipients.fingerprint_in(self.binding);
            if is_current && self.keyring.decrypt(self.binding, stored).is_ok_and(|old| old == *value) {
                return Ok(stored.clone());
            }
        }
        self.recipients.encrypt(self.binding, value)
    }

    /// Decrypts a ciphertext for other recipients, unless that would expose it without the publisher's request.
    fn decrypt(&self, ciphertext: &str, stored: Option<&String>) -> Result<Scalar, String> {
        // Earlier builds left the namespace out of the fingerprint, too.
        let is_unbound =
            Some(Ciphertext::parse(ciphertext)?.fingerprint) == self.recipients.fingerprint().as_deref();
        if is_unbound && self.binding.environment.is_none() {
            if !self.keyring.accepts_unbound {
                return Err(format!("{UNBOUND}; to roll back to such a secret, pass --release and the key"));
            }
            let advice = "cannot bind a secret of an earlier build to its namespace";
            return self.keyring.decrypt(self.binding, ciphertext).map_err(|why| format!("{advice}: {why}"));
        }
        if !self.sets_recipients && self.recipients.is_empty() {
            return Err("secret is encrypted, but the namespace has no recipients; set them first".to_owned());
        }
        // Only a plain put can have stored it, and an unrelated publication must not pass it on to other keys.
        if !self.sets_recipients && stored.is_some_and(|stored| stored == ciphertext) {
            return Err(
                "stored secret is encrypted for another namespace or other recipients, or in another \
                 environment; check the recipients, and publish the secret again"
                    .to_owned(),
            );
        }

        let advice = if self.sets_recipients {
            "recipients of a secret change, which needs a key"
        } else {
            "ciphertext is for another namespace or environment, or is for other recipients and needs a key; \
             replace it with `config copy-secret` or `config encrypt`"
        };
        self.keyring.decrypt(self.binding, ciphertext).map_err(|why| format!("{advice}: {why}"))
    }
}

/// Replaces each mask by the `stored` ciphertext with its [identity](Leaf::identity), if there is one.
pub(crate) fn fill_masks(items: &mut Items, stored: &Items, secrets: &Secrets) -> Result<()> {
    for (path, value) in items {
        let Some(old) = stored.get(path).filter(|old| *old != value) else { continue };
        let old_leaves = encrypted_leaves(path, old);
        if old_leaves.is_empty() {
            continue;
        }
        let mut known: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for leaf in &old_leaves {
            known.entry(leaf.identity()).or_default().push(leaf);
        }
        let ciphertext_for = |mask: &Leaf| {
            let candidates = &known[&mask.identity()];
            &candidates.iter().find(|leaf| leaf.place == mask.place).unwrap_or(&candidates[0]).text
        };

        let mut masks = secrets.leaves(path, value)?;
        masks.retain(|leaf| leaf.is_mask() && known.contains_key(&leaf.identity()));
        let fill = |mask: &Leaf, _: &Scalar| Ok(Scalar::text(ciphertext_for(mask)));
        *value = rewrite(path, value, &masks, fill).map_err(|why| refuse(&why, path))?;

        // After a change of the order, or through an alias, one host would receive the password of another.
        let filled = ciphertexts(path, Some(value));
        let is_ambiguous = |mask: &&Leaf| {
            let depends_on_order = mask.is_in_list() || known[&mask.identity()].len() > 1;
            depends_on_order || filled.get(&mask.place) != Some(ciphertext_for(mask))
        };
        if let Some(mask) = masks.iter().find(is_ambiguous)
            && !slots::means_the_same(path, value, old)
        {
            let why = "secret is *** or was purged, which is ambiguous in a list, an alias or a repeated document \
                       when the item changes; publish the item with the secret or its ciphertext";
            return Err(refuse(&mask.error(why), path));
        }
    }
    Ok(())
}

/// Adds the `stored` items that consist of ciphertexts, and that a replacement of all items has left out. Fails if it
/// would drop another ciphertext, of which there may be no other copy.
pub(crate) fn keep_omitted(items: &mut Items, stored: &Items, secrets: &Secrets) -> Result<()> {
    let mut leaves = Vec::new();
    for (path, value) in &*items {
        leaves.extend(secrets.leaves(path, value)?);
    }
    let supplied: BTreeSet<_> = leaves.iter().map(Leaf::identity).collect();

    for (path, value) in stored {
        let known = encrypted_leaves(path, value);
        let Some(omitted) = known.iter().find(|leaf| !supplied.contains(&leaf.identity())) else { continue };

        let has_only_ciphertexts = ItemText::new(path, value)
            .is_some_and(|item| item.slots.iter().all(|slot| is_ciphertext(&slot.value.text)));
        if items.contains_key(path) || !has_only_ciphertexts {
            let why = "publication omits an encrypted secret; write \"***\" in its place to keep it, or remove it \
                       with `config set` or `config delete`";
            return Err(refuse(&omitted.error(why), path));
        }
        items.insert(path.clone(), value.clone());
    }
    Ok(())
}

/// Fails if a rollback to a purged release would bring any mask into use. The schema cannot decide that, because the
/// mark that the purge has followed may be gone.
pub(crate) fn refuse_purged(items: &Items, stored: &Items) -> Result<()> {
    for (path, value) in items.iter().filter(|(path, value)| stored.get(*path) != Some(*value)) {
        let slots = ItemText::new(path, value).map(|item| item.slots).unwrap_or_default();
        if slots.iter().any(|slot| slot.value.text == MASK) {
            return Err(refuse(
                "secret was purged from that release; publish the item with the secret",
                path,
            ));
        }
    }
    Ok(())
}

/// Returns an item with a mask in place of each secret that `is_unwanted`; `None` if they cannot be found or replaced.
pub(crate) fn masked(
    path: &str,
    value: &Bytes,
    secrets: &Secrets,
    is_unwanted: impl Fn(&Leaf) -> bool,
) -> Option<Bytes> {
    let mut leaves = secrets.leaves(path, value).ok()?;
    leaves.retain(|leaf| !leaf.is_mask());
    let mask = |leaves: &[Leaf]| rewrite(path, value, leaves, |_, _| Ok(Scalar::text(MASK))).ok();

    // No mask reaches a secret that YAML does not read as a value.
    secrets.check_no_remains(path, &mask(&leaves)?).ok()?;
    leaves.retain(is_unwanted);
    mask(&leaves)
}

/// Replaces each ciphertext in the items of a namespace by its value.
pub(crate) fn decrypt(binding: &Binding, mut items: Items, keyring: &Keyring) -> Result<Items> {
    let mut count = 0;
    for (path, value) in items.iter_mut().filter(|(_, value)| may_have_ciphertext(value)) {
        // The parser reports an invalid item afterwards.
        let Some(item) = ItemText::new(path, value) else { continue };
        let refuse = |why: String| refuse(&why, path);

        let mut replacements = Replacements::new();
        for (index, slot) in item.slots.iter().enumerate().filter(|(_, slot)| is_ciphertext(&slot.value.text))
        {
            count += 1;
            check_count(count).map_err(refuse)?;
            let secret = keyring.decrypt(binding, &slot.value.text).map_err(refuse)?;
            replacements.insert(index, secret);
        }
        if !replacements.is_empty() {
            *value = item.replace(&replacements).map_err(refuse)?;
        }
    }
    Ok(items)
}

/// Decrypts an item, and then encrypts and decrypts all its values below `secret`, for tests and the fuzzer. Returns the
/// encrypted item, or the reason for its refusal.
///
/// # Panics
/// If an accepted item has a secret in the clear, or has another meaning for its readers.
pub fn check_round_trip(
    path: &str,
    value: &[u8],
    key_file: &std::path::Path,
    recipient: &str,
) -> Result<Bytes> {
    let schema = Bytes::from_static(br#"{"properties": {"secret": {"writeOnly": true}}}"#);
    let secrets = Secrets::new([&schema], BTreeSet::new());
    let recipients = &Recipients::parse([recipient])?;
    let keyring = &Keyring::load(Some(&key_file.to_owned()));

    let binding = &Binding::new(None, "shop");
    let supplied = Items::from([(path.to_owned(), Bytes::copy_from_slice(value))]);
    let clear = decrypt(binding, supplied, keyring)?;
    let encryption = Encryption {
        binding,
        recipients,
        sets_recipients: false,
        keyring,
        may_encrypt: true,
        stored: &Items::new(),
        chosen: &ChosenCiphertexts::default(),
    };
    let encrypted = encryption.apply(clear.clone(), &secrets)?;
    assert!(violations(binding, &encrypted, &secrets, recipients)?.is_empty(), "a secret is in the clear");

    let decrypted = decrypt(binding, encrypted.clone(), keyring).expect("the key is that of the recipient");
    assert!(slots::means_the_same(path, &clear[path], &decrypted[path]), "the meaning has changed");
    Ok(encrypted[path].clone())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;
    use crate::recipes::config::secrets::cipher::generate_key;
    use folkmoot_formats::item::{Reading, parse};

    /// Long enough not to occur in a ciphertext by chance.
    const MARKED: &str = "918273645546";

    fn encrypted(path: &str, text: &str) -> Result<String> {
        let (private, public) = generate_key(false);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, private).unwrap();
        let item = check_round_trip(path, text.as_bytes(), file.path(), &public)?;
        Ok(String::from_utf8(item.into()).unwrap())
    }

    #[test]
    fn cf_24_a_secret_is_encrypted_in_each_way_of_writing_it_and_the_rest_stays() {
        for (path, text) in [
            ("_.yaml", "# kept é\nsecret: @ # kept\nother: kept"),
            ("_.yaml", "secret: |\n  -----\n  @\n\n# kept\nother: kept\n"),
            ("_.yaml", "secret: # kept |\n  >+2\n    x@\n  y\n\nother: kept\n"),
            ("_.yaml", "secret:\r\n- |-\r\n  @\r\n- >\r\n  @\r\n- x@\r\n  y\r\nother: kept"),
            ("_.yaml", "\u{feff}base: &a 'it''s @'\nsecret: [*a, 0@, on, {secret: secret}, ~, '', !!str @]"),
            ("_.yaml", "secret: @\n---\nspring.config.activate.on-profile: kept\nSECRET: x@\nsecret.a: @"),
            ("_.json", r#"{"secret": {"a": [@, 0.@0, true, null, "\"@"]}, "other": "kept"}"#),
            ("_.toml", "other = 'kept'\n[secret]\na = '''\n@'''\nb = [0x@, 2024-01-01 10:00:00] # kept"),
            ("_.properties", "# kept\\\r\nsecret = a\\\r\n   @\\u00e4\r\nother kept\n#---\nsecret \\=@"),
            ("_.properties", "secret[]=@, a\\,@\nother=kept"),
            ("_.env", "# kept\nexport secret= @ # kept\nother=kept"),
            ("secret.env", "A='\\n@\n'\nB=\"\\\\\\\"@\" # kept\r\nC=x@\r\n"),
            ("secret", "@\n"),
            ("secret/key.pem", "a\n@\n"),
            ("secret.txt", "\u{feff}@\n"),
        ] {
            let item =
                encrypted(path, &text.replace('@', MARKED)).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(!item.contains(MARKED), "{item}");
            assert!(item.matches("kept").count() >= text.matches("kept").count(), "{item}");
        }
    }

    #[test]
    fn a_secret_that_cannot_be_replaced_is_refused() {
        let too_many = format!("secret: {:?}", [1; SECRETS_MAX + 1]);
        for text in ["&a @: 1\nsecret: *a", "secret: !!int @", "secret: folkmoot-age:@", &too_many] {
            let error = encrypted("_.yaml", &text.replace('@', MARKED)).unwrap_err();
            assert!(!error.message().contains(MARKED), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn cf_24_any_text_survives_its_encryption_in_every_format(
            before in r#"[-\\"'#=:,\[{ \t\n\x00\x7f\u{85}\u{2028}äun😀]{0,4}"#, after in r#"[\\"'#:,\]} \n\r.e0]{0,3}"#,
        ) {
            let secret = format!("{before}{MARKED}{after}");
            let quoted = json!(secret);
            let escaped: String = secret.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
            for (path, text) in [
                ("_.json", format!("{{\"secret\": {quoted}}}")),
                ("_.yaml", format!("secret: {quoted}")),
                ("_.toml", format!("secret = {quoted}")),
                ("_.env", format!("secret={quoted}")),
                ("_.properties", format!("secret {escaped}")),
                ("secret.txt", secret.clone()),
            ] {
                if parse(path, text.as_bytes(), Reading::Default).is_ok() {
                    prop_assert!(!encrypted(path, &text)?.contains(MARKED));
                }
            }
        }
    }
}
