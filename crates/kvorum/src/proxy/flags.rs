//! The flags of `gateway start` and `grpc-proxy start`. As in etcd, lists add up when they are repeated, and there are
//! no environment variables for them.
//!
//! INVARIANT: each value has passed the check of its flag's kind.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use flags::Kind::{self, Bool, Path, SignedBytes, Text, Unsigned};
use flags::arguments::{Argument, split_arguments};
use flags::quotes::{QuotedValue, check_paths, quotes_hint};
use flags::values::{
    check_flag_value, describe_kind, most_similar_name, parse_bool, parse_duration, parse_signed_bytes,
    parse_unsigned,
};
use flags::{Effect, Flag, Section};
use tracing::warn;

use crate::config::CHECKED;

const LIST_FLAGS: [&str; 4] = ["cors", "endpoints", "host-whitelist", "listen-cipher-suites"];

const fn supported_flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, section: Section::Clustering, kind, default, help, effect: Effect::Honoured }
}

const fn flag_without_effect(name: &'static str, kind: Kind, default: &'static str, effect: Effect) -> Flag {
    Flag { effect, ..supported_flag(name, kind, default, "") }
}

const COMMON_FLAGS: &[Flag] = &[
    supported_flag("listen-addr", Text, "127.0.0.1:23790", "Address for clients."),
    supported_flag("endpoints", Text, "127.0.0.1:2379", "Comma-separated client endpoints of the members."),
    supported_flag("discovery-srv", Text, "", "Domain whose SRV records name the endpoints."),
    supported_flag("discovery-srv-name", Text, "", "Suffix of the service name in the SRV records."),
    supported_flag("insecure-discovery", Bool, "false", "Also accept records for endpoints without TLS."),
    supported_flag("metrics-addr", Text, "", "URL to listen on for metrics and health checks."),
    supported_flag(
        "cors",
        Text,
        "",
        "Other origins whose web pages may use the proxy's own HTTP routes; * allows all.",
    ),
    supported_flag(
        "host-whitelist",
        Text,
        "",
        "Host names that clients may use for those routes without TLS; * accepts all. If empty, only browsers are checked.",
    ),
];

const GATEWAY_FLAGS: &[Flag] = &[
    supported_flag(
        "trusted-ca-file",
        Path,
        "",
        "CA that must have signed the certificates of discovered endpoints.",
    ),
    supported_flag(
        "retry-delay",
        Kind::Duration,
        "1m",
        "Time after an endpoint has recovered during which the others are preferred, if at least two of them work.",
    ),
];

const GRPC_PROXY_FLAGS: &[Flag] = &[
    supported_flag(
        "endpoints-auto-sync-interval",
        Kind::Duration,
        "0s",
        "Interval at which the endpoints are updated from the member list.",
    ),
    flag_without_effect(
        "lenient-requests",
        Bool,
        "false",
        Effect::Ignored("no gRPC request is refused for an unused part"),
    ),
    supported_flag("namespace", Text, "", "Prefix of all keys."),
    supported_flag(
        "advertise-client-url",
        Text,
        "127.0.0.1:23790",
        "URL that the proxy returns as the member list. If it is empty, the proxy returns the real members.",
    ),
    supported_flag(
        "resolver-prefix",
        Text,
        "",
        "Key prefix under which proxies register, so that each returns all of them as the member list.",
    ),
    supported_flag("resolver-ttl", Unsigned, "0", "TTL of the registration, in seconds."),
    supported_flag("max-send-bytes", SignedBytes, "1572864", "Maximum size of a request."),
    supported_flag("max-recv-bytes", SignedBytes, "2147483647", "Maximum size of a member's response."),
    supported_flag(
        "max-concurrent-streams",
        Unsigned,
        "100000",
        "Maximum number of calls on one connection of a client.",
    ),
    supported_flag(
        "dial-keepalive-time",
        Kind::Duration,
        "10s",
        "Idle time after which a member is pinged; at least 10s, or 0 for never.",
    ),
    supported_flag("dial-keepalive-timeout", Kind::Duration, "20s", "Time for a member to answer a ping."),
    supported_flag("permit-without-stream", Bool, "false", "Also ping members while they have no calls."),
    supported_flag(
        "grpc-keepalive-interval",
        Kind::Duration,
        "2h",
        "Idle time after which a client is pinged; 0 for never.",
    ),
    supported_flag("grpc-keepalive-timeout", Kind::Duration, "20s", "Time for a client to answer a ping."),
    supported_flag("cacert", Path, "", "CA of the members' certificates."),
    supported_flag("cert", Path, "", "Certificate for connections to members. It must have no common name."),
    supported_flag("key", Path, "", "Private key of --cert."),
    supported_flag("insecure-skip-tls-verify", Bool, "false", "Do not verify the members' certificates."),
    supported_flag("cert-file", Path, "", "Certificate for connections of clients."),
    supported_flag("key-file", Path, "", "Private key of --cert-file."),
    supported_flag("trusted-ca-file", Path, "", "CA of the certificates that clients must have."),
    supported_flag("client-crl-file", Path, "", "Revocation list for the certificates of clients."),
    supported_flag("auto-tls", Bool, "false", "Generate the certificate for connections of clients."),
    supported_flag(
        "self-signed-cert-validity",
        Unsigned,
        "1",
        "Validity of the certificate of --auto-tls, in years.",
    ),
    supported_flag("data-dir", Path, "default.proxy", "Directory for the certificate of --auto-tls."),
    supported_flag("listen-cipher-suites", Text, "", "Comma-separated cipher suites for clients."),
    supported_flag("tls-min-version", Text, "TLS1.2", "Lowest TLS version for clients."),
    supported_flag("tls-max-version", Text, "", "Highest TLS version for clients."),
    supported_flag("debug", Bool, "false", "Log at the level debug."),
    flag_without_effect(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        Effect::Ignored("clients may ping as often as they like"),
    ),
    flag_without_effect("enable-pprof", Bool, "false", Effect::Ignored("there is no Go runtime to profile")),
    flag_without_effect(
        "experimental-enable-grpc-logging",
        Bool,
        "false",
        Effect::Refused("calls contain values and passwords, and are not logged"),
    ),
    flag_without_effect(
        "experimental-serializable-ordering",
        Bool,
        "false",
        Effect::Refused("serializable reads go to any member; use linearizable reads"),
    ),
    flag_without_effect(
        "experimental-leasing-prefix",
        Text,
        "",
        Effect::Refused("the proxy has no cache; every read goes to a member"),
    ),
];

/// A subcommand that runs a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyCommand {
    Gateway,
    GrpcProxy,
}

/// Why the arguments are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ArgumentError {
    #[error("unknown flag: {0}{1}")]
    Unknown(String, String),
    #[error(
        "unexpected argument {0:?}; the command is `start`, and boolean flags are written as --flag=false"
    )]
    Unexpected(String),
    #[error("flag needs an argument: --{0}")]
    NoValue(&'static str),
    #[error("invalid argument {value:?} for \"--{flag}\" flag: expected {wanted}")]
    Value { flag: &'static str, value: String, wanted: String },
    #[error("--{0} is not supported: {1}")]
    Refused(&'static str, &'static str),
    #[error("{0}")]
    QuotedPath(String),
}

impl ProxyCommand {
    fn flags(self) -> impl Iterator<Item = &'static Flag> {
        COMMON_FLAGS.iter().chain(if self == Self::Gateway { GATEWAY_FLAGS } else { GRPC_PROXY_FLAGS })
    }

    pub(crate) fn help(self) -> String {
        let name = if self == Self::Gateway { "gateway" } else { "grpc-proxy" };
        let mut text = format!("Usage:\n  kvorum {name} start [flags]\n\nFlags:\n");
        for flag in self.flags() {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
            let _ = match flag.effect {
                Effect::Ignored(reason) => writeln!(text, "    No effect: {reason}."),
                Effect::Refused(reason) => writeln!(text, "    The proxy does not start with it: {reason}."),
                _ => writeln!(text, "    {}", flag.help),
            };
        }
        text
    }

    /// Parses the arguments after the subcommand. `None` if they ask for help.
    pub(crate) fn parse(self, arguments: &[String]) -> Result<Option<Options>, ArgumentError> {
        let (mut given, mut starts) = (BTreeMap::<_, String>::new(), false);
        let named = |name: &str| self.flags().find(|flag| flag.name == name);
        let takes_value = |name: &str| named(name).is_some_and(Flag::takes_value);
        for Argument { words, name, value } in split_arguments(arguments, takes_value) {
            let name = match (name, words[0].as_str()) {
                (Some("h" | "help"), _) | (None, "help") => return Ok(None),
                (Some(name), _) => name,
                (None, "start") if !starts => {
                    starts = true;
                    continue;
                }
                (None, word) => return Err(ArgumentError::Unexpected(word.to_owned())),
            };
            let Some(flag) = named(name) else {
                let near = most_similar_name(name, self.flags().map(|flag| flag.name));
                let advice = near.map_or_default(|near| format!("; did you mean --{near}?"));
                return Err(ArgumentError::Unknown(format!("--{name}"), advice));
            };
            let value = value.or((flag.kind == Bool).then_some("true"));
            let value = value.ok_or(ArgumentError::NoValue(flag.name))?;
            if check_flag_value(flag, value).is_err() {
                let (value, wanted) = (value.to_owned(), describe_kind(flag.kind) + quotes_hint(value));
                return Err(ArgumentError::Value { flag: flag.name, value, wanted });
            }
            let earlier = given.remove(flag.name).filter(|_| LIST_FLAGS.contains(&flag.name));
            given.insert(
                flag.name,
                earlier.map_or_else(|| value.to_owned(), |earlier| format!("{earlier},{value}")),
            );
        }
        let options = Options { command: self, given };
        for flag in self.flags() {
            check_paths(flag, &format!("--{}", flag.name), options.text_value(flag.name))
                .map_err(ArgumentError::QuotedPath)?;
            if let (Effect::Refused(reason), true) = (flag.effect, options.differs_from_default(flag)) {
                return Err(ArgumentError::Refused(flag.name, reason));
            }
        }
        Ok(starts.then_some(options))
    }
}

/// The values of the flags of a command.
#[derive(Debug)]
pub(crate) struct Options {
    command: ProxyCommand,
    given: BTreeMap<&'static str, String>,
}

impl Options {
    /// The value of a flag. It is empty if the command has no such flag.
    pub(crate) fn text_value(&self, name: &str) -> &str {
        let default = || self.command.flags().find(|flag| flag.name == name).map_or("", |flag| flag.default);
        self.given.get(name).map_or_else(default, String::as_str)
    }

    pub(super) fn list_value(&self, name: &str) -> impl Iterator<Item = &str> {
        self.text_value(name).split(',').map(str::trim).filter(|word| !word.is_empty())
    }

    pub(super) fn path_value(&self, name: &str) -> Option<PathBuf> {
        Some(self.text_value(name)).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        parse_bool(self.text_value(name)) == Some(true)
    }

    pub(super) fn number_value(&self, name: &str) -> u64 {
        parse_unsigned(self.text_value(name)).expect(CHECKED)
    }

    /// `None` unless it is positive.
    pub(super) fn bytes_value(&self, name: &str) -> Option<usize> {
        usize::try_from(parse_signed_bytes(self.text_value(name)).expect(CHECKED))
            .ok()
            .filter(|bytes| *bytes > 0)
    }

    /// `None` if it is zero.
    pub(super) fn duration_value(&self, name: &str) -> Option<Duration> {
        Some(parse_duration(self.text_value(name)).expect(CHECKED)).filter(|time| !time.is_zero())
    }

    /// The texts that have arrived with their quotes.
    pub(crate) fn quoted_values(&self) -> Vec<QuotedValue> {
        let quoted = self.given.iter().filter(|(_, value)| stdx::strip_quotes(value).is_some());
        quoted.map(|(name, _)| QuotedValue(format!("--{name}"))).collect()
    }

    /// Warns about the flags that never have an effect.
    pub(crate) fn warn_of_ignored_flags(&self) {
        for flag in self.command.flags() {
            if let Effect::Ignored(reason) = flag.effect {
                self.warn_if_set(&[flag.name], reason);
            }
        }
    }

    pub(super) fn warn_if_set(&self, names: &[&str], reason: &str) {
        for flag in
            self.command.flags().filter(|flag| names.contains(&flag.name) && self.differs_from_default(flag))
        {
            warn!({ "flag-name" } = flag.name, reason, "flag has no effect");
        }
    }

    fn differs_from_default(&self, flag: &Flag) -> bool {
        if flag.kind == Bool { self.is_true(flag.name) } else { self.text_value(flag.name) != flag.default }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Option<Options>, String> {
        let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        ProxyCommand::GrpcProxy.parse(&words).map_err(|error| error.to_string())
    }

    #[test]
    fn proxy_flag_defaults_are_valid() {
        for flag in ProxyCommand::Gateway.flags().chain(ProxyCommand::GrpcProxy.flags()) {
            assert_eq!(check_flag_value(flag, flag.default), Ok(()), "{}", flag.name);
        }
    }

    #[test]
    fn repeated_list_flags_append_and_others_take_the_last_value() {
        let words = "--namespace a start --endpoints=a:1,b:1 --debug -endpoints c:1 --namespace=b --dial-keepalive-time 0";
        let options = parse(words).expect("valid").expect("it starts");
        assert_eq!(options.list_value("endpoints").collect::<Vec<_>>(), ["a:1", "b:1", "c:1"]);
        assert_eq!((options.text_value("namespace"), options.is_true("debug")), ("b", true));
        assert_eq!(options.duration_value("dial-keepalive-time"), None);
    }

    #[test]
    fn errors_name_the_invalid_argument() {
        for (words, expect) in [
            ("start --endpoint=a", "unknown flag: --endpoint; did you mean --endpoints?"),
            ("start --debug false", "unexpected argument \"false\""),
            ("start --namespace", "flag needs an argument: --namespace"),
            ("start --resolver-ttl=x", "invalid argument \"x\" for \"--resolver-ttl\""),
            ("start --experimental-leasing-prefix=a", "--experimental-leasing-prefix is not supported: "),
        ] {
            let error = parse(words).expect_err(words);
            assert!(error.starts_with(expect), "{error}");
        }
        assert!(matches!(parse("start --experimental-serializable-ordering=0"), Ok(Some(_))));
        assert!(matches!(parse(""), Ok(None)));
    }
}
