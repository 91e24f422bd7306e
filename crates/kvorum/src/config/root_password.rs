//! Reads `--initial-root-password-file`.
//!
//! INVARIANT: no message quotes the content of the file.

use std::fs::File;
use std::io::Read as _;

use server::InitialRootPassword;
use server::passwords::is_valid_hash;
use types::{PASSWORD_BYTES_MAX, Secret};

use crate::flags::settings::Settings;

/// No more is read, because the path may lead to a device. A valid file is much shorter.
const FILE_BYTES_MAX: u64 = 4096;
const HASH_PREFIXES: [&str; 3] = ["$2a$", "$2b$", "$2y$"];

/// What is wrong with the file.
#[derive(Debug, thiserror::Error)]
enum PasswordFileError {
    #[error("the file cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error("the file is empty")]
    Empty,
    #[error("the file must have one line of text")]
    NotOneLine,
    #[error("the password in the file is longer than {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    #[error("the file begins like a bcrypt hash, but is not a valid one")]
    DamagedHash,
}

/// `None` without the setting. Whether an unusable file stops the start depends on the data, so it is no error here.
pub(crate) fn read(settings: &Settings) -> Option<InitialRootPassword> {
    let path = Some(settings.value("initial-root-password-file")).filter(|path| !path.is_empty())?;
    let read = || {
        let mut bytes = Vec::with_capacity(FILE_BYTES_MAX as usize);
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        parse(Secret::new(bytes).expose())
    };
    Some(read().unwrap_or_else(|error| {
        InitialRootPassword::Unusable(format!("--initial-root-password-file={path}: {error}"))
    }))
}

fn parse(bytes: &[u8]) -> Result<InitialRootPassword, PasswordFileError> {
    let text = decode(bytes).ok_or(PasswordFileError::NotOneLine)?;
    // Spaces may belong to a password.
    let line = text.strip_prefix('\u{feff}').unwrap_or(&text).trim_end_matches(['\r', '\n']);
    let trimmed = line.trim();
    if trimmed.is_empty() {
        Err(PasswordFileError::Empty)
    } else if line.contains(['\r', '\n', '\0']) {
        Err(PasswordFileError::NotOneLine)
    } else if HASH_PREFIXES.iter().any(|prefix| trimmed.starts_with(prefix)) {
        // Otherwise a truncated hash would become a password that nobody knows to type.
        is_valid_hash(trimmed)
            .then(|| InitialRootPassword::Hash(Secret::new(trimmed)))
            .ok_or(PasswordFileError::DamagedHash)
    } else if line.len() > PASSWORD_BYTES_MAX {
        Err(PasswordFileError::TooLong)
    } else {
        Ok(InitialRootPassword::Plain(Secret::new(line)))
    }
}

/// UTF-8, or UTF-16 with a BOM, as some editors on Windows write it.
fn decode(bytes: &[u8]) -> Option<String> {
    let decode_unit = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes.to_vec()).ok(),
    };
    let (units, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(units.iter().copied().map(decode_unit)).collect::<Result<_, _>>().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga";

    fn outcome(bytes: impl AsRef<[u8]>) -> String {
        match parse(bytes.as_ref()) {
            Ok(InitialRootPassword::Plain(password)) => {
                format!("plain <{}>", password.expose().escape_ascii())
            }
            Ok(InitialRootPassword::Hash(hash)) => format!("hash <{}>", hash.expose().escape_ascii()),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn root_password_file_may_have_a_bom_and_a_line_end() {
        for bom in ["", "\u{feff}"] {
            for end in ["", "\n", "\r\n", "\n\n"] {
                assert_eq!(outcome(format!("{bom} a b {end}")), "plain < a b >");
                assert_eq!(outcome(format!("{bom}{end}")), "Err(Empty)");
                for prefix in HASH_PREFIXES {
                    let hash = HASH.replace("$2a$", prefix);
                    assert_eq!(outcome(format!("{bom}{hash}{end}")), format!("hash <{hash}>"));
                }
            }
        }
        assert_eq!(outcome(b"\xff\xfea\0b\0\r\0\n\0"), "plain <ab>");
        assert_eq!(outcome(b"\xfe\xff\0a\0b"), "plain <ab>");
    }

    #[test]
    fn root_password_file_that_nobody_could_log_in_with_is_refused() {
        assert_eq!(outcome(" \t\n"), "Err(Empty)");
        for bytes in [&b"a\nb\n"[..], b"a\0b\0", b"caf\xe9", b"\xff\xfea"] {
            assert_eq!(outcome(bytes), "Err(NotOneLine)");
        }
        assert_eq!(outcome("a".repeat(72)), format!("plain <{}>", "a".repeat(72)));
        assert_eq!(outcome("a".repeat(73)), "Err(TooLong)");
        assert_eq!(outcome(&HASH[..59]), "Err(DamagedHash)");
        assert_eq!(outcome(HASH.replace("$10$", "$03$")), "Err(DamagedHash)");
    }
}
