//! Tokens, which authenticate a user without the password: simple tokens, which members keep in memory, and signed
//! tokens, which they do not need to keep.

mod keys;
mod options;
mod signed;
mod simple;

pub use options::{Method, Options, OptionsError, SignedOptions};
pub use signed::{SetUpError, SignError, Signer};
pub use simple::{MergeError, PREFIX_CHARS, SimpleTokens, TOKENS_MAX, TokenCursor};

/// How this member issues and verifies tokens.
pub enum Tokens {
    /// Simple tokens, distributed through the log and kept in memory.
    Simple(SimpleTokens),
    /// Signed tokens.
    Signed(Box<Signer>),
}
