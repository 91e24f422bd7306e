//! `export` and `import`: copy some keys of both APIs out of a cluster or a backup, and back into a cluster that serves.
//!
//! Every source is first read and checked completely, which gives its [`content::Content`]. v3 keys wait in a temporary file. v2 nodes stay
//! in memory, as they do in a member. With the v2 bridge, v2's nodes are v3 keys, and are copied as such.

mod cluster;
mod content;
mod dump;
pub(crate) mod export;
mod format;
pub(crate) mod import;
mod report;
mod scope;
mod start_keys;
mod text_file;
mod v2_api;
mod v2_plan;
mod v2_tree;
mod v2_write;
mod v3_write;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use stdx::{Clock as _, SystemClock};

use crate::commands::maintenance::snapshot::source::SourceArgs;
use crate::error::{CliError, CliResult};
use crate::go;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// One of the two keyspaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Api {
    V2,
    V3,
}

// The flags that select keys, and the point in their history. A doc comment would become the help of the commands.
#[derive(Debug, Args)]
struct SelectionArgs {
    /// Only the keys with this prefix. For v2, its first slash is optional.
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Only the keys of this API. Default: both.
    #[arg(long, value_name = "API")]
    api: Option<Api>,
    /// The state at this revision, from the backup if one is named, and otherwise from the cluster's history; 0 means the latest.
    #[arg(long, default_value = "0", value_parser = go::parse_int, value_name = "REVISION")]
    rev: i64,
    /// User for v2, if it has its own users. Default: that of --user.
    #[arg(long, value_name = "NAME:PASSWORD")]
    v2_user: Option<String>,
    /// The members' --v2-bridge-prefix at the time of the backup, which a backup does not tell; '' if they had none. Default: that of
    /// the cluster.
    #[arg(long, value_name = "PREFIX")]
    v2_bridge_prefix: Option<String>,
    #[command(flatten)]
    backup: SourceArgs,
}

impl SelectionArgs {
    fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// The prefix of the bridge that the user has named.
    fn named_bridge(&self) -> Option<&[u8]> {
        self.v2_bridge_prefix.as_deref().map(str::as_bytes).filter(|prefix| !prefix.is_empty())
    }

    fn includes(&self, api: Api) -> bool {
        self.api.is_none_or(|only| only == api)
    }

    /// The revision of `--rev` or `--to-revision`, which mean the same.
    fn revision(&self) -> Result<Option<i64>, CliError> {
        match (self.rev, self.backup.to_revision) {
            (..=0, None) => Ok(None),
            (revision, None) => Ok(Some(revision)),
            (..=0, Some(revision @ 1..)) => Ok(Some(i64::try_from(revision).unwrap_or(i64::MAX))),
            (..=0, Some(_)) => Err(CliError::bad_arguments("--to-revision must be at least 1")),
            _ => Err(CliError::bad_arguments("--rev and --to-revision mean the same: give only one")),
        }
    }

    /// Refuses the flags that `source`, which is no backup, cannot honour.
    fn refuse_backup_flags(&self, source: &str) -> CliResult {
        match self.backup.backup_only_flag() {
            Some(flag) => Err(CliError::bad_arguments(format!(
                "{flag} does not work with {source}: name a directory or a bucket with backups"
            ))),
            None => Ok(()),
        }
    }

    /// The prefixes of the selected v3 keys, in order. None is inside another.
    fn v3_prefixes(&self, bridge: Option<&[u8]>) -> Vec<Bytes> {
        let own = self.includes(Api::V3).then(|| Bytes::copy_from_slice(self.prefix().as_bytes()));
        let bridged =
            bridge.filter(|_| self.includes(Api::V2)).map(|bridge| bridged_prefix(bridge, self.prefix()));
        outermost_prefixes(own.into_iter().chain(bridged).collect())
    }
}

/// What the paths begin with that a prefix selects in v2.
fn v2_prefix(prefix: &str) -> String {
    format!("/{}", prefix.strip_prefix('/').unwrap_or(prefix))
}

/// What the v3 keys begin with that the bridge shows with this prefix in v2.
fn bridged_prefix(bridge: &[u8], prefix: &str) -> Bytes {
    [bridge, prefix.strip_prefix('/').unwrap_or(prefix).as_bytes()].concat().into()
}

/// The keys that would mark the bridged directories above the keys with a prefix, outermost first.
fn markers_above(prefix: &Bytes, bridge: Option<&[u8]>) -> Vec<Bytes> {
    let Some(bridge) = bridge.filter(|bridge| prefix.starts_with(bridge)) else { return Vec::new() };
    let above = (bridge.len() + 1..prefix.len()).map(|length| prefix.slice(..length));
    above.filter(|key| key.ends_with(b"/")).collect()
}

/// The prefix of the keys that have both prefixes; `None` if no key can.
fn narrower_prefix<'a, T: AsRef<[u8]> + ?Sized>(one: &'a T, other: &'a T) -> Option<&'a T> {
    let begins = |long: &T, short: &T| long.as_ref().starts_with(short.as_ref());
    if begins(one, other) { Some(one) } else { begins(other, one).then_some(other) }
}

/// Sorts prefixes, and drops those that are inside another.
fn outermost_prefixes(mut prefixes: Vec<Bytes>) -> Vec<Bytes> {
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}

/// The longest prefix of both keys.
fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
}

/// The longest prefix of both keys that is empty or ends in a slash.
fn common_directory<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..common_prefix(one, other).iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}

/// The seconds until `expiration`, rounded up. `None` in its last second, because a write could arrive after it.
fn remaining_ttl(expiration: i64, now: i64) -> Option<i64> {
    let left = expiration.saturating_sub(now);
    (left > NANOS_PER_SECOND).then(|| (left - 1) / NANOS_PER_SECOND + 1)
}

/// Nanoseconds since 1970-01-01 UTC.
fn now() -> i64 {
    SystemClock.wall_ns()
}
