//! The context of a command: client, timeouts and output.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use client::{Call, Client, ClientError, Config, Credentials, Endpoint, Tls, TlsFiles};

use crate::environment;
use crate::error::{CliError, CliResult, exit};
use crate::flags::GlobalFlags;
use crate::output::{Output, Printable, eprint_line, terminal_width};

/// The default timeout of short commands.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// The client, flags and output format of a command.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    /// The name of the program as it was called.
    pub(crate) name: &'static str,
    pub(crate) globals: GlobalFlags,
    pub(crate) environment: BTreeMap<String, String>,
    /// The global flags given on the command line.
    pub(crate) explicit_flags: BTreeMap<String, String>,
    pub(crate) client: Client,
    /// The user of `client`.
    pub(crate) credentials: Option<Credentials>,
    pub(crate) output: Output,
}

impl Session {
    pub(crate) async fn open(
        name: &'static str,
        globals: GlobalFlags,
        environment: BTreeMap<String, String>,
        explicit_flags: BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let output = Output::new(&globals.write_out, globals.hex)?;
        let discovered = discover_endpoints(&globals).await?;
        let endpoints = discovered.as_ref().unwrap_or(&globals.endpoints);
        let config = client_config(&globals, endpoints.iter().map(String::as_str))?;
        if globals.debug {
            config.endpoints.iter().for_each(|endpoint| eprint_line(&format!("endpoint: {endpoint}")));
        }
        let credentials = config.credentials.clone();
        Ok(Self {
            name,
            globals,
            environment,
            explicit_flags,
            client: Client::new(config),
            credentials,
            output,
        })
    }

    /// Sends a request to any endpoint.
    pub(crate) async fn call<C: Call>(&self, request: C) -> Result<C::Reply, CliError> {
        Ok(self.client.call(request, self.timeout()).await?)
    }

    /// Like [`Self::call`], for a request that adds a user or a role. `None` if that exists, and `may_exist`.
    pub(crate) async fn add<C: Call>(
        &self,
        request: C,
        may_exist: bool,
    ) -> Result<Option<C::Reply>, CliError> {
        match self.client.call(request, self.timeout()).await {
            Err(ClientError::Refused(status))
                if may_exist && status.message().ends_with("already exists") =>
            {
                Ok(None)
            }
            reply => Ok(Some(reply?)),
        }
    }

    /// `client`, for a copy of values that a member has accepted before. The default of `--max-request-bytes` could be too small.
    pub(crate) fn copying_client(&self, client: &Client) -> Client {
        let is_default = self.globals.max_request_bytes == Config::default().request_bytes_max;
        if is_default { client.without_request_limit() } else { client.clone() }
    }

    /// The timeout of short commands; `None` means no limit.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        Some(self.globals.command_timeout.unwrap_or(DEFAULT_TIMEOUT)).filter(|timeout| !timeout.is_zero())
    }

    /// The timeout of long commands; `None` means no limit.
    pub(crate) fn long_command_timeout(&self) -> Option<Duration> {
        self.globals.command_timeout.filter(|timeout| !timeout.is_zero())
    }

    /// An environment variable of this program; `KVORUMCTL_X` takes precedence over `ETCDCTL_X`.
    pub(crate) fn env_var(&self, name: &str) -> Option<&str> {
        let named = |prefix: &str| self.environment.get(&format!("{prefix}{name}"));
        environment::PREFIXES.iter().find_map(|prefix| named(prefix)).map(String::as_str)
    }

    /// The width for output in columns.
    pub(crate) fn terminal_width(&self) -> usize {
        terminal_width(self.environment.get("COLUMNS").map(String::as_str), io::stdout())
    }

    /// The path of the file with the contexts.
    pub(crate) fn contexts_path(&self) -> Option<PathBuf> {
        crate::contexts::contexts_file_path(&self.environment)
    }

    /// Prints a result in the selected format.
    pub(crate) fn show(&self, result: &dyn Printable) -> CliResult {
        self.output.show(result)
    }
}

/// The client configuration from the global flags.
pub(crate) fn client_config<'a>(
    globals: &GlobalFlags,
    endpoints: impl Iterator<Item = &'a str>,
) -> Result<Config, CliError> {
    let endpoints: Vec<Endpoint> = endpoints
        .map(str::trim)
        .filter(|text| !text.is_empty())
        .map(Endpoint::parse)
        .collect::<Result<_, _>>()
        .map_err(|error| CliError::new(exit::BAD_ARGUMENTS, error.to_string()))?;
    if endpoints.is_empty() {
        return Err(CliError::new(exit::BAD_CONNECTION, "no endpoint is given"));
    }
    let files = tls_files(globals)?;
    let prefers_tls = files.cacert.is_some() || files.pair.is_some() || !globals.insecure_transport;
    let needs_tls = endpoints.iter().any(|endpoint| endpoint.is_secure(prefers_tls));
    let is_given = files.cacert.is_some() || files.pair.is_some() || files.blindly;
    let tls = match (needs_tls || is_given).then(|| Tls::new(&files)).transpose() {
        Ok(tls) => tls,
        Err(error) if needs_tls => return Err(certificate_error(&error)),
        // Only needed if the members advertise other endpoints, with TLS.
        Err(_) => None,
    };
    Ok(Config {
        tls,
        prefers_tls,
        endpoints,
        dial_timeout: globals.dial_timeout,
        keepalive_time: globals.keepalive_time,
        keepalive_timeout: globals.keepalive_timeout,
        credentials: credentials(globals)?,
        request_bytes_max: globals.max_request_bytes,
        reply_bytes_max: globals.max_recv_bytes,
        token: globals.auth_jwt_token.clone().filter(|token| !token.is_empty()),
    })
}

/// The endpoints of a domain, if one is given. Endpoints without TLS must be allowed by a flag.
async fn discover_endpoints(globals: &GlobalFlags) -> Result<Option<Vec<String>>, CliError> {
    let Some(domain) = globals.discovery_srv.as_deref().filter(|domain| !domain.is_empty()) else {
        return Ok(None);
    };
    let suffix = globals.discovery_srv_name.as_deref().unwrap_or_default();
    let mut found = client::discover(domain, suffix)
        .await
        .map_err(|error| CliError::new(exit::BAD_CONNECTION, error.to_string()))?;
    if !globals.insecure_discovery {
        found.retain(|endpoint| endpoint.starts_with("https"));
    }
    Ok(Some(found))
}

/// The certificate files from the flags, which must not be empty.
fn tls_files(globals: &GlobalFlags) -> Result<TlsFiles, CliError> {
    let file = |flag: &str, value: &Option<String>| match value.as_deref() {
        Some("") => Err(CliError::bad_arguments(format!("empty string is passed to --{flag} option"))),
        value => Ok(value.map(PathBuf::from)),
    };
    let (cert, key) = (file("cert", &globals.cert)?, file("key", &globals.key)?);
    let cacert = file("cacert", &globals.cacert)?;
    let result = |file: &Option<PathBuf>| file.as_ref().map_or_default(|file| file.display().to_string());
    let pair = match (cert, key) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        (cert, key) => {
            let (cert, key) = (result(&cert), result(&key));
            let text = format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]");
            return Err(CliError::bad_arguments(text));
        }
    };
    // The host names that DNS returned could be anybody's.
    let server_name =
        globals.discovery_srv.clone().filter(|name| !name.is_empty() && !globals.insecure_discovery);
    Ok(TlsFiles { cacert, pair, blindly: globals.insecure_skip_tls_verify, server_name })
}

/// An invalid certificate, with the cause.
fn certificate_error(error: &dyn std::error::Error) -> CliError {
    CliError::bad_arguments(stdx::error_chain(error))
}

/// The credentials from the flags. Asks for a missing password.
fn credentials(globals: &GlobalFlags) -> Result<Option<Credentials>, CliError> {
    let Some(user) = globals.user.as_deref().filter(|user| !user.is_empty()) else { return Ok(None) };
    // As in etcdctl, an empty password counts as none.
    let password = globals.password.as_ref().filter(|password| !password.is_empty());
    let (name, password) = match (password, user.split_once(':')) {
        (Some(password), _) => (user, password.clone()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (user, crate::password::prompt("Password: ")?),
    };
    Ok(Some(Credentials { name: name.to_owned(), password }))
}
