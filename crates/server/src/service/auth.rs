//! Clients' requests about v3 users and roles.
//!
//! INVARIANT: passwords are hashed and compared on separate threads, and only hashes enter the log.

use std::time::Instant;

use api::{AuthReply, AuthRequest, Caller, Consistency, Fault, Reply};
use auth::tokens::{PREFIX_CHARS, SignError, Tokens};
use bytes::Bytes;
use command::{Command, Effect};
use rand::seq::IndexedRandom as _;
use types::{Access, AuthChange, AuthDone, AuthRefusal, Author, Permission, ROOT, Secret};

use crate::auth::authenticator::{NOBODY, refused};
use crate::auth::passwords::{Busy, Login, PASSWORD_BYTES_MAX};
use crate::member::Member;
use crate::service::error::{done, odd};

/// How often a password is compared again because users or roles changed meanwhile.
const ROUNDS_MAX: usize = 8;

/// Shorter passwords are accepted, as in etcd, but logged.
const PASSWORD_BYTES_GOOD: usize = 8;

/// The characters of simple tokens.
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

impl Member {
    /// Answers a request of `caller`.
    pub(crate) async fn auth_for(
        &self,
        caller: &Caller,
        request: AuthRequest,
    ) -> Result<Reply<AuthReply>, Fault> {
        let change = match request {
            AuthRequest::Authenticate { name, password } => {
                return self.authenticate(Login { name, password, address: caller.address }).await;
            }
            AuthRequest::Status => return self.look_up(caller, request, "AuthStatus").await,
            AuthRequest::UserGet { .. } => return self.look_up(caller, request, "AuthUserGet").await,
            AuthRequest::UserList => return self.look_up(caller, request, "AuthUserList").await,
            AuthRequest::RoleGet { .. } => return self.look_up(caller, request, "AuthRoleGet").await,
            AuthRequest::RoleList => return self.look_up(caller, request, "AuthRoleList").await,
            AuthRequest::Enable => AuthChange::Enable,
            AuthRequest::Disable => AuthChange::Disable,
            AuthRequest::UserAdd { name, password } => {
                let hash = match password {
                    Some(password) => Some(self.hash(caller, &name, password).await?),
                    None => None,
                };
                AuthChange::AddUser { name, hash }
            }
            AuthRequest::UserChangePassword { name, password } if password.is_empty() => {
                AuthChange::SetPassword { name, hash: String::new() }
            }
            AuthRequest::UserChangePassword { name, password } => {
                let hash = self.hash(caller, &name, password).await?;
                AuthChange::SetPassword { name, hash }
            }
            AuthRequest::UserDelete { name } => AuthChange::DeleteUser { name },
            AuthRequest::UserGrantRole { user, role } => AuthChange::GrantRole { user, role },
            AuthRequest::UserRevokeRole { user, role } => AuthChange::RevokeRole { user, role },
            AuthRequest::RoleAdd { name } => AuthChange::AddRole { name },
            AuthRequest::RoleDelete { role } => AuthChange::DeleteRole { name: role },
            AuthRequest::RoleGrantPermission { role, permission } => {
                let author = self.core.admit_root(caller);
                let permission = author.and(permission.ok_or(Fault::PermissionNotGiven))?;
                AuthChange::GrantPermission { role, permission }
            }
            AuthRequest::RoleRevokePermission { role, key, range_end } => {
                AuthChange::RevokePermission { role, key, range_end }
            }
        };
        self.change_auth(caller, change).await
    }

    /// Like [`Self::auth_for`], for a request that sets a password whose hash the caller has computed.
    pub(crate) async fn auth_with_hash_for(
        &self,
        caller: &Caller,
        request: AuthRequest,
        hash: String,
    ) -> Result<Reply<AuthReply>, Fault> {
        let change = match request {
            AuthRequest::UserAdd { name, .. } => AuthChange::AddUser { name, hash: Some(hash) },
            AuthRequest::UserChangePassword { name, .. } => AuthChange::SetPassword { name, hash },
            _ => return Err(Fault::InvalidAuthManagement),
        };
        self.change_auth(caller, change).await
    }

    async fn change_auth(&self, caller: &Caller, change: AuthChange) -> Result<Reply<AuthReply>, Fault> {
        let is_enabling = matches!(change, AuthChange::Enable);
        let outcome = self.write_for(caller, Command::Auth(change)).await?;
        match done(outcome.result)? {
            Effect::Auth(_) => {
                if is_enabling {
                    self.look_at_v2();
                }
                Ok(self.reply(outcome.revision, AuthReply::Done))
            }
            _ => Err(odd()),
        }
    }

    /// Warns if v3 requires authentication, but v2, which has its own users, does not.
    pub(crate) fn look_at_v2(&self) {
        let replicated = self.core.state.load();
        if self.settings.v2_enabled && replicated.auth.is_enabled() && !replicated.v2_auth.is_enabled() {
            tracing::warn!(
                { "shows-v3-keys" } = self.core.bridging.layout().is_some(),
                "authentication is enabled for v3, but v2 is open to everybody: enable it for v2 too, or start \
                 with --enable-v2=false"
            );
        }
    }

    /// Hashes a password if the caller may set it. Other callers must not cause this work.
    async fn hash(&self, caller: &Caller, name: &str, password: Secret) -> Result<String, Fault> {
        self.core.admit_root(caller)?;
        let bytes = password.expose().len();
        if bytes > PASSWORD_BYTES_MAX {
            return Err(Fault::PasswordTooLong);
        }
        if bytes < PASSWORD_BYTES_GOOD {
            tracing::warn!(
                { "user-name" } = name,
                "a password of fewer than {PASSWORD_BYTES_GOOD} bytes was set"
            );
        }
        self.passwords.hash(password, self.settings.bcrypt_cost).await.map_err(busy)
    }

    async fn authenticate(&self, login: Login) -> Result<Reply<AuthReply>, Fault> {
        let name = &login.name;
        self.linearize(Consistency::Linearizable).await?;
        for _ in 0..ROUNDS_MAX {
            let known = self.core.state.load().auth.hash_of(name);
            if matches!(known, Err(AuthRefusal::Failed)) {
                self.passwords.verify_for_nobody(&login, self.settings.bcrypt_cost).await.map_err(busy)?;
            }
            let (hash, revision) = known.map_err(refused)?;
            let hash = hash.ok_or(Fault::NoPasswordUser)?;
            if !self.passwords.verify(&login, hash).await.map_err(busy)? {
                tracing::warn!({ "user-name" } = name.as_str(), "a wrong password was given");
                return Err(Fault::AuthFailed);
            }
            let given = match self.core.authenticator.tokens() {
                Tokens::Simple(_) => self.give(name, revision).await,
                Tokens::Signed(signer) => {
                    let token = signer.sign(name, revision, self.core.authenticator.now_s());
                    Ok(token.map(AuthReply::Token).map_err(|why| match why {
                        SignError::VerifyOnly => Fault::VerifyOnly,
                        SignError::Failed => Fault::Broken(why.to_string()),
                    })?)
                }
            };
            match given {
                Err(Fault::AuthOldRevision) => {}
                given => return Ok(self.reply(self.revision(), given?)),
            }
        }
        Err(Fault::AuthOldRevision)
    }

    /// Issues a token through the log, so that every member knows it.
    async fn give(&self, name: &str, revision: u64) -> Result<AuthReply, Fault> {
        let letter = || char::from(*LETTERS.choose(&mut rand::rng()).expect("there are letters"));
        let token = (0..PREFIX_CHARS).map(|_| letter()).collect();
        let issued_s = self.core.authenticator.now_s();
        let change = AuthChange::Authenticate { user: name.to_owned(), token, revision, issued_s };
        let outcome = self.write_for(&NOBODY, Command::Auth(change)).await?;
        match done(outcome.result)? {
            Effect::Auth(AuthDone::Token { token, .. }) => Ok(AuthReply::Token(token)),
            _ => Err(odd()),
        }
    }

    async fn look_up(
        &self,
        caller: &Caller,
        request: AuthRequest,
        label: &'static str,
    ) -> Result<Reply<AuthReply>, Fault> {
        let timer = self.metrics.work.durations.request(label);
        self.linearize(Consistency::Linearizable).await?;
        timer.succeed(Instant::now());
        let author = self.core.identify(caller)?;
        let replicated = self.core.state.load_full();
        let auth = &replicated.auth;
        let root = auth.admit_root(&author);
        let user = match &author {
            Author::User(identity) => identity.user.as_str(),
            Author::Nobody | Author::Member => "",
        };
        let body = match request {
            // Everybody may ask whether a token is needed.
            AuthRequest::Status => {
                AuthReply::Status { enabled: auth.is_enabled(), revision: auth.revision() }
            }
            AuthRequest::UserList => {
                root.map_err(refused)?;
                AuthReply::Names(auth.users())
            }
            AuthRequest::RoleList => {
                root.map_err(refused)?;
                AuthReply::Names(auth.roles())
            }
            // Users may see their own roles and permissions.
            AuthRequest::UserGet { name } => {
                own(root, name == user)?;
                AuthReply::Names(auth.roles_of(&name).map_err(refused)?)
            }
            AuthRequest::RoleGet { role } => {
                own(root, auth.has_role(user, &role))?;
                let granted = auth.permissions(&role).map_err(refused)?;
                AuthReply::Permissions(if role == ROOT { vec![everything()] } else { granted })
            }
            _ => return Err(odd()),
        };
        Ok(self.reply(self.revision(), body))
    }
}

/// What the role root permits, whatever was granted to it.
fn everything() -> Permission {
    Permission { access: Access::ReadWrite, key: Bytes::new(), range_end: Bytes::from_static(b"\0") }
}

fn own(root: Result<(), AuthRefusal>, is_own: bool) -> Result<(), Fault> {
    if is_own { Ok(()) } else { root.map_err(refused) }
}

fn busy(_: Busy) -> Fault {
    Fault::TooManyRequests
}

impl Member {
    /// If another member has just issued the caller's token, waits until it must be known here too.
    pub(crate) async fn meet(&self, caller: &Caller) {
        let Some(token) = &caller.token else { return };
        let applied = self.core.shared.applied().0;
        if self.core.state.load().auth.is_enabled() && self.core.authenticator.given_at(token, applied) {
            // If this fails, the caller's request fails with the right error.
            let _ = self.catch_up(Consistency::Linearizable).await;
        }
    }
}
