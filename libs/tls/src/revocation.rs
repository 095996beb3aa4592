//! Loads certificate revocation lists, and closes open connections whose certificates get revoked.
//!
//! Invariant: a connection is registered before its certificates are checked against the current revocation list, and a
//! new list is published before it is applied to the registered connections. So a connection that opens during a reload
//! cannot escape both checks.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use folkmoot_trust::CertificateId;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::CertificateRevocationListDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{CertificateError, Error};
use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::time::ASN1Time;

use crate::error::TlsError;
use crate::files::SettingFile;
use crate::reload::Reloaded;

/// The ASN.1 tag of a sequence, with which a list in DER starts.
const SEQUENCE_TAG: u8 = 0x30;

type Revoked = HashSet<CertificateId>;

/// The revoked certificates, and the connections to end when there are more.
///
/// The list is reloaded apart from the other files, so that an unusable key or CA file cannot delay a revocation.
pub(crate) struct Revocations {
    revoked: Reloaded<Revoked>,
    /// `None` without a revocation list.
    connections: Option<Arc<OpenConnections>>,
}

impl Revocations {
    /// Loads the list, if there is one.
    pub fn start(path: Option<&Path>) -> Result<Arc<Self>, TlsError> {
        let file = path.map(|path| SettingFile::new("crl-file", path));
        let open = Arc::new(OpenConnections::default());
        let connections = path.map(|_| Arc::clone(&open));

        let make = move || match &file {
            Some(file) => load(file),
            None => Ok(Revoked::new()),
        };
        let files = Vec::from_iter(path.map(Path::to_owned));
        let revoked = Reloaded::start(files, make, move |revoked| open.end_revoked(revoked))?;
        Ok(Arc::new(Self { revoked, connections }))
    }

    /// Returns whether the file has changed and cannot be used.
    pub fn is_stale(&self) -> bool {
        self.revoked.is_stale()
    }

    pub fn current(&self) -> Arc<Revoked> {
        self.revoked.current()
    }

    /// Registers a connection with its verified chain. Fails if a certificate was revoked during the handshake.
    pub fn register(&self, chain: &[CertificateId]) -> io::Result<Option<OpenConnection>> {
        let open = self.connections.as_ref().map(|connections| connections.register(chain.to_vec()));
        if contains_any(&self.current(), chain) {
            return Err(io::Error::other(Error::from(CertificateError::Revoked)));
        }
        Ok(open)
    }
}

/// Reads a file with any number of lists in PEM or DER. As in etcd, the file is trusted: signatures are not verified,
/// and an outdated list stays valid.
fn load(file: &SettingFile) -> Result<Revoked, TlsError> {
    let text = file.read()?;
    let malformed = |error: &dyn std::fmt::Display| {
        file.error(&format!("revocation list cannot be parsed, expected PEM or DER: {error}"))
    };
    let lists = match text.first() {
        Some(&SEQUENCE_TAG) => vec![CertificateRevocationListDer::from(text)],
        _ => CertificateRevocationListDer::pem_slice_iter(
            folkmoot_text::decode_lossy(&text).replace('\u{feff}', "").as_bytes(),
        )
        .collect::<Result<_, _>>()
        .map_err(|error| malformed(&error))?,
    };
    if lists.iter().all(|list| list.is_empty()) {
        return Err(malformed(&"file contains no list"));
    }

    let mut revoked = HashSet::new();
    let lists: Vec<u8> = lists.iter().flat_map(|list| list.iter().copied()).collect();
    let mut unread = lists.as_slice();
    while !unread.trim_ascii().is_empty() {
        let (rest, list) = CertificateRevocationList::from_der(unread).map_err(|error| malformed(&error))?;
        unread = rest;

        let issuer = list.issuer().to_string();
        if list.next_update().is_some_and(|next| next < ASN1Time::now()) {
            tracing::warn!(issuer, "revocation list is outdated, replace the file");
        }

        let entries = list.iter_revoked_certificates();
        revoked.extend(entries.map(|entry| CertificateId::new(list.issuer(), entry.serial())));
    }
    Ok(revoked)
}

fn contains_any(revoked: &Revoked, ids: &[CertificateId]) -> bool {
    ids.iter().any(|id| revoked.contains(id))
}

/// The open connections and their certificates, tracked so that a revocation can close them.
#[derive(Default)]
struct OpenConnections {
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    next: u64,
    open: HashMap<u64, Entry>,
}

struct Entry {
    ids: Vec<CertificateId>,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    is_revoked: AtomicBool,
    reader: AtomicWaker,
}

/// Registration of an open connection, removed on drop.
pub(crate) struct OpenConnection {
    connections: Arc<OpenConnections>,
    number: u64,
    state: Arc<State>,
}

impl OpenConnections {
    /// Registers a connection that depends on these certificates.
    fn register(self: &Arc<Self>, ids: Vec<CertificateId>) -> OpenConnection {
        let state = Arc::new(State::default());
        let mut entries = self.entries.lock();
        entries.next += 1;
        let number = entries.next;
        entries.open.insert(number, Entry { ids, state: Arc::clone(&state) });
        OpenConnection { connections: Arc::clone(self), number, state }
    }

    /// Ends the connections with a revoked certificate.
    fn end_revoked(&self, revoked: &Revoked) {
        let entries = self.entries.lock();
        for entry in entries.open.values().filter(|entry| contains_any(revoked, &entry.ids)) {
            entry.state.is_revoked.store(true, Ordering::Release);
            entry.state.reader.wake();
        }
    }
}

impl OpenConnection {
    /// Returns whether one of the connection's certificates has been revoked. Also registers `waker` to be woken if
    /// that happens later.
    pub fn is_revoked(&self, waker: &Waker) -> bool {
        self.state.reader.register(waker);
        self.state.is_revoked.load(Ordering::Acquire)
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.connections.entries.lock().open.remove(&self.number);
    }
}
