//! The calls of `user setup` to v3.

use bytes::Bytes;
use client::{Call, prefix_end};
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthStatusRequest,
    AuthUserAddRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
    AuthenticateRequest,
};

use super::{Accounts, Application, RoleState, already_writable};
use crate::error::{CliError, CliResult};
use crate::session::Session;

pub(super) struct V3Accounts<'a> {
    session: &'a Session,
    application: &'a Application,
}

impl<'a> V3Accounts<'a> {
    pub(super) fn new(session: &'a Session, application: &'a Application) -> Self {
        Self { session, application }
    }

    fn name(&self) -> String {
        self.application.name.clone()
    }

    fn permission(&self) -> Permission {
        let key = Bytes::from(self.application.prefix.clone());
        let kind = if self.application.is_read_only { Type::Read } else { Type::Readwrite };
        Permission { perm_type: kind.into(), range_end: prefix_end(&key), key }
    }

    pub(super) async fn is_auth_off(&self) -> bool {
        self.session.call(AuthStatusRequest {}).await.is_ok_and(|status| !status.enabled)
    }

    /// Adds the prefix to the role, which may be missing, or have other prefixes.
    pub(super) async fn extend_role(&self) -> CliResult {
        let wanted = self.permission();
        let Some(role) = self.find(AuthRoleGetRequest { role: self.name() }).await? else {
            self.session.add(AuthRoleAddRequest { name: self.name() }, true).await?;
            return self.grant_rights().await;
        };
        // A grant replaces the permission for the same range.
        match role.perm.iter().find(|known| known.key == wanted.key && known.range_end == wanted.range_end) {
            Some(known) if *known == wanted => Ok(()),
            Some(_) if self.application.is_read_only => {
                Err(already_writable(&self.application.name, self.prefix(), "role revoke-permission"))
            }
            _ => self.grant_rights().await,
        }
    }

    /// `None` if the user or the role does not exist.
    async fn find<C: Call>(&self, request: C) -> Result<Option<C::Reply>, CliError> {
        match self.session.call(request).await {
            Err(error) if says(&error, "name not found") => Ok(None),
            reply => reply.map(Some),
        }
    }
}

fn says(error: &CliError, words: &str) -> bool {
    error.text.as_ref().is_some_and(|text| text.contains(words))
}

impl Accounts for V3Accounts<'_> {
    const API: &'static str = "v3";

    async fn role_state(&self) -> Result<RoleState, CliError> {
        Ok(match self.find(AuthRoleGetRequest { role: self.name() }).await? {
            None => RoleState::Missing,
            Some(role) if role.perm.is_empty() => RoleState::Empty,
            Some(role) if role.perm == [self.permission()] => RoleState::Complete,
            Some(_) => RoleState::Different,
        })
    }

    async fn roles_of_user(&self) -> Result<Option<Vec<String>>, CliError> {
        Ok(self.find(AuthUserGetRequest { name: self.name() }).await?.map(|user| user.roles))
    }

    async fn user_with_role(&self) -> Result<Option<String>, CliError> {
        for name in self.session.call(AuthUserListRequest {}).await?.users {
            let user = self.find(AuthUserGetRequest { name: name.clone() }).await?;
            if user.is_some_and(|user| user.roles.contains(&self.application.name)) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    async fn is_login_refused(&self) -> Result<bool, CliError> {
        let login = AuthenticateRequest { name: self.name(), password: self.application.password.clone() };
        match self.session.call(login).await {
            Err(error) if says(&error, "authentication failed") => Ok(true),
            Err(error) if says(&error, "authentication is not enabled") => Ok(false),
            reply => reply.map(|_| false),
        }
    }

    async fn add_role(&self) -> CliResult {
        self.session.call(AuthRoleAddRequest { name: self.name() }).await.map(drop)
    }

    async fn grant_rights(&self) -> CliResult {
        let request = AuthRoleGrantPermissionRequest { name: self.name(), perm: Some(self.permission()) };
        self.session.call(request).await.map(drop)
    }

    async fn add_user_with_role(&self) -> CliResult {
        let password = self.application.password.clone();
        self.session.call(AuthUserAddRequest { name: self.name(), password, ..Default::default() }).await?;
        self.grant_role().await
    }

    async fn grant_role(&self) -> CliResult {
        self.session.call(AuthUserGrantRoleRequest { user: self.name(), role: self.name() }).await.map(drop)
    }

    fn prefix(&self) -> &str {
        &self.application.prefix
    }
}
