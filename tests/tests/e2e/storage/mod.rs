//! Stored data through damage, mistakes with directories, and upgrades.

mod conversion;
mod conversion_matrix;
mod conversion_members;
mod corrupt_check;
mod damage;
mod directories;
mod disk_errors;
mod fixtures;
mod rehearsal;
mod replay;
mod write_stall;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::files::copy_dir;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};

const TIMEOUT: Duration = Duration::from_mins(1);

/// A single member that is not started yet.
fn prepare_single_member() -> anyhow::Result<Cluster> {
    Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))
}

/// Starts the only member with these flags. Returns the last line of its log if it exits instead of serving.
fn try_start_member(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<Option<String>> {
    let member = cluster.member_mut(0);
    member.setup.flags = flags.iter().map(ToString::to_string).collect();
    member.spawn()?;
    let serves =
        until(
            TIMEOUT,
            || if member.is_running() { member.is_healthy().then_some(true) } else { Some(false) },
        );
    if serves.context("it neither serves nor exits")? {
        return Ok(None);
    }
    ensure!(member.wait_exit()?.code() == Some(1), "it crashed:\n{}", member.log_tail());
    Ok(member.log().lines().last().map(str::to_owned))
}

/// Replaces a text in a binary file, wherever it occurs, by one of the same length.
fn replace_bytes(path: &Path, old: &str, new: &str) -> anyhow::Result<()> {
    let mut bytes = fs::read(path)?;
    let offsets: Vec<usize> =
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(old.as_bytes())).collect();
    ensure!(!offsets.is_empty(), "{old:?} is not in {}", path.display());
    for at in offsets {
        bytes[at..][..old.len()].copy_from_slice(new.as_bytes());
    }
    Ok(fs::write(path, bytes)?)
}

/// The checksums of all files below `dir`, by their relative paths.
fn file_checksums(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, u32>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found
                .extend(file_checksums(&entry.path())?.into_iter().map(|(path, sum)| (name.join(path), sum)));
        } else {
            found.insert(name, crc32c::crc32c(&fs::read(entry.path())?));
        }
    }
    Ok(found)
}
