//! Tests which certificates are trusted: those in the CA file, their issuers, version 1, and key types.

use std::sync::Arc;

use folkmoot_harness::{ED448_KEY, revocation_list, to_version_1};
use folkmoot_trust::Verifier;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::protocol::Protocol;

const VERSIONS: [&str; 2] = ["TLS1.2", "TLS1.3"];

fn only(version: &str) -> TlsProtocol {
    TlsProtocol { min_version: version.into(), max_version: version.into(), ..TlsProtocol::default() }
}

type Change = fn(&mut CertificateParams);

const UNCHANGED: Change = |_| {};
const EXPIRED: Change = |params| params.not_after = date_time_ymd(2001, 1, 1);
const NOT_YET_VALID: Change = |params| params.not_before = date_time_ymd(4000, 1, 1);
const FOR_CLIENTS: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
const FOR_SERVERS: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
const UNKNOWN_CRITICAL_EXTENSION: Change = |params| {
    let mut extension = CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99999], vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
};

/// A certificate with properties that [`Authority`] does not issue, and its key.
struct Custom {
    params: CertificateParams,
    key: KeyPair,
    pem: String,
}

impl Custom {
    fn params(name: &str, hosts: Vec<String>) -> CertificateParams {
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(7.into());
        params
    }

    /// Returns a certificate like that of `openssl req -x509`: self-signed, with `CA:TRUE`.
    fn self_signed(change: Change) -> Self {
        Self::self_signed_with(KeyPair::generate().unwrap(), change)
    }

    fn self_signed_with(key: KeyPair, change: Change) -> Self {
        let mut params = Self::params("self", vec![HOST.into()]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        Self { pem: params.self_signed(&key).unwrap().pem(), params, key }
    }

    fn issuer(&self) -> Issuer<'_, &KeyPair> {
        Issuer::from_params(&self.params, &self.key)
    }

    fn issue(&self, name: &str, change: Change) -> Self {
        let mut params = Self::params(name, vec![HOST.into()]);
        let key = KeyPair::generate().unwrap();
        change(&mut params);
        Self { pem: params.signed_by(&key, &self.issuer()).unwrap().pem(), params, key }
    }

    fn issue_version_1(&self, change: Change) -> Self {
        self.issue_version_1_with(KeyPair::generate().unwrap(), change)
    }

    fn issue_version_1_with(&self, key: KeyPair, change: Change) -> Self {
        let mut params = Self::params("old", vec![]);
        change(&mut params);
        Self { pem: to_version_1(&params.signed_by(&key, &self.issuer()).unwrap(), &self.key), params, key }
    }

    /// Returns a revocation list of this issuer, in PEM.
    fn revoke(&self, revoked: &Self) -> String {
        let list = revocation_list([revoked.params.serial_number.clone().unwrap()]);
        list.signed_by(&self.issuer()).unwrap().pem().unwrap()
    }
}

impl TestPki {
    /// Writes a file with a new name.
    fn file(&self, text: &str) -> Option<PathBuf> {
        let (_, path) = tempfile::NamedTempFile::new_in(&self.folder).unwrap().keep().unwrap();
        fs::write(&path, text).unwrap();
        Some(path)
    }

    /// Returns options that present `custom`, and trust this PKI's authority.
    fn presenting(&self, custom: &Custom) -> TlsOptions {
        let cert_file = self.file(&custom.pem);
        let key_file = self.file(&custom.key.serialize_pem());
        TlsOptions { cert_file, key_file, ..self.client() }
    }

    /// Returns options that trust only the certificates in `pem`, and present this PKI's server certificate.
    fn trusting(&self, pem: &str) -> TlsOptions {
        TlsOptions { trusted_ca_file: self.file(pem), ..self.server() }
    }

    /// Checks in both TLS versions that a server accepts `client`, or refuses it for the expected reason.
    async fn check_client(&self, server: &TlsOptions, client: &Custom, expected: Result<(), &str>) {
        for version in VERSIONS {
            let acceptor = Acceptor::new(server, &only(version), &[]).unwrap();
            let (accepted, _) = shake(&acceptor, &connector(&self.presenting(client))).await;
            check_outcome(accepted.map_err(|error| error.to_string()), expected, version);
        }
    }

    /// Checks in both TLS versions that a client accepts `server`, or refuses it for the expected reason.
    async fn check_server(&self, client: &TlsOptions, server: &Custom, expected: Result<(), &str>) {
        for version in VERSIONS {
            let acceptor = Acceptor::new(&self.presenting(server), &only(version), &[]).unwrap();
            let (_, connected) = shake(&acceptor, &connector(client)).await;
            check_outcome(connected.map_err(|error| explain(&error)), expected, version);
        }
    }
}

fn check_outcome(outcome: Result<Stream, String>, expected: Result<(), &str>, version: &str) {
    match (outcome, expected) {
        (Ok(stream), Ok(())) => assert!(stream.certificate().is_some()),
        (Err(text), Err(reason)) => assert!(text.contains(reason), "{version}: {reason}: {text}"),
        (outcome, _) => panic!("{version}: expected {expected:?}, got {:?}", outcome.map(drop)),
    }
}

#[tokio::test]
async fn a_certificate_in_the_ca_file_is_accepted_while_it_is_valid_for_its_purpose() {
    let pki = TestPki::new();
    let for_any: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    let elsewhere: Change =
        |params| params.subject_alt_names = vec![SanType::DnsName("elsewhere.test".try_into().unwrap())];
    let usage = Err("extended key usage");
    let critical = Err("unknown critical extension");
    for (change, as_client, as_server) in [
        (UNCHANGED, Ok(()), Ok(())),
        (for_any, Ok(()), Ok(())),
        (FOR_CLIENTS, Ok(()), usage),
        (FOR_SERVERS, usage, Ok(())),
        (elsewhere, Ok(()), Err("not valid for name")),
        (UNKNOWN_CRITICAL_EXTENSION, critical, critical),
        (EXPIRED, Err("expired"), Err("expired")),
        (NOT_YET_VALID, Err("not valid yet"), Err("not valid yet")),
    ] {
        // The second one has no `CA:TRUE`, and its issuer is not trusted.
        for custom in [Custom::self_signed(change), Custom::self_signed(UNCHANGED).issue("leaf", change)] {
            let options = pki.trusting(&custom.pem);
            pki.check_client(&options, &custom, as_client).await;
            pki.check_server(&options, &custom, as_server).await;
        }
    }
}

#[tokio::test]
async fn only_an_authority_in_the_ca_file_can_sign_for_others() {
    let pki = TestPki::new();
    let refused = Err("not signed by");
    let cases: [(Change, _); 4] = [
        (UNCHANGED, Ok(())),
        (|params| params.is_ca = IsCa::ExplicitNoCa, refused),
        (|params| params.is_ca = IsCa::NoCa, refused),
        (|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature], refused),
    ];
    let other = Custom::self_signed(|params| params.distinguished_name.push(DnType::CommonName, "other"));
    for (change, expected) in cases {
        let user = Custom::self_signed(change);
        let forged = user.issue("root", UNCHANGED);
        for pem in [user.pem.clone(), format!("{}{}", user.pem, other.pem)] {
            pki.check_client(&pki.trusting(&pem), &forged, expected).await;
            pki.check_server(&pki.trusting(&pem), &forged, expected).await;
        }
    }
}

#[tokio::test]
async fn a_certificate_that_only_resembles_one_in_the_ca_file_is_refused() {
    let pki = TestPki::new();
    let trusted = Custom::self_signed(UNCHANGED);
    let options = pki.trusting(&trusted.pem);
    let same_key = KeyPair::from_pem(&trusted.key.serialize_pem()).unwrap();
    let other_serial = Custom::self_signed_with(same_key, |params| params.serial_number = Some(8.into()));
    let mut followed_by_trusted = Custom::self_signed(UNCHANGED);
    followed_by_trusted.pem += &trusted.pem;
    let forged = "of its authority is wrong";
    for (custom, reason) in [
        (Custom::self_signed(UNCHANGED), forged),
        (other_serial, "not signed by"),
        (followed_by_trusted, forged),
    ] {
        pki.check_client(&options, &custom, Err(reason)).await;
        pki.check_server(&options, &custom, Err(reason)).await;
    }
}

#[tokio::test]
async fn revocation_and_allowed_names_apply_to_a_certificate_in_the_ca_file() {
    let pki = TestPki::new();
    let custom = Custom::self_signed(UNCHANGED);
    let base = pki.trusting(&custom.pem);
    for (options, expected) in [
        (TlsOptions { crl_file: pki.file(&custom.revoke(&custom)), ..base.clone() }, Err("was revoked")),
        (TlsOptions { allowed_cn: vec!["self".into()], ..base.clone() }, Ok(())),
        (TlsOptions { allowed_cn: vec!["other".into()], ..base.clone() }, Err("allowed names")),
        (TlsOptions { allowed_hostname: vec![HOST.into()], ..base.clone() }, Ok(())),
        (TlsOptions { allowed_hostname: vec!["self".into()], ..base.clone() }, Err("allowed names")),
    ] {
        pki.check_client(&options, &custom, expected).await;
        pki.check_server(&options, &custom, expected).await;
    }
}

/// Returns an identity for rustls, without checking that the key belongs to the certificate.
fn unchecked_identity(protocol: &Protocol, pem: &str, key: &KeyPair) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let key = protocol.provider.key_provider.load_private_key(key).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()];
    Arc::new(CertifiedKey::new(chain, key).into())
}

/// Checks how a server with `options` treats a client that presents `pem` and signs with `key`.
async fn check_rustls_client(options: &TlsOptions, pem: &str, key: &KeyPair, expected: Result<(), &str>) {
    for version in VERSIONS {
        let protocol = only(version).parse().unwrap();
        let config = ClientConfig::builder_with_provider(Arc::clone(&protocol.provider))
            .with_protocol_versions(&protocol.versions)
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Verifier::accepting_any(&protocol.provider))
            .with_client_cert_resolver(unchecked_identity(&protocol, pem, key));
        let acceptor = acceptor(options);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let connect = TlsConnector::from(Arc::new(config)).connect(HOST.try_into().unwrap(), theirs);
        let (accepted, _) = tokio::join!(acceptor.accept(ours), connect);
        check_outcome(accepted.map_err(|error| error.to_string()), expected, version);
    }
}

/// Like [`check_rustls_client`], and then with client and server exchanged.
async fn check_both_sides(options: &TlsOptions, pem: &str, key: &KeyPair, expected: Result<(), &str>) {
    check_rustls_client(options, pem, key, expected).await;
    for version in VERSIONS {
        let protocol = only(version).parse().unwrap();
        let config = ServerConfig::builder_with_provider(Arc::clone(&protocol.provider))
            .with_protocol_versions(&protocol.versions)
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(unchecked_identity(&protocol, pem, key));
        let connector = connector(options);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let accept = TlsAcceptor::from(Arc::new(config)).accept(theirs);
        let (connected, _) = tokio::join!(connector.connect(ours, HOST), accept);
        check_outcome(connected.map_err(|error| explain(&error)), expected, version);
    }
}

#[tokio::test]
async fn a_certificate_is_refused_without_its_private_key() {
    let pki = TestPki::new();
    let authority = Custom::self_signed(UNCHANGED);
    let options = pki.trusting(&authority.pem);
    let other_key = KeyPair::generate().unwrap();
    let wrong = Err("signature of the other side or of its authority is wrong");
    check_both_sides(&options, &authority.pem, &authority.key, Ok(())).await;
    check_both_sides(&options, &authority.pem, &other_key, wrong).await;
    let old = authority.issue_version_1(UNCHANGED);
    check_rustls_client(&options, &old.pem, &old.key, Ok(())).await;
    check_rustls_client(&options, &old.pem, &other_key, wrong).await;
    let other_type = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    check_rustls_client(&options, &old.pem, &other_type, Err("unsupported key")).await;
}

#[tokio::test]
async fn a_version_1_client_certificate_is_accepted_if_a_trusted_authority_signed_it() {
    let pki = TestPki::new();
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
        let key = || KeyPair::generate_for(algorithm).unwrap();
        let authority = Custom::self_signed_with(key(), UNCHANGED);
        let same_name = || Custom::self_signed(UNCHANGED).pem;
        let options = pki.trusting(&[same_name(), authority.pem.clone(), same_name()].concat());
        pki.check_client(&options, &authority.issue_version_1_with(key(), UNCHANGED), Ok(())).await;
    }
    // The authority may be of version 1, too, and may itself be the client.
    let authority = Custom::self_signed(UNCHANGED).issue_version_1(UNCHANGED);
    let options = pki.trusting(&authority.pem);
    pki.check_client(&options, &authority.issue_version_1(UNCHANGED), Ok(())).await;
    pki.check_client(&options, &authority, Ok(())).await;
}

#[tokio::test]
async fn an_invalid_version_1_client_certificate_is_refused() {
    let pki = TestPki::new();
    let authority = Custom::self_signed(UNCHANGED);
    let base = pki.trusting(&authority.pem);
    let stranger = Custom::self_signed(|params| params.distinguished_name.push(DnType::CommonName, "other"));
    let intermediate =
        authority.issue("team", |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    let behind = |issuer: &Custom| {
        let custom = issuer.issue_version_1(UNCHANGED);
        Custom { pem: custom.pem + &issuer.pem, ..custom }
    };
    for (custom, reason) in [
        (authority.issue_version_1(EXPIRED), "expired"),
        (authority.issue_version_1(NOT_YET_VALID), "not valid yet"),
        (stranger.issue_version_1(UNCHANGED), "not signed by a trusted authority"),
        (behind(&Custom::self_signed(UNCHANGED)), "of its authority is wrong"),
        (behind(&authority.issue_version_1(UNCHANGED)), "may not sign"),
    ] {
        pki.check_client(&base, &custom, Err(reason)).await;
    }
    pki.check_client(&base, &behind(&intermediate), Ok(())).await;
    let with_extension = authority.issue_version_1(FOR_CLIENTS);
    check_rustls_client(&base, &with_extension.pem, &with_extension.key, Err("not X.509 version 3")).await;
    let old = authority.issue_version_1(UNCHANGED);
    for (options, expected) in [
        (TlsOptions { crl_file: pki.file(&authority.revoke(&old)), ..base.clone() }, Err("was revoked")),
        (TlsOptions { allowed_cn: vec!["old".into()], ..base.clone() }, Ok(())),
        (TlsOptions { allowed_cn: vec!["self".into()], ..base.clone() }, Err("allowed names")),
        (TlsOptions { allowed_hostname: vec!["old".into()], ..base.clone() }, Err("allowed names")),
    ] {
        pki.check_client(&options, &old, expected).await;
    }
}

#[tokio::test]
async fn the_issuer_of_a_version_1_certificate_must_be_allowed_to_sign_it() {
    let pki = TestPki::new();
    let constrained: Change = |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("example.test".into())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
    };
    let cases: [(Change, _); 10] = [
        (|params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign], Ok(())),
        (FOR_CLIENTS, Ok(())),
        (|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature], Err("may not sign")),
        (|params| params.is_ca = IsCa::ExplicitNoCa, Err("may not sign")),
        (|params| params.is_ca = IsCa::NoCa, Err("may not sign")),
        (constrained, Ok(())),
        (EXPIRED, Err("expired")),
        (NOT_YET_VALID, Err("not valid yet")),
        (FOR_SERVERS, Err("extended key usage")),
        (UNKNOWN_CRITICAL_EXTENSION, Err("unknown critical extension")),
    ];
    for (change, expected) in cases {
        let authority = Custom::self_signed(change);
        let old = authority.issue_version_1(UNCHANGED);
        pki.check_client(&pki.trusting(&authority.pem), &old, expected).await;
    }
}

#[tokio::test]
async fn a_server_can_present_a_version_1_certificate_but_it_covers_no_host() {
    let pki = TestPki::new();
    let authority = Custom::self_signed(UNCHANGED);
    let old = authority.issue_version_1(|params| params.distinguished_name.push(DnType::CommonName, HOST));
    let options = TlsOptions { trusted_ca_file: None, ..pki.presenting(&old) };
    let any = connector(&TlsOptions { auto_tls: true, ..TlsOptions::default() });
    for version in VERSIONS {
        shake(&Acceptor::new(&options, &only(version), &[]).unwrap(), &any).await.1.unwrap();
    }
    for trusted in [&authority, &old] {
        pki.check_server(&pki.trusting(&trusted.pem), &old, Err("not X.509 version 3")).await;
    }
    let text = refusal(&TlsOptions { key_file: Some(pki.server.key.clone()), ..options });
    assert!(text.contains("cannot be used together") && text.contains("has another key"), "{text}");
}

const AUTHORITY: Change = |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

#[tokio::test]
async fn a_revocation_applies_wherever_the_certificates_of_the_chain_are() {
    let root = Custom::self_signed(|params| params.serial_number = Some(1.into()));
    let upper = root.issue("upper", AUTHORITY);
    let lower = upper.issue("lower", AUTHORITY);
    for in_file in 0..=3 {
        let mut leaf = lower.issue("root", UNCHANGED);
        let pems = [&root, &upper, &lower, &leaf].map(|custom| custom.pem.clone());
        leaf.pem.extend(pems[..3].iter().skip(in_file + 1).cloned());
        for list in [root.revoke(&root), root.revoke(&upper), upper.revoke(&lower), lower.revoke(&leaf)] {
            let pki = TestPki::new();
            let crl_file = pki.authority.revoke(&[]);
            let options =
                TlsOptions { crl_file: Some(crl_file.clone()), ..pki.trusting(&pems[..=in_file].concat()) };
            let server = acceptor(&options);
            let client = connector(&options);
            let other = pki.presenting(&leaf);
            let (accepted, _client) = shake(&server, &connector(&other)).await;
            let (_server, connected) = shake(&acceptor(&other), &client).await;
            // An unusable key must not delay the revocation.
            fs::write(&pki.server.key, "damaged").unwrap();
            fs::write(&crl_file, list).unwrap();
            for mut stream in [accepted.unwrap(), connected.unwrap()] {
                assert_eq!(stream.read_u8().await.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
            }
            let as_client = shake(&server, &connector(&other)).await.0.unwrap_err().to_string();
            let as_server = explain(&shake(&acceptor(&other), &client).await.1.unwrap_err());
            assert!(
                as_client.contains("was revoked") && as_server.contains("was revoked"),
                "{as_client}, {as_server}"
            );
        }
    }
}

#[tokio::test]
async fn a_list_applies_however_it_spells_its_issuer() {
    let pki = TestPki::new();
    let mut root = Custom::self_signed(|params| params.distinguished_name.push(DnType::CommonName, "my ca"));
    let leaf = root.issue("leaf", |params| params.serial_number = Some(8.into()));
    for (name, expected) in [("My CA", Err("revoked")), ("my  ca", Err("revoked")), ("myca", Ok(()))] {
        root.params.distinguished_name.push(DnType::CommonName, name);
        let options = TlsOptions { crl_file: pki.file(&root.revoke(&leaf)), ..pki.trusting(&root.pem) };
        pki.check_client(&options, &leaf, expected).await;
    }
}

#[tokio::test]
async fn every_list_of_a_file_in_der_applies() {
    let pki = TestPki::new();
    let root = Custom::self_signed(|params| params.serial_number = Some(1.into()));
    let lists = [6, 7]
        .map(|serial| revocation_list([serial.into()]).signed_by(&root.issuer()).unwrap().der().to_vec());
    let options = TlsOptions { crl_file: pki.file(""), ..pki.trusting(&root.pem) };
    fs::write(options.crl_file.as_ref().unwrap(), lists.concat()).unwrap();
    pki.check_client(&options, &root.issue("bob", UNCHANGED), Err("was revoked")).await;
}

#[tokio::test]
async fn the_search_for_a_chain_is_bounded() {
    let pki = TestPki::new();
    let mut client = Custom::self_signed(UNCHANGED);
    client.pem.extend((0..30).map(|_| Custom::self_signed(UNCHANGED).pem));
    pki.check_client(&pki.server(), &client, Err("too many possible issuers")).await;
}

#[test]
fn the_error_for_an_unsupported_key_lists_the_supported_types() {
    let pki = TestPki::new();
    let text = refusal(&TlsOptions { key_file: pki.file(ED448_KEY), ..pki.server() });
    assert!(text.contains("unsupported type, use RSA with 2048") && text.contains("key-file="), "{text}");
}
