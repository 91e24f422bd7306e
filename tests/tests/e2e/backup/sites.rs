//! Backups of a cluster with sites restore its data, and none of its sites.

use ::tests::cluster::sites::{self, WEST};
use ::tests::operator_actions::save_snapshot;
use anyhow::ensure;

use crate::cluster::sites::{config, restart_at_site, switch_over};
use crate::cluster::startup::{expect_value, start_restored, write};
use crate::support::wait_archived;

#[test]
#[ignore = "make test-full PART=sites: five restores"]
fn backups_of_both_sites_restore_across_a_switchover_without_sites() -> anyhow::Result<()> {
    let mut cluster = sites::start(&config(1)?.with_flags(&["--archive-dir=archive"]), 1)?;
    write(&cluster, &[0, 1], "before")?;
    let snapshot = save_snapshot(&cluster, 1)?.display().to_string();
    switch_over(&cluster, 0, WEST, &[])?;
    write(&cluster, &[0, 1], "after")?;
    (0..2).try_for_each(|number| wait_archived(cluster.member(number)))?;
    cluster.kill_members(&[0, 1])?;

    let [east, west] =
        [0, 1].map(|number| format!("--archive-dir={}/archive", cluster.member(number).dir().display()));
    let directory = format!("--from-data-dir={}", cluster.member(0).data_dir().display());
    for (source, value) in [
        (&[snapshot.as_str()][..], "before"),
        (&[&snapshot, &east], "after"),
        (&[&east], "after"),
        (&[&west], "after"),
        (&[&directory], "after"),
    ] {
        let mut restored = start_restored(source)?;
        expect_value(&restored, &[0], value)?;
        let list = sites::list(restored.member(0).address())?;
        ensure!(list.sites.is_empty() && list.active.is_empty(), "{source:?}: {list:?}");
        restart_at_site(&mut restored, 0, Some("north"))?;
        assert_eq!(sites::wait_list(&restored, 0, |list| list.has_all_votes("north"))?.sites.len(), 1);
        restored.mark_passed()?;
    }
    cluster.mark_passed()
}
