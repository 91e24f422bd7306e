//! The numbers that clients remember, and what a client that has seen them notices of a new history.

use ::tests::cluster::Member;
use ::tests::revision_clock::ensure_jumped;
use ::tests::v2::V2Client;
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::WatchResponse;
use tonic::Streaming;

use crate::cluster::startup::TIMEOUT;
use crate::support::{next_change, open_watch};

/// A `--bump-revision` that is beyond the clock.
pub(crate) const LARGE_BUMP: u64 = 99_000_000_000_000;
/// With it, a `--bump-revision` is exact.
pub(crate) const NO_CLOCK: &str = "--no-clock";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Counters {
    pub(crate) cluster_id: u64,
    pub(crate) revision: u64,
    pub(crate) term: u64,
    pub(crate) v2_index: u64,
}

/// Writes the v2 node `/node`, and returns the numbers after that.
pub(crate) fn write_v2(member: &Member, value: &str) -> anyhow::Result<Counters> {
    let mut v2 = V2Client::new(&[member.address()], TIMEOUT);
    let v2_index = v2.request_with_retry("PUT", "/node", &[("value", value)])?.modified_index();
    let header = member.client()?.get_prefix("key")?.header.context("a header")?;
    let revision = header.revision.unsigned_abs();
    Ok(Counters { cluster_id: header.cluster_id, revision, term: header.raft_term, v2_index })
}

/// A watch that has seen the revision `seen` must be told to list again.
pub(crate) fn expect_compacted(watch: &mut Streaming<WatchResponse>, seen: u64) -> anyhow::Result<()> {
    let response = next_change(watch)?;
    let is_compacted = response.canceled && response.compact_revision.unsigned_abs() > seen;
    ensure!(is_compacted, "a watch after revision {seen} gets {response:?}");
    Ok(())
}

/// All numbers must be above those in `seen`, whose watches and v2 waits must fail. Returns them after a write to `/node`.
pub(crate) fn expect_new_history(member: &Member, seen: &[Counters]) -> anyhow::Result<Counters> {
    let mut v2 = V2Client::new(&[member.address()], TIMEOUT);
    let now = write_v2(member, "new history")?;
    for seen in seen {
        let has_risen = now.revision > seen.revision && now.v2_index > seen.v2_index && now.term > seen.term;
        ensure!(has_risen, "{now:?} follows {seen:?}");
        expect_compacted(&mut open_watch(member.address(), seen.revision as i64 + 1)?, seen.revision)?;
        let wait = v2.request("GET", &format!("/node?wait=true&waitIndex={}", seen.v2_index + 1), &[])?;
        ensure!(wait.error_code() == 401, "a wait after {seen:?} gets {wait:?}");
    }
    Ok(now)
}

/// Like [`expect_new_history`], and each number must be a value that the clock has had after `since`.
pub(crate) fn expect_jump(member: &Member, since: u64, seen: &[Counters]) -> anyhow::Result<Counters> {
    let now = expect_new_history(member, seen)?;
    for number in [now.revision, now.v2_index, now.term] {
        ensure_jumped(number, since).with_context(|| format!("{now:?}"))?;
    }
    Ok(now)
}
