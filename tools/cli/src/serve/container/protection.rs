//! A flag or variable that asks for protection takes effect, or the start is refused. Errors never repeat its value.

use std::path::Path;

use folkmoot_server::config::{Config, Password, Secret, ServiceUrl};

use super::names::{self, Protection};
use super::volumes::has_member;
use super::{Variables, has_prefix, is_yes};
use crate::settings::{ResolvedConfig, SETTINGS, Setting, SettingValue, VARIABLE_PREFIXES};

/// Bitnami's permission to start without a password.
pub const ALLOW_OPEN: &str = "ALLOW_NONE_AUTHENTICATION";

/// Settings that do nothing without a TLS listener for clients, or with the prefix `peer-` for peers.
const TLS_SETTINGS: [&str; 12] = [
    "cert-file",
    "key-file",
    "auto-tls",
    "client-cert-auth",
    "trusted-ca-file",
    "ca-file",
    "client-crl-file",
    "crl-file",
    "client-cert-allowed-cn",
    "cert-allowed-cn",
    "client-cert-allowed-hostname",
    "cert-allowed-hostname",
];

/// What the variables say about authentication. Unlike settings, they also apply beside a configuration file.
pub struct Login {
    root_password: Option<Password>,
    has_password_variable: bool,
    empty_auth_file_variable: Option<String>,
    /// The value of [`ALLOW_OPEN`], if it is set.
    allows_open: Option<bool>,
}

impl Login {
    /// Removes the root password and [`ALLOW_OPEN`] from `variables`.
    pub fn take(variables: &mut Variables) -> Result<Self, String> {
        let mut passwords = Vec::new();
        let mut has_password_variable = false;
        for prefix in VARIABLE_PREFIXES {
            let text = variables.remove(&format!("{prefix}ROOT_PASSWORD"));
            let file = variables.remove(&format!("{prefix}ROOT_PASSWORD_FILE"));
            has_password_variable |= text.is_some() || file.is_some();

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

        let mut auth_file_names = VARIABLE_PREFIXES.iter().map(|prefix| format!("{prefix}AUTH_FILE"));
        Ok(Self {
            root_password: passwords.pop(),
            has_password_variable,
            empty_auth_file_variable: auth_file_names
                .find(|name| variables.get(name).is_some_and(String::is_empty)),
            allows_open: variables.remove(ALLOW_OPEN).map(|value| is_yes(&value)),
        })
    }

    /// Sets the root password. Fails if authentication is required, but nothing enables it.
    pub fn apply(self, chosen: &mut ResolvedConfig) -> Result<(), String> {
        // An empty password or path is usually a `${VARIABLE}` that nobody has set.
        let empty_setting = (chosen.value("auth-file") == Some("")).then(|| "--auth-file".to_owned());
        let empty_setting = empty_setting.or(self.empty_auth_file_variable);
        let is_mentioned = self.has_password_variable || empty_setting.is_some();

        // The variable overrides the password of a cluster file.
        let root_password = self.root_password.or(chosen.config.root_password.take());
        let has_login = root_password.is_some() || chosen.config.auth_file.is_some();
        if !has_login && !self.allows_open.unwrap_or(!is_mentioned) {
            let setting = empty_setting.as_deref().unwrap_or("ETCD_ROOT_PASSWORD");
            return Err(format!(
                "{setting} is empty or not set: set it, or allow anyone to connect with {ALLOW_OPEN}=yes"
            ));
        }
        chosen.config.root_password = root_password;
        Ok(())
    }
}

/// Fails if a configuration file overrides a flag that asks for protection, or that names the data.
pub fn check_flags(flags: &[SettingValue], chosen: &ResolvedConfig) -> Result<(), String> {
    for SettingValue { source, setting, value } in flags.iter().filter(|_| chosen.file.is_some()) {
        let variable = format!("ETCD_{}", setting.flag.to_uppercase().replace('-', "_"));
        let hides_data = setting.flag == "data-dir"
            && has_member(Path::new(value))
            && !has_member(&chosen.config.data_dir);
        if hides_data || (asks_for_protection(&variable, value) && !setting.is_default(value)) {
            check_is_used(source, setting, value, chosen)?;
        }
    }
    Ok(())
}

fn asks_for_protection(variable: &str, value: &str) -> bool {
    // A switch that is off has its default.
    !names::is_off(value) && names::asks_for(variable, value).is_some()
}

fn check_is_used(
    source: &str,
    setting: &Setting,
    value: &str,
    chosen: &ResolvedConfig,
) -> Result<(), String> {
    if chosen.value(setting.flag).is_some_and(|used| used == value || (is_yes(used) && is_yes(value))) {
        return Ok(());
    }
    Err(format!("{source} has no effect beside a configuration file: move the setting into the file"))
}

/// Fails if a variable asks for protection with a setting that has no effect in `chosen`.
pub fn check_settings(variables: &Variables, chosen: &ResolvedConfig) -> Result<(), String> {
    for (name, value) in variables {
        let Some(setting) = Setting::find_variable(name) else { continue };
        if !asks_for_protection(name, value) {
            continue;
        }

        check_is_used(name, setting, value, chosen)?;
        if let Some(urls_flag) = listener_without_tls(setting.flag, &chosen.config) {
            return Err(format!(
                "{name} has no effect without TLS: use https in {urls_flag}, or unset the variable"
            ));
        }
    }
    Ok(())
}

/// Fails if a TLS setting has no TLS listener, or another listener bypasses the check of certificates.
pub fn check_listeners(chosen: &ResolvedConfig) -> Result<(), String> {
    for setting in SETTINGS {
        let Some(urls_flag) = listener_without_tls(setting.flag, &chosen.config) else { continue };
        if chosen.value(setting.flag).is_none_or(|value| value.is_empty() || names::is_off(value)) {
            continue;
        }

        let flag = setting.flag;
        return Err(format!(
            "--{flag} has no effect without TLS: use https in {urls_flag}, or remove the setting"
        ));
    }

    let config = &chosen.config;
    let guarded = [
        ("client-cert-auth", "--listen-client-urls", &config.listen_client_urls),
        ("client-cert-auth", "--listen-client-http-urls", &config.listen_client_http_urls),
        ("peer-client-cert-auth", "--listen-peer-urls", &config.listen_peer_urls),
    ];
    for (flag, urls_flag, urls) in guarded {
        if chosen.value(flag).is_some_and(is_yes)
            && let Some(url) = urls.iter().find(|url| is_open_by_mistake(url, urls))
        {
            return Err(format!(
                "--{flag} does not guard a listener without TLS: use https in {urls_flag}, or listen on 127.0.0.1; \
                 url={url}"
            ));
        }
    }
    Ok(())
}

/// Returns whether other machines reach `url` without TLS. A port that has both schemes is changing to TLS on purpose.
fn is_open_by_mistake(url: &str, all: &[String]) -> bool {
    let Some(address) = url.strip_prefix("http://") else { return false };
    let ip = ServiceUrl::parse(url).ok().and_then(|url| url.bind_ip());
    ip.is_some_and(|ip| !ip.is_loopback()) && !all.contains(&format!("https://{address}"))
}

/// If `flag` needs a TLS listener and has none, returns the flag of the listeners.
fn listener_without_tls(flag: &str, config: &Config) -> Option<&'static str> {
    let has_tls =
        |urls: &[String]| urls.iter().any(|url| url.starts_with("https:") || url.starts_with("unixs:"));
    if let Some(flag) = flag.strip_prefix("peer-") {
        return (TLS_SETTINGS.contains(&flag) && !has_tls(&config.listen_peer_urls))
            .then_some("--listen-peer-urls");
    }

    // A certificate may be meant for the other listeners alone. A check of clients must also guard the keys.
    let is_certificate = matches!(flag, "cert-file" | "key-file" | "auto-tls");
    let others_have_tls = has_tls(&config.listen_metrics_urls) || has_tls(&config.listen_client_http_urls);
    let has_effect = has_tls(&config.listen_client_urls) || (is_certificate && others_have_tls);
    (TLS_SETTINGS.contains(&flag) && !has_effect).then_some("--listen-client-urls")
}

/// Fails if a variable that is not a setting seems to ask for protection that `chosen` may lack.
pub fn refuse_unknown(
    variables: &Variables,
    chosen: &ResolvedConfig,
    is_in_image: bool,
) -> Result<(), String> {
    let has_login = chosen.config.root_password.is_some() || chosen.config.auth_file.is_some();
    for (name, value) in variables {
        let is_unknown = !has_prefix(name) || chosen.unknown_variables.contains(name);
        // On a host, clients share the environment. In a container, a variable can only be meant for the server.
        if !is_unknown || !(is_in_image || names::is_for_server(name)) {
            continue;
        }

        let advice = match names::asks_for(name, value) {
            Some(Protection::Login) if !has_login => "set ETCD_ROOT_PASSWORD to enable authentication",
            Some(Protection::Other) => "look up the right name in docs/reference/server-settings.md",
            _ => continue,
        };
        return Err(format!("{name} is not a setting, so it would protect nothing: unset it, and {advice}"));
    }
    Ok(())
}
