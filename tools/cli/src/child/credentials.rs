//! Keeps the credentials for the store from commands that receive values of the store.

use clap::Args;

use crate::variables::VARIABLE_PREFIXES;

/// The client options that prove an identity, named as in their variables.
const CREDENTIALS: [&str; 8] = [
    "USER",
    "PASSWORD",
    "PASSWORD_FILE",
    "PASSWORD_COMMAND",
    "AUTH_JWT_TOKEN",
    "CERT",
    "KEY",
    "AGE_KEY_FILE",
];

/// Selects whether child processes inherit the credentials of this process.
#[derive(Args, Clone, Copy, Default)]
pub struct CredentialArgs {
    /// Pass on the variables with credentials for the store, such as FOLKMOOT_PASSWORD
    #[arg(long)]
    pass_credentials: bool,
}

impl CredentialArgs {
    /// Withholds nothing.
    pub const PASSED: Self = Self { pass_credentials: true };

    /// Returns the names of the variables that a child process must not inherit.
    pub fn withheld(self) -> Vec<String> {
        if self.pass_credentials {
            return Vec::new();
        }
        let with_prefix = |prefix| CREDENTIALS.map(|name| format!("{prefix}{name}"));
        VARIABLE_PREFIXES.into_iter().flat_map(with_prefix).collect()
    }
}
