//! Names of earlier releases.

use bolt::{BoltError, ReadAt, Reader};
use snap::SnapshotHeader;
use store::Store;
use types::Index;

use crate::{ImportError, ImportReport};

#[deprecated(note = "use `ImportReport`")]
pub type Taken = ImportReport;
#[deprecated(note = "use `ImportError`")]
pub use crate::ImportError as IntakeError;
#[deprecated(note = "use `import_etcd`")]
pub fn take_etcd(file: &Reader<impl ReadAt>, store: &Store) -> Result<ImportReport, ImportError> {
    crate::import_etcd(file, store)
}
#[deprecated(note = "use `consistent_index`")]
pub fn index_in(file: &Reader<impl ReadAt>) -> Result<Index, ImportError> {
    crate::consistent_index(file)
}
#[deprecated(note = "use `cluster_version`")]
pub fn cluster_version_in(file: &Reader<impl ReadAt>) -> Result<String, ImportError> {
    crate::cluster_version(file)
}
#[deprecated(note = "use `ExportError`")]
pub use crate::ExportError as OutgoError;
#[deprecated(note = "use `read_header`")]
pub fn head(file: &Reader<impl ReadAt>) -> Result<Option<SnapshotHeader>, BoltError> {
    crate::read_header(file)
}
#[deprecated(note = "use `import_bucket`")]
pub fn take_sealed(file: &Reader<impl ReadAt>, store: &Store) -> Result<(), ImportError> {
    crate::import_bucket(file, store)
}
