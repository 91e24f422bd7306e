//! Reads `--initial-root-password-file`.
//!
//! INVARIANT: no message quotes the content of the file.

use std::fs::File;
use std::io::Read as _;

use flags::settings::Settings;
use server::InitialRootPassword;
use server::passwords::{is_checkable_hash, is_valid_hash, matches_hash};
use types::{PasswordFileError, PasswordLine, Secret};

/// No more is read, because the path may lead to a device. A valid file is much shorter.
const FILE_BYTES_MAX: u64 = 4096;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("the file cannot be read: {0}")]
    Unreadable(#[from] std::io::Error),
    #[error(transparent)]
    Content(#[from] PasswordFileError),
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

fn parse(bytes: &[u8]) -> Result<InitialRootPassword, ReadError> {
    match PasswordLine::parse(&stdx::decode_text(bytes)?)? {
        PasswordLine::Plain(password) => Ok(InitialRootPassword::Plain(Secret::new(password))),
        PasswordLine::Hash(hash) if !is_valid_hash(hash) => Err(PasswordFileError::DamagedHash.into()),
        PasswordLine::Hash(hash) if is_checkable_hash(hash) && matches_hash(&Secret::new(""), hash) => {
            Err(PasswordFileError::HashOfEmpty.into())
        }
        PasswordLine::Hash(hash) => Ok(InitialRootPassword::Hash(Secret::new(hash))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$2a$04$abcdefghijklmnopqrstuu3Pu20TXel8FhhEnNrY5yjlYxuoMtNsa";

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
            for end in ["", "\n", "\r\n", "\r", "\n\n"] {
                assert_eq!(outcome(format!("{bom}a b{end}")), "plain <a b>");
                assert_eq!(outcome(format!("{bom}a b {end}")), "Err(Content(OuterSpace))");
                assert_eq!(outcome(format!("{bom}{end}")), "Err(Content(Empty))");
                for prefix in ["$2a$", "$2b$", "$2y$"] {
                    let hash = HASH.replace("$2a$", prefix);
                    assert_eq!(outcome(format!("{bom}root:{hash}{end}")), format!("hash <{hash}>"));
                }
            }
        }
        for utf16 in [&b"\xff\xfea\0b\0\r\0\n\0"[..], b"\xfe\xff\0a\0b"] {
            assert_eq!(outcome(utf16), "plain <ab>");
        }
    }

    #[test]
    fn root_password_file_that_nobody_or_everybody_could_log_in_with_is_refused() {
        for bytes in [&b"caf\xe9"[..], b"\xff\xfea", b"a\0b\0"] {
            assert!(outcome(bytes).contains("save the file as UTF-8"));
        }
        assert_eq!(outcome(&HASH[..59]), "Err(Content(DamagedHash))");
        assert_eq!(outcome(HASH.replace("$04$", "$03$")), "Err(Content(DamagedHash))");
        let of_empty = "root:$2a$04$abcdefghijklmnopqrstuubyCG3zY1GIXMyxfivm.ClDiInHzxjiq";
        assert_eq!(outcome(of_empty), "Err(Content(HashOfEmpty))");
    }
}
