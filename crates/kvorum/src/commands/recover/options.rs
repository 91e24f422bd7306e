//! The command line of `kvorum recover`.

use std::fmt::Write as _;
use std::path::PathBuf;

use flags::arguments::{Argument, split_arguments};
use flags::quotes::quotes_hint;
use restore::{NO_CLOCK_NEEDS_BUMP, REVISION_BUMP_MAX};

use crate::commands::verify::data_dir_variable;
use crate::help::RECOVER_OPTIONS;

#[derive(Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(super) struct RecoverOptions {
    pub(super) data_dir: PathBuf,
    pub(super) lost: Vec<String>,
    pub(super) revision_bump: Option<u64>,
    pub(super) no_clock: bool,
    pub(super) keeps_leases: bool,
    pub(super) rejoins: bool,
    pub(super) keeps: bool,
    pub(super) is_dry_run: bool,
    pub(super) is_confirmed: bool,
}

pub(super) fn usage() -> String {
    let mut text = "usage: kvorum recover [--data-dir DIR] --lost=NAME,... [--dry-run] [--yes]\n       \
        kvorum recover [--data-dir DIR] --rejoin|--keep [--dry-run] [--yes]\n\n\
        Recovers a cluster whose quorum is lost for good. First try to start the missing members, which loses nothing.\n\
        Run it beside a surviving member, as that member's user or as root. Exit status 0: done, 1: not done, 2: wrong usage.\n\n"
        .to_owned();
    for (name, value, help) in RECOVER_OPTIONS {
        let _ = writeln!(text, "  {}\n    {help}", format!("--{name} {value}").trim_end());
    }
    text
}

impl RecoverOptions {
    /// The jump, if it is made without the clock.
    pub(super) fn exact_bump(&self) -> Option<u64> {
        self.revision_bump.filter(|_| self.no_clock)
    }

    /// `None` if the help is wanted.
    pub(super) fn parse(words: &[String], environment: &[(String, String)]) -> Result<Option<Self>, String> {
        let takes_value =
            |name: &str| RECOVER_OPTIONS.iter().any(|(known, value, _)| *known == name && !value.is_empty());
        let (mut options, mut dir) = (Self::default(), data_dir_variable(environment));
        for Argument { words, name, value } in split_arguments(words, takes_value) {
            let (word, hint) = (&words[0], quotes_hint(value.unwrap_or_default()));
            let is_on = || {
                value
                    .map_or(Ok(true), str::parse)
                    .map_err(|_| format!("{word:?} must be true or false{hint}"))
            };
            match (name, value) {
                (Some("h" | "help"), _) => return Ok(None),
                (Some(name), None) if takes_value(name) => return Err(format!("{word} needs a value")),
                (Some("data-dir"), _) => dir = value,
                (Some("lost"), Some(names)) => {
                    options.lost.extend(
                        names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned),
                    );
                }
                (Some("bump-revision"), Some(number)) => {
                    let bump = number.parse().ok().filter(|bump| (1..=REVISION_BUMP_MAX).contains(bump));
                    options.revision_bump = Some(bump.ok_or_else(|| {
                        format!("--bump-revision must be a number from 1 to {REVISION_BUMP_MAX}{hint}")
                    })?);
                }
                (Some("no-clock"), _) => options.no_clock = is_on()?,
                (Some("keep-leases"), _) => options.keeps_leases = is_on()?,
                (Some("rejoin"), _) => options.rejoins = is_on()?,
                (Some("keep"), _) => options.keeps = is_on()?,
                (Some("dry-run"), _) => options.is_dry_run = is_on()?,
                (Some("yes" | "y"), _) => options.is_confirmed = is_on()?,
                _ => return Err(format!("{word:?} is not a flag of recover")),
            }
        }
        stdx::check_unquoted_path("--data-dir", dir.unwrap_or_default())
            .map_err(|error| error.to_string())?;
        options.data_dir = dir
            .filter(|dir| !dir.is_empty())
            .ok_or("--data-dir must name the member's data directory")?
            .into();
        let has_recovery_flags =
            !options.lost.is_empty() || options.keeps_leases || options.revision_bump.is_some();
        if options.no_clock && options.revision_bump.is_none() {
            return Err(NO_CLOCK_NEEDS_BUMP.to_owned());
        } else if options.rejoins && has_recovery_flags {
            return Err("--rejoin excludes --lost, --bump-revision and --keep-leases".to_owned());
        } else if options.keeps && (options.rejoins || has_recovery_flags) {
            return Err("--keep excludes --rejoin, --lost, --bump-revision and --keep-leases".to_owned());
        } else if !options.rejoins && !options.keeps && options.lost.is_empty() {
            return Err("--lost must name the members that are lost".to_owned());
        }
        Ok(Some(options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<RecoverOptions>, String> {
        let words: Vec<_> = line.split('|').map(str::to_owned).collect();
        RecoverOptions::parse(&words, &[("ETCD_DATA_DIR".to_owned(), "d".to_owned())])
    }

    #[test]
    fn lost_names_may_be_repeated_and_spaced() {
        let options = parse("--lost|a, b,|-lost=c|--yes=false|--dry-run").expect("valid").expect("no help");
        assert_eq!(options.lost, ["a", "b", "c"]);
        assert_eq!((options.is_confirmed, options.is_dry_run, options.revision_bump), (false, true, None));
    }

    #[test]
    fn mistakes_are_named() {
        for (line, error) in [
            ("--yes", "--lost must name"),
            ("--lost", "--lost needs a value"),
            ("--lost=a|b", "\"b\" is not a flag"),
            ("--lost=a|--yes=no", "must be true or false"),
            ("--lost=a|--bump-revision=0", "from 1 to"),
            ("--lost=a|--no-clock", "needs --bump-revision"),
            ("--lost=a|--data-dir=", "--data-dir must name"),
            ("--lost=a|--rejoin", "--rejoin excludes"),
        ] {
            assert!(parse(line).is_err_and(|text| text.contains(error)), "{line}");
        }
    }
}
