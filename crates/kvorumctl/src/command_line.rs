//! The definition of the command line: the commands, and their groups in the help.

use std::fmt::Write as _;

use clap::{ColorChoice, Command, CommandFactory as _, Parser};

use crate::commands::CliCommand;
use crate::flags::{Globals, with_go_flags};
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
