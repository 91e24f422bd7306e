//! Measures how long clients wait when three stopped etcd members start again: as etcd, and then as Kvorum.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

use super::cluster::Cluster;
use super::systems::{self, ServerProgram};
use crate::call::{self, UnaryClient};
use crate::load::{self, LoadPlan};
use crate::workload::{LoadKind, WorkloadSpec};
use crate::{output, proc};

const VALUE_BYTES: usize = 6000;
/// What such a value takes in etcd's file, roughly.
const STORED_BYTES: u64 = 6200;
const FILL_CLIENTS: usize = 64;

/// The settings of the measurement.
pub(crate) struct DowntimeSettings {
    /// Kvorum, and the etcd that it replaces.
    pub(crate) systems: Vec<String>,
    /// The path of kvorum, if it is not next to this program.
    pub(crate) kvorum: Option<PathBuf>,
    /// A directory on the real disk.
    pub(crate) disk: PathBuf,
    /// The size of etcd's database, in bytes.
    pub(crate) bytes: u64,
}

/// Measures both starts on the same data, and prints a table.
pub(crate) async fn run_swap(settings: &DowntimeSettings) -> Result<ExitCode> {
    let [kvorum, etcd] = &systems::find_server_programs(&settings.systems, settings.kvorum.as_deref())?[..]
    else {
        bail!("--systems must name Kvorum, and then one etcd");
    };
    let dir = tempfile::Builder::new().prefix("kvorum-bench-").tempdir_in(&settings.disk);
    let dir = dir.context("cannot create a data folder")?;
    let mut cluster = Cluster::start(etcd, dir.path(), 3).await?;
    let leader = cluster.servers()[cluster.leader().await?.index].client_address();
    let spec = WorkloadSpec {
        kind: LoadKind::FillEach,
        keys: (settings.bytes / STORED_BYTES).max(1),
        key_bytes: 9,
        value_bytes: VALUE_BYTES,
        compressible: false,
        clients: FILL_CLIENTS,
        seed: 1,
        endpoints: vec![leader.clone()],
    };
    let fill = load::run(&LoadPlan::new(spec)).await?;
    ensure!(fill.failures == 0, "the keys could not be written: {:?}", fill.failure_texts);
    let expect = UnaryClient::connect(&leader).await?.count_keys().await?;
    output::print_line(&format!(
        "{} keys, {} MB in etcd\n",
        expect.keys,
        call::database_bytes(&leader).await? / 1_000_000
    ));
    output::print_line("| start as | until all three answer | CPU of all three |\n|---|---|---|");
    for system in [etcd, kvorum] {
        let (pause, cpu) = measure_restart(&mut cluster, system).await?;
        for server in cluster.servers() {
            let found = UnaryClient::connect(&server.client_address()).await?.count_keys().await?;
            ensure!(found == expect, "{} has {found:?}, expected {expect:?}", system.name);
        }
        output::print_line(&format!(
            "| {} | {:.1} s | {:.1} s |",
            system.version,
            pause.as_secs_f64(),
            cpu.as_secs_f64()
        ));
    }
    cluster.stop().await?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the time from the start of the processes until each has answered a linearizable read, and their CPU time.
async fn measure_restart(cluster: &mut Cluster, system: &ServerProgram) -> Result<(Duration, Duration)> {
    cluster.stop().await?;
    let begin = Instant::now();
    cluster.restart(system).await?;
    Ok((begin.elapsed(), cluster.pids().into_iter().map(proc::cpu_time).sum::<Result<_>>()?))
}
