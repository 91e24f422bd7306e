//! Seeds in which the data, the log and the automatic snapshots are on XFS.
//!
//! XFS reserves up to as much again beyond the end of a growing file, and shows that as used until the file is closed. The member
//! should neither keep such space, nor give up a snapshot that fits without it.

use std::fmt;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::prefix::choose;

use super::jobs;
use super::keys::KeyWriter;
use super::member::{BACKUP_FLOOR_BYTES, FileSystem, Machine, Member, Subject};
use super::tally::count_bytes;
use super::verdict::{Count, Counts};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Xfs {
    machine: Machine,
    keys: u64,
    value_bytes: u64,
    /// Whether the snapshots go to the volume of the data.
    is_volume_shared: bool,
    /// The free space of the snapshots' volume beyond what the manual asks for.
    margin_bytes: u64,
}

impl Xfs {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let value_bytes = random.random_range(40_000_u64..400_000);
        Self {
            machine: Machine {
                memory_mib: choose(random, &[1024, 4096]),
                file_system: FileSystem::Xfs,
                has_log_volume: random.random_ratio(1, 3),
            },
            keys: random.random_range(132_u64 << 20..160 << 20) / value_bytes,
            value_bytes,
            is_volume_shared: random.random(),
            margin_bytes: random.random_range(24_u64..48) << 20,
        }
    }

    fn data_bytes(&self) -> u64 {
        self.keys * self.value_bytes
    }

    /// The free space of the snapshots' volume. The pages of a snapshot are not full.
    fn free_bytes(&self) -> u64 {
        self.data_bytes() + self.data_bytes() / 10 + BACKUP_FLOOR_BYTES + self.margin_bytes
    }

    pub(super) async fn measure(&self, subject: Subject<'_>) -> Result<Vec<Counts>> {
        let mut member = Member::start(subject, self.machine).await?;
        let mut writer = KeyWriter::new(member.connect().await?, subject.pool);
        let load = count_bytes("load", &mut member, async |member, tally| {
            tally.check(Count::Refusals, writer.put("/data", self.keys, self.value_bytes).await);
            member.wait_until_flushed().await?;
            let gauge = member.space_gauge();
            tally.set(Count::UsedSpace, gauge.used_bytes()?);
            tally.set(Count::Overhead, gauge.overhead_bytes()?);
            Ok(())
        });
        let load = load.await?;

        jobs::defragment(&writer.client).await?;
        drop(writer);
        member.stop(false).await?;
        member.reset_io()?;
        member.fill_backup_volume(self.is_volume_shared, self.free_bytes())?;
        member.restart(&member.backup_flags(self.is_volume_shared), Vec::new()).await?;
        let backup = count_bytes("backup", &mut member, async |member, tally| {
            tally.check(Count::FailedJobs, jobs::wait_for_backup(member).await);
            member.wait_until_idle().await
        });
        Ok(vec![load, backup.await?])
    }
}

impl fmt::Display for Xfs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let volume = |is_shared| if is_shared { "the data's volume" } else { "a volume of its own" };
        writeln!(f, "- data: {} MiB in {} x {} B", self.data_bytes() >> 20, self.keys, self.value_bytes)?;
        writeln!(f, "- log: on {}", volume(!self.machine.has_log_volume))?;
        writeln!(
            f,
            "- backup: on {}, with {} MiB free",
            volume(self.is_volume_shared),
            self.free_bytes() >> 20
        )?;
        writeln!(f, "- memory: {} MiB", self.machine.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::suite::background::seed::Kind;

    #[test]
    fn snapshot_fits_only_without_the_space_that_xfs_reserves() {
        for scenario in (0..200).map(Xfs::draw) {
            let (data, room) = (scenario.data_bytes(), scenario.free_bytes() - BACKUP_FLOOR_BYTES);
            assert!(data + (32 << 20) < room && room < data.next_power_of_two(), "{scenario}");
        }
    }

    #[test]
    fn default_seeds_have_shared_and_separate_volumes() {
        let scenarios: Vec<Xfs> =
            Kind::Xfs.default_seeds().iter().map(|seed| Xfs::draw(seed.number)).collect();
        for wanted in [false, true] {
            assert!(scenarios.iter().any(|scenario| scenario.is_volume_shared == wanted));
            assert!(scenarios.iter().any(|scenario| scenario.machine.has_log_volume == wanted));
        }
    }
}
