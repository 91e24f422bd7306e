//! Refuses a path that arrives with its quotes, in any command. It would lead into the working directory.

use clap::{ArgMatches, Command};

use crate::error::{CliError, CliResult};

/// What the help calls the values that are paths.
const PATH_NAMES: [&str; 4] = ["DIR", "FILE", "[FILE]", "LOCATION"];

/// Checks the arguments of `command`, and of its chosen subcommands. Global flags are left out, because their variables are
/// also set for commands that do not use them.
pub(crate) fn check(command: &Command, matches: &ArgMatches) -> CliResult {
    for arg in command.get_arguments().filter(|arg| !arg.is_global_set()) {
        let Some([name]) = arg.get_value_names() else { continue };
        if !PATH_NAMES.contains(&name.as_str()) {
            continue;
        }
        let setting = arg.get_long().map_or_else(|| name.to_string(), |flag| format!("--{flag}"));
        for path in matches.get_raw(arg.get_id().as_str()).into_iter().flatten() {
            check_path(&setting, &path.to_string_lossy())?;
        }
    }
    let inner = matches.subcommand().and_then(|(name, inner)| Some((command.find_subcommand(name)?, inner)));
    inner.map_or(Ok(()), |(command, matches)| check(command, matches))
}

pub(crate) fn check_path(setting: &str, path: &str) -> CliResult {
    stdx::check_unquoted_path(setting, path).map_err(|error| CliError::bad_arguments(error.to_string()))
}
