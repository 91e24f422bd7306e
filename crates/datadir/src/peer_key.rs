//! The file `peer-key`, which has the secret of the member's key pair. Any 32 bytes are valid, so damage only changes the key.

use std::fs;
use std::path::Path;

use crate::{DataDirError, replace_file};

const PEER_KEY_FILE: &str = "peer-key";

/// Replaces the file in the directory `member`, atomically and durably.
pub fn write_peer_key(member: &Path, seed: &[u8; 32]) -> Result<(), DataDirError> {
    replace_file(member, PEER_KEY_FILE, seed)
}

/// What [`write_peer_key`] has written last, if that can be read.
pub fn read_peer_key(member: &Path) -> Option<[u8; 32]> {
    fs::read(member.join(PEER_KEY_FILE)).ok()?.try_into().ok()
}
