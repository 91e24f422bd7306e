//! The calls with which an operator inspects and maintains a member: status, alarms, hashes, snapshots and defragmentation.

mod level;
mod snapshot;

use std::time::Instant;

use admission::QueueKind;
use api::{
    AlarmAction, ApiError, Caller, ClusterEvent, Consistency, Downgrade, KvHash, LevelChange, MaintenanceApi,
    MemberComparison, Reply, Snapshot, SnapshotOptions, Status,
};
use async_trait::async_trait;
use command::{Command, Effect};
use raft_node::ProposalKind;
use types::{Alarm, Author, HistoryId, MemberId, Revision};

use crate::member::Member;
use crate::service::admission_control::read_blocking;
use crate::service::error::{map_command_error, unexpected_outcome};
use crate::service::write_checks::WriteOrigin;
use crate::tasks::member_comparison::wait_for_comparison;

#[async_trait]
impl MaintenanceApi for Member {
    async fn status(&self, caller: &Caller) -> Result<Reply<Status>, ApiError> {
        self.begin_user_call(caller).await?;
        let shared = &self.node.shared;
        let leader = shared.leader();
        let mut errors = Vec::new();
        if let Some(reason) = self.lost_directory_advice() {
            errors.push(reason);
        } else if leader == MemberId(0) {
            errors.push(ApiError::NoLeader.text().to_owned());
        }
        let replicated = self.node.state.load_full();
        let body = Status {
            db_bytes_in_use: replicated.store.db_size_in_use_bytes(),
            db_bytes: replicated.store.db_size_bytes(),
            leader,
            raft_index: shared.commit_index(),
            raft_term: shared.term(),
            raft_applied_index: shared.applied_index(),
            errors,
            alarms: replicated.alarms.list(),
            learner: replicated.members.is_learner(self.id),
            db_bytes_quota: self.node.quota.bytes().unwrap_or(0),
        };
        Ok(self.build_reply(self.revision(), body))
    }

    async fn history_id(&self, caller: &Caller) -> Result<Reply<Option<HistoryId>>, ApiError> {
        self.begin_user_call(caller).await?;
        let id = match self.node.state.load().history() {
            Some(types::HistoryState::Named(id, _)) => Some(id),
            _ => None,
        };
        Ok(self.build_reply(self.revision(), id))
    }

    async fn recent_events(&self, caller: &Caller) -> Result<Vec<ClusterEvent>, ApiError> {
        self.begin_user_call(caller).await?;
        Ok(self.node.events.lock().newest_first())
    }

    async fn alarm(&self, caller: &Caller, action: AlarmAction) -> Result<Reply<Vec<Alarm>>, ApiError> {
        self.begin_call(caller).await?;
        let (raise, alarm) = match action {
            AlarmAction::Get(kind) => {
                self.node.require_user(caller)?;
                let timer = self.metrics.work.durations.start_request("Alarm");
                self.wait_until_caught_up(Consistency::Linearizable).await?;
                timer.record_success(Instant::now());
                let mut alarms = self.node.state.load().alarms.list();
                alarms.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                return Ok(self.build_reply(self.revision(), alarms));
            }
            AlarmAction::Raise(alarm) => (true, alarm),
            AlarmAction::Lower(alarm) => (false, alarm),
        };
        let command = Command::Alarm { raise, member: alarm.member, kind: alarm.kind };
        self.require_current_v2_root(caller).await?;
        self.node.require_root(caller)?;
        let outcome = self.write(WriteOrigin::Operator(caller), command, ProposalKind::Normal).await?;
        match map_command_error(outcome.result)? {
            Effect::Alarms(alarms) => Ok(self.build_reply(outcome.revision, alarms)),
            _ => Err(unexpected_outcome()),
        }
    }

    async fn hash(&self, caller: &Caller) -> Result<Reply<u32>, ApiError> {
        self.begin_root_call(caller).await?;
        let began = Instant::now();
        let hash = read_blocking(&self.node, QueueKind::Scans, |replicated| replicated.mvcc.hash())
            .await?
            .map_err(|error| self.handle_read_error(error))?;
        self.metrics.work.hash.record(began.elapsed());
        Ok(self.build_reply(self.revision(), hash))
    }

    async fn hash_kv(&self, caller: &Caller, revision: Option<Revision>) -> Result<Reply<KvHash>, ApiError> {
        self.begin_root_call(caller).await?;
        let began = Instant::now();
        let hash =
            read_blocking(&self.node, QueueKind::Scans, move |replicated| replicated.mvcc.hash_kv(revision))
                .await?
                .map_err(|error| self.handle_read_error(error))?;
        self.metrics.work.hash_kv.record(began.elapsed());
        let body = KvHash { hash: hash.hash, compacted: hash.compacted, revision: hash.revision };
        Ok(self.build_reply(self.revision(), body))
    }

    async fn compare_members(&self, caller: &Caller) -> Result<Reply<MemberComparison>, ApiError> {
        self.begin_root_call(caller).await?;
        self.read_index().await?;
        let before = self.node.shared.applied_index();
        self.propose_with_record(Command::CheckHash.encode(&Author::Member), ProposalKind::Normal, None)
            .await?;
        let comparison = wait_for_comparison(&self.node, before).await?;
        Ok(self.build_reply(self.revision(), comparison))
    }

    async fn raise_level(&self, caller: &Caller) -> Result<Result<Reply<LevelChange>, String>, ApiError> {
        self.require_root_of_either_api(caller).await?;
        let change = self.raise_level_fully().await?;
        Ok(change.map(|change| self.build_reply(self.revision(), change)))
    }

    async fn snapshot(&self, caller: &Caller, options: SnapshotOptions) -> Result<Snapshot, ApiError> {
        self.begin_call(caller).await?;
        self.start_snapshot(caller, &options).await
    }

    async fn defragment(&self, caller: &Caller) -> Result<(), ApiError> {
        self.begin_root_call(caller).await?;
        let shared = &self.node.shared;
        if shared.has_failed_or_was_removed() {
            return Err(ApiError::Stopped);
        }
        let _demand = self.watch_queue.history_demands.register_defragmentation();
        tokio::select! {
            Ok(result) = self.defragmenter.request(&self.node.disk) => {
                result.map_err(|error| ApiError::Internal(format!("kvorum: cannot defragment: {}", stdx::error_chain(&*error))))
            }
            _ = shared.wait_stop_reason() => Err(ApiError::Stopped),
            () = shared.wait_stopping() => Err(ApiError::Stopped),
        }
    }

    async fn downgrade(&self, caller: &Caller, action: Downgrade) -> Result<Reply<String>, ApiError> {
        self.begin_root_call(caller).await?;
        self.handle_downgrade(&action)
    }
}
