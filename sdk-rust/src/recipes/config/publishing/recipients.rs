//! The recipients of a namespace, and the key and the pin of this process.

use std::path::PathBuf;

use bytes::Bytes;
use folkmoot_formats::slots::Scalar;
use folkmoot_formats::tree::Items;

use crate::error::Result;
use crate::recipes::config::namespace::{Config, RECIPIENTS};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::secrets::cipher::{Keyring, Recipients, is_ciphertext};

impl Config {
    /// Sets the file with the private age keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default.
    ///
    /// Readers need it. A publisher needs it only to change the
    /// [recipients](crate::recipes::config::Publish::recipients), to roll back across such a change, and to find that a
    /// supplied secret is unchanged.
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
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn ciphertext_only(mut self) -> Self {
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
        recipients.encrypt(&self.binding(), &Scalar::text(text)).map_err(|why| self.refusal(&why))
    }

    /// Like [`Config::encrypt`], for the value of a ciphertext that `source` stores. Needs the key file of `source`.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn encrypt_copy(&self, source: &Config, ciphertext: String) -> Result<String> {
        if !is_ciphertext(&ciphertext) {
            return Err(source.refusal("value is not an encrypted secret, pass the path of a single one"));
        }
        let recipients = self.trusted_recipients(&self.snapshot().await?, None)?;

        let owner = source.clone();
        let decrypt = move |keyring: &Keyring| {
            keyring.decrypt(&owner.binding(), &ciphertext).map_err(|why| owner.refusal(&why))
        };
        let value = source.keys.with_keyring(&source.client, decrypt).await?;
        recipients.encrypt(&self.binding(), &value).map_err(|why| self.refusal(&why))
    }

    /// Returns the result of [`Config::items`] with its secrets in the clear. Their quotes and escapes may differ from
    /// the published ones.
    ///
    /// # Errors
    /// [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the key file does not decrypt a secret.
    pub async fn decrypt(&self, items: Vec<(String, Bytes)>) -> Result<Vec<(String, Bytes)>> {
        let items = self.keys.decrypt(&self.client, &self.namespace, Items::from_iter(items)).await?;
        Ok(Vec::from_iter(items))
    }

    fn parse_recipients(&self, stored: Option<&Bytes>) -> Result<Recipients> {
        let text = stored.map(|list| String::from_utf8_lossy(list)).unwrap_or_default();
        Recipients::parse(text.lines())
            .map_err(|_| self.refusal("stored recipients are damaged, set them with `config recipients set`"))
    }

    /// Returns the recipients to encrypt to: the `new` ones, or else the stored ones. Fails if they differ from the
    /// pin.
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
