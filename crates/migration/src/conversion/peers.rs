//! Asks the other members, again and again, how far the conversion is with them. Each is asked by its own task, so one
//! that hangs delays nobody.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_datadir::StateDigest;
use serde::{Deserialize, Serialize};
use stdx::error_chain;
use tokio::sync::watch;
use tokio::task::JoinSet;
use transport::{CONVERSION_PATH, PublicKey};
use types::ClusterId;

use super::member_state::MemberState;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The response at [`CONVERSION_PATH`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ConversionStatus {
    /// From a member that still has etcd's data.
    pub(super) etcd: Option<MemberState<StateDigest>>,
    /// The key of that process, which it has only in memory.
    pub(super) key: Option<PublicKey>,
    /// From a running member: the fields of its [`apply::EtcdConversionRecord`].
    pub(super) converted: Option<u64>,
    pub(super) id: Option<u64>,
    pub(super) awaited: Vec<u64>,
}

/// The last answer of a peer that runs Kvorum.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) url: String,
    pub(super) cluster: ClusterId,
    pub(super) report: ConversionStatus,
}

#[derive(Clone, Debug)]
enum PeerReply {
    NotYet,
    /// The URL, and the reason.
    Unreachable(String),
    Etcd(String),
    Kvorum(Box<Peer>),
}

/// The key that has last come from each URL. It outlasts a request that fails, so that this does not end a transfer.
pub(super) type PinnedKeys = watch::Sender<BTreeMap<String, PublicKey>>;

/// The latest answer of each peer. Dropping it ends the tasks.
pub(super) struct PeerPoller {
    answers: watch::Receiver<Vec<PeerReply>>,
    _tasks: JoinSet<()>,
}

impl PeerPoller {
    /// Starts asking, and waits until each URL was tried once.
    pub(super) async fn start(urls: Vec<String>, tls: Option<&Arc<tls::Client>>, keys: &PinnedKeys) -> Self {
        let (sender, mut answers) = watch::channel(vec![PeerReply::NotYet; urls.len()]);
        let mut tasks = JoinSet::new();
        for (number, url) in urls.into_iter().enumerate() {
            let (sender, tls, keys) = (sender.clone(), tls.cloned(), keys.clone());
            tasks.spawn(async move {
                loop {
                    let answer = query_peer(&url, tls.as_deref()).await;
                    if let PeerReply::Kvorum(peer) = &answer {
                        keys.send_modify(|keys| keys.extend(peer.report.key.map(|key| (url.clone(), key))));
                    }
                    sender.send_modify(|answers| answers[number] = answer);
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            });
        }
        // The sender is still here, so this cannot fail.
        drop(answers.wait_for(|answers| !answers.iter().any(|one| matches!(one, PeerReply::NotYet))).await);
        Self { answers, _tasks: tasks }
    }

    /// Those that answered the last time. The error is the URL of one that runs etcd.
    pub(super) fn reachable_peers(&self) -> Result<Vec<Peer>, String> {
        let answers = self.answers.borrow();
        let peers = answers.iter().filter_map(|answer| match answer {
            PeerReply::NotYet | PeerReply::Unreachable(_) => None,
            PeerReply::Etcd(url) => Some(Err(url.clone())),
            PeerReply::Kvorum(peer) => Some(Ok(Peer::clone(peer))),
        });
        peers.collect()
    }

    /// For the log: each peer that has no claim for `cluster`, with the reason.
    pub(super) fn describe_absent_peers(&self, cluster: ClusterId) -> Vec<String> {
        let answers = self.answers.borrow();
        let reasons = answers.iter().filter_map(|answer| match answer {
            PeerReply::Unreachable(reason) => Some(reason.clone()),
            PeerReply::Kvorum(peer) if peer.cluster != cluster => {
                Some(format!("{} belongs to another cluster", peer.url))
            }
            PeerReply::Kvorum(peer) if peer.report.etcd.is_none() => {
                Some(format!("{} runs without etcd's data", peer.url))
            }
            _ => None,
        });
        reasons.collect()
    }
}

async fn query_peer(url: &str, tls: Option<&tls::Client>) -> PeerReply {
    let get = |path| transport::get_url(url, path, tls, PEER_TIMEOUT);
    match get(CONVERSION_PATH).await {
        Ok(answer)
            if answer.status == 404 && get("/version").await.is_ok_and(|version| version.status == 200) =>
        {
            PeerReply::Etcd(url.to_owned())
        }
        Ok(answer) => match (answer.status, answer.cluster, serde_json::from_slice(&answer.body)) {
            (200, Some(cluster), Ok(report)) => {
                PeerReply::Kvorum(Box::new(Peer { url: url.to_owned(), cluster, report }))
            }
            _ => PeerReply::Unreachable(format!("{url} is starting, or its data cannot be used")),
        },
        Err(error) => PeerReply::Unreachable(format!("{url} does not answer: {}", error_chain(&error))),
    }
}
