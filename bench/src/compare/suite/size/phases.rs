//! The phases of the size run, each with the check of its result. Checks of whole members are not part of a phase's time.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use proto::etcdserverpb::{DefragmentRequest, HashKvRequest, PutRequest, SnapshotRequest};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::dataset::Dataset;
use super::disk;
use super::meter::{self, PHASE_TIMEOUT, PhaseReport};
use crate::call;
use crate::child::ChildProcess;
use crate::compare::cluster::Cluster;
use crate::compare::server::{InitialCluster, MemberConfig, ServerProcess};
use crate::compare::settings::Settings;
use crate::compare::suite::client::{Client, header_revision};
use crate::compare::systems::ServerProgram;
use crate::compare::table::kib_to_mib;
use crate::stream::TargetServer;

/// A cluster rejects membership changes for five seconds after a member has connected.
const RECONFIG_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Load,
    Get,
    List,
    Overwrite,
    Compact,
    HashKv,
    Restart,
    Join,
    Snapshot,
    Restore,
    StartRestored,
    DeleteHalf,
    Reclaim,
}

/// A cluster with its data.
pub(super) struct SizeRun<'a> {
    pub(super) settings: &'a Settings,
    pub(super) system: &'a ServerProgram,
    pub(super) dir: &'a Path,
    pub(super) data: Rc<Dataset>,
    pub(super) cluster: Cluster,
    /// The member that the snapshot is restored for.
    pub(super) restored: MemberConfig,
}

impl SizeRun<'_> {
    pub(super) async fn run_phase(&mut self, phase: Phase) -> Result<PhaseReport> {
        let mut report = match phase {
            Phase::Load | Phase::Get | Phase::List | Phase::Overwrite => self.send_requests(phase).await,
            Phase::Compact => self.compact().await,
            Phase::HashKv => self.compare_hashes().await,
            Phase::Restart => self.restart_follower().await,
            Phase::Join => self.replace_follower().await,
            Phase::Snapshot => self.save_snapshot().await,
            Phase::Restore => self.restore_snapshot().await,
            Phase::StartRestored => self.start_restored_member().await,
            Phase::DeleteHalf => self.delete_half().await,
            Phase::Reclaim => self.reclaim_space().await,
        }?;
        let sizes = self.cluster.servers().iter().map(ServerProcess::disk_bytes);
        if let Some(bytes) = sizes.collect::<Result<Vec<u64>>>()?.into_iter().max() {
            report.add(meter::DISK, kib_to_mib(bytes >> 10));
        }
        match self.data.retries.take() {
            0 => {}
            retries => report.notes.push(format!("{retries} transactions failed and were repeated")),
        }
        Ok(report)
    }

    /// The leader, and the index of a follower. That of a single member is its own.
    async fn leader_and_follower(&self) -> Result<(TargetServer, usize)> {
        let (servers, index) = (self.cluster.servers(), self.cluster.leader().await?.index);
        let leader = TargetServer { authority: servers[index].client_address(), pid: servers[index].pid() };
        Ok((leader, (index + 1) % servers.len()))
    }

    async fn send_requests(&self, phase: Phase) -> Result<PhaseReport> {
        let (leader, _) = self.leader_and_follower().await?;
        let (client, span) = (connect(&leader.authority).await?, self.settings.duration);
        let work = async {
            match phase {
                Phase::Get => self.data.get(&client, span).await,
                Phase::List => self.data.list(&client, span).await,
                _ => self.data.write(&client, if phase == Phase::Load { Duration::MAX } else { span }).await,
            }
            .map(Some)
        };
        let report = meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await?;
        if phase == Phase::Load {
            self.data.check_member(&client).await?;
        }
        Ok(report)
    }

    async fn compact(&self) -> Result<PhaseReport> {
        let (leader, _) = self.leader_and_follower().await?;
        let client = connect(&leader.authority).await?;
        let revision = client.current_revision().await?;
        let work = async { client.compact(revision, true).await.map(|()| None) };
        let report = meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await?;
        self.data.check_member(&client).await?;
        Ok(report)
    }

    async fn compare_hashes(&self) -> Result<PhaseReport> {
        let (leader, _) = self.leader_and_follower().await?;
        // etcd does not hash at the revision of the compaction.
        let put = PutRequest { key: "hashed".into(), ..PutRequest::default() };
        let put = connect(&leader.authority).await?.kv_client().put(put).await?;
        let revision = header_revision(put.into_inner().header)?;
        let mut clients = Vec::new();
        for server in self.cluster.servers() {
            let client = connect(&server.client_address()).await?;
            // After a linearizable read, this member has that revision.
            client.current_revision().await?;
            clients.push(client.maintenance_client());
        }
        let work = async {
            let mut calls = JoinSet::new();
            for mut client in clients {
                calls.spawn_local(async move { client.hash_kv(HashKvRequest { revision }).await });
            }
            let mut hashes = Vec::new();
            while let Some(response) = calls.join_next().await {
                hashes.push(response??.into_inner().hash);
            }
            ensure!(hashes.iter().all(|&hash| hash == hashes[0]), "the members' hashes differ: {hashes:?}");
            Ok(None)
        };
        meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await
    }

    async fn restart_follower(&mut self) -> Result<PhaseReport> {
        let (leader, follower) = self.leader_and_follower().await?;
        self.data.write(&connect(&leader.authority).await?, self.settings.duration).await?;
        let server = &mut self.cluster.servers_mut()[follower];
        server.kill()?;
        server.relaunch(self.system)?;
        let (pids, probed) = (self.cluster.pids(), (self.cluster.servers().len() > 1).then_some(leader));
        let server = &mut self.cluster.servers_mut()[follower];
        let work = async { wait_for_last_write(server, &self.data, false).await.map(|()| None) };
        let mut report = meter::measure(pids, probed, self.dir, work).await?;
        let (anon_kib, disk_bytes) = (server.memory_usage()?.anon_kib, server.disk_bytes()?);
        let per_key = |bytes: u64| bytes as f64 / self.settings.keys as f64;
        report.add("restarted anon MiB", kib_to_mib(anon_kib));
        report.add("restarted anon bytes per key", per_key(anon_kib << 10));
        report.add("disk bytes per key", per_key(disk_bytes));
        self.data.check_member(&connect(&server.client_address()).await?).await?;
        Ok(report)
    }

    /// Removes a follower from the cluster, and deletes its data.
    async fn remove_follower(&mut self) -> Result<()> {
        let (leader, follower) = self.leader_and_follower().await?;
        let id = call::member_status(&self.cluster.servers()[follower].client_address()).await?.member;
        retry(async || call::remove_member(&leader.authority, id).await)
            .await
            .context("the removal failed")?;
        self.cluster.servers_mut().remove(follower).delete()
    }

    async fn replace_follower(&mut self) -> Result<PhaseReport> {
        if self.cluster.servers().len() > 1 {
            self.remove_follower().await?;
        }
        let (leader, _) = self.leader_and_follower().await?;
        let config = MemberConfig::new("new", &self.dir.join("new"), None, self.system.conditions)?;
        let id = retry(async || call::add_learner(&leader.authority, &config.peer_url()).await).await;
        let id = id.context("the new member was rejected")?;
        let mut configs: Vec<MemberConfig> =
            self.cluster.servers().iter().map(|server| server.config().clone()).collect();
        configs.push(config.clone());
        let mut server = ServerProcess::launch(self.system, &config, &InitialCluster::existing(&configs))?;
        let pids = [self.cluster.pids(), vec![server.pid()]].concat();
        let work = async {
            // A learner serves no linearizable reads.
            wait_for_last_write(&mut server, &self.data, true).await?;
            retry(async || call::promote_learner(&leader.authority, id).await)
                .await
                .context("the promotion failed")?;
            wait_for_last_write(&mut server, &self.data, false).await.map(|()| None)
        };
        let report = meter::measure(pids, Some(leader.clone()), self.dir, work).await?;
        let client = connect(&server.client_address()).await?;
        self.cluster.servers_mut().push(server);
        self.data.check_member(&client).await?;
        Ok(report)
    }

    fn snapshot_path(&self) -> PathBuf {
        self.dir.join("snapshot.db")
    }

    async fn save_snapshot(&mut self) -> Result<PhaseReport> {
        let members = self.cluster.servers().len();
        while self.cluster.servers().len() > 1
            && disk::usable_bytes(self.dir)? < disk::snapshot_bytes(self.settings)
        {
            self.remove_follower().await?;
        }
        let (leader, _) = self.leader_and_follower().await?;
        let client = connect(&leader.authority).await?;
        let mut file = File::create(self.snapshot_path())?;
        let work = async {
            let mut chunks = client.maintenance_client().snapshot(SnapshotRequest {}).await?.into_inner();
            while let Some(chunk) = chunks.message().await? {
                file.write_all(&chunk.blob)?;
            }
            file.sync_all()?;
            Ok(None)
        };
        let mut report = meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await?;
        report.add("file MiB", kib_to_mib(file.metadata()?.len() >> 10));
        let left = self.cluster.servers().len();
        if left < members {
            report
                .notes
                .push(format!("only {left} of {members} members were kept, to free disk space for the file"));
        }
        Ok(report)
    }

    async fn restore_snapshot(&mut self) -> Result<PhaseReport> {
        self.cluster.servers_mut().drain(..).try_for_each(ServerProcess::delete)?;
        let tool = self.system.restore_tool(self.settings.kvorumctl.as_deref())?;
        let mut tool =
            ChildProcess::spawn(&mut self.restored.restore_command(&tool, &self.snapshot_path())?)?;
        let work = async {
            // The process is not reaped yet, so that its CPU time can still be read.
            let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
            while waitid(WaitId::Pid(Pid::from_child(&tool.0)), options)?.is_none() {
                sleep(POLL_INTERVAL).await;
            }
            Ok(None)
        };
        let report = meter::measure(vec![tool.0.id()], None, self.dir, work).await?;
        let status = tool.0.wait()?;
        ensure!(
            status.success(),
            "it exited with {status}; its output ends with:\n{}",
            self.restored.log_tail()
        );
        Ok(report)
    }

    async fn start_restored_member(&mut self) -> Result<PhaseReport> {
        let alone = InitialCluster::new(std::slice::from_ref(&self.restored));
        let mut server = ServerProcess::launch(self.system, &self.restored, &alone)?;
        let pids = vec![server.pid()];
        let work = async { wait_for_last_write(&mut server, &self.data, false).await.map(|()| None) };
        let report = meter::measure(pids, None, self.dir, work).await?;
        self.data.check_member(&connect(&server.client_address()).await?).await?;
        self.cluster.servers_mut().push(server);
        Ok(report)
    }

    async fn delete_half(&self) -> Result<PhaseReport> {
        std::fs::remove_file(self.snapshot_path())?;
        let (leader, _) = self.leader_and_follower().await?;
        let client = connect(&leader.authority).await?;
        let work = async { self.data.delete_half(&client).await.map(Some) };
        let report = meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await?;
        self.data.check_member(&client).await?;
        Ok(report)
    }

    async fn reclaim_space(&self) -> Result<PhaseReport> {
        let (leader, _) = self.leader_and_follower().await?;
        let client = connect(&leader.authority).await?;
        let work = async {
            client.compact(client.current_revision().await?, true).await?;
            client.maintenance_client().defragment(DefragmentRequest {}).await?;
            Ok(None)
        };
        let report = meter::measure(self.cluster.pids(), Some(leader), self.dir, work).await?;
        self.data.check_member(&client).await?;
        Ok(report)
    }
}

async fn connect(authority: &str) -> Result<Client> {
    Client::connect_with_timeout(authority, None, PHASE_TIMEOUT).await
}

/// Waits until a starting member serves the last write. A linearizable read may fail, but must not be stale.
async fn wait_for_last_write(server: &mut ServerProcess, data: &Dataset, serializable: bool) -> Result<()> {
    loop {
        if let Ok(client) = connect(&server.client_address()).await {
            match data.check_recent_write(&client, 0, serializable).await {
                Err(error) if serializable || error.is::<tonic::Status>() => {}
                checked => return checked,
            }
        }
        server.check_alive()?;
        sleep(POLL_INTERVAL).await;
    }
}

/// Repeats a membership change until the cluster is ready for it.
async fn retry<T>(change: impl AsyncFn() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match change().await {
            Err(_) if begin.elapsed() < RECONFIG_TIMEOUT => sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}
