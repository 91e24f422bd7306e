//! The member of one run on its drawn machine: its volumes, and the counters of its processes.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use testbed::disk::TmpfsDisk;
use tokio::time::{Instant, sleep};

use super::keys::TXN_OPS_MAX;
use super::space::SpaceGauge;
use crate::compare::conditions::Conditions;
use crate::compare::server::{InitialCluster, MemberConfig, ServerProcess};
use crate::compare::settings::Settings;
use crate::compare::suite::client::Client;
use crate::compare::systems::ServerProgram;
use crate::proc::{self, IoBytes};
use crate::stream::HttpConnection;

/// No request, job or wait may take longer.
pub(super) const TIMEOUT: Duration = Duration::from_mins(3);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of a volume that is not tight. A tmpfs takes only the memory that its files need.
pub(super) const AMPLE_VOLUME_BYTES: u64 = 8 << 30;
/// The size of a volume with XFS, which is a sparse file.
const XFS_VOLUME_BYTES: u64 = 2 << 30;
/// About what a version takes in the database or in a snapshot, beside its value.
pub(super) const VERSION_OVERHEAD_BYTES: u64 = 50;
/// The free space that a member leaves beside a backup, as the manual states it.
pub(super) const BACKUP_FLOOR_BYTES: u64 = 128 << 20;
/// A member is idle if it has read and written less than `IDLE_BYTES` for this long, and none of its threads waits for a core. The
/// time is longer than the pauses within its background jobs.
const IDLE_TIME: Duration = Duration::from_millis(800);
const IDLE_BYTES: u64 = 1 << 20;
/// A member flushes its memtables after 2 s without a write.
const FLUSH_PAUSE: Duration = Duration::from_millis(2500);

/// The program that a run measures, with what all runs share.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) system: &'a ServerProgram,
    pub(super) settings: &'a Settings,
    /// The text from which values are cut.
    pub(super) pool: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileSystem {
    Tmpfs,
    Xfs,
}

impl FileSystem {
    pub(super) fn mount(self, dir: &Path) -> Result<TmpfsDisk> {
        match self {
            Self::Tmpfs => TmpfsDisk::mount(dir, AMPLE_VOLUME_BYTES),
            Self::Xfs => TmpfsDisk::mount_image(dir, "xfs", XFS_VOLUME_BYTES),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Machine {
    pub(super) memory_mib: u64,
    /// That of all its volumes.
    pub(super) file_system: FileSystem,
    pub(super) has_log_volume: bool,
}

impl Machine {
    pub(super) fn on_tmpfs(memory_mib: u64) -> Self {
        Self { memory_mib, file_system: FileSystem::Tmpfs, has_log_volume: false }
    }
}

/// The fields are dropped in this order, so the process has exited before its volumes are removed.
pub(super) struct Member {
    pub(super) process: ServerProcess,
    pub(super) data_volume: TmpfsDisk,
    pub(super) log_volume: Option<TmpfsDisk>,
    /// It holds the learner, and the backups that do not share the data's volume.
    other_volume: TmpfsDisk,
    _dir: TempDir,
    /// The program, with the flags of all phases.
    system: ServerProgram,
    gauge: SpaceGauge,
    /// What the processes that have ended had read and written.
    ended_io: Cell<IoBytes>,
    /// What the running process had read and written at the last reset.
    io_before_reset: IoBytes,
}

impl Member {
    /// Starts a new member without a quota, on large volumes.
    pub(super) async fn start(subject: Subject<'_>, machine: Machine) -> Result<Self> {
        let dir = subject.settings.temp_dir("disk")?;
        let mount = |name: &str| machine.file_system.mount(&dir.path().join(name));
        let (data_volume, other_volume) = (mount("data")?, mount("other")?);
        let log_volume = machine.has_log_volume.then(|| mount("wal")).transpose()?;
        let counted = log_volume.iter().chain([&data_volume]).map(|volume| volume.dir().to_owned());
        let gauge = SpaceGauge::on_empty_volumes(counted.collect())?;
        let mut system = subject.system.clone();
        // The files of a tmpfs would count towards the limit of a cgroup, so the member is told its memory instead.
        system.flags.push(format!("--memory-limit={}MiB", machine.memory_mib));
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
            data_volume,
            log_volume,
            other_volume,
            _dir: dir,
            system,
            gauge,
            ended_io: Cell::default(),
            io_before_reset: IoBytes::default(),
        };
        member.process.wait_ready(&member.system).await?;
        Ok(member)
    }

    /// Ends the process, unless it has exited by itself.
    pub(super) async fn stop(&mut self, is_killed: bool) -> Result<()> {
        if self.process.check_alive().is_err() {
            return Ok(());
        }
        self.keep_io_of(&self.process)?;
        if is_killed { self.process.kill() } else { self.process.stop().await }
    }

    /// Starts the stopped member through the `launcher`, if that has words. The `flags` replace those with the same names.
    pub(super) async fn restart(&mut self, flags: &[String], launcher: Vec<String>) -> Result<()> {
        let mut system =
            ServerProgram { launcher, ..with_log_volume(&self.system, self.log_volume.as_ref()) };
        system.flags.retain(|old| flags.iter().all(|new| new.split('=').next() != old.split('=').next()));
        system.flags.extend_from_slice(flags);
        self.process.relaunch(&system)?;
        self.process.wait_ready(&system).await
    }

    fn backup_volume(&self, is_shared: bool) -> &TmpfsDisk {
        if is_shared { &self.data_volume } else { &self.other_volume }
    }

    /// With these flags, the first backup is due at once, and no second one within the run. `is_shared` chooses the data's volume.
    pub(super) fn backup_flags(&self, is_shared: bool) -> [String; 2] {
        let dir = self.backup_volume(is_shared).dir().join("backups");
        [format!("--snapshot-dir={}", dir.display()), "--snapshot-every=6h".to_owned()]
    }

    /// Leaves `free_bytes` on the volume of the backups. The member must be stopped.
    pub(super) fn fill_backup_volume(&mut self, is_shared: bool, free_bytes: u64) -> Result<()> {
        let volume = self.backup_volume(is_shared);
        // XFS frees the space of deleted files in the background.
        rustix::fs::syncfs(std::fs::File::open(volume.dir())?)?;
        self.gauge = self.gauge.ignoring(|| volume.fill_except(free_bytes))?;
        Ok(())
    }

    /// The program and the settings of a second member.
    pub(super) fn learner_config(&self) -> Result<(&ServerProgram, MemberConfig)> {
        let dir = self.other_volume.dir().join("learner");
        Ok((&self.system, MemberConfig::new("learner", &dir, None, Conditions::default())?))
    }

    pub(super) fn space_gauge(&self) -> SpaceGauge {
        self.gauge.clone()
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

    /// Forgets what its processes have read and written so far.
    pub(super) fn reset_io(&mut self) -> Result<()> {
        self.ended_io.take();
        let is_running = self.process.check_alive().is_ok();
        self.io_before_reset =
            if is_running { proc::io_bytes(self.process.pid())? } else { IoBytes::default() };
        Ok(())
    }

    /// What all its processes have read and written since [`Self::reset_io`].
    pub(super) fn io_bytes(&self) -> Result<IoBytes> {
        Ok(self.ended_io.get() + proc::io_bytes(self.process.pid())? - self.io_before_reset)
    }

    /// Waits until it has also done the work that a pause of the writes starts.
    pub(super) async fn wait_until_flushed(&self) -> Result<()> {
        sleep(FLUSH_PAUSE).await;
        self.wait_until_idle().await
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
