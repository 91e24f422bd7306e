//! Reads text as editors and shells save it: UTF-8, or UTF-16 with a byte order mark, and with LF, CRLF or CR at the ends of lines.
//!
//! INVARIANT: bytes that are not valid in the encoding are an error, except in the comments of a PEM file.

use std::io::{self, BufRead};

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};

/// The text of a file, without a byte order mark, and with LF at the ends of its lines.
pub fn decode_text(mut bytes: &[u8]) -> io::Result<String> {
    let (mut decoder, mut text) = (LineDecoder::default(), String::new());
    while let Some(line) = decoder.read_line(&mut bytes)? {
        text.push_str(&line);
    }
    Ok(text.replace('\r', "\n"))
}

/// The text of a PEM file. Its comments may be in any encoding, so invalid bytes become U+FFFD, which a parser refuses in a block.
pub fn decode_pem(bytes: &[u8]) -> io::Result<String> {
    // `cat` joins files that each begin with a byte order mark.
    let text = UTF_8.decode(bytes).0.replace('\u{feff}', "");
    refuse_leading_nul(&text)?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// UTF-32, and UTF-16 without its mark, would pass for valid text, and set a password that nobody can type.
fn refuse_leading_nul(text: &str) -> io::Result<()> {
    if text.chars().take(2).any(|char| char == '\0') {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "line 1 has a NUL character; save the file as UTF-8",
        ));
    }
    Ok(())
}

/// Reads the lines of one text, and consumes nothing after the line that it returns.
pub struct LineDecoder {
    decoder: Decoder,
    /// Whether the first line has ended with LF. A CR inside a later line is then part of its content.
    has_lf_ends: bool,
    lines: u64,
}

impl Default for LineDecoder {
    fn default() -> Self {
        Self { decoder: UTF_8.new_decoder(), has_lf_ends: false, lines: 0 }
    }
}

impl LineDecoder {
    /// The next line; `None` at the end. Its last character is LF, unless the input ends within it.
    pub fn read_line(&mut self, input: &mut impl BufRead) -> io::Result<Option<String>> {
        let is_line_end = |byte: &u8| matches!(byte, b'\r' | b'\n');
        let (mut line, mut is_after_line_end) = (String::new(), false);
        while !line.ends_with('\n') {
            let bytes = input.fill_buf()?;
            // In UTF-16LE, one more byte belongs to a CR or LF.
            let last = if is_after_line_end { Some(0) } else { bytes.iter().position(is_line_end) };
            let piece = last.and_then(|last| bytes.get(..=last)).unwrap_or(bytes);
            let (length, decoded_before) = (piece.len(), line.len());
            self.decode(piece, &mut line)?;
            let Some(last) = piece.last() else { break };
            is_after_line_end = is_line_end(last);
            input.consume(length);
            let is_at_cr = line[decoded_before..].ends_with('\r');
            if is_at_cr && !self.has_lf_ends && !input.fill_buf()?.starts_with(self.encoded_lf()) {
                break;
            }
        }
        if line.is_empty() {
            return Ok(None);
        }
        self.lines += 1;
        if self.lines == 1 {
            self.has_lf_ends = line.ends_with('\n');
            // A pipe of PowerShell can add a second byte order mark.
            line = line.trim_start_matches('\u{feff}').to_owned();
            refuse_leading_nul(&line)?;
        }
        if line.ends_with(['\r', '\n']) {
            line.truncate(line.trim_end_matches(['\r', '\n']).len());
            line.push('\n');
        }
        Ok(Some(line))
    }

    /// Appends the text of `bytes`, which are empty at the end of the input.
    fn decode(&mut self, bytes: &[u8], line: &mut String) -> io::Result<()> {
        let room = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        line.reserve(room.expect("a buffer is far smaller than the address space"));
        let (result, _) = self.decoder.decode_to_string_without_replacement(bytes, line, bytes.is_empty());
        let encoding = self.decoder.encoding();
        if bytes.is_empty() {
            // A decoder must not be used after the end, but a terminal can go on after it.
            self.decoder = encoding.new_decoder_without_bom_handling();
        }
        if result == DecoderResult::InputEmpty {
            return Ok(());
        }
        let bits = if encoding == UTF_8 { 8 } else { 16 };
        let text = format!("line {} is not valid UTF-{bits}; save the file as UTF-8", self.lines + 1);
        Err(io::Error::new(io::ErrorKind::InvalidData, text))
    }

    fn encoded_lf(&self) -> &'static [u8] {
        match self.decoder.encoding() {
            encoding if encoding == UTF_16LE => b"\n\0",
            encoding if encoding == UTF_16BE => b"\0\n",
            _ => b"\n",
        }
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
        for end in ["\n", "\r\n", "\r"] {
            let text = clean.replace('\n', end);
            let with_bom = format!("\u{feff}{text}");
            let saved: [Vec<u8>; 5] = [
                format!("\u{feff}{with_bom}").into_bytes(),
                text.into_bytes(),
                with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                with_bom.into_bytes(),
            ];
            for bytes in saved {
                assert_eq!(decode_text(&bytes).expect("valid"), clean, "{bytes:?}");
                assert_eq!(decode_pem(&bytes).expect("valid"), clean, "{bytes:?}");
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
    fn nothing_after_the_line_is_consumed() {
        for mut input in [&b"a\nrest"[..], b"a\r\nrest", b"a\rrest", b"\xff\xfea\0\r\0\n\0rest"] {
            let line = LineDecoder::default().read_line(&mut input).expect("valid");
            assert_eq!((line.as_deref(), input), (Some("a\n"), &b"rest"[..]));
        }
    }

    #[test]
    fn invalid_bytes_are_an_error_that_names_the_line() {
        for (bytes, words) in [
            (&b"a\nm\xfcde"[..], "line 2 is not valid UTF-8"),
            (b"\xff\xfea\0b", "line 1 is not valid UTF-16"),
            (b"\xff\xfe\n\0\x00\xd8", "line 2 is not valid UTF-16"),
            (b"a\0b\0", "line 1 has a NUL"),
            (b"\0a\0b", "line 1 has a NUL"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1 has a NUL"),
        ] {
            assert!(decode_text(bytes).is_err_and(|error| error.to_string().contains(words)), "{bytes:?}");
        }
        assert!(
            decode_pem(b"-\0-\0").is_err_and(|error| error.to_string().contains("save the file as UTF-8"))
        );
    }
}
