//! TLS for an HTTP library that opens its connections itself.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use folkmoot_trust::{Trust, Verifier};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::{CertificateError, ClientConfig};

use crate::error::TlsError;
use crate::files::{SettingFile, authorities_of_the_system};
use crate::options::TlsProtocol;
use crate::protocol::Protocol;
use crate::reload::Reloaded;

/// Returns the configuration of an HTTP/1.1 client without a certificate. It trusts the authorities in `ca_file`, which
/// is read again when it changes, or else those of the system.
///
/// # Errors
/// The file cannot be used. The error names it, and the `setting` that it came from.
pub fn https_config(setting: &'static str, ca_file: Option<&Path>) -> Result<ClientConfig, TlsError> {
    let protocol = TlsProtocol::default().parse()?;
    let load = {
        let file = ca_file.map(|path| SettingFile::new(setting, path));
        let provider = Arc::clone(&protocol.provider);
        move || match &file {
            Some(file) => file.trust(&provider).map(Some),
            None => Ok(authorities_of_the_system(&provider)),
        }
    };
    let trust = Reloaded::start(Vec::from_iter(ca_file.map(Path::to_owned)), load, |_| ())?;
    config_with(protocol, move || trust.current())
}

/// Like [`https_config`], with fixed authorities. An empty text selects those of the system.
///
/// # Errors
/// The text has no usable certificate.
pub fn https_config_from_pem(authorities: &[u8]) -> Result<ClientConfig, TlsError> {
    let protocol = TlsProtocol::default().parse()?;
    let trust = if authorities.is_empty() {
        authorities_of_the_system(&protocol.provider)
    } else {
        let trust = Trust::new(folkmoot_trust::authorities(authorities), &protocol.provider);
        Some(trust.ok_or_else(|| TlsError("the authorities contain no usable certificate in PEM".into()))?)
    };

    let trust = Arc::new(trust);
    config_with(protocol, move || Arc::clone(&trust))
}

fn config_with(
    Protocol { provider, versions }: Protocol,
    current_trust: impl Fn() -> Arc<Option<Trust>> + Send + Sync + 'static,
) -> Result<ClientConfig, TlsError> {
    let verifier = Verifier::new(&provider, Vec::new(), move |presented| match &*current_trust() {
        Some(trust) => trust.verify(presented, &HashSet::new()).map(drop),
        None => Err(CertificateError::UnknownIssuer),
    });

    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .map_err(|error| TlsError(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // A resumed session would outlast the removal of its authority.
    config.resumption = Resumption::disabled();
    Ok(config)
}
