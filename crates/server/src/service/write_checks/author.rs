//! Finds the author that a write carries into the log, where its permissions are checked when it is applied.
//!
//! This member may lag, so its own users only decide whether a write is worth proposing. Below [`types::V2_AUTHOR_LEVEL`], the log
//! cannot carry an author of v2. Such a write is checked here after a read index, even if this member knows of no users yet.

use api::{ApiError, Caller, Consistency, V2Api as _, V2Caller};
use apply::NodeCondition;
use command::Command;
use types::v2::{Get, Page};
use types::v2_access::{Principal, V2Author};
use types::{AuthOpError, Author};

use super::WriteOrigin;
use crate::auth::authenticator::auth_error;
use crate::member::Member;
use crate::node::bridge_guard::certified_principal;

impl Member {
    /// Verifies a client's credentials against the users that this member has now.
    pub(in crate::service) async fn identify_author(
        &self,
        origin: WriteOrigin<'_>,
        command: &Command,
    ) -> Result<Author, ApiError> {
        let author = match origin {
            WriteOrigin::V2(writer) => {
                // Boxed, so that other writes need no memory for it.
                let principal = Box::pin(self.authenticate_v2(writer.caller.clone())).await?;
                V2Author { principal, ..writer.author.clone() }
            }
            WriteOrigin::V3(caller) | WriteOrigin::Operator(caller) => {
                let author = self.node.identify_caller(caller)?;
                let changes_keys = matches!(
                    command,
                    Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) | Command::RevokeLeases(_)
                );
                let Some(bridge) = self.node.guardable_bridge().filter(|_| changes_keys) else {
                    return Ok(author);
                };
                let principal = match author {
                    // This member may have missed that v3 has no users any more.
                    Author::User(login) => Principal::Token(login),
                    _ => self.authenticate_on_bridge(caller).await?,
                };
                V2Author { principal, bridge_prefix: Some(bridge.prefix().clone()), ..V2Author::default() }
            }
        };
        Ok(Author::V2(Box::new(author)))
    }

    /// Who a v3 client is in v2. It can send a password of v2 in the place of a token.
    async fn authenticate_on_bridge(&self, caller: &Caller) -> Result<Principal, ApiError> {
        if self.node.guarded_bridge().is_none() {
            return Ok(Principal::Unverified);
        }
        self.node.log_bridge_guard();
        match V2Caller::from_v3_password(caller) {
            // Boxed, so that other writes need no memory for it.
            Some(login) => Box::pin(self.authenticate_v2(login)).await,
            None => Ok(certified_principal(caller)),
        }
    }

    /// Whether every member can read this author.
    pub(super) fn fits_cluster_level(&self, author: &Author) -> bool {
        !matches!(author, Author::V2(_)) || self.node.state.load().logs_v2_authors()
    }

    /// The author as every member can read it. Below that level, only a user of v3 remains, whose rights applying still checks.
    pub(in crate::service) fn fit_to_cluster_level(&self, author: Author) -> Option<Author> {
        match author {
            Author::V2(v2) if !self.node.state.load().logs_v2_authors() => v2.v3_user(),
            author => Some(author),
        }
    }

    /// Decides about a write with all changes of users that were acknowledged before it. Returns the author for the command.
    pub(super) async fn authorize_after_catching_up(
        &self,
        origin: WriteOrigin<'_>,
        command: &Command,
    ) -> Result<Author, ApiError> {
        self.wait_until_caught_up(Consistency::Linearizable).await?;
        let author = self.identify_author(origin, command).await?;
        match self.node.authorize_command(&author, command) {
            Ok(Some(condition)) if !self.fits_cluster_level(&author) => self.check_v2_node(condition).await?,
            Ok(_) => {}
            // Users or roles have just changed. A signed token keeps its revision, and stays refused.
            Err(AuthOpError::OldRevision) if self.identify_author(origin, command).await? != author => {}
            Err(why) => return Err(auth_error(why)),
        }
        Ok(self.fit_to_cluster_level(author).unwrap_or_default())
    }

    async fn check_v2_node(&self, NodeCondition { path, kinds }: NodeCondition) -> Result<(), ApiError> {
        let get = Get { path, recursive: false, sorted: false };
        let (found, _) = self.v2_get(get, Page::new(String::new(), 1), Consistency::Serializable).await?;
        match found.result {
            Ok(event) if !kinds.includes(event.node.dir) => Err(ApiError::PermissionDenied),
            _ => Ok(()),
        }
    }
}
