//! Names of earlier releases.

use std::sync::Arc;

use store::Store;
use types::{LeaseId, Revision};

use crate::{
    Importer, IndexPart, KeyInventory, LoadedIndexPart, Mvcc, OpenError, PrefixSample, ReadError,
    RevisionState, Version, WriteError, Writer,
};

#[deprecated(note = "use `CheckReport`")]
pub type Checked = crate::CheckReport;
#[deprecated(note = "use `RequestError`")]
pub use crate::RequestError as Refusal;
#[deprecated(note = "use `HistoryChunk`")]
pub type Piece = crate::HistoryChunk;
#[deprecated(note = "use `KeyInventory`")]
pub type Inventory = KeyInventory;
#[deprecated(note = "use `LoadedIndexPart`")]
pub type ReadPart = LoadedIndexPart;
#[deprecated(note = "use `SpaceUsage`")]
pub type Shares = crate::SpaceUsage;
#[deprecated(note = "use `PrefixSample`")]
pub type Survey = PrefixSample;
#[deprecated(note = "use `SweepResult`")]
pub type Swept = crate::SweepResult;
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
impl KeyInventory {
    #[deprecated(note = "use `add_keys`")]
    pub fn take(&mut self, listed: &[u8]) -> bool {
        self.add_keys(listed)
    }
}

#[doc(hidden)]
impl Mvcc {
    #[deprecated(note = "use `open_with`")]
    pub fn open_by(
        store: Arc<Store>,
        inventory: Option<KeyInventory>,
        parts_max: usize,
        read: impl FnOnce(Vec<IndexPart<'_>>) -> Vec<Result<LoadedIndexPart, OpenError>>,
        leased: &mut dyn FnMut(LeaseId, &[u8]),
    ) -> Result<Self, OpenError> {
        Self::open_with(store, inventory, parts_max, read, leased)
    }

    #[deprecated(note = "use `resolve_revision`")]
    pub fn admit(&self, at: Option<Revision>) -> Result<(Revision, Revision), ReadError> {
        self.resolve_revision(at)
    }

    #[deprecated(note = "use `sample_prefixes`")]
    pub fn survey(&self, rows_max: usize) -> Result<PrefixSample, ReadError> {
        self.sample_prefixes(rows_max)
    }
}

#[doc(hidden)]
impl Writer<'_> {
    #[deprecated(note = "use `take_lacks_rows`")]
    pub fn take_lack(&mut self) -> bool {
        self.take_lacks_rows()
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
