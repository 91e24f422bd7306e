//! Reads text as editors and shells save it: UTF-8, UTF-16 or UTF-32, with or without a byte order mark, and with LF, CRLF
//! or CR at the ends of lines.
//!
//! INVARIANT: bytes that are not valid in the encoding are an error. They are never replaced.

use std::io::{self, BufRead};

const BOM: char = '\u{feff}';
const CR: u32 = 0x0d;
const LF: u32 = 0x0a;

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16 { is_big_endian: bool },
    Utf32 { is_big_endian: bool },
}

impl Encoding {
    /// By the rules of YAML: a text begins with a byte order mark, or with an ASCII character.
    fn detect(start: &[u8]) -> Self {
        match start {
            [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, _, ..] => Self::Utf32 { is_big_endian: true },
            [0xff, 0xfe, 0, 0, ..] | [_, 0, 0, 0, ..] => Self::Utf32 { is_big_endian: false },
            [0xfe, 0xff, ..] | [0, _, ..] => Self::Utf16 { is_big_endian: true },
            [0xff, 0xfe, ..] | [_, 0, ..] => Self::Utf16 { is_big_endian: false },
            _ => Self::Utf8,
        }
    }

    fn unit_bytes(self) -> usize {
        match self {
            Self::Utf8 => 1,
            Self::Utf16 { .. } => 2,
            Self::Utf32 { .. } => 4,
        }
    }

    fn code_unit(self, bytes: &[u8]) -> u32 {
        let append = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        match self {
            Self::Utf16 { is_big_endian: false } | Self::Utf32 { is_big_endian: false } => {
                bytes.iter().rev().fold(0, append)
            }
            _ => bytes.iter().fold(0, append),
        }
    }

    fn decode(self, bytes: Vec<u8>) -> Option<String> {
        let units = bytes.chunks(self.unit_bytes()).map(|unit| self.code_unit(unit));
        match self {
            Self::Utf8 => String::from_utf8(bytes).ok(),
            _ if !bytes.len().is_multiple_of(self.unit_bytes()) => None,
            Self::Utf16 { .. } => char::decode_utf16(units.map(|unit| unit as u16)).map(Result::ok).collect(),
            Self::Utf32 { .. } => units.map(char::from_u32).collect(),
        }
    }

    fn invalid_encoding_error(self, line: u64) -> io::Error {
        let text = format!("line {line} is not valid UTF-{}; save the file as UTF-8", 8 * self.unit_bytes());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

/// The text of a file, without a byte order mark, and with LF at the ends of its lines.
pub fn decode_text(mut bytes: &[u8]) -> io::Result<String> {
    let (mut decoder, mut text) = (LineDecoder::default(), String::new());
    while let Some(line) = decoder.read_line(&mut bytes)? {
        text.push_str(&line);
    }
    Ok(text.replace('\r', "\n"))
}

/// Reads the lines of one text, and consumes nothing after the line that it returns.
#[derive(Debug, Default)]
pub struct LineDecoder {
    encoding: Option<Encoding>,
    /// Whether the first line has ended with LF. A CR inside a later line is then part of its content.
    has_lf_ends: bool,
    lines: u64,
}

impl LineDecoder {
    /// The next line; `None` at the end. Its last character is LF, unless the input ends within it.
    pub fn read_line(&mut self, input: &mut impl BufRead) -> io::Result<Option<String>> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => *self.encoding.insert(Encoding::detect(input.fill_buf()?)),
        };
        let (width, mut bytes) = (encoding.unit_bytes(), Vec::new());
        if width == 1 && self.has_lf_ends {
            input.read_until(b'\n', &mut bytes)?;
        } else {
            self.read_units(encoding, input, &mut bytes)?;
        }
        if bytes.is_empty() {
            return Ok(None);
        }
        self.lines += 1;
        let mut line = encoding.decode(bytes).ok_or_else(|| encoding.invalid_encoding_error(self.lines))?;
        if self.lines == 1 {
            self.has_lf_ends = line.ends_with('\n');
            line = line.trim_start_matches(BOM).to_owned();
        }
        if line.ends_with(['\r', '\n']) {
            line.truncate(line.trim_end_matches(['\r', '\n']).len());
            line.push('\n');
        }
        Ok(Some(line))
    }

    /// Appends code units up to the end of a line, including that end.
    fn read_units(
        &self,
        encoding: Encoding,
        input: &mut impl BufRead,
        bytes: &mut Vec<u8>,
    ) -> io::Result<()> {
        let width = encoding.unit_bytes();
        while let Some(&byte) = input.fill_buf()?.first() {
            input.consume(1);
            bytes.push(byte);
            if !bytes.len().is_multiple_of(width) {
                continue;
            }
            let is_end = match encoding.code_unit(&bytes[bytes.len() - width..]) {
                LF => true,
                CR if !self.has_lf_ends => {
                    input.fill_buf()?.get(..width).is_none_or(|next| encoding.code_unit(next) != LF)
                }
                _ => false,
            };
            if is_end {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_lines(mut bytes: &[u8]) -> Vec<String> {
        let mut decoder = LineDecoder::default();
        std::iter::from_fn(|| decoder.read_line(&mut bytes).expect("valid")).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        // In UTF-16, the second line contains the bytes of CR and LF.
        let clean = "# ä\n\u{d0a}\u{a0d} 🦀\n\nend";
        for (bom, end) in
            ["", "\u{feff}"].into_iter().flat_map(|bom| ["\n", "\r\n", "\r"].map(|end| (bom, end)))
        {
            let text = format!("{bom}{}", clean.replace('\n', end));
            let saved: [Vec<u8>; 5] = [
                text.clone().into_bytes(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for bytes in saved {
                assert_eq!(decode_text(&bytes).expect("valid"), clean, "{bytes:?}");
                assert_eq!(
                    decode_lines(&bytes),
                    clean.split_inclusive('\n').collect::<Vec<_>>(),
                    "{bytes:?}"
                );
            }
        }
    }

    #[test]
    fn lone_cr_ends_a_line_in_files_but_not_in_streams() {
        assert_eq!(decode_lines(b"a\nb\rc\r\n"), ["a\n", "b\rc\n"]);
        assert_eq!(decode_text(b"a\nb\rc\r\n").expect("valid"), "a\nb\nc\n");
    }

    #[test]
    fn invalid_bytes_are_an_error_that_names_the_line() {
        for (bytes, words) in [
            (&b"a\nm\xfcde"[..], "line 2 is not valid UTF-8"),
            (b"\xff\xfea\0b", "line 1 is not valid UTF-16"),
            (b"\xff\xfe\n\0\x00\xd8", "line 2 is not valid UTF-16"),
        ] {
            assert!(decode_text(bytes).is_err_and(|error| error.to_string().contains(words)), "{bytes:?}");
        }
    }
}
