//! Restores etcd's snapshots in Kvorum and Kvorum's snapshots in etcd, and compares the data after each step.

use std::fs;
use std::path::Path;
use std::time::Instant;

use ::tests::etcdctl::kvorumctl;
use ::tests::{Cluster, EtcdRelease};
use anyhow::ensure;

use crate::migration::data::{
    Dataset, check_user_permissions, dump_leases, dump_state, first_differing_line, kv_hashes, write_dataset,
};
use crate::migration::server_kind::ServerKind;

/// Prints how long something took, which is the interesting result of a large run.
fn print_elapsed(what: &str, since: Instant) {
    eprintln!("{what}: {:.1} s", since.elapsed().as_secs_f64());
}

fn ensure_same_data(found: &Cluster, dataset: &Dataset, expected: (&str, &[String])) -> anyhow::Result<()> {
    let shown = dump_state(found, dataset)?;
    ensure!(shown == expected.0, "{:?}", first_differing_line(&shown, expected.0));
    ensure!(dump_leases(found)? == expected.1, "leases: {:?} and {:?}", dump_leases(found)?, expected.1);
    Ok(())
}

/// Checks that both tools print the same status of a file in all formats.
fn ensure_same_snapshot_status(system: ServerKind, file: &Path) -> anyhow::Result<()> {
    let file = file.to_string_lossy().into_owned();
    for form in ["simple", "json", "fields", "table"] {
        let words = ["snapshot", "status", &file, "-w", form];
        let (own, real) = (ServerKind::Kvorum.run_cli(&words)?, system.run_cli(&words)?);
        ensure!(own == real, "{form}: {own} and {real}");
    }
    Ok(())
}

/// Checks that `hashkv FILE` returns the same hashes for etcd's file as etcd, at every revision.
fn ensure_same_hashes(file: &Path, dataset: &Dataset, hashed: &[(u32, i64)]) -> anyhow::Result<()> {
    let file = file.display().to_string();
    for (revision, expected) in dataset.revisions.iter().zip(hashed) {
        let words = ["hashkv", &file, "-w", "json", &format!("--rev={revision}")];
        let output: serde_json::Value = serde_json::from_str(&kvorumctl(&words)?)?;
        let found =
            (output["hash"].as_u64(), output["compactRevision"].as_i64(), output["hashRevision"].as_i64());
        ensure!(
            found == (Some(expected.0.into()), Some(expected.1), Some(*revision)),
            "{output} and {expected:?}"
        );
    }
    let text = kvorumctl(&["hashkv", &file, "--rev=999999999"]).err().map(|error| error.to_string());
    ensure!(text.as_ref().is_some_and(|text| text.contains("in the future")), "{text:?}");
    Ok(())
}

fn check_round_trip(release: EtcdRelease) -> anyhow::Result<()> {
    let system = ServerKind::Etcd(release);
    let mut began = Instant::now();
    let mut lap = |what: &str| {
        print_elapsed(&format!("{} {what}", release.version()), began);
        began = Instant::now();
    };
    let mut etcd = Cluster::start(&system.cluster_config()?)?;
    let dataset = write_dataset(&etcd)?;
    lap("etcd was filled");
    let (expected, leased) = (dump_state(&etcd, &dataset)?, dump_leases(&etcd)?);
    let hashed = kv_hashes(&etcd, &dataset)?;
    let saved = system.save_snapshot(&etcd, "etcd.db")?;
    lap("etcd was read and saved");
    ensure_same_snapshot_status(system, &saved)?;
    ensure_same_hashes(&saved, &dataset, &hashed)?;
    lap("both tools read the file");
    let kvorum = ServerKind::Kvorum.restore_and_start(&saved, &[])?;
    lap("the file was restored here and started");
    ensure_same_data(&kvorum, &dataset, (&expected, &leased))?;
    lap("Kvorum shows the same data");

    // Back to etcd, with etcd's own tool.
    let returned = system.save_snapshot(&kvorum, "kvorum.db")?;
    lap("etcdctl saved Kvorum's data");
    let status = |system: ServerKind| system.run_cli(&["snapshot", "status", &returned.to_string_lossy()]);
    let (own, real) = (status(ServerKind::Kvorum)?, status(system)?);
    ensure!(own == real.replace('\n', ", 3.6.0\n"), "{own} and {real}");
    check_user_permissions(&kvorum)?;
    etcd.member_mut(0).terminate()?;
    let back = system.restore_and_start(&returned, &[])?;
    // The file was in its directory.
    kvorum.mark_passed()?;
    lap("etcd restored that and started");
    ensure_same_data(&back, &dataset, (&expected, &leased))?;
    // The history is identical, as etcd's hash shows.
    ensure!(
        kv_hashes(&back, &dataset)? == hashed,
        "hashes: {:?} and {hashed:?}",
        kv_hashes(&back, &dataset)?
    );
    check_user_permissions(&back)?;
    lap("etcd shows the same data");

    // After etcd has written to the database, our own data in it is outdated and must be ignored.
    let (changed, leased) = (dump_state(&back, &dataset)?, dump_leases(&back)?);
    let saved = system.save_snapshot(&back, "again.db")?;
    let again = ServerKind::Kvorum.restore_and_start(&saved, &[])?;
    back.mark_passed()?;
    ensure_same_data(&again, &dataset, (&changed, &leased))?;
    again.mark_passed()?;

    // The database file of a stopped member has no checksum.
    let plain = etcd.member(0).data_dir().join("member/snap/db");
    let refused =
        ServerKind::Kvorum.restore_and_start(&plain, &[]).map(|_| ()).expect_err("without a checksum");
    ensure!(refused.to_string().contains("snapshot missing hash but --skip-hash-check=false"), "{refused}");
    let plain = ServerKind::Kvorum.restore_and_start(&plain, &["--skip-hash-check"])?;
    ensure_same_data(&plain, &dataset, (&expected, &leased))?;
    plain.mark_passed()?;
    etcd.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_3_4_snapshot_round_trips_through_kvorum() -> anyhow::Result<()> {
    check_round_trip(EtcdRelease::V3_4)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_3_5_snapshot_round_trips_through_kvorum() -> anyhow::Result<()> {
    check_round_trip(EtcdRelease::V3_5)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn restore_refuses_damaged_etcd_snapshot() -> anyhow::Result<()> {
    let system = ServerKind::Etcd(EtcdRelease::V3_4);
    let etcd = Cluster::start(&system.cluster_config()?)?;
    for number in 0..200 {
        etcd.member(0).client()?.put(&format!("{number}"), &"x".repeat(100))?;
    }
    let file = etcd.dir().join("whole.db");
    let endpoint = format!("--endpoints={}", etcd.member(0).setup.client_url());
    system.run_cli(&[&endpoint, "snapshot", "save", &file.to_string_lossy()])?;
    let intact = fs::read(&file)?;
    // Damages a page. This is also detected when the checksum is skipped.
    let mut bad = intact.clone();
    for page in bad.chunks_mut(4096).skip(2) {
        if let Some(kind) = page.get_mut(8).filter(|kind| **kind == 2) {
            *kind = 0x42;
        }
    }
    fs::write(&file, &bad)?;
    for (flags, what) in [
        (&[][..], "is damaged: its SHA-256 does not match"),
        (&["--skip-hash-check"], "is damaged: it is neither a branch nor a leaf page"),
    ] {
        let refused = ServerKind::Kvorum.restore_and_start(&file, flags).map(|_| ()).expect_err("damaged");
        ensure!(refused.to_string().contains(what), "{refused}");
    }
    etcd.mark_passed()
}
