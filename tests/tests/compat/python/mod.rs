//! Python clients with three members: the examples from their documentation, in the scripts in this directory.
//!
//! `.ci/prepare test` installs `etcd3`, `etcd3gw` and `python-etcd` in a virtual environment. `CLUSTER_OF=etcd` runs
//! the scripts with etcd, to check them.

use std::process::{Command, Stdio};
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, program_under_test};
use ::tests::node::cache_dir;
use ::tests::{Cluster, until};
use anyhow::{Context, ensure};

/// Timeout for a script.
const TIMEOUT: Duration = Duration::from_mins(2);

#[test]
#[ignore = "make test-interop: needs Python"]
fn etcd3gw_documentation_examples_work() {
    run_python_script("gateway.py").unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make test-interop: needs Python"]
fn etcd3_documentation_examples_work() {
    run_python_script("grpc_client.py").unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "make test-interop: needs Python"]
fn python_etcd_documentation_examples_work() {
    run_python_script("v2_client.py").unwrap_or_else(|error| panic!("{error:#}"));
}

fn run_python_script(script: &str) -> anyhow::Result<()> {
    let python = cache_dir()?.join("python-clients/bin/python");
    ensure!(python.is_file(), "there is no {}; run `make test-interop`, which installs it", python.display());
    let cluster = Cluster::start(&ClusterConfig::new(&program_under_test()?, 3))?;
    let addresses = (0..cluster.len()).map(|number| cluster.member(number).address().to_string());
    let mut child = Command::new(python)
        .arg(tests::repository_root().join("tests/tests/compat/python").join(script))
        .args(addresses)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start Python")?;
    let ended = until(TIMEOUT, || child.try_wait().ok().flatten());
    if ended.is_none() {
        child.kill().context("kill the script")?;
    }
    let output = child.wait_with_output().context("collect what it printed")?;
    let printed = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    ensure!(
        output.status.success(),
        "{script} exits with {}:\n{}{}",
        output.status,
        printed(&output.stdout),
        printed(&output.stderr)
    );
    cluster.mark_passed()
}
