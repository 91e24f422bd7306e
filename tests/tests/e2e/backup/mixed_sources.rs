//! Members that are each restored from a source of their own: equal data forms a cluster, different data never serves.

use std::path::Path;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, EtcdRelease, ServerBinary, until};
use anyhow::{Context, ensure};

const TIMEOUT: Duration = Duration::from_mins(1);

/// The arguments that name what a member is restored from.
type RestoreArgs = Vec<String>;

fn save_snapshot(cluster: &Cluster, name: &str) -> anyhow::Result<RestoreArgs> {
    let file = cluster.dir().join(name).display().to_string();
    cluster.etcdctl(&[0], &["snapshot", "save", &file])?;
    Ok(vec![file])
}

fn data_dir_restore_args(path: &Path) -> RestoreArgs {
    vec![format!("--from-data-dir={}", path.display())]
}

/// A cluster that is not started yet. A member with an empty source is not restored.
fn restore_members(sources: &[&RestoreArgs]) -> anyhow::Result<Cluster> {
    let settings = ClusterConfig::new(&ServerBinary::kvorum()?, sources.len())
        .with_flags(&["--corrupt-check-time=500ms"]);
    let cluster = Cluster::new_unstarted(&settings)?;
    for (number, source) in sources.iter().enumerate().filter(|(_, source)| !source.is_empty()) {
        let (setup, data) = (&cluster.member(number).setup, cluster.member(number).data_dir());
        let flags = [
            format!("--name={}", setup.name),
            format!("--initial-cluster={}", setup.initial_cluster),
            format!("--initial-cluster-token={}", setup.token),
            format!("--initial-advertise-peer-urls={}", setup.peer_url()),
            format!("--data-dir={}", data.display()),
        ];
        let words = source.iter().chain(&flags).map(String::as_str);
        kvorumctl(&["snapshot", "restore"].into_iter().chain(words).collect::<Vec<_>>())?;
    }
    Ok(cluster)
}

/// Writes `key`, and `leased` with a lease that it returns.
fn write_plain_and_leased_key(cluster: &Cluster) -> anyhow::Result<i64> {
    let client = cluster.member(0).client()?;
    let lease = client.grant_lease(3600)?;
    client.put("key", "value")?;
    client.put_with_lease("leased", lease)?;
    Ok(lease)
}

/// Adds entries that leave the data as it is.
fn append_no_op_entries(cluster: &Cluster) -> anyhow::Result<()> {
    (0..20).try_for_each(|_| cluster.member(0).client()?.delete("absent").map(drop))
}

/// Starts two members, and then the last one. All must serve, and go on in the same way.
fn restore_and_ensure_all_members_serve(sources: &[&RestoreArgs; 3], lease: i64) -> anyhow::Result<()> {
    let mut cluster = restore_members(sources)?;
    cluster.spawn_member(0)?;
    cluster.restart(1)?;
    cluster.member(1).client()?.put("later", "write")?;
    cluster.restart(2)?;
    cluster.wait_ready()?;
    cluster.etcdctl(&[2], &["lease", "revoke", &format!("{lease:x}")])?;
    for number in 0..3 {
        let client = cluster.member(number).client()?;
        let found = [client.get("key")?, client.get("later")?, client.get("leased")?];
        assert_eq!(found, [Some("value".to_owned()), Some("write".to_owned()), None]);
    }
    // This start compares the fingerprints and the content of all members.
    cluster.member_mut(2).terminate()?;
    cluster.member_mut(2).setup.flags.push("--feature-gates=InitialCorruptCheck=true".to_owned());
    cluster.restart(2)?;
    assert_eq!(cluster.etcdctl(&[0], &["alarm", "list"])?, "");
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn equal_data_at_different_indexes_and_terms_forms_a_cluster() -> anyhow::Result<()> {
    let newest_etcd = ServerBinary::etcd_release(EtcdRelease::V3_5)?;
    for program in [ServerBinary::kvorum()?, newest_etcd] {
        let mut source = Cluster::start(&ClusterConfig::new(&program, 1))?;
        let lease = write_plain_and_leased_key(&source)?;
        let early = save_snapshot(&source, "early.db")?;
        source.member_mut(0).terminate()?;
        source.restart(0)?;
        append_no_op_entries(&source)?;
        let late = save_snapshot(&source, "late.db")?;
        restore_and_ensure_all_members_serve(&[&early, &early, &late], lease)?;
        restore_and_ensure_all_members_serve(&[&late, &early, &early], lease)?;
        source.mark_passed()?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn directories_of_members_that_stopped_one_by_one_form_a_cluster() -> anyhow::Result<()> {
    for program in [ServerBinary::kvorum()?, ServerBinary::etcd()?] {
        let mut source = Cluster::start(&ClusterConfig::new(&program, 3))?;
        let lease = write_plain_and_leased_key(&source)?;
        source.wait_equal_hashes(&[0, 1, 2])?;
        source.member_mut(2).terminate()?;
        source.wait_leader_among(&[0, 1])?;
        append_no_op_entries(&source)?;
        source.member_mut(1).kill()?;
        source.member_mut(0).kill()?;
        let dirs = [2, 1, 0].map(|number| data_dir_restore_args(&source.member(number).data_dir()));
        restore_and_ensure_all_members_serve(&dirs.each_ref(), lease)?;
        source.mark_passed()?;
    }
    Ok(())
}

#[test]
fn empty_member_gets_the_data_of_restored_members() -> anyhow::Result<()> {
    let source = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let lease = write_plain_and_leased_key(&source)?;
    let saved = save_snapshot(&source, "saved.db")?;
    restore_and_ensure_all_members_serve(&[&saved, &saved, &RestoreArgs::new()], lease)?;
    source.mark_passed()
}

fn ensure_member_waits(cluster: &mut Cluster, number: usize) -> anyhow::Result<()> {
    let member = cluster.member_mut(number);
    member.wait_log_text(&["this member was not restored from the same data as"])?;
    ensure!(member.is_running() && !member.is_healthy(), "{}", member.log_tail());
    ensure!(!member.log().contains("elected leader"), "it has taken part:\n{}", member.log_tail());
    Ok(())
}

#[test]
fn member_restored_from_different_data_waits_with_reason() -> anyhow::Result<()> {
    let source = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    write_plain_and_leased_key(&source)?;
    let early = save_snapshot(&source, "early.db")?;
    // The same keys and revision.
    source.etcdctl(&[0], &["role", "add", "reader"])?;
    let with_role = save_snapshot(&source, "with-role.db")?;
    source.member(0).client()?.put("key", "changed")?;
    let late = save_snapshot(&source, "late.db")?;
    let raised = [&early[0], "--bump-revision=100", "--mark-compacted"].map(str::to_owned).to_vec();

    for (most, odd, value) in [
        (&early, &late, "value"),
        (&late, &early, "changed"),
        (&early, &with_role, "value"),
        (&early, &raised, "value"),
    ] {
        let mut cluster = restore_members(&[odd, most, most])?;
        // These two would be a majority.
        cluster.spawn_member(0)?;
        cluster.spawn_member(1)?;
        cluster.member(1).wait_log_text(&["but not restored from the same data"])?;
        cluster.restart(2)?;
        ensure_member_waits(&mut cluster, 0)?;
        assert_eq!(cluster.member(2).client()?.get("key")?.as_deref(), Some(value));
        cluster.mark_passed()?;
    }

    // Without a majority for either, nobody serves.
    let mut cluster = restore_members(&[&early, &late])?;
    cluster.spawn_member(0)?;
    cluster.spawn_member(1)?;
    let has_stopped = |number: &usize| cluster.member(*number).log().contains("this member was not restored");
    let stopped = until(TIMEOUT, || (0..2).find(has_stopped)).context("both wait without an error")?;
    ensure_member_waits(&mut cluster, stopped)?;
    ensure!(!cluster.member(1 - stopped).is_healthy(), "the other one serves");
    cluster.mark_passed()?;
    source.mark_passed()
}
