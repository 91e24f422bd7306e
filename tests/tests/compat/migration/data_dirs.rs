//! Converts the data directory of a stopped etcd with v2 keys and users, including entries that are only in its WAL.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ::tests::operator_actions::KEEP_HISTORY;
use ::tests::v2::{V2Client, basic_auth};
use ::tests::{Cluster, EtcdRelease, http1};
use anyhow::{Context, ensure};

use crate::migration::data::{
    Dataset, check_user_permissions, dump_leases, dump_state, first_differing_line, kv_hashes, write_dataset,
};
use crate::migration::server_kind::ServerKind;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Creates v2 nodes of all kinds, and users.
fn fill_v2(address: SocketAddr) -> anyhow::Result<()> {
    let mut v2 = V2Client::new(&[address], TIMEOUT);
    for number in 0..300 {
        v2.request_with_retry("PUT", &format!("/tree/{}/{number}", number % 7), &[("value", "some")])?;
    }
    for number in 0..20 {
        v2.request_with_retry("POST", "/queue", &[("value", "job")])?;
        v2.request_with_retry("PUT", &format!("/later/{number}"), &[("value", "x"), ("ttl", "7200")])?;
    }
    v2.request_with_retry("PUT", "/_hidden/a", &[("value", "1")])?;
    // The second attempt fails, because the directory exists.
    v2.request("PUT", "/gone/soon", &[("dir", "true"), ("ttl", "3600")])?;
    v2.request_with_retry("PUT", "/tree/1/1", &[("value", "swapped"), ("prevValue", "some")])?;
    v2.request_with_retry("PUT", "/tree/1/8", &[("value", "there"), ("prevExist", "true")])?;
    v2.request_with_retry("DELETE", "/tree/2?recursive=true", &[])?;
    v2.request("PUT", "/tree/3/3", &[("value", "no"), ("prevValue", "other")])?;
    Ok(())
}

fn fill_v2_users(address: SocketAddr) -> anyhow::Result<()> {
    for (path, body) in [
        ("roles/reader", r#"{"role":"reader","permissions":{"kv":{"read":["/tree/*"],"write":[]}}}"#),
        ("users/root", r#"{"user":"root","password":"secret"}"#),
        ("users/ana", r#"{"user":"ana","password":"word","roles":["reader"]}"#),
    ] {
        let request = http1::encode_request("PUT", &format!("/v2/auth/{path}"), &[], Some(body.as_bytes()));
        let reply = http1::send_on_new_connection(address, &request, TIMEOUT)?;
        ensure!(reply.status < 300, "{path}: {}", reply.body_text());
    }
    Ok(())
}

/// Kvorum's v2 takes the users of v3, while etcd's stays open.
const V3_ROOT: &str = "root:secret";

/// Response bodies and indexes, without the remaining TTL, which depends on the clock.
fn dump_v2(address: SocketAddr) -> anyhow::Result<String> {
    let mut state = String::new();
    for target in [
        "/v2/keys/?recursive=true&sorted=true",
        "/v2/keys/_hidden?recursive=true&sorted=true",
        "/v2/auth/users/ana",
        "/v2/auth/roles/reader",
    ] {
        let reply = http1::send_on_new_connection(
            address,
            &http1::encode_request("GET", target, &basic_auth(V3_ROOT), None),
            TIMEOUT,
        )?;
        ensure!(reply.status == 200, "{target}: {}", reply.body_text());
        let mut body = reply.body_text();
        while let Some(at) = body.find("\"ttl\":") {
            let end =
                body.get(at..).and_then(|rest| rest.find(',')).context("the ttl is not the last field")?;
            body.replace_range(at..=at.saturating_add(end), "");
        }
        let index = reply.header("x-etcd-index").unwrap_or_default();
        let line = format!("{target} {} {index} {body}\n", reply.status);
        state.push_str(&line);
    }
    Ok(state)
}

fn convert_and_start(dir: &Path) -> anyhow::Result<Cluster> {
    let mut kvorum = Cluster::new_unstarted(&ServerKind::Kvorum.cluster_config()?)?;
    let setup = kvorum.member(0).setup.clone();
    restore_from_dir(
        dir,
        &[
            &format!("--name={}", setup.name),
            &format!("--initial-cluster={}", setup.initial_cluster),
            &format!("--initial-advertise-peer-urls={}", setup.peer_url()),
            &format!("--data-dir={}", kvorum.member(0).data_dir().display()),
        ],
    )?;
    kvorum.start_all()?;
    Ok(kvorum)
}

fn restore_from_dir(dir: &Path, flags: &[&str]) -> anyhow::Result<String> {
    let from = format!("--from-data-dir={}", dir.display());
    ServerKind::Kvorum.run_cli(&[&["snapshot", "restore", &from], flags, &KEEP_HISTORY].concat())
}

/// Checks that `dir` is rejected for this reason, and that no files are left behind.
fn ensure_dir_refused(dir: &Path, reason: &str) -> anyhow::Result<()> {
    let target = dir.with_extension("refused");
    let refused = restore_from_dir(dir, &[&format!("--data-dir={}", target.display())]).expect_err(reason);
    ensure!(refused.to_string().contains(reason), "{refused}");
    ensure!(!target.exists(), "{} was left", target.display());
    Ok(())
}

/// Flips a bit of an entry in the middle of the WAL, checks that the error is detected, and restores the bit.
fn ensure_wal_damage_detected(dir: &Path) -> anyhow::Result<()> {
    let segment = fs::read_dir(dir.join("member/wal"))?
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .filter(|path| path.extension().is_some_and(|end| end == "wal"))
        .min()
        .context("a file of the log")?;
    let intact = fs::read(&segment)?;
    let mut bad = intact.clone();
    let middle = intact.windows(7).position(|window| window == b"/tree/5").context("an entry")?;
    *bad.get_mut(middle).context("a byte")? ^= 1;
    fs::write(&segment, bad)?;
    ensure_dir_refused(dir, "a checksum does not match")?;
    fs::write(&segment, intact)?;
    Ok(())
}

fn check_conversion(release: EtcdRelease) -> anyhow::Result<()> {
    let mut etcd = Cluster::start(&ServerKind::Etcd(release).cluster_config()?)?;
    let address = etcd.member(0).address();
    fill_v2(address)?;
    let dataset: Dataset = write_dataset(&etcd)?;
    fill_v2_users(address)?;
    // The last writes are only in the WAL.
    fill_v2(address)?;
    crate::migration::data::run_kvorumctl(
        &etcd,
        &[crate::migration::data::ROOT, "put", "key/last", "in the log"],
    )?;
    let (expected, leased) = (dump_state(&etcd, &dataset)?, dump_leases(&etcd)?);
    let (expected_v2, hashed) = (dump_v2(address)?, kv_hashes(&etcd, &dataset)?);
    let dir = etcd.member(0).data_dir();
    ensure_dir_refused(&dir, "is in use: stop etcd first")?;
    // Like a power failure: data that is not in the database is in the WAL.
    etcd.member_mut(0).kill()?;
    ensure_wal_damage_detected(&dir)?;
    let began = Instant::now();
    let kvorum = convert_and_start(&dir)?;
    eprintln!("{} was converted and started: {:.1} s", release.version(), began.elapsed().as_secs_f64());
    let found = dump_state(&kvorum, &dataset)?;
    ensure!(found == expected, "{:?}", first_differing_line(&found, &expected));
    ensure!(dump_leases(&kvorum)? == leased, "leases");
    // After restoring our snapshot, etcd calculates the same hashes of the history.
    let saved = ServerKind::Etcd(release).save_snapshot(&kvorum, "kvorum.db")?;
    let back = ServerKind::Etcd(release).restore_and_start(&saved, &[])?;
    ensure!(kv_hashes(&back, &dataset)? == hashed, "hashes");
    back.mark_passed()?;
    let found_v2 = dump_v2(kvorum.member(0).address())?;
    ensure!(found_v2 == expected_v2, "{:?}", first_differing_line(&found_v2, &expected_v2));
    check_user_permissions(&kvorum)?;
    // The users of v2 were never enabled, so those of v3 count.
    for (user, status) in [("root:wrong", 401), (V3_ROOT, 200)] {
        let mut v2 = V2Client::new(&[kvorum.member(0).address()], TIMEOUT).with_user(user);
        ensure!(v2.request_with_retry("PUT", "/tree/1/1", &[("value", "here")])?.status == status, "{user}");
    }
    let request = http1::encode_request("GET", "/v2/auth/enable", &[], None);
    let enabled = http1::send_on_new_connection(kvorum.member(0).address(), &request, TIMEOUT)?.body_text();
    ensure!(enabled.contains(r#""users":"v3""#), "{enabled}");
    kvorum.mark_passed()?;
    etcd.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_3_4_data_dir_converts_without_loss() -> anyhow::Result<()> {
    check_conversion(EtcdRelease::V3_4)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn etcd_3_5_data_dir_converts_without_loss() -> anyhow::Result<()> {
    check_conversion(EtcdRelease::V3_5)
}
