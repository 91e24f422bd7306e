//! The cluster of `compose.yaml` runs on the workstation. It keeps its settings when it gets newer files, and moves to
//! three machines that have host names.

use anyhow::{Context as _, ensure};

use super::apply::{apply, set_key};
use super::clients::{probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION};
use super::operator::Operator;
use super::{MACHINES, PAGE, RESTORE, START, check_monitoring, member_logs, write_folders};

pub(super) const ONE_MACHINE_PAGE: &str = "operations/compose.md";
pub(super) const TLS: &str = "Turn on TLS";
/// Version 0.7.0, whose steps for TLS leave the override file out.
const RELEASE: &str = "f295f13";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn released_tls_cluster_keeps_its_settings_and_moves_to_three_machines_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let released = &mut Operator::new(network, &network.check_out_release(RELEASE, ONE_MACHINE_PAGE)?)?;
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
    write_folders(operator)?;
    repeat_during(|| probe_without_password(network).map(drop), || move_to_machines(operator))
        .with_context(|| member_logs(network))
}

pub(super) fn start_with_override(operator: &mut Operator) -> anyhow::Result<()> {
    let options = "services: {infra0: &all {environment: {ETCD_QUOTA_BACKEND_BYTES: 8GiB}}, infra1: *all, infra2: *all}";
    std::fs::write(operator.network.checkout().join("compose.override.yaml"), options)?;
    operator.run_replacing(&[WORKSTATION], START, &[1], &[("--build", "--no-build")])?;
    let write = "docker compose exec infra0 kvorumctl put key kept; curl -fsS 127.0.0.1:2379/v2/keys/key -X PUT -d value=kept";
    operator.network.shell(WORKSTATION, write).map(drop)
}

/// The variables and mounts of all members. A variable without a value counts as unset, and a default as its flag's variable.
pub(super) fn container_settings(network: &Network) -> anyhow::Result<String> {
    let template = "{{range .Config.Env}}{{println $.Name .}}{{end}}{{range .Mounts}}{{println $.Name .Source .Destination}}{{end}}";
    let normalize =
        r"sed -E '/=$/d; /^\S+ \w+$/d; s/ KVORUM_DEFAULT_/ ETCD_/; / ETCD_INITIAL_CLUSTER_STATE=new$/d'";
    network.shell(
        WORKSTATION,
        &format!("set -o pipefail; docker inspect --format '{template}' $(docker compose ps -q) | {normalize} | sort"),
    )
}

/// The snapshot has no users. It is restored onto empty machines, and then over the running cluster.
fn move_to_machines(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    operator.run(&[WORKSTATION], RESTORE, &[1])?;
    network.shell(WORKSTATION, "prod/admin/kvorumctl put key overwritten")?;
    apply(network, "--restore=backup.db -- --initial-cluster-token=again-1")?;
    for machine in MACHINES {
        let read = format!(
            "prod/admin/kvorumctl --endpoints=machine{machine}:2379 get key | grep kept
            curl -fsS -K prod/admin/curlrc --cacert prod/admin/ca.pem https://machine{machine}:2379/v2/keys/key | grep kept"
        );
        network.shell(WORKSTATION, &read)?;
    }
    ensure!(probe_without_password(network)? > 0, "the client without a password reaches no member");
    network.control("monitoring", 1, &["kvorum"])?;
    set_key(network, "monitor", "node1")?;
    apply(network, "")?;
    check_monitoring(network, 1, &["machine1", "machine2", "machine3"])
}
