//! When v2 cannot grow, operators are told, and clients keep their locks.

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use rand::distr::{Alphanumeric, SampleString as _};

use super::TIMEOUT;

pub(crate) const SMALL_BUDGET: &str = "--quota-backend-bytes=1MiB";

/// Adds about 87 % of [`SMALL_BUDGET`] in one write, so that no flush moves the size across a threshold.
pub(crate) fn add_large_value(v2: &mut V2Client) -> anyhow::Result<()> {
    let value = Alphanumeric.sample_string(&mut rand::rng(), 900_000);
    let answer = v2.request("POST", "/queue?noValueOnSuccess=true", &[("value", &value)])?;
    ensure!(answer.status == 201, "{answer:?}");
    Ok(())
}

#[test]
fn v2_lock_is_renewed_while_the_budget_or_the_memory_is_full() -> anyhow::Result<()> {
    let locks = ["/leader".to_owned(), format!("/{}", "long".repeat(2100))];
    for (flag, refusal) in [(SMALL_BUDGET, "space exceeded"), ("--memory-limit=4000000", "not enough memory")]
    {
        let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
        let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
        for lock in &locks {
            ensure!(v2.request("PUT", lock, &[("value", "one"), ("ttl", "600")])?.status == 201);
        }
        (0..3).try_for_each(|_| add_large_value(&mut v2))?;
        // With the limit from the start, the long key could not have been created.
        cluster.member_mut(0).terminate()?;
        cluster.member_mut(0).setup.flags.push(flag.to_owned());
        cluster.restart(0)?;
        let mut v2 = V2Client::new(&[cluster.member(0).address()], TIMEOUT);
        let refused = until(TIMEOUT, || add_large_value(&mut v2).err()).context("there is no limit")?;
        ensure!(refused.to_string().contains(refusal), "{refused}");
        for lock in &locks {
            for (form, code) in [
                (&[("value", "one"), ("prevValue", "one"), ("ttl", "600")][..], 0),
                (&[("value", "two"), ("ttl", "600")], 0),
                (&[("value", "2"), ("prevExist", "true")], 0),
                (&[("value", "3"), ("prevValue", "one")], 101),
                (&[("value", "other"), ("prevExist", "false")], 105),
                (&[("value", "22")], 300),
            ] {
                let answer = v2.request("PUT", lock, form)?;
                ensure!(answer.error_code() == code, "{flag} {form:?}: {answer:?}");
            }
        }
        let answer = v2.request("PUT", "/new", &[("value", "")])?;
        ensure!((answer.status, answer.error_code()) == (507, 300), "{answer:?}");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn status_top_and_doctor_report_the_v2_budget_before_and_while_it_is_full() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &[SMALL_BUDGET])?;
    let mut v2 = V2Client::new(&[server.address()], TIMEOUT);
    let run = |words: &[&str]| {
        kvorumctl(&[&["--endpoints", &server.url(), "--command-timeout=1m"], words].concat())
    };
    for (keys, level, is_full) in [("1 v2 key", "warning", false), ("2 v2 keys", "bad", true)] {
        add_large_value(&mut v2)?;
        let reports = [run(&["status"]), run(&["top", "--once"]), run(&["doctor"])];
        ensure!(reports[0].is_err() == is_full, "{reports:?}");
        let [status, top, doctor] = reports.map(|report| report.unwrap_or_else(|error| error.to_string()));
        ensure!(top.contains(keys), "{top}");
        ensure!(doctor.contains("keys stat"), "{doctor}");
        for (report, word) in [(status, "leader"), (top, ": "), (doctor, level)] {
            let line =
                report.lines().find(|line| line.contains("of the v2 budget")).context(report.clone())?;
            ensure!(line.contains(word) && line.contains("are refused") == is_full, "{report}");
        }
    }
    v2.request("DELETE", "/queue?recursive=true", &[])?;
    ensure!(!run(&["status"])?.contains("budget"));
    Ok(())
}

/// All deleted values stay in the event history, and the nodes stay far above the budget.
#[test]
fn removing_compressed_values_frees_the_budget_while_a_client_writes() -> anyhow::Result<()> {
    const COMPACTED: &str = "compacted the files of v2";
    for (method, path) in [
        ("DELETE", "/0?recursive=true"),
        ("DELETE", "/0/job"),
        ("PUT", "/0/job"),
        ("PUT", "/0?dir=true&prevExist=true&ttl=1"),
    ] {
        let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
        let address = cluster.member(0).address();
        let mut v2 = V2Client::new(&[address], TIMEOUT);
        for number in 0..4 {
            let value = Alphanumeric.sample_string(&mut rand::rng(), 300_000) + &"x".repeat(600_000);
            ensure!(v2.request("PUT", &format!("/{number}/job"), &[("value", &value)])?.status == 201);
        }
        ensure!(v2.request("PUT", "/leader", &[("value", "one")])?.status == 201);
        cluster.member_mut(0).terminate()?;
        cluster.member_mut(0).setup.flags.push(SMALL_BUDGET.to_owned());
        cluster.restart(0)?;
        cluster.member(0).wait_log_text(&[COMPACTED])?;
        let mut v2 = V2Client::new(&[address], TIMEOUT);
        ensure!(v2.request("POST", "/new", &[])?.status == 507);

        ensure!(v2.request(method, path, &[])?.status == 200);
        let accepted = until(TIMEOUT, || {
            v2.request("PUT", "/leader", &[("value", "one")]).ok()?;
            v2.request("POST", "/new", &[]).ok().filter(|answer| answer.status == 201)
        });
        // These writes begin a block of the memtable, which is as large as the budget.
        for _ in 0..100 {
            ensure!(v2.request("PUT", "/leader", &[("value", "one")])?.status == 200);
        }
        let is_free = |used: &f64| *used < 1.0;
        let accepted = accepted.and_then(|_| {
            until(TIMEOUT, || {
                metric_sum(address, "kvorum_limit_used_ratio", "v2-budget").ok().filter(is_free)
            })
        });
        let size = metric_sum(address, "kvorum_v2_size_bytes", "")?;
        ensure!(accepted.is_some(), "after {method} {path}, the size is {size}");
        let log = cluster.member(0).log();
        ensure!(log.matches(COMPACTED).count() <= 2 && !log.contains("defragmenting"), "{log}");
        cluster.mark_passed()?;
    }
    Ok(())
}
