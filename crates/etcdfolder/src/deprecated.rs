//! Names of earlier releases.

use std::sync::Arc;

use apply::Position;
use store::Store;

use crate::{DirImportError, EtcdDataDir};

#[deprecated(note = "use `EtcdDataDir`")]
pub type EtcdFolder = EtcdDataDir;
#[deprecated(note = "use `DataDirError`")]
pub use crate::DataDirError as FolderError;
#[deprecated(note = "use `DirImportError`")]
pub use crate::DirImportError as TakeError;
#[deprecated(note = "use `import_dir`")]
pub fn take(folder: &EtcdDataDir, store: &Arc<Store>) -> Result<Position, DirImportError> {
    crate::import_dir(folder, store)
}
