//! Checks of certificates during a handshake.

use std::cell::RefCell;
use std::future::Future;
use std::sync::Arc;

use folkmoot_trust::{CertificateId, Trust, Verifier};
use tokio_rustls::rustls::CertificateError;
use tokio_rustls::rustls::crypto::CryptoProvider;

use crate::certificate::Certificate;
use crate::options::TlsOptions;
use crate::revocation::Revocations;

/// The findings of the verifier in one handshake.
#[derive(Default)]
pub(crate) struct Remote {
    /// The certificate of the other side. It is verified only if the handshake succeeded.
    pub certificate: Option<Certificate>,
    /// The certificates whose revocation ends the connection.
    pub chain: Vec<CertificateId>,
}

tokio::task_local! {
    /// rustls returns nothing from a verifier, and discards the certificate when the handshake fails.
    static REMOTE: RefCell<Remote>;
}

/// Runs a handshake, and returns its result with the findings of the verifier.
pub(crate) async fn with_remote<F: Future>(handshake: F) -> (F::Output, Remote) {
    let with_findings = async {
        let result = handshake.await;
        (result, REMOTE.with(RefCell::take))
    };
    REMOTE.scope(RefCell::default(), with_findings).await
}

/// Returns the verifier for handshakes that run inside [`with_remote`].
pub(crate) fn verifier(
    trust: Trust,
    revocations: &Arc<Revocations>,
    options: &TlsOptions,
    provider: &CryptoProvider,
) -> Arc<Verifier> {
    let revocations = Arc::clone(revocations);
    let options = options.clone();

    Verifier::new(provider, trust.subjects(), move |presented| {
        let certificate = Certificate::parse(presented.leaf).ok_or(CertificateError::BadEncoding)?;
        let verified = REMOTE.try_with(|remote| {
            let remote = &mut *remote.borrow_mut();
            let certificate = remote.certificate.insert(certificate);
            remote.chain = trust.verify(presented, &revocations.current())?;

            // The connector checks the name itself, for a more detailed error.
            if presented.server.is_none() && options.check_name(certificate).is_err() {
                // This makes rustls send the same TLS alert that etcd would send.
                return Err(CertificateError::NotValidForName);
            }
            Ok(())
        });
        verified.unwrap_or(Err(CertificateError::ApplicationVerificationFailure))
    })
}
