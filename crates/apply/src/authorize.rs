//! Authorization of commands. It is checked when a command is applied, so that all earlier changes count.
//!
//! The order of the checks is etcd's, so that the error is the same if several of them fail.

use auth::{Auth, Permissions};
use command::Command;
use lease::Leases;
use types::v2::Path;
use types::v2_access::{KeyRequest, NodeKinds};
use types::v2auth::Access;
use types::{AuthChange, AuthOpError, Author, DeleteRange, KeyRange, LeaseId, Put, Txn, TxnOp};
use v2auth::V2Auth;
use v2bridge::Layout;

use crate::{GuestRights, V2Users};

/// The state that decides whether a command is permitted.
pub struct Authorizer<'a> {
    /// The users of v3.
    pub auth: &'a Auth,
    /// The users of v2.
    pub v2_auth: &'a V2Auth,
    /// The leases, whose end deletes their keys.
    pub leases: &'a Leases,
    /// A cache, which does not affect the result.
    pub guest_rights: &'a GuestRights,
}

/// A v2 write is permitted only if no node of another kind is at its path.
pub struct NodeCondition {
    /// The path.
    pub path: Path,
    /// The permitted kinds.
    pub kinds: NodeKinds,
}

impl Authorizer<'_> {
    /// Checks whether `author` may execute this command now, by the users of both APIs.
    pub fn check(&self, author: &Author, command: &Command) -> Result<Option<NodeCondition>, AuthOpError> {
        // A v2 command without such an author is internal, or was checked before it was proposed, at an earlier level.
        let Author::V2(author) = author else {
            return authorize(self.auth, self.leases, author, command).map(|()| None);
        };
        authorize(self.auth, self.leases, &author.v3_user().unwrap_or_default(), command)?;
        let bridge = match command {
            Command::BridgedV2 { prefix, .. } => Some(prefix),
            _ => author.bridge_prefix.as_ref(),
        };
        let bridge = bridge.cloned().map(Layout::new);
        let users = V2Users::new(self.auth, self.v2_auth, bridge.as_ref());
        match command {
            _ if users.is_open() => Ok(None),
            Command::V2 { write, .. } | Command::BridgedV2 { write, .. } => {
                let request = KeyRequest::for_write(write, author);
                let grant = users.grant(&author.principal, &request).ok_or(AuthOpError::Denied)?;
                Ok(grant
                    .depends_on_node()
                    .then_some(NodeCondition { path: request.path, kinds: grant.kinds }))
            }
            Command::V2Auth(_) if users.permits(&author.principal, &Access::Root) => Ok(None),
            Command::V2Auth(_) => Err(AuthOpError::Denied),
            // The rest are writes of v3 clients, which the users of v2 govern only while v3 has none.
            _ if self.auth.is_enabled() => Ok(None),
            _ => {
                let permissions = users.bridge_permissions(&author.principal, self.guest_rights);
                authorize_keys(&permissions, self.leases, command).map(|()| None)
            }
        }
    }
}

/// Checks whether the users of v3 let `author` execute this command now.
pub fn authorize(
    auth: &Auth,
    leases: &Leases,
    author: &Author,
    command: &Command,
) -> Result<(), AuthOpError> {
    if !auth.is_enabled() {
        return Ok(());
    }
    match command {
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
            authorize_keys(&auth.authorize(author)?, leases, command)
        }
        Command::GrantLease { .. } | Command::Auth(AuthChange::Logout { .. }) => auth.require_user(author),
        Command::RevokeLeases(revoked) => {
            auth.require_user(author)?;
            revoked.iter().try_for_each(|lease| authorize_revoke(auth, leases, author, lease.id))
        }
        // A request for a token follows a password check, and is not authenticated yet. The others are internal
        // commands, which clients cannot send, and those of v2, which have their own rules.
        Command::Auth(AuthChange::Authenticate { .. })
        | Command::SetMember(_)
        | Command::CheckpointLeases(_)
        | Command::RaiseLevel(_)
        | Command::CheckHash
        | Command::NameHistory(_)
        | Command::V2 { .. }
        | Command::V2Auth(_)
        | Command::BridgedV2 { .. }
        | Command::ExpireBridged { .. } => Ok(()),
        Command::Compact(_)
        | Command::Auth(_)
        | Command::Alarm { .. }
        | Command::AddMember(_)
        | Command::PromoteMember(_)
        | Command::RemoveMember(_)
        | Command::UpdateMember { .. }
        | Command::Site(_) => auth.require_root(author),
    }
}

/// Checks only whether `permissions` cover the v3 keys that a command reads or changes.
fn authorize_keys(permissions: &Permissions, leases: &Leases, command: &Command) -> Result<(), AuthOpError> {
    match command {
        Command::Put(put) => authorize_put(permissions, leases, put),
        Command::DeleteRange(delete) => authorize_delete(permissions, delete),
        Command::Txn(txn) => authorize_txn(permissions, leases, txn),
        Command::RevokeLeases(revoked) => {
            revoked.iter().try_for_each(|lease| authorize_lease_end(permissions, leases, lease.id))
        }
        _ => Ok(()),
    }
}

/// Checks whether a transaction may be executed: both branches, whichever of them will run.
// The depth is limited, because that of transactions is.
pub fn authorize_txn(permissions: &Permissions, leases: &Leases, txn: &Txn) -> Result<(), AuthOpError> {
    txn.compare.iter().try_for_each(|compare| permissions.check_read(&compare.range))?;
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        TxnOp::Range(query) => permissions.check_read(&query.range),
        TxnOp::Put(put) => authorize_put(permissions, leases, put),
        TxnOp::Delete(delete) => authorize_delete(permissions, delete),
        TxnOp::Txn(inner) => authorize_txn(permissions, leases, inner),
    })
}

fn authorize_put(permissions: &Permissions, leases: &Leases, put: &Put) -> Result<(), AuthOpError> {
    let range = || KeyRange::single(put.key.clone());
    permissions.check_write(&range())?;
    if put.lease != LeaseId::NONE {
        authorize_lease_end(permissions, leases, put.lease)?;
    }
    if put.prev_kv { permissions.check_read(&range()) } else { Ok(()) }
}

fn authorize_delete(permissions: &Permissions, delete: &DeleteRange) -> Result<(), AuthOpError> {
    permissions.check_write(&delete.range)?;
    if delete.prev_kv { permissions.check_read(&delete.range) } else { Ok(()) }
}

fn authorize_revoke(auth: &Auth, leases: &Leases, author: &Author, id: LeaseId) -> Result<(), AuthOpError> {
    if leases.key_count(id) == 0 || auth.require_root(author).is_ok() {
        return Ok(());
    }
    authorize_lease_end(&auth.authorize(author)?, leases, id)
}

/// When a lease ends, all its keys are deleted. So the user must be allowed to write all of them.
fn authorize_lease_end(permissions: &Permissions, leases: &Leases, id: LeaseId) -> Result<(), AuthOpError> {
    if permissions.can_write_all(|from| leases.seek_key(id, from)) {
        Ok(())
    } else {
        Err(AuthOpError::Denied)
    }
}
