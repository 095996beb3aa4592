//! The content of `--issuers-file`, and its checks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use folkmoot_core::auth::ROOT;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};

use super::rules::Rule;
use crate::auth::managed::{NAME_RULE, TOKEN_LOGIN, is_valid_name};

/// Size limit of this file, and of those that it names.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Each issuer can keep a thread busy.
const ISSUERS_MAX: usize = 32;
const USERS_MAX_DEFAULT: usize = 1000;
/// The scope without which a provider issues no ID token.
const OPENID_SCOPE: &str = "openid";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    issuers: Vec<IssuerSettings>,
}

/// One entry of the file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct IssuerSettings {
    /// The name under which its subjects log in. It also begins the names of their users.
    pub name: String,
    /// The claim `iss` of its tokens.
    #[serde(rename = "issuer")]
    pub url: String,
    /// The claim `aud` of tokens for programs.
    pub audience: Option<String>,
    /// The client through which people log in, and so the claim `aud` of their tokens.
    pub client_id: Option<String>,
    /// Further audiences that this client's ID tokens may have, even if no claim `azp` says who requested them.
    #[serde(default)]
    pub trusted_audiences: BTreeSet<String>,
    /// The secret of this client, for a provider that requires one. Anyone can read it through the `Issuers` call.
    pub public_client_secret: Option<String>,
    /// Further parameters of this client's authorization URL.
    #[serde(default)]
    pub authorization_params: BTreeMap<String, String>,
    /// The scopes that this client requests.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// Whether the member asks the userinfo endpoint for the claims that a person's ID token lacks.
    #[serde(default)]
    pub userinfo: bool,
    /// The claim that names a user.
    #[serde(default = "default_user_claim")]
    pub user_claim: String,
    /// A file with the keys, instead of discovery.
    pub keys_file: Option<PathBuf>,
    /// The URL of the keys, instead of discovery.
    pub keys_url: Option<String>,
    /// Authorities of the issuer's certificate, instead of those of the system.
    pub ca_file: Option<PathBuf>,
    /// A token for the requests for keys. It is read again for each.
    pub bearer_token_file: Option<PathBuf>,
    /// Number of users with the same roles, above which a new subject replaces an idle one.
    #[serde(default = "default_max_users")]
    pub max_users: usize,
    pub(super) rules: Vec<Rule>,
}

fn default_scopes() -> Vec<String> {
    [OPENID_SCOPE, "email", "profile"].map(String::from).into()
}

fn default_user_claim() -> String {
    "sub".into()
}

fn default_max_users() -> usize {
    USERS_MAX_DEFAULT
}

/// Parses and checks the YAML or JSON of the file.
///
/// # Errors
/// The reason, with the name of the issuer or the position in the text.
pub fn parse_issuers(text: &[u8]) -> Result<Vec<IssuerSettings>, String> {
    // The flag may name a file of secrets by mistake, so the error quotes no lines.
    let content = serde_saphyr::from_slice(text).map_err(|error| error.without_snippet().to_string());
    let Content { issuers } = content?;
    if issuers.len() > ISSUERS_MAX {
        return Err(format!("it has more than {ISSUERS_MAX} issuers"));
    }

    let mut names = BTreeSet::new();
    for issuer in &issuers {
        issuer.check().map_err(|reason| format!("{reason}; issuer={:?}", issuer.name))?;
        if !names.insert(&issuer.name) {
            return Err(format!("two issuers have the same name; issuer={:?}", issuer.name));
        }
    }
    Ok(issuers)
}

impl IssuerSettings {
    /// Hashes the fields that decide who logs in, and with which roles. Each member may get the keys in its own way.
    pub(super) fn fingerprint(&self) -> [u8; 32] {
        let Self { name, url, audience, client_id, scopes, userinfo, user_claim, max_users, rules, .. } =
            self;
        let fields = serde_json::json!([
            name, url, audience, client_id, scopes, userinfo, user_claim, max_users, rules
        ]);
        let mut hash = Sha256::new_with_prefix(fields.to_string());
        // Without this field, the hash equals that of an earlier release, so a rolling upgrade shows no difference.
        if !self.trusted_audiences.is_empty() {
            hash.update(serde_json::json!(self.trusted_audiences).to_string());
        }
        hash.finalize().into()
    }

    /// Returns the roles of each rule, under a hash of the rule and of the fields that decide which tokens reach it.
    pub fn roles_by_rule(&self) -> BTreeMap<String, BTreeSet<String>> {
        let Self { url, audience, client_id, trusted_audiences, userinfo, user_claim, .. } = self;
        let entry = |rule: &Rule| {
            let fields =
                serde_json::json!([url, audience, client_id, trusted_audiences, userinfo, user_claim, rule]);
            (crate::auth::managed::digest(&fields.to_string()), rule.roles.iter().cloned().collect())
        };
        self.rules.iter().map(entry).collect()
    }

    fn check(&self) -> Result<(), String> {
        if !is_valid_name(&self.name) {
            return Err(NAME_RULE.into());
        }
        if [ROOT, TOKEN_LOGIN].contains(&self.name.as_str()) {
            return Err("this name is reserved, choose another".into());
        }

        if self.audience.is_none() && self.client_id.is_none() {
            return Err("set audience or client-id, so that tokens for other services do not log in".into());
        }
        let texts =
            [Some(&self.url), Some(&self.user_claim), self.audience.as_ref(), self.client_id.as_ref()];
        if texts.into_iter().flatten().any(String::is_empty) {
            return Err("issuer, user-claim, audience and client-id must not be empty".into());
        }
        if self.userinfo && self.client_id.is_none() {
            return Err("userinfo applies only to people, set client-id too".into());
        }
        if !self.trusted_audiences.is_empty() && self.client_id.is_none() {
            return Err("trusted-audiences applies only to people, set client-id too".into());
        }
        if !self.scopes.iter().any(|scope| scope == OPENID_SCOPE) {
            return Err(format!("scopes must include {OPENID_SCOPE}"));
        }
        if self.max_users == 0 {
            return Err("max-users must be at least 1".into());
        }
        self.check_client()?;
        self.check_source_of_keys()?;

        if self.rules.is_empty() {
            return Err("add a rule, because a subject without one cannot log in".into());
        }
        for (number, rule) in (1..).zip(&self.rules) {
            rule.check().map_err(|reason| format!("rule {number} {reason}"))?;
        }
        Ok(())
    }

    fn check_client(&self) -> Result<(), String> {
        let has_options = self.public_client_secret.is_some() || !self.authorization_params.is_empty();
        if has_options && self.client_id.is_none() {
            return Err(
                "public-client-secret and authorization-params apply only to people, set client-id too"
                    .into(),
            );
        }
        if self.public_client_secret.as_deref() == Some("") {
            return Err("public-client-secret is empty, fill it in or remove it".into());
        }
        for name in self.authorization_params.keys() {
            folkmoot_oidc::check_authorization_param(name).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn check_source_of_keys(&self) -> Result<(), String> {
        if self.keys_file.is_some() && (self.keys_url.is_some() || self.bearer_token_file.is_some()) {
            return Err("keys-file excludes keys-url and bearer-token-file, remove one".into());
        }

        let is_contacted = self.keys_file.is_none() || self.client_id.is_some();
        if is_contacted {
            folkmoot_oidc::check_url(&self.url).map_err(|error| format!("invalid issuer: {error}"))?;
        }
        if let Some(url) = &self.keys_url {
            folkmoot_oidc::check_url(url).map_err(|error| format!("invalid keys-url: {error}"))?;
        }
        Ok(())
    }
}

/// Reads a text file of bounded size. The error names its path.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let text = folkmoot_text::read_file(path, FILE_BYTES_MAX);
    text.map(String::into_bytes).map_err(|error| format!("cannot read {}: {error}", path.display()))
}
