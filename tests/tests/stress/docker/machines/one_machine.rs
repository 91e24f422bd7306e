//! The cluster of `compose.yaml` runs on the workstation. It keeps its settings when it gets TLS or newer files, and moves to
//! three machines that have host names.

use anyhow::{Context as _, ensure};

use super::clients::{probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION};
use super::operator::{Operator, PASSWORD, expect_refusal};
use super::{
    MACHINES, MOVE, PAGE, PREPARE, START, install, member_logs, monitor, open_client_ports, start_members,
    turn_on_users,
};

const ONE_MACHINE_PAGE: &str = "operations/compose.md";
const TLS: &str = "Turn on TLS";
/// Version 0.7.0, whose steps for TLS leave the override file out.
const RELEASE: &str = "f295f13";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn tls_steps_keep_the_override_file_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&[])?;
    let operator = &mut Operator::new(network, ONE_MACHINE_PAGE)?;
    network.shell(WORKSTATION, "echo KVORUM_ADVERTISE_HOST=127.0.0.1 > .env")?;
    start_with_override(operator)?;
    let forget =
        r#"printf 'COMPOSE_FILE="compose.yaml:docker/compose.tls.yaml"\r\n' >> .env; docker/rolling-restart"#;
    expect_refusal(network, WORKSTATION, forget, "would lose the settings of compose.override.yaml")?;
    for blocks in [[1, 2], [3, 4]] {
        operator.run(&[WORKSTATION], TLS, &blocks)?;
        let settings = container_settings(network)?;
        ensure!(settings.matches("ETCD_QUOTA_BACKEND_BYTES=8GiB").count() == 3, "{settings}");
    }
    network.shell(WORKSTATION, "docker compose exec infra2 kvorumctl get key | grep kept").map(drop)
}

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn released_tls_cluster_keeps_its_settings_and_moves_to_three_machines_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    network.check_out_release(RELEASE)?;
    let page = network.work_dir(WORKSTATION).join("docs").join(ONE_MACHINE_PAGE);
    let released = &mut Operator::new(network, &page.to_string_lossy())?;
    network.shell(WORKSTATION, "echo KVORUM_AUTO_COMPACTION_RETENTION=8h > .env")?;
    start_with_override(released)?;
    released.run(&[WORKSTATION], TLS, &[1, 2, 3, 4])?;

    let before = container_settings(network)?;
    network.check_out_current()?;
    let printed = network.shell(WORKSTATION, "docker/rolling-restart")?;
    ensure!(printed.contains("the members run without compose.override.yaml"), "{printed}");
    let after = container_settings(network)?;
    ensure!(after == before, "the settings have changed from\n{before}\nto\n{after}");

    Operator::new(network, ONE_MACHINE_PAGE)?.run(&[WORKSTATION], "Save a snapshot", &[1])?;
    network.shell(WORKSTATION, "docker compose --profile monitoring down")?;
    let operator = &mut Operator::new(network, PAGE)?.with_host_names();
    operator.run(&[WORKSTATION], PREPARE, &[1, 2])?;
    repeat_during(|| probe_without_password(network).map(drop), || move_to_machines(operator))
        .with_context(|| member_logs(network))?;
    operator.ensure_all_run(|heading| heading == MOVE)
}

fn start_with_override(operator: &mut Operator) -> anyhow::Result<()> {
    let options = "services: {infra0: &all {environment: {ETCD_QUOTA_BACKEND_BYTES: 8GiB}}, infra1: *all, infra2: *all}";
    std::fs::write(operator.network.work_dir(WORKSTATION).join("compose.override.yaml"), options)?;
    operator.run_replacing(&[WORKSTATION], START, &[1], &[("--build", "--no-build")])?;
    let write = "docker compose exec infra0 kvorumctl put key kept; curl -fsS 127.0.0.1:2379/v2/keys/key -X PUT -d value=kept";
    operator.network.shell(WORKSTATION, write).map(drop)
}

/// The variables and mounts of all members.
fn container_settings(network: &Network) -> anyhow::Result<String> {
    let template = "{{range .Config.Env}}{{println $.Name .}}{{end}}{{range .Mounts}}{{println $.Name .Source .Destination}}{{end}}";
    network.shell(
        WORKSTATION,
        &format!("set -o pipefail; docker inspect --format '{template}' $(docker compose ps -q) | sort"),
    )
}

/// The snapshot has no users.
fn move_to_machines(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    install(operator, "machine")?;
    for machine in MACHINES {
        network.copy((WORKSTATION, "kvorum/backup.db"), (machine, "kvorum/backup.db"))?;
    }
    operator.run(&MACHINES, MOVE, &[1])?;
    start_members(operator, &MACHINES)?;
    turn_on_users(operator)?;
    open_client_ports(operator, &MACHINES)?;
    for machine in MACHINES {
        let read = format!(
            "docker compose exec member kvorumctl --user root:{PASSWORD} get key | grep kept
            curl -fsS --cacert certs/ca.pem -u root:{PASSWORD} https://machine{machine}:2379/v2/keys/key | grep kept"
        );
        network.shell(machine, &read)?;
    }
    network.control("monitoring", 1, &[])?;
    monitor(operator, ["machine1", "machine2", "machine3"])
}
