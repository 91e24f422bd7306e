//! Begins a new history with one member, outside of the log: for `--force-new-cluster`, and for a recovery.
//!
//! INVARIANT: a fork is one batch, and repeating its plan changes nothing.

use backend::{Batch, Family, Store, StoreError};
use bytes::Bytes;
use mvcc::Writer;
use serde::{Deserialize, Serialize};
use types::{
    ClusterHistory, HISTORY_ROW, HistoryId, Key, LeaseId, MemberId, MemberRecord, Put, REVISION_BUMP_DEFAULT,
    RecoveryRecord, Revision, RevisionClock, Sites, Term, Txn, TxnOp,
};

use crate::first_entry::stage_last_jump;
use crate::{ApplyError, StateMachine, last_jump, load_cluster_history};

const RECOVERY_ROW: &[u8] = b"apply/recovery";
/// Followed by a peer URL of a former member. These are rows of their own, so that an entry can delete one without a read.
const VACANT_PREFIX: &[u8] = b"apply/vacant/";
/// The record keeps this many ancestors, and as many former members.
const REMEMBERED_MAX: usize = 64;

/// All that a fork depends on besides the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ForkPlan {
    /// The id of the new history.
    pub history: HistoryId,
    /// Its only member.
    pub member: MemberRecord,
    /// The term after which it begins.
    pub term: Term,
    /// `None` for `--force-new-cluster`.
    pub recovery: Option<RecoveryOptions>,
    /// For a `--force-new-cluster` that removes a voter. Revisions, leases and tokens then end as in a recovery.
    #[serde(skip)]
    pub forced: Option<RecoveryOptions>,
    /// The time of the plan. Without it, the revisions jump by exactly [`RecoveryOptions::revision_bump`].
    #[serde(default)]
    pub clock: Option<RevisionClock>,
}

/// What a recovery does in addition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryOptions {
    /// How far the v3 revision and the v2 index jump at least.
    pub revision_bump: u64,
    /// The last v3 revision that is known to be committed.
    pub committed_revision: u64,
    /// The same for the v2 index.
    pub committed_v2_index: u64,
    /// Whether the old leases can still be renewed.
    pub keeps_leases: bool,
    /// See [`RecoveryRecord::survivors`].
    pub survivors: Vec<MemberId>,
    /// The members that have other peer URLs than the log says.
    #[serde(default)]
    pub moved: Vec<MemberRecord>,
}

impl ForkPlan {
    /// The plan for `member`, which is in the term `term`.
    pub fn new(
        history: HistoryId,
        member: MemberRecord,
        term: Term,
        recovery: Option<RecoveryOptions>,
        clock: Option<RevisionClock>,
    ) -> Self {
        // The lost members may have continued the history with the next terms.
        let later = clock.map(|clock| clock.0).filter(|clock| *clock > term.0);
        let term = Term(later.unwrap_or(term.0.saturating_add(types::FORCED_TERMS)));
        Self { history, member, term, recovery, forced: None, clock }
    }
}

/// The record of the last recovery, which may be that of an earlier history.
pub fn load_recovery_record(store: &Store) -> Result<Option<RecoveryRecord>, StoreError> {
    let row = store.get(Family::Meta, RECOVERY_ROW)?;
    let Some(mut record) = row.and_then(|row| serde_json::from_slice::<RecoveryRecord>(&row).ok()) else {
        return Ok(None);
    };
    // Version 0.4 has recorded neither of the two.
    if record.start.is_none() {
        let lost = record.former_members.iter().filter(|member| !record.survivors.contains(&member.id));
        record.lost_urls = lost.flat_map(|member| member.peer_urls.clone()).collect();
    }
    for member in std::mem::take(&mut record.former_members) {
        let rows = member.peer_urls.iter().map(|url| store.get(Family::Meta, &vacant_url_key(url)));
        if rows.collect::<Result<Option<Vec<_>>, _>>()?.is_some() {
            record.former_members.push(member);
        }
    }
    Ok(Some(record))
}

pub(crate) fn stage_recovery_record(record: &RecoveryRecord, batch: &mut Batch<'_>) {
    batch.put(Family::Meta, RECOVERY_ROW, &serde_json::to_vec(record).expect("it has only text and numbers"));
}

pub(crate) fn vacant_url_key(url: &str) -> Vec<u8> {
    [VACANT_PREFIX, url.as_bytes()].concat()
}

impl StateMachine {
    /// Durably begins the history of `plan` after the last applied entry. `provisional` is the id of the old history if the
    /// cluster has not given it one.
    #[expect(clippy::missing_panics_doc, reason = "the leases are those of its own list")]
    pub fn fork(&mut self, plan: &ForkPlan, provisional: HistoryId) -> Result<(), ApplyError> {
        let parent = load_cluster_history(&self.store)?.map_or(provisional, |history| history.id);
        if parent == plan.history {
            return Ok(());
        }
        let (mut batch, mut writer) = (self.store.batch(), self.mvcc.begin_write());
        let moved = plan.recovery.iter().flat_map(|options| &options.moved);
        let current =
            |member: MemberRecord| moved.clone().find(|new| new.id == member.id).cloned().unwrap_or(member);
        let (own, mut others): (Vec<_>, Vec<_>) =
            self.members.list().into_iter().map(current).partition(|member| member.id == plan.member.id);
        // An entry that was never committed may have removed this member.
        let own = own.into_iter().next().unwrap_or_else(|| plan.member.clone());
        self.members.add_initial(MemberRecord { learner: false, ..own }, &mut batch);
        let sites = self.members.sites();
        for other in &mut others {
            self.members.mark_removed(other.id, &mut batch);
            // It may come back as a voter may, and its site decides whether it votes.
            other.learner &= sites.site_of(other.id).is_none();
        }
        if let Some(site) = sites.site_of(plan.member.id).filter(|_| sites.active.is_some()) {
            let previous = self.members.sites().active;
            let activated = self.members.apply_activation(site.clone(), previous.as_ref(), &mut batch);
            debug_assert_eq!(activated, Ok(()), "the site has this member");
        }
        let history = ClusterHistory::new(plan.history, self.position.index, Some(parent));
        batch.put(Family::Meta, HISTORY_ROW, &history.encode());
        // The holder of a lease may have renewed it in the lost entries.
        for (id, lease) in self.leases.list() {
            if lease.remaining > 0 && lease.deadline.is_none() {
                self.leases
                    .apply_checkpoint(id, lease.born, 0, &mut batch)
                    .expect("the lease was just listed");
            }
        }
        if let Some(options) = plan.recovery.as_ref().or(plan.forced.as_ref()) {
            self.bump_revisions(options, plan.clock, &mut writer, &mut batch)?;
            let mut record = load_recovery_record(&self.store)?.unwrap_or_default();
            if plan.recovery.is_some() {
                self.stage_recovery(&mut record, parent, options, others, sites, &mut batch)?;
                record.history = plan.history;
                record.start = Some((writer.revision().0.max(self.v2.index()), plan.term));
            }
            if !options.keeps_leases {
                record.lease_cutoff = Some(self.position.index);
            }
            stage_recovery_record(&record, &mut batch);
        }
        self.store.write(batch)?;
        writer.publish();
        Ok(self.store.flush()?)
    }

    /// Raises the v3 revision, the v2 index, and the auth revision, which ends all tokens.
    ///
    /// The lost members may have used the revisions of uncommitted entries for other values of the same keys. So these keys get
    /// the last revision of the jump, which no client has seen.
    fn bump_revisions(
        &self,
        options: &RecoveryOptions,
        clock: Option<RevisionClock>,
        writer: &mut Writer<'_>,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApplyError> {
        let failed = |source| ApplyError::Mvcc { index: self.position.index, source };
        let last = last_jump(&self.store)?;
        let bump_from = |known: u64, minimum: u64| {
            let bump = clock.map_or(minimum, |clock| clock.bump(known, minimum, last));
            bump.min((u64::MAX >> 2).saturating_sub(known))
        };
        if let Some(clock) = clock.max(last) {
            stage_last_jump(clock, batch);
        }
        match clock {
            Some(clock) => self.end_tokens(clock, batch),
            None => self.auth.bump_revision(options.revision_bump.max(REVISION_BUMP_DEFAULT), batch),
        }
        let bump = bump_from(writer.revision().0, options.revision_bump);
        let keys = writer.keys_modified_after(Revision(options.committed_revision));
        let (value, lease) = (Bytes::new(), LeaseId::default());
        let touch = |key| {
            TxnOp::Put(Put {
                key,
                value: value.clone(),
                lease,
                prev_kv: false,
                ignore_value: true,
                ignore_lease: true,
            })
        };
        let success: Vec<_> = keys.into_iter().filter_map(Key::new).map(touch).collect();
        writer.bump_revision(bump.saturating_sub(u64::from(!success.is_empty()))).map_err(failed)?;
        writer.txn(&Txn { compare: Vec::new(), success, failure: Vec::new() }, &|_| true).map_err(failed)?;
        writer.stage(batch);
        self.v2.bump_index(bump_from(self.v2.index(), options.revision_bump), batch);
        self.v2.touch_nodes_modified_after(options.committed_v2_index, batch);
        Ok(())
    }

    fn stage_recovery(
        &self,
        record: &mut RecoveryRecord,
        parent: HistoryId,
        options: &RecoveryOptions,
        removed: Vec<MemberRecord>,
        sites: Sites,
        batch: &mut Batch<'_>,
    ) -> Result<(), StoreError> {
        // A version below that level would misread the record.
        crate::level::raise_cluster_level(&self.store, types::SERVING_LEVEL_MIN, batch)?;
        for member in &removed {
            self.alarms.disarm_member(member.id, batch);
            member.peer_urls.iter().for_each(|url| batch.put(Family::Meta, &vacant_url_key(url), &[]));
        }
        record
            .ancestors
            .extend([record.history, parent].into_iter().filter(|id| *id != HistoryId::default()));
        record.ancestors.dedup();
        record.ancestors.drain(..record.ancestors.len().saturating_sub(REMEMBERED_MAX));
        let lost = removed.iter().filter(|member| !options.survivors.contains(&member.id));
        record.lost_urls = lost.flat_map(|member| member.peer_urls.clone()).collect();
        record.former_members.extend(removed);
        record.former_members.drain(..record.former_members.len().saturating_sub(REMEMBERED_MAX));
        record.survivors.clone_from(&options.survivors);
        record.former_sites = sites.members.into_values().map(|site| site.name).collect();
        Ok(())
    }
}
