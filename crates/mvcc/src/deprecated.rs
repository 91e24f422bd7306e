//! Names of earlier releases.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use store::{ReadSnapshot, Store};
use types::{KeyRange, KeyValue, LeaseId, RangeQuery, RangeReply, Revision};

use crate::{
    Change, CompactionStepResult, HistoryChunk, Importer, IndexPart, KeyEdit, KeyIndexLoader, LeaseMove,
    LoadedIndexPart, Mvcc, OpenError, PhysicalCompactionError, PrefixSample, ReadError, RevisionState,
    SpaceUsage, Version, WriteError, Writer,
};

#[deprecated(note = "use `CheckReport`")]
pub type Checked = crate::CheckReport;
#[deprecated(note = "use `RequestError`")]
pub use crate::RequestError as Refusal;
#[deprecated(note = "use `HistoryChunk`")]
pub type Piece = crate::HistoryChunk;
#[deprecated(note = "use `KeyIndexLoader`")]
pub type Inventory = KeyIndexLoader;
#[deprecated(note = "use `LoadedIndexPart`")]
pub type ReadPart = LoadedIndexPart;
#[deprecated(note = "use `SpaceUsage`")]
pub type Shares = crate::SpaceUsage;
#[deprecated(note = "use `PrefixSample`")]
pub type Survey = PrefixSample;
#[deprecated(note = "use `CompactionStepResult`")]
pub type Swept = crate::CompactionStepResult;
#[deprecated(note = "use `VersionData`")]
pub type Held<'a> = crate::VersionData<'a>;
#[deprecated(note = "use `Importer`")]
pub type Intake<'s> = Importer<'s>;
#[deprecated(note = "use `RevisionState`")]
pub type Standing = RevisionState;
#[deprecated(note = "use `read_revision_state`")]
pub fn standing_in(store: &Store) -> Result<RevisionState, OpenError> {
    crate::read_revision_state(store)
}

#[doc(hidden)]
impl KeyIndexLoader {
    #[deprecated(note = "use `add_keys`")]
    pub fn take(&mut self, listed: &[u8]) -> bool {
        self.add_keys(listed)
    }
}

#[doc(hidden)]
impl Mvcc {
    #[deprecated(note = "use `open_with_index_loader`")]
    pub fn open_by(
        store: Arc<Store>,
        inventory: Option<KeyIndexLoader>,
        parts_max: usize,
        read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, OpenError>>,
        leased: &mut dyn FnMut(LeaseId, &[u8]),
    ) -> Result<Self, OpenError> {
        Self::open_with_index_loader(store, inventory, parts_max, read, leased)
    }

    #[deprecated(note = "use `resolve_revision`")]
    pub fn admit(&self, at: Option<Revision>) -> Result<(Revision, Revision), ReadError> {
        self.resolve_revision(at)
    }

    #[deprecated(note = "use `sample_prefixes`")]
    pub fn survey(&self, rows_max: usize) -> Result<PrefixSample, ReadError> {
        self.sample_prefixes(rows_max)
    }

    #[deprecated(note = "use `kv_before_revision`")]
    pub fn before_revision(&self, change: &Change) -> Result<Option<KeyValue>, ReadError> {
        self.kv_before_revision(change)
    }

    #[deprecated(note = "use `kvs_before_revision`")]
    pub fn before_revision_of_each(&self, changes: &[&Change]) -> Result<Vec<Option<KeyValue>>, ReadError> {
        self.kvs_before_revision(changes)
    }

    #[deprecated(note = "use `changes_without_values`")]
    pub fn change_keys(
        &self,
        from: Revision,
        first: u32,
        changes_max: usize,
        bytes_max: usize,
        may_stop: fn(&Change) -> bool,
    ) -> Result<(HistoryChunk, u32), ReadError> {
        self.changes_without_values(from, first, changes_max, bytes_max, may_stop)
    }

    #[deprecated(note = "use `load_value`")]
    pub fn load(&self, change: &Change) -> Result<Change, ReadError> {
        self.load_value(change)
    }

    #[deprecated(note = "use `load_values`")]
    pub fn load_each<'a>(&self, changes: impl Iterator<Item = &'a mut Change>) -> Result<(), ReadError> {
        self.load_values(changes)
    }

    #[deprecated(note = "use `prev_kv`")]
    pub fn previous(&self, change: &Change) -> Result<Option<KeyValue>, ReadError> {
        self.prev_kv(change)
    }

    #[deprecated(note = "use `begin_write`")]
    pub fn begin(&self) -> Writer<'_> {
        self.begin_write()
    }

    #[deprecated(note = "use `compacted_revision`")]
    pub fn compacted(&self) -> Revision {
        self.compacted_revision()
    }

    #[deprecated(note = "use `first_kvs`")]
    pub fn first(
        &self,
        range: &KeyRange,
        at: Revision,
        limit: usize,
        keys_only: bool,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, ReadError> {
        self.first_kvs(range, at, limit, keys_only, bytes_max)
    }

    #[deprecated(note = "use `range_or_truncate`")]
    pub fn range_part(
        &self,
        query: &RangeQuery,
        bytes_max: usize,
    ) -> Result<(Revision, RangeReply), ReadError> {
        self.range_or_truncate(query, bytes_max)
    }

    #[deprecated(note = "use `range_with_byte_limit`")]
    pub fn range_within(
        &self,
        query: &RangeQuery,
        bytes_max: usize,
    ) -> Result<(Revision, RangeReply), ReadError> {
        self.range_with_byte_limit(query, bytes_max)
    }

    #[deprecated(note = "use `physical_compaction_step`")]
    pub fn sweep(&self, keys_max: usize) -> Result<CompactionStepResult, PhysicalCompactionError> {
        self.physical_compaction_step(keys_max)
    }

    #[deprecated(note = "use `physical_compaction_backlog`")]
    pub fn sweep_left(&self) -> Result<u64, PhysicalCompactionError> {
        self.physical_compaction_backlog()
    }
}

#[doc(hidden)]
impl Writer<'_> {
    #[deprecated(note = "use `take_rows_omitted_flag`")]
    pub fn take_lack(&mut self) -> bool {
        self.take_rows_omitted_flag()
    }

    #[deprecated(note = "use `bump_revision`")]
    pub fn leap(&mut self, revisions: u64) -> Result<(), WriteError> {
        self.bump_revision(revisions)
    }
}

#[doc(hidden)]
impl Importer<'_> {
    #[deprecated(note = "use `add`")]
    pub fn take(&mut self, version: &Version<'_>) -> Result<(), OpenError> {
        self.add(version)
    }

    #[deprecated(note = "use `finish_with_changes`")]
    pub fn link(
        self,
        revision: Revision,
        compacted: Option<Revision>,
        leased: &mut dyn FnMut(LeaseId),
    ) -> Result<(), OpenError> {
        self.finish_with_changes(revision, compacted, leased)
    }
}

#[deprecated(note = "use `PhysicalCompactionError`")]
pub use crate::PhysicalCompactionError as SweepError;
#[deprecated(note = "use `for_each_version`")]
pub fn each_version<B>(
    store: &Store,
    visit: &mut dyn FnMut(&Version<'_>) -> ControlFlow<B>,
) -> Result<ControlFlow<B>, OpenError> {
    crate::for_each_version(store, visit)
}
#[deprecated(note = "use `stored_revision`")]
pub fn revision_in(store: &Store) -> Result<Revision, OpenError> {
    crate::stored_revision(store)
}
#[deprecated(note = "use `hash_stored_keyspace`")]
pub fn hash_stored(
    snapshot: &ReadSnapshot<'_>,
    step_bytes: usize,
    pause: &mut dyn FnMut() -> bool,
) -> Result<Option<u32>, ReadError> {
    crate::hash_stored_keyspace(snapshot, step_bytes, pause)
}
#[deprecated(note = "use `ChangeTag`")]
pub use crate::ChangeTag as Note;
#[deprecated(note = "use `KeyEdit`")]
pub type Edit = crate::KeyEdit;

#[doc(hidden)]
impl Change {
    #[deprecated(note = "use `prev_revision`")]
    pub fn replaced(&self) -> Revision {
        self.prev_revision()
    }
}

#[doc(hidden)]
impl PrefixSample {
    #[deprecated(note = "use `usage_by_first_segment`")]
    pub fn by_first_part(&self) -> Vec<(Bytes, SpaceUsage)> {
        self.usage_by_first_segment()
    }
}

#[doc(hidden)]
impl Writer<'_> {
    #[deprecated(note = "use `compacted_revision`")]
    pub fn compacted(&self) -> Revision {
        self.compacted_revision()
    }

    #[deprecated(note = "use `apply_edits`")]
    pub fn edit(&mut self, edits: Vec<KeyEdit>) {
        self.apply_edits(edits);
    }

    #[deprecated(note = "use `first_kvs`")]
    pub fn first(
        &self,
        range: &KeyRange,
        limit: usize,
        keys_only: bool,
    ) -> Result<Vec<KeyValue>, WriteError> {
        self.first_kvs(range, limit, keys_only)
    }

    #[deprecated(note = "use `response_bytes_left`")]
    pub fn rows_left(&self) -> usize {
        self.response_bytes_left()
    }

    #[deprecated(note = "use `take_lease_moves`")]
    pub fn take_moves(&mut self) -> Vec<LeaseMove> {
        self.take_lease_moves()
    }

    #[deprecated(note = "use `limit_response_bytes`")]
    pub fn limit_rows(&mut self, bytes_max: usize) {
        self.limit_response_bytes(bytes_max);
    }
}
