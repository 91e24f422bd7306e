//! Gives the member of a mixed seed the volumes, the quota and the slow threads of each phase.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use testbed::small_machine::ThreadThrottle;

use super::scenario::{Feature, Mixed, Phase};
use crate::child::isolated_command;
use crate::compare::suite::background::member::{AMPLE_VOLUME_BYTES, Member};
use crate::compare::suite::background::space::used_bytes;

/// A small log volume has at least this much free space when a phase begins, so that the member accepts writes.
const LOG_FREE_BYTES_MIN: u64 = 112 << 20;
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
pub(in crate::compare::suite::background) fn check_machine(scenarios: &[&Mixed]) -> Result<()> {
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

/// It must outlive the member, whose threads are in its cgroups.
pub(super) struct Limits<'a> {
    scenario: &'a Mixed,
    throttle: Option<ThreadThrottle>,
    backup_throttle: Option<ThreadThrottle>,
}

impl<'a> Limits<'a> {
    pub(super) fn create(scenario: &'a Mixed) -> Result<Self> {
        Ok(Self {
            scenario,
            throttle: scenario.has(Feature::SlowMerges).then(ThreadThrottle::create).transpose()?,
            backup_throttle: scenario.has(Feature::Backup).then(ThreadThrottle::create).transpose()?,
        })
    }

    /// Gives the volumes the sizes of the `phase`.
    pub(super) fn resize_volumes(&self, member: &Member, phase: Phase) -> Result<()> {
        if let Some(volume) = &member.log_volume {
            // The log may have grown while its volume was large.
            let bytes = self.scenario.log_volume_bytes.max(used_bytes(volume.dir())? + LOG_FREE_BYTES_MIN);
            volume.resize(if phase == Phase::Load { AMPLE_VOLUME_BYTES } else { bytes })?;
        }
        let used = used_bytes(member.data_volume.dir())?;
        member
            .data_volume
            .resize(self.scenario.free_bytes(phase).map_or(AMPLE_VOLUME_BYTES, |free| used + free))
    }

    /// Ends the member's process, which slow merges would delay.
    pub(super) async fn stop(&self, member: &mut Member, is_killed: bool) -> Result<()> {
        self.release_merges()?;
        member.stop(is_killed).await
    }

    /// Starts the stopped member with the settings of the `phase`.
    pub(super) async fn start_for(&self, member: &mut Member, phase: Phase) -> Result<()> {
        let quota = self.scenario.quota_bytes(phase).map(|bytes| format!("--quota-backend-bytes={bytes}"));
        let (mut flags, mut launcher) = (Vec::from_iter(quota), Vec::new());
        let has = |feature| phase == Phase::Jobs && self.scenario.has(feature);
        if has(Feature::Backup) {
            flags.extend(member.backup_flags(has(Feature::SharedVolume)));
        }
        if has(Feature::SlowSyncs) {
            launcher = slow_sync_launcher(self.scenario.sync_delay);
        }
        member.restart(&flags, launcher).await?;
        let pid = member.process.pid();
        if let Some(throttle) = self.backup_throttle.as_ref().filter(|_| phase == Phase::Jobs) {
            throttle.limit(pid, BACKUP_THREAD, self.scenario.backup_cpu_percent)?;
        }
        let mut throttle = self.throttle.iter().filter(|_| phase == Phase::Jobs);
        throttle.try_for_each(|it| it.limit(pid, MERGE_THREADS, self.scenario.merge_cpu_percent))
    }

    /// Lets slow merges run at full speed.
    pub(super) fn release_merges(&self) -> Result<()> {
        self.throttle.iter().try_for_each(ThreadThrottle::release)
    }
}
