//! The authentication of v2 for the fuzzer: there are no users, and every request is permitted.

use api::{ApiError, V2Auth, V2AuthRead, V2Caller};
use async_trait::async_trait;
use types::Secret;
use types::v2_access::{Grant, KeyRequest, Principal};
use types::v2auth::{Access, Change, ChangeResult, Role, User, V2AuthError};

use crate::FakeMember;

#[async_trait]
impl V2Auth for FakeMember {
    fn is_enabled(&self) -> bool {
        true
    }

    fn follows_v3(&self) -> bool {
        false
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        Ok(())
    }

    async fn authorize(
        &self,
        caller: V2Caller,
        request: &KeyRequest,
    ) -> Result<Option<(Principal, Grant)>, ApiError> {
        Ok(self.permits(caller, request.access.clone()).await?.then_some((Principal::Guest, Grant::ALL)))
    }

    fn revision(&self) -> u64 {
        0
    }

    async fn wait_for_change(&self, _seen: u64) {
        std::future::pending::<()>().await;
    }

    async fn permits(&self, caller: V2Caller, _access: Access) -> Result<bool, ApiError> {
        *self.v2_caller.lock() = Some(caller);
        Ok(true)
    }

    fn is_required(&self) -> bool {
        false
    }

    async fn is_user(&self, caller: V2Caller) -> Result<bool, ApiError> {
        self.permits(caller, Access::Root).await
    }

    async fn reserve_response(&self, _read: V2AuthRead<'_>) -> Result<(), ApiError> {
        Ok(())
    }

    fn users(&self) -> Vec<User> {
        Vec::new()
    }

    fn user(&self, _name: &str) -> Option<User> {
        None
    }

    fn roles(&self) -> Vec<Role> {
        Vec::new()
    }

    fn role(&self, _name: &str) -> Option<Role> {
        None
    }

    async fn change(
        &self,
        _caller: V2Caller,
        _change: Change,
        _password: Option<Secret>,
    ) -> Result<Result<ChangeResult, V2AuthError>, ApiError> {
        Ok(Ok(ChangeResult::Done))
    }
}
