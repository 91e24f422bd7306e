//! The flags that all commands share, and Go's syntax for the values of flags.

use std::time::Duration;

use clap::{Arg, ArgAction, Args, Command};

use crate::go;

/// The flags that all commands share.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct GlobalFlags {
    /// Members to connect to: HOST:PORT, or a URL with http, https, unix or unixs.
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379", value_name = "URLS")]
    pub(crate) endpoints: Vec<String>,
    /// Output format: simple, json, jsonl, yaml, fields, protobuf or table.
    #[arg(short = 'w', long, global = true, default_value = "simple", value_name = "FORM")]
    pub(crate) write_out: String,
    /// Print every byte of keys and values in hex, as \x61.
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Timeout of a command. Default: 5s for short commands, none for long ones.
    #[arg(long, global = true, value_parser = parse_duration, value_name = "TIME")]
    pub(crate) command_timeout: Option<Duration>,
    /// Timeout for making a connection.
    #[arg(long, global = true, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) dial_timeout: Duration,
    /// Interval of keep-alive pings on a silent connection.
    #[arg(long, global = true, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) keepalive_time: Duration,
    /// Timeout for the answer to a keep-alive ping.
    #[arg(long, global = true, default_value = "6s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) keepalive_timeout: Duration,
    /// User to authenticate as. Without a password, it asks for one.
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]")]
    pub(crate) user: Option<String>,
    /// Password of the user.
    #[arg(long, global = true, value_name = "PASSWORD")]
    pub(crate) password: Option<String>,
    /// CA certificates that the server's certificate must be signed by.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cacert: Option<String>,
    /// Client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<String>,
    /// Private key of the client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) key: Option<String>,
    /// Accept any server certificate. For tests only.
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// Allow connections without TLS.
    #[arg(long, global = true, default_value_t = true, action = ArgAction::Set, num_args = 0..=1,
          require_equals = true, default_missing_value = "true", value_parser = parse_bool, value_name = "true|false")]
    pub(crate) insecure_transport: bool,
    /// Domain to look up endpoints in, by its DNS SRV records.
    #[arg(short = 'd', long, global = true, value_name = "DOMAIN")]
    pub(crate) discovery_srv: Option<String>,
    /// Suffix of the service name in the SRV records.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) discovery_srv_name: Option<String>,
    /// Accept SRV records of endpoints without TLS.
    #[arg(long, global = true, default_value_t = true, action = ArgAction::Set, num_args = 0..=1,
          require_equals = true, default_missing_value = "true", value_parser = parse_bool, value_name = "true|false")]
    pub(crate) insecure_discovery: bool,
    /// Limit for the size of a request, in bytes.
    #[arg(long, global = true, default_value_t = 2 * 1024 * 1024, value_name = "BYTES")]
    pub(crate) max_request_bytes: usize,
    /// Limit for the size of a response, in bytes.
    #[arg(long, global = true, default_value_t = i32::MAX as usize, value_name = "BYTES")]
    pub(crate) max_recv_bytes: usize,
    /// JWT to authenticate with, instead of a user.
    #[arg(long, global = true, value_name = "TOKEN")]
    pub(crate) auth_jwt_token: Option<String>,
    /// Saved context to use; an empty name means none.
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Print the endpoints on stderr.
    #[arg(long, global = true)]
    pub(crate) debug: bool,
}

impl GlobalFlags {
    /// Without the flags for connections, which a command that only works with files must neither check nor use.
    pub(crate) fn without_connection_flags(self) -> Self {
        Self {
            endpoints: vec!["127.0.0.1:2379".to_owned()],
            discovery_srv: None,
            insecure_transport: true,
            cacert: None,
            cert: None,
            key: None,
            user: None,
            ..self
        }
    }
}

/// Makes boolean flags accept `=true` and `=false`, as in Go.
pub(crate) fn with_go_bool_flags(command: Command) -> Command {
    let command = command.mut_args(|arg: Arg| {
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            return arg;
        }
        arg.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true")
            .value_parser(parse_bool)
            .hide_default_value(true)
            .hide_possible_values(true)
            .value_name("BOOL")
    });
    // If a flag is repeated, the last value is used; values of list flags are collected.
    command.infer_subcommands(true).args_override_self(true).mut_subcommands(with_go_bool_flags)
}

/// Parses a boolean like Go.
pub(crate) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {text:?}: invalid syntax")),
    }
}

/// Parses a duration like Go.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    stdx::parse_duration(text).ok_or_else(|| {
        let is_bare = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let what = if is_bare && text.bytes().any(|byte| byte.is_ascii_digit()) {
            "missing unit in"
        } else {
            "invalid"
        };
        format!("time: {what} duration {text:?}")
    })
}

/// Parses a number of seconds, or a duration such as `10s` or `5m`, which is rounded up to seconds.
pub(crate) fn parse_seconds(text: &str) -> Result<i64, String> {
    let with_unit =
        stdx::parse_duration(text).and_then(|time| time.as_nanos().div_ceil(1_000_000_000).try_into().ok());
    go::parse_int(text).or_else(|error| with_unit.ok_or(error))
}
