//! Clients' requests about leases.

use std::time::Duration;

use api::{Caller, Consistency, Fault, Grant, LeaseStatus, Reply};
use auth::Permissions;
use command::{Command, Effect, Revocation};
use lease::Leases;
use tokio::time::Instant;
use types::{LeaseId, MemberId};

use crate::lease::forward::FORWARDED_IDS_MAX;
use crate::lease::lessor::{MISSING, Question, RETRY};
use crate::member::Member;
use crate::node::lease::answer;
use crate::service::admit::{reserve, try_reserve};
use crate::service::error::{done, odd};

/// The pause before asking again if the leader had no answer yet.
const PAUSE: Duration = Duration::from_millis(20);

impl Member {
    /// Grants a lease.
    pub(crate) async fn grant(&self, caller: &Caller, id: LeaseId, ttl: i64) -> Result<Reply<Grant>, Fault> {
        let id = if id.is_some() { id } else { some_id() };
        let ttl = ttl.max(self.ttl_min());
        let outcome = self.write_for(caller, Command::GrantLease { id, ttl }).await?;
        match done(outcome.result)? {
            Effect::Granted { id, ttl, .. } => Ok(self.reply(outcome.revision, Grant { id, ttl })),
            _ => Err(odd()),
        }
    }

    /// Revokes a lease, whatever time it has left.
    pub(crate) async fn revoke(&self, caller: &Caller, id: LeaseId) -> Result<Reply<()>, Fault> {
        let command = Command::RevokeLeases(vec![Revocation { id, born: None }]);
        let outcome = self.write_for(caller, command).await?;
        match done(outcome.result)? {
            Effect::Revoked(_) => Ok(self.reply(outcome.revision, ())),
            _ => Err(odd()),
        }
    }

    /// Lists all leases.
    pub(crate) async fn list_leases(&self, caller: &Caller) -> Result<Reply<Vec<LeaseId>>, Fault> {
        self.core.admit_user(caller)?;
        self.linearize(Consistency::Linearizable).await?;
        // The id, and its encoding.
        let bytes = self.core.state.load().leases.len() * 3 * size_of::<LeaseId>();
        reserve(bytes).await?;
        // The caller must be allowed to read every key that is attached to any lease.
        self.look_over(caller, |permissions, leases| leases.all_attached(|key| permissions.reads(key)))?;
        let mut ids = self.core.state.load().leases.ids();
        self.core.leader_leases.sort_by_time_left(&mut ids);
        Ok(self.reply(self.revision(), ids))
    }

    /// Renews leases for their whole TTL.
    pub(crate) async fn keep_alive(
        &self,
        caller: &Caller,
        ids: &[LeaseId],
    ) -> Result<Reply<Vec<i64>>, Fault> {
        self.core.admit_user(caller)?;
        self.look_over(caller, |permissions, leases| {
            ids.iter().all(|id| leases.all_keys(*id, |key| permissions.writes(key)))
        })?;
        let mut times = self.ask_leader(Question::KeepAlive, ids).await?;
        // For a lease that does not exist, etcd returns 0.
        times.iter_mut().filter(|time| **time == MISSING).for_each(|time| *time = 0);
        Ok(self.reply(self.revision(), times))
    }

    /// Returns the state of a lease: its keys as this member knows them, and its remaining time from the leader.
    pub(crate) async fn time_to_live(
        &self,
        caller: &Caller,
        id: LeaseId,
        keys: bool,
    ) -> Result<Reply<LeaseStatus>, Fault> {
        self.core.admit_user(caller)?;
        let leaderless = |fault| {
            // Distinguishes the same cases as etcd.
            let nobody = self.core.shared.leader() == MemberId(0);
            if nobody && fault == Fault::TimedOut { Fault::NoLeader } else { fault }
        };
        self.linearize(Consistency::Linearizable).await.map_err(leaderless)?;
        let mut status = LeaseStatus { id, ttl: -1, granted_ttl: 0, keys: Vec::new() };
        let terms = self.core.state.load().leases.get(id);
        let left = match terms {
            Some(_) => self.ask_leader(Question::TimeLeft, &[id]).await?.first().copied(),
            None => None,
        };
        if let (Some(terms), Some(left)) = (terms, left.filter(|left| *left != MISSING)) {
            (status.ttl, status.granted_ttl) = (left, terms.ttl);
            if keys {
                status.keys = self.attached_keys(id).await?;
            }
        }
        if keys {
            // Checks the returned keys, after they were read: the attached keys may have changed.
            self.look_over(caller, |permissions, leases| {
                leases.all_keys(id, |key| permissions.reads(key))
                    && status.keys.iter().all(|key| permissions.reads(key))
            })?;
        }
        Ok(self.reply(self.revision(), status))
    }

    /// The keys of a lease, as soon as there is memory for them.
    async fn attached_keys(&self, id: LeaseId) -> Result<Vec<bytes::Bytes>, Fault> {
        let keys = self.core.state.load().leases.keys(id);
        let bytes = keys.iter().map(|key| size_of_val(key) + key.len()).sum();
        if try_reserve(bytes) {
            return Ok(keys);
        }
        drop(keys);
        reserve(bytes).await?;
        Ok(self.core.state.load().leases.keys(id))
    }

    /// Checks the caller's permissions for keys of leases. Root has all permissions, so no key is checked.
    fn look_over(
        &self,
        caller: &Caller,
        may: impl FnOnce(&Permissions, &Leases) -> bool,
    ) -> Result<(), Fault> {
        let replicated = self.core.state.load();
        if !replicated.auth.is_enabled() || self.core.admit_root(caller).is_ok() {
            return Ok(());
        }
        let authorization = self.core.authorize(caller)?;
        if may(&authorization.permissions, &replicated.leases) {
            Ok(())
        } else {
            Err(Fault::PermissionDenied)
        }
    }

    /// Asks the leader about leases. The answer is a number for each lease.
    async fn ask_leader(&self, question: Question, ids: &[LeaseId]) -> Result<Vec<i64>, Fault> {
        if self.core.shared.is_corrupt() {
            return Err(Fault::Corrupt);
        }
        let deadline = Instant::now() + self.settings.request_timeout;
        let mut answers = Vec::with_capacity(ids.len());
        for ids in ids.chunks(FORWARDED_IDS_MAX) {
            let mut some = self.ask_until(question, ids, deadline).await?;
            while some.contains(&RETRY) {
                // Rare: the lease is about to end, or its checkpoint is being reset. The others are already answered.
                tokio::time::sleep(PAUSE).await;
                let open: Vec<usize> = (0..ids.len()).filter(|at| some[*at] == RETRY).collect();
                let again: Vec<LeaseId> = open.iter().map(|at| ids[*at]).collect();
                let news = self.ask_until(question, &again, deadline).await?;
                open.into_iter().zip(news).for_each(|(at, answer)| some[at] = answer);
            }
            answers.append(&mut some);
        }
        Ok(answers)
    }

    /// Asks the current leader until there is an answer.
    async fn ask_until(
        &self,
        question: Question,
        ids: &[LeaseId],
        deadline: Instant,
    ) -> Result<Vec<i64>, Fault> {
        loop {
            if self.core.shared.has_ended() {
                return Err(Fault::Stopped);
            }
            // Distinguishes the same cases as etcd.
            let leader = self.core.shared.leader();
            if Instant::now() > deadline {
                return Err(if leader == MemberId(0) { Fault::NoLeader } else { Fault::TimedOut });
            }
            let answers = match leader {
                MemberId(0) => None,
                _ if leader == self.id => {
                    answer(&self.core, self.id, (question, ids), self.read_index()).await?
                }
                _ => self.core.lease_forwarder.ask(question, ids).await?,
            };
            if let Some(answers) = answers {
                return Ok(answers);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The minimum TTL in seconds: one and a half election timeouts, rounded as in etcd.
    fn ttl_min(&self) -> i64 {
        let heartbeat = self.settings.heartbeat.max(Duration::from_millis(1));
        let ticks = self.settings.election.as_millis() / heartbeat.as_millis();
        let least_ms = 3 * ticks / 2 * heartbeat.as_millis();
        i64::try_from(least_ms.div_ceil(1000)).unwrap_or(i64::MAX)
    }
}

/// A random lease id, which is most likely unused. It is positive, as in etcd.
pub(crate) fn some_id() -> LeaseId {
    LeaseId((rand::random::<u64>() >> 1).max(1) as i64)
}
