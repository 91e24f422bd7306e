//! Verifies the credentials of v2 clients against the users of v3, while v2 has no authentication of its own.

use std::sync::Arc;

use api::{ApiError, Caller, V2Caller};
use apply::SAME_NAMES;
use auth::Permissions;
use bytes::Bytes;
use types::Author;
use types::v2::Path;
use types::v2_access::Principal;
use v2bridge::Layout;

use super::auth::password_principal;
use crate::auth::passwords::Login;
use crate::member::Member;
use crate::node::authorize::record_v3_user;
use crate::service::auth::map_busy_error;

impl Member {
    pub(super) async fn authenticate_as_v3_user(&self, caller: V2Caller) -> Result<Principal, ApiError> {
        Ok(match caller {
            V2Caller::Guest => Principal::Guest,
            V2Caller::Unreadable => Principal::Unverified,
            V2Caller::Token(token) => {
                let caller = Caller { token: Some(token), ..Caller::default() };
                // Boxed, so that other requests need no memory for it.
                Box::pin(self.wait_for_caller_token(&caller)).await;
                match self.node.identify_caller(&caller) {
                    Ok(Author::User(identity)) => Principal::Token(identity),
                    _ => Principal::Unverified,
                }
            }
            V2Caller::Certificate(name) => {
                if self.node.state.load().auth.rights(&name).is_some() {
                    record_v3_user(&name);
                }
                Principal::Certificate(name)
            }
            V2Caller::Password { name, password, address } => {
                let login = Login { name, password, address };
                let hash = self.verify_v3_password(&login).await?.inspect(|_| record_v3_user(&login.name));
                password_principal(login, hash.as_deref())
            }
        })
    }

    /// The permissions of the v3 user that `caller` has proven to be.
    pub(super) async fn v3_user_permissions(
        &self,
        caller: V2Caller,
    ) -> Result<Option<Permissions>, ApiError> {
        let principal = self.authenticate_as_v3_user(caller).await?;
        Ok(self.node.v2_users(&self.node.state.load()).v3_user_permissions(&principal))
    }

    /// The hash of the user's password, if the login has that password.
    async fn verify_v3_password(&self, login: &Login) -> Result<Option<Arc<str>>, ApiError> {
        audit::with_current(|entry| entry.set_claimed_user(&login.name));
        let known = self.node.state.load().auth.password_hash(&login.name);
        let Ok((Some(hash), _)) = known else {
            self.passwords
                .verify_unknown_user(login, self.node.config.auth.bcrypt_cost)
                .await
                .map_err(map_busy_error)?;
            return Ok(None);
        };
        Ok(self.passwords.verify(login, Arc::clone(&hash)).await.map_err(map_busy_error)?.then_some(hash))
    }

    /// See [`api::V2Api::is_v2_path_in_v3`]. The names of v3 keys often lack the leading slash.
    pub(super) async fn has_visible_v3_keys(&self, caller: V2Caller, path: &Path) -> bool {
        let replicated = self.node.state.load_full();
        let users = self.node.v2_users(&replicated);
        let permissions = match (replicated.auth.is_enabled(), replicated.v2_auth.is_enabled()) {
            (true, false) => {
                users.v3_permissions(&self.authenticate_as_v3_user(caller).await.unwrap_or_default())
            }
            // A user of v2 is nobody in v3, and v2's roles guard the bridged keys.
            (true, true) => None,
            (false, true) if self.node.v2_bridge.key_layout().is_some() => None,
            (false, _) => Some(Permissions::All),
        };
        let Some(permissions) = permissions.filter(|_| !path.is_root()) else { return false };
        [&SAME_NAMES, &Layout::new(Bytes::new())]
            .into_iter()
            .flat_map(|layout| [layout.file_range(path), layout.directory_range(path)])
            .any(|range| users.covers(&permissions, &range, false) && replicated.mvcc.count(&range) > 0)
    }
}
