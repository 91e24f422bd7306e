//! Environment variables that replace flags.
//!
//! `KVORUMCTL_X` and `ETCDCTL_X` both set `--x`; the first one takes precedence. A flag overrides its variable, except
//! under the name `etcdctl`, which rejects the two together as etcdctl does.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;

use clap::error::ErrorKind as ClapError;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

use crate::contexts::{self, Contexts};
use crate::error::CliError;
use crate::output::etcdctl_compat;

/// The prefixes of variables, by precedence.
pub(crate) const PREFIXES: [&str; 2] = ["KVORUMCTL_", "ETCDCTL_"];

/// The arguments that the variables add to the command line, right after the program name.
pub(crate) fn args_from_env_vars(
    command: &Command,
    given: &BTreeMap<String, String>,
    environment: &BTreeMap<String, String>,
) -> Result<Vec<String>, CliError> {
    check_etcdctl_api_version(environment)?;
    let mut words = Vec::new();
    for arg in command.get_arguments() {
        let Some(flag) = arg.get_long().filter(|_| arg.is_global_set()) else { continue };
        let Some((variable, value)) = env_var_for_flag(flag, environment) else { continue };
        if !etcdctl_compat::is_active() && is_overridden(flag, given, environment) {
            continue;
        }
        if given.contains_key(flag) {
            return Err(CliError::general(format!(
                "conflicting environment variable {variable:?} is shadowed by corresponding command-line flag (either \
                 unset environment variable or disable flag)"
            )));
        }
        let word = format!("--{flag}={value}");
        // Like etcdctl, ignores values that are not valid.
        if !value.is_empty() && is_valid_flag_value(command, &word) {
            words.push(word);
        }
    }
    Ok(words)
}

/// Whether the `given` flags replace the variable of `flag`.
fn is_overridden(
    flag: &str,
    given: &BTreeMap<String, String>,
    environment: &BTreeMap<String, String>,
) -> bool {
    given.contains_key(flag)
        || match flag {
            // The endpoints of the domain would be used in place of the given ones.
            "discovery-srv" => given.contains_key("endpoints"),
            // This password belongs to the user of the variable.
            "password" => given
                .get("user")
                .zip(env_var_for_flag("user", environment))
                .is_some_and(|(user, (_, replaced))| !replaced.is_empty() && user != replaced),
            _ => false,
        }
}

/// The variable for a flag, with its value.
fn env_var_for_flag<'e>(
    flag: &str,
    environment: &'e BTreeMap<String, String>,
) -> Option<(&'e String, &'e String)> {
    let name = flag.to_ascii_uppercase().replace('-', "_");
    PREFIXES.iter().find_map(|prefix| environment.get_key_value(&format!("{prefix}{name}")))
}

fn is_valid_flag_value(command: &Command, word: &str) -> bool {
    let parsed = command.clone().try_get_matches_from([command.get_name(), word]);
    !parsed.is_err_and(|error| matches!(error.kind(), ClapError::ValueValidation | ClapError::InvalidValue))
}

/// The global flags given on the command line.
pub(crate) fn explicit_flags(command: &Command, matches: &ArgMatches) -> BTreeMap<String, String> {
    let mut given = BTreeMap::new();
    for arg in command.get_arguments() {
        let Some(flag) = arg.get_long().filter(|_| arg.is_global_set()) else { continue };
        let mut inner = matches;
        while let Some((_, deeper)) = inner.subcommand() {
            inner = deeper;
        }
        let id = arg.get_id().as_str();
        if inner.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let values =
            inner.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy().into_owned());
        given.insert(flag.to_owned(), values.collect::<Vec<_>>().join(","));
    }
    given
}

/// The arguments added by a context: the selected one, or the current one if no endpoints are given. Flags and
/// variables (`set`) take precedence.
pub(crate) fn context_args(
    command: &Command,
    given: &BTreeMap<String, String>,
    set: &[String],
    environment: &BTreeMap<String, String>,
) -> Result<Vec<String>, CliError> {
    let is_set = |flag: &str| {
        given.contains_key(flag) || set.iter().any(|word| word.starts_with(&format!("--{flag}=")))
    };
    let named = given
        .get("context")
        .cloned()
        .or_else(|| set.iter().find_map(|word| word.strip_prefix("--context=")).map(str::to_owned));
    let endpoint_flags = ["endpoints", "discovery-srv"];
    if named.as_ref().is_some_and(String::is_empty)
        || named.is_none() && endpoint_flags.iter().any(|flag| is_set(flag))
    {
        return Ok(Vec::new());
    }
    // Otherwise, a command that names a cluster could change another one.
    if let Some(name) = given.get("context")
        && let Some(variable) = endpoint_flags.iter().find_map(|flag| env_var_for_flag(flag, environment))
    {
        return Err(CliError::general(format!(
            "conflicting environment variable {:?} names other endpoints than --context={name} (either unset it or leave \
             out the flag)",
            variable.0
        )));
    }
    let Some(path) = contexts::contexts_file_path(environment) else { return Ok(Vec::new()) };
    // After `sudo -u`, HOME may still be that of another user.
    let is_hidden = || File::open(&path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if named.is_none() && is_hidden() {
        return Ok(Vec::new());
    }
    let contexts = Contexts::read(&path)?;
    let Some(name) = named.as_deref().or(contexts.current.as_deref()) else { return Ok(Vec::new()) };
    let known = |flag: &str| command.get_arguments().any(|arg| arg.get_long() == Some(flag));
    // These flags belong together and must come from the same source.
    let together: [&[&str]; 3] = [&endpoint_flags, &["user", "password", "auth-jwt-token"], &["cert", "key"]];
    let is_weaker = |flag: &str| {
        is_set(flag)
            || together.iter().any(|all| all.contains(&flag) && all.iter().any(|other| is_set(other)))
    };
    let flags = contexts.flags(name)?.iter().filter(|(flag, _)| known(flag) && !is_weaker(flag));
    Ok(flags.map(|(flag, value)| format!("--{flag}={value}")).collect())
}

/// Checks `ETCDCTL_API`. The client for version 2 is a separate command line.
fn check_etcdctl_api_version(environment: &BTreeMap<String, String>) -> Result<(), CliError> {
    match environment.get("ETCDCTL_API").map(String::as_str) {
        None | Some("" | "3") => Ok(()),
        Some(other) => Err(CliError::general(format!("unsupported API version: {other}"))),
    }
}
