//! The settings of a comparison.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::cases::{CLUSTER_GROUPS, ClientRouting, GROUPS, JOIN, LoadCase, LoadCaseGroup, MILLION};
use super::conditions::Conditions;
use super::suite::RowSizes;
use super::suite::background::SeedSettings;

pub(super) const TMPFS: &str = "/dev/shm";

/// A suite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BenchSuite {
    /// The most common requests, each on its own.
    Headline,
    /// The background work of two builds, under seeded workloads.
    Background,
    /// Reads of a large database, right after it was written and later.
    ColdReads,
    /// A mix of requests like that of Kubernetes.
    Kubernetes,
    /// Large queues of v2.
    Queue,
    /// Noisy clients beside a quiet one.
    Overload,
    /// Every operation whose cost grows with the data, on one large cluster.
    Size,
    /// Little memory, slow disks and distance.
    Machines,
    /// A training run for profile-guided optimization, whose figures are not reported.
    Train,
}

impl BenchSuite {
    /// The suites of `compare --suite`.
    pub(crate) const ALL: [Self; 5] =
        [Self::Headline, Self::Background, Self::ColdReads, Self::Kubernetes, Self::Queue];

    /// Its name on the command line, and that of its result files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Headline => "headline",
            Self::Background => "background",
            Self::Kubernetes => "kubernetes",
            Self::ColdReads => "cold-reads",
            Self::Queue => "queue",
            Self::Overload => "overload",
            Self::Size => "size",
            Self::Machines => "machines",
            Self::Train => "train",
        }
    }
}

/// The settings of a comparison.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// The name of the result files.
    pub(crate) profile: String,
    /// A suite, which is measured instead of the groups.
    pub(crate) suite: Option<BenchSuite>,
    /// Names of the servers. The tables show the ratio of the first to the others.
    pub(crate) systems: Vec<String>,
    /// tmpfs and disk.
    pub(crate) media: Vec<String>,
    /// Names of groups; empty for all.
    pub(crate) case_groups: Vec<String>,
    /// Members per cluster; one for single servers.
    pub(crate) members: usize,
    /// Where the clients of a cluster connect: leader, spread; empty for both.
    pub(crate) routings: Vec<String>,
    /// The path of kvorum, if it is not next to this program.
    pub(crate) kvorum: Option<PathBuf>,
    /// Flags for every Kvorum among the systems.
    pub(crate) kvorum_flags: Vec<String>,
    /// The path of kvorumctl, if it is not next to kvorum.
    pub(crate) kvorumctl: Option<PathBuf>,
    /// The conditions of every member. The rows of the machines suite have their own.
    pub(crate) conditions: Conditions,
    /// The sizes of the rows of the machines suite.
    pub(crate) row_sizes: RowSizes,
    /// The seeds of the background suite.
    pub(crate) background: SeedSettings,
    /// A directory on the real disk.
    pub(crate) disk: PathBuf,
    /// Number of repetitions of each measurement.
    pub(crate) rounds: u64,
    /// Duration of each measurement.
    pub(crate) duration: Duration,
    /// The data sizes of the Kubernetes suite in MB.
    pub(crate) megabytes: Vec<u64>,
    /// Requests per second in the Kubernetes suite.
    pub(crate) rate: u64,
    /// Names of the overload suite's loads, the headline suite's lines or the machines suite's rows; empty for the default.
    pub(crate) loads: Vec<String>,
    /// Number of keys in a size run.
    pub(crate) keys: u64,
    /// Size of a value in a size run.
    pub(crate) value_bytes: u64,
    /// Divides the counts of streaming scenarios.
    pub(crate) scale: u64,
    /// The directory for the result files.
    pub(crate) results: PathBuf,
}

impl Settings {
    /// Whether this is a training run, which stops members with SIGTERM and does not wait until they are idle.
    pub(super) fn is_training(&self) -> bool {
        self.suite == Some(BenchSuite::Train)
    }

    pub(super) fn is_group_selected(&self, group: &str) -> bool {
        self.case_groups.is_empty() || self.case_groups.iter().any(|name| name == group)
    }

    /// The groups of measurements, and the name of the one with many keys.
    pub(super) fn case_groups(&self) -> (&'static [LoadCaseGroup], &'static str) {
        if self.members == 1 { (&GROUPS, MILLION) } else { (&CLUSTER_GROUPS, JOIN) }
    }

    /// The selected measurements of `group`.
    pub(super) fn selected_cases(&self, group: &LoadCaseGroup) -> impl Iterator<Item = &'static LoadCase> {
        let wants = |routing| {
            let name = match routing {
                None => return true,
                Some(ClientRouting::Leader) => "leader",
                Some(ClientRouting::Spread) => "spread",
            };
            self.routings.is_empty() || self.routings.iter().any(|wanted| wanted == name)
        };
        group.cases.iter().filter(move |case| wants(case.routing))
    }

    pub(super) fn temp_dir(&self, medium: &str) -> Result<TempDir> {
        let parent = if medium == "tmpfs" { Path::new(TMPFS) } else { &self.disk };
        tempfile::Builder::new()
            .prefix("kvorum-bench-")
            .tempdir_in(parent)
            .context("cannot create a data folder")
    }

    /// Writes the result file with this `extension`.
    pub(super) fn write_result_file(&self, extension: &str, text: &str) -> Result<()> {
        std::fs::create_dir_all(&self.results).context("cannot create the folder for results")?;
        let path = self.results.join(format!("{}.{extension}", self.profile));
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    /// The only medium of a suite.
    pub(super) fn storage_medium(&self) -> &str {
        self.media.first().map_or("disk", String::as_str)
    }
}
