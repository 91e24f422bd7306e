//! The supported calls, with their gRPC names and JSON paths. Other methods of etcd's services are known from the
//! descriptors, and answered as unimplemented.

macro_rules! calls {
    ($($name:ident = $service:literal $method:literal $($path:literal)*;)*) => {
        /// A call.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Rpc {
            $($name,)*
        }

        impl Rpc {
            /// All calls, indexed by their numbers.
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            /// The call at a gRPC path.
            pub(crate) fn from_grpc_path(path: &str) -> Option<Self> {
                match path {
                    $(concat!("/", $service, "/", $method) => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Its service and method.
            pub(crate) fn service_and_method(self) -> (&'static str, &'static str) {
                match self {
                    $(Self::$name => ($service, $method),)*
                }
            }

            /// Its JSON paths, without the version prefix.
            pub(crate) fn json_paths(self) -> &'static [&'static str] {
                match self {
                    $(Self::$name => &[$($path,)*],)*
                }
            }

            /// The call at a JSON path, without the version prefix.
            pub(crate) fn from_json_path(path: &str) -> Option<Self> {
                match path {
                    $($($path => Some(Self::$name),)*)*
                    _ => None,
                }
            }
        }
    };
}

// The most frequent calls come first, because paths are compared in this order.
calls! {
    Put = "etcdserverpb.KV" "Put" "/kv/put";
    Range = "etcdserverpb.KV" "Range" "/kv/range";
    Txn = "etcdserverpb.KV" "Txn" "/kv/txn";
    DeleteRange = "etcdserverpb.KV" "DeleteRange" "/kv/deleterange";
    Compact = "etcdserverpb.KV" "Compact" "/kv/compaction";
    LeaseGrant = "etcdserverpb.Lease" "LeaseGrant" "/lease/grant";
    LeaseRevoke = "etcdserverpb.Lease" "LeaseRevoke" "/lease/revoke" "/kv/lease/revoke";
    LeaseTimeToLive = "etcdserverpb.Lease" "LeaseTimeToLive" "/lease/timetolive" "/kv/lease/timetolive";
    LeaseLeases = "etcdserverpb.Lease" "LeaseLeases" "/lease/leases" "/kv/lease/leases";
    Status = "etcdserverpb.Maintenance" "Status" "/maintenance/status";
    Hash = "etcdserverpb.Maintenance" "Hash" "/maintenance/hash";
    HashKv = "etcdserverpb.Maintenance" "HashKV" "/maintenance/hashkv";
    MoveLeader = "etcdserverpb.Maintenance" "MoveLeader" "/maintenance/transfer-leadership";
    Alarm = "etcdserverpb.Maintenance" "Alarm" "/maintenance/alarm";
    Defragment = "etcdserverpb.Maintenance" "Defragment" "/maintenance/defragment";
    Downgrade = "etcdserverpb.Maintenance" "Downgrade" "/maintenance/downgrade";
    MemberList = "etcdserverpb.Cluster" "MemberList" "/cluster/member/list";
    MemberAdd = "etcdserverpb.Cluster" "MemberAdd" "/cluster/member/add";
    MemberRemove = "etcdserverpb.Cluster" "MemberRemove" "/cluster/member/remove";
    MemberUpdate = "etcdserverpb.Cluster" "MemberUpdate" "/cluster/member/update";
    MemberPromote = "etcdserverpb.Cluster" "MemberPromote" "/cluster/member/promote";
    Authenticate = "etcdserverpb.Auth" "Authenticate" "/auth/authenticate";
    AuthEnable = "etcdserverpb.Auth" "AuthEnable" "/auth/enable";
    AuthDisable = "etcdserverpb.Auth" "AuthDisable" "/auth/disable";
    AuthStatus = "etcdserverpb.Auth" "AuthStatus" "/auth/status";
    UserAdd = "etcdserverpb.Auth" "UserAdd" "/auth/user/add";
    UserGet = "etcdserverpb.Auth" "UserGet" "/auth/user/get";
    UserList = "etcdserverpb.Auth" "UserList" "/auth/user/list";
    UserDelete = "etcdserverpb.Auth" "UserDelete" "/auth/user/delete";
    UserChangePassword = "etcdserverpb.Auth" "UserChangePassword" "/auth/user/changepw";
    UserGrantRole = "etcdserverpb.Auth" "UserGrantRole" "/auth/user/grant";
    UserRevokeRole = "etcdserverpb.Auth" "UserRevokeRole" "/auth/user/revoke";
    RoleAdd = "etcdserverpb.Auth" "RoleAdd" "/auth/role/add";
    RoleGet = "etcdserverpb.Auth" "RoleGet" "/auth/role/get";
    RoleList = "etcdserverpb.Auth" "RoleList" "/auth/role/list";
    RoleDelete = "etcdserverpb.Auth" "RoleDelete" "/auth/role/delete";
    RoleGrantPermission = "etcdserverpb.Auth" "RoleGrantPermission" "/auth/role/grant";
    RoleRevokePermission = "etcdserverpb.Auth" "RoleRevokePermission" "/auth/role/revoke";
    Lock = "v3lockpb.Lock" "Lock" "/lock/lock";
    Unlock = "v3lockpb.Lock" "Unlock" "/lock/unlock";
    Campaign = "v3electionpb.Election" "Campaign" "/election/campaign";
    Proclaim = "v3electionpb.Election" "Proclaim" "/election/proclaim";
    Leader = "v3electionpb.Election" "Leader" "/election/leader";
    Resign = "v3electionpb.Election" "Resign" "/election/resign";
    HealthCheck = "grpc.health.v1.Health" "Check";
    Usage = "kvorumpb.Admission" "Usage" "/admission/usage";
    PrefixStats = "kvorumpb.Keyspace" "PrefixStats" "/keyspace/prefixstats";
    History = "kvorumpb.Keyspace" "History" "/keyspace/history";
    KeyVersions = "kvorumpb.Keyspace" "KeyVersions" "/keyspace/versions";
    CompareMembers = "kvorumpb.Keyspace" "CompareMembers" "/keyspace/compare";
    LevelRaise = "kvorumpb.Levels" "LevelRaise" "/level/raise";
    SiteList = "kvorumpb.Sites" "SiteList" "/site/list";
    SitePromote = "kvorumpb.Sites" "SitePromote" "/site/promote";
    Watch = "etcdserverpb.Watch" "Watch" "/watch";
    LeaseKeepAlive = "etcdserverpb.Lease" "LeaseKeepAlive" "/lease/keepalive";
    RangeStream = "etcdserverpb.KV" "RangeStream";
    Snapshot = "etcdserverpb.Maintenance" "Snapshot" "/maintenance/snapshot";
    Observe = "v3electionpb.Election" "Observe" "/election/observe";
    HealthWatch = "grpc.health.v1.Health" "Watch";
    Reflection = "grpc.reflection.v1.ServerReflection" "ServerReflectionInfo";
    OldReflection = "grpc.reflection.v1alpha.ServerReflection" "ServerReflectionInfo";
}

impl Rpc {
    /// Whether a unary call waits for other clients.
    pub(crate) fn is_blocking(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign)
    }

    /// Whether there can be several requests.
    pub(crate) fn has_request_stream(self) -> bool {
        matches!(self, Self::Watch | Self::LeaseKeepAlive | Self::Reflection | Self::OldReflection)
    }

    /// Whether there can be several responses.
    pub(crate) fn is_streaming(self) -> bool {
        matches!(self, Self::RangeStream | Self::Snapshot) || self.is_long_lived_stream()
    }

    /// Whether the call only ends when the client or the member ends it.
    pub(crate) fn is_long_lived_stream(self) -> bool {
        matches!(
            self,
            Self::Watch
                | Self::LeaseKeepAlive
                | Self::Observe
                | Self::HealthWatch
                | Self::Reflection
                | Self::OldReflection
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rpc_lookup_by_path_and_index_is_consistent() {
        for (number, rpc) in Rpc::ALL.iter().copied().enumerate() {
            let (service, method) = rpc.service_and_method();
            assert_eq!(Rpc::from_grpc_path(&format!("/{service}/{method}")), Some(rpc));
            assert_eq!(rpc as usize, number);
            for path in rpc.json_paths() {
                assert_eq!(Rpc::from_json_path(path), Some(rpc));
            }
        }
    }
}
