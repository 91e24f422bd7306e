//! The procedures of the recovery page and the backup page that go back to an earlier state.

use std::collections::BTreeSet;
use std::fs;

use ::tests::metrics::wait_metric;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::revision_clock::{self, ensure_jumped};
use anyhow::ensure;

use super::page::Step;
use super::site::{ALL, NODE1, NODE2, NODE3, Site, cluster_config};

const RESTORE: &str = "Restore the cluster";

/// Restarts node1 with these settings for its archive, and waits for its first snapshot.
fn enable_archive(site: &mut Site, settings: &str) -> anyhow::Result<()> {
    site.append_settings(NODE1, settings)?;
    site.shell(NODE1, "systemctl restart kvorum")?;
    wait_metric(site.cluster.member(NODE1).address(), "kvorum_snapshots_saved_total", "", 1.0..).map(drop)
}

fn enable_archive_dir(site: &mut Site) -> anyhow::Result<()> {
    let setting = format!("ETCD_ARCHIVE_DIR={}/backup", site.cluster.dir().display());
    enable_archive(site, &setting)
}

fn wait_archived(site: &Site) -> anyhow::Result<()> {
    let applied = site.client(NODE1)?.status()?.raft_applied_index as f64;
    wait_metric(site.cluster.member(NODE1).address(), "kvorum_archive_index", "", applied..).map(drop)
}

fn copy_to_other_machines(site: &Site, name: &str) -> anyhow::Result<()> {
    let path = |machine| site.cluster.member(machine).dir().join(name);
    Ok([NODE2, NODE3].into_iter().try_for_each(|machine| fs::copy(path(NODE1), path(machine)).map(drop))?)
}

/// The page's settings for a snapshot, an archive directory and a bucket. Each is run by one test.
fn sources(site: &mut Site) -> anyhow::Result<[Step; 3]> {
    Ok([
        site.command(RESTORE, "backup.db")?,
        site.command(RESTORE, "\"/backup")?,
        site.command(RESTORE, PREFIX)?,
    ])
}

fn restore(site: &mut Site, source: &Step) -> anyhow::Result<()> {
    ALL.into_iter().try_for_each(|machine| site.run(machine, RESTORE, "systemctl stop").map(drop))?;
    let (mut results, since) = (BTreeSet::new(), revision_clock::now());
    for machine in ALL {
        site.run_step(machine, source)?;
        let printed = site.run(machine, RESTORE, "$FROM")?;
        results.extend(printed.lines().find_map(|line| Some(line.split_once("new cluster")?.1.to_owned())));
    }
    ensure!(results.len() == 1, "the machines print different clusters or revisions: {results:?}");
    ALL.into_iter().try_for_each(|machine| site.run(machine, RESTORE, "systemctl start").map(drop))?;
    site.wait_serving()?;
    ensure_jumped(site.put("restored")?, since)?;
    ALL.into_iter().try_for_each(|machine| site.run(machine, RESTORE, "--remove-old").map(drop))
}

#[test]
fn cluster_is_restored_from_a_snapshot() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    site.run(NODE1, "Take a snapshot", "snapshot save")?;
    copy_to_other_machines(&site, "backup.db")?;
    site.client(NODE1)?.put("late", "1")?;
    let [snapshot, _, _] = sources(&mut site)?;
    restore(&mut site, &snapshot)?;
    ensure!(site.client(NODE1)?.get("late")?.is_none(), "the members have kept their old data");
    site.finish("Restore the cluster")?.mark_passed()
}

#[test]
fn cluster_is_restored_from_an_archive() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    enable_archive_dir(&mut site)?;
    site.put("archived")?;
    wait_archived(&site)?;
    site.run(NODE1, "Automatic snapshots and the archive", "--dry-run")?;
    site.cluster.kill_members(&ALL)?;
    let [_, archive, _] = sources(&mut site)?;
    restore(&mut site, &archive)?;
    site.finish("Restore the cluster")?.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs age and MinIO"]
fn cluster_is_restored_from_an_encrypted_bucket() -> anyhow::Result<()> {
    let (store, mut site) = (ObjectStore::start()?, Site::start(&cluster_config()?)?);
    let variables: Vec<String> =
        store.environment().iter().map(|(name, value)| format!("{name}={value}")).collect();
    let export = format!("export {}", variables.join(" "));
    ALL.into_iter().try_for_each(|machine| site.shell(machine, &export).map(drop))?;
    let recipient = site.shell(NODE1, "age-keygen -o backup.key 2> /dev/null && age-keygen -y backup.key")?;
    copy_to_other_machines(&site, "backup.key")?;
    let access = variables.join("\n");
    enable_archive(
        &mut site,
        &format!("{access}\nETCD_ARCHIVE_DIR={PREFIX}\nETCD_BACKUP_RECIPIENTS={recipient}"),
    )?;
    site.put("archived")?;
    wait_archived(&site)?;
    site.cluster.kill_members(&ALL)?;
    let [_, _, bucket] = sources(&mut site)?;
    restore(&mut site, &bucket)?;
    site.finish("Restore the cluster")?.mark_passed()
}

#[test]
fn deletion_is_undone_from_the_history_and_from_the_archive() -> anyhow::Result<()> {
    let (mut site, section) = (Site::start(&cluster_config()?)?, "Undo a mistaken deletion");
    enable_archive_dir(&mut site)?;
    let client = site.client(NODE1)?;
    while client.put("other", "1")? < 41 {}
    site.shell(NODE1, "kvorumctl del --prefix app/")?;
    site.run(NODE1, section, "kvorumctl export")?;
    site.check_cluster()?;

    site.shell(NODE1, "kvorumctl del --prefix app/")?;
    client.compact(client.put("late", "1")?)?;
    wait_archived(&site)?;
    site.run(NODE1, section, "FROM=")?;
    let source = site.command(section, "FROM=")?;
    restore(&mut site, &source)?;
    ensure!(site.client(NODE1)?.get("late")?.is_none(), "a later write was restored");
    site.finish("Undo a mistaken deletion")?.mark_passed()
}
