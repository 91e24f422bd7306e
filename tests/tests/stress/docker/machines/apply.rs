//! Edits `prod/cluster.yaml` on the workstation, runs `prod/admin/apply`, and checks what that has done.

use anyhow::{Context as _, ensure};

use super::CONTAINER;
use super::network::{Network, WORKSTATION, url_host};

pub(super) const APPLY: &str = "prod/admin/apply";
/// The last line of a successful run.
pub(super) const AS_DESCRIBED: &str = "The cluster is as described.";
/// The longest time that a run may take.
pub(super) const RUN_SECONDS: u64 = 400;

/// Edits the description with this script of sed.
pub(super) fn edit_description(network: &Network, script: &str) -> anyhow::Result<()> {
    network.show(WORKSTATION, &format!("sed -i '{script}' prod/cluster.yaml")).map(drop)
}

/// Sets a key of the top level.
pub(super) fn set_key(network: &Network, key: &str, value: &str) -> anyhow::Result<()> {
    edit_description(network, &format!("/^{key}:/d; /^for:/a {key}: {value}"))
}

pub(super) fn set_setting(network: &Network, flag: &str, value: &str) -> anyhow::Result<()> {
    edit_description(network, &format!(r"/^  {flag}:/d; /^settings:/a\  {flag}: {value}"))
}

/// Describes `node1` on the first of these machines, `node2` on the second, and so on.
pub(super) fn set_members(network: &Network, machines: &[u8]) -> anyhow::Result<()> {
    let lines = (1..)
        .zip(machines)
        .map(|(number, machine)| format!("  node{number}: {}", url_host(*machine).trim_matches(['[', ']'])));
    let lines = lines.collect::<Vec<_>>().join(r"\n");
    edit_description(network, &format!(r"/^  node[0-9]:/d; /^members:/a\{lines}"))
}

/// Runs `apply --yes` with these further flags. It must succeed. Returns what it has printed.
pub(super) fn apply(network: &Network, flags: &str) -> anyhow::Result<String> {
    let printed = network.show(WORKSTATION, &format!("timeout {RUN_SECONDS} {APPLY} --yes {flags}"))?;
    ensure!(printed.trim_end().ends_with(AS_DESCRIBED), "the run has another last line");
    Ok(printed)
}

/// The steps that a run has begun.
pub(super) fn steps(printed: &str) -> impl Iterator<Item = &str> {
    printed.lines().filter_map(|line| Some(line.split_once("==> ")?.1))
}

/// The members that a run has restarted, sorted by name.
pub(super) fn restarted(printed: &str) -> Vec<&str> {
    let mut names: Vec<_> = steps(printed).filter_map(|step| step.strip_prefix("restart ")).collect();
    names.sort_unstable();
    names
}

/// The run must have taken these steps in this order, and may have taken others.
pub(super) fn ensure_steps(printed: &str, expected: &[&str]) -> anyhow::Result<()> {
    let mut taken = steps(printed);
    for step in expected {
        ensure!(taken.any(|found| found == *step), "the step {step:?} is missing, or comes too early");
    }
    Ok(())
}

/// Runs `work`, which must not start, stop or replace the container of any member.
pub(super) fn without_restarts<T>(
    network: &Network,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let script = format!(
        "docker ps --all --quiet --filter 'name=^{CONTAINER}$' |
        xargs --no-run-if-empty docker inspect --format '{{{{.Id}}}} {{{{.State.Status}}}} {{{{.State.StartedAt}}}}'"
    );
    let containers = || -> anyhow::Result<Vec<String>> {
        network.running_machines().map(|machine| network.shell(machine, &script)).collect()
    };
    let before = containers()?;
    let result = work()?;
    let after = containers()?;
    ensure!(after == before, "the members' containers have changed from {before:?} to {after:?}");
    Ok(result)
}

/// The workstation's command must fail with `text`. Returns what it has printed.
pub(super) fn expect_failure(network: &Network, command: &str, text: &str) -> anyhow::Result<String> {
    let printed = network
        .show(WORKSTATION, &format!("! timeout {RUN_SECONDS} {command}"))
        .with_context(|| format!("`{command}` does not fail"))?;
    ensure!(printed.contains(text), "`{command}` does not print {text:?}");
    Ok(printed)
}

/// `apply --yes` with these further flags must fail with `text`, before it stops or starts a member.
pub(super) fn expect_apply_refusal(network: &Network, flags: &str, text: &str) -> anyhow::Result<()> {
    without_restarts(network, || expect_failure(network, &format!("{APPLY} --yes {flags}"), text)).map(drop)
}

pub(super) fn ensure_nothing_to_do(network: &Network) -> anyhow::Result<()> {
    let printed = without_restarts(network, || apply(network, ""))?;
    ensure!(steps(&printed).next().is_none(), "the run has taken steps");
    Ok(())
}

/// The cluster's own list must have exactly the voters of [`set_members`].
pub(super) fn ensure_members(network: &Network, machines: &[u8]) -> anyhow::Result<()> {
    let list = network.show(WORKSTATION, "prod/admin/kvorumctl member list")?;
    ensure!(list.lines().count() == machines.len(), "the cluster does not have {} members", machines.len());
    for (number, machine) in (1..).zip(machines) {
        let host = url_host(*machine);
        let voter = format!(", started, node{number}, https://{host}:2380, https://{host}:2379, false");
        ensure!(list.contains(&voter), "node{number} is no voter on machine {machine}");
    }
    Ok(())
}
