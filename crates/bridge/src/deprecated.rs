//! Names of earlier releases.

use bytes::Bytes;
use types::KeyRange;
use types::v2::Path;

use crate::Layout;

#[deprecated(note = "use `WriteOutcome`")]
pub type Written = crate::WriteOutcome;
#[deprecated(note = "use `GrantedLease`")]
pub type Granted = crate::GrantedLease;
#[deprecated(note = "use `RevokedLease`")]
pub type Ended = crate::RevokedLease;
#[deprecated(note = "use `EventBuilder`")]
pub type News<'a> = crate::EventBuilder<'a>;
#[deprecated(note = "use `EventHistoryChunk`")]
pub type Missed = crate::EventHistoryChunk;

#[doc(hidden)]
impl Layout {
    #[deprecated(note = "use `directory_range`")]
    pub fn below(&self, path: &Path) -> KeyRange {
        self.directory_range(path)
    }

    #[deprecated(note = "use `file_key`")]
    pub fn file(&self, path: &Path) -> Bytes {
        self.file_key(path)
    }

    #[deprecated(note = "use `dir_marker_key`")]
    pub fn marker(&self, path: &Path) -> Bytes {
        self.dir_marker_key(path)
    }
}
