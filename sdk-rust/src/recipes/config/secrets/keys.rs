//! The private key and the pinned recipients of this process.

use std::path::PathBuf;

use folkmoot_formats::tree::Items;

use super::cipher::{Binding, Keyring, Recipients};
use super::encryption;
use crate::client::Client;
use crate::environment;
use crate::error::{Error, Result};

/// The access of one process to encrypted secrets.
#[derive(Clone, Default)]
pub(crate) struct KeyOptions {
    pub file: Option<PathBuf>,
    pub expected_recipients: Option<Vec<String>>,
    /// Whether the process neither encrypts nor decrypts.
    pub is_ciphertext_only: bool,
    /// See [`Keyring::accepts_unbound`].
    pub accepts_unbound: bool,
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
    pub fn pin(&self) -> Result<Option<Recipients>> {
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
        let accepts_unbound = self.accepts_unbound;
        let task = client.connections()?.handle.spawn_blocking(move || {
            let mut keyring = Keyring::load(file.as_ref());
            keyring.accepts_unbound = accepts_unbound;
            work(&keyring)
        });
        task.await.map_err(|_| Error::internal("work on encrypted secrets was aborted"))?
    }

    /// Returns the items of a namespace with their secrets in the clear.
    pub async fn decrypt(&self, client: &Client, namespace: &str, items: Items) -> Result<Items> {
        if self.is_ciphertext_only || !encryption::has_ciphertext(&items) {
            return Ok(items);
        }
        let binding = Binding::new(client.environment(), namespace);
        self.with_keyring(client, move |keyring| encryption::decrypt(&binding, items, keyring)).await
    }
}
