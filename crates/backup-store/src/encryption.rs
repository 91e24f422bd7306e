//! Streams through `age`. Its format detects changed, missing and added bytes.

use std::io::{self, Cursor, Read, Write};

use age::{DecryptError, Decryptor, Encryptor};

use crate::Access;
use crate::error::BucketError;

const MAGIC: &[u8] = b"age-encryption.org/";

/// Whether a file begins like one of `age`.
pub fn is_encrypted(file: impl Read) -> io::Result<bool> {
    Ok(read_start(file)? == MAGIC)
}

fn read_start(file: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start)
}

/// Passes what `content` writes on to `file`, encrypted if there are recipients.
pub fn write_stream(
    access: &Access,
    file: &mut dyn Write,
    content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    if !access.encrypts() {
        return content(file);
    }
    let recipients = access.recipients.iter().map(|recipient| recipient.as_ref() as _);
    let mut writer = Encryptor::with_recipients(recipients).map_err(io::Error::other)?.wrap_output(file)?;
    content(&mut writer)?;
    writer.finish().map(drop)
}

/// The content of `file`, whether or not it is encrypted.
pub fn read_stream(
    access: &Access,
    mut file: impl Read + Send + 'static,
) -> io::Result<Box<dyn Read + Send>> {
    let start = read_start(&mut file)?;
    let is_plain = start != MAGIC;
    let file = io::BufReader::new(Cursor::new(start).chain(file));
    if is_plain {
        return Ok(Box::new(file));
    }
    let identities = access.identities.iter().map(|identity| identity.as_ref() as _);
    match Decryptor::new_buffered(file).and_then(|decryptor| decryptor.decrypt(identities)) {
        Ok(reader) => Ok(Box::new(reader)),
        Err(DecryptError::Io(error)) => Err(error),
        Err(DecryptError::NoMatchingKeys) if access.identities.is_empty() => {
            Err(BucketError::NoIdentity.into())
        }
        Err(DecryptError::NoMatchingKeys) => Err(BucketError::WrongIdentity.into()),
        Err(_) => Err(BucketError::DamagedHeader.into()),
    }
}
