//! Names of earlier releases.

use bytes::Bytes;
use types::Author;

use crate::{Command, CommandWithAuthor, DecodeError, EntryItem};

#[deprecated(note = "use `CommandWithAuthor`")]
pub type Signed = CommandWithAuthor;
#[deprecated(note = "use `V2BridgeWriteResult`")]
pub type Bridged = crate::V2BridgeWriteResult;
#[deprecated(note = "use `GrantedLease`")]
pub type Granted = crate::GrantedLease;
#[deprecated(note = "use `EntryItem`")]
pub use crate::EntryItem as Step;

#[deprecated(note = "use `decode_commands`")]
pub fn decode_run(data: Bytes) -> Result<Vec<Command>, DecodeError> {
    crate::decode_commands(data)
}

#[deprecated(note = "use `decode_commands_with_authors`")]
pub fn decode_signed(data: Bytes) -> Result<Vec<CommandWithAuthor>, DecodeError> {
    crate::decode_commands_with_authors(data)
}

#[deprecated(note = "use `decode_entry_items`")]
pub fn decode_steps(data: Bytes) -> Result<Vec<EntryItem>, DecodeError> {
    crate::decode_entry_items(data)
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
