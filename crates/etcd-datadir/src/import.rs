//! The import itself: first the database, then the v2 tree of the snapshot, then the WAL.

use std::path::PathBuf;
use std::sync::Arc;

use apply::{Entry as OurEntry, Position, StateMachine};
use backend::Store;
use bytes::Bytes;
use command::Command;
use types::v2::{Get, Timestamp, Write};
use types::{Author, Index, Term};
use v2auth::V2Auth;

use crate::applier::{Applier, EtcdOutcome, command_changes_keys};
use crate::data_dir::EtcdDataDir;
use crate::database::DatabaseFile;
use crate::digest::StateDigest;
use crate::log::{EtcdWal, WalError};
use crate::membership::{Change, Membership, Rules};
use crate::messages::{Entry, InternalRequest};
use crate::request::{self, EntryRequest, V2RequestEffect};
use crate::scan::Scan;
use crate::v2_users::V2AuthTree;
use crate::version::EtcdVersion;
use crate::{DirImportError, v2_tree};

/// Imports `folder` into an empty store, durably. Returns the last applied position.
pub fn import_dir(folder: &EtcdDataDir, store: &Arc<Store>) -> Result<Position, DirImportError> {
    DataDirImport::begin(folder, store)?.finish()
}

/// An import that can pause at an entry of the WAL. The store is complete only after [`DataDirImport::finish`].
pub struct DataDirImport {
    machine: StateMachine,
    applier: Applier,
    users: V2AuthTree,
    membership: Membership,
    rules: Rules,
    wal: EtcdWal,
    /// The index of the entry before the first one of `wal`.
    snapshot: u64,
    /// The oldest version of etcd that can have written the database.
    database_version: EtcdVersion,
    /// The last file of the WAL, for errors.
    wal_path: PathBuf,
}

impl DataDirImport {
    /// Imports the database, the v2 tree, and the entries that the database already has, into an empty store.
    pub fn begin(folder: &EtcdDataDir, store: &Arc<Store>) -> Result<Self, DirImportError> {
        let Scan { snapshot: found, wal, database: (path, file), applied, records, .. } = Scan::read(folder)?;
        // The members are not imported, so they need not be certain: a restore replaces them, and a swap has its summary.
        let (replay, _) = records.replay();
        etcd_snapshot::import_etcd(&DatabaseFile::open(&path, &file)?, store)?;
        let mut users = V2AuthTree::default();
        let mut batch = store.batch();
        v2_tree::stage_tree(&found.json, &mut users, &mut batch)?;
        store.write(batch)?;
        let machine =
            StateMachine::open(Arc::clone(store))?.with_memory_budget(apply::MemoryBudget::for_member(None));
        let mut import = Self {
            applier: Applier::open(&machine)?,
            machine,
            users,
            membership: records.snapshot,
            rules: replay.rules,
            wal,
            snapshot: found.index,
            database_version: records.database_version,
            wal_path: folder.segments.last().cloned().unwrap_or_default(),
        };

        // The v2 tree is as old as the snapshot, so it needs the entries that the database already contains.
        let mut position = Position { index: Index(found.index), term: Term(found.term) };
        while position.index < applied.index
            && let Some(entry) = import.entry_after(position.index)?
        {
            import.apply_v2(&entry)?;
            position = Position { index: Index(entry.index), term: Term(entry.term) };
        }
        import.membership = replay.applied;
        import.machine.bootstrap(position, &[])?;
        if import.etcd_version() < EtcdVersion::V3_5 {
            import.replay_until(import.last_index_in_database()?)?;
        }
        Ok(import)
    }

    /// The last entry that was applied. After [`DataDirImport::begin`], the last one that etcd's database or snapshot has.
    pub fn applied_position(&self) -> Position {
        self.machine.position()
    }

    /// Replays the WAL up to the entry `to`, or to its end if that comes first.
    pub fn replay_until(&mut self, to: Index) -> Result<(), DirImportError> {
        while self.applied_position().index < to
            && let Some(entry) = self.entry_after(self.applied_position().index)?
        {
            let data = match self.apply_v2(&entry)? {
                Some(request) => self.replay_v3(*request, Index(entry.index))?,
                None => Bytes::new(),
            };
            let (index, term) = (Index(entry.index), Term(entry.term));
            self.machine.apply([&OurEntry { index, term, data, awaited: Vec::new() }])?;
        }
        Ok(())
    }

    /// The digest of the state at [`DataDirImport::applied_position`]. It reads all keys with their history once.
    pub fn digest(&self) -> Result<StateDigest, DirImportError> {
        StateDigest::compute(&self.machine, self.applier.auth(), &self.users)
    }

    /// Replays the rest of the WAL, and makes everything durable. Returns the last applied position.
    pub fn finish(mut self) -> Result<Position, DirImportError> {
        self.replay_until(Index(u64::MAX))?;
        let store = self.machine.store();
        let auth = V2Auth::open(store)?;
        let mut batch = store.batch();
        self.users.stage_users_and_roles(&auth, &mut batch).map_err(DirImportError::User)?;
        self.applier.stage_alarms(&self.machine, &mut batch);
        store.write(batch)?;
        store.flush()?;
        Ok(self.applied_position())
    }

    fn entry_after(&self, index: Index) -> Result<Option<Entry>, WalError> {
        self.wal.entry(usize::try_from(index.0 - self.snapshot).unwrap_or(usize::MAX))
    }

    fn etcd_version(&self) -> EtcdVersion {
        self.database_version.max(self.membership.cluster_version)
    }

    /// Applies an entry to the v2 tree, which includes the members. Returns a v3 request, which does not concern it.
    fn apply_v2(&mut self, entry: &Entry) -> Result<Option<Box<InternalRequest>>, DirImportError> {
        let request = match request::decode_entry(entry).ok_or(DirImportError::Entry(entry.index))? {
            EntryRequest::V3(request) => return Ok(Some(request)),
            EntryRequest::V2(request) => request,
        };
        let (store, v2) = (self.machine.store(), self.machine.v2());
        let mut batch = store.batch();
        match request {
            V2RequestEffect::Keys(write, now)
                if self.etcd_version() >= EtcdVersion::V3_5 && self.is_v2_directory_update(&write, now) => {}
            V2RequestEffect::Keys(write, now) => drop(v2.apply(&write, now, &mut batch)),
            V2RequestEffect::Users(path, request) => {
                v2.skip_indexes(u64::from(self.users.apply(&path, &request)));
            }
            V2RequestEffect::Cluster => {
                let change = Change::from_entry(entry).ok_or(DirImportError::Entry(entry.index))?;
                v2.skip_indexes(self.membership.apply(&change, self.rules));
            }
            V2RequestEffect::Nothing => return Ok(None),
        }
        v2.stage(&mut batch);
        store.write(batch)?;
        Ok(None)
    }

    /// etcd refuses this since 3.5.
    fn is_v2_directory_update(&self, write: &Write, now: Timestamp) -> bool {
        let Write::Update { path, .. } = write else { return false };
        let get = Get { path: path.clone(), recursive: false, sorted: false };
        self.machine.v2().get(&get, now).is_ok_and(|event| event.node.dir)
    }

    fn to_command(&self, request: InternalRequest, index: Index) -> Option<(Command, Author)> {
        let origin = request::RequestContext {
            cluster: self.wal.identity.cluster,
            index,
            version: self.etcd_version(),
            has_peers: self.membership.roles.len() > 1,
        };
        let author = request::request_author(&request);
        let born = |id| self.machine.leases().get(id).map(|terms| terms.born);
        Some((request::convert_v3(request, &origin, born)?, author))
    }

    /// Returns what is left for the state machine to execute.
    fn replay_v3(&mut self, request: InternalRequest, index: Index) -> Result<Bytes, DirImportError> {
        let Some((command, author)) = self.to_command(request, index) else { return Ok(Bytes::new()) };
        let version = self.etcd_version();
        match self.applier.predict_etcd_outcome(&self.machine, &command, &author, version) {
            EtcdOutcome::Executed => {
                let rest = self.applier.apply(self.machine.store(), command, index, version)?;
                Ok(rest.map_or_else(Bytes::new, |command| command.encode(&Author::Member)))
            }
            EtcdOutcome::DependsOnRelease if command_changes_keys(&self.machine, &command)? => {
                let text = format!(
                    "entry {index} is a transaction without full permission, which some patch releases of etcd execute \
                     and others deny, and the files do not name the release: start that etcd once, write any key, \
                     stop it with SIGTERM, and import again"
                );
                Err(DirImportError::refused(&self.wal_path, text))
            }
            EtcdOutcome::Refused | EtcdOutcome::DependsOnRelease => Ok(Bytes::new()),
        }
    }

    /// etcd 3.4 saves its consistent index only with changes of keys, users and roles. So its database can have the
    /// effects of later entries, up to the next change of keys. Returns the last entry whose effect it has.
    fn last_index_in_database(&self) -> Result<Index, DirImportError> {
        let machine = &self.machine;
        let (mut index, mut last) = (self.applied_position().index, self.applied_position().index);
        while let Some(entry) = self.entry_after(index)? {
            index = Index(entry.index);
            let Some(EntryRequest::V3(request)) = request::decode_entry(&entry) else { continue };
            // These are saved with their index, and hashing a password is slow.
            if request.user_add.is_some() || request.user_password.is_some() {
                continue;
            }
            let Some((command, author)) = self.to_command(*request, index) else { continue };
            let has_effect = match &command {
                Command::GrantLease { id, .. } => machine.leases().contains(*id),
                Command::RevokeLeases(leases) => {
                    !leases.iter().any(|lease| machine.leases().contains(lease.id))
                }
                Command::Compact(revision) => {
                    u64::try_from(*revision) == Ok(machine.mvcc().compacted_revision().0)
                }
                Command::Auth(types::AuthChange::Enable) => self.applier.auth().is_enabled(),
                _ => false,
            };
            if has_effect {
                last = index;
            } else if self.applier.predict_etcd_outcome(machine, &command, &author, self.etcd_version())
                == EtcdOutcome::Executed
                && command_changes_keys(machine, &command)?
            {
                break;
            }
        }
        Ok(last)
    }
}
