//! A rolling upgrade from the last release, which `.ci/released` builds.

use std::fs;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::Settings;
use ::tests::etcdctl::kvorumctl;
use ::tests::node::Flavor;
use ::tests::{Cluster, Program, root, until};
use anyhow::{Context, ensure};

use crate::torture::storage::load::Load;

const LONG: Duration = Duration::from_mins(1);
/// Checked operations between two steps.
const OPERATIONS: u64 = 2_000;

fn released() -> anyhow::Result<Program> {
    let built = Command::new(root().join(".ci/released")).output()?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    Ok(Program { path: String::from_utf8(built.stdout)?.trim().into(), flavor: Flavor::Kvorum })
}

#[test]
fn rolling_upgrade_with_a_rollback_loses_nothing() -> anyhow::Result<()> {
    let (old, new) = (released()?, Program::kvorum()?);
    let settings = Settings::new(&old, 3).on_disk().flags(&["--bcrypt-cost=4", "--corrupt-check-time=1s"]);
    let mut cluster = Cluster::start(&settings)?;
    let format = |cluster: &Cluster, number| {
        fs::read_to_string(cluster.member(number).data_dir().join("member/format"))
    };
    // The old version can answer from an old state after its start, so nobody reads at single members.
    let load = Load::start(&cluster, 1, false)?;
    for (number, program) in [(0, &new), (1, &new), (0, &old), (0, &new), (2, &new)] {
        load.wait_more(OPERATIONS)?;
        ensure!(format(&cluster, 1)? == "kvorum 1\n", "the level was raised while an old member ran");
        cluster.member_mut(number).terminate()?;
        cluster.member_mut(number).set_program(program);
        cluster.restart(number)?;
    }
    let is_raised =
        || (0..3).all(|number| format(&cluster, number).is_ok_and(|format| format == "kvorum 2\n"));
    until(LONG, || is_raised().then_some(())).context("the level is not raised")?;
    load.wait_more(OPERATIONS)?;
    let doctor =
        kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "--user=root:secret", "doctor"]);
    let doctor = doctor.unwrap_or_else(|warnings| warnings.to_string());
    ensure!(doctor.contains("supports level 2; the cluster is at level 2"), "{doctor}");

    // From now on the old version refuses the data.
    cluster.member_mut(2).terminate()?;
    cluster.member_mut(2).set_program(&old);
    ensure!(cluster.restart(2).is_err_and(|error| error.to_string().contains("written by a newer Kvorum")));
    cluster.member_mut(2).set_program(&new);
    cluster.restart(2)?;
    load.wait_more(OPERATIONS)?;
    load.finish()?;
    cluster.done()
}
