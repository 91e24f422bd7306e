//! A damaged file stops its member with a message that names the file. The member is then rebuilt from its peers with
//! the steps in docs/operations/failures.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig, WriteReport, is_etcd, program_under_test};
use ::tests::{Cluster, operator_actions};
use anyhow::{Context, ensure};

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Three members with data in their WALs. The last one is stopped.
fn start_with_data() -> anyhow::Result<(Cluster, WriteReport)> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    writer.wait_more_writes(200)?;
    let report = writer.finish()?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.member_mut(2).kill()?;
    Ok((cluster, report))
}

/// Rebuilds a member: removes it, deletes its data, and adds it again as a new one.
fn rebuild_member(mut cluster: Cluster, id: u64, report: &WriteReport) -> anyhow::Result<()> {
    operator_actions::remove_member(&cluster, &[0, 1], id)?;
    let new = operator_actions::add_member(&mut cluster, &[0, 1])?;
    report.check_no_lost_writes(&cluster.member(new).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, new])?;
    cluster.mark_passed()
}

#[test]
fn bit_flip_in_wal_stops_the_member() -> anyhow::Result<()> {
    let (mut cluster, report) = start_with_data()?;
    let id = stopped_member_id(&cluster, 2)?;
    let file = largest_file(&cluster.member(2).data_dir().join("member/wal"))?;
    flip_bit(&file)?;
    cluster.spawn_member(2)?;
    let status = cluster.member_mut(2).wait_exit()?;
    ensure!(!status.success(), "it exited with {status}");
    cluster.member(2).wait_log_text(&["crc mismatch", "damaged", "checksum", "corrupt"])?;
    rebuild_member(cluster, id, &report)
}

#[test]
fn bit_flip_in_database_stops_the_member() -> anyhow::Result<()> {
    ensure!(
        !is_etcd(&program_under_test()?),
        "etcd 3.4 has no checksums in its database: a flipped bit is not detected"
    );
    let (mut cluster, report) = start_with_data()?;
    let id = stopped_member_id(&cluster, 2)?;
    cluster.restart(2)?;
    cluster.member_mut(2).terminate()?;
    let file = largest_sst(&cluster.member(2).data_dir().join("member"))?;
    flip_bit(&file)?;
    cluster.spawn_member(2)?;
    let status = cluster.member_mut(2).wait_exit()?;
    ensure!(!status.success(), "it exited with {status}");
    cluster.member(2).wait_log_text(&["damaged", "checksum", "corrupt", "Corruption"])?;
    rebuild_member(cluster, id, &report)
}

/// The id of a stopped member, according to another member.
fn stopped_member_id(cluster: &Cluster, number: usize) -> anyhow::Result<u64> {
    let name = &cluster.member(number).setup.name;
    let members = cluster.member(0).client()?.members()?;
    Ok(members.iter().find(|member| member.name == *name).context("it is in the list")?.id)
}

/// The file with the most non-zero bytes.
fn largest_file(dir: &Path) -> anyhow::Result<PathBuf> {
    let files = fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))?;
    let used =
        |path: &PathBuf| fs::read(path).map_or(0, |bytes| bytes.iter().filter(|byte| **byte != 0).count());
    let files = files.filter_map(|file| Some(file.ok()?.path())).filter(|path| path.is_file());
    files.max_by_key(used).context("a file")
}

/// The largest table file of the database.
fn largest_sst(dir: &Path) -> anyhow::Result<PathBuf> {
    let dirs = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
    let files = dirs.filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let tables =
        files.map(|file| file.path()).filter(|path| path.extension().is_some_and(|end| end == "sst"));
    tables.max_by_key(|path| fs::metadata(path).map_or(0, |file| file.len())).context("a table file")
}

/// Flips one bit in the middle of the written part.
fn flip_bit(path: &Path) -> anyhow::Result<()> {
    let mut bytes = fs::read(path)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).context("an empty file")?;
    let byte = bytes.get_mut(end / 2).context("a middle")?;
    *byte ^= 1;
    fs::write(path, bytes).with_context(|| format!("damage {}", path.display()))
}
