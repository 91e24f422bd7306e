//! A member with intact etcd data: it takes the steps of `paxos` until a result has replaced that data.
//!
//! INVARIANT: a promise or an accepted result is durable before it is published.
//! INVARIANT: nothing is written while a peer answers as etcd, nor before a majority with a common point is present.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::Position;
use etcd_datadir::StateDigest;
use lifecycle::BootstrapParams;
use restore::{Conversion, StagingDir};
use snap::Manifest;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::{info, warn};
use transport::{PeerKey, Statement};
use types::{Index, MemberId};

use super::comparison::{BlockReason, is_confirmed_by_majority};
use super::join::{JoinDecision, decide_join};
use super::member_state::{AcceptedConversion, AcceptorState, EntryId, LogRange, MemberState};
use super::paxos::{PaxosAction, next_action};
use super::peers::{POLL_INTERVAL, Peer, PeerPoller, PinnedKeys};
use super::transfer::{ConversionPeer, ConvertedFiles, FetchError, PeerPortContent, snapshot_id};
use super::{
    Error, LOG_INTERVAL, LocalEtcdDataStatus, Settings, block_reason, reset_to_empty_member, run_blocking,
};

/// Once a majority is present, the others get this long to start, because one of them may know more. Once a majority has
/// the result, they get this long to finish fetching it, instead of beginning again with a snapshot.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
/// The pause after a failed transfer.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// See the module documentation.
pub(super) struct Participant<'a> {
    staging: &'a Arc<StagingDir>,
    conversion: Arc<Conversion>,
    params: &'a BootstrapParams,
    published: &'a watch::Sender<Option<PeerPortContent>>,
    claim: MemberState<StateDigest>,
    offer: Option<ConvertedFiles>,
    key: PeerKey,
    peer_keys: PinnedKeys,
    own_data: LocalEtcdDataStatus,
    /// Where version 0.2 has recorded a vote.
    vote_file: PathBuf,
}

impl<'a> Participant<'a> {
    /// Returns when the data directory is Kvorum's.
    pub(super) async fn run(
        staging: &'a Arc<StagingDir>,
        conversion: Conversion,
        settings: Settings<'a>,
        published: &'a watch::Sender<Option<PeerPortContent>>,
    ) -> Result<LocalEtcdDataStatus, Error> {
        let conversion = Arc::new(conversion);
        let summary = conversion.summary();
        info!(
            { "cluster-id" } = %summary.cluster, { "local-member-id" } = %summary.member, last = summary.last.index.0,
            "found etcd's data directory"
        );
        let saved =
            staging.load_ballots()?.map(|bytes| serde_json::from_slice::<AcceptorState>(&bytes)).transpose();
        let ballots = saved.map_err(Error::Ballots)?.unwrap_or_default();
        let claim = MemberState {
            member: summary.member.0,
            log: LogRange::from_summary(summary),
            digests: Vec::new(),
            ballots,
        };
        let vote_file = settings.data_dir.join("conversion-vote");
        let own_data = LocalEtcdDataStatus::Unconfirmed;
        let mut this = Self {
            staging,
            conversion,
            params: settings.params,
            published,
            claim,
            offer: None,
            key: PeerKey::from_seed(&rand::random()),
            peer_keys: PinnedKeys::default(),
            own_data,
            vote_file,
        };
        if let Some(accepted) = this.claim.ballots.accepted.clone() {
            this.offer = Some(this.prepare_converted_files(accepted).await?);
        }
        if settings.force_new_cluster || this.claim.log.voters == [this.claim.member] {
            this.convert_as_single_member(settings.force_new_cluster).await?;
        } else {
            this.publish_state();
            this.run_paxos().await?;
        }
        // It is never read again.
        drop(fs::remove_file(&this.vote_file));
        Ok(this.own_data)
    }

    async fn convert_as_single_member(&mut self, is_forced: bool) -> Result<(), Error> {
        if !is_forced {
            // There may be learners.
            self.poll_peers().await.reachable_peers().map_err(Error::Etcd)?;
            self.publish_state();
        }
        if self.offer.is_some() {
            return self.activate_converted_data().await;
        }
        info!("converting etcd's data without a comparison with other members");
        self.own_data = LocalEtcdDataStatus::Served;
        self.run_blocking(Conversion::convert).await
    }

    async fn poll_peers(&self) -> PeerPoller {
        let others = self.conversion.summary().members.iter().filter(|other| other.id.0 != self.claim.member);
        PeerPoller::start(
            others.flat_map(|other| other.peer_urls.clone()).collect(),
            self.params.tls.as_ref(),
            &self.peer_keys,
        )
        .await
    }

    async fn run_paxos(&mut self) -> Result<(), Error> {
        let (peers, cluster) = (self.poll_peers().await, self.conversion.summary().cluster);
        let (mut majority_since, mut chosen_since) = (None, None);
        let is_recent =
            |since: &mut Option<Instant>| since.get_or_insert_with(Instant::now).elapsed() < GRACE_PERIOD;
        let (mut logged, mut logged_step) = (Instant::now(), PaxosAction::Wait);
        loop {
            let mut answering = peers.reachable_peers().map_err(Error::Etcd)?;
            answering.retain(|peer| peer.cluster == cluster);
            let mut others: Vec<_> = answering.iter().filter_map(|peer| peer.report.etcd.clone()).collect();
            others.retain(|other| other.member != self.claim.member);
            let claims: Vec<_> = others.iter().chain([&self.claim]).collect();
            if is_confirmed_by_majority(&self.claim, &claims) {
                self.own_data = LocalEtcdDataStatus::Served;
            } else if let Some(differences) = block_reason::diff_from_majority(&self.claim, &claims) {
                self.own_data = LocalEtcdDataStatus::Different(differences);
            }
            let LogRange { voters, .. } = &self.claim.log;
            let is_complete = voters.iter().all(|voter| claims.iter().any(|claim| claim.member == *voter));
            let is_majority = self.claim.log.is_voter_majority(claims.iter().map(|claim| claim.member));
            let is_early = !is_complete && is_majority && is_recent(&mut majority_since);
            let is_fetched = others.iter().all(|other| other.ballots.accepted == self.claim.ballots.accepted);
            let voted_for = self.read_vote_of_v0_2(&others)?;
            let next = match next_action(&self.claim, &others) {
                _ if voted_for.is_some() => PaxosAction::Wait,
                PaxosAction::Propose(_) | PaxosAction::Blocked(_) if is_early => PaxosAction::Wait,
                PaxosAction::Activate if !is_fetched && is_recent(&mut chosen_since) => PaxosAction::Wait,
                next => next,
            };
            if answering.iter().any(|peer| peer.report.converted.is_some()) {
                if self.join(&answering).await? {
                    return Ok(());
                }
            } else if let PaxosAction::Wait | PaxosAction::Blocked(_) = next {
                // A missing majority is normal at first.
                let is_news = next != logged_step
                    && !matches!(next, PaxosAction::Wait | PaxosAction::Blocked(BlockReason::NoMajority));
                if is_news || logged.elapsed() > LOG_INTERVAL {
                    (logged, logged_step) = (Instant::now(), next.clone());
                    match (next, voted_for) {
                        (PaxosAction::Blocked(why), _) => {
                            block_reason::log_reason(
                                why,
                                &self.claim,
                                &claims,
                                peers.describe_absent_peers(cluster),
                            );
                            if self.offer.is_none() {
                                self.run_blocking(Conversion::discard).await?;
                            }
                        }
                        (_, Some(member)) => warn!(
                            %member, file = %self.vote_file.display(),
                            "the member that was chosen to convert etcd's data does not answer; start it. Only if it is \
                             lost for good and has never served, delete this file on all others and restart them"
                        ),
                        _ => info!("waiting for other members to compare, convert or fetch etcd's data"),
                    }
                }
            } else if next == PaxosAction::Activate {
                info!("a majority of the members has the converted data; it replaces etcd's now");
                return self.activate_converted_data().await;
            } else {
                self.execute_step(next, &answering).await?;
                continue;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The member that version 0.2 has voted for here. It may have a result of its own, unless it shows etcd's data.
    fn read_vote_of_v0_2(&self, others: &[MemberState<StateDigest>]) -> Result<Option<MemberId>, Error> {
        let Ok(bytes) = fs::read(&self.vote_file) else { return Ok(None) };
        let stored: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let EntryId { term, index } = self.claim.log.last;
        // If the log has changed, etcd has run since, and the vote is void.
        let member =
            stored["vote"]["member"].as_u64().filter(|_| stored["last"] == serde_json::json!([term, index]));
        if member.is_some_and(|member| others.iter().any(|other| other.member == member)) {
            fs::remove_file(&self.vote_file).map_err(|error| Error::Other(error.into()))?;
            return Ok(None);
        }
        Ok(member.map(MemberId))
    }

    /// Joins members that already run. `false` if they did not answer.
    async fn join(&mut self, answering: &[Peer]) -> Result<bool, Error> {
        let own_result = self.offer.as_ref().map(|offer| offer.id);
        if own_result.is_some() && answering.iter().any(|peer| peer.report.id == own_result) {
            return self.activate_converted_data().await.map(|()| true);
        }
        match decide_join(answering, self.params, Some(MemberId(self.claim.member))).await {
            JoinDecision::NotYet => Ok(false),
            JoinDecision::Refused(url) => Err(Error::NotAwaited(url)),
            JoinDecision::Awaited(_, mark) if mark.index.0 < self.claim.log.committed.index => {
                Err(Error::Ahead { converted: mark.index.0, committed: self.claim.log.committed.index })
            }
            JoinDecision::Awaited(initial, mark) => {
                self.discard_converted_data().await?;
                reset_to_empty_member(self.staging, initial, mark).await.map(|()| true)
            }
        }
    }

    async fn execute_step(&mut self, step: PaxosAction, answering: &[Peer]) -> Result<(), Error> {
        match step {
            PaxosAction::Digest(point) => {
                info!(entry = point.index, "converting etcd's data, to compare it with the other members");
                let (index, digest) = self
                    .run_blocking(move |conversion| conversion.digest_at_index(Index(point.index)))
                    .await?;
                let reached = self.claim.log.entry_id(index.0);
                if reached != point {
                    self.claim.log.applied = reached;
                }
                self.claim.digests.push((reached, digest));
                self.publish_state();
            }
            PaxosAction::Promise(promised) | PaxosAction::Propose(promised) => {
                self.save_ballots(AcceptorState { promised, ..self.claim.ballots.clone() }).await?;
                fail::fail_point!("after-promise");
            }
            PaxosAction::Convert => {
                info!(
                    "a majority has the same etcd data, and this member has their most recent log; its data is converted"
                );
                let (ballot, source) = (self.claim.ballots.promised, self.claim.log.clone());
                let accepted @ AcceptedConversion { id, .. } =
                    AcceptedConversion { ballot, id: rand::random(), source };
                self.run_blocking(move |conversion| conversion.convert_into_staging(id)).await?;
                self.offer = Some(self.prepare_converted_files(accepted.clone()).await?);
                self.accept_conversion(accepted).await?;
            }
            PaxosAction::Accept(ballot) => {
                if let Some(accepted) = self.claim.ballots.accepted.clone() {
                    self.accept_conversion(AcceptedConversion { ballot, ..accepted }).await?;
                }
            }
            PaxosAction::Fetch(holder, accepted) => {
                let is_holder =
                    |peer: &&Peer| peer.report.etcd.as_ref().is_some_and(|claim| claim.member == holder);
                if let Some(peer) = answering.iter().find(is_holder) {
                    self.fetch_converted_data(peer, accepted).await?;
                }
            }
            PaxosAction::Activate | PaxosAction::Wait | PaxosAction::Blocked(_) => {}
        }
        Ok(())
    }

    async fn fetch_converted_data(&mut self, peer: &Peer, accepted: AcceptedConversion) -> Result<(), Error> {
        info!(from = peer.url, "fetching the converted data");
        self.discard_converted_data().await?;
        let (url, tls) = (peer.url.clone(), self.params.tls.clone());
        let signature = peer.report.key.map_or_default(|holder| self.key.sign(Statement::Conversion(holder)));
        let source =
            ConversionPeer { url, cluster: peer.cluster, signature, tls, runtime: Handle::current() };
        let (wanted, owner) = (accepted.clone(), self.conversion.member_identity());
        let fetched = run_blocking(self.staging, move |staging| {
            match source.fetch_converted_files(&wanted, &staging.begin_conversion()?) {
                Ok(manifest) => {
                    let id = snapshot_id(&wanted);
                    staging.complete_conversion(owner, Position { index: id.index, term: id.term })?;
                    Ok(Ok(ConvertedFiles {
                        id: wanted.id,
                        folder: staging.completed_database_path()?,
                        manifest,
                    }))
                }
                Err(FetchError::Peer(reason)) => Ok(Err(reason)),
                Err(FetchError::Disk(error)) => Err(Error::Other(error.into())),
            }
        });
        match fetched.await? {
            Ok(offer) => {
                self.offer = Some(offer);
                self.accept_conversion(accepted).await
            }
            Err(reason) => {
                info!(from = peer.url, reason, "the transfer of the converted data was interrupted");
                tokio::time::sleep(RETRY_INTERVAL).await;
                Ok(())
            }
        }
    }

    async fn prepare_converted_files(&self, accepted: AcceptedConversion) -> Result<ConvertedFiles, Error> {
        let cluster = self.conversion.summary().cluster;
        run_blocking(self.staging, move |staging| {
            let folder = staging.completed_database_path()?;
            let manifest = Manifest::from_dir(&folder, cluster, snapshot_id(&accepted));
            let manifest = manifest.map_err(|error| Error::Other(error.into()))?.encode();
            Ok(ConvertedFiles { id: accepted.id, folder, manifest })
        })
        .await
    }

    async fn accept_conversion(&mut self, accepted: AcceptedConversion) -> Result<(), Error> {
        self.save_ballots(AcceptorState { promised: accepted.ballot, accepted: Some(accepted) }).await?;
        fail::fail_point!("after-accept");
        Ok(())
    }

    /// Withdraws the accepted result, if any, and deletes what was converted.
    async fn discard_converted_data(&mut self) -> Result<(), Error> {
        if self.offer.take().is_some() {
            self.save_ballots(AcceptorState { accepted: None, ..self.claim.ballots }).await?;
        }
        self.run_blocking(Conversion::discard).await
    }

    async fn save_ballots(&mut self, ballots: AcceptorState) -> Result<(), Error> {
        let bytes = serde_json::to_vec(&ballots).expect("numbers only");
        run_blocking(self.staging, move |staging| Ok(staging.save_ballots(&bytes)?)).await?;
        self.claim.ballots = ballots;
        self.publish_state();
        Ok(())
    }

    async fn activate_converted_data(&self) -> Result<(), Error> {
        run_blocking(self.staging, |staging| Ok(staging.swap_into_place()?)).await
    }

    fn publish_state(&self) {
        let summary = self.conversion.summary();
        self.published.send_replace(Some(PeerPortContent {
            cluster: summary.cluster,
            members: transport::members_json(summary.members.clone()).into(),
            claim: self.claim.clone(),
            offer: self.offer.clone(),
            key: self.key.public(),
            peer_keys: self.peer_keys.clone(),
        }));
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Conversion) -> Result<T, restore::ConvertError> + Send + 'static,
    ) -> Result<T, Error> {
        let conversion = Arc::clone(&self.conversion);
        run_blocking(self.staging, move |_| Ok(job(&conversion)?)).await
    }
}
