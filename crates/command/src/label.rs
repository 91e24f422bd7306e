//! The names that etcd's metrics give to commands.

use types::{AuthChange, v2};

use crate::Command;

impl Command {
    /// The type of the v3 request, or the method of the v2 request. `None` for commands that etcd does not measure.
    pub fn label(&self) -> Option<&'static str> {
        Some(match self {
            Self::Put(_) => "Put",
            Self::DeleteRange(_) => "DeleteRange",
            Self::Txn(_) => "Txn",
            Self::Compact(_) => "Compaction",
            Self::V2 { write, .. } | Self::BridgedV2 { write, .. } => v2_method(write),
            Self::SetMember(_) => "ClusterMemberAttrSet",
            Self::Alarm { .. } => "Alarm",
            Self::GrantLease { .. } => "LeaseGrant",
            Self::RevokeLeases(_) | Self::ExpireBridged { .. } => "LeaseRevoke",
            Self::CheckpointLeases(_) => "LeaseCheckpoint",
            Self::Auth(change) => auth_change_label(change),
            Self::AddMember(_)
            | Self::PromoteMember(_)
            | Self::RemoveMember(_)
            | Self::UpdateMember { .. }
            | Self::V2Auth(_)
            | Self::RaiseLevel(_)
            | Self::CheckHash
            | Self::NameHistory(_)
            | Self::Site(_) => return None,
        })
    }
}

fn v2_method(write: &v2::Write) -> &'static str {
    use v2::Write;
    match write {
        Write::Create { in_order: true, .. } => "POST",
        Write::Set { .. } | Write::Create { .. } | Write::Update { .. } | Write::CompareAndSwap { .. } => {
            "PUT"
        }
        Write::Delete { .. } | Write::CompareAndDelete { .. } => "DELETE",
        Write::Expire { .. } => "SYNC",
    }
}

fn auth_change_label(change: &AuthChange) -> &'static str {
    match change {
        AuthChange::Enable => "AuthEnable",
        AuthChange::Disable => "AuthDisable",
        AuthChange::AddUser { .. } => "AuthUserAdd",
        AuthChange::DeleteUser { .. } => "AuthUserDelete",
        AuthChange::SetPassword { .. } => "AuthUserChangePassword",
        AuthChange::GrantRole { .. } => "AuthUserGrantRole",
        AuthChange::RevokeRole { .. } => "AuthUserRevokeRole",
        AuthChange::AddRole { .. } => "AuthRoleAdd",
        AuthChange::DeleteRole { .. } => "AuthRoleDelete",
        AuthChange::GrantPermission { .. } => "AuthRoleGrantPermission",
        AuthChange::RevokePermission { .. } => "AuthRoleRevokePermission",
        AuthChange::Authenticate { .. } => "Authenticate",
        AuthChange::Logout { .. } => "Logout",
    }
}
