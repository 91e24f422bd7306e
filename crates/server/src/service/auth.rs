//! Clients' requests about v3 users and roles.
//!
//! INVARIANT: passwords are hashed and compared on separate threads, and only hashes enter the log.

use std::time::Instant;

use api::{ApiError, AuthApi, AuthReply, AuthRequest, Caller, Consistency, Reply};
use async_trait::async_trait;
use auth::tokens::{PREFIX_CHARS, SignError, Tokens};
use bytes::Bytes;
use command::{Command, Effect};
use rand::seq::IndexedRandom as _;
use types::{Access, AuthChange, AuthOpError, AuthOutcome, Author, Permission, ROOT, Secret};

use crate::auth::authenticator::auth_error;
use crate::auth::passwords::{BusyError, Login, check_new_password, is_checkable_hash};
use crate::member::Member;
use crate::service::error::{map_command_error, unexpected_outcome};
use crate::state::replicated::ReplicatedState;

/// How often a password is compared again because users or roles changed meanwhile.
const LOGIN_ATTEMPTS_MAX: usize = 8;

/// Shorter passwords are accepted, as in etcd, but logged.
const PASSWORD_BYTES_ADVISED: usize = 8;

/// The characters of simple tokens.
const TOKEN_ALPHABET: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

#[async_trait]
impl AuthApi for Member {
    fn auth_enabled(&self) -> bool {
        self.node.state.load().auth.is_enabled()
    }

    fn requires_v2_root(&self) -> bool {
        self.node.requires_v2_root()
    }

    fn waiting_for_auth(&self) -> Option<types::MemberCondition> {
        self.node.waiting_for_auth()
    }

    async fn require_root(&self, caller: &Caller) -> Result<(), ApiError> {
        self.wait_for_caller_token(caller).await;
        self.require_root_of_either_api(caller).await
    }

    fn identify_caller(&self, caller: &Caller) {
        // Invalid credentials are reported when the request is executed.
        drop(self.node.identify_caller(caller));
    }

    async fn wait_for_token(&self, caller: &Caller) {
        self.wait_for_caller_token(caller).await;
    }

    async fn auth(
        &self,
        caller: &Caller,
        request: AuthRequest,
        hash: Option<String>,
    ) -> Result<Reply<AuthReply>, ApiError> {
        self.begin_call(caller).await?;
        if let Some(hash) = hash {
            return self.set_password_hash(caller, request, hash).await;
        }
        let change = match request {
            AuthRequest::Authenticate { name, password } => {
                return self.authenticate(Login { name, password, address: caller.address }).await;
            }
            AuthRequest::Status => return self.handle_auth_read(caller, request, "AuthStatus").await,
            AuthRequest::UserGet { .. } => {
                return self.handle_auth_read(caller, request, "AuthUserGet").await;
            }
            AuthRequest::UserList => return self.handle_auth_read(caller, request, "AuthUserList").await,
            AuthRequest::RoleGet { .. } => {
                return self.handle_auth_read(caller, request, "AuthRoleGet").await;
            }
            AuthRequest::RoleList => return self.handle_auth_read(caller, request, "AuthRoleList").await,
            AuthRequest::Enable => AuthChange::Enable,
            AuthRequest::Disable => {
                if let Err(refusal) = self.node.check_auth_may_be_disabled() {
                    // Others than root get their usual error.
                    self.node.require_root(caller)?;
                    return Err(refusal);
                }
                AuthChange::Disable
            }
            AuthRequest::UserAdd { name, password } => {
                let hash = match password {
                    Some(password) => Some(self.hash_password(caller, &name, password).await?),
                    None => None,
                };
                AuthChange::AddUser { name, hash }
            }
            AuthRequest::UserChangePassword { name, password } => {
                let hash = self.hash_password(caller, &name, password).await?;
                AuthChange::SetPassword { name, hash }
            }
            AuthRequest::UserDelete { name } => AuthChange::DeleteUser { name },
            AuthRequest::UserGrantRole { user, role } => AuthChange::GrantRole { user, role },
            AuthRequest::UserRevokeRole { user, role } => AuthChange::RevokeRole { user, role },
            AuthRequest::RoleAdd { name } => AuthChange::AddRole { name },
            AuthRequest::RoleDelete { role } => AuthChange::DeleteRole { name: role },
            AuthRequest::RoleGrantPermission { role, permission } => {
                let author = self.require_root_of_either_api(caller).await;
                let permission = author.and(permission.ok_or(ApiError::PermissionNotGiven))?;
                AuthChange::GrantPermission { role, permission }
            }
            AuthRequest::RoleRevokePermission { role, key, range_end } => {
                AuthChange::RevokePermission { role, key, range_end }
            }
        };
        self.propose_auth_change(caller, change).await
    }
}

impl Member {
    /// Executes a request that sets a password whose hash the caller has computed.
    async fn set_password_hash(
        &self,
        caller: &Caller,
        request: AuthRequest,
        hash: String,
    ) -> Result<Reply<AuthReply>, ApiError> {
        // Other callers must not cause the comparison.
        self.require_root_of_either_api(caller).await?;
        let empty = Login { name: String::new(), password: Secret::new(""), address: caller.address };
        if is_checkable_hash(&hash)
            && self.passwords.verify(&empty, hash.as_str().into()).await.map_err(map_busy_error)?
        {
            return Err(ApiError::PasswordEmpty);
        }
        let change = match request {
            AuthRequest::UserAdd { name, .. } => AuthChange::AddUser { name, hash: Some(hash) },
            AuthRequest::UserChangePassword { name, .. } => AuthChange::SetPassword { name, hash },
            _ => return Err(ApiError::InvalidAuthManagement),
        };
        self.propose_auth_change(caller, change).await
    }

    async fn propose_auth_change(
        &self,
        caller: &Caller,
        change: AuthChange,
    ) -> Result<Reply<AuthReply>, ApiError> {
        self.require_current_v2_root(caller).await?;
        let outcome = self.write_as_caller(caller, Command::Auth(change)).await?;
        match map_command_error(outcome.result)? {
            Effect::Auth(_) => Ok(self.build_reply(outcome.revision, AuthReply::Done)),
            _ => Err(unexpected_outcome()),
        }
    }

    /// Hashes a password if the caller may set it. Other callers must not cause this work.
    async fn hash_password(&self, caller: &Caller, name: &str, password: Secret) -> Result<String, ApiError> {
        self.require_root_of_either_api(caller).await?;
        // If the name is missing too, that is etcd's error.
        check_new_password(&password)
            .map_err(|error| if name.is_empty() { ApiError::UserEmpty } else { error })?;
        if password.expose().len() < PASSWORD_BYTES_ADVISED {
            tracing::warn!(
                { "user-name" } = name,
                "a password of fewer than {PASSWORD_BYTES_ADVISED} bytes was set"
            );
        }
        self.passwords.hash(password, self.node.config.auth.bcrypt_cost).await.map_err(map_busy_error)
    }

    async fn authenticate(&self, login: Login) -> Result<Reply<AuthReply>, ApiError> {
        let name = &login.name;
        // Root must be able to save the last copy, without a quorum.
        if self.node.shared.lost_directory().is_none() {
            self.wait_for_consistency(Consistency::Linearizable).await?;
        }
        for _ in 0..LOGIN_ATTEMPTS_MAX {
            let known = self.node.state.load().auth.password_hash(name);
            if matches!(known, Err(AuthOpError::Failed)) {
                self.passwords
                    .verify_unknown_user(&login, self.node.config.auth.bcrypt_cost)
                    .await
                    .map_err(map_busy_error)?;
            }
            let (hash, revision) = known.map_err(auth_error)?;
            let hash = hash.ok_or(ApiError::NoPasswordUser)?;
            if !self.passwords.verify(&login, hash).await.map_err(map_busy_error)? {
                tracing::warn!({ "user-name" } = name.as_str(), "a wrong password was given");
                return Err(ApiError::AuthFailed);
            }
            let given = match self.node.authenticator.tokens() {
                Tokens::Simple(_) => self.issue_simple_token(name, revision).await,
                Tokens::Signed(signer) => {
                    let history = self.node.history_for_token();
                    let token = signer.sign(name, revision, history, self.node.authenticator.now_s());
                    Ok(token.map(AuthReply::Token).map_err(|why| match why {
                        SignError::VerifyOnly => ApiError::VerifyOnly,
                        SignError::Failed => ApiError::Internal(why.to_string()),
                    })?)
                }
            };
            match given {
                Err(ApiError::AuthOldRevision) => {}
                given => return Ok(self.build_reply(self.revision(), given?)),
            }
        }
        Err(ApiError::AuthOldRevision)
    }

    /// Issues a token through the log, so that every member knows it.
    async fn issue_simple_token(&self, name: &str, revision: u64) -> Result<AuthReply, ApiError> {
        let letter = || char::from(*TOKEN_ALPHABET.choose(&mut rand::rng()).expect("there are letters"));
        let token: String = (0..PREFIX_CHARS).map(|_| letter()).collect();
        let issued_s = self.node.authenticator.now_s();
        if self.node.shared.lost_directory().is_some() {
            let token = format!("{token}.{}", self.node.shared.applied_index());
            let issued =
                AuthOutcome::Token { user: name.to_owned(), revision, token: token.clone(), issued_s };
            self.node.authenticator.apply_auth_outcomes(&[&issued], false);
            return Ok(AuthReply::Token(token));
        }
        let change = AuthChange::Authenticate { user: name.to_owned(), token, revision, issued_s };
        let outcome = self.write_as_caller(Caller::PUBLIC, Command::Auth(change)).await?;
        match map_command_error(outcome.result)? {
            Effect::Auth(AuthOutcome::Token { token, .. }) => {
                self.node.authenticator.record_login(&token);
                Ok(AuthReply::Token(token))
            }
            _ => Err(unexpected_outcome()),
        }
    }

    async fn handle_auth_read(
        &self,
        caller: &Caller,
        request: AuthRequest,
        label: &'static str,
    ) -> Result<Reply<AuthReply>, ApiError> {
        let timer = self.metrics.work.durations.start_request(label);
        self.wait_for_consistency(Consistency::Linearizable).await?;
        timer.record_success(Instant::now());
        self.authorize_auth_read(caller, &request)?;
        self.reserve_records(|ReplicatedState { auth, .. }| match &request {
            AuthRequest::UserList => auth.users_bytes(),
            AuthRequest::RoleList => auth.roles_bytes(),
            AuthRequest::UserGet { name } => auth.user_roles_bytes(name),
            AuthRequest::RoleGet { role } => auth.permissions_bytes(role),
            _ => 0,
        })
        .await?;
        // The caller may have lost the permission during that wait.
        self.authorize_auth_read(caller, &request)?;
        let auth = &self.node.state.load().auth;
        let body = match request {
            AuthRequest::Status => {
                AuthReply::Status { enabled: auth.is_enabled(), revision: auth.revision() }
            }
            AuthRequest::UserList => AuthReply::Names(auth.users()),
            AuthRequest::RoleList => AuthReply::Names(auth.roles()),
            AuthRequest::UserGet { name } => AuthReply::Names(auth.user_roles(&name).map_err(auth_error)?),
            AuthRequest::RoleGet { role } => {
                let granted = auth.permissions(&role).map_err(auth_error)?;
                AuthReply::Permissions(if role == ROOT { vec![root_permission()] } else { granted })
            }
            _ => return Err(unexpected_outcome()),
        };
        Ok(self.build_reply(self.revision(), body))
    }

    fn authorize_auth_read(&self, caller: &Caller, request: &AuthRequest) -> Result<(), ApiError> {
        let author = self.node.identify_caller(caller)?;
        let auth = &self.node.state.load().auth;
        let user = match &author {
            Author::User(identity) => identity.user.as_str(),
            Author::Nobody | Author::Member | Author::V2(_) => "",
        };
        match request {
            // Everybody may ask whether a token is needed.
            AuthRequest::Status => Ok(()),
            // Users may see their own roles and permissions.
            AuthRequest::UserGet { name } if name == user => Ok(()),
            AuthRequest::RoleGet { role } if auth.has_role(user, role) => Ok(()),
            _ => auth.require_root(&author).map_err(auth_error),
        }
    }
}

/// What the role root permits, whatever was granted to it.
pub(super) fn root_permission() -> Permission {
    Permission { access: Access::ReadWrite, key: Bytes::new(), range_end: Bytes::from_static(b"\0") }
}

pub(crate) fn map_busy_error(_: BusyError) -> ApiError {
    ApiError::TooManyRequests
}
