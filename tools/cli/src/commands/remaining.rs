//! Lists what stays after a command has taken access away, and how to remove it. All of it goes to standard error.

use folkmoot_client::Client;
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::folkmootpb::RemainingAccessResponse;
use folkmoot_text::shell_word;

use super::remaining_leases::RemainingLeases;
use crate::context::Context;
use crate::conventions::conventions;
use crate::output::list::{printable, short};
use crate::output::note;

const GUIDE: &str = "docs/guides/revoking.md";
const ROOT_ROLE: &str = "root";
/// Begins the name of each role that `--auth-file` owns.
const DECLARED_ROLE_PREFIX: &str = "auth-file:";
/// Begins the name of an API token's user.
pub const TOKEN_USER_PREFIX: &str = "token:";
/// The most API tokens that are listed one by one.
const TOKENS_MAX: usize = 20;

/// A change that takes access away.
#[derive(Clone, Copy)]
pub enum Revocation<'a> {
    /// A user or an API token is deleted.
    User(&'a str),
    /// The API tokens with these users are revoked. The deletion of their role is a change of its own.
    TokensOfService(&'a [String]),
    Password(&'a str),
    RoleOfUser {
        user: &'a str,
        role: &'a str,
    },
    /// A role is deleted, or can no longer write some keys.
    Role(&'a str),
    /// A role loses its permission for this key and range end.
    Permission {
        role: &'a str,
        key: &'a [u8],
        range_end: &'a [u8],
    },
}

impl<'a> Revocation<'a> {
    /// Makes the change, and lists what stays if it succeeds. A failure to find that out doesn't fail the command.
    pub async fn run<T, E>(
        self,
        context: &Context,
        store: &Client,
        change: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if !conventions().lists_remaining_access {
            return change.await;
        }

        // These changes may end the caller's own login, so the list is made first.
        let (response, lines) = if self.is_about_credentials() {
            let lines = self.remaining(context, store).await;
            (change.await?, lines)
        } else {
            (change.await?, self.remaining(context, store).await)
        };

        let lines = lines.unwrap_or_else(|error| {
            vec![format!(
                "Leases, certificates and API tokens may stay, see {GUIDE}. Cannot list them: {}",
                error.message()
            )]
        });
        for line in lines {
            note(&printable(&line));
        }
        Ok(response)
    }

    fn is_about_credentials(self) -> bool {
        matches!(self, Self::User(_) | Self::TokensOfService(_) | Self::Password(_))
    }

    fn user(self) -> Option<&'a str> {
        match self {
            Self::User(user) | Self::Password(user) | Self::RoleOfUser { user, .. } => Some(user),
            Self::TokensOfService(_) | Self::Role(_) | Self::Permission { .. } => None,
        }
    }

    async fn remaining(self, context: &Context, store: &Client) -> folkmoot_client::Result<Vec<String>> {
        let is_enforced = store.auth().is_enabled().await?;
        let mut leases = RemainingLeases::default();
        if let Self::TokensOfService(users) = self {
            for user in users.iter().filter(|_| is_enforced) {
                let access = store.logins().remaining_access(user, false).await?;
                leases.add_confirmed(context, user, access).await;
            }
            return Ok(leases.lines(true));
        }

        // Nobody has access to lose.
        if !is_enforced {
            return Ok(vec!["Authentication is disabled, so every client can still do everything.".into()]);
        }
        let user = self.user().unwrap_or_default();
        let access = store.logins().remaining_access(user, !self.is_about_credentials()).await?;

        let mut lines = Vec::from_iter(self.credentials(&access));
        lines.extend(self.other_grants(store).await?);
        if self.ends_root_access(store).await? {
            lines.push(format!(
                "{user} had the role root, so the users and roles that it has created or changed stay: see \"After \
                 someone had root\" in {GUIDE}."
            ));
        }
        if self.user().is_some() {
            lines.extend(created_tokens(store, user).await?);
        }

        if self.is_about_credentials() {
            leases.add_confirmed(context, user, access).await;
        } else {
            leases.add(access);
        }
        lines.extend(leases.lines(matches!(self, Self::User(_)) && user.starts_with(TOKEN_USER_PREFIX)));
        Ok(lines)
    }

    /// Returns whether the change takes the role `root` from a user or an API token.
    async fn ends_root_access(self, store: &Client) -> folkmoot_client::Result<bool> {
        let roles = match self {
            Self::RoleOfUser { role, .. } => return Ok(role == ROOT_ROLE),
            Self::User(user) => match user.strip_prefix(TOKEN_USER_PREFIX) {
                Some(name) => {
                    let token = store.logins().tokens().await?.into_iter().find(|token| token.name == name);
                    token.map(|token| token.roles).unwrap_or_default()
                }
                // The change itself reports a missing user.
                None => store.auth().user_roles(user).await.unwrap_or_default(),
            },
            _ => return Ok(false),
        };
        Ok(roles.iter().any(|role| role == ROOT_ROLE))
    }

    /// Describes a credential that the change can't take back.
    fn credentials(self, access: &RemainingAccessResponse) -> Option<String> {
        let revoke = format!("To revoke it, list it in --client-crl-file: see {GUIDE}.");
        match self {
            Self::User(user) if !access.issuer.is_empty() => Some(format!(
                "{user} can log in again with a valid token of the issuer {}. To prevent that, change the rules of \
                 --issuers-file and restart the members.",
                access.issuer
            )),
            Self::User(user) if access.accepts_certificate => Some(format!(
                "A client certificate for {user} stays valid, and logs in if a user gets that name again. {revoke}"
            )),
            Self::Password(user) if access.has_no_password => Some(format!(
                "{user} still has no password, and its client certificate still logs in. {revoke}"
            )),
            Self::Password(user) if access.accepts_certificate => {
                Some(format!("A client certificate for {user} still logs in without the password. {revoke}"))
            }
            _ => None,
        }
    }

    /// Describes the roles, permissions and settings that may grant the same access, now or after a restart.
    async fn other_grants(self, store: &Client) -> folkmoot_client::Result<Vec<String>> {
        let mut lines = Vec::new();
        let declared = match self {
            Self::User(user) => {
                let role = format!("{DECLARED_ROLE_PREFIX}{user}");
                store.auth().roles().await?.contains(&role).then_some(user)
            }
            Self::TokensOfService(_) | Self::Password(_) => None,
            Self::RoleOfUser { user, role } => {
                let kept = store.auth().user_roles(user).await?;
                if !kept.is_empty() {
                    lines.push(format!("{user} keeps its other roles: {}", short(&kept.join(", "))));
                }
                role.strip_prefix(DECLARED_ROLE_PREFIX)
            }
            Self::Role(role) => role.strip_prefix(DECLARED_ROLE_PREFIX),
            Self::Permission { role, key, range_end } => {
                let revoked = Permission {
                    key: key.to_vec().into(),
                    range_end: range_end.to_vec().into(),
                    perm_type: 0,
                };
                let kept = store.auth().role_permissions(role).await?;
                if kept.iter().any(|kept| overlaps(&revoked, &kept.key, &kept.range_end)) {
                    lines.push(format!(
                        "Another permission of this role still covers some of these keys: folkmoot role get -- {}",
                        shell_word(role)
                    ));
                }
                role.strip_prefix(DECLARED_ROLE_PREFIX)
            }
        };

        lines.extend(declared.map(|user| {
            format!(
                "The next start of a member undoes this change, unless you also change {user} in --auth-file."
            )
        }));
        Ok(lines)
    }
}

/// Lists the API tokens that a user has created. They don't depend on their creator.
async fn created_tokens(store: &Client, user: &str) -> folkmoot_client::Result<Vec<String>> {
    let now = jiff::Timestamp::now().as_second();
    let mut tokens = store.logins().tokens().await?;
    tokens.retain(|token| {
        token.created_by.split('#').next() == user.split('#').next() && token.expires_at > now
    });
    if tokens.is_empty() {
        return Ok(Vec::new());
    }

    let mut lines = vec![format!("The API tokens that {user} has created stay valid. To revoke one:")];
    for token in tokens.iter().take(TOKENS_MAX) {
        let separator = if token.name.starts_with('-') { "-- " } else { "" };
        lines.push(format!("  folkmoot token revoke {separator}{}", shell_word(&token.name)));
    }
    if tokens.len() > TOKENS_MAX {
        lines.push(format!("  and {} more in `folkmoot token list`", tokens.len() - TOKENS_MAX));
    }
    Ok(lines)
}

/// Returns whether a permission shares a key with the range from `key` to `range_end`.
fn overlaps(permission: &Permission, key: &[u8], range_end: &[u8]) -> bool {
    let contains = |start: &[u8], end: &[u8], other: &[u8]| match end {
        b"" => other == start,
        b"\0" => other >= start,
        _ => start <= other && other < end,
    };
    contains(&permission.key, &permission.range_end, key) || contains(key, range_end, &permission.key)
}
