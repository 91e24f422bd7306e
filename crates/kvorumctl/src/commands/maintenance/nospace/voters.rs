//! The sizes of the voters. Each of them can raise NOSPACE again, whichever has raised it now. A learner raises none.

use bytes::Bytes;
use client::{Client, ClientError};
use proto::etcdserverpb::{DefragmentRequest, RangeRequest, StatusRequest};
use types::QUOTA_ROOM_PERCENT;

use crate::commands::status::limits::{is_disk_low, quota_bytes};
use crate::commands::status::topology::locate_members_with_grace;
use crate::commands::support::metrics::fetch_metrics;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::eprint_line;
use crate::session::Session;

/// A voter that answers and has a leader.
pub(super) struct Voter {
    pub(super) name: String,
    client: Client,
    pub(super) size: u64,
    pub(super) quota: u64,
    pub(super) is_disk_low: bool,
    /// Why the last defragmentation has failed. It may succeed after a compaction, which leaves less to copy.
    pub(super) defrag_error: Option<CliError>,
}

/// Whether `bytes` leave so much of the quota that the alarm does not return at once.
pub(super) fn fits(bytes: u64, quota: u64) -> bool {
    u128::from(bytes) * 100 < u128::from(quota) * u128::from(QUOTA_ROOM_PERCENT)
}

/// The voters that can be checked, and the names of the others.
pub(super) async fn find_voters(session: &Session) -> Result<(Vec<Voter>, Vec<String>), CliError> {
    let (_, targets) = locate_members_with_grace(session, None).await?;
    let (mut voters, mut unchecked) = (Vec::new(), Vec::new());
    for target in targets.iter().filter(|target| !target.member.is_learner) {
        let name = target.name();
        let Some(status) = target.status.as_ref().ok().filter(|status| status.leader != 0) else {
            unchecked.push(name);
            continue;
        };
        let page = fetch_metrics(&session.client, &target.endpoint, session.timeout()).await;
        let metrics = page.as_ref().map(|(metrics, _)| metrics);
        let Some(quota) = quota_bytes(Some(status), metrics) else {
            unchecked.push(name);
            continue;
        };
        voters.push(Voter {
            name,
            client: session.client.for_endpoint(&target.endpoint),
            size: status.db_size.unsigned_abs(),
            quota: quota as u64,
            is_disk_low: metrics.is_some_and(is_disk_low),
            defrag_error: None,
        });
    }
    Ok((voters, unchecked))
}

impl Voter {
    pub(super) fn has_room(&self) -> bool {
        fits(self.size, self.quota)
    }

    pub(super) fn describe(&self) -> String {
        format!("{} uses {} of {}", self.name, go::format_size(self.size), go::format_size(self.quota))
    }

    /// Returns the space of compacted history, and measures the size again.
    pub(super) async fn defragment(&mut self, session: &Session) -> CliResult {
        eprint_line(&format!("{}: defragmenting", self.describe()));
        let sentence = format!("{}: {{}}", self.name);
        let failed = |error: ClientError| CliError::from(error).wrap_message(&sentence);
        // A follower may not have applied the compaction yet.
        self.client.call(revision_request(), session.timeout()).await.map_err(failed)?;
        let reply = self.client.call(DefragmentRequest {}, session.long_command_timeout()).await;
        let status = self.client.call(StatusRequest {}, session.timeout()).await.map_err(failed)?;
        self.size = status.db_size.unsigned_abs();
        let needs_compaction = !fits(status.db_size_in_use.unsigned_abs(), self.quota);
        self.defrag_error = match reply {
            Ok(_) => None,
            Err(error) if needs_compaction && error.to_string().contains("cannot defragment") => {
                Some(failed(error))
            }
            Err(error) => return Err(failed(error)),
        };
        Ok(())
    }
}

/// A cheap linearizable read, whose header has the current revision.
pub(super) fn revision_request() -> RangeRequest {
    RangeRequest { key: Bytes::from_static(b"health"), count_only: true, ..Default::default() }
}
