//! Names of earlier releases.

use std::path::PathBuf;

use crate::{Identity, Inspection, OpenError, WalEnd, WalReader};

#[deprecated(note = "use `OsDisk`")]
pub type Folder = crate::disk::OsDisk;

pub mod double {
    #[deprecated(note = "use `wal::sim::Loss`")]
    pub use crate::sim::Loss;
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
#[deprecated(note = "use `Inspection`")]
pub type Look = Inspection;

#[deprecated(note = "use `inspect`")]
pub fn look(path: PathBuf) -> Result<Option<Inspection>, OpenError> {
    crate::inspect(path)
}

#[deprecated(note = "use `inspect_with_end`")]
pub fn look_with_end(path: PathBuf) -> Result<Option<(Inspection, Option<WalEnd>)>, OpenError> {
    crate::inspect_with_end(path)
}

#[deprecated(note = "use `TornTail`")]
pub type Cut = crate::TornTail;

#[doc(hidden)]
impl WalReader {
    #[deprecated(note = "use `size_samples`")]
    pub fn milestones(&self, step_bytes: u64) -> Vec<(u64, u64)> {
        self.size_samples(step_bytes)
    }
}
