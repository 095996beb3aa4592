//! The permissions that recipes need, for `role permit` and the console. `docs/guides/permissions.md` lists them.

use std::collections::BTreeMap;

use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::{CATALOG_PREFIX, environments};
use folkmoot_client::{Client, Error, Keys, Result};
use folkmoot_proto::authpb::Permission;
use folkmoot_proto::authpb::permission::Type;
use folkmoot_proto::etcdserverpb::{AuthRoleGetRequest, AuthRoleGrantPermissionRequest, ResponseHeader};
use serde::Deserialize;

/// The prefix, within the index of recipes, of the notes that apply to all subjects. Every role may read it.
pub const SHARED_PREFIX: &str = ".all/";

/// A use of a recipe, named like its option of `role permit`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum RecipePermission {
    /// Take a lock, and all locks below its name.
    Lock,
    /// Campaign in an election.
    Lead,
    /// Run a job.
    Job,
    /// Send and receive the messages of a queue.
    Queue,
    /// Own partitions of a group.
    Shards,
    /// Read and watch the leader of an election.
    Observe,
    /// Register and drain instances.
    Register,
    /// Resolve, watch and balance instances.
    Discover,
    /// Read and watch a configuration.
    Config,
    /// Read a configuration, and report the release in use.
    ConfigReport,
    /// Change a configuration.
    Publish,
}

impl RecipePermission {
    /// Checks the name of the recipe, service or configuration that the permission is for.
    ///
    /// # Errors
    /// The name would select other keys than intended, as `prod/$SERVICE` does with an unset variable.
    pub fn check(self, name: &str) -> std::result::Result<(), &'static str> {
        if matches!(self, Self::Register | Self::Discover) && Layout::of(name).is_of_framework() {
            return Err("a framework has its own keys, grant their prefix with role grant-permission");
        }
        if name.is_empty() || name.ends_with('/') {
            return Err("a name must not be empty or end with a slash");
        }
        Ok(())
    }

    /// Returns the prefixes that this permission needs for a name.
    fn prefixes(self, name: &str) -> Vec<(String, Type)> {
        let (folder, access) = match self {
            Self::Lock | Self::Lead | Self::Job | Self::Queue | Self::Shards => ("", Type::Readwrite),
            Self::Observe => ("", Type::Read),
            Self::Register => ("services/", Type::Readwrite),
            Self::Discover => ("services/", Type::Read),
            Self::Config | Self::ConfigReport => ("config/", Type::Read),
            Self::Publish => ("config/", Type::Readwrite),
        };

        let mut prefixes = vec![
            (format!("{folder}{name}/"), access),
            // The index holds the record of a recipe, and the notes of operators about any subject.
            (format!("{CATALOG_PREFIX}{folder}{name}/"), access),
            (format!("{CATALOG_PREFIX}{SHARED_PREFIX}"), Type::Read),
        ];
        if self == Self::ConfigReport {
            prefixes.push((format!("{folder}{name}/readers/"), Type::Readwrite));
        }
        prefixes
    }
}

/// Adds permissions to a role whose clients work in the environment of `client`, and put `key_prefix` before all keys.
/// Returns the header of the last response.
///
/// # Errors
/// A name is invalid, which changes nothing. Or a request fails: each prefix is one grant, and a repeated call adds the
/// missing ones.
pub async fn permit(
    client: &Client,
    role: &str,
    permissions: &[(RecipePermission, String)],
    key_prefix: &str,
) -> Result<Option<ResponseHeader>> {
    let key_prefix = environments::prefix_of(client.environment().unwrap_or_default())? + key_prefix;
    let mut needs_write = BTreeMap::<String, bool>::new();
    for (permission, name) in permissions {
        permission.check(name).map_err(Error::invalid)?;
        for (prefix, access) in permission.prefixes(name) {
            *needs_write.entry(format!("{key_prefix}{prefix}")).or_default() |= access != Type::Read;
        }
    }

    let mut grants: Vec<_> =
        needs_write.into_iter().map(|(prefix, writes)| (Keys::prefix(prefix).bounds(), writes)).collect();
    // Single keys, because all readers follow this range, and must not be able to add keys to it.
    for (_, name) in
        permissions.iter().filter(|(permission, _)| *permission == RecipePermission::ConfigReport)
    {
        for state in ["head.state", "head.state.rollout"] {
            let key = format!("{key_prefix}config/{name}/{state}");
            grants.push(((key.into(), Default::default()), true));
        }
    }

    let store = client.messages();
    let before = store.role_get(AuthRoleGetRequest { role: role.to_owned() }).await?;
    let mut header = before.header;
    for ((key, range_end), writes) in grants {
        // A grant replaces that of the same range, so a read must not take away the role's permission to write.
        let may_write = |granted: &Permission| {
            granted.key == key && granted.range_end == range_end && granted.perm_type() != Type::Read
        };
        let access = if writes || before.perm.iter().any(may_write) { Type::Readwrite } else { Type::Read };

        let perm = Some(Permission { perm_type: access.into(), key, range_end });
        let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
        header = store.role_grant_permission(request).await?.header;
    }
    Ok(header)
}
