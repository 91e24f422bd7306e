//! Every route, for every caller, with the users of no API, of one, and of both. Each API has a secret that only its root may read.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::http1::{LineStream, encode_request, send_on_new_connection};
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use self::Need::{EitherRoot, Nothing, V2Root, V3Root, V3User};

const TIMEOUT: Duration = Duration::from_mins(1);
/// One letter repeated, so that its base64 is the same at every offset.
const V2_SECRET: &str = "QQQQQQQQQQQQQQQQQQQQQQQQ";
const V3_SECRET: &str = "ZZZZZZZZZZZZZZZZZZZZZZZZ";
const TOKEN: &str = "secret-cluster-token";

/// Whom a route serves, if that API has users.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Need {
    Nothing,
    V3User,
    V3Root,
    V2Root,
    /// That of v3, or that of v2 if only v2 has users.
    EitherRoot,
}

/// The calls of v3 and their bodies. The key `k` has the secret, and `x` is free.
const CALLS: &[(Need, &str, &str)] = &[
    (V3Root, "kv/range", r#"{"key":"aw=="}"#),
    (V3Root, "kv/put kv/deleterange", r#"{"key":"eA=="}"#),
    (V3Root, "kv/txn", r#"{"success":[{"request_range":{"key":"aw=="}}]}"#),
    (V3Root, "watch", r#"{"create_request":{"key":"aw==","start_revision":1}}"#),
    (V3Root, "keyspace/prefixstats", "{}"),
    (V3Root, "kv/compaction", r#"{"revision":9999}"#),
    (V3User, "lease/grant", r#"{"TTL":600}"#),
    (
        V3User,
        "lease/revoke kv/lease/revoke lease/timetolive kv/lease/timetolive lease/keepalive",
        r#"{"ID":7}"#,
    ),
    (
        V3User,
        "lease/leases kv/lease/leases maintenance/status maintenance/alarm cluster/member/list keyspace/history site/list",
        "{}",
    ),
    (
        V3Root,
        "maintenance/hash maintenance/hashkv maintenance/defragment maintenance/downgrade maintenance/transfer-leadership",
        "{}",
    ),
    (V3Root, "cluster/member/remove cluster/member/promote", r#"{"ID":7}"#),
    (V3Root, "cluster/member/add cluster/member/update", r#"{"ID":7,"peerURLs":["PEER"]}"#),
    (Nothing, "auth/status", "{}"),
    (Nothing, "auth/authenticate", r#"{"name":"app","password":"three"}"#),
    (
        V3Root,
        "auth/user/add auth/user/get auth/user/changepw auth/user/delete auth/role/add",
        r#"{"name":"other","password":"other"}"#,
    ),
    (
        V3Root,
        "auth/user/grant auth/user/revoke auth/role/get auth/role/revoke auth/role/delete",
        r#"{"user":"other","name":"other","role":"other"}"#,
    ),
    (V3Root, "auth/user/list auth/role/list auth/role/grant auth/disable", "{}"),
    (V3Root, "lock/lock election/campaign", r#"{"name":"eA==","lease":7}"#),
    (V3Root, "lock/unlock", r#"{"key":"eA=="}"#),
    (V3Root, "election/leader election/observe", r#"{"name":"aw=="}"#),
    (
        V3Root,
        "election/proclaim election/resign",
        r#"{"leader":{"name":"eA==","key":"eA==","rev":1,"lease":7}}"#,
    ),
    (EitherRoot, "maintenance/snapshot auth/enable admission/usage", "{}"),
    (EitherRoot, "site/promote", r#"{"site":"west"}"#),
];

/// The other routes.
const PAGES: &[(Need, &str, &str)] = &[
    (
        Nothing,
        "GET",
        "/health /livez /readyz /metrics /version /debug/vars /openapi.json /swagger.json /ui/ /ui/api/session",
    ),
    (
        Nothing,
        "GET",
        "/v2/members /v2/machines /v2/stats/self /v2/stats/store /v2/auth/enable /ui/api/metrics /ui/api/v2-login",
    ),
    (
        V2Root,
        "GET",
        "/v2/keys/k /v2/keys/?recursive=true /v2/keys/k?wait=true&waitIndex=1 /v2/auth/users /v2/auth/roles /ui/api/v2/keys/k",
    ),
    (V2Root, "GET", "/v2/stats/sizes /v2/stats/changes?afterIndex=0 /ui/api/v2/stats/sizes"),
    (V2Root, "PUT", "/v2/keys/x"),
    (
        V3User,
        "POST",
        "/ui/api/v3/cluster/reports /ui/api/v3/cluster/events /v3alpha/maintenance/status /v3beta/maintenance/status",
    ),
];

/// The need, the method, the target and the body.
fn routes() -> impl Iterator<Item = (Need, &'static str, String, &'static str)> {
    let calls = CALLS.iter().flat_map(|&(need, paths, body)| {
        paths.split(' ').flat_map(move |path| {
            ["/v3", "/ui/api/v3"].map(|base| (need, "POST", format!("{base}/{path}"), body))
        })
    });
    calls.chain(PAGES.iter().flat_map(|&(need, method, paths)| {
        paths.split(' ').map(move |path| (need, method, path.to_owned(), "{}"))
    }))
}

/// The whole answer, or the first line of one that has no end.
fn send(
    address: SocketAddr,
    authorization: &str,
    method: &str,
    target: &str,
    body: &str,
) -> anyhow::Result<String> {
    let headers =
        [("Authorization", authorization), ("X-Kvorum-Console", "1"), ("Content-Type", "application/json")];
    let headers: Vec<_> = headers
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    let request = encode_request(method, target, &headers, Some(body.as_bytes()));
    if target.ends_with("/watch") || target.ends_with("/observe") {
        return Ok(LineStream::open(address, &request, TIMEOUT)?.receive()?.unwrap_or_default());
    }
    Ok(send_on_new_connection(address, &request, TIMEOUT)?.body_text())
}

fn basic(user: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(user))
}

fn has(answer: &str, secret: &str) -> bool {
    answer.contains(secret) || answer.contains(&BASE64_STANDARD.encode(&secret[..12]))
}

/// Both APIs have the users `root` and `app`, with the password `two` or `three`.
fn start(v2: bool, v3: bool, flags: &[&str]) -> anyhow::Result<Cluster> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[
        "--bcrypt-cost=4",
        "--enable-ui",
        &format!("--initial-cluster-token={TOKEN}"),
    ]);
    let cluster = Cluster::start(&config.with_flags(flags))?;
    let (member, root) = (cluster.member(0), basic("root:two"));
    let put = |target: &str, body: &str| send(member.address(), &root, "PUT", target, body);
    ["k", "k/leader"].into_iter().try_for_each(|key| member.client()?.put(key, V3_SECRET).map(drop))?;
    put(&format!("/v2/keys/k?value={V2_SECRET}"), "")?;
    for name in ["root", "app"] {
        put(&format!("/v2/auth/users/{name}"), &format!(r#"{{"user":"{name}","password":"two"}}"#))?;
        ctl(&cluster, &format!("user add {name}:three"))?;
    }
    if v2 {
        put("/v2/auth/enable", "")?;
        put("/v2/auth/roles/guest", r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#)?;
    }
    if v3 {
        ctl(&cluster, "--user=root:two auth enable")?;
    }
    Ok(cluster)
}

fn ctl(cluster: &Cluster, words: &str) -> anyhow::Result<String> {
    let line = format!("--command-timeout=1m --endpoints={} {words}", cluster.member(0).address());
    kvorumctl(&line.replace("DIR", &cluster.dir().to_string_lossy()).split(' ').collect::<Vec<_>>())
}

fn log_in(address: SocketAddr, name: &str) -> anyhow::Result<String> {
    let answer = send(
        address,
        "",
        "POST",
        "/v3/auth/authenticate",
        &format!(r#"{{"name":"{name}","password":"three"}}"#),
    )?;
    Ok(serde_json::from_str::<Value>(&answer)?["token"].as_str().context("no token")?.to_owned())
}

fn check_routes(v2: bool, v3: bool) -> anyhow::Result<()> {
    // The last one is all that etcd tells an observer.
    const DENIALS: [&str; 5] = [
        "permission denied",
        "user name is empty",
        "invalid auth token",
        "Insufficient credentials",
        "observe closed early",
    ];
    let cluster = start(v2, v3, &[])?;
    let (address, mut faults) = (cluster.member(0).address(), Vec::new());
    let mut callers =
        vec![("nobody", String::new()), ("v2 user", basic("app:two")), ("v2 root", basic("root:two"))];
    if v3 {
        callers.extend([("v3 user", log_in(address, "app")?), ("v3 root", log_in(address, "root")?)]);
    }
    for (caller, authorization) in &callers {
        let meets = |need| match need {
            V3User if v3 => caller.starts_with("v3"),
            V3Root | EitherRoot if v3 => *caller == "v3 root",
            V2Root | EitherRoot if v2 => *caller == "v2 root",
            _ => true,
        };
        for (need, method, target, body) in
            routes().filter(|(need, _, target, _)| !(meets(*need) && target.ends_with("/disable")))
        {
            let answer = send(
                address,
                authorization,
                method,
                &target,
                &body.replace("PEER", &cluster.member(0).setup.peer_url()),
            )
            .context(target.clone())?;
            let is_denied = answer.len() < 1000 && DENIALS.iter().any(|text| answer.contains(text));
            let is_snapshot = target.ends_with("/snapshot") && meets(need);
            let leaks = has(&answer, V2_SECRET) && !meets(V2Root) && !is_snapshot
                || has(&answer, V3_SECRET) && !meets(V3Root)
                || answer.contains(TOKEN);
            // As in etcd, a token that is not valid can be refused where none is needed.
            let is_wrong =
                is_denied == meets(need) && !(need == Nothing && answer.contains("invalid auth token"));
            if is_wrong || leaks || is_snapshot && !(has(&answer, V2_SECRET) && has(&answer, V3_SECRET)) {
                faults.push(format!("{caller}: {target}: {answer:.200}"));
            }
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(ctl(&cluster, "snapshot save DIR/anonymous.db").is_ok(), !v2 && !v3);
    assert_eq!(ctl(&cluster, "--user=root:two snapshot save DIR/two.db").is_ok(), !v3);
    assert_eq!(ctl(&cluster, "--user=root:three snapshot save DIR/three.db").is_ok(), v3 || !v2);
    cluster.mark_passed()
}

#[test]
fn routes_serve_only_their_callers_and_keep_the_secrets() -> anyhow::Result<()> {
    for (v2, v3) in [(false, false), (true, false), (false, true), (true, true)] {
        check_routes(v2, v3).with_context(|| format!("users of v2: {v2}, of v3: {v3}"))?;
    }
    Ok(())
}

#[test]
fn every_route_has_a_row() {
    let sources = [
        include_str!("../../../../gateway/src/rpc.rs"),
        include_str!("../../../../gateway/src/router/mod.rs"),
        include_str!("../../../../gateway/src/router/probes.rs"),
        include_str!("../../../../gateway/src/router/console.rs"),
    ];
    let literals = sources
        .iter()
        .filter_map(|source| source.split("#[cfg(test)]").next())
        .flat_map(|source| source.split('"'));
    let paths: BTreeSet<_> = literals
        .filter(|text| {
            text.strip_prefix('/')
                .is_some_and(|rest| rest.starts_with(char::is_lowercase) && !rest.contains(' '))
        })
        .collect();
    let missing: Vec<_> =
        paths.iter().filter(|path| !routes().any(|(_, _, target, _)| target.contains(**path))).collect();
    assert!(paths.len() > 70 && missing.is_empty(), "{missing:?} of {}", paths.len());
}

#[test]
fn backups_without_credentials_need_the_flag_or_the_members_schedule() -> anyhow::Result<()> {
    let mut cluster = start(true, false, &[])?;
    let refused = ctl(&cluster, "snapshot save DIR/s.db").err().context("it is saved")?;
    for advice in ["kvorumctl --user", "client certificate", "--require-v2-root=false", "admits everybody"] {
        ensure!(format!("{refused:#}").contains(advice), "{refused:#}");
    }
    cluster.kill_members(&[0])?;
    cluster.member_mut(0).setup.flags.push("--snapshot-dir=backups".to_owned());
    cluster.restart(0)?;
    let has_secret = |entry: std::fs::DirEntry| {
        std::fs::read(entry.path()).is_ok_and(|bytes| has(&String::from_utf8_lossy(&bytes), V2_SECRET))
    };
    let is_saved = || {
        std::fs::read_dir(cluster.member(0).dir().join("backups"))
            .ok()?
            .flatten()
            .any(has_secret)
            .then_some(())
    };
    ::tests::until(TIMEOUT, is_saved).context("no automatic snapshot has the keys of v2")?;
    cluster.kill_members(&[0])?;
    cluster.member_mut(0).setup.flags.push("--require-v2-root=false".to_owned());
    cluster.restart(0)?;
    ctl(&cluster, "snapshot save DIR/s.db")?;
    cluster.mark_passed()
}

#[test]
fn restore_ends_a_token_from_after_its_snapshot() -> anyhow::Result<()> {
    let key = tempfile::NamedTempFile::new()?;
    std::fs::write(&key, "a key for signing tokens, and for nothing else")?;
    let mut cluster = start(
        false,
        true,
        &[&format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.path().display())],
    )?;
    ctl(&cluster, "--user=root:three snapshot save DIR/s.db")?;
    ctl(&cluster, "--user=root:three role add lost")?;
    let address = cluster.member(0).address();
    for bump in ["", " --bump-revision=2000000000 --mark-compacted"] {
        let old = log_in(address, "root")?;
        cluster.kill_members(&[0])?;
        let (member, url) = (cluster.member(0), cluster.member(0).setup.peer_url());
        member.wipe()?;
        let flags = format!("--name=m1 --initial-cluster=m1={url} --initial-advertise-peer-urls={url}{bump}");
        ctl(
            &cluster,
            &format!("snapshot restore DIR/s.db --data-dir={} {flags}", member.data_dir().display()),
        )?;
        cluster.restart(0)?;
        let list = |token: &str| send(address, token, "POST", "/v3/auth/user/list", "{}");
        ensure!(
            list(&old)?.contains("revision of auth store is old")
                && list(&log_in(address, "root")?)?.contains("app")
        );
    }
    cluster.mark_passed()
}

#[test]
fn peer_failures_are_only_for_callers_who_may_list_the_members() -> anyhow::Result<()> {
    const TARGET: &str = "/health?serializable=true&peers=true";
    let mut cluster =
        Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_flags(&["--bcrypt-cost=4"]))?;
    cluster.kill_members(&[0, 2])?;
    // The third member stays down, so its port is free.
    let (address, metrics) = (cluster.member(0).address(), cluster.member(2).address());
    cluster.member_mut(0).setup.flags.push(format!("--listen-metrics-urls=http://{metrics}"));
    cluster.restart(0)?;
    let lists = |address, token: &str| {
        send(address, token, "GET", TARGET, "").map(|body| body.contains("cannot reach m3"))
    };
    ::tests::until(TIMEOUT, || lists(address, "").ok()?.then_some(())).context("no failure is listed")?;
    ensure!(!lists(metrics, "")?);

    for words in ["user add root:three", "user add app:three", "auth enable"] {
        ctl(&cluster, words)?;
    }
    let token = log_in(address, "app")?;
    ensure!(
        lists(address, &token)?
            && !lists(address, "")?
            && !lists(address, "wrong")?
            && !lists(metrics, &token)?
    );
    let status = ::tests::etcdctl::kvorumctl_command()?
        .args([&format!("--endpoints={address}"), "--user=app:three", "status"])
        .output()?;
    ensure!(String::from_utf8_lossy(&status.stderr).contains("cannot reach m3"), "{status:?}");
    cluster.mark_passed()
}
