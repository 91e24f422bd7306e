//! Executes requests for the v3 keyspace on behalf of a caller.

use std::time::Instant;

use admission::Queue;
use api::{AlarmAction, Caller, Compact, Consistency, Fault, KvHash, Reply};
use apply::may_txn;
use command::{Command, Effect};
use consensus::Kind;
use mvcc::ReadError;
use types::{
    Alarm, DeleteRange, DeleteReply, Put, PutReply, RangeQuery, RangeReply, Revision, Txn, TxnReply,
};

use crate::auth::authenticator::{ROUNDS_MAX, refused};
use crate::member::Member;
use crate::service::admit::{key_of_txn, read_blocking, set_prefix};
use crate::service::error::{done, odd};
use crate::service::read_cost::{ReadCost, range_bytes, txn_bytes};
use crate::state::replicated::ReplicatedState;

/// A range with a limit returns fewer pairs than that, if they have more bytes than this. Kubernetes reads all objects of a
/// kind in pages of 10,000, and could never load them if a page was refused.
const PART_BYTES_MAX: usize = 128 << 20;

fn read_range(
    ReplicatedState { mvcc, .. }: &ReplicatedState,
    query: &RangeQuery,
    bytes_max: usize,
) -> Result<(Revision, RangeReply), ReadError> {
    if query.limit > 0 && bytes_max > PART_BYTES_MAX {
        match mvcc.range_part(query, PART_BYTES_MAX) {
            Err(ReadError::TooLarge) => {}
            part => return part,
        }
    }
    mvcc.range_within(query, bytes_max)
}

impl Member {
    /// Reads a range.
    pub(crate) async fn range_for(
        &self,
        caller: &Caller,
        query: RangeQuery,
        consistency: Consistency,
    ) -> Result<Reply<RangeReply>, Fault> {
        let durations = &self.metrics.work.durations;
        let timer = durations.request("Range");
        self.linearize(consistency).await?;
        self.metrics.operations.range();
        let began = if consistency == Consistency::Serializable { timer.began() } else { Instant::now() };
        for _ in 0..ROUNDS_MAX {
            let authorization = self.core.authorize(caller)?;
            authorization.permissions.read(&query.range).map_err(refused)?;
            set_prefix(Some(&query.range.start));
            let cost = self.range_cost(&query);
            let found = self.read_admitted(&query, cost, read_range, |(_, reply)| range_bytes(reply)).await?;
            if self.core.is_current(&authorization) {
                let now = Instant::now();
                durations.range(now - began, found.is_ok());
                let (revision, reply) = found.map_err(|error| self.unreadable(error))?;
                timer.succeed(now);
                return Ok(self.reply(revision, reply));
            }
        }
        Err(Fault::AuthOldRevision)
    }

    fn range_cost(&self, query: &RangeQuery) -> ReadCost {
        if query.range.as_single().is_some() {
            // An estimate would cost as much as the read.
            return ReadCost::default();
        }
        let cost = ReadCost::of_range(&self.core.state.load().mvcc, query);
        if query.limit > 0 { ReadCost { bytes: cost.bytes.min(PART_BYTES_MAX + 1), ..cost } } else { cost }
    }

    /// Writes a key.
    pub(crate) async fn put_for(&self, caller: &Caller, put: Put) -> Result<Reply<PutReply>, Fault> {
        let outcome = self.write_for(caller, Command::Put(put)).await?;
        match done(outcome.result)? {
            Effect::Put(reply) => Ok(self.reply(outcome.revision, reply)),
            _ => Err(odd()),
        }
    }

    /// Deletes a range.
    pub(crate) async fn delete_range_for(
        &self,
        caller: &Caller,
        delete: DeleteRange,
    ) -> Result<Reply<DeleteReply>, Fault> {
        let outcome = self.write_for(caller, Command::DeleteRange(delete)).await?;
        match done(outcome.result)? {
            Effect::DeleteRange(reply) => Ok(self.reply(outcome.revision, reply)),
            _ => Err(odd()),
        }
    }

    /// Executes a transaction.
    pub(crate) async fn txn_for(
        &self,
        caller: &Caller,
        txn: Txn,
        serializable_reads: bool,
    ) -> Result<Reply<TxnReply>, Fault> {
        if txn.is_read_only() {
            let timer = self.metrics.work.durations.request("ReadonlyTxn");
            let consistency =
                if serializable_reads { Consistency::Serializable } else { Consistency::Linearizable };
            self.linearize(consistency).await?;
            for _ in 0..ROUNDS_MAX {
                let authorization = self.core.authorize(caller)?;
                may_txn(&authorization.permissions, &self.core.state.load().leases, &txn).map_err(refused)?;
                set_prefix(key_of_txn(&txn));
                let cost = ReadCost::of_txn(&self.core.state.load().mvcc, &txn);
                let read =
                    |state: &ReplicatedState, txn: &Txn, bytes_max| state.mvcc.read_txn(txn, bytes_max);
                let found = self.read_admitted(&txn, cost, read, |(_, reply)| txn_bytes(reply)).await?;
                if self.core.is_current(&authorization) {
                    let (revision, reply) = found.map_err(|error| self.unreadable(error))?;
                    self.metrics.operations.read_txn(&reply);
                    timer.succeed(Instant::now());
                    return Ok(self.reply(revision, reply));
                }
            }
            return Err(Fault::AuthOldRevision);
        }
        let outcome = self.write_for(caller, Command::Txn(txn)).await?;
        match done(outcome.result)? {
            Effect::Txn(reply) => Ok(self.reply(outcome.revision, reply)),
            _ => Err(odd()),
        }
    }

    /// Compacts the history.
    pub(crate) async fn compact_for(&self, caller: &Caller, compact: Compact) -> Result<Reply<()>, Fault> {
        let outcome = self.write_for(caller, Command::Compact(compact.revision)).await?;
        done(outcome.result)?;
        if compact.physical
            && let Some(revision) = Revision::from_wire(compact.revision)
        {
            tokio::select! {
                () = self.core.shared.swept(revision) => {}
                _ = self.core.shared.ended() => return Err(Fault::Stopped),
            }
        }
        Ok(self.reply(outcome.revision, ()))
    }

    /// Hashes the whole keyspace.
    pub(crate) async fn whole_hash(&self) -> Result<Reply<u32>, Fault> {
        let began = Instant::now();
        let hash = read_blocking(&self.core, Queue::Scans, |replicated| replicated.mvcc.hash())
            .await?
            .map_err(|error| self.unreadable(error))?;
        self.metrics.work.hash.record(began.elapsed());
        Ok(self.reply(self.revision(), hash))
    }

    /// Hashes the history up to a revision.
    pub(crate) async fn history_hash(&self, revision: Option<Revision>) -> Result<Reply<KvHash>, Fault> {
        let began = Instant::now();
        let hash =
            read_blocking(&self.core, Queue::Scans, move |replicated| replicated.mvcc.hash_kv(revision))
                .await?
                .map_err(|error| self.unreadable(error))?;
        self.metrics.work.hash_kv.record(began.elapsed());
        let body = KvHash { hash: hash.hash, compacted: hash.compacted, revision: hash.revision };
        Ok(self.reply(self.revision(), body))
    }

    /// Lists, raises or disarms alarms.
    pub(crate) async fn alarm_for(
        &self,
        caller: &Caller,
        action: AlarmAction,
    ) -> Result<Reply<Vec<Alarm>>, Fault> {
        let (raise, alarm) = match action {
            AlarmAction::Get(kind) => {
                self.core.admit_user(caller)?;
                let timer = self.metrics.work.durations.request("Alarm");
                self.catch_up(Consistency::Linearizable).await?;
                timer.succeed(Instant::now());
                let mut alarms = self.core.state.load().alarms.list();
                alarms.retain(|alarm| kind.is_none_or(|kind| alarm.kind == kind));
                return Ok(self.reply(self.revision(), alarms));
            }
            AlarmAction::Raise(alarm) => (true, alarm),
            AlarmAction::Lower(alarm) => (false, alarm),
        };
        let command = Command::Alarm { raise, member: alarm.member, kind: alarm.kind };
        self.core.admit_root(caller)?;
        let outcome = self.propose_for(caller, command, Kind::Normal, false).await?;
        match done(outcome.result)? {
            Effect::Alarms(alarms) => Ok(self.reply(outcome.revision, alarms)),
            _ => Err(odd()),
        }
    }
}
