//! Finds the connected clients whose certificates will fail at their next handshake. Until then, nothing else shows it.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use folkmoot_trust::{Presented, Trust};
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A certificate is due for renewal in the last quarter of its lifetime, and for at most this long. One with a shorter
/// lifetime is renewed by a program, and its connections outlive it as a matter of course.
const WARNING_SECONDS_MAX: i64 = 14 * 24 * 3600;

/// The state of the certificates of an acceptor's clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientCertificates {
    /// Certificates of open connections that expire soon, or have expired.
    pub expiring: u64,
    /// Certificates of open connections whose authority is no longer trusted.
    pub untrusted: u64,
    /// Handshakes that have failed with a certificate, since the start.
    pub refused: u64,
}

/// A certificate that open connections have presented. Each of them holds it.
pub(crate) struct InUse {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    subject: String,
    /// In seconds since 1970.
    valid_from: i64,
    valid_until: i64,
    accepted_at: UnixTime,
    is_untrusted: AtomicBool,
    is_expiry_logged: AtomicBool,
}

impl InUse {
    fn is_expiring(&self, now: i64) -> bool {
        let lifetime = self.valid_until - self.valid_from;
        lifetime >= WARNING_SECONDS_MAX && now >= self.valid_until - (lifetime / 4).min(WARNING_SECONDS_MAX)
    }
}

#[derive(Default)]
pub(crate) struct Clients {
    in_use: Mutex<HashMap<CertificateDer<'static>, Weak<InUse>>>,
    pub refused: AtomicU64,
}

impl Clients {
    /// Adds the verified chain of a new connection. It counts until the result is dropped.
    pub fn add(&self, chain: &[CertificateDer<'static>]) -> Option<Arc<InUse>> {
        let (leaf, intermediates) = chain.split_first()?;
        let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
        let mut in_use = self.in_use.lock();
        if let Some(known) = in_use.get(leaf).and_then(Weak::upgrade) {
            return Some(known);
        }

        if in_use.len() == in_use.capacity() {
            in_use.retain(|_, certificate| certificate.strong_count() > 0);
            // Without room to spare, each further handshake would search the whole table.
            let count = in_use.len();
            in_use.reserve(count);
        }
        let certificate = Arc::new(InUse {
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
            subject: parsed.subject().to_string(),
            valid_from: parsed.validity().not_before.timestamp(),
            valid_until: parsed.validity().not_after.timestamp(),
            accepted_at: UnixTime::now(),
            is_untrusted: AtomicBool::new(false),
            is_expiry_logged: AtomicBool::new(false),
        });
        in_use.insert(leaf.clone(), Arc::downgrade(&certificate));
        Some(certificate)
    }

    fn all(&self) -> Vec<Arc<InUse>> {
        self.in_use.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Verifies all certificates with new authorities, each at the time of its handshake.
    pub fn check_with(&self, trust: &Trust) {
        for certificate in self.all() {
            let InUse { leaf, intermediates, subject, accepted_at, is_untrusted, .. } = &*certificate;
            let presented = Presented { leaf, intermediates, server: None, now: *accepted_at };
            let is_refused = trust.verify(&presented, &HashSet::new()).is_err();
            if !is_untrusted.swap(is_refused, Ordering::Relaxed) && is_refused {
                tracing::warn!(subject, "certificate of a connected client is no longer trusted, replace it");
            }
        }
    }

    /// Counts the certificates that need attention, and logs each one that has newly become due.
    pub fn survey(&self, now: i64) -> ClientCertificates {
        let mut state =
            ClientCertificates { refused: self.refused.load(Ordering::Relaxed), ..Default::default() };
        for certificate in self.all() {
            state.untrusted += u64::from(certificate.is_untrusted.load(Ordering::Relaxed));
            if certificate.is_expiring(now) {
                state.expiring += 1;
                if !certificate.is_expiry_logged.swap(true, Ordering::Relaxed) {
                    let days_left = (certificate.valid_until - now) / (24 * 3600);
                    let subject = &certificate.subject;
                    tracing::warn!(
                        subject,
                        days_left,
                        "certificate of a connected client expires soon, replace it"
                    );
                }
            }
        }
        state
    }
}
