//! Begins the download for `snapshot save`: chooses the member, and makes sure that its snapshot is current.
//!
//! A member refuses a snapshot that may lack writes, and puts a header into the first response of one that a quorum has confirmed.
//! etcd and Kvorum 0.9.0 do neither, so their snapshot counts only after a linearizable read at the same endpoint.
//!
//! INVARIANT: a download without a warning has every write that was acknowledged before the command began.

use std::time::Duration;

use client::{Client, ClientError, ResponseStream};
use futures_util::future::join_all;
use proto::etcdserverpb::{AlarmRequest, AlarmType, SnapshotRequest, SnapshotResponse, StatusRequest};
use tokio::task::JoinSet;

use crate::commands::status::condition::fetch_condition;
use crate::error::CliError;
use crate::session::Session;

/// How often the member is asked for its status until the stream is open.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a login or a read may take before the member is left to decide without it.
const QUICK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a read waits for an election: the timeout of a request in a member with the default settings.
const READ_TIMEOUT: Duration = Duration::from_secs(7);
/// A part of the status of a member that has lost its directory, and may have the last copy.
const LAST_SNAPSHOT_ADVICE: &str = "`kvorumctl snapshot save`";
/// The refusal of a member that takes no password in place of a token.
const NO_USER: &str = "etcdserver: user name is empty";

const BACKUP_HINT: &str = "hint: to keep the data of a member that serves no clients, run `kvorumctl backup --data-dir DIR --backup-dir \
                           COPY` on its machine";
const STALE_WARNING: &str = "the snapshot has only what this member had, and may lack acknowledged writes";
const LAST_COPY_WARNING: &str = "this member has lost its data directory, and no quorum has confirmed its data: the snapshot may be \
                                 the last copy, but it may lack acknowledged writes";
const CORRUPT_WARNING: &str = "this member has the CORRUPT alarm, so its data differs from that of the others: save a snapshot from another member too";

/// A snapshot whose first response has arrived.
pub(super) struct Download {
    first: Option<SnapshotResponse>,
    rest: ResponseStream<SnapshotRequest>,
    /// What the operator must know about the content.
    pub(super) warning: Option<&'static str>,
}

enum BeginError {
    Call(ClientError),
    /// The linearizable read has failed.
    Unconfirmed(ClientError),
}

impl From<ClientError> for BeginError {
    fn from(error: ClientError) -> Self {
        Self::Call(error)
    }
}

impl From<BeginError> for CliError {
    fn from(error: BeginError) -> Self {
        match error {
            BeginError::Call(error) => error.into(),
            BeginError::Unconfirmed(error) => {
                let mut failure = Self::from(error);
                // That flag does not lengthen the read.
                failure.details.retain(|line| !line.contains("--command-timeout"));
                failure.wrap_message(
                    "cannot confirm that the snapshot would have all recent writes ({}); use \
                     `kvorumctl snapshot save --allow-stale` with one endpoint to save what that member has",
                )
            }
        }
    }
}

impl Download {
    pub(super) async fn begin(session: &Session, allows_stale: bool) -> Result<Self, CliError> {
        match Self::try_begin(session, allows_stale).await {
            Ok(download) => Ok(download),
            Err(error) => Err(explain_failure(&session.client, error).await),
        }
    }

    async fn try_begin(session: &Session, allows_stale: bool) -> Result<Self, BeginError> {
        let client = match session.client.endpoints().count() {
            1 if allows_stale => session.client.allowing_stale_snapshots(),
            1 => session.client.clone(),
            _ => choose_member(&session.client).await?,
        };
        let source = |client| Source { client, timeout: session.timeout(), allows_stale };
        if let Some(with_password) = client.without_login()
            && cannot_log_in(&client).await
        {
            match source(with_password).download().await {
                // An older member needs the login, which may only have been slow.
                Err(BeginError::Call(error) | BeginError::Unconfirmed(error))
                    if error.to_string() == NO_USER => {}
                outcome => return outcome,
            }
        }
        source(client).download().await
    }

    /// The next response, or `None` at the end.
    pub(super) async fn next(&mut self) -> Option<Result<SnapshotResponse, ClientError>> {
        match self.first.take() {
            Some(first) => Some(Ok(first)),
            None => self.rest.next().await,
        }
    }
}

/// The one endpoint that is asked for the snapshot.
struct Source {
    client: Client,
    timeout: Option<Duration>,
    allows_stale: bool,
}

impl Source {
    async fn download(self) -> Result<Download, BeginError> {
        let errors = self.probe().await?;
        if self.allows_stale {
            return Ok(Download { warning: Some(STALE_WARNING), ..self.request().await? });
        }
        let read = linearizable_read(&self.client, QUICK_TIMEOUT).await;
        let download = self.request().await?;
        if let Ok(has_corrupt_alarm) = read {
            return Ok(Download { warning: has_corrupt_alarm.then_some(CORRUPT_WARNING), ..download });
        }
        if download.first.as_ref().is_some_and(|first| first.header.is_some()) {
            return Ok(download);
        }
        if errors.iter().any(|error| error.contains(LAST_SNAPSHOT_ADVICE)) {
            return Ok(Download { warning: Some(LAST_COPY_WARNING), ..download });
        }
        drop(download);
        let has_corrupt_alarm =
            linearizable_read(&self.client, READ_TIMEOUT).await.map_err(BeginError::Unconfirmed)?;
        Ok(Download { warning: has_corrupt_alarm.then_some(CORRUPT_WARNING), ..self.request().await? })
    }

    async fn request(&self) -> Result<Download, ClientError> {
        // The first byte has no deadline, because the member reads the whole database to determine the size of the file.
        let mut rest = tokio::select! {
            opened = self.client.call_streaming(SnapshotRequest {}, None) => opened?,
            error = self.probe_until_lost() => return Err(error),
        };
        Ok(Download { first: rest.next().await.transpose()?, rest, warning: None })
    }

    /// Returns the errors in the member's status. Fails if the member does not respond, or refuses the login.
    async fn probe(&self) -> Result<Vec<String>, ClientError> {
        match self.client.call(StatusRequest {}, self.timeout).await {
            Err(ClientError::Refused(_)) => Ok(Vec::new()),
            status => status.map(|status| status.errors),
        }
    }

    async fn probe_until_lost(&self) -> ClientError {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if let Err(error) = self.probe().await {
                return error;
            }
        }
    }
}

/// Names the members that run, but serve no clients, as after a start without a quorum. Not even `--allow-stale` helps there.
async fn explain_failure(all: &Client, error: BeginError) -> CliError {
    let (BeginError::Call(cause) | BeginError::Unconfirmed(cause)) = &error;
    if cause.failures().is_empty() {
        return error.into();
    }
    let probes = all.endpoints().map(|endpoint| async move {
        let client = all.for_endpoint(endpoint);
        let condition = fetch_condition(&client, Some(QUICK_TIMEOUT)).await?;
        let client = client.without_login().unwrap_or(client);
        let status = client.call(StatusRequest {}, Some(QUICK_TIMEOUT)).await;
        matches!(status, Err(ClientError::Deadline { .. }))
            .then(|| format!("endpoint {endpoint} serves no clients yet; its state is {condition}"))
    });
    let waiting: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
    if waiting.is_empty() {
        return error.into();
    }
    let mut failure = if waiting.len() == all.endpoints().count() {
        CliError::general("the member runs, but serves no clients yet, so it cannot send a snapshot")
    } else {
        error.into()
    };
    failure.details.extend(waiting.into_iter().chain([BACKUP_HINT.to_owned()]));
    failure
}

/// Whether a login fails for a reason other than the password, as it does without a quorum, or with the CORRUPT alarm.
async fn cannot_log_in(client: &Client) -> bool {
    match client.call(StatusRequest {}, Some(QUICK_TIMEOUT)).await {
        Err(ClientError::Credentials(error)) => !error.to_string().contains("authentication failed"),
        Err(ClientError::Deadline { .. }) => true,
        _ => false,
    }
}

/// Waits until the member has applied all acknowledged writes, and tells whether it has the CORRUPT alarm. The list of alarms is
/// a linearizable read that works during an alarm, and needs no permission for a key.
async fn linearizable_read(client: &Client, timeout: Duration) -> Result<bool, ClientError> {
    let list = client.call(AlarmRequest::default(), Some(timeout)).await?;
    let member = list.header.map(|header| header.member_id);
    Ok(list.alarms.iter().any(|alarm| alarm.alarm() == AlarmType::Corrupt && Some(alarm.member_id) == member))
}

/// The endpoint that first answers a linearizable read. A member with the CORRUPT alarm is the last choice.
async fn choose_member(all: &Client) -> Result<Client, BeginError> {
    let mut reads = JoinSet::new();
    for client in all.endpoints().map(|endpoint| all.for_endpoint(endpoint)) {
        reads.spawn(async move {
            linearizable_read(&client, READ_TIMEOUT).await.map(|corrupt| (client, corrupt))
        });
    }
    let (mut corrupt, mut refusal, mut failures) = (None, None, Vec::new());
    while let Some(Ok(read)) = reads.join_next().await {
        match read {
            Ok((client, false)) => return Ok(client),
            Ok((client, true)) => corrupt = Some(client),
            Err(error) if error.failures().is_empty() => refusal = Some(error),
            Err(error) => failures.extend_from_slice(error.failures()),
        }
    }
    corrupt.ok_or_else(|| match refusal {
        Some(refusal) if failures.is_empty() || matches!(refusal, ClientError::Credentials(_)) => {
            refusal.into()
        }
        _ => BeginError::Unconfirmed(ClientError::Deadline { failures, may_have_happened: false }),
    })
}
