//! The arguments of a restore, the copies of the files that they name, and the trial of a backup.

use std::path::Path;

use super::super::folders::digest;
use super::super::spec::flag_in;
use super::machine::Machine;
use super::relay::say;
use crate::error::{CliError, CliResult};

/// The options of `kvorum restore` whose value may be the next word.
const VALUE_OPTIONS: [&str; 9] = [
    "--identity",
    "--archive-dir",
    "--put-back",
    "--to-revision",
    "--to-time",
    "--to-index",
    "--bump-revision",
    "--initial-cluster",
    "--initial-cluster-token",
];
const PATH_OPTIONS: [&str; 2] = ["--identity=", "--archive-dir="];
/// A line of the report of `kvorum restore`.
const HAS_AUTHENTICATION: &str = "The backup has authentication.";

/// The words for `kvorum restore`. Each option has its value after `=`.
#[derive(Clone, Debug, Default)]
pub(super) struct RestoreWords(pub(super) Vec<String>);

impl RestoreWords {
    pub(super) fn parse(words: impl IntoIterator<Item = String>) -> Result<Self, CliError> {
        let (mut words, mut joined) = (words.into_iter(), Vec::new());
        while let Some(word) = words.next() {
            joined.push(if VALUE_OPTIONS.contains(&word.as_str()) {
                let value =
                    words.next().ok_or_else(|| CliError::bad_arguments(format!("{word} needs a value")))?;
                format!("{word}={value}")
            } else {
                word
            });
        }
        Ok(Self(joined))
    }

    /// Removes a flag, and tells whether it was there.
    pub(super) fn take(&mut self, flag: &str) -> bool {
        self.0.extract_if(.., |word| word == flag).count() > 0
    }

    pub(super) fn has(&self, prefix: &str) -> bool {
        self.0.iter().any(|word| word.starts_with(prefix))
    }

    pub(super) fn require_one_source(&self) -> CliResult {
        if self.0.iter().filter(|word| !word.starts_with('-')).count() == 1 {
            return Ok(());
        }
        Err(CliError::bad_arguments(
            "name one snapshot, folder of backups or bucket, the same for every machine",
        ))
    }

    /// Copies the files to a machine. Returns the words for that machine, and a digest of what they restore.
    pub(super) fn send(&self, machine: &Machine) -> Result<(Vec<String>, String), CliError> {
        let (mut words, mut identity) = (Vec::new(), Vec::new());
        let list = format!("--initial-cluster={}", machine.spec.flag("initial-cluster"));
        let needs_list = !self.has("--initial-cluster=") && !self.has("--put-back=");
        for (at, word) in self.0.iter().chain(needs_list.then_some(&list)).enumerate() {
            let Some((option, path)) = split_path(word).filter(|(_, path)| !path.starts_with("s3://")) else {
                words.push(word.clone());
                identity.push(word.trim_end_matches('/').to_owned());
                continue;
            };
            machine.connection.require_space(path)?;
            let copy =
                machine.connection.send(Path::new(path), &format!("input/{at}"))?.map_err(|reason| {
                    CliError::io(format!("cannot copy {path} to the machine of {}: {reason}", machine.name()))
                })?;
            let root = if machine.spec.image.is_some() { "" } else { &machine.connection.work };
            words.push(format!("{option}{root}/{copy}"));
            let sums = machine.step(&["digest_input", &at.to_string()], &[])?;
            identity.push(format!("{option}{}", sums.lines().last().unwrap_or_default()));
        }
        identity.sort_unstable();
        Ok((words, digest(identity.join("\n"))))
    }

    /// If the machines restore at different times, nothing may write to their source meanwhile.
    pub(super) fn require_idle_bucket(&self, machine: &Machine) -> CliResult {
        let running = machine.installed().filter(|_| machine.inspection.is_running);
        let all = [Some(&machine.spec.variables), running].into_iter().flatten();
        let mut written = all.flat_map(|own| ["archive-dir", "snapshot-dir"].map(|flag| flag_in(own, flag)));
        let is_source = |place: &&str| {
            let mut sources = self.0.iter().filter_map(|word| split_path(word));
            place.starts_with("s3://")
                && sources.any(|(_, path)| path.trim_end_matches('/') == place.trim_end_matches('/'))
        };
        written.find(is_source).map_or(Ok(()), |bucket| {
            Err(CliError::general(format!(
                "members write their backups to {bucket}, so machines that restore at different times would get different data. Name \
                 a new prefix in cluster.yaml, and stop all members. Or use admin/apply while all machines answer"
            )))
        })
    }
}

/// The option, which is empty for the source, and the path or the bucket.
fn split_path(word: &str) -> Option<(&str, &str)> {
    let option = PATH_OPTIONS.into_iter().find(|option| word.starts_with(option));
    option.or((!word.starts_with('-')).then_some("")).map(|option| word.split_at(option.len()))
}

impl Machine {
    /// Returns the report of the dry run.
    pub(super) fn test_backup(&self, words: &[String], variables: &[String]) -> Result<String, CliError> {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let reply = self.connection.step(&[&["run_restore", "--dry-run"], &words[..]].concat(), variables)?;
        let has_authentication = reply.output.contains(HAS_AUTHENTICATION);
        let report = reply.into_report().or_else(|report| {
            say(&report)?;
            Err(CliError::general(format!(
                "{} cannot restore this backup, and was not stopped. If a line above suggests an option, add it; for admin/apply, \
                 write it after `--`",
                self.name()
            )))
        })?;
        if !self.spec.is_protected() && !has_authentication {
            return Err(CliError::general(
                "the backup may have no users, so the restored cluster would serve other machines without a password. Set \
                 initial-root-password to true in cluster.yaml, or bind-address to 127.0.0.1",
            ));
        }
        Ok(report)
    }
}
