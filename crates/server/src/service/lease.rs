//! Clients' requests about leases.

use std::time::Duration;

use api::{ApiError, Caller, Consistency, GrantedLease, LeaseApi, LeaseStatus, Reply};
use async_trait::async_trait;
use auth::Permissions;
use command::{Command, Effect, Revocation};
use lease::Leases;
use tokio::time::{Instant, timeout};
use types::{LeaseId, MemberId};

use crate::lease::forward::FORWARDED_IDS_MAX;
use crate::lease::lessor::{LeaseQuery, MISSING, RETRY};
use crate::member::Member;
use crate::node::lease::answer_as_leader;
use crate::service::admission_control::reserve_response_memory;
use crate::service::error::{map_command_error, map_queue_error, unexpected_outcome};
use crate::state::ticket::ConfirmedLeader;

/// The pause before asking again if the leader had no answer yet.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

#[async_trait]
impl LeaseApi for Member {
    async fn lease_grant(
        &self,
        caller: &Caller,
        id: LeaseId,
        ttl: i64,
    ) -> Result<Reply<GrantedLease>, ApiError> {
        self.begin_call(caller).await?;
        let id = if id.is_some() { id } else { random_lease_id() };
        let ttl = ttl.max(self.min_lease_ttl());
        let outcome = self.write_as_caller(caller, Command::GrantLease { id, ttl }).await?;
        match map_command_error(outcome.result)? {
            Effect::Granted { id, ttl, .. } => {
                Ok(self.build_reply(outcome.revision, GrantedLease { id, ttl }))
            }
            _ => Err(unexpected_outcome()),
        }
    }

    async fn lease_revoke(&self, caller: &Caller, id: LeaseId) -> Result<Reply<()>, ApiError> {
        let caller = &*self.begin_key_call(caller).await?;
        let command = Command::RevokeLeases(vec![Revocation { id, born: None }]);
        let outcome = self.write_as_caller(caller, command).await?;
        match map_command_error(outcome.result)? {
            Effect::Revoked(_) => Ok(self.build_reply(outcome.revision, ())),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn lease_keep_alive(
        &self,
        caller: &Caller,
        ids: Vec<LeaseId>,
    ) -> Result<Reply<Vec<Option<i64>>>, ApiError> {
        let caller = &*self.begin_key_call(caller).await?;
        self.node.require_user(caller)?;
        self.authorize_lease_keys(caller, |permissions, leases| {
            ids.iter().all(|id| permissions.can_write_all(|from| leases.seek_key(*id, from)))
        })?;
        let deadline = Instant::now() + self.node.config.raft.request_timeout();
        let mut times = Vec::with_capacity(ids.len());
        for ids in ids.chunks(FORWARDED_IDS_MAX) {
            let mut answers = self.query_leader_with_retry(LeaseQuery::KeepAlive, ids, deadline).await?;
            if answers.contains(&RETRY) {
                self.renew_newly_granted(ids, &mut answers).await?;
            }
            times.extend(answers.into_iter().map(|answer| match answer {
                RETRY => None,
                // For a lease that does not exist, etcd returns 0.
                MISSING => Some(0),
                ttl => Some(ttl),
            }));
        }
        Ok(self.build_reply(self.revision(), times))
    }

    async fn lease_time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<Reply<LeaseStatus>, ApiError> {
        let caller = &*self.begin_key_call(caller).await?;
        self.node.require_user(caller)?;
        let leaderless = |error| {
            // Distinguishes the same cases as etcd.
            let has_no_leader = self.node.shared.leader() == MemberId(0);
            if has_no_leader && error == ApiError::TimedOut { ApiError::NoLeader } else { error }
        };
        self.wait_for_consistency(Consistency::Linearizable).await.map_err(leaderless)?;
        let mut status = LeaseStatus { id, ttl: -1, granted_ttl: 0, keys: Vec::new() };
        let info = self.node.state.load().leases.get(id);
        let left = match info {
            Some(_) => self.query_time_left(id).await?,
            None => None,
        };
        if let (Some(info), Some(left)) = (info, left.filter(|left| *left != MISSING)) {
            (status.ttl, status.granted_ttl) = (left, info.ttl);
            if keys {
                self.reserve_records(|state| state.leases.keys_memory_bytes(id)).await?;
                status.keys = self.node.state.load().leases.keys(id);
            }
        }
        if keys {
            // Checks the returned keys, after they were read: the attached keys may have changed.
            self.authorize_lease_keys(caller, |permissions, leases| {
                leases.all_lease_keys_match(id, |key| permissions.can_read_key(key))
                    && status.keys.iter().all(|key| permissions.can_read_key(key))
            })?;
        }
        Ok(self.build_reply(self.revision(), status))
    }

    async fn leases(&self, caller: &Caller) -> Result<Reply<Vec<LeaseId>>, ApiError> {
        self.begin_call(caller).await?;
        self.node.require_user(caller)?;
        self.wait_for_consistency(Consistency::Linearizable).await?;
        // The id, and its encoding.
        let bytes = self.node.state.load().leases.len() * 3 * size_of::<LeaseId>();
        reserve_response_memory(bytes).await?;
        // A user must be allowed to read every key that is attached to any lease. The TTLs of bridged keys hide no lease of v3.
        if self.node.guarded_bridge().is_none() {
            self.authorize_lease_keys(caller, |permissions, leases| {
                leases.all_attached_keys_match(|key| permissions.can_read_key(key))
            })?;
        }
        let mut ids = self.node.state.load().leases.ids();
        self.node.leader_leases.sort_by_time_left(&mut ids);
        Ok(self.build_reply(self.revision(), ids))
    }
}

impl Member {
    /// Checks the caller's permissions for keys of leases. Root has all permissions, so no key is checked.
    fn authorize_lease_keys(
        &self,
        caller: &Caller,
        may: impl FnOnce(&Permissions, &Leases) -> bool,
    ) -> Result<(), ApiError> {
        let replicated = self.node.state.load();
        if self.node.guarded_bridge().is_none() && self.node.require_root(caller).is_ok() {
            return Ok(());
        }
        let authorization = self.node.authorize(caller)?;
        if may(&authorization.permissions, &replicated.leases) {
            Ok(())
        } else {
            Err(ApiError::PermissionDenied)
        }
    }

    /// Asks the leader for the remaining time of a lease, until no pending entry grants or ends it.
    async fn query_time_left(&self, id: LeaseId) -> Result<Option<i64>, ApiError> {
        let deadline = Instant::now() + self.node.config.raft.request_timeout();
        loop {
            let left = self.query_leader_with_retry(LeaseQuery::TimeLeft, &[id], deadline).await?.pop();
            if left != Some(RETRY) {
                return Ok(left);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Answers the open renewals of leases whose grant this member has applied before the leader, which cannot know yet
    /// whether the grant succeeds. A leader before 0.10.0 refuses the query, and the renewals stay open.
    async fn renew_newly_granted(&self, ids: &[LeaseId], answers: &mut [i64]) -> Result<(), ApiError> {
        if self.node.shared.is_leader() {
            return Ok(());
        }
        let (open, known): (Vec<_>, Vec<LeaseId>) = {
            let replicated = self.node.state.load();
            let open = answers.iter_mut().zip(ids).filter(|(answer, _)| **answer == RETRY);
            open.filter_map(|(answer, id)| {
                let info = replicated
                    .leases
                    .get(*id)
                    .filter(|info| info.remaining == 0 && info.deadline.is_none())?;
                Some(((answer, info), *id))
            })
            .unzip()
        };
        if known.is_empty() {
            return Ok(());
        }
        let grants = self.node.lease_forwarder.query_leader(LeaseQuery::UnappliedGrant, &known).await?;
        for ((answer, info), grant) in open.into_iter().zip(grants.unwrap_or_default()) {
            if u64::try_from(grant) == Ok(info.born.0) {
                *answer = info.ttl;
            }
        }
        Ok(())
    }

    async fn confirm_leader(&self) -> Result<ConfirmedLeader, ApiError> {
        match timeout(self.node.config.raft.request_timeout(), self.node.confirm_leader()).await {
            Ok(Ok(Some(leader))) => Ok(leader),
            Ok(Err(why)) => Err(map_queue_error(why)),
            Ok(Ok(None)) if self.node.shared.has_failed_or_was_removed() => Err(ApiError::Stopped),
            Ok(Ok(None)) | Err(_) => Err(self.timeout_error()),
        }
    }

    /// Asks the current leader until there is an answer.
    pub(super) async fn query_leader_with_retry(
        &self,
        query: LeaseQuery,
        ids: &[LeaseId],
        deadline: Instant,
    ) -> Result<Vec<i64>, ApiError> {
        if self.node.shared.is_corrupt() {
            return Err(ApiError::Corrupt);
        }
        loop {
            if self.node.shared.has_failed_or_was_removed() {
                return Err(ApiError::Stopped);
            }
            self.wait_for_leader_on_standby().await?;
            // Distinguishes the same cases as etcd.
            let leader = self.node.shared.leader();
            if Instant::now() > deadline {
                return Err(if leader == MemberId(0) { ApiError::NoLeader } else { ApiError::TimedOut });
            }
            let answers = match leader {
                MemberId(0) => None,
                _ if leader == self.id => {
                    answer_as_leader(&self.node, self.id, (query, ids), self.confirm_leader()).await?
                }
                _ => self.node.lease_forwarder.query_leader(query, ids).await?,
            };
            if let Some(answers) = answers {
                return Ok(answers);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The minimum TTL in seconds: one and a half election timeouts, rounded as in etcd.
    fn min_lease_ttl(&self) -> i64 {
        let heartbeat = self.node.config.raft.heartbeat_interval.max(Duration::from_millis(1));
        let ticks = self.node.config.raft.election_timeout.as_millis() / heartbeat.as_millis();
        let least_ms = 3 * ticks / 2 * heartbeat.as_millis();
        i64::try_from(least_ms.div_ceil(1000)).unwrap_or(i64::MAX)
    }
}

/// A random lease id, which is most likely unused. It is positive, as in etcd.
pub(crate) fn random_lease_id() -> LeaseId {
    LeaseId((rand::random::<u64>() >> 1).max(1) as i64)
}
