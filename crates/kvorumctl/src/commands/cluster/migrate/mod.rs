//! `migrate`: copies a v2 tree into v3 keys and verifies the copy. It can be repeated until nothing is missing.
//!
//! The keys are those of `--v2-bridge-prefix`: the file `/a/b` becomes `PREFIX` + `a/b`. A directory that is empty or
//! has a TTL becomes the key of its path with a trailing slash. docs/COMPATIBILITY.md defines the mapping.
//!
//! INVARIANT: an existing key with a different value is only replaced with `--overwrite`, and only if it has not
//! changed since it was compared.

mod copy;
mod report;
mod source;
pub(crate) mod version;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use clap::Args;
use client::Client;

use crate::commands::support::signal::run_until_signal;
use crate::commands::support::v2_auth::V2Auth;
use crate::error::{CliError, CliResult, exit};
use crate::output::print_line;
use crate::session::{self, Session};

use copy::{KeyDiff, V3Destination};
use report::MigrationReport;

/// The maximum number of conflicting keys that are listed.
const LISTED_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvorumctl migrate --prefix=/v2/ --dry-run\n  kvorumctl migrate --prefix=/v2/\n  \
                  kvorumctl --endpoints=old:2379 migrate --prefix=/v2/ --dest-endpoints=new:2379"
)]
pub(crate) struct MigrateArgs {
    /// Prefix of the v3 keys: the node /a/b becomes PREFIX + a/b.
    #[arg(
        long,
        value_name = "PREFIX",
        required_unless_present = "target_version",
        default_value = "",
        hide_default_value = true
    )]
    prefix: String,
    /// Cluster to copy to. Default: the same cluster.
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    dest_endpoints: Vec<String>,
    /// Node to copy; can be repeated. Hidden nodes (_NAME) are copied only if named.
    #[arg(long = "path", default_value = "/", value_name = "PATH")]
    paths: Vec<String>,
    /// Replace existing keys that have another value.
    #[arg(long)]
    overwrite: bool,
    /// Show what would be copied, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// User for reading v2. Default: that of --user, unless v2 has its own users.
    #[arg(long, value_name = "NAME:PASSWORD")]
    v2_user: Option<String>,
    /// As in etcdutl: prepare a data directory for this version, such as 3.6.
    #[arg(long, value_name = "X.Y", requires = "data_dir", conflicts_with = "prefix")]
    target_version: Option<String>,
    /// Data directory of a stopped member.
    #[arg(long, value_name = "DIR", requires = "target_version")]
    data_dir: Option<PathBuf>,
    /// Accepted for etcdutl; has no effect.
    #[arg(long)]
    force: bool,
}

impl MigrateArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        if let (Some(version), Some(dir)) = (&self.target_version, &self.data_dir) {
            return version::check_target_version(version, dir);
        }
        let written = AtomicUsize::new(0);
        run_until_signal(Box::pin(self.copy_v2_keys(session, &written)), || interrupted_message(&written))
            .await
    }

    /// `NAME:PASSWORD` for reading v2. The own users of v2 would refuse those of v3, even where the guest may read.
    async fn v2_user(&self, session: &Session) -> Option<String> {
        let (None, Some(user)) = (&self.v2_user, &session.credentials) else { return self.v2_user.clone() };
        let follows_v3 = V2Auth::fetch(&session.client, session.timeout()).await == Ok(V2Auth::FollowsV3);
        follows_v3.then(|| format!("{}:{}", user.name, user.password))
    }

    async fn copy_v2_keys(&self, session: &Session, written: &AtomicUsize) -> CliResult {
        let target = if self.dest_endpoints.is_empty() {
            session.client.clone()
        } else {
            let endpoints = self.dest_endpoints.iter().map(String::as_str);
            Client::new(session::client_config(&session.globals, endpoints)?)
        };
        let user = self.v2_user(session).await;
        let user = user.as_deref();
        let read_at = Instant::now();
        let tree = source::read_tree(session, &self.paths, user).await?;
        let entries = source::to_v3_entries(&tree, self.prefix.as_bytes());
        let (client, timeout, prefix) = (&target, session.timeout(), self.prefix.clone());
        let destination = V3Destination { client, timeout, prefix, read_at, written };
        let diff = destination.diff_with_existing(&entries).await?;
        let mut report = MigrationReport::new(&tree, &self.prefix, &diff);
        if self.dry_run {
            return self.print_dry_run(&diff, report, session);
        }
        if !diff.conflicting.is_empty() && !self.overwrite {
            return Err(Self::conflict_error(&diff));
        }
        report.revision = destination.write_keys(&diff).await.map_err(|mut failure| {
            failure.details.push(interrupted_message(written));
            failure
        })?;
        report.verified = destination.verify_keys(&entries).await?;
        report.index_after = source::current_v2_index(session, &self.paths, user).await?;
        session.show(&report)
    }

    fn print_dry_run(&self, diff: &KeyDiff<'_>, mut report: MigrationReport, session: &Session) -> CliResult {
        let show = |word: &str, key: &[u8]| print_line(&format!("{word} {}", String::from_utf8_lossy(key)));
        for entry in &diff.missing {
            show("create", &entry.key)?;
        }
        for (entry, _) in &diff.conflicting {
            show(if self.overwrite { "overwrite" } else { "exists" }, &entry.key)?;
        }
        report.dry_run = true;
        session.show(&report)
    }

    fn conflict_error(diff: &KeyDiff<'_>) -> CliError {
        let count = diff.conflicting.len();
        let text = format!("{count} keys exist with other values; nothing was copied");
        let name = |key: &[u8]| format!("exists: {}", String::from_utf8_lossy(key));
        let mut details: Vec<String> =
            diff.conflicting.iter().take(LISTED_MAX).map(|(entry, _)| name(&entry.key)).collect();
        if count > LISTED_MAX {
            details.push(format!("and {} more", count - LISTED_MAX));
        }
        details.push("hint: use --overwrite to replace them, or another --prefix".to_owned());
        CliError { status: exit::ERROR, text: Some(text), details }
    }
}

/// A message about the incomplete copy.
fn interrupted_message(written: &AtomicUsize) -> String {
    let written = written.load(Ordering::Relaxed);
    format!("migrate stopped: {written} keys were written, the copy is incomplete; run it again to continue")
}
