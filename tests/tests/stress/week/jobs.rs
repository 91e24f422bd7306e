//! Whether the members' timed jobs still run at the end of the week.

use std::collections::BTreeMap;
use std::fs;

use ::tests::client::runtime;
use ::tests::cluster::{ClusterConfig, Member};
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::metric_sum;
use ::tests::peer_port::{key_seed, member_headers};
use ::tests::v2::V2Client;
use ::tests::{Cluster, http1};
use anyhow::{Context as _, ensure};
use proto::etcdserverpb::StatusRequest;
use transport::{PeerKey, Statement};
use types::{ClusterId, MemberId};

use super::options::Choice;
use super::site::{MEMBERS, Site};
use super::v3::{BUSY, V3Clients, call, list};
use super::{REQUEST_TIMEOUT, repeat};

/// The default of `--snapshot-keep`, and one that is being written.
const SNAPSHOTS_MAX: usize = 25;
/// The entries of a few hours.
const HASH_AGE_ENTRIES_MAX: u64 = 2000;

/// For each job of each member, a number that changes whenever it runs.
pub(super) fn read_progress(site: &Site) -> anyhow::Result<BTreeMap<String, u64>> {
    let (mut progress, options) = (BTreeMap::new(), &site.options);
    for member in MEMBERS.map(|number| site.cluster.member(number)) {
        let metrics = [
            (options.compacts(), "etcd_debugging_mvcc_compact_revision"),
            (options.compacts(), "etcd_debugging_mvcc_db_compaction_keys_total"),
            (options.has(Choice::Backups), "kvorum_snapshots_saved_total"),
            (options.has(Choice::Backups), "kvorum_archive_index"),
            (options.has(Choice::Backups), "kvorum_backup_restorable_timestamp_seconds"),
        ];
        for (_, name) in metrics.into_iter().filter(|(is_on, _)| *is_on) {
            progress
                .insert(format!("{name} of {}", member.name), metric_sum(member.address(), name, "")? as u64);
        }
        progress.insert(format!("the content hash of {}", member.name), last_hashed_index(site, member)?);
        if options.has(Choice::AuditLog) {
            *progress.entry("the audit log".to_owned()).or_default() +=
                member.dir().join("audit.log").metadata()?.len();
        }
    }
    Ok(progress)
}

/// A member tells its hashes only to its peers, so this asks as one of them.
fn last_hashed_index(site: &Site, member: &Member) -> anyhow::Result<u64> {
    let client = site.client(&[member.setup.client_url()])?;
    let status = call(&client, &StatusRequest {})?;
    let header = status.header.unwrap_or_default();
    let members = runtime()
        .block_on(client.call(proto::etcdserverpb::MemberListRequest::default(), Some(REQUEST_TIMEOUT)))?
        .members;
    let other =
        site.cluster.member(MEMBERS[usize::from(site.cluster.member(MEMBERS[0]).name == member.name)]);
    let peer = members.iter().find(|peer| peer.name == other.name).context("no peer")?.id;
    let mut headers = member_headers(header.cluster_id, peer, header.member_id);
    let address = ([127, 0, 0, 1], member.setup.peer_port).into();
    let refused = http1::send_on_new_connection(
        address,
        &http1::encode_request("GET", "/kvorum/hash", &[], None),
        REQUEST_TIMEOUT,
    )?;
    let challenge = refused.header("x-kvorum-challenge").context("no challenge")?.parse()?;
    let (cluster, sender, receiver) =
        (ClusterId(header.cluster_id), MemberId(peer), MemberId(header.member_id));
    let signature = PeerKey::from_seed(&key_seed(other)?).sign(Statement::Request {
        cluster,
        sender,
        receiver,
        challenge,
    });
    headers.push(("X-Kvorum-Proof".to_owned(), format!("{challenge}:{signature}")));
    let mut connection = http1::Connection::new(address, REQUEST_TIMEOUT);
    for index in
        (status.raft_applied_index.saturating_sub(HASH_AGE_ENTRIES_MAX)..=status.raft_applied_index).rev()
    {
        let reply = connection.send_request(&http1::encode_request(
            "GET",
            &format!("/kvorum/hash?index={index}"),
            &headers,
            None,
        ))?;
        if reply.status == 200 {
            return Ok(index);
        }
        ensure!(reply.status == 404, "{}: {}", reply.status, reply.body_text());
    }
    Ok(0)
}

/// The log's file has the last line, and rotation has kept the number of files.
pub(super) fn check_logs(site: &Site) -> anyhow::Result<()> {
    for member in MEMBERS.map(|number| site.cluster.member(number)) {
        let files = || Ok::<_, std::io::Error>(fs::read_dir(member.dir())?.flatten());
        let audit_files =
            files()?.filter(|file| file.file_name().to_string_lossy().starts_with("audit")).count();
        ensure!(audit_files <= 2, "{} has {audit_files} audit logs", member.name);
        if site.options.has(Choice::LogRotation) {
            let rotated = fs::read_to_string(member.dir().join("rotated.log"))?;
            ensure!(
                rotated.len() <= 1 << 20 && rotated.lines().last() == member.log().lines().last(),
                "the file of {}'s log is wrong",
                member.name
            );
        }
    }
    Ok(())
}

/// Restores the archive, and compares the result with what the clients have written.
pub(super) fn check_backups(site: &Site, clients: &V3Clients) -> anyhow::Result<()> {
    let (archive, address) = (site.cluster.dir().join("backups"), site.cluster.member(0).address());
    let applied = metric_sum(address, "etcd_server_proposals_applied_total", "")?;
    repeat(|| {
        (metric_sum(address, "kvorum_archive_index", "")? >= applied)
            .then_some(())
            .context("the archive lags")
    })?;
    let snapshots = fs::read_dir(&archive)?
        .flatten()
        .filter(|file| file.file_name().to_string_lossy().starts_with("snapshot-"))
        .count();
    ensure!(snapshots <= SNAPSHOTS_MAX * MEMBERS.len(), "retention has left {snapshots} snapshots");

    let mut flags = site.options.flags();
    flags.retain(|flag| flag.starts_with("--v2-bridge"));
    let mut restored =
        Cluster::new_unstarted(&ClusterConfig::new(&site.cluster.settings().program, 1).with_flags(&flags))?;
    let member = restored.member_mut(0);
    // The archive is a week ahead of this clock, and a held level needs none.
    let line = format!(
        "snapshot restore --max-level=7 --bump-revision=0 --keep-leases --archive-dir={} --data-dir={} --name={} --initial-cluster={} --initial-advertise-peer-urls={}",
        archive.display(),
        member.data_dir().display(),
        member.name,
        member.setup.initial_cluster,
        member.setup.peer_url()
    );
    kvorumctl(&line.split(' ').collect::<Vec<_>>())?;
    member.start()?;
    let found = list(&site.client(&[member.setup.client_url()])?, BUSY)?.kvs;
    ensure!(
        found.iter().map(|pair| (&pair.key, &pair.value)).eq(&clients.values),
        "the restored keys differ"
    );
    let queue = |address| {
        V2Client::new(&[address], REQUEST_TIMEOUT)
            .with_user(super::v2::USER)
            .request("GET", "/queue?quorum=true", &[])
            .map(|response| response.nodes())
    };
    ensure!(queue(member.address())? == queue(address)?, "the restored queue differs");
    restored.mark_passed()
}
