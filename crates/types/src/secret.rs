//! A password, until it is hashed or compared.
//!
//! INVARIANT: it is never printed, neither by `Debug` nor otherwise, and its memory is overwritten when it is dropped.

use zeroize::Zeroizing;

/// bcrypt ignores the rest of a password, in bytes.
pub const PASSWORD_BYTES_MAX: usize = 72;

/// A password in plain text.
#[derive(Clone, Default)]
pub struct Secret(Zeroizing<Vec<u8>>);

impl Secret {
    /// Takes ownership of a password. The caller should not keep a copy.
    pub fn new(password: impl Into<Vec<u8>>) -> Self {
        Self(Zeroizing::new(password.into()))
    }

    /// The password itself; use it only for hashing and comparing.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    /// Whether the password is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_hides_secret() {
        let secret = Secret::new("open sesame");
        assert_eq!(secret.expose(), b"open sesame");
        assert_eq!(format!("{secret:?} {:#?}", Some(&secret)), "Secret Some(\n    Secret,\n)");
    }
}
