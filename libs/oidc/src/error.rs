//! Errors, which may quote a hostile provider.

use std::fmt::Display;

use oauth2::{ErrorResponseType, RequestTokenError, StandardErrorResponse};

const TEXT_CHARS_MAX: usize = 500;

/// A failure with its cause, as one line of printable ASCII.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    is_refusal: bool,
}

impl Error {
    pub(crate) fn new(text: impl AsRef<str>) -> Self {
        Self { text: printable(text.as_ref()), is_refusal: false }
    }

    pub(crate) fn refusal(code: &str, description: Option<&str>) -> Self {
        let description = description.map(|text| format!(" description={text:?}")).unwrap_or_default();
        let is_refusal = !matches!(code, "server_error" | "temporarily_unavailable");
        Self { is_refusal, ..Self::new(format!("issuer refuses the login error={code}{description}")) }
    }

    /// Converts an error of `oauth2`. Some providers quote the `secrets` of a request in their description.
    pub(crate) fn of_request<T: ErrorResponseType + Display + 'static>(
        error: RequestTokenError<Self, StandardErrorResponse<T>>,
        secrets: &[&str],
    ) -> Self {
        match error {
            RequestTokenError::Request(error) => error,
            RequestTokenError::ServerResponse(response) => {
                let mut description = response.error_description().cloned();
                for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
                    description = description.map(|text| text.replace(*secret, "***"));
                }
                Self::refusal(&response.error().to_string(), description.as_deref())
            }
            // The parser's text may quote a token.
            RequestTokenError::Parse(error, _) => Self::new(format!(
                "issuer's response has a missing or invalid field, check the issuer's settings; field={}",
                error.path()
            )),
            RequestTokenError::Other(text) => Self::new(format!("issuer's response is invalid: {text}")),
        }
    }

    /// Returns whether the provider has refused the login itself, so that a retry would fail again.
    pub fn is_refusal(&self) -> bool {
        self.is_refusal
    }
}

/// Cuts a text, and replaces the characters that could forge a log line or steer a terminal.
pub(crate) fn printable(text: &str) -> String {
    let replace = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    text.chars().take(TEXT_CHARS_MAX).map(replace).collect()
}
