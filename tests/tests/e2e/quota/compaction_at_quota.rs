//! `--auto-compaction-at-quota` with real members. The part `storage` has the long run under a steady writer.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::create_users;
use ::tests::metrics::{metric_sum, wait_metric};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, operator_actions, until};
use anyhow::{Context as _, ensure};
use rand::distr::{Alphanumeric, SampleString as _};

use super::{TIMEOUT, nospace};

const FLAG: &str = "--auto-compaction-at-quota";
const LOG_TEXT: &str = "the history was cut short";
const COMPACTED: &str = "etcd_debugging_mvcc_compact_revision";
const REVISION: &str = "etcd_debugging_mvcc_current_revision";
const HISTORY_SECONDS: &str = "kvorum_history_seconds";
const COMPACTIONS: &str = "kvorum_auto_compactions_at_quota_total";

#[test]
fn voters_that_restart_during_nospace_do_not_each_halve_the_history_and_recover() -> anyhow::Result<()> {
    let flags = [nospace::QUOTA, "--auto-compaction-retention=8h", "--auto-disarm", "--bcrypt-cost=4"];
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&flags))?;
    nospace::fill_quota(&cluster, 0)?;
    let revision: u64 = nospace::current_revision(&cluster)?.parse()?;
    create_users(|words| cluster.etcdctl(&[0], words).map(drop))?;

    // All three then pass the mark at the same moment.
    cluster.kill_members(&[0, 1, 2])?;
    for number in 0..3 {
        cluster.member_mut(number).setup.flags.push(FLAG.to_owned());
        cluster.spawn_member(number)?;
    }
    wait_metric(cluster.member(0).address(), COMPACTED, "", 1.0..)?;
    let as_root = |words: &[&str]| cluster.etcdctl(&[0, 1, 2], &[&["--user=root:secret"], words].concat());
    until(TIMEOUT, || as_root(&["put", "again", "1"]).ok())
        .with_context(|| format!("writes do not work again:\n{}", cluster.logs()))?;

    // The member that has proposed it counts it in its next round, which can come after the space is free.
    let has_counted =
        |number| metric_sum(cluster.member(number).address(), COMPACTIONS, "").is_ok_and(|count| count > 0.0);
    until(TIMEOUT, || (0..3).any(has_counted).then_some(()))
        .context("no member has counted the compaction")?;
    for member in (0..3).map(|number| cluster.member(number)) {
        let compacted = metric_sum(member.address(), COMPACTED, "")? as u64;
        // The first compaction may spare what was replayed last. If it leaves more than two thirds, the next one halves that.
        ensure!((1..=revision * 7 / 10).contains(&compacted), "{compacted} of {revision} are compacted");
        let count = metric_sum(member.address(), COMPACTIONS, "")? as u64;
        if count > 0 {
            member.wait_log_text(&[LOG_TEXT, "history-left-seconds"])?;
            ensure!(metric_sum(member.address(), HISTORY_SECONDS, "")? >= 10.0, "too little history is left");
        }
        ensure!(
            metric_sum(member.address(), "kvorum_history_cut_short", "")? as u64 == count.min(1),
            "the alert's metric is wrong"
        );
    }
    let endpoints: Vec<_> = (0..3).map(|number| cluster.member(number).setup.client_url()).collect();
    let doctor = ["--user=root:secret", "--endpoints", &endpoints.join(","), "doctor"];
    // Other findings, such as a slow disk, can make it fail.
    let report = ::tests::etcdctl::kvorumctl(&doctor).unwrap_or_else(|error| error.to_string());
    ensure!(report.contains(LOG_TEXT) && report.contains("it reaches back at least"), "{report}");
    cluster.mark_passed()
}

#[test]
fn follower_compacts_bridged_keys_for_its_own_quota_and_a_learner_never_does() -> anyhow::Result<()> {
    const WRITES: u64 = 400;
    const VALUE_BYTES: usize = 40_000;
    let flags = [FLAG, "--enable-v2", "--v2-bridge-prefix=v2/"];
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&flags))?;
    let leader = cluster.wait_leader()?;
    let learner = operator_actions::register_member(&mut cluster, &[leader], &["--learner"])?;
    cluster.member_mut(learner).setup.flags.push("--quota-backend-bytes=4MiB".to_owned());
    cluster.spawn_member(learner)?;
    let mut v2 = V2Client::new(&[cluster.member(leader).address()], TIMEOUT);
    for _ in 0..WRITES {
        v2.request("PUT", "/key", &[("value", &Alphanumeric.sample_string(&mut rand::rng(), VALUE_BYTES))])?;
    }
    let revision = metric_sum(cluster.member(leader).address(), REVISION, "")? as u64;
    ensure!(revision > WRITES, "only {revision} revisions were written");
    wait_metric(cluster.member(learner).address(), REVISION, "", revision as f64..=revision as f64)?;

    // The learner is far above its quota, and would act before the follower has run for ten seconds.
    let follower = (leader + 1) % 3;
    let address = cluster.member(follower).address();
    let quota = metric_sum(address, "etcd_mvcc_db_total_size_in_bytes", "")? as u64 / 9 * 10;
    cluster.member_mut(follower).terminate()?;
    cluster.member_mut(follower).setup.flags.push(format!("--quota-backend-bytes={quota}"));
    cluster.restart(follower)?;
    wait_metric(address, COMPACTIONS, "", 1.0..)?;
    wait_metric(address, "etcd_mvcc_db_total_size_in_use_in_bytes", "", ..(quota / 3 * 2) as f64)?;
    ensure!(metric_sum(address, HISTORY_SECONDS, "")? >= 10.0, "too little history is left");
    for number in cluster.other_members(follower) {
        let compacted = wait_metric(cluster.member(number).address(), COMPACTED, "", 1.0..)? as u64;
        ensure!(compacted == revision.div_ceil(2), "{compacted} of {revision} are compacted");
        ensure!(
            metric_sum(cluster.member(number).address(), COMPACTIONS, "")? == 0.0,
            "member {number} has compacted"
        );
    }
    let value = v2.request("GET", "/key", &[])?.node("value").as_str().map(str::len);
    ensure!(value == Some(VALUE_BYTES), "the value has {value:?} bytes");
    cluster.mark_passed()
}
