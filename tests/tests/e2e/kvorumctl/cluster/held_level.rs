//! A member's hold of the level outlasts the commands that an operator runs without `apply`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use ::tests::node::cache_dir;
use ::tests::repository_root;
use anyhow::ensure;

use super::{HOSTS, Workstation};

/// The member's `ETCD_MAX_LEVEL` by Compose, if the step has these variables.
fn configured_level(workstation: &Workstation, variables: &[(&str, &str)]) -> anyhow::Result<String> {
    let mut compose = Command::new(cache_dir()?.join("docker-compose"));
    compose.args(["config", "--format=json"]).env_clear().envs(variables.iter().copied());
    let output = compose.current_dir(workstation.path("node1")).output()?;
    ensure!(output.status.success(), "{output:?}");
    let mut file: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    Ok(serde_json::from_value(file["services"]["member"]["environment"]["ETCD_MAX_LEVEL"].take())?)
}

/// Runs the folder's function that starts a container. A substitute for `docker` says that this has that hold.
fn start_container(workstation: &Workstation, hold: &str) -> anyhow::Result<()> {
    let script = r#"docker() { [[ $1 != inspect ]] || printf '%s\n' ETCD_NAME=node1 "ETCD_MAX_LEVEL=$HOLD"; }
        home=.; source lib/platform.sh; start_process; sha256sum --check checksums"#;
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", script]).env("HOLD", hold);
    let output = bash.current_dir(workstation.path("node1")).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs Compose"]
fn plain_compose_up_keeps_the_hold_of_the_last_start() -> anyhow::Result<()> {
    let workstation = &Workstation::with_cluster(&[HOSTS])?;
    assert_eq!(configured_level(workstation, &[])?, "");
    assert_eq!(configured_level(workstation, &[("KVORUM_MAX_LEVEL", "7")])?, "7");

    start_container(workstation, "7")?;
    workstation.succeed("update", &[])?;
    assert_eq!(configured_level(workstation, &[("ETCD_MAX_LEVEL", "8")])?, "7");
    assert_eq!(configured_level(workstation, &[("KVORUM_MAX_LEVEL", "")])?, "");

    start_container(workstation, "")?;
    assert_eq!(configured_level(workstation, &[])?, "");
    workstation.edit("snapshot-keep: 4", "max-level: 7")?;
    workstation.succeed("update", &[])?;
    assert_eq!(configured_level(workstation, &[])?, "7");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs dpkg"]
fn package_upgrade_by_hand_holds_the_level_of_the_old_program() -> anyhow::Result<()> {
    const OLD: &str = "Kvorum Version: 0.9.0";
    const UPGRADE: &str = "preinst upgrade 0.9.0-1 0.10.0-1";
    let by_apply = format!("KVORUM_HOLD_LEVEL=false {UPGRADE}");
    for (command, version, package_file, cluster_file, added) in [
        (UPGRADE, OLD, "#ETCD_MAX_LEVEL=6\n", "ETCD_NAME=\"a\"\n", "ETCD_MAX_LEVEL=7\n"),
        (UPGRADE, "Level: 8", "ETCD_MAX_LEVEL=6\n", "ETCD_MAX_LEVEL=\n", "ETCD_MAX_LEVEL=8\n"),
        (UPGRADE, OLD, "ETCD_MAX_LEVEL=6\n", "", ""),
        (UPGRADE, "Level: 8", "", "ETCD_MAX_LEVEL=\"7\"\n", ""),
        ("preinst upgrade 0.11.0-1 0.10.0-1", "Level: 9", "", "", ""),
        ("preinst install", OLD, "", "", ""),
        (by_apply.as_str(), OLD, "", "", ""),
    ] {
        let root = tempfile::tempdir()?;
        let (settings, programs) = (root.path().join("etc/kvorum"), root.path().join("usr/bin"));
        fs::create_dir_all(&settings)?;
        fs::create_dir_all(&programs)?;
        fs::write(settings.join("kvorum.conf"), package_file)?;
        fs::write(settings.join("cluster.conf"), cluster_file)?;
        fs::write(programs.join("kvorum"), format!("#!/bin/sh\necho '{version}'\n"))?;
        fs::set_permissions(programs.join("kvorum"), Permissions::from_mode(0o755))?;
        let mut shell = Command::new("sh");
        shell.args(["-c", &command.replace("preinst", "sh preinst")]).env("DPKG_ROOT", root.path());
        let output = shell.current_dir(repository_root().join("docker/deb")).output()?;
        ensure!(output.status.success(), "{output:?}");
        let found = fs::read_to_string(settings.join("cluster.conf"))?;
        assert_eq!(found, [cluster_file, added].concat(), "{command}, from {version}");
    }
    Ok(())
}
