//! The format of users and roles in the database. docs/FORMATS.md describes it.

use backend::{append_checksum, strip_checksum};
use bytes::{Buf, BufMut, Bytes};
use types::{Access, Permission};

use crate::accounts::{Role, User};

pub(crate) const STATE: &[u8] = b"auth/state";
pub(crate) const USERS: &[u8] = b"auth/user/";
/// The first key after all users.
pub(crate) const USERS_END: &[u8] = b"auth/user0";
pub(crate) const ROLES: &[u8] = b"auth/role/";
/// The first key after all roles.
pub(crate) const ROLES_END: &[u8] = b"auth/role0";

pub(crate) fn row_key(prefix: &[u8], name: &str) -> Vec<u8> {
    [prefix, name.as_bytes()].concat()
}

/// The user or role name in the key of a row.
pub(crate) fn decode_name(prefix: &[u8], key: &[u8]) -> Option<String> {
    String::from_utf8(key.strip_prefix(prefix)?.to_vec()).ok()
}

pub(crate) fn encode_auth_state(enabled: bool, revision: u64) -> Vec<u8> {
    let mut row = vec![u8::from(enabled)];
    row.put_u64(revision);
    append_checksum(STATE, row)
}

pub(crate) fn decode_auth_state(row: &[u8]) -> Option<(bool, u64)> {
    let mut body = strip_checksum(STATE, row)?;
    let enabled = take_bool(&mut body)?;
    let revision = body.try_get_u64().ok()?;
    body.is_empty().then_some((enabled, revision))
}

pub(crate) fn encode_user(key: &[u8], user: &User) -> Vec<u8> {
    let mut row = vec![u8::from(user.hash.is_some())];
    put_length_prefixed(&mut row, user.hash.as_deref().unwrap_or_default().as_bytes());
    row.put_u32(user.roles.len() as u32);
    for role in &user.roles {
        put_length_prefixed(&mut row, role.as_bytes());
    }
    row.put_u64(user.since);
    append_checksum(key, row)
}

pub(crate) fn decode_user(key: &[u8], row: &[u8]) -> Option<User> {
    let mut body = strip_checksum(key, row)?;
    let has_password = take_bool(&mut body)?;
    let hash = take_string(&mut body)?;
    let count = body.try_get_u32().ok()?;
    let roles = (0..count).map(|_| take_string(&mut body)).collect::<Option<_>>()?;
    // Rows in the older format end here.
    let since = if body.is_empty() { 0 } else { body.try_get_u64().ok()? };
    body.is_empty().then_some(User { hash: has_password.then_some(hash), roles, since })
}

pub(crate) fn encode_role(key: &[u8], role: &Role) -> Vec<u8> {
    let mut row = Vec::new();
    row.put_u32(role.permissions.len() as u32);
    for Permission { access, key, range_end } in &role.permissions {
        row.put_u8(match access {
            Access::Read => 0,
            Access::Write => 1,
            Access::ReadWrite => 2,
        });
        put_length_prefixed(&mut row, key);
        put_length_prefixed(&mut row, range_end);
    }
    append_checksum(key, row)
}

pub(crate) fn decode_role(key: &[u8], row: &[u8]) -> Option<Role> {
    let mut body = strip_checksum(key, row)?;
    let count = body.try_get_u32().ok()?;
    let permission = |body: &mut &[u8]| {
        let access = match body.try_get_u8().ok()? {
            0 => Access::Read,
            1 => Access::Write,
            2 => Access::ReadWrite,
            _ => return None,
        };
        Some(Permission { access, key: take_length_prefixed(body)?, range_end: take_length_prefixed(body)? })
    };
    let permissions = (0..count).map(|_| permission(&mut body)).collect::<Option<_>>()?;
    body.is_empty().then_some(Role { permissions, ..Role::default() })
}

fn put_length_prefixed(row: &mut Vec<u8>, bytes: &[u8]) {
    row.put_u32(bytes.len() as u32);
    row.put_slice(bytes);
}

fn take_length_prefixed(body: &mut &[u8]) -> Option<Bytes> {
    let length = body.try_get_u32().ok()? as usize;
    let (bytes, rest) = body.split_at_checked(length)?;
    *body = rest;
    Some(Bytes::copy_from_slice(bytes))
}

fn take_string(body: &mut &[u8]) -> Option<String> {
    String::from_utf8(take_length_prefixed(body)?.to_vec()).ok()
}

fn take_bool(body: &mut &[u8]) -> Option<bool> {
    match body.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}
