//! Certificate chains, and files with certificates and keys.

use std::collections::HashSet;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use folkmoot_trust::{CertificateId, Presented, Trust};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use crate::input::Input;

const HOST: &str = "m1.etcd";

/// A chain is trusted exactly if it reaches the CA file and none of its certificates has a fault, wherever they are
/// stored. No bytes cause a panic, whether an authority has signed them or not.
pub fn certificate_chain(data: &[u8]) {
    let mut input = Input(data);
    let host = ServerName::try_from(HOST).unwrap();
    let server = input.flag().then_some(&host);
    let links: Vec<_> = (0..=input.byte() % 4).map(|depth| Link::new(depth, &mut input)).collect();
    let those = |has: fn(&Link) -> bool| links.iter().filter(move |link| has(link));
    let trusted: Vec<_> = those(|link| link.is_in_file).map(|link| link.der.clone()).collect();
    let mut sent: Vec<_> = those(|link| link.is_sent).skip(1).map(|link| link.der.clone()).collect();
    if input.flag() {
        sent.reverse();
    }
    let revoked: HashSet<_> = those(|link| link.is_revoked).map(Link::id).collect();
    let is_trusted = |leaf: &CertificateDer<'_>| {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let presented = Presented { leaf, intermediates: &sent, server, now };
        let trust = Trust::new(trusted.clone(), &default_provider());
        trust.is_some_and(|trust| trust.verify(&presented, &revoked).is_ok())
    };
    let found = is_trusted(&links[0].der);
    let expected = model(&links);
    // An arbitrary extension can only add a reason to refuse.
    assert!(found == expected || (expected && links.iter().any(|link| link.has_arbitrary_extension)));

    let mut damaged = links[0].der.to_vec();
    let at = input.damage(&mut damaged);
    // The outer header has at most 4 bytes. The algorithm and the header of the signature, 10 bytes before its own 64,
    // are not signed either.
    let is_framing = at < 4 || (65..=74).contains(&(damaged.len() - at));
    assert!(!is_trusted(&damaged.into()) || (is_framing && found));

    is_trusted(&input.0.into());
    Trust::new(folkmoot_trust::authorities(input.0), &default_provider());
    let key = format!(
        "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----",
        BASE64_STANDARD.encode(input.0)
    );
    assert!(folkmoot_trust::identity(Vec::new(), key.as_bytes(), &default_provider()).is_err());
}

/// Returns whether a chain, which starts with the leaf, must be trusted.
fn model(links: &[Link]) -> bool {
    let ends_at = |end: usize| {
        let mut above = links[end..].windows(2).take_while(|pair| !pair[0].is_forged && pair[1].is_in_file);
        links[end].is_in_file
            && links[..end].iter().all(|link| link.is_sent && !link.is_forged)
            && links[..=end].iter().all(|link| !link.has_fault && !link.is_revoked)
            && !above.any(|pair| pair[1].is_revoked)
    };
    (0..links.len()).any(ends_at) && !links.iter().any(|link| link.is_sent && link.is_revoked)
}

/// A certificate whose issuer is the one at the next depth.
struct Link {
    der: CertificateDer<'static>,
    is_in_file: bool,
    is_sent: bool,
    is_revoked: bool,
    is_forged: bool,
    has_fault: bool,
    has_arbitrary_extension: bool,
}

impl Link {
    fn new(depth: u8, input: &mut Input<'_>) -> Self {
        let mut params = params(depth);
        let change = input.byte() % 24;
        let mut extend = |id: u64, content: &[u8], is_critical| {
            let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, id], content.to_vec());
            extension.set_criticality(is_critical);
            params.custom_extensions.push(extension);
        };
        match change {
            1 => params.not_after = date_time_ymd(2001, 1, 1),
            2 => params.not_before = date_time_ymd(4000, 1, 1),
            3 => params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
            4 => extend(99, &[5, 0], true),
            5 => params.is_ca = IsCa::ExplicitNoCa,
            6 => params.key_usages = vec![KeyUsagePurpose::DigitalSignature],
            7 => {
                let excluded_subtrees = vec![GeneralSubtree::DnsName(HOST.into())];
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees: vec![], excluded_subtrees });
            }
            8 => params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)),
            // The leaf has its names already, and a certificate with a duplicate extension is dropped from the file.
            9 if depth > 0 => extend([15, 17, 30, 32, 36, 37][input.below(6)], input.bytes(), input.flag()),
            _ => {}
        }
        let is_forged = input.rarely();
        let issuer = Issuer::new(self::params(depth + 1), key(if is_forged { 99 } else { depth + 1 }));
        Self {
            der: params.signed_by(&key(depth), &issuer).unwrap().into(),
            is_in_file: if depth == 0 { input.rarely() } else { input.flag() },
            is_sent: depth == 0 || input.flag(),
            is_revoked: input.rarely(),
            is_forged,
            has_fault: matches!((change, depth), (1..=4, _) | (5..=7, 1..) | (8, 2..)),
            has_arbitrary_extension: change == 9,
        }
    }

    fn id(&self) -> CertificateId {
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.der).unwrap();
        CertificateId::new(parsed.issuer(), &parsed.serial)
    }
}

fn params(depth: u8) -> CertificateParams {
    let mut params =
        CertificateParams::new(Vec::from_iter((depth == 0).then(|| "*.etcd".to_owned()))).unwrap();
    params.distinguished_name.push(DnType::CommonName, depth.to_string());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Returns a fixed Ed25519 key. Its signatures are deterministic, so an input always repeats its run.
fn key(seed: u8) -> KeyPair {
    const PKCS8_HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([PKCS8_HEADER, &[seed; 32]].concat()).unwrap()
}
