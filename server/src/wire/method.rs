//! The table of methods. The path of a request is resolved once, and all later steps use the [`Method`].

/// Whether a gRPC method is unary or streaming.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallType {
    /// One request, one response.
    Unary,
    /// One request, several responses.
    ServerStream,
    /// Several requests and responses.
    BidiStream,
}

impl CallType {
    /// Returns the value of the label `grpc_type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// A gRPC service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "named as in the `.proto` files")]
pub enum ServiceName {
    Kv,
    Lease,
    Watch,
    Cluster,
    Maintenance,
    Auth,
    Health,
    Lock,
    Election,
    History,
    Activity,
    Backups,
    Upgrade,
    Logins,
    Witness,
    Unknown,
}

impl ServiceName {
    /// Returns the service in a path, even if it has no such method.
    pub fn at(path: &str) -> Self {
        let (name, _) = split_path(path);
        let method = Method::ALL.iter().find(|method| method.names().0 == name);
        method.map_or(Self::Unknown, |method| method.service())
    }

    /// Returns whether a member still offers the service while it is out of service, for diagnosis and repair.
    pub fn is_for_operators(self) -> bool {
        matches!(self, Self::Maintenance | Self::Cluster | Self::Activity) || self.needs_no_user()
    }

    /// Returns whether the service only reports on the health of members, to anyone.
    pub fn needs_no_user(self) -> bool {
        matches!(self, Self::Health | Self::Witness)
    }
}

/// Returns the names of the service and of the method in a path.
pub fn split_path(path: &str) -> (&str, &str) {
    path.get(1..).and_then(|path| path.rsplit_once('/')).unwrap_or((path, ""))
}

macro_rules! methods {
    ($($name:ident $service:ident $call_type:ident $path:literal $($route:literal)*;)*) => {
        /// A gRPC method of the API. Its number is its index in [`Self::ALL`].
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Method { $(#[doc = $path] $name,)* }

        impl Method {
            /// All methods.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the method at the path of a gRPC request.
            pub fn at(path: &str) -> Option<Self> {
                match path { $($path => Some(Self::$name),)* _ => None }
            }

            /// Returns the method at a path of the gateway, given without `/v3/`.
            pub fn at_route(route: &str) -> Option<Self> {
                match route { $($($route => Some(Self::$name),)*)* _ => None }
            }

            /// Returns the path of its gRPC requests.
            pub fn path(self) -> &'static str {
                match self { $(Self::$name => $path,)* }
            }

            /// Returns its service.
            pub fn service(self) -> ServiceName {
                match self { $(Self::$name => ServiceName::$service,)* }
            }

            /// Returns the type of its calls.
            pub fn call_type(self) -> CallType {
                match self { $(Self::$name => CallType::$call_type,)* }
            }
        }

        #[cfg(test)]
        const ROUTES: &[&str] = &[$($($route,)*)*];
    };
}

// Name, service, type, gRPC path, and paths of the gateway. The most frequent methods come first.
methods! {
    Put Kv Unary "/etcdserverpb.KV/Put" "kv/put";
    Range Kv Unary "/etcdserverpb.KV/Range" "kv/range";
    Txn Kv Unary "/etcdserverpb.KV/Txn" "kv/txn";
    DeleteRange Kv Unary "/etcdserverpb.KV/DeleteRange" "kv/deleterange";
    LeaseKeepAlive Lease BidiStream "/etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive";
    Watch Watch BidiStream "/etcdserverpb.Watch/Watch" "watch";
    RangeStream Kv ServerStream "/etcdserverpb.KV/RangeStream";
    Compact Kv Unary "/etcdserverpb.KV/Compact" "kv/compaction";
    LeaseGrant Lease Unary "/etcdserverpb.Lease/LeaseGrant" "lease/grant";
    LeaseRevoke Lease Unary "/etcdserverpb.Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke";
    LeaseTimeToLive Lease Unary "/etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" "kv/lease/timetolive";
    LeaseLeases Lease Unary "/etcdserverpb.Lease/LeaseLeases" "lease/leases" "kv/lease/leases";
    MemberAdd Cluster Unary "/etcdserverpb.Cluster/MemberAdd" "cluster/member/add";
    MemberRemove Cluster Unary "/etcdserverpb.Cluster/MemberRemove" "cluster/member/remove";
    MemberUpdate Cluster Unary "/etcdserverpb.Cluster/MemberUpdate" "cluster/member/update";
    MemberList Cluster Unary "/etcdserverpb.Cluster/MemberList" "cluster/member/list";
    MemberPromote Cluster Unary "/etcdserverpb.Cluster/MemberPromote" "cluster/member/promote";
    Alarm Maintenance Unary "/etcdserverpb.Maintenance/Alarm" "maintenance/alarm";
    Status Maintenance Unary "/etcdserverpb.Maintenance/Status" "maintenance/status";
    Defragment Maintenance Unary "/etcdserverpb.Maintenance/Defragment" "maintenance/defragment";
    Hash Maintenance Unary "/etcdserverpb.Maintenance/Hash" "maintenance/hash";
    HashKv Maintenance Unary "/etcdserverpb.Maintenance/HashKV" "maintenance/hashkv";
    Snapshot Maintenance ServerStream "/etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot";
    MoveLeader Maintenance Unary "/etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership";
    Downgrade Maintenance Unary "/etcdserverpb.Maintenance/Downgrade" "maintenance/downgrade";
    AuthEnable Auth Unary "/etcdserverpb.Auth/AuthEnable" "auth/enable";
    AuthDisable Auth Unary "/etcdserverpb.Auth/AuthDisable" "auth/disable";
    AuthStatus Auth Unary "/etcdserverpb.Auth/AuthStatus" "auth/status";
    Authenticate Auth Unary "/etcdserverpb.Auth/Authenticate" "auth/authenticate";
    UserAdd Auth Unary "/etcdserverpb.Auth/UserAdd" "auth/user/add";
    UserGet Auth Unary "/etcdserverpb.Auth/UserGet" "auth/user/get";
    UserList Auth Unary "/etcdserverpb.Auth/UserList" "auth/user/list";
    UserDelete Auth Unary "/etcdserverpb.Auth/UserDelete" "auth/user/delete";
    UserChangePassword Auth Unary "/etcdserverpb.Auth/UserChangePassword" "auth/user/changepw";
    UserGrantRole Auth Unary "/etcdserverpb.Auth/UserGrantRole" "auth/user/grant";
    UserRevokeRole Auth Unary "/etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke";
    RoleAdd Auth Unary "/etcdserverpb.Auth/RoleAdd" "auth/role/add";
    RoleGet Auth Unary "/etcdserverpb.Auth/RoleGet" "auth/role/get";
    RoleList Auth Unary "/etcdserverpb.Auth/RoleList" "auth/role/list";
    RoleDelete Auth Unary "/etcdserverpb.Auth/RoleDelete" "auth/role/delete";
    RoleGrantPermission Auth Unary "/etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant";
    RoleRevokePermission Auth Unary "/etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke";
    HealthCheck Health Unary "/grpc.health.v1.Health/Check";
    HealthWatch Health ServerStream "/grpc.health.v1.Health/Watch";
    Lock Lock Unary "/v3lockpb.Lock/Lock" "lock/lock";
    Unlock Lock Unary "/v3lockpb.Lock/Unlock" "lock/unlock";
    Campaign Election Unary "/v3electionpb.Election/Campaign" "election/campaign";
    Proclaim Election Unary "/v3electionpb.Election/Proclaim" "election/proclaim";
    Leader Election Unary "/v3electionpb.Election/Leader" "election/leader";
    Observe Election ServerStream "/v3electionpb.Election/Observe" "election/observe";
    Resign Election Unary "/v3electionpb.Election/Resign" "election/resign";
    Versions History Unary "/folkmootpb.History/Versions" "folkmoot/versions";
    RevisionAt History Unary "/folkmootpb.History/RevisionAt" "folkmoot/revision-at";
    Writers History Unary "/folkmootpb.History/Writers" "folkmoot/writers";
    Changes History Unary "/folkmootpb.History/Changes" "folkmoot/changes";
    Deletions History Unary "/folkmootpb.History/Deletions" "folkmoot/deletions";
    MemberEvents History Unary "/folkmootpb.History/MemberEvents" "folkmoot/member-events";
    Top Activity Unary "/folkmootpb.Activity/Top" "folkmoot/top";
    BackUp Backups Unary "/folkmootpb.Backups/BackUp" "folkmoot/backup";
    Finalize Upgrade Unary "/folkmootpb.Upgrade/Finalize" "folkmoot/upgrade/finalize";
    Issuers Logins Unary "/folkmootpb.Logins/Issuers" "folkmoot/logins/issuers";
    WhoAmI Logins Unary "/folkmootpb.Logins/WhoAmI" "folkmoot/logins/whoami";
    LogOut Logins Unary "/folkmootpb.Logins/LogOut" "folkmoot/logins/logout";
    TokenCreate Logins Unary "/folkmootpb.Logins/TokenCreate" "folkmoot/token/create";
    TokenList Logins Unary "/folkmootpb.Logins/TokenList" "folkmoot/token/list";
    TokenRevoke Logins Unary "/folkmootpb.Logins/TokenRevoke" "folkmoot/token/revoke";
    RemainingAccess Logins Unary "/folkmootpb.Logins/RemainingAccess" "folkmoot/logins/remaining-access";
    SilentMembers Witness ServerStream "/folkmootpb.Witness/SilentMembers" "folkmoot/silent-members";
}

impl Method {
    /// Returns the values of the labels `grpc_service` and `grpc_method`.
    pub fn names(self) -> (&'static str, &'static str) {
        split_path(self.path())
    }

    /// Returns whether the client sends a stream, on which it may idle indefinitely.
    pub fn client_streams(self) -> bool {
        self.call_type() == CallType::BidiStream
    }

    /// Returns whether the server sends a stream.
    pub fn server_streams(self) -> bool {
        self.call_type() != CallType::Unary
    }

    /// Returns whether a call can wait for later changes of the store. Such a call must end with its login.
    pub fn is_open_ended(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Observe | Self::Lock | Self::Campaign)
    }

    /// Returns whether a learner accepts the method. The `KV` service further restricts ranges to serializable ones.
    /// Unlike in etcd, a learner accepts logins, without which a user with a password could call none of the others.
    pub fn is_served_by_learners(self) -> bool {
        matches!(self, Self::Status | Self::Snapshot | Self::Range | Self::Top | Self::Authenticate)
    }

    /// Returns whether the method's metrics are exported before its first call, as in etcd.
    pub fn is_always_listed(self) -> bool {
        !matches!(
            self.service(),
            ServiceName::Lock
                | ServiceName::Election
                | ServiceName::History
                | ServiceName::Activity
                | ServiceName::Backups
                | ServiceName::Upgrade
                | ServiceName::Logins
                | ServiceName::Witness
        )
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn the_table_has_every_method_of_the_api_with_its_type_service_and_route() {
        let mut count = 0;
        for service in DescriptorPool::decode(folkmoot_proto::DESCRIPTOR_SET).unwrap().services() {
            for declared in service.methods() {
                let path = format!("/{}/{}", service.full_name(), declared.name());
                let method = Method::at(&path).expect(&path);
                assert_eq!(method.client_streams(), declared.is_client_streaming(), "{path}");
                assert_eq!(method.server_streams(), declared.is_server_streaming(), "{path}");
                assert!(format!("{:?}", method.service()).eq_ignore_ascii_case(service.name()), "{path}");
                assert_eq!(ServiceName::at(&format!("{path}Unknown")), method.service());
                // These have no route in etcd either.
                let wanted = method != Method::RangeStream && method.service() != ServiceName::Health;
                assert_eq!(
                    ROUTES.iter().any(|route| Method::at_route(route) == Some(method)),
                    wanted,
                    "{path}"
                );
                count += 1;
            }
        }
        assert_eq!(Method::ALL.len(), count);
    }
}
