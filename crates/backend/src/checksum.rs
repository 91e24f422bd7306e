//! The checksum of a row: the CRC-32C of its key and its body, big-endian. So a row under a wrong key is detected too.

/// The length of a checksum.
pub const CHECKSUM_BYTES: usize = 4;

/// The checksum of the row with this key and body.
pub fn row_checksum(key: &[u8], body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c_append(crc32c::crc32c(key), body).to_be_bytes()
}

/// Turns a body into a row that ends with its checksum.
pub fn append_checksum(key: &[u8], mut body: Vec<u8>) -> Vec<u8> {
    body.extend_from_slice(&row_checksum(key, &body));
    body
}

/// The body of a row that ends with its checksum. `None` if the checksum is missing or wrong.
pub fn strip_checksum<'a>(key: &[u8], row: &'a [u8]) -> Option<&'a [u8]> {
    let (body, sum) = row.split_last_chunk()?;
    (*sum == row_checksum(key, body)).then_some(body)
}
