//! Parses arguments and environment variables into validated strings, by the rules of Go's `flag` package and of etcd.
//!
//! This module handles names and precedence; `config` interprets the settings. Arguments and environment are passed
//! in, not read from the process.

use std::collections::BTreeMap;

use crate::arguments::{Argument, split_arguments};
use crate::quotes::quotes_hint;
use crate::settings::{Notice, Origin, Settings};
use crate::values::{check_flag_value, describe_kind, most_similar_name, parse_bool};
use crate::{Flag, Kind, OBSOLETE_FLAGS};

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum ParsedArgs {
    /// Print the help.
    Help,
    /// Print the version.
    Version,
    /// Run a member.
    Run(Settings),
}

/// Why a command line is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandLineError {
    /// An argument is invalid; the text is Go's. The program exits with status 2 and prints the usage.
    #[error("{text}")]
    Usage {
        /// What is wrong.
        text: String,
        /// A suggested correction, if there is one.
        advice: Option<String>,
    },
    /// The arguments or variables are invalid in another way. The program exits with status 1.
    #[error("{0}")]
    Verify(String),
}

/// Parses the arguments (without the program name), then the environment.
pub fn parse(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<ParsedArgs, CommandLineError> {
    let mut settings = Settings::default();
    let mut version = false;
    let words: Vec<String> = arguments.into_iter().collect();
    let mut arguments = split_arguments(&words, |name| Flag::named(name).is_some_and(Flag::takes_value));
    while let Some(Argument { words, name, value }) = arguments.next() {
        let Some(name) = name else {
            let extra = if words[0] == "--" { arguments.next().map(|next| next.words) } else { Some(words) };
            let Some([word, ..]) = extra else { break };
            return Err(CommandLineError::Verify(format!("{word:?} is not a valid flag")));
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(usage_error(format!("bad flag syntax: {}", words[0])));
        }
        match (name, Flag::named(name)) {
            ("version", _) => {
                version =
                    parse_bool(value.unwrap_or("true")).ok_or_else(|| bad_bool_error("version", value))?;
            }
            (_, Some(flag)) => settings.set(flag, read_flag_value(flag, value)?, Origin::Flag),
            ("h" | "help", None) => return Ok(ParsedArgs::Help),
            (name, None) => match find_obsolete_flag(name) {
                Some(name) => settings.notices.push(Notice::FlagForgotten { name }),
                None => return Err(unknown_flag_error(name)),
            },
        }
    }
    if version {
        return Ok(ParsedArgs::Version);
    }
    read_environment(&mut settings, environment.into_iter().collect())?;
    Ok(ParsedArgs::Run(settings))
}

fn read_flag_value(flag: &Flag, value: Option<&str>) -> Result<String, CommandLineError> {
    let value = value.or((flag.kind == Kind::Bool).then_some("true"));
    let value = value.ok_or_else(|| usage_error(format!("flag needs an argument: -{}", flag.name)))?;
    match check_flag_value(flag, value) {
        Ok(()) => Ok(value.to_owned()),
        Err(_) if flag.kind == Kind::Bool => Err(bad_bool_error(flag.name, Some(value))),
        Err(reason) => Err(CommandLineError::Usage {
            text: format!("invalid value {value:?} for flag -{}: {reason}{}", flag.name, quotes_hint(value)),
            advice: Some(format!("--{} takes {}.", flag.name, describe_kind(flag.kind))),
        }),
    }
}

/// The prefix of variables with the defaults of a package or container image.
const PACKAGE_PREFIX: &str = "KVORUM_DEFAULT_";

/// The value of a variable, unless it is empty.
fn take_env_var(
    flag: &Flag,
    name: &str,
    variables: &mut BTreeMap<String, String>,
) -> Result<Option<String>, CommandLineError> {
    let Some(value) = variables.remove(name).filter(|value| !value.is_empty()) else { return Ok(None) };
    check_flag_value(flag, &value).map_err(|reason| {
        let wanted = describe_kind(flag.kind) + quotes_hint(&value);
        CommandLineError::Verify(format!("invalid value {value:?} for {name}: {reason}; expected {wanted}"))
    })?;
    Ok(Some(value))
}

fn read_environment(
    settings: &mut Settings,
    mut variables: BTreeMap<String, String>,
) -> Result<(), CommandLineError> {
    for flag in Flag::all() {
        let name = flag.env_var_name();
        let of_package = name.replacen("ETCD_", PACKAGE_PREFIX, 1);
        if let Some(value) = take_env_var(flag, &of_package, &mut variables)? {
            settings.set(flag, value, Origin::Package(of_package));
        }
        let Some(value) = take_env_var(flag, &name, &mut variables)? else { continue };
        if matches!(settings.origin(flag.name), Origin::Default | Origin::Package(_)) {
            let value = if flag.is_secret() { "(not shown)".to_owned() } else { value.clone() };
            settings.notices.push(Notice::VariableUsed { name: name.clone(), value });
        }
        settings.set(flag, value, Origin::Variable(name));
    }
    for name in variables.into_keys().filter(|name| name.starts_with("ETCD_")) {
        let word = name["ETCD_".len()..].to_ascii_lowercase().replace('_', "-");
        settings.notices.push(match find_obsolete_flag(&word) {
            Some(name) => Notice::FlagForgotten { name },
            None => Notice::VariableUnknown { name },
        });
    }
    Ok(())
}

fn find_obsolete_flag(name: &str) -> Option<&'static str> {
    OBSOLETE_FLAGS.into_iter().find(|obsolete| *obsolete == name)
}

fn usage_error(text: String) -> CommandLineError {
    CommandLineError::Usage { text, advice: None }
}

fn unknown_flag_error(name: &str) -> CommandLineError {
    let near = most_similar_name(name, Flag::all().map(|flag| flag.name));
    CommandLineError::Usage {
        text: format!("flag provided but not defined: -{name}"),
        advice: near.map(|near| format!("Did you mean --{near}?")),
    }
}

fn bad_bool_error(name: &str, value: Option<&str>) -> CommandLineError {
    let value = value.unwrap_or_default();
    usage_error(format!("invalid boolean value {value:?} for -{name}: parse error{}", quotes_hint(value)))
}
