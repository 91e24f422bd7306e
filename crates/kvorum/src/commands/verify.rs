//! `kvorum verify`: checks the data directory of a stopped member for damage, and suggests repairs.
//!
//! Exit status 0: intact. 1: damaged. 2: not checked, because the directory does not exist, is in use, or belongs to
//! another program.

use std::fmt::Write as _;
use std::path::Path;

use flags::arguments::{Argument, split_arguments};
use serde_json::{Value, json};
use verify::{CancelFlag, Damage, Remedy, VerifyReport};

use crate::commands::config::CommandOutput;

/// The usage.
const USAGE: &str = "usage: kvorum verify [--data-dir DIR] [--wal-dir DIR] [--write-out text|json]\n\n\
    Checks the log and the database of a stopped member. Changes nothing. Exit status 0: intact, 1: damaged, 2: not \
        checked.\n";
const DAMAGED: u8 = 1;
const NOT_CHECKED: u8 = 2;

/// Runs the subcommand with the arguments after `verify`.
pub fn run(words: &[String], environment: &[(String, String)]) -> CommandOutput {
    let (mut folder, mut log) = (data_dir_variable(environment), variable(environment, "ETCD_WAL_DIR"));
    let mut is_json = false;
    for Argument { words, name, value } in split_arguments(words, |_| true) {
        let word = words[0].as_str();
        match (name, value) {
            (Some("data-dir" | "wal-dir"), None) => return usage_error(&format!("{word} needs a value")),
            (Some("data-dir"), _) => folder = value,
            (Some("wal-dir"), _) => log = value,
            (Some("write-out" | "w"), Some("json" | "text" | "simple")) => is_json = value == Some("json"),
            (Some("write-out" | "w"), _) => return usage_error("--write-out must be text or json"),
            (Some("h" | "help"), _) => {
                return CommandOutput { text: USAGE.to_owned(), complaint: String::new(), status: 0 };
            }
            _ if !word.starts_with('-') && folder.is_none() => folder = Some(word),
            _ => return usage_error(&format!("{word:?} is not a flag of verify")),
        }
    }
    let folder = folder.filter(|folder| !folder.is_empty()).unwrap_or("default.etcd");
    let paths = [("--data-dir", folder), ("--wal-dir", log.unwrap_or_default())];
    if let Err(error) = paths.into_iter().try_for_each(|(flag, path)| stdx::check_unquoted_path(flag, path)) {
        return usage_error(&error.to_string());
    }
    match verify::verify(Path::new(folder), log.map(Path::new), &CancelFlag::default()) {
        Ok(found) => report_output(&found, is_json),
        Err(error) => CommandOutput {
            text: String::new(),
            complaint: format!("kvorum: {error}\n"),
            status: NOT_CHECKED,
        },
    }
}

fn variable<'a>(environment: &'a [(String, String)], name: &str) -> Option<&'a str> {
    environment.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

/// The data directory that a member would have by these variables.
pub(super) fn data_dir_variable(environment: &[(String, String)]) -> Option<&str> {
    variable(environment, "ETCD_DATA_DIR").or_else(|| variable(environment, "KVORUM_DEFAULT_DATA_DIR"))
}

pub(crate) fn usage_error(why: &str) -> CommandOutput {
    CommandOutput { text: String::new(), complaint: format!("kvorum: {why}\n{USAGE}"), status: NOT_CHECKED }
}

fn report_output(found: &VerifyReport, is_json: bool) -> CommandOutput {
    let text = if is_json { format!("{}\n", json_report(found)) } else { text_report(found) };
    CommandOutput { text, complaint: String::new(), status: if found.is_intact() { 0 } else { DAMAGED } }
}

fn text_report(found: &VerifyReport) -> String {
    let mut text = format!("directory {}\n", found.folder.display());
    match &found.log {
        Some(log) => {
            if let Some((cluster, member)) = log.owner {
                let _ = writeln!(text, "member    {member} of cluster {cluster}");
            }
            let entries = match log.last.checked_sub(log.first) {
                Some(_) => {
                    let term = log.last_term.map_or_default(|term| format!(", the last of term {term}"));
                    format!("entries {} to {}{term}", log.first, log.last)
                }
                None => "no entries".to_owned(),
            };
            let segments = if log.segments == 1 { "file" } else { "files" };
            let _ = writeln!(text, "log       {} {segments}, {} bytes, {entries}", log.segments, log.bytes);
        }
        None => text.push_str("log       not found or not readable\n"),
    }
    match &found.database {
        Some(database) => {
            let rows: u64 = database.rows.values().sum();
            let path = database.path.display();
            let applied = database.applied.index;
            let _ = write!(text, "database  {path}, {rows} rows, applied up to log entry {applied}");
            if let Some(revision) = database.revision {
                let _ = write!(text, ", revision {revision}, {} keys", database.keys);
            }
            text.push('\n');
        }
        None => text.push_str("database  not found or not readable\n"),
    }
    for note in &found.notes {
        let _ = writeln!(text, "note      {note}");
    }
    for damage in &found.damages {
        let _ = writeln!(text, "DAMAGED   {}: {}", damage.part.name(), damage);
    }
    if found.is_more {
        let _ = writeln!(text, "          and more; only the first {} are listed", found.damages.len());
    }
    if found.is_intact() {
        text.push_str("\nNo damage found.\n");
    } else {
        text.push_str("\nDo not start a member with this data. Nothing was changed. Possible repairs:\n");
    }
    for (number, Remedy { when, command, then }) in (1..).zip(found.remedies()) {
        let _ = writeln!(text, "\n{number}. If {when}:\n     {command}\n   {}", to_sentence(&then));
    }
    text
}

fn to_sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map_or_default(|first| first.to_uppercase().to_string());
    format!("{first}{}.", letters.as_str())
}

fn json_report(found: &VerifyReport) -> Value {
    let log = found.log.map(|log| {
        json!({
            "cluster": log.owner.map(|(cluster, _)| cluster.to_string()),
            "member": log.owner.map(|(_, member)| member.to_string()),
            "segments": log.segments, "bytes": log.bytes, "first": log.first, "last": log.last,
            "lastTerm": log.last_term, "commit": log.commit,
        })
    });
    let database = found.database.as_ref().map(|database| {
        json!({
            "path": database.path, "rows": database.rows, "appliedIndex": database.applied.index.0,
            "appliedTerm": database.applied.term.0, "revision": database.revision.map(|revision| revision.0),
            "keys": database.keys,
        })
    });
    let damage = |damage: &Damage| json!({ "part": damage.part.name(), "file": damage.file, "offset": damage.offset, "what": damage.what });
    let way = |way: Remedy| json!({ "when": way.when, "command": way.command, "then": way.then });
    json!({
        "folder": found.folder, "whole": found.is_intact(), "log": log, "database": database, "notes": found.notes,
        "damages": found.damages.iter().map(damage).collect::<Vec<_>>(), "more": found.is_more,
        "waysOut": found.remedies().into_iter().map(way).collect::<Vec<_>>(),
    })
}
