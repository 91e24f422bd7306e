//! Splits a JSON text into tokens without decoding or validating it.
//!
//! INVARIANT: up to its first syntax error, a text has the same tokens here as for the parser.

use std::io::BufRead as _;

/// The tokens of a text: strings with their quotes, punctuation, and words such as numbers and `true`. None is empty.
pub(crate) struct Tokens<'a> {
    rest: &'a [u8],
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { rest: text }
    }

    /// The text after the last token.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let text = self.rest.trim_ascii_start();
        let length = match *text.first()? {
            b'"' => string_length(text),
            byte if is_punctuation(byte) => 1,
            _ => {
                let ends_word =
                    |byte: &u8| *byte == b'"' || is_punctuation(*byte) || byte.is_ascii_whitespace();
                text.iter().position(ends_word).unwrap_or(text.len())
            }
        };
        let (token, rest) = text.split_at(length);
        self.rest = rest;
        Some(token)
    }
}

/// Skips the rest of the value that begins with the token `first`. `None` if the value does not end.
pub(crate) fn skip_value<'a>(tokens: &mut impl Iterator<Item = &'a [u8]>, first: &'a [u8]) -> Option<()> {
    let (mut token, mut depth) = (first, 0_usize);
    loop {
        match token {
            b"{" | b"[" => depth += 1,
            b"}" | b"]" => depth = depth.checked_sub(1)?,
            _ => {}
        }
        if depth == 0 {
            return Some(());
        }
        token = tokens.next()?;
    }
}

fn is_punctuation(byte: u8) -> bool {
    matches!(byte, b'{' | b'}' | b'[' | b']' | b':' | b',')
}

/// The length of the string at the start of `text`, with its quotes. One that is not closed takes all of the text.
fn string_length(text: &[u8]) -> usize {
    let (mut rest, mut length) = (&text[1..], 1);
    // Most of a request is base64, and `skip_until` searches a word at a time.
    while let Ok(skipped @ 1..) = rest.skip_until(b'"') {
        length += skipped;
        let backslashes = text[..length - 1].iter().rev().take_while(|byte| **byte == b'\\').count();
        if backslashes % 2 == 0 {
            break;
        }
    }
    length
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_end_at_the_first_unescaped_quote() {
        for (text, expected) in [
            (r#" {"a" : [1.5,true]} "#, r#"{|"a"|:|[|1.5|,|true|]|}"#),
            (r#""{\",""\\"x"""#, r#""{\","|"\\"|x|"""#),
            (r#"a b"open, \"#, r#"a|b|"open, \"#),
            ("\"", "\""),
        ] {
            let tokens: Vec<_> = Tokens::new(text.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(tokens.join("|"), expected);
        }
    }
}
