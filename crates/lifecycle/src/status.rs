//! What a process tells other members about itself, and what follows from comparing two such statements.
//!
//! Member and cluster ids are derived from flags, so they cannot tell whether a member still has its data. The random id of
//! its data directory can: members record each other's at their first contact, and pass them on.
//!
//! INVARIANT: within one history, a member id has one directory id for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use transport::PublicKey;
use types::{ClusterId, HistoryId, HistoryState, Index, MemberId, MemberRecord, RecoveryRecord, Sites, Term};

use crate::choice::RecoveryChoice;
use crate::relation::Relation;

/// The entry after which the log of a restored cluster begins.
const RESTORED_INDEX: Index = Index(2);

/// How far a process has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// It has no data, and has created nothing.
    Empty,
    /// It has bootstrapped, but has never voted or received an entry.
    Bootstrapped,
    /// It takes part in Raft, and its status is current.
    Running,
    /// It has data, but must not use it.
    Fenced,
    /// It has data, which it checks, converts or replays.
    #[default]
    #[serde(other)]
    Opening,
}

/// What a process without data has found where it would write its backups. Often only one member writes any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BackupCheck {
    /// Its first listing has not ended.
    Pending,
    /// Its last listing has failed.
    Failed,
    /// There are backups of the cluster that it would bootstrap.
    Found,
    /// There are none, or it writes none.
    #[default]
    #[serde(other)]
    Absent,
}

/// What a member knows about the others. It is stored in the data directory, outside of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerRecords {
    /// The id of each member's data directory, including this member's.
    pub directories: BTreeMap<MemberId, u64>,
    /// The pinned key of each peer. Unlike the rest, they are never passed on.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<MemberId, PublicKey>,
    /// Members that have forced a new cluster, although this one had its quorum.
    pub split_off: BTreeSet<MemberId>,
    /// Members whose `--force-new-cluster` was refused, and that have not connected since. They cannot record that themselves,
    /// because a refusal changes nothing.
    pub refused_forces: BTreeSet<MemberId>,
    pub(crate) choices: Vec<RecoveryChoice>,
    /// Whether the voters have been in several sites, of which none could become the active one.
    pub(crate) has_spread_voters: bool,
    /// Whether this learner has committed entries that its leader lacks.
    pub(crate) is_ahead: bool,
}

/// What both ends of a Raft stream tell each other before the first message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Handshake {
    /// What it knows about the others.
    pub records: PeerRecords,
    /// The end of its log.
    pub last_entry: (Term, Index),
    /// For how long its cluster has had a quorum without interruption, if it has one now.
    pub quorum_age: Option<Duration>,
}

/// The cluster that a member has to join, because a recovery has replaced its history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Successor {
    /// `None` if it is not known, so that any forked history counts.
    pub history: Option<HistoryId>,
    /// The parent of that history. Its other children count too, because the operator may keep one of those instead.
    pub parent: Option<HistoryId>,
    /// The history that the member has left, which never counts.
    pub replaced: Option<HistoryId>,
    /// The peer URLs of its members.
    pub peer_urls: Vec<String>,
    /// The recovery that stands between the two histories.
    pub(crate) choice: Option<RecoveryChoice>,
}

/// The response at [`transport::STATUS_PATH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct MemberStatus {
    /// Its `--name`. `None` for etcd.
    pub name: Option<String>,
    /// A random number by which a process recognizes its own answer.
    pub process: Option<u64>,
    /// How far it has got.
    pub phase: Phase,
    /// The cluster that it belongs to, or would bootstrap.
    pub cluster: ClusterId,
    /// Its id in that cluster, or zero if that is not known.
    pub member: MemberId,
    /// The key by which it proves that id. `None` while it is starting, and for version 0.10.
    pub key: Option<PublicKey>,
    /// Without data: whether it asks for a new identity. With data: whether it promotes itself.
    pub rejoins: bool,
    /// Without data: whether there are backups.
    pub backups: BackupCheck,
    /// Whether it is about to force a new cluster.
    pub forces: bool,
    /// The members that its data lists.
    pub members: Vec<MemberRecord>,
    /// Their sites.
    pub sites: Sites,
    /// Those that have not started since the data was converted from etcd's.
    pub awaited: Vec<MemberId>,
    /// The peer URLs of the leader that it knows.
    pub leader_urls: Vec<String>,
    /// Whether it has known a leader since it started.
    pub has_had_leader: bool,
    /// The last entry that it has applied.
    pub applied: Index,
    /// Its history, if it runs.
    pub history: Option<HistoryState>,
    /// The history from which `--force-new-cluster` or a recovery has forked this one.
    pub parent: Option<HistoryId>,
    /// How long ago that was. Only the process that did it knows.
    pub fork_age: Option<Duration>,
    /// The recovery that has begun this history, if one has.
    pub recovery: Option<RecoveryRecord>,
    /// The cluster that it waits to join.
    pub successor: Option<Successor>,
    /// Whether it has given up its data for that.
    pub(crate) is_rejoining: bool,
    /// Whether the operator has confirmed a recovery beside it. `None` while it is starting.
    pub(crate) is_recovering: Option<bool>,
    /// See [`types::MemberCondition::peer_failures`].
    pub(crate) peer_failures: Vec<String>,
    /// Whether it has the CORRUPT alarm.
    pub is_corrupt: bool,
    /// Identifies the data that it was restored from; zero if it was not restored, and `None` before it has any.
    pub restore_hash: Option<u64>,
    /// What it says when a stream is opened.
    pub handshake: Handshake,
}

/// Why two members exchange no Raft messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmitError {
    /// The two know this member by different directories.
    #[error("member {0} has run on another data directory before, so it has lost its data and must not vote")]
    OtherDirectory(MemberId),
    /// Together, the two could continue an earlier restore of the same backup.
    #[error(
        "member {served} has served since a restore, which may be an earlier one than that of member {restored}. They connect \
         only when member {served} has a quorum without it"
    )]
    EarlierRestore {
        /// The member that has entries.
        served: MemberId,
        /// The one that has only the restored data.
        restored: MemberId,
    },
}

impl PeerRecords {
    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads the stored form.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Adds what an admitted peer knows.
    pub fn merge(&mut self, theirs: &Self) {
        for (member, directory) in &theirs.directories {
            self.directories.entry(*member).or_insert(*directory);
        }
        self.add_choices(theirs.choices.iter().copied());
        self.has_spread_voters |= theirs.has_spread_voters;
        self.split_off.extend(&theirs.split_off);
        self.refused_forces.extend(&theirs.refused_forces);
    }

    /// Forgets the forced starts of all members that are no longer absent: they were removed, or are connected again.
    pub fn retain_absent(&mut self, is_absent: impl Fn(&MemberId) -> bool) {
        self.split_off.retain(&is_absent);
        self.refused_forces.retain(&is_absent);
    }

    /// The members for which the two name different directories.
    pub(crate) fn mismatches<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = MemberId> + 'a {
        let differs =
            |(member, own): &(&MemberId, &u64)| other.directories.get(member).is_some_and(|id| id != *own);
        self.directories.iter().filter(differs).map(|(member, _)| *member)
    }
}

impl Successor {
    /// The cluster of `peer`, for the member `own`.
    pub fn new(own: &MemberStatus, peer: &MemberStatus) -> Self {
        let peer_urls = peer.members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let recovered = if own.recovery.is_none() || own.history_id().is_some_and(|id| peer.descends_from(id))
        {
            peer
        } else {
            own
        };
        let choice =
            recovered.own_choice().map(|choice| choice.merge(own.records().choice_about(choice.history)));
        // A member with entries has no id only if it stopped early in the first history.
        let is_ancestor = own.applied > Index(0) && own.relation_of(peer) == Relation::Recovery;
        let first =
            peer.recovery.as_ref().filter(|_| is_ancestor).and_then(|record| record.ancestors.first());
        Self {
            history: peer.history_id(),
            parent: peer.parent,
            replaced: own.history_id().or(first.copied()),
            peer_urls,
            choice,
        }
    }

    /// Whether the member may join the cluster of `peer`.
    pub(crate) fn includes(&self, peer: &MemberStatus) -> bool {
        let is_related = self.history.map_or(peer.parent.is_some(), |id| {
            peer.history_id() == Some(id)
                || self.parent.into_iter().chain([id]).any(|id| peer.descends_from(id))
        });
        let choice = self.choice.map(|choice| peer.records().choice_about(choice.history));
        let is_kept = choice.is_some_and(RecoveryChoice::is_given_up);
        !peer.is_given_up()
            && (is_kept || is_related && self.replaced.is_none_or(|id| peer.history_id() != Some(id)))
    }
}

impl MemberStatus {
    /// Whether it has, or may have, anything that a cluster has written.
    pub fn has_data(&self) -> bool {
        !matches!(self.phase, Phase::Empty | Phase::Bootstrapped)
    }

    /// Fails if this member must exchange no Raft messages with `peer`, although their ids and histories fit.
    pub fn check_directories(&self, peer: &Self) -> Result<(), AdmitError> {
        // Before a history has an id, only the directories of third members can tell two bootstraps apart.
        let counts =
            |member: &MemberId| [self.member, peer.member].contains(member) || !self.has_history_id_of(peer);
        if let Some(member) = self.records().mismatches(peer.records()).find(counts) {
            return Err(AdmitError::OtherDirectory(member));
        }
        // This member may have no record of that directory. But a member that has served has applied more than its bootstrap.
        let is_recorded = [self, peer].iter().all(|one| one.directory_of(peer.member).is_some());
        let is_new =
            peer.history == Some(HistoryState::Unnamed(Index(1))) && peer.handshake.last_entry.1 <= Index(1);
        if !is_recorded && is_new && self.history_id().is_some() && self.has_seen_run(peer.member) {
            return Err(AdmitError::OtherDirectory(peer.member));
        }
        self.check_same_restore(peer)
    }

    /// A member that is restored late looks like one of the next restore. So it may join a cluster, but never revive one: the
    /// cluster records its directory only when it has had a quorum without it since they met.
    pub(crate) fn check_same_restore(&self, peer: &Self) -> Result<(), AdmitError> {
        for (served, restored) in [(self, peer), (peer, self)] {
            if self.is_restored()
                && restored.handshake.last_entry.1 == RESTORED_INDEX
                && served.handshake.last_entry.1 > RESTORED_INDEX
                && served.directory_of(restored.member).is_none()
            {
                return Err(AdmitError::EarlierRestore { served: served.member, restored: restored.member });
            }
        }
        Ok(())
    }

    pub(crate) fn records(&self) -> &PeerRecords {
        &self.handshake.records
    }

    pub(crate) fn directory_of(&self, member: MemberId) -> Option<u64> {
        self.records().directories.get(&member).copied()
    }

    pub(crate) fn is_etcd(&self) -> bool {
        self.name.is_none()
    }

    /// Whether the process has opened its data, and exchanges requests as a member.
    pub(crate) fn is_started(&self) -> bool {
        self.is_recovering.is_some()
    }

    pub(crate) fn is_restored(&self) -> bool {
        self.restore_hash.is_some_and(|hash| hash != 0)
    }

    /// Whether it knows a leader.
    pub fn has_leader(&self) -> bool {
        !self.leader_urls.is_empty()
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.member_with_id(self.member).is_some_and(|own| own.learner)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|member| !member.learner)
    }

    pub(crate) fn member_with_id(&self, id: MemberId) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(crate) fn member_at(&self, urls: &[String]) -> Option<&MemberRecord> {
        self.members.iter().find(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
    }

    /// Whether it knows that `member` has had a data directory in this history.
    pub(crate) fn has_seen_run(&self, member: MemberId) -> bool {
        let is_published = self.member_with_id(member).is_some_and(|known| !known.client_urls.is_empty());
        self.directory_of(member).is_some() || is_published && !self.awaited.contains(&member)
    }

    pub(crate) fn history_id(&self) -> Option<HistoryId> {
        match self.history? {
            HistoryState::Named(id, _) => Some(id),
            HistoryState::Unnamed(_) => None,
        }
    }

    pub(crate) fn descends_from(&self, id: HistoryId) -> bool {
        self.parent == Some(id) || self.recovery.as_ref().is_some_and(|record| record.ancestors.contains(&id))
    }

    /// The members that a recovery has removed, and that have not been added again.
    pub fn former_members(&self) -> &[MemberRecord] {
        self.recovery.as_ref().map_or(&[], |record| &record.former_members)
    }
}
