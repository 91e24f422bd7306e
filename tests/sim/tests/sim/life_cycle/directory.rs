//! A data directory: its WAL, its flushed database and its small files, and what is really true of it.

use std::collections::BTreeMap;
use std::sync::Arc;

use apply::{ForkPlan, Position, StateMachine};
use lifecycle::decision::{DirectoryState, Verdict};
use lifecycle::recovery::RecoveryRequest;
use lifecycle::{BootstrapConfig, MemberStatus, PeerRecords, PublicKey, Successor};
use raft_node::{BOOTSTRAP_INDEX, BOOTSTRAP_TERM};
use types::{ClusterId, FORCED_TERMS, Index, MemberId, MemberRecord, Term};
use wal::sim::SimDisk;
use wal::{HardState, Identity, Wal};

use crate::disk::{DatabaseRows, PooledStore, read_rows};

#[derive(Clone, Default)]
pub(super) struct Directory {
    /// Its salt is the id of the directory.
    pub(super) identity: Identity,
    wal: SimDisk,
    pub(super) rows: DatabaseRows,
    /// The members that those rows list.
    members: Vec<MemberRecord>,
    pub(super) peers: PeerRecords,
    pub(super) key: Option<PublicKey>,
    pub(super) fence: Option<Verdict>,
    pub(super) successor: Option<Successor>,
    pub(super) request: Option<RecoveryRequest>,
    pub(super) plan: Option<ForkPlan>,
    /// The number of its real history. No member knows this and the following.
    pub(super) history: Option<usize>,
    /// Until it has applied more than this, it can join any history.
    pub(super) base: Index,
    pub(super) applied: Index,
    /// The directories that it has had streams with.
    pub(super) met: BTreeMap<MemberId, u64>,
}

/// A state machine on a store of the pool.
pub(super) struct Database {
    pub(super) machine: StateMachine,
    // Declared last, so that the machine releases the store first.
    pooled: PooledStore,
}

impl Database {
    pub(super) fn open(rows: &DatabaseRows) -> Self {
        let pooled = PooledStore::with_rows(rows).expect("it is in memory");
        Self { machine: StateMachine::open(Arc::clone(pooled.store())).expect("the rows are whole"), pooled }
    }

    pub(super) fn rows(&self) -> DatabaseRows {
        read_rows(self.pooled.store()).expect("it is in memory")
    }
}

impl Directory {
    /// For a first start.
    pub(super) fn create(initial: &BootstrapConfig, salt: u64) -> Self {
        let mut database = Database::open(&DatabaseRows::default());
        let first = Position { index: Index(BOOTSTRAP_INDEX), term: Term(BOOTSTRAP_TERM) };
        let position = if initial.joins { Position::default() } else { first };
        database.machine.bootstrap(position, &initial.members).expect("it is in memory");
        Self::new(initial, salt, database.rows(), position)
    }

    /// As `snapshot restore` creates it.
    pub(super) fn restore(initial: &BootstrapConfig, salt: u64, backup: &DatabaseRows) -> Self {
        let Database { mut machine, pooled } = Database::open(backup);
        let term = Term((machine.position().term.0 / FORCED_TERMS + 1) * FORCED_TERMS);
        let position = Position { index: Index(BOOTSTRAP_INDEX + 1), term };
        machine.restore_cluster(&initial.members, None).expect("the backup has data");
        machine
            .reset_log_position(apply::Rebase { position, keeps_leases: true, ..apply::Rebase::default() })
            .expect("it is in memory");
        Self::new(initial, salt, read_rows(pooled.store()).expect("it is in memory"), position)
    }

    fn new(
        initial: &BootstrapConfig,
        salt: u64,
        rows: DatabaseRows,
        Position { index, term }: Position,
    ) -> Self {
        let identity = Identity { cluster: initial.cluster.0, member: initial.member.0, salt };
        let dir = Self {
            identity,
            rows,
            members: initial.members.clone(),
            base: index,
            applied: index,
            ..Self::default()
        };
        if !initial.joins {
            let hard_state = HardState { term: term.0, vote: 0, commit: index.0 };
            dir.open_wal().reset_to_snapshot(index.0, term.0, Some(hard_state)).expect("the disk works");
        }
        dir
    }

    /// A copy that shares nothing with it.
    pub(super) fn copy(&self) -> Self {
        Self { wal: self.wal.restart(), ..self.clone() }
    }

    pub(super) fn member(&self) -> MemberId {
        MemberId(self.identity.member)
    }

    /// Its real history, once it has applied an entry of it.
    pub(super) fn settled_history(&self) -> Option<usize> {
        self.history.filter(|_| self.applied > self.base)
    }

    pub(super) fn open_wal(&self) -> Wal {
        let config =
            wal::Config { background: false, segment_bytes: 4096, ..wal::Config::new(self.identity) };
        Wal::open(Arc::new(self.wal.clone()), &config).expect("the disk works").0
    }

    pub(super) fn flush(&mut self, database: &Database) {
        self.rows = database.rows();
        self.members = database.machine.members().list();
    }

    /// What a start finds.
    pub(super) fn inspect(&self) -> DirectoryState {
        let mut status = MemberStatus::default();
        status.cluster = ClusterId(self.identity.cluster);
        status.member = self.member();
        status.members.clone_from(&self.members);
        status.handshake.records.clone_from(&self.peers);
        match self.fence {
            Some(verdict) => DirectoryState::Fenced(verdict, status.cluster),
            None => DirectoryState::Intact(Box::new(status)),
        }
    }

    /// The cluster that it has to join.
    pub(super) fn required_successor(&self) -> Option<Successor> {
        matches!(self.fence, Some(Verdict::Superseded | Verdict::Rejoining))
            .then(|| self.successor.clone().unwrap_or_default())
    }
}
