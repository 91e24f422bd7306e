//! Commands that root runs leave the data directory to the service's user.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use ::tests::etcdctl::{kvorumctl, kvorumctl_path};
use ::tests::operator_actions::save_snapshot;
use ::tests::{Cluster, ServerBinary};
use anyhow::ensure;

use super::config;

const NOBODY: u32 = 65_534;

fn ensure_private_to_nobody(dir: &Path) -> anyhow::Result<()> {
    let found = Command::new("find")
        .arg(dir)
        .args(["!", "-uid", &NOBODY.to_string(), "-o", "-perm", "/077"])
        .output()?;
    ensure!(found.status.success() && found.stdout.is_empty(), "{found:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs root"]
fn files_of_roots_commands_belong_to_the_service_and_no_other_is_called_damaged_needs_root()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?)?;
    cluster.member(0).client()?.put("key", "value")?;
    let snapshot = save_snapshot(&cluster, 0)?;
    cluster.member_mut(0).terminate()?;
    let home = tempfile::tempdir()?;
    chown(&home, Some(NOBODY), Some(NOBODY))?;
    let (data, program) = (home.path().join("data"), home.path().join("kvorum"));
    let flag = format!("--data-dir={}", data.display());
    kvorumctl(&["snapshot", "restore", &snapshot.to_string_lossy(), &flag])?;
    ensure_private_to_nobody(&data)?;
    kvorumctl(&["defrag", &flag])?;
    ensure_private_to_nobody(&data)?;
    cluster.member_mut(0).setup.flags.extend([flag.clone(), "--force-new-cluster".to_owned()]);
    cluster.restart(0)?;
    cluster.member_mut(0).terminate()?;
    ensure_private_to_nobody(&data)?;

    // The build directory may be closed to other users.
    ensure!(Command::new("install").args([&ServerBinary::kvorum()?.path, &program]).status()?.success());
    let run = |command: &[&str]| {
        Command::new(&program).args(command).arg(&flag).uid(NOBODY).gid(NOBODY).current_dir(&home).output()
    };
    ensure!(run(&["verify"])?.status.success());
    let database = "member/db-0000000000000002";
    for name in ["", "member", "member/wal", database, &format!("{database}/CURRENT"), "member/control"] {
        let (path, mode) = (data.join(name), data.join(name).metadata()?.permissions());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o000))?;
        for command in [&["verify"][..], &["config", "check"]] {
            let output = format!("{:?}", run(command)?);
            ensure!(output.contains("chown -R") && !output.contains("damage"), "{name}: {output}");
        }
        fs::set_permissions(&path, mode)?;
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn root_without_capabilities_warns_and_writes_as_itself_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?)?;
    let snapshot = save_snapshot(&cluster, 0)?.display().to_string();
    cluster.member_mut(0).terminate()?;
    for rights in ["-all", "-setuid", "-all,+setuid,+setgid"] {
        let volume = tempfile::tempdir()?;
        chown(&volume, Some(NOBODY), Some(NOBODY))?;
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o777))?;
        let output = Command::new("setpriv")
            .args([&format!("--bounding-set={rights}"), "--inh-caps=-all"])
            .arg(kvorumctl_path()?)
            .args(["snapshot", "restore", &snapshot, "--data-dir=data"])
            .current_dir(&volume)
            .output()?;
        let warns = String::from_utf8_lossy(&output.stderr).contains("warning: cannot act as the owner");
        ensure!(output.status.success() && warns, "{rights}: {output:?}");
        let created = volume.path().join("data/member").metadata()?;
        assert_eq!((created.uid(), created.gid()), (0, 0), "{rights}");
    }
    cluster.mark_passed()
}
