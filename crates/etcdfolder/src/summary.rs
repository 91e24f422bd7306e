//! The identity of a stopped etcd member, how far its WAL goes, and which members the cluster has at the end of that WAL.
//!
//! All versions from 3.4 to 3.7 write the members into the v2 tree of their snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::Path;

use apply::Position;
use prost::Message;
use serde::Deserialize;
use types::{ClusterId, Index, MemberId, MemberRecord, Term};

use crate::import::applied_index;
use crate::messages::{ConfChange, Entry, InternalRequest, V2Request};
use crate::version::EtcdVersion;
use crate::{DirImportError, EtcdDataDir, snapshot, v2_tree};

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The cluster.
    pub cluster: ClusterId,
    /// The owner of the directory.
    pub member: MemberId,
    /// The highest term that it has seen.
    pub term: Term,
    /// It knew that the log is committed up to here.
    pub committed: Index,
    /// Its last entry, committed or not.
    pub last: Position,
    /// The last entry that its database or its snapshot has, as far as they record it.
    pub applied: Position,
    /// The first entry of each term after that of `applied`.
    pub later_terms: Vec<Position>,
    /// The members after the last entry, ordered by id.
    pub members: Vec<MemberRecord>,
    /// The members that were removed.
    pub removed: Vec<MemberId>,
}

/// A member, or a part of one, in etcd's JSON.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MemberJson {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

/// What etcd keeps below `/0` in the v2 tree.
#[derive(Default)]
pub(crate) struct Membership {
    members: BTreeMap<MemberId, MemberRecord>,
    removed: BTreeSet<MemberId>,
    cluster_version: EtcdVersion,
}

/// Reads the newest snapshot and the WAL. Of the database, it reads only its position.
pub fn summarize(folder: &EtcdDataDir) -> Result<Summary, DirImportError> {
    let (found, log) = snapshot::load_with_wal(folder)?;
    let mut membership = Membership::from_snapshot(&found.json)?;
    let mut last = Position { index: Index(found.index), term: Term(found.term) };
    let (index, mut applied, mut later_terms) = (applied_index(folder, found.index)?, last, Vec::new());
    for at in 0..log.len() {
        let Some(entry) = log.entry(at)? else { break };
        let position = Position { index: Index(entry.index), term: Term(entry.term) };
        if position.index <= index {
            applied = position;
        } else if position.term != last.term {
            later_terms.push(position);
        }
        last = position;
        membership.apply(&entry).ok_or(DirImportError::Entry(entry.index))?;
    }
    if last.index < index {
        return Err(DirImportError::Short { log: last.index.0, database: index.0 });
    }
    Ok(Summary {
        cluster: ClusterId(log.identity.cluster),
        member: MemberId(log.identity.member),
        term: Term(log.hard_state.term).max(last.term),
        committed: Index(log.hard_state.commit.max(found.index)),
        last,
        applied,
        later_terms,
        members: membership.members.into_values().collect(),
        removed: membership.removed.into_iter().collect(),
    })
}

/// The cluster and the member that own the WAL in `folder`, and how far it goes. Reads only its newest file, also beside a
/// running etcd.
pub fn read_wal_owner_and_last_index(folder: &Path) -> Result<(ClusterId, MemberId, Index), DirImportError> {
    let failed = |source| DirImportError::Io { path: folder.to_owned(), source };
    let files = std::fs::read_dir(folder).map_err(failed)?.flatten().map(|entry| entry.path());
    let newest = files.filter(|path| path.extension().is_some_and(|end| end == "wal")).max();
    let (identity, last) =
        crate::log::read_metadata_and_last_index(&newest.ok_or_else(|| failed(ErrorKind::NotFound.into()))?)?;
    Ok((ClusterId(identity.cluster), MemberId(identity.member), Index(last)))
}

impl Membership {
    pub(crate) fn from_snapshot(json: &[u8]) -> Result<Self, v2_tree::TreeError> {
        let mut membership = Self::default();
        // Sorted by path, in which `raftAttributes` would come after `attributes`.
        for (path, value) in v2_tree::membership_nodes(json)?.iter().rev() {
            membership
                .apply_v2_node(path, value.as_bytes())
                .ok_or_else(|| v2_tree::TreeError::Node(path.clone()))?;
        }
        Ok(membership)
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// The cluster's version.
    pub(crate) fn cluster_version(&self) -> EtcdVersion {
        self.cluster_version
    }

    /// Returns the number of v2 indexes that the change uses up in etcd. `None` if the entry cannot be decoded.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Option<u64> {
        if entry.kind == 1 {
            return self.apply_conf_change(&ConfChange::decode(entry.data.clone()).ok()?);
        }
        let v2 = match InternalRequest::decode(entry.data.clone()) {
            Ok(InternalRequest { member_attributes: Some(set), .. }) => {
                let attributes = set.attributes.unwrap_or_default();
                return Some(self.set_attributes(
                    MemberId(set.member),
                    attributes.name,
                    attributes.client_urls,
                ));
            }
            Ok(InternalRequest { cluster_version: Some(set), .. }) => {
                return self.apply_v2_node("/0/version", set.version.as_bytes());
            }
            Ok(request) => request.v2,
            Err(_) => Some(V2Request::decode(entry.data.clone()).ok()?),
        };
        match v2.filter(|request| request.method == "PUT") {
            Some(request) => self.apply_v2_node(&String::from_utf8_lossy(&request.path), &request.value),
            None => Some(0),
        }
    }

    /// Takes a node of the v2 tree. `None` if it describes a member, and is not valid.
    fn apply_v2_node(&mut self, path: &str, value: &[u8]) -> Option<u64> {
        let id = |hex| u64::from_str_radix(hex, 16).ok().map(MemberId);
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "0", "members", hex, "raftAttributes"] => {
                self.add(id(hex)?, serde_json::from_slice(value).ok()?);
            }
            ["", "0", "members", hex, "attributes"] => {
                let json: MemberJson = serde_json::from_slice(value).ok()?;
                return Some(self.set_attributes(id(hex)?, json.name, json.client_urls.unwrap_or_default()));
            }
            ["", "0", "removed_members", hex] => drop(self.removed.insert(id(hex)?)),
            ["", "0", "version"] => {
                self.cluster_version = EtcdVersion::parse(&String::from_utf8_lossy(value));
            }
            _ => {}
        }
        Some(1)
    }

    /// Like etcd, ignores a change that does not fit the members.
    fn apply_conf_change(&mut self, change: &ConfChange) -> Option<u64> {
        let id = MemberId(change.member);
        if change.kind == 1 {
            let is_member = self.members.remove(&id).is_some();
            self.removed.extend(is_member.then_some(id));
            // etcd also records the removed member.
            return Some(if is_member { 2 } else { 0 });
        }
        let json: MemberJson = serde_json::from_slice(&change.context).ok()?;
        let urls = json.peer_urls.clone().unwrap_or_default();
        let is_taken = self
            .members
            .values()
            .any(|other| other.id != id && other.peer_urls.iter().any(|url| urls.contains(url)));
        // Since 3.6, the limit is a flag.
        let is_second_learner = json.is_learner
            && (EtcdVersion::V3_4..EtcdVersion::V3_6).contains(&self.cluster_version)
            && self.members.values().any(|member| member.learner);
        let is_new = change.kind != 2 && !json.is_promotion && !self.removed.contains(&id);
        match self.members.get_mut(&id) {
            Some(member) if json.is_promotion && member.learner => member.learner = false,
            Some(member) if change.kind == 2 && !is_taken => member.peer_urls = urls,
            None if is_new && !is_taken && !is_second_learner => self.add(id, json),
            _ => return Some(0),
        }
        Some(1)
    }

    fn add(&mut self, id: MemberId, json: MemberJson) {
        let (peer_urls, client_urls) =
            (json.peer_urls.unwrap_or_default(), json.client_urls.unwrap_or_default());
        self.members.insert(
            id,
            MemberRecord { id, name: json.name, peer_urls, client_urls, learner: json.is_learner },
        );
    }

    fn set_attributes(&mut self, id: MemberId, name: String, client_urls: Vec<String>) -> u64 {
        let Some(member) = self.members.get_mut(&id) else { return 0 };
        (member.name, member.client_urls) = (name, client_urls);
        1
    }
}
