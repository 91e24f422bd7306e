//! The layout of help texts: arguments in the notation of etcdctl, boolean flags without their optional value, and no
//! flags that all commands share. Help is not colored.

use std::io;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ColorChoice, Command};

use crate::error::CliResult;
use crate::output::{eprint_text, print, terminal_width, wrap_words};

/// The maximum width of help texts, also on wider terminals.
pub(crate) const COLUMNS_MAX: usize = 100;

/// Printed by clap after a flag with an optional boolean value.
const BOOL_SUFFIX: &str = "[=<BOOL>]";

/// Sets the help of a command and its subcommands. `path` is the full command name, `more` is appended.
pub(crate) fn with_help(command: Command, path: &str, more: &str) -> Command {
    let arguments: Vec<Arg> = command.get_positionals().filter(|arg| !arg.is_hide_set()).cloned().collect();
    let notations: Vec<String> = arguments.iter().map(argument_syntax).collect();
    let usage = if command.has_subcommands() {
        format!("{path} COMMAND")
    } else {
        [&[path.to_owned(), "[OPTIONS]".to_owned()], notations.as_slice()].concat().join(" ")
    };
    let explained = arguments.iter().zip(&notations).filter_map(|(argument, notation)| {
        Some(wrap_words(&format!("  {notation}  "), &argument.get_help()?.to_string(), help_width()))
    });
    let explained = explained.collect::<String>();
    let explained = if explained.is_empty() { explained } else { format!("Arguments:\n{explained}\n") };
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{explained}{{all-args}}{{after-help}}\n\n{more}\n"
    );
    command
        .color(ColorChoice::Never)
        .override_usage(usage)
        .help_template(template)
        .mut_args(|arg| if arg.is_positional() { arg.hide(true) } else { arg })
        .mut_subcommands(|inner| {
            let path = format!("{path} {}", inner.get_name());
            with_help(inner, &path, more)
        })
}

fn help_width() -> usize {
    terminal_width(std::env::var("COLUMNS").ok().as_deref(), io::stdout()).min(COLUMNS_MAX)
}

/// The notation of the arguments, such as `KEY [RANGE_END]`. For a list of arguments this is its value name.
fn argument_syntax(argument: &Arg) -> String {
    let names = argument.get_value_names().unwrap_or_default();
    let name = names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let name = if name.is_empty() { argument.get_id().as_str().to_uppercase() } else { name };
    match argument.get_action() {
        _ if argument.is_last_set() => format!("[-- {name}...]"),
        ArgAction::Append => name,
        _ if argument.is_required_set() => name,
        _ => format!("[{name}]"),
    }
}

/// Prints the help if `error` contains one: on stdout if it was requested, otherwise on stderr. `None` for other
/// errors.
pub(crate) fn print_if_help_error(error: &clap::Error) -> Option<CliResult> {
    let text = strip_bool_values(&error.render().to_string());
    match error.kind() {
        ErrorKind::DisplayHelp => Some(print(text.as_bytes())),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            eprint_text(&text);
            Some(Ok(()))
        }
        _ => None,
    }
}

/// Removes the optional values of boolean flags from a help text and keeps the columns aligned.
pub(crate) fn strip_bool_values(help: &str) -> String {
    let line = |line: &str| match line.split_once(BOOL_SUFFIX) {
        Some((flag, "")) => format!("{flag}\n"),
        Some((flag, rest)) => format!("{flag}{}{rest}\n", " ".repeat(BOOL_SUFFIX.len())),
        None => format!("{line}\n"),
    };
    help.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_hides_bool_values_and_keeps_columns() {
        let help = "  --hex[=<BOOL>]  In hex\n  --prefix[=<BOOL>]\n      All\n  --limit <N>     Some\n";
        let expected = "  --hex           In hex\n  --prefix\n      All\n  --limit <N>     Some\n";
        assert_eq!(strip_bool_values(help), expected);
    }
}
