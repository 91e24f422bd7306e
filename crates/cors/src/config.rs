//! The allowed origins and host names, and the decision about a request.

use std::collections::BTreeSet;
use std::net::IpAddr;

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HeaderMap,
    HeaderName, HeaderValue, ORIGIN, VARY,
};
use http::{Request, StatusCode};

use crate::request::{
    FETCH_SITE, authority, has_console_header, has_used_https, is_cross_origin, is_from_browser, is_link,
    origin, without_port,
};

/// Never the console's header.
const ALLOWED_HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");
const ALLOWED_METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// The allowed host names and origins, and the certificates that are users in the console. The default allows no other
/// origin, and lets browsers use only IP addresses and `localhost`.
#[derive(Clone, Debug, Default)]
pub struct CorsConfig {
    whitelist: HostWhitelist,
    /// The names that no attacker controls: those in the server's URLs, and in the listed origins.
    trusted_hosts: BTreeSet<String>,
    /// The origins that are listed by name, also beside `*`.
    origins: BTreeSet<String>,
    allows_all_origins: bool,
    certificate_users: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
enum HostWhitelist {
    /// Only the names that browsers use are checked.
    #[default]
    Unset,
    All,
    /// As in etcd, this applies to every client.
    Only(BTreeSet<String>),
}

/// What the checks must know about the connection of a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionKind {
    /// Whether it uses TLS. The certificate then verifies the host name.
    pub is_encrypted: bool,
    /// Whether the client has shown a certificate. A browser does that for every page.
    pub has_certificate: bool,
    /// Whether it only serves metrics and health checks. Probes use whatever address the server has.
    pub is_monitor: bool,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrowserError {
    /// A page of another origin has sent it.
    #[error("kvorum: the origin of this request is not listed in --cors")]
    Origin,
    /// The same, on a connection with a client certificate.
    #[error(
        "kvorum: a page of another origin may not use a client certificate, unless --cors names that origin; \
         * does not count"
    )]
    Certificate,
    /// `--host-whitelist` lacks its host.
    #[error("{}", whitelist_text(.0))]
    NotWhitelisted(String),
    /// A browser has used a name that may have been rebound. All other checks have passed, so a server may still serve the
    /// request if it has users: a rebound page has no credentials.
    #[error(
        "kvorum: without TLS and users, a browser may not use the host name {0:?}, which protects against DNS \
         rebinding; use an IP address or localhost, or list all names and addresses that clients use in \
         --host-whitelist"
    )]
    UntrustedHost(String),
    /// Any of these, at a port to which the flags do not apply.
    #[error(
        "kvorum: this port serves a browser only at an IP address or localhost, and no page of another origin"
    )]
    InternalPort,
}

impl BrowserError {
    /// The status of the response.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Origin | Self::Certificate | Self::InternalPort => StatusCode::FORBIDDEN,
            Self::NotWhitelisted(_) | Self::UntrustedHost(_) => StatusCode::MISDIRECTED_REQUEST,
        }
    }
}

/// The headers that tell a browser who may read a response.
#[derive(Clone, Debug)]
pub enum ResponseHeaders {
    /// Every page.
    AllOrigins,
    /// Pages of this origin.
    Origin(HeaderValue),
    /// No other origin. Otherwise a page could load a key as a script, and learn from the error whether it exists.
    SameOrigin,
}

impl ResponseHeaders {
    /// Adds them to a response.
    pub fn add_to(self, headers: &mut HeaderMap) {
        let origin = match self {
            Self::AllOrigins => HeaderValue::from_static("*"),
            Self::Origin(origin) => {
                headers.append(VARY, HeaderValue::from_static("Origin"));
                origin
            }
            Self::SameOrigin => {
                headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
                return;
            }
        };
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, ALLOWED_HEADERS);
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, ALLOWED_METHODS);
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }

    /// For a proxy, whose own list of origins decides: removes those of a member.
    pub fn remove_from(headers: &mut HeaderMap) {
        if headers.remove(ACCESS_CONTROL_ALLOW_ORIGIN).is_some() {
            headers.remove(ACCESS_CONTROL_ALLOW_HEADERS);
            headers.remove(ACCESS_CONTROL_ALLOW_METHODS);
        }
        headers.remove(RESOURCE_POLICY);
    }
}

impl CorsConfig {
    /// The values of `--host-whitelist` and `--cors`. A list that contains `*` allows everything.
    pub fn new(hosts: Vec<String>, origins: Vec<String>) -> Self {
        let whitelist = if hosts.is_empty() {
            HostWhitelist::Unset
        } else if hosts.iter().any(|host| host == "*") {
            HostWhitelist::All
        } else {
            HostWhitelist::Only(hosts.into_iter().collect())
        };
        let (all, named): (Vec<_>, Vec<_>) = origins.into_iter().partition(|origin| origin == "*");
        let config = Self {
            whitelist,
            origins: named.iter().map(|origin| normalize_origin(origin)).collect(),
            allows_all_origins: !all.is_empty(),
            ..Self::default()
        };
        config.with_own_urls(named.iter().map(String::as_str))
    }

    /// Lets browsers use the hosts of these URLs, with any port. A URL needs no scheme.
    #[must_use]
    pub fn with_own_urls<'a>(mut self, urls: impl IntoIterator<Item = &'a str>) -> Self {
        for url in urls {
            let address = url.split_once("://").map_or(url, |(_, rest)| rest).split('/').next();
            let host = address.map(without_port).filter(|host| !host.is_empty());
            self.trusted_hosts.extend(host.map(normalize_host));
        }
        self
    }

    /// Lets the console take client certificates with these common names for users. By default it takes none, because
    /// the certificate may be that of a proxy (CVE-2018-16886).
    #[must_use]
    pub fn with_certificate_users(self, names: Vec<String>) -> Self {
        Self { certificate_users: names.into_iter().collect(), ..self }
    }

    /// Whether the console takes a certificate with this common name for a user.
    pub fn is_certificate_user(&self, name: &str) -> bool {
        self.certificate_users.contains(name)
    }

    /// Checks the origin and the host name of a request.
    pub fn check<B>(&self, request: &Request<B>, connection: ConnectionKind) -> Result<(), BrowserError> {
        let host = || without_port(authority(request));
        let checks_browsers_only = match &self.whitelist {
            _ if connection.is_encrypted => false,
            HostWhitelist::Unset => true,
            HostWhitelist::All => false,
            HostWhitelist::Only(hosts) if hosts.contains(host()) => false,
            HostWhitelist::Only(_) if connection.is_monitor => true,
            HostWhitelist::Only(_) => return Err(BrowserError::NotWhitelisted(host().to_owned())),
        };
        self.check_origin(request, connection)?;
        if checks_browsers_only
            && is_from_browser(request)
            && !self.is_trusted_host(host())
            && !has_used_https(request)
        {
            return Err(BrowserError::UntrustedHost(host().to_owned()));
        }
        Ok(())
    }

    /// Checks only the origin. That is enough for gRPC over HTTP/2, which browsers speak only with TLS.
    pub fn check_origin<B>(
        &self,
        request: &Request<B>,
        connection: ConnectionKind,
    ) -> Result<(), BrowserError> {
        if !is_cross_origin(request, connection.is_encrypted) || self.is_origin_listed(request.headers()) {
            Ok(())
        } else if connection.has_certificate {
            Err(BrowserError::Certificate)
        } else if self.allows_all_origins || has_console_header(request.headers()) || is_link(request) {
            Ok(())
        } else {
            Err(BrowserError::Origin)
        }
    }

    /// The headers for the response to a request. A program needs none.
    pub fn response_headers<B>(&self, request: &Request<B>) -> Option<ResponseHeaders> {
        if self.allows_all_origins {
            Some(ResponseHeaders::AllOrigins)
        } else if self.is_origin_listed(request.headers()) {
            request.headers().get(ORIGIN).cloned().map(ResponseHeaders::Origin)
        } else {
            is_from_browser(request).then_some(ResponseHeaders::SameOrigin)
        }
    }

    /// For a proxy: removes the headers that name the page of a request, if its origin is listed. A member then does not
    /// refuse it, not even for the proxy's certificate.
    pub fn strip_listed_origin(&self, headers: &mut HeaderMap) {
        if self.is_origin_listed(headers) {
            headers.remove(ORIGIN);
            headers.remove(FETCH_SITE);
        }
    }

    fn is_origin_listed(&self, headers: &HeaderMap) -> bool {
        !self.origins.is_empty()
            && origin(headers).is_some_and(|origin| self.origins.contains(&normalize_origin(origin)))
    }

    /// Whether no foreign name server decides where `host` leads.
    fn is_trusted_host(&self, host: &str) -> bool {
        let host = normalize_host(host);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host.rsplit('.').next() == Some("localhost")
            || self.trusted_hosts.contains(&host)
    }
}

/// Checks a request at a port that is not meant for pages, and to which `--cors` and `--host-whitelist` do not apply.
pub fn check_internal_port<B>(request: &Request<B>) -> Result<(), BrowserError> {
    CorsConfig::default().check(request, ConnectionKind::default()).or(Err(BrowserError::InternalPort))
}

fn normalize_host(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// An origin as browsers send it: in lower case, and without the default port.
fn normalize_origin(origin: &str) -> String {
    let origin = origin.to_ascii_lowercase();
    let default_port = if origin.starts_with("https://") { ":443" } else { ":80" };
    origin.strip_suffix(default_port).unwrap_or(&origin).to_owned()
}

/// etcd's text.
fn whitelist_text(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    )
}
