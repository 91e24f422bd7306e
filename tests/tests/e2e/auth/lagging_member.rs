//! A member that lags decides about a v2 request by every change of users that was acknowledged before the request began.

use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::http1::{LineStream, encode_request};
use ::tests::json::{base64, call_v3};
use ::tests::metrics::wait_metric;
use ::tests::{Cluster, ServerBinary};
use anyhow::{Context as _, ensure};
use serde_json::json;
use types::V2_AUTHOR_LEVEL;

use crate::support::make_leader;

const TIMEOUT: Duration = Duration::from_mins(1);
const LEADER: usize = 0;
const LAGGING: usize = 2;
const BRIDGE: &str = "--v2-bridge-prefix=/";
/// A change of members that only a root gets far enough with to learn that there is no such member.
const UPDATE_MEMBER: &str = r#"PUT /v2/members/1234 {"peerURLs":["http://127.0.0.1:1"]}"#;

/// Runs `test` at the level whose log has the authors, and at the one before.
fn at_both_levels(flags: &[&str], test: fn(&Cluster) -> anyhow::Result<()>) -> anyhow::Result<()> {
    for level in [V2_AUTHOR_LEVEL - 1, V2_AUTHOR_LEVEL] {
        let config = ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links().with_timing(100, 3000);
        let config =
            config.with_flags(flags).with_flags(&["--bcrypt-cost=4", &format!("--max-level={level}")]);
        let mut cluster = Cluster::start(&config)?;
        make_leader(&mut cluster, LEADER)?;
        wait_metric(cluster.member(LAGGING).address(), "kvorum_cluster_level", "", f64::from(level)..)?;
        test(&cluster).with_context(|| format!("level {level} {flags:?}"))?;
        cluster.mark_passed()?;
    }
    Ok(())
}

/// Each line has the expected status, a login, a token or a dash, the method, the target, and possibly a body. All requests are sent
/// before `meanwhile` runs.
fn expect_around(
    cluster: &Cluster,
    member: usize,
    lines: &str,
    meanwhile: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut sent = Vec::new();
    for line in lines.lines().map(str::trim) {
        let words: Vec<_> = line.split(' ').collect();
        let [status, login, method, target, body @ ..] = &words[..] else {
            anyhow::bail!("incomplete: {line}")
        };
        let mut headers = vec![("Content-Type".to_owned(), "application/json".to_owned())];
        let credentials =
            if login.contains(':') { format!("Basic {}", base64(login)) } else { (*login).to_owned() };
        headers.extend((*login != "-").then(|| ("Authorization".to_owned(), credentials)));
        let request = encode_request(method, target, &headers, Some(body.concat().as_bytes()));
        let stream = LineStream::open(cluster.member(member).address(), &request, TIMEOUT)?;
        sent.push((line, status.parse::<u16>()?, stream));
    }
    meanwhile()?;
    for (line, expected, mut stream) in sent {
        stream.read_head()?;
        let status = stream.reply.as_ref().context("no answer")?.status;
        ensure!(status == expected, "{line}: {status}");
    }
    Ok(())
}

/// Sends the lines one after the other.
fn expect(cluster: &Cluster, member: usize, lines: &str) -> anyhow::Result<()> {
    lines.lines().try_for_each(|line| expect_around(cluster, member, line, || Ok(())))
}

/// Makes `change` while a member is cut off, and sends it `lines` before its links return. `stale` is a request that its own users
/// answer, which shows that it lags.
fn expect_while_lagging(
    cluster: &Cluster,
    change: impl FnOnce() -> anyhow::Result<()>,
    stale: &str,
    lines: &str,
) -> anyhow::Result<()> {
    cluster.links().partition(&[LAGGING], &cluster.other_members(LAGGING), LinkState::Silent);
    change()?;
    expect_around(cluster, LAGGING, lines, || {
        expect(cluster, LAGGING, stale)?;
        cluster.links().heal();
        Ok(())
    })
}

/// Runs commands of v3 that semicolons separate.
fn ctl(cluster: &Cluster, commands: &str) -> anyhow::Result<()> {
    commands.split(';').try_for_each(|command| {
        let words: Vec<_> = ["--user=root:old"].into_iter().chain(command.split_whitespace()).collect();
        cluster.etcdctl(&[LEADER], &words).map(drop)
    })
}

fn check_v3_users(cluster: &Cluster) -> anyhow::Result<()> {
    ctl(cluster, "user add root:old; role add app; role grant-permission app readwrite /app/ --prefix")?;
    ctl(cluster, "role grant-permission app readwrite /file/ --prefix; user add late:old")?;
    for user in ["gone", "changed"] {
        ctl(cluster, &format!("user add {user}:old; user grant-role {user} app"))?;
    }
    expect(cluster, LAGGING, "201 - PUT /v2/keys/app/a?value=1")?;
    expect_while_lagging(
        cluster,
        || ctl(cluster, "auth enable"),
        "200 - GET /v2/keys/app/a?quorum=false",
        &format!(
            r#"401 - PUT /v2/keys/app/a?value=forbidden
            401 - GET /v2/keys/app/a
            401 - PUT /v2/auth/users/root {{"user":"root","password":"mine"}}
            401 gone:wrong PUT /v2/keys/app/a?value=forbidden
            201 gone:old PUT /v2/keys/app/b?value=1
            200 gone:old GET /v2/keys/app/a
            404 root:old {UPDATE_MEMBER}"#
        ),
    )?;
    let change = || {
        expect(cluster, LEADER, "201 root:old PUT /v2/keys/file?value=1")?;
        ctl(cluster, "user delete gone; user grant-role late app")?;
        ctl(cluster, "user delete changed; user add changed:new; user grant-role changed app")
    };
    expect_while_lagging(
        cluster,
        change,
        "200 gone:old GET /v2/keys/app/a?quorum=false\n401 late:old GET /v2/keys/app/a?quorum=false",
        "401 gone:old PUT /v2/keys/app/a?value=forbidden
        401 gone:old GET /v2/keys/app/a
        401 gone:old GET /v2/keys/app/a?wait=true&waitIndex=1
        401 changed:old DELETE /v2/keys/app/a
        201 changed:new PUT /v2/keys/app/c?value=1
        201 late:old PUT /v2/keys/app/d?value=1
        200 late:old GET /v2/keys/app/a
        200 late:old GET /v2/keys/app/a?wait=true
        401 late:old PUT /v2/keys/file?dir=true
        401 late:old DELETE /v2/keys/file?recursive=true",
    )?;
    expect(
        cluster,
        LEADER,
        "200 root:old PUT /v2/keys/app/a?value=2&prevValue=1\n200 root:old DELETE /v2/keys/file?prevValue=1",
    )
}

#[test]
fn v2_sees_acknowledged_changes_of_v3_users() -> anyhow::Result<()> {
    at_both_levels(&[], check_v3_users)
}

#[test]
fn bridged_v2_sees_acknowledged_changes_of_v3_users() -> anyhow::Result<()> {
    at_both_levels(&[BRIDGE], check_v3_users)
}

#[test]
fn v2_sees_acknowledged_changes_of_its_own_users() -> anyhow::Result<()> {
    at_both_levels(&[], |cluster| {
        expect(
            cluster,
            LAGGING,
            r#"201 - PUT /v2/auth/users/root {"user":"root","password":"old"}
            201 - PUT /v2/auth/roles/app {"role":"app","permissions":{"kv":{"read":["/app/*"],"write":["/app/*"]}}}
            200 - PUT /v2/auth/users/gone {"user":"gone","password":"old","roles":["app"]}
            201 - PUT /v2/auth/users/late {"user":"late","password":"old"}"#,
        )?;
        expect_while_lagging(
            cluster,
            || expect(cluster, LEADER, "200 - PUT /v2/auth/enable"),
            "200 - GET /v2/keys/?quorum=false",
            "401 - PUT /v2/keys/app/a?value=forbidden
            401 - DELETE /v2/auth/enable
            201 gone:old PUT /v2/keys/app/a?value=1
            201 gone:old POST /v2/keys/app/?value=1
            401 gone:old POST /v2/keys/app?value=1",
        )?;
        let changes = r#"200 root:old DELETE /v2/auth/users/gone
            200 root:old PUT /v2/auth/users/late {"user":"late","grant":["app"]}
            200 root:old PUT /v2/auth/roles/guest {"role":"guest","grant":{"kv":{"write":["/open"]}}}
            200 root:old PUT /v2/auth/users/root {"user":"root","password":"new"}"#;
        expect_while_lagging(
            cluster,
            || expect(cluster, LEADER, changes),
            "200 gone:old GET /v2/keys/app/a?quorum=false",
            &format!(
                r#"401 gone:old PUT /v2/keys/app/a?value=forbidden
                401 gone:old GET /v2/keys/app/a
                201 late:old PUT /v2/keys/app/b?value=1
                200 late:old GET /v2/keys/app/a
                201 - PUT /v2/keys/open?value=1
                401 root:old DELETE /v2/keys/app/a
                401 root:old DELETE /v2/auth/enable
                401 root:old {UPDATE_MEMBER}
                403 root:old POST /v3/auth/role/add {{"name":"mine"}}
                201 root:new PUT /v2/auth/roles/other {{"role":"other"}}
                404 root:new {UPDATE_MEMBER}
                200 root:new POST /v3/auth/role/add {{"name":"other"}}"#
            ),
        )?;
        expect(cluster, LEADER, "200 root:new DELETE /v2/keys/app/a?prevValue=1")
    })
}

#[test]
fn v3_clients_of_the_bridge_see_acknowledged_changes_of_v2_users() -> anyhow::Result<()> {
    at_both_levels(&[BRIDGE], |cluster| {
        let call = |method: &str, key: &str| format!("POST /v3/kv/{method} {}", json!({"key": base64(key)}));
        let (bridged, other, open) = (call("put", "/a"), call("put", "other"), call("put", "/open"));
        let read = call("range", "/a");
        expect(cluster, LAGGING, r#"201 - PUT /v2/auth/users/root {"user":"root","password":"old"}"#)?;
        expect_while_lagging(
            cluster,
            || expect(cluster, LEADER, "200 - PUT /v2/auth/enable"),
            "200 - GET /v2/keys/?quorum=false",
            &format!("403 - {bridged}\n200 - {other}\n200 root:old {bridged}\n200 root:old {read}"),
        )?;
        let changes = r#"200 root:old PUT /v2/auth/roles/guest {"role":"guest","grant":{"kv":{"write":["/open"]}}}
            200 root:old PUT /v2/auth/users/root {"user":"root","password":"new"}"#;
        expect_while_lagging(
            cluster,
            || expect(cluster, LEADER, changes),
            "200 root:old GET /v2/keys/?quorum=false",
            &format!(
                "200 - {open}\n403 root:old {bridged}\n403 root:old {read}\n200 root:new {bridged}\n200 root:new {read}"
            ),
        )
    })
}

#[test]
fn v3_users_of_the_bridge_become_guests_when_only_v2_keeps_its_users() -> anyhow::Result<()> {
    at_both_levels(&[BRIDGE], |cluster| {
        ctl(cluster, "user add root:old; role add app; role grant-permission app readwrite /app/ --prefix")?;
        ctl(cluster, "user add app:old; user grant-role app app; auth enable")?;
        expect(
            cluster,
            LAGGING,
            r#"201 root:old PUT /v2/auth/users/root {"user":"root","password":"old"}
            200 root:old PUT /v2/auth/enable"#,
        )?;
        let login = json!({"name": "app", "password": "old"});
        let reply = call_v3(cluster.member(LAGGING).address(), "auth/authenticate", &login)?;
        let token = reply["token"].as_str().context("no token")?;
        let call = |method: &str, key: &str| format!("POST /v3/kv/{method} {}", json!({"key": base64(key)}));
        let (own, other) = (call("put", "/app/a"), call("put", "other"));
        expect(cluster, LAGGING, &format!("200 {token} {own}\n403 {token} {other}\n400 - {own}"))?;
        expect_while_lagging(
            cluster,
            || ctl(cluster, "auth disable"),
            &format!(r#"200 {token} POST /v3/kv/range {{"key":"{}","serializable":true}}"#, base64("/app/a")),
            &format!("403 {token} {own}\n403 - {own}\n200 {token} {other}\n200 - {other}"),
        )
    })
}

#[test]
fn bridged_v3_write_that_overlaps_a_change_of_roles_is_repeated() -> anyhow::Result<()> {
    at_both_levels(&[BRIDGE], |cluster| {
        ctl(cluster, "user add root:old; auth enable")?;
        let login = json!({"name": "root", "password": "old"});
        let reply = call_v3(cluster.member(LEADER).address(), "auth/authenticate", &login)?;
        let token = reply["token"].as_str().context("no token")?;
        let put = format!("\n200 {token} POST /v3/kv/put {}", json!({"key": base64("/a")}));
        (0..50).try_for_each(|round| {
            let change = format!(r#"200 {token} POST /v3/auth/role/add {{"name":"r{round}"}}"#);
            expect_around(cluster, LEADER, &(change + &put.repeat(4)), || Ok(()))
        })
    })
}
