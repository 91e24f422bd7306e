//! The whole run of the program, from the arguments to the exit code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgMatches, FromArgMatches as _};

use crate::arg_order::move_subcommands_first;
use crate::command_line::{CommandLine, build_command, command_with_user_help};
use crate::commands::concurrency::supervisor;
use crate::environment;
use crate::error::{CliError, CliResult, exit};
use crate::etcdutl;
use crate::invocation::{block_on, print_error_details_first};
use crate::output::{etcdctl_compat, terminal_width, wrap_words};
use crate::session::Session;
use crate::usage::print_help_or_fail;
use crate::v2;

pub use crate::invocation::Invocation;

/// Given flags by name.
type ExplicitFlags = BTreeMap<String, String>;

/// The supported program names. With a name of etcd's tools, it behaves like that tool.
const NAMES: [&str; 3] = ["kvorumctl", "etcdctl", etcdutl::NAME];

/// Runs a command.
pub fn run(invocation: Invocation) -> ExitCode {
    match dispatch(invocation) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Ignore errors: if stderr is closed, they cannot be reported.
            let _gone = io::stderr().write_all(style_for_terminal(&failure.to_text()).as_bytes());
            ExitCode::from(failure.status)
        }
    }
}

fn dispatch(invocation: Invocation) -> CliResult {
    let called = invocation.arguments.first().map(Path::new).and_then(Path::file_name);
    let called = called.and_then(|name| name.to_str()).unwrap_or_default();
    if called == supervisor::NAME {
        return supervisor::run(&invocation.arguments);
    }
    let name = NAMES.into_iter().find(|name| *name == called).unwrap_or(NAMES[0]);
    etcdctl_compat::set_program_name(name);
    if name == etcdutl::NAME {
        return etcdutl::run(&invocation);
    }
    if name == NAMES[0] && invocation.arguments.get(1).is_some_and(|word| word == "--version" || word == "-V")
    {
        return crate::commands::local::version::VersionArgs::run(name);
    }
    if invocation.environment.get("ETCDCTL_API").is_some_and(|version| version == "2") {
        return v2::run(name, &invocation);
    }
    let Some((parsed, given, command_path)) = parse_command_line(name, &invocation)? else { return Ok(()) };
    let done = block_on(async {
        let globals = if parsed.action.needs_cluster() {
            parsed.globals
        } else {
            parsed.globals.without_connection_flags()
        };
        for (flag, path) in
            [("--cacert", &globals.cacert), ("--cert", &globals.cert), ("--key", &globals.key)]
        {
            crate::quoted_paths::check_path(flag, path.as_deref().unwrap_or_default())?;
        }
        let session = Session::open(name, globals, invocation.environment, given).await?;
        Box::pin(parsed.action.run(&session, build_command)).await
    });
    done.map_err(|mut failure| {
        if failure.status == exit::BAD_ARGUMENTS && failure.details.is_empty() {
            failure.details.push(format!("hint: see `{command_path} --help`"));
        }
        print_error_details_first(failure)
    })
}

/// Parses the command line, including variables. Returns the command and its name, or `None` if only help was
/// requested.
fn parse_command_line(
    name: &'static str,
    invocation: &Invocation,
) -> Result<Option<(CommandLine, ExplicitFlags, String)>, CliError> {
    let mut root = command_with_user_help(name);
    let words = move_subcommands_first(&root, invocation.arguments.iter().skip(1).cloned().collect());
    let call = |more: &[String]| -> Vec<OsString> {
        let more = more.iter().map(OsString::from);
        std::iter::once(OsString::from(name)).chain(more).chain(words.iter().cloned()).collect()
    };
    let matches = match root.try_get_matches_from_mut(call(&[])) {
        Ok(matches) => matches,
        Err(error) => return print_help_or_fail(&root, &error),
    };
    let given = environment::explicit_flags(&root, &matches);
    let mut more = environment::args_from_env_vars(&root, &given, &invocation.environment)?;
    if name == NAMES[0] && !matches!(matches.subcommand_name(), Some("context" | "completion" | "man")) {
        more.extend(environment::context_args(&root, &given, &more, &invocation.environment)?);
    }
    let matches: ArgMatches = match root.try_get_matches_from_mut(call(&more)) {
        Ok(matches) => matches,
        Err(error) => return print_help_or_fail(&root, &error),
    };
    crate::quoted_paths::check(&root, &matches)?;
    let (mut command_path, mut inner) = (name.to_owned(), &matches);
    while let Some((next, deeper)) = inner.subcommand() {
        (command_path, inner) = (format!("{command_path} {next}"), deeper);
    }
    match CommandLine::from_arg_matches(&matches) {
        Ok(parsed) => Ok(Some((parsed, given, command_path))),
        Err(error) => print_help_or_fail(&root, &error),
    }
}

/// Formats messages for a terminal: wraps hints, and colors errors and hints if colors are enabled.
fn style_for_terminal(lines: &str) -> String {
    if !io::stderr().is_terminal() || etcdctl_compat::is_active() {
        return lines.to_owned();
    }
    let width = terminal_width(std::env::var("COLUMNS").ok().as_deref(), io::stderr());
    let fit = |line: &str| match line.strip_prefix("hint: ") {
        Some(words) => wrap_words("hint: ", words, width),
        None => format!("{line}\n"),
    };
    let lines: String = lines.lines().map(fit).collect();
    if std::env::var_os("NO_COLOR").is_some() {
        return lines;
    }
    let paint = |line: &str| match line.split_once(": ") {
        Some(("Error", rest)) => format!("\x1b[1;31mError:\x1b[0m {rest}\n"),
        Some(("hint", rest)) => format!("\x1b[36mhint:\x1b[0m {rest}\n"),
        _ => format!("{line}\n"),
    };
    lines.lines().map(paint).collect()
}
