//! `kvorum health`: checks whether a member is healthy. For containers, which have neither a shell nor curl.
//!
//! Exit status 0 and a line on stdout, or 1 and the reason on stderr. It reads no environment variables and no data.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use flags::arguments::{Argument, split_arguments};
use stdx::error_chain;
use telemetry::Registry;
use tls::{AllowedNames, CertPair, Client, ClientSettings, PortKind, Protocol, Trust};

use crate::commands::process::{print_stdout, write_ignoring_errors};

/// The default endpoint.
const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:2379";
/// Without an answer within this time, a member is unhealthy.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The parsed arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HealthArgs {
    endpoint: Option<String>,
    /// The trusted CAs. Default: those of the system.
    cacert: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

/// Why the usage is printed.
enum Usage {
    Requested,
    InvalidArguments,
}

/// Runs the subcommand with the arguments after `health`.
pub fn run(words: &[String]) -> ExitCode {
    let usage = format!(
        "usage: kvorum health [--endpoint {DEFAULT_ENDPOINT}] [--cacert FILE] [--cert FILE --key FILE]\n"
    );
    let args = match HealthArgs::parse(words) {
        Ok(args) => args,
        Err(Usage::Requested) => return print_stdout(&usage),
        Err(Usage::InvalidArguments) => {
            write_ignoring_errors(&mut std::io::stderr(), &usage);
            return ExitCode::from(2);
        }
    };
    let endpoint = args.endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT);
    match args.check_endpoint(endpoint) {
        Ok(()) => print_stdout(&format!("{endpoint} is healthy\n")),
        Err(reason) => {
            write_ignoring_errors(&mut std::io::stderr(), &format!("{endpoint} is unhealthy: {reason}\n"));
            ExitCode::FAILURE
        }
    }
}

impl HealthArgs {
    fn parse(words: &[String]) -> Result<Self, Usage> {
        let mut args = Self::default();
        for Argument { name, value, .. } in split_arguments(words, |_| true) {
            match (name, value) {
                (Some("endpoint"), Some(value)) => args.endpoint = Some(value.into()),
                (Some("cacert"), Some(value)) => args.cacert = Some(value.into()),
                (Some("cert"), Some(value)) => args.cert = Some(value.into()),
                (Some("key"), Some(value)) => args.key = Some(value.into()),
                (Some("h" | "help"), _) => return Err(Usage::Requested),
                _ => return Err(Usage::InvalidArguments),
            }
        }
        if args.cert.is_some() == args.key.is_some() { Ok(args) } else { Err(Usage::InvalidArguments) }
    }

    fn check_endpoint(&self, endpoint: &str) -> Result<(), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let tls = if endpoint.starts_with("https://") { Some(self.tls_client()?) } else { None };
        let answer = runtime.block_on(transport::get_url(endpoint, "/health", tls.as_deref(), TIMEOUT));
        match answer {
            Ok(answer) if answer.status == 200 => Ok(()),
            Ok(answer) => Err(String::from_utf8_lossy(&answer.body).trim().to_owned()),
            Err(error) => Err(error_chain(&error)),
        }
    }

    fn tls_client(&self) -> Result<Arc<Client>, String> {
        for (flag, path) in [("--cacert", &self.cacert), ("--cert", &self.cert), ("--key", &self.key)] {
            let path = path.as_deref().and_then(|path| path.to_str()).unwrap_or_default();
            stdx::check_unquoted_path(flag, path).map_err(|error| error.to_string())?;
        }
        let pair = self.cert.clone().zip(self.key.clone()).map(|(cert, key)| CertPair { cert, key });
        let settings = ClientSettings {
            side: PortKind::Client,
            pair,
            trust: self.cacert.clone().map_or(Trust::System, Trust::File),
            allowed: AllowedNames::All,
            server_name: None,
            protocol: Protocol::default(),
            inside: Vec::new(),
        };
        Client::new(settings, &Registry::new()).map_err(|error| error_chain(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_accepts_only_its_four_flags() {
        let check = |words: &[&str], expect: Option<HealthArgs>| {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            assert_eq!(HealthArgs::parse(&words).ok(), expect, "{words:?}");
        };
        let at = |endpoint: &str| HealthArgs { endpoint: Some(endpoint.to_owned()), ..HealthArgs::default() };
        check(&[], Some(HealthArgs::default()));
        check(&["--endpoint", "http://a:1"], Some(at("http://a:1")));
        check(&["--endpoint=http://a:1"], Some(at("http://a:1")));
        let (cacert, cert, key) = (Some("ca".into()), Some("c".into()), Some("k".into()));
        let all = HealthArgs { cacert, cert, key, ..at("https://a:1") };
        check(&["--endpoint=https://a:1", "--cacert", "ca", "-cert=c", "--key", "k"], Some(all));
        check(&["--cert", "c"], None);
        check(&["http://a:1"], None);
        check(&["--endpoint"], None);
        check(&["--endpoint", "http://a:1", "more"], None);
    }
}
