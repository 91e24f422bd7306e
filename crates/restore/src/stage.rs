//! Builds the new data of a configured member, and checks it against what is known about the old cluster.
//!
//! INVARIANT: the new cluster follows only from the member list, the configured token, the restored content and the bump. The
//! old data and the archives differ between machines, so they can only refuse.
//! INVARIANT: a refusal suggests at most one member list, and never makes one up. Each machine would make up a cluster of its own.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stdx::{error_chain, shell_quote};
use types::{MemberRecord, Revision, Term};

use crate::bump::{Counters, Jump};
use crate::create::{
    RECEIVED, create_member, import_snapshot, open_store, open_without_keys, verify_snapshot,
};
use crate::{
    AuthState, BackupSource, Backups, BumpOptions, OldData, Origin, PlanError, Progress, RecoveryError,
    RestoreError, RestorePlan, RestoreReport, RestoredAuth, SourceError,
};

/// A bucket that only serves as evidence must not hold up a restore from a file.
const LISTING_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The member to restore, as its configuration and the command line describe it.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they describe independent settings")]
pub struct MemberSpec {
    /// `--name`.
    pub name: String,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: String,
    /// Whether those are configured, and not only the default.
    pub are_peer_urls_set: bool,
    /// `--initial-cluster`, or empty.
    pub members: String,
    /// Whether the operator has given that list for this restore, so that it may differ from the old one.
    pub are_members_confirmed: bool,
    /// `--initial-cluster-token`.
    pub token: String,
    /// Whether that is the token of the new cluster. Otherwise the new one is derived from it.
    pub is_token_final: bool,
    /// What becomes of revisions and leases.
    pub bump: BumpOptions,
    /// Whether the backup may protect less than the old data, because the operator has agreed or the member turns authentication on.
    pub may_lack_auth: bool,
    /// See [`RestorePlan::skip_hash_check`].
    pub skip_hash_check: bool,
    /// Where the member writes its backups.
    pub backup_locations: Vec<PathBuf>,
}

/// A complete data directory on which no member has run.
#[derive(Debug)]
pub struct StagedRestore {
    /// Its member and its cluster.
    pub plan: RestorePlan,
    /// Its content.
    pub report: RestoreReport,
    /// Who may use it.
    pub auth: RestoredAuth,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
}

/// Why nothing was staged.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    /// The member is not in its list.
    #[error("{0}; check --name, --initial-advertise-peer-urls and --initial-cluster")]
    Plan(PlanError),
    /// The operator's list has this member with other URLs. The text is that list with the configured ones.
    #[error(
        "{0}. If this member has moved, add --initial-cluster={1} on every member, also on those that are already restored. \
         Otherwise check --name and --initial-advertise-peer-urls"
    )]
    Moved(PlanError, String),
    /// The backups cannot be restored.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// The configuration has no list. The text has the voters of the old data or the backup.
    #[error(
        "the configuration has no member list. To keep the voters of the old cluster, add --initial-cluster={0} on every member. \
         If a peer URL in that list has changed, correct it first"
    )]
    NoMembers(String),
    /// The configuration has no list, and the old one lacks the member with this name.
    #[error(
        "the configuration has no member list, and {0:?} is not known as a voter of the old cluster: check --name, and add \
         --initial-cluster with all members of the new cluster, the same on every member"
    )]
    UnknownMember(String),
    /// The configured list may be stale.
    #[error(
        "the configured member list may be out of date, because {place} has the members {found}. Add --initial-cluster={voters} \
         on every member, also on those that are already restored. If some of those members no longer exist, or you want other \
         members or URLs, give the same corrected list on every member instead"
    )]
    OtherMembers {
        /// The old data or the backup.
        place: &'static str,
        /// Its members.
        found: String,
        /// The suggested list.
        voters: String,
        /// The configured list.
        configured: String,
    },
    /// The old data has users that the backup lacks.
    #[error(
        "the old data has authentication enabled, but {0} would be open to everybody after this restore. Choose a backup from \
         after `auth enable`, or give every member --initial-root-password-file, which turns authentication on before the cluster \
         serves. To restore without authentication, add --allow-no-auth on every member"
    )]
    AuthOff(&'static str),
    /// Clients may have seen the numbers that the restored cluster would use.
    #[error(
        "the revision, the index of v2 or the Raft term would go back, because {place} has reached about revision {revision} in \
        term {term}. Repeat the restore {advice} on every member, also on those that are already restored"
    )]
    GoesBack {
        /// The old data or the archive.
        place: &'static str,
        /// Of that history.
        revision: Revision,
        /// Of that history.
        term: Term,
        /// How to get a jump that is enough for all known histories.
        advice: String,
    },
}

impl From<RestoreError> for StageError {
    fn from(error: RestoreError) -> Self {
        Self::Recovery(error.into())
    }
}

impl MemberSpec {
    /// Makes the checks that need no backup.
    pub fn check(&self, old: &OldData) -> Result<(), StageError> {
        if self.members.is_empty() && old.members.is_empty() {
            // The backup has a list to suggest.
            return Ok(());
        }
        self.check_members("the old data", &old.members, old)
    }

    /// Creates the member's data in `data_dir` and `wal_dir`, which the caller removes after a failure.
    pub fn stage(
        &self,
        source: &mut BackupSource,
        old: &OldData,
        (data_dir, wal_dir): (&Path, Option<&Path>),
        progress: &Progress,
    ) -> Result<StagedRestore, StageError> {
        self.check(old)?;
        // The members and the bump are checked below, when the backup is known.
        let draft = RestorePlan {
            bump: BumpOptions::UNCHANGED,
            ..self.plan(data_dir, &self.list_of_one(), &self.token)?
        };
        let folder = datadir::open(data_dir, wal_dir).map_err(RestoreError::from)?;
        let received = folder.generations().snap_dir().join(RECEIVED);
        let failed = |source| RestoreError::Disk { path: data_dir.to_owned(), source };
        let (origin, mut members, taken_ns) =
            source.try_snapshots(data_dir, progress, |snapshot, archive| {
                if received.exists() {
                    fs::remove_dir_all(&received).map_err(failed)?;
                }
                verify_snapshot(snapshot, &draft)?;
                let (origin, members) = match (import_snapshot(snapshot, &received, &draft)?, archive) {
                    (origin, Some((backups, plan))) => {
                        (backups.replay(plan, &draft, &received, origin, snapshot)?, Vec::new())
                    }
                    (origin @ Origin::Etcd(_), None) => {
                        (origin, snapshot.etcd_members().map_err(|error| snapshot.bolt_error(error))?)
                    }
                    (origin, None) => (origin, Vec::new()),
                };
                Ok((origin, members, snapshot.taken_ns()?))
            })?;
        fail::fail_point!("during-replace");

        let machine = open_without_keys(open_store(&received).map_err(RestoreError::from)?)
            .map_err(RestoreError::from)?;
        members.extend(machine.members().list());
        self.check_members("the backup", &members, old)?;
        if AuthState::of(&machine) < old.auth && !self.may_lack_auth {
            let has_v2_users = AuthState::of(&machine) == AuthState::OnlyV2;
            return Err(StageError::AuthOff(if has_v2_users { "v3" } else { "v2 and v3" }));
        }
        let jump = Jump::of(&machine, self.bump)?;
        let (target, mut unchecked) = (jump.backup, old.unchecked.clone());
        let history = apply::load_cluster_history(machine.store()).map_err(RestoreError::from)?;
        if unchecked.is_empty() && !old.is_later_than(target, history.map(|history| history.id)) {
            unchecked.push(
                "the old cluster: this member has no data that shows what happened after this backup"
                    .to_owned(),
            );
        }
        let hash = apply::content_hash(&machine.store().snapshot(), &mut || !progress.is_stopped())
            .map_err(|error| failed(std::io::Error::other(error)))?
            .ok_or(RestoreError::Source(SourceError::Stopped))?;
        let auth = RestoredAuth::of(&machine);
        drop(machine);
        let (term, bump) = (
            self.bump.position(target.term).term,
            self.bump.revisions.unwrap_or(types::REVISION_BUMP_DEFAULT),
        );
        let exact = if self.bump.no_clock && self.bump.jumps() { "-exact" } else { "" };
        let derived = format!("{}-restored-{hash:08x}-{}-{term}-{bump}{exact}", self.token, target.revision);
        let plan =
            self.plan(data_dir, &self.members, if self.is_token_final { &self.token } else { &derived })?;

        let seen =
            [old.counters.clone(), self.archived_counters(source, &plan, jump, &mut unchecked)].concat();
        if let Some((conflict, bump)) = jump.find_conflict(&seen).map_err(RestoreError::from)? {
            let place = if old.counters.contains(&conflict) { "the old data" } else { "the archive" };
            return Err(StageError::GoesBack {
                place,
                revision: conflict.revision,
                term: conflict.term,
                // A number would put the new history further ahead than the clock does.
                advice: if self.bump.no_clock && bump > i32::MAX as u64 {
                    format!(
                        "with --bump-revision={bump}, which does not fit 32 bits. For small numbers, stop all clients, move the \
                         data directory and the archive away, and restore from a snapshot file. Do the same"
                    )
                } else if self.bump.jumps() || self.bump.no_clock {
                    format!("with --bump-revision={bump}")
                } else {
                    "without --bump-revision=0".to_owned()
                },
            });
        }
        let report = create_member(&folder, &received, origin, taken_ns, &plan)?;
        Ok(StagedRestore { plan, report, auth, unchecked })
    }

    fn list_of_one(&self) -> String {
        self.peer_urls.split(',').map(|url| format!("{}={url}", self.name)).collect::<Vec<_>>().join(",")
    }

    /// The operator's list with this member's configured URLs. Another member may have suggested it from a backup that is older than
    /// a move, which only this one knows of. A configured list is not corrected, because it may also lack members.
    fn list_with_own_urls(&self) -> Option<String> {
        let prefix = format!("{}=", self.name);
        let (own, others): (Vec<_>, Vec<_>) =
            self.members.split(',').map(str::to_owned).partition(|entry| entry.starts_with(&prefix));
        let list = [others, vec![self.list_of_one()]].concat().join(",");
        let plan = self.plan(Path::new(""), &list, &self.token).ok()?;
        (self.are_members_confirmed && self.are_peer_urls_set && !own.is_empty())
            .then(|| format_members(&plan.members))
    }

    fn plan(&self, data_dir: &Path, members: &str, token: &str) -> Result<RestorePlan, StageError> {
        let plan = RestorePlan::new(data_dir.to_owned(), &self.name, members, &self.peer_urls, token)
            .map_err(StageError::Plan)?;
        Ok(RestorePlan { bump: self.bump, skip_hash_check: self.skip_hash_check, ..plan })
    }

    /// A learner always counts as a difference, because a restore creates only voters.
    fn check_members(
        &self,
        place: &'static str,
        found: &[MemberRecord],
        old: &OldData,
    ) -> Result<(), StageError> {
        if self.members.is_empty() {
            return Err(if found.iter().any(|member| !member.learner && member.name == self.name) {
                // Only a member that was alone may suggest its new address, because no other has to print the same list.
                let may_have_moved = found.len() == 1 && self.are_peer_urls_set;
                StageError::NoMembers(shell_quote(if may_have_moved {
                    self.list_of_one()
                } else {
                    format_voters(found)
                }))
            } else {
                StageError::UnknownMember(self.name.clone())
            });
        }
        let configured =
            match (self.plan(Path::new(""), &self.members, &self.token), self.list_with_own_urls()) {
                (Err(StageError::Plan(cause)), Some(list)) => {
                    return Err(StageError::Moved(cause, shell_quote(list)));
                }
                (planned, _) => planned?.members,
            };
        let urls = |member: &MemberRecord| member.peer_urls.iter().cloned().collect::<BTreeSet<_>>();
        let is_listed = |old: &MemberRecord| {
            !old.learner
                && configured
                    .iter()
                    .any(|new| urls(new) == urls(old) && (old.name.is_empty() || old.name == new.name))
        };
        if self.are_members_confirmed
            || found.is_empty()
            || found.len() == configured.len() && found.iter().all(is_listed)
        {
            return Ok(());
        }
        let latest = if old.members.is_empty() { found } else { &old.members };
        Err(StageError::OtherMembers {
            place,
            found: format_members(found),
            voters: shell_quote(self.suggest_members(latest, &configured)),
            configured: shell_quote(&self.members),
        })
    }

    /// The voters of the `latest` known members, or else the configured list. That is more recent if this member has joined or moved
    /// since. It is safer if the voters are a minority of it, as after a forced start, because the rest could form a second cluster.
    fn suggest_members(&self, latest: &[MemberRecord], configured: &[MemberRecord]) -> String {
        let voters = format_voters(latest);
        let is_learner = latest.iter().any(|member| member.learner && member.name == self.name);
        let omitted = configured.iter().filter(|new| latest.iter().all(|old| old.name != new.name));
        let fits = is_learner || self.plan(Path::new(""), &voters, &self.token).is_ok();
        if fits && omitted.count() <= configured.len() / 2 { voters } else { self.members.clone() }
    }

    /// How far the histories in the source and in the member's own backups have got.
    fn archived_counters(
        &self,
        source: &mut BackupSource,
        plan: &RestorePlan,
        jump: Jump,
        unchecked: &mut Vec<String>,
    ) -> Vec<Counters> {
        let access = source.access.clone().with_retry_timeout(LISTING_RETRY_TIMEOUT);
        let mut histories = source.backups.as_mut().map_or_default(|backups| backups.catalog().extents());
        let listed = source.backups.as_ref().map(Backups::path);
        for path in self
            .backup_locations
            .iter()
            .filter(|path| Some(path.as_path()) != listed && (backup_store::is_url(path) || path.exists()))
        {
            match Backups::list_path(path, &access) {
                Ok(mut backups) => histories.extend(backups.catalog().extents()),
                Err(error) => unchecked.push(format!("this member's backups: {}", error_chain(&error))),
            }
        }
        if !self.bump.jumps() && !histories.is_empty() {
            // Its estimate is too high for a restore that continues exactly at the end.
            unchecked.push("the revisions in the archive: they are only estimated".to_owned());
            for history in &mut histories {
                history.revision = history.first_snapshot.map_or_default(|(_, first)| first.revision);
            }
        }
        jump.served_histories(&histories, plan)
    }
}

/// One that has never started has no name, under which it could be restored.
fn format_voters(members: &[MemberRecord]) -> String {
    format_members(
        &members
            .iter()
            .filter(|member| !member.learner && !member.name.is_empty())
            .cloned()
            .collect::<Vec<_>>(),
    )
}

/// In the form of `--initial-cluster`, if all are voters.
fn format_members(members: &[MemberRecord]) -> String {
    let pairs = members.iter().flat_map(|member| {
        let role = if member.learner { " (a learner)" } else { "" };
        member.peer_urls.iter().map(move |url| format!("{}={url}{role}", member.name))
    });
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort();
    pairs.join(",").replace(char::is_control, " ")
}
