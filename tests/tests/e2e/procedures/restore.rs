//! The procedures of the recovery page and the backup page that go back to an earlier state.

use std::collections::BTreeSet;
use std::fs;

use ::tests::metrics::wait_metric;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::revision_clock::{self, ensure_jumped};
use anyhow::ensure;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::page::Step;
use super::site::{ALL, NODE1, NODE2, NODE3, Site, cluster_config};

const RESTORE: &str = "Restore the cluster";
const DELETED: &str = "Keys were deleted or overwritten";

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

/// Gives each machine the access to the bucket, and the file `backup.key`.
fn enable_encrypted_bucket(site: &mut Site, store: &ObjectStore) -> anyhow::Result<()> {
    let variables: Vec<String> =
        store.environment().iter().map(|(name, value)| format!("{name}={value}")).collect();
    let export = format!("export {}", variables.join(" "));
    ALL.into_iter().try_for_each(|machine| site.shell(machine, &export).map(drop))?;
    let recipient = site.shell(NODE1, "age-keygen -o backup.key 2> /dev/null && age-keygen -y backup.key")?;
    copy_to_other_machines(site, "backup.key")?;
    let access = variables.join("\n");
    enable_archive(site, &format!("{access}\nETCD_ARCHIVE_DIR={PREFIX}\nETCD_BACKUP_RECIPIENTS={recipient}"))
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
    enable_encrypted_bucket(&mut site, &store)?;
    site.put("archived")?;
    wait_archived(&site)?;
    site.cluster.kill_members(&ALL)?;
    let [_, _, bucket] = sources(&mut site)?;
    restore(&mut site, &bucket)?;
    site.finish("Restore the cluster")?.mark_passed()
}

/// Deletes `app/` at revision 42, and writes another key. Returns a time before the deletion, which the archive has passed.
fn delete_prefix(site: &mut Site) -> anyhow::Result<String> {
    let client = site.client(NODE1)?;
    while client.put("other", "1")? < 41 {}
    wait_archived(site)?;
    let time = OffsetDateTime::now_utc().format(&Rfc3339)?;
    site.shell(NODE1, "infra0=$node1 infra0_data=$node1_data; kvorumctl del --prefix app/")?;
    site.put("late")?;
    wait_archived(site)?;
    Ok(time)
}

/// Runs the block that imports from `source`, at another time than the page's.
fn import_at(site: &mut Site, source: &str, time: &str) -> anyhow::Result<()> {
    for step in site.block(DELETED, source)? {
        site.run_step(NODE1, &step.replace("2027-01-05T09:00:00Z", time))?;
    }
    Ok(())
}

#[test]
fn deleted_keys_come_back_from_the_history_and_from_a_directory() -> anyhow::Result<()> {
    let mut site = Site::start(&cluster_config()?)?;
    let archive = site.cluster.dir().join("backups/1");
    fs::create_dir_all(&archive)?;
    enable_archive(&mut site, &format!("ETCD_ARCHIVE_DIR={}", archive.display()))?;
    let time = delete_prefix(&mut site)?;
    site.run(NODE1, DELETED, "kvorumctl history")?;
    site.run(NODE1, DELETED, "--rev=41 --dry-run")?;
    site.check_cluster()?;

    site.shell(NODE1, "kvorumctl del --prefix app/")?;
    let revision = site.put("later")?;
    site.client(NODE1)?.compact(revision)?;
    import_at(&mut site, "--dry-run /backups/1", &time)?;
    // The next test runs this one.
    site.command(DELETED, PREFIX)?;
    site.finish("Keys were deleted or overwritten")?.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs age and MinIO"]
fn deleted_keys_come_back_from_an_encrypted_bucket() -> anyhow::Result<()> {
    let (store, mut site) = (ObjectStore::start()?, Site::start(&cluster_config()?)?);
    enable_encrypted_bucket(&mut site, &store)?;
    let time = delete_prefix(&mut site)?;
    import_at(&mut site, PREFIX, &time)?;
    site.check_cluster()?;
    site.cluster.mark_passed()
}
