//! The definition of the command line: the global flags, and the commands in groups.

use std::fmt::Write as _;
use std::time::Duration;

use clap::{Arg, ArgAction, Args, ColorChoice, Command, CommandFactory as _, Parser};

use crate::commands::CliCommand;
use crate::commands::kv::del;
use crate::commands::kv::get;
use crate::commands::kv::put;
use crate::help::with_help;

/// The command line of `kvorumctl`.
#[derive(Debug, Parser)]
#[command(
    name = "kvorumctl",
    about = "Command-line client for Kvorum and etcd, compatible with etcdctl.",
    max_term_width = 100,
    disable_version_flag = true,
    propagate_version = false
)]
pub(crate) struct CommandLine {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) verb: CliCommand,
}

/// The flags that all commands share.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
pub(crate) struct Globals {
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
    /// Timeout for the answer to such a ping.
    #[arg(long, global = true, default_value = "6s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) keepalive_timeout: Duration,
    /// User to authenticate as. Without a password, it asks for one.
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]")]
    pub(crate) user: Option<String>,
    /// Password of that user.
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
    /// Suffix of the service name in these records.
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

impl Globals {
    /// Without the flags for connections, which a command that only works with files must neither check nor use.
    pub(crate) fn offline(self) -> Self {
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

/// The complete command line. Boolean flags accept `=true` and `=false`, as in Go.
pub(crate) fn command(name: &str) -> Command {
    let table = CommandLine::command().name(name.to_owned()).bin_name(name.to_owned());
    let help = main_help(&table, name);
    let table = with_go_flags(table).help_template(help);
    if name == "kvorumctl" { table } else { table.mut_subcommands(|verb| with_examples(verb, name)) }
}

/// Adapts the examples to the program name. Contexts only exist in `kvorumctl`.
pub(crate) fn with_examples(verb: Command, name: &str) -> Command {
    let named = |text: String| text.replace("kvorumctl ", &format!("{name} "));
    let verb = match verb.get_after_help().map(ToString::to_string) {
        Some(text) if verb.get_name() != "context" => verb.after_help(named(text)),
        _ => verb,
    };
    verb.mut_subcommands(|inner| with_examples(inner, name))
}

/// The command line for users: the help of a command omits the flags that all commands share.
pub(crate) fn user_command(name: &str) -> Command {
    let more = format!("`{name} options` lists the flags that all commands share.");
    let table = command(name).color(ColorChoice::Never).override_usage(format!("{name} [OPTIONS] COMMAND"));
    let table = table.mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg });
    table.mut_subcommands(|verb| {
        let path = format!("{name} {}", verb.get_name());
        with_help(verb, &path, &more)
    })
}

/// Only the flags that all commands share.
pub(crate) fn globals(name: &str) -> Command {
    let table = Globals::augment_args(Command::new("options").disable_help_flag(true));
    with_go_flags(table)
        .help_template(format!("All commands of {name} share these flags. {ENV_HELP}\n\n{{options}}"))
}

const ENV_HELP: &str = "Each can also be set by an\nenvironment variable: --endpoints by ETCDCTL_ENDPOINTS or KVORUMCTL_ENDPOINTS.";

/// The groups of commands in the help.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Keys", &["put", "get", "ls", "del", "txn", "watch", "compaction", "keys", "export", "import"]),
    ("Leases, locks, elections", &["lease", "lock", "elect"]),
    (
        "Cluster",
        &[
            "status",
            "member",
            "endpoint",
            "top",
            "doctor",
            "check",
            "alarm",
            "defrag",
            "move-leader",
            "downgrade",
        ],
    ),
    ("Backup, copies, migration", &["snapshot", "hashkv", "backup", "make-mirror", "migrate"]),
    ("Access control", &["auth", "user", "role", "tls"]),
    ("This tool", &["context", "options", "completion", "man", "version"]),
];

const EXAMPLES: &str = "  {name} put greeting hello
  {name} get --prefix users/ -w json
  {name} watch --prefix users/ --rev=42
  {name} endpoint status --cluster -w table
  {name} snapshot save backup.db
  {name} context add prod --endpoints=https://a:2379,https://b:2379";

/// The main help: the commands in groups, and examples.
fn main_help(table: &Command, name: &str) -> String {
    let about = |verb: &str| {
        let verb = table.get_subcommands().find(|command| command.get_name() == verb);
        verb.and_then(Command::get_about).map(ToString::to_string).unwrap_or_default()
    };
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    let mut rest: Vec<&str> = table.get_subcommands().map(Command::get_name).collect();
    let mut group = |title: &str, verbs: &[&str]| {
        let _ = writeln!(text, "\n{title}:");
        for verb in verbs {
            let _ = writeln!(text, "  {verb:<12} {}", about(verb));
        }
    };
    for (title, verbs) in GROUPS {
        rest.retain(|verb| !verbs.contains(verb));
        group(title, verbs);
    }
    if !rest.is_empty() {
        group("More", &rest);
    }
    let examples = EXAMPLES.replace("{name}", name);
    let _ = writeln!(
        text,
        "\nExamples:\n{examples}\n\n`{name} COMMAND --help` explains a command, `{name} options` lists the\nflags that all commands \
         share. With ETCDCTL_API=2 it is the client for v2."
    );
    text
}

/// The syntax of a request in a transaction.
pub(crate) fn request_command() -> Command {
    let all = Command::new("txn").no_binary_name(true).disable_help_flag(true).subcommand_required(true);
    with_go_flags(all.subcommands([
        put::Put::augment_args(Command::new("put")),
        get::Get::augment_args(Command::new("get")),
        del::Del::augment_args(Command::new("del")),
    ]))
}

/// Makes boolean flags accept `=true` and `=false`, as in Go.
pub(crate) fn with_go_flags(command: Command) -> Command {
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
    command.infer_subcommands(true).args_override_self(true).mut_subcommands(with_go_flags)
}

/// Parses a boolean like Go.
fn parse_bool(text: &str) -> Result<bool, String> {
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
    number(text).or_else(|error| with_unit.ok_or(error))
}

/// Parses a number like Go.
pub(crate) fn number(text: &str) -> Result<i64, String> {
    crate::go::parse_int(text)
}
