//! Seeds in which a few large values are removed after, among or before many small ones.
//!
//! The large values are more than half of the database, so the member must reclaim their space by itself. Each order is a phase
//! on a new member. That member is not restarted, because a new process has no estimate of the dead rows that could be wrong.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use testbed::prefix::choose;

use super::jobs;
use super::keys::{Batch, KeyWriter, Removal};
use super::member::{Machine, Member, Subject, VERSION_OVERHEAD_BYTES};
use super::tally::count_bytes;
use super::verdict::{Count, Counts};

/// The small and the large values are each removed in this many batches.
const BATCHES: u64 = 4;
/// A member that has noticed the dead rows needs a few seconds for them.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// When the large values are removed, relative to the small ones.
#[derive(Clone, Copy, Debug)]
enum Order {
    After,
    Among,
    Before,
}

impl Order {
    const ALL: [Self; 3] = [Self::After, Self::Among, Self::Before];

    fn name(self) -> &'static str {
        match self {
            Self::After => "after",
            Self::Among => "among",
            Self::Before => "before",
        }
    }

    fn arrange<T>(self, small: Vec<T>, large: Vec<T>) -> Vec<T> {
        match self {
            Self::After => small.into_iter().chain(large).collect(),
            Self::Before => large.into_iter().chain(small).collect(),
            Self::Among => {
                let mut all = small;
                let middle = all.len() / 2;
                all.splice(middle..middle, large);
                all
            }
        }
    }
}

/// The keys of one size that are removed.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Group {
    prefix: &'static str,
    keys_per_batch: u64,
    value_bytes: u64,
    removal: Removal,
}

impl Group {
    fn keys(self) -> u64 {
        BATCHES * self.keys_per_batch
    }

    fn bytes(self) -> u64 {
        self.keys() * (self.value_bytes + VERSION_OVERHEAD_BYTES)
    }

    async fn write(self, writer: &mut KeyWriter<'_>) -> Result<Vec<Batch>> {
        let mut batches = Vec::new();
        for batch in 0..BATCHES {
            let prefix = format!("{}/{batch}", self.prefix);
            batches
                .push(writer.put_batch(prefix, self.keys_per_batch, self.value_bytes, self.removal).await?);
        }
        Ok(batches)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Removals {
    memory_mib: u64,
    kept_prefix: &'static str,
    kept_keys: u64,
    kept_value_bytes: u64,
    small: Group,
    large: Group,
}

impl Removals {
    pub(super) fn draw(seed: u64) -> Self {
        use Removal::{DeleteKeys, DeletePrefix, Overwrite, RevokeLease};
        let random = &mut StdRng::seed_from_u64(seed);
        let mut prefixes = ["/a", "/b", "/c"];
        prefixes.shuffle(random);
        let (kept_value_bytes, large_bytes) =
            (random.random_range(20_000_u64..200_000), random.random_range(1_100_000_u64..1_450_000));
        Self {
            memory_mib: choose(random, &[256, 1024, 4096]),
            kept_prefix: prefixes[0],
            kept_keys: random.random_range(32_u64 << 20..48 << 20) / kept_value_bytes,
            kept_value_bytes,
            small: Group {
                prefix: prefixes[1],
                keys_per_batch: random.random_range(66_000_u64..100_000) / BATCHES,
                value_bytes: random.random_range(2_u64..24),
                removal: choose(random, &[Overwrite, Overwrite, DeleteKeys]),
            },
            large: Group {
                prefix: prefixes[2],
                keys_per_batch: random.random_range(62_u64 << 20..72 << 20) / large_bytes / BATCHES,
                value_bytes: large_bytes,
                removal: choose(random, &[DeleteKeys, DeletePrefix, RevokeLease, Overwrite]),
            },
        }
    }

    fn kept_bytes(&self) -> u64 {
        self.kept_keys * (self.kept_value_bytes + VERSION_OVERHEAD_BYTES)
    }

    /// The size below which the large values count as reclaimed.
    fn reclaimed_bytes(&self) -> u64 {
        self.kept_bytes() + self.small.bytes() + self.large.bytes() / 2
    }

    pub(super) async fn measure(&self, subject: Subject<'_>) -> Result<Vec<Counts>> {
        let mut phases = Vec::new();
        for order in Order::ALL {
            let mut member = Member::start(subject, Machine::on_tmpfs(self.memory_mib)).await?;
            let mut writer = KeyWriter::new(member.connect().await?, subject.pool);
            let batches = self.load(&member, &mut writer, order).await?;
            member.reset_io()?;
            let counts = count_bytes(order.name(), &mut member, async |member, tally| {
                let removals = async {
                    for batch in batches {
                        writer.remove(batch).await?;
                    }
                    jobs::small_put(&writer.client).await
                };
                // Space that stays is a fault, so that a program is not blamed for the merge that the other one has left out.
                if tally.check(Count::Refusals, removals.await)
                    && tally.check(Count::FailedJobs, jobs::compact(&writer.client, true).await)
                {
                    let shrunk = jobs::wait_for_size_below(member, self.reclaimed_bytes(), RECLAIM_TIMEOUT);
                    tally.check(Count::FailedJobs, shrunk.await);
                }
                member.wait_until_idle().await
            });
            phases.push(counts.await?);
        }
        Ok(phases)
    }

    /// Writes all keys, and returns the batches in the `order` of their removal. It ends with a round of maintenance, after which
    /// the member has measured its rows, as any member has that has run for a while.
    async fn load(&self, member: &Member, writer: &mut KeyWriter<'_>, order: Order) -> Result<Vec<Batch>> {
        writer.put(self.kept_prefix, self.kept_keys, self.kept_value_bytes).await?;
        let (large, small) = (self.large.write(writer).await?, self.small.write(writer).await?);
        writer.put(self.kept_prefix, self.kept_keys / 2, self.kept_value_bytes).await?;
        jobs::compact(&writer.client, true).await?;
        member.wait_until_idle().await?;
        jobs::defragment(&writer.client).await?;
        member.wait_until_idle().await?;
        Ok(order.arrange(small, large))
    }
}

impl fmt::Display for Removals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "- kept: {} x {} B in {}", self.kept_keys, self.kept_value_bytes, self.kept_prefix)?;
        for group @ Group { prefix, value_bytes, removal, .. } in [self.small, self.large] {
            writeln!(f, "- removed: {} x {value_bytes} B in {prefix} ({removal:?})", group.keys())?;
        }
        writeln!(f, "- the DB size must fall below {} MiB", self.reclaimed_bytes() >> 20)?;
        writeln!(f, "- memory: {} MiB", self.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_are_removed_after_among_and_before_the_small_ones() {
        let arranged = Order::ALL.map(|order| order.arrange(vec!['s'; 4], vec!['L'; 2]));
        assert_eq!(arranged.map(String::from_iter), ["ssssLL", "ssLLss", "LLssss"]);
    }

    #[test]
    fn few_large_values_are_more_than_half_of_the_data() {
        for scenario in (0..200).map(Removals::draw) {
            let Removals { small, large, .. } = scenario;
            assert!(large.keys() * 300 < small.keys(), "{scenario}");
            assert!(large.bytes() > scenario.kept_bytes() + small.bytes(), "{scenario}");
        }
    }
}
