//! Names of earlier releases.

use std::path::Path;

use crate::ClusterFile;

#[doc(hidden)]
impl ClusterFile {
    #[deprecated(note = "use `in_data_dir`")]
    pub fn of(data_dir: &Path) -> Self {
        Self::in_data_dir(data_dir)
    }
}
