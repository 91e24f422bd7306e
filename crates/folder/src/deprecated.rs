//! Names of earlier releases.

use std::io;
use std::path::{Path, PathBuf};

use types::Index;
use wal::WalEnd;

use crate::{ControlData, ControlFile, DataDir, DataDirError, Generation, Generations, ReadOnlyDataDir};

#[deprecated(note = "use `apply::EtcdConversionRecord::INDEX_ROW`")]
pub const CONVERTED_ROW: &[u8] = apply::EtcdConversionRecord::INDEX_ROW;
#[deprecated(note = "use `ControlData`")]
pub type Control = crate::ControlData;
#[deprecated(note = "use `DataDir`")]
pub type Folder = DataDir;
#[deprecated(note = "use `DataDirError`")]
pub use crate::DataDirError as FolderError;
#[deprecated(note = "use `CONVERTED_WAL`")]
pub const CONVERTED_LOG: &str = crate::CONVERTED_WAL;
#[deprecated(note = "use `open_with_wal`")]
pub fn open_with_log(path: &Path, log: Option<&Path>) -> Result<DataDir, DataDirError> {
    crate::open_with_wal(path, log)
}
#[deprecated(note = "use `has_wal`")]
pub fn has_log(path: &Path) -> bool {
    crate::has_wal(path)
}
#[deprecated(note = "use `is_empty_dir`")]
pub fn is_free(path: &Path) -> io::Result<bool> {
    crate::is_empty_dir(path)
}
#[deprecated(note = "use `ReadOnlyDataDir`")]
pub type Look = ReadOnlyDataDir;
#[deprecated(note = "use `open_read_only`")]
pub fn look(path: &Path) -> Result<ReadOnlyDataDir, DataDirError> {
    crate::open_read_only(path)
}

#[doc(hidden)]
impl DataDir {
    #[deprecated(note = "use `mark_wal_created`")]
    pub fn remember_log(&self) -> Result<(), DataDirError> {
        self.mark_wal_created()
    }

    #[deprecated(note = "use `prevent_etcd_start`")]
    pub fn keep_etcd_out(&self) -> Result<(), DataDirError> {
        self.prevent_etcd_start()
    }
}

#[doc(hidden)]
impl Generations {
    #[deprecated(note = "use `current`")]
    pub fn live(&self) -> Result<Generation, DataDirError> {
        self.current()
    }

    #[deprecated(note = "use `move_in_snapshot_db`")]
    pub fn adopt(&self, received: &Path, index: Index) -> Result<PathBuf, DataDirError> {
        self.move_in_snapshot_db(received, index)
    }

    #[deprecated(note = "use `remove_stale_databases`")]
    pub fn clean(&self) -> Result<Generation, DataDirError> {
        self.remove_stale_databases()
    }

    #[deprecated(note = "use `snap_dir`")]
    pub fn snap(&self) -> PathBuf {
        self.snap_dir()
    }

    #[deprecated(note = "use `snapshot_db_path`")]
    pub fn path_of(&self, index: Index) -> PathBuf {
        self.snapshot_db_path(index)
    }
}

#[doc(hidden)]
impl ReadOnlyDataDir {
    #[deprecated(note = "use `find_wal`")]
    pub fn find_log(&self, wanted: Option<&Path>) -> PathBuf {
        self.find_wal(wanted)
    }

    #[deprecated(note = "use `has_wal_marker`")]
    pub fn had_log(&self) -> bool {
        self.has_wal_marker()
    }

    #[deprecated(note = "use `control_data`")]
    pub fn control(&self) -> Result<Option<ControlData>, DataDirError> {
        self.control_data()
    }

    #[deprecated(note = "use `member_dir`")]
    pub fn member(&self) -> &Path {
        self.member_dir()
    }
}

#[doc(hidden)]
impl ControlFile {
    #[deprecated(note = "use `advance_wal_end`")]
    pub fn advance(&mut self, end: WalEnd) -> Result<(), DataDirError> {
        self.advance_wal_end(end)
    }
}
