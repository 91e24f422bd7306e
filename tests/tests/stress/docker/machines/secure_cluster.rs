//! `docker/secure-cluster` gives the workstation's cluster TLS and users, from any state in which an interruption or steps by
//! hand have left it. The cluster keeps its keys and its override file.

use anyhow::{Context as _, ensure};

use super::clients::repeat_during;
use super::network::{Network, WORKSTATION};
use super::one_machine::{ONE_MACHINE_PAGE, TLS, container_settings, start_with_override};
use super::operator::{Operator, PASSWORD, expect_refusal};

const CURL: &str = "curl -fsS --max-time 10 --cacert certs/ca.pem";
const PORTS: &str = "{2379,22379,32379}";
const TLS_FILES: &str = "compose.yaml:docker/compose.tls.yaml";

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn secure_cluster_survives_interruptions_and_keeps_the_override_file_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&[])?;
    let operator = &mut start(network)?;
    // A Windows editor adds a byte order mark and carriage returns, and leaves the last line open.
    network.shell(
        WORKSTATION,
        r"printf '\xef\xbb\xbfKVORUM_MAX_LEVEL=\r\nKVORUM_ADVERTISE_HOST=127.0.0.1' > .env",
    )?;
    interrupt_at(network, "letting the members.*infra1-1 +Recreate")?;

    let printed = network.shell(WORKSTATION, "! docker/secure-cluster")?;
    ensure!(printed.contains("all clients keep their access"), "{printed}");
    network.shell(WORKSTATION, &format!("{CURL} --fail-early http{{,s}}://127.0.0.1:{PORTS}/v2/keys/key"))?;
    let setup = "docker compose exec -T infra0 kvorumctl user setup app --prefix=/app/ --interactive=false";
    network.shell(WORKSTATION, &format!("{setup} <<< {PASSWORD}"))?;

    let mut written = 0;
    let write = || {
        written += 1;
        write_to_any_member(network, written)
    };
    repeat_during(write, || {
        for output in ["User root created", "updated in cluster", "turning off http.*infra1-1 +Recreate"] {
            interrupt_at(network, output)?;
        }
        run_page(operator)
    })?;
    let keys = format!("{CURL} -u app:{PASSWORD} https://127.0.0.1:2379/v2/keys/app?quorum=true");
    let keys = network.shell(WORKSTATION, &keys)?;
    ensure!(keys.matches(r#""key":"/app/"#).count() == written, "of {written} writes, it has {keys}");
    check_secured(network)?;

    // A repeat needs neither an answer nor a password.
    let state = || network.shell(WORKSTATION, "docker compose ps -q; cat .env certs/*");
    let before = state()?;
    network.shell(WORKSTATION, "docker/secure-cluster")?;
    ensure!(state()? == before, "a repeat has changed the cluster");

    // As in a cluster that was secured without the hash.
    network.shell(
        WORKSTATION,
        "rm certs/root-password.bcrypt; sed -i /ROOT_PASSWORD_FILE/d .env; docker/rolling-restart",
    )?;
    expect_refusal(network, WORKSTATION, "docker/secure-cluster <<< wrong", "authentication failed")?;
    network.shell(WORKSTATION, &format!("docker/secure-cluster <<< {PASSWORD}"))?;
    lose_all_volumes(network)?;
    check_secured(network)?;
    expect_refusal(network, WORKSTATION, "mv certs lost; docker/secure-cluster", "certs/ca.pem is missing")
}

#[test]
#[ignore = "make test-full PART=compose-machines: needs Docker"]
fn secure_cluster_finishes_steps_by_hand_needs_root() -> anyhow::Result<()> {
    let network = &Network::start(&[])?;
    let operator = &mut start(network)?;
    let forget = format!(r#"printf 'COMPOSE_FILE="{TLS_FILES}"\r\n' >> .env; docker/rolling-restart"#);
    expect_refusal(network, WORKSTATION, &forget, "would lose the settings of compose.override.yaml")?;

    // v2 gets its own users with an open guest, as before 0.10.0. Then http is turned off while the peers still use it.
    let by_hand = format!(
        r#"v2() {{ docker compose exec -T -e ETCDCTL_API=2 infra0 kvorumctl "$@"; }}
        v2 user add root:{PASSWORD}; v2 role add guest; v2 role grant guest --path '/*' --readwrite; v2 auth enable
        echo COMPOSE_FILE={TLS_FILES}:compose.override.yaml >> .env
        mkdir certs; docker compose run --rm -T tls-init; docker compose up -d; docker compose stop infra0"#
    );
    network.shell(WORKSTATION, &by_hand)?;
    let printed = network.shell(WORKSTATION, &format!("! docker/secure-cluster --yes <<< {PASSWORD}"))?;
    let revoke = printed.lines().find(|line| line.contains("role revoke guest"));
    let revoke = revoke.with_context(|| format!("the open guest is not reported: {printed}"))?;
    network.shell(WORKSTATION, &format!("{revoke} <<< {PASSWORD}"))?;
    run_page(operator)?;
    check_secured(network)?;
    lose_all_volumes(network)?;
    check_secured(network)
}

/// Starts an empty cluster, in which root writes the keys again.
fn lose_all_volumes(network: &Network) -> anyhow::Result<()> {
    let script = format!(
        "docker compose down -v; docker compose run --rm -T tls-init; docker compose up -d --no-build; docker/rolling-restart
        docker compose exec infra0 kvorumctl --user root:{PASSWORD} put key kept
        {CURL} -u root:{PASSWORD} https://127.0.0.1:2379/v2/keys/key -X PUT -d value=kept"
    );
    network.shell(WORKSTATION, &script).map(drop)
}

fn start(network: &Network) -> anyhow::Result<Operator<'_>> {
    network.check_out_current()?;
    let mut operator = Operator::new(network, ONE_MACHINE_PAGE)?;
    network.shell(WORKSTATION, "echo KVORUM_ADVERTISE_HOST=127.0.0.1 > .env")?;
    start_with_override(&mut operator)?;
    Ok(operator)
}

fn run_page(operator: &mut Operator) -> anyhow::Result<()> {
    operator.run_replacing(&[WORKSTATION], TLS, &[1], &[("secure-cluster", "secure-cluster --yes")]).map(drop)
}

/// Kills the script and its children as soon as its whole output matches `pattern`.
fn interrupt_at(network: &Network, pattern: &str) -> anyhow::Result<()> {
    let script = format!(
        "set -m; : > output; docker/secure-cluster --yes <<< {PASSWORD} >> output 2>&1 &
        until grep -qzE '{pattern}' output; do kill -0 $! || {{ cat output; exit 1; }}; sleep 0.05; done
        kill -KILL -- -$!; ! wait $!"
    );
    network.shell(WORKSTATION, &script).map(drop)
}

/// Like a client with three endpoints. Only one member may be stopped, so one of the others must take the write.
fn write_to_any_member(network: &Network, number: usize) -> anyhow::Result<()> {
    let put =
        format!("{CURL} -u app:{PASSWORD} https://127.0.0.1:$port/v2/keys/app/{number} -X PUT -d value=1");
    network.shell(WORKSTATION, &format!("for port in {PORTS}; do {put} && exit; done; exit 1")).map(drop)
}

fn check_secured(network: &Network) -> anyhow::Result<()> {
    let settings = container_settings(network)?;
    for setting in ["ETCD_QUOTA_BACKEND_BYTES=8GiB\n", "ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2382\n"] {
        ensure!(settings.matches(setting).count() == 3, "{settings}");
    }
    for (request, status) in [
        (format!("http://127.0.0.1:{PORTS}/version"), "000"),
        ("http://172.30.79.{10,11,12}:2380/version".to_owned(), "000"),
        (format!("https://127.0.0.1:{PORTS}/v2/keys/key"), "401"),
        (format!(r#"https://127.0.0.1:{PORTS}/v3/kv/range -d '{{"key":"a2V5"}}'"#), "400"),
    ] {
        let script = format!(r"{CURL} -w 'status %{{http_code}}\n' {request} || true");
        let answers = network.shell(WORKSTATION, &script)?;
        ensure!(answers.matches(&format!("status {status}")).count() == 3, "{request}: {answers}");
    }
    let read = format!(
        "docker compose exec infra2 kvorumctl --user root:{PASSWORD} get key | grep kept
        {CURL} -u root:{PASSWORD} https://127.0.0.1:2379/v2/keys/key | grep kept"
    );
    network.shell(WORKSTATION, &read).map(drop)
}
