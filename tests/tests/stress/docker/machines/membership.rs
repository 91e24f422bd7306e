//! `apply` grows and shrinks a cluster, and replaces its machines, while an application uses it.

use anyhow::{Context as _, ensure};

use super::apply::{
    apply, ensure_members, ensure_nothing_to_do, ensure_steps, expect_apply_refusal, set_key, set_members,
};
use super::clients::{Application, Progress};
use super::network::{Network, WORKSTATION, url_host};
use super::operator::{Operator, wait_for};
use super::{ADD_USER, CHANGE, CONTAINER, MACHINES, PAGE, START, check_monitoring, member_logs};

const FIVE_MACHINES: [u8; 5] = [1, 2, 3, 4, 5];
const FOUR_MACHINES: [u8; 4] = [1, 2, 3, 4];
const AFTER_REPLACEMENT: [u8; 3] = [1, 2, 5];

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn cluster_grows_shrinks_and_gets_new_machines_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&FIVE_MACHINES)?;
    start_by_hand(network)?;
    let mut application = Application::acquire(network, &FIVE_MACHINES)?;
    let operate = |progress: &Progress| {
        grow(network)?;
        shrink(network)?;
        grow_onto_old_data(network)?;
        reboot_and_replace_at_old_address(network, progress)?;
        replace_at_new_address(network, progress)
    };
    application.run_during(operate).with_context(|| member_logs(network))?;
    application.check_writes(&AFTER_REPLACEMENT)
}

/// With the commands that `cluster init` prints for those who do not use `apply`.
fn start_by_hand(network: &Network) -> anyhow::Result<()> {
    let mut operator = Operator::new(network, PAGE)?;
    let advice = operator.run_matching(WORKSTATION, START, "cluster init")?;
    let commands: Vec<&str> = advice.lines().filter(|line| line.ends_with("member bootstrap")).collect();
    ensure!(commands.len() == MACHINES.len(), "{advice}");
    for (machine, command) in MACHINES.into_iter().zip(commands) {
        network.show(WORKSTATION, &format!("docker save kvorum | ssh 10.0.0.{machine} docker load"))?;
        let ending = if machine == 3 { "node3 serves" } else { "waits for the other members" };
        ensure!(network.show(WORKSTATION, command)?.contains(ending), "the script does not print {ending:?}");
    }
    operator.run(&[WORKSTATION], ADD_USER, &[1]).map(drop)
}

/// The targets of Prometheus follow the members.
fn ensure_cluster(network: &Network, machines: &[u8]) -> anyhow::Result<()> {
    ensure_members(network, machines)?;
    check_monitoring(network, 1, &machines.iter().copied().map(url_host).collect::<Vec<_>>())
}

fn grow(network: &Network) -> anyhow::Result<()> {
    network.control("monitoring", 1, &["kvorum"])?;
    network.show(WORKSTATION, "ssh 10.0.0.1 node1/member monitor")?;
    ensure_cluster(network, &MACHINES)?;

    set_members(network, &FIVE_MACHINES)?;
    let printed = apply(network, "")?;
    ensure_steps(&printed, &["copy the program to node4", "add node4 as a learner", "promote node4"])?;
    ensure_steps(&printed, &["copy the program to node5", "add node5 as a learner", "promote node5"])?;
    ensure_cluster(network, &FIVE_MACHINES)
}

/// The leader is among the members that leave. The operator answers the questions.
fn shrink(network: &Network) -> anyhow::Result<()> {
    network.show(WORKSTATION, "prod/admin/kvorumctl move-leader node4")?;
    set_key(network, "monitor", "node1")?;
    set_members(network, &MACHINES)?;
    expect_apply_refusal(network, "", "--allow-remove")?;
    expect_apply_refusal(network, "--allow-remove=node4", "node5")?;
    let printed = Operator::new(network, PAGE)?.run(&[WORKSTATION], CHANGE, &[1])?;
    ensure_steps(&printed, &["remove node4 from the cluster", "stop node4 at 10.0.0.4"])?;
    ensure_steps(&printed, &["remove node5 from the cluster", "stop node5 at 10.0.0.5"])?;
    for machine in [4, 5] {
        ensure!(
            network.shell(machine, "docker ps --quiet")?.is_empty(),
            "machine {machine} runs a container"
        );
    }
    ensure_cluster(network, &MACHINES)
}

fn grow_onto_old_data(network: &Network) -> anyhow::Result<()> {
    set_members(network, &FOUR_MACHINES)?;
    expect_apply_refusal(network, "", "--allow-discard")?;
    apply(network, "--allow-discard=node4")?;
    ensure_members(network, &FOUR_MACHINES)?;
    let find = "find ../docker/volumes/kvorum-machine_data -path '*/member/format'";
    let copies = network.show(4, find)?;
    ensure!(copies.lines().count() == 2, "machine 4 does not keep its old data beside the new");
    Ok(())
}

fn reboot_and_replace_at_old_address(network: &Network, progress: &Progress) -> anyhow::Result<()> {
    network.control("kill", 2, &[])?;
    progress.wait()?;
    expect_apply_refusal(network, "", "node2")?;
    network.control("start", 2, &[])?;
    wait_for(network, 2, "curl -fsS --max-time 5 127.0.0.1:2381/readyz")?;

    network.control("destroy", 2, &[])?;
    network.control("start", 2, &[])?;
    let printed = apply(network, "")?;
    ensure_steps(&printed, &["copy the program to node2", "start node2"])?;
    ensure_members(network, &FOUR_MACHINES)
}

/// The same run removes node4. The new machine still has the data of node5. When the old machine returns, its member disturbs nobody.
fn replace_at_new_address(network: &Network, progress: &Progress) -> anyhow::Result<()> {
    network.control("kill", 3, &[])?;
    progress.wait()?;
    set_members(network, &AFTER_REPLACEMENT)?;
    expect_apply_refusal(network, "--allow-remove=node4 --allow-discard=node3", "--allow-remove=node3")?;
    let printed = apply(network, "--allow-remove=node3,node4 --allow-discard=node3")?;
    ensure_steps(&printed, &["remove node3 from the cluster", "add node3 as a learner", "promote node3"])?;
    ensure_cluster(network, &AFTER_REPLACEMENT)?;

    network.control("start", 3, &[])?;
    wait_for(network, 3, &format!("docker logs {CONTAINER} 2>&1 | grep -E 'is fenced|removed from'"))?;
    progress.wait()?;
    network.control("destroy", 3, &[])?;
    ensure_nothing_to_do(network)
}
