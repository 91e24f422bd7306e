//! Names of earlier releases.

use bytes::Bytes;
use types::Author;

use crate::{AuthoredCommand, Command, DecodeError, EntryItem};

#[deprecated(note = "use `AuthoredCommand`")]
pub type Signed = AuthoredCommand;
#[deprecated(note = "use `BridgedWrite`")]
pub type Bridged = crate::BridgedWrite;
#[deprecated(note = "use `GrantedLease`")]
pub type Granted = crate::GrantedLease;
#[deprecated(note = "use `EntryItem`")]
pub use crate::EntryItem as Step;

#[deprecated(note = "use `decode_commands`")]
pub fn decode_run(data: Bytes) -> Result<Vec<Command>, DecodeError> {
    crate::decode_commands(data)
}

#[deprecated(note = "use `decode_authored`")]
pub fn decode_signed(data: Bytes) -> Result<Vec<AuthoredCommand>, DecodeError> {
    crate::decode_authored(data)
}

#[deprecated(note = "use `decode_items`")]
pub fn decode_steps(data: Bytes) -> Result<Vec<EntryItem>, DecodeError> {
    crate::decode_items(data)
}

#[deprecated(note = "use `CommandError`")]
pub use crate::CommandError as Refused;

#[doc(hidden)]
impl Command {
    #[deprecated(note = "use `encode_with_author`")]
    pub fn encode_by(&self, author: &Author) -> Bytes {
        self.encode_with_author(author)
    }
}
