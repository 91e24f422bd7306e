//! A cluster from the page of version 0.8.0 keeps running with its files, gets today's `restart-member`, and is adopted.

use anyhow::{Context as _, ensure};

use super::clients::{probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION};
use super::operator::{Operator, PASSWORD, expect_refusal};
use super::{CHANGE, MACHINES, PAGE, START, member_logs, member_variables};

const RELEASE: &str = "7c3bd95";
const REFERENCE: &str = "reference/cluster-folders.md";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn cluster_with_env_files_keeps_running_and_is_adopted_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let released = &mut Operator::new(network, &network.check_out_release(RELEASE, PAGE)?)?;
    let reference = &mut Operator::new(network, REFERENCE)?;
    released.run(&[WORKSTATION], "Prepare the files", &[1, 2])?;
    network.shell(WORKSTATION, "ln -s ~/kvorum-setup/ca probe")?;
    network.check_out_current()?;
    let operate = || {
        start(released)?;
        open_client_ports(released, reference)?;
        adopt(reference)
    };
    repeat_during(|| probe_without_password(network).map(drop), operate)
        .with_context(|| member_logs(network))?;
    reference.ensure_all_run()
}

/// Only machine 1 gets today's script.
fn start(released: &mut Operator) -> anyhow::Result<()> {
    let network = released.network;
    let identity = |number: u8| format!("node{number} KVORUM_ADVERTISE_HOST=10.0.0.{number}");
    for machine in MACHINES {
        network.shell(WORKSTATION, &format!("scp -rp ~/kvorum-setup/kvorum 10.0.0.{machine}:"))?;
        released.run_replacing(&[machine], START, &[1, 2, 3, 4], &[(&identity(1), &identity(machine))])?;
    }
    released.run(&MACHINES, START, &[5])?;
    network.shell(WORKSTATION, "scp -p docker/restart-member 10.0.0.1:kvorum").map(drop)
}

fn open_client_ports(released: &mut Operator, reference: &mut Operator) -> anyhow::Result<()> {
    let network = released.network;
    let restart_without_warning = |address: &str| {
        let printed =
            network.shell(1, &format!("echo 'KVORUM_BIND_ADDRESS={address}' >> .env; ./restart-member"))?;
        ensure!(!printed.contains("need no password"), "{printed}");
        anyhow::Ok(())
    };
    let (open, refusal) = ("KVORUM_BIND_ADDRESS='[::]' ./restart-member", "v3 and v2 need no password");
    restart_without_warning("localhost")?;
    expect_refusal(network, 1, open, refusal)?;
    let printed = network.shell(1, &format!("docker compose rm --stop --force member; ! {open}"))?;
    ensure!(printed.contains(refusal), "{printed}");

    reference.run(&[1], "Turn on users", &[1])?;
    let role = |words: &str| {
        network.shell(1, &format!("docker compose exec member kvorumctl --user root:{PASSWORD} role {words}"))
    };
    for access in ["read", "write"] {
        role("add v2-anonymous")?;
        role(&format!("grant-permission v2-anonymous {access} / --prefix"))?;
        expect_refusal(network, 1, open, "of v2 need no password")?;
        role("delete v2-anonymous")?;
    }
    restart_without_warning("[::]")?;
    released.run(&[2, 3], "Open the client port", &[1])?;
    ensure!(probe_without_password(network)? > 0, "the client without a password reaches no member");

    let as_node2 = "KVORUM_NAME=node2 KVORUM_ADVERTISE_HOST=10.0.0.2 ./restart-member";
    expect_refusal(network, 1, as_node2, "node2 is another member")?;
    expect_refusal(network, 1, "KVORUM_NAME=wrong ./restart-member", "KVORUM_INITIAL_CLUSTER lacks wrong=")?;
    check_restart_with_nospace(network)?;
    reference.run(&[1], "Clusters with .env files", &[1]).map(drop)
}

fn check_restart_with_nospace(network: &Network) -> anyhow::Result<()> {
    let kvorumctl = format!("docker compose exec member kvorumctl --user root:{PASSWORD}");
    network.shell(1, "echo 'services: {member: {environment: {ETCD_QUOTA_BACKEND_BYTES: 1}}}' > compose.override.yaml; ./restart-member")?;
    expect_refusal(network, 1, &format!("{kvorumctl} put key value"), "database space exceeded")?;
    let leave = format!(
        "rm compose.override.yaml; ./restart-member; {kvorumctl} alarm disarm; {kvorumctl} put key kept"
    );
    network.shell(1, &leave).map(drop)
}

fn adopt(reference: &mut Operator) -> anyhow::Result<()> {
    let network = reference.network;
    let in_setup_dir = [("docker run --rm -it", "cd ~/kvorum-setup; docker run --rm -i")];
    let mut adopt_env_of = |machine: u8| {
        network
            .shell(WORKSTATION, &format!("rm -rf prod; scp 10.0.0.{machine}:kvorum/.env ~/kvorum-setup"))?;
        reference.run_replacing(&[WORKSTATION], "Adopt a cluster", &[1], &in_setup_dir)?;
        network.shell(WORKSTATION, "mv ~/kvorum-setup/prod .; scp -rp prod/node1 prod/node2 10.0.0.1:")
    };
    // Only machine 1 has that option.
    adopt_env_of(3)?;
    expect_refusal(network, 1, "~/node1/member", "this folder lacks: ETCD_AUTO_COMPACTION_RETENTION")?;
    adopt_env_of(1)?;
    expect_refusal(network, 1, "~/node2/member", "node2 is another member")?;

    Operator::new(network, PAGE)?.run(&[WORKSTATION], CHANGE, &[2])?;
    for machine in MACHINES {
        let variables = member_variables(network, machine)?;
        // Docker lists a variable that is unset by its name alone.
        let pairs = || variables.lines().filter_map(|line| line.split_once('='));
        let is_set = |name: &str| pairs().any(|(found, value)| found.starts_with(name) && !value.is_empty());
        ensure!(is_set("ETCD_AUTO_COMPACTION_RETENTION"), "{variables}");
        ensure!(!is_set("ETCD_INITIAL_ROOT") && !is_set("ETCD_AUTO_COMPACTION_AT_QUOTA"), "{variables}");
        network.shell(
            WORKSTATION,
            &format!("prod/admin/kvorumctl --endpoints=10.0.0.{machine}:2379 get key | grep kept"),
        )?;
    }
    Ok(())
}
