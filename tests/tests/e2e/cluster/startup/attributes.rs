//! A member with data can change its name and its client URLs, but not to those of another member.

use ::tests::cluster::{Member, MemberConfig};
use ::tests::operator_actions::{etcdctl_with_retry, member_id, register_member, remove_member};
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::config_check::{expect_check_fails, expect_refused, expect_valid};
use super::{ALL, TIMEOUT, config, start, write};

const OWNER: &str = "it belongs to the member m1";

/// The flags that say who a member is.
fn identity_flags(setup: &MemberConfig) -> Vec<String> {
    vec![
        format!("--name={}", setup.name),
        format!("--initial-advertise-peer-urls={}", setup.peer_url()),
        format!("--advertise-client-urls={}", setup.client_url()),
        format!("--initial-cluster={}", setup.initial_cluster),
    ]
}

/// The check must refuse each set of flags beside the running member, and then the check and the start after its crash.
fn expect_all_refused(member: &mut Member, mistakes: &[Vec<String>]) -> anyhow::Result<()> {
    let usual = member.setup.flags.clone();
    expect_valid(member)?;
    for flags in mistakes {
        member.setup.flags = [&usual[..], flags].concat();
        expect_check_fails(member, OWNER)?;
    }
    member.kill()?;
    for flags in mistakes {
        member.setup.flags = [&usual[..], flags].concat();
        expect_refused(member, OWNER)?;
    }
    member.setup.flags = usual;
    member.start()
}

/// Restarts a member with one more flag, and waits until it has published `text`.
fn restart_with(cluster: &mut Cluster, number: usize, flag: &str, text: &str) -> anyhow::Result<()> {
    let id = cluster.member(number).client()?.member_id()?;
    cluster.member_mut(number).setup.flags.push(flag.to_owned());
    expect_valid(cluster.member(number))?;
    cluster.kill_members(&[number])?;
    cluster.restart(number)?;
    let client = cluster.member(number).client()?;
    let is_published = || {
        let own = client.members().ok()?.into_iter().find(|member| member.id == id)?;
        format!("{own:?}").contains(text).then_some(())
    };
    until(TIMEOUT, is_published).with_context(|| format!("{flag} is not published"))
}

#[test]
fn name_and_client_url_of_another_member_are_refused() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let other = identity_flags(&cluster.member(2).setup);
    expect_all_refused(cluster.member_mut(0), &[vec![other[0].clone()], vec![other[2].clone()], other])?;
    write(&cluster, &ALL, "second")?;
    cluster.mark_passed()
}

#[test]
fn settings_of_a_successor_that_has_never_started_are_refused() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    let dead = member_id(&cluster, &[0, 1], "m3")?;
    cluster.kill_members(&[2])?;
    remove_member(&cluster, &[0, 1], dead)?;
    let successor = register_member(&mut cluster, &[0, 1], &["--learner"])?;
    write(&cluster, &[0, 1], "second")?;
    let flags = identity_flags(&cluster.member(successor).setup);
    expect_all_refused(cluster.member_mut(0), &[flags[1..].to_vec(), flags])?;
    cluster.mark_passed()
}

#[test]
fn members_can_be_renamed_and_share_the_url_of_a_balancer() -> anyhow::Result<()> {
    let mut cluster = start(&config()?)?;
    restart_with(&mut cluster, 0, "--name=renamed", "renamed")?;
    write(&cluster, &ALL, "second")?;
    restart_with(&mut cluster, 1, "--name=m1", "m1")?;
    for number in ALL {
        restart_with(&mut cluster, number, "--advertise-client-urls=http://balancer:2379", "balancer")?;
        write(&cluster, &ALL, &number.to_string())?;
    }
    cluster.member(2).wait_log_text(&["another member already advertises this client URL"])?;
    cluster.kill_members(&ALL)?;
    cluster.start_all()?;
    let list = etcdctl_with_retry(&cluster, &[0], &["member", "list"])?;
    ensure!(list.matches("balancer").count() == 3 && !list.contains(", m2, "), "{list}");
    cluster.mark_passed()
}

/// Gives member N the addresses of the machine `N + shift`, and keeps its name.
fn assign_machines(cluster: &mut Cluster, ports: [u16; 3], shift: usize) {
    let machine = |number: usize| {
        (["127.0.0.2", "127.0.0.3", "127.0.0.4"][(number + shift) % 3], ports[(number + shift) % 3])
    };
    let list =
        ALL.map(|number| format!("m{}=http://{}:{}", number + 1, machine(number).0, machine(number).1));
    for number in ALL {
        let (setup, (host, port)) = (&mut cluster.member_mut(number).setup, machine(number));
        (setup.peer_host, setup.peer_port, setup.advertised_port) = (host, port, port);
        setup.initial_cluster = list.join(",");
        setup.flags.push(format!("--listen-peer-urls=http://127.0.0.1:{port},http://{host}:{port}"));
        setup.flags.push(format!("--advertise-client-urls=http://{host}:2379"));
    }
}

#[test]
fn members_that_have_exchanged_their_machines_start_for_a_recovery() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config()?)?;
    let ports = ALL.map(|number| cluster.member(number).setup.peer_port);
    assign_machines(&mut cluster, ports, 0);
    cluster.start_all()?;
    write(&cluster, &ALL, "first")?;
    cluster.kill_members(&ALL)?;
    assign_machines(&mut cluster, ports, 1);
    for number in ALL {
        expect_valid(cluster.member(number))?;
        cluster.spawn_member(number)?;
        let member = cluster.member(number);
        until(TIMEOUT, || member.has_started_raft().then_some(()))
            .with_context(|| member.log_since_start())?;
    }
    cluster.mark_passed()
}
