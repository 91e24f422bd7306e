//! The flags that decide what becomes of revisions and leases in a new data directory.

use std::collections::BTreeMap;

use clap::Args;
use restore::{BumpOptions, REVISION_BUMP_MAX, RestoreReport};

use crate::error::CliError;

#[derive(Debug, Args)]
pub(crate) struct BumpArgs {
    /// Make the revision and the index of v2 jump at least this far. With 0, they stay, and so does the history. Default: to a value from the clock.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=REVISION_BUMP_MAX))]
    bump_revision: Option<u64>,
    /// Jump by exactly --bump-revision, for v2 clients that keep the index and the term in 32 bits.
    #[arg(long)]
    no_clock: bool,
    /// Let clients renew the backup's leases. If later writes are lost, a lock can then have two holders.
    #[arg(long)]
    keep_leases: bool,
    /// The members' --max-level. Below 8, the revision jumps by a billion, without the clock. Default: ETCD_MAX_LEVEL.
    #[arg(long, value_name = "LEVEL")]
    max_level: Option<u32>,
}

/// The value that a member takes from these variables for the flag whose variable is `ETCD_` and `name`.
pub(super) fn member_setting<'a>(environment: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let values = ["ETCD", "KVORUM_DEFAULT"].map(|prefix| environment.get(&format!("{prefix}_{name}")));
    values.into_iter().flatten().find(|value| !value.is_empty()).map(String::as_str)
}

/// What the restore does to v2 clients, for a member that is started with these variables.
pub(super) fn v2_notes(
    restored: &RestoreReport,
    bump: BumpOptions,
    environment: &BTreeMap<String, String>,
) -> Vec<String> {
    let setting = |name| member_setting(environment, name);
    restored.v2_notes(bump, setting("V2_BRIDGE_PREFIX"), setting("INITIAL_ROOT_PASSWORD_FILE").is_some())
}

impl BumpArgs {
    pub(crate) fn options(&self, environment: &BTreeMap<String, String>) -> Result<BumpOptions, CliError> {
        if self.no_clock && self.bump_revision.is_none() {
            return Err(CliError::bad_arguments(restore::NO_CLOCK_NEEDS_BUMP));
        }
        let parse = |text: &str| {
            text.parse().map_err(|_| {
                CliError::bad_arguments(format!("ETCD_MAX_LEVEL must be a number, and not {text:?}"))
            })
        };
        let max_level = match self.max_level {
            None => member_setting(environment, "MAX_LEVEL").map(parse).transpose()?,
            given => given,
        };
        let max_level = max_level.filter(|level| *level > 0);
        Ok(BumpOptions {
            revisions: self.bump_revision,
            no_clock: self.no_clock,
            keeps_leases: self.keep_leases,
            max_level,
        })
    }

    /// Those that were given, for a suggested command.
    pub(crate) fn flags(&self) -> impl Iterator<Item = String> {
        [
            self.bump_revision.map(|bump| format!("--bump-revision={bump}")),
            self.no_clock.then(|| "--no-clock".to_owned()),
            self.keep_leases.then(|| "--keep-leases".to_owned()),
            self.max_level.map(|level| format!("--max-level={level}")),
        ]
        .into_iter()
        .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_holds_the_level_by_either_variable_of_a_member() {
        let arguments =
            BumpArgs { bump_revision: None, no_clock: false, keep_leases: false, max_level: None };
        for (own, default, expected) in
            [("7", "", Some(7)), ("", "7", Some(7)), ("0", "7", None), ("", "", None)]
        {
            let variables = [("ETCD_MAX_LEVEL", own), ("KVORUM_DEFAULT_MAX_LEVEL", default)];
            let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            assert_eq!(arguments.options(&environment).expect("valid").max_level, expected);
        }
    }
}
