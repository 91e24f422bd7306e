//! `snapshot restore`: creates the data directory of a member of a new cluster from a snapshot. Works offline.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use restore::{
    BackupSource, Origin, Progress, RecoveryError, ReplayReport, RestoreError, RestorePlan, RestoreReport,
    SourceError, check_data_dir, format_time_ns, is_kvorum_dir, restore_data_dir,
};
use stdx::error_chain;
use types::DEFAULT_MEMBER_NAME;

use super::location::off_thread;
use super::source::SourceArgs;
use crate::commands::maintenance::bump::{BumpArgs, member_setting, v2_notes};
use crate::commands::support::blocking::{run_with_progress_bar, warn_of_root_files};
use crate::commands::support::stream::input_path;
use crate::error::{CliError, CliResult, exit};
use crate::output::{eprint_line, etcdctl_compat, print_line};

const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";
const DEFAULT_TOKEN: &str = "etcd-cluster";
const DEFAULT_PEER_URLS: &str = "http://localhost:2380";

#[derive(Debug, Args)]
#[command(
    after_help = "Restore the same file on every member, each with its own name and URLs. They start as a new cluster.\n\
    `kvorum restore` takes all that from the member's configuration.\n\n\
    Example:\n  \
    kvorumctl snapshot restore backup.db --name a --data-dir /var/lib/kvorum/data \\\n      \
    --initial-cluster a=http://h1:2380,b=http://h2:2380 \\\n      \
    --initial-advertise-peer-urls http://h1:2380"
)]
pub(crate) struct RestoreArgs {
    /// Snapshot file, s3://bucket/key, or - for stdin. Given a directory or an S3 prefix, it restores the newest snapshot there, and replays the archive.
    #[arg(value_name = "[FILE]")]
    args: Vec<String>,
    /// Data directory to create; must be empty or not exist. Default: NAME.etcd.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "DIR")]
    data_dir: String,
    /// Directory for the log, such as one on another disk. Default: in the data directory.
    #[arg(long, default_value = "", hide_default_value = true, value_name = "DIR")]
    wal_dir: String,
    /// Name of this member. Default: default.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Names and peer URLs of all members of the new cluster. Default: one member with the default name and URL.
    #[arg(long, value_name = "NAME=URL,...")]
    initial_cluster: Option<String>,
    /// Token of the new cluster, the same on every member.
    #[arg(long, default_value = DEFAULT_TOKEN, value_name = "TOKEN")]
    initial_cluster_token: String,
    /// Peer URLs of this member.
    #[arg(long, default_value = DEFAULT_PEER_URLS, value_name = "URLS")]
    initial_advertise_peer_urls: String,
    /// Accepted for etcdutl; has no effect.
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
    #[command(flatten)]
    bump: BumpArgs,
    /// Test the restore in a temporary directory in $TMPDIR, which is then deleted, and print the revision and the time that it reaches.
    #[arg(long)]
    dry_run: bool,
    /// Accepted for etcdutl. The revisions before a jump always count as compacted.
    #[arg(long)]
    mark_compacted: bool,
    #[command(flatten)]
    source: SourceArgs,
}

impl RestoreArgs {
    pub(crate) async fn run(self, environment: &BTreeMap<String, String>) -> CliResult {
        let mut plan = self.build_plan(environment)?;
        let scratch = self.dry_run.then(scratch_dir).transpose()?;
        if let Some(scratch) = &scratch {
            (plan.data_dir, plan.wal_dir) = (scratch.path().join("data"), None);
        }
        if self.name.is_none()
            && self.initial_cluster.is_none()
            && belongs_to_larger_cluster(&plan.data_dir, environment)
        {
            return Err(CliError::general(format!(
                "{} belongs to one of several members in ETCD_INITIAL_CLUSTER, but this command would create a separate cluster of one \
                 member there. Use `kvorum restore`, which reads these variables, or add --name, --initial-cluster and \
                 --initial-advertise-peer-urls",
                plan.data_dir.display()
            )));
        }
        restore::create_data_dir_as_owner(&plan.data_dir).unwrap_or_else(warn_of_root_files);
        let (source, restored) = match (&self.source.from_data_dir, self.args.as_slice()) {
            (Some(dir), []) => (dir.clone(), self.restore_dir(dir, &plan).await?),
            (None, names @ ([] | [_])) => self.restore_backups(names.first(), &plan, environment).await?,
            _ => return Err(CliError::bad_arguments("snapshot restore requires exactly one argument")),
        };
        let v2_notes = v2_notes(&restored, plan.bump, environment);
        if self.dry_run {
            v2_notes.iter().map(String::as_str).for_each(eprint_line);
            return print_line(&format!("dry run: {}", restored.summary(&source)));
        }
        let name = source.display();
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
        let is_on = |value: &String| value.starts_with(['1', 't', 'T']);
        if plan.members.len() > 1 && environment.get("ETCD_FORCE_NEW_CLUSTER").is_some_and(is_on) {
            eprint_line(
                "warning: ETCD_FORCE_NEW_CLUSTER is set; remove it before you start the member, or it leaves the restored cluster",
            );
        }
        let notes = [plan.bump.describe(), v2_notes].concat();
        notes.iter().map(String::as_str).chain(restored.auth.warning()).for_each(eprint_line);
        if restored.alarms > 0 {
            eprint_line(
                "hint: the snapshot contains active alarms: see `alarm list`, and use `alarm disarm` when all members run",
            );
        }
        log_step("restored snapshot", &source, &plan);
        Ok(())
    }

    async fn restore_dir(&self, dir: &Path, plan: &RestorePlan) -> Result<RestoreReport, CliError> {
        if is_kvorum_dir(dir) {
            // A member that still runs could acknowledge writes that the new cluster lacks.
            check_data_dir(dir).map_err(|error| error_with_causes(&error))?;
        }
        if !self.dry_run {
            log_step("restoring snapshot", dir, plan);
        }
        let (dir, wal_dir, salvage, member) =
            (dir.to_owned(), self.source.from_wal_dir.clone(), self.source.salvage, plan.clone());
        let work = move || restore_data_dir(&dir, wal_dir.as_deref(), salvage, &member);
        let done = run_with_progress_bar(0, Progress::default(), work).await?.map_err(RecoveryError::from);
        done.map_err(|error| self.with_outcome(error_with_causes(&error), &error, plan))
    }

    /// Also returns the snapshot that was used.
    async fn restore_backups(
        &self,
        name: Option<&String>,
        plan: &RestorePlan,
        environment: &BTreeMap<String, String>,
    ) -> Result<(PathBuf, RestoreReport), CliError> {
        let (name, archive) = (name.map(input_path).transpose()?, self.source.archive_dir.clone());
        let (target, access) = (self.source.target(), self.source.identities.access(environment)?);
        let mut recovery = off_thread(move || {
            Ok(BackupSource::find(name, archive.as_deref(), target, access, eprint_line)?)
        })
        .await?;
        let (progress, member, dry_run) = (Progress::default(), plan.clone(), self.dry_run);
        let shared = progress.clone();
        let work = move || {
            let done = recovery.restore(&member, &shared, |path| {
                if !dry_run {
                    log_step("restoring snapshot", path, &member);
                }
            });
            (done, recovery)
        };
        let (done, recovery) = run_with_progress_bar(0, progress, work).await?;
        let restored = done.map_err(|error| {
            let details = recovery.alternatives(&error, "kvorumctl snapshot restore", &self.member_flags());
            self.with_outcome(CliError { details, ..error_with_causes(&error) }, &error, plan)
        })?;
        if let Some(warning) = restored.snapshot_warning() {
            eprint_line(warning);
        }
        Ok((recovery.snapshot().to_owned(), restored))
    }

    /// Adds what has become of the data directory.
    fn with_outcome(&self, mut failure: CliError, error: &RecoveryError, plan: &RestorePlan) -> CliError {
        let outcome = if self.dry_run {
            "the dry run has failed".to_owned()
        } else {
            format!("nothing was restored, {} is unchanged", plan.data_dir.display())
        };
        match error {
            RecoveryError::Restore(RestoreError::Source(SourceError::Stopped)) => {
                return CliError::new(exit::INTERRUPTED, format!("stopped: {outcome}"));
            }
            RecoveryError::Restore(RestoreError::Taken(_) | RestoreError::LogTaken(_)) => {
                failure.details.extend(restore::unfinished_restore(&plan.data_dir).map(|path| {
                    format!(
                        "another restore is running, or was killed; in that case, stop the member, delete {}, and repeat the \
                         restore before you start the member again",
                        path.display()
                    )
                }));
            }
            _ => failure.details.push(outcome),
        }
        failure
    }

    /// The given flags, except those that choose the data.
    fn member_flags(&self) -> Vec<String> {
        let values = [
            ("data-dir", &self.data_dir, ""),
            ("wal-dir", &self.wal_dir, ""),
            ("name", &self.name.clone().unwrap_or_default(), ""),
            ("initial-cluster", &self.initial_cluster.clone().unwrap_or_default(), ""),
            ("initial-cluster-token", &self.initial_cluster_token, DEFAULT_TOKEN),
            ("initial-advertise-peer-urls", &self.initial_advertise_peer_urls, DEFAULT_PEER_URLS),
        ];
        let values = values.into_iter().filter(|(_, value, default)| value != default);
        let switches = [
            ("mark-compacted", self.mark_compacted),
            ("skip-hash-check", self.source.skip_hash_check),
            ("dry-run", self.dry_run),
        ];
        values
            .map(|(name, value, _)| format!("--{name}={value}"))
            .chain(
                self.source.identities.identity.iter().map(|path| format!("--identity={}", path.display())),
            )
            .chain(self.bump.flags())
            .chain(switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| format!("--{name}")))
            .collect()
    }

    fn build_plan(&self, environment: &BTreeMap<String, String>) -> Result<RestorePlan, CliError> {
        let bump = self.bump.options(environment)?;
        if self.mark_compacted && !bump.jumps() {
            return Err(CliError::bad_arguments(
                "--mark-compacted excludes --bump-revision=0, which keeps the history",
            ));
        }
        let name = self.name.as_deref().unwrap_or(DEFAULT_MEMBER_NAME);
        let data_dir = match self.data_dir.as_str() {
            "" => PathBuf::from(format!("{name}.etcd")),
            dir => PathBuf::from(dir),
        };
        let wal_dir = Some(PathBuf::from(&self.wal_dir))
            .filter(|dir| !self.wal_dir.is_empty() && *dir != data_dir.join("member/wal"));
        let plan = RestorePlan::new(
            data_dir,
            name,
            self.initial_cluster.as_deref().unwrap_or(DEFAULT_CLUSTER),
            &self.initial_advertise_peer_urls,
            &self.initial_cluster_token,
        );
        let plan = plan.map_err(|error| error_with_causes(&error))?;
        Ok(RestorePlan { wal_dir, bump, skip_hash_check: self.source.skip_hash_check, ..plan })
    }
}

/// Whether a member that is started with these variables would use `data_dir`, and has peers.
fn belongs_to_larger_cluster(data_dir: &Path, environment: &BTreeMap<String, String>) -> bool {
    let setting = |name| member_setting(environment, name);
    // The directory itself may not exist yet.
    let resolve = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors().find_map(|dir| Some(dir.canonicalize().ok()?.join(path.strip_prefix(dir).ok()?)))
    };
    let default = format!("{}.etcd", setting("NAME").unwrap_or(DEFAULT_MEMBER_NAME));
    let pairs =
        setting("INITIAL_CLUSTER").unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
    let names: BTreeSet<_> = pairs.map(|(name, _)| name.trim()).collect();
    names.len() > 1 && resolve(setting("DATA_DIR").unwrap_or(&default).as_ref()) == resolve(data_dir)
}

/// Only for its owner, because it gets the decrypted data.
fn scratch_dir() -> Result<tempfile::TempDir, CliError> {
    let made = tempfile::Builder::new()
        .prefix("kvorum-dry-run-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir();
    made.map_err(|error| {
        CliError::io(format!("cannot create a temporary directory; set TMPDIR to another place: {error}"))
    })
}

/// Writes one of etcdutl's log lines.
fn log_step(message: &str, source: &Path, plan: &RestorePlan) {
    let wal_dir = plan.wal_dir.clone().unwrap_or_else(|| plan.data_dir.join("member/wal"));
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
    let when = replayed.wall_ns.and_then(format_time_ns);
    let end = if replayed.is_end { ", the end of the archive" } else { "" };
    match when {
        Some(when) => format!("replayed the archive up to log index {index}, archived at {when}{end}"),
        None => format!("the archive has nothing to replay after log index {index}{end}"),
    }
}

/// An error with its causes.
fn error_with_causes(error: &dyn std::error::Error) -> CliError {
    CliError::general(error_chain(error))
}
