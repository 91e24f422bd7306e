//! The gateway's access to the users and roles of v2.
//!
//! INVARIANT: passwords are hashed and compared on separate threads, and only hashes enter the log.

use std::net::IpAddr;
use std::sync::Arc;

use api::{ApiError, Consistency, V2Auth, V2AuthRead, V2Caller, V2Writer};
use apply::V2Users;
use async_trait::async_trait;
use auth::Permissions;
use command::{Command, Effect};
use types::Secret;
use types::v2_access::{Grant, KeyRequest, Principal, V2Author};
use types::v2auth::{Access, Change, ChangeResult, GUEST, ROOT, Rights, Role, User, V2AuthError};

use crate::auth::passwords::{COST, Login, check_new_password};
use crate::member::Member;
use crate::service::auth::map_busy_error;
use crate::service::error::{map_command_error, unexpected_outcome};

/// Tells the scheduler and the audit log whose request this is.
fn set_request_user(name: &str) {
    audit::with_current(|entry| entry.set_user(name));
    admission::Request::with_current(|request| {
        request.set_user(admission::ClientIdentity::V2User(name.into()));
    });
}

/// `hash` is the one that the password has matched.
pub(super) fn password_principal(login: Login, hash: Option<&str>) -> Principal {
    hash.map_or(Principal::Unverified, |hash| Principal::Password {
        name: login.name,
        hash_checksum: apply::hash_checksum(hash),
    })
}

impl Member {
    /// Admits only root: that of v2 while only v2 has users. Its password comes in the place of a token.
    pub(crate) async fn require_root_of_either_api(&self, caller: &api::Caller) -> Result<(), ApiError> {
        self.require_v2_root(caller).await?;
        self.node.require_root(caller).map(drop)
    }

    /// Like [`Self::require_root_of_either_api`], for a caller that sends its password instead of logging in.
    pub(crate) async fn require_root_password(
        &self,
        credentials: &Secret,
        address: Option<IpAddr>,
    ) -> Result<(), ApiError> {
        if !self.node.state.load().auth.is_enabled() {
            let caller = api::Caller { token: Some(credentials.clone()), address, ..api::Caller::default() };
            return self.require_root_of_either_api(&caller).await;
        }
        match self.v3_user_permissions(V2Caller::from_authorization(credentials.expose(), address)).await? {
            Some(Permissions::All) => Ok(()),
            Some(Permissions::Some(_)) => Err(ApiError::PermissionDenied),
            None => Err(ApiError::AuthFailed),
        }
    }

    /// Admits only a root of v2 while only v2 has users, and otherwise everybody.
    pub(crate) async fn require_v2_root(&self, caller: &api::Caller) -> Result<(), ApiError> {
        if !self.node.requires_v2_root() {
            return Ok(());
        }
        let caller = match (&caller.token, &caller.peer_name) {
            (Some(token), _) => V2Caller::from_authorization(token.expose(), caller.address),
            (None, Some(name)) => V2Caller::Certificate(name.to_string()),
            (None, None) => V2Caller::Unreadable,
        };
        let seen = V2Auth::revision(self);
        let mut is_root = self.permits(caller.clone(), Access::Root).await?;
        // The password may be a new one. Without a quorum, this member's users decide, because a root may need its data then.
        if !is_root
            && matches!(caller, V2Caller::Password { .. })
            && self.catch_up().await.is_ok()
            && V2Auth::revision(self) != seen
        {
            is_root = self.permits(caller, Access::Root).await?;
        }
        if is_root { Ok(()) } else { Err(ApiError::V2RootRequired) }
    }

    /// Like [`Self::require_v2_root`], for a write of v3, which is applied without a check while v3 has no users.
    pub(crate) async fn require_current_v2_root(&self, caller: &api::Caller) -> Result<(), ApiError> {
        let has_only_v3_users = {
            let state = self.node.state.load();
            state.auth.is_enabled() && !state.v2_auth.is_enabled()
        };
        if self.node.config.auth.require_v2_root && !has_only_v3_users {
            self.catch_up().await?;
        }
        self.require_v2_root(caller).await
    }

    /// Verifies credentials against the users that count in v2 now.
    pub(crate) async fn authenticate_v2(&self, caller: V2Caller) -> Result<Principal, ApiError> {
        if self.follows_v3() {
            return self.authenticate_as_v3_user(caller).await;
        }
        Ok(match caller {
            _ if !V2Auth::is_enabled(self) => Principal::Unverified,
            V2Caller::Unreadable | V2Caller::Token(_) => Principal::Unverified,
            V2Caller::Guest => Principal::Guest,
            V2Caller::Certificate(name) => {
                if self.node.state.load().v2_auth.password_hash(&name).is_some() {
                    set_request_user(&name);
                }
                Principal::Certificate(name)
            }
            V2Caller::Password { name, password, address } => {
                let login = Login { name, password, address };
                let hash = self.verify_v2_password(&login).await?;
                password_principal(login, hash.as_deref())
            }
        })
    }

    /// Asks this member's users. Fails if there are none, and it requires authentication.
    fn ask_v2_users<T>(&self, ask: impl FnOnce(&V2Users<'_>) -> T) -> Result<T, ApiError> {
        let state = self.node.state.load();
        let users = self.node.v2_users(&state);
        if users.is_open() {
            self.node.check_may_serve_without_auth()?;
        }
        Ok(ask(&users))
    }

    /// The hash of the user's password, if the login has that password.
    async fn verify_v2_password(&self, login: &Login) -> Result<Option<Arc<str>>, ApiError> {
        audit::with_current(|entry| entry.set_claimed_user(&login.name));
        let Some(hash) = self.node.state.load().v2_auth.password_hash(&login.name) else {
            self.passwords.verify_unknown_user(login, COST).await.map_err(map_busy_error)?;
            return Ok(None);
        };
        let is_right = self.passwords.verify(login, hash.clone()).await.map_err(map_busy_error)?;
        if is_right {
            set_request_user(&login.name);
        }
        Ok(is_right.then_some(hash))
    }

    async fn propose_v2_auth_change(
        &self,
        writer: &V2Writer,
        change: Change,
    ) -> Result<Result<ChangeResult, V2AuthError>, ApiError> {
        let outcome = self.write_v2(writer, Command::V2Auth(change)).await?;
        match map_command_error(outcome.result)? {
            Effect::V2Auth(result) => Ok(result),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Whether the change would succeed and have no effect, because v2 follows v3.
    ///
    /// v2's `auth enable` needs a root of v2, so whoever has added that user is preparing v2's own users. Without it, the caller
    /// takes them to be in use.
    async fn is_v2_change_without_effect(&self, change: &Change) -> Result<bool, ApiError> {
        let is_unprepared =
            || self.follows_v3() && self.node.state.load().v2_auth.password_hash(ROOT).is_none();
        let needs_root = match change {
            Change::PutUser { name, .. } | Change::CreateUser { name, .. } => name != ROOT,
            Change::UpdateUser { .. } | Change::CreateRole(_) | Change::UpdateRole { .. } => true,
            // What is left over can be deleted in any order.
            Change::DeleteUser(_) | Change::DeleteRole(_) | Change::Enable | Change::Disable => false,
        };
        if !needs_root || !is_unprepared() {
            return Ok(false);
        }
        // Another member may just have added root.
        self.wait_for_consistency(Consistency::Linearizable).await?;
        Ok(is_unprepared())
    }

    /// The command gives a missing guest all rights, as old logs need. So the guest is created first, without any.
    async fn enable_v2_auth(&self, writer: &V2Writer) -> Result<Result<ChangeResult, V2AuthError>, ApiError> {
        self.wait_for_consistency(Consistency::Linearizable).await?;
        let users = Arc::clone(&self.node.state.load().v2_auth);
        if users.is_enabled() {
            return Ok(Err(V2AuthError::AlreadyEnabled));
        }
        if users.password_hash(ROOT).is_none() {
            return Ok(Err(V2AuthError::NoRoot));
        }
        if users.role_bytes(GUEST) == 0 {
            let rights = Rights { read: Some(Vec::new()), write: Some(Vec::new()) };
            let guest = Change::CreateRole(Role { name: GUEST.to_owned(), rights });
            match self.propose_v2_auth_change(writer, guest).await? {
                Ok(_) | Err(V2AuthError::RoleExists(_)) => {}
                Err(refusal) => return Ok(Err(refusal)),
            }
        }
        self.propose_v2_auth_change(writer, Change::Enable).await
    }
}

/// Whether the change only takes from the guest what etcd gives it at first. Every guide to etcd has that step.
fn closes_guest(change: &Change) -> bool {
    let Change::UpdateRole { name, grant, revoke: Some(revoke) } = change else { return false };
    name == GUEST
        && grant.as_ref().is_none_or(Rights::is_empty)
        && revoke.read.iter().chain(&revoke.write).flatten().all(|pattern| pattern == "/*")
}

#[async_trait]
impl V2Auth for Member {
    fn is_enabled(&self) -> bool {
        let replicated = self.node.state.load();
        replicated.v2_auth.is_enabled() || replicated.auth.is_enabled()
    }

    fn follows_v3(&self) -> bool {
        let replicated = self.node.state.load();
        !replicated.v2_auth.is_enabled() && replicated.auth.is_enabled()
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        self.wait_until_caught_up(Consistency::Linearizable).await
    }

    async fn authorize(
        &self,
        caller: V2Caller,
        request: &KeyRequest,
    ) -> Result<Option<(Principal, Grant)>, ApiError> {
        let principal = self.authenticate_v2(caller).await?;
        Ok(self.ask_v2_users(|users| users.grant(&principal, request))?.map(|grant| (principal, grant)))
    }

    fn revision(&self) -> u64 {
        *self.node.authenticator.user_changes.borrow()
    }

    async fn wait_for_change(&self, seen: u64) {
        // The sender lives as long as this member.
        let _changed =
            self.node.authenticator.user_changes.subscribe().wait_for(|count| *count != seen).await.is_ok();
    }

    fn is_required(&self) -> bool {
        self.node.requires_auth()
    }

    async fn permits(&self, caller: V2Caller, access: Access) -> Result<bool, ApiError> {
        let principal = self.authenticate_v2(caller).await?;
        self.ask_v2_users(|users| users.permits(&principal, &access))
    }

    async fn is_user(&self, caller: V2Caller) -> Result<bool, ApiError> {
        if self.follows_v3() {
            return Ok(self.v3_user_permissions(caller).await?.is_some());
        }
        Ok(match caller {
            V2Caller::Unreadable | V2Caller::Token(_) | V2Caller::Guest => false,
            V2Caller::Certificate(name) => self.node.state.load().v2_auth.password_hash(&name).is_some(),
            V2Caller::Password { name, password, address } => {
                self.verify_v2_password(&Login { name, password, address }).await?.is_some()
            }
        })
    }

    async fn reserve_response(&self, read: V2AuthRead<'_>) -> Result<(), ApiError> {
        self.reserve_records(|state| match read {
            V2AuthRead::Users => state.v2_auth.total_bytes(),
            V2AuthRead::User(name) => state.v2_auth.user_bytes(name) + state.v2_auth.user_roles_bytes(name),
            V2AuthRead::Roles => state.v2_auth.roles_bytes(),
            V2AuthRead::Role(name) => state.v2_auth.role_bytes(name),
        })
        .await
    }

    fn users(&self) -> Vec<User> {
        self.node.state.load().v2_auth.users()
    }

    fn user(&self, name: &str) -> Option<User> {
        self.node.state.load().v2_auth.user(name)
    }

    fn roles(&self) -> Vec<Role> {
        self.node.state.load().v2_auth.roles()
    }

    fn role(&self, name: &str) -> Option<Role> {
        self.node.state.load().v2_auth.role(name)
    }

    async fn change(
        &self,
        caller: V2Caller,
        mut change: Change,
        password: Option<Secret>,
    ) -> Result<Result<ChangeResult, V2AuthError>, ApiError> {
        if self.is_v2_change_without_effect(&change).await? {
            return Ok(Err(V2AuthError::FollowsV3));
        }
        let principal = self.authenticate_v2(caller.clone()).await?;
        let writer = &V2Writer { author: V2Author { principal, ..V2Author::default() }, caller };
        match change {
            Change::Enable => return self.enable_v2_auth(writer).await,
            // v2 then follows v3.
            Change::Disable => self.node.check_required_v3_auth()?,
            _ => {}
        }
        // In v2, an empty password means that none was sent. The logged command refuses a new user then, but can report
        // success for an existing one. That is right only for a request that sets an empty list of roles, and nothing else.
        let has_password_field = password.is_some();
        if let Some(password) = password.filter(|password| !password.is_empty()) {
            check_new_password(&password)?;
            change =
                change.with_password_hash(self.passwords.hash(password, COST).await.map_err(map_busy_error)?);
        } else if let Change::PutUser { name, listed, .. } = &change
            && (has_password_field || !listed)
            && self.node.state.load().v2_auth.password_hash(name).is_some()
        {
            return Ok(Err(V2AuthError::SameUser));
        }
        let may_change_nothing = closes_guest(&change);
        Ok(match self.propose_v2_auth_change(writer, change).await? {
            Err(V2AuthError::SameRole) if may_change_nothing => {
                self.role(GUEST).map(ChangeResult::Role).ok_or(V2AuthError::SameRole)
            }
            result => result,
        })
    }
}
