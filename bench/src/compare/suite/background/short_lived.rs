//! Seeds in which a few short-lived keys are created, removed and compacted between many keys that never change.
//!
//! There is ample room, so the member should write in proportion to the short-lived keys, and not to their neighbours.

use std::fmt;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testbed::prefix::choose;

use super::jobs;
use super::keys::{KeyWriter, Removal};
use super::member::{Machine, Member, Subject};
use super::tally::{Tally, count_bytes};
use super::verdict::{Count, Counts};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ShortLived {
    memory_mib: u64,
    /// Each group has keys of both kinds, so that they alternate in the order of the keys.
    groups: u64,
    cold_keys_per_group: u64,
    new_keys_per_group: u64,
    value_bytes: u64,
    rounds: u64,
    removal: Removal,
    /// Whether each round creates the same keys again.
    reuses_names: bool,
}

impl ShortLived {
    pub(super) fn draw(seed: u64) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let (groups, value_bytes) = (random.random_range(16_u64..48), random.random_range(4_000_u64..32_000));
        let cold_keys_per_group: u64 = random.random_range(128_u64 << 20..176 << 20) / groups / value_bytes;
        Self {
            memory_mib: choose(random, &[256, 1024, 4096]),
            groups,
            cold_keys_per_group,
            new_keys_per_group: (cold_keys_per_group * random.random_range(4_u64..=7)).div_ceil(100),
            value_bytes,
            rounds: random.random_range(4_u64..=5),
            removal: choose(random, &[Removal::DeleteKeys, Removal::DeletePrefix, Removal::RevokeLease]),
            reuses_names: random.random(),
        }
    }

    fn bytes(&self, keys_per_group: u64) -> u64 {
        self.groups * keys_per_group * self.value_bytes
    }

    pub(super) async fn measure(&self, subject: Subject<'_>) -> Result<Vec<Counts>> {
        let mut member = Member::start(subject, Machine::on_tmpfs(self.memory_mib)).await?;
        let mut writer = KeyWriter::new(member.connect().await?, subject.pool);
        for group in 0..self.groups {
            writer.put(&format!("/{group:02}/cold"), self.cold_keys_per_group, self.value_bytes).await?;
        }
        jobs::defragment(&writer.client).await?;
        member.wait_until_idle().await?;
        member.reset_io()?;
        let churn = count_bytes("churn", &mut member, async |member, tally| {
            self.churn(member, &mut writer, tally).await
        });
        Ok(vec![churn.await?])
    }

    /// The member gets the time for its background work after each step, so the counts do not depend on its speed.
    async fn churn(&self, member: &Member, writer: &mut KeyWriter<'_>, tally: &Tally) -> Result<()> {
        for round in 0..self.rounds {
            let is_compacted = tally.check(Count::Refusals, self.write_round(member, writer, round).await)
                && tally.check(Count::FailedJobs, jobs::compact(&writer.client, true).await);
            member.wait_until_idle().await?;
            if !is_compacted {
                break;
            }
        }
        member.wait_until_flushed().await
    }

    async fn write_round(&self, member: &Member, writer: &mut KeyWriter<'_>, round: u64) -> Result<()> {
        let (name, mut batches) = (if self.reuses_names { 0 } else { round }, Vec::new());
        for group in 0..self.groups {
            let (prefix, keys) = (format!("/{group:02}/short/{name}"), self.new_keys_per_group);
            batches.push(writer.put_batch(prefix, keys, self.value_bytes, self.removal).await?);
        }
        member.wait_until_flushed().await?;
        for batch in batches {
            writer.remove(batch).await?;
        }
        jobs::small_put(&writer.client).await
    }
}

impl fmt::Display for ShortLived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { groups, value_bytes, rounds, removal, .. } = self;
        let [cold, short_lived] = [self.cold_keys_per_group, self.new_keys_per_group]
            .map(|keys| format!("{} MiB in {groups} x {keys} x {value_bytes} B", self.bytes(keys) >> 20));
        let names = if self.reuses_names { "the same" } else { "new" };
        writeln!(f, "- unchanged: {cold}")?;
        writeln!(f, "- in each of {rounds} rounds: {short_lived} ({removal:?}), with {names} names")?;
        writeln!(f, "- memory: {} MiB", self.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_is_a_small_share_of_the_data() {
        for scenario in (0..200).map(ShortLived::draw) {
            let cold = scenario.bytes(scenario.cold_keys_per_group);
            let round = scenario.bytes(scenario.new_keys_per_group);
            assert!(cold > 120 << 20 && (cold / 30..cold / 10).contains(&round), "{scenario}");
        }
    }
}
