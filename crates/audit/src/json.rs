//! Writes any bytes as JSON strings that stay on one line, and cannot control a terminal.
//!
//! A byte that is not UTF-8 becomes the text `\xNN`. So does a backslash before an `x`, so that no two keys look the same.

use std::fmt::Write as _;
use std::net::SocketAddr;

/// Appends `bytes` in quotes.
pub(crate) fn push_string(out: &mut String, bytes: &[u8]) {
    out.push('"');
    // Without an early exit, the check is vectorized.
    if bytes.iter().fold(true, |all, byte| all & is_plain(*byte))
        && let Ok(text) = str::from_utf8(bytes)
    {
        out.push_str(text);
        return out.push('"');
    }
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(at) = rest.bytes().position(|byte| !is_plain(byte)) {
            let (plain, special) = rest.split_at(at);
            out.push_str(plain);
            let mut chars = special.chars();
            match chars.next() {
                Some('\\') if chars.as_str().starts_with('x') => out.push_str(r"\\x5c"),
                Some(char @ ('"' | '\\')) => out.extend(['\\', char]),
                Some(char) if char.is_control() || changes_layout(char) => {
                    let _ = write!(out, "\\u{:04x}", u32::from(char));
                }
                other => out.extend(other),
            }
            rest = chars.as_str();
        }
        out.push_str(rest);
        for byte in chunk.invalid() {
            let _ = write!(out, r"\\x{byte:02x}");
        }
    }
    out.push('"');
}

fn is_plain(byte: u8) -> bool {
    (b' '..=b'~').contains(&byte) && byte != b'"' && byte != b'\\'
}

/// Whether it separates lines, or changes the direction of text.
fn changes_layout(char: char) -> bool {
    matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Appends `,"name":`.
#[inline]
pub(crate) fn push_name(out: &mut String, name: &str) {
    out.push_str(",\"");
    out.push_str(name);
    out.push_str("\":");
}

/// Appends a number with at least `width` digits, at a fraction of the cost of `write!`.
#[inline]
pub(crate) fn push_number(out: &mut String, number: impl itoa::Integer, width: usize) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(number);
    out.extend((digits.len()..width).map(|_| '0'));
    out.push_str(digits);
}

/// Appends an address in quotes.
pub(crate) fn push_address(out: &mut String, address: SocketAddr) {
    out.push('"');
    if let SocketAddr::V4(address) = address {
        for (number, separator) in address.ip().octets().into_iter().zip(['.', '.', '.', ':']) {
            push_number(out, number, 1);
            out.push(separator);
        }
        push_number(out, address.port(), 1);
    } else {
        let _ = write!(out, "{address}");
    }
    out.push('"');
}

/// Limits the bytes that go into a part of a line.
#[derive(Debug)]
pub(crate) struct Budget {
    left: usize,
    pub(crate) is_exceeded: bool,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self { left: bytes, is_exceeded: false }
    }

    /// Like [`push_string`], with as much of `bytes` as is left. Quotes and a comma count too.
    pub(crate) fn push_string(&mut self, out: &mut String, bytes: &[u8]) {
        push_string(out, bytes.get(..self.left).unwrap_or(bytes));
        self.is_exceeded |= bytes.len() > self.left;
        self.left = self.left.saturating_sub(bytes.len() + 3);
    }

    /// Whether a further item may begin. If not, that one is missing.
    pub(crate) fn admits_item(&mut self) -> bool {
        self.is_exceeded |= self.left == 0;
        self.left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that a reader gets back.
    fn read_back(bytes: &[u8]) -> Vec<u8> {
        let mut json = String::new();
        push_string(&mut json, bytes);
        assert!(!json.contains(|char: char| char.is_control() || changes_layout(char)), "{json:?}");
        let text: String = serde_json::from_str(&json).expect("a JSON string");
        let mut parts = text.split(r"\x");
        let mut read = parts.next().unwrap_or_default().as_bytes().to_vec();
        for part in parts {
            read.push(u8::from_str_radix(&part[..2], 16).expect("two digits"));
            read.extend(part[2..].bytes());
        }
        read
    }

    #[test]
    fn addresses_look_like_their_display() {
        for address in ["0.10.200.255:1", "127.0.0.1:65535", "[::1]:2379"] {
            let mut json = String::new();
            push_address(&mut json, address.parse().expect("an address"));
            assert_eq!(json, format!("{address:?}"));
        }
    }

    #[test]
    fn any_bytes_can_be_read_back() {
        let pieces: [&[u8]; 12] = [
            b"a",
            b"x",
            b"41",
            b"\\",
            b"\"",
            b"\n",
            b"\x1b",
            b"\xff",
            b"\xc2",
            "\u{85}".as_bytes(),
            "\u{202e}".as_bytes(),
            "é".as_bytes(),
        ];
        for number in 0..pieces.len().pow(4) {
            let key: Vec<u8> =
                (0..4).flat_map(|at| pieces[number / pieces.len().pow(at) % pieces.len()]).copied().collect();
            assert_eq!(read_back(&key), key);
        }
    }
}
