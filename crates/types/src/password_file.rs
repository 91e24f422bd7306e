//! Parses the text of a file with root's password, for members and for kvorumctl.
//!
//! INVARIANT: text that could be meant in two ways is refused, and never becomes a password.
//! INVARIANT: no error quotes the text.

use crate::{PASSWORD_BYTES_MAX, ROOT};

const BCRYPT_PREFIXES: [&str; 3] = ["$2a$", "$2b$", "$2y$"];
/// How the hashes of `htpasswd`, `openssl passwd`, `mkpasswd` and similar tools begin.
const OTHER_HASH_PREFIXES: [&str; 17] = [
    "$1$", "$2$", "$2x$", "$5$", "$6$", "$7$", "$y$", "$gy$", "$apr1$", "$argon2", "$scrypt$", "$pbkdf2",
    "$sha1$", "{SHA", "{SSHA", "{MD5}", "{CRYPT}",
];
const QUOTES: [(char, char); 4] = [('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// What the file has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PasswordLine<'a> {
    /// The password.
    Plain(&'a str),
    /// Text that begins like a bcrypt hash. The caller validates it.
    Hash(&'a str),
}

/// What is wrong with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PasswordFileError {
    /// It has only white space.
    #[error("the file is empty")]
    Empty,
    /// It has several lines.
    #[error("the file must have one line of text")]
    NotOneLine,
    /// bcrypt would ignore the rest.
    #[error("the password in the file is longer than {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// `echo` in cmd.exe leaves a space.
    #[error("the password in the file begins or ends with a space")]
    OuterSpace,
    /// Text that was copied from a page can have one.
    #[error("the password in the file has an invisible character")]
    Invisible,
    /// `echo` in cmd.exe writes its quotes.
    #[error("the password in the file is in quotes")]
    Quoted,
    /// The rest could be a password, or a hash of `htpasswd -d`.
    #[error("the file begins with \"root:\", which only a bcrypt hash may follow")]
    UserPrefix,
    /// The line of `htpasswd` has another name.
    #[error("the file has other text than \"root:\" before the bcrypt hash")]
    OtherUser,
    /// The hash was cut, quoted or escaped.
    #[error("the file looks like a bcrypt hash, but is not a valid one")]
    DamagedHash,
    /// `htpasswd` uses MD5 by default.
    #[error("the file has a hash of another scheme than bcrypt")]
    OtherScheme,
    /// `htpasswd` was run with an unset variable.
    #[error("the file has the hash of an empty password")]
    HashOfEmpty,
}

impl<'a> PasswordLine<'a> {
    /// Parses text without a byte order mark, whose lines end with LF.
    pub fn parse(text: &'a str) -> Result<Self, PasswordFileError> {
        let (line, trimmed) = (text.trim_matches('\n'), text.trim());
        if trimmed.is_empty() {
            return Err(PasswordFileError::Empty);
        }
        if trimmed.contains('\n') {
            return Err(PasswordFileError::NotOneLine);
        }
        let (user, value) = trimmed.split_once(':').unwrap_or(("", trimmed));
        if BCRYPT_PREFIXES.iter().any(|prefix| value.starts_with(prefix)) {
            return if matches!(user, "" | ROOT) {
                Ok(Self::Hash(value))
            } else {
                Err(PasswordFileError::OtherUser)
            };
        }
        let is_other_hash = |text: &str| OTHER_HASH_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
        Err(if is_other_hash(value) || is_other_hash(trimmed) {
            PasswordFileError::OtherScheme
        } else if has_bcrypt_header(trimmed) {
            PasswordFileError::DamagedHash
        } else if user == ROOT {
            PasswordFileError::UserPrefix
        } else if line != trimmed {
            PasswordFileError::OuterSpace
        } else if line.contains(is_invisible) {
            PasswordFileError::Invisible
        } else if QUOTES
            .iter()
            .any(|(open, close)| line.strip_prefix(*open).is_some_and(|rest| rest.ends_with(*close)))
        {
            PasswordFileError::Quoted
        } else if line.len() > PASSWORD_BYTES_MAX {
            PasswordFileError::TooLong
        } else {
            return Ok(Self::Plain(line));
        })
    }
}

/// Finds a version and a cost such as `2y$05$`, also where each `$` was escaped for a shell or for Compose.
fn has_bcrypt_header(text: &str) -> bool {
    let unescaped = text.replace('\\', "").replace("$$", "$");
    unescaped
        .as_bytes()
        .windows(6)
        .any(|part| matches!(part, [b'2', b'a' | b'b' | b'x' | b'y', b'$', b'0'..=b'3', b'0'..=b'9', b'$']))
}

/// Control characters other than the tab, the soft hyphen, spaces without a width, and marks of the text's direction.
fn is_invisible(character: char) -> bool {
    (character.is_control() && character != '\t')
        || matches!(
            character,
            '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'
                ..='\u{202e}' | '\u{2060}' | '\u{feff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$2y$05$fo6/ippHxOXAwb7DZ8tyr.UPjaL32MHZzQ1u.vrBQ4ZB.MuEV8FvK";

    #[test]
    fn password_or_hash_is_read_as_meant() {
        for password in ["a b", "a:b", "it's $ecret", "\"", "$2", "#pässword", &"a".repeat(72)] {
            assert!(
                PasswordLine::parse(&format!("\n{password}\n\n")) == Ok(PasswordLine::Plain(password)),
                "{password}"
            );
        }
        for before in ["", " ", ":", "root:"] {
            assert!(
                PasswordLine::parse(&format!("{before}{HASH} \n\n")) == Ok(PasswordLine::Hash(HASH)),
                "{before}"
            );
        }
    }

    #[test]
    fn ambiguous_text_is_refused_with_its_cause() {
        use PasswordFileError as Error;
        let cases: [(Error, &[&str]); 10] = [
            (Error::Empty, &["", " \t\n"]),
            (Error::NotOneLine, &["a\nb\n", &format!("root:{HASH}\nana:{HASH}\n")]),
            (Error::TooLong, &[&"a".repeat(73)]),
            (Error::OuterSpace, &["word \n", " word", "word\t", "word\u{a0}"]),
            (Error::Invisible, &["word\u{200b}", "wo\0rd", "word\u{1a}"]),
            (Error::Quoted, &["\"word\"\n", "'word'", "“word”"]),
            (Error::UserPrefix, &["root:word", "root:rqXexS6ZhobKA", "root:"]),
            (Error::OtherUser, &[&format!("ana:{HASH}")]),
            (
                Error::DamagedHash,
                &[
                    &HASH[1..],
                    &format!("'{HASH}'"),
                    &HASH.replace('$', "$$"),
                    &HASH.replace('$', "\\$"),
                    &format!("root: {HASH}"),
                ],
            ),
            (
                Error::OtherScheme,
                &["root:$apr1$salt$hash", "ana:{SHA}hash=", "$6$salt$hash", "$argon2id$v=19$hash"],
            ),
        ];
        for (error, texts) in cases {
            for text in texts {
                assert_eq!(PasswordLine::parse(text).err(), Some(error), "{text:?}");
            }
        }
    }
}
