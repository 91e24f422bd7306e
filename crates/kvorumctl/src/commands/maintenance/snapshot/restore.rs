//! `snapshot restore`: creates the data directory of a member of a new cluster from a snapshot. Works offline.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bucket::Access;
use chronicle::CursorError;
use clap::Args;
use restore::{
    ArchiveError, Backups, Origin, Progress, RecoveryTarget, ReplayReport, RestoreError, RestorePlan,
    SourceError, check_data_dir, is_kvorum_dir, restore_data_dir, restore_with_backups,
};
use stdx::error_chain;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::Revision;

use super::location::{
    IdentityArgs, choose_snapshot, list_backups, list_if_prefix, off_thread, open_location,
    warn_about_problems, warn_about_unused_archive,
};
use crate::commands::support::blocking::{fetch_snapshot, run_with_progress_bar};
use crate::error::{CliError, CliResult, exit};
use crate::output::{eprint_line, etcdctl_compat};

#[derive(Debug, Args)]
#[command(
    after_help = "Restore the same file on every member, each with its own name and URLs. They start as a new cluster.\n\n\
    Example:\n  \
    kvorumctl snapshot restore backup.db --name a --data-dir /var/lib/kvorum \\\n      \
    --initial-cluster a=http://h1:2380,b=http://h2:2380 \\\n      \
    --initial-advertise-peer-urls http://h1:2380"
)]
pub(crate) struct RestoreArgs {
    /// Snapshot file or s3://bucket/key. A prefix stands for its newest snapshot and its archive.
    #[arg(value_name = "[FILE]")]
    args: Vec<String>,
    /// Data folder to create; must be empty or not exist. Default: NAME.etcd.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FOLDER")]
    data_dir: String,
    /// Folder for the log, such as one on another disk. Default: in the data folder.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FOLDER")]
    wal_dir: String,
    /// Name of this member.
    #[arg(long, default_value = "default", value_name = "NAME")]
    name: String,
    /// Names and peer URLs of all members of the new cluster.
    #[arg(long, default_value = "default=http://localhost:2380", value_name = "NAME=URL,...")]
    initial_cluster: String,
    /// Token of the new cluster, the same on every member.
    #[arg(long, default_value = "etcd-cluster", value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Peer URLs of this member.
    #[arg(long, default_value = "http://localhost:2380", value_name = "URLS")]
    initial_advertise_peer_urls: String,
    /// Accept an etcd file without a checksum, such as a copy of member/snap/db.
    #[arg(long)]
    skip_hash_check: bool,
    /// Accepted for etcdutl; has no effect.
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
    /// Raise the revision by this much, so that it is beyond all that clients have seen.
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Replay the archive that a member wrote with its own --archive-dir on top of the snapshot. Without FILE, begin with
    /// the newest suitable snapshot there. It can be s3://bucket/prefix.
    #[arg(long, value_name = "FOLDER", conflicts_with = "from_data_dir")]
    archive_dir: Option<PathBuf>,
    /// Replay the archive up to this revision.
    #[arg(long, value_name = "N", conflicts_with_all = ["to_time", "from_data_dir"])]
    to_revision: Option<u64>,
    /// Replay the archive up to this time, such as 2026-11-22T04:30:00Z. The last second before it may be missing.
    #[arg(long, value_name = "TIME", conflicts_with = "from_data_dir", value_parser = parse_time)]
    to_time: Option<i64>,
    /// Restore from the data folder of a stopped member, of Kvorum or etcd, instead of a snapshot. Includes v2 data.
    #[arg(long, value_name = "FOLDER")]
    from_data_dir: Option<PathBuf>,
    /// Folder of the log, if it is not in that data folder.
    #[arg(long, value_name = "FOLDER", requires = "from_data_dir")]
    from_wal_dir: Option<PathBuf>,
    /// Restore from a Kvorum folder with a damaged log: keep what is before the damage, lose the rest.
    #[arg(long, requires = "from_data_dir")]
    salvage: bool,
    /// Mark all revisions before the raised one as compacted, so that watches start again. Needs --bump-revision.
    #[arg(long)]
    mark_compacted: bool,
    #[command(flatten)]
    identities: IdentityArgs,
}

impl RestoreArgs {
    pub(crate) async fn run(self, environment: &BTreeMap<String, String>) -> CliResult {
        let plan = self.build_plan()?;
        let (goal, access) = (self.recovery_target(), self.identities.access(environment)?);
        let progress = Progress::default();
        let (name, (done, plan)) = match (self.from_data_dir, self.args.as_slice()) {
            (Some(dir), []) => {
                if is_kvorum_dir(&dir) {
                    // A member that still runs could acknowledge writes that the new cluster lacks.
                    check_data_dir(&dir).map_err(|error| error_with_causes(&error))?;
                }
                log_step("restoring snapshot", &dir, &plan);
                let (name, wal_dir) = (dir.display().to_string(), self.from_wal_dir);
                let salvage = self.salvage;
                let work = move || (restore_data_dir(&dir, wal_dir.as_deref(), salvage, &plan), plan);
                (name, run_with_progress_bar(0, progress, work).await?)
            }
            (None, names @ ([] | [_])) => {
                let (name, archive, keys) =
                    (names.first().map(PathBuf::from), self.archive_dir, access.clone());
                let (path, mut backups) =
                    off_thread(move || find_sources(name, archive.as_deref(), goal, &keys)).await?;
                if bucket::is_url(&path) {
                    plan.check_targets().map_err(|error| error_with_causes(&error))?;
                }
                // Unlike /tmp, the disk of the data directory is known to be large and writable.
                let temp_dir = plan.data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
                let mut source = fetch_snapshot(path.clone(), access, temp_dir.to_owned(), &progress).await?;
                log_step("restoring snapshot", &path, &plan);
                // The file is read for its checksum, for its keys, and for its values.
                let bytes = progress.read_bytes() + 3 * source.size_bytes();
                let work = move || {
                    let done = restore_with_backups(&mut source, backups.as_mut().zip(Some(goal)), &plan);
                    backups.inspect(warn_about_problems);
                    (done, plan)
                };
                (path.display().to_string(), run_with_progress_bar(bytes, progress, work).await?)
            }
            _ => return Err(CliError::bad_arguments("snapshot restore requires exactly one argument")),
        };
        let restored = done.map_err(|error| match &error {
            RestoreError::Source(SourceError::Stopped) => {
                let text = format!("stopped: nothing was restored, {} is unchanged", plan.data_dir.display());
                CliError::new(exit::INTERRUPTED, text)
            }
            RestoreError::Taken(_) | RestoreError::LogTaken(_) => error_with_causes(&error),
            error => {
                let mut failure = error_with_causes(error);
                if let RestoreError::Archive(ArchiveError::Walk(CursorError::Gap {
                    from, cause: None, ..
                })) = error
                {
                    failure.details.push(format!(
                        "the missing file is log-MEMBER-{:016x}-*, or one that begins before it",
                        from.0
                    ));
                }
                failure
                    .details
                    .push(format!("nothing was restored, {} is unchanged", plan.data_dir.display()));
                failure
            }
        })?;
        let origin = match restored.origin {
            Origin::Kvorum(head) | Origin::Replayed(head, _) => {
                format!("a snapshot of cluster {}", head.cluster)
            }
            Origin::Etcd(_) => "etcd data".to_owned(),
            Origin::Stopped(Some(cluster), _) => format!("a member of cluster {cluster}"),
            Origin::Stopped(None, _) => "a member without its log".to_owned(),
        };
        let index = match restored.origin {
            Origin::Replayed(head, _) => head.id.index,
            other => other.position().index,
        };
        eprint_line(&format!(
            "restored {name} ({origin} at log index {index}) to {}: member {} of the new cluster {}, revision {}",
            plan.data_dir.display(),
            plan.member,
            plan.cluster,
            restored.revision,
        ));
        if let Origin::Replayed(_, replayed) = restored.origin {
            eprint_line(&replay_summary(replayed));
        }
        if restored.alarms > 0 {
            eprint_line(
                "hint: the snapshot contains active alarms: see `alarm list`, and use `alarm disarm` when all members run",
            );
        }
        log_step("restored snapshot", Path::new(&name), &plan);
        Ok(())
    }

    fn recovery_target(&self) -> RecoveryTarget {
        match (self.to_revision, self.to_time) {
            (Some(revision), _) => RecoveryTarget::Revision(Revision(revision)),
            (None, Some(time)) => RecoveryTarget::Time(time),
            (None, None) => RecoveryTarget::End,
        }
    }

    fn build_plan(&self) -> Result<RestorePlan, CliError> {
        let missing = match (self.bump_revision, self.mark_compacted) {
            (Some(0), _) => return Err(CliError::bad_arguments("--bump-revision has to be greater than 0")),
            (Some(_), false) => Some("mark-compacted"),
            (None, true) => Some("bump-revision"),
            (Some(_), true) | (None, false) => None,
        };
        if let Some(missing) = missing {
            return Err(CliError::general(format!(
                "if any flags in the group [bump-revision mark-compacted] are set they must all be set; missing [{missing}]"
            )));
        }
        let data_dir = match self.data_dir.as_str() {
            "" => PathBuf::from(format!("{}.etcd", self.name)),
            dir => PathBuf::from(dir),
        };
        let log = Some(PathBuf::from(&self.wal_dir))
            .filter(|log| !self.wal_dir.is_empty() && *log != data_dir.join("member/wal"));
        let plan = RestorePlan::new(
            data_dir,
            &self.name,
            &self.initial_cluster,
            &self.initial_advertise_peer_urls,
            &self.initial_cluster_token,
        );
        let plan = plan.map_err(|error| error_with_causes(&error))?;
        Ok(RestorePlan { log, leap: self.bump_revision, skip_hash_check: self.skip_hash_check, ..plan })
    }
}

/// The snapshot to begin with, and the archive to replay on it.
fn find_sources(
    name: Option<PathBuf>,
    archive: Option<&Path>,
    goal: RecoveryTarget,
    access: &Access,
) -> Result<(PathBuf, Option<Backups>), CliError> {
    let list = |path| {
        open_location(path, access).and_then(|location| Ok((location.clone(), list_backups(location)?)))
    };
    let archive = archive.map(list).transpose()?;
    let prefix = match &name {
        Some(name) if archive.is_some() && name.is_dir() => Some(list(name)?),
        Some(name) => list_if_prefix(name, access)?,
        None => None,
    };
    let (location, mut backups) = match (name, prefix, archive) {
        (_, Some((location, snapshots)), Some((_, mut backups))) => {
            backups.add_snapshots_of(snapshots);
            (location, backups)
        }
        (_, Some(only), None) | (None, None, Some(only)) => only,
        (Some(_), None, None) if goal != RecoveryTarget::End => {
            return Err(CliError::bad_arguments("--to-revision and --to-time need --archive-dir"));
        }
        (Some(name), None, None) => {
            warn_about_unused_archive(&name, access);
            return Ok((name, None));
        }
        (Some(name), None, Some((_, backups))) => return Ok((name, Some(backups))),
        (None, None, None) => {
            return Err(CliError::bad_arguments("snapshot restore requires exactly one argument"));
        }
    };
    Ok((choose_snapshot(&location, &mut backups, goal)?, Some(backups).filter(Backups::has_snapshots)))
}

/// Writes one of etcdutl's log lines.
fn log_step(message: &str, source: &Path, plan: &RestorePlan) {
    let wal_dir = plan.log.clone().unwrap_or_else(|| plan.data_dir.join("member/wal"));
    let snap = plan.data_dir.join("member/snap");
    let [source, wal_dir, data, snap] = [source, &wal_dir, &plan.data_dir, &snap].map(Path::to_string_lossy);
    etcdctl_compat::log_etcdutl_line(
        message,
        &[("path", &source), ("wal-dir", &wal_dir), ("data-dir", &data), ("snap-dir", &snap)],
    );
}

/// Describes how far the archive was replayed.
fn replay_summary(replayed: ReplayReport) -> String {
    let index = replayed.position.index;
    let when = replayed.wall_ns.and_then(|at| OffsetDateTime::from_unix_timestamp_nanos(at.into()).ok());
    let when = when.and_then(|at| at.format(&Rfc3339).ok());
    let end = if replayed.is_end { ", the end of the archive" } else { "" };
    match when {
        Some(when) => format!("replayed the archive up to log index {index}, archived at {when}{end}"),
        None => format!("the archive has nothing to replay after log index {index}"),
    }
}

/// Parses a time into nanoseconds since 1970-01-01 UTC.
fn parse_time(text: &str) -> Result<i64, String> {
    // `date +%z` and many logs have no colon in the offset.
    let with_colon = || {
        let (start, minutes) = text.split_at_checked(text.len().saturating_sub(2)).unwrap_or_default();
        format!("{start}:{minutes}")
    };
    let time = OffsetDateTime::parse(text, &Rfc3339)
        .or_else(|_| OffsetDateTime::parse(&with_colon(), &Rfc3339))
        .map_err(|_| "expected a time such as 2026-11-22T04:30:00Z".to_owned())?;
    i64::try_from(time.unix_timestamp_nanos()).map_err(|_| "the time is out of range".to_owned())
}

/// An error with its causes.
fn error_with_causes(error: &dyn std::error::Error) -> CliError {
    CliError::general(error_chain(error))
}
