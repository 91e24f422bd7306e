//! All unary requests, with their method, their response type, and whether they may be repeated.

use proto::etcdserverpb as pb;
use proto::{kvorumpb, v3electionpb, v3lockpb};

/// A request with a single response.
pub trait Call: prost::Message + Clone + 'static {
    /// The type of the response.
    type Reply: prost::Message + Default + 'static;
    /// The path of the gRPC method.
    const PATH: &'static str;
    /// Whether the request is idempotent, so that it may be sent again.
    const REPEATABLE: bool;

    /// Whether the request cannot be served without a leader.
    fn needs_leader(&self) -> bool {
        // These calls concern a single member.
        !Self::PATH.starts_with("/etcdserverpb.Maintenance/")
    }
}

impl Call for pb::RangeRequest {
    type Reply = pb::RangeResponse;
    const PATH: &'static str = "/etcdserverpb.KV/Range";
    const REPEATABLE: bool = true;

    fn needs_leader(&self) -> bool {
        !self.serializable
    }
}

impl Call for pb::MemberListRequest {
    type Reply = pb::MemberListResponse;
    const PATH: &'static str = "/etcdserverpb.Cluster/MemberList";
    const REPEATABLE: bool = true;

    fn needs_leader(&self) -> bool {
        self.linearizable
    }
}

impl Call for kvorumpb::UsageRequest {
    type Reply = kvorumpb::UsageResponse;
    const PATH: &'static str = "/kvorumpb.Admission/Usage";
    const REPEATABLE: bool = true;

    fn needs_leader(&self) -> bool {
        false
    }
}

impl Call for kvorumpb::HistoryRequest {
    type Reply = kvorumpb::HistoryResponse;
    const PATH: &'static str = "/kvorumpb.Keyspace/History";
    const REPEATABLE: bool = true;
}

impl Call for kvorumpb::KeyVersionsRequest {
    type Reply = kvorumpb::KeyVersionsResponse;
    const PATH: &'static str = "/kvorumpb.Keyspace/KeyVersions";
    const REPEATABLE: bool = true;
}

impl Call for kvorumpb::CompareMembersRequest {
    type Reply = kvorumpb::CompareMembersResponse;
    const PATH: &'static str = "/kvorumpb.Keyspace/CompareMembers";
    // Each attempt makes all members read their databases.
    const REPEATABLE: bool = false;
}

impl Call for kvorumpb::PrefixStatsRequest {
    type Reply = kvorumpb::PrefixStatsResponse;
    const PATH: &'static str = "/kvorumpb.Keyspace/PrefixStats";
    const REPEATABLE: bool = true;

    fn needs_leader(&self) -> bool {
        !self.serializable
    }
}

impl Call for kvorumpb::LevelRaiseRequest {
    type Reply = kvorumpb::LevelRaiseResponse;
    const PATH: &'static str = "/kvorumpb.Levels/LevelRaise";
    const REPEATABLE: bool = true;
}

impl Call for kvorumpb::SiteListRequest {
    type Reply = kvorumpb::SiteListResponse;
    const PATH: &'static str = "/kvorumpb.Sites/SiteList";
    const REPEATABLE: bool = true;

    fn needs_leader(&self) -> bool {
        self.linearizable
    }
}

impl Call for kvorumpb::SitePromoteRequest {
    type Reply = kvorumpb::SitePromoteResponse;
    const PATH: &'static str = "/kvorumpb.Sites/SitePromote";
    // Somebody may have promoted another site meanwhile.
    const REPEATABLE: bool = false;

    // A member without one says what to do instead.
    fn needs_leader(&self) -> bool {
        false
    }
}

macro_rules! calls {
    ($($package:ident . $service:literal { $($request:ident => $reply:ident, $method:literal, $repeatable:literal;)* })*) => {
        $($(impl Call for $package::$request {
            type Reply = $package::$reply;
            const PATH: &'static str = concat!("/", $service, "/", $method);
            const REPEATABLE: bool = $repeatable;
        })*)*
    };
}

calls! {
    pb."etcdserverpb.KV" {
        PutRequest => PutResponse, "Put", false;
        DeleteRangeRequest => DeleteRangeResponse, "DeleteRange", false;
        TxnRequest => TxnResponse, "Txn", false;
        CompactionRequest => CompactionResponse, "Compact", false;
    }
    pb."etcdserverpb.Lease" {
        LeaseGrantRequest => LeaseGrantResponse, "LeaseGrant", false;
        LeaseRevokeRequest => LeaseRevokeResponse, "LeaseRevoke", false;
        LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, "LeaseTimeToLive", true;
        LeaseLeasesRequest => LeaseLeasesResponse, "LeaseLeases", true;
    }
    pb."etcdserverpb.Cluster" {
        MemberAddRequest => MemberAddResponse, "MemberAdd", false;
        MemberRemoveRequest => MemberRemoveResponse, "MemberRemove", false;
        MemberUpdateRequest => MemberUpdateResponse, "MemberUpdate", false;
        MemberPromoteRequest => MemberPromoteResponse, "MemberPromote", false;
    }
    pb."etcdserverpb.Maintenance" {
        AlarmRequest => AlarmResponse, "Alarm", true;
        StatusRequest => StatusResponse, "Status", true;
        DefragmentRequest => DefragmentResponse, "Defragment", false;
        HashKvRequest => HashKvResponse, "HashKV", true;
        MoveLeaderRequest => MoveLeaderResponse, "MoveLeader", false;
        DowngradeRequest => DowngradeResponse, "Downgrade", false;
    }
    pb."etcdserverpb.Auth" {
        AuthEnableRequest => AuthEnableResponse, "AuthEnable", false;
        AuthDisableRequest => AuthDisableResponse, "AuthDisable", false;
        AuthStatusRequest => AuthStatusResponse, "AuthStatus", true;
        AuthenticateRequest => AuthenticateResponse, "Authenticate", true;
        AuthUserAddRequest => AuthUserAddResponse, "UserAdd", false;
        AuthUserGetRequest => AuthUserGetResponse, "UserGet", true;
        AuthUserListRequest => AuthUserListResponse, "UserList", true;
        AuthUserDeleteRequest => AuthUserDeleteResponse, "UserDelete", false;
        AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, "UserChangePassword", false;
        AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, "UserGrantRole", false;
        AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, "UserRevokeRole", false;
        AuthRoleAddRequest => AuthRoleAddResponse, "RoleAdd", false;
        AuthRoleGetRequest => AuthRoleGetResponse, "RoleGet", true;
        AuthRoleListRequest => AuthRoleListResponse, "RoleList", true;
        AuthRoleDeleteRequest => AuthRoleDeleteResponse, "RoleDelete", false;
        AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, "RoleGrantPermission", false;
        AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, "RoleRevokePermission", false;
    }
    // A lock belongs to the lease in the request, so repeating the request does not create a second one.
    v3lockpb."v3lockpb.Lock" {
        LockRequest => LockResponse, "Lock", true;
        UnlockRequest => UnlockResponse, "Unlock", true;
    }
    v3electionpb."v3electionpb.Election" {
        CampaignRequest => CampaignResponse, "Campaign", true;
        ProclaimRequest => ProclaimResponse, "Proclaim", false;
        ResignRequest => ResignResponse, "Resign", true;
    }
}
