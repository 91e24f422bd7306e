//! `snapshot list`: the snapshots in a directory or a bucket, and how far the archive continues each. Works offline.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backup_store::Access;
use clap::Args;
use restore::RestorePoint;
use restore::format_time;
use wal_archive::Target;

use super::location::{list_backups, location_error, off_thread, open_location, warn_about_problems};
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::rows::Rows;
use crate::output::{Output, eprint_line};

const TITLES: [&str; 7] = ["history", "revision", "taken", "restorable until", "size", "problem", "snapshot"];

#[derive(Debug, Args)]
#[command(
    after_help = "It needs no secret key, and does not check the content of files: `snapshot status` does that for a \
                  snapshot, and a restore for all files that it uses.\n\nExample:\n  kvorumctl snapshot list s3://backups/prod"
)]
pub(crate) struct ListArgs {
    /// The --snapshot-dir or --archive-dir of the members: a directory, or s3://bucket/prefix.
    #[arg(value_name = "LOCATION")]
    location: PathBuf,
    /// Location of the archive, if it is not kept with the snapshots.
    #[arg(long, value_name = "LOCATION")]
    archive_dir: Option<PathBuf>,
}

impl ListArgs {
    pub(crate) async fn run(self, output: Output, environment: &BTreeMap<String, String>) -> CliResult {
        let access = Access::from_environment(environment);
        output.show(&Rows::new(TITLES, off_thread(move || self.collect_rows(&access)).await?))
    }

    fn collect_rows(&self, access: &Access) -> Result<Vec<[String; 7]>, CliError> {
        let location = open_location(&self.location, access)?;
        let mut backups = list_backups(location.clone())?;
        if let Some(archive) = &self.archive_dir {
            let snapshots = std::mem::replace(&mut backups, list_backups(open_location(archive, access)?)?);
            backups.add_snapshots_of(snapshots);
        }
        let points = backups.restore_points();
        warn_about_problems(&backups);
        if !points.is_empty()
            && let Err(error) = backups.plan(Target::End, None)
        {
            eprint_line(&format!("warning: a restore of the newest state would be refused: {error}"));
        }
        let mut others = location.list("").map_err(|error| location_error(&self.location, &error))?;
        others.retain(|file| is_database(&file.path) && points.iter().all(|point| point.path != file.path));
        others.sort_by(|one, other| one.path.cmp(&other.path));
        if others.is_empty() && points.is_empty() {
            eprint_line(&format!(
                "warning: {} has no snapshot, so nothing can be restored",
                self.location.display()
            ));
        }
        let other_rows = others.iter().map(|file| {
            ["", "", "", "", &go::format_size(file.bytes), "", &file.path.to_string_lossy()]
                .map(str::to_owned)
        });
        Ok(other_rows.chain(points.iter().map(point_row)).collect())
    }
}

fn is_database(path: &Path) -> bool {
    let name = path.to_string_lossy();
    Path::new(name.trim_end_matches(backup_store::ENCRYPTED_SUFFIX))
        .extension()
        .is_some_and(|end| end == "db")
}

fn point_row(point: &RestorePoint) -> [String; 7] {
    [
        point.history.map_or_default(|id| id.to_string()),
        point.revision.to_string(),
        format_time(point.seconds),
        point.restorable_until(),
        go::format_size(point.bytes),
        point.gap.map_or_default(|first| format!("the archive lacks entry {first}")),
        point.path.display().to_string(),
    ]
}
