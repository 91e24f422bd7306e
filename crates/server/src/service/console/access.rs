//! Lists users and roles, and says who may reach a key.
//!
//! INVARIANT: the answers come from the functions that check real requests.

use std::collections::BTreeSet;

use api::{AccessTarget, ApiError, Caller, UserAccess, UserOverview, V2Auth as _, V2Caller};
use auth::Permissions;
use types::v2auth::Access;
use types::{Author, ROOT};

use crate::member::Member;
use crate::service::auth::root_permission;

impl Member {
    /// The caller's name, or `None` if the caller may see all users.
    fn only_visible_user(&self, caller: &Caller) -> Result<Option<String>, ApiError> {
        let author = self.node.require_user(caller)?;
        let is_root = self.node.state.load().auth.require_root(&author).is_ok();
        Ok(match author {
            Author::User(identity) if !is_root => Some(identity.user),
            _ => None,
        })
    }

    pub(super) async fn list_users(&self, caller: &Caller) -> Result<UserOverview, ApiError> {
        let only = self.only_visible_user(caller)?;
        self.reserve_records(|state| {
            let (users, roles) = visible_names(&state.auth, only.as_deref());
            let of_users = users.iter().map(|user| user.len() + state.auth.user_roles_bytes(user));
            of_users.chain(roles.iter().map(|role| role.len() + state.auth.permissions_bytes(role))).sum()
        })
        .await?;
        // The caller may have lost the permission during that wait.
        let only = self.only_visible_user(caller)?;
        let auth = &self.node.state.load().auth;
        let (users, roles) = visible_names(auth, only.as_deref());
        let with_roles = |user: String| auth.user_roles(&user).ok().map(|roles| (user, roles));
        let with_permissions = |role: String| {
            let permissions =
                if role == ROOT { vec![root_permission()] } else { auth.permissions(&role).ok()? };
            Some((role, permissions))
        };
        Ok(UserOverview {
            users: users.into_iter().filter_map(with_roles).collect(),
            roles: roles.into_iter().filter_map(with_permissions).collect(),
            is_partial: only.is_some(),
        })
    }

    pub(super) async fn check_v3_users(
        &self,
        caller: &Caller,
        target: &AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError> {
        self.only_visible_user(caller)?;
        self.reserve_records(|state| state.auth.users_bytes()).await?;
        let auth = &self.node.state.load().auth;
        let users = self.only_visible_user(caller)?.map_or_else(|| auth.users(), |own| vec![own]);
        let check = |user: Option<String>| {
            let rights = user.as_ref().and_then(|user| auth.rights(user)).unwrap_or_default();
            let permissions = Permissions::from(rights);
            let (may_read, may_write) = match target {
                AccessTarget::Key(key) => (permissions.can_read_key(key), permissions.can_write_key(key)),
                AccessTarget::File(path) | AccessTarget::Directory(path) => {
                    let is_directory = matches!(target, AccessTarget::Directory(_));
                    let rights = self.node.v2_users(&self.node.state.load()).path_rights(&permissions, path);
                    (rights.read.includes(is_directory), rights.write.includes(is_directory))
                }
            };
            UserAccess { user, may_read, may_write }
        };
        Ok(users.into_iter().map(Some).chain([None]).map(check).collect())
    }

    pub(super) async fn check_v2_users(
        &self,
        caller: V2Caller,
        target: &AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError> {
        self.reserve_records(|state| state.v2_auth.total_bytes()).await?;
        if !self.permits(caller, Access::Root).await? {
            return Err(ApiError::PermissionDenied);
        }
        let (path, recursive) = match target {
            AccessTarget::Key(_) => return Ok(Vec::new()),
            AccessTarget::File(path) => (path.as_str().to_owned(), false),
            AccessTarget::Directory(path) => (format!("{}/", path.as_str().trim_end_matches('/')), true),
        };
        let auth = &self.node.state.load().v2_auth;
        let check = |user: Option<String>| {
            let [may_read, may_write] = [false, true].map(|write| {
                let access = Access::Key { path: path.clone(), write, recursive };
                user.as_ref().map_or_else(
                    || auth.permits_guest(&access),
                    |user| auth.permits_authenticated(user, &access),
                )
            });
            UserAccess { user, may_read, may_write }
        };
        Ok(auth.users().into_iter().map(|user| Some(user.name)).chain([None]).map(check).collect())
    }
}

/// The names of the users and of the roles. The role root need not have been added.
fn visible_names(auth: &auth::Auth, only: Option<&str>) -> (Vec<String>, BTreeSet<String>) {
    let (users, added) =
        only.map_or_else(|| (auth.users(), auth.roles()), |own| (vec![own.to_owned()], Vec::new()));
    let granted = users.iter().flat_map(|user| auth.user_roles(user).unwrap_or_default());
    let roles = granted.chain(added).collect();
    (users, roles)
}
