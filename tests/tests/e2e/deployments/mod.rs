//! Typical ways to start etcd 3.2 to 3.7: command lines, environment files, systemd units, manifests and YAML files
//! from `tests/scenarios/deployments`. Each must start working members.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

mod deployment;
mod flags;

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, ensure};
use deployment::{Deployment, Sandbox};
use tests::{EtcdRelease, ServerBinary, until};

use crate::support::KillOnDrop;

/// Timeout for the start of a member.
const TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of starts, each with new ports, if another process takes a port first.
const STARTS_MAX: usize = 3;

struct MemberProcess {
    child: KillOnDrop,
    log: std::path::PathBuf,
}

impl MemberProcess {
    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    fn has_exited(&mut self) -> bool {
        !matches!(self.child.0.try_wait(), Ok(None))
    }
}

fn spawn_members(
    deployment: &Deployment,
    sandbox: &Sandbox,
    notify: &Path,
) -> anyhow::Result<Vec<MemberProcess>> {
    let mut members = Vec::new();
    for number in 0..deployment.commands.len() {
        let mut command = deployment.command(sandbox, number)?;
        let log = sandbox.dir.join(format!("log{number}"));
        let file = File::options().create(true).append(true).open(&log)?;
        command.env("NOTIFY_SOCKET", notify);
        let child = command.stdout(file.try_clone()?).stderr(file).spawn().context("start a shell")?;
        members.push(MemberProcess { child: KillOnDrop(child), log });
    }
    Ok(members)
}

/// Runs etcdctl with one member.
fn run_etcdctl(
    deployment: &Deployment,
    sandbox: &Sandbox,
    number: usize,
    words: &[&str],
) -> anyhow::Result<Output> {
    let mut command = Command::new(EtcdRelease::V3_4.program("etcdctl")?);
    command.env_clear().env("ETCDCTL_API", "3").args(["--endpoints", &deployment.url(sandbox, number)]);
    if deployment.is_secure() {
        let certs = sandbox.dir.join("certs");
        for (flag, name) in [("--cacert", "ca.pem"), ("--cert", "client.pem"), ("--key", "client-key.pem")] {
            command.arg(flag).arg(certs.join(name));
        }
    }
    Ok(command.args(["--command-timeout", "20s"]).args(words).output()?)
}

/// Starts the members of a file, writes through each member, and reads the value from each. Returns the logs.
fn check_deployment(name: &str) -> anyhow::Result<Vec<String>> {
    run_deployment(name, &Deployment::read(name)?)
}

fn run_deployment(name: &str, deployment: &Deployment) -> anyhow::Result<Vec<String>> {
    for round in 1.. {
        let dir = tempfile::Builder::new().prefix("kvorum-shape-").tempdir()?;
        let sandbox = Sandbox::new(dir.path())?;
        deployment.create_files(&sandbox)?;
        let notify = dir.path().join("notify");
        let manager = UnixDatagram::bind(&notify)?;
        manager.set_read_timeout(Some(TIMEOUT))?;
        let mut members = spawn_members(deployment, &sandbox, &notify)?;
        let logs = |members: &[MemberProcess]| members.iter().map(MemberProcess::log).collect::<Vec<_>>();
        let mut ended = false;
        let serving = until(TIMEOUT, || {
            ended = members.iter_mut().any(MemberProcess::has_exited);
            let all = 0..deployment.commands.len();
            let healthy = |number| {
                let response = run_etcdctl(deployment, &sandbox, number, &["endpoint", "health"]);
                response.is_ok_and(|response| response.status.success())
            };
            (ended || all.into_iter().all(healthy)).then_some(())
        });
        let log = logs(&members).concat();
        if ended && round < STARTS_MAX && log.contains("Address already in use") {
            continue;
        }
        ensure!(!ended && serving.is_some(), "{name}: not all members are ready:\n{log}");
        if deployment.notifies {
            let mut received = [0; 256];
            while !received.starts_with(b"READY=1") {
                manager.recv(&mut received).context("the service manager was not notified")?;
            }
        }
        for number in 0..deployment.commands.len() {
            let value = format!("through {number}");
            let put = run_etcdctl(deployment, &sandbox, number, &["put", "key", &value])?;
            ensure!(put.status.success(), "{name}: {}", String::from_utf8_lossy(&put.stderr));
            for reader in 0..deployment.commands.len() {
                let got = run_etcdctl(deployment, &sandbox, reader, &["get", "key", "--print-value-only"])?;
                ensure!(String::from_utf8_lossy(&got.stdout).trim() == value, "{name}: {got:?}");
            }
        }
        return Ok(logs(&members));
    }
    unreachable!("the last round returns")
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn static_cluster_command_lines_start_members() -> anyhow::Result<()> {
    check_deployment("static-three").map(drop)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn static_cluster_command_lines_with_tls_start_members() -> anyhow::Result<()> {
    check_deployment("static-three-tls").map(drop)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn single_member_command_lines_start_and_log_as_configured() -> anyhow::Result<()> {
    check_deployment("v2-and-quota")?;
    let log = check_deployment("go-dashes")?.concat();
    for words in ["flag is no longer supported - ignoring", "\"flag-name\":\"log-package-levels\""] {
        ensure!(log.contains(words), "{words} is not in the log:\n{log}");
    }
    // With this setting, the log goes to a file.
    ensure!(check_deployment("tuned-3-6")?.concat().is_empty(), "the log is on stderr");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn systemd_units_of_etcd_start_members() -> anyhow::Result<()> {
    for name in ["redhat", "debian", "kubespray", "the-hard-way"] {
        check_deployment(name)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_pod_manifests_and_container_commands_start_members() -> anyhow::Result<()> {
    for name in ["kubeadm", "kubeadm-new", "stateful-set", "container"] {
        check_deployment(name)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn yaml_config_files_start_members() -> anyhow::Result<()> {
    for name in ["sample-yaml", "k3s-yaml"] {
        check_deployment(name)?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn conflicting_variable_and_flag_only_log_a_warning() -> anyhow::Result<()> {
    let log = check_deployment("rke")?.concat();
    let output = log.lines().filter(|line| line.contains("a setting has two values")).count();
    ensure!(output == 2, "{output} lines:\n{log}");
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn shipped_unit_and_static_pod_start_members() -> anyhow::Result<()> {
    run_deployment("kvorum.service", &Deployment::shipped_systemd_unit()?)?;
    run_deployment("static-pod.yaml", &Deployment::shipped_static_pod()?).map(drop)
}

#[test]
#[ignore = "make test-interop: needs systemd"]
fn shipped_unit_passes_systemd_analyze() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let unit = fs::read_to_string(tests::repository_root().join("docker/systemd/kvorum.service"))?;
    let program = ServerBinary::kvorum()?.path.display().to_string();
    let path = dir.path().join("kvorum.service");
    fs::write(&path, unit.replace("/usr/bin/kvorum", &program))?;
    let response = Command::new("systemd-analyze")
        .args(["verify", "--man=no"])
        .arg(&path)
        .output()
        .context("run systemd-analyze; `make test-interop` installs systemd")?;
    // It may also report problems of other units on this machine.
    let output = String::from_utf8_lossy(&response.stderr).into_owned();
    let ours: Vec<&str> = output.lines().filter(|line| line.contains("kvorum.service")).collect();
    ensure!(response.status.success() && ours.is_empty(), "{output}");
    Ok(())
}
