//! Finds a valid chain from the certificate of the other side to one in the CA file.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{ASN1Time, FromDer as _, ParsedExtension, X509Certificate, X509Name, X509Version};

use crate::error::{explain, refusal};
use crate::names::{alternative_names, check_constraints, covers, hosts};
use crate::signature::Algorithms;

/// Most issuers and signatures that one search checks. A few certificates with equal names form very many chains.
const STEPS_MAX: usize = 100;

// The last numbers of the extensions 2.5.29.x (RFC 5280, section 4.2.1).
const KEY_USAGE: u8 = 15;
const ALTERNATIVE_NAMES: u8 = 17;
const BASIC_CONSTRAINTS: u8 = 19;
const NAME_CONSTRAINTS: u8 = 30;
const DISTRIBUTION_POINTS: u8 = 31;
const POLICIES: u8 = 32;
const POLICY_MAPPINGS: u8 = 33;
const POLICY_CONSTRAINTS: u8 = 36;
const EXTENDED_KEY_USAGE: u8 = 37;
const INHIBIT_ANY_POLICY: u8 = 54;

type Result<T = ()> = std::result::Result<T, CertificateError>;

/// Issuer and serial number, by which a revocation list identifies a certificate.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CertificateId(String, BigUint);

impl CertificateId {
    /// Returns the id for an entry of a revocation list.
    pub fn new(issuer: &X509Name<'_>, serial: &BigUint) -> Self {
        // Names are compared as text, because a list may encode its issuer with other string types.
        // Case and repeated spaces do not count either (RFC 5280, section 7.1).
        let issuer = issuer.to_string().to_lowercase();
        Self(Vec::from_iter(issuer.split_whitespace()).join(" "), serial.clone())
    }

    fn of(certificate: &X509Certificate<'_>) -> Self {
        Self::new(certificate.issuer(), &certificate.serial)
    }
}

/// The certificates that the other side sent in a handshake.
#[derive(Clone, Copy, Debug)]
pub struct Presented<'a> {
    /// The certificate of the other side itself.
    pub leaf: &'a CertificateDer<'a>,
    /// Possible issuers, in any order.
    pub intermediates: &'a [CertificateDer<'a>],
    /// The host that a server's certificate must cover; `None` if the other side is a client.
    pub server: Option<&'a ServerName<'a>>,
    /// Time of the handshake.
    pub now: UnixTime,
}

/// The certificates of a CA file, or of the system.
#[derive(Debug)]
pub struct Trust {
    anchors: Vec<Anchor>,
    algorithms: Algorithms,
}

#[derive(Debug)]
struct Anchor {
    der: CertificateDer<'static>,
    subject: Vec<u8>,
    /// Cached result of [`Trust::lineage`].
    lineage: OnceLock<Vec<CertificateId>>,
}

impl Trust {
    /// Returns `None` if no certificate can be parsed. Bundles may contain outdated certificates beside valid ones.
    pub fn new(certificates: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Option<Self> {
        let anchor = |der: CertificateDer<'static>| {
            let subject = parse(&der).ok()?.subject().as_raw().to_vec();
            Some(Anchor { der, subject, lineage: OnceLock::new() })
        };
        let anchors: Vec<_> = certificates.into_iter().filter_map(anchor).collect();
        if anchors.is_empty() {
            return None;
        }
        Some(Self { anchors, algorithms: Algorithms::new(provider) })
    }

    /// Returns the subjects of all certificates. A server sends them, so that a client can choose its certificate.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        self.anchors.iter().map(|anchor| anchor.subject.clone().into()).collect()
    }

    /// Returns the subjects of the certificates that have expired or are not valid yet, for logs.
    pub fn invalid_at(&self, now: UnixTime) -> impl Iterator<Item = String> {
        let all = self.anchors.iter().filter_map(|anchor| parse(&anchor.der).ok());
        all.filter(move |one| check_period(one, now).is_err()).map(|one| one.subject().to_string())
    }

    /// Decides whether the other side is trusted. Returns the certificates whose later revocation ends that trust.
    ///
    /// # Errors
    /// No valid chain leads to a trusted certificate. [`explain`] describes the reason.
    pub fn verify(
        &self,
        presented: &Presented<'_>,
        revoked: &HashSet<CertificateId>,
    ) -> Result<Vec<CertificateId>> {
        let leaf = parse(presented.leaf)?;
        check_usable(&leaf, presented)?;
        let sent = presented.intermediates.iter().map(|der| parse(der)).collect::<Result<Vec<_>>>()?;

        let anchor = match self.anchors.iter().find(|anchor| anchor.der == *presented.leaf) {
            Some(anchor) => anchor,
            None => {
                let mut search = Search { trust: self, presented, sent: &sent, revoked, steps: 0 };
                search.extend(&[&leaf])?
            }
        };

        // As in etcd, a revoked certificate is refused even if the chain does not need it.
        let mut ids: Vec<_> = sent.iter().chain([&leaf]).map(CertificateId::of).collect();
        ids.extend_from_slice(self.lineage(anchor));
        check_not_revoked(&ids, revoked)?;

        match presented.server {
            Some(_) if leaf.version() != X509Version::V3 => {
                Err(refusal("certificate is not X.509 version 3, issue one with subject alternative names"))
            }
            Some(name) if !covers(&leaf, &name.to_str()) => Err(CertificateError::NotValidForNameContext {
                expected: name.to_owned(),
                presented: hosts(&leaf),
            }),
            _ => Ok(ids),
        }
    }

    /// Returns the trusted certificates with this subject. There are several while an authority is replaced.
    fn named<'a>(&'a self, name: &X509Name<'_>) -> Vec<(&'a Anchor, X509Certificate<'a>)> {
        let named = self.anchors.iter().filter(|anchor| anchor.subject == name.as_raw());
        named.filter_map(|anchor| Some((anchor, parse(&anchor.der).ok()?))).collect()
    }

    /// Returns the ids of a trusted certificate, and of its direct and indirect issuers in the CA file. A chain ends at
    /// its first trusted certificate, but the revocation of an authority above that must still apply.
    fn lineage<'a>(&self, anchor: &'a Anchor) -> &'a [CertificateId] {
        anchor.lineage.get_or_init(|| {
            let mut ids = Vec::new();
            let mut seen = HashSet::from([&anchor.der[..]]);
            let mut pending = Vec::from_iter(parse(&anchor.der));
            while let Some(child) = pending.pop() {
                ids.push(CertificateId::of(&child));
                for (above, issuer) in self.named(child.issuer()) {
                    // A root that was renewed with the same key does not depend on its predecessor.
                    if !is_same_entity(&issuer, &child)
                        && self.algorithms.check_issued(&child, &issuer).is_ok()
                        && seen.insert(&above.der[..])
                    {
                        pending.push(issuer);
                    }
                }
            }
            ids
        })
    }
}

/// A depth-first search for a chain. A chain starts with the leaf.
struct Search<'a> {
    trust: &'a Trust,
    presented: &'a Presented<'a>,
    sent: &'a [X509Certificate<'a>],
    revoked: &'a HashSet<CertificateId>,
    steps: usize,
}

impl<'a> Search<'a> {
    /// Completes a chain, and returns the trusted certificate at its end.
    fn extend(&mut self, chain: &[&X509Certificate<'_>]) -> Result<&'a Anchor> {
        let name = chain[chain.len() - 1].issuer();
        let trusted = self.trust.named(name);
        let trusted = trusted.iter().map(|(anchor, issuer)| (Some(*anchor), issuer));
        let sent = self.sent.iter().filter(|issuer| issuer.subject().as_raw() == name.as_raw());

        let mut reason = CertificateError::UnknownIssuer;
        for (anchor, issuer) in trusted.chain(sent.map(|issuer| (None, issuer))) {
            if chain.iter().any(|below| is_same_entity(below, issuer)) {
                continue;
            }

            self.step()?;
            let chain = [chain, &[issuer]].concat();
            let result = match anchor {
                Some(anchor) => self.check(&chain, anchor).map(|()| anchor),
                None => self.extend(&chain),
            };

            // These two reasons say only that an earlier candidate was not the issuer.
            let is_reason_vague =
                matches!(reason, CertificateError::UnknownIssuer | CertificateError::BadSignature);
            match result {
                Ok(anchor) => return Ok(anchor),
                Err(CertificateError::UnknownIssuer) => {}
                Err(error) if is_reason_vague => reason = error,
                Err(_) => {}
            }
        }
        Err(reason)
    }

    /// Checks a complete chain. Starts at the trusted end, so that no work is spent on a key or on constraints that an
    /// attacker has chosen.
    fn check(&mut self, chain: &[&X509Certificate<'_>], anchor: &Anchor) -> Result {
        for at in (1..chain.len()).rev() {
            self.step()?;
            let issuer = chain[at];
            let is_trusted = at + 1 == chain.len();
            self.trust.algorithms.check_issued(chain[at - 1], issuer)?;
            check_may_sign(issuer, is_trusted).map_err(|error| of_issuer(issuer, &error))?;
        }

        for (at, issuer) in chain.iter().enumerate().skip(1) {
            check_usable(issuer, self.presented)
                .and_then(|()| check_limits(issuer, &chain[..at]))
                .map_err(|error| of_issuer(issuer, &error))?;
        }
        check_not_revoked(self.trust.lineage(anchor), self.revoked)
    }

    fn step(&mut self) -> Result {
        self.steps += 1;
        require(self.steps <= STEPS_MAX, "certificate has too many possible issuers, send only its own chain")
    }
}

/// Parses a certificate, and rejects the ambiguous forms that x509-parser lets pass.
pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>> {
    let Ok(([], certificate)) = X509Certificate::from_der(der) else {
        return Err(CertificateError::BadEncoding);
    };
    if certificate.signature_algorithm != certificate.signature || certificate.extensions_map().is_err() {
        return Err(CertificateError::BadEncoding);
    }

    let has_no_extensions =
        certificate.version().0 < X509Version::V3.0 && certificate.extensions().is_empty();
    require(
        has_no_extensions || certificate.version() == X509Version::V3,
        "certificate has extensions but is not X.509 version 3",
    )?;
    Ok(certificate)
}

fn is_same_entity<'a>(one: &X509Certificate<'a>, other: &X509Certificate<'a>) -> bool {
    one.subject().as_raw() == other.subject().as_raw()
        && one.public_key().raw == other.public_key().raw
        && alternative_names(one) == alternative_names(other)
}

/// Checks the validity period, the extensions and the extended key usage. Applies to each certificate of a chain.
fn check_usable(certificate: &X509Certificate<'_>, presented: &Presented<'_>) -> Result {
    check_period(certificate, presented.now)?;
    for extension in certificate.extensions() {
        let parsed = extension.parsed_extension();
        if let ParsedExtension::ExtendedKeyUsage(usage) = parsed {
            let has_usage = if presented.server.is_some() { usage.server_auth } else { usage.client_auth };
            if !has_usage && !usage.any {
                return Err(CertificateError::InvalidPurpose);
            }
            continue;
        }

        match standard_extension(extension.oid.as_bytes()) {
            // These extensions are enforced, so they must be readable.
            Some(
                KEY_USAGE | ALTERNATIVE_NAMES | BASIC_CONSTRAINTS | NAME_CONSTRAINTS | POLICY_CONSTRAINTS
                | EXTENDED_KEY_USAGE,
            ) => check_readable(parsed)?,
            // Distribution points of revocation lists restrict nothing. Neither do policies, their mappings and
            // `inhibitAnyPolicy`, unless a policy is required.
            Some(DISTRIBUTION_POINTS | POLICIES | POLICY_MAPPINGS | INHIBIT_ANY_POLICY) => {}
            _ if extension.critical => return Err(CertificateError::UnhandledCriticalExtension),
            _ => {}
        }
    }
    Ok(())
}

fn check_readable(extension: &ParsedExtension<'_>) -> Result {
    if extension.error().is_some() { Err(CertificateError::BadEncoding) } else { Ok(()) }
}

/// Returns `x` if `oid` is the encoding of 2.5.29.x.
fn standard_extension(oid: &[u8]) -> Option<u8> {
    match oid {
        [0x55, 0x1d, number] => Some(*number),
        _ => None,
    }
}

fn check_period(certificate: &X509Certificate<'_>, now: UnixTime) -> Result {
    // A time before 1970 becomes 1970.
    let unix = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
    };
    let not_before = unix(certificate.validity.not_before);
    let not_after = unix(certificate.validity.not_after);

    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before });
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after });
    }
    Ok(())
}

fn check_may_sign(issuer: &X509Certificate<'_>, is_trusted: bool) -> Result {
    // Version 1 cannot state `CA:TRUE`, so only the CA file can make it an authority.
    let is_authority = issuer.is_ca() || (is_trusted && issuer.version() == X509Version::V1);
    let has_usage =
        issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
    require(
        is_authority && has_usage,
        "the issuer may not sign certificates, it needs CA:TRUE and keyCertSign",
    )
}

/// Checks the limits that an authority sets for the certificates below it.
fn check_limits(issuer: &X509Certificate<'_>, below: &[&X509Certificate<'_>]) -> Result {
    let path_length = match issuer.basic_constraints() {
        Ok(Some(constraints)) => constraints.value.path_len_constraint,
        _ => None,
    };
    let intermediates = below.len() - 1;
    require(
        path_length.is_none_or(|max| intermediates <= max as usize),
        "the chain is longer than its pathlen allows",
    )?;

    // Policies are not evaluated. RFC 5280 ignores the policy constraints of the trusted certificate itself.
    let policy = below[intermediates].policy_constraints().ok().flatten();
    require(
        policy.is_none_or(|policy| policy.value.require_explicit_policy.is_none()),
        "it issued a certificate with requireExplicitPolicy, add that one to the CA file",
    )?;
    check_constraints(issuer, below)
}

fn check_not_revoked(ids: &[CertificateId], revoked: &HashSet<CertificateId>) -> Result {
    if ids.iter().any(|id| revoked.contains(id)) { Err(CertificateError::Revoked) } else { Ok(()) }
}

fn of_issuer(issuer: &X509Certificate<'_>, error: &CertificateError) -> CertificateError {
    let reason = explain(error, "the issuer");
    let issuer = issuer.subject().to_string();
    refusal(format!("certificate is not signed by a usable authority: {reason}; issuer={issuer:?}"))
}

pub(crate) fn require(holds: bool, otherwise: &str) -> Result {
    if holds { Ok(()) } else { Err(refusal(otherwise)) }
}
