//! `migrate --data-dir DIR --target-version X.Y`, as in etcdutl. etcd's database format differs between minor
//! versions. Kvorum has one format for all versions, so this only checks the arguments.

use std::path::Path;

use restore::{check_data_dir, is_kvorum_dir};
use stdx::error_chain;

use crate::error::{CliError, CliResult};
use crate::output::print_line;

/// The supported minor versions of etcd 3.
const SUPPORTED_MINORS: std::ops::RangeInclusive<u32> = 4..=7;

pub(crate) fn check_target_version(version: &str, dir: &Path) -> CliResult {
    let numbers =
        version.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    let Some((major, minor)): Option<(u32, u32)> = numbers else {
        let text = format!("wrong target version format, expected \"X.Y\", got {version:?}");
        return Err(CliError::general(text));
    };
    check_data_dir(dir).map_err(|error| CliError::general(error_chain(&error)))?;
    if !is_kvorum_dir(dir) {
        return Err(CliError::general(format!("there is no member data in {}", dir.display())));
    }
    if major != 3 || !SUPPORTED_MINORS.contains(&minor) {
        return Err(CliError::general(format!("target version {version:?} not supported")));
    }
    print_line(&format!(
        "nothing to do: the format of {} is the same for all supported versions",
        dir.display()
    ))
}
