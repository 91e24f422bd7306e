//! The definition of the command line: the commands, and their groups in the help.

use std::fmt::Write as _;

use clap::{ColorChoice, Command, CommandFactory as _, Parser};

use crate::commands::CliCommand;
use crate::flags::{GlobalFlags, with_go_bool_flags};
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
    pub(crate) globals: GlobalFlags,
    #[command(subcommand)]
    pub(crate) action: CliCommand,
}

/// The complete command line. Boolean flags accept `=true` and `=false`, as in Go.
pub(crate) fn build_command(name: &str) -> Command {
    let root = CommandLine::command().name(name.to_owned()).bin_name(name.to_owned());
    let help = main_help(&root, name);
    let root = with_go_bool_flags(root).help_template(help);
    if name == "kvorumctl" { root } else { root.mut_subcommands(|inner| adapt_help_examples(inner, name)) }
}

/// Adapts the examples to the program name. Contexts only exist in `kvorumctl`.
pub(crate) fn adapt_help_examples(command: Command, name: &str) -> Command {
    let named = |text: String| text.replace("kvorumctl ", &format!("{name} "));
    let command = match command.get_after_help().map(ToString::to_string) {
        Some(text) if command.get_name() != "context" => command.after_help(named(text)),
        _ => command,
    };
    command.mut_subcommands(|inner| adapt_help_examples(inner, name))
}

/// The command line for users: the help of a command omits the flags that all commands share.
pub(crate) fn command_with_user_help(name: &str) -> Command {
    let more = format!("`{name} options` lists the flags that all commands share.");
    let root =
        build_command(name).color(ColorChoice::Never).override_usage(format!("{name} [OPTIONS] COMMAND"));
    let root = root.mut_args(|arg| if arg.is_global_set() { arg.hide(true) } else { arg });
    root.mut_subcommands(|inner| {
        let path = format!("{name} {}", inner.get_name());
        with_help(inner, &path, &more)
    })
}

/// The groups of commands in the help.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Keys",
        &["put", "get", "ls", "history", "del", "txn", "watch", "compaction", "keys", "export", "import"],
    ),
    ("Leases, locks, elections", &["lease", "lock", "elect"]),
    (
        "Cluster",
        &[
            "cluster",
            "status",
            "member",
            "endpoint",
            "top",
            "doctor",
            "check",
            "alarm",
            "defrag",
            "move-leader",
            "site",
            "raise-level",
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
fn main_help(root: &Command, name: &str) -> String {
    let about = |inner: &str| {
        let inner = root.get_subcommands().find(|command| command.get_name() == inner);
        inner.and_then(Command::get_about).map_or_default(ToString::to_string)
    };
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    let mut rest: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
    let mut group = |title: &str, names: &[&str]| {
        let _ = writeln!(text, "\n{title}:");
        for inner in names {
            let _ = writeln!(text, "  {inner:<12} {}", about(inner));
        }
    };
    for (title, names) in GROUPS {
        rest.retain(|inner| !names.contains(inner));
        group(title, names);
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
