//! The data of the third member is recovered at another address. That is a drill while the original runs, and a move if it does not.

use ::tests::Cluster;
use ::tests::files::copy_dir;
use anyhow::ensure;

use super::{expect_superseded, recover, start_named, start_without_quorum, wait_split_brain};
use crate::cluster::startup::{ALL, config, expect_log, expect_value, write};

const COPY: usize = 3;

/// Three stopped members, and a stopped copy that was recovered meanwhile.
fn with_recovered_copy() -> anyhow::Result<Cluster> {
    let mut cluster = start_named(&config()?)?;
    for number in ALL {
        cluster.member_mut(number).terminate()?;
    }
    cluster.add_process("new")?;
    copy_dir(&cluster.member(2).data_dir(), &cluster.member(COPY).data_dir())?;
    let setup = &mut cluster.member_mut(COPY).setup;
    (setup.name, setup.initial_cluster) = ("m3".to_owned(), format!("m3={}", setup.peer_url()));
    start_without_quorum(&mut cluster, COPY)?;
    recover(cluster.member(COPY), &["--lost=m1,m2"])?;
    cluster.member_mut(COPY).terminate()?;
    Ok(cluster)
}

#[test]
fn recovered_copy_stops_nobody_even_when_the_original_stops_later() -> anyhow::Result<()> {
    let mut cluster = with_recovered_copy()?;
    cluster.start_members(&ALL)?;
    write(&cluster, &ALL, "second")?;
    cluster.restart(COPY)?;
    (0..2).try_for_each(|number| wait_split_brain(cluster.member(number)))?;
    let is_told = |number| cluster.member(number).log().contains("a copy of a member was recovered");
    ensure!((0..2).any(is_told), "no member names the cause");
    write(&cluster, &ALL, "third")?;

    for number in ALL {
        cluster.member_mut(number).terminate()?;
    }
    cluster.start_members(&[0, 1])?;
    (0..2).try_for_each(|number| expect_log(cluster.member(number), &["split brain"]))?;
    write(&cluster, &[0, 1], "fourth")?;
    expect_value(&cluster, &[COPY], "first")?;
    cluster.mark_passed()
}

#[test]
fn survivor_that_has_moved_fences_the_old_majority() -> anyhow::Result<()> {
    let mut cluster = with_recovered_copy()?;
    cluster.start_members(&[0, 1])?;
    write(&cluster, &[0, 1], "lost")?;
    cluster.restart(COPY)?;
    (0..2).try_for_each(|number| expect_superseded(cluster.member_mut(number)))?;
    expect_value(&cluster, &[COPY], "first")?;
    cluster.mark_passed()
}
