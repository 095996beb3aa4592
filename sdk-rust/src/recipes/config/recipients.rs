//! The recipients of a namespace, and the key and the pin of this process.

use std::path::PathBuf;

use bytes::Bytes;

use super::cipher::{Keyring, Recipients};
use super::history::Snapshot;
use super::ledger::RECIPIENTS;
use super::slots::Scalar;
use super::tree::Items;
use super::{Config, encryption};
use crate::client::Client;
use crate::environment;
use crate::error::{Error, Result};

/// The access of one process to encrypted secrets.
#[derive(Clone, Default)]
pub(super) struct KeyOptions {
    pub file: Option<PathBuf>,
    expected_recipients: Option<Vec<String>>,
    /// Whether the process neither encrypts nor decrypts.
    pub is_ciphertext_only: bool,
}

/// Omits the options, in which a user may have put a private key by mistake.
impl std::fmt::Debug for KeyOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyOptions").finish_non_exhaustive()
    }
}

impl KeyOptions {
    /// Returns the key file of the option or of the environment.
    pub fn key_file(&self) -> Option<PathBuf> {
        let file = self.file.clone().or_else(|| environment::variable("AGE_KEY_FILE").map(PathBuf::from));
        file.filter(|_| !self.is_ciphertext_only)
    }

    /// Returns the pinned recipients of the option or of the environment.
    fn pin(&self) -> Result<Option<Recipients>> {
        // An empty variable does not count as unset here, because a failed `$(cat FILE)` leaves one.
        let variable = std::env::var_os("FOLKMOOT_EXPECT_RECIPIENTS");
        let pin = match (&self.expected_recipients, variable) {
            (Some(list), _) => Recipients::parse(list),
            (None, Some(list)) if list.is_empty() => Err(Error::invalid(
                "FOLKMOOT_EXPECT_RECIPIENTS is empty, set it to the public keys or unset it",
            )),
            (None, Some(list)) => Recipients::parse(list.to_string_lossy().trim().split([',', '\n'])),
            (None, None) => return Ok(None),
        };
        pin.map(Some)
            .map_err(|error| Error::invalid(format!("expected recipients are invalid: {}", error.message())))
    }

    /// Runs `work` with the keys on a thread that may block, because the threads of the client also renew leases.
    pub async fn with_keyring<T: Send + 'static>(
        &self,
        client: &Client,
        work: impl FnOnce(&Keyring) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let file = self.key_file();
        let task = client.connections()?.handle.spawn_blocking(move || work(&Keyring::load(file.as_ref())));
        task.await.map_err(|_| Error::internal("work on encrypted secrets was aborted"))?
    }

    /// Returns the items of a namespace with their secrets in the clear, and those secrets.
    pub async fn decrypt(&self, client: &Client, mut items: Items) -> Result<(Items, Vec<String>)> {
        if self.is_ciphertext_only || !encryption::has_ciphertext(&items) {
            return Ok((items, Vec::new()));
        }
        self.with_keyring(client, |keyring| {
            let secrets = encryption::decrypt(&mut items, keyring)?;
            Ok((items, secrets))
        })
        .await
    }
}

impl Config {
    /// Sets the file with the private age keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default.
    ///
    /// Readers need it. A publisher needs it only to change the [recipients](super::Publish::recipients), to roll back
    /// across such a change, and to find that a supplied secret is unchanged.
    pub fn age_key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.keys.file = Some(file.into());
        self
    }

    /// Makes publications fail unless the namespace has exactly these recipients, before anything is encrypted. The
    /// default is the list in `FOLKMOOT_EXPECT_RECIPIENTS`, with commas.
    pub fn expect_recipients(mut self, recipients: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.keys.expected_recipients = Some(recipients.into_iter().map(Into::into).collect());
        self
    }

    /// Makes readers deliver ciphertexts, and makes publications fail that would encrypt or decrypt a secret.
    #[doc(hidden)]
    pub fn ciphertext_only(mut self) -> Self {
        self.keys.is_ciphertext_only = true;
        self
    }

    /// Returns the public keys to which secrets are encrypted; none if they are stored in the clear.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) if the stored list is damaged.
    pub async fn recipients(&self) -> Result<Vec<String>> {
        let response = self.client.get(self.own_key(RECIPIENTS)?).await?;
        Ok(self.parse_recipients(response.first().map(|kv| &kv.value))?.list())
    }

    /// Returns the ciphertext of a text, which can take its place in any item of this namespace. Stores nothing.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) without recipients, or with others than expected.
    pub async fn encrypt(&self, text: &str) -> Result<String> {
        let recipients = self.trusted_recipients(&self.snapshot().await?, None)?;
        recipients.encrypt(&Scalar::text(text)).map_err(|why| self.refusal(&why))
    }

    /// Returns the result of [`Config::items`] with its secrets in the clear. Their quotes and escapes may differ from
    /// the published ones.
    ///
    /// # Errors
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the key file does not decrypt a secret.
    pub async fn decrypt(&self, items: Vec<(String, Bytes)>) -> Result<Vec<(String, Bytes)>> {
        let (items, _) = self.keys.decrypt(&self.client, Items::from_iter(items)).await?;
        Ok(Vec::from_iter(items))
    }

    fn parse_recipients(&self, stored: Option<&Bytes>) -> Result<Recipients> {
        let text = stored.map(|list| String::from_utf8_lossy(list)).unwrap_or_default();
        Recipients::parse(text.lines())
            .map_err(|_| self.refusal("stored recipients are damaged, set them with `config recipients set`"))
    }

    /// Returns the recipients to encrypt to: the `new` ones, or else the stored ones. Fails if they differ from the pin.
    pub(super) fn trusted_recipients(
        &self,
        snapshot: &Snapshot,
        new: Option<&Recipients>,
    ) -> Result<Recipients> {
        let recipients = match new {
            Some(new) => new.clone(),
            None => self.parse_recipients(snapshot.recipients.as_ref())?,
        };

        if self.keys.pin()?.is_some_and(|pin| pin != recipients) {
            return Err(self.refusal(
                "recipients differ from the expected ones, and nothing was encrypted; check `config recipients get` \
                 and `config history`, and update or unset the expected ones if the change is yours",
            ));
        }
        let released = &snapshot.head.recipients;
        if new.is_none() && released.is_some() && *released != recipients.fingerprint() {
            return Err(self.refusal(
                "recipients were changed outside a release, set them with `config recipients set`",
            ));
        }
        Ok(recipients)
    }
}
