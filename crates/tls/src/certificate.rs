//! Reads the fields of a certificate: names, dates, serial number and issuer. Chains are verified elsewhere.
//!
//! INVARIANT: as in Go, a host is compared only with the subject alternative names, never with the common name.

use std::fmt;
use std::net::IpAddr;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use x509_parser::asn1_rs::{BmpString, FromDer as _};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name, X509Version};

/// The names and dates of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    pub(crate) common_name: Option<String>,
    pub(crate) subject: String,
    pub(crate) issuer: String,
    pub(crate) dns_names: Vec<String>,
    pub(crate) addresses: Vec<IpAddr>,
    /// Without leading zeros.
    pub(crate) serial: Vec<u8>,
    /// In seconds since 1970.
    pub(crate) not_before: i64,
    /// In seconds since 1970.
    pub(crate) not_after: i64,
    /// Its `SubjectPublicKeyInfo`.
    pub(crate) public_key: Vec<u8>,
    /// Whether it is of X.509 version 1, and has no extensions.
    pub(crate) is_v1: bool,
}

impl Certificate {
    /// Parses a certificate in DER.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, String> {
        Self::try_parse(der).ok_or_else(|| "it cannot be parsed".to_owned())
    }

    fn try_parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let (mut dns_names, mut addresses) = (Vec::new(), Vec::new());
        for name in
            parsed.subject_alternative_name().ok()?.iter().flat_map(|names| &names.value.general_names)
        {
            match name {
                GeneralName::DNSName(name) => dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => addresses.extend(parse_ip(bytes)),
                _ => {}
            }
        }
        Some(Self {
            // As in Go, the last common name is used.
            common_name: parsed.subject().iter_common_name().last().map(attribute_text),
            subject: format_distinguished_name(parsed.subject()),
            issuer: format_distinguished_name(parsed.issuer()),
            dns_names,
            addresses,
            serial: strip_leading_zeros(parsed.raw_serial()).to_vec(),
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
            public_key: parsed.public_key().raw.to_vec(),
            is_v1: parsed.version() == X509Version::V1 && parsed.extensions().is_empty(),
        })
    }

    /// Whether it has subject alternative names.
    pub(crate) fn has_subject_alt_names(&self) -> bool {
        !(self.dns_names.is_empty() && self.addresses.is_empty())
    }

    /// Checks that the certificate is valid for a host name or an address. The error text is Go's.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), String> {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let Ok(wanted) = bare.parse::<IpAddr>() {
            if self.addresses.contains(&wanted) {
                return Ok(());
            }
            if self.addresses.is_empty() {
                return Err(format!(
                    "x509: cannot validate certificate for {wanted} because it doesn't contain any IP SANs"
                ));
            }
        } else if self.dns_names.iter().any(|name| dns_name_matches_host(name, bare)) {
            return Ok(());
        }
        Err(self.host_mismatch_text(bare))
    }

    fn host_mismatch_text(&self, host: &str) -> String {
        if !self.has_subject_alt_names() && self.common_name.is_some() {
            return "x509: certificate relies on legacy Common Name field, use SANs instead".to_owned();
        }
        if host.parse::<IpAddr>().is_err() && self.dns_names.is_empty() && self.addresses.is_empty() {
            return format!("x509: certificate is not valid for any names, but wanted to match {host}");
        }
        let addresses = self.addresses.iter().map(ToString::to_string);
        let names: Vec<String> = addresses.chain(self.dns_names.iter().cloned()).collect();
        format!("x509: certificate is valid for {}, not {host}", names.join(", "))
    }
}

/// Identifies the certificate in the log: subject, serial number and issuer.
impl fmt::Display for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "certificate {:?}, serial {}, issuer {:?}", self.subject, to_hex(&self.serial), self.issuer)
    }
}

/// Removes leading zeros, so that serial numbers can be compared in any encoding.
pub(crate) fn strip_leading_zeros(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}

/// Formats like `%x` in Go.
pub(crate) fn to_hex(bytes: &[u8]) -> String {
    hex::encode(bytes).trim_start_matches('0').to_owned()
}

/// A time in RFC 3339 format.
pub(crate) fn format_rfc3339(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{seconds} s after 1970"))
}

/// A distinguished name, as `O=shop, CN=ana`.
fn format_distinguished_name(name: &X509Name<'_>) -> String {
    let pair = |attribute: &AttributeTypeAndValue<'_>| {
        let kind = attribute.attr_type();
        let kind = oid2abbrev(kind, oid_registry()).map_or_else(|_| kind.to_id_string(), str::to_owned);
        format!("{kind}={}", attribute_text(attribute))
    };
    name.iter_attributes().map(pair).collect::<Vec<_>>().join(", ")
}

/// The value of an attribute. Unlike x509-parser, Go also reads UTF-16.
fn attribute_text(attribute: &AttributeTypeAndValue<'_>) -> String {
    let value = attribute.attr_value();
    BmpString::try_from(value)
        .map_or_else(|_| String::from_utf8_lossy(value.data).into_owned(), |text| text.string())
}

fn parse_ip(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether a name in a certificate covers a host. A wildcard must be the whole first label.
fn dns_name_matches_host(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let well_formed = |name: &str| !name.is_empty() && name.split('.').all(|label| !label.is_empty());
    if !well_formed(pattern) || !well_formed(host) {
        return false;
    }
    if let Some(parent) = pattern.strip_prefix("*.") {
        return host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent));
    }
    !pattern.contains('*') && pattern.eq_ignore_ascii_case(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_match_certificates_as_in_go() {
        for (pattern, host, expect) in [
            ("a.b", "a.b", true),
            ("A.b", "a.B.", true),
            ("*.b", "a.b", true),
            ("*.b", "c.a.b", false),
            ("*.b", "b", false),
            ("a*.b", "aa.b", false),
            ("*", "a", false),
            ("", "", false),
            ("", "a", false),
            ("a..b", "a..b", false),
            (".b", ".b", false),
        ] {
            assert_eq!(dns_name_matches_host(pattern, host), expect, "{pattern} {host}");
        }
    }

    #[test]
    fn common_name_is_read_in_every_encoding() {
        let names = [
            rcgen::DnValue::Utf8String("zoë".to_owned()),
            rcgen::DnValue::BmpString("zoë".try_into().expect("in the basic plane")),
        ];
        for name in names {
            let mut params =
                rcgen::CertificateParams::new(["a.b".to_owned(), "::1".to_owned()]).expect("names");
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            let signed = params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("signed");
            let parsed = Certificate::parse(signed.der()).expect("parsed");
            assert_eq!((parsed.common_name.as_deref(), parsed.subject.as_str()), (Some("zoë"), "CN=zoë"));
            assert_eq!((parsed.check_host("a.b"), parsed.check_host("[::1]")), (Ok(()), Ok(())));
            assert!(Certificate::parse(&signed.der()[..100]).is_err());
        }
    }

    #[test]
    fn serials_and_times_are_formatted_as_in_go() {
        assert_eq!(
            (to_hex(&[0x0a, 0xff]), strip_leading_zeros(&[0, 0, 1]), to_hex(&[])),
            ("aff".to_owned(), &[1][..], String::new())
        );
        assert_eq!(format_rfc3339(0), "1970-01-01T00:00:00Z");
    }
}
