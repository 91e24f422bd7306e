//! The procedures of the recovery page that need no backup.

use ::tests::cluster::LinkState;
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::{Client, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use testbed::disk::TmpfsDisk;

use super::site::{NODE1, NODE2, NODE3, Site, cluster_config};
use super::{TIMEOUT, services};
use crate::support::{insert_key_offline, make_leader};

const REPLACE: &str = "Replace a member";
const GROW: &str = "Grow or shrink a cluster";
const LOST: &str = "A majority is lost for good";

fn replace_node3(site: &mut Site) -> anyhow::Result<()> {
    site.run(NODE3, REPLACE, "mv ")?;
    let printed = site.run(NODE1, REPLACE, "member replace")?;
    site.append_settings(NODE3, &printed)?;
    site.run(NODE3, REPLACE, "systemctl start").map(drop)
}

/// The page adds node3.
fn add_member(site: &mut Site, machine: usize) -> anyhow::Result<()> {
    let (name, address) = (format!("node{}", machine + 1), format!("10.0.0.{}", machine + 1));
    let add = site.command(GROW, "member add")?.replace("node3", &name).replace("10.0.0.3", &address);
    let printed = site.run_step(NODE1, &add)?;
    site.append_settings(machine, &printed)?;
    site.run(machine, GROW, "systemctl start").map(drop)
}

/// Starts node2 and node3 with their old settings, and adds them to the recovered cluster. The page adds node2.
fn grow_back(site: &mut Site) -> anyhow::Result<()> {
    site.run(NODE2, LOST, "systemctl start")?;
    site.run(NODE3, LOST, "systemctl start")?;
    site.run(NODE1, LOST, "member add")?;
    for step in site.block(LOST, "member add")? {
        site.run_step(NODE1, &step.replace("node2", "node3").replace("10.0.0.2", "10.0.0.3"))?;
    }
    // A promotion returns when node1 has applied it. A member refuses clients until it has done so itself.
    for machine in [NODE2, NODE3] {
        let client = site.client(machine)?;
        until(TIMEOUT, || client.status().ok().filter(|status| !status.is_learner))
            .context("it stays a learner")?;
    }
    Ok(())
}

/// Starts node3, which must exit with this text.
fn check_start_fails(site: &mut Site, text: &str) -> anyhow::Result<()> {
    site.shell(NODE3, "systemctl start --no-block kvorum")?;
    let member = site.cluster.member_mut(NODE3);
    until(TIMEOUT, || (!member.is_running()).then_some(())).context("it keeps running")?;
    ensure!(member.log_since_start().contains(text), "it does not log {text:?}");
    Ok(())
}

fn wait_alarm(site: &mut Site, alarm: &str) -> anyhow::Result<()> {
    site.wait_success(NODE1, &format!("kvorumctl alarm list | grep {alarm}"))
}

#[test]
fn killed_leader_is_started_again_and_catches_up() -> anyhow::Result<()> {
    let (mut site, section) = (Site::start(&cluster_config()?)?, "A member is down");
    make_leader(&mut site.cluster, NODE3)?;
    site.cluster.kill_members(&[NODE3])?;
    site.wait_symptom(section, "kvorumctl status")?;
    site.cluster.wait_leader()?;
    site.put("missed")?;
    site.run(NODE3, section, "systemctl start")?;
    site.finish("A member is down")?.mark_passed()
}

#[test]
fn member_with_a_damaged_log_is_replaced() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    services::stop(site.cluster.member_mut(NODE3))?;
    site.cluster.member(NODE3).damage_wal()?;
    check_start_fails(&mut site, "the log is damaged")?;
    site.cluster.wait_leader()?;
    replace_node3(&mut site)?;
    site.finish("Replace a member")?.mark_passed()
}

#[test]
fn quorum_returns_with_the_failed_members() -> anyhow::Result<()> {
    let (mut site, section) = (Site::start(&cluster_config()?)?, "A majority fails");
    site.cluster.kill_members(&[NODE2, NODE3])?;
    site.wait_symptom(section, "kvorumctl status")?;
    ensure!(site.client(NODE1)?.get_serializable("app/a")?.is_some(), "a serializable read finds nothing");
    site.run(NODE2, section, "systemctl start")?;
    site.run(NODE3, section, "systemctl start")?;
    site.finish("A majority fails")?.mark_passed()
}

#[test]
fn status_with_a_password_points_to_the_lost_quorum() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?.with_flags(&["--bcrypt-cost=4"]))?;
    site.shell(
        NODE1,
        "kvorumctl user add root:secret && kvorumctl user grant-role root root && kvorumctl auth enable",
    )?;
    site.cluster.kill_members(&[NODE2, NODE3])?;
    let printed =
        site.shell(NODE1, "! ETCDCTL_COMMAND_TIMEOUT=4s kvorumctl --user root:secret status 2>&1")?;
    ensure!(
        printed.contains("a login needs a quorum") && !printed.contains("no member answers"),
        "{printed}"
    );
    site.cluster.mark_passed()
}

#[test]
fn survivor_is_recovered_and_lost_write_is_read_from_the_member_that_returns() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    make_leader(&mut site.cluster, NODE3)?;
    site.cluster.kill_members(&[NODE1])?;
    let lease = site.client(NODE3)?.grant_lease(3600)?;
    let earlier = site.client(NODE3)?.put("lost", "earlier")?;
    let (lost, since) = (site.client(NODE3)?.put("lost", "found")?, revision_clock::now());
    site.cluster.kill_members(&[NODE2, NODE3])?;
    site.cluster.member(NODE2).wipe()?;
    site.cluster.spawn_member(NODE1)?;
    until(TIMEOUT, || site.cluster.member(NODE1).has_started_raft().then_some(())).context("no start")?;

    site.run(NODE2, LOST, "systemctl stop")?;
    site.run(NODE3, LOST, "systemctl stop")?;
    site.run(NODE1, LOST, "--dry-run")?;
    ensure_jumped(site.put("alone")?, since)?;
    site.run(NODE3, LOST, "--rejoin")?;
    grow_back(&mut site)?;
    ensure!(site.client(NODE3)?.get("lost")?.is_none(), "node3 serves the old history");

    site.run(NODE3, "Read the lost writes", "--from-data-dir")?;
    let rescued = format!("--data-dir={}", site.cluster.member(NODE3).dir().join("rescued").display());
    let rescued = StandaloneServer::start(&ServerBinary::kvorum()?, &[&rescued])?;
    let found = Client::with_timeout(rescued.address(), TIMEOUT)?.get_prefix("lost")?;
    ensure!(
        found.kvs.len() == 1 && found.kvs[0].value == "found",
        "the data that was moved aside has {found:?}"
    );
    assert_eq!(found.header.map(|header| header.revision), Some(lost));
    let run = |words: &[&str]| ::tests::etcdctl::run(&rescued.url(), words);
    assert_eq!(run(&["get", "lost", &format!("--rev={earlier}")])?, "lost\nearlier\n");
    ensure!(run(&["lease", "keep-alive", "--once", &format!("{lease:x}")])?.contains("TTL(3600)"));
    site.finish("A majority is lost for good")?.mark_passed()
}

#[test]
fn one_of_two_histories_is_given_up() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    site.cluster.kill_members(&[NODE1, NODE2, NODE3])?;
    site.cluster.member(NODE2).wipe()?;
    for (machine, lost) in [(NODE3, "node1,node2"), (NODE1, "node2,node3")] {
        site.shell(machine, &format!("kvorum recover --data-dir /var/lib/kvorum/data --lost={lost} --yes"))?;
        site.shell(machine, "systemctl start kvorum && systemctl stop kvorum")?;
    }
    site.shell(NODE1, "systemctl start kvorum")?;
    site.shell(NODE3, "systemctl start kvorum")?;
    site.put("kept")?;
    site.client(NODE3)?.put("given up", "1")?;
    site.cluster.member(NODE3).wait_log_text(&["split brain: two histories"])?;

    site.run(NODE3, "Two histories", "--rejoin")?;
    grow_back(&mut site)?;
    ensure!(site.client(NODE3)?.get("given up")?.is_none(), "node3 serves its own history");
    site.finish("Two histories")?.mark_passed()
}

#[test]
fn cluster_leaves_nospace_and_accepts_writes() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?.with_flags(&["--quota-backend-bytes=1000000"]))?;
    let value: String = std::iter::repeat_with(|| rand::random_range('a'..='z')).take(100_000).collect();
    let client = site.client(NODE1)?;
    let refusal = until(TIMEOUT, || client.put("large", &value).err()).context("the quota is not reached")?;
    ensure!(format!("{refusal:#}").contains("database space exceeded"), "{refusal:#}");
    wait_alarm(&mut site, "NOSPACE")?;
    let step = site.command("Leave NOSPACE", "kvorumctl alarm resolve")?;
    site.run_step(NODE1, &step.replace("kvorumctl", "echo yes | kvorumctl"))?;
    site.put("after")?;
    ensure!(client.get("large")? == Some(value), "the current value is lost");
    site.finish("Leave NOSPACE")?.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs root"]
fn member_accepts_writes_when_its_disk_has_space_again_needs_root() -> anyhow::Result<()> {
    let mut site = Site::prepare_systemd(&cluster_config()?)?;
    let disk = TmpfsDisk::mount(&site.cluster.member(NODE3).dir().join("disk"), 256 << 20)?;
    site.cluster.member_mut(NODE3).setup.flags.push("--data-dir=disk/data".to_owned());
    site.bootstrap("systemctl start --no-block kvorum")?;
    make_leader(&mut site.cluster, NODE1)?;
    disk.fill()?;
    site.cluster.member(NODE3).wait_log_text(&["the disk is full"])?;
    let refusal = site.client(NODE3)?.put("refused", "1").err().context("it accepts writes")?;
    ensure!(format!("{refusal:#}").contains("database space exceeded"), "{refusal:#}");
    site.put("meanwhile")?;
    disk.remove_filler()?;
    site.run(NODE3, "A full disk", "systemctl start")?;
    let mut cluster = site.finish("A full disk")?;
    cluster.kill_members(&[NODE3])?;
    drop(disk);
    cluster.mark_passed()
}

#[test]
fn corrupt_member_is_found_and_replaced() -> anyhow::Result<()> {
    let config = cluster_config()?.with_flags(&["--corrupt-check-time=1s"]);
    let mut site = Site::start(&config)?;
    services::stop(site.cluster.member_mut(NODE3))?;
    insert_key_offline(&site.cluster.member(NODE3).data_dir().join("member/db"))?;
    site.cluster.spawn_member(NODE3)?;
    wait_alarm(&mut site, "CORRUPT")?;
    site.run(NODE1, "The CORRUPT alarm", "member list")?;
    replace_node3(&mut site)?;
    ensure!(site.client(NODE3)?.get("ghost")?.is_none(), "the wrong key still exists");
    site.finish("The CORRUPT alarm")?.mark_passed()
}

#[test]
fn fenced_member_is_added_again() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    site.run(NODE1, GROW, "member remove")?;
    let member = site.cluster.member_mut(NODE3);
    until(TIMEOUT, || (!member.is_running()).then_some(())).context("the removed member keeps running")?;
    check_start_fails(&mut site, "this member is fenced")?;
    site.run(NODE3, "A member waits or is fenced", "journalctl")?;
    site.run(NODE3, REPLACE, "mv ")?;
    add_member(&mut site, NODE3)?;
    site.finish("A member waits or is fenced")?.mark_passed()
}

#[test]
fn partitioned_member_is_found_and_catches_up() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?.with_links())?;
    site.cluster.links().partition(&[NODE1, NODE2], &[NODE3], LinkState::Cut);
    site.wait_symptom("A partition", "kvorumctl status")?;
    site.cluster.wait_leader_among(&[NODE1, NODE2])?;
    site.put("missed")?;
    site.cluster.links().heal();
    site.finish("A partition")?.mark_passed()
}

#[test]
fn members_at_new_addresses_are_recovered() -> anyhow::Result<()> {
    let (mut site, section) = (Site::start(&cluster_config()?)?, "All addresses have changed");
    // The first stops last, so that no log is better.
    make_leader(&mut site.cluster, NODE1)?;
    site.cluster.kill_members(&[NODE3, NODE2, NODE1])?;
    for machine in [NODE1, NODE2, NODE3] {
        let (setup, port) = (&mut site.cluster.member_mut(machine).setup, ::tests::free_port()?);
        let old = setup.peer_url();
        (setup.peer_port, setup.advertised_port) = (port, port);
        let edit = format!("sed -i 's#{old}#{}#' kvorum.conf", setup.peer_url());
        [NODE1, NODE2, NODE3].into_iter().try_for_each(|at| site.shell(at, &edit).map(drop))?;
    }
    for machine in [NODE1, NODE2, NODE3] {
        site.run(machine, section, "systemctl start")?;
        until(TIMEOUT, || site.cluster.member(machine).has_started_raft().then_some(()))
            .context("it does not start")?;
    }
    let printed = site.run(NODE1, section, "recover")?;
    ensure!(
        printed.contains(&format!("--peer-urls={}", site.cluster.member(NODE2).setup.peer_url())),
        "{printed}"
    );
    grow_back(&mut site)?;
    site.finish("All addresses have changed")?.mark_passed()
}

#[test]
#[ignore = "make test-full PART=recovery: grows a cluster back by hand"]
fn cluster_on_old_disks_uses_no_revision_again() -> anyhow::Result<()> {
    let (mut site, section) = (Site::start(&cluster_config()?)?, "All disks were set back");
    let on_all = |site: &mut Site, command: &str| {
        [NODE3, NODE2, NODE1].into_iter().try_for_each(|at| site.shell(at, command).map(drop))
    };
    on_all(&mut site, "systemctl stop kvorum; cp -a data old")?;
    on_all(&mut site, "systemctl start --no-block kvorum")?;
    site.wait_serving()?;
    let seen = site.client(NODE1)?.put("lost", "")?;
    on_all(&mut site, "systemctl stop kvorum; rm -r data; mv old data")?;
    [NODE1, NODE2, NODE3].into_iter().try_for_each(|at| site.run(at, section, "verify").map(drop))?;
    site.run(NODE1, section, "--lost")?;
    site.run(NODE2, section, "--rejoin")?;
    site.run(NODE3, section, "--rejoin")?;
    grow_back(&mut site)?;
    ensure!(site.put("later")? > seen, "a revision is used again");
    site.finish("All disks were set back")?.mark_passed()
}
