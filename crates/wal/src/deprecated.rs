//! Names of earlier releases.

use std::path::PathBuf;

use crate::sim::SimDisk;
use crate::{AppendError, HardState, Identity, InspectionReport, OpenError, Wal, WalEnd, WalReader};

#[deprecated(note = "use `OsDisk`")]
pub type Folder = crate::disk::OsDisk;

pub mod double {
    #[deprecated(note = "use `wal::sim::PowerLossPolicy`")]
    pub use crate::sim::PowerLossPolicy as Loss;
    #[deprecated(note = "use `wal::sim::SimDisk`")]
    pub type DoubleDisk = crate::sim::SimDisk;
}

#[deprecated(note = "use `is_initialized`")]
pub fn is_begun(names: &[String]) -> bool {
    crate::is_initialized(names)
}

#[deprecated(note = "use `read_identity`")]
pub fn identity_in(path: &std::path::Path) -> Option<Identity> {
    crate::read_identity(path)
}

#[deprecated(note = "use `WalEnd`")]
pub type LogEnd = WalEnd;
#[deprecated(note = "use `InspectionReport`")]
pub type Look = InspectionReport;

#[deprecated(note = "use `inspect`")]
pub fn look(path: PathBuf) -> Result<Option<InspectionReport>, OpenError> {
    crate::inspect(path)
}

#[deprecated(note = "use `inspect_with_end_position`")]
pub fn look_with_end(path: PathBuf) -> Result<Option<(InspectionReport, Option<WalEnd>)>, OpenError> {
    crate::inspect_with_end_position(path)
}

#[deprecated(note = "use `TornTail`")]
pub type Cut = crate::TornTail;

#[doc(hidden)]
impl WalReader {
    #[deprecated(note = "use `sample_entry_byte_offsets`")]
    pub fn milestones(&self, step_bytes: u64) -> Vec<(u64, u64)> {
        self.sample_entry_byte_offsets(step_bytes)
    }
}

#[deprecated(note = "use `RecoveredState`")]
pub type Recovered = crate::RecoveredState;

#[doc(hidden)]
impl SimDisk {
    #[deprecated(note = "use `change_count`")]
    pub fn changes(&self) -> u64 {
        self.change_count()
    }

    #[deprecated(note = "use `unsynced_change_count`")]
    pub fn pending(&self) -> usize {
        self.unsynced_change_count()
    }
}

#[doc(hidden)]
impl Wal {
    #[deprecated(note = "use `reset_to_snapshot`")]
    pub fn reset_to(&mut self, index: u64, term: u64, hard: Option<HardState>) -> Result<(), AppendError> {
        self.reset_to_snapshot(index, term, hard)
    }
}
