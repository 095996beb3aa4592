//! Keys, recipients and the ciphertext of one value. Only this module uses `age`.
//!
//! A ciphertext is the text `folkmoot-age:FINGERPRINT:BASE64`. Its last part is an ordinary age file, which holds the
//! line of its [`Binding`] and then the value. The fingerprint lets a publisher without a key check the namespace and the
//! recipients. Anyone can forge it, so each decryption checks the encrypted line.

// The library prefers post-quantum keys, but `age-keygen` creates X25519 keys by default.
#![allow(deprecated)]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use age::{DecryptError, Decryptor, Encryptor, pq, x25519};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folkmoot_formats::slots::{LITERAL_PREFIX, Scalar};

use crate::environments;
use crate::error::{Error, Result};
use crate::recipes::hash::sha256_hex;

/// The start of both kinds of ciphertext.
const MARK: &str = "folkmoot-age";
const TEXT_PREFIX: &str = "folkmoot-age:";
const FINGERPRINT_CHARS: usize = 16;

/// A decryption tries each key with each recipient.
const RECIPIENTS_MAX: usize = 16;
const KEYS_MAX: usize = 8;
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;
/// The library parses a header again for each line. A recipient takes two lines, and at most 1.6 KiB.
const HEADER_LINES_MAX: usize = 2 * RECIPIENTS_MAX + 8;
const HEADER_BYTES_MAX: usize = 32 << 10;
/// The last line of the header, the nonce, and the tag of an empty value.
const TAIL_BYTES_MIN: usize = 48 + 16 + 16;

const DAMAGED: &str = "ciphertext of a secret is damaged, publish the secret again";
const OTHER_KEYS: &str =
    "secret is encrypted to other keys than those in the key file, use the key of one of its recipients";
const OTHER_NAMESPACE: &str =
    "secret was encrypted for another namespace, read that one by its name, or use `config copy-secret`";
const OTHER_ENVIRONMENT: &str =
    "secret was not encrypted for this environment, use `config copy-secret --from-environment`";
pub(super) const UNBOUND: &str = "secret is from an earlier build, and not yet bound to its namespace; run `folkmoot config \
                                  recipients set` with the current recipients and the key";

/// The only place where a ciphertext is valid: a namespace, in one environment or in none.
#[derive(Clone)]
pub(crate) struct Binding {
    pub environment: Option<String>,
    namespace: String,
}

impl Binding {
    pub fn new(environment: Option<&str>, namespace: &str) -> Self {
        Self { environment: environment.map(str::to_owned), namespace: namespace.to_owned() }
    }

    /// Returns the binding whose line begins a plaintext, if any.
    fn of_plaintext(plaintext: &str) -> Option<Self> {
        let (environment, rest) = environments::split(plaintext.as_bytes()).unzip();
        let rest = rest.map_or(Ok(plaintext), str::from_utf8).ok()?;
        let (namespace, rest) = rest.strip_prefix("config/")?.split_once('/')?;
        rest.starts_with('\n').then(|| Self::new(environment, namespace))
    }

    /// Returns the line that precedes each encrypted value. A name has no slash, so no such line begins with another.
    fn line(&self) -> String {
        let Self { environment, namespace } = self;
        match environment {
            Some(environment) => format!("{}{environment}/config/{namespace}/\n", environments::PREFIX),
            None => format!("config/{namespace}/\n"),
        }
    }
}

fn fingerprint_of(text: &str) -> String {
    sha256_hex(text.as_bytes())[..FINGERPRINT_CHARS].to_owned()
}

/// Returns whether an item may contain a ciphertext, without parsing it.
pub(crate) fn may_have_ciphertext(item: &[u8]) -> bool {
    str::from_utf8(item).is_ok_and(|text| text.contains(MARK))
}

/// Returns whether a value claims to be a ciphertext. It may still be damaged.
pub(crate) fn is_ciphertext(text: &str) -> bool {
    text.starts_with(TEXT_PREFIX) || text.starts_with(LITERAL_PREFIX)
}

/// Returns whether a ciphertext follows other text within a value. No reader would decrypt it.
pub(crate) fn embeds_ciphertext(text: &str) -> bool {
    text.match_indices(MARK).any(|(start, _)| {
        let rest = &text[start..];
        start > 0
            && is_ciphertext(rest)
            && rest.split(':').nth(1).is_some_and(|part| part.len() == FINGERPRINT_CHARS)
    })
}

/// An encrypted value with a valid header.
pub(crate) struct Ciphertext<'a> {
    pub fingerprint: &'a str,
    is_literal: bool,
    file: Decryptor<io::Cursor<Vec<u8>>>,
}

impl<'a> Ciphertext<'a> {
    pub fn parse(text: &'a str) -> Result<Self, &'static str> {
        // A `.txt` item keeps the line break that a shell has added.
        let text = text.trim_end();
        let literal = text.strip_prefix(LITERAL_PREFIX);
        let rest = literal.or(text.strip_prefix(TEXT_PREFIX)).ok_or(DAMAGED)?;
        let (fingerprint, encoded) = rest.split_once(':').ok_or(DAMAGED)?;
        let file = STANDARD.decode(encoded).map_err(|_| DAMAGED)?;

        let start = &file[..file.len().min(HEADER_BYTES_MAX)];
        let lines = start.split_inclusive(|byte| *byte == b'\n').take(HEADER_LINES_MAX - 1);
        let tail: usize = lines.take_while(|line| !line.starts_with(b"--- ")).map(<[u8]>::len).sum();
        let header_ends_in_time = start[tail..].starts_with(b"--- ");
        if !header_ends_in_time || file.len() < tail + TAIL_BYTES_MIN {
            return Err(DAMAGED);
        }

        let file = Decryptor::new_buffered(io::Cursor::new(file)).map_err(|_| DAMAGED)?;
        Ok(Self { fingerprint, is_literal: literal.is_some(), file })
    }
}

/// The public keys to which the secrets of a namespace are encrypted. Without any, nothing is encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recipients(BTreeSet<String>);

impl Recipients {
    /// Parses a list. No error repeats an element, which may be a private key in the wrong place.
    pub fn parse(list: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        let mut keys = BTreeSet::new();
        for (key, position) in list.into_iter().zip(1..) {
            if position > RECIPIENTS_MAX {
                let text = "list has too many recipients, let the instances of a service share one key";
                return Err(Error::invalid(format!("{text} limit={RECIPIENTS_MAX}")));
            }
            let key = key.as_ref().trim();
            if recipient(key).is_none() {
                let text =
                    "recipient is no public key of age, pass the text age1… from `folkmoot config keygen`";
                return Err(Error::invalid(format!("{text} position={position}")));
            }
            keys.insert(key.to_owned());
        }

        let post_quantum = keys.iter().filter(|key| key.parse::<pq::Recipient>().is_ok()).count();
        if post_quantum != 0 && post_quantum != keys.len() {
            return Err(Error::invalid("age cannot mix post-quantum recipients with others, use one kind"));
        }
        Ok(Self(keys))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn list(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }

    /// Returns the stored form, with one key on each line; `None` for an empty list.
    pub fn encode(&self) -> Option<String> {
        (!self.is_empty()).then(|| self.list().join("\n") + "\n")
    }

    /// Returns the start of the SHA-256 hash of the stored form.
    pub fn fingerprint(&self) -> Option<String> {
        Some(fingerprint_of(&self.encode()?))
    }

    /// Returns the fingerprint that ciphertexts for these recipients have in a namespace.
    pub fn fingerprint_in(&self, binding: &Binding) -> Option<String> {
        Some(fingerprint_of(&(binding.line() + &self.encode()?)))
    }

    /// Returns a new ciphertext, which is valid only for `binding`. It differs with each call.
    pub fn encrypt(&self, binding: &Binding, value: &Scalar) -> Result<String, String> {
        let fingerprint =
            self.fingerprint_in(binding).ok_or("namespace has no recipients, set them first")?;
        let plaintext = binding.line() + &value.text;
        let file =
            self.age_file(plaintext.as_bytes()).map_err(|error| format!("encryption failed: {error}"))?;
        let prefix = if value.is_literal { LITERAL_PREFIX } else { TEXT_PREFIX };
        Ok(format!("{prefix}{fingerprint}:{}", STANDARD.encode(file)))
    }

    fn age_file(&self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        let recipients: Vec<_> = self.0.iter().filter_map(|key| recipient(key)).collect();
        let encryptor = Encryptor::with_recipients(recipients.iter().map(|recipient| &**recipient as _));
        let mut writer = encryptor.map_err(io::Error::other)?.wrap_output(Vec::new())?;
        writer.write_all(plaintext)?;
        writer.finish()
    }
}

fn recipient(key: &str) -> Option<Box<dyn age::Recipient>> {
    if let Ok(recipient) = key.parse::<pq::Recipient>() {
        return Some(Box::new(recipient));
    }
    let recipient: x25519::Recipient = key.parse().ok()?;

    // The library panics when it encrypts to a point of low order. Any scalar turns such a point into zero.
    let (_, point) = bech32::decode(key).ok()?;
    let product = x25519_dalek::x25519([1; 32], point.try_into().ok()?);
    (product != [0; 32]).then(|| Box::new(recipient) as _)
}

/// Creates a private key. Returns the content of its file, and its public key.
pub fn generate_key(is_post_quantum: bool) -> (String, String) {
    let (private, public) = if is_post_quantum {
        let key = pq::Identity::generate();
        (key.to_string(), key.to_public().to_string())
    } else {
        let key = x25519::Identity::generate();
        (key.to_string(), key.to_public().to_string())
    };
    (format!("# public key: {public}\n{}\n", private.expose_secret()), public)
}

/// Reads a key file. It is read again for each release, so a pipe cannot take its place.
pub(crate) fn read_key_file(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > KEY_FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "expected a regular file of at most {KEY_FILE_BYTES_MAX} bytes"
        )));
    }
    folkmoot_text::read_file(path, KEY_FILE_BYTES_MAX as usize)
}

/// The private keys of one process.
pub(crate) struct Keyring {
    /// An error matters only once a secret must be decrypted.
    keys: Result<Vec<Box<dyn age::Identity>>, String>,
    pub has_file: bool,
    /// Whether a value without a namespace line counts as one of any namespace outside the environments. Only an
    /// operator's migration sets it.
    pub accepts_unbound: bool,
}

impl Keyring {
    pub fn load(file: Option<&PathBuf>) -> Self {
        let Some(file) = file else {
            let why = "secret is encrypted and no key is set, name the key file in FOLKMOOT_AGE_KEY_FILE";
            return Self { keys: Err(why.to_owned()), has_file: false, accepts_unbound: false };
        };

        let name = file.display().to_string();
        let keys = if name.contains("AGE-SECRET-KEY-") {
            Err("name of the key file is a private key, write the key to a file and pass its path".to_owned())
        } else {
            let text = read_key_file(file).map_err(|error| error.to_string());
            let keys = text.and_then(|text| parse_keys(&text));
            keys.map_err(|why| format!("key file cannot be used: {why} file={name:?}"))
        };
        Self { keys, has_file: true, accepts_unbound: false }
    }

    /// Fails if the key file is missing or invalid.
    pub fn check(&self) -> Result<(), String> {
        self.keys.as_ref().map(drop).map_err(String::clone)
    }

    /// Fails if a ciphertext is damaged or belongs to another namespace. Without its key, only the header is checked.
    pub fn check_intact(&self, binding: &Binding, ciphertext: &str) -> Result<(), String> {
        match self.open(binding, ciphertext) {
            Err(Unreadable::Invalid(why)) => Err(why.to_owned()),
            Ok(_) | Err(Unreadable::NoKey(_)) => Ok(()),
        }
    }

    /// Returns the value of a ciphertext that is stored at `binding`. Fails if it was made for another place (CF-24).
    pub fn decrypt(&self, binding: &Binding, ciphertext: &str) -> Result<Scalar, String> {
        self.open(binding, ciphertext).map_err(|error| match error {
            Unreadable::NoKey(why) | Unreadable::Invalid(why) => why.to_owned(),
        })
    }

    fn open(&self, binding: &Binding, ciphertext: &str) -> Result<Scalar, Unreadable<'_>> {
        use Unreadable::{Invalid, NoKey};

        let Ciphertext { file, is_literal, .. } = Ciphertext::parse(ciphertext).map_err(Invalid)?;
        let keys = self.keys.as_ref().map_err(|why| NoKey(why))?;
        let reader = file.decrypt(keys.iter().map(|key| &**key as _)).map_err(|error| match error {
            DecryptError::NoMatchingKeys => NoKey(OTHER_KEYS),
            _ => Invalid(DAMAGED),
        })?;

        let plaintext = io::read_to_string(reader).map_err(|_| Invalid(DAMAGED))?;
        let stated = Binding::of_plaintext(&plaintext);
        // Unbound secrets are older than environments, so one that lies in an environment was copied there.
        let stated_environment = stated.as_ref().and_then(|stated| stated.environment.as_ref());
        let text = match plaintext.strip_prefix(&binding.line()) {
            Some(text) => text,
            None if stated_environment != binding.environment.as_ref() => {
                return Err(Invalid(OTHER_ENVIRONMENT));
            }
            None if stated.is_some() => return Err(Invalid(OTHER_NAMESPACE)),
            None if self.accepts_unbound => &plaintext,
            None => return Err(Invalid(UNBOUND)),
        };
        crate::redaction::remember([text]);
        let value = Scalar { text: text.to_owned(), is_literal };
        if value.is_writable() { Ok(value) } else { Err(Invalid(DAMAGED)) }
    }
}

/// Why a ciphertext can't be decrypted, with the message for the user.
enum Unreadable<'a> {
    /// This process lacks its key.
    NoKey(&'a str),
    /// No key would help.
    Invalid(&'a str),
}

/// Parses the format of `age-keygen`: keys and comments, one on each line.
fn parse_keys(text: &str) -> Result<Vec<Box<dyn age::Identity>>, String> {
    let mut keys: Vec<Box<dyn age::Identity>> = Vec::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if let Ok(key) = line.parse::<x25519::Identity>() {
            keys.push(Box::new(key));
        } else if let Ok(key) = line.parse::<pq::Identity>() {
            keys.push(Box::new(key));
        } else if !line.is_empty() && !line.starts_with('#') {
            return Err(format!("expected a private key of age without a passphrase line={number}"));
        }
    }

    if !(1..=KEYS_MAX).contains(&keys.len()) {
        return Err(format!("expected 1 to {KEYS_MAX} keys count={}", keys.len()));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outside(namespace: &str) -> Binding {
        Binding::new(None, namespace)
    }

    fn pair(is_post_quantum: bool) -> (Keyring, String) {
        let (file, public) = generate_key(is_post_quantum);
        (Keyring { keys: parse_keys(&file), has_file: true, accepts_unbound: false }, public)
    }

    #[test]
    fn each_of_the_most_recipients_decrypts_and_no_other_key_does() {
        for is_post_quantum in [false, true] {
            let pairs: Vec<_> = (0..RECIPIENTS_MAX).map(|_| pair(is_post_quantum)).collect();
            let recipients = Recipients::parse(pairs.iter().map(|(_, public)| public)).unwrap();
            let ciphertext = recipients.encrypt(&outside("shop"), &Scalar::text("hunter2")).unwrap();

            for (keyring, _) in &pairs {
                assert_eq!(keyring.decrypt(&outside("shop"), &ciphertext).unwrap().text, "hunter2");
            }
            let (stranger, _) = pair(is_post_quantum);
            assert!(
                stranger.decrypt(&outside("shop"), &ciphertext).is_err_and(|why| why.contains("other keys"))
            );
        }
    }

    #[test]
    fn cf_24_a_ciphertext_decrypts_only_in_its_own_namespace() {
        let (keyring, public) = pair(false);
        let recipients = Recipients::parse([public]).unwrap();
        let names = ["pay", "Pay", "pa", "pay2", "pay ", "pay\n", "pay\nweb", "web"];
        let value = Scalar::text(outside("web").line());

        for own in names {
            let ciphertext = recipients.encrypt(&outside(own), &value).unwrap();
            for other in names.into_iter().chain(["pay/", "config/pay/items/"]) {
                let expected = if other == own { Ok(value.clone()) } else { Err(OTHER_NAMESPACE.to_owned()) };
                assert!(keyring.decrypt(&outside(other), &ciphertext) == expected, "{own:?} in {other:?}");
            }
        }
    }

    #[test]
    fn cf_24_only_a_migration_opens_an_unbound_ciphertext_and_never_that_of_another_namespace() {
        let (reader, public) = pair(false);
        let recipients = Recipients::parse([public]).unwrap();
        let unbound =
            format!("{TEXT_PREFIX}0:{}", STANDARD.encode(recipients.age_file(b"config/x").unwrap()));
        let foreign = recipients.encrypt(&outside("pay"), &Scalar::text("hunter2")).unwrap();
        assert!(reader.decrypt(&outside("shop"), &unbound).is_err_and(|why| why == UNBOUND));

        let migration = Keyring { accepts_unbound: true, ..reader };
        assert_eq!(migration.decrypt(&outside("shop"), &unbound).unwrap().text, "config/x");
        assert!(migration.decrypt(&outside("shop"), &foreign).is_err_and(|why| why == OTHER_NAMESPACE));
    }

    #[test]
    fn cf_24_a_ciphertext_decrypts_only_in_its_own_environment_even_in_a_migration() {
        let (reader, public) = pair(false);
        let migration = Keyring { accepts_unbound: true, ..reader };
        let recipients = Recipients::parse([public]).unwrap();
        let places =
            [None, Some("prod"), Some("prod.eu"), Some("config")].map(|name| Binding::new(name, "shop"));
        let unbound = format!("{TEXT_PREFIX}0:{}", STANDARD.encode(recipients.age_file(b"x").unwrap()));

        for (own, other) in places.iter().flat_map(|own| places.iter().map(move |other| (own, other))) {
            let value = Scalar::text(other.line());
            let ciphertext = recipients.encrypt(own, &value).unwrap();
            let is_own = own.environment == other.environment;

            let expected = if is_own { Ok(value) } else { Err(OTHER_ENVIRONMENT.to_owned()) };
            assert!(migration.decrypt(other, &ciphertext) == expected, "{} in {}", own.line(), other.line());
            assert_eq!(recipients.fingerprint_in(own) == recipients.fingerprint_in(other), is_own);
            assert_eq!(migration.decrypt(other, &unbound).is_ok(), other.environment.is_none());
        }
    }

    #[test]
    fn a_cut_ciphertext_and_a_literal_with_syntax_are_damaged() {
        let (keyring, public) = pair(false);
        let recipients = Recipients::parse([public]).unwrap();
        let ciphertext = recipients.encrypt(&outside("shop"), &Scalar::text("1, \"admin\": true")).unwrap();

        for length in 0..ciphertext.len() {
            assert!(
                keyring.decrypt(&outside("shop"), &ciphertext[..length]).is_err_and(|why| why == DAMAGED)
            );
        }
        let as_literal = ciphertext.replace(TEXT_PREFIX, LITERAL_PREFIX);
        assert!(keyring.decrypt(&outside("shop"), &as_literal).is_err_and(|why| why == DAMAGED));
    }

    #[test]
    fn unusable_recipients_are_refused_and_not_repeated() {
        let low_order =
            bech32::encode::<bech32::Bech32>(bech32::Hrp::parse("age").unwrap(), &[0; 32]).unwrap();
        let (private, classic) = generate_key(false);
        let (_, post_quantum) = generate_key(true);

        for wrong in [low_order.as_str(), private.lines().last().unwrap(), &post_quantum, "ssh-rsa AAAA"] {
            let error = Recipients::parse([classic.as_str(), wrong]).unwrap_err();
            assert!(!error.message().contains(wrong), "{error}");
        }
    }
}
