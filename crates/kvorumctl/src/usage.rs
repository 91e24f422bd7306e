//! Converts clap's errors into etcdctl's messages, with suggestions.

use std::error::Error as _;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::error::{CliError, exit};
use crate::help::print_if_help_error;

/// Prints help if it was requested; otherwise returns the error.
pub(crate) fn print_help_or_fail<T>(root: &Command, error: &clap::Error) -> Result<Option<T>, CliError> {
    match print_if_help_error(error) {
        Some(done) => done.map(|()| None),
        None => Err(usage_error(root, error)),
    }
}

/// Converts a parser error into etcdctl's message.
pub(crate) fn usage_error(root: &Command, error: &clap::Error) -> CliError {
    let name = root.get_name();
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
            let reason = error.source().map_or_default(|reason| format!(": {reason}"));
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
    let hint = match suggest_alternatives(root, error).as_slice() {
        [] => format!("hint: see `{} --help`", failed_command(error).unwrap_or_else(|| name.to_owned())),
        known => format!("hint: did you mean {}?", known.join(" or ")),
    };
    CliError { status: exit::ERROR, text: Some(text), details: vec![hint] }
}

/// The commands or flags that an unknown one may stand for.
fn suggest_alternatives(root: &Command, error: &clap::Error) -> Vec<String> {
    const SYNONYMS: [(&str, &str); 8] = [
        ("delete", "del"),
        ("rm", "del"),
        ("set", "put"),
        ("list", "ls"),
        ("compact", "compaction"),
        ("health", "endpoint health"),
        ("cluster-health", "endpoint health --cluster"),
        ("backup", "snapshot save"),
    ];
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text.clone()],
        // clap has the most similar one last.
        Some(ContextValue::Strings(texts)) => texts.iter().rev().cloned().collect(),
        _ => Vec::new(),
    };
    let similar = [context(ContextKind::SuggestedArg), context(ContextKind::SuggestedSubcommand)].concat();
    let is_top = failed_command(error).is_none_or(|command| command == root.get_name());
    let Some(word) = context(ContextKind::InvalidSubcommand).pop().filter(|_| is_top) else { return similar };
    let synonyms = SYNONYMS.iter().filter(|(other, _)| *other == word).map(|(_, ours)| (*ours).to_owned());
    let names = root.get_subcommands().map(|subcommand| subcommand.get_name().to_owned());
    let typos = names.filter(|name| strsim::damerau_levenshtein(name, &word) == 1);
    let candidates = [synonyms.collect(), find_subcommands(root, &word), typos.collect(), similar];
    candidates.into_iter().find(|found| !found.is_empty()).unwrap_or_default()
}

/// The command that caused the error, taken from its usage text.
fn failed_command(error: &clap::Error) -> Option<String> {
    let Some(ContextValue::StyledStr(usage)) = error.get(ContextKind::Usage) else { return None };
    let usage = usage.to_string();
    let is_command = |word: &&str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let words: Vec<&str> = usage.strip_prefix("Usage: ")?.split_whitespace().take_while(is_command).collect();
    (!words.is_empty()).then(|| words.join(" "))
}

/// The full names of the subcommands called `word`.
fn find_subcommands(root: &Command, word: &str) -> Vec<String> {
    let has = |subcommand: &&Command| subcommand.get_subcommands().any(|inner| inner.get_name() == word);
    root.get_subcommands().filter(has).map(|subcommand| format!("{} {word}", subcommand.get_name())).collect()
}
