//! The command line of `kvorum restore`. Its own options stand among the flags of a member.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use flags::Flag;
use flags::arguments::{Argument, split_arguments};
use flags::quotes::quotes_hint;
use restore::{BumpOptions, NO_CLOCK_NEEDS_BUMP, REVISION_BUMP_MAX};
use types::{Index, Revision};
use wal_archive::Target;

use crate::help::RESTORE_OPTIONS;

/// The options that choose the data, which a suggested command replaces.
const SOURCE_OPTIONS: [&str; 4] = ["archive-dir", "to-revision", "to-time", "to-index"];
/// Flags of a member whose values are relative to the operator's directory, and not to that of a systemd unit.
const PATH_FLAGS: [&str; 4] = ["data-dir", "wal-dir", "snapshot-dir", "config-file"];

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(super) struct RestoreOptions {
    pub(super) source: Option<PathBuf>,
    pub(super) archive: Option<PathBuf>,
    pub(super) target: Option<Target>,
    pub(super) identities: Vec<PathBuf>,
    pub(super) members: Option<String>,
    pub(super) token: Option<String>,
    pub(super) bump: BumpOptions,
    pub(super) allows_no_auth: bool,
    pub(super) skips_hash_check: bool,
    pub(super) is_dry_run: bool,
    pub(super) is_confirmed: bool,
    pub(super) moves_aside: bool,
    pub(super) put_back: Option<String>,
    pub(super) removes_old: bool,
    /// The flags of a member.
    pub(super) member_flags: Vec<String>,
    /// Those of them that say where the data is.
    pub(super) path_flags: Vec<String>,
    /// All words except those that choose the data.
    pub(super) repeated: Vec<String>,
}

pub(super) fn usage() -> String {
    let mut text = "usage: kvorum restore [SOURCE] [options] [flags of the member]\n       \
        kvorum restore --move-aside|--put-back=NAME|--remove-old [--yes] [flags of the member]\n\n\
        Replaces the data of a stopped member by a backup, and keeps the old data. Run the same command for every member.\n\
        SOURCE is a snapshot, - for standard input, an archive directory or s3://bucket/prefix. Default: the member's own backups.\n\
        The member's settings come from its flags, variables and --config-file, or from the systemd unit kvorum.service.\n\
        Run it as the member's user or as root. Exit status 0: done, 1: not done, 2: wrong usage.\n\n"
        .to_owned();
    for (name, value, help) in RESTORE_OPTIONS {
        let _ = writeln!(text, "  {}\n    {help}", format!("--{name} {value}").trim_end());
    }
    text
}

/// Makes a path independent of the current directory. A URL stays as it is.
pub(super) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).ok().filter(|_| !backup_store::is_url(path)).unwrap_or_else(|| path.to_owned())
}

impl RestoreOptions {
    /// `None` if the help is wanted.
    pub(super) fn parse(words: &[String]) -> Result<Option<Self>, String> {
        let takes_value = |name: &str| {
            RESTORE_OPTIONS.iter().any(|(known, value, _)| *known == name && !value.is_empty())
                || Flag::named(name).is_some_and(Flag::takes_value)
        };
        let mut options = Self::default();
        for Argument { words, name, value } in split_arguments(words, takes_value) {
            let word = &words[0];
            match name {
                Some("h" | "help") => return Ok(None),
                Some(name) if takes_value(name) && value.is_none() => {
                    return Err(format!("{word} needs a value"));
                }
                Some(name) => {
                    let text = value.unwrap_or_default();
                    // Before it is made absolute.
                    if PATH_FLAGS.contains(&name) || ["identity", "archive-dir", "put-back"].contains(&name) {
                        check_path(&format!("--{name}"), text)?;
                    }
                    options.set(name, value, words).map_err(|error| error + quotes_hint(text))?;
                }
                None if word.is_empty() => return Err("SOURCE is empty".to_owned()),
                None if options.source.is_none() => {
                    check_path("SOURCE", word)?;
                    options.source = Some(word.into());
                }
                None => return Err(format!("{word:?} would be a second SOURCE")),
            }
            if name.is_some_and(|name| !SOURCE_OPTIONS.contains(&name)) {
                options.repeated.extend_from_slice(words);
            }
        }
        let restores = options.source.is_some() || options.target.is_some() || options.is_dry_run;
        if [restores, options.moves_aside, options.put_back.is_some(), options.removes_old]
            .into_iter()
            .filter(|is_set| *is_set)
            .count()
            > 1
        {
            return Err(
                "--move-aside, --put-back and --remove-old exclude each other, SOURCE, a target and --dry-run".to_owned()
            );
        }
        if options.bump.no_clock && options.bump.revisions.is_none() {
            return Err(NO_CLOCK_NEEDS_BUMP.to_owned());
        }
        let reads_input =
            options.source.iter().chain(&options.identities).any(|path| is_standard_input(path));
        if reads_input && !options.is_confirmed && !options.is_dry_run {
            return Err("standard input is used for a file, and cannot also confirm the restore: add --yes"
                .to_owned());
        }
        Ok(Some(options))
    }

    /// A command with `option` for the same member.
    pub(super) fn command_with(&self, option: &str) -> String {
        let words = [option].into_iter().chain(self.path_flags.iter().map(String::as_str));
        format!("kvorum restore {}", words.map(stdx::shell_quote).collect::<Vec<_>>().join(" "))
    }

    fn set(&mut self, name: &str, value: Option<&str>, words: &[String]) -> Result<(), String> {
        let text = value.unwrap_or_default();
        let is_on =
            || value.map_or(Ok(true), str::parse).map_err(|_| format!("--{name} must be true or false"));
        let number =
            || text.parse::<u64>().map_err(|_| format!("--{name} must be a number, and not {text:?}"));
        match name {
            "yes" | "y" => self.is_confirmed = is_on()?,
            "dry-run" => self.is_dry_run = is_on()?,
            "skip-hash-check" => self.skips_hash_check = is_on()?,
            "move-aside" => self.moves_aside = is_on()?,
            "remove-old" => self.removes_old = is_on()?,
            // etcdutl needs it beside a bump, so operators are used to it.
            "mark-compacted" if is_on()? => {}
            "initial-cluster" | "initial-cluster-token" | "archive-dir" | "data-dir" if text.is_empty() => {
                return Err(format!("--{name} needs a value"));
            }
            "put-back" => {
                self.put_back =
                    Some(Path::new(text).file_name().unwrap_or_default().to_string_lossy().into_owned());
            }
            "identity" => self.identities.push(text.into()),
            "archive-dir" => self.archive = Some(text.into()),
            "initial-cluster" => self.members = Some(text.to_owned()),
            "initial-cluster-token" => self.token = Some(text.to_owned()),
            "bump-revision" if number()? > REVISION_BUMP_MAX => {
                return Err(format!("--{name} must be at most {REVISION_BUMP_MAX}"));
            }
            "bump-revision" => self.bump.revisions = Some(number()?),
            "no-clock" => self.bump.no_clock = is_on()?,
            "keep-leases" => self.bump.keeps_leases = is_on()?,
            "allow-no-auth" => self.allows_no_auth = is_on()?,
            "to-revision" | "to-index" | "to-time" if self.target.is_some() => {
                return Err("--to-revision, --to-time and --to-index exclude each other".to_owned());
            }
            "to-revision" => self.target = Some(Target::Revision(Revision(number()?))),
            "to-index" => self.target = Some(Target::Index(Index(number()?))),
            "to-time" => {
                self.target = Some(Target::Time(
                    restore::parse_time(text).map_err(|error| format!("--{name}: {error}"))?,
                ));
            }
            _ if PATH_FLAGS.contains(&name) => {
                let flag = format!("--{name}={}", absolute(text.as_ref()).display());
                self.path_flags.push(flag.clone());
                self.member_flags.push(flag);
            }
            // The default data directory follows from it.
            "name" => {
                self.path_flags.push(format!("--name={text}"));
                self.member_flags.extend_from_slice(words);
            }
            _ if Flag::named(name).is_some() => self.member_flags.extend_from_slice(words),
            _ => return Err(format!("{:?} is not a flag of restore or of a member", words[0])),
        }
        Ok(())
    }
}

fn check_path(setting: &str, path: &str) -> Result<(), String> {
    stdx::check_unquoted_path(setting, path).map_err(|error| error.to_string())
}

pub(super) fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-") || path == Path::new("/dev/stdin")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<RestoreOptions>, String> {
        RestoreOptions::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn suggested_commands_repeat_all_but_the_choice_of_data() {
        let options =
            parse("--name a /backup --to-revision 7 --data-dir /d --yes").expect("valid").expect("no help");
        assert_eq!(options.member_flags.join(" "), "--name a --data-dir=/d");
        assert_eq!(options.repeated.join(" "), "--name a --data-dir /d --yes");
        assert_eq!(
            (options.source, options.target),
            (Some("/backup".into()), Some(Target::Revision(Revision(7))))
        );
    }

    #[test]
    fn mistakes_are_named() {
        for (line, error) in [
            ("-", "add --yes"),
            (" --yes", "SOURCE is empty"),
            ("a b", "a second SOURCE"),
            ("a --remove-old", "exclude each other"),
            ("--remove-old --dry-run", "exclude each other"),
            ("a --move-aside", "exclude each other"),
            ("--move-aside --dry-run", "exclude each other"),
            ("--to-index=1 --to-revision=1", "exclude each other"),
            ("--to-time=noon", "expected a time"),
            ("--bump-revision=1e9", "must be a number"),
            ("--no-clock", "needs --bump-revision"),
            ("--initial-cluster=", "needs a value"),
            ("--force", "is not a flag"),
        ] {
            assert!(parse(line).is_err_and(|text| text.contains(error)), "{line}");
        }
    }
}
