//! Every method of both APIs, allowed and denied, through every protocol: a write or an administrative call has exactly one line,
//! and a read has one only if it is denied.

use std::fs;

use ::tests::cluster::sites;
use ::tests::json::base64;
use ::tests::{Cluster, grpc};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{Audited, SECRETS, TIMEOUT, config};

/// The method, its JSON path and a request, in an order in which they make sense. `aw==` is `k`. `$SELF` is the member's id,
/// `$NEW` that of the added one, and `$LEADER` the key of the election.
const RECORDED: &str = r#"
    Lease/LeaseGrant           lease/grant         {"ID":7,"TTL":600}
    KV/Put                     kv/put              {"key":"aw==","value":"dG9wLXNlY3JldA==","lease":7}
    KV/Txn                     kv/txn              {"compare":[{"key":"aw==","target":"VALUE","value":"dG9wLXNlY3JldA=="}],"success":[{"request_txn":{"success":[{"request_put":{"key":"aw==","value":"dG9wLXNlY3JldA=="}}]}}]}
    KV/DeleteRange             kv/deleterange      {"key":"aw==","prev_kv":true}
    KV/Compact                 kv/compaction       {"revision":2}
    Lock/Lock                  lock/lock           {"name":"aw==","lease":7}
    Lock/Unlock                lock/unlock         {"key":"ay83"}
    Election/Campaign          election/campaign   {"name":"aw==","lease":7,"value":"dG9wLXNlY3JldA=="}
    Election/Proclaim          election/proclaim   {"leader":$LEADER,"value":"dG9wLXNlY3JldA=="}
    Election/Resign            election/resign     {"leader":$LEADER}
    Lease/LeaseRevoke          lease/revoke        {"ID":7}
    Maintenance/Alarm          maintenance/alarm   {"action":"DEACTIVATE","memberID":$SELF,"alarm":"NOSPACE"}
    Maintenance/Defragment     maintenance/defragment {}
    Maintenance/Hash           maintenance/hash    {}
    Maintenance/HashKV         maintenance/hashkv  {}
    Keyspace/CompareMembers    keyspace/compare    {}
    Levels/LevelRaise          level/raise         {}
    Maintenance/Snapshot       maintenance/snapshot {}
    Maintenance/MoveLeader     maintenance/transfer-leadership {"targetID":$SELF}
    Maintenance/Downgrade      maintenance/downgrade {"action":"CANCEL"}
    Cluster/MemberAdd          cluster/member/add  {"peerURLs":["http://127.0.0.1:1"],"isLearner":true}
    Cluster/MemberUpdate       cluster/member/update {"ID":$NEW,"peerURLs":["http://127.0.0.1:2"]}
    Cluster/MemberPromote      cluster/member/promote {"ID":$NEW}
    Cluster/MemberRemove       cluster/member/remove {"ID":$NEW}
    Sites/SitePromote          site/promote        {"site":"east"}
    Auth/UserAdd               auth/user/add       {"name":"bo","password":"top-secret"}
    Auth/UserChangePassword    auth/user/changepw  {"name":"bo","password":"top-secret"}
    Auth/RoleAdd               auth/role/add       {"name":"r"}
    Auth/RoleGrantPermission   auth/role/grant     {"name":"r","perm":{"key":"aw=="}}
    Auth/UserGrantRole         auth/user/grant     {"user":"bo","role":"r"}
    Auth/UserGet               auth/user/get       {"name":"bo"}
    Auth/UserList              auth/user/list      {}
    Auth/RoleGet               auth/role/get       {"role":"r"}
    Auth/RoleList              auth/role/list      {}
    Auth/UserRevokeRole        auth/user/revoke    {"name":"bo","role":"r"}
    Auth/RoleRevokePermission  auth/role/revoke    {"role":"r","key":"aw=="}
    Auth/RoleDelete            auth/role/delete    {"role":"r"}
    Auth/UserDelete            auth/user/delete    {"name":"bo"}
    Auth/Authenticate          auth/authenticate   {"name":"root","password":"top-secret"}
    Auth/AuthEnable            auth/enable         {}
    Auth/AuthDisable           auth/disable        {}"#;

const READS: &str = r#"
    KV/Range                   kv/range            {"key":"aw=="}
    KV/RangeStream             -                   {"key":"aw=="}
    KV/Txn                     kv/txn              {"success":[{"request_range":{"key":"aw=="}}]}
    Keyspace/PrefixStats       keyspace/prefixstats {}
    Keyspace/KeyVersions       keyspace/versions   {"key":"aw=="}
    Keyspace/History           keyspace/history    {}
    Election/Leader            election/leader     {"name":"aw=="}
    Lease/LeaseKeepAlive       lease/keepalive     {"ID":7}
    Lease/LeaseTimeToLive      lease/timetolive    {"ID":7}
    Lease/LeaseLeases          lease/leases        {}
    Maintenance/Alarm          maintenance/alarm   {}
    Maintenance/Status         maintenance/status  {}
    Cluster/MemberList         cluster/member/list {}
    Sites/SiteList             site/list           {}
    Auth/AuthStatus            auth/status         {}
    Admission/Usage            admission/usage     {}"#;

/// Streams without an end, which `calls` has, and what is open to all and has no keys.
const OTHERS: [&str; 5] = [
    "Watch/Watch",
    "Election/Observe",
    "Health/Check",
    "Health/Watch",
    "ServerReflection/ServerReflectionInfo",
];

/// The method, the path below `/v2/`, the body, and the operation in the line.
const V2_RECORDED: &str = r#"
    PUT    keys/d/k                          value=top-secret                                  /v2/keys
    PUT    keys/d/k?prevValue=top-secret     value=top-secret                                  /v2/keys
    PUT    keys/d/k?prevExist=true           refresh=true&ttl=600                              /v2/keys
    PUT    keys/d/new?prevExist=false        dir=true                                          /v2/keys
    POST   keys/d                            value=top-secret                                  /v2/keys
    DELETE keys/d/k?prevValue=top-secret     -                                                 /v2/keys
    DELETE keys/d?recursive=true             -                                                 /v2/keys
    PUT    members/$SELF                     {"peerURLs":["$URL"]}                             /v2/members
    POST   members                           {"peerURLs":["$URL"]}                             /v2/members
    DELETE members/1                         -                                                 /v2/members
    PUT    auth/roles/r                      {"role":"r"}                                      /v2/auth/roles
    PUT    auth/roles/r                      {"role":"r","grant":{"kv":{"read":["/*"]}}}       /v2/auth/roles
    PUT    auth/users/bo                     {"user":"bo","password":"top-secret"}             /v2/auth/users
    PUT    auth/users/bo                     {"user":"bo","grant":["r"]}                       /v2/auth/users
    GET    auth/users                        -                                                 /v2/auth/users
    GET    auth/roles/r                      -                                                 /v2/auth/roles
    DELETE auth/users/bo                     -                                                 /v2/auth/users
    DELETE auth/roles/r                      -                                                 /v2/auth/roles
    PUT    auth/enable                       -                                                 /v2/auth/enable
    DELETE auth/enable                       -                                                 /v2/auth/enable"#;

fn rows(table: &str) -> impl Iterator<Item = Vec<&str>> {
    table.trim().lines().map(|row| row.split_whitespace().collect())
}

#[test]
fn tables_have_every_method() {
    let known: Vec<&str> = rows(RECORDED).chain(rows(READS)).map(|row| row[0]).chain(OTHERS).collect();
    for method in proto::METHODS {
        let name = format!("{}/{}", method.service.rsplit('.').next().unwrap_or_default(), method.name);
        assert!(known.contains(&name.as_str()), "say whether the audit log records {name}");
    }
}

/// The response, if the call has succeeded. `route` is empty for gRPC.
fn call(
    member: &Audited,
    route: &str,
    row: &[&str],
    token: &str,
    body: &str,
) -> anyhow::Result<Option<Value>> {
    if !route.is_empty() {
        let reply = member.send("POST", &format!("{route}/{}", row[1]), token, body)?;
        return Ok((reply.status == 200).then(|| serde_json::from_slice(&reply.body).unwrap_or_default()));
    }
    let method = grpc::method_by_name(row[0]).context("a method")?;
    let (metadata, message) = ([("token".to_owned(), token.to_owned())], grpc::encode(method.input(), body)?);
    let reply = grpc::call(member.address, &grpc::method_path(&method), &metadata, &message, TIMEOUT)?;
    if !reply.trailers.iter().any(|(name, value)| name == "grpc-status" && value == "0") {
        return Ok(None);
    }
    let first = reply.messages.into_iter().flatten().next().unwrap_or_default();
    Ok(Some(serde_json::from_str(&grpc::decode(method.output(), &first)?)?))
}

fn check_v3(route: &str, api: &str) -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &["--site=east"])?)?;
    sites::wait_active(&cluster, &[0], sites::EAST)?;
    let (mut member, id) = (Audited::of_member(&cluster, 0), cluster.member(0).client()?.member_id()?);
    let [root, ana] = member.enable_auth()?;
    member.new_lines()?;
    let (mut added, mut leader) = (Value::Null, Value::Null);
    let console = route.starts_with("/ui").then_some(true);
    let calls = rows(READS).map(|row| (row, false)).chain(rows(RECORDED).map(|row| (row, true)));
    for (row, is_recorded) in calls.filter(|(row, _)| route.is_empty() || row[1] != "-") {
        let operation = row[0].rsplit('/').next().unwrap_or_default();
        let line = |result, user: Option<&str>| json!({"operation": operation, "result": result, "user": user, "api": api, "console": console, "member": "m1"});
        let body = row[2].replace("$SELF", &format!("\"{id}\"")).replace("$NEW", &added.to_string());
        let body = body.replace("$LEADER", &leader.to_string());
        // Every user may do these. For the login, the wrong password counts.
        let is_for_users =
            ["Lease", "Status", "MemberList", "Authenticate"].iter().any(|word| operation.contains(word));
        let by_ana = (is_recorded && !is_for_users).then_some((ana.as_str(), Some("ana")));
        for (token, user) in [("wrong.1", None)].into_iter().chain(by_ana) {
            let body = body.replace(r#""root","password":""#, r#""root","password":"not-"#);
            ensure!(
                call(&member, route, &row, token, &body)?.is_none(),
                "{operation} is allowed for {user:?}"
            );
            member.expect_lines(&[line("denied", user)])?;
        }
        let response = call(&member, route, &row, &root, &body)?;
        let is_expected = response.is_some() != matches!(operation, "MemberPromote" | "Leader");
        ensure!(is_expected, "{operation}: {response:?}");
        let expected = line(if response.is_some() { "ok" } else { "failed" }, Some("root"));
        member.expect_lines(is_recorded.then_some(expected).as_slice())?;
        match (operation, response) {
            ("MemberAdd", Some(response)) => added = response["member"]["ID"].clone(),
            ("Campaign", Some(response)) => leader = response["leader"].clone(),
            _ => {}
        }
    }
    let text = fs::read_to_string(&member.file)?;
    ensure!(![&root, &ana, "wrong.1"].iter().any(|token| text.contains(token)), "a token is in the log");
    cluster.mark_passed()
}

#[test]
fn each_grpc_method_has_one_line() -> anyhow::Result<()> {
    check_v3("", "grpc")
}

#[test]
fn each_json_method_has_one_line() -> anyhow::Result<()> {
    check_v3("/v3", "json")
}

#[test]
fn each_method_of_the_console_has_one_line() -> anyhow::Result<()> {
    check_v3("/ui/api/v3", "json")
}

#[test]
fn each_v2_method_has_one_line() -> anyhow::Result<()> {
    let cluster = Cluster::start(&config(1, &[])?)?;
    let (mut member, id) = (Audited::of_member(&cluster, 0), cluster.member(0).client()?.member_id()?);
    let basic = |name: &str, password: &str| format!("Basic {}", base64(&format!("{name}:{password}")));
    let (root, ana, guess) =
        (basic("root", SECRETS[0]), basic("ana", SECRETS[0]), basic("root", "not-top-secret"));
    for name in ["root", "ana"] {
        member.send(
            "PUT",
            &format!("/v2/auth/users/{name}"),
            "",
            &json!({"user": name, "password": SECRETS[0]}).to_string(),
        )?;
    }
    for (route, console) in [("/v2", None), ("/ui/api/v2", Some(true))] {
        ensure!(member.send("PUT", "/v2/auth/enable", "", "")?.status == 200);
        member.new_lines()?;
        for row in rows(V2_RECORDED) {
            let target = format!("{route}/{}", row[1].replace("$SELF", &format!("{id:x}")));
            let body = if row[2] == "-" {
                String::new()
            } else {
                row[2].replace("$URL", &cluster.member(0).setup.peer_url())
            };
            for (authorization, user, claimed) in
                [(&guess, None, Some("root")), (&ana, Some("ana"), None), (&root, Some("root"), None)]
            {
                let status = member.send(row[0], &target, authorization, &body)?.status;
                let must_fail = matches!(
                    (row[0], row[3]),
                    ("POST" | "DELETE", "/v2/members") | ("PUT", "/v2/auth/enable")
                );
                let result = if user != Some("root") {
                    "denied"
                } else if must_fail {
                    "failed"
                } else {
                    "ok"
                };
                ensure!(
                    (status == 401, status < 300) == (result == "denied", result == "ok"),
                    "{row:?}: {status}"
                );
                member.expect_lines(&[json!({
                    "operation": format!("{} {}", row[0], row[3]), "result": result, "user": user, "claimed_user": claimed,
                    "api": "v2", "console": console,
                })])?;
            }
        }
    }
    member.send("PUT", "/v2/auth/enable", "", "")?;
    member.new_lines()?;
    for authorization in [&root, &guess] {
        member.send("GET", "/v2/keys/", authorization, "")?;
        member.send("GET", "/ui/api/v2-login", authorization, "")?;
    }
    let guessed = json!({"v2_user": base64("root"), "v2_password": base64("top-secret!")});
    member.send("POST", "/v3/admission/usage", "", &guessed.to_string())?;
    member.expect_lines(&[
        json!({"operation": "Login", "result": "ok", "user": "root"}),
        json!({"operation": "GET /v2/keys", "result": "denied", "keys": [{"key": "/"}]}),
        json!({"operation": "Login", "result": "denied", "user": null, "claimed_user": "root"}),
        json!({"operation": "Usage", "result": "denied", "user": null, "claimed_user": "root"}),
    ])?;
    cluster.mark_passed()
}
