//! Asks peer URLs for their status, again and again. Each has its own task, so one that hangs delays no other.

use std::sync::Arc;
use std::time::Duration;

use stdx::{SyncBoxFuture, error_chain};
use tls::RejectionKind;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use transport::{DialFailure, FetchError, PeerKey, STATUS_PATH, Statement, get_members, get_url, post_url};
use types::ClusterId;

use crate::PEER_TIMEOUT;
use crate::calls::status_path_from_member_of;
use crate::decision::{Answer, Reply};
use crate::status::{MemberStatus, Phase};

/// A URL counts as silent if its first answer takes longer. The answer still counts when it comes.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a refused connection, which costs little. A process that starts there is found within this time.
pub(crate) const CLOSED_PORT_INTERVAL: Duration = Duration::from_millis(100);
/// So many other failures in a row get that pause too. A process that is ending resets connections before its port closes.
const QUICK_RETRIES_MAX: u32 = 5;
/// The maximum number of URLs that are asked.
pub(crate) const URLS_MAX: usize = 128;

/// The latest answers at a set of URLs. Dropping it ends the requests.
pub struct StatusPoller {
    tls: Option<Arc<tls::Client>>,
    interval: Duration,
    first_answer_timeout: Duration,
    /// The time limit for a connection, and then for the response.
    step_timeout: Duration,
    /// The pause after an answer that [`Self::ask_again_soon`] leaves.
    pause_min: Duration,
    path: String,
    sender: watch::Sender<Vec<Answer>>,
    receiver: watch::Receiver<Vec<Answer>>,
    tasks: JoinSet<()>,
    end_pauses: watch::Sender<()>,
}

impl StatusPoller {
    /// A poller that asks nobody yet. `interval` is the pause between two requests to one URL.
    pub fn new(tls: Option<Arc<tls::Client>>, interval: Duration) -> Self {
        let (sender, receiver) = watch::channel(Vec::new());
        let (path, first_answer_timeout) = (STATUS_PATH.to_owned(), FIRST_ANSWER_TIMEOUT);
        Self {
            tls,
            interval,
            first_answer_timeout,
            step_timeout: PEER_TIMEOUT,
            pause_min: interval.min(CLOSED_PORT_INTERVAL),
            path,
            sender,
            receiver,
            tasks: JoinSet::new(),
            end_pauses: watch::Sender::new(()),
        }
    }

    /// Allows for the distance that this election timeout stands for, which is ten round trips. A connection, and then its response,
    /// may each take that long. The first answer of a URL may take half of it, so that a distant member does not count as silent.
    #[must_use]
    pub fn with_election_timeout(self, election: Duration) -> Self {
        let (step_timeout, first_answer_timeout) =
            (election.max(PEER_TIMEOUT), (election / 2).max(FIRST_ANSWER_TIMEOUT));
        Self { first_answer_timeout, step_timeout, ..self }
    }

    /// Changes the shortest pause after an answer.
    #[must_use]
    pub fn with_pause_min(self, pause_min: Duration) -> Self {
        Self { pause_min, ..self }
    }

    /// Asks each URL once. A slow process gets more time than at a start, because its answer cannot come later: enough for a
    /// connection and a response.
    pub async fn ask_once(tls: Option<Arc<tls::Client>>, urls: Vec<String>) -> Vec<Answer> {
        let mut poller = Self { first_answer_timeout: 2 * PEER_TIMEOUT, ..Self::new(tls, PEER_TIMEOUT) };
        poller.ask(urls);
        while poller.answers().iter().any(|answer| matches!(answer.reply, Reply::Pending)) {
            poller.changed().await;
        }
        poller.answers()
    }

    /// Tells the URLs of later calls of [`Self::ask`] that a member of `cluster` looks for its peer there.
    pub fn ask_as_member_of(&mut self, cluster: ClusterId) {
        self.path = status_path_from_member_of(cluster);
    }

    /// From now on, also asks these URLs.
    pub fn ask(&mut self, urls: impl IntoIterator<Item = String>) {
        for url in urls {
            let number = self.tasks.len();
            if number == URLS_MAX || self.receiver.borrow().iter().any(|answer| answer.url == url) {
                continue;
            }
            self.sender.send_modify(|answers| answers.push(Answer::new(&url, Reply::Pending)));
            let sender = self.sender.clone();
            let report = move |reply| sender.send_modify(|answers| answers[number].reply = reply);
            let times = (self.first_answer_timeout, self.step_timeout, self.interval, self.pause_min);
            self.tasks.spawn(poll_url(
                url,
                self.path.clone(),
                self.tls.clone(),
                times,
                self.end_pauses.subscribe(),
                report,
            ));
        }
    }

    /// Asks each URL again after the shortest pause, because its last answer may be outdated.
    pub fn ask_again_soon(&self) {
        self.end_pauses.send_replace(());
    }

    /// Forgets all URLs and answers.
    pub fn clear(&mut self) {
        *self = Self {
            first_answer_timeout: self.first_answer_timeout,
            step_timeout: self.step_timeout,
            pause_min: self.pause_min,
            ..Self::new(self.tls.take(), self.interval)
        };
    }

    /// The latest answer of each URL.
    pub fn answers(&mut self) -> Vec<Answer> {
        self.receiver.borrow_and_update().clone()
    }

    /// Waits for a newer answer than the last [`Self::answers`] had, for one interval at most.
    pub async fn changed(&mut self) {
        drop(timeout(self.interval, self.receiver.changed()).await);
    }
}

async fn poll_url(
    url: String,
    path: String,
    tls: Option<Arc<tls::Client>>,
    (first_answer_timeout, step_timeout, interval, pause_min): (Duration, Duration, Duration, Duration),
    mut end_pause: watch::Receiver<()>,
    report: impl Fn(Reply),
) {
    let mut asked_at = Instant::now();
    let mut first = fetch_status_at(&url, &path, tls.as_deref(), step_timeout);
    let mut result = if let Ok(result) = timeout(first_answer_timeout, &mut first).await {
        result
    } else {
        report(Reply::Silent(FetchError::Silence(first_answer_timeout).to_string()));
        first.await
    };
    let (mut was_opening, mut failures) = (None::<Instant>, 0_u32);
    loop {
        failures = if result.is_ok() { 0 } else { failures.saturating_add(1) };
        let is_closed = matches!(result, Err(FetchError::Dial { kind: DialFailure::ConnectionRefused, .. }));
        match result {
            Ok(status) => {
                was_opening = (status.phase == Phase::Opening).then(Instant::now);
                report(Reply::Status(Box::new(status)));
            }
            // A request can get lost while the member takes over the port from the process that has started it.
            Err(_) if was_opening.is_some_and(|at| at.elapsed() < PEER_TIMEOUT) => {}
            Err(error) => report(Reply::Silent(describe_failure(&url, &error))),
        }
        // A silent machine has had its pause, and may return at any moment.
        let was_silent = failures > 0 && asked_at.elapsed() >= interval;
        let is_quick = is_closed || was_silent || (1..=QUICK_RETRIES_MAX).contains(&failures);
        sleep(if is_quick { CLOSED_PORT_INTERVAL } else { pause_min }).await;
        if !is_quick {
            drop(timeout(interval.saturating_sub(pause_min), end_pause.changed()).await);
        }
        end_pause.mark_unchanged();
        asked_at = Instant::now();
        result = fetch_status_at(&url, &path, tls.as_deref(), step_timeout).await;
    }
}

/// The cause of a failed request, without its URL. A peer that closes the connection does not say why, so a guess is appended.
/// A guess must not match [`tls::is_rejection`].
fn describe_failure(url: &str, error: &FetchError) -> String {
    let FetchError::Dial { kind, source, .. } = error else { return error_chain(error) };
    let cause = error_chain(source);
    match kind {
        DialFailure::Tls(RejectionKind::NotTls) => {
            "tls: this port does not use TLS, so compare the scheme with its --listen-peer-urls".to_owned()
        }
        DialFailure::Tls(RejectionKind::CertificateRequired | RejectionKind::CertificateRejected) => {
            format!("the caller's certificate is rejected: {cause}")
        }
        DialFailure::Closed if url.starts_with("https") || url.starts_with("unixs") => format!(
            "{cause} (perhaps the peer has stopped, or the caller's address is not in the caller's certificate)"
        ),
        DialFailure::Closed => format!("{cause} (perhaps the peer has stopped, or expects the scheme https)"),
        _ => cause,
    }
}

/// Asks the process at the peer URL `url` about itself. It may be etcd.
pub async fn fetch_status(url: &str, tls: Option<&tls::Client>) -> Result<MemberStatus, FetchError> {
    fetch_status_at(url, STATUS_PATH, tls, PEER_TIMEOUT).await
}

/// Tells the process at `url` the status of this member, signed for `process`. Returns its status, if it answers.
pub async fn announce_status(
    (url, process): (&str, u64),
    own: &MemberStatus,
    key: &PeerKey,
    tls: Option<&tls::Client>,
) -> Option<MemberStatus> {
    let status = serde_json::to_vec(own).ok()?;
    let path =
        format!("{STATUS_PATH}?proof={}", key.sign(Statement::Announcement { process, status: &status }));
    parse_status(&post_url(url, &path, status.into(), tls, PEER_TIMEOUT).await.ok()?.body)
}

fn parse_status(body: &[u8]) -> Option<MemberStatus> {
    serde_json::from_slice(body).ok()
}

fn fetch_status_at<'a>(
    url: &'a str,
    path: &'a str,
    tls: Option<&'a tls::Client>,
    step_timeout: Duration,
) -> SyncBoxFuture<'a, Result<MemberStatus, FetchError>> {
    Box::pin(async move {
        let own_status = |body: &[u8]| parse_status(body).filter(|status| !status.is_etcd());
        if let Some(status) = own_status(&get_url(url, path, tls, step_timeout).await?.body) {
            return Ok(status);
        }
        let list = get_members(url, tls, step_timeout).await?;
        // The first answer may have been that of a proxy, while the member behind it was down.
        if let Some(status) = own_status(&get_url(url, path, tls, step_timeout).await?.body) {
            return Ok(status);
        }
        // etcd does not know the path.
        let cluster = list.cluster.unwrap_or_default();
        Ok(MemberStatus { phase: Phase::Running, cluster, members: list.members, ..MemberStatus::default() })
    })
}
