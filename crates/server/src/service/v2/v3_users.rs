//! What the users of v3 may do in v2, while v2 has no authentication of its own.
//!
//! A path counts as the v3 key of the same name, or as the bridged key. Every caller whose credentials are not wrong has the
//! role [`V2_ANONYMOUS_ROLE`], because a client cannot leave out its certificate.
//! The users and roles of v2 play no part, so a role `guest` that is left over opens nothing.

use std::sync::Arc;

use api::{ApiError, Caller, NodeKinds, PathRights, V2Caller};
use auth::{Permissions, Ranges, Rights};
use bytes::Bytes;
use types::v2::Path;
use types::v2auth::Access;
use types::{Author, KeyRange, V2_ANONYMOUS_ROLE};
use v2bridge::Layout;

use crate::auth::passwords::Login;
use crate::member::Member;
use crate::node::authorize::record_v3_user;
use crate::service::auth::map_busy_error;

/// Without the bridge, the path `/a/b` counts as the key `/a/b`.
static SAME_NAMES: Layout = Layout::new(Bytes::from_static(b"/"));

impl Member {
    fn v2_layout(&self) -> &Layout {
        self.node.v2_bridge.key_layout().unwrap_or(&SAME_NAMES)
    }

    /// The permissions of the v3 user that `caller` has proven to be.
    pub(super) async fn v3_user_permissions(
        &self,
        caller: V2Caller,
    ) -> Result<Option<Permissions>, ApiError> {
        let (name, revision) = match caller {
            V2Caller::Guest | V2Caller::Unreadable => return Ok(None),
            V2Caller::Token(token) => {
                let caller = Caller { token: Some(token), ..Caller::default() };
                // Boxed, so that other requests need no memory for it.
                Box::pin(self.wait_for_caller_token(&caller)).await;
                let authorization =
                    self.node.authorize(&caller).ok().filter(|found| matches!(found.author, Author::User(_)));
                return Ok(authorization.map(|found| found.permissions));
            }
            V2Caller::Certificate(name) => (name, u64::MAX),
            V2Caller::Password { name, password, address } => {
                let login = Login { name, password, address };
                let Some(revision) = self.verify_v3_password(&login).await? else { return Ok(None) };
                (login.name, revision)
            }
        };
        // The password may have changed while it was compared.
        let rights = self.node.state.load().auth.rights(&name).filter(|rights| rights.since <= revision);
        Ok(rights.inspect(|_| record_v3_user(&name)).map(Permissions::from))
    }

    /// The revision of users and roles at which the login had the right password.
    async fn verify_v3_password(&self, login: &Login) -> Result<Option<u64>, ApiError> {
        audit::with_current(|entry| entry.set_claimed_user(&login.name));
        let known = self.node.state.load().auth.password_hash(&login.name);
        let Ok((Some(hash), revision)) = known else {
            self.passwords
                .verify_unknown_user(login, self.node.config.auth.bcrypt_cost)
                .await
                .map_err(map_busy_error)?;
            return Ok(None);
        };
        Ok(self.passwords.verify(login, hash).await.map_err(map_busy_error)?.then_some(revision))
    }

    /// `None` if the credentials are wrong. As with v2's own users, a certificate that names no user counts as none.
    async fn v3_permissions(&self, caller: V2Caller) -> Result<Option<Permissions>, ApiError> {
        let may_be_anonymous = matches!(caller, V2Caller::Guest | V2Caller::Certificate(_));
        let none = || Permissions::Some(Arc::default());
        Ok(self.v3_user_permissions(caller).await?.or_else(|| may_be_anonymous.then(none)))
    }

    fn anonymous_rights(&self) -> Rights {
        self.node.state.load().auth.role_rights(V2_ANONYMOUS_ROLE)
    }

    /// See [`api::V2Auth::permits`]. The path of a key counts as a prefix, because its node is not known.
    pub(super) async fn v3_permits(&self, caller: V2Caller, access: &Access) -> Result<bool, ApiError> {
        Ok(match (self.v3_permissions(caller).await?, access) {
            (Some(Permissions::All), _) => true,
            (Some(Permissions::Some(own)), Access::Key { path, write, .. }) => {
                let range = KeyRange::with_prefix(self.v2_layout().key_of_text(path));
                let covers =
                    |rights: &Rights| if *write { &rights.write } else { &rights.read }.cover(&range);
                covers(&own) || covers(&self.anonymous_rights())
            }
            _ => false,
        })
    }

    /// See [`api::V2Api::is_v2_path_in_v3`]. The names of v3 keys often lack the leading slash.
    pub(super) async fn has_visible_v3_keys(&self, caller: V2Caller, path: &Path) -> bool {
        let replicated = self.node.state.load_full();
        let permissions = match (replicated.auth.is_enabled(), replicated.v2_auth.is_enabled()) {
            (true, false) => self.v3_permissions(caller).await.ok().flatten(),
            // A user of v2 is nobody in v3, and v2's roles guard the bridged keys.
            (true, true) => None,
            (false, true) if self.node.v2_bridge.key_layout().is_some() => None,
            (false, _) => Some(Permissions::All),
        };
        let may_read = |range: &KeyRange| match &permissions {
            None => false,
            Some(Permissions::All) => true,
            Some(Permissions::Some(own)) => {
                own.read.cover(range) || self.anonymous_rights().read.cover(range)
            }
        };
        !path.is_root()
            && [&SAME_NAMES, &Layout::new(Bytes::new())]
                .into_iter()
                .flat_map(|layout| [layout.file_range(path), layout.directory_range(path)])
                .any(|range| may_read(&range) && replicated.mvcc.count(&range) > 0)
    }

    /// See [`api::V2Auth::path_rights`].
    pub(super) async fn v3_path_rights(&self, caller: V2Caller, path: &Path) -> Result<PathRights, ApiError> {
        let permissions = self.v3_permissions(caller).await?;
        Ok(permissions.map_or_default(|permissions| self.path_rights_of(&permissions, path)))
    }

    pub(in crate::service) fn path_rights_of(&self, permissions: &Permissions, path: &Path) -> PathRights {
        match permissions {
            Permissions::All => PathRights { read: NodeKinds::BOTH, write: NodeKinds::BOTH },
            Permissions::Some(own) => {
                let (layout, anonymous) = (self.v2_layout(), self.anonymous_rights());
                let (file, directory) = (layout.file_key(path), layout.directory_range(path));
                let kinds = |keys: [&Ranges; 2]| NodeKinds {
                    file: !path.is_root() && keys.iter().any(|keys| keys.contains(&file)),
                    directory: keys.iter().any(|keys| keys.cover(&directory)),
                };
                PathRights {
                    read: kinds([&own.read, &anonymous.read]),
                    write: kinds([&own.write, &anonymous.write]),
                }
            }
        }
    }
}
