//! What a member with etcd's data serves at its peer port, and how another one fetches a result from there.
//!
//! | path below `/kvorum/conversion` | response |
//! |---|---|
//! | `/ID` | the manifest of the result with this id |
//! | `/ID/FILE/OFFSET` | one chunk of a file |
//!
//! INVARIANT: both need the query `proof=SIGNATURE`, by a key that this process has fetched from the URL of one of etcd's members.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use etcd_datadir::StateDigest;
use hyper::body::Bytes;
use snap::{CHUNK_BYTES, Manifest, ReceiveError, Receiver, SnapshotId};
use stdx::error_chain;
use tokio::runtime::Handle;
use transport::{CONVERSION_PATH, Proof, PublicKey, RouteResponse, Statement};
use types::{ClusterId, Index, Term};

use super::member_state::{AcceptedConversion, MemberState};
use super::peers::{ConversionStatus, PinnedKeys};

/// Each chunk has a connection of its own, so several are requested at once.
const REQUESTS_MAX: usize = 4;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// A result that can be fetched.
#[derive(Clone)]
pub(super) struct ConvertedFiles {
    pub(super) id: u64,
    pub(super) folder: PathBuf,
    pub(super) manifest: Bytes,
}

/// Everything that the peer port serves.
#[derive(Clone)]
pub struct PeerPortContent {
    pub(super) cluster: ClusterId,
    /// The response at `/members`.
    pub(super) members: Bytes,
    pub(super) claim: MemberState<StateDigest>,
    pub(super) offer: Option<ConvertedFiles>,
    pub(super) key: PublicKey,
    pub(super) peer_keys: PinnedKeys,
}

impl PeerPortContent {
    /// `None` if nothing is served at `path`.
    pub fn respond(&self, path: &str) -> Option<RouteResponse> {
        let Self { cluster, members, claim, offer, key, peer_keys } = self;
        let json = |body| Some(RouteResponse { cluster: *cluster, content_type: "application/json", body });
        if path == "/members" {
            // A member that has lost its directory learns from this that it must not bootstrap again.
            return json(members.clone());
        }
        let rest = path.strip_prefix(CONVERSION_PATH)?;
        if rest.is_empty() {
            return json(
                serde_json::to_vec(&ConversionStatus {
                    etcd: Some(claim.clone()),
                    key: Some(*key),
                    ..ConversionStatus::default()
                })
                .ok()?
                .into(),
            );
        }
        let (rest, signature) = rest.split_once("?proof=")?;
        let proof = Proof::new(Statement::Conversion(*key), signature);
        let offer =
            offer.as_ref().filter(|_| peer_keys.borrow().values().any(|key| proof.is_signed_by(key)))?;
        let body = match rest.strip_prefix(&format!("/{:016x}", offer.id))? {
            "" => offer.manifest.clone(),
            chunk => {
                let (file, offset) = chunk.strip_prefix('/')?.split_once('/')?;
                snap::read_chunk(&offer.folder, file, offset.parse().ok()?, CHUNK_BYTES).ok()??
            }
        };
        Some(RouteResponse { cluster: *cluster, content_type: "application/octet-stream", body })
    }
}

pub(super) fn snapshot_id(accepted: &AcceptedConversion) -> SnapshotId {
    SnapshotId { index: Index(accepted.source.last.index), term: Term(accepted.source.last.term) }
}

/// Why a result was not fetched.
#[derive(Debug)]
pub(super) enum FetchError {
    /// The other member is gone, or no longer offers the result.
    Peer(String),
    Disk(ReceiveError),
}

/// A member that offers a result.
pub(super) struct ConversionPeer {
    pub(super) url: String,
    pub(super) cluster: ClusterId,
    /// Shows it that this process is a member.
    pub(super) signature: String,
    pub(super) tls: Option<Arc<tls::Client>>,
    /// Runs the requests.
    pub(super) runtime: Handle,
}

impl ConversionPeer {
    /// Fetches the files of `accepted` into `folder`, durably, and returns their manifest. Blocks.
    pub(super) fn fetch_converted_files(
        &self,
        accepted: &AcceptedConversion,
        folder: &Path,
    ) -> Result<Bytes, FetchError> {
        let peer = |error: &dyn std::error::Error| FetchError::Peer(error_chain(error));
        let base = format!("{CONVERSION_PATH}/{:016x}", accepted.id);
        let encoded = self.start_get_request(&base)()?;
        let manifest =
            Manifest::decode(&encoded, self.cluster, snapshot_id(accepted)).map_err(|error| peer(&error))?;
        let mut receiver = Receiver::open(folder, manifest.clone()).map_err(FetchError::Disk)?;
        let chunks = manifest
            .files()
            .iter()
            .flat_map(|file| (0..file.size()).step_by(CHUNK_BYTES).map(|offset| (file.name(), offset)));
        let mut requests = chunks
            .map(|(file, offset)| (file, offset, self.start_get_request(&format!("{base}/{file}/{offset}"))));
        let mut running: VecDeque<_> = requests.by_ref().take(REQUESTS_MAX).collect();
        while let Some((file, offset, response)) = running.pop_front() {
            match receiver.push(file, offset, &response()?) {
                Ok(()) => running.extend(requests.next()),
                Err(error @ ReceiveError::Disk { .. }) => return Err(FetchError::Disk(error)),
                Err(error) => return Err(peer(&error)),
            }
            fail::fail_point!("amid-fetch");
        }
        receiver.finish().map_err(FetchError::Disk)?;
        Ok(encoded)
    }

    /// Starts a request. The returned function waits for its body.
    fn start_get_request(&self, path: &str) -> impl FnOnce() -> Result<Bytes, FetchError> + use<'_> {
        let path = format!("{path}?proof={}", self.signature);
        let (url, tls) = (self.url.clone(), self.tls.clone());
        let task = self
            .runtime
            .spawn(async move { transport::get_url(&url, &path, tls.as_deref(), CHUNK_TIMEOUT).await });
        move || match self.runtime.block_on(task) {
            Ok(Ok(answer)) if answer.status == 200 => Ok(answer.body),
            Ok(Ok(answer)) => Err(FetchError::Peer(format!("status {}", answer.status))),
            Ok(Err(error)) => Err(FetchError::Peer(error_chain(&error))),
            Err(error) => Err(FetchError::Peer(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use transport::PeerKey;

    use super::super::member_state::{AcceptorState, EntryId, LogRange};
    use super::*;

    #[test]
    fn converted_files_need_a_proof_by_a_key_from_a_members_url() {
        let [holder, member, other] = [1, 2, 3].map(|seed| PeerKey::from_seed(&[seed; 32]));
        let entry = EntryId { term: 1, index: 1 };
        let log =
            LogRange { applied: entry, terms: Vec::new(), committed: entry, last: entry, voters: vec![1, 2] };
        let content = PeerPortContent {
            cluster: ClusterId(1),
            members: Bytes::new(),
            claim: MemberState { member: 1, log, digests: Vec::new(), ballots: AcceptorState::default() },
            offer: Some(ConvertedFiles { id: 7, folder: PathBuf::new(), manifest: "manifest".into() }),
            key: holder.public(),
            peer_keys: PinnedKeys::new([("http://m2:2380".to_owned(), member.public())].into()),
        };
        let proof = |signer: &PeerKey, holder: &PeerKey| {
            format!("?proof={}", signer.sign(Statement::Conversion(holder.public())))
        };
        for (query, is_served) in [
            (proof(&member, &holder), true),
            (proof(&member, &other), false),
            (proof(&other, &holder), false),
            ("?proof=".to_owned(), false),
            (String::new(), false),
        ] {
            let response = content.respond(&format!("{CONVERSION_PATH}/{:016x}{query}", 7));
            assert_eq!(response.is_some(), is_served, "{query}");
        }
    }
}
