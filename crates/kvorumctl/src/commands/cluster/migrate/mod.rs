//! `migrate`: copies a v2 tree into v3 keys and verifies the copy. It can be repeated until nothing is missing.
//!
//! The keys are those of `--v2-bridge-prefix`: the file `/a/b` becomes `PREFIX` + `a/b`. A directory that is empty or
//! has a TTL becomes the key of its path with a trailing slash. docs/COMPATIBILITY.md defines the mapping.
//!
//! INVARIANT: an existing key with a different value is only replaced with `--overwrite`, and only if it has not
//! changed since it was compared. The same holds for the deletion of a key that the source lacks, and `--delete`.
//! INVARIANT: the keys that the source's own bridge shows are never changed, because they are the source.
//! INVARIANT: the report says "verified" only if the copy equals the source.

mod copy;
mod report;
mod source;
pub(crate) mod version;

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use clap::Args;
use client::Client;
use types::v2::Path;

use crate::commands::support::signal::run_until_signal;
use crate::commands::support::v2_auth::V2Auth;
use crate::commands::support::v2_client::tree::TreeReader;
use crate::error::{CliError, CliResult, exit};
use crate::output::{line_text, print_line};
use crate::session::{self, Session};

use copy::{KeyDiff, Scope, V3Destination, Verification};
use report::MigrationReport;
use source::V3Entry;

/// The maximum number of keys that an error lists.
const LISTED_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvorumctl migrate --prefix=/v2/ --dry-run\n  kvorumctl migrate --prefix=/v2/\n  \
                  kvorumctl migrate --prefix=/v2/ --overwrite --keep-other-keys\n  \
                  kvorumctl --endpoints=old:2379 migrate --prefix=/v2/ --dest-endpoints=new:2379"
)]
#[allow(clippy::struct_excessive_bools, reason = "each is a separate flag")]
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
    /// Node to copy; can be repeated. From etcd, hidden nodes (_NAME) are copied only if named.
    #[arg(long = "path", default_value = "/", value_name = "PATH")]
    paths: Vec<String>,
    /// Replace existing keys that have another value.
    #[arg(long)]
    overwrite: bool,
    /// Delete the keys below the prefix that the source lacks, also those that v3 clients have written.
    #[arg(long)]
    delete: bool,
    /// Keep the keys below the prefix that the source lacks, and do not fail because of them.
    #[arg(long, conflicts_with = "delete")]
    keep_other_keys: bool,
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
        let target = session.copying_client(&target);
        let reader = TreeReader::new(session, self.v2_user(session).await.as_deref());
        let read_at = Instant::now();
        let tree = reader.read(&self.paths).await?;
        let entries = source::to_v3_entries(&tree.nodes, self.prefix.as_bytes());
        let paths = self.paths.iter().map(|path| Path::clean(path)).collect();
        let scope = Scope { prefix: self.prefix.clone(), paths, includes_hidden: tree.includes_hidden };
        let destination =
            V3Destination { client: &target, timeout: session.timeout(), scope, read_at, written };
        let diff = destination.diff_with_existing(&entries).await?;
        let mut report = MigrationReport::new(&tree, &self.prefix, &diff, self.delete);
        report.keeps_extra = self.keep_other_keys;
        drop(tree);
        self.check_source_stays_unchanged(session, &diff).await?;
        if self.dry_run {
            report.dry_run = true;
            self.print_dry_run(&diff, &report, session)?;
        }
        if !diff.conflicting.is_empty() && !self.overwrite {
            return Err(Self::conflict_error(&diff));
        }
        if self.dry_run {
            return self.check_copy(&report, diff.extra.iter().map(|(key, _)| key));
        }
        report.revision = destination.write_keys(&diff, self.delete).await.map_err(|mut failure| {
            failure.details.push(interrupted_message(written));
            failure
        })?;
        let Verification { extra, expired } = destination.verify_keys(&entries).await?;
        (report.compared, report.extra) = (entries.len() - expired.len(), extra.len());
        report.expired = expired;
        report.index_after = reader.current_index(self.paths.first().map_or("/", String::as_str)).await?;
        // The index also counts changes of other paths, and with the bridge the writes of this command.
        report.source_changed =
            report.index_after != report.index && !self.source_still_has(&reader, &entries).await?;
        session.show(&report)?;
        self.check_copy(&report, extra.iter())
    }

    /// Fails if the copy differs from the source, or would, in a way that the user has not accepted.
    fn check_copy<'a>(
        &self,
        report: &MigrationReport,
        extra: impl ExactSizeIterator<Item = &'a Bytes>,
    ) -> CliResult {
        if report.extra > 0 && !self.keep_other_keys {
            let mut details = list_keys("extra", extra);
            details.push(
                "hint: if v3 clients write below the prefix, add --keep-other-keys. Otherwise these keys are left from an earlier run, \
                 and --delete removes them. --dry-run lists all"
                    .to_owned(),
            );
            let count = report.extra;
            let error = if self.dry_run {
                CliError::general(format!("the copy would have {count} keys that the source lacks"))
            } else {
                CliError::general(format!(
                    "the nodes were copied, but the copy has {count} keys that the source lacks"
                ))
            };
            return Err(CliError { details, ..error });
        }
        if !report.non_utf8.is_empty() {
            return Err(CliError::general(
                "the copy differs from the source, because v2 returns only text: let the writers of the listed nodes put them into v3",
            ));
        }
        Ok(())
    }

    /// With the bridge, the source consists of v3 keys. Writing those back would delete the keys that v2 cannot show, and take
    /// keys away from their leases.
    async fn check_source_stays_unchanged(&self, session: &Session, diff: &KeyDiff<'_>) -> CliResult {
        if !self.dest_endpoints.is_empty() {
            return Ok(());
        }
        let (_, bridge) = V2Auth::fetch_with_bridge_prefix(&session.client, session.timeout()).await?;
        let Some(bridge) = bridge else { return Ok(()) };
        if !diff.changes(self.delete).iter().any(|change| change.key.starts_with(&bridge)) {
            return Ok(());
        }
        let hint = "hint: with the bridge, both APIs have the same keys, so you no longer need this command";
        Err(CliError {
            details: vec![hint.to_owned()],
            ..CliError::general(format!(
                "the copy would change its own source, because the v2 bridge shows the keys below {}; nothing was copied",
                line_text(&bridge)
            ))
        })
    }

    /// Whether a new listing of the source gives the same keys.
    async fn source_still_has(&self, reader: &TreeReader<'_>, copied: &[V3Entry]) -> Result<bool, CliError> {
        let tree = reader.read(&self.paths).await?;
        let now = source::to_v3_entries(&tree.nodes, self.prefix.as_bytes());
        Ok(now.len() == copied.len() && now.iter().zip(copied).all(|(now, old)| is_unchanged(now, old)))
    }

    fn print_dry_run(&self, diff: &KeyDiff<'_>, report: &MigrationReport, session: &Session) -> CliResult {
        let missing = diff.missing.iter().map(|entry| ("create", &entry.key));
        let conflicting = diff
            .conflicting
            .iter()
            .map(|(entry, _)| (if self.overwrite { "overwrite" } else { "exists" }, &entry.key));
        let extra = diff.extra.iter().map(|(key, _)| (if self.delete { "delete" } else { "extra" }, key));
        for (word, key) in missing.chain(conflicting).chain(extra) {
            print_line(&format!("{word} {}", line_text(key)))?;
        }
        session.show(report)
    }

    fn conflict_error(diff: &KeyDiff<'_>) -> CliError {
        let count = diff.conflicting.len();
        let text = format!("{count} keys exist with other values; nothing was copied");
        let mut details = list_keys("exists", diff.conflicting.iter().map(|(entry, _)| &entry.key));
        details.push("hint: use --overwrite to replace them, or another --prefix".to_owned());
        CliError { status: exit::ERROR, text: Some(text), details }
    }
}

/// A TTL that has grown was set again, so the copy of that key would expire too early.
fn is_unchanged(now: &V3Entry, old: &V3Entry) -> bool {
    now.key == old.key
        && now.value == old.value
        && now.ttl.is_some() == old.ttl.is_some()
        && now.ttl <= old.ttl
}

/// The lines of an error that name its first keys.
fn list_keys<'a>(word: &str, keys: impl ExactSizeIterator<Item = &'a Bytes>) -> Vec<String> {
    let rest = (keys.len() > LISTED_MAX).then(|| format!("and {} more", keys.len() - LISTED_MAX));
    keys.take(LISTED_MAX).map(|key| format!("{word}: {}", line_text(key))).chain(rest).collect()
}

/// A message about the incomplete copy.
fn interrupted_message(written: &AtomicUsize) -> String {
    let written = written.load(Ordering::Relaxed);
    format!("migrate stopped: {written} keys were written, the copy is incomplete; run it again to continue")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longer_ttl_is_a_change_of_the_source() {
        let entry = |ttl| V3Entry { key: "lock".into(), value: "holder".into(), ttl };
        let unchanged =
            [Some(4), Some(10), Some(3600), None].map(|now| is_unchanged(&entry(now), &entry(Some(10))));
        assert_eq!(unchanged, [true, true, false, false]);
    }
}
