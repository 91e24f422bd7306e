//! Every route, for every caller, with the users of no API, of one, and of both. Each API has a secret that only its root may read.

mod request;
mod table;

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl;
use ::tests::http1::send_on_new_connection;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;

use self::request::{encode_http, send_route};
use self::table::{Need, Protocol, Route};
use crate::auth::user_client::header_pair;

const TIMEOUT: Duration = Duration::from_mins(1);
/// One letter repeated, so that its base64 is the same at every offset.
const V2_SECRET: &str = "QQQQQQQQQQQQQQQQQQQQQQQQ";
const V3_SECRET: &str = "ZZZZZZZZZZZZZZZZZZZZZZZZ";
const TOKEN: &str = "secret-cluster-token";

/// Which APIs have authentication, and whether v2 shows the keys of v3.
#[derive(Clone, Copy, Debug)]
struct Setup {
    v2: bool,
    v3: bool,
    is_bridged: bool,
}

/// A user, with the password of an API or the token of v3. Only root has a role.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    Nobody,
    V2Password(&'static str),
    V3Password(&'static str),
    Token(&'static str),
}

impl Setup {
    fn serves(self, caller: Caller, need: Need) -> bool {
        match need {
            Need::V3User(_) if self.v3 => matches!(caller, Caller::Token(_)),
            Need::V3Root(_) | Need::V3Keys | Need::V3Watch | Need::EitherRoot if self.v3 => {
                caller == Caller::Token("root")
            }
            Need::V3Keys => !(self.v2 && self.is_bridged) || caller == Caller::V2Password("root"),
            Need::V3Watch => !(self.v2 && self.is_bridged),
            Need::V2Members if self.v2 && self.v3 => false,
            Need::V2Root | Need::V2Members | Need::EitherRoot if self.v2 => {
                caller == Caller::V2Password("root")
            }
            Need::V2Root | Need::V2Members if self.v3 => {
                matches!(caller, Caller::V3Password("root") | Caller::Token("root"))
            }
            _ => true,
        }
    }

    /// What is wrong with an answer.
    fn find_fault(self, caller: Caller, route: &Route, answer: &str) -> Option<&'static str> {
        // The last one is all that etcd tells an observer.
        const DENIALS: [&str; 5] = [
            "status 401",
            "permission denied",
            "user name is empty",
            "invalid auth token",
            "observe closed early",
        ];
        const UNKNOWN: [&str; 4] = ["404 page not found", "status 405", "code 12", r#""code":12"#];
        let says = |texts: &[&str]| answer.len() < 1000 && texts.iter().any(|text| answer.contains(text));
        // v2 has no other answer for a refusal by v3.
        let is_denied = says(&DENIALS)
            || route.need == Need::V2Members && says(&["Internal Server Error"])
            // The status of `user name is empty`, without its body.
            || route.protocol == Protocol::Http("HEAD") && matches!(route.need, Need::V3User(_)) && says(&["status 400"]);
        let is_permitted = self.serves(caller, route.need);
        let (reads_v2, reads_v3) = (self.serves(caller, Need::V2Root), self.serves(caller, Need::V3Keys));
        let is_snapshot = is_permitted && route.ends_in(&["snapshot"]);
        let reads_both = is_snapshot || self.is_bridged && (reads_v2 || reads_v3);
        let leaks = has(answer, V2_SECRET) && !reads_v2 || has(answer, V3_SECRET) && !reads_v3;
        // As in etcd, a token that is not valid can be refused where none is needed.
        let may_be_refused = matches!(route.need, Need::Nothing(_))
            && caller != Caller::Nobody
            && says(&["invalid auth token"]);
        let needs_v2_tree = self.is_bridged && route.ends_in(&["stats/sizes", "stats/changes"]);
        if leaks && !reads_both || answer.contains(TOKEN) {
            Some("it shows a secret")
        } else if says(&UNKNOWN) && !(is_permitted && needs_v2_tree) {
            Some("there is no such route")
        } else if !is_permitted && !is_denied {
            Some("it is served")
        } else if is_permitted && is_denied && !may_be_refused {
            Some("it is refused")
        } else if is_snapshot && !(has(answer, V2_SECRET) && has(answer, V3_SECRET)) {
            Some("the snapshot lacks a secret")
        } else {
            None
        }
    }
}

/// The body of the answer. `authorization` may be empty.
fn send(
    address: SocketAddr,
    authorization: &str,
    method: &str,
    target: &str,
    body: &str,
) -> anyhow::Result<String> {
    let mut headers = vec![header_pair("Authorization", authorization)];
    headers.retain(|_| !authorization.is_empty());
    Ok(send_on_new_connection(address, &encode_http(method, target, &headers, body), TIMEOUT)?.body_text())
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
    ["/k", "/e/leader"].into_iter().try_for_each(|key| member.client()?.put(key, V3_SECRET).map(drop))?;
    put(&format!("/v2/keys/old?value={V2_SECRET}"), "")?;
    for name in ["root", "app"] {
        put(&format!("/v2/auth/users/{name}"), &format!(r#"{{"user":"{name}","password":"two"}}"#))?;
        ctl(&cluster, &format!("user add {name}:three"))?;
    }
    if v2 {
        put("/v2/auth/enable", "")?;
    } else {
        // An earlier version leaves this role behind after `auth disable`.
        put(
            "/v2/auth/roles/guest",
            r#"{"role":"guest","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}"#,
        )?;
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

fn check_routes(setup: Setup) -> anyhow::Result<()> {
    let Setup { v2, v3, is_bridged } = setup;
    let cluster = start(v2, v3, is_bridged.then_some("--v2-bridge-prefix=/").as_slice())?;
    let (address, peer_url) = (cluster.member(0).address(), cluster.member(0).setup.peer_url());
    let (routes, mut faults) = (table::routes(), Vec::new());
    let mut callers = vec![(Caller::Nobody, String::new())];
    for name in ["app", "root"] {
        callers.extend((v2 || v3).then(|| (Caller::V2Password(name), basic(&format!("{name}:two")))));
        if v3 {
            callers.push((Caller::V3Password(name), basic(&format!("{name}:three"))));
            callers.push((Caller::Token(name), log_in(address, name)?));
        }
    }
    for (caller, authorization) in callers {
        for route in &routes {
            // These would change the setup, so only their refusals are checked.
            let is_switch = route.ends_in(&["disable", "/v2/auth/enable", "logout"])
                && route.protocol != Protocol::Http("GET");
            if is_switch && setup.serves(caller, route.need) {
                continue;
            }
            let answer = send_route(address, route, &authorization, &route.body.replace("PEER", &peer_url))
                .with_context(|| format!("{caller:?}, {route:?}"))?;
            if let Some(fault) = setup.find_fault(caller, route, &answer) {
                faults.push(format!("{caller:?}, {route:?}: {fault}: {answer:.200}"));
            }
        }
    }
    for (method, path) in table::unlisted_methods(&routes) {
        let status = send_on_new_connection(address, &encode_http(method, path, &[], "{}"), TIMEOUT)?.status;
        // The setup without users shows that no refusal hides a method.
        if !matches!((status, v2 || v3), (405 | 501, _) | (401, true)) {
            faults.push(format!("say whom {method} {path} serves, which has the status {status}"));
        }
    }
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    assert_eq!(ctl(&cluster, "snapshot save DIR/anonymous.db").is_ok(), !v2 && !v3);
    assert_eq!(ctl(&cluster, "--user=root:two snapshot save DIR/two.db").is_ok(), !v3);
    assert_eq!(ctl(&cluster, "--user=root:three snapshot save DIR/three.db").is_ok(), v3 || !v2);
    cluster.mark_passed()
}

#[test]
fn routes_serve_only_their_callers_and_keep_the_secrets() {
    let setups = [
        (false, false, false),
        (true, false, false),
        (true, false, true),
        (false, true, false),
        (false, true, true),
        (true, true, false),
    ];
    thread::scope(|scope| {
        for setup in setups.map(|(v2, v3, is_bridged)| Setup { v2, v3, is_bridged }) {
            scope.spawn(move || check_routes(setup).unwrap_or_else(|error| panic!("{setup:?}: {error:#}")));
        }
    });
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
    let secret = "a key for signing tokens, and for nothing else";
    std::fs::write(&key, secret)?;
    let without_history = |revision: u64| {
        let claims = serde_json::json!({"username": "root", "revision": revision, "exp": u32::MAX});
        let key = jsonwebtoken::EncodingKey::from_secret(secret.as_bytes())?;
        jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key)
    };
    let mut cluster = start(
        false,
        true,
        &[&format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.path().display())],
    )?;
    ctl(&cluster, "--user=root:three snapshot save DIR/s.db")?;
    ctl(&cluster, "--user=root:three role add lost")?;
    let address = cluster.member(0).address();
    let (kept, exact) = (" --bump-revision=0 --keep-leases", " --no-clock --bump-revision=1000");
    for bump in [exact, exact, "", "", exact, kept, kept, ""] {
        let old = log_in(address, "root")?;
        // Version 0.10.0 issues such a token after a restore.
        let from_clock = without_history(::tests::revision_clock::now())?;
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
                && list(&from_clock)?.contains("revision of auth store is old")
                && list(&without_history(1 << 53)?)?.contains("app")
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
