//! Members get their sites, and a second site joins without votes.

use ::tests::cluster::sites::{self, AUTO_REJOIN, EAST, SiteList, WEST};
use ::tests::metrics::wait_metric;
use ::tests::operator_actions::etcdctl_with_retry;
use ::tests::{Cluster, until};
use anyhow::{Context as _, ensure};

use super::{TIMEOUT, all_members, config, readyz, restart_at_site, switch_over};
use crate::cluster::startup::{expect_log, expect_value, expect_waiting, lose_volumes, write};
use crate::recovery::expect_output;

fn member_count(cluster: &Cluster) -> anyhow::Result<usize> {
    Ok(cluster.member(0).client()?.members()?.len())
}

fn site_names(list: &SiteList) -> Vec<&str> {
    list.sites.iter().map(|site| site.name.as_str()).collect()
}

#[test]
fn standby_joins_only_when_there_is_an_active_site_that_cannot_bootstrap() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?.with_flags(&AUTO_REJOIN))?;
    write(&cluster, &[0], "first")?;
    let west = sites::add_process(&mut cluster, Some(WEST))?;
    cluster.spawn_member(west)?;
    expect_waiting(cluster.member_mut(west), "no active site yet")?;
    let list = sites::list(cluster.member(0).address())?;
    ensure!(list.sites.is_empty() && list.active.is_empty(), "{list:?}");

    restart_at_site(&mut cluster, 0, Some(EAST))?;
    expect_log(cluster.member(west), &["could bootstrap a second cluster"])?;
    assert_eq!(member_count(&cluster)?, 1);
    ensure!(sites::list(cluster.member(0).address())?.members().all(|member| member.may_bootstrap));

    sites::list_everybody(&mut cluster);
    restart_at_site(&mut cluster, 0, Some(EAST))?;
    sites::wait_healthy(&cluster, &[0, west])?;
    expect_value(&cluster, &[west], "first")?;

    let without_site = sites::add_process(&mut cluster, None)?;
    cluster.spawn_member(without_site)?;
    expect_log(cluster.member(without_site), &["this member needs --site"])?;
    let list = sites::list(cluster.member(west).address())?;
    assert_eq!(
        (site_names(&list), list.voters(), member_count(&cluster)?),
        (vec![EAST, WEST], vec!["m1"], 2)
    );
    ensure!(list.members().all(|member| !member.may_bootstrap), "{list:?}");
    cluster.mark_passed()
}

#[test]
fn member_add_builds_a_standby_and_max_learners_counts_only_plain_learners() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&config(1)?.with_flags(&["--site=east"]))?;
    sites::wait_active(&cluster, &[0], EAST)?;
    write(&cluster, &[0], "first")?;
    let add = |cluster: &Cluster, number: usize| {
        let setup = &cluster.member(number).setup;
        let urls = format!("--peer-urls={}", setup.peer_url());
        etcdctl_with_retry(cluster, &[0], &["member", "add", &setup.name, &urls, "--learner"])
    };
    // The list of the first names a member that the cluster does not have yet.
    let west = sites::prepare_standby(&mut cluster, WEST, 2)?;
    for number in west.iter().copied() {
        cluster.spawn_member(number)?;
        expect_waiting(cluster.member_mut(number), "kvorumctl member add")?;
        add(&cluster, number)?;
        sites::wait_healthy(&cluster, &[0, number])?;
    }
    expect_value(&cluster, &west, "first")?;

    let plain = sites::add_process(&mut cluster, None)?;
    add(&cluster, plain)?;
    let refused =
        cluster.etcdctl(&[0], &["member", "add", "x", "--peer-urls=http://127.0.0.1:1", "--learner"]);
    ensure!(format!("{refused:?}").contains("too many learner"), "{refused:?}");
    cluster.spawn_member(plain)?;
    let client = cluster.member(plain).client()?;
    until(TIMEOUT, || client.get_serializable("key").ok()?).context("the learner gets no data")?;
    for answer in [client.get("key").map(drop), client.put("key", "no").map(drop), client.members().map(drop)]
    {
        ensure!(format!("{answer:?}").contains("rpc not supported for learner"), "{answer:?}");
    }
    assert_eq!(readyz(cluster.member(plain))?.status, 503);

    sites::promote(&cluster, 0, WEST, &[])?;
    let list = sites::wait_list(&cluster, 0, |list| list.has_all_votes(WEST))?;
    assert_eq!((site_names(&list), list.voters()), (vec!["", EAST, WEST], vec!["m2", "m3"]));
    cluster.mark_passed()
}

#[test]
fn invalid_site_name_prevents_the_start() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(1)?)?;
    let member = cluster.member_mut(0);
    for name in ["east,west", "two words", "-east", "\u{f6}st", &"x".repeat(64)] {
        sites::set_site(&mut member.setup, Some(name));
        member.spawn()?;
        let (status, log) = (member.wait_exit()?, member.log_since_start());
        ensure!(
            status.code() == Some(1) && log.contains("--site: the name of a site"),
            "{name}: {status}, {log}"
        );
        ensure!(!member.data_dir().exists(), "{name}: it has created its directory");
    }
    let longest = format!("Eu-west_1.{}", "x".repeat(53));
    sites::set_site(&mut member.setup, Some(&longest));
    cluster.start_all()?;
    sites::wait_active(&cluster, &[0], &longest)?;
    cluster.mark_passed()
}

#[test]
fn voters_keep_their_votes_while_their_site_is_renamed_in_the_wrong_order() -> anyhow::Result<()> {
    const VOTERS: [&str; 3] = ["m1", "m2", "m3"];
    let mut cluster = sites::start(&config(3)?, 1)?;
    // A standby member may move.
    restart_at_site(&mut cluster, 3, Some("north"))?;
    sites::wait_list(&cluster, 2, |list| site_names(list) == [EAST, "north"])?;

    restart_at_site(&mut cluster, 0, None)?;
    sites::wait_list(&cluster, 2, |list| site_names(list) == ["", EAST, "north"])?;
    for number in [0, 1] {
        restart_at_site(&mut cluster, number, Some("south"))?;
        expect_log(cluster.member(number), &["--site has no effect"])?;
    }
    let doctor = || {
        let output = ::tests::etcdctl::kvorumctl(&[
            "--endpoints",
            &cluster.member(2).setup.client_url(),
            "doctor",
            "-w",
            "json",
        ]);
        output.unwrap_or_else(|error| error.to_string())
    };
    ensure!(
        ::tests::until(TIMEOUT, || doctor().contains("--site has no effect on m1, m2").then_some(()))
            .is_some(),
        "{}",
        doctor()
    );
    assert_eq!(sites::wait_list(&cluster, 2, |list| list.active == EAST)?.voters(), VOTERS);

    restart_at_site(&mut cluster, 1, None)?;
    restart_at_site(&mut cluster, 2, Some("south"))?;
    sites::wait_list(&cluster, 0, |list| list.active.is_empty())?;
    restart_at_site(&mut cluster, 1, Some("south"))?;
    assert_eq!(sites::wait_list(&cluster, 3, |list| list.has_all_votes("south"))?.voters(), VOTERS);
    cluster.mark_passed()
}

#[test]
fn three_voters_in_three_sites_keep_their_votes() -> anyhow::Result<()> {
    const SITES: [&str; 3] = ["a", "b", "c"];
    let mut cluster = Cluster::new_unstarted(&config(3)?)?;
    for (number, site) in SITES.into_iter().enumerate() {
        sites::set_site(&mut cluster.member_mut(number).setup, Some(site));
    }
    cluster.start_all()?;
    // The metrics show the survey from which the leader has decided.
    let leader = cluster.wait_leader()?;
    wait_metric(cluster.member(leader).address(), "kvorum_site_voters", "", 3.0..=3.0)
        .context("the leader does not see the sites")?;
    sites::wait_healthy(&cluster, &[0, 1, 2])?;
    let refused = sites::promote_command(&cluster, leader, "a", &[])?.output()?;
    expect_output(&refused, 1, &["fewer failures", "0 instead of 1"])?;

    cluster.kill_members(&[leader])?;
    let others = cluster.other_members(leader);
    write(&cluster, &others, "first")?;
    let list = sites::list(cluster.member(others[0]).address())?;
    assert_eq!((list.active.as_str(), site_names(&list), list.voters().len()), ("", SITES.to_vec(), 3));
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: six members"]
fn six_members_that_are_bootstrapped_together_give_the_votes_to_one_site() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&config(6)?)?;
    for number in 0..6 {
        sites::set_site(&mut cluster.member_mut(number).setup, Some([EAST, WEST][number / 3]));
    }
    cluster.start_all()?;
    let list = sites::wait_list(&cluster, 0, |list| !list.active.is_empty())?;
    sites::wait_active(&cluster, &all_members(&cluster), &list.active)?;
    write(&cluster, &all_members(&cluster), "first")?;
    switch_over(&cluster, 0, if list.active == EAST { WEST } else { EAST }, &[])?;
    expect_value(&cluster, &all_members(&cluster), "first")?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: six members"]
fn standby_joins_while_a_voter_is_away() -> anyhow::Result<()> {
    let mut cluster = sites::start_east(&config(3)?)?;
    let west = sites::prepare_standby(&mut cluster, WEST, 3)?;
    sites::wait_list(&cluster, 0, |list| list.members().all(|member| !member.may_bootstrap))?;
    cluster.kill_members(&[2])?;
    write(&cluster, &[0, 1], "first")?;
    sites::start_standby(&mut cluster, &west)?;
    expect_value(&cluster, &west, "first")?;
    assert_eq!(sites::list(cluster.member(west[0]).address())?.voters(), ["m1", "m2", "m3"]);
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-full PART=sites: restarts four members, and replaces two"]
fn auto_replace_gives_a_lost_volume_the_role_of_its_site() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(3)?, 1)?;
    let all = all_members(&cluster);
    write(&cluster, &all, "first")?;
    cluster.kill_members(&all)?;
    for number in all.iter().copied() {
        let flags = &mut cluster.member_mut(number).setup.flags;
        flags.retain(|flag| !AUTO_REJOIN.contains(&flag.as_str()));
        flags.push("--auto-replace".to_owned());
    }
    cluster.start_all()?;
    for lost in [3, 1] {
        let old_id = cluster.member(lost).client()?.member_id()?;
        lose_volumes(&mut cluster, &[lost])?;
        cluster.spawn_member(lost)?;
        sites::wait_healthy(&cluster, &all)?;
        sites::wait_active(&cluster, &all, EAST)?;
        expect_value(&cluster, &[lost], "first")?;
        let list = sites::list(cluster.member(lost).address())?;
        assert_eq!((list.voters(), list.members().count()), (vec!["m1", "m2", "m3"], 4));
        ensure!(list.members().all(|member| member.id != old_id), "the old identity is left: {list:?}");
    }
    cluster.mark_passed()
}
