//! JSON Web Tokens.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use folkmoot_server::auth::{Algorithm, Jwt, JwtOptions};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair};
use serde_json::Value;

use crate::input::Input;

const SECRET: &str = "secret of the fuzz target";

/// One entry per algorithm: the algorithm, its verifier, and a valid token.
static VERIFIERS: LazyLock<[(Algorithm, Jwt, String); 3]> = LazyLock::new(|| {
    let random = SystemRandom::new();
    let pem =
        |key| format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", STANDARD.encode(key));
    let keys = [
        (Algorithm::Hs256, SECRET.to_owned()),
        (
            Algorithm::Es256,
            pem(EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random).unwrap()),
        ),
        (Algorithm::EdDsa, pem(Ed25519KeyPair::generate_pkcs8(&random).unwrap())),
    ];
    keys.map(|(algorithm, key)| {
        // The key stays in use after its file is deleted.
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, key).unwrap();
        let private_key = Some(file.path().into());
        let ttl = Duration::from_secs(1 << 30);
        let jwt =
            Jwt::load(JwtOptions { algorithm, private_key, public_key: None, more_keys: None, ttl }).unwrap();
        let token = jwt.sign("ann", 1, None).unwrap();
        assert!(jwt.verify(&token).is_some());
        (algorithm, jwt, token)
    })
});

/// Checks that a forged or modified token is never accepted. A correctly signed token is accepted only with the
/// configured algorithm, before it expires, and for the user that it names.
pub fn auth_token(data: &[u8]) {
    let mut input = Input(data);
    let (algorithm, jwt, genuine) = &VERIFIERS[usize::from(input.byte()) % VERIFIERS.len()];
    let choice = input.byte() % 4;
    let mut lines = input.0.splitn(3, |byte| *byte == b'\n');
    let [header, claims, signature] = std::array::from_fn(|_| lines.next().unwrap_or_default());
    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let verify = |signature: &[u8]| jwt.verify(&format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)));
    match choice {
        0 => assert_eq!(verify(signature), None),
        1 => {
            let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
            let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
            let Some((identity, _)) = verify(hmac::sign(&key, signed.as_bytes()).as_ref()) else { return };
            let [header, claims] =
                [header, claims].map(|part| serde_json::from_slice::<Value>(part).unwrap());
            assert_eq!((*algorithm, header["alg"].as_str()), (Algorithm::Hs256, Some("HS256")));
            assert_eq!(claims["username"], *identity.name);
            assert!(claims["exp"].as_f64().unwrap() > now as f64, "expired token accepted");
        }
        2 => {
            let mut token = genuine.clone();
            let start = input.below(token.len() + 1);
            let end = start + input.below(token.len() - start + 1);
            token.replace_range(start..end, &String::from_utf8_lossy(input.0));
            assert_eq!(jwt.verify(&token).is_some(), token == *genuine, "{token}");
        }
        _ => {
            let revision = input.number(200).cast_unsigned().max(1);
            let user = String::from_utf8_lossy(input.0);
            let token = jwt.sign(&user, revision, None).unwrap();
            // Coverage guidance would never lead the fuzzer to valid claims with a bad signature, so build those
            // explicitly.
            let (valid, own) = token.rsplit_once('.').unwrap();
            for forged in ["", &own[..16], &"A".repeat(own.len()), &URL_SAFE_NO_PAD.encode(signature)] {
                assert_eq!(jwt.verify(&format!("{valid}.{forged}")), None);
            }
            let (identity, _) = jwt.verify(&token).expect("own token");
            assert_eq!((&*identity.name, identity.revision), (&*user, revision));
        }
    }
}
