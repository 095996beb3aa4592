//! The settings, the keys and the tokens of a trusted issuer.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use folkmoot_server::auth::issuers::{IssuerSettings, KeySet, parse_issuers, verify_token};
use ring::digest::{SHA512, digest};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

const NOW: i64 = 1000;
const SETTINGS: &str = "issuers: [{name: k8s, issuer: i, audience: a, keys-file: f, \
                        rules: [{claims: {sub: 's*'}, roles: [r]}]}]";
const ACCESS_TOKEN: &str = "access";

struct Fixture {
    issuer: IssuerSettings,
    signer: Ed25519KeyPair,
    keys: KeySet,
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let signer = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "kid": "k", "x": URL_SAFE_NO_PAD.encode(signer.public_key()) });
    let keys = KeySet::parse(json!({ "keys": [key] }).to_string().as_bytes()).unwrap();
    let mut issuer = parse_issuers(SETTINGS.as_bytes()).unwrap().remove(0);
    issuer.userinfo = true;
    Fixture { issuer, signer, keys }
});

/// A signed token logs in only with the right claims, under a printable name of its issuer. No key set and no file of
/// issuers causes a panic.
///
/// The input has the header, the claims and a key set on one line each, and then a file of issuers.
pub fn issuer_token(data: &[u8]) {
    let Fixture { issuer, signer, keys } = &*FIXTURE;
    let mut lines = data.splitn(4, |byte| *byte == b'\n');
    let [header, claims, other_keys, other_issuers] =
        std::array::from_fn(|_| lines.next().unwrap_or_default());

    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signer.sign(signed.as_bytes())));
    assert!(verify_token(issuer, keys, &format!("{signed}."), None, NOW).is_err());

    check_as_userinfo(claims);

    if let Ok(other_keys) = KeySet::parse(other_keys) {
        let _ = verify_token(issuer, &other_keys, &token, None, NOW);
    }
    for other_issuer in parse_issuers(other_issuers).unwrap_or_default() {
        let _ = verify_token(&other_issuer, keys, &token, None, NOW);
    }

    let Ok(subject) = verify_token(issuer, keys, &token, None, NOW) else { return };
    let header: Value = serde_json::from_slice(header).unwrap();
    let claims: Value = serde_json::from_slice(claims).unwrap();
    assert!(keys.contains(&subject.key));
    assert!(header["alg"] == "EdDSA" || header["alg"] == "Ed25519");
    assert_eq!(claims["iss"], "i");
    assert!(claims["aud"] == "a" || claims["aud"].as_array().unwrap().contains(&json!("a")));
    assert!(folkmoot_oidc::claims::seconds(&claims["exp"]).unwrap() > NOW as f64);
    for name in subject.names {
        assert!(name.starts_with("k8s:s") && name.bytes().all(|byte| byte.is_ascii_graphic()));
        assert!(name.len() <= folkmoot_core::limits::USER_NAME_BYTES_MAX);
    }
}

/// The issuer's userinfo counts only for the token's subject, and replaces no signed claim.
fn check_as_userinfo(userinfo: &[u8]) {
    let Fixture { issuer, signer, keys } = &*FIXTURE;
    let hash = digest(&SHA512, ACCESS_TOKEN.as_bytes());
    let at_hash = URL_SAFE_NO_PAD.encode(&hash.as_ref()[..SHA512.output_len() / 2]);
    let claims = json!({ "iss": "i", "aud": "a", "sub": "s", "exp": NOW + 1, "at_hash": at_hash });
    let signed =
        [json!({ "alg": "EdDSA" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let password =
        format!("{signed}.{} {ACCESS_TOKEN}", URL_SAFE_NO_PAD.encode(signer.sign(signed.as_bytes())));

    let verdict = verify_token(issuer, keys, &password, Some(userinfo), NOW);

    let is_same_subject = serde_json::from_slice::<Value>(userinfo).is_ok_and(|claims| claims["sub"] == "s");
    assert_eq!(verdict.ok().map(|subject| subject.expires_at), is_same_subject.then_some(NOW + 1));
}
