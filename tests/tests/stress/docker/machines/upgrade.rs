//! `apply` upgrades clusters that a release has made with its own programs and scripts.

use anyhow::{Context as _, ensure};
use tests::until;
use types::{LEVEL, PREVIOUS_LEVEL};

use super::apply::{apply, ensure_nothing_to_do, expect_apply_refusal, restarted, set_key};
use super::clients::Application;
use super::network::{Network, WORKSTATION};
use super::operator::Operator;
use super::{ADD_USER, MACHINES, PAGE, START, UPGRADE, ensure_image, member_logs};
use crate::docker::TIMEOUT;
use crate::upgrade::{LAST_RELEASE, build_release};

const OLD_IMAGE: &str = "kvorum";
const NEW_IMAGE: &str = "kvorum:new";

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
    wait_for_level(network, PREVIOUS_LEVEL)
}

fn upgrade_and_roll_back(network: &Network) -> anyhow::Result<()> {
    network.show(WORKSTATION, "prod/admin/kvorumctl --endpoints=10.0.0.1:2379 snapshot save backup.db")?;
    update_folders(network)?;
    for image in [NEW_IMAGE, OLD_IMAGE, NEW_IMAGE] {
        set_key(network, "image", image)?;
        ensure!(restarted(&apply(network, "")?).len() == 3, "the run does not restart each member once");
        ensure_image(network, &MACHINES, image)?;
        ensure_nothing_to_do(network)?;
        wait_for_level(network, PREVIOUS_LEVEL)?;
    }
    let printed = Operator::new(network, PAGE)?.run(&[WORKSTATION], UPGRADE, &[1])?;
    ensure!(restarted(&printed).is_empty(), "{printed}");
    wait_for_level(network, LEVEL)?;
    ensure_nothing_to_do(network)?;

    set_key(network, "image", OLD_IMAGE)?;
    expect_apply_refusal(network, "", "level")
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
