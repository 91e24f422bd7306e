//! How the command reaches the member: through files in its data directory.
//!
//! INVARIANT: the command changes no data itself, so it can be killed at any point.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use datadir::{DataDirError, RecoveryFile};
use lifecycle::decision::{Answer, Verdict};
use lifecycle::recovery::{RecoveryAction, RecoveryRequest, Survey};
use lifecycle::{StatusPoller, Successor};
use stdx::{Clock as _, SystemClock};

use super::RecoverError;
use super::options::RecoverOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a running member may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// A confirmation counts for this long. A member that starts later may do so together with the members that seemed lost.
pub(super) const REQUEST_LIFETIME: Duration = Duration::from_mins(10);

/// The member in a data directory, running or not.
pub(super) struct LocalMember<'a> {
    options: &'a RecoverOptions,
    dir: PathBuf,
    _lock: File,
}

/// Asks `check` until it has a result, for `timeout` at most.
pub(super) fn poll<T>(timeout: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let began = Instant::now();
    loop {
        match check() {
            // Reason to sleep: another process changes the files.
            None if began.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
            result => return result,
        }
    }
}

impl<'a> LocalMember<'a> {
    pub(super) fn open(options: &'a RecoverOptions) -> Result<Self, DataDirError> {
        let dir = datadir::member_dir(&options.data_dir);
        if matches!(dir.try_exists(), Ok(false)) {
            return Err(DataDirError::Absent { path: options.data_dir.clone() });
        }
        Ok(Self { options, _lock: datadir::lock_for_recovery(&dir)?, dir })
    }

    pub(super) fn verdict(&self) -> Option<Verdict> {
        datadir::read_fence(&self.options.data_dir).as_deref().map(Verdict::from_name)
    }

    pub(super) fn request_path(&self) -> PathBuf {
        self.dir.join(RecoveryFile::Request.name())
    }

    /// Waits until no plan is left to carry out. Returns whether that has happened.
    pub(super) fn wait_for_plan(&self, timeout: Duration) -> bool {
        poll(timeout, || (!RecoveryFile::Plan.exists(&self.dir)).then_some(())).is_some()
    }

    /// Asks the member if it runs, and reads its directory otherwise.
    pub(super) fn survey(&self) -> Result<Survey, RecoverError> {
        match datadir::open_read_only(&self.options.data_dir) {
            Err(DataDirError::InUse { .. }) => self.request(RecoveryAction::Survey),
            dir => survey_stopped(&self.options.data_dir, dir?),
        }
    }

    /// Sends a request to the running member, and returns its reply. A request that it has not carried out is withdrawn.
    pub(super) fn request(&self, action: RecoveryAction) -> Result<Survey, RecoverError> {
        let id = self.leave_request(action)?;
        let reply = poll(REPLY_TIMEOUT, || {
            let json = RecoveryFile::Reply.read(&self.dir).ok()??;
            serde_json::from_slice::<Survey>(&json).ok().filter(|survey| survey.request == id)
        });
        RecoveryFile::Request.remove(&self.dir)?;
        RecoveryFile::Reply.remove(&self.dir)?;
        reply.ok_or(RecoverError::NoReply)
    }

    /// Writes a request, and returns its id.
    pub(super) fn leave_request(&self, action: RecoveryAction) -> Result<u64, DataDirError> {
        let (options, mut request) = (self.options, RecoveryRequest::default());
        (request.id, request.action, request.lost) = (rand::random(), action, options.lost.clone());
        request.revision_bump = options.revision_bump.unwrap_or(types::REVISION_BUMP_DEFAULT);
        (request.is_bump_chosen, request.keeps_leases) =
            (options.revision_bump.is_some(), options.keeps_leases);
        request.no_clock = options.no_clock;
        let now = Duration::from_nanos(SystemClock.wall_ns().unsigned_abs());
        request.expires_at_ms = (now + REQUEST_LIFETIME).as_millis() as u64;
        RecoveryFile::Request.write(&self.dir, &serde_json::to_vec(&request).unwrap_or_default())?;
        Ok(request.id)
    }

    /// Makes the running member leave its history. It moves its reply aside with its data, so that is not awaited.
    pub(super) fn request_rejoin(&self) -> Result<(), RecoverError> {
        self.leave_request(RecoveryAction::Rejoin)?;
        let has_left = || self.verdict().is_some() || !RecoveryFile::Request.exists(&self.dir);
        let left = poll(REPLY_TIMEOUT, || has_left().then_some(()));
        if left.is_none() {
            RecoveryFile::Request.remove(&self.dir)?;
        }
        left.ok_or(RecoverError::NotSuperseded)
    }

    /// The other side, as it was recorded last.
    pub(super) fn successor(&self) -> Result<Successor, DataDirError> {
        Ok(serde_json::from_slice(&RecoveryFile::Successor.read(&self.dir)?.unwrap_or_default())
            .unwrap_or_default())
    }

    /// Lets the member serve its own history instead of joining `successor`.
    pub(super) fn keep_history(&self, successor: Successor) -> Result<(), DataDirError> {
        datadir::remove_fence(&self.dir, &serde_json::to_vec(&successor.reversed()).unwrap_or_default())
    }

    /// Lets a member that is fenced or stopped move its data aside.
    pub(super) fn allow_rejoin(&self, successor: &Successor) -> Result<(), DataDirError> {
        // A supervisor must not have started it since the survey.
        let _lock =
            self.verdict().is_none().then(|| datadir::open_read_only(&self.options.data_dir)).transpose()?;
        RecoveryFile::Successor.write(&self.dir, &serde_json::to_vec(successor).unwrap_or_default())?;
        RecoveryFile::Fence.write(&self.dir, format!("{}\n", Verdict::Rejoining.name()).as_bytes())
    }
}

fn survey_stopped(path: &Path, dir: datadir::ReadOnlyDataDir) -> Result<Survey, RecoverError> {
    let report =
        verify::verify_before_start(path, None).map_err(|error| RecoverError::Unreadable(error.into()))?;
    if let Some(damage) = report.damages.first() {
        return Err(RecoverError::Damaged(damage.to_string()));
    }
    let mut survey = Survey {
        own: server::stopped_member_status(&dir).map_err(RecoverError::Unreadable)?,
        ..Survey::default()
    };
    // Until then, the member cannot start.
    drop(dir);
    survey.answers = ask_peers(survey.other_urls())?;
    Ok(survey)
}

/// Only the member has its certificates, so with TLS nobody is asked.
pub(super) fn ask_peers(urls: Vec<String>) -> Result<Option<Vec<Answer>>, RecoverError> {
    if !urls.iter().all(|url| url.starts_with("http://")) {
        return Ok(None);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| RecoverError::Unreadable(error.into()))?;
    let answers = runtime.block_on(StatusPoller::ask_once(None, urls));
    runtime.shutdown_background();
    Ok(Some(answers))
}
