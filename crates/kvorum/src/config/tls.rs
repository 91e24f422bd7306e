//! The TLS settings for clients and for members, and the TLS configurations that are built from them.
//!
//! INVARIANT: an https URL is never served without TLS, and only with the certificates that the flags ask for.
//! INVARIANT: where other machines can connect, a rule for certificates applies, or the start is refused.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flags::settings::Settings;
use telemetry::Registry;
use tls::{
    AllowedNames, CertPair, Client, ClientCertPolicy, ClientSettings, PortKind, Protocol, ProtocolError,
    Server, ServerSettings, TlsError, Trust, Version,
};
use tracing::{info, warn};
use types::{MemberUrl, Scheme};

use crate::config::urls::admits_other_machines;
use crate::config::{bool_flag, u64_flag};

/// Maximum number of concurrent client handshakes. Above it, the oldest one is dropped.
const CLIENT_HANDSHAKES_MAX: usize = 2048;
/// The same for members, of which there are few.
const PEER_HANDSHAKES_MAX: usize = 256;
/// Time limit of a handshake.
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// The same between members, whose latency is low.
const PEER_HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);
/// A year, as etcd counts it.
const YEAR: Duration = Duration::from_hours(365 * 24);

/// Why TLS cannot be set up. The texts are etcd's where it has one.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// An https URL for clients, without a certificate.
    #[error("TLS key/cert (--cert-file, --key-file) must be provided for client url {0} with HTTPS scheme")]
    NothingForClients(MemberUrl),
    /// An https URL for members, without a certificate.
    #[error(
        "cannot listen on TLS for {0}: KeyFile and CertFile are not presented; set --peer-cert-file and \
         --peer-key-file, or --peer-auto-tls"
    )]
    NothingForPeers(MemberUrl),
    /// Only one of the certificate and the key is set.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]")]
    Half {
        /// The path of the key, or empty.
        key: String,
        /// The path of the certificate, or empty.
        cert: String,
    },
    /// The content of the files.
    #[error("{flags}: {source}")]
    Files {
        /// Which TLS settings name the files.
        flags: &'static str,
        /// What is wrong.
        source: TlsError,
    },
}

/// Who can connect to a port. Each is more than the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Audience {
    CertificateHolders,
    ThisMachine,
    Anybody,
}

/// Flags that contradict each other.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsFlagError {
    /// TLS versions and cipher suites.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// Two rules that exclude each other.
    #[error("AllowedCN and AllowedHostname are mutually exclusive (cn={cn:?}, hostname={hostname:?})")]
    TwoRules {
        /// Common names.
        cn: String,
        /// Host names.
        hostname: String,
    },
    /// Generated certificates would never be valid.
    #[error("selfSignedCertValidity is invalid,it should be greater than 0")]
    NoValidity,
}

/// A rule for certificates would not keep other machines out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnenforcedRuleError {
    #[error(
        "--{flag} cannot protect an http URL: other machines would use {url} without a certificate; change that URL to https or \
         to a loopback address, or remove the flag"
    )]
    PlainUrl { flag: &'static str, url: MemberUrl },
    #[error(
        "--{flag} needs --{ca_flag}: without it, other machines would use {url} without a certificate from your CA; set that \
         file, or remove the flag"
    )]
    NoCa { flag: &'static str, ca_flag: &'static str, url: MemberUrl },
}

/// Who accepts the connections that a [`Security`] is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Acceptor {
    Member,
    V2Proxy,
}

/// The names of one side's flags that restrict certificates.
struct RuleFlags {
    cert_auth: &'static str,
    common_names: &'static str,
    hosts: &'static str,
    crl: &'static str,
    trusted_ca: &'static str,
}

const CLIENT_RULE_FLAGS: RuleFlags = RuleFlags {
    cert_auth: "client-cert-auth",
    common_names: "client-cert-allowed-cn",
    hosts: "client-cert-allowed-hostname",
    crl: "client-crl-file",
    trusted_ca: "trusted-ca-file",
};
const PEER_RULE_FLAGS: RuleFlags = RuleFlags {
    cert_auth: "peer-client-cert-auth",
    common_names: "peer-cert-allowed-cn",
    hosts: "peer-cert-allowed-hostname",
    crl: "peer-crl-file",
    trusted_ca: "peer-trusted-ca-file",
};

/// The TLS settings of one side: clients or members.
#[derive(Clone, Debug)]
pub struct Security {
    side: PortKind,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    client_pair: (Option<PathBuf>, Option<PathBuf>),
    trusted_ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    client_cert_auth: bool,
    allowed: AllowedNames,
    auto: bool,
    from_own_address: bool,
    cert_validity: Duration,
    protocol: Protocol,
}

impl Security {
    /// The settings for clients.
    pub(crate) fn for_clients(settings: &Settings) -> Result<Self, TlsFlagError> {
        let flags = &CLIENT_RULE_FLAGS;
        let allowed = allowed_cert_names(settings, flags.common_names, flags.hosts)?;
        Ok(Self {
            side: PortKind::Client,
            cert: settings.path_value("cert-file"),
            key: settings.path_value("key-file"),
            client_pair: (None, None),
            trusted_ca: settings.path_value(flags.trusted_ca),
            crl: settings.path_value(flags.crl),
            client_cert_auth: bool_flag(settings, flags.cert_auth),
            allowed,
            auto: bool_flag(settings, "auto-tls"),
            from_own_address: false,
            cert_validity: cert_validity(settings)?,
            protocol: protocol_settings(settings)?,
        })
    }

    /// The settings for members.
    pub(crate) fn for_peers(settings: &Settings) -> Result<Self, TlsFlagError> {
        let flags = &PEER_RULE_FLAGS;
        let allowed = allowed_cert_names(settings, flags.common_names, flags.hosts)?;
        Ok(Self {
            side: PortKind::Peer,
            cert: settings.path_value("peer-cert-file"),
            key: settings.path_value("peer-key-file"),
            client_pair: (
                settings.path_value("peer-client-cert-file"),
                settings.path_value("peer-client-key-file"),
            ),
            trusted_ca: settings.path_value(flags.trusted_ca),
            crl: settings.path_value(flags.crl),
            client_cert_auth: bool_flag(settings, flags.cert_auth),
            allowed,
            auto: bool_flag(settings, "peer-auto-tls"),
            from_own_address: !bool_flag(settings, "peer-skip-client-san-verification"),
            cert_validity: cert_validity(settings)?,
            protocol: protocol_settings(settings)?,
        })
    }

    fn rule_flags(&self) -> &'static RuleFlags {
        match self.side {
            PortKind::Client => &CLIENT_RULE_FLAGS,
            PortKind::Peer => &PEER_RULE_FLAGS,
        }
    }

    /// Fails if other machines can reach one of the `listened` URLs, and a rule that is set would not apply there.
    pub(crate) fn check_rules_apply(
        &self,
        listened: &[MemberUrl],
        acceptor: Acceptor,
    ) -> Result<(), UnenforcedRuleError> {
        let flags = self.rule_flags();
        let cert_auth = self.client_cert_auth.then_some(flags.cert_auth);
        let names = match self.allowed {
            AllowedNames::All => None,
            AllowedNames::CommonNames(_) => Some(flags.common_names),
            AllowedNames::Hosts(_) => Some(flags.hosts),
        };
        let crl = self.crl.is_some().then_some(flags.crl);
        let trusted_ca = self.trusted_ca.is_some().then_some(flags.trusted_ca);
        let (encrypted, plain): (Vec<_>, Vec<_>) =
            listened.iter().filter(|url| admits_other_machines(url)).partition(|url| url.scheme().is_tls());
        let needs_https = match (self.side, acceptor) {
            (PortKind::Client, Acceptor::Member) => cert_auth.or(names).or(crl).or(trusted_ca),
            // The CAs and the CRL also verify the members that it calls.
            (PortKind::Client, Acceptor::V2Proxy) => cert_auth.or(names),
            // While a cluster moves to https, a member first calls the others with these rules, and then listens with both schemes.
            (PortKind::Peer, _) => cert_auth.filter(|_| encrypted.is_empty()),
        };
        if let (Some(flag), Some(&url)) = (needs_https, plain.first()) {
            return Err(UnenforcedRuleError::PlainUrl { flag, url: url.clone() });
        }
        match (cert_auth.or(names).or(crl), trusted_ca, encrypted.first().or(plain.first())) {
            (Some(flag), None, Some(&url)) => {
                Err(UnenforcedRuleError::NoCa { flag, ca_flag: flags.trusted_ca, url: url.clone() })
            }
            _ => Ok(()),
        }
    }

    /// For the peers: whether their port requires a certificate that no client of `clients` has.
    pub(crate) fn excludes_clients(&self, urls: &[MemberUrl], clients: &Self) -> bool {
        let chains: Vec<_> = self.cert.iter().chain(&clients.cert).map(PathBuf::as_path).collect();
        let mut authorities = self.trusted_ca.iter().zip(&clients.trusted_ca);
        self.requires_certificates(urls)
            && (self.allowed != AllowedNames::All
                || authorities.all(|(own, other)| tls::excludes_certificates_of(own, other, &chains)))
    }

    /// A warning for each of the `advertised` URLs whose host its certificate lacks.
    pub(crate) fn missing_hosts(&self, advertised: &[MemberUrl]) -> impl Iterator<Item = String> {
        advertised.iter().filter(|url| url.scheme() == types::Scheme::Https).filter_map(|url| {
            let file = self.cert.as_ref().filter(|file| tls::lacks_host(file, url.host()))?;
            Some(format!(
                "the certificate {} lacks the host of {url}, so those who check it cannot connect",
                file.display()
            ))
        })
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.auto || !self.is_empty()
    }

    pub(crate) fn requires_certificates(&self, urls: &[MemberUrl]) -> bool {
        urls.iter().all(|url| url.scheme().is_tls()) && self.trusted_ca.is_some()
    }

    /// Who can connect to a port with these `listened` URLs.
    pub(crate) fn audience(&self, listened: &[MemberUrl]) -> Audience {
        let of_url = |url: &MemberUrl| match admits_other_machines(url) {
            _ if self.requires_certificates(std::slice::from_ref(url)) => Audience::CertificateHolders,
            true => Audience::Anybody,
            false => Audience::ThisMachine,
        };
        listened.iter().map(of_url).max().unwrap_or(Audience::CertificateHolders)
    }

    /// Whether a certificate has to be generated in the data directory.
    pub(crate) fn uses_auto_tls(&self) -> bool {
        self.auto && self.is_empty()
    }

    /// The TLS configuration for accepting connections, or `None` if none of `urls` is https.
    pub(crate) fn server_tls(
        &self,
        urls: &[MemberUrl],
        data_dir: &Path,
        registry: &Registry,
    ) -> Result<Option<Arc<Server>>, SecurityError> {
        let Some(url) = urls.iter().find(|url| url.scheme().is_tls()) else { return Ok(None) };
        let missing = || match self.side {
            PortKind::Client => SecurityError::NothingForClients(url.clone()),
            PortKind::Peer => SecurityError::NothingForPeers(url.clone()),
        };
        let pair = self.key_pair(urls, data_dir)?.ok_or_else(missing)?;
        let asks = self.client_cert_auth || self.trusted_ca.is_some();
        if !asks && (self.allowed != AllowedNames::All || self.crl.is_some()) {
            warn!(
                listener = ?self.side,
                "client certificates are not required, so the allowed names and the CRL have no effect; set \
                 --trusted-ca-file or --peer-trusted-ca-file"
            );
        }
        let (handshakes_max, handshake_time_max, inside) = match self.side {
            PortKind::Client => (CLIENT_HANDSHAKES_MAX, HANDSHAKE_TIME_MAX, vec!["h2", "http/1.1"]),
            PortKind::Peer => (PEER_HANDSHAKES_MAX, PEER_HANDSHAKE_TIME_MAX, Vec::new()),
        };
        let settings = ServerSettings {
            side: self.side,
            pair,
            rules: asks.then(|| self.client_cert_policy()),
            protocol: self.protocol.clone(),
            inside,
            handshakes_max,
            handshake_time_max,
        };
        let server = Server::new(settings, registry).map_err(|source| self.tls_files_error(source))?;
        info!(
            listener = ?self.side, { "cert-file" } = path_text(self.cert.as_ref()),
            { "trusted-ca-file" } = path_text(self.trusted_ca.as_ref()), { "client-cert-auth" } = asks,
            { "crl-file" } = path_text(self.crl.as_ref()), "TLS is set up"
        );
        Ok(Some(server))
    }

    /// The TLS configuration for connections to other members. `server_name` replaces the host of the URL when their
    /// certificates are verified.
    pub(crate) fn client_tls(
        &self,
        urls: &[MemberUrl],
        data_dir: &Path,
        server_name: Option<String>,
        registry: &Registry,
    ) -> Result<Option<Arc<Client>>, SecurityError> {
        let own = match &self.client_pair {
            (None, None) => self.key_pair(urls, data_dir)?,
            (cert, key) => require_cert_and_key(cert.as_ref(), key.as_ref())?,
        };
        let trust = match &self.trusted_ca {
            _ if self.uses_auto_tls() => Trust::Blindly,
            Some(path) => Trust::File(path.clone()),
            None => Trust::System,
        };
        let believes_system = trust == Trust::System;
        let settings = ClientSettings {
            side: self.side,
            pair: own,
            trust,
            allowed: self.allowed.clone(),
            server_name: server_name.filter(|_| believes_system),
            protocol: self.protocol.clone(),
            inside: Vec::new(),
        };
        match Client::with_crl(settings, self.crl.as_deref(), registry) {
            Ok(client) => Ok(Some(client)),
            // This is an error only if a member uses https, and then the check of its URL reports what is missing.
            Err(TlsError::SystemRoots(_)) if self.is_empty() => Ok(None),
            Err(source) => Err(self.tls_files_error(source)),
        }
    }

    fn client_cert_policy(&self) -> ClientCertPolicy {
        ClientCertPolicy {
            trust: self.trusted_ca.clone().map_or(Trust::System, Trust::File),
            crl: self.crl.clone(),
            allowed: self.allowed.clone(),
            from_own_address: self.from_own_address,
            names_callers: self.side == PortKind::Client && self.client_cert_auth,
        }
    }

    fn is_empty(&self) -> bool {
        self.cert.is_none() && self.key.is_none()
    }

    fn key_pair(&self, urls: &[MemberUrl], data_dir: &Path) -> Result<Option<CertPair>, SecurityError> {
        if !self.uses_auto_tls() {
            return require_cert_and_key(self.cert.as_ref(), self.key.as_ref());
        }
        let hosts: Vec<String> = urls.iter().map(url_host_name).collect();
        let folder = match self.side {
            PortKind::Client => "client",
            PortKind::Peer => "peer",
        };
        let folder = data_dir.join("fixtures").join(folder);
        let made = tls::load_or_create_self_signed(&folder, &hosts, self.cert_validity);
        made.map(Some).map_err(|source| self.tls_files_error(source))
    }

    fn tls_files_error(&self, source: TlsError) -> SecurityError {
        let flags = match self.side {
            PortKind::Client => "TLS for clients",
            PortKind::Peer => "TLS between members",
        };
        SecurityError::Files { flags, source }
    }

    /// Warns about settings that have no effect on `urls`.
    pub(crate) fn warn_of_ignored_flags(&self, urls: &[MemberUrl]) {
        if self.auto && !self.is_empty() {
            warn!(listener = ?self.side, "ignoring auto TLS since certs given");
        }
        for url in urls.iter().filter(|url| url.scheme() == Scheme::Http) {
            if !self.is_empty() {
                warn!(%url, "scheme is HTTP while key and cert files are present; ignoring key and cert files");
            }
            if self.client_cert_auth {
                let flag = format!("--{}", self.rule_flags().cert_auth);
                warn!(%url, "scheme is HTTP while {flag} is enabled; ignoring client cert auth for this URL");
            }
        }
    }
}

/// The name by which a URL is called. That of a Unix socket may end with a port.
fn url_host_name(url: &MemberUrl) -> String {
    let file = url.scheme().is_file().then(|| url.host().rsplit(['/']).next()?.split(':').next()).flatten();
    file.unwrap_or(url.host()).to_owned()
}

fn path_text(path: Option<&PathBuf>) -> String {
    path.map_or_default(|path| path.display().to_string())
}

fn require_cert_and_key(
    cert: Option<&PathBuf>,
    key: Option<&PathBuf>,
) -> Result<Option<CertPair>, SecurityError> {
    match (cert, key) {
        (None, None) => Ok(None),
        (Some(cert), Some(key)) => Ok(Some(CertPair { cert: cert.clone(), key: key.clone() })),
        (cert, key) => Err(SecurityError::Half { key: path_text(key), cert: path_text(cert) }),
    }
}

fn allowed_cert_names(
    settings: &Settings,
    names_flag: &str,
    hosts_flag: &str,
) -> Result<AllowedNames, TlsFlagError> {
    let (names, hosts) = (settings.list_value(names_flag), settings.list_value(hosts_flag));
    match (names.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(AllowedNames::All),
        (false, true) => Ok(AllowedNames::CommonNames(names)),
        (true, false) => Ok(AllowedNames::Hosts(hosts)),
        (false, false) => Err(TlsFlagError::TwoRules { cn: names.join(","), hostname: hosts.join(",") }),
    }
}

fn cert_validity(settings: &Settings) -> Result<Duration, TlsFlagError> {
    // The year of a certificate's dates has four digits.
    const YEARS_MAX: u64 = 1000;
    match u64_flag(settings, "self-signed-cert-validity") {
        0 => Err(TlsFlagError::NoValidity),
        years => Ok(YEAR * years.min(YEARS_MAX) as u32),
    }
}

fn protocol_settings(settings: &Settings) -> Result<Protocol, TlsFlagError> {
    let version = |flag, default| match settings.value(flag) {
        "" => Ok(default),
        word => word.parse::<Version>(),
    };
    let (min, max) =
        (version("tls-min-version", Version::Tls12)?, version("tls-max-version", Version::Tls13)?);
    let suites = settings.list_value("cipher-suites");
    let suites: Vec<&str> = suites.iter().map(String::as_str).collect();
    Ok(Protocol::new(min, max, &suites)?)
}
