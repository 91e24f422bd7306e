//! TLS versions and cipher suites, by their names in Go.
//!
//! As in Go, only the suites of TLS 1.2 can be selected. Those of TLS 1.3 are all safe and always enabled.

use std::str::FromStr;
use std::sync::Arc;

use rustls::CipherSuite;
use rustls::SupportedProtocolVersion;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// Why versions and suites are invalid. The first three texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An unknown version.
    #[error("unexpected TLS version {0:?}")]
    Version(String),
    /// The minimum version is above the maximum.
    #[error("min version ({0}) is greater than max version ({1})")]
    Order(&'static str, &'static str),
    /// The suites would have no effect.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    Only13,
    /// An unknown cipher suite.
    #[error("unexpected TLS cipher suite {name:?}; supported: {known}")]
    Suite {
        /// The given name.
        name: String,
        /// All supported suites.
        known: String,
    },
    /// All given suites exist in Go, and none is supported here.
    #[error("none of the TLS cipher suites {given} is supported; supported: {known}")]
    NoSuite {
        /// The given names.
        given: String,
        /// All supported suites.
        known: String,
    },
}

impl FromStr for Version {
    type Err = ProtocolError;

    fn from_str(text: &str) -> Result<Self, ProtocolError> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            other => Err(ProtocolError::Version(other.to_owned())),
        }
    }
}

impl Version {
    fn name(self) -> &'static str {
        match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        }
    }
}

/// The supported suites, by their names in Go.
const SUPPORTED_SUITES: [(&str, CipherSuite); 8] = [
    ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    (
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
    ),
    ("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
    ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Suites that Go knows and that are not supported, because they are broken or easily misused, and signalling values.
const UNSUPPORTED_SUITES: [&str; 18] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_FALLBACK_SCSV",
    "TLS_EMPTY_RENEGOTIATION_INFO_SCSV",
];

/// The enabled versions and cipher suites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    min: Version,
    max: Version,
    /// The suites for TLS 1.2, or `None` for all.
    suites: Option<Vec<CipherSuite>>,
    /// Given names that are not supported.
    unsupported_suites: Vec<String>,
}

impl Default for Protocol {
    fn default() -> Self {
        Self { min: Version::Tls12, max: Version::Tls13, suites: None, unsupported_suites: Vec::new() }
    }
}

impl Protocol {
    /// Checks the values of the flags. An empty list of suites enables all of them.
    pub fn new(min: Version, max: Version, suites: &[&str]) -> Result<Self, ProtocolError> {
        if min > max {
            return Err(ProtocolError::Order(min.name(), max.name()));
        }
        if suites.is_empty() {
            return Ok(Self { min, max, ..Self::default() });
        }
        if min == Version::Tls13 {
            return Err(ProtocolError::Only13);
        }
        let (mut chosen, mut unsupported_suites) = (Vec::new(), Vec::new());
        for name in suites {
            let of_13 = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
            match SUPPORTED_SUITES.iter().find(|(known, _)| known == name) {
                Some((_, suite)) => chosen.push(*suite),
                None if of_13.contains(name) => {}
                None if UNSUPPORTED_SUITES.contains(name) => unsupported_suites.push((*name).to_owned()),
                None => {
                    return Err(ProtocolError::Suite {
                        name: (*name).to_owned(),
                        known: supported_suite_names(),
                    });
                }
            }
        }
        if chosen.is_empty() && max == Version::Tls12 || chosen.is_empty() && !unsupported_suites.is_empty() {
            return Err(ProtocolError::NoSuite { given: suites.join(", "), known: supported_suite_names() });
        }
        Ok(Self { min, max, suites: Some(chosen), unsupported_suites })
    }

    /// The given suites that exist in Go and are not supported here.
    pub fn unsupported_suites(&self) -> &[String] {
        &self.unsupported_suites
    }

    /// The cryptography provider, restricted to the enabled suites.
    pub(crate) fn crypto_provider(&self) -> Arc<CryptoProvider> {
        let mut provider = aws_lc_rs::default_provider();
        if let Some(suites) = &self.suites {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || suites.contains(&suite.suite()));
        }
        Arc::new(provider)
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let of_12 = self.suites.as_ref().is_none_or(|suites| !suites.is_empty());
        let mut versions = Vec::new();
        if self.max >= Version::Tls13 {
            versions.push(&rustls::version::TLS13);
        }
        if self.min <= Version::Tls12 && of_12 {
            versions.push(&rustls::version::TLS12);
        }
        versions
    }
}

fn supported_suite_names() -> String {
    SUPPORTED_SUITES.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use Version::{Tls12, Tls13};

    #[test]
    fn protocol_accepts_go_suite_names_and_refuses_conflicts() {
        let check = |min, max, suites: &[&str]| {
            Protocol::new(min, max, suites)
                .map(|protocol| protocol.versions().len())
                .map_err(|error| error.to_string().chars().take(60).collect::<String>())
        };
        assert_eq!(check(Tls12, Tls13, &[]), Ok(2));
        assert_eq!(check(Tls13, Tls13, &[]), Ok(1));
        assert_eq!(check(Tls12, Tls12, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]), Ok(1));
        assert_eq!(check(Tls12, Tls13, &["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"]), Ok(2));
        assert_eq!(check(Tls12, Tls13, &["TLS_AES_128_GCM_SHA256"]), Ok(1));
        let refused = |text: &str| Err(text.to_owned());
        assert_eq!(
            check(Tls13, Tls12, &[]),
            refused("min version (TLS1.3) is greater than max version (TLS1.2)")
        );
        assert_eq!(
            check(Tls13, Tls13, &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]),
            refused("cipher suites cannot be configured when only TLS1.3 is enabl")
        );
        assert_eq!(
            check(Tls12, Tls13, &["XX"]),
            refused("unexpected TLS cipher suite \"XX\"; supported: TLS_ECDHE_ECDSA")
        );
        assert_eq!(
            check(Tls12, Tls13, &["TLS_RSA_WITH_RC4_128_SHA"]),
            refused("none of the TLS cipher suites TLS_RSA_WITH_RC4_128_SHA is su")
        );
        assert_eq!(
            "TLS1.1".parse::<Version>().map_err(|e| e.to_string()),
            Err("unexpected TLS version \"TLS1.1\"".to_owned())
        );
    }

    #[test]
    fn unsupported_suites_are_reported() {
        let both = ["TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"];
        let protocol = Protocol::new(Version::Tls12, Version::Tls13, &both).expect("one is offered");
        assert_eq!(protocol.unsupported_suites(), ["TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA"]);
    }
}
