//! `backup`: copies the data directory of a Kvorum member or of a stopped etcd, like etcdutl 3.5 and the v2 client. The
//! copy is a new single-member cluster, so it can never be mistaken for the old member.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use restore::{Progress, RestoreError, RestorePlan, data_dir_owner, is_kvorum_dir, restore_data_dir};
use stdx::error_chain;
use types::DEFAULT_MEMBER_NAME;

use crate::commands::support::blocking::{run_with_progress_bar, warn_of_root_files};
use crate::error::{CliError, CliResult};
use crate::output::eprint_line;

const DEFAULT_PEER_URL: &str = "http://localhost:2380";

#[derive(Debug, Args)]
#[command(
    after_help = "A Kvorum member may keep running; etcd must be stopped. The copy is a new cluster with only this member: start it \
                  with --data-dir DIR, then add the others. It has only what this member has received, so use `snapshot save` \
                  for a backup that is sure to have every acknowledged write.\n\nExample:\n  kvorumctl backup \
                  --data-dir /var/lib/kvorum --backup-dir /backup/kvorum"
)]
pub(crate) struct BackupArgs {
    /// Data directory of the member.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "DIR")]
    data_dir: String,
    /// Directory of the log, if it is not in the data directory.
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Directory for the copy; must be empty or not exist.
    #[arg(long = "backup-dir", default_value = "", hide_default_value = true, value_name = "DIR")]
    target: String,
    /// Directory for the log of the copy. Default: in the copy.
    #[arg(long = "backup-wal-dir", default_value = "", hide_default_value = true, value_name = "DIR")]
    target_log: String,
    /// Accepted for etcdutl: v3 keys are always copied.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    with_v3: Option<String>,
    #[command(flatten)]
    bump: super::bump::BumpArgs,
}

impl BackupArgs {
    pub(crate) async fn run(self, environment: &BTreeMap<String, String>) -> CliResult {
        for (name, value) in [("data-dir", &self.data_dir), ("backup-dir", &self.target)] {
            if value.is_empty() {
                return Err(CliError::bad_arguments(format!("backup requires --{name}")));
            }
        }
        let (source, target) = (PathBuf::from(&self.data_dir), PathBuf::from(&self.target));
        let target_wal = Some(PathBuf::from(&self.target_log))
            .filter(|log| !self.target_log.is_empty() && *log != target.join("member/wal"));
        let mut bump = self.bump.options(environment)?;
        // The version that has written the original must be able to start on the copy.
        bump.max_level = bump.max_level.or(restore::data_dir_format(&source));
        let wal_dir = self.wal_dir;
        restore::create_data_dir_as_owner(&target).unwrap_or_else(warn_of_root_files);
        let done = run_with_progress_bar(0, Progress::default(), move || {
            let (name, urls) = member_name_and_peer_urls(&source, wal_dir.as_deref())?;
            let initial_cluster: Vec<String> = urls.iter().map(|url| format!("{name}={url}")).collect();
            let (initial_cluster, urls) = (initial_cluster.join(","), urls.join(","));
            let plan = RestorePlan::new(target.clone(), &name, &initial_cluster, &urls, "backup")
                .map_err(|error| CliError::general(error_chain(&error)))?;
            let plan = RestorePlan { wal_dir: target_wal, bump, ..plan };
            let restored = restore_data_dir(&source, wal_dir.as_deref(), false, &plan).map_err(|error| {
                let mut failure = restore_error(&error);
                if !matches!(error, RestoreError::Taken(_) | RestoreError::LogTaken(_)) {
                    failure.details.push(format!("nothing was backed up, {} is unchanged", target.display()));
                }
                failure
            })?;
            Ok::<_, CliError>((source, target, name, restored))
        });
        let (source, target, name, restored) = done.await??;
        eprint_line(&format!(
            "backed up {} at index {} to {}: member {name} of a new single-member cluster, revision {}",
            source.display(),
            restored.origin.position().index,
            target.display(),
            restored.revision,
        ));
        let notes = [bump.describe(), super::bump::v2_notes(&restored, bump, environment)].concat();
        notes.iter().map(String::as_str).for_each(eprint_line);
        Ok(())
    }
}

/// The name and peer URLs of the member that owns the directory.
fn member_name_and_peer_urls(dir: &Path, log: Option<&Path>) -> Result<(String, Vec<String>), CliError> {
    let member = if is_kvorum_dir(dir) {
        data_dir_owner(dir, log).map_err(|error| restore_error(&error))?
    } else {
        None
    };
    Ok(match member {
        Some(member) if member.is_started() => (member.name, member.peer_urls),
        Some(member) => (DEFAULT_MEMBER_NAME.to_owned(), member.peer_urls),
        None => (DEFAULT_MEMBER_NAME.to_owned(), vec![DEFAULT_PEER_URL.to_owned()]),
    })
}

fn restore_error(error: &RestoreError) -> CliError {
    CliError::general(error_chain(error))
}
