//! Reports when certificates expire: in a metric, and in the log during the last thirty days.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use telemetry::Registry;

use crate::TlsError;
use crate::certificate::{Certificate, format_rfc3339};
use crate::files;

const METRIC_NAME: &str = "kvorum_tls_certificate_not_after_seconds";
const METRIC_HELP: &str = "When the first certificate of a file expires, in seconds since 1970. Unused CAs that have expired are ignored.";
const DAY_SECONDS: i64 = 24 * 3600;
/// Warnings start this long before the expiry.
const WARNING_SECONDS: i64 = 30 * DAY_SECONDS;

/// The values of the label `file`.
pub(crate) const CHAIN: &str = "cert";
const ROOTS: &str = "trusted-ca";

/// The certificates of one file.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CertExpiry {
    pub(crate) file_kind: &'static str,
    pub(crate) path: PathBuf,
    certificates: Vec<Validity>,
}

#[derive(Clone, Debug, PartialEq)]
struct Validity {
    subject: String,
    not_after: i64,
    /// Whether it still matters when it has expired.
    is_needed: bool,
}

impl CertExpiry {
    /// For a process's own chain.
    pub(crate) fn from_chain(path: &Path, chain: &[Certificate]) -> Self {
        let certificates = chain.iter().map(|certificate| Validity::new(certificate, true)).collect();
        Self { file_kind: CHAIN, path: path.to_owned(), certificates }
    }

    /// For a bundle of CAs, which may have some that are no longer used. The newest of those that have signed `own` is in use.
    pub(crate) fn from_roots<'a>(
        path: &Path,
        roots: impl IntoIterator<Item = &'a Certificate>,
        own: &[Certificate],
    ) -> Self {
        let mut certificates: Vec<_> = roots.into_iter().map(|root| Validity::new(root, false)).collect();
        let issuers = certificates.iter_mut().filter(|root| own.iter().any(|own| own.issuer == root.subject));
        if let Some(issuer) = issuers.max_by_key(|root| root.not_after) {
            issuer.is_needed = true;
        }
        Self { file_kind: ROOTS, path: path.to_owned(), certificates }
    }

    /// The first to expire. An unused one that has expired counts only if no other is left.
    fn first_to_expire(&self, now: i64) -> Option<&Validity> {
        self.certificates.iter().min_by_key(|it| (!it.is_needed && it.not_after <= now, it.not_after))
    }

    /// Updates the metric.
    pub(crate) fn update_metric(&self, registry: &Registry, listener: &'static str) {
        if let Some(first) = self.first_to_expire(unix_now_seconds()) {
            let gauge =
                registry.gauge(METRIC_NAME, METRIC_HELP, &[("listener", listener), ("file", self.file_kind)]);
            gauge.set(first.not_after as f64);
        }
    }

    /// Logs a warning if a certificate expires soon, or an error if it has expired.
    pub(crate) fn warn_if_expiring(&self) {
        let now = unix_now_seconds();
        let Some(Validity { subject, not_after, .. }) = self.first_to_expire(now) else { return };
        let (path, left, not_after) = (self.path.display(), not_after - now, format_rfc3339(*not_after));
        if left < 0 {
            tracing::error!(%path, subject, not_after, "a certificate has expired");
        } else if left < WARNING_SECONDS {
            let days = left / DAY_SECONDS;
            tracing::warn!(
                %path, subject, not_after, { "days-left" } = days,
                "a certificate expires soon; replace the file, a restart is not needed except for AWS_CA_BUNDLE"
            );
        }
    }
}

impl Validity {
    fn new(certificate: &Certificate, is_needed: bool) -> Self {
        Self { subject: certificate.subject.clone(), not_after: certificate.not_after, is_needed }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(subject: &str, issuer: &str, not_after: i64) -> Certificate {
        let generated = rcgen::generate_simple_self_signed([]).expect("generated");
        let parsed = Certificate::parse(generated.cert.der()).expect("valid");
        Certificate { subject: subject.to_owned(), issuer: issuer.to_owned(), not_after, ..parsed }
    }

    #[test]
    fn expired_ca_counts_only_if_it_is_in_use_or_none_is_left() {
        let roots = [("old", 10), ("renewed", 20), ("renewed", 40), ("other", 50)]
            .map(|(name, end)| certificate(name, name, end));
        for (issuer, now, expected) in [
            ("renewed", 5, 10),
            ("renewed", 25, 40),
            ("renewed", 45, 40),
            ("unknown", 45, 50),
            ("unknown", 55, 10),
        ] {
            let expiry =
                CertExpiry::from_roots(Path::new("ca.pem"), &roots, &[certificate("leaf", issuer, 99)]);
            assert_eq!(
                expiry.first_to_expire(now).map(|first| first.not_after),
                Some(expected),
                "{issuer} at {now}"
            );
        }
    }
}
