//! The role and the credentials of one service, for `service add` and `service delete`.
//!
//! The role's name says which service and environment it's for, and a token belongs to the service whose role is its only
//! one. Nothing else is recorded, so an interrupted call can be repeated. etcd has no API tokens: there, the service gets
//! a user with the name of its role.

use std::time::Duration;

use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::{TOKEN_LOGIN, unique_number};
use folkmoot_client::{Client, Error, ErrorKind, Result};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::authpb::permission::Type;
use folkmoot_proto::etcdserverpb::{AuthRoleGetRequest, AuthRoleGrantPermissionRequest};
use folkmoot_proto::folkmootpb::ApiToken;

use crate::permissions::{self, RecipePermission};

const NAME_BYTES_MAX: usize = 63;
/// A token's name has at most 64 bytes, including the number that makes it unique.
const TOKEN_STEM_BYTES_MAX: usize = 56;
/// A user who may read this key gets the names of services, jobs and queues in a member's metrics.
const METRICS_KEY: &str = ".folkmoot/metrics";

/// What a service's role is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// It registers itself, discovers others, and has a configuration and keys of its own.
    Application,
    /// It registers and discovers all services and nodes of a registry namespace.
    Agent,
    /// It scrapes the members' metrics.
    Scraper,
}

/// A service in the environment of a client.
pub struct ServiceAccess<'a> {
    client: &'a Client,
    service: &'a str,
}

/// What a service logs in with.
pub struct Credentials {
    /// The name to log in with.
    pub user: String,
    /// The secret, which the store can't show again.
    pub password: String,
    /// `None` on etcd.
    pub token: Option<ApiToken>,
}

/// The credentials that a service has.
pub enum Existing {
    /// The tokens of the service, and the names of all tokens.
    Tokens {
        /// Includes those that have expired.
        own: Vec<ApiToken>,
        /// The names that a new token can't have.
        taken: Vec<String>,
    },
    /// The roles of the service's user on etcd; `None` if there's no such user.
    User(Option<Vec<String>>),
}

impl Existing {
    /// Returns the names of the credentials that still work.
    pub fn valid(&self) -> Vec<&str> {
        let now = jiff::Timestamp::now().as_second();
        match self {
            Self::Tokens { own, .. } => {
                own.iter().filter(|token| token.expires_at > now).map(|token| token.name.as_str()).collect()
            }
            Self::User(roles) => roles.iter().flatten().take(1).map(String::as_str).collect(),
        }
    }
}

impl<'a> ServiceAccess<'a> {
    /// Sends no request.
    ///
    /// # Errors
    /// `InvalidArgument` for a name that could reach the keys of another service.
    pub fn new(client: &'a Client, service: &'a str) -> Result<Self> {
        let is_valid = service.len() <= NAME_BYTES_MAX
            && service.starts_with(|first: char| first.is_ascii_alphanumeric())
            && service.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_valid {
            return Err(Error::invalid(format!(
                "invalid service, use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.', and begin with a letter \
                 or digit service={service:?}"
            )));
        }
        Ok(Self { client, service })
    }

    /// Returns the name of the role. Neither a service nor an environment has a slash, so no two services share it.
    pub fn role(&self) -> String {
        match self.client.environment() {
            Some(environment) => format!("service/{environment}/{}", self.service),
            None => format!("service/{}", self.service),
        }
    }

    /// Reads the service's credentials.
    ///
    /// # Errors
    /// `AlreadyExists` if the store is etcd, and the name of the user is taken by one with other roles.
    pub async fn existing(&self) -> Result<Existing> {
        let role = self.role();
        match self.client.logins().tokens().await {
            Ok(mut tokens) => {
                let taken = tokens.iter().map(|token| token.name.clone()).collect();
                tokens.retain(|token| token.roles == [role.as_str()]);
                return Ok(Existing::Tokens { own: tokens, taken });
            }
            Err(error) if error.kind() == ErrorKind::FailedPrecondition => {}
            Err(error) => return Err(error),
        }

        let auth = self.client.auth();
        if !auth.users().await?.contains(&role) {
            return Ok(Existing::User(None));
        }
        // An interrupted call may have left the user without a role.
        let roles = auth.user_roles(&role).await?;
        if roles.iter().any(|other| *other != role) {
            let text =
                "the service's user has other roles, revoke them first with `folkmoot user revoke-role`";
            return Err(Error::new(
                ErrorKind::AlreadyExists,
                format!("{text} user={role:?} roles={roles:?}"),
            ));
        }
        Ok(Existing::User(Some(roles)))
    }

    /// Creates the role unless it exists, and grants what the service needs to work in a registry namespace.
    pub async fn permit(&self, purpose: Purpose, namespace: &str) -> Result<()> {
        Layout::of(namespace).check()?;
        RecipePermission::Register.check(namespace).map_err(Error::invalid)?;

        let role = self.role();
        if self.has_role().await? {
            self.refuse_other_purpose(purpose).await?;
        } else {
            self.client.auth().role_add(&role).await?;
        }

        let service = self.service;
        let wanted = match purpose {
            Purpose::Application => vec![
                (RecipePermission::Register, format!("{namespace}/{service}")),
                (RecipePermission::Discover, namespace.to_owned()),
                (RecipePermission::ConfigReport, service.to_owned()),
                // This covers all names below, and the other recipes and plain keys need no more than a lock.
                (RecipePermission::Lock, format!("apps/{service}")),
            ],
            Purpose::Agent => vec![
                (RecipePermission::Register, namespace.to_owned()),
                (RecipePermission::Register, format!("{namespace}.nodes")),
            ],
            Purpose::Scraper => {
                // The metrics are about the whole cluster, so this key is in no environment.
                let key = METRICS_KEY.into();
                let perm = Some(Permission { perm_type: Type::Read.into(), key, ..Permission::default() });
                let request = AuthRoleGrantPermissionRequest { name: role, perm };
                return self.client.messages().role_grant_permission(request).await.map(drop);
            }
        };
        permissions::permit(self.client, &role, &wanted, "").await.map(drop)
    }

    /// Fails if the role was created for something else, because its tokens would silently get more permissions.
    async fn refuse_other_purpose(&self, purpose: Purpose) -> Result<()> {
        let granted = self.client.messages().role_get(AuthRoleGetRequest { role: self.role() }).await?.perm;
        let own_keys = format!("apps/{}/", self.service);
        let marks = [
            (Purpose::Application, own_keys.as_str()),
            (Purpose::Agent, ".nodes/"),
            (Purpose::Scraper, METRICS_KEY),
        ];
        let is_granted =
            |mark: &str| granted.iter().any(|permission| permission.key.ends_with(mark.as_bytes()));
        let purposes =
            Vec::from_iter(marks.iter().filter(|(_, mark)| is_granted(mark)).map(|(purpose, _)| *purpose));
        match purposes.first() {
            Some(other) if !purposes.contains(&purpose) => Err(Error::new(
                ErrorKind::AlreadyExists,
                format!(
                    "the service was added for another purpose; use the same flags as then, or another name service={:?} \
                     purpose={}",
                    self.service,
                    format!("{other:?}").to_lowercase()
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Creates a token that lasts for `ttl`, beside the existing ones. On etcd, replaces the user's password.
    pub async fn issue(&self, existing: &Existing, ttl: Duration) -> Result<Credentials> {
        let role = self.role();
        let roles_of_user = match existing {
            Existing::User(roles) => roles,
            Existing::Tokens { taken, .. } => {
                let name = token_name(self.service, self.client.environment(), taken);
                let created = self.client.logins().create_token(&name, vec![role], ttl).await?;
                return Ok(Credentials {
                    user: TOKEN_LOGIN.into(),
                    password: created.secret,
                    token: created.token,
                });
            }
        };

        let auth = self.client.auth();
        let password = format!("{:032x}", unique_number());
        match roles_of_user {
            Some(_) => auth.user_change_password(&role, &password).await?,
            None => auth.user_add(&role, Some(&password)).await?,
        }
        auth.user_grant_role(&role, &role).await?;
        Ok(Credentials { user: role, password, token: None })
    }

    /// Deletes the credentials and the role, but no key. Returns false if there were none.
    pub async fn delete(&self) -> Result<bool> {
        let role = self.role();
        let existing = self.existing().await?;
        match &existing {
            Existing::Tokens { own, .. } => {
                for token in own {
                    self.client.logins().revoke_token(&token.name).await?;
                }
            }
            Existing::User(Some(_)) => self.client.auth().user_delete(&role).await?,
            Existing::User(None) => {}
        }

        // The role goes last, because it's all that ties a token to the service.
        let has_role = self.has_role().await?;
        if has_role {
            self.client.auth().role_delete(&role).await?;
        }
        Ok(has_role || matches!(existing, Existing::User(Some(_))))
    }

    async fn has_role(&self) -> Result<bool> {
        Ok(self.client.auth().roles().await?.contains(&self.role()))
    }
}

/// Returns a valid name that isn't `taken`, such as `shop.prod` or `shop.prod.2`.
fn token_name(service: &str, environment: Option<&str>, taken: &[String]) -> String {
    let mut stem =
        environment.map_or(service.to_owned(), |name| format!("{service}.{name}")).replace('_', "-");
    stem.truncate(TOKEN_STEM_BYTES_MAX);

    let numbered = (2..=taken.len() + 1).map(|number| format!("{stem}.{number}"));
    let mut names = std::iter::once(stem.clone()).chain(numbered);
    names.find(|name| !taken.contains(name)).expect("there are more candidates than taken names")
}
