//! The member list, and the membership changes and leadership transfers that clients request.
//!
//! A change is first checked here, on everything that was committed when it was requested, so that a mistake costs no
//! log entry. It is checked again when it is applied, and that result is final.

use std::time::{Duration, Instant};

use api::{AddedMember, ApiError, Caller, ClusterApi, Consistency, Header, MemberVersionReport, Reply};
use async_trait::async_trait;
use command::{Command, Effect};
use membership::{
    Change, HEALTH_INTERVAL, PeerConnectivity, QuorumRisk, check_strict_reconfig, joining_member_id,
};
use raft_node::ProposalKind;
use types::{MemberId, MemberRecord, MemberUrl, Revision, SiteName, SiteSurvey};

use crate::config::VERSION;
use crate::member::Member;
use crate::node::Node;
use crate::service::error::{map_command_error, map_membership_error, unexpected_outcome};
use crate::service::read::has_stable_connection;
use crate::service::write_checks::WriteOrigin;
use crate::tasks::sites::survey;
use crate::tasks::upgrade::{is_fit_to_vote, query_peer_versions};

/// The polling interval while waiting for a new leader.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[async_trait]
impl ClusterApi for Member {
    async fn members(
        &self,
        caller: &Caller,
        consistency: Consistency,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.begin_user_call(caller).await?;
        self.wait_until_caught_up(consistency).await?;
        // A list of usual size never waits, because health checks and clients that look for other members need it.
        if self.node.state.load().members.list_bytes() > apply::RECORD_BYTES_MAX {
            self.reserve_records(|state| state.members.list_bytes()).await?;
        }
        // The header of the Cluster service carries no revision.
        Ok(self.build_reply(Revision::default(), self.node.state.load().members.list()))
    }

    async fn member_add(
        &self,
        caller: &Caller,
        peer_urls: Vec<MemberUrl>,
        learner: bool,
    ) -> Result<Reply<AddedMember>, ApiError> {
        self.begin_call(caller).await?;
        self.require_v2_root(caller).await?;
        if peer_urls.is_empty() {
            return Err(ApiError::BadMemberUrls);
        }
        let peer_urls: Vec<String> = peer_urls.iter().map(ToString::to_string).collect();
        let id = joining_member_id(&peer_urls, self.clock.wall_ns() / 1_000_000_000);
        let member = MemberRecord { id, name: String::new(), peer_urls, client_urls: Vec::new(), learner };
        let reply = self.change_membership(caller, Change::Add(member.clone())).await?;
        Ok(Reply { header: reply.header, body: AddedMember { member, members: reply.body } })
    }

    async fn member_remove(
        &self,
        caller: &Caller,
        id: MemberId,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.begin_call(caller).await?;
        self.change_membership(caller, Change::Remove(id)).await
    }

    async fn member_update(
        &self,
        caller: &Caller,
        id: MemberId,
        peer_urls: Vec<MemberUrl>,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.begin_call(caller).await?;
        let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
        self.change_membership(caller, Change::Update { id, peer_urls }).await
    }

    async fn member_promote(
        &self,
        caller: &Caller,
        id: MemberId,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.begin_call(caller).await?;
        let reply = self.change_membership(caller, Change::Promote(id)).await;
        match &reply {
            Ok(_) => self.metrics.promoted.increment(1),
            Err(_) => self.metrics.promotions_failed.increment(1),
        }
        reply
    }

    async fn move_leader(&self, caller: &Caller, target: MemberId) -> Result<(), ApiError> {
        self.begin_call(caller).await?;
        self.require_root_of_either_api(caller).await?;
        let shared = &self.node.shared;
        if !shared.is_leader() {
            return Err(ApiError::NotLeader);
        }
        if !self.node.state.load().members.voters().contains(&target) {
            return Err(ApiError::BadTransferee);
        }
        let deadline = Instant::now() + self.node.config.raft.request_timeout();
        tracing::info!(
            { "local-member-id" } = %self.id, { "transferee-member-id" } = %target,
            "leadership transfer starting"
        );
        let mut connection = self.node.connected_since(target);
        self.node.driver.transfer_leadership(target);
        while shared.leader() != target {
            // Raft gives up after an election timeout. Writes wait during each attempt, so only a new connection gets one.
            let current = self.node.connected_since(target);
            if std::mem::replace(&mut connection, current) != current && current.is_some() {
                self.node.driver.transfer_leadership(target);
            }
            if shared.has_failed_or_was_removed() {
                return Err(ApiError::Stopped);
            }
            if Instant::now() > deadline {
                return Err(ApiError::TransferTimedOut);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn sites(&self, caller: &Caller, consistency: Consistency) -> Result<Reply<SiteSurvey>, ApiError> {
        self.begin_user_call(caller).await?;
        self.wait_until_caught_up(consistency).await?;
        Ok(self.build_reply(Revision::default(), survey(&self.node).await))
    }

    async fn promote_site(
        &self,
        caller: &Caller,
        site: SiteName,
        accepts_fewer_failures: bool,
    ) -> Result<Result<Header, String>, ApiError> {
        self.begin_call(caller).await?;
        self.activate_site(caller, site, accepts_fewer_failures).await
    }

    async fn reports(&self) -> Vec<MemberVersionReport> {
        let (node, me) = (&*self.node, self.id);
        let own = MemberVersionReport::new(me, Some(VERSION.to_owned()), Some(node.shared.applied_index()));
        let peers =
            node.state.load().members.list().into_iter().map(|member| member.id).filter(|id| *id != me);
        let reports = query_peer_versions(node, peers)
            .await
            .into_iter()
            .map(|(peer, version)| MemberVersionReport::new(peer, version.kvorum, version.applied));
        reports.chain([own]).collect()
    }
}

impl Member {
    /// Makes a membership change if it is valid, and returns the new member list.
    async fn change_membership(
        &self,
        caller: &Caller,
        change: Change,
    ) -> Result<Reply<Vec<MemberRecord>>, ApiError> {
        self.require_root_of_either_api(caller).await?;
        // First checked on the local state, as in etcd: a cluster that waits for a member to start then reports this
        // immediately, and not a timeout.
        self.check_strict_reconfig(&change)?;
        self.wait_until_caught_up(Consistency::Linearizable).await?;
        self.require_root_of_either_api(caller).await?;
        self.validate_member_change(&change)?;
        Box::pin(self.check_loopback(&change)).await?;
        self.check_strict_reconfig(&change)?;
        let (command, kind) = match change {
            Change::Add(member) => {
                let id = member.id;
                let change = if member.learner {
                    raft_node::MemberChange::AddLearner(id)
                } else {
                    raft_node::MemberChange::AddVoter(id)
                };
                (Command::AddMember(member), ProposalKind::Change(change))
            }
            Change::Promote(id) => {
                if !Box::pin(is_fit_to_vote(&self.node, id)).await {
                    return Err(ApiError::LearnerNotReady);
                }
                (Command::PromoteMember(id), ProposalKind::Change(raft_node::MemberChange::Promote(id)))
            }
            Change::Remove(id) => {
                (Command::RemoveMember(id), ProposalKind::Change(raft_node::MemberChange::Remove(id)))
            }
            Change::Update { id, peer_urls } => {
                (Command::UpdateMember { id, peer_urls }, ProposalKind::Normal)
            }
        };
        if matches!(kind, ProposalKind::Change(raft_node::MemberChange::Remove(id)) if id == self.id) {
            // The others then need not detect that their leader is gone.
            self.step_down().await;
        }
        let outcome = self.write(WriteOrigin::Operator(caller), command, kind).await?;
        match map_command_error(outcome.result)? {
            // The header of the Cluster service carries no revision.
            Effect::Members(members) => Ok(self.build_reply(Revision::default(), members)),
            _ => Err(unexpected_outcome()),
        }
    }

    fn validate_member_change(&self, change: &Change) -> Result<(), ApiError> {
        let replicated = self.node.state.load_full();
        replicated.members.validate_change(change).map_err(map_membership_error)?;
        // The limit is a setting of this member, so it cannot be checked when the change is applied.
        let is_learner = matches!(change, Change::Add(member) if member.learner);
        let (sites, mut counted) = (replicated.members.sites(), replicated.members.learners());
        counted.retain(|learner| sites.site_of(*learner).is_none());
        if is_learner && counted.len() >= self.node.config.cluster.max_learners {
            return Err(ApiError::TooManyLearners);
        }
        Ok(())
    }

    fn check_strict_reconfig(&self, change: &Change) -> Result<(), ApiError> {
        if !self.node.config.cluster.strict_reconfig_check || matches!(change, Change::Update { .. }) {
            return Ok(());
        }
        let members = self.node.state.load_full().members.list();
        check_strict_reconfig(&members, change, &peer_connectivity(&self.node, self.id)).map_err(|risk| {
            match risk {
                QuorumRisk::NotEnoughStarted => ApiError::NotEnoughStarted,
                QuorumRisk::Unhealthy => ApiError::Unhealthy,
            }
        })
    }
}

pub(crate) fn peer_connectivity(node: &Node, local: MemberId) -> PeerConnectivity {
    let peers = node.transport.peers();
    let connected_for = |span: Duration| {
        peers.iter().filter(|peer| has_stable_connection(peer, span)).map(|peer| peer.id).collect()
    };
    PeerConnectivity {
        local,
        connected: connected_for(Duration::ZERO),
        healthy: connected_for(HEALTH_INTERVAL),
    }
}
