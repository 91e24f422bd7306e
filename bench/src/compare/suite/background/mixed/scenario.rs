//! Draws the data, the machine and the jobs of a mixed seed.
//!
//! INVARIANT: leaving a feature out changes no other draw.

use std::fmt;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use testbed::prefix::{Churn, Prefix, choose, divide_round};

use crate::compare::suite::background::member::{BACKUP_FLOOR_BYTES, VERSION_OVERHEAD_BYTES};

/// A round replaces this fraction of the live data.
const ROUND_DIVISOR: u64 = 12;
/// The limits of the keys in the largest prefix and in each other one. Keys cost more CPU time than bytes.
const MAIN_KEYS_MAX: u64 = 80_000;
const OTHER_KEYS_MAX: u64 = 8_000;
/// Keys with tiny values that never change are written only once, so there can be more of them.
const COLD_KEYS_MAX: u64 = 60_000;
/// The free space below which a member refuses writes, as the manual states it.
const WRITE_FLOOR_BYTES: u64 = 64 << 20;

/// Something that a scenario has or lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Outlier,
    Scattered,
    V2,
    Quota,
    TightVolume,
    LogVolume,
    /// Backups go to the volume of the data.
    SharedVolume,
    SlowSyncs,
    SlowMerges,
    Snapshot,
    Backup,
    CatchUp,
    Defragmentation,
    Restart,
    Import,
}

/// Each feature with its name, and the percentage of the seeds that have it.
const FEATURES: [(Feature, &str, u32); 15] = [
    (Feature::Outlier, "outlier", 50),
    (Feature::Scattered, "scattered", 85),
    (Feature::V2, "v2", 30),
    (Feature::Quota, "quota", 50),
    (Feature::TightVolume, "tight-volume", 55),
    (Feature::LogVolume, "log-volume", 30),
    (Feature::SharedVolume, "shared-volume", 70),
    (Feature::SlowSyncs, "slow-syncs", 50),
    (Feature::SlowMerges, "slow-merges", 70),
    (Feature::Snapshot, "snapshot", 50),
    (Feature::Backup, "backup", 45),
    (Feature::CatchUp, "catch-up", 20),
    (Feature::Defragmentation, "defragmentation", 15),
    (Feature::Restart, "restart", 20),
    (Feature::Import, "import", 50),
];

/// The names that `--without` accepts.
pub(crate) fn feature_names() -> [&'static str; 15] {
    FEATURES.map(|(_, name, _)| name)
}

/// A phase with limits of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Load,
    Churn,
    Jobs,
}

impl Phase {
    pub(super) const ALL: [Self; 3] = [Self::Load, Self::Churn, Self::Jobs];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Churn => "churn",
            Self::Jobs => "jobs",
        }
    }
}

/// What a seed has drawn. The values that belong to a feature apply only if the scenario has it.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::compare::suite::background) struct Mixed {
    pub(super) seed: u64,
    features: Vec<Feature>,
    pub(super) prefixes: Vec<Prefix>,
    /// The new keys that a client adds during the jobs.
    pub(super) import: Prefix,
    pub(super) compactions: u64,
    pub(super) rounds_per_compaction: u64,
    /// The last rounds before a compaction, whose history it keeps.
    pub(super) retained_rounds: u64,
    /// The rounds whose history is compacted when the jobs begin.
    pub(super) rounds_before_jobs: u64,
    pub(super) memory_mib: u64,
    /// The quota as a percentage of the live data and its history.
    quota_percent: u64,
    /// The free space of a tight volume beyond what its largest job needs.
    margin_bytes: u64,
    pub(super) log_volume_bytes: u64,
    pub(super) sync_delay: Duration,
    /// The percentage of a core that slow merges get.
    pub(super) merge_cpu_percent: u64,
    /// The same for a backup, so that it lasts long enough to meet the other jobs, as in a large database.
    pub(super) backup_cpu_percent: u64,
    /// Whether the restart uses SIGKILL.
    pub(super) is_killed: bool,
}

impl Mixed {
    /// The scenario of `seed`, less the features that are named in `without`.
    pub(in crate::compare::suite::background) fn draw(seed: u64, without: &[String]) -> Self {
        let random = &mut StdRng::seed_from_u64(seed);
        let features: Vec<Feature> = FEATURES
            .into_iter()
            .filter(|(_, name, percent)| {
                random.random_ratio(*percent, 100) && !without.iter().any(|left_out| left_out == name)
            })
            .map(|(feature, ..)| feature)
            .collect();
        let mut prefixes = draw_v3_prefixes(random);
        let stored: u64 = prefixes.iter().map(Prefix::stored_bytes).sum();
        let v2 = [Churn::V2Overwrite, Churn::V2Queue].map(|churn| Prefix::draw_v2(random, churn));
        prefixes.extend(v2.into_iter().filter(|_| features.contains(&Feature::V2)));
        let outlier = Prefix::draw(random, Churn::Cold, (3e5, 1e6), 0, 1);
        prefixes.extend(features.contains(&Feature::Outlier).then_some(outlier));
        let imported = random.random_range(stored / 4 * 3..stored);
        let import = draw_prefix(random, Churn::Cold, (2e4, 3e5), imported, OTHER_KEYS_MAX);
        let (compactions, rounds_per_compaction) = choose(random, &[(6, 1), (6, 2), (6, 2), (4, 3), (1, 12)]);
        Self {
            seed,
            features,
            prefixes,
            import,
            compactions,
            rounds_per_compaction,
            rounds_before_jobs: choose(random, &[1, 2, 2, 2, 3]),
            memory_mib: choose(random, &[128, 128, 128, 256, 1024, 4096]),
            quota_percent: random.random_range(150..175),
            margin_bytes: random.random_range(16..48) << 20,
            log_volume_bytes: choose(random, &[256, 256, 256, 512]) << 20,
            sync_delay: Duration::from_millis(random.random_range(35..=60)),
            merge_cpu_percent: random.random_range(2..=4),
            is_killed: random.random(),
            retained_rounds: choose(random, &[0, 1, 1, 1]),
            backup_cpu_percent: random.random_range(4..=6),
        }
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// The quota in bytes, if the `phase` has one.
    pub(super) fn quota_bytes(&self, phase: Phase) -> Option<u64> {
        let data = match phase {
            Phase::Load => return None,
            Phase::Churn => self.churn_bytes(),
            Phase::Jobs => self.stored_bytes(self.rounds_before_jobs + 1) + self.imported_bytes(),
        };
        self.has(Feature::Quota).then_some(data * self.quota_percent / 100)
    }

    /// The free bytes of the data's volume when the `phase` begins, if it is tight. There is room for all that clients add, and
    /// for each automatic job alone, but not for all of them at once.
    pub(super) fn free_bytes(&self, phase: Phase) -> Option<u64> {
        let needed = match phase {
            Phase::Load => return None,
            // Dead rows wait for their merge, and the log and the memtables hold the same writes meanwhile.
            Phase::Churn => WRITE_FLOOR_BYTES + 2 * self.churn_bytes(),
            Phase::Jobs => {
                // A merge may ask for the size of its files, with their history. The log holds the last round once more.
                let merge = WRITE_FLOOR_BYTES + self.stored_bytes(self.rounds_before_jobs + 3);
                let has_backup = self.has(Feature::Backup) && self.has(Feature::SharedVolume);
                let kept =
                    if has_backup { BACKUP_FLOOR_BYTES + self.snapshot_bytes() } else { WRITE_FLOOR_BYTES };
                let added = self.imported_bytes() + self.stored_bytes(1) - self.stored_bytes(0);
                // A defragmentation that a client has asked for cannot wait for the others, and also copies what is added.
                let copy = if self.has(Feature::Defragmentation) { self.stored_bytes(0) + added } else { 0 };
                merge.max(kept + added + copy)
            }
        };
        self.has(Feature::TightVolume).then_some(needed + self.margin_bytes)
    }

    /// The compressed size of the live data, with the history of so many `rounds`.
    fn stored_bytes(&self, rounds: u64) -> u64 {
        self.sum_over_versions(rounds, |prefix| prefix.value_bytes / prefix.compression)
    }

    /// The same just before a compaction.
    fn churn_bytes(&self) -> u64 {
        self.stored_bytes(self.rounds_per_compaction + self.retained_rounds)
    }

    /// A snapshot is not compressed, and its pages are not full.
    fn snapshot_bytes(&self) -> u64 {
        self.sum_over_versions(self.rounds_before_jobs, |prefix| prefix.value_bytes + prefix.value_bytes / 10)
    }

    fn sum_over_versions(&self, rounds: u64, value_bytes: impl Fn(&Prefix) -> u64) -> u64 {
        let bytes = |prefix: &Prefix| {
            (prefix.keys + rounds * prefix.keys_per_round) * (value_bytes(prefix) + VERSION_OVERHEAD_BYTES)
        };
        self.prefixes.iter().map(bytes).sum()
    }

    fn imported_bytes(&self) -> u64 {
        if self.has(Feature::Import) { self.import.stored_bytes() } else { 0 }
    }
}

/// One prefix has most of the bytes, and always changes. Its values are either small or large, and no other prefix has values
/// that are much larger. So only an outlier is far above the rest.
fn draw_v3_prefixes(random: &mut StdRng) -> Vec<Prefix> {
    use Churn::{Cold, Expire, Overwrite, Queue, Recreate};
    let total: u64 = random.random_range(144..208) << 20;
    let (sizes @ (_, largest), mut prefixes) =
        (choose(random, &[(400.0, 1200.0), (3e4, 2e5), (3e4, 2e5)]), Vec::new());
    for (sizes, cold_keys_max) in [((50.0, 200.0), COLD_KEYS_MAX), ((50.0, largest), OTHER_KEYS_MAX)] {
        let churn = choose(random, &[Cold, Cold, Cold, Cold, Cold, Cold, Overwrite, Recreate, Expire, Queue]);
        let keys_max = if churn == Cold { cold_keys_max } else { OTHER_KEYS_MAX };
        let bytes = random.random_range(total / 40..total / 8);
        prefixes.push(draw_prefix(random, churn, sizes, bytes, keys_max));
    }
    let rest = total - prefixes.iter().map(|prefix| prefix.keys * prefix.value_bytes).sum::<u64>();
    let churn = choose(random, &[Overwrite, Overwrite, Overwrite, Recreate, Expire, Queue]);
    prefixes.push(draw_prefix(random, churn, sizes, rest, MAIN_KEYS_MAX));
    let round_bytes = prefixes.iter().map(Prefix::stored_bytes).sum::<u64>() / ROUND_DIVISOR;
    divide_round(&mut prefixes, round_bytes);
    prefixes.shuffle(random);
    prefixes
}

/// Its values take at most `bytes` before their compression, because that size decides how long a run takes. A prefix that compresses
/// therefore makes a small database, which reaches few limits, so only some of them do.
fn draw_prefix(random: &mut StdRng, churn: Churn, sizes: (f64, f64), bytes: u64, keys_max: u64) -> Prefix {
    let prefix = Prefix::draw(random, churn, sizes, bytes, keys_max);
    let compression = if random.random_ratio(1, 3) { prefix.compression } else { 1 };
    Prefix { keys: prefix.keys.min(bytes / prefix.value_bytes), compression, ..prefix }
}

fn describe_prefix(Prefix { churn, keys, value_bytes, compression, .. }: &Prefix) -> String {
    let compressed = if *compression > 1 { format!(", compress {compression}:1") } else { String::new() };
    format!("{keys} x {value_bytes} B ({churn:?}{compressed})")
}

/// Writes a list in Markdown.
impl fmt::Display for Mixed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefixes: Vec<String> = self.prefixes.iter().map(describe_prefix).collect();
        writeln!(f, "- data: {} MiB in {}", self.stored_bytes(0) >> 20, prefixes.join(", "))?;
        writeln!(
            f,
            "- rounds: {} before each of {} compactions, and {} before the jobs; a compaction keeps {}",
            self.rounds_per_compaction, self.compactions, self.rounds_before_jobs, self.retained_rounds
        )?;
        let by_phase = |bytes: fn(&Self, Phase) -> Option<u64>| {
            let [churn, jobs] =
                [Phase::Churn, Phase::Jobs].map(|phase| bytes(self, phase).unwrap_or(0) >> 20);
            format!("{churn} and {jobs} MiB")
        };
        write!(f, "- features: memory ({} MiB)", self.memory_mib)?;
        for (feature, name, _) in FEATURES.into_iter().filter(|(feature, ..)| self.has(*feature)) {
            write!(f, ", {name}")?;
            match feature {
                Feature::Quota => write!(f, " ({})", by_phase(Self::quota_bytes)),
                Feature::TightVolume => write!(f, " ({} free)", by_phase(Self::free_bytes)),
                Feature::LogVolume => write!(f, " ({} MiB)", self.log_volume_bytes >> 20),
                Feature::SlowSyncs => write!(f, " ({} ms)", self.sync_delay.as_millis()),
                Feature::SlowMerges => write!(f, " ({} % of a core)", self.merge_cpu_percent),
                Feature::Backup => write!(f, " ({} % of a core)", self.backup_cpu_percent),
                Feature::Restart => write!(f, " ({})", if self.is_killed { "SIGKILL" } else { "SIGTERM" }),
                Feature::Import => write!(f, " ({} MiB)", self.imported_bytes() >> 20),
                _ => Ok(()),
            }?;
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::suite::background::seed::Kind;

    fn default_scenarios() -> Vec<Mixed> {
        Kind::Mixed.default_seeds().iter().map(|seed| Mixed::draw(seed.number, &[])).collect()
    }

    #[test]
    fn scenario_depends_only_on_its_seed() {
        let scenarios = default_scenarios();
        assert_eq!(scenarios, default_scenarios());
        assert!(scenarios.windows(2).all(|pair| pair[0].prefixes != pair[1].prefixes));
    }

    #[test]
    fn leaving_features_out_changes_no_other_draw() {
        for mut scenario in default_scenarios() {
            let reduced = Mixed::draw(scenario.seed, &["v2".to_owned(), "quota".to_owned()]);
            scenario.features.retain(|feature| ![Feature::V2, Feature::Quota].contains(feature));
            scenario.prefixes.retain(|prefix| !prefix.is_v2());
            assert_eq!(reduced, scenario);
        }
    }

    #[test]
    fn default_seeds_have_and_lack_each_dimension() {
        let scenarios = default_scenarios();
        let assert_varies = |name: &str, has: &dyn Fn(&Mixed) -> bool| {
            let count = scenarios.iter().filter(|scenario| has(scenario)).count();
            assert!((2..scenarios.len()).contains(&count), "{count} default seeds have {name}");
        };
        for (feature, name, _) in FEATURES {
            assert_varies(name, &|scenario| scenario.has(feature));
        }
        for churn in [Churn::Overwrite, Churn::Recreate, Churn::Expire, Churn::Queue] {
            assert_varies(&format!("{churn:?}"), &|it| {
                it.prefixes.iter().any(|prefix| prefix.churn == churn)
            });
        }
        assert_varies("compression", &|it| it.prefixes.iter().any(|prefix| prefix.compression > 1));
        let has_small_values = |it: &Mixed| {
            let largest = it.prefixes.iter().max_by_key(|prefix| prefix.keys * prefix.value_bytes);
            largest.is_some_and(|prefix| prefix.value_bytes < 2000)
        };
        assert_varies("small values in the largest prefix", &has_small_values);
        assert_varies("a retention", &|it| it.retained_rounds > 0);
        assert_varies("little memory", &|it| it.memory_mib == 128);
        assert_varies("frequent compactions", &|it| it.rounds_per_compaction == 1);
        assert_varies("rare compactions", &|it| it.rounds_per_compaction >= 3);
    }

    #[test]
    fn limits_leave_room_for_the_data_and_a_merge() {
        for scenario in (0..200).map(|seed| Mixed::draw(seed, &[])) {
            let live = scenario.stored_bytes(0);
            assert!((4 << 20..250 << 20).contains(&live), "{scenario}");
            assert!(
                scenario.prefixes.iter().all(|prefix| prefix.keys_per_round <= prefix.keys),
                "{scenario}"
            );
            for phase in Phase::ALL {
                assert!(scenario.quota_bytes(phase).is_none_or(|quota| quota >= live / 2 * 3), "{scenario}");
                assert!(
                    scenario.free_bytes(phase).is_none_or(|free| free > live + WRITE_FLOOR_BYTES),
                    "{scenario}"
                );
            }
        }
    }
}
