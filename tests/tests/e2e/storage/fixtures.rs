//! What released versions wrote still opens intact. `tests/fixtures/README.md` describes the files.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use ::tests::cluster::ClusterConfig;
use ::tests::cluster::sites::{self, EAST, WEST};
use ::tests::etcdctl::kvorumctl;
use ::tests::keep_alive::KeepAliveStream;
use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::revision_clock::{self, ensure_jumped};
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, repository_root, until};
use anyhow::{Context, ensure};

use super::TIMEOUT;
use crate::support::{file_checksums, prepare_single_member, try_start_member};

/// The fixtures that have only the first kinds of data and directories.
const SMALL_FIXTURES: [&str; 2] = ["format-1", "format-2"];
/// Those with all kinds of data, and with directories of every origin.
const FULL_FIXTURES: [&str; 11] = [
    "format-2-ac9e4cb",
    "format-3",
    "format-3-d0a6047",
    "format-4",
    "format-5",
    "format-6",
    "format-6-40c203f",
    "format-7",
    "format-7-334a548",
    "format-8",
    "format-9",
];
/// Those that also have encrypted backups and a cluster of three.
const CLUSTER_FIXTURES: [&str; 9] = [
    "format-3-d0a6047",
    "format-4",
    "format-5",
    "format-6",
    "format-6-40c203f",
    "format-7",
    "format-7-334a548",
    "format-8",
    "format-9",
];
/// Those that also have the files `member/peers` and `member/fenced`.
const FENCING_FIXTURES: [&str; 8] = [
    "format-4",
    "format-5",
    "format-6",
    "format-6-40c203f",
    "format-7",
    "format-7-334a548",
    "format-8",
    "format-9",
];
/// Those that also have the files and rows of a recovery from a lost quorum.
const RECOVERY_FIXTURES: [&str; 7] =
    ["format-5", "format-6", "format-6-40c203f", "format-7", "format-7-334a548", "format-8", "format-9"];
/// Those that also have a cluster with sites.
const SITE_FIXTURES: [&str; 6] =
    ["format-6", "format-6-40c203f", "format-7", "format-7-334a548", "format-8", "format-9"];
/// Those that also have histories whose revision is from the clock, and a logout.
const CLOCK_FIXTURES: [&str; 2] = ["format-8", "format-9"];
/// The clock had this value before the first of them was written.
const CLOCK_FIXTURES_SINCE: u64 = 6_300_000_000_000;
/// Where the conversions have ended.
const CONVERSION_STEPS: [&str; 4] = ["converted", "amid-conversion", "before-exchange", "after-exchange"];

/// Unpacks a fixture into `dir`. `options` are for tar.
fn unpack_fixture(fixture: &str, dir: &Path, options: &[&str]) -> anyhow::Result<()> {
    let archive = repository_root().join(format!("tests/fixtures/{fixture}.tar.gz"));
    let mut tar = Command::new("tar");
    ensure!(
        tar.args(["--no-same-owner", "-xzf"]).arg(archive).args(options).current_dir(dir).status()?.success()
    );
    Ok(())
}

/// A member that is not started yet, with the files of a fixture in its directory.
fn prepare_fixture(fixture: &str) -> anyhow::Result<Cluster> {
    let cluster = prepare_single_member()?;
    unpack_fixture(fixture, cluster.member(0).dir(), &[])?;
    Ok(cluster)
}

/// A cluster that is not started yet, with the data directories in a folder of a fixture.
fn prepare_three_members(fixture: &str, folder: &str) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 3))?;
    for number in 0..3 {
        let dir = cluster.member(number).dir();
        unpack_fixture(fixture, dir, &["--strip-components=1", &format!("{folder}/m{number}")])?;
        for other in cluster.other_members(number) {
            let socket = format!("m{other}:2380");
            symlink(cluster.member(other).dir().join(&socket), dir.join(&socket))?;
        }
        cluster.member_mut(number).setup.flags = vec![
            format!("--name=m{number}"),
            format!("--data-dir=m{number}"),
            format!("--listen-peer-urls=unix://m{number}:2380"),
            format!("--initial-advertise-peer-urls=unix://m{number}:2380"),
            "--initial-cluster=m0=unix://m0:2380,m1=unix://m1:2380,m2=unix://m2:2380".to_owned(),
        ];
    }
    Ok(cluster)
}

fn check_three_members(mut cluster: Cluster) -> anyhow::Result<()> {
    // The second start reads what this version has made of it.
    for _ in 0..2 {
        cluster.start_all()?;
        for number in 0..3 {
            check_fixture_data(&cluster, number, Some("write"))?;
            check_full_fixture_data(&cluster, number)?;
        }
        (0..3).try_for_each(|number| cluster.member_mut(number).kill())?;
    }
    cluster.mark_passed()
}

fn start_and_check_fixture_data(
    cluster: &mut Cluster,
    flags: &[&str],
    last: Option<&str>,
) -> anyhow::Result<()> {
    let refused = try_start_member(cluster, flags)?;
    ensure!(refused.is_none(), "{flags:?}: {refused:?}");
    check_fixture_data(cluster, 0, last).with_context(|| format!("{flags:?}"))
}

fn check_fixture_data(cluster: &Cluster, number: usize, last: Option<&str>) -> anyhow::Result<()> {
    let ctl = |words: &[&str]| cluster.etcdctl(&[number], words);
    ensure!(
        ctl(&["get", "a", "--rev=3"])? == "a\n2\n" && ctl(&["get", "a", "--rev=2"]).is_err(),
        "the history"
    );
    ensure!(ctl(&["get", "a"])? == "a\n3\n" && ctl(&["get", "deleted"])?.is_empty(), "the keys");
    ensure!(ctl(&["lease", "timetolive", "2a", "--keys"])?.contains("[leased]"), "the lease");
    ensure!(ctl(&["user", "get", "ana"])?.contains("reader"), "the user");
    ensure!(cluster.member(number).client()?.get("last")?.as_deref() == last, "the last write");
    ensure!(
        V2Client::new(&[cluster.member(number).address()], TIMEOUT)
            .request_with_retry("GET", "/dir/node", &[])?
            .node("value")
            == "v2"
    );
    Ok(())
}

/// Checks the data that [`SMALL_FIXTURES`] lack.
fn check_full_fixture_data(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    let (ctl, address) =
        (|words: &[&str]| cluster.etcdctl(&[number], words), cluster.member(number).address());
    assert_eq!(ctl(&["get", "--prefix", "txn/"])?, "txn/1\none\ntxn/2\ntwo\n");
    ensure!(
        ctl(&["get", "revoked"])?.is_empty() && !ctl(&["lease", "list"])?.contains("2b"),
        "the revoked lease"
    );
    ensure!(ctl(&["role", "get", "reader"])?.contains("txn/"), "the permission");
    let expiring = V2Client::new(&[address], TIMEOUT).request_with_retry("GET", "/expiring", &[])?;
    ensure!(expiring.node("ttl").as_i64() > Some(0), "{expiring:?}");
    let request = ::tests::http1::encode_request("GET", "/v2/auth/users/bo", &[], None);
    let user = ::tests::http1::send_on_new_connection(address, &request, TIMEOUT)?.body_text();
    ensure!(user.contains("/dir/*"), "the v2 user: {user}");
    Ok(())
}

/// Keeps the history and the leases.
fn restore_fixture_backup(cluster: &Cluster, source: &[&str], into: &str) -> anyhow::Result<()> {
    restore_with_options(cluster, &[source, &KEEP_HISTORY].concat(), into)
}

fn restore_with_options(cluster: &Cluster, source: &[&str], into: &str) -> anyhow::Result<()> {
    let (member, peer) = (cluster.member(0), cluster.member(0).setup.peer_url());
    let identity = [
        format!("--name={}", member.setup.name),
        format!("--initial-cluster={}", member.setup.initial_cluster),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--data-dir={}", member.dir().join(into).display()),
    ];
    kvorumctl(&[&["snapshot", "restore"], source, &identity.each_ref().map(String::as_str)].concat())
        .map(drop)
}

#[test]
fn files_of_every_format_open_intact() -> anyhow::Result<()> {
    for fixture in SMALL_FIXTURES.into_iter().chain(FULL_FIXTURES) {
        let mut cluster = prepare_fixture(fixture)?;
        let dir = cluster.member(0).dir().to_owned();
        let path = |name: &str| dir.join(name).display().to_string();
        restore_fixture_backup(&cluster, &[&path("snapshot.db")], "from-snapshot")?;
        restore_fixture_backup(&cluster, &["--archive-dir", &path("archive")], "from-archive")?;
        for (flags, last) in [
            (&["--data-dir=killed"][..], Some("write")),
            (&["--data-dir=killed-data", "--wal-dir=killed-wal"], Some("write")),
            (&["--data-dir=from-snapshot"], None),
            (&["--data-dir=from-archive"], Some("write")),
        ] {
            // The second start reads what this version has made of it.
            for _ in 0..2 {
                start_and_check_fixture_data(&mut cluster, flags, last)?;
                if FULL_FIXTURES.contains(&fixture) {
                    check_full_fixture_data(&cluster, 0)?;
                }
                cluster.member_mut(0).terminate()?;
            }
        }
        ensure!(try_start_member(&mut cluster, &[])?.is_none());
        kvorumctl(&["--endpoints", &cluster.member(0).setup.client_url(), "import", &path("export.jsonl")])?;
        ensure!(cluster.member(0).client()?.get("a")?.as_deref() == Some("3"), "the export");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn released_data_dirs_of_every_origin_open_without_data_loss() -> anyhow::Result<()> {
    for fixture in FULL_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let archive = cluster.member(0).dir().join("forced-archive");
        restore_fixture_backup(&cluster, &["--archive-dir", &archive.to_string_lossy()], "from-forced")?;
        for (flags, last) in [
            (&["--data-dir=restored"][..], Some("write")),
            (&["--data-dir=restored-unused"], None),
            (&["--data-dir=forced"], Some("write")),
            (&["--data-dir=from-forced"], Some("write")),
            (&["--data-dir=bridged", "--v2-bridge-prefix=/v2"], Some("write")),
        ] {
            start_and_check_fixture_data(&mut cluster, flags, last)?;
            check_full_fixture_data(&cluster, 0)?;
            cluster.member_mut(0).terminate()?;
        }
        // With its alarm, it is never healthy.
        cluster.member_mut(0).setup.flags = vec!["--data-dir=guarded".to_owned()];
        cluster.spawn_member(0)?;
        let as_root = |words: &[&str]| cluster.etcdctl(&[0], &[&["--user=root:secret"], words].concat());
        let alarms = until(TIMEOUT, || as_root(&["alarm", "list"]).ok()).context("it does not serve")?;
        assert_eq!(alarms.trim(), "memberID:7 alarm:NOSPACE");
        assert_eq!(as_root(&["member", "list"])?.lines().count(), 1);
        assert_eq!(as_root(&["get", "last"])?, "last\nwrite\n");
        ensure!(cluster.etcdctl(&[0], &["get", "last"]).is_err(), "authentication is disabled");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn automatic_snapshots_of_every_format_restore_with_their_wal_archive() -> anyhow::Result<()> {
    for fixture in FULL_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let dir = cluster.member(0).dir().to_owned();
        let (snapshots, archive) = (dir.join("scheduled-snapshots"), dir.join("scheduled-archive"));
        let names: Vec<_> = file_checksums(&snapshots)?.into_keys().collect();
        ensure!(names.len() > 1, "{names:?}");
        for name in names {
            let (snapshot, into) = (snapshots.join(&name), format!("from-{}", name.display()));
            restore_fixture_backup(
                &cluster,
                &[&snapshot.to_string_lossy(), "--archive-dir", &archive.to_string_lossy()],
                &into,
            )?;
            start_and_check_fixture_data(&mut cluster, &[&format!("--data-dir={into}")], Some("write"))?;
            check_full_fixture_data(&cluster, 0)?;
            cluster.member_mut(0).terminate()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn encrypted_backups_of_every_format_restore_only_with_their_key() -> anyhow::Result<()> {
    for fixture in CLUSTER_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let dir = cluster.member(0).dir().display();
        let (archive, key) =
            (format!("--archive-dir={dir}/encrypted-archive"), format!("--identity={dir}/encrypted.key"));
        let refused =
            restore_fixture_backup(&cluster, &[&archive], "without-key").err().context("no key is needed")?;
        ensure!(refused.to_string().contains("--identity"), "{refused}");
        restore_fixture_backup(&cluster, &[&archive, &key], "decrypted")?;
        for flag in ["--data-dir=decrypted", "--data-dir=encrypted"] {
            start_and_check_fixture_data(&mut cluster, &[flag], Some("write"))?;
            check_full_fixture_data(&cluster, 0)?;
            cluster.member_mut(0).terminate()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn killed_clusters_of_every_format_start_again() -> anyhow::Result<()> {
    CLUSTER_FIXTURES.into_iter().try_for_each(|fixture| {
        check_three_members(prepare_three_members(fixture, "three")?).context(fixture)
    })
}

#[test]
fn recorded_directory_ids_of_every_format_are_known_before_any_peer_answers() -> anyhow::Result<()> {
    for fixture in FENCING_FIXTURES {
        let mut cluster = prepare_three_members(fixture, "three")?;
        let member = cluster.member_mut(0);
        let file = fs::read_to_string(member.dir().join("m0/member/peers"))?;
        let recorded: serde_json::Value =
            serde_json::from_str(file.split_once('\n').context("no header")?.1)?;
        assert_eq!(recorded["directories"].as_object().map(serde_json::Map::len), Some(3));
        member.setup.flags.push(format!("--listen-peer-urls={}", member.setup.peer_url()));
        member.spawn()?;
        until(TIMEOUT, || member.has_started_raft().then_some(())).context("it does not start")?;
        assert_eq!(member.peer_status()?["handshake"]["records"]["directories"], recorded["directories"]);
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn fenced_directories_of_every_format_keep_their_verdict_and_their_data() -> anyhow::Result<()> {
    for fixture in FENCING_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let fenced = cluster.member(0).dir().join("fenced");
        let files = file_checksums(&fenced)?;
        let refused = try_start_member(&mut cluster, &["--data-dir=fenced"])?.context("it serves")?;
        ensure!(
            refused.contains("this member is fenced") && refused.contains("permanently removed"),
            "{refused}"
        );
        ensure!(file_checksums(&fenced)? == files, "files have changed");
        restore_fixture_backup(&cluster, &[&format!("--from-data-dir={}", fenced.display())], "from-fenced")?;
        start_and_check_fixture_data(&mut cluster, &["--data-dir=from-fenced"], Some("write"))?;
        check_full_fixture_data(&cluster, 0)?;
        cluster.mark_passed()?;
    }
    Ok(())
}

/// The first member must be alone, after one jump, with its data, and with a lease that cannot be renewed.
fn check_recovered_member(cluster: &Cluster, fixture: &str) -> anyhow::Result<()> {
    let client = cluster.member(0).client()?;
    let revision = current_revision(cluster)?;
    if CLOCK_FIXTURES.contains(&fixture) {
        ensure_jumped(revision, CLOCK_FIXTURES_SINCE)?;
        // Both began at the clock's value, and a second jump would have parted them.
        ensure!(revision.abs_diff(client.status()?.raft_term) < 1000, "the revision is {revision}");
    } else {
        assert_eq!(revision / 1_000_000_000, 1);
    }
    assert_eq!(client.members()?.len(), 1);
    assert_eq!(client.get("last")?.as_deref(), Some("write"));
    ensure!(client.get("leased")?.is_some(), "the lease has ended");
    assert_eq!(renew_lease(cluster, 42)?, 0);
    check_full_fixture_data(cluster, 0)
}

fn current_revision(cluster: &Cluster) -> anyhow::Result<u64> {
    Ok(cluster.member(0).client()?.get_prefix("a")?.header.context("a header")?.revision.unsigned_abs())
}

fn renew_lease(cluster: &Cluster, lease: i64) -> anyhow::Result<i64> {
    let stream = KeepAliveStream::open(cluster.member(0).address())?;
    stream.send(lease)?;
    Ok(stream.receive()?.1)
}

#[test]
fn unfinished_recoveries_of_every_format_are_finished_once() -> anyhow::Result<()> {
    for fixture in RECOVERY_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        for _ in 0..2 {
            assert_eq!(try_start_member(&mut cluster, &["--data-dir=recovering"])?, None);
            check_recovered_member(&cluster, fixture)?;
            cluster.member_mut(0).kill()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn recovered_clusters_of_every_format_remember_their_leases_and_their_lost_members() -> anyhow::Result<()> {
    const SUPERSEDED: &str = "Run `kvorum recover --rejoin`";
    for fixture in RECOVERY_FIXTURES {
        let mut cluster = prepare_three_members(fixture, "recovered")?;
        for number in 0..2 {
            let setup = &mut cluster.member_mut(number).setup;
            setup.flags.push(format!("--listen-peer-urls=unix://m{number}:2380,{}", setup.peer_url()));
        }
        cluster.spawn_member(1)?;
        cluster.member(1).wait_log_text(&[SUPERSEDED])?;
        let successor = cluster.member(1).peer_status()?["successor"]["history"].clone();

        cluster.restart(0)?;
        check_recovered_member(&cluster, fixture)?;
        assert_eq!(renew_lease(&cluster, 44)?, 2_000_000_000);
        let record = &cluster.member(0).peer_status()?["recovery"];
        assert_eq!(record["history"], successor);
        assert_eq!(record["formerMembers"].as_array().map(Vec::len), Some(2));
        cluster.spawn_member(2)?;
        cluster.member(2).wait_log_text(&[SUPERSEDED])?;

        let dir = format!("--data-dir={}", cluster.member(1).dir().join("m1").display());
        ensure!(cluster.member(1).recover(&[&dir, "--rejoin"])?.status.success());
        cluster.member(1).wait_log_text(&["moved the fenced data aside"])?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn sites_of_every_format_are_read_from_the_database_and_from_the_log() -> anyhow::Result<()> {
    for fixture in SITE_FIXTURES {
        let mut cluster = prepare_three_members(fixture, "sites")?;
        sites::set_site(&mut cluster.member_mut(0).setup, Some(EAST));
        let standby = cluster.member_mut(1);
        sites::set_site(&mut standby.setup, Some(WEST));
        standby.setup.flags.push(format!("--listen-peer-urls=unix://m1:2380,{}", standby.setup.peer_url()));
        // Each runs alone at first, so that it has nothing from the other.
        standby.spawn()?;
        until(TIMEOUT, || standby.has_started_raft().then_some(())).context("it does not start")?;
        let stored = standby.peer_status()?["sites"].clone();
        ensure!(
            stored["active"] == EAST && stored["members"].as_object().is_some_and(|all| all.len() == 2),
            "{stored}"
        );
        standby.kill()?;
        cluster.restart(0)?;
        let list = sites::list(cluster.member(0).address())?;
        let places =
            list.sites.iter().flat_map(|site| site.members.iter().map(|one| (&*one.name, &*site.name)));
        assert_eq!(places.collect::<Vec<_>>(), [("m2", ""), ("m0", EAST), ("m1", WEST)]);
        ensure!(
            list.has_all_votes(EAST) && list.member("m1").is_some_and(|one| one.may_bootstrap),
            "{list:?}"
        );

        cluster.restart(1)?;
        sites::promote(&cluster, 0, WEST, &[])?;
        check_fixture_data(&cluster, 1, Some("sites"))?;
        check_full_fixture_data(&cluster, 1)?;
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn failovers_of_every_format_remember_the_lost_site() -> anyhow::Result<()> {
    for fixture in SITE_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        assert_eq!(try_start_member(&mut cluster, &["--data-dir=failed-over", "--site=west"])?, None);
        let member = cluster.member(0);
        ensure!(sites::list(member.address())?.has_all_votes(WEST), "the standby is not active");
        assert_eq!(member.client()?.get("last")?.as_deref(), Some("sites"));
        let dir = format!("--data-dir={}", member.dir().join("failed-over").display());
        let again = member.recover(&[&dir, "--lost=east", "--yes"])?;
        ensure!(String::from_utf8_lossy(&again.stdout).contains("has already been recovered"), "{again:?}");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn backups_with_sites_of_every_format_restore_without_them() -> anyhow::Result<()> {
    for fixture in SITE_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let dir = cluster.member(0).dir().join("sites").display().to_string();
        for (source, last) in
            [(format!("{dir}/snapshot.db"), "write"), (format!("--archive-dir={dir}/archive-m0"), "sites")]
        {
            restore_fixture_backup(&cluster, &[&source], &format!("from-{last}"))?;
            start_and_check_fixture_data(&mut cluster, &[&format!("--data-dir=from-{last}")], Some(last))?;
            let list = sites::list(cluster.member(0).address())?;
            ensure!(list.sites.is_empty(), "{source}: {list:?}");
            cluster.member_mut(0).terminate()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn logout_in_the_log_of_every_format_is_replayed() -> anyhow::Result<()> {
    for fixture in CLOCK_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        cluster.member_mut(0).setup.flags = vec!["--data-dir=logged-out".to_owned()];
        cluster.spawn_member(0)?;
        let read = || cluster.etcdctl(&[0], &["--user=root:secret", "auth", "status"]).ok();
        let status = until(TIMEOUT, read).context("it does not serve")?;
        ensure!(status.contains("AuthRevision: 4"), "{status}");
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn v2_writes_in_a_log_are_checked_by_their_authors() -> anyhow::Result<()> {
    let mut cluster = prepare_fixture("format-9")?;
    cluster.member_mut(0).setup.flags = vec!["--data-dir=authored".to_owned()];
    cluster.spawn_member(0)?;
    let login = [("Authorization".to_owned(), format!("Basic {}", ::tests::json::base64("root:secret")))];
    let request = ::tests::http1::encode_request("GET", "/v2/keys/", &login, None);
    let send = || ::tests::http1::send_on_new_connection(cluster.member(0).address(), &request, TIMEOUT).ok();
    let reply = until(TIMEOUT, || send().filter(|reply| reply.status == 200)).context("it does not serve")?;
    let listing = reply.body_text();
    ensure!(
        listing.contains(r#""/app","value":"file""#) && listing.contains(r#""/last","value":"write""#),
        "{listing}"
    );
    cluster.mark_passed()
}

#[test]
fn jumped_directories_of_every_format_keep_their_revision_and_their_ended_leases() -> anyhow::Result<()> {
    for fixture in CLOCK_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        for name in ["jumped", "forced-from-three"] {
            let written = fs::read_to_string(cluster.member(0).dir().join(format!("{name}.revision")))?;
            for _ in 0..2 {
                assert_eq!(try_start_member(&mut cluster, &[&format!("--data-dir={name}")])?, None);
                assert_eq!(current_revision(&cluster)?, written.trim().parse::<u64>()?, "{name}");
                check_recovered_member(&cluster, fixture).context(name)?;
                cluster.member_mut(0).terminate()?;
            }
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn unstarted_restores_and_jumped_backups_of_every_format_jump_to_the_clock() -> anyhow::Result<()> {
    for fixture in CLOCK_FIXTURES {
        let mut cluster = prepare_fixture(fixture)?;
        let dir = cluster.member(0).dir().display();
        restore_with_options(&cluster, &[&format!("{dir}/jumped.db")], "from-snapshot")?;
        restore_with_options(&cluster, &[&format!("--archive-dir={dir}/jumped-archive")], "from-archive")?;
        for (name, last) in [("pending", None), ("from-snapshot", None), ("from-archive", Some("write"))] {
            let since = revision_clock::now();
            assert_eq!(try_start_member(&mut cluster, &[&format!("--data-dir={name}")])?, None);
            crate::counters::expect_jump(cluster.member(0), since, &[]).context(name)?;
            assert_eq!(cluster.member(0).client()?.get("last")?.as_deref(), last);
            assert_eq!(renew_lease(&cluster, 42)?, 0);
            check_full_fixture_data(&cluster, 0)?;
            cluster.member_mut(0).terminate()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn documented_moves_from_etcd_keep_revisions_history_and_leases() -> anyhow::Result<()> {
    const SOURCE: &str = "plain-converted/data/etcd-backup";
    let mut cluster = prepare_single_member()?;
    unpack_fixture("conversions-ac9e4cb", cluster.member(0).dir(), &[SOURCE])?;
    let source = format!("--from-data-dir={}", cluster.member(0).dir().join(SOURCE).display());
    for (into, page) in
        [("page", "docs/operations/migration.md"), ("pod", "docker/kubernetes/static-pod.yaml")]
    {
        let text = fs::read_to_string(repository_root().join(page))?.replace("\\\n", " ");
        let is_move = |line: &&str| line.contains("snapshot restore") && line.contains("--initial-cluster");
        let command = text.lines().find(is_move).with_context(|| format!("{page} has no restore"))?;
        let is_option = |word: &&str| word.starts_with("--bump") || word.starts_with("--keep");
        let words: Vec<_> = command.split_whitespace().filter(is_option).chain([source.as_str()]).collect();
        restore_with_options(&cluster, &words, into)?;
        start_and_check_fixture_data(&mut cluster, &[&format!("--data-dir={into}")], Some("write"))?;
        assert_eq!(renew_lease(&cluster, 42)?, 2_000_000_000);
        ensure!(current_revision(&cluster)? < 100, "the revision has jumped");
        cluster.member_mut(0).terminate()?;
    }
    cluster.mark_passed()
}

#[test]
fn upgrade_keeps_backups_that_have_no_history_id() -> anyhow::Result<()> {
    for fixture in ["format-1", "format-2-ac9e4cb"] {
        let mut cluster = prepare_fixture(fixture)?;
        let archive = cluster.member(0).dir().join("archive");
        let old = file_checksums(&archive)?;
        let flags =
            ["--data-dir=killed", "--archive-dir=archive", "--snapshot-every=1s", "--snapshot-keep=1"];
        start_and_check_fixture_data(&mut cluster, &flags, Some("write"))?;
        let revision = cluster.member(0).client()?.put("last", "upgraded")? - 1;
        let is_pruned = || cluster.member(0).log().matches("wrote an automatic snapshot").nth(3).map(drop);
        until(TIMEOUT, is_pruned).context("no snapshots are written")?;
        cluster.member(0).wait_log_text(&["older than the snapshots to keep"])?;
        cluster.member(0).client()?.put("last", "archived")?;
        cluster.member_mut(0).terminate()?;
        let now = file_checksums(&archive)?;
        ensure!(old.iter().all(|(name, sum)| now.get(name) == Some(sum)), "{old:?} became {now:?}");

        let from = format!("--archive-dir={}", archive.display());
        restore_fixture_backup(&cluster, &[&from], "all")?;
        restore_fixture_backup(&cluster, &[&from, &format!("--to-revision={}", revision - 1)], "earlier")?;
        for (flag, last) in [("--data-dir=all", Some("archived")), ("--data-dir=earlier", None)] {
            ensure!(try_start_member(&mut cluster, &[flag])?.is_none());
            assert_eq!(cluster.member(0).client()?.get("last")?.as_deref(), last);
            assert_eq!(cluster.member(0).client()?.get("a")?.as_deref(), Some("3"));
            cluster.member_mut(0).terminate()?;
        }
        cluster.mark_passed()?;
    }
    Ok(())
}

#[test]
fn single_member_resumes_conversion_begun_by_last_release() -> anyhow::Result<()> {
    for (layout, flags) in [("plain", &[][..]), ("wal-dir", &["--wal-dir=wal"])] {
        for step in CONVERSION_STEPS {
            let mut cluster = prepare_single_member()?;
            let (dir, case) = (cluster.member(0).dir(), format!("{layout}-{step}"));
            // The links to the WAL must lead to where it is now.
            let relink = format!("--transform=s,^/srv/{case},{},RH", dir.display());
            let unwrap = format!("--transform=s,^{case},.,S");
            unpack_fixture("conversions-ac9e4cb", dir, &["--absolute-names", &relink, &unwrap, &case])?;
            for _ in 0..2 {
                start_and_check_fixture_data(&mut cluster, flags, Some("write")).context(case.clone())?;
                check_full_fixture_data(&cluster, 0)?;
                cluster.member_mut(0).terminate()?;
            }
            cluster.mark_passed()?;
        }
    }
    Ok(())
}

#[test]
fn three_members_resume_conversion_begun_by_last_release() -> anyhow::Result<()> {
    for step in CONVERSION_STEPS {
        check_three_members(prepare_three_members("conversions-ac9e4cb", &format!("three-{step}"))?)
            .context(step)?;
    }
    Ok(())
}

#[test]
fn snapshot_of_a_newer_format_is_refused() -> anyhow::Result<()> {
    let cluster = prepare_fixture("format-1")?;
    let path = cluster.member(0).dir().join("snapshot.db");
    let mut bytes = fs::read(&path)?;
    let head = bytes.windows(9).rposition(|row| row == b"h\0\0\0\0\0\0\0\x01").expect("the header row");
    bytes[head + 8] = 99;
    fs::write(&path, bytes)?;
    let refused =
        restore_fixture_backup(&cluster, &[&path.to_string_lossy(), "--skip-hash-check"], "restored").err();
    ensure!(
        refused.as_ref().is_some_and(|error| error.to_string().contains("a newer Kvorum")),
        "{refused:?}"
    );
    cluster.mark_passed()
}

#[test]
fn entry_that_was_partly_spilled_is_applied_whole() -> anyhow::Result<()> {
    ["format-7", "format-7-334a548", "format-8", "format-9"].into_iter().try_for_each(check_spilled_entry)
}

fn check_spilled_entry(fixture: &str) -> anyhow::Result<()> {
    let mut cluster = prepare_fixture(fixture)?;
    start_and_check_fixture_data(&mut cluster, &["--data-dir=spilled"], Some("write"))?;
    let found = cluster.member(0).client()?.get_prefix("large/")?;
    let before = format!("--rev={}", found.header.context("a header")?.revision - 1);
    ensure!(
        found.kvs.is_empty()
            && cluster.etcdctl(&[0], &["get", "--prefix", "large/", &before])?.lines().count() == 6
    );
    cluster.mark_passed()
}

#[test]
fn log_with_overlapping_v2_deletions_is_flushed_with_little_memory() -> anyhow::Result<()> {
    let mut cluster = prepare_fixture("range-deletions-40c203f")?;
    start_and_check_fixture_data(&mut cluster, &["--data-dir=killed"], Some("write"))?;
    cluster.etcdctl(&[0], &["--command-timeout=60s", "defrag"])?;
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.member(0).pid().context("it runs")?))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    ensure!(peak.context("the peak")?.parse::<u64>()? < 192 << 10, "{peak:?} KiB");
    cluster.mark_passed()
}
