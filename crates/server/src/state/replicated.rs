//! Read access to everything that is replicated. Installing a snapshot replaces all of it at once.
//!
//! INVARIANT: a reader of one [`ReplicatedState`] sees one database, whatever is installed meanwhile.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use apply::{EtcdConversionRecord, Fingerprints, StateMachine};
use arc_swap::{ArcSwap, Guard};
use auth::Auth;
use backend::{Family, Store};
use lease::Leases;
use membership::Members;
use mvcc::Mvcc;
use quota::Alarms;
use v2auth::V2Auth;
use v2store::V2Store;

/// The state that one state machine writes.
pub(crate) struct ReplicatedState {
    /// Tells this database from those that it has replaced.
    pub(crate) generation: u64,
    pub(crate) store: Arc<Store>,
    pub(crate) mvcc: Arc<Mvcc>,
    pub(crate) v2: Arc<V2Store>,
    pub(crate) v2_auth: Arc<V2Auth>,
    pub(crate) members: Arc<Members>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) fingerprints: Arc<Fingerprints>,
    /// If the data came from etcd, the size of the v2 nodes when it was opened. Otherwise 0.
    pub(crate) imported_v2_bytes: u64,
    /// See [`types::RecoveryRecord::lease_cutoff`].
    pub(crate) lease_cutoff: Option<types::Index>,
    /// Whether the data has been through a restore or a recovery.
    pub(crate) has_replaced_history: bool,
    /// See [`Self::named_history`]. Only a start or another database changes the id.
    named_history: OnceLock<types::ClusterHistory>,
    /// See [`Self::logs_v2_authors`]. The level never goes back.
    logs_v2_authors: AtomicBool,
}

/// The current state.
pub(crate) struct ReplicatedStateCell(ArcSwap<ReplicatedState>);

impl ReplicatedState {
    pub(crate) fn new(machine: &StateMachine) -> Arc<Self> {
        static GENERATIONS: AtomicU64 = AtomicU64::new(0);
        // If the row cannot be read, the next read of another one reports the damage.
        let is_from_etcd =
            matches!(machine.store().get(Family::Meta, EtcdConversionRecord::INDEX_ROW), Ok(Some(_)));
        let recovery = apply::load_recovery_record(machine.store()).ok().flatten();
        let is_restored = apply::restored_data_hash(machine.store()).is_ok_and(|hash| hash != 0);
        Arc::new(Self {
            generation: GENERATIONS.fetch_add(1, Ordering::Relaxed),
            imported_v2_bytes: if is_from_etcd { machine.v2().node_bytes() as u64 } else { 0 },
            has_replaced_history: is_restored || recovery.is_some(),
            named_history: OnceLock::new(),
            logs_v2_authors: AtomicBool::new(false),
            lease_cutoff: recovery.and_then(|record| record.lease_cutoff),
            store: Arc::clone(machine.store()),
            mvcc: Arc::clone(machine.mvcc()),
            v2: Arc::clone(machine.v2()),
            v2_auth: Arc::clone(machine.v2_auth()),
            members: Arc::clone(machine.members()),
            alarms: Arc::clone(machine.alarms()),
            leases: Arc::clone(machine.leases()),
            auth: Arc::clone(machine.auth()),
            fingerprints: Arc::clone(machine.fingerprints()),
        })
    }

    /// What the users and roles of v2 and v3 count in [`StateMachine::resident_bytes`].
    pub(crate) fn accounts_bytes(&self) -> usize {
        self.auth.memory_bytes() + self.v2_auth.memory_bytes()
    }

    /// The level that all members support. If its row cannot be read, nothing new is used.
    pub(crate) fn level(&self) -> u32 {
        apply::cluster_level(&self.store).unwrap_or(types::FIRST_LEVEL)
    }

    /// Whether the cluster has reached [`types::V2_AUTHOR_LEVEL`]. From then on, this does not read the database.
    pub(crate) fn logs_v2_authors(&self) -> bool {
        if !self.logs_v2_authors.load(Ordering::Relaxed) && self.level() >= types::V2_AUTHOR_LEVEL {
            self.logs_v2_authors.store(true, Ordering::Relaxed);
        }
        self.logs_v2_authors.load(Ordering::Relaxed)
    }

    /// See [`apply::restored_data_hash`]. `None` for a member that has applied nothing: it can get its data from anybody.
    pub(crate) fn restored_data_hash(&self) -> Option<u64> {
        let (applied, _) = self.fingerprints.newest()?;
        apply::restored_data_hash(&self.store).ok().filter(|_| applied.0 > raft_node::BOOTSTRAP_INDEX)
    }

    /// The history, once it has an id. From then on, this does not read the database.
    pub(crate) fn named_history(&self) -> Option<types::ClusterHistory> {
        self.named_history.get().copied().or_else(|| {
            let history = apply::load_cluster_history(&self.store).ok()??;
            Some(*self.named_history.get_or_init(|| history))
        })
    }

    /// Whether the history has an id, and the level is at least [`types::SERVING_LEVEL_MIN`].
    pub(crate) fn has_serving_level(&self) -> bool {
        self.named_history().is_some() && self.level() >= types::SERVING_LEVEL_MIN
    }

    /// Whether the cluster has published the client URLs of `member`. Those that came with etcd's data do not count.
    pub(crate) fn is_published(&self, member: &types::MemberRecord) -> bool {
        !member.client_urls.is_empty() && !EtcdConversionRecord::is_member_unpublished(&self.store, member.id)
    }

    /// `None` if the database cannot be read.
    pub(crate) fn history(&self) -> Option<types::HistoryState> {
        history_state(&self.store)
    }
}

/// The history of the data in `store`, or `None` if that cannot be read.
pub(crate) fn history_state(store: &Store) -> Option<types::HistoryState> {
    // Read first, so that the entry which gives the id never counts without it.
    let applied = apply::Position::load(store).ok()?.unwrap_or_default().index;
    Some(match apply::load_cluster_history(store).ok()? {
        Some(history) => types::HistoryState::Named(history.id, history.since),
        None => types::HistoryState::Unnamed(applied),
    })
}

impl ReplicatedStateCell {
    pub(crate) fn new(replicated: Arc<ReplicatedState>) -> Self {
        Self(ArcSwap::new(replicated))
    }

    /// For short reads.
    pub(crate) fn load(&self) -> Guard<Arc<ReplicatedState>> {
        self.0.load()
    }

    /// For long reads, or reads on another thread.
    pub(crate) fn load_full(&self) -> Arc<ReplicatedState> {
        self.0.load_full()
    }

    /// Replaces the state. Running reads can finish on the old one, which is returned.
    pub(crate) fn replace(&self, replicated: Arc<ReplicatedState>) -> Arc<ReplicatedState> {
        self.0.swap(replicated)
    }
}
