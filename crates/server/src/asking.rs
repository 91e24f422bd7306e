//! How requests are executed: a write is proposed with a ticket, and a linearizable read waits for a read index.
//!
//! Neither holds a lock while it waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::{Consistency, Fault, Header, Reply, V2Reply};
use apply::grows;
use bytes::Bytes;
use command::{Command, Effect, Outcome, Refused};
use consensus::{Kind, NotTaken};
use mvcc::ReadError;
use stdx::chain;
use telemetry::Counter;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use types::v2::{self, Timestamp};
use types::{MemberId, MemberRefusal, RangeQuery, Revision};

use crate::authenticator;
use crate::member::{Member, MemberCore, let_others_in};
use crate::replicated_state::{CurrentState, ReplicatedState};
use crate::ticket::{Led, WriteTicket};

/// Reads of at most this many keys run on the caller's thread. Larger ones could block a network thread for
/// milliseconds, and run on a thread of their own.
const KEYS_INLINE_MAX: u64 = 256;

/// The limit for the response of a read on the caller's thread, in bytes. A larger one is read again elsewhere.
pub(crate) const INLINE_BYTES_MAX: usize = 1 << 20;

/// Large reads that run at once; more wait for their turn.
pub(crate) const LARGE_READS_MAX: usize = 32;
/// The limit for their responses, in bytes. A larger one is read again as one of the huge reads.
const LARGE_BYTES_MAX: usize = 8 << 20;
/// Huge reads that run at once; more wait for their turn. Their responses are limited by
/// [`types::Limits::response_bytes_max`].
pub(crate) const HUGE_READS_MAX: usize = 4;

/// Permits for large reads.
pub(crate) type LargeReads = Arc<Semaphore>;

/// Counts a proposal as failed if its client gives up before there is an outcome.
struct Unanswered<'a>(Option<&'a Counter>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(failed) = self.0 {
            failed.increment(1);
        }
    }
}

/// Counts a read index as failed if it ends without a confirmation, unless its client left within two heartbeats.
struct Unconfirmed<'a>(Option<(&'a Member, Instant)>);

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        if let Some((member, _)) = self.0.filter(|(member, began)| began.elapsed() > 2 * member.heartbeat) {
            member.measures.read_indexes_failed.increment(1);
            member.measures.work.slow_reads.increment(1);
        }
    }
}

impl Member {
    /// Executes a client's write.
    pub(crate) async fn write(&self, command: Command) -> Result<Outcome, Fault> {
        if self.core.shared.is_corrupt() {
            return Err(Fault::Corrupt);
        }
        if self.core.write_space.is_full() && grows(&command) {
            return Err(self.refuse_for_space().await);
        }
        self.propose(command.encode(), Kind::Normal).await
    }

    /// Proposes a command and waits for its outcome.
    pub(crate) async fn propose(&self, data: Bytes, kind: Kind) -> Result<Outcome, Fault> {
        if data.len() > self.limits.request_bytes_max {
            return Err(Fault::RequestTooLarge);
        }
        if self.core.shared.has_ended() {
            return Err(Fault::Stopped);
        }
        let permit = self.admission.admit(data.len())?;
        let (reply, outcome) = oneshot::channel();
        let ticket = WriteTicket::waited_for(reply, permit);
        let nudge = self.core.driver.propose(data, kind, ticket).map_err(refused)?;
        let_others_in(nudge).await;
        let mut unanswered = Unanswered(Some(&self.measures.proposals_failed));
        let outcome = timeout(self.request_timeout, outcome).await;
        unanswered.0 = None;
        match outcome {
            Ok(Ok(Ok(outcome))) if outcome.lacks_rows => Err(Fault::Unsent),
            Ok(Ok(Ok(outcome))) => Ok(outcome),
            Ok(Ok(Err(why))) => {
                self.measures.proposals_failed.increment(1);
                Err(self.not_taken(why))
            }
            // The ticket was dropped without an outcome: the member is stopping, or a snapshot replaced its state.
            Ok(Err(_)) => Err(if self.core.shared.has_ended() { Fault::Stopped } else { Fault::TimedOut }),
            Err(_) => {
                self.measures.proposals_failed.increment(1);
                Err(self.timed_out())
            }
        }
    }

    /// Waits until this member may answer a client's read.
    pub(crate) async fn linearize(&self, consistency: Consistency) -> Result<(), Fault> {
        if self.core.shared.is_corrupt() {
            return Err(Fault::Corrupt);
        }
        self.catch_up(consistency).await
    }

    /// Waits until this member has applied everything that was committed when the read began.
    pub(crate) async fn catch_up(&self, consistency: Consistency) -> Result<(), Fault> {
        if self.core.shared.has_ended() {
            return Err(Fault::Stopped);
        }
        if consistency == Consistency::Serializable {
            return Ok(());
        }
        self.confirm().await.map(|_| ())
    }

    /// Like a linearizable [`Self::catch_up`], and returns the leader that was confirmed meanwhile.
    pub(crate) async fn confirm(&self) -> Result<Led, Fault> {
        let mut unconfirmed = Unconfirmed(Some((self, Instant::now())));
        match timeout(self.request_timeout, self.core.confirm()).await {
            Ok(Ok(Some(leader))) => {
                unconfirmed.0 = None;
                Ok(leader)
            }
            Ok(Err(why)) => Err(refused(why)),
            Ok(Ok(None)) if self.core.shared.has_ended() => Err(Fault::Stopped),
            // There was no leader for too long.
            Ok(Ok(None)) | Err(_) => Err(self.timed_out()),
        }
    }

    /// Converts the error of a failed read; see [`MemberCore::unreadable`].
    pub(crate) fn unreadable(&self, error: ReadError) -> Fault {
        self.core.unreadable(error)
    }

    fn not_taken(&self, why: NotTaken) -> Fault {
        match why {
            NotTaken::Overtaken | NotTaken::NotLeader => Fault::LeaderChanged,
            NotTaken::ChangePending => Fault::ChangePending,
            NotTaken::NotCaughtUp => Fault::LearnerNotReady,
            NotTaken::NoRoom if self.core.shared.leader() == MemberId(0) => self.timed_out(),
            NotTaken::NoRoom => Fault::TooManyRequests,
        }
    }

    // Distinguishes the same cases as etcd.
    fn timed_out(&self) -> Fault {
        let shared = &self.core.shared;
        let leader = shared.leader();
        if leader == MemberId(0) {
            return Fault::TimedOut;
        }
        let waited = self.request_timeout;
        let led = shared.leads_since();
        if led < waited && waited < led + 2 * self.election {
            return Fault::TimedOutLeaderFailed;
        }
        let is_reached = if leader == self.id {
            self.reaches_quorum(waited)
        } else {
            self.core.transport.peers().iter().any(|peer| peer.id == leader && is_connected(peer, waited))
        };
        if is_reached { Fault::TimedOut } else { Fault::TimedOutConnectionLost }
    }

    // Whether a majority of the voters has been connected for this long.
    fn reaches_quorum(&self, span: Duration) -> bool {
        let voters = self.core.state.load().members.voters();
        let peers = self.core.transport.peers();
        let reached = peers.iter().filter(|peer| voters.contains(&peer.id) && is_connected(peer, span));
        reached.count() + usize::from(voters.contains(&self.id)) > voters.len() / 2
    }

    /// The current revision of the keyspace.
    pub(crate) fn revision(&self) -> Revision {
        self.core.state.load().mvcc.revision()
    }

    pub(crate) fn header_at(&self, revision: Revision) -> Header {
        Header { cluster: self.cluster, member: self.id, revision, term: self.core.shared.term() }
    }

    pub(crate) fn reply<T>(&self, revision: Revision, body: T) -> Reply<T> {
        Reply { header: self.header_at(revision), body }
    }

    /// Runs a read that may take long outside the network threads.
    pub(crate) async fn aside<T: Send + 'static>(
        &self,
        read: impl FnOnce(&ReplicatedState) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        aside(&self.large_reads, &self.core.state, read).await
    }

    /// Runs a read of v3 keys outside the network threads. The second argument of `read` limits the response in bytes.
    pub(crate) async fn read_aside<T: Send + 'static>(
        &self,
        read: impl Fn(&ReplicatedState, usize) -> Result<T, ReadError> + Send + Sync + 'static,
    ) -> Result<Result<T, ReadError>, Fault> {
        let read = Arc::new(read);
        let first = Arc::clone(&read);
        match self.aside(move |replicated| first(replicated, LARGE_BYTES_MAX)).await? {
            Err(ReadError::TooLarge) => {
                let bytes_max = self.limits.response_bytes_max;
                let second = move |replicated: &ReplicatedState| read(replicated, bytes_max);
                aside(&self.huge_reads, &self.core.state, second).await
            }
            found => Ok(found),
        }
    }

    pub(crate) fn is_small(&self, query: &RangeQuery) -> bool {
        // At an old revision, even a count may have to read the whole range.
        let is_current = query.at.is_none();
        query.range.as_single().is_some()
            || is_current && query.count_only
            || is_current && (1..=KEYS_INLINE_MAX).contains(&query.limit) && !reads_all(query)
            || is_current && self.core.state.load().mvcc.key_count() <= KEYS_INLINE_MAX
    }

    pub(crate) fn v2_reply(&self, result: Result<Arc<v2::Event>, v2::Refusal>) -> V2Reply {
        let shared = &self.core.shared;
        V2Reply { result, raft_index: shared.commit(), raft_term: shared.term() }
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.clock.wall_ns())
    }
}

impl MemberCore {
    /// Converts the error of a failed read. Damage stops the member: there may be more, and others have the data.
    pub(crate) fn unreadable(&self, error: ReadError) -> Fault {
        match error {
            ReadError::Compacted => Fault::Compacted,
            ReadError::FutureRevision => Fault::FutureRevision,
            ReadError::TooLarge => Fault::Unsent,
            damage => {
                self.shared.fail(format!(
                    "the database or the disk of this member is damaged: {}; check the disk, remove this member, \
                     empty its data directory and add it as a new member; if it is the only member, restore a \
                     snapshot",
                    chain(&damage)
                ));
                Fault::Stopped
            }
        }
    }
}

/// Runs a read that may take long on a thread of its own, as soon as there is a permit.
pub(crate) async fn aside<T: Send + 'static>(
    turns: &LargeReads,
    state: &CurrentState,
    read: impl FnOnce(&ReplicatedState) -> T + Send + 'static,
) -> Result<T, Fault> {
    let turn = Arc::clone(turns).acquire_owned().await.map_err(|_| Fault::Stopped)?;
    let replicated = state.load_full();
    let reading = tokio::task::spawn_blocking(move || {
        // The permit belongs to the read, not to the caller, which may be gone before the read ends.
        let _turn = turn;
        read(&replicated)
    });
    reading.await.map_err(|_| Fault::Stopped)
}

/// Whether a peer has been connected for this long without interruption.
pub(crate) fn is_connected(peer: &transport::PeerHealth, span: Duration) -> bool {
    peer.connected_since.is_some_and(|since| since.elapsed() >= span)
}

// With a sort order or a filter, the limit is applied last, after all keys were read.
fn reads_all(query: &RangeQuery) -> bool {
    query.order != types::SortOrder::None
        || query.target != types::SortTarget::Key
        || query.mod_bounds.is_bounded()
        || query.create_bounds.is_bounded()
}

fn refused(why: consensus::Refused) -> Fault {
    match why {
        consensus::Refused::Busy => Fault::TooManyRequests,
        consensus::Refused::Stopped => Fault::Stopped,
    }
}

pub(crate) fn done(result: Result<Effect, Refused>) -> Result<Effect, Fault> {
    result.map_err(|why| match why {
        Refused::KeyNotFound => Fault::KeyNotFound,
        Refused::LeaseNotFound => Fault::LeaseNotFound,
        Refused::Compacted => Fault::Compacted,
        Refused::FutureRevision => Fault::FutureRevision,
        Refused::NoSpace => Fault::NoSpace,
        Refused::LeaseExists => Fault::LeaseExists,
        Refused::LeaseTtlTooLarge => Fault::LeaseTtlTooLarge,
        Refused::TooManyLeases => Fault::TooManyLeases,
        Refused::Member(why) => refusal(why),
        Refused::Auth(why) => authenticator::refused(why),
    })
}

pub(crate) fn refusal(why: MemberRefusal) -> Fault {
    match why {
        MemberRefusal::Exists => Fault::MemberExists,
        MemberRefusal::Removed => Fault::MemberRemoved,
        MemberRefusal::UrlExists => Fault::PeerUrlExists,
        MemberRefusal::NotFound => Fault::MemberNotFound,
        MemberRefusal::NotLearner => Fault::MemberNotLearner,
        MemberRefusal::TooManyLearners => Fault::TooManyLearners,
        MemberRefusal::LastVoter => Fault::NotEnoughStarted,
    }
}

// Cannot happen: a command determines the type of its outcome. Still, it is an error and not a panic.
pub(crate) fn odd() -> Fault {
    Fault::Broken("kvorum: the outcome of the request has an unexpected type".to_owned())
}
