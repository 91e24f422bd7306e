//! Text formats of Go programs, since scripts expect the formats of etcdctl.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStringExt as _;

/// Parses a decimal number, with the errors of Go's `strconv.ParseInt`.
pub(crate) fn parse_int(text: &str) -> Result<i64, String> {
    parse_i128(text, 10)
        .and_then(|number| i64::try_from(number).ok())
        .ok_or_else(|| strconv_error("ParseInt", text, 10))
}

/// Parses a lease ID in hex.
pub(crate) fn parse_hex(text: &str) -> Result<i64, String> {
    parse_i128(text, 16)
        .and_then(|number| i64::try_from(number).ok())
        .ok_or_else(|| strconv_error("ParseInt", text, 16))
}

/// Parses a member ID in hex.
pub(crate) fn parse_hex_unsigned(text: &str) -> Result<u64, String> {
    let number = if text.starts_with(['+', '-']) { None } else { parse_i128(text, 16) };
    number.and_then(|number| u64::try_from(number).ok()).ok_or_else(|| strconv_error("ParseUint", text, 16))
}

fn parse_i128(text: &str, radix: u32) -> Option<i128> {
    i128::from_str_radix(text, radix).ok()
}

fn strconv_error(function: &str, text: &str, radix: u32) -> String {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.chars().all(|digit| digit.is_digit(radix));
    let is_signed = function == "ParseInt" || digits.len() == text.len();
    let reason = if is_number && is_signed { "value out of range" } else { "invalid syntax" };
    format!("strconv.{function}: parsing {}: {reason}", quote(text.as_bytes()))
}

/// Go's `%q`: quoted, with escapes for non-printable characters and invalid UTF-8.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            match char {
                '"' => text.push_str("\\\""),
                '\\' => text.push_str("\\\\"),
                '\x07' => text.push_str("\\a"),
                '\x08' => text.push_str("\\b"),
                '\x0c' => text.push_str("\\f"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\x0b' => text.push_str("\\v"),
                char if char < ' ' || char == '\x7f' => drop(write!(text, "\\x{:02x}", u32::from(char))),
                char if char.is_control() => drop(write!(text, "\\u{:04x}", u32::from(char))),
                char => text.push(char),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text.push('"');
    text
}

/// A human-readable size with decimal units: `20 kB`, `1.5 MB`.
pub(crate) fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let (mut value, mut unit) = (bytes as f64, 0);
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    let unit = UNITS.get(unit).unwrap_or(&"B");
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Parses a quoted Go string, with `"` and escapes or with backquotes. Also returns the rest of the text.
pub(crate) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    if let Some(rest) = text.strip_prefix('`') {
        let (inside, rest) = rest.split_once('`')?;
        return Some((inside.as_bytes().to_vec(), rest));
    }
    let mut rest = text.strip_prefix('"')?;
    let mut bytes = Vec::new();
    loop {
        let char = rest.chars().next()?;
        rest = rest.get(char.len_utf8()..)?;
        match char {
            '"' => return Some((bytes, rest)),
            '\n' => return None,
            '\\' => rest = unescape(rest, &mut bytes)?,
            char => bytes.extend(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

fn unescape<'a>(rest: &'a str, bytes: &mut Vec<u8>) -> Option<&'a str> {
    let kind = rest.chars().next()?;
    let after = rest.get(kind.len_utf8()..)?;
    let plain = match kind {
        'a' => 7,
        'b' => 8,
        'f' => 12,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 11,
        '\\' | '"' | '\'' => kind as u8,
        'x' => {
            bytes.push(u8::from_str_radix(after.get(..2)?, 16).ok()?);
            return after.get(2..);
        }
        '0'..='7' => {
            bytes.push(u8::from_str_radix(rest.get(..3)?, 8).ok()?);
            return rest.get(3..);
        }
        'u' | 'U' => {
            let digits = if kind == 'u' { 4 } else { 8 };
            let char = char::from_u32(u32::from_str_radix(after.get(..digits)?, 16).ok()?)?;
            bytes.extend(char.encode_utf8(&mut [0; 4]).as_bytes());
            return after.get(digits..);
        }
        _ => return None,
    };
    bytes.push(plain);
    Some(after)
}

/// Splits a line into words: quoted by `"` with escapes, quoted by `'` without escapes, or separated by spaces.
pub(crate) fn split_words(line: &str) -> Option<Vec<OsString>> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' => {
                let (bytes, after) = unquote(rest)?;
                (OsString::from_vec(bytes), after)
            }
            '\'' => {
                let (word, after) = rest.get(1..)?.split_once('\'')?;
                (word.into(), after)
            }
            _ => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                (rest.get(..end)?.into(), rest.get(end..)?)
            }
        };
        words.push(word);
        rest = after.trim_start();
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_parse_with_go_error_texts() {
        assert_eq!(parse_int("-5"), Ok(-5));
        assert_eq!(parse_hex("1234abcd"), Ok(0x1234_abcd));
        let nonsense = "strconv.ParseInt: parsing \"nonsense\": invalid syntax".to_owned();
        assert_eq!(parse_int("nonsense"), Err(nonsense));
        let long = "strconv.ParseInt: parsing \"99999999999999999999\": value out of range".to_owned();
        assert_eq!(parse_int("99999999999999999999"), Err(long));
        assert_eq!(parse_hex_unsigned("ffffffffffffffff"), Ok(u64::MAX));
        assert!(parse_hex_unsigned("-1").is_err());
    }

    #[test]
    fn quoting_and_sizes_match_go() {
        assert_eq!(quote(b"a\"b\n\xff\x01"), r#""a\"b\n\xff\x01""#);
        assert_eq!(quote("\u{fc}".as_bytes()), "\"\u{fc}\"");
        assert_eq!(
            [format_size(7), format_size(20_480), format_size(1_500_000), format_size(999)],
            ["7 B", "20 kB", "1.5 MB", "999 B"]
        );
    }

    #[test]
    fn lines_are_split_like_etcdctl() {
        let words = |line| split_words(line).expect("closed");
        assert_eq!(words(r#"put a "b \"c\" \x41" 'd e' f"#), ["put", "a", "b \"c\" A", "d e", "f"]);
        assert_eq!(words("  "), Vec::<OsString>::new());
        assert_eq!(words(r#""\xff""#), [OsString::from_vec(vec![255])]);
        assert_eq!(super::split_words("put \"a"), None);
        assert_eq!(unquote(r#""\u00fc\101" x"#), Some(("üA".into(), " x")));
    }
}
