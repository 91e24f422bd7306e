//! A member whose data differs from the others' is detected, stops serving clients, and is rebuilt with the steps in
//! docs/operations/failures.md.

use std::time::Duration;

use ::tests::cluster::{BackgroundWriter, ClusterConfig};
use ::tests::{Cluster, operator_actions, until};
use anyhow::{Context, ensure};

use crate::support::insert_key_offline;

/// A timeout that covers an election.
const TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn diverged_member_raises_corrupt_alarm_and_is_rebuilt() -> anyhow::Result<()> {
    let program = ::tests::ServerBinary::kvorum()?;
    let settings = ClusterConfig::new(&program, 3).with_flags(&["--experimental-corrupt-check-time=1s"]);
    let mut cluster = Cluster::start(&settings)?;
    let writer = BackgroundWriter::start(cluster.member(0).address(), "k", TIMEOUT)?;
    writer.wait_more_writes(100)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    cluster.member_mut(2).terminate()?;
    insert_key_offline(&cluster.member(2).data_dir().join("member/db"))?;
    cluster.spawn_member(2)?;
    let response = until(TIMEOUT, || {
        let alarms = cluster.etcdctl(&[0], &["alarm", "list"]).ok()?;
        alarms.contains("CORRUPT").then_some(alarms)
    });
    let alarms = response.with_context(|| format!("no alarm was raised\n{}", cluster.logs()))?;
    let id = operator_actions::member_id(&cluster, &[0], &cluster.member(2).setup.name)?;
    ensure!(alarms.contains(&id.to_string()), "{id} is wrong, and not: {alarms}");
    ensure!(alarms.lines().count() == 1, "another member has an alarm too: {alarms}");
    cluster.member(2).wait_log_text(&["data differs from the others"])?;
    let refused = cluster.member(2).client()?.put("x", "1").err().context("it takes writes")?;
    ensure!(format!("{refused:#}").contains("corrupt"), "{refused:#}");
    ensure!(
        cluster.member(2).client()?.get_serializable("ghost").is_err(),
        "it returns a value never written"
    );
    writer.wait_more_writes(50)?;

    cluster.member_mut(2).terminate()?;
    operator_actions::replace_member(&mut cluster, 2)?;
    cluster.member_mut(2).wait_ready()?;
    cluster.etcdctl(&[0], &["alarm", "disarm"])?;
    ensure!(cluster.etcdctl(&[0], &["alarm", "list"])?.trim().is_empty(), "the alarm is still active");
    writer.wait_more_writes(50)?;
    let report = writer.finish()?;
    report.check_no_failures()?;
    report.check_no_lost_writes(&cluster.member(2).client()?)?;
    cluster.wait_equal_hashes(&[0, 1, 2])?;
    ensure!(cluster.member(2).client()?.get("ghost")?.is_none(), "the wrong key still exists");
    cluster.mark_passed()
}
