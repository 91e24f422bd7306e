//! Names of earlier releases.

use std::io;
use std::path::Path;

use crate::{FileHeader, Reader};

#[deprecated(note = "use `FileHeader`")]
pub type Head = FileHeader;
#[deprecated(note = "use `EntryCursor`")]
pub type Walk = crate::EntryCursor;
#[deprecated(note = "use `CursorError`")]
pub use crate::CursorError as WalkError;
#[deprecated(note = "use `stdx::sync_path`")]
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    stdx::sync_path(folder)
}

#[doc(hidden)]
impl Reader {
    #[deprecated(note = "use `header`")]
    pub fn head(&self) -> FileHeader {
        self.header()
    }
}
