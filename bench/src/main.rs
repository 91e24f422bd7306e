//! Black-box benchmarks of the server: a load generator, and a comparison with etcd.
//!
//! This program does not link the server. It measures what clients see on the socket, and what the kernel reports
//! about the server's process.

mod call;
mod child;
mod command_line;
mod compare;
mod floor;
mod load;
mod output;
mod proc;
mod stream;
mod values;
mod wire;
mod workload;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use tokio::signal::unix::{SignalKind, signal};

use self::command_line::BenchCommand;

fn main() -> ExitCode {
    match command_line::parse().and_then(run_until_signal) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_until_signal(command: BenchCommand) -> Result<ExitCode> {
    // A single thread, because a second one would use the core that the server needs.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for signals")?;
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for signals")?;
        // Dropping the future stops all servers that it started, and deletes their directories.
        tokio::select! {
            done = run_command(command) => done,
            _ = interrupt.recv() => anyhow::bail!("interrupted"),
            _ = terminate.recv() => anyhow::bail!("terminated"),
        }
    })
}

async fn run_command(command: BenchCommand) -> Result<ExitCode> {
    match command {
        BenchCommand::Load { plan, prepare, out } => {
            if prepare {
                load::prefill_keys(&plan.workload, false).await?;
            }
            let report = load::run(&plan).await?;
            write_result(&serde_json::to_string_pretty(&report)?, out.as_deref())?;
            if report.failures > 0 {
                eprintln!("bench: {} calls failed: {:?}", report.failures, report.failure_texts);
                return Ok(ExitCode::FAILURE);
            }
            Ok(ExitCode::SUCCESS)
        }
        BenchCommand::Stream { scenario, target, scale, out } => {
            let figures = scenario.measure(&target, scale).await?;
            write_result(&serde_json::to_string_pretty(&figures)?, out.as_deref())?;
            Ok(ExitCode::SUCCESS)
        }
        BenchCommand::Compare(settings) => compare::run(&settings).await,
        BenchCommand::Features(settings) => Box::pin(compare::run_features(&settings)).await,
        BenchCommand::Floor => floor::serve().await,
        BenchCommand::Proxy(settings) => compare::run_proxy(&settings).await,
        BenchCommand::Sites(settings) => Box::pin(compare::run_sites(&settings)).await,
        BenchCommand::Swap(settings) => compare::run_swap(&settings).await,
    }
}

/// Prints a result, or writes it to the file `out`.
fn write_result(text: &str, out: Option<&str>) -> Result<()> {
    let Some(path) = out else {
        output::print_line(text);
        return Ok(());
    };
    std::fs::write(path, format!("{text}\n")).with_context(|| format!("cannot write {path}"))
}
