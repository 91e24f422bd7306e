//! The digests by which members compare etcd's directories: equal for healthy members, and only for them.

use std::sync::Arc;
use std::thread;

use ::tests::cluster::ClusterConfig;
use ::tests::json::base64;
use ::tests::{Cluster, EtcdRelease, ServerBinary, free_port, until};
use anyhow::{Context, ensure};
use backend::{Options, Store};
use etcd_datadir::{DataDirImport, EtcdDataDir, StateDigest};
use serde_json::{Value, json};
use types::Index;

use super::api::JsonClient;
use super::start_etcd;
use super::workload::RandomWorkload;
use crate::migration::TIMEOUT;

/// etcd keeps this many entries before its snapshot, for members that lag.
const CATCH_UP_ENTRIES: usize = 5000;

fn begin_import(cluster: &Cluster, number: usize) -> anyhow::Result<DataDirImport> {
    let store = Arc::new(Store::open_in_memory(&Options::in_memory())?);
    Ok(DataDirImport::begin(&EtcdDataDir::open(&cluster.member(number).data_dir(), None)?, &store)?)
}

/// Compares the stopped members at every entry that at least two of them can reach.
fn ensure_equal_digests(cluster: &Cluster) -> anyhow::Result<()> {
    let mut imports =
        (0..3).map(|number| begin_import(cluster, number)).collect::<anyhow::Result<Vec<_>>>()?;
    let starts: Vec<_> = imports.iter().map(|import| import.applied_position().index.0).collect();
    let mut compared = 0;
    for index in starts.iter().copied().min().unwrap_or_default().. {
        let mut digests = Vec::new();
        for (number, import) in imports.iter_mut().enumerate() {
            import.replay_until(Index(index))?;
            if import.applied_position().index.0 == index {
                digests.push((number, import.applied_position(), import.digest()?));
            }
        }
        for (one, position, digest) in &digests {
            for (other, _, theirs) in digests.iter().filter(|(other, at, _)| other > one && at == position) {
                let differences = digest.differences(theirs);
                ensure!(digest == theirs, "{one} and {other} at {index}, from {starts:?}: {differences:?}");
                compared += 1;
            }
        }
        if imports.iter().all(|import| import.applied_position().index.0 < index) {
            break;
        }
    }
    ensure!(compared > 0, "no common entry after {starts:?}");
    Ok(())
}

/// Adds a third member, which gets a snapshot from the leader.
fn add_member_via_snapshot(cluster: &mut Cluster, api: &mut JsonClient) -> anyhow::Result<()> {
    let address = cluster.member(cluster.leader_among(&[0, 1]).unwrap_or_default()).address();
    thread::scope(|scope| {
        let fill = move || {
            let mut api = JsonClient::new(address);
            (0..CATCH_UP_ENTRIES / 8 + 50)
                .try_for_each(|_| api.call_v2("PUT", "keys/filler", "value=x").map(drop))
        };
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(fill)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
    })?;
    let late = cluster.add_process("existing")?;
    let learner = |url: String| json!({"peerURLs": [url], "isLearner": true});
    // A follower forwards a promotion without the token.
    api.log_in("root")?;
    api.call_v3_ok("auth/disable", &json!({}))?;
    api.log_in("root")?;
    let added = api.call_v3_ok("cluster/member/add", &learner(cluster.member(late).setup.peer_url()))?;
    let second = api.call_v3("cluster/member/add", &learner(format!("http://127.0.0.1:{}", free_port()?)))?;
    ensure!(second.to_string().contains("too many learner"), "{second}");
    cluster.spawn_member(late)?;
    let promote = json!({"ID": added["member"]["ID"]});
    until(TIMEOUT, || api.call_v3_ok("cluster/member/promote", &promote).ok())
        .context("it is not promoted")?;
    api.call_v3_ok("auth/enable", &json!({}))?;
    cluster.member(late).wait_log_text(&["applied snapshot"])
}

fn ensure_healthy_members_agree(release: EtcdRelease) -> anyhow::Result<()> {
    let flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false", "--snapshot-count=300"];
    let mut cluster = Cluster::new_unstarted(
        &ClusterConfig::new(&ServerBinary::etcd_release(release)?, 2).with_flags(&flags),
    )?;
    for (number, flags) in [
        (0, ["--backend-batch-interval=1h", "--snapshot-count=170"]),
        (1, ["--backend-batch-interval=1ms", "--experimental-compaction-batch-limit=2"]),
    ] {
        cluster.member_mut(number).setup.flags.extend(flags.map(str::to_owned));
    }
    cluster.start_all()?;
    let mut workload = RandomWorkload::new(1, true);
    let mut api = JsonClient::wait_ready(cluster.member(0).address())?;
    workload.create_users_and_roles(&mut api)?;
    workload.run(&mut api, 100)?;
    add_member_via_snapshot(&mut cluster, &mut api)?;
    for round in 0..3 {
        let addresses = [0, 1, 2].map(|number| cluster.member(number).address());
        let mut api = JsonClient::wait_ready(addresses[round])?;
        if round == 2 {
            api.call_v2("POST", "keys/in-order", "value=x")?;
            workload.send_v2_auth_request(&mut api)?;
        }
        thread::scope(|scope| {
            for address in addresses {
                scope.spawn(move || {
                    let mut api = JsonClient::new(address);
                    while api.call_v3("kv/put", &json!({"key": base64("load")})).is_ok()
                        && api.call_v2("POST", "keys/queue", "value=x&ttl=1").is_ok()
                    {}
                });
            }
            let ran = workload.run(&mut api, 60);
            // The load ends when its members do.
            let killed: Vec<_> = (0..3).map(|number| cluster.member_mut(number).kill()).collect();
            killed.into_iter().collect::<anyhow::Result<()>>().and(ran)
        })?;
        ensure_equal_digests(&cluster)?;
        if round < 2 {
            cluster.start_all()?;
        }
    }
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn healthy_members_of_3_4_have_equal_digests() -> anyhow::Result<()> {
    ensure_healthy_members_agree(EtcdRelease::V3_4)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn healthy_members_of_3_5_have_equal_digests() -> anyhow::Result<()> {
    ensure_healthy_members_agree(EtcdRelease::V3_5)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn import_of_3_4_skips_applied_entries_beyond_its_consistent_index() -> anyhow::Result<()> {
    let (mut cluster, mut api) = start_etcd(EtcdRelease::V3_4, &[])?;
    api.call_v3_ok("kv/put", &json!({"key": base64("a")}))?;
    api.call_v3_ok("lease/grant", &json!({"TTL": 1000}))?;
    api.call_v3_ok("kv/compaction", &json!({"revision": 2, "physical": true}))?;
    let compaction = cluster.member(0).client()?.status()?.raft_index;
    api.call_v3_ok("kv/put", &json!({"key": base64("b")}))?;
    cluster.member_mut(0).kill()?;
    let position = begin_import(&cluster, 0)?.applied_position();
    ensure!(position.index.0 >= compaction, "{position:?}");
    cluster.mark_passed()
}

/// The digest after a fixed history in which one text is replaced.
fn digest_with_replacement(old: &str, new: &str) -> anyhow::Result<StateDigest> {
    const HISTORY: &str = r#"
        lease/grant {"ID": 1, "TTL": 1000}
        lease/grant {"ID": 2, "TTL": 2000}
        kv/put {"key": "aaaa", "value": "past"}
        kv/put {"key": "aaaa", "value": "live", "lease": 1}
        kv/compaction {"revision": 2}
        auth/user/add {"name": "ana", "password": "word"}
        auth/role/add {"name": "red"}
        auth/role/add {"name": "blue"}
        auth/user/grant {"user": "ana", "role": "red"}
        auth/role/grant {"name": "red", "perm": {"key": "aaaa", "permType": "READ"}}
        v2/keys/_hidden/node value=text
        v2/auth/roles/green {"role": "green", "permissions": {"kv": {"read": ["/some"]}}}"#;
    let (mut cluster, mut api) = start_etcd(EtcdRelease::V3_5, &[])?;
    for (path, body) in HISTORY.replace(old, new).lines().filter_map(|line| line.trim().split_once(' ')) {
        match path.strip_prefix("v2/") {
            Some(path) => api.call_v2("PUT", path, body)?,
            None => api.call_v3_ok(path, &serde_json::from_str::<Value>(body)?)?,
        };
    }
    cluster.member_mut(0).kill()?;
    let mut import = begin_import(&cluster, 0)?;
    import.replay_until(Index(u64::MAX))?;
    cluster.mark_passed()?;
    Ok(serde_json::from_str(&serde_json::to_string(&import.digest()?)?)?)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn digest_mismatch_names_the_differing_data() -> anyhow::Result<()> {
    let original = digest_with_replacement("", "")?;
    let content = "keys: 1 at revision 3 on both, with different content or history";
    for (old, new, expected) in [
        ("word", "salt", None),
        (r#""aaaa", "value": "past""#, r#""bbbb""#, Some("keys: 1 at revision 3 against 2 at revision 3")),
        ("past", "gone", Some(content)),
        ("live", "else", Some(content)),
        (r#""lease": 1"#, r#""lease": 2"#, Some(content)),
        (r#""revision": 2"#, r#""revision": 3"#, Some("keys: compacted at revision 2 against 3")),
        ("2000", "3000", Some("leases: 2 on both, with different content")),
        (r#""role": "red""#, r#""role": "blue""#, Some("users and roles: 3 on both, with different content")),
        ("READ", "WRITE", Some("users and roles: 3 on both, with different content")),
        ("text", "other", Some("v2: 2 on both, with different content")),
        ("_hidden/node", "node", Some("v2: 2 against 1")),
        ("/some", "/more", Some("v2 users and roles: 1 on both, with different content")),
    ] {
        let changed = digest_with_replacement(old, new)?;
        let differences = original.differences(&changed);
        ensure!(differences == expected.as_slice(), "{old}: {differences:?}");
        ensure!((original == changed) == expected.is_none(), "{old}");
    }
    Ok(())
}
