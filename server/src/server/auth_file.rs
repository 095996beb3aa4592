//! `--auth-file`: users that exist, with authentication enabled, before a member accepts its first client.
//! `ETCD_ROOT_PASSWORD` stands for a file whose only user is root.
//!
//! Each start proposes only the changes that the cluster lacks. So members may start together, and a start completes the
//! work of one that has crashed. It sets a password or deletes a user only if the declaration has changed since this
//! member's last start. Other users and other roles never change.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folkmoot_core::auth::{Caller, Permission, ROOT, permission_type};
use folkmoot_core::codec::auth::{encode, permission_to_wire};
use folkmoot_core::command::Kind;
use folkmoot_core::error::Error;
use folkmoot_core::limits::USER_NAME_BYTES_MAX;
use folkmoot_proto::etcdserverpb as pb;
use serde::Deserialize;
use zeroize::Zeroizing;

use super::declared_users::DeclaredUsers;
use crate::auth::{PASSWORD_BYTES_MAX, Secret};
use crate::config::{Config, ConfigError, Password};
use crate::member::NodeHandle;
use crate::wire::{CallError, prefix_end};

const FILE_BYTES_MAX: usize = 1 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Separates the roles that the file owns from those of operators.
const ROLE_PREFIX: &str = "auth-file:";

/// A user, as the file describes it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Entry {
    password_file: PathBuf,
    #[serde(default)]
    read: Vec<String>,
    #[serde(default)]
    readwrite: Vec<String>,
}

struct User {
    name: String,
    password: Secret,
    permissions: Vec<Permission>,
}

/// The checked content of the file.
pub struct AuthFile {
    users: Vec<User>,
    /// Whether it lists all declared users. A root password says nothing about those of an earlier file.
    is_complete: bool,
}

impl AuthFile {
    /// Returns the users that `config` asks for, if any.
    ///
    /// # Errors
    /// As [`Self::load`], or the root password is invalid or given twice.
    pub fn of(config: &Config) -> Result<Option<Self>, ConfigError> {
        let password = match &config.root_password {
            None => return config.auth_file.as_deref().map(Self::load).transpose(),
            Some(_) if config.auth_file.is_some() => {
                Err("--auth-file sets it too: use one of them".to_owned())
            }
            Some(Password::Text(text)) => checked_password(text.expose()),
            // The path is left out, in case someone has put the password itself there.
            Some(Password::File(path)) => {
                read_password(path).map_err(|reason| format!("{reason}; variable=ETCD_ROOT_PASSWORD_FILE"))
            }
        };
        let password =
            password.map_err(|reason| ConfigError(format!("cannot use the root password: {reason}")))?;
        let root = User { name: ROOT.to_owned(), password, permissions: Vec::new() };
        Ok(Some(Self { users: vec![root], is_complete: false }))
    }

    /// Reads the file, and the passwords that it names.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The error repeats no value, which could be a password.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = read(path).map_err(|reason| invalid(path, &reason))?;
        let entries: BTreeMap<String, Entry> = serde_json::from_str(&text).map_err(|error| {
            let form = r#"{"USER": {"password-file": "FILE", "read": ["PREFIX"], "readwrite": ["PREFIX"]}}"#;
            invalid(path, &format!("expected {form}; line={} column={}", error.line(), error.column()))
        })?;
        if !entries.contains_key(ROOT) {
            return Err(invalid(path, "the user root is missing"));
        }

        let users = entries.into_iter().map(|(name, entry)| User::load(path, name, &entry));
        Ok(Self { users: users.collect::<Result<_, _>>()?, is_complete: true })
    }

    /// Returns once the users exist, and authentication is enabled on this member.
    ///
    /// # Errors
    /// Enabling authentication would lock the operator out. Nothing has changed then.
    pub async fn apply(&self, node: &NodeHandle) -> Result<(), String> {
        let lacks_password = node.authenticator().load().user(ROOT).is_some_and(|root| root.no_password);
        if lacks_password && !node.authenticator().is_enabled() {
            return Err(
                "cannot enable authentication: the user root exists without a password; start without \
                        --auth-file or ETCD_ROOT_PASSWORD, and run `user delete root`, or `auth enable` if \
                        root has a certificate"
                    .into(),
            );
        }

        while let Err(error) = self.try_apply(node).await {
            tracing::warn!(?error, "cannot set up authentication, retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Proposes the changes of users and permissions, and then enables authentication. It can be repeated after an error.
    async fn try_apply(&self, node: &NodeHandle) -> Result<(), CallError> {
        let dir = node.disk().data_dir();
        let earlier = DeclaredUsers::read(dir);
        let mut declared = earlier.clone();
        for user in &self.users {
            let hash = user.apply_password(node, earlier.hashes.get(&user.name)).await?;
            user.apply_role(node).await?;
            declared.hashes.insert(user.name.clone(), hash);
        }

        let is_removed =
            |name: &&String| self.is_complete && self.users.iter().all(|user| user.name != **name);
        for name in earlier.hashes.keys().filter(is_removed) {
            delete_user(node, name).await?;
            declared.hashes.remove(name);
        }
        if declared != earlier {
            declared.write(dir);
        }
        self.report_undeclared(node);

        if !node.authenticator().is_enabled() {
            propose(node, Kind::AuthEnable, pb::AuthEnableRequest {}).await?;
            tracing::info!("enabled authentication before accepting clients");
        }
        Ok(())
    }

    /// Warns of users from another version of the file, as after a restore. Deleting them could undo a newer file.
    fn report_undeclared(&self, node: &NodeHandle) {
        let state = node.authenticator().load();
        for name in state.roles().filter_map(|(role, _)| role.strip_prefix(ROLE_PREFIX)) {
            if state.user(name).is_some() && self.users.iter().all(|user| user.name != name) {
                tracing::warn!(
                    user = name,
                    "a user of another --auth-file still has access: declare it, or run `folkmoot user delete`"
                );
            }
        }
    }
}

impl User {
    /// Checks an entry of the auth file at `path`, and reads its password file.
    fn load(path: &Path, name: String, entry: &Entry) -> Result<Self, ConfigError> {
        if !(1..=USER_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(invalid(path, &format!("a name must have 1 to {USER_NAME_BYTES_MAX} bytes")));
        }

        // A role has one permission for each range, so `readwrite` replaces `read`.
        let mut kinds = BTreeMap::from_iter(entry.read.iter().map(|prefix| (prefix, permission_type::READ)));
        kinds.extend(entry.readwrite.iter().map(|prefix| (prefix, permission_type::READ_WRITE)));
        if kinds.keys().any(|prefix| prefix.is_empty()) {
            return Err(invalid(path, &format!("a prefix must not be empty; user={name}")));
        }
        if name == ROOT && !kinds.is_empty() {
            return Err(invalid(path, "root has all permissions: remove its prefixes"));
        }
        let permissions = kinds.into_iter().map(|(prefix, kind)| Permission {
            kind,
            key: Bytes::from(prefix.clone()),
            range_end: prefix_end(prefix.as_bytes()),
        });

        let file = &entry.password_file;
        let password = read_password(file).map_err(|reason| invalid(file, &reason))?;
        Ok(Self { name, password, permissions: permissions.collect() })
    }

    /// Adds the user, or sets its password if that isn't the one behind `earlier`, the hash from the last start. Returns
    /// the hash for the next start.
    async fn apply_password(&self, node: &NodeHandle, earlier: Option<&String>) -> Result<String, CallError> {
        let passwords = node.authenticator().passwords();
        let matches = |hash: &String| passwords.matches(self.password.clone(), hash.clone());
        let name = self.name.clone();

        let state = node.authenticator().load();
        let Some(stored) =
            state.user(&name).map(|user| String::from_utf8_lossy(&user.password.0).into_owned())
        else {
            let hash = passwords.hash(self.password.clone()).await?;
            let hashed_password = STANDARD.encode(&hash);
            propose(
                node,
                Kind::UserAdd,
                pb::AuthUserAddRequest { name, hashed_password, ..Default::default() },
            )
            .await?;
            return Ok(hash);
        };

        // Setting the same password again would end the user's logins.
        if matches(&stored).await? {
            return Ok(stored);
        }
        let is_changed = match earlier {
            Some(earlier) => !matches(earlier).await?,
            None => false,
        };
        let hash = match earlier {
            Some(earlier) if !is_changed => earlier.clone(),
            _ => passwords.hash(self.password.clone()).await?,
        };

        // A user without a password logs in by certificate, and the store keeps it that way.
        if !is_changed || state.user(&name).is_some_and(|user| user.no_password) {
            tracing::warn!(
                user = name,
                "the user keeps a password that differs from the declared one: declare a new one and restart, or run \
                 `folkmoot user passwd`"
            );
            return Ok(hash);
        }
        tracing::info!(user = name, "the declared password has changed, setting it");
        let hashed_password = STANDARD.encode(&hash);
        let request = pb::AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() };
        propose(node, Kind::UserChangePassword, request).await?;
        Ok(hash)
    }

    /// Proposes the parts that the cluster lacks: the user's role, its permissions, and the grant of the role.
    async fn apply_role(&self, node: &NodeHandle) -> Result<(), CallError> {
        let state = node.authenticator().load();
        let role = if self.name == ROOT { ROOT.to_owned() } else { format!("{ROLE_PREFIX}{}", self.name) };
        if !state.roles().any(|(name, _)| **name == *role) {
            propose(node, Kind::RoleAdd, pb::AuthRoleAddRequest { name: role.clone() }).await?;
        }
        if self.name != ROOT {
            self.set_permissions(node, &role).await?;
        }

        if !state.user(&self.name).is_some_and(|user| user.has_role(&role)) {
            let request = pb::AuthUserGrantRoleRequest { user: self.name.clone(), role };
            propose(node, Kind::UserGrantRole, request).await?;
        }
        Ok(())
    }

    /// Makes the role's permissions equal to those in the file. Grants before it revokes, so that watches on keys that
    /// stay permitted continue.
    async fn set_permissions(&self, node: &NodeHandle, role: &str) -> Result<(), CallError> {
        let before = node.authenticator().load().permissions(role)?;
        for missing in self.permissions.iter().filter(|permission| !before.contains(permission)) {
            let perm = Some(permission_to_wire(missing.clone()));
            let request = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
            propose(node, Kind::RoleGrantPermission, request).await?;
        }

        for Permission { key, range_end, .. } in before {
            if !self.permissions.iter().any(|wanted| wanted.key == key && wanted.range_end == range_end) {
                let request = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
                propose(node, Kind::RoleRevokePermission, request).await?;
            }
        }
        Ok(())
    }
}

/// Deletes a user that the file no longer has, with its role, unless another member has done so.
async fn delete_user(node: &NodeHandle, name: &str) -> Result<(), CallError> {
    let state = node.authenticator().load();
    let role = format!("{ROLE_PREFIX}{name}");
    // Without the role, it is a new user of that name.
    if state.user(name).is_some_and(|user| user.has_role(&role)) {
        tracing::info!(user = name, "the user was removed from --auth-file, deleting it");
        propose(node, Kind::UserDelete, pb::AuthUserDeleteRequest { name: name.to_owned() }).await?;
    }

    if state.roles().any(|(name, _)| **name == *role) {
        propose(node, Kind::RoleDelete, pb::AuthRoleDeleteRequest { role }).await?;
    }
    Ok(())
}

/// Proposes a change of users or roles. A change that is already made counts as a success.
async fn propose(node: &NodeHandle, kind: Kind, request: impl prost::Message) -> Result<(), CallError> {
    match node.propose(&Caller::Member, encode(kind, &request)).await {
        // Another member was faster.
        Err(CallError::Request(
            Error::UserAlreadyExist | Error::RoleAlreadyExist | Error::PermissionNotGranted,
        )) => Ok(()),
        result => result.map(drop),
    }
}

fn read_password(path: &Path) -> Result<Secret, String> {
    checked_password(read(path)?.trim_end_matches(['\r', '\n']))
}

fn checked_password(password: &str) -> Result<Secret, String> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(format!("a password must have 1 to {PASSWORD_BYTES_MAX} bytes"));
    }
    Ok(Secret::new(password.to_owned()))
}

fn read(path: &Path) -> Result<Zeroizing<String>, String> {
    let bytes = File::open(path).and_then(|file| folkmoot_text::read_bytes(file, FILE_BYTES_MAX));
    let bytes = Zeroizing::new(bytes.map_err(|error| error.to_string())?);
    let text = folkmoot_text::decode(&bytes).map_err(|error| error.to_string())?;
    Ok(Zeroizing::new(text.into_owned()))
}

fn invalid(path: &Path, reason: &str) -> ConfigError {
    ConfigError(format!("cannot use --auth-file: {reason}; path={}", path.display()))
}
