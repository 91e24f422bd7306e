//! `alarm resolve`: frees space, and disarms NOSPACE.
//!
//! An alarm stays after its cause is gone. So the command measures the voters, and takes each of these steps only if one still
//! lacks room: a defragmentation, a compaction, and a second compaction for the names of the keys that were deleted last. It keeps
//! no state, so it can be stopped and repeated at any time.
//!
//! INVARIANT: history is deleted only during NOSPACE, with consent, and if a defragmentation has not made room.
//! INVARIANT: no other alarm is disarmed.

mod voters;

use bytes::Bytes;
use clap::Args;
use client::ClientError;
use indicatif::ProgressBar;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest};
use serde_json::{Value, json};
use types::{KeyStats, PrefixStatsQuery};

use self::voters::{Voter, find_voters, fits, revision_request};
use crate::commands::kv::keys::ask_member;
use crate::commands::support::common::is_compacted;
use crate::commands::support::confirm;
use crate::commands::support::signal::run_until_signal;
use crate::error::{CliError, CliResult};
use crate::go;
use crate::output::{Fields, Output, Printable, eprint_line};
use crate::session::Session;

/// What a live key adds to the size of an uncompressed database, beside its name and value.
const KEY_OVERHEAD_BYTES: u64 = 24;
/// It is written and deleted again, to create a revision.
const REVISION_KEY: Bytes = Bytes::from_static(b"__kvorumctl/nospace");
/// How often that write is tried. The write of another client can raise the alarm just before it.
const PUT_ATTEMPTS_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(
    after_help = "If a voter uses 90 % of its quota or more, the command defragments it. If that is not enough, it asks, and then \
                  deletes the history of all v3 keys. Current values stay. It disarms NOSPACE when all voters that answer have \
                  room, and never disarms CORRUPT. You can stop it at any time, and run it again.\n\n\
                  Examples:\n  kvorumctl alarm resolve\n  kvorumctl alarm resolve --yes -w json"
)]
pub(crate) struct ResolveArgs {
    /// Delete the history without asking, if that is needed.
    #[arg(long)]
    yes: bool,
}

/// What the command has done.
#[derive(Debug, Default)]
struct Resolution {
    compacted_revision: Option<i64>,
    is_disarmed: bool,
    /// The voters whose size is not known.
    unchecked: Vec<String>,
}

impl ResolveArgs {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        let on_signal = || "alarm resolve stopped: run it again to continue".to_owned();
        run_until_signal(Box::pin(self.resolve(session)), on_signal).await
    }

    async fn resolve(self, session: &Session) -> CliResult {
        let is_raised = !alarmed_members(session, AlarmType::Nospace).await?.is_empty();
        let (mut voters, unchecked) = find_voters(session).await?;
        let mut resolution = Resolution { unchecked, ..Resolution::default() };
        if is_raised {
            if voters.is_empty() {
                return Err(CliError::general("no voter tells its size and its quota, so the alarm stays"));
            }
            resolution.compacted_revision = self.make_room(session, &mut voters).await?;
            let alarmed = alarmed_members(session, AlarmType::Nospace).await?;
            set_nospace(session, &alarmed, AlarmAction::Deactivate).await?;
            resolution.is_disarmed = true;
            // An interrupted run may have left the key. It is empty, so it does no harm if CORRUPT refuses this.
            drop(session.call(DeleteRangeRequest { key: REVISION_KEY, ..Default::default() }).await);
            for name in &resolution.unchecked {
                eprint_line(&format!(
                    "note: {name} was not checked. If it raises the alarm again, repeat this command"
                ));
            }
        }
        session.show(&resolution)?;
        if voters.iter().any(|voter| voter.is_disk_low) {
            // A defragmentation may have changed that.
            (voters, _) = find_voters(session).await?;
        }
        match voters.iter().find(|voter| voter.is_disk_low) {
            Some(Voter { name, .. }) => Err(CliError::general(format!(
                "the disk of {name} is almost full, so it refuses writes: enlarge the volume, or see A full disk in docs/operations/failures.md"
            ))),
            None => Ok(()),
        }
    }

    /// Succeeds when all `voters` have room. Returns the revision of the last compaction, if one was needed.
    async fn make_room(&self, session: &Session, voters: &mut [Voter]) -> Result<Option<i64>, CliError> {
        if defragment_full_voters(session, voters).await? {
            return Ok(None);
        }
        check_quotas_are_equal(voters)?;
        let (revision, stats) = count_keys(session).await?;
        check_compaction_helps(voters, stats.as_ref())?;
        if !alarmed_members(session, AlarmType::Corrupt).await?.is_empty() {
            return Err(CliError::general(
                "no history is deleted while the alarm CORRUPT is active: follow the hint of `doctor` for that alarm first",
            ));
        }
        let size = stats.map_or_default(|stats| format!(" ({})", go::format_size(stats.history_bytes)));
        eprint_line(&format!(
            "To make room, the history of all v3 keys up to the current revision {revision} must be deleted{size}.\n\
             If that is not enough, later history is deleted too. If the live keys fill the quota, the alarm stays all the same.\n\
             Current values stay. Old values and deleted keys are lost, and watchers that lag must read their keys again.\n\
             To keep them, run `snapshot save` first, or raise --quota-backend-bytes instead."
        ));
        if !self.yes {
            if !confirm::ask("Delete this history?").await {
                return Err(CliError::general(
                    "not confirmed, so no history was deleted. Answer yes, or add --yes",
                ));
            }
            // The question may have been open for long.
            let (now, _) = find_voters(session).await?;
            if alarmed_members(session, AlarmType::Nospace).await?.is_empty()
                || !now.is_empty() && now.iter().all(Voter::has_room)
            {
                return Ok(None);
            }
        }
        compact(session, revision).await?;
        if defragment_full_voters(session, voters).await? {
            return Ok(Some(revision));
        }
        let (_, stats) = count_keys(session).await?;
        check_compaction_helps(voters, stats.as_ref())?;
        // etcd does not tell whether history is left, and admits no write that could free it.
        if stats.is_some() {
            let revision = create_revision_after(session, revision).await?;
            compact(session, revision).await?;
            if defragment_full_voters(session, voters).await? {
                return Ok(Some(revision));
            }
        }
        check_compaction_helps(voters, Some(&KeyStats::default())).map(|()| Some(revision))
    }
}

async fn alarmed_members(session: &Session, kind: AlarmType) -> Result<Vec<u64>, CliError> {
    let alarms = session.call(AlarmRequest::default()).await?.alarms;
    Ok(alarms.iter().filter(|alarm| alarm.alarm == i32::from(kind)).map(|alarm| alarm.member_id).collect())
}

async fn set_nospace(session: &Session, members: &[u64], action: AlarmAction) -> CliResult {
    for &member_id in members {
        session
            .call(AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() })
            .await?;
    }
    Ok(())
}

/// Returns whether all voters have room afterwards.
async fn defragment_full_voters(session: &Session, voters: &mut [Voter]) -> Result<bool, CliError> {
    for voter in voters.iter_mut().filter(|voter| !voter.has_room()) {
        voter.defragment(session).await?;
    }
    Ok(voters.iter().all(Voter::has_room))
}

/// Fails if the quota of another voter would be enough, as it is while an operator raises it member by member.
fn check_quotas_are_equal(voters: &[Voter]) -> CliResult {
    let largest = voters.iter().map(|voter| voter.quota).max().unwrap_or_default();
    if !voters.iter().all(|voter| fits(voter.size, largest)) {
        return Ok(());
    }
    let names: Vec<_> =
        voters.iter().filter(|voter| !voter.has_room()).map(|voter| voter.name.as_str()).collect();
    Err(CliError::general(format!(
        "the quota is still too small on {}: restart with the --quota-backend-bytes of the other members, and run this command again",
        names.join(", ")
    )))
}

/// The current revision, and the sums for all keys if the member computes them.
async fn count_keys(session: &Session) -> Result<(i64, Option<KeyStats>), CliError> {
    let query =
        PrefixStatsQuery { separator: Bytes::from_static(b"/"), limit: 1, ..PrefixStatsQuery::default() };
    let Some((revision, groups)) = ask_member(session, &query, 0, &ProgressBar::hidden()).await? else {
        return Ok((current_revision(session).await?, None));
    };
    let (groups, mut all) = groups.finish();
    for group in groups {
        all.add(&group.stats);
    }
    Ok((revision, Some(all)))
}

async fn current_revision(session: &Session) -> Result<i64, CliError> {
    Ok(session.call(revision_request()).await?.header.unwrap_or_default().revision)
}

/// Fails if a voter would lack room even without any history.
fn check_compaction_helps(voters: &[Voter], stats: Option<&KeyStats>) -> CliResult {
    let Some(stats) = stats else { return Ok(()) };
    let stays_full = |voter: &&Voter| !fits(size_after_compaction(voter.size, stats), voter.quota);
    let Some(voter) = voters.iter().find(stays_full) else { return Ok(()) };
    Err(voter.defrag_error.clone().unwrap_or_else(|| {
        CliError::general(format!(
            "the live keys alone fill the quota, so the alarm stays: {}. Delete keys, which `keys stat` helps to find, or raise --quota-backend-bytes on all members. Then run this command again",
            voter.describe()
        ))
    }))
}

/// The lower of two estimates. The sum of the live keys ignores compression, and that of the history the overhead of its rows.
fn size_after_compaction(size: u64, stats: &KeyStats) -> u64 {
    if stats.history_bytes == 0 {
        return size;
    }
    let live = stats.key_bytes + stats.value_bytes + stats.keys * KEY_OVERHEAD_BYTES;
    live.min(size.saturating_sub(stats.history_bytes))
}

async fn compact(session: &Session, revision: i64) -> CliResult {
    eprint_line(&format!("compacting revision {revision}"));
    let request = CompactionRequest { revision, physical: true };
    match session.client.call(request, session.long_command_timeout()).await {
        Err(error) if !is_compacted(&error) => Err(error.into()),
        _ => Ok(()),
    }
}

/// The names of deleted keys stay until a later revision is compacted. So that there can be one, a full member admits a put without
/// a value while everything is compacted, and the alarm is not active.
async fn create_revision_after(session: &Session, compacted: i64) -> Result<i64, CliError> {
    let is_full = |error: &ClientError| error.to_string().contains("database space exceeded");
    for _ in 0..PUT_ATTEMPTS_MAX {
        let revision = current_revision(session).await?;
        if revision > compacted {
            return Ok(revision);
        }
        let alarmed = alarmed_members(session, AlarmType::Nospace).await?;
        set_nospace(session, &alarmed, AlarmAction::Deactivate).await?;
        let put = PutRequest { key: REVISION_KEY, ..Default::default() };
        let reply = session.client.call(put, session.timeout()).await;
        set_nospace(session, &alarmed, AlarmAction::Activate).await?;
        match reply {
            Ok(_) => {
                let delete = DeleteRangeRequest { key: REVISION_KEY, ..Default::default() };
                return Ok(session.call(delete).await?.header.unwrap_or_default().revision);
            }
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(CliError::general(
        "the names of deleted keys fill the quota, and other clients raise the alarm before they can be freed: delete one more key, and run this command again",
    ))
}

impl Printable for Resolution {
    fn simple(&self, _output: Output) -> Vec<u8> {
        match (self.is_disarmed, self.compacted_revision) {
            (false, _) => "NOSPACE is not active, so nothing was changed\n".into(),
            (true, None) => "NOSPACE is disarmed, and no history was deleted\n".into(),
            (true, Some(revision)) => {
                format!("NOSPACE is disarmed, and the history before revision {revision} is deleted\n").into()
            }
        }
    }

    fn json(&self, _output: Output) -> Value {
        json!({"disarmed": self.is_disarmed, "compactedRevision": self.compacted_revision, "unchecked": self.unchecked})
    }

    fn fields(&self, _output: Output) -> Fields {
        let mut fields = Fields::default();
        fields.push_value("Disarmed", self.is_disarmed);
        fields.push_value("CompactedRevision", self.compacted_revision.unwrap_or_default());
        fields.push_list("Unchecked", &self.unchecked);
        fields
    }
}
