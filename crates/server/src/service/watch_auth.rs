//! Authorization of watches: checked when a watch is created, and again when users or roles change.
//!
//! If authentication is enabled later, streams with watches from before end. So those watches are not tracked, unless the member
//! has a bridge, whose keys v2's authentication can close.
//!
//! INVARIANT: after a change of permissions is applied, nothing that it forbids leaves the stream.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::{ApiError, Caller};
use auth::Permissions;
use types::{Author, Identity, KeyRange, WatchId};
use watch::{Body, Reply};

use crate::auth::authenticator::auth_error;
use crate::node::Node;
use crate::node::authorize::AuthStamp;

/// Checks the permissions of one stream.
pub(crate) struct WatchAuthorizer {
    caller: Caller,
    /// The state of users and roles at the last check.
    stamp: AuthStamp,
    /// There are watches from when authentication was disabled.
    has_anonymous_watches: bool,
    /// Creations of untracked watches that are not answered yet.
    untracked_pending: usize,
    tracked: Option<Box<TrackedWatches>>,
}

#[derive(Default)]
struct TrackedWatches {
    /// The user that created the last watch; `None` before the first, and after a logout.
    user: Option<Identity>,
    /// Whether the stream's token was ended by a logout.
    is_logged_out: Option<Arc<AtomicBool>>,
    /// Creations that are not answered yet, in order.
    pending: VecDeque<PendingCreateVerdict>,
    ranges: HashMap<WatchId, KeyRange>,
    /// Watches that are being canceled because they are no longer permitted.
    denied: HashSet<WatchId>,
}

enum PendingCreateVerdict {
    Untracked,
    Permitted(KeyRange),
    Refused(&'static str),
}

impl WatchAuthorizer {
    pub(crate) fn new(caller: Caller, node: &Node) -> Self {
        Self {
            caller,
            stamp: node.auth_stamp(),
            has_anonymous_watches: false,
            untracked_pending: 0,
            tracked: None,
        }
    }

    /// Whether a watch may be created. A refusal is kept for [`WatchAuthorizer::take_create_rejection`].
    pub(crate) fn authorize_create(&mut self, node: &Node, range: &KeyRange) -> bool {
        let is_anonymous = !node.state.load().auth.is_enabled() && !node.requires_auth();
        self.has_anonymous_watches |= is_anonymous;
        if is_anonymous && node.v2_bridge.key_layout().is_none() {
            record_watch(range, None);
            match &mut self.tracked {
                Some(tracked) if !tracked.pending.is_empty() => {
                    tracked.pending.push_back(PendingCreateVerdict::Untracked);
                }
                _ => self.untracked_pending += 1,
            }
            return true;
        }
        let tracked = self.tracked.get_or_insert_default();
        // This comes before the check of the token, so that no logout falls between the two.
        if let (None, Some(token)) = (&tracked.is_logged_out, &self.caller.token) {
            tracked.is_logged_out = node.authenticator.logout_flag(token);
        }
        let authorization = node.authorize(&self.caller);
        let authorized = authorization.and_then(|authorization| {
            authorization.permissions.check_read(range).map_err(auth_error).map(|()| authorization)
        });
        record_watch(range, authorized.as_ref().err());
        match authorized {
            Ok(authorization) => {
                if let Author::User(identity) = authorization.author {
                    tracked.user = Some(identity);
                }
                tracked.pending.push_back(PendingCreateVerdict::Permitted(range.clone()));
                true
            }
            Err(error) => {
                tracked.pending.push_back(PendingCreateVerdict::Refused(cancel_reason(&error)));
                false
            }
        }
    }

    /// The next refusal, once all earlier creations are answered: clients match answers to requests by their order.
    pub(crate) fn take_create_rejection(&mut self) -> Option<&'static str> {
        let pending = &mut self.tracked.as_mut().filter(|_| self.untracked_pending == 0)?.pending;
        let &PendingCreateVerdict::Refused(reason) = pending.front()? else { return None };
        pending.pop_front();
        Some(reason)
    }

    /// Checks for changes, and returns the watches that are no longer permitted. An error ends the stream.
    pub(crate) fn recheck_permissions(&mut self, node: &Node) -> Result<Vec<WatchId>, ApiError> {
        let stamp = node.auth_stamp();
        // The flag is set a moment after the stamp has changed.
        let has_logged_out = self.tracked.as_mut().is_some_and(|tracked| {
            let is_set = tracked.is_logged_out.as_ref().is_some_and(|flag| flag.load(Ordering::Acquire));
            is_set && tracked.user.take().is_some()
        });
        if std::mem::replace(&mut self.stamp, stamp) == stamp && !has_logged_out {
            return Ok(Vec::new());
        }
        let permissions = if matches!(stamp, AuthStamp::V3(_)) {
            if self.has_anonymous_watches {
                return Err(ApiError::UserEmpty);
            }
            self.user_permissions(node)
        } else {
            node.check_may_serve_without_auth()?;
            node.bridge_permissions(&self.caller).or(Some(Permissions::All))
        };
        let Some(tracked) = &mut self.tracked else { return Ok(Vec::new()) };
        let may =
            |range: &KeyRange| permissions.as_ref().is_some_and(|granted| granted.check_read(range).is_ok());
        // A watch that is still being created cannot be canceled, so the whole stream ends.
        if tracked
            .pending
            .iter()
            .any(|creation| matches!(creation, PendingCreateVerdict::Permitted(range) if !may(range)))
        {
            return Err(ApiError::PermissionDenied);
        }
        let mut denied = Vec::new();
        for (id, range) in
            tracked.ranges.iter().filter(|(id, range)| !may(range) && !tracked.denied.contains(id))
        {
            record_watch(range, Some(&ApiError::PermissionDenied));
            denied.push(*id);
        }
        tracked.denied.extend(&denied);
        Ok(denied)
    }

    /// `None` if the stream's user is no longer valid.
    fn user_permissions(&self, node: &Node) -> Option<Permissions> {
        let (auth, user) = (&node.state.load().auth, self.tracked.as_ref()?.user.as_ref()?);
        // A token becomes invalid with the user's password; a certificate stands for a name in any case.
        let is_known = self.caller.token.is_none() || auth.is_identity_valid(user);
        auth.rights(&user.user).filter(|_| is_known).map(Permissions::from)
    }

    /// Records a reply. Returns `false` if the client is no longer allowed to see it.
    pub(crate) fn filter_reply(&mut self, reply: &Reply) -> bool {
        match &reply.body {
            Body::Created | Body::Refused(_) if self.untracked_pending > 0 => {
                self.untracked_pending -= 1;
                true
            }
            Body::Created | Body::Refused(_) => {
                let Some(tracked) = &mut self.tracked else { return true };
                if let Some(PendingCreateVerdict::Permitted(range)) = tracked.pending.pop_front()
                    && matches!(reply.body, Body::Created)
                {
                    tracked.ranges.insert(reply.id, range);
                }
                true
            }
            Body::Events { .. } | Body::Progress => {
                self.tracked.as_ref().is_none_or(|tracked| !tracked.denied.contains(&reply.id))
            }
            Body::Canceled { .. } => true,
        }
    }

    /// Forgets a watch that has ended. Returns whether it ended because it was no longer permitted.
    pub(crate) fn remove_watch(&mut self, id: WatchId) -> bool {
        let Some(tracked) = &mut self.tracked else { return false };
        tracked.ranges.remove(&id);
        tracked.denied.remove(&id)
    }
}

/// Each watch of a stream is a read of its own for the audit log.
fn record_watch(range: &KeyRange, denial: Option<&ApiError>) {
    audit::with_current(|stream| {
        let answer =
            denial.map_or(audit::Verdict::Ok, |error| audit::Verdict::Denied(error.to_string().into()));
        stream.report_watch(&range.start, range.wire_end(), answer);
    });
}

/// Why a watch was refused: the text of a gRPC error, as in etcd.
pub(crate) fn cancel_reason(error: &ApiError) -> &'static str {
    match error {
        ApiError::UserEmpty => "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        ApiError::InvalidAuthToken => {
            "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
        }
        ApiError::AuthOldRevision => {
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        }
        // A client does not repeat the creation of a watch, but it may log in again.
        ApiError::TokensPending => cancel_reason(&ApiError::InvalidAuthToken),
        _ => "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    }
}
