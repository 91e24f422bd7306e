//! Backups in a real S3 server, and encrypted ones.

mod commands;
mod faulty_store;
mod schedule;
mod settings;
mod total_loss;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::metrics::wait_metric;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use backup_store::{Access, Location};

const TIMEOUT: Duration = Duration::from_mins(2);

/// Members with an archive in the store, which are not started yet.
fn prepare_cluster(store: &ObjectStore, size: usize, flags: &[&str]) -> anyhow::Result<Cluster> {
    let config =
        ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(&[&format!("--archive-dir={PREFIX}")]);
    let mut cluster = Cluster::new_unstarted(&config.with_flags(flags))?;
    (0..size).for_each(|number| cluster.member_mut(number).setup.environment = store.environment());
    Ok(cluster)
}

fn open_prefix(store: &ObjectStore) -> anyhow::Result<Location> {
    let access = Access::from_environment(store.environment().iter().map(|(name, value)| (name, value)));
    Ok(Location::open(Path::new(PREFIX), &access)?)
}

/// The objects whose names begin with `start`, sorted, each with its size.
fn list(location: &Location, start: &str) -> anyhow::Result<Vec<(PathBuf, u64)>> {
    let mut files: Vec<_> = location.list(start)?.into_iter().map(|file| (file.path, file.bytes)).collect();
    files.sort();
    Ok(files)
}

/// Creates a key with the real tool. Returns its file and its recipient.
fn generate_key(dir: &Path, name: &str) -> anyhow::Result<(String, String)> {
    let file = dir.join(name).display().to_string();
    succeeded(&Command::new("age-keygen").args(["-o", &file]).output()?)?;
    let recipient = succeeded(&Command::new("age-keygen").args(["-y", &file]).output()?)?;
    Ok((file, recipient.trim().to_owned()))
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn succeeded(output: &Output) -> anyhow::Result<String> {
    ensure!(output.status.success(), "{}", printed(output));
    Ok(printed(output))
}

fn failed_with(output: &Output, text: &str) -> anyhow::Result<()> {
    ensure!(!output.status.success() && printed(output).contains(text), "not {text:?}: {}", printed(output));
    Ok(())
}

/// The revision that a restore reports.
fn restored_revision(output: &Output) -> anyhow::Result<i64> {
    let text = succeeded(output)?;
    let revision =
        text.split_once(", revision ").and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok());
    revision.with_context(|| text.clone())
}

/// Waits until the store has all that the member has applied by now, and a snapshot of its history.
fn wait_archived(member: &Member) -> anyhow::Result<()> {
    let applied = member.client()?.status()?.raft_applied_index as f64;
    wait_metric(member.address(), "kvorum_archive_index", "", applied..)?;
    wait_metric(member.address(), "kvorum_snapshots_saved_total", "", 1.0..).map(drop)
}
