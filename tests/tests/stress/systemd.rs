//! The Debian package and the installation guide under a real systemd: one machine in a virtual machine with cgroup v2,
//! and a cluster in containers with sshd. The steps are in `tests/systemd`.

use std::process::Command;

use ::tests::etcdctl::kvorumctl_path;
use ::tests::{ServerBinary, repository_root};
use anyhow::ensure;

fn run(script: &str) -> anyhow::Result<()> {
    let status = Command::new(repository_root().join(script))
        .args([ServerBinary::kvorum()?.path, kvorumctl_path()?])
        .status()?;
    ensure!(status.success(), "{script} fails with {status}");
    Ok(())
}

#[test]
#[ignore = "make test-full PART=systemd: needs a virtual machine"]
fn package_replaces_debians_etcd_and_loses_no_write_needs_root() -> anyhow::Result<()> {
    run("tests/systemd/run")
}

#[test]
#[ignore = "make test-full PART=systemd: needs systemd-nspawn"]
fn apply_makes_every_change_of_the_guide_and_loses_no_write_needs_root() -> anyhow::Result<()> {
    run("tests/systemd/run-cluster")
}
