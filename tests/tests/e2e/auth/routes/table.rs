//! Every route and gRPC method of the gateway, with whom it serves, and why if it serves callers without credentials.
//!
//! INVARIANT: a method in the descriptors, and a path in the gateway's routers, has a row. The HTTP methods that a path has no
//! row for are not served.

use std::collections::BTreeSet;
use std::fs;

use self::Need::{EitherRoot, Nothing, V2Members, V2Root, V3Keys, V3Root, V3User, V3Watch};

/// Whom a route serves. A text says why it needs no credentials: always for `Nothing`, and otherwise while only v2 has users.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Need {
    Nothing(&'static str),
    V3User(&'static str),
    V3Root(&'static str),
    /// A permission of v3. Kubernetes, Patroni and etcdctl cannot send a v2 password, so while only v2 has users, the keys of
    /// v3 are open, except for bridged ones, which need the root of v2.
    V3Keys,
    /// The same, but the password of v2's root does not count.
    V3Watch,
    /// The root of v3, or that of v2 if only v2 has users.
    EitherRoot,
    /// The root of v2, or that of v3 if only v3 has users.
    V2Root,
    /// The same. If both APIs have users, nobody can prove both roots in one request, as in etcd.
    V2Members,
}

/// Each row has the gRPC method, its JSON paths, and a request. `L2s=` is the key `/k`, and `L2U=` the election `/e`, which have
/// the secret. `L3g=` is `/x`, which is free. No lease and no member has the id 7.
const CALLS: &[(Need, &str)] = &[
    (
        Nothing("clients call it to log in, or to learn whether they must"),
        r#"Auth/Authenticate          auth/authenticate               {"name":"app","password":"three"}
           Auth/AuthStatus            auth/status                     {}"#,
    ),
    (
        Nothing("probes and balancers have no user"),
        "Health/Check                 -                               {}
         Health/Watch                 -                               {}",
    ),
    (
        Nothing("it describes only the API"),
        r#"ServerReflection/ServerReflectionInfo -                    {"list_services":""}"#,
    ),
    (
        V3User(
            "it shows no keys, and clients that cannot send a v2 password find and check the members with it",
        ),
        "Cluster/MemberList           cluster/member/list             {}
         Maintenance/Status           maintenance/status              {}
         Maintenance/Alarm            maintenance/alarm               {}
         Keyspace/History             keyspace/history                {}
         Sites/SiteList               site/list                       {}",
    ),
    (
        V3User("the keys of v3 need leases"),
        r#"Lease/LeaseGrant           lease/grant                     {"TTL":600}
           Lease/LeaseKeepAlive       lease/keepalive                 {"ID":7}
           Lease/LeaseRevoke          lease/revoke,kv/lease/revoke    {"ID":7}
           Lease/LeaseTimeToLive      lease/timetolive,kv/lease/timetolive {"ID":7}
           Lease/LeaseLeases          lease/leases,kv/lease/leases    {}"#,
    ),
    (
        V3Root("Kubernetes compacts by itself"),
        r#"KV/Compact                 kv/compaction                   {"revision":9999}"#,
    ),
    (
        V3Root("it shows no keys and changes none, and etcdctl cannot send a v2 password"),
        "Maintenance/Hash             maintenance/hash                {}
         Maintenance/HashKV           maintenance/hashkv              {}
         Keyspace/CompareMembers      keyspace/compare                {}
         Maintenance/Defragment       maintenance/defragment          {}
         Maintenance/Downgrade        maintenance/downgrade           {}",
    ),
    (
        V3Root("it shows no passwords, and the users of v3 guard nothing yet"),
        r#"Auth/UserList              auth/user/list                  {}
           Auth/UserGet               auth/user/get                   {"name":"other"}
           Auth/RoleList              auth/role/list                  {}
           Auth/RoleGet               auth/role/get                   {"role":"other"}"#,
    ),
    (V3Watch, r#"Watch/Watch watch {"create_request":{"key":"L2s=","start_revision":1}}"#),
    (
        V3Keys,
        r#"KV/Range                   kv/range                        {"key":"L2s="}
           KV/RangeStream             -                               {"key":"L2s="}
           KV/Put                     kv/put                          {"key":"L3g="}
           KV/DeleteRange             kv/deleterange                  {"key":"L3g="}
           KV/Txn                     kv/txn                          {"success":[{"request_range":{"key":"L2s="}}]}
           KV/Txn                     kv/txn                          {"success":[{"request_delete_range":{"key":"L3g="}}]}
           Keyspace/PrefixStats       keyspace/prefixstats            {}
           Keyspace/KeyVersions       keyspace/versions               {"key":"L2s="}
           Lock/Lock                  lock/lock                       {"name":"L3g=","lease":7}
           Lock/Unlock                lock/unlock                     {"key":"L3g="}
           Election/Campaign          election/campaign               {"name":"L3g=","lease":7}
           Election/Leader            election/leader                 {"name":"L2U="}
           Election/Observe           election/observe                {"name":"L2U="}
           Election/Proclaim          election/proclaim               {"leader":{"name":"L3g=","key":"L3g=","rev":1,"lease":7}}
           Election/Resign            election/resign                 {"leader":{"name":"L3g=","key":"L3g=","rev":1,"lease":7}}"#,
    ),
    (
        EitherRoot,
        r#"Cluster/MemberAdd          cluster/member/add              {"peerURLs":["PEER"]}
           Cluster/MemberUpdate       cluster/member/update           {"ID":7,"peerURLs":["PEER"]}
           Cluster/MemberPromote      cluster/member/promote          {"ID":7}
           Cluster/MemberRemove       cluster/member/remove           {"ID":7}
           Maintenance/Alarm          maintenance/alarm               {"action":"ACTIVATE","memberID":7,"alarm":"NOSPACE"}
           Maintenance/Alarm          maintenance/alarm               {"action":"DEACTIVATE","memberID":7,"alarm":"NOSPACE"}
           Maintenance/MoveLeader     maintenance/transfer-leadership {"targetID":7}
           Maintenance/Snapshot       maintenance/snapshot            {}
           Admission/Usage            admission/usage                 {}
           Levels/LevelRaise          level/raise                     {}
           Sites/SitePromote          site/promote                    {"site":"west"}
           Auth/AuthEnable            auth/enable                     {}
           Auth/AuthDisable           auth/disable                    {}
           Auth/UserAdd               auth/user/add                   {"name":"other","password":"other"}
           Auth/UserAdd               auth/user/add                   {"name":"other","options":{"no_password":true}}
           Auth/UserChangePassword    auth/user/changepw              {"name":"other","password":"other"}
           Auth/RoleAdd               auth/role/add                   {"name":"other"}
           Auth/RoleGrantPermission   auth/role/grant                 {"name":"other","perm":{"key":"L3g="}}
           Auth/UserGrantRole         auth/user/grant                 {"user":"other","role":"other"}
           Auth/UserRevokeRole        auth/user/revoke                {"name":"other","role":"other"}
           Auth/RoleRevokePermission  auth/role/revoke                {"role":"other","key":"L3g="}
           Auth/RoleDelete            auth/role/delete                {"role":"other"}
           Auth/UserDelete            auth/user/delete                {"name":"other"}"#,
    ),
];

/// The other routes. Each row has the HTTP methods, or `*` for all, the target, and perhaps a body. The key `/old` has the secret.
const PAGES: &[(Need, &str)] = &[
    (
        Nothing("probes and scrapers have no user"),
        "GET      /health
         GET      /livez
         GET      /readyz
         GET      /version
         GET      /debug/vars
         *        /metrics
         *        /ui/api/metrics
         GET      /v2/stats/self
         GET      /v2/stats/leader
         GET      /v2/stats/store",
    ),
    (
        Nothing("it describes only the API"),
        "GET      /openapi.json
         GET      /swagger.json",
    ),
    (
        Nothing("the console needs it to show its login"),
        "GET,HEAD /ui
         GET,HEAD /ui/
         GET,HEAD /ui/main.js
         *        /ui/api/session
         *        /ui/api/v2-login",
    ),
    (
        Nothing("clients of v2 call it before they log in"),
        "GET      /v2/members
         GET      /v2/members/leader
         GET      /v2/members/7
         GET,HEAD /v2/machines
         GET      /v2/auth/enable",
    ),
    (
        V3User("it shows no keys, and the members are open too"),
        "*        /ui/api/v3/cluster/reports
         *        /ui/api/v3/cluster/events
         POST     /v3alpha/maintenance/status {}
         POST     /v3beta/maintenance/status  {}",
    ),
    (
        V3User(
            "it shows what the caller may see with the calls for leases and users, or ends the caller's own token",
        ),
        "POST     /ui/api/v3/lease/overview
         POST     /ui/api/v3/auth/overview
         POST     /ui/api/v3/auth/access?key=/k
         POST     /ui/api/v3/auth/logout",
    ),
    (V2Root, "POST /ui/api/v2-access?path=/old"),
    (
        V2Root,
        r#"GET,HEAD        /v2/keys/old
           GET,HEAD        /v2/keys/?recursive=true
           GET             /v2/keys/old?wait=true&waitIndex=1
           PUT             /v2/keys/old?prevValue=guess&value=new
           DELETE          /v2/keys/old?prevValue=guess
           POST            /v2/keys/old
           PUT,POST,DELETE /v2/keys/free
           GET,HEAD        /v2/keys/free
           PUT,DELETE      /v2/keys/?prevValue=guess
           POST            /v2/keys/
           GET             /v2/stats/sizes
           GET             /v2/stats/changes?afterIndex=0
           PUT,DELETE      /v2/auth/enable
           GET             /v2/auth/users
           GET             /v2/auth/roles
           PUT             /v2/auth/users/other {"user":"other","password":"other"}
           GET,DELETE      /v2/auth/users/other
           PUT             /v2/auth/roles/other {"role":"other"}
           GET,DELETE      /v2/auth/roles/other"#,
    ),
    (
        V2Members,
        r#"POST            /v2/members   {"peerURLs":["PEER"]}
           POST,PUT        /v2/members/7 {"peerURLs":["PEER"]}
           DELETE          /v2/members/7"#,
    ),
    // These name no member, so they fail before v3 is asked.
    (V2Root, "POST,PUT,DELETE /v2/members/leader"),
];

/// OPTIONS gets the same empty answer at every path.
const HTTP_METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Protocol {
    Grpc,
    WebSocket,
    /// With this method.
    Http(&'static str),
}

#[derive(Debug)]
pub(super) struct Route {
    pub(super) need: Need,
    pub(super) protocol: Protocol,
    pub(super) target: String,
    /// `PEER` stands for the member's peer URL.
    pub(super) body: &'static str,
}

impl Route {
    fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    /// Whether the path ends in one of these words, which are in lower case.
    pub(super) fn ends_in(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.path().to_lowercase().ends_with(word))
    }
}

fn rows(table: &'static [(Need, &'static str)]) -> impl Iterator<Item = (Need, Vec<&'static str>)> {
    table.iter().flat_map(|(need, rows)| rows.lines().map(|row| (*need, row.split_whitespace().collect())))
}

fn grpc_path(method: &proto::Method) -> String {
    format!("/{}/{}", method.service, method.name)
}

/// The rows, each through every protocol that has it, and also through the console.
pub(super) fn routes() -> Vec<Route> {
    let mut routes = Vec::new();
    for (need, row) in rows(CALLS) {
        let mut add = |protocol, target| routes.push(Route { need, protocol, target, body: row[2] });
        for path in
            proto::METHODS.iter().map(grpc_path).filter(|path| path.ends_with(&format!(".{}", row[0])))
        {
            add(Protocol::Grpc, path);
        }
        for path in row[1].split(',').filter(|path| *path != "-") {
            add(Protocol::Http("POST"), format!("/v3/{path}"));
            add(Protocol::Http("POST"), format!("/ui/api/v3/{path}"));
            add(Protocol::WebSocket, format!("/v3/{path}"));
        }
    }
    for (need, row) in rows(PAGES) {
        let methods = if row[0] == "*" { HTTP_METHODS.to_vec() } else { row[0].split(',').collect() };
        let (bases, body) =
            (if row[1].starts_with("/v2/") { 2 } else { 1 }, row.get(2).copied().unwrap_or_default());
        for method in methods {
            for base in &["", "/ui/api"][..bases] {
                routes.push(Route {
                    need,
                    protocol: Protocol::Http(method),
                    target: format!("{base}{}", row[1]),
                    body,
                });
            }
        }
    }
    routes
}

/// The HTTP methods that have no row, with the paths of `routes`.
pub(super) fn unlisted_methods(routes: &[Route]) -> BTreeSet<(&'static str, &str)> {
    let http = routes.iter().filter_map(|route| match route.protocol {
        Protocol::Http(method) => Some((method, route.path())),
        Protocol::Grpc | Protocol::WebSocket => None,
    });
    let listed: BTreeSet<_> = http.collect();
    let all = listed.iter().flat_map(|(_, path)| HTTP_METHODS.map(|method| (method, *path)));
    all.filter(|route| !listed.contains(route)).collect()
}

#[test]
fn every_grpc_method_has_a_row() {
    let routes = routes();
    for path in proto::METHODS.iter().map(grpc_path) {
        assert!(routes.iter().any(|route| route.target == path), "say whom {path} serves");
    }
}

/// The paths in the source of a router, and the single words that it compares a part of a path with.
fn routed_paths(source: &str) -> impl Iterator<Item = String> {
    let code = source.split("#[cfg(test)]").next().unwrap_or_default();
    code.lines().filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| {
        let is_comparison = line.contains("matches!(") || line.contains("== \"");
        let patterns =
            line.split_once("=>").map_or(if is_comparison { line } else { "" }, |(patterns, _)| patterns);
        let is_word = |text: &&str| {
            !text.is_empty() && text.chars().all(|char| char.is_ascii_lowercase() || "-_".contains(char))
        };
        let is_path = |text: &&str| {
            text.strip_prefix('/')
                .is_some_and(|rest| rest.starts_with(char::is_lowercase) && !rest.contains([' ', '{']))
        };
        let words = patterns.split('"').skip(1).step_by(2).filter(is_word).map(|word| format!("/{word}"));
        line.split('"').filter(is_path).map(|path| path.trim_end_matches('/').to_owned()).chain(words)
    })
}

#[test]
fn every_path_of_the_routers_has_a_row() -> anyhow::Result<()> {
    /// Types of files, parts of queries, and names of headers.
    const NO_PATHS: [&str; 8] =
        ["html", "css", "svg", "peers", "serializable", "true", "hasleader", "grpc-metadata-hasleader"];
    let gateway = ::tests::repository_root().join("gateway/src");
    let mut files =
        ["rpc.rs", "v2/members.rs", "v2/stats.rs", "v2/users.rs"].map(|file| gateway.join(file)).to_vec();
    for entry in fs::read_dir(gateway.join("router"))? {
        files.push(entry?.path());
    }
    let mut paths = BTreeSet::new();
    for file in files {
        paths.extend(routed_paths(&fs::read_to_string(file)?));
    }
    let routes = routes();
    let has_row =
        |path: &str| routes.iter().any(|route| format!("{}/", route.path()).contains(&format!("{path}/")));
    let missing: Vec<_> =
        paths.iter().filter(|path| !has_row(path) && !NO_PATHS.contains(&&path[1..])).collect();
    assert!(
        paths.len() > 80 && missing.is_empty(),
        "say whom these of {} paths serve: {missing:?}",
        paths.len()
    );
    Ok(())
}
