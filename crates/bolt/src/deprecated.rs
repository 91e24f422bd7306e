//! Names of earlier releases.

use std::io::Sink;

use crate::{BoltError, ReadAt, Reader, Writer};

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

    #[deprecated(note = "use `last_txid`")]
    pub fn transaction(&self) -> u64 {
        self.last_txid()
    }
}

#[doc(hidden)]
impl Writer<Sink> {
    #[deprecated(note = "use `for_layout_pass`")]
    pub fn measure() -> Self {
        Self::for_layout_pass()
    }
}
