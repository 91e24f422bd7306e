//! The v3 calls for users, roles and tokens. Passwords are moved into a [`Secret`] immediately.

use std::sync::Arc;

use api::{AuthReply, AuthRequest, Caller, Member};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::{authpb, etcdserverpb as pb};
use types::{Access, Permission, Secret};

use crate::status::RpcError;
use crate::v3::convert;
use crate::v3::unary::require_voter;

pub(crate) async fn enable(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, RpcError> {
    let (header, _) = execute_auth_request(member, caller, AuthRequest::Enable).await?;
    Ok(pb::AuthEnableResponse { header })
}

pub(crate) async fn disable(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, RpcError> {
    let (header, _) = execute_auth_request(member, caller, AuthRequest::Disable).await?;
    Ok(pb::AuthDisableResponse { header })
}

pub(crate) async fn user_delete(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, RpcError> {
    let (header, _) =
        execute_auth_request(member, caller, AuthRequest::UserDelete { name: request.name }).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

pub(crate) async fn user_change_password(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, RpcError> {
    let hashed = if request.password.is_empty() { request.hashed_password } else { String::new() };
    let change =
        AuthRequest::UserChangePassword { name: request.name, password: Secret::new(request.password) };
    let header = set_password(member, caller, change, &hashed).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

pub(crate) async fn user_grant_role(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, RpcError> {
    let (header, _) = execute_auth_request(
        member,
        caller,
        AuthRequest::UserGrantRole { user: request.user, role: request.role },
    )
    .await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

pub(crate) async fn user_revoke_role(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, RpcError> {
    let (header, _) = execute_auth_request(
        member,
        caller,
        AuthRequest::UserRevokeRole { user: request.name, role: request.role },
    )
    .await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

pub(crate) async fn role_add(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, RpcError> {
    let (header, _) =
        execute_auth_request(member, caller, AuthRequest::RoleAdd { name: request.name }).await?;
    Ok(pb::AuthRoleAddResponse { header })
}

pub(crate) async fn role_delete(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, RpcError> {
    let (header, _) =
        execute_auth_request(member, caller, AuthRequest::RoleDelete { role: request.role }).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

pub(crate) async fn role_revoke_permission(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, RpcError> {
    let (header, _) = execute_auth_request(
        member,
        caller,
        AuthRequest::RoleRevokePermission {
            role: request.role,
            key: request.key,
            range_end: request.range_end,
        },
    )
    .await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}

pub(crate) async fn status(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, RpcError> {
    let (header, reply) = execute_auth_request(member, caller, AuthRequest::Status).await?;
    let AuthReply::Status { enabled, revision } = reply else { return Err(unexpected_reply()) };
    Ok(pb::AuthStatusResponse { header, enabled, auth_revision: revision })
}

pub(crate) async fn authenticate(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, RpcError> {
    let password = Secret::new(request.password);
    let (header, reply) =
        execute_auth_request(member, caller, AuthRequest::Authenticate { name: request.name, password })
            .await?;
    let AuthReply::Token(token) = reply else { return Err(unexpected_reply()) };
    Ok(pb::AuthenticateResponse { header, token })
}

pub(crate) async fn user_add(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, RpcError> {
    let has_password = !request.options.unwrap_or_default().no_password;
    let hashed =
        if has_password && request.password.is_empty() { request.hashed_password } else { String::new() };
    let password = Secret::new(request.password);
    let add = AuthRequest::UserAdd { name: request.name, password: has_password.then_some(password) };
    let header = set_password(member, caller, add, &hashed).await?;
    Ok(pb::AuthUserAddResponse { header })
}

pub(crate) async fn user_get(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, RpcError> {
    let (header, reply) =
        execute_auth_request(member, caller, AuthRequest::UserGet { name: request.name }).await?;
    Ok(pb::AuthUserGetResponse { header, roles: names_from_reply(reply)? })
}

pub(crate) async fn user_list(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, RpcError> {
    let (header, reply) = execute_auth_request(member, caller, AuthRequest::UserList).await?;
    Ok(pb::AuthUserListResponse { header, users: names_from_reply(reply)? })
}

pub(crate) async fn role_list(
    member: &Arc<dyn Member>,
    caller: &Caller,
    _request: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, RpcError> {
    let (header, reply) = execute_auth_request(member, caller, AuthRequest::RoleList).await?;
    Ok(pb::AuthRoleListResponse { header, roles: names_from_reply(reply)? })
}

pub(crate) async fn role_get(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, RpcError> {
    let (header, reply) =
        execute_auth_request(member, caller, AuthRequest::RoleGet { role: request.role }).await?;
    let AuthReply::Permissions(permissions) = reply else { return Err(unexpected_reply()) };
    Ok(pb::AuthRoleGetResponse { header, perm: permissions.into_iter().map(permission_to_proto).collect() })
}

pub(crate) async fn role_grant_permission(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, RpcError> {
    let permission = request.perm.map(permission_from_proto).transpose()?;
    let grant = AuthRequest::RoleGrantPermission { role: request.name, permission };
    let (header, _) = execute_auth_request(member, caller, grant).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

async fn execute_auth_request(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: AuthRequest,
) -> Result<(Option<pb::ResponseHeader>, AuthReply), RpcError> {
    require_voter(member)?;
    let reply = member.auth(caller, request, None).await?;
    Ok((Some(convert::header_to_proto(reply.header)), reply.body))
}

/// Executes a request that sets a password. If `hashed` is not empty, it is the new password's hash in base64.
async fn set_password(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: AuthRequest,
    hashed: &str,
) -> Result<Option<pb::ResponseHeader>, RpcError> {
    if hashed.is_empty() {
        return Ok(execute_auth_request(member, caller, request).await?.0);
    }
    require_voter(member)?;
    // Anything else would match no password, and lock the user out.
    let hash =
        STANDARD.decode(hashed.replace(['\r', '\n'], "")).ok().and_then(|hash| String::from_utf8(hash).ok());
    let hash = hash.filter(|hash| is_bcrypt(hash)).ok_or_else(|| {
        RpcError::new(api::Code::InvalidArgument, "kvorum: hashedPassword is not a bcrypt hash in base64")
    })?;
    Ok(Some(convert::header_to_proto(member.auth(caller, request, Some(hash)).await?.header)))
}

/// `$2a$COST$`, and 53 characters of salt and hash.
fn is_bcrypt(hash: &str) -> bool {
    let ["", "2a" | "2b" | "2y", cost, rest] = hash.split('$').collect::<Vec<_>>()[..] else { return false };
    cost.len() == 2
        && cost.parse().is_ok_and(|cost: u8| (4..=31).contains(&cost))
        && rest.len() == 53
        && rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/'))
}

fn names_from_reply(reply: AuthReply) -> Result<Vec<String>, RpcError> {
    match reply {
        AuthReply::Names(names) => Ok(names),
        _ => Err(unexpected_reply()),
    }
}

/// Rejects unknown permission types. etcd accepts them, but they allow nothing.
fn permission_from_proto(wire: authpb::Permission) -> Result<Permission, RpcError> {
    use authpb::permission::Type;
    let access = match Type::try_from(wire.perm_type) {
        Ok(Type::Read) => Access::Read,
        Ok(Type::Write) => Access::Write,
        Ok(Type::Readwrite) => Access::ReadWrite,
        Err(_) => return Err(api::ApiError::InvalidAuthManagement.into()),
    };
    Ok(Permission { access, key: wire.key, range_end: wire.range_end })
}

fn permission_to_proto(permission: Permission) -> authpb::Permission {
    use authpb::permission::Type;
    let kind = match permission.access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    authpb::Permission { perm_type: kind.into(), key: permission.key, range_end: permission.range_end }
}

fn unexpected_reply() -> RpcError {
    RpcError::new(api::Code::Internal, "kvorum: unexpected type of response")
}
