//! Writes keys to a server or cluster before a measurement.

use anyhow::{Result, ensure};

use crate::load::{self, LoadPlan, LoadReport};
use crate::workload::{LoadKind, WorkloadSpec};

/// Size of a value. Keys have eight bytes.
const VALUE_BYTES: usize = 256;

/// The keys to write.
pub(super) struct KeyPrefill {
    /// How the keys are written.
    pub(super) kind: LoadKind,
    /// Number of keys.
    pub(super) keys: u64,
    /// Number of concurrent clients.
    pub(super) clients: usize,
    /// The servers' addresses.
    pub(super) endpoints: Vec<String>,
    /// The processes whose CPU time is measured.
    pub(super) server_pids: Vec<u32>,
    /// Whether progress is printed to stderr every second.
    pub(super) show_progress: bool,
}

impl KeyPrefill {
    /// Writes all keys.
    pub(super) async fn run(self) -> Result<LoadReport> {
        let spec = WorkloadSpec {
            kind: self.kind,
            keys: self.keys,
            key_bytes: 8,
            value_bytes: VALUE_BYTES,
            clients: self.clients,
            seed: 1,
            endpoints: self.endpoints,
        };
        let plan = LoadPlan {
            show_progress: self.show_progress,
            server_pids: self.server_pids,
            ..LoadPlan::new(spec)
        };
        let report = load::run(&plan).await?;
        ensure!(report.failures == 0, "the keys could not be written: {:?}", report.failure_texts);
        Ok(report)
    }
}
