//! Endpoints as given by the user.

use std::borrow::Cow;
use std::fmt;
use std::path::PathBuf;

/// Why an endpoint is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The scheme is not supported.
    #[error("endpoint {0:?}: the scheme must be http, https, unix or unixs")]
    Scheme(String),
    /// The host is missing.
    #[error("endpoint {0:?} has no host")]
    Host(String),
}

/// The address of an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Address {
    /// Host and port.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// `host:port`, or a URL with `http`, `https`, `unix` or `unixs`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    text: String,
    address: Address,
    secure: Option<bool>,
}

/// The default port.
const DEFAULT_PORT: u16 = 2379;

impl Endpoint {
    /// Parses an endpoint.
    pub fn parse(text: &str) -> Result<Self, EndpointError> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let secure = match scheme {
            "" => None,
            "http" | "unix" => Some(false),
            "https" | "unixs" => Some(true),
            _ => return Err(EndpointError::Scheme(text.to_owned())),
        };
        let address = if scheme.starts_with("unix") {
            Address::Unix(PathBuf::from(rest))
        } else {
            let host = normalize_host(rest.split('/').next().unwrap_or_default());
            let after = host.rsplit_once(']').map_or(&*host, |(_, after)| after);
            Address::Tcp(if after.contains(':') {
                host.into_owned()
            } else {
                format!("{host}:{DEFAULT_PORT}")
            })
        };
        if matches!(&address, Address::Tcp(host) if host.starts_with(':')) || rest.is_empty() {
            return Err(EndpointError::Host(text.to_owned()));
        }
        Ok(Self { text: text.to_owned(), address, secure })
    }

    /// The original text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether TLS is used. Without a scheme this is the value of `prefers_tls`.
    pub fn is_secure(&self, prefers_tls: bool) -> bool {
        self.secure.unwrap_or(prefers_tls)
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// The authority for requests.
    pub fn authority(&self) -> &str {
        match &self.address {
            Address::Tcp(host) => host,
            Address::Unix(_) => "localhost",
        }
    }

    /// The host name for the verification of the certificate. As in Go, that of a Unix socket is its file name.
    pub fn host(&self) -> &str {
        let authority = match &self.address {
            Address::Tcp(host) => host,
            Address::Unix(_) => self.text.rsplit('/').next().unwrap_or_default(),
        };
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// Go's client also accepts a port alone, and brackets around an IPv4 address or a name.
fn normalize_host(host: &str) -> Cow<'_, str> {
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((name, port)) if !name.contains(':') => format!("{name}{port}").into(),
        _ if host.len() > 1 && host.starts_with(':') => format!("localhost{host}").into(),
        _ => host.into(),
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_parses_urls_hosts_and_unix_sockets() {
        let tcp = |text: &str| Endpoint::parse(text).map(|endpoint| endpoint.authority().to_owned());
        assert_eq!(tcp("127.0.0.1:1"), Ok("127.0.0.1:1".to_owned()));
        assert_eq!(tcp("http://a/"), Ok("a:2379".to_owned()));
        assert_eq!(tcp("https://[::1]"), Ok("[::1]:2379".to_owned()));
        assert_eq!(tcp(":2379"), Ok("localhost:2379".to_owned()));
        assert_eq!(tcp("https://[127.0.0.1]:2379"), Ok("127.0.0.1:2379".to_owned()));
        assert_eq!(tcp("ftp://a"), Err(EndpointError::Scheme("ftp://a".to_owned())));
        assert_eq!(tcp("http://"), Err(EndpointError::Host("http://".to_owned())));
        let unix = Endpoint::parse("unix:///tmp/s").expect("well-formed");
        assert_eq!(unix.address(), &Address::Unix("/tmp/s".into()));
        assert_eq!(Endpoint::parse("https://[::1]:7").expect("well-formed").host(), "::1");
        assert!(Endpoint::parse("a:1").expect("well-formed").is_secure(true));
        assert!(!Endpoint::parse("http://a:1").expect("well-formed").is_secure(true));
    }
}
