//! Parses forms like Go. Only the first value of a name counts. The first error is reported with Go's text, and the
//! rest is parsed anyway.

use bytes::Bytes;
use http::Uri;
use memchr::{memchr, memchr_iter, memchr2};

/// The maximum number of names and values. Each needs much more memory than it has bytes.
const PAIRS_MAX: usize = 1000;

/// Names and values in their original order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Form {
    pairs: Vec<(Bytes, Bytes)>,
    /// The number of pairs that precede those of an appended form.
    appended_at: usize,
}

impl Form {
    /// Parses the query of a URL, ignoring errors.
    pub(crate) fn from_query(uri: &Uri) -> Self {
        Self::parse(uri.query().unwrap_or_default().as_bytes()).0
    }

    /// Parses a query or a urlencoded body. Also returns the first error.
    pub(crate) fn parse(text: &[u8]) -> (Self, Option<String>) {
        let (mut form, mut invalid) = (Self::default(), None);
        let mut start = 0;
        for end in memchr_iter(b'&', text).chain([text.len()]) {
            let pair = &text[start..end];
            start = end + 1;
            if form.pairs.len() >= PAIRS_MAX {
                invalid.get_or_insert_with(|| "kvorum: too many parameters".to_owned());
                break;
            }
            if memchr(b';', pair).is_some() {
                invalid.get_or_insert_with(|| "invalid semicolon separator in query".to_owned());
                continue;
            }
            if pair.is_empty() {
                continue;
            }
            let equals = memchr(b'=', pair).unwrap_or(pair.len());
            let (name, value) = pair.split_at(equals);
            match (unescape(name), unescape(value.get(1..).unwrap_or_default())) {
                (Ok(name), Ok(value)) => form.pairs.push((name, value)),
                (Err(error), _) | (_, Err(error)) => drop(invalid.get_or_insert(error)),
            }
        }
        (form, invalid)
    }

    /// Appends the names and values of another form.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.appended_at = self.pairs.len();
        self.pairs.append(&mut other.pairs);
    }

    /// The first value of a name.
    pub(crate) fn get_first(&self, name: &str) -> Option<&Bytes> {
        self.pairs.iter().find(|(known, _)| known == name).map(|(_, value)| value)
    }

    /// All names with their values.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&[u8], &Bytes)> {
        self.pairs.iter().map(|(name, value)| (&name[..], value))
    }

    /// The names before the pair with this index, in the same query or body.
    pub(crate) fn names_before(&self, index: usize) -> impl Iterator<Item = &[u8]> {
        let start = if index < self.appended_at { 0 } else { self.appended_at };
        self.pairs[start..index].iter().map(|(name, _)| &name[..])
    }

    /// All values of a name.
    pub(crate) fn get_all(&self, name: &str) -> impl Iterator<Item = &Bytes> {
        self.pairs.iter().filter(move |(known, _)| known == name).map(|(_, value)| value)
    }
}

fn unescape(text: &[u8]) -> Result<Bytes, String> {
    let plain = memchr2(b'+', b'%', text).unwrap_or(text.len());
    let (begin, mut rest) = text.split_at(plain);
    if rest.is_empty() {
        return Ok(Bytes::copy_from_slice(begin));
    }
    let mut out = Vec::with_capacity(text.len());
    out.extend_from_slice(begin);
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'+' => out.push(b' '),
            b'%' => {
                let digits = rest.first_chunk::<2>().and_then(|[high, low]| {
                    Some((char::from(*high).to_digit(16)?, char::from(*low).to_digit(16)?))
                });
                let Some((high, low)) = digits else { return Err(invalid_escape(rest)) };
                out.push((high * 16 + low) as u8);
                rest = rest.get(2..).unwrap_or_default();
            }
            byte => out.push(byte),
        }
    }
    Ok(out.into())
}

fn invalid_escape(rest: &[u8]) -> String {
    let shown = rest.get(..2).unwrap_or(rest);
    format!("invalid URL escape {:?}", format!("%{}", String::from_utf8_lossy(shown)))
}

const FORM_MEDIA_TYPE: &[u8] = b"application/x-www-form-urlencoded";

/// The type of a request's body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MediaType {
    /// A urlencoded form.
    Form,
    /// Another type, which is not parsed.
    Other,
}

impl MediaType {
    /// Parses the header `Content-Type`. Also returns the error, with Go's text. Without the header, the body is just
    /// bytes.
    pub(crate) fn parse(header: Option<&[u8]>) -> (Self, Option<&'static str>) {
        let header = header.filter(|header| !header.is_empty()).unwrap_or(b"application/octet-stream");
        // The usual spelling.
        if header == FORM_MEDIA_TYPE {
            return (Self::Form, None);
        }
        let mut parts = header.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
        if let Some(error) = media_type_error(&media_type) {
            return (Self::Other, Some(error));
        }
        let kind = match media_type.as_slice() {
            FORM_MEDIA_TYPE => Self::Form,
            _ => Self::Other,
        };
        let mut parameters = parts.peekable();
        while let Some(parameter) = parameters.next() {
            let is_trailing_semicolon = parameter.is_empty() && parameters.peek().is_none();
            if !is_trailing_semicolon && !is_parameter(parameter) {
                return (kind, Some("mime: invalid media parameter"));
            }
        }
        (kind, None)
    }
}

fn media_type_error(media_type: &[u8]) -> Option<&'static str> {
    let length = |text: &[u8]| text.iter().take_while(|byte| is_token(**byte)).count();
    let first = length(media_type);
    if first == 0 {
        return Some("mime: no media type");
    }
    let rest = media_type.get(first..)?;
    let second = match rest.split_first() {
        None => return None,
        Some((b'/', second)) => second,
        Some(_) => return Some("mime: expected slash after first token"),
    };
    match length(second) {
        0 => Some("mime: expected token after slash"),
        all if all == second.len() => None,
        _ => Some("mime: unexpected content after media subtype"),
    }
}

fn is_parameter(text: &[u8]) -> bool {
    let Some(equals) = text.iter().position(|byte| *byte == b'=') else { return false };
    let (name, value) = text.split_at(equals);
    let value = value.get(1..).unwrap_or_default().trim_ascii();
    let quoted = value.len() >= 2 && value.starts_with(b"\"") && value.ends_with(b"\"");
    let is_token = |text: &[u8]| !text.is_empty() && text.iter().all(|byte| is_token(*byte));
    is_token(name.trim_ascii()) && (quoted || is_token(value))
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?=".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_split_and_unescaped() {
        let (form, error) = Form::parse(b"a=1&b+c=%41%ff&a=2&d&&=e");
        assert_eq!(error, None);
        assert_eq!(form.get_first("a"), Some(&Bytes::from_static(b"1")));
        assert_eq!(form.get_first("b c"), Some(&Bytes::from_static(b"A\xff")));
        assert_eq!(form.get_first("d"), Some(&Bytes::new()));
        assert_eq!(form.get_all("a").count(), 2);
    }

    #[test]
    fn form_reports_first_error_and_parses_rest() {
        let check = |text: &str, expected: &str| {
            let (form, error) = Form::parse(text.as_bytes());
            assert_eq!(error.as_deref(), Some(expected), "{text}");
            assert!(form.get_first("ok").is_some(), "{text}");
        };
        check("a=%zz&ok", "invalid URL escape \"%zz\"");
        check("ok=&a=%2", "invalid URL escape \"%2\"");
        check("%=%x&ok", "invalid URL escape \"%\"");
        check("a=1;b=2&c=%zz&ok", "invalid semicolon separator in query");
    }

    #[test]
    fn content_types_are_parsed_like_go() {
        let check = |header: &str, expected: (MediaType, Option<&'static str>)| {
            assert_eq!(MediaType::parse(Some(header.as_bytes())), expected, "{header}");
        };
        check("application/x-www-form-urlencoded", (MediaType::Form, None));
        check("Application/X-WWW-Form-Urlencoded; charset=UTF-8;", (MediaType::Form, None));
        check("application/json", (MediaType::Other, None));
        check("", (MediaType::Other, None));
        check("bad/;;x", (MediaType::Other, Some("mime: expected token after slash")));
        check("bad x", (MediaType::Other, Some("mime: expected slash after first token")));
        check("/x", (MediaType::Other, Some("mime: no media type")));
        check("a/b c", (MediaType::Other, Some("mime: unexpected content after media subtype")));
        check(
            "application/x-www-form-urlencoded; x",
            (MediaType::Form, Some("mime: invalid media parameter")),
        );
    }
}
