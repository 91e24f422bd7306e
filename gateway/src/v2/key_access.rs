//! Checks a request for a key at the right moments. `apply::V2Users` has the rules.
//!
//! The member may lag. So a refusal waits until it has caught up, a read is checked again if the users have changed while it
//! waited for its read index, and a write is checked again when it is applied. With `quorum=false`, the member's own users decide.
//!
//! INVARIANT: with v3's users, a response has no value that the caller may not read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use api::{ApiError, Consistency, V2Auth, V2Caller, V2Reply, V2Writer};
use http::HeaderMap;
use types::v2::{Event, Path, Write};
use types::v2_access::{Grant, KeyRequest, Principal, V2Author};

use crate::context::{Connection, GatewayState};
use crate::v2::basic_auth::{active_auth, identify_caller};

/// The client of one request, and the result of its first check.
pub(super) struct KeyClient<'a> {
    shared: &'a GatewayState,
    headers: &'a HeaderMap,
    pub(super) connection: &'a Connection,
    raw_path: &'a str,
    recursive: bool,
    pub(super) consistency: Consistency,
    principal: Principal,
    grant: Grant,
    /// The revision of the users that was seen before that check. `None` if v2 had no authentication.
    checked_revision: Option<u64>,
}

impl<'a> KeyClient<'a> {
    pub(super) fn new(
        shared: &'a GatewayState,
        (headers, connection): (&'a HeaderMap, &'a Connection),
        raw_path: &'a str,
        recursive: bool,
        consistency: Consistency,
    ) -> Self {
        let (principal, grant) = (Principal::Unverified, Grant::ALL);
        Self {
            shared,
            headers,
            connection,
            raw_path,
            recursive,
            consistency,
            principal,
            grant,
            checked_revision: None,
        }
    }

    fn caller(&self) -> V2Caller {
        identify_caller(self.headers, self.connection)
    }

    fn author(&self, write: &Write) -> V2Author {
        let is_clean = write.path().map(Path::as_str) == Some(self.raw_path);
        let raw_path = (!is_clean).then(|| self.raw_path.to_owned());
        V2Author {
            principal: self.principal.clone(),
            raw_path,
            recursive: self.recursive,
            bridge_prefix: None,
        }
    }

    pub(super) fn writer(&self, write: &Write) -> V2Writer {
        V2Writer { author: self.author(write), caller: self.caller() }
    }

    /// What `write` needs, or else a read.
    fn request(&self, write: Option<&Write>) -> KeyRequest {
        match write {
            Some(write) => KeyRequest::for_write(write, &self.author(write)),
            None => KeyRequest::for_read(self.raw_path, self.recursive),
        }
    }

    /// The first check. Returns whether the request may begin.
    pub(super) async fn authorize(&mut self, write: Option<&Write>) -> Result<bool, ApiError> {
        let Some(auth) = active_auth(self.shared) else { return Ok(true) };
        let (request, seen) = (self.request(write), auth.revision());
        let mut permit = auth.authorize(self.caller(), &request).await?;
        if permit.is_none() && self.consistency == Consistency::Linearizable {
            auth.catch_up().await?;
            // Otherwise a wrong password would be compared twice.
            if auth.revision() != seen {
                permit = auth.authorize(self.caller(), &request).await?;
            }
        }
        let Some((principal, grant)) = permit else { return Ok(false) };
        (self.principal, self.grant, self.checked_revision) = (principal, grant, Some(seen));
        Ok(true)
    }

    /// The authentication of v2, if the users have changed since the first check.
    fn changed_auth(&self) -> Option<&'a dyn V2Auth> {
        active_auth(self.shared).filter(|auth| Some(auth.revision()) != self.checked_revision)
    }

    /// What `write`, or else a read, is granted now.
    async fn current_grant(&self, write: Option<&Write>) -> Result<Option<Grant>, ApiError> {
        let Some(auth) = self.changed_auth() else { return Ok(Some(self.grant)) };
        Ok(auth.authorize(self.caller(), &self.request(write)).await?.map(|(_, grant)| grant))
    }

    /// Whether `write`, or else a read, is permitted on the node that has just been found.
    pub(super) async fn permits_node(
        &self,
        write: Option<&Write>,
        found: &V2Reply,
    ) -> Result<bool, ApiError> {
        let permits =
            |grant: Grant| found.result.as_ref().map_or(true, |event| grant.kinds.includes(event.node.dir));
        Ok(self.current_grant(write).await?.is_some_and(permits))
    }

    /// Whether a wait that has just started may go on. Without users, it needs no read index, because each event is checked too.
    pub(super) async fn permits_wait(&self) -> Result<bool, ApiError> {
        if self.consistency == Consistency::Linearizable
            && let Some(auth) = active_auth(self.shared)
        {
            auth.catch_up().await?;
        }
        Ok(self.current_grant(None).await?.is_some())
    }

    /// Removes the previous value from the result of a write, if the caller may not read it.
    pub(super) async fn hide_previous_value(&self, reply: &mut V2Reply) {
        let may_read = match self.changed_auth() {
            None => self.grant.may_read_file,
            // v2's own users always see it, as in etcd.
            Some(auth) if !auth.follows_v3() => true,
            Some(auth) => {
                let permit = auth.authorize(self.caller(), &KeyRequest::for_read(self.raw_path, false)).await;
                permit.ok().flatten().is_some_and(|(_, grant)| grant.may_read_file)
            }
        };
        if !may_read
            && let Ok(event) = &mut reply.result
            && let Some(previous) = &mut Arc::make_mut(event).prev_node
        {
            previous.value = None;
        }
    }

    /// What a wait keeps, because authentication can be enabled or changed while it runs.
    pub(super) fn wait_access(&self) -> WaitAccess {
        let checked_revision = AtomicU64::new(self.checked_revision.unwrap_or(0));
        WaitAccess { caller: self.caller(), request: self.request(None), checked_revision }
    }
}

/// The caller of a running wait, and what it needs.
pub(crate) struct WaitAccess {
    caller: V2Caller,
    request: KeyRequest,
    /// The revision of the users that was seen before the last check.
    checked_revision: AtomicU64,
}

impl WaitAccess {
    async fn check(&self, auth: &dyn V2Auth) -> Option<Grant> {
        self.checked_revision.store(auth.revision(), Ordering::Relaxed);
        auth.authorize(self.caller.clone(), &self.request).await.ok().flatten().map(|(_, grant)| grant)
    }

    /// Whether a wait may get this event now.
    pub(crate) async fn permits_event(&self, shared: &GatewayState, event: &Event) -> bool {
        let Some(auth) = active_auth(shared) else { return true };
        let mut nodes = [Some(&event.node), event.prev_node.as_ref()].into_iter().flatten();
        let shows_file = nodes.any(|node| !node.dir && node.key == self.request.path.as_str());
        self.check(auth).await.is_some_and(|grant| grant.kinds.file || !shows_file)
    }

    /// Ends when a change of users or roles has taken the permission away.
    pub(crate) async fn wait_until_denied(&self, auth: &dyn V2Auth) {
        loop {
            auth.wait_for_change(self.checked_revision.load(Ordering::Relaxed)).await;
            if self.check(auth).await.is_none() {
                return;
            }
        }
    }
}
