//! A variable that asks for protection takes effect, or the start is refused. Errors never repeat its value.

use folkmoot_server::config::{Config, Password, Secret};

use super::{Variables, is_yes};
use crate::serve::settings::{ResolvedConfig, Setting, VARIABLE_PREFIXES};

/// Bitnami's permission to start without a password.
pub const ALLOW_OPEN: &str = "ALLOW_NONE_AUTHENTICATION";

/// A variable asks for protection if its name has one of these words.
const PROTECTION_WORDS: &str =
    "AUTH AUTHENTICATION RBAC PASSWORD PASSWD PASS TLS SSL CERT CA CRL CIPHER CORS WHITELIST ENCRYPTION";
/// Words in the variables that Kubernetes adds for each service, such as `ETCD_TLS_SERVICE_HOST`.
const SERVICE_WORDS: &str = "SERVICE PORT";
/// Only affects the `etcdctl` calls in Bitnami's scripts.
const BITNAMI_CLIENT_FLAGS: &str = "ETCD_EXTRA_AUTH_FLAGS";
/// Settings that do nothing without a TLS listener. Each also exists with the prefix `peer-`.
const TLS_SETTINGS: [&str; 5] = ["cert-file", "auto-tls", "client-cert-auth", "trusted-ca-file", "ca-file"];

/// What the variables say about authentication. Unlike settings, they also apply beside a configuration file.
pub struct Login {
    root_password: Option<Password>,
    is_required: bool,
}

impl Login {
    /// Removes the root password and [`ALLOW_OPEN`] from `variables`.
    pub fn take(variables: &mut Variables) -> Result<Self, String> {
        let mut passwords = Vec::new();
        let mut is_mentioned = false;
        for prefix in VARIABLE_PREFIXES {
            let text = variables.remove(&format!("{prefix}ROOT_PASSWORD"));
            let file = variables.remove(&format!("{prefix}ROOT_PASSWORD_FILE"));
            is_mentioned |= text.is_some() || file.is_some();

            let text = text.filter(|text| !text.is_empty()).map(|text| Password::Text(Secret::new(text)));
            let file = file.filter(|file| !file.is_empty()).map(|file| Password::File(file.into()));
            // As in Bitnami's image, the file wins.
            passwords.extend(file.or(text));
        }
        if passwords.len() > 1 {
            return Err(
                "ETCD_ROOT_PASSWORD and FOLKMOOT_ROOT_PASSWORD are the same setting: use one of them".into(),
            );
        }

        // An empty password is usually a `${PASSWORD}` that nobody has set.
        let is_required = variables.remove(ALLOW_OPEN).map_or(is_mentioned, |value| !is_yes(&value));
        Ok(Self { root_password: passwords.pop(), is_required })
    }

    /// Sets the root password. Fails if authentication is required, but nothing enables it.
    pub fn apply(self, config: &mut Config) -> Result<(), String> {
        if self.is_required && self.root_password.is_none() && config.auth_file.is_none() {
            return Err(format!(
                "ETCD_ROOT_PASSWORD is empty or not set: set it, or allow anyone to connect with {ALLOW_OPEN}=yes"
            ));
        }
        config.root_password = self.root_password;
        Ok(())
    }
}

fn asks_for_protection(name: &str, value: &str) -> bool {
    let upper = name.to_ascii_uppercase();
    let has_any = |words: &str| words.split(' ').any(|word| upper.split('_').any(|part| part == word));
    let is_off = ["", "no", "off", "false", "f", "0"].iter().any(|off| value.eq_ignore_ascii_case(off));
    has_any(PROTECTION_WORDS) && !has_any(SERVICE_WORDS) && name != BITNAMI_CLIENT_FLAGS && !is_off
}

/// Fails if a variable asks for protection with a setting that has no effect in `chosen`.
pub fn check_settings(variables: &Variables, chosen: &ResolvedConfig) -> Result<(), String> {
    for (name, value) in variables.iter().filter(|(name, value)| asks_for_protection(name, value)) {
        let Some(setting) = Setting::find_variable(name) else { continue };
        let is_same = |used: &str| used == value.as_str() || (is_yes(used) && is_yes(value));
        if !chosen.value(setting.flag).is_some_and(is_same) {
            return Err(format!(
                "{name} has no effect beside a configuration file: move the setting into the file"
            ));
        }

        let (flag, urls, urls_flag) = match setting.flag.strip_prefix("peer-") {
            Some(flag) => (flag, &chosen.config.listen_peer_urls, "--listen-peer-urls"),
            None => (setting.flag, &chosen.config.listen_client_urls, "--listen-client-urls"),
        };
        let has_tls = urls.iter().any(|url| url.starts_with("https:") || url.starts_with("unixs:"));
        if TLS_SETTINGS.contains(&flag) && !has_tls {
            return Err(format!(
                "{name} has no effect without TLS: use https in {urls_flag}, or unset the variable"
            ));
        }
    }
    Ok(())
}

/// Fails if one of the `unknown` variables seems to ask for protection.
pub fn refuse_unknown(variables: &Variables, unknown: &[String]) -> Result<(), String> {
    match variables.iter().find(|(name, value)| unknown.contains(name) && asks_for_protection(name, value)) {
        Some((name, _)) => Err(format!(
            "{name} is not a setting, so it would protect nothing: unset it, and use ETCD_ROOT_PASSWORD or the TLS \
             settings in docs/server-settings.md"
        )),
        None => Ok(()),
    }
}
