//! The damage matrix: every file of a member × every kind of damage, after a clean stop and after kill -9.
//!
//! Each of two starts either serves every acknowledged write, or exits with the cause and the next command, and changes
//! no file. `kvorum verify` agrees with the start.

use std::fs;
use std::path::{Path, PathBuf};

use ::tests::files::copy_dir;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, until};
use anyhow::{Context, ensure};

use super::TIMEOUT;
use crate::support::{file_checksums, prepare_single_member, try_start_member};

/// Keys per run of the member. Three runs fill the WAL's first segment, and leave table files.
const KEYS: usize = 10;
const RUNS: usize = 3;
/// The end of every value, by which the last record is found.
const MARKER: &str = "end-of-value";

#[derive(Clone, Copy, Debug)]
enum FileDamage {
    Deleted,
    Emptied,
    Truncated,
    BitFlipped,
    OlderCopy,
    OtherMembersCopy,
}

const DAMAGES: [FileDamage; 6] = [
    FileDamage::Deleted,
    FileDamage::Emptied,
    FileDamage::Truncated,
    FileDamage::BitFlipped,
    FileDamage::OlderCopy,
    FileDamage::OtherMembersCopy,
];

#[test]
#[ignore = "make test-full PART=storage: takes long"]
fn every_damage_is_survived_or_refused_after_a_clean_stop() -> anyhow::Result<()> {
    check_damage_matrix(false, |_| true)
}

#[test]
#[ignore = "make test-full PART=storage: takes long"]
fn every_damage_is_survived_or_refused_after_a_kill() -> anyhow::Result<()> {
    check_damage_matrix(true, |_| true)
}

#[test]
fn wal_and_manifest_damage_after_a_kill_is_survived_or_refused() -> anyhow::Result<()> {
    check_damage_matrix(true, |file| {
        ["00000002.seg", "CURRENT", "control"].iter().any(|name| file.to_string_lossy().ends_with(name))
    })
}

fn large_marked_value(number: usize) -> String {
    format!("{number} {} {MARKER}", "x".repeat(50_000))
}

/// Writes keys in several runs. Leaves the data in `intact`, and a copy from before the last run in `older`.
fn write_keys_across_restarts(is_killed: bool) -> anyhow::Result<Cluster> {
    let mut cluster = prepare_single_member()?;
    let (data, dir) = (cluster.member(0).data_dir(), cluster.dir().to_owned());
    for run in 0..RUNS {
        let is_last = run == RUNS - 1;
        if is_last {
            copy_dir(&data, &dir.join("older"))?;
        }
        cluster.start_all()?;
        V2Client::new(&[cluster.member(0).address()], TIMEOUT).request_with_retry(
            "PUT",
            "/run",
            &[("value", &run.to_string())],
        )?;
        let client = cluster.member(0).client()?;
        (run * KEYS..(run + 1) * KEYS)
            .try_for_each(|key| client.put(&format!("k{key}"), &large_marked_value(key)).map(drop))?;
        if is_last && is_killed {
            until(TIMEOUT, || control_file_covers_last_write(&data).ok()?.then_some(()))
                .context("the control file stays behind")?;
            cluster.member_mut(0).kill()?;
        } else {
            cluster.member_mut(0).terminate()?;
        }
    }
    fs::rename(data, dir.join("intact"))?;
    Ok(cluster)
}

/// Whether the control file covers the last value: docs/FORMATS.md states the window before that.
fn control_file_covers_last_write(data: &Path) -> anyhow::Result<bool> {
    let control = fs::read_to_string(data.join("member/control"))?;
    let [_, _, _, _, _, segment, offset, ..] = control.split(' ').collect::<Vec<_>>()[..] else {
        return Ok(false);
    };
    let log = fs::read(data.join(format!("member/wal/{segment}.seg")))?;
    let recorded = log.get(..usize::from_str_radix(offset, 16)?).context("a position in the log")?;
    Ok(String::from_utf8_lossy(recorded).contains(&large_marked_value(RUNS * KEYS - 1)))
}

fn check_damage_matrix(is_killed: bool, is_chosen: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
    let (mut cluster, other) =
        (write_keys_across_restarts(is_killed)?, write_keys_across_restarts(is_killed)?);
    let (data, intact) = (cluster.member(0).data_dir(), cluster.dir().join("intact"));
    let copies = [cluster.dir().join("older"), other.dir().join("intact")];
    let (mut served, mut refused) = (0, 0);
    for file in file_checksums(&intact)?.into_keys().filter(|file| is_chosen(file)) {
        for damage in DAMAGES {
            cluster.member(0).wipe()?;
            copy_dir(&intact, &data)?;
            if damage.apply_to_file(&data.join(&file), &copies.each_ref().map(|copy| copy.join(&file)))? {
                let case = || format!("{}, {damage:?}, killed: {is_killed}", file.display());
                *(if check_serves_or_refuses_twice(&mut cluster).with_context(case)? {
                    &mut served
                } else {
                    &mut refused
                }) += 1;
            }
        }
    }
    eprintln!("killed: {is_killed}; {served} cases served everything, {refused} were refused");
    ensure!(served > 0 && refused >= 10, "too few cases");
    other.mark_passed().and(cluster.mark_passed())
}

impl FileDamage {
    /// Returns `false` if this damage does not apply to the file.
    fn apply_to_file(self, file: &Path, [older, other]: &[PathBuf; 2]) -> anyhow::Result<bool> {
        let intact = fs::read(file)?;
        // The last value if there is one, and else the middle of what is not padding.
        let pages = intact.chunks(4096).rposition(|page| page != [0; 4096]).map_or(0, |last| last + 1);
        let pages = &intact[..intact.len().min(pages * 4096)];
        let used = pages.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let at = intact[..used]
            .windows(MARKER.len())
            .rposition(|bytes| bytes == MARKER.as_bytes())
            .unwrap_or(used / 2);
        let mut bytes = intact.clone();
        match self {
            Self::Deleted => return Ok(fs::remove_file(file).map(|()| true)?),
            Self::Emptied => bytes.clear(),
            Self::Truncated => bytes.truncate(at),
            Self::BitFlipped => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte ^= 1),
            Self::OlderCopy => bytes = fs::read(older).unwrap_or(bytes),
            Self::OtherMembersCopy => bytes = fs::read(other).unwrap_or(bytes),
        }
        fs::write(file, &bytes)?;
        Ok(bytes != intact)
    }
}

/// Returns whether the member served.
fn check_serves_or_refuses_twice(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let data = cluster.member(0).data_dir();
    let before = file_checksums(&data)?;
    let is_verified =
        ServerBinary::kvorum()?.run(&["verify", "--data-dir", &data.to_string_lossy()])?.status.success();
    for _ in 0..2 {
        if let Some(cause) = try_start_member(cluster, &[])? {
            ensure!(!is_verified, "verify found nothing, but: {cause}");
            ensure!(
                cause.contains("kvorum verify") || cause.contains("nothing was changed"),
                "no next step: {cause}"
            );
            ensure!(file_checksums(&data)? == before, "files were changed: {cause}");
            continue;
        }
        ensure!(is_verified, "it serves data in which verify found damage");
        let client = cluster.member(0).client()?;
        for key in 0..RUNS * KEYS {
            ensure!(client.get(&format!("k{key}"))? == Some(large_marked_value(key)), "k{key} is lost");
        }
        let run =
            V2Client::new(&[cluster.member(0).address()], TIMEOUT).request_with_retry("GET", "/run", &[])?;
        ensure!(run.node("value").as_str() == Some(&(RUNS - 1).to_string()), "{run:?}");
        cluster.member_mut(0).kill()?;
    }
    Ok(is_verified)
}
