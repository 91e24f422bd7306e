//! The whole run of the program, from the arguments to the exit code.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command, FromArgMatches as _};

use crate::arg_order::subcommands_first;
use crate::command_line::{CommandLine, user_command};
use crate::environment;
use crate::error::{CliError, CliResult, exit};
use crate::etcdutl;
use crate::help::print_if_help;
use crate::output::{columns, eprint_line, etcd_tool, wrap_words};
use crate::session::Session;
use crate::v2;

/// The input of the program.
#[derive(Debug)]
pub struct Invocation {
    /// The arguments, starting with the program name.
    pub arguments: Vec<OsString>,
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
}

/// Given flags by name.
type ExplicitFlags = BTreeMap<String, String>;

/// The supported program names. With a name of etcd's tools, it behaves like that tool.
const NAMES: [&str; 3] = ["kvorumctl", "etcdctl", etcdutl::NAME];

/// Runs a command.
pub fn run(world: Invocation) -> ExitCode {
    match dispatch(world) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Ignore errors: if stderr is closed, they cannot be reported.
            let _gone = io::stderr().write_all(style_for_terminal(&failure.to_text()).as_bytes());
            ExitCode::from(failure.status)
        }
    }
}

fn dispatch(world: Invocation) -> CliResult {
    let called = world.arguments.first().map(Path::new).and_then(Path::file_name);
    let called = called.and_then(|name| name.to_str()).unwrap_or_default();
    let name = NAMES.into_iter().find(|name| *name == called).unwrap_or(NAMES[0]);
    etcd_tool::select(name);
    if name == etcdutl::NAME {
        return etcdutl::run(&world);
    }
    if name == NAMES[0] && world.arguments.get(1).is_some_and(|word| word == "--version" || word == "-V") {
        return crate::commands::local::version::Version::run(name);
    }
    if world.environment.get("ETCDCTL_API").is_some_and(|version| version == "2") {
        return v2::run(name, &world);
    }
    let Some((parsed, given, verb)) = parse(name, &world)? else { return Ok(()) };
    let done = block_on(async {
        let globals = if parsed.verb.needs_cluster() { parsed.globals } else { parsed.globals.offline() };
        let session = Session::open(name, globals, world.environment, given).await?;
        Box::pin(parsed.verb.run(&session)).await
    });
    done.map_err(|mut failure| {
        if failure.status == exit::BAD_ARGUMENTS && failure.details.is_empty() {
            failure.details.push(format!("hint: see `{verb} --help`"));
        }
        print_details_first(failure)
    })
}

/// etcd's tools end their output with the error, so under their names the details are printed at once.
pub(crate) fn print_details_first(mut failure: CliError) -> CliError {
    if etcd_tool::is_active() {
        for detail in std::mem::take(&mut failure.details) {
            eprint_line(&detail);
        }
    }
    failure
}

/// Runs a future on a new multi-threaded runtime.
pub(crate) fn block_on(work: impl Future<Output = CliResult>) -> CliResult {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| CliError::io(format!("cannot start threads: {error}")))?;
    let done = runtime.block_on(work);
    // A thread may still be blocked reading stdin.
    runtime.shutdown_background();
    done
}

/// Parses the command line, including variables. Returns the command and its name, or `None` if only help was
/// requested.
fn parse(
    name: &'static str,
    world: &Invocation,
) -> Result<Option<(CommandLine, ExplicitFlags, String)>, CliError> {
    let mut table = user_command(name);
    let words = subcommands_first(&table, world.arguments.iter().skip(1).cloned().collect());
    let call = |more: &[String]| -> Vec<OsString> {
        let more = more.iter().map(OsString::from);
        std::iter::once(OsString::from(name)).chain(more).chain(words.iter().cloned()).collect()
    };
    let matches = match table.try_get_matches_from_mut(call(&[])) {
        Ok(matches) => matches,
        Err(error) => return help_or_error(&table, &error),
    };
    let mut more = environment::variable_args(&table, &matches, &world.environment)?;
    let given = environment::explicit_flags(&table, &matches);
    if name == NAMES[0] && !matches!(matches.subcommand_name(), Some("context" | "completion" | "man")) {
        more.extend(environment::context_args(&table, &given, &more, &world.environment)?);
    }
    let matches: ArgMatches = match table.try_get_matches_from_mut(call(&more)) {
        Ok(matches) => matches,
        Err(error) => return help_or_error(&table, &error),
    };
    let (mut verb, mut inner) = (name.to_owned(), &matches);
    while let Some((next, deeper)) = inner.subcommand() {
        (verb, inner) = (format!("{verb} {next}"), deeper);
    }
    match CommandLine::from_arg_matches(&matches) {
        Ok(parsed) => Ok(Some((parsed, given, verb))),
        Err(error) => help_or_error(&table, &error),
    }
}

/// Prints help if it was requested; otherwise returns the error.
pub(crate) fn help_or_error<T>(table: &Command, error: &clap::Error) -> Result<Option<T>, CliError> {
    match print_if_help(error) {
        Some(done) => done.map(|()| None),
        None => Err(usage_error(table, error)),
    }
}

/// Converts a parser error into etcdctl's message.
pub(crate) fn usage_error(table: &Command, error: &clap::Error) -> CliError {
    let name = table.get_name();
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(" "),
        _ => String::new(),
    };
    let argument = context(ContextKind::InvalidArg);
    let text = match error.kind() {
        ErrorKind::UnknownArgument => match argument.strip_prefix('-') {
            Some(rest) if rest.starts_with('-') => format!("unknown flag: {argument}"),
            Some(rest) => {
                format!("unknown shorthand flag: '{}' in -{rest}", rest.chars().next().unwrap_or('-'))
            }
            None => format!("unexpected argument {argument:?}"),
        },
        ErrorKind::InvalidSubcommand => {
            format!("unknown command {:?} for {name:?}", context(ContextKind::InvalidSubcommand))
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
            let flag = argument.split([' ', '=', '[']).next().unwrap_or_default();
            let reason = error.source().map(|reason| format!(": {reason}")).unwrap_or_default();
            format!("invalid argument {:?} for {flag:?} flag{reason}", context(ContextKind::InvalidValue))
        }
        ErrorKind::MissingRequiredArgument => {
            // The format of cobra. clap lists each flag with its value: `--prefix <PREFIX>`.
            let names = argument.split(' ').filter_map(|word| word.strip_prefix("--"));
            let mut names: Vec<String> = names.map(|name| format!("{name:?}")).collect();
            names.sort_unstable();
            if names.is_empty() {
                format!("missing {argument}")
            } else {
                format!("required flag(s) {} not set", names.join(", "))
            }
        }
        _ => error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned(),
    };
    let hint = match suggestions(table, error).as_slice() {
        [] => format!("hint: see `{} --help`", failed_command(error).unwrap_or_else(|| name.to_owned())),
        known => format!("hint: did you mean {}?", known.join(" or ")),
    };
    CliError { status: exit::ERROR, text: Some(text), details: vec![hint] }
}

/// The commands or flags that an unknown one may stand for.
fn suggestions(table: &Command, error: &clap::Error) -> Vec<String> {
    const SYNONYMS: [(&str, &str); 6] = [
        ("delete", "del"),
        ("rm", "del"),
        ("set", "put"),
        ("list", "ls"),
        ("compact", "compaction"),
        ("health", "endpoint health"),
    ];
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text.clone()],
        // clap has the most similar one last.
        Some(ContextValue::Strings(texts)) => texts.iter().rev().cloned().collect(),
        _ => Vec::new(),
    };
    let similar = [context(ContextKind::SuggestedArg), context(ContextKind::SuggestedSubcommand)].concat();
    let is_top = failed_command(error).is_none_or(|command| command == table.get_name());
    let Some(word) = context(ContextKind::InvalidSubcommand).pop().filter(|_| is_top) else { return similar };
    let synonyms = SYNONYMS.iter().filter(|(other, _)| *other == word).map(|(_, ours)| (*ours).to_owned());
    let names = table.get_subcommands().map(|verb| verb.get_name().to_owned());
    let typos = names.filter(|name| strsim::damerau_levenshtein(name, &word) == 1);
    let candidates = [synonyms.collect(), subcommands_named(table, &word), typos.collect(), similar];
    candidates.into_iter().find(|found| !found.is_empty()).unwrap_or_default()
}

/// The command that caused the error, taken from its usage text.
fn failed_command(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return None };
    let usage = usage.to_string();
    let is_verb = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let words: Vec<&str> = usage.strip_prefix("Usage: ")?.split_whitespace().take_while(is_verb).collect();
    (!words.is_empty()).then(|| words.join(" "))
}

/// The full names of the subcommands called `word`.
fn subcommands_named(table: &Command, word: &str) -> Vec<String> {
    let has = |verb: &&Command| verb.get_subcommands().any(|inner| inner.get_name() == word);
    table.get_subcommands().filter(has).map(|verb| format!("{} {word}", verb.get_name())).collect()
}

/// Formats messages for a terminal: wraps hints, and colors errors and hints if colors are enabled.
fn style_for_terminal(lines: &str) -> String {
    if !io::stderr().is_terminal() || etcd_tool::is_active() {
        return lines.to_owned();
    }
    let width = columns(std::env::var("COLUMNS").ok().as_deref(), io::stderr());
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
