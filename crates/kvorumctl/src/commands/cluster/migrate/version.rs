//! `migrate --data-dir FOLDER --target-version X.Y`, as in etcdutl. etcd's database format differs between minor
//! versions. Kvorum has one format for all versions, so this only checks the arguments.

use std::path::Path;

use restore::{check_folder, is_own};
use stdx::chain;

use crate::failure::{Done, Failure};
use crate::output::print_line;

/// The supported minor versions of etcd 3.
const MINORS: std::ops::RangeInclusive<u32> = 4..=7;

pub(crate) fn judge(version: &str, folder: &Path) -> Done {
    let numbers =
        version.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    let Some((major, minor)): Option<(u32, u32)> = numbers else {
        let text = format!("wrong target version format, expected \"X.Y\", got {version:?}");
        return Err(Failure::error(text));
    };
    check_folder(folder).map_err(|error| Failure::error(chain(&error)))?;
    if !is_own(folder) {
        return Err(Failure::error(format!("there is no member data in {}", folder.display())));
    }
    if major != 3 || !MINORS.contains(&minor) {
        return Err(Failure::error(format!("target version {version:?} not supported")));
    }
    print_line(&format!(
        "nothing to do: the format of {} is the same for all supported versions",
        folder.display()
    ))
}
