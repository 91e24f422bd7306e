//! Sets up authentication tokens from the flags, and reads the key files.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use auth::tokens::{Method, Options, SetUpError, Signer, SimpleTokens, Tokens};

use crate::config::Config;

/// The valid costs of bcrypt, as powers of two, and etcd's default.
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const DEFAULT_COST: u32 = 10;

/// Why tokens cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    /// A key file cannot be read.
    #[error("--auth-token: cannot read {path}: {source}")]
    File {
        /// The path.
        path: PathBuf,
        /// The reason.
        source: std::io::Error,
    },
    /// The content of the key files.
    #[error("--auth-token: {0}")]
    Keys(#[from] SetUpError),
}

/// Creates the component that issues and verifies tokens.
pub(crate) fn token_provider(config: &Config) -> Result<Tokens, AuthError> {
    let options = match &config.auth_token {
        Options::Simple => {
            tracing::warn!("simple token is not cryptographically signed");
            return Ok(Tokens::Simple(SimpleTokens::new(config.auth_token_ttl)));
        }
        Options::Signed(options) => options,
    };
    if !options.unknown.is_empty() {
        tracing::warn!(keys = options.unknown.join(","), "unknown JWT options");
    }
    let is_secret = matches!(options.method, Method::Hs256 | Method::Hs384 | Method::Hs512);
    let read = |path| read_key_file(path, is_secret);
    let public = options.public_key.as_deref().map(read).transpose()?;
    let private = options.private_key.as_deref().map(read).transpose()?;
    if let Some(path) = &options.private_key {
        warn_if_others_can_read(path);
    }
    // With only a public key, the member starts, and nothing else would say why it accepts no token.
    if !is_secret
        && let Some(bits) = private.iter().chain(&public).find_map(|key| Signer::unsupported_rsa_bits(key))
    {
        tracing::warn!(
            bits,
            "the RSA key of --auth-token can neither sign nor verify tokens: use one with 2048 to 8192 bits"
        );
    }
    let signer = Signer::new(options.method, options.ttl, public.as_deref(), private.as_deref())?;
    Ok(Tokens::Signed(Box::new(signer)))
}

/// The bcrypt cost of password hashes. An invalid value is replaced by etcd's default.
pub(super) fn valid_bcrypt_cost(cost: u64) -> u32 {
    if BCRYPT_COSTS.contains(&cost) { cost as u32 } else { DEFAULT_COST }
}

/// This is separate, because the log does not exist yet when the flags are read.
pub(crate) fn warn_if_bcrypt_cost_is_invalid(config: &Config) {
    if BCRYPT_COSTS.contains(&config.bcrypt_cost) {
        return;
    }
    tracing::warn!(
        { "min-cost" } = BCRYPT_COSTS.start(),
        { "max-cost" } = BCRYPT_COSTS.end(),
        { "default-cost" } = DEFAULT_COST,
        { "given-cost" } = config.bcrypt_cost,
        "use default bcrypt cost instead of the invalid given cost"
    );
}

/// Every byte of a shared secret counts. The other keys are PEM.
fn read_key_file(path: &Path, is_secret: bool) -> Result<Vec<u8>, AuthError> {
    let decode =
        |bytes: Vec<u8>| if is_secret { Ok(bytes) } else { stdx::decode_pem(&bytes).map(String::into_bytes) };
    fs::read(path).and_then(decode).map_err(|source| AuthError::File { path: path.to_owned(), source })
}

fn warn_if_others_can_read(path: &Path) {
    let others = fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 != 0);
    if others {
        tracing::warn!(path = %path.display(), "other users can read the private key of --auth-token; restrict its \
            permissions with chmod 600");
    }
}
