//! Errors in TLS settings and files, and error messages for failed connections.

use std::io;

use tokio_rustls::rustls::{AlertDescription, Error, InvalidMessage};

/// Why the TLS settings or files cannot be used. The message names the setting or the file, and its value.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(crate) String);

/// Returns the message for a connection error. For common TLS errors it includes what to do.
pub fn explain(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(error) => explain_tls(error),
        None => error.to_string(),
    }
}

fn explain_tls(error: &Error) -> String {
    let text = match error {
        Error::NoCertificatesPresented => "the other side sent no certificate",
        Error::InvalidCertificate(error) => return folkmoot_trust::explain(error, "the other side"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other side does not use TLS, check the scheme of the URL"
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "the other side does not trust the authority that signed this side's certificate"
        }
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the other side requires a certificate"
        }
        Error::AlertReceived(alert) => {
            return format!("the other side refused the connection or the certificate: alert={alert:?}");
        }
        _ => return error.to_string(),
    };
    text.to_owned()
}
