//! Names of earlier releases.

use crate::{BoltError, ReadAt, Reader};

#[deprecated(note = "use `ReadAt`")]
pub use crate::ReadAt as Seek;
#[deprecated(note = "use `FileLayout`")]
pub type Measured = crate::FileLayout;

#[doc(hidden)]
impl<S: ReadAt> Reader<S> {
    #[deprecated(note = "use `bucket_names`")]
    pub fn names(&self) -> Result<Vec<Vec<u8>>, BoltError> {
        self.bucket_names()
    }
}
