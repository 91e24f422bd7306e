//! Advice about a member's machine: its links, its free space, its users and its secret keys.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::process::Command;

use ::tests::ServerBinary;
use anyhow::Context as _;
use testbed::disk::TmpfsDisk;

use super::super::member_restore::{SNAPSHOT, expect};
use super::{ALL, bare_command, expect_one_cluster, members, prepare};

#[test]
fn linked_data_is_restored_into_the_advised_new_directories() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    for number in ALL {
        let member = cluster.member_mut(number);
        let (link, moved) = (member.data_dir().join("member"), member.dir().join("moved"));
        fs::rename(&link, &moved)?;
        symlink(moved, link)?;
        let advice = expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 1, "a new, empty ")?;
        let options = advice.split([' ', ',']).filter(|word| word.starts_with("--"));
        let flags: Vec<_> = options.map(|option| format!("{option}=new{option}")).collect();
        expect(member.restore_command(&[SNAPSHOT, "--yes"]).args(&flags), 0, "restored ")?;
        member.setup.flags.extend(flags);
    }
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn advice_about_a_full_disk_makes_room_for_the_restore_needs_root() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    let mut disks = Vec::new();
    for member in members(&cluster) {
        let old = member.dir().join("old");
        fs::rename(member.data_dir(), &old)?;
        let disk = TmpfsDisk::mount(&member.data_dir(), 1 << 30)?;
        expect(Command::new("cp").arg("-aT").args([&old, &member.data_dir()]), 0, "")?;
        let mut command = member.restore_command(&[SNAPSHOT, "--yes"]);
        let kept = expect(&mut command, 0, "The old data is kept in ")?;
        // As if the old database were large.
        fs::write(member.dir().join(kept).join("member/snap/large"), vec![1; 64 << 20])?;
        disk.fill_except(4096)?;

        let mut dry_run = member.restore_command(&[SNAPSHOT, "--dry-run"]);
        expect(dry_run.env("TMPDIR", disk.dir()), 1, "Set TMPDIR to a place that has room")?;
        expect(dry_run.env("TMPDIR", disk.dir().join("missing")), 1, "set TMPDIR to another place")?;
        expect(dry_run.env("TMPDIR", member.dir()), 0, "dry run: ")?;

        let removal = expect(&mut command, 1, "moved aside, run: kvorum restore ")?;
        expect(&mut bare_command(member, &removal)?, 0, "The old data is deleted")?;
        expect(&mut command, 0, "restored ")?;
        disk.remove_filler()?;
        disks.push(disk);
    }
    expect_one_cluster(&mut cluster, "saved")?;
    drop(disks);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn advised_chown_lets_another_user_run_the_restored_members_needs_root() -> anyhow::Result<()> {
    const USER: u32 = 65534;
    let mut cluster = prepare(3, &[])?;
    // The build directory may be closed to other users.
    let (program, wrapper) = (cluster.dir().join("kvorum"), cluster.dir().join("as-user"));
    expect(Command::new("install").args([&ServerBinary::kvorum()?.path, &program]), 0, "")?;
    let script =
        format!("#!/bin/sh\nexec setpriv --reuid={USER} --regid={USER} --clear-groups ../kvorum \"$@\"\n");
    fs::write(cluster.dir().join("script"), script)?;
    expect(Command::new("install").args([&cluster.dir().join("script"), &wrapper]), 0, "")?;
    fs::set_permissions(cluster.dir(), fs::Permissions::from_mode(0o755))?;
    let mut as_user = ServerBinary::kvorum()?;
    as_user.path = wrapper;
    for number in ALL {
        let member = cluster.member_mut(number);
        member.wipe()?;
        let advice = expect(&mut member.restore_command(&[SNAPSHOT, "--yes"]), 0, "directories with `")?;
        let (command, _) = advice.split_once('`').context("the command has no end")?;
        expect(
            Command::new("sh")
                .arg("-c")
                .arg(format!("{command} {USER}:{USER} data"))
                .current_dir(member.dir()),
            0,
            "",
        )?;
        member.set_program(&as_user);
    }
    expect_one_cluster(&mut cluster, "saved")?;
    assert_eq!(cluster.member(0).data_dir().join("member/control").metadata()?.uid(), USER);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs age"]
fn encrypted_backup_is_restored_with_the_advised_identity_file() -> anyhow::Result<()> {
    let mut cluster = prepare(3, &[])?;
    let script = "age-keygen -o identity && age -e -i identity -o secret snapshot.db";
    expect(Command::new("sh").args(["-c", script]).current_dir(cluster.dir()), 0, "")?;
    let identity = fs::read_to_string(cluster.dir().join("identity"))?;
    let key = identity.lines().last().context("the identity has no key")?;
    for member in members(&cluster) {
        let restore = || member.restore_command(&["../secret", "--yes"]);
        let advice = expect(&mut restore(), 1, "pass the secret key with ")?;
        let option = advice.strip_suffix(" FILE").context("the advice names no file")?;
        expect(restore().args([option, key]), 1, "takes the name of a file")?;
        expect(restore().args([option, "../identity"]), 0, "restored ")?;
    }
    expect_one_cluster(&mut cluster, "saved")?;
    cluster.mark_passed()
}
