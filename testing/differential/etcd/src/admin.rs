//! Requests to the Auth, Cluster and Maintenance services. Each returns a single response with a header.

use folkmoot_proto::etcdserverpb as pb;

use crate::transport::{Failure, Transport, rpc, service};

macro_rules! calls {
    ($($name:ident($request:ident) -> $response:ident, $service:ident $path:literal;)*) => {
        /// A request to the Auth, Cluster or Maintenance service.
        #[derive(Clone, Debug, PartialEq)]
        pub enum AdminRequest {
            $(#[doc = concat!("`", stringify!($name), "`.")] $name(pb::$request),)*
        }

        /// The response to an [`AdminRequest`].
        #[derive(Clone, Debug, PartialEq)]
        #[allow(clippy::large_enum_variant, reason = "this tool holds only a few responses at a time")]
        pub enum AdminReply {
            $(#[doc = concat!("Response of `", stringify!($name), "`.")] $name(pb::$response),)*
        }

        impl AdminRequest {
            /// Returns the name of the call.
            pub fn kind(&self) -> &'static str {
                match self {
                    $(AdminRequest::$name(_) => stringify!($name),)*
                }
            }

            /// Sends the request.
            pub async fn send(
                self,
                transport: &mut Transport,
                token: Option<&str>,
            ) -> Result<AdminReply, Failure> {
                match self {
                    $(AdminRequest::$name(request) => {
                        let call = rpc(service::$service, stringify!($name), $path);
                        transport.unary(call, request, token).await.map(AdminReply::$name)
                    })*
                }
            }
        }

        impl AdminReply {
            /// Returns the response header, if there is one.
            pub fn header(&self) -> Option<&pb::ResponseHeader> {
                match self {
                    $(AdminReply::$name(response) => response.header.as_ref(),)*
                }
            }

            /// Returns the response header for modification, if there is one.
            pub fn header_mut(&mut self) -> Option<&mut pb::ResponseHeader> {
                match self {
                    $(AdminReply::$name(response) => response.header.as_mut(),)*
                }
            }
        }
    };
}

calls! {
    AuthEnable(AuthEnableRequest) -> AuthEnableResponse, AUTH "/v3/auth/enable";
    AuthDisable(AuthDisableRequest) -> AuthDisableResponse, AUTH "/v3/auth/disable";
    AuthStatus(AuthStatusRequest) -> AuthStatusResponse, AUTH "/v3/auth/status";
    Authenticate(AuthenticateRequest) -> AuthenticateResponse, AUTH "/v3/auth/authenticate";
    UserAdd(AuthUserAddRequest) -> AuthUserAddResponse, AUTH "/v3/auth/user/add";
    UserGet(AuthUserGetRequest) -> AuthUserGetResponse, AUTH "/v3/auth/user/get";
    UserList(AuthUserListRequest) -> AuthUserListResponse, AUTH "/v3/auth/user/list";
    UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse, AUTH "/v3/auth/user/delete";
    UserChangePassword(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse,
        AUTH "/v3/auth/user/changepw";
    UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, AUTH "/v3/auth/user/grant";
    UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse, AUTH "/v3/auth/user/revoke";
    RoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse, AUTH "/v3/auth/role/add";
    RoleGet(AuthRoleGetRequest) -> AuthRoleGetResponse, AUTH "/v3/auth/role/get";
    RoleList(AuthRoleListRequest) -> AuthRoleListResponse, AUTH "/v3/auth/role/list";
    RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, AUTH "/v3/auth/role/delete";
    RoleGrantPermission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse,
        AUTH "/v3/auth/role/grant";
    RoleRevokePermission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse,
        AUTH "/v3/auth/role/revoke";
    MemberAdd(MemberAddRequest) -> MemberAddResponse, CLUSTER "/v3/cluster/member/add";
    MemberRemove(MemberRemoveRequest) -> MemberRemoveResponse, CLUSTER "/v3/cluster/member/remove";
    MemberUpdate(MemberUpdateRequest) -> MemberUpdateResponse, CLUSTER "/v3/cluster/member/update";
    MemberList(MemberListRequest) -> MemberListResponse, CLUSTER "/v3/cluster/member/list";
    MemberPromote(MemberPromoteRequest) -> MemberPromoteResponse, CLUSTER "/v3/cluster/member/promote";
    Alarm(AlarmRequest) -> AlarmResponse, MAINTENANCE "/v3/maintenance/alarm";
    Status(StatusRequest) -> StatusResponse, MAINTENANCE "/v3/maintenance/status";
    Defragment(DefragmentRequest) -> DefragmentResponse, MAINTENANCE "/v3/maintenance/defragment";
    Hash(HashRequest) -> HashResponse, MAINTENANCE "/v3/maintenance/hash";
    MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse, MAINTENANCE "/v3/maintenance/transfer-leadership";
    Downgrade(DowngradeRequest) -> DowngradeResponse, MAINTENANCE "/v3/maintenance/downgrade";
}

impl AdminReply {
    /// Puts placeholders in the fields that may differ between two correct servers. A placeholder still shows whether
    /// the field was set.
    pub fn anonymise(&mut self) {
        match self {
            AdminReply::Authenticate(response) => blank(&mut response.token),
            AdminReply::MemberList(response) => response.members.iter_mut().for_each(blank_member),
            AdminReply::Hash(response) => response.hash = 0,
            AdminReply::Status(status) => {
                blank(&mut status.version);
                blank(&mut status.storage_version);
                for size in [&mut status.db_size, &mut status.db_size_in_use] {
                    *size = (*size).signum();
                }
                for number in [
                    &mut status.leader,
                    &mut status.raft_index,
                    &mut status.raft_applied_index,
                    &mut status.raft_term,
                ] {
                    *number = (*number).min(1);
                }
            }
            _ => {}
        }
    }
}

fn blank(text: &mut String) {
    if !text.is_empty() {
        *text = "set".into();
    }
}

fn blank_member(member: &mut pb::Member) {
    member.id = member.id.min(1);
    member.peer_urls.iter_mut().chain(&mut member.client_urls).for_each(blank);
}
