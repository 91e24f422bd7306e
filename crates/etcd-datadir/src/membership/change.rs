//! Decodes the log entries and v2 nodes that describe members or the cluster's version.

use prost::Message;
use serde::Deserialize;
use types::{MemberId, MemberRecord};

use crate::messages::{ConfChange, Entry, InternalRequest, V2Request};
use crate::version::EtcdVersion;

/// A proposed change. etcd checks it when it applies it, so its log also has the refused ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add(MemberRecord),
    Promote(MemberId),
    /// With the new peer URLs.
    Update(MemberId, Vec<String>),
    Remove(MemberId),
    /// A member has started, and publishes its name and its client URLs.
    Publish(MemberRecord),
    ClusterVersion(EtcdVersion),
    /// Another internal node of the v2 tree.
    Other,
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

impl Change {
    /// Decodes an entry that concerns the cluster. `None` if it is invalid.
    pub(crate) fn from_entry(entry: &Entry) -> Option<Self> {
        if entry.kind == 1 {
            return Self::from_conf_change(&ConfChange::decode(entry.data.clone()).ok()?);
        }
        let request = match InternalRequest::decode(entry.data.clone()) {
            Ok(InternalRequest { member_attributes: Some(set), .. }) => {
                let attributes = set.attributes.unwrap_or_default();
                return Some(Self::Publish(MemberRecord {
                    id: MemberId(set.member),
                    name: attributes.name,
                    peer_urls: Vec::new(),
                    client_urls: attributes.client_urls,
                    learner: false,
                }));
            }
            Ok(InternalRequest { cluster_version: Some(set), .. }) => {
                return Some(Self::ClusterVersion(EtcdVersion::parse(&set.version)));
            }
            Ok(request) => request.v2?,
            Err(_) => V2Request::decode(entry.data.clone()).ok()?,
        };
        Self::from_v2_node(&String::from_utf8_lossy(&request.path), &request.value)
    }

    /// The change that writes this node. `None` if the node is invalid.
    pub(super) fn from_v2_node(path: &str, value: &[u8]) -> Option<Self> {
        Some(match path.split('/').collect::<Vec<_>>()[..] {
            ["", "0", "members", id, "raftAttributes"] => Self::Add(decode_member(parse_id(id)?, value)?),
            ["", "0", "members", id, "attributes"] => Self::Publish(decode_member(parse_id(id)?, value)?),
            ["", "0", "removed_members", id] => Self::Remove(parse_id(id)?),
            ["", "0", "version"] => Self::ClusterVersion(EtcdVersion::parse(&String::from_utf8_lossy(value))),
            _ => Self::Other,
        })
    }

    fn from_conf_change(ConfChange { kind, member, context }: &ConfChange) -> Option<Self> {
        let id = MemberId(*member);
        Some(match kind {
            0 if serde_json::from_slice::<MemberJson>(context).ok()?.is_promotion => Self::Promote(id),
            0 | 3 => Self::Add(decode_member(id, context)?),
            1 => Self::Remove(id),
            2 => Self::Update(id, decode_member(id, context)?.peer_urls),
            _ => return None,
        })
    }
}

pub(crate) fn parse_id(hex: &str) -> Option<MemberId> {
    u64::from_str_radix(hex, 16).ok().map(MemberId)
}

pub(crate) fn decode_member(id: MemberId, json: &[u8]) -> Option<MemberRecord> {
    let json: MemberJson = serde_json::from_slice(json).ok()?;
    let (peer_urls, client_urls) = (json.peer_urls.unwrap_or_default(), json.client_urls.unwrap_or_default());
    Some(MemberRecord { id, name: json.name, peer_urls, client_urls, learner: json.is_learner })
}
