//! Reports when certificates expire: in a metric, and in the log during the last thirty days.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use telemetry::Registry;

use crate::certificate::{Certificate, format_rfc3339};
use crate::files;
use crate::{PortKind, TlsError};

const METRIC_NAME: &str = "kvorum_tls_certificate_not_after_seconds";
const METRIC_HELP: &str =
    "When the first certificate of a file expires, in seconds since 1970. Expired CAs are ignored.";
const DAY_SECONDS: i64 = 24 * 3600;
/// Warnings start this long before the expiry.
const WARNING_SECONDS: i64 = 30 * DAY_SECONDS;

/// The expiry of a certificate.
#[derive(Clone, Debug)]
pub(crate) struct CertExpiry {
    /// `cert` or `trusted-ca`.
    file_kind: &'static str,
    path: PathBuf,
    subject: String,
    not_after: i64,
}

impl CertExpiry {
    /// The first certificate to expire in the member's own chain.
    pub(crate) fn from_chain<'a>(
        path: &Path,
        certificates: impl IntoIterator<Item = &'a Certificate>,
    ) -> Option<Self> {
        let first = certificates.into_iter().min_by_key(|certificate| certificate.not_after)?;
        Some(Self::new("cert", path, first))
    }

    /// The first CA to expire. Expired ones are ignored, because a bundle may contain some that are no longer used.
    pub(crate) fn from_roots<'a>(
        path: &Path,
        certificates: impl IntoIterator<Item = &'a Certificate>,
    ) -> Option<Self> {
        let now = unix_now_seconds();
        let rank = |certificate: &&Certificate| (certificate.not_after <= now, certificate.not_after);
        let first = certificates.into_iter().min_by_key(rank)?;
        Some(Self::new("trusted-ca", path, first))
    }

    fn new(file_kind: &'static str, path: &Path, certificate: &Certificate) -> Self {
        let (subject, not_after) = (certificate.subject.clone(), certificate.not_after);
        Self { file_kind, path: path.to_owned(), subject, not_after }
    }

    /// Updates the metric.
    pub(crate) fn update_metric(&self, registry: &Registry, side: PortKind) {
        let gauge =
            registry.gauge(METRIC_NAME, METRIC_HELP, &[("listener", side.label()), ("file", self.file_kind)]);
        gauge.set(self.not_after as f64);
    }

    /// Logs a warning if the certificate expires soon, or an error if it has expired.
    pub(crate) fn warn_if_expiring(&self) {
        let left = self.not_after - unix_now_seconds();
        let (path, subject) = (self.path.display(), &self.subject);
        if left < 0 {
            tracing::error!(%path, subject, not_after = format_rfc3339(self.not_after), "a certificate has expired");
        } else if left < WARNING_SECONDS {
            let days = left / DAY_SECONDS;
            tracing::warn!(
                %path, subject, not_after = format_rfc3339(self.not_after), { "days-left" } = days,
                "a certificate expires soon; replace the file, a restart is not needed"
            );
        }
    }
}

/// The expiry of each certificate in a file: its subject, and seconds since 1970.
pub fn not_after(path: &Path) -> Result<Vec<(String, i64)>, TlsError> {
    let certificates = files::read_certificates(path)?;
    let parsed = certificates.iter().filter_map(|der| Certificate::parse(der).ok());
    Ok(parsed.map(|certificate| (certificate.subject, certificate.not_after)).collect())
}

fn unix_now_seconds() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
