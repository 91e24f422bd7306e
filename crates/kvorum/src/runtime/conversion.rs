//! A start on etcd's data directory. The members choose one whose data is converted (`conversion_vote`). The others start
//! empty, and get it as a snapshot, so all end equal.
//!
//! INVARIANT: nothing is written while a peer answers as etcd.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use folder::FolderError;
use gateway::Listener;
use restore::Conversion;
use serde::{Deserialize, Serialize};
use stdx::chain;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tracing::{info, warn};
use transport::CONVERSION_PATH;
use types::ClusterId;

use crate::config::Config;
use crate::runtime::bootstrap_peer;
use crate::runtime::conversion_vote::{Claim, Step};
use crate::runtime::listen::Port;

/// Has this member's claim, once it votes for another member.
const VOTE_FILE: &str = "conversion-vote";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The response at [`CONVERSION_PATH`].
#[derive(Debug, Default, Serialize, Deserialize)]
struct Report {
    /// From a member that still has etcd's data.
    claim: Option<Claim>,
    /// From a running member: the last entry of etcd that its data has.
    converted: Option<u64>,
}

/// What one round of requests has found.
#[derive(Default)]
struct Peers {
    claims: Vec<Claim>,
    converted: Option<u64>,
    /// A running member of this cluster that does not have etcd's data.
    empty: Option<String>,
}

fn refusal(data_dir: &Path, reason: &str) -> FolderError {
    let source = io::Error::other(format!("{reason}; etcd's files are unchanged"));
    FolderError::Io { act: "convert etcd's data directory", path: data_dir.to_owned(), source }
}

/// Locks and checks the data directory, if it is etcd's.
pub(crate) async fn find(config: &Config) -> Result<Option<Conversion>, FolderError> {
    let (data_dir, wal_dir) = (config.data_dir.clone(), config.wal_dir.clone());
    let found = spawn_blocking(move || Conversion::find(&data_dir, wal_dir.as_deref())).await;
    let found =
        found.map_err(|error| error.to_string()).and_then(|found| found.map_err(|error| chain(&error)));
    found.map_err(|reason| refusal(&config.data_dir, &reason))
}

/// Makes the data directory ours. Waits for a majority of the members without a time limit.
pub(crate) async fn run(
    conversion: Conversion,
    config: &Config,
    ports: &[Port<Listener>],
    tls: Option<&Arc<tls::Client>>,
) -> Result<(), FolderError> {
    let summary = conversion.summary();
    info!(
        { "cluster-id" } = %summary.cluster, { "local-member-id" } = %summary.member, last = summary.last.index.0,
        "found etcd's data directory; choosing the member whose data is converted"
    );
    let is_voter = summary.members.iter().any(|one| one.id == summary.member && !one.learner);
    let last = (summary.last.term.0, summary.last.index.0);
    let mut claim = Claim { member: summary.member.0, is_voter, last, vote: None };
    let vote_file = config.data_dir.join(VOTE_FILE);
    let stored = fs::read(&vote_file).ok().and_then(|bytes| serde_json::from_slice::<Claim>(&bytes).ok());
    // If the log has changed, etcd has run since, and the vote is void.
    claim.vote = stored.filter(|stored| stored.last == last).and_then(|stored| stored.vote);
    let (claim, published) = watch::channel(claim);
    let (cluster, members) = (summary.cluster, transport::members_json(summary.members.clone()));
    let pages = move |path: &str| match path {
        // A member that has lost its directory learns from this that it must not bootstrap again.
        "/members" => Some((cluster, members.clone())),
        CONVERSION_PATH => {
            let report = Report { claim: Some(*published.borrow()), converted: None };
            Some((cluster, serde_json::to_string(&report).expect("numbers only")))
        }
        _ => None,
    };
    let member = Converting { conversion: Arc::new(conversion), claim, vote_file, tls: tls.cloned() };
    tokio::select! {
        done = member.run(config) => done.map_err(|reason| refusal(&config.data_dir, &reason)),
        () = bootstrap_peer::serve_with(ports, Arc::new(pages)) => unreachable!("it never completes"),
    }
}

struct Converting {
    conversion: Arc<Conversion>,
    claim: watch::Sender<Claim>,
    vote_file: PathBuf,
    tls: Option<Arc<tls::Client>>,
}

impl Converting {
    async fn run(&self, config: &Config) -> Result<(), String> {
        let converts = config.force_new_cluster || self.choose().await?;
        let conversion = Arc::clone(&self.conversion);
        info!(
            "{}",
            if converts {
                "converting etcd's data; this member has the most recent log of a majority"
            } else {
                "another member has converted etcd's data; this one gets it from there"
            }
        );
        let mut work =
            spawn_blocking(move || if converts { conversion.convert() } else { conversion.follow() });
        let done = loop {
            if let Ok(done) = tokio::time::timeout(LOG_INTERVAL, &mut work).await {
                break done;
            }
            let (database, written) = self.conversion.progress();
            info!(
                { "etcd-database-bytes" } = database,
                { "written-bytes" } = written,
                "converting etcd's data"
            );
        };
        done.map_err(|error| error.to_string())?.map_err(|error| chain(&error))?;
        // It is never read again.
        drop(fs::remove_file(&self.vote_file));
        let backup = self.conversion.backup();
        let log = config.wal_dir.as_ref().map(|wal_dir| format!(" and {}/*-*.wal", wal_dir.display()));
        warn!(
            kept = format!("{}{}", backup.display(), log.unwrap_or_default()),
            "etcd's files are kept unchanged; delete them with `rm -r` when the cluster works. Going back to them \
             discards every later write: the way back without loss is `snapshot save`, and etcd's `snapshot restore`"
        );
        Ok(())
    }

    /// Returns whether this member converts its data, or another one has done so.
    async fn choose(&self) -> Result<bool, String> {
        let summary = self.conversion.summary();
        let voters: Vec<u64> =
            summary.members.iter().filter(|one| !one.learner).map(|one| one.id.0).collect();
        let mut logged = Instant::now();
        loop {
            let peers = self.ask_peers().await?;
            match peers.converted {
                Some(index) if index >= summary.committed.0 => return Ok(false),
                Some(index) => {
                    return Err(format!(
                        "the cluster was converted at entry {index}, but etcd has run since, and this member has \
                         committed entries up to {}: stop all members, decide which data counts, and restore that on all",
                        summary.committed.0
                    ));
                }
                None => {}
            }
            let claim = *self.claim.borrow();
            match claim.step(&peers.claims, &voters, rand::random()) {
                _ if peers.empty.is_some() => {}
                Step::Convert => return Ok(true),
                Step::Vote(vote) if vote == claim.vote => {}
                Step::Vote(vote) => {
                    self.publish(Claim { vote, ..claim }).map_err(|error| error.to_string())?;
                }
            }
            if logged.elapsed() > LOG_INTERVAL {
                logged = Instant::now();
                self.log_waiting(&peers, voters.len());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn publish(&self, claim: Claim) -> io::Result<()> {
        if claim.vote.is_some_and(|vote| vote.member != claim.member) {
            // A torn file reads as no vote. The one before was released, and this one is not published yet.
            let mut file = File::create(&self.vote_file)?;
            file.write_all(&serde_json::to_vec(&claim)?)?;
            file.sync_all()?;
            self.vote_file.parent().into_iter().try_for_each(|folder| File::open(folder)?.sync_all())?;
        }
        self.claim.send_replace(claim);
        Ok(())
    }

    fn log_waiting(&self, peers: &Peers, voters: usize) {
        let claim = *self.claim.borrow();
        let chosen = claim.vote.map(|vote| vote.member).filter(|member| *member != claim.member);
        match (&peers.empty, chosen) {
            (Some(url), _) => {
                warn!(
                    url,
                    "a member of this cluster runs without etcd's data; stop it if it had lost its directory"
                );
            }
            (None, Some(member)) if peers.claims.iter().any(|other| other.member == member) => {
                info!(member = format!("{member:x}"), "waiting for another member to convert etcd's data");
            }
            (None, Some(member)) => warn!(
                member = format!("{member:x}"), file = %self.vote_file.display(),
                "the member that was chosen to convert etcd's data does not answer; start it. Only if it is lost for \
                 good and has never served, delete this file on all others and restart them"
            ),
            (None, None) => warn!(
                found = peers.claims.len() + 1,
                voters,
                "waiting for a majority of the members to start on etcd's data; if they are lost, use --force-new-cluster"
            ),
        }
    }

    async fn ask_peers(&self) -> Result<Peers, String> {
        let summary = self.conversion.summary();
        let others = summary.members.iter().filter(|other| other.id != summary.member);
        let mut requests = JoinSet::new();
        for url in others.flat_map(|other| other.peer_urls.clone()) {
            requests.spawn(ask(url, summary.cluster, self.tls.clone()));
        }
        let mut peers = Peers::default();
        for answer in requests.join_all().await {
            match answer? {
                Some((_, Report { claim: Some(claim), .. })) => peers.claims.push(claim),
                Some((url, Report { converted: None, .. })) => peers.empty = Some(url),
                Some((_, Report { converted, .. })) => peers.converted = converted,
                None => {}
            }
        }
        Ok(peers)
    }
}

/// The report of a peer, if it answers and belongs to `cluster`. Fails if it is etcd.
async fn ask(
    url: String,
    cluster: ClusterId,
    tls: Option<Arc<tls::Client>>,
) -> Result<Option<(String, Report)>, String> {
    let get = |path| transport::ask(&url, path, tls.as_deref(), PEER_TIMEOUT);
    match get(CONVERSION_PATH).await {
        Ok(answer)
            if answer.status == 404 && get("/version").await.is_ok_and(|version| version.status == 200) =>
        {
            Err(format!(
                "the member at {url} still runs etcd, and a cluster cannot have both: stop etcd on all machines, and \
                 then start Kvorum on all of them"
            ))
        }
        Ok(answer) if answer.status == 200 && answer.cluster == Some(cluster) => {
            Ok(serde_json::from_slice(&answer.body).ok().map(|report| (url.clone(), report)))
        }
        Ok(_) => Ok(None),
        Err(error) => {
            tracing::debug!(url, error = chain(&error), "a member does not answer");
            Ok(None)
        }
    }
}
