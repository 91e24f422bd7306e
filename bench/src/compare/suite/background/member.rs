//! The member of one run on its drawn machine: its volumes, its limits, and the counters of its processes.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::scenario::{Feature, Phase, Scenario};
use super::writer::TXN_OPS_MAX;
use crate::child::isolated_command;
use crate::compare::conditions::Conditions;
use crate::compare::server::{InitialCluster, MemberConfig, ServerProcess};
use crate::compare::suite::client::Client;
use crate::compare::systems::ServerProgram;
use crate::disk::TmpfsDisk;
use crate::proc::{self, IoBytes};
use crate::small_machine::ThreadThrottle;
use crate::stream::HttpConnection;

/// No request, job or wait may take longer.
pub(super) const TIMEOUT: Duration = Duration::from_mins(3);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of a volume that is not tight. A tmpfs takes only the memory that its files need.
const AMPLE_VOLUME_BYTES: u64 = 8 << 30;
/// A small log volume has at least this much free space when a phase begins, so that the member accepts writes.
const LOG_FREE_BYTES_MIN: u64 = 112 << 20;
/// A member is idle if it has read and written less than `IDLE_BYTES` for this long, and none of its threads waits for a core. The
/// time is longer than the pauses within its background jobs.
const IDLE_TIME: Duration = Duration::from_millis(800);
const IDLE_BYTES: u64 = 1 << 20;
const MERGE_THREADS: &str = "rocksdb:low";
/// The threads that it starts stay in its cgroup.
const BACKUP_THREAD: &str = "snapshots";

/// The words before a program that make each of its syncs take longer. With `-D`, the program keeps the process id.
fn slow_sync_launcher(delay: Duration) -> Vec<String> {
    let inject = format!("inject=fdatasync:delay_exit={}", delay.as_micros());
    let words =
        ["strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", &inject];
    words.map(str::to_owned).into()
}

/// Fails if this machine cannot provide what one of the `scenarios` has drawn.
pub(super) fn check_machine(dir: &Path, scenarios: &[Scenario]) -> Result<()> {
    TmpfsDisk::mount(&dir.join("volume"), AMPLE_VOLUME_BYTES).context("the suite must mount a tmpfs")?;
    if scenarios.iter().any(|scenario| scenario.has(Feature::SlowMerges) || scenario.has(Feature::Backup)) {
        ThreadThrottle::create().context("slow merges and backups need a cgroup")?;
    }
    if let Some(scenario) = scenarios.iter().find(|scenario| scenario.has(Feature::SlowSyncs)) {
        let words = slow_sync_launcher(scenario.sync_delay);
        let output = isolated_command(Path::new(&words[0])).args(&words[1..]).arg("/bin/true").output();
        let output = output.context("slow syncs need strace")?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && complaint.is_empty(), "strace cannot delay syncs: {complaint}");
    }
    Ok(())
}

/// The fields are dropped in this order, so the process has exited before its cgroup and its volumes are removed.
pub(super) struct Member<'a> {
    pub(super) process: ServerProcess,
    throttle: Option<ThreadThrottle>,
    backup_throttle: Option<ThreadThrottle>,
    data_volume: TmpfsDisk,
    log_volume: Option<TmpfsDisk>,
    /// It holds the learner, and the backups that do not share the data's volume.
    other_volume: TmpfsDisk,
    _dir: TempDir,
    /// The program, with the flags of all phases.
    system: ServerProgram,
    scenario: &'a Scenario,
    /// What the processes that have ended had read and written.
    ended_io: Cell<IoBytes>,
}

impl<'a> Member<'a> {
    /// Starts a new member without limits, with its volumes in `dir`.
    pub(super) async fn start(system: &ServerProgram, scenario: &'a Scenario, dir: TempDir) -> Result<Self> {
        let mount = |name: &str| TmpfsDisk::mount(&dir.path().join(name), AMPLE_VOLUME_BYTES);
        let (data_volume, other_volume) = (mount("data")?, mount("other")?);
        let log_volume = scenario.has(Feature::LogVolume).then(|| mount("wal")).transpose()?;
        let mut system = system.clone();
        // The files of a tmpfs would count towards the limit of a cgroup, so the member is told its memory instead.
        system.flags.push(format!("--memory-limit={}MiB", scenario.memory_mib));
        // Each start waits for an election.
        system.flags.extend(["--heartbeat-interval=40", "--election-timeout=200"].map(str::to_owned));
        system.flags.push(format!("--max-txn-ops={TXN_OPS_MAX}"));
        let config = MemberConfig::new("bench", dir.path(), None, Conditions::default())?
            .with_data_dir(data_volume.dir().join("data"));
        let cluster = InitialCluster::new(std::slice::from_ref(&config));
        let process =
            ServerProcess::launch(&with_log_volume(&system, log_volume.as_ref()), &config, &cluster)?;
        let mut member = Self {
            process,
            throttle: scenario.has(Feature::SlowMerges).then(ThreadThrottle::create).transpose()?,
            backup_throttle: scenario.has(Feature::Backup).then(ThreadThrottle::create).transpose()?,
            data_volume,
            log_volume,
            other_volume,
            _dir: dir,
            system,
            scenario,
            ended_io: Cell::default(),
        };
        member.process.wait_ready(&member.system).await?;
        Ok(member)
    }

    /// Ends the process, unless it has exited by itself.
    pub(super) async fn stop(&mut self, is_killed: bool) -> Result<()> {
        self.release_merges()?;
        if self.process.check_alive().is_err() {
            return Ok(());
        }
        self.keep_io_of(&self.process)?;
        if is_killed { self.process.kill() } else { self.process.stop().await }
    }

    /// Gives the volumes the sizes of the `phase`.
    pub(super) fn resize_volumes(&self, phase: Phase) -> Result<()> {
        if let Some(volume) = &self.log_volume {
            // The log may have grown while its volume was large.
            let bytes = self.scenario.log_volume_bytes.max(used_bytes(volume.dir())? + LOG_FREE_BYTES_MIN);
            volume.resize(if phase == Phase::Load { AMPLE_VOLUME_BYTES } else { bytes })?;
        }
        let used = used_bytes(self.data_volume.dir())?;
        self.data_volume
            .resize(self.scenario.free_bytes(phase).map_or(AMPLE_VOLUME_BYTES, |free| used + free))
    }

    /// Starts the stopped member with the settings of the `phase`.
    pub(super) async fn start_for(&mut self, phase: Phase) -> Result<()> {
        let mut system = with_log_volume(&self.system, self.log_volume.as_ref());
        if let Some(bytes) = self.scenario.quota_bytes(phase) {
            system.flags.retain(|flag| !flag.starts_with("--quota-backend-bytes="));
            system.flags.push(format!("--quota-backend-bytes={bytes}"));
        }
        let has = |feature| phase == Phase::Jobs && self.scenario.has(feature);
        if has(Feature::Backup) {
            // The first backup is due at once, and no second one within the run.
            system.flags.push(format!("--snapshot-dir={}", self.backup_dir().display()));
            system.flags.push("--snapshot-every=6h".to_owned());
        }
        if has(Feature::SlowSyncs) {
            system.launcher = slow_sync_launcher(self.scenario.sync_delay);
        }
        self.process.relaunch(&system)?;
        self.process.wait_ready(&system).await?;
        if let Some(throttle) = self.backup_throttle.as_ref().filter(|_| phase == Phase::Jobs) {
            throttle.limit(self.process.pid(), BACKUP_THREAD, self.scenario.backup_cpu_percent)?;
        }
        let mut throttle = self.throttle.iter().filter(|_| phase == Phase::Jobs);
        throttle
            .try_for_each(|it| it.limit(self.process.pid(), MERGE_THREADS, self.scenario.merge_cpu_percent))
    }

    /// Lets slow merges run at full speed.
    pub(super) fn release_merges(&self) -> Result<()> {
        self.throttle.iter().try_for_each(ThreadThrottle::release)
    }

    fn backup_dir(&self) -> PathBuf {
        let is_shared = self.scenario.has(Feature::SharedVolume);
        if is_shared { &self.data_volume } else { &self.other_volume }.dir().join("backups")
    }

    /// The program and the settings of a second member.
    pub(super) fn learner_config(&self) -> Result<(&ServerProgram, MemberConfig)> {
        let dir = self.other_volume.dir().join("learner");
        Ok((&self.system, MemberConfig::new("learner", &dir, None, Conditions::default())?))
    }

    /// The volumes whose space is counted.
    pub(super) fn volume_dirs(&self) -> Vec<PathBuf> {
        self.log_volume.iter().chain([&self.data_volume]).map(|volume| volume.dir().to_owned()).collect()
    }

    pub(super) async fn connect(&self) -> Result<Client> {
        Client::connect_with_timeout(&self.process.client_address(), None, TIMEOUT).await
    }

    /// Reads metrics that have no labels.
    pub(super) async fn metrics<const N: usize>(&self, names: [&str; N]) -> Result<[u64; N]> {
        let mut connection =
            HttpConnection::connect_keeping(&self.process.client_address(), usize::MAX).await?;
        connection.send("GET", "/metrics").await?;
        let (text, mut values) = (str::from_utf8(connection.response_body())?, [0; N]);
        for (name, value) in names.into_iter().zip(&mut values) {
            let found = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            *value =
                found.with_context(|| format!("the member has no metric {name}"))?.parse::<f64>()? as u64;
        }
        Ok(values)
    }

    /// Keeps the counters of a `process` that is about to end.
    pub(super) fn keep_io_of(&self, process: &ServerProcess) -> Result<()> {
        self.ended_io.set(self.ended_io.get() + proc::io_bytes(process.pid())?);
        Ok(())
    }

    /// Forgets the counters of the processes that have ended.
    pub(super) fn reset_io(&self) {
        self.ended_io.take();
    }

    /// What all its processes have read and written since [`Self::reset_io`].
    pub(super) fn io_bytes(&self) -> Result<IoBytes> {
        Ok(self.ended_io.get() + proc::io_bytes(self.process.pid())?)
    }

    /// Waits until its background work has ended.
    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        let (pid, began) = (self.process.pid(), Instant::now());
        let total = || proc::io_bytes(pid).map(|io| io.read + io.written);
        let (mut last_bytes, mut last_busy) = (total()?, began);
        loop {
            sleep(POLL_INTERVAL).await;
            let bytes = total()?;
            if bytes - last_bytes >= IDLE_BYTES {
                (last_bytes, last_busy) = (bytes, Instant::now());
            }
            if last_busy.elapsed() >= IDLE_TIME && !proc::has_runnable_thread(pid)? {
                return Ok(());
            }
            ensure!(
                began.elapsed() < TIMEOUT,
                "the background work has not ended in {} s",
                TIMEOUT.as_secs()
            );
        }
    }
}

fn with_log_volume(system: &ServerProgram, volume: Option<&TmpfsDisk>) -> ServerProgram {
    let mut system = system.clone();
    system.flags.extend(volume.map(|volume| format!("--wal-dir={}", volume.dir().join("wal").display())));
    system
}

/// The used space of the volume at `dir`, which includes temporary files without a name.
pub(super) fn used_bytes(dir: &Path) -> Result<u64> {
    let space = rustix::fs::statvfs(dir)?;
    Ok((space.f_blocks - space.f_bfree) * space.f_frsize)
}
