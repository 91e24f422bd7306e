//! Three etcd members are swapped with each placement of their files, and with one bad member of each kind.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use ::tests::cluster::Member;
use ::tests::files::copy_dir;
use ::tests::{Cluster, until};
use anyhow::{Context, ensure};
use testbed::disk::TmpfsDisk;

use super::TIMEOUT;
use super::conversion::{
    NEWEST, alter_stored_value, ensure_data_intact, start_etcd, switch_to_kvorum, wait_etcd_persisted,
};
use crate::support::file_checksums;

#[derive(Clone, Copy, Debug)]
struct DirLayout {
    /// The directories in the data directory that are on another disk.
    external_dirs: &'static [&'static str],
    is_mounted: bool,
    /// `--wal-dir`, relative to the directory of the member.
    wal_dir: Option<&'static str>,
}

const PLAIN: DirLayout = DirLayout { external_dirs: &[], is_mounted: false, wal_dir: None };
const LINKED_MEMBER: DirLayout = DirLayout { external_dirs: &["member"], ..PLAIN };
const LINKED_PARTS: DirLayout = DirLayout { external_dirs: &["member/snap", "member/wal"], ..PLAIN };
const LINKED_WAL: DirLayout =
    DirLayout { external_dirs: &["member/wal"], wal_dir: Some("data/member/wal"), ..PLAIN };
const MOUNTED_MEMBER: DirLayout = DirLayout { is_mounted: true, ..LINKED_MEMBER };
const MOUNTED_PARTS: DirLayout = DirLayout { is_mounted: true, ..LINKED_PARTS };
const DEFAULT_WAL_DIR: DirLayout = DirLayout { wal_dir: Some("data/member/wal"), ..PLAIN };
const INNER_WAL_DIR: DirLayout = DirLayout { wal_dir: Some("data/member/log"), ..PLAIN };
const OUTER_WAL_DIR: DirLayout = DirLayout { wal_dir: Some("wal"), ..PLAIN };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberFault {
    None,
    DamagedDatabase,
    DamagedWal,
    Diverged,
    /// Its volume is empty, and it starts before the others.
    EmptyFirst,
    /// Its volume is empty, and it starts while one other waits for a majority.
    EmptySecond,
    EmptyLast,
    Late,
    /// It is killed at this failpoint, and stays away until the others have taken a write.
    Killed(&'static str),
}

const FAILPOINTS: [&str; 7] = [
    "amid-comparison",
    "after-promise",
    "amid-fetch",
    "amid-conversion",
    "after-accept",
    "before-exchange",
    "after-exchange",
];

impl DirLayout {
    fn wal_path(self, member: &Member) -> std::path::PathBuf {
        member.dir().join(self.wal_dir.unwrap_or("data/member/wal"))
    }

    /// Moves the parts to their disks.
    fn move_files_to_disks(self, member: &Member) -> anyhow::Result<Vec<TmpfsDisk>> {
        let mut disks = Vec::new();
        for (number, part) in self.external_dirs.iter().enumerate() {
            let (path, volume) = (member.data_dir().join(part), member.dir().join(format!("volume{number}")));
            fs::create_dir_all(&path)?;
            fs::rename(&path, &volume)?;
            if self.is_mounted {
                disks.push(TmpfsDisk::mount(&path, 1 << 30)?);
                copy_dir(&volume.join("."), &path)?;
                fs::remove_dir_all(&volume)?;
            } else {
                symlink(&volume, &path)?;
            }
        }
        Ok(disks)
    }

    /// If database and WAL are both on other disks, deletes all else, as a container loses it.
    fn delete_files_outside_volumes(self, dir: &Path, below: &Path) -> anyhow::Result<()> {
        if !self.external_dirs.iter().any(|part| Path::new("member/snap").starts_with(part)) {
            return Ok(());
        }
        for entry in fs::read_dir(dir.join(below))? {
            let name = below.join(entry?.file_name());
            match self.external_dirs.iter().map(Path::new).find(|part| part.starts_with(&name)) {
                Some(part) if part == name => {}
                Some(_) => self.delete_files_outside_volumes(dir, &name)?,
                None => {
                    fs::remove_file(dir.join(&name)).or_else(|_| fs::remove_dir_all(dir.join(&name)))?;
                }
            }
        }
        Ok(())
    }
}

fn damage_member(member: &Member, layout: DirLayout, fault: MemberFault) -> anyhow::Result<()> {
    let overwrite = |path: &Path, range: std::ops::RangeFrom<usize>, length: usize| {
        let mut bytes = fs::read(path)?;
        bytes[range].iter_mut().take(length).for_each(|byte| *byte = 0x55);
        Ok(fs::write(path, bytes)?)
    };
    match fault {
        MemberFault::DamagedDatabase => {
            overwrite(&member.data_dir().join("member/snap/db"), 8192.., usize::MAX)
        }
        MemberFault::DamagedWal => {
            overwrite(&layout.wal_path(member).join(format!("{0:016x}-{0:016x}.wal", 0)), 200.., 8)
        }
        MemberFault::Diverged => alter_stored_value(member, "bad"),
        MemberFault::EmptyFirst | MemberFault::EmptySecond | MemberFault::EmptyLast => {
            fs::remove_dir_all(layout.wal_path(member))?;
            member.wipe()
        }
        MemberFault::None | MemberFault::Late | MemberFault::Killed(_) => Ok(()),
    }
}

/// Starts the members as the fault requires. Returns the one that has not started, or has ended.
fn start_members_with_fault(
    cluster: &mut Cluster,
    [bad, good, last]: [usize; 3],
    fault: MemberFault,
) -> anyhow::Result<Option<usize>> {
    match fault {
        MemberFault::Late | MemberFault::EmptyLast => {
            cluster.spawn_member(good)?;
            cluster.spawn_member(last)?;
            return Ok(Some(bad));
        }
        MemberFault::Killed(failpoint) => {
            // Either may be the one that fetches.
            let armed = if failpoint == "amid-fetch" { &[bad, good][..] } else { &[bad] };
            for number in armed {
                let variable = ("KVORUM_FAILPOINT".to_owned(), format!("{failpoint}:1"));
                cluster.member_mut(*number).setup.environment = vec![variable];
            }
            // Without the third, a majority needs both.
            cluster.spawn_member(bad)?;
            cluster.spawn_member(good)?;
            let ended =
                until(TIMEOUT, || armed.iter().copied().find(|one| !cluster.member_mut(*one).is_running()));
            let ended = ended.context("the failpoint is not reached")?;
            cluster.member_mut(ended).wait_exit()?;
            ensure!(cluster.member(ended).log().contains("reached the failpoint"), "it has ended by itself");
            for number in armed {
                cluster.member_mut(*number).setup.environment.clear();
            }
            cluster.spawn_member(last)?;
            return Ok(Some(ended));
        }
        MemberFault::EmptyFirst => {
            cluster.spawn_member(bad)?;
            cluster.member(bad).wait_log_text(&["this member has no data, and waits"])?;
            cluster.spawn_member(good)?;
        }
        MemberFault::EmptySecond => {
            cluster.spawn_member(good)?;
            cluster.member(good).wait_log_text(&["found etcd's data directory"])?;
            cluster.spawn_member(bad)?;
            cluster.member(bad).wait_log_text(&["is still checking, converting or opening"])?;
        }
        MemberFault::Diverged => {
            cluster.spawn_member(bad)?;
            cluster.spawn_member(good)?;
            cluster.member(bad).wait_log_text(&["etcd's data differs between the members"])?;
        }
        MemberFault::None | MemberFault::DamagedDatabase | MemberFault::DamagedWal => {
            cluster.spawn_member(bad)?;
            cluster.spawn_member(good)?;
        }
    }
    cluster.spawn_member(last)?;
    Ok(None)
}

/// `is_converter` says whether the bad member has the highest id, with which it wins among equal logs, or the lowest.
fn check_conversion(layout: DirLayout, fault: MemberFault, is_converter: bool) -> anyhow::Result<()> {
    eprintln!("{layout:?}, {fault:?}, converter: {is_converter}");
    let flag = layout.wal_dir.map(|wal_dir| format!("--wal-dir={wal_dir}"));
    let mut cluster = start_etcd(NEWEST, 3, flag.as_deref().as_slice())?;
    let mut order = wait_etcd_persisted(&cluster)?;
    if is_converter {
        order.reverse();
    }
    switch_to_kvorum(&mut cluster, &[0, 1, 2])?;
    damage_member(cluster.member(order[0]), layout, fault)?;
    let (mut disks, mut etcds_files) = (Vec::new(), Vec::new());
    for member in (0..3).map(|number| cluster.member(number)) {
        disks.extend(layout.move_files_to_disks(member)?);
        let files = file_checksums(member.dir())?.into_iter();
        let is_data = |name: &Path| name.ends_with("db") || name.extension().is_some_and(|end| end == "wal");
        etcds_files
            .push(files.filter(|(name, _)| is_data(name)).map(|(_, sum)| sum).collect::<BTreeSet<_>>());
    }

    let absent = start_members_with_fault(&mut cluster, order, fault)?;
    let writer = order[2];
    cluster.member_mut(writer).wait_ready()?;
    cluster.member(writer).client()?.put("later", "write")?;
    if let Some(absent) = absent {
        cluster.spawn_member(absent)?;
    }
    cluster.wait_ready()?;
    if matches!(fault, MemberFault::DamagedDatabase | MemberFault::DamagedWal | MemberFault::Diverged) {
        ensure!(
            !cluster.member(order[0]).log().contains("delete"),
            "the log advises deleting a copy that differed"
        );
    }

    for number in 0..3 {
        cluster.member_mut(number).kill()?;
    }
    for (member, etcds) in (0..3).map(|number| cluster.member(number)).zip(etcds_files) {
        layout.delete_files_outside_volumes(&member.data_dir(), Path::new(""))?;
        let now: BTreeSet<u32> = file_checksums(member.dir())?.into_values().collect();
        ensure!(etcds.is_subset(&now), "{}: a file of etcd was changed or deleted", member.setup.name);
        let log = file_checksums(&layout.wal_path(member))?;
        ensure!(
            log.keys().any(|name| name.ends_with("meta")),
            "the new log is not where etcd's was: {log:?}"
        );
    }
    cluster.start_all()?;
    for number in 0..3 {
        ensure_data_intact(&cluster, number)?;
        ensure!(cluster.member(number).client()?.get("later")?.as_deref() == Some("write"));
    }
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.is_empty(), "an alarm");
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn diverged_member_gets_the_data_of_the_majority() -> anyhow::Result<()> {
    check_conversion(LINKED_MEMBER, MemberFault::Diverged, true)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn damaged_member_does_not_block_the_conversion() -> anyhow::Result<()> {
    check_conversion(DEFAULT_WAL_DIR, MemberFault::DamagedDatabase, true)?;
    check_conversion(INNER_WAL_DIR, MemberFault::DamagedWal, true)
}

#[test]
#[ignore = "make test-interop: needs etcd and root"]
fn empty_member_may_start_at_any_time_needs_root() -> anyhow::Result<()> {
    check_conversion(MOUNTED_PARTS, MemberFault::EmptyFirst, true)?;
    check_conversion(MOUNTED_MEMBER, MemberFault::EmptySecond, true)?;
    check_conversion(OUTER_WAL_DIR, MemberFault::EmptyLast, true)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn lost_converting_member_rejoins_without_diverging() -> anyhow::Result<()> {
    check_conversion(PLAIN, MemberFault::Killed("after-accept"), true)?;
    check_conversion(LINKED_PARTS, MemberFault::Killed("after-exchange"), true)
}

/// The whole matrix, for `make test-full`.
mod every_fault {
    use super::*;

    /// `turn` varies which of the killed members are converters.
    fn check_all_faults(layout: DirLayout, turn: usize) -> anyhow::Result<()> {
        use MemberFault::{DamagedDatabase, DamagedWal, Diverged, EmptyFirst, EmptyLast, EmptySecond, Late};
        for fault in [
            MemberFault::None,
            DamagedDatabase,
            DamagedWal,
            Diverged,
            EmptyFirst,
            EmptySecond,
            EmptyLast,
            Late,
        ] {
            check_conversion(layout, fault, true)?;
        }
        (turn..)
            .zip(FAILPOINTS)
            .try_for_each(|(turn, at)| check_conversion(layout, MemberFault::Killed(at), turn % 2 == 0))
    }

    macro_rules! tests {
        ($($name:ident: $layout:expr, $turn:expr;)*) => {$(
            #[test]
            #[ignore = "make test-full PART=migration: takes long"]
            fn $name() -> anyhow::Result<()> {
                check_all_faults($layout, $turn)
            }
        )*};
    }

    tests! {
        with_plain_directories: PLAIN, 0;
        with_linked_member: LINKED_MEMBER, 1;
        with_linked_snap_and_wal: LINKED_PARTS, 0;
        with_linked_wal: LINKED_WAL, 1;
        with_mounted_member_needs_root: MOUNTED_MEMBER, 0;
        with_mounted_snap_and_wal_needs_root: MOUNTED_PARTS, 1;
        with_default_wal_dir: DEFAULT_WAL_DIR, 1;
        with_wal_dir_in_member: INNER_WAL_DIR, 0;
        with_wal_dir_outside: OUTER_WAL_DIR, 1;
    }
}
