//! Passwords, which must stay out of logs and errors.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use zeroize::Zeroizing;

/// A password in the settings.
#[derive(Clone, Debug)]
pub enum Password {
    /// The password itself.
    Text(Secret),
    /// A file that contains it. Line breaks at the end don't count.
    File(PathBuf),
}

/// A password. Its memory is overwritten when it is dropped, and it has no readable `Debug` output.
#[derive(Clone)]
pub struct Secret(Arc<Zeroizing<String>>);

impl Secret {
    /// Takes ownership of a password.
    pub fn new(password: String) -> Self {
        Self(Arc::new(Zeroizing::new(password)))
    }

    /// Returns the password, which must not reach a log or an error.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
