//! Fetches the hashes of simple tokens from the other members, so that a login outlives the restart of any one of them.
//!
//! A member fetches all of them when it starts and after it has installed a snapshot. From then on it regularly fetches those
//! that were used, so that a token in use expires nowhere. It does so at once if a client sends an unconfirmed token, whose
//! login the member has applied late, or with another clock.
//!
//! INVARIANT: nothing is sent without authentication, or with signed tokens. Clients cause at most one fetch for each login.
//! INVARIANT: tokens are taken only from a peer with a Raft stream, because only its handshake shows that the peer has this history.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use auth::tokens::{MergeError, SimpleTokens, TokenCursor, Tokens};
use stdx::Clock;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use transport::{FetchError, Transport};
use types::MemberId;

/// How long a start, or a caller with an unknown token, waits for a fetch.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// For how long after the beginning of that fetch an unknown token may still arrive. Go's client logs in again only when it is
/// told that its token is invalid, so this must end.
const PENDING_MAX: Duration = Duration::from_secs(10);
/// The time between two fetches from a peer, unless a quarter of the TTL is shorter.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The pause after a failed fetch. It doubles up to that interval.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// A page is far smaller, unless the name of a user is about as long as a request may be.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// See the module documentation.
pub(crate) struct TokenSync {
    tokens: Arc<Tokens>,
    clock: Arc<dyn Clock>,
    /// Tells peers that this member has restarted.
    process: u64,
    fetch: watch::Sender<AwaitedFetch>,
}

/// The latest fetch that callers wait for.
#[derive(Default)]
struct AwaitedFetch {
    /// Counts the fetches of all tokens. It is 0 before the first one.
    number: u64,
    /// Counts those, and the fetches for unconfirmed tokens.
    round: u64,
    /// The peers that have neither answered nor failed.
    awaited: Vec<MemberId>,
    /// It is `None` without authentication.
    began: Option<Instant>,
}

impl AwaitedFetch {
    fn begin_round(&mut self, table: &SimpleTokens, awaited: Vec<MemberId>) {
        self.round += 1;
        self.awaited = awaited;
        self.began = table.auth_revision().map(|_| Instant::now());
    }

    /// The end of `time_max`, if the fetch still runs before it.
    fn deadline(&self, time_max: Duration) -> Option<Instant> {
        self.began
            .map(|began| began + time_max)
            .filter(|end| !self.awaited.is_empty() && Instant::now() < *end)
    }
}

/// How far the tokens of one peer were read.
#[derive(Default)]
struct PeerCursor {
    /// When the Raft stream began during which they were read.
    stream: Option<std::time::Instant>,
    tokens: TokenCursor,
}

fn peer_ids(transport: &Transport) -> Vec<MemberId> {
    transport.peers().iter().map(|peer| peer.id).collect()
}

enum PassError {
    /// The peer has answered, and the two members are about to agree.
    OtherRevision,
    Failed,
    NotAPeer,
}

impl TokenSync {
    pub(crate) fn new(tokens: Arc<Tokens>, clock: Arc<dyn Clock>) -> Self {
        Self { tokens, clock, process: rand::random::<u64>().max(1), fetch: watch::Sender::default() }
    }

    fn table(&self) -> Option<&SimpleTokens> {
        if let Tokens::Simple(table) = &*self.tokens { Some(table) } else { None }
    }

    /// Answers the request of a peer.
    pub(crate) fn list(&self, query: &str) -> Option<Vec<u8>> {
        self.table()?.list(self.process, query, self.clock.now())
    }

    /// Begins to fetch all tokens of the current peers.
    pub(crate) fn start_full_fetch(&self, transport: &Transport) {
        self.start_full_fetch_after(transport, |_| {});
    }

    /// The same before the state of a snapshot is served, which has this auth revision.
    pub(crate) fn prepare_snapshot_install(&self, transport: &Transport, auth_revision: Option<u64>) {
        self.start_full_fetch_after(transport, |table| {
            // The snapshot does not say which tokens have ended. That takes a new auth revision.
            if table.auth_revision() != auth_revision {
                table.clear();
                table.set_auth_revision(auth_revision);
            }
        });
    }

    /// Callers see the result of `change` only together with the fetch.
    fn start_full_fetch_after(&self, transport: &Transport, change: impl FnOnce(&SimpleTokens)) {
        let Some(table) = self.table() else { return };
        let awaited = peer_ids(transport);
        self.fetch.send_modify(|fetch| {
            change(table);
            fetch.number += 1;
            fetch.begin_round(table, awaited);
        });
    }

    /// Begins a fetch if `token` is unconfirmed. The token is then unknown, unless a peer lists it.
    pub(crate) fn fetch_if_unconfirmed(&self, transport: &Transport, token: &[u8]) {
        let (Some(table), Ok(token)) = (self.table(), std::str::from_utf8(token)) else { return };
        let now = self.clock.now();
        if !table.is_unconfirmed(token, now) {
            return;
        }
        let awaited = peer_ids(transport);
        // Other callers with this token see its removal only together with the fetch.
        self.fetch.send_if_modified(|fetch| {
            let is_first = table.remove_unconfirmed(token, now);
            if is_first {
                fetch.begin_round(table, awaited);
            }
            is_first
        });
    }

    /// Whether a token that is unknown now may still be fetched.
    pub(crate) fn is_pending(&self) -> bool {
        self.fetch.borrow().deadline(PENDING_MAX).is_some()
    }

    /// Waits until the fetch has ended, has found `token`, or has taken [`WAIT_MAX`].
    pub(crate) async fn wait_for_fetch(&self, token: Option<&[u8]>) {
        let deadline = self.fetch.borrow().deadline(WAIT_MAX);
        let Some(deadline) = deadline else { return };
        let owner = || self.table()?.owner_of(std::str::from_utf8(token?).ok()?, self.clock.now());
        let mut fetch = self.fetch.subscribe();
        // Boxed, so that calls which do not wait need no memory for it.
        let ended = Box::pin(timeout_at(
            deadline,
            fetch.wait_for(|fetch| fetch.awaited.is_empty() || owner().is_some()),
        ));
        drop(ended.await);
    }

    /// Keeps one task for each peer, from the first fetch until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, transport: Weak<Transport>) {
        let Some(ttl_s) = self.table().map(SimpleTokens::ttl_s) else { return };
        let interval = (Duration::from_secs(ttl_s.unsigned_abs().max(1)) / 4).min(INTERVAL_MAX);
        let mut fetches = self.fetch.subscribe();
        let (mut number, mut tasks, mut followed) = (0, JoinSet::new(), HashSet::new());
        loop {
            if let Ok(Ok(fetch)) = timeout(interval, fetches.wait_for(|fetch| fetch.number != number)).await {
                (number, tasks, followed) = (fetch.number, JoinSet::new(), HashSet::new());
            }
            while let Some(Ok(removed)) = tasks.try_join_next() {
                followed.remove(&removed);
            }
            let peers = transport.upgrade().filter(|_| number > 0).map(|transport| transport.peers());
            for peer in peers.into_iter().flatten().filter(|peer| followed.insert(peer.id)) {
                tasks.spawn(Arc::clone(&self).follow_peer(transport.clone(), peer.id, number, interval));
            }
        }
    }

    /// Returns `peer` when it has left the cluster.
    async fn follow_peer(
        self: Arc<Self>,
        transport: Weak<Transport>,
        peer: MemberId,
        number: u64,
        interval: Duration,
    ) -> MemberId {
        let (mut cursor, mut backoff) = (PeerCursor::default(), BACKOFF_MIN);
        let mut fetches = self.fetch.subscribe();
        loop {
            let round = fetches.borrow().round;
            let result = self.fetch_pass(&transport, peer, &mut cursor).await;
            if !matches!(result, Err(PassError::OtherRevision)) {
                // A pass that began before the latest round does not count for it, but may have found a caller's token.
                self.fetch.send_modify(|fetch| {
                    if (fetch.number, fetch.round) == (number, round) {
                        fetch.awaited.retain(|id| *id != peer);
                    }
                });
            }
            let pause;
            (pause, backoff) = match result {
                Ok(()) => (interval, BACKOFF_MIN),
                Err(PassError::NotAPeer) => return peer,
                Err(_) => (backoff, interval.min(2 * backoff)),
            };
            drop(timeout(pause, fetches.wait_for(|fetch| fetch.round != round)).await);
        }
    }

    async fn fetch_pass(
        &self,
        transport: &Weak<Transport>,
        peer: MemberId,
        cursor: &mut PeerCursor,
    ) -> Result<(), PassError> {
        let transport = transport.upgrade().ok_or(PassError::NotAPeer)?;
        let table =
            self.table().filter(|table| table.auth_revision().is_some()).ok_or(PassError::OtherRevision)?;
        let Some(stream) = transport.wait_for_stream(peer).await else {
            let is_peer = transport.peers().iter().any(|known| known.id == peer);
            return Err(if is_peer { PassError::Failed } else { PassError::NotAPeer });
        };
        // After a partition, this peer may be the only one that answers yet. Only a first pass has the uses at the others.
        if cursor.stream.replace(stream) != Some(stream) {
            cursor.tokens = TokenCursor::default();
        }
        let cursor = &mut cursor.tokens;
        loop {
            let (path, asked) = (format!("/kvorum/tokens?{}", cursor.query()), self.clock.now());
            let page = async { transport.get(peer, &path).await?.read_to_end(RESPONSE_BYTES_MAX).await };
            let merged = match page.await {
                // Another process may have answered.
                Ok(_) if transport.wait_for_stream(peer).await != Some(stream) => {
                    return Err(PassError::Failed);
                }
                Ok(page) => table.merge(cursor, &page, asked),
                // The peer has signed tokens.
                Err(FetchError::Refused { status: 404, .. }) => return Ok(()),
                Err(FetchError::Unknown(_)) => return Err(PassError::NotAPeer),
                Err(error) => {
                    tracing::debug!(%peer, %error, "cannot fetch the tokens of a peer");
                    return Err(PassError::Failed);
                }
            };
            match merged {
                Ok(()) if cursor.has_more() => {}
                Ok(()) => return Ok(()),
                Err(MergeError::OtherRevision) => return Err(PassError::OtherRevision),
                Err(_) => return Err(PassError::Failed),
            }
        }
    }
}
