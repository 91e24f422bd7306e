//! The calls of the web console.

mod access;
mod leases;

use api::{
    AccessTarget, ApiError, Caller, ConsoleApi, LeaseOverview, LeaseSelection, Logout, UserAccess,
    UserOverview, V2Caller,
};
use async_trait::async_trait;
use auth::tokens::Tokens;
use command::Command;
use types::{AuthChange, Author, LOGOUT_LEVEL};

use crate::member::Member;
use crate::service::error::map_command_error;

#[async_trait]
impl ConsoleApi for Member {
    async fn log_out(&self, caller: &Caller) -> Result<Logout, ApiError> {
        self.begin_call(caller).await?;
        let (Author::User(identity), Some(token)) = (self.node.require_user(caller)?, &caller.token) else {
            return Ok(Logout::Ended);
        };
        if matches!(self.node.authenticator.tokens(), Tokens::Signed(_)) {
            return Ok(Logout::Signed);
        }
        if self.node.state.load().level() < LOGOUT_LEVEL {
            return Ok(Logout::LevelTooLow);
        }
        let token = String::from_utf8_lossy(token.expose()).into_owned();
        let command = Command::Auth(AuthChange::Logout { user: identity.user, token });
        map_command_error(self.write_as_caller(caller, command).await?.result).map(|_| Logout::Ended)
    }

    async fn lease_overview(
        &self,
        caller: &Caller,
        selection: LeaseSelection,
    ) -> Result<LeaseOverview, ApiError> {
        self.begin_call(caller).await?;
        self.list_leases(caller, selection).await
    }

    async fn user_overview(&self, caller: &Caller) -> Result<UserOverview, ApiError> {
        self.begin_call(caller).await?;
        self.list_users(caller).await
    }

    async fn access_of_v3_users(
        &self,
        caller: &Caller,
        target: AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError> {
        self.begin_call(caller).await?;
        self.check_v3_users(caller, &target).await
    }

    async fn access_of_v2_users(
        &self,
        caller: V2Caller,
        target: AccessTarget,
    ) -> Result<Vec<UserAccess>, ApiError> {
        self.check_v2_users(caller, &target).await
    }
}
