//! Authentication and authorization: users, roles and permissions.

use bytes::Bytes;
use folkmoot_proto::authpb;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_client::AuthClient;
use tonic::transport::Channel;

use crate::client::Client;
use crate::error::Result;
use crate::kv::Keys;
use crate::messages::Messages;
use crate::transport::CallOptions;

fn stub(channel: Channel) -> AuthClient<Channel> {
    AuthClient::new(channel)
}

/// Kind of access that a permission grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum Access {
    /// Read the keys.
    Read,
    /// Put and delete the keys.
    Write,
    /// Read, put and delete the keys.
    ReadWrite,
}

/// Access of a role to one key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Permission {
    /// Kind of access.
    pub access: Access,
    /// The key, or the first key of the range.
    pub key: Bytes,
    /// End of the range, exclusive. Empty for a single key, `\0` for no upper bound.
    pub range_end: Bytes,
}

impl From<authpb::Permission> for Permission {
    fn from(permission: authpb::Permission) -> Self {
        let access = match permission.perm_type() {
            authpb::permission::Type::Read => Access::Read,
            authpb::permission::Type::Write => Access::Write,
            authpb::permission::Type::Readwrite => Access::ReadWrite,
        };
        Self { access, key: permission.key, range_end: permission.range_end }
    }
}

macro_rules! messages {
    ($($safety:ident $method:ident($request:ident) -> $response:ident;)*) => {
        impl Messages {
            $(
                /// See [`Auth`].
                pub async fn $method(&self, message: pb::$request) -> Result<pb::$response> {
                    let rpc = |channel, request| async move { stub(channel).$method(request).await };
                    self.connections()?.unary(CallOptions::$safety(), message, rpc).await
                }
            )*
        }
    };
}

messages! {
    once authenticate(AuthenticateRequest) -> AuthenticateResponse;
    once auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    once auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    read auth_status(AuthStatusRequest) -> AuthStatusResponse;
    once user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    read user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    read user_list(AuthUserListRequest) -> AuthUserListResponse;
    once user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    once user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    once user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    once user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    once role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    read role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    read role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    once role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    once role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    once role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}

/// Manages the users, roles and permissions of the store.
///
/// The client's [namespace](Client::namespace) prefix is not applied to keys here.
///
/// # Errors
/// Calls return [`AlreadyExists`](crate::ErrorKind::AlreadyExists) for a user or role that exists already,
/// [`NotFound`](crate::ErrorKind::NotFound) for one that does not exist, and
/// [`Ambiguous`](crate::ErrorKind::Ambiguous) if the answer was lost: the change may have been applied.
#[derive(Clone, Debug)]
pub struct Auth(Client);

impl Client {
    /// Returns a handle to manage users, roles and permissions.
    pub fn auth(&self) -> Auth {
        Auth(self.clone())
    }

    /// Returns the user as which this client logs in; `None` if it has only a certificate or a token, or neither.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn user_name(&self) -> Result<Option<String>> {
        Ok(self.connections()?.user())
    }

    /// Returns the prefix that this client adds to all keys, but not to those of permissions.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn key_prefix(&self) -> Bytes {
        self.keys().key(b"")
    }

    /// Returns the key and the end of a range as they're sent to the store, with this client's prefix.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn stored_range(&self, keys: &Keys) -> (Bytes, Bytes) {
        keys.wire(self.keys())
    }
}

impl Auth {
    fn messages(&self) -> Messages {
        self.0.messages()
    }

    /// Enables authentication.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) if there is no user `root` with the role `root`.
    pub async fn enable(&self) -> Result<()> {
        self.messages().auth_enable(pb::AuthEnableRequest {}).await.map(drop)
    }

    /// Disables authentication.
    pub async fn disable(&self) -> Result<()> {
        self.messages().auth_disable(pb::AuthDisableRequest {}).await.map(drop)
    }

    /// Returns whether authentication is enabled.
    pub async fn is_enabled(&self) -> Result<bool> {
        self.messages().auth_status(pb::AuthStatusRequest {}).await.map(|response| response.enabled)
    }

    /// Adds a user. Without a password, the user can authenticate only with a client certificate.
    pub async fn user_add(&self, name: &str, password: Option<&str>) -> Result<()> {
        let message = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: password.unwrap_or_default().to_owned(),
            options: Some(authpb::UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        self.messages().user_add(message).await.map(drop)
    }

    /// Deletes a user.
    pub async fn user_delete(&self, name: &str) -> Result<()> {
        self.messages().user_delete(pb::AuthUserDeleteRequest { name: name.to_owned() }).await.map(drop)
    }

    /// Sets a user's password.
    pub async fn user_change_password(&self, name: &str, password: &str) -> Result<()> {
        let message = pb::AuthUserChangePasswordRequest {
            name: name.to_owned(),
            password: password.to_owned(),
            hashed_password: String::new(),
        };
        self.messages().user_change_password(message).await.map(drop)
    }

    /// Returns the roles of a user.
    pub async fn user_roles(&self, name: &str) -> Result<Vec<String>> {
        self.messages()
            .user_get(pb::AuthUserGetRequest { name: name.to_owned() })
            .await
            .map(|response| response.roles)
    }

    /// Returns the names of all users.
    pub async fn users(&self) -> Result<Vec<String>> {
        self.messages().user_list(pb::AuthUserListRequest {}).await.map(|response| response.users)
    }

    /// Grants a role to a user.
    pub async fn user_grant_role(&self, user: &str, role: &str) -> Result<()> {
        let message = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        self.messages().user_grant_role(message).await.map(drop)
    }

    /// Revokes a role from a user.
    pub async fn user_revoke_role(&self, user: &str, role: &str) -> Result<()> {
        let message = pb::AuthUserRevokeRoleRequest { name: user.to_owned(), role: role.to_owned() };
        self.messages().user_revoke_role(message).await.map(drop)
    }

    /// Adds a role.
    pub async fn role_add(&self, name: &str) -> Result<()> {
        self.messages().role_add(pb::AuthRoleAddRequest { name: name.to_owned() }).await.map(drop)
    }

    /// Deletes a role.
    pub async fn role_delete(&self, role: &str) -> Result<()> {
        self.messages().role_delete(pb::AuthRoleDeleteRequest { role: role.to_owned() }).await.map(drop)
    }

    /// Returns the permissions of a role.
    pub async fn role_permissions(&self, role: &str) -> Result<Vec<Permission>> {
        let message = pb::AuthRoleGetRequest { role: role.to_owned() };
        let response = self.messages().role_get(message).await?;
        Ok(response.perm.into_iter().map(Permission::from).collect())
    }

    /// Returns the names of all roles.
    pub async fn roles(&self) -> Result<Vec<String>> {
        self.messages().role_list(pb::AuthRoleListRequest {}).await.map(|response| response.roles)
    }

    /// Grants a role access to these keys.
    pub async fn role_grant(&self, role: &str, keys: impl Into<Keys>, access: Access) -> Result<()> {
        // The default namespace is empty: the client's own prefix is not added to the keys.
        let (key, range_end) = keys.into().wire(&Default::default());
        let perm_type = match access {
            Access::Read => authpb::permission::Type::Read,
            Access::Write => authpb::permission::Type::Write,
            Access::ReadWrite => authpb::permission::Type::Readwrite,
        };
        let perm = authpb::Permission { perm_type: perm_type.into(), key, range_end };
        let message = pb::AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) };
        self.messages().role_grant_permission(message).await.map(drop)
    }

    /// Revokes the access of a role to these keys. The range must be exactly one that was granted.
    pub async fn role_revoke(&self, role: &str, keys: impl Into<Keys>) -> Result<()> {
        let (key, range_end) = keys.into().wire(&Default::default());
        let message = pb::AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
        self.messages().role_revoke_permission(message).await.map(drop)
    }
}
