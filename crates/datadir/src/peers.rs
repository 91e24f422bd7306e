//! The file `peers`, in which a member keeps what it knows about the others. This crate adds only a checksum.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::{DataDirError, io_error, replace_file};

const PEERS_FILE: &str = "peers";

fn first_line(content: &[u8]) -> String {
    format!("kvorum-peers 1 {:08x}\n", crc32c::crc32c(content))
}

/// Replaces the file in the directory `member`, atomically and durably.
pub fn write_peers(member: &Path, content: &[u8]) -> Result<(), DataDirError> {
    replace_file(member, PEERS_FILE, &[first_line(content).as_bytes(), content].concat())
}

/// What [`write_peers`] has written last, if anything.
pub fn read_peers(member: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
    let path = member.join(PEERS_FILE);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(io_error("read the file", &path))?,
    };
    match bytes.split_at_checked(first_line(&[]).len()) {
        Some((line, content)) if line == first_line(content).as_bytes() => Ok(Some(content.to_vec())),
        _ => Err(io_error("read the file", &path)(ErrorKind::InvalidData.into())),
    }
}
