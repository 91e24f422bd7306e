//! SHA-256, computed by AWS-LC.
//!
//! Hashing is a large part of the work of a snapshot and of a restore. AWS-LC has assembly for processors without SHA
//! instructions, which is about twice as fast there as portable code.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};

/// The SHA-256 of bytes that arrive in pieces.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Begins with no bytes.
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// The hash of `bytes`.
    pub fn digest(bytes: &[u8]) -> [u8; 32] {
        let mut sum = Self::new();
        sum.update(bytes);
        sum.finalize()
    }

    /// Appends `bytes`.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of all bytes that were appended.
    #[expect(clippy::missing_panics_doc, reason = "the length of the hash is fixed")]
    pub fn finalize(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Sha256").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_give_the_hash_that_sha256sum_prints() {
        let expected =
            [0xba78_16bf_8f01_cfea_4141_40de_5dae_2223_u128, 0xb003_61a3_9617_7a9c_b410_ff61_f200_15ad];
        let mut sum = Sha256::new();
        for piece in ["a", "", "bc"] {
            sum.update(piece.as_bytes());
        }
        assert_eq!(sum.finalize(), expected.map(u128::to_be_bytes).as_flattened());
        assert_eq!(Sha256::digest(b"abc"), expected.map(u128::to_be_bytes).as_flattened());
    }
}
