//! A cluster with IP addresses goes from empty machines through maintenance and failures to the loss of all its volumes.

use anyhow::{Context as _, ensure};

use super::clients::{Application, Progress, probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION};
use super::operator::{Operator, PASSWORD, expect_refusal, wait_for};
use super::{
    MACHINES, MOVE, OPEN, PAGE, PREPARE, START, copy_folder, install, member_logs, monitor,
    open_client_ports, start_members, turn_on_users,
};

const REPLACE: &str = "Replace a dead machine";
const RESTORE: &str = "Restore";
const AFTER_REPLACEMENT: [u8; 3] = [1, 2, 4];
const IS_READY: &str = "curl -fsS --max-time 5 127.0.0.1:2381/readyz";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn three_machines_keep_writes_and_locks_through_every_procedure_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let operator = &mut Operator::new(network, PAGE)?;
    operator.run(&[WORKSTATION], PREPARE, &[1, 2])?;
    repeat_during(|| probe_without_password(network).map(drop), || operate(operator))
        .with_context(|| member_logs(network))?;
    operator.ensure_all_run(|heading| heading != MOVE)
}

fn operate(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    install(operator, "10.0.0.")?;
    for variable in ["KVORUM_NAME", "KVORUM_ADVERTISE_HOST", "KVORUM_INITIAL_CLUSTER"] {
        expect_refusal(
            network,
            1,
            &format!("{variable}= docker compose up -d"),
            &format!("{variable} is missing"),
        )?;
    }
    // As an editor on Windows saves it: with a byte order mark and CRLF, and without an end of the last line.
    network.shell(
        2,
        r#"sed -i '/^$/d' .env; sed -i '1s/^/\xef\xbb\xbf/; s/=\(.*\)/="\1"\r/' .env; truncate -s -2 .env"#,
    )?;
    start_members(operator, &MACHINES)?;
    turn_on_users(operator)?;
    check_guest_keeps_port_closed(network)?;
    open_client_ports(operator, &MACHINES)?;
    network.control("monitoring", 1, &[])?;
    monitor(operator, ["10.0.0.1", "10.0.0.2", "10.0.0.3"])?;
    check_restart_with_nospace(network)?;

    let (mut application, progress) = (Application::acquire(network)?, Progress::default());
    let round = || {
        application.run_round(&progress);
        Ok(())
    };
    repeat_during(round, || {
        change_options_and_upgrade(operator)?;
        cut_off_and_reboot(network, &progress)?;
        replace_machine(operator, &progress)?;
        network.shell(2, "docker compose down -v; ./restart-member")?;
        progress.wait()
    })?;
    application.check_writes(&AFTER_REPLACEMENT)?;
    back_up_and_lose_all_volumes(operator)?;
    restore_snapshot(operator)?;
    application.check_writes(&AFTER_REPLACEMENT)?;
    restore_archive_over_running_cluster(operator)?;
    application.check_writes(&AFTER_REPLACEMENT)
}

fn check_guest_keeps_port_closed(network: &Network) -> anyhow::Result<()> {
    let v2 =
        "docker compose exec -e ETCDCTL_API=2 member kvorumctl --no-sync --endpoints=https://127.0.0.1:2379";
    for access in ["read", "write"] {
        let change = |verb: &str| {
            network.shell(1, &format!("{v2} -u root:{PASSWORD} role {verb} guest --path '/*' --{access}"))
        };
        change("grant")?;
        expect_refusal(network, 1, "KVORUM_BIND_ADDRESS=0.0.0.0 ./restart-member", "of v2 need no password")?;
        change("revoke")?;
    }
    Ok(())
}

fn check_restart_with_nospace(network: &Network) -> anyhow::Result<()> {
    let kvorumctl = format!("docker compose exec member kvorumctl --user root:{PASSWORD}");
    network.shell(3, "echo 'services: {member: {environment: {ETCD_QUOTA_BACKEND_BYTES: 1}}}' > compose.override.yaml; ./restart-member")?;
    expect_refusal(network, 3, &format!("{kvorumctl} put key value"), "database space exceeded")?;
    wait_for(network, 1, "curl -s 127.0.0.1:2381/health | grep NOSPACE")?;
    network
        .shell(3, &format!("rm compose.override.yaml; ./restart-member; {kvorumctl} alarm disarm"))
        .map(drop)
}

fn change_options_and_upgrade(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    for (setting, text) in [
        ("KVORUM_AUTO_COMPACTION_RETENTION=wrong", "could not start with these settings"),
        ("KVORUM_NAME=wrong", "KVORUM_INITIAL_CLUSTER lacks wrong="),
    ] {
        expect_refusal(network, 1, &format!("{setting} ./restart-member"), text)?;
    }
    operator.run(&MACHINES, "Change an option", &[1])?;

    let image = concat!("kvorum:", env!("CARGO_PKG_VERSION"));
    network.shell(
        WORKSTATION,
        &format!(r"printf 'FROM kvorum\nLABEL build=upgraded\n' | docker build -t {image} -"),
    )?;
    operator.run_replacing(
        &[WORKSTATION],
        PREPARE,
        &[1],
        &[("image.tar kvorum", &format!("image.tar {image}"))],
    )?;
    copy_folder(network, &MACHINES)?;
    for machine in MACHINES {
        operator.run(&[machine], "Upgrade and roll back", &[1])?;
        network.shell(machine, "docker ps --filter label=build=upgraded | grep member")?;
    }
    Ok(())
}

fn cut_off_and_reboot(network: &Network, progress: &Progress) -> anyhow::Result<()> {
    network.control("link", 1, &["down"])?;
    progress.wait()?;
    expect_refusal(network, 2, "./restart-member", "node1 does not serve")?;
    // The member that is cut off may restart, although it reaches no other.
    let container = || network.shell(1, "docker compose ps --quiet member");
    let before = container()?;
    let printed = network.shell(1, "! KVORUM_START_TIMEOUT=1 ./restart-member")?;
    ensure!(container()? != before, "node1 was not restarted: {printed}");
    network.control("link", 1, &["up"])?;
    wait_for(network, 1, IS_READY)?;

    network.control("kill", 2, &[])?;
    progress.wait()?;
    network.control("start", 2, &[])?;
    wait_for(network, 2, IS_READY)
}

fn replace_machine(operator: &mut Operator, progress: &Progress) -> anyhow::Result<()> {
    let network = operator.network;
    network.control("kill", 3, &[])?;
    progress.wait()?;
    expect_refusal(network, 1, "./restart-member", "node3 does not serve")?;

    network.control("start", 4, &[])?;
    operator.run(&[WORKSTATION], "Renew the certificates", &[1])?;
    operator.run_replacing(&[WORKSTATION], PREPARE, &[2], &[("10.0.0.3", "10.0.0.4")])?;
    copy_folder(network, &AFTER_REPLACEMENT)?;
    operator.run(&[1, 2], START, &[2])?;
    // Only the renewed certificate is valid for that address.
    wait_for(
        network,
        1,
        "curl -fsS --cacert certs/ca.pem --connect-to ::10.0.0.2: https://10.0.0.4:2379/version",
    )?;

    operator.run(&[4], START, &[1, 2])?;
    network.copy((1, "kvorum/.env"), (4, "kvorum/.env"))?;
    operator.run(&[1], REPLACE, &[1])?;
    operator.run(&[4], REPLACE, &[2])?;
    operator.run(&[1, 2], REPLACE, &[3])?;
    monitor(operator, ["10.0.0.1", "10.0.0.2", "10.0.0.4"])
}

fn back_up_and_lose_all_volumes(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    operator.run(&[1], "Back up", &[1, 2])?;
    // Only the archive of a stopped member is sure to have the last writes.
    network.shell(1, "rm -r archive-*; docker compose stop member")?;
    operator.run(&[1], "Back up", &[2])?;
    network.shell(1, "mv archive-* archive")?;
    for machine in [2, 4] {
        for path in ["kvorum/backup.db", "kvorum/archive"] {
            network.copy((1, path), (machine, path))?;
        }
    }
    // The empty members start with open client ports, and must not bootstrap a cluster without users.
    for script in ["docker compose --profile monitoring down -v", "docker compose up -d"] {
        AFTER_REPLACEMENT.iter().try_for_each(|machine| network.shell(*machine, script).map(drop))?;
    }
    wait_for(network, 1, "docker compose logs member | grep 'kvorum restore'")?;
    probe_without_password(network).map(drop)
}

/// Two machines serve clients again before the third is restored.
fn restore_snapshot(operator: &mut Operator) -> anyhow::Result<()> {
    let (network, (first, late)) = (operator.network, AFTER_REPLACEMENT.split_at(2));
    operator.run(&AFTER_REPLACEMENT, RESTORE, &[1])?;
    operator.run(first, RESTORE, &[2, 4])?;
    start_members(operator, first)?;
    expect_refusal(network, 1, "./restart-member", "run: docker compose stop member")?;
    for machine in first {
        network.shell(*machine, "docker compose stop member")?;
        operator.run(&[*machine], OPEN, &[1])?;
    }
    operator.run(late, RESTORE, &[2, 4])?;
    operator.run(late, START, &[4, 5])?;
    open_client_ports(operator, late)
}

/// The cluster was restored since this backup, so the restore asks for an option.
fn restore_archive_over_running_cluster(operator: &mut Operator) -> anyhow::Result<()> {
    operator.run(&AFTER_REPLACEMENT, RESTORE, &[1])?;
    let refusal = operator.run(&[1], RESTORE, &[3]).err().context("the revision goes back")?.to_string();
    let option = refusal.split_whitespace().find(|word| word.starts_with("--bump-revision="));
    let options = format!("--yes {}", option.with_context(|| refusal.clone())?);
    operator.run_replacing(
        &AFTER_REPLACEMENT,
        RESTORE,
        &[3, 4],
        &[("--yes", &options), ("/backups/2", "/backups/3")],
    )?;
    start_members(operator, &AFTER_REPLACEMENT)?;
    open_client_ports(operator, &AFTER_REPLACEMENT)
}
