//! Compares gRPC proxies with calls, and with 10,000 watchers of one prefix. The member behind each is the first system.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{sleep, timeout};

use super::server::ServerProcess;
use super::systems::{self, ServerProgram};
use super::table::format_median_and_range;
use crate::call::UnaryClient;
use crate::load::{self, EndCondition, LoadPlan};
use crate::output;
use crate::stream::{Measurement, PerformanceGoal, TargetServer, proxy_watch};
use crate::workload::{LoadKind, WorkloadSpec};

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The settings of the comparison.
pub(crate) struct ProxySettings {
    /// The entries of `--systems`.
    pub(crate) systems: Vec<String>,
    /// The kvorum program, unless it is next to this one.
    pub(crate) kvorum: Option<PathBuf>,
    /// The number of repetitions.
    pub(crate) rounds: u64,
}

#[derive(Clone, Copy)]
enum ProxyWorkload {
    Calls,
    Watches { own_streams: bool },
}

/// A proxy's process, which is killed when this is dropped.
struct ProxyProcess(std::process::Child);

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        // It may have exited already.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Prints a table with the medians.
pub(crate) async fn run_proxy(settings: &ProxySettings) -> Result<ExitCode> {
    let systems = systems::find_server_programs(&settings.systems, settings.kvorum.as_deref())?;
    let versions: Vec<&str> = systems.iter().map(|system| system.version.as_str()).collect();
    output::print_line(&format!(
        "| load | figure | {} |\n|{}",
        versions.join(" | "),
        "---|".repeat(systems.len() + 2)
    ));
    for (load, name) in [
        (ProxyWorkload::Calls, "64 clients"),
        (ProxyWorkload::Watches { own_streams: false }, "100 streams"),
        (ProxyWorkload::Watches { own_streams: true }, "10,000 streams"),
    ] {
        let mut runs: Vec<Vec<Vec<Measurement>>> = vec![Vec::new(); systems.len()];
        for round in 0..settings.rounds as usize {
            for turn in 0..systems.len() {
                let at = (round + turn) % systems.len();
                let figures = measure(&systems[at], &systems[0], load).await;
                runs[at].push(figures.with_context(|| format!("the proxy of {}", systems[at].name))?);
            }
        }
        for (row, figure) in runs[0][0].iter().enumerate() {
            let cell = |rounds: &Vec<Vec<Measurement>>| {
                let values: Vec<f64> = rounds.iter().map(|figures| figures[row].value).collect();
                format_median_and_range(&values)
            };
            let cells: Vec<String> = runs.iter().map(cell).collect();
            output::print_line(&format!("| {name} | {} | {} |", figure.name, cells.join(" | ")));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn measure(
    proxy: &ServerProgram,
    member: &ServerProgram,
    load: ProxyWorkload,
) -> Result<Vec<Measurement>> {
    let dir = tempfile::tempdir_in(super::settings::TMPFS)?;
    let member = ServerProcess::start(member, dir.path()).await?;
    let authority = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let mut command = std::process::Command::new(&proxy.program);
    command.args(["grpc-proxy", "start", "--endpoints", &member.client_address()]);
    command.args(["--listen-addr", &authority, "--advertise-client-url", &authority]);
    let process = ProxyProcess(
        command.env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
    );
    let ready = async {
        while async { UnaryClient::connect(&authority).await?.check_ready().await }.await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(READY_TIMEOUT, ready).await.context("it does not start")?;
    let target = TargetServer { authority, pid: process.0.id() };
    match load {
        ProxyWorkload::Calls => measure_unary_calls(&target).await,
        ProxyWorkload::Watches { own_streams } => {
            proxy_watch::measure(&target, &member.client_address(), own_streams).await
        }
    }
}

async fn measure_unary_calls(proxy: &TargetServer) -> Result<Vec<Measurement>> {
    let mut figures = Vec::new();
    for kind in [LoadKind::Put, LoadKind::Get] {
        let endpoints = vec![proxy.authority.clone()];
        let spec = WorkloadSpec {
            kind,
            keys: 10_000,
            key_bytes: 8,
            value_bytes: 256,
            compressible: false,
            clients: 64,
            seed: 0,
            endpoints,
        };
        load::prefill_keys(&spec, false).await?;
        let until =
            EndCondition::Elapsed { warm_up: Duration::from_millis(500), measured: Duration::from_secs(2) };
        let report =
            load::run(&LoadPlan { until, server_pids: vec![proxy.pid], ..LoadPlan::new(spec) }).await?;
        ensure!(report.failures == 0, "calls have failed: {:?}", report.failure_texts);
        let cpu_us = report.server_cpu_us.context("the proxy's CPU time is not known")?;
        figures.push(Measurement::new(
            &format!("proxy CPU per {}, µs", kind.name()),
            cpu_us,
            PerformanceGoal::Less,
        ));
    }
    Ok(figures)
}
