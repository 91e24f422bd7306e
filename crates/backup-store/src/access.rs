//! What a location needs besides its path: the `AWS_*` variables, and the keys of `age`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use crate::error::BucketError;

const PROXY_VARIABLES: [&str; 3] = ["ALL_PROXY", "HTTPS_PROXY", "HTTP_PROXY"];

/// Credentials and keys. By default there are none.
#[derive(Clone, Default)]
pub struct Access {
    pub(crate) variables: BTreeMap<String, String>,
    /// The name of a variable that the HTTP client may take a proxy from.
    pub(crate) proxy_variable: Option<String>,
    pub(crate) retry_timeout: Option<Duration>,
    pub(crate) recipients: Vec<Arc<dyn age::Recipient + Send + Sync>>,
    pub(crate) identities: Vec<Arc<dyn age::Identity + Send + Sync>>,
}

impl Access {
    /// Takes the `AWS_*` variables. An empty one counts as not set, and a line end, as from a secret's file, is dropped.
    pub fn from_environment<'a>(variables: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        let trimmed = variables.into_iter().map(|(name, value)| (name.clone(), value.trim().to_owned()));
        let mut variables: BTreeMap<_, _> = trimmed.filter(|(_, value)| !value.is_empty()).collect();
        let is_proxy = |name: &&String| PROXY_VARIABLES.contains(&name.to_ascii_uppercase().as_str());
        let proxy_variable = variables.keys().find(is_proxy).cloned();
        variables.retain(|name, _| name.starts_with("AWS_"));
        Self { variables, proxy_variable, ..Self::default() }
    }

    /// Repeats a failed request for this long, instead of a minute: for a caller that reports the failure, and begins again.
    #[must_use]
    pub fn with_retry_timeout(self, timeout: Duration) -> Self {
        Self { retry_timeout: Some(timeout), ..self }
    }

    /// Encrypts new files to these public keys, which commas or white space separate.
    #[expect(deprecated, reason = "age-keygen creates X25519 keys by default")]
    pub fn with_recipients(mut self, list: &str) -> io::Result<Self> {
        let words =
            list.split(|char: char| char == ',' || char.is_whitespace()).filter(|word| !word.is_empty());
        for (number, word) in (1..).zip(words) {
            if let Ok(recipient) = word.parse::<age::x25519::Recipient>() {
                self.recipients.push(Arc::new(recipient));
            } else if let Ok(recipient) = word.parse::<age::pq::Recipient>() {
                self.recipients.push(Arc::new(recipient));
            } else {
                return Err(BucketError::InvalidRecipient(number).into());
            }
        }
        // As from "$ONE,$OTHER" without these variables.
        if !list.is_empty() && !self.encrypts() {
            return Err(BucketError::NoRecipient.into());
        }
        // Some kinds of recipients cannot be combined.
        crate::encryption::write_stream(&self, &mut io::sink(), |_| Ok(()))?;
        Ok(self)
    }

    /// Decrypts files with the secret keys in a file of `age-keygen`.
    pub fn with_identity_file(mut self, path: &Path) -> io::Result<Self> {
        if path.to_string_lossy().to_ascii_uppercase().contains("AGE-SECRET-KEY-") {
            return Err(BucketError::KeyAsPath.into());
        }
        let text = fs::read(path)
            .and_then(|bytes| stdx::decode_text(&bytes))
            .map_err(|error| BucketError::UnreadableIdentity(path.into(), error))?;
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        let file = age::IdentityFile::from_buffer(lines.join("\n").as_bytes());
        let found = file.ok().and_then(|file| file.into_identities().ok()).filter(|found| !found.is_empty());
        let found = found.ok_or_else(|| BucketError::InvalidIdentity(path.into()))?;
        self.identities.extend(found.into_iter().map(Arc::from));
        Ok(self)
    }

    /// Whether new files are encrypted.
    pub fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").field("variables", &self.variables.keys()).finish_non_exhaustive()
    }
}
