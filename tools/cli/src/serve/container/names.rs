//! Decides from a variable's name whether it asks for protection, even if it's misspelled or made up.

use similar::{Algorithm, capture_diff_slices, diff_ratio};

use super::is_yes;
use super::protection::ALLOW_OPEN;
use crate::settings::SETTINGS;

// Each list has parts of names. An underscore also matches the start or the end of a name.
const LOGIN_PARTS: &str = "_PASS PASS_ PASSW PASW PSW PWD PW_ SECRET _CRED AUTH_ AUTHE AUTHN AUTHZ AUTHORI LOGIN RBAC _ACL JWT ANONYM";
const OTHER_PARTS: &str =
    "TLS _SSL SSL_ HTTPS CERT CRT _PEM_ _CA_ CRL KEY_FILE BACKUP_KEY CIPHER ENCRYPT _SECUR CORS WHITELIST";
/// With one of these, "yes" turns protection off, as in `ETCD_DISABLE_AUTH`.
const NEGATING_PARTS: &str = "_ALLOW_ _NO_ _DISABLE _SKIP_ INSECURE ANONYM";
/// Tells a server's variable, such as `ETCD_ROOT_PWD`, from a client's, such as `ETCD_PASSWORD`.
const SERVER_PARTS: &str = "_ROOT _ADMIN AUTH RBAC _PEER_ _SERVER_ _ENABLE _REQUIRE";

const OFF_VALUES: [&str; 7] = ["no", "off", "false", "f", "0", "none", "disabled"];
/// Only affects the `etcdctl` calls in Bitnami's scripts.
const BITNAMI_CLIENT_FLAGS: &str = "ETCD_EXTRA_AUTH_FLAGS";
/// Similarity, from 0 to 1, at which a name counts as a misspelling. `ETCD_AUTO_TSL` just reaches it.
const MISSPELLING_SIMILARITY: f32 = 0.9;

/// What a variable asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Clients must log in.
    Login,
    /// TLS, encryption, or any particular setting.
    Other,
}

/// Returns the protection that a variable asks for, if any.
pub fn asks_for(name: &str, value: &str) -> Option<Protection> {
    let is_off = if has_part(name, NEGATING_PARTS) { is_yes(value) } else { is_off(value) };
    if value.is_empty() || is_off || name == BITNAMI_CLIENT_FLAGS || is_service_address(name, value) {
        None
    } else if has_part(name, OTHER_PARTS) || resembles_setting(name) {
        Some(Protection::Other)
    } else if has_part(name, LOGIN_PARTS) || resembles_login(name) {
        Some(Protection::Login)
    } else {
        None
    }
}

/// Returns whether a value turns a switch off.
pub fn is_off(value: &str) -> bool {
    OFF_VALUES.iter().any(|off| value.eq_ignore_ascii_case(off))
}

/// Returns whether a name suggests a server's setting rather than a client's.
pub fn is_for_server(name: &str) -> bool {
    has_part(name, SERVER_PARTS) || resembles_setting(name) || resembles_login(name)
}

/// Returns whether a name is close to one of Bitnami's two variables for authentication.
pub fn resembles_login(name: &str) -> bool {
    resembles(name, "ETCD_ROOT_PASSWORD") || resembles(name, ALLOW_OPEN)
}

/// Returns whether a name is close to the variable of a setting that protects.
fn resembles_setting(name: &str) -> bool {
    let mut variables = SETTINGS.iter().map(|setting| format!("ETCD_{}", setting.flag));
    let protects = |variable: &str| has_part(variable, LOGIN_PARTS) || has_part(variable, OTHER_PARTS);
    variables.any(|variable| protects(&variable) && resembles(name, &variable))
}

fn resembles(name: &str, known: &str) -> bool {
    let letters = |name: &str| normalize(name).replace("_FOLKMOOT_", "ETCD").replace('_', "").into_bytes();
    let name = letters(name);
    let known = letters(known);
    let changes = capture_diff_slices(Algorithm::Myers, &known, &name);
    diff_ratio(&changes, known.len(), name.len()) >= MISSPELLING_SIMILARITY
}

fn has_part(name: &str, parts: &str) -> bool {
    let name = normalize(name);
    parts.split(' ').any(|part| name.contains(part))
}

/// Returns the name in upper case, with underscores between its words and at both ends.
fn normalize(name: &str) -> String {
    let words = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    format!("_{}_", words.to_ascii_uppercase())
}

/// Returns whether Kubernetes has added this variable for a service, which may have a name like `etcd-tls`.
fn is_service_address(name: &str, value: &str) -> bool {
    let is_link = name.ends_with("_PORT") && value.contains("://");
    let has_port_number =
        name.split("_PORT_").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    is_link || has_port_number || has_part(name, "_SERVICE_HOST_ _SERVICE_PORT_")
}
