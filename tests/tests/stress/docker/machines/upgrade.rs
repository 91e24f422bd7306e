//! `apply` upgrades clusters that a release has made with its own programs and scripts.

use anyhow::{Context as _, ensure};
use tests::until;
use types::LEVEL;

use super::apply::{apply, ensure_nothing_to_do, expect_apply_refusal, restarted, set_key};
use super::clients::Application;
use super::lockout::OPEN_V2_RELEASE;
use super::network::{Network, WORKSTATION};
use super::operator::{Operator, PASSWORD};
use super::{ADD_USER, MACHINES, PAGE, START, UPGRADE, ensure_image, ensure_variable, member_logs};
use crate::docker::TIMEOUT;
use crate::upgrade::{LAST_LEVEL, LAST_RELEASE, build_release};

const OLD_IMAGE: &str = "kvorum";
const NEW_IMAGE: &str = "kvorum:new";
const OPEN_V2_LEVEL: u32 = 7;
/// The scripts of 0.9.0 need GNU's tools, and machine 2 prefers BusyBox's.
const GNU_TOOLS: &str = "PATH=/usr/local/bin:/usr/bin:/bin";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn released_cluster_is_upgraded_rolled_back_and_raised_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let released = &mut install_release(network, LAST_RELEASE)?;
    released.run(&[WORKSTATION], START, &[1])?;
    released.run(&[WORKSTATION], ADD_USER, &[1])?;

    let mut application = Application::acquire(network, &MACHINES)?;
    application.run_during(|_| upgrade_and_roll_back(network)).with_context(|| member_logs(network))?;
    application.ensure_undisturbed()?;
    application.check_writes(&MACHINES)?;

    // After the level has risen, only a restore leads back to the old image.
    apply(network, "--restore=backup.db")?;
    ensure_image(network, &MACHINES, OLD_IMAGE)?;
    wait_for_level(network, LAST_LEVEL)
}

fn upgrade_and_roll_back(network: &Network) -> anyhow::Result<()> {
    network.show(WORKSTATION, "prod/admin/kvorumctl --endpoints=10.0.0.1:2379 snapshot save backup.db")?;
    update_folders(network)?;
    for image in [NEW_IMAGE, OLD_IMAGE, NEW_IMAGE] {
        set_key(network, "image", image)?;
        ensure!(restarted(&apply(network, "")?).len() == 3, "the run does not restart each member once");
        ensure_image(network, &MACHINES, image)?;
        ensure_nothing_to_do(network)?;
        wait_for_level(network, LAST_LEVEL)?;
    }
    Operator::new(network, PAGE)?.run(&[WORKSTATION], UPGRADE, &[1])?;
    wait_for_level(network, LEVEL)?;
    ensure_nothing_to_do(network)?;

    set_key(network, "image", OLD_IMAGE)?;
    expect_apply_refusal(network, "", "level")
}

/// The hold outlasts the containers.
fn start_without_containers(network: &Network) -> anyhow::Result<()> {
    for machine in MACHINES {
        network.show(machine, &format!("cd node{machine}; docker compose down"))?;
    }
    apply(network, "")?;
    ensure_variable(network, &MACHINES, &format!("ETCD_MAX_LEVEL={OPEN_V2_LEVEL}"))?;
    network.show(1, "cd node1; docker compose down; docker compose up -d --wait")?;
    ensure_variable(network, &[1], &format!("ETCD_MAX_LEVEL={OPEN_V2_LEVEL}"))
}

/// The cluster has users only in v3, so the upgrade closes v2.
#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn adopted_cluster_is_upgraded_only_after_consent_to_the_lockout_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&MACHINES)?;
    let released = &mut install_release(network, OPEN_V2_RELEASE)?;
    for machine in MACHINES {
        let changes = [("1 docker", &*format!("{machine} docker"))];
        released.run_replacing(&[WORKSTATION], "Copy the image", &[1], &changes)?;
    }
    start_adopted_cluster(network)?;
    released.run(&[WORKSTATION], ADD_USER, &[1])?;
    let ensure_v2_status = |status: &str| {
        let request = r"curl -sS --cacert prod/admin/ca.pem -w 'status %{http_code}\n' 'https://10.0.0.[1-3]:2379/v2/keys/'";
        let answers = network.show(WORKSTATION, request)?;
        ensure!(
            answers.matches(&format!("status {status}")).count() == 3,
            "v2 has another status than {status}"
        );
        Ok(())
    };

    let mut application = Application::acquire(network, &MACHINES)?;
    let upgrade = |_: &_| {
        update_folders(network)?;
        expect_apply_refusal(network, "", "--allow-lockout")?;
        ensure_v2_status("200")?;
        apply(network, "--allow-lockout")?;
        ensure_v2_status("401")?;
        ensure_image(network, &MACHINES, NEW_IMAGE)?;
        ensure_nothing_to_do(network)?;
        wait_for_level(network, OPEN_V2_LEVEL)
    };
    application.run_during(upgrade).with_context(|| member_logs(network))?;
    start_without_containers(network)?;
    let members = network.show(WORKSTATION, "prod/admin/kvorumctl member list")?;
    ensure!(members.contains("node1, https://Machine1:2380"), "the peer URL of node1 has changed");
    application.check_writes(&MACHINES)
}

/// Gives the workstation a release's image, and returns an operator who has the release's page.
fn install_release<'a>(network: &'a Network, commit: &str) -> anyhow::Result<Operator<'a>> {
    network.shell(WORKSTATION, &format!("docker tag kvorum {NEW_IMAGE}"))?;
    let server = build_release(commit)?.path;
    let client = server.with_file_name(format!("kvorumctl-{commit}"));
    let arguments = [&server.to_string_lossy(), &*client.to_string_lossy(), commit];
    network.control("image", WORKSTATION, &arguments)?;
    Operator::new(network, &network.check_out_release(commit, PAGE)?)
}

/// The release's `cluster adopt` writes the description, with `peer-urls` and without `initial-root-password`.
fn start_adopted_cluster(network: &Network) -> anyhow::Result<()> {
    let kvorumctl = format!(r#"docker run --rm -i --user 0 -v "$PWD:/work" -w /work {OLD_IMAGE} kvorumctl"#);
    let list = "node1=https://Machine1:2380,node2=https://10.0.0.2:2380,node3=https://10.0.0.3:2380";
    let adopt = format!(
        r"{kvorumctl} tls init --dir=ca --hosts=machine1,10.0.0.1,10.0.0.2,10.0.0.3 > /dev/null
        printf '%s\n' KVORUM_BIND_ADDRESS=0.0.0.0 KVORUM_INITIAL_CLUSTER={list} > .env
        {kvorumctl} cluster adopt --dir=prod --env=.env --ca-dir=ca <<< {PASSWORD}
        for n in 1 2 3; do scp -rp prod/node$n 10.0.0.$n:; ssh 10.0.0.$n {GNU_TOOLS} node$n/member bootstrap; done"
    );
    network.show(WORKSTATION, &adopt)?;
    for words in [&format!("user add root:{PASSWORD}"), "user grant-role root root", "auth enable"] {
        network.show(1, &format!("cd node1; docker compose exec -T member kvorumctl {words}"))?;
    }
    // The release's script would keep the client port on loopback while v2 is open.
    for machine in MACHINES {
        network.show(machine, &format!("cd node{machine}; docker compose up --detach --wait member"))?;
    }
    Ok(())
}

/// The release's `admin/kvorumctl` runs the image that the description names, and that writes `admin/apply`.
fn update_folders(network: &Network) -> anyhow::Result<()> {
    set_key(network, "image", NEW_IMAGE)?;
    network.show(WORKSTATION, "prod/admin/kvorumctl cluster update --dir=prod").map(drop)
}

fn wait_for_level(network: &Network, level: u32) -> anyhow::Result<()> {
    for machine in MACHINES {
        let read = || {
            network.shell(machine, "curl -fsS 127.0.0.1:2381/metrics | sed -n 's/^kvorum_cluster_level //p'")
        };
        until(TIMEOUT, || read().ok().filter(|found| found.trim() == level.to_string()))
            .with_context(|| format!("machine {machine} has the level {:?}, and not {level}", read()))?;
    }
    Ok(())
}
