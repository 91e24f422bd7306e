//! A cluster with IPv4 addresses goes from empty machines through maintenance and failures, and is restored onto new machines with IPv6.

use anyhow::{Context as _, ensure};

use super::clients::{Application, Progress, probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION};
use super::operator::{Operator, ensure_no_finding, expect_refusal, wait_for};
use super::{
    CHANGE, MACHINES, PAGE, REPLACE, RESTORE, START, copy_image, edit_description, member_logs,
    member_variables, monitor, write_folders,
};

const AFTER_REPLACEMENT: [u8; 3] = [1, 2, 4];
const AFTER_RESTORE: [u8; 3] = [5, 6, 7];
const NEW_IMAGE: &str = "kvorum:upgraded";
const IS_READY: &str = "curl -fsS --max-time 5 127.0.0.1:2381/readyz";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn three_machines_keep_writes_and_locks_through_every_procedure_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let operator = &mut Operator::new(network, PAGE)?;
    copy_image(operator, &MACHINES, "kvorum")?;
    write_folders(operator)?;
    repeat_during(|| probe_without_password(network).map(drop), || operate(operator))
        .with_context(|| member_logs(network))?;
    operator.ensure_all_run()
}

fn operate(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    start(operator)?;
    refuse_wrong_commands(network)?;
    operator.run(&[WORKSTATION], "Add a user", &[1])?;
    let (mut application, progress) = (Application::acquire(network)?, Progress::default());
    application.check_flannel_requests()?;
    application.check_limits_of_user()?;
    let round = || {
        application.run_round(&progress);
        Ok(())
    };
    repeat_during(round, || {
        change_setting_and_upgrade(operator)?;
        renew_certificates(operator)?;
        cut_off_and_reboot(network, &progress)?;
        replace_machines(operator, &progress)?;
        progress.wait()
    })?;
    application.check_writes(&AFTER_REPLACEMENT)?;
    operator.run(&[WORKSTATION], "Back up", &[1, 2])?;
    restore_onto_new_machines(operator)?;
    application.check_writes(&AFTER_RESTORE)?;
    repeat_restore(network)?;
    application.check_writes(&AFTER_RESTORE)?;
    network.control("monitoring", 5, &[NEW_IMAGE])?;
    monitor(operator, 5, ["[fd00::5]", "[fd00::6]", "[fd00::7]"])?;
    require_client_certificates(network)
}

/// The script must still see that the member asks for a password.
fn require_client_certificates(network: &Network) -> anyhow::Result<()> {
    edit_description(network, "'$a\\  client-cert-auth: true'")?;
    let apply = "prod/admin/kvorumctl cluster update --dir=prod; scp -rp prod/node2 '[fd00::6]:'; ssh fd00::6 node2/member";
    let printed = network.shell(WORKSTATION, apply)?;
    ensure!(printed.contains("node2 serves") && !printed.contains("need no password"), "{printed}");
    Ok(())
}

/// `cluster init` and the first bootstrap run twice.
fn start(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    network.shell(WORKSTATION, "scp -rp prod/node1 prod/node2 10.0.0.1:")?;
    expect_refusal(network, 1, "node2/member bootstrap", "not an address of this machine")?;
    expect_refusal(network, 1, "node1/member", "node1 has no data")?;
    let printed = operator.run_matching(WORKSTATION, START, "node1/member")?;
    ensure!(printed.contains("node1 waits for the other members"), "{printed}");

    let printed = operator.run(&[WORKSTATION], START, &[1])?;
    ensure!(printed.contains("node3 serves"), "{printed}");
    ensure_no_finding(&printed, "warning")?;
    ensure!(probe_without_password(network)? > 0, "the client without a password reaches no member");

    let password = network.shell(WORKSTATION, "cat prod/admin/root-password")?;
    let find = format!(
        "find node? -maxdepth 0 -perm /077; find node? -name ca-key.pem -o -name '*-key.pem' -perm /077; ! grep -rl {} node?",
        password.trim()
    );
    for machine in MACHINES {
        let exposed = network.shell(machine, &find)?;
        ensure!(exposed.is_empty(), "machine {machine} has {exposed}");
    }
    network
        .shell(
            WORKSTATION,
            "curl -fsS -K prod/admin/curlrc --cacert prod/admin/ca.pem https://10.0.0.2:2379/v2/keys/",
        )
        .map(drop)
}

fn refuse_wrong_commands(network: &Network) -> anyhow::Result<()> {
    expect_refusal(network, 1, "node1/member bootstrap", "this machine has data")?;
    expect_refusal(network, 1, "node2/member", "this machine has the data of node1")?;
    network.shell(
        WORKSTATION,
        "prod/admin/kvorumctl cluster init --dir=other --hosts=10.0.0.1; scp -rp other 10.0.0.1:",
    )?;
    expect_refusal(network, 1, "other/node1/member", "the data of another cluster")?;
    expect_refusal(
        network,
        1,
        "truncate -s 100 node1/certs/peer.pem; node1/member",
        "this folder is incomplete",
    )?;

    let with_setting = |setting: &str, script: &str, text: &str| {
        let write = format!(
            "rm -rf edited; cp -rp prod edited; echo '  {setting}' >> edited/cluster.yaml
            prod/admin/kvorumctl cluster update --dir=edited; scp -rp edited 10.0.0.1:"
        );
        network.shell(WORKSTATION, &write)?;
        expect_refusal(network, 1, &format!("edited/node1/member {script}"), text)
    };
    with_setting("data-dir: /var/lib/kvorum/empty", "bootstrap", "with another data directory")?;
    with_setting("archive-dir: s3://backups/prod", "restore s3://backups/prod/ --yes", "Name a new prefix")?;

    edit_description(network, "'s/retention: 8h/retention: wrong/'")?;
    network
        .shell(WORKSTATION, "prod/admin/kvorumctl cluster update --dir=prod; scp -rp prod/node1 10.0.0.1:")?;
    expect_refusal(network, 1, "node1/member", "could not start with these settings")
}

fn change_setting_and_upgrade(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    network.shell(
        WORKSTATION,
        &format!(r"printf 'FROM kvorum\nLABEL build=upgraded\n' | docker build -t {NEW_IMAGE} -"),
    )?;
    copy_image(operator, &MACHINES, NEW_IMAGE)?;
    let edits = format!(
        "-e 's/^image: .*/image: {NEW_IMAGE}/; s/: wrong/: 8h/' -e '$a\\  quota-backend-bytes: 4GiB'"
    );
    edit_description(network, &edits)?;
    // As an editor on Windows saves it.
    edit_description(network, r"'1s/^/\xef\xbb\xbf/; s/$/\r/'")?;
    operator.run(&[WORKSTATION], CHANGE, &[1, 2])?;
    for machine in MACHINES {
        network.shell(machine, "docker ps --filter label=build=upgraded | grep member")?;
        let variables = member_variables(network, machine)?;
        ensure!(variables.contains("ETCD_QUOTA_BACKEND_BYTES=4GiB\n"), "{variables}");
    }
    Ok(())
}

fn renew_certificates(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    let served = |machine: u8| {
        let request = format!("curl -fsS --cacert probe/ca.pem https://10.0.0.{machine}:2379/livez");
        network.shell(WORKSTATION, &format!("{request} -w '%{{certs}}' | sed -n '/BEGIN/,/END/p'"))
    };
    let old = served(1)?;
    operator.run(&[WORKSTATION], "Renew the certificates", &[1])?;
    operator.run(&[WORKSTATION], CHANGE, &[2])?;
    for machine in MACHINES {
        let new = served(machine)?;
        ensure!(new.contains("CERTIFICATE") && new != old, "machine {machine} serves {new}");
    }
    Ok(())
}

fn cut_off_and_reboot(network: &Network, progress: &Progress) -> anyhow::Result<()> {
    let container = || network.shell(1, "docker ps --quiet --filter name=member");
    let before = container()?;
    // Ctrl-C reaches the whole process group, as soon as Compose has begun to replace the container.
    network.shell(
        1,
        "set -m; node1/member &
        until docker ps --all | grep -q _kvorum-machine-member; do kill -0 $!; done
        kill -INT -- -$!; ! wait $!",
    )?;
    ensure!(container()? != before, "node1 was not restarted");
    wait_for(network, 1, IS_READY)?;

    network.control("link", 1, &["down"])?;
    progress.wait()?;
    // The member that is cut off may restart, although it reaches no other.
    let before = container()?;
    let printed = network.shell(1, "! KVORUM_START_TIMEOUT=1 node1/member")?;
    ensure!(container()? != before, "node1 was not restarted: {printed}");
    network.control("link", 1, &["up"])?;
    wait_for(network, 1, IS_READY)?;

    network.control("kill", 2, &[])?;
    progress.wait()?;
    network.control("start", 2, &[])?;
    wait_for(network, 2, IS_READY)
}

fn replace_machines(operator: &mut Operator, progress: &Progress) -> anyhow::Result<()> {
    let network = operator.network;
    network.control("destroy", 2, &[])?;
    network.control("start", 2, &[])?;
    copy_image(operator, &[2], NEW_IMAGE)?;
    operator.run(&[WORKSTATION], REPLACE, &[1])?;

    let refusal = operator
        .run_matching(WORKSTATION, REPLACE, "cluster replace")
        .err()
        .context("a live member is replaced")?;
    ensure!(refusal.to_string().contains("node3 still answers"), "{refusal}");
    network.control("kill", 3, &[])?;
    progress.wait()?;
    expect_refusal(network, 1, "node1/member", "node3 does not serve")?;
    network.control("start", 4, &[])?;
    copy_image(operator, &[4], NEW_IMAGE)?;
    operator.run_matching(WORKSTATION, REPLACE, "cluster replace")?;
    network.shell(WORKSTATION, "scp -rp prod/node3 10.0.0.1:")?;
    expect_refusal(network, 1, "node3/member", "this machine has the data of node1")?;
    operator.run(&[WORKSTATION], REPLACE, &[2])?;
    let members = network.shell(WORKSTATION, "prod/admin/kvorumctl member list")?;
    ensure!(members.lines().count() == 3 && members.matches(", started, ").count() == 3, "{members}");

    network.control("start", 3, &[])?;
    wait_for(network, 3, "docker logs kvorum-machine-member-1 2>&1 | grep 'this member is fenced'")?;
    let printed = network.shell(3, "! node3/member")?;
    ensure!(printed.contains("docker volume rm kvorum-machine_data"), "{printed}");
    ensure!(
        network.shell(3, "docker ps --quiet")?.is_empty(),
        "the replaced member is still being restarted"
    );
    network.control("destroy", 3, &[]).map(drop)
}

/// The image and the token are those of the description, so the operator has to remember neither.
fn restore_onto_new_machines(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    for (old, new) in AFTER_REPLACEMENT.into_iter().zip(AFTER_RESTORE) {
        network.control("destroy", old, &[])?;
        network.control("start", new, &[])?;
        edit_description(network, &format!("'s/: 10.0.0.{old}/: FD00::{new}/'"))?;
    }
    copy_image(operator, &AFTER_RESTORE, NEW_IMAGE)?;
    let ipv6 = [("ssh 10.0.0.", "ssh fd00::"), (": &&", "]:' &&"), ("10.0.0.", "'[fd00::")];
    let printed = operator.run_replacing(&[WORKSTATION], RESTORE, &[1], &ipv6)?;
    ensure!(
        !printed.contains("v2's guest may") && !printed.contains("password of root replaces"),
        "{printed}"
    );
    Ok(())
}

/// Neither the same restore nor an unconfirmed or impossible one stops a member.
fn repeat_restore(network: &Network) -> anyhow::Result<()> {
    network.shell(WORKSTATION, "prod/admin/kvorumctl put after restore; scp -rp backups '[fd00::5]:'")?;
    let printed = network.shell(WORKSTATION, "ssh fd00::5 node1/member restore backup.db --yes")?;
    ensure!(printed.contains("has restored this backup before"), "{printed}");
    expect_refusal(
        network,
        5,
        "head -c 999 backup.db > cut.db; node1/member restore cut.db --yes",
        "node1 was not stopped",
    )?;
    expect_refusal(network, 5, "node1/member restore backups", "not confirmed")?;
    network
        .shell(WORKSTATION, "prod/admin/kvorumctl --endpoints='[fd00::5]:2379' get after | grep restore")
        .map(drop)
}
