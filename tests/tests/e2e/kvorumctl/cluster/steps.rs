//! The scripts of a machine's folder, with substitutes for Docker, systemd and the package manager.

use std::fs;
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use anyhow::ensure;

use super::{HOSTS, Workstation};
use crate::kvorumctl::{stderr_text, stdout_text};

/// Runs a script in the first machine's folder.
fn bash(workstation: &Workstation, script: &str) -> anyhow::Result<Output> {
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c", script]).env("KVORUMCTL", kvorumctl_path()?);
    Ok(bash.env("TMPDIR", workstation.dir()).current_dir(workstation.path("node1")).output()?)
}

#[test]
fn member_takes_no_warning_for_data_or_for_the_cause_of_a_failure() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    // Each bash warns first, as for a locale that the machine lacks. The inspection ends at Compose.
    let startup = r#"printf '%s\n' busy 'locked 0' 'work /missing' >&2
        docker() { [[ $1 == run ]] || return 1; while [[ $1 != kvorumctl ]]; do shift; done; "$KVORUMCTL" "${@:2}"; }"#;
    fs::write(workstation.dir().join("startup"), startup)?;
    let output = bash(&workstation, r#"BASH_ENV="$TMPDIR/startup" ./member bootstrap"#)?;
    ensure!(
        stderr_text(&output).contains("cannot run its member: It needs Docker with Compose"),
        "{output:?}"
    );
    Ok(())
}

#[test]
fn step_keeps_its_two_outputs_apart() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let step = "bash lib/machine $$ . . '' sh -c 'printf fa; echo data >&2; echo ct; exit 3'";
    let output = bash(&workstation, step)?;
    assert_eq!(output.status.code(), Some(3));
    assert_eq!([stdout_text(&output), stderr_text(&output)], ["fact\n", "data\n"]);
    Ok(())
}

/// The functions for systemd, with their files in the workstation's directory. The installed program is not the package's.
const SYSTEMD: &str = r"package=new variables=(ETCD_INITIAL_CLUSTER=)
    source lib/platform.sh
    SETTINGS=$TMPDIR/settings DROP_IN=$TMPDIR/drop-in PREVIOUS=$TMPDIR/previous PACKAGES=$TMPDIR/packages
    program=$PACKAGES/new/usr/bin/kvorum installed=$KVORUMCTL
    systemctl() { :; }";

#[test]
fn stopped_member_gets_the_unpacked_program_only_if_dpkg_is_locked() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS, "--for=systemd"])?;
    for (dpkg_status, succeeds, runs_unpacked) in [(2, true, true), (0, true, false), (1, false, false)] {
        let output =
            bash(&workstation, &format!("{SYSTEMD}; dpkg() {{ return {dpkg_status}; }}; install_settings"))?;
        let drop_in = fs::read_to_string(workstation.dir().join("drop-in"))?;
        ensure!(output.status.success() == succeeds, "{dpkg_status}: {output:?}");
        ensure!(
            drop_in.contains("/packages/new/usr/bin/kvorum") == runs_unpacked,
            "{dpkg_status}: {drop_in}"
        );
    }
    Ok(())
}

#[test]
fn package_counts_as_copied_only_when_its_dependencies_are_installed() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS, "--for=systemd"])?;
    let tools = r#"property() { echo loaded; }
        dpkg-deb() { case $1 in --field) echo kvorum ;; --show) echo 'adduser, libc6' ;; *) mkdir -p "$3/usr" ;; esac; }"#;
    for apt_status in [100, 0] {
        let apt = format!(r#"apt-get() {{ echo "$*"; return {apt_status}; }}"#);
        let output = bash(&workstation, &format!("{SYSTEMD}; {tools}; {apt}; unpack_package member 7"))?;
        let call = stdout_text(&output);
        ensure!(
            call.contains("Lock::Timeout=7 ") && call.ends_with("satisfy adduser, libc6\n"),
            "{output:?}"
        );
        assert_eq!(output.status.code(), Some(apt_status));
        assert_eq!(workstation.dir().join("packages/new/usr").exists(), apt_status == 0);
    }
    Ok(())
}
