//! A cluster with IPv4 addresses goes from empty machines through every block of the page, is restored onto new machines with
//! IPv6, and loses all its data in the end.

use anyhow::{Context as _, ensure};
use tests::until;

use super::apply::{
    APPLY, AS_DESCRIBED, apply, edit_description, ensure_members, ensure_nothing_to_do, ensure_steps,
    expect_apply_refusal, expect_failure, restarted, set_key, set_members, set_setting, steps,
    without_restarts,
};
use super::clients::{Application, probe_without_password, repeat_during};
use super::network::{Network, WORKSTATION, url_host};
use super::operator::{Operator, ensure_no_finding};
use super::{
    ADD_USER, CHANGE, MACHINES, PAGE, RESTORE, START, UPGRADE, check_monitoring, ensure_image,
    ensure_variable, inspect_member, member_logs, member_variables, write_folders,
};
use crate::docker::TIMEOUT;

const NAMES: [&str; 3] = ["node1", "node2", "node3"];
const IPV6_MACHINES: [u8; 3] = [6, 7, 8];

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn three_machines_keep_writes_and_locks_through_every_procedure_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    network.shell(WORKSTATION, "! type kvorumctl").context("the workstation must have only Docker")?;
    let operator = &mut Operator::new(network, PAGE)?;
    write_folders(operator)?;
    repeat_during(|| probe_without_password(network).map(drop), || operate(operator))
        .with_context(|| member_logs(network))?;
    operator.ensure_all_run()
}

fn operate(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    start(operator)?;
    operator.run(&[WORKSTATION], ADD_USER, &[1])?;
    let mut application = Application::acquire(network, &MACHINES)?;
    application.check_flannel_requests()?;
    application.check_limits_of_user()?;
    application.run_during(|_| {
        change_setting(operator)?;
        refuse_settings(network)?;
        renew_certificates(operator)?;
        put_back_working_settings(network)?;
        apply_new_build_twice_at_once(network)?;
        refuse_wrong_folders(network)?;
        change_one_member_by_hand(network)?;
        // A new cluster has the highest level already.
        operator.run(&[WORKSTATION], UPGRADE, &[1]).map(drop)
    })?;
    application.ensure_undisturbed()?;
    application.check_writes(&MACHINES)?;

    operator.run(&[WORKSTATION], "Back up", &[1, 2])?;
    restore_on_old_machines(operator)?;
    application.check_writes(&MACHINES)?;
    restore_onto_new_machines(operator)?;
    application.check_writes(&IPV6_MACHINES)?;
    monitor_with_client_certificates(network)?;
    bootstrap_again(network)
}

/// `cluster init` runs a second time.
fn start(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    let printed = change_nothing(network, &format!("{APPLY} --dry-run"))?;
    ensure!(printed.contains("bootstrap node1"), "the plan lacks the bootstrap");

    // A copy cannot know whether the cluster has been started from the original.
    let printed = change_nothing(network, "cp -rp prod copy; copy/admin/apply --dry-run; rm -r copy")?;
    ensure!(printed.contains("--allow-bootstrap"), "a copy needs no consent to a bootstrap");

    let printed = operator.run(&[WORKSTATION], START, &[1])?;
    for name in NAMES {
        let expected =
            ["copy the program to", "install the files of", "bootstrap"].map(|step| format!("{step} {name}"));
        ensure_steps(&printed, &expected.each_ref().map(String::as_str))?;
    }
    ensure_no_finding(&printed, "warning")?;
    ensure!(probe_without_password(network)? > 0, "the client without a password reaches no member");
    ensure_nothing_to_do(network)?;

    let password = network.shell(WORKSTATION, "cat prod/admin/root-password")?;
    // Prometheus has a user of its own, and only the folder around its key is private.
    let find = format!(
        "find node? -maxdepth 0 -perm /077; find . -name ca-key.pem -o -name '*-key.pem' ! -path '*/prometheus/*' -perm /077
        ! grep -rlF -e {} .",
        password.trim()
    );
    for machine in MACHINES {
        let exposed = network.shell(machine, &find)?;
        ensure!(exposed.is_empty(), "machine {machine} has {exposed}");
    }
    let read = "curl -fsS -K prod/admin/curlrc --cacert prod/admin/ca.pem https://10.0.0.2:2379/v2/keys/";
    network.shell(WORKSTATION, read).map(drop)
}

/// The script must print a plan, and leave the machines' folders, images, volumes and members as they are.
fn change_nothing(network: &Network, script: &str) -> anyhow::Result<String> {
    let list = "{ find . -path './node*' -type f -exec sha256sum {} +; docker images --quiet; docker volume ls --quiet; } | sort";
    let contents =
        || MACHINES.iter().map(|machine| network.shell(*machine, list)).collect::<Result<String, _>>();
    let before = contents()?;
    let printed = without_restarts(network, || network.show(WORKSTATION, script))?;
    ensure!(printed.contains("Plan:") && steps(&printed).next().is_none(), "`{script}` does not only plan");
    let after = contents()?;
    ensure!(after == before, "`{script}` has changed the machines from\n{before}\nto\n{after}");
    Ok(printed)
}

fn change_setting(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    set_setting(network, "quota-backend-bytes", "4GiB")?;
    // As an editor on Windows saves it.
    edit_description(network, r"1s/^/\xef\xbb\xbf/; s/$/\r/")?;
    let printed = change_nothing(network, &format!("{APPLY} --dry-run"))?;
    ensure!(printed.contains("restart node3"), "the plan lacks a restart");
    let printed = change_nothing(network, &format!("! {APPLY} <<< n"))?;
    ensure!(printed.contains("Carry out this plan? [y/N]"), "the run does not ask");

    let printed = operator.run(&[WORKSTATION], CHANGE, &[1])?;
    ensure!(restarted(&printed) == NAMES, "the run does not restart each member once");
    ensure_variable(network, &MACHINES, "ETCD_QUOTA_BACKEND_BYTES=4GiB")
}

/// Runs `work`, and then undoes its edits of the description.
fn with_temporary_edits(network: &Network, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    network.shell(WORKSTATION, "cp prod/cluster.yaml working.yaml")?;
    work()?;
    network.show(WORKSTATION, "cp working.yaml prod/cluster.yaml").map(drop)
}

fn refuse_settings(network: &Network) -> anyhow::Result<()> {
    for (flag, value, text) in [
        ("auto-compaction-retention", "wrong", "wrong"),
        ("quota-backend-bytes", "1", "quota"),
        ("data-dir", "/var/lib/kvorum/empty", "/var/lib/kvorum/empty"),
    ] {
        with_temporary_edits(network, || {
            set_setting(network, flag, value)?;
            expect_apply_refusal(network, "", text)
        })?;
    }
    with_temporary_edits(network, || {
        edit_description(network, "s/node3: 10.0.0.3/node3: fd00::3/")?;
        expect_apply_refusal(network, "", "extra-hosts")
    })
}

fn renew_certificates(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    let served = |machine: u8| {
        let request = format!("curl -fsS --cacert probe/ca.pem https://10.0.0.{machine}:2379/livez");
        network.shell(WORKSTATION, &format!("{request} -w '%{{certs}}' | sed -n '/BEGIN/,/END/p'"))
    };
    let old = served(1)?;
    without_restarts(network, || {
        operator.run(&[WORKSTATION], "Renew the certificates", &[1])?;
        for machine in MACHINES {
            let is_new = |found: &String| found.contains("CERTIFICATE") && *found != old;
            until(TIMEOUT, || served(machine).ok().filter(is_new))
                .with_context(|| format!("machine {machine} serves {:?}", served(machine)))?;
        }
        Ok(())
    })
}

/// The limit passes the check of the settings, but no member can start with it.
fn put_back_working_settings(network: &Network) -> anyhow::Result<()> {
    with_temporary_edits(network, || {
        set_key(network, "compose", "{services: {member: {mem_limit: 6m}}}")?;
        let command = format!("env KVORUM_START_TIMEOUT=20 {APPLY} --yes");
        let printed = expect_failure(network, &command, "==> put back the last working settings of")?;
        ensure!(restarted(&printed).len() == 1, "the run does not stop at the first member");
        for machine in MACHINES {
            let limit = inspect_member(network, machine, "{{.HostConfig.Memory}}")?;
            ensure!(limit.trim() == "0", "machine {machine} keeps the limit {limit}");
            network.shell(machine, "curl -fsS --max-time 10 127.0.0.1:2381/readyz")?;
        }
        Ok(())
    })
}

/// The new build has the old name. The run that gets the locks later finds nothing to do, or gives up.
fn apply_new_build_twice_at_once(network: &Network) -> anyhow::Result<()> {
    network.show(WORKSTATION, r"printf 'FROM kvorum\nLABEL build=second\n' | docker build --tag kvorum -")?;
    let script =
        format!("for run in 1 2; do {APPLY} --yes > run-$run 2>&1 & done; wait; tail -n +1 run-1 run-2");
    let printed = network.show(WORKSTATION, &script)?;
    ensure!(printed.contains(AS_DESCRIBED), "neither run has succeeded");
    ensure!(restarted(&printed) == NAMES, "the runs do not restart each member once");
    let working = network.shell(WORKSTATION, "grep -l '==> ' run-1 run-2")?;
    ensure!(working.lines().count() == 1, "both runs have taken steps");
    ensure_image(network, &MACHINES, "kvorum")
}

fn refuse_wrong_folders(network: &Network) -> anyhow::Result<()> {
    network.show(
        WORKSTATION,
        "prod/admin/kvorumctl cluster init --dir=other --hosts=10.0.0.1 > /dev/null
        mkdir wrong; cp -rp prod/node1 prod/node2 wrong; cp -rp other/node1 wrong/other
        truncate -s 100 wrong/node1/certs/peer.pem; scp -rp wrong 10.0.0.1:",
    )?;
    for (command, text) in [
        ("node1/member bootstrap", "has data"),
        ("wrong/node1/member", "incomplete"),
        ("wrong/node2/member", "node1"),
        ("wrong/other/member", "another cluster"),
    ] {
        without_restarts(network, || expect_failure(network, &format!("ssh 10.0.0.1 {command}"), text))?;
    }
    Ok(())
}

/// Machine 2 has BusyBox's tools. The variables of the caller are meant for something else.
fn change_one_member_by_hand(network: &Network) -> anyhow::Result<()> {
    set_setting(network, "snapshot-keep", "5")?;
    let member = "ssh 10.0.0.2 AWS_SESSION_TOKEN=of-the-caller AWS_REGION=of-the-caller node2/member";
    let script =
        format!("prod/admin/kvorumctl cluster update --dir=prod; scp -rp prod/node2 10.0.0.2:; {member}");
    ensure!(
        network.show(WORKSTATION, &script)?.contains("node2 serves"),
        "the script does not wait for node2"
    );
    ensure_variable(network, &[2], "ETCD_SNAPSHOT_KEEP=5")?;
    let variables = member_variables(network, 2)?;
    ensure!(!variables.contains("of-the-caller"), "{variables}");
    without_restarts(network, || network.show(WORKSTATION, member))?;

    ensure!(
        restarted(&apply(network, "")?) == ["node1", "node3"],
        "the run does not restart only the others"
    );
    ensure_variable(network, &MACHINES, "ETCD_SNAPSHOT_KEEP=5")
}

/// Neither an impossible restore nor a repeated one stops a member.
fn restore_on_old_machines(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    let (write, read) = ("prod/admin/kvorumctl put after backup", "prod/admin/kvorumctl get after");
    network.show(WORKSTATION, &format!("{write}; head -c 999 backup.db > cut.db"))?;
    expect_apply_refusal(network, "--restore=cut.db", "cut.db")?;

    operator.run(&[WORKSTATION], RESTORE, &[1])?;
    ensure!(network.show(WORKSTATION, read)?.is_empty(), "a write from after the backup is left");

    network.show(WORKSTATION, write)?;
    without_restarts(network, || operator.run(&[WORKSTATION], RESTORE, &[1]))?;
    ensure!(network.show(WORKSTATION, read)?.contains("backup"), "the repeated restore has dropped a write");
    Ok(())
}

/// The image and the token are those of the description, so the operator has to remember neither.
fn restore_onto_new_machines(operator: &mut Operator) -> anyhow::Result<()> {
    let network = operator.network;
    for (old, new) in MACHINES.into_iter().zip(IPV6_MACHINES) {
        network.control("destroy", old, &[])?;
        network.control("start", new, &[])?;
    }
    set_members(network, &IPV6_MACHINES)?;
    edit_description(network, "s/fd00::/FD00::/")?;
    let printed = operator.run(&[WORKSTATION], RESTORE, &[1])?;
    ensure!(
        !printed.contains("v2's guest may") && !printed.contains("password of root replaces"),
        "the restore warns about the users"
    );
    ensure_members(network, &IPV6_MACHINES)
}

fn monitor_with_client_certificates(network: &Network) -> anyhow::Result<()> {
    let machine = IPV6_MACHINES[0];
    network.control("monitoring", machine, &["kvorum"])?;
    with_temporary_edits(network, || {
        set_key(network, "monitor", "node1")?;
        set_setting(network, "client-cert-auth", "true")?;
        apply(network, "")?;
        ensure_variable(network, &IPV6_MACHINES, "ETCD_CLIENT_CERT_AUTH=true")?;
        set_key(network, "compose", "{services: {grafana: {environment: {GF_LOG_LEVEL: warn}}}}")?;
        apply(network, "")?;
        network.shell(machine, "docker inspect kvorum-machine-grafana-1 | grep GF_LOG_LEVEL=warn")?;
        // This is what a failed start of Grafana leaves.
        network.shell(machine, "cd node1; docker compose create --force-recreate grafana")?;
        edit_description(network, "/^monitor:/d")?;
        apply(network, "")?;
        network
            .shell(machine, "docker ps --all --filter status=created | grep kvorum-machine-grafana-1")
            .context("Grafana is started on a machine that is not the monitor")?;
        set_key(network, "monitor", "node1")?;
        apply(network, "")?;
        check_monitoring(network, machine, &IPV6_MACHINES.map(url_host))
    })
}

fn bootstrap_again(network: &Network) -> anyhow::Result<()> {
    for machine in IPV6_MACHINES {
        network.control("destroy", machine, &[])?;
        network.control("start", machine, &[])?;
    }
    expect_apply_refusal(network, "", "--allow-bootstrap")?;
    apply(network, "--allow-bootstrap")?;
    ensure_members(network, &IPV6_MACHINES)
}
