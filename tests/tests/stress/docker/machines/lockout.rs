//! `docker/rolling-restart` stops before an upgrade from 0.9.0 that closes v2, until the operator agrees.

use anyhow::ensure;
use tests::etcdctl::kvorumctl_path;

use super::clients::repeat_during;
use super::network::{Network, WORKSTATION};
use super::one_machine::{ONE_MACHINE_PAGE, start_with_override};
use super::operator::{Operator, PASSWORD, expect_refusal};
use crate::upgrade::build_release;

/// Version 0.9.0, the last one in which the users of v3 did not protect v2.
pub(super) const OPEN_V2_RELEASE: &str = "4c5d0c03";
const PORTS: &str = "{2379,22379,32379}";
const RESTART: &str = "docker/rolling-restart";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn rolling_restart_closes_v2_only_after_the_operator_agrees_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&[])?;
    let shell = |script: &str| network.shell(WORKSTATION, script);
    start_release_with_v3_users(network)?;

    shell("echo KVORUM_IMAGE=kvorum:new >> .env")?;
    expect_refusal(
        network,
        WORKSTATION,
        RESTART,
        "Then run: KVORUM_ACCEPT_LOCKOUT=true docker/rolling-restart",
    )?;

    let role = format!("docker compose exec infra0 kvorumctl --user root:{PASSWORD} role");
    shell(&format!(
        "{role} add v2-anonymous; {role} grant-permission v2-anonymous readwrite /open/ --prefix"
    ))?;
    // A stopped member is checked in another way, and must not get the new image either.
    shell("docker compose stop infra0")?;
    expect_refusal(network, WORKSTATION, RESTART, r#"readwrite on the prefix "/open/""#)?;
    let without_image = format!("KVORUM_IMAGE=localhost/missing {RESTART}");
    expect_refusal(network, WORKSTATION, &without_image, "the image localhost/missing is missing")?;

    let put = "curl -fsS --max-time 10 127.0.0.1:$port/v2/keys/open/key -X PUT -d value=1";
    let write = || shell(&format!("for port in {PORTS}; do {put} && exit; done; exit 1")).map(drop);
    repeat_during(write, || shell(&format!("KVORUM_ACCEPT_LOCKOUT=true {RESTART}")).map(drop))?;
    let answers = shell(&format!(r"curl -sS -w 'status %{{http_code}}\n' 127.0.0.1:{PORTS}/v2/keys/key"))?;
    ensure!(answers.matches("status 401").count() == 3, "{answers}");

    // Members that have run the new version need no agreement, whether they are stopped or not.
    shell(&format!("docker compose stop infra0; {RESTART}")).map(drop)
}

/// The members run the release as the image `kvorum`, and have a v2 key. Today's image is `kvorum:new`.
fn start_release_with_v3_users(network: &Network) -> anyhow::Result<()> {
    network.shell(WORKSTATION, "docker tag kvorum kvorum:new")?;
    let (server, client) = (build_release(OPEN_V2_RELEASE)?.path, kvorumctl_path()?);
    network.control("image", WORKSTATION, &[&server.to_string_lossy(), &client.to_string_lossy()])?;
    network.check_out_current()?;
    start_with_override(&mut Operator::new(network, ONE_MACHINE_PAGE)?)?;
    let kvorumctl = "docker compose exec infra0 kvorumctl";
    network
        .shell(WORKSTATION, &format!("{kvorumctl} user add root:{PASSWORD}; {kvorumctl} auth enable"))
        .map(drop)
}
