//! Names of earlier releases.

use std::error::Error;
use std::sync::Arc;

use crate::{LocalWaker, WakeBatch};

#[deprecated(note = "use `LocalWaker`")]
pub type Bell = LocalWaker;

#[deprecated(note = "use `error_chain`")]
pub fn chain(error: &dyn Error) -> String {
    crate::error_chain(error)
}

#[deprecated(note = "use `WakeBatch`")]
pub type Ringing = WakeBatch;

#[doc(hidden)]
impl LocalWaker {
    #[deprecated(note = "use `current`")]
    pub fn here() -> Option<Arc<Self>> {
        Self::current()
    }

    #[deprecated(note = "use `install`")]
    pub fn put_up() -> impl Future<Output = ()> + use<> {
        Self::install()
    }
}

#[doc(hidden)]
impl WakeBatch {
    #[deprecated(note = "use `flush`")]
    pub fn done(&mut self) {
        self.flush();
    }
}
