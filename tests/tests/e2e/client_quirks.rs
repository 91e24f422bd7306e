//! Requests of real clients that look like slips, in the form in which their source code sends them. A member without
//! any flag must serve them, and with the effect that they have in etcd.

use std::time::Duration;

use ::tests::{ServerBinary, StandaloneServer, http1};
use anyhow::{Context as _, ensure};

const TIMEOUT: Duration = Duration::from_secs(20);

const FORM: Option<&str> = Some("application/x-www-form-urlencoded");
const JSON: Option<&str> = Some("application/json");

/// Sends each row, which is `METHOD TARGET BODY => STATUS TEXT`. The first line of the answer must contain the text.
/// Each part has its own content type, which is also sent without a body.
fn replay(parts: &[(Option<&str>, &str)]) -> anyhow::Result<()> {
    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    for (content_type, rows) in parts {
        let header = content_type.map_or_default(|value| format!("Content-Type: {value}\r\n"));
        for row in rows.lines() {
            let (request, expected) = row.trim().split_once(" => ").context("an arrow")?;
            let (status, text) = expected.split_once(' ').context("a status and a text")?;
            let mut words = request.splitn(3, ' ');
            let (method, target) = words.next().zip(words.next()).context("a method and a target")?;
            let body = words.next().unwrap_or_default();
            let length = body.len();
            let bytes = format!(
                "{method} {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n{header}Content-Length: {length}\r\n\r\n{body}"
            );
            let mut stream = http1::LineStream::open(member.address(), bytes.as_bytes(), TIMEOUT)?;
            let line =
                stream.receive().with_context(|| format!("no answer to {request}"))?.unwrap_or_default();
            let found = stream.reply.context("a head")?.status;
            ensure!(found.to_string() == status && line.contains(text), "{row}\ngets {found} {line}");
        }
    }
    Ok(())
}

/// Patroni sends `prevIndex=0` if it has no condition.
#[test]
fn patroni_is_served_through_v2() -> anyhow::Result<()> {
    replay(&[
        (
            FORM,
            r#"PUT /v2/keys/service/sync value=a&prevIndex=0 => 201 "action":"set"
            PUT /v2/keys/service/sync value=&prevIndex=0 => 200 "action":"set"
            PUT /v2/keys/service/initialize value=&prevExist=false => 201 "action":"create""#,
        ),
        (
            None,
            r#"GET /v2/keys/service/?recursive=true&quorum=false => 200 /service/sync
            DELETE /v2/keys/service/sync?prevIndex=0 => 200 "action":"delete""#,
        ),
    ])
}

/// Patroni asks for the version with the body of its request for the members.
#[test]
fn patroni_is_served_through_v3() -> anyhow::Result<()> {
    replay(&[(
        JSON,
        r#"GET /version {} => 200 etcdcluster
        POST /v3/cluster/member/list {} => 200 clientURLs
        POST /v3/kv/txn {"compare": [{"target": "CREATE", "create_revision": "0", "key": "YQ=="}], "success": [{"request_put": {"key": "YQ==", "value": ""}}]} => 200 "succeeded":true
        POST /v3/kv/txn {"compare": [{"key": "Yg==", "target": "VALUE", "value": "eA=="}], "success": [{"request_put": {"key": "Yg=="}}], "failure": [{"request_txn": {"compare": [{"key": "Yg==", "target": "CREATE", "create_revision": 0}], "success": [{"request_put": {"key": "Yg=="}}]}}]} => 200 "succeeded":true
        POST /v3/watch {"create_request": {"key": "YQ==", "range_end": "Yg==", "start_revision": "2", "filters": []}} => 200 "created":true"#,
    )])
}

#[test]
fn python_etcd_is_served() -> anyhow::Result<()> {
    replay(&[
        (
            FORM,
            r#"PUT /v2/keys/dir value=&dir=true => 201 "dir":true
            PUT /v2/keys/dir ttl=900&dir=true&prevExist=true => 200 "ttl":
            PUT /v2/keys/dir/key => 201 "value":""
            PUT /v2/keys/dir/key value=a&prevExist=true&prevIndex=6 => 200 "action":"compareAndSwap"
            PUT /v2/keys/dir/key ttl=900&refresh=true&prevExist=true => 200 "value":"a""#,
        ),
        (
            None,
            r#"DELETE /v2/keys/dir/key?recursive=false&dir=false&prevValue=a => 200 "action":"compareAndDelete""#,
        ),
        (
            JSON,
            r#"PUT /v2/auth/roles/app {"role": "app", "permissions": {"kv": {"read": [], "write": []}}} => 201 "role":"app"
            PUT /v2/auth/roles/app {"role": "app", "grant": {"kv": {"read": ["/a"], "write": []}}} => 200 "/a"
            PUT /v2/auth/users/app {"user": "app", "password": "one", "roles": []} => 201 "user":"app""#,
        ),
    ])
}

/// python-etcd passes `quorum` on to a wait. etcd then answers at once with the current value.
#[test]
fn v2_wait_with_quorum_gets_the_event() -> anyhow::Result<()> {
    replay(&[(
        FORM,
        r#"PUT /v2/keys/key value=a => 201 "value":"a"
        PUT /v2/keys/key value=b => 200 "value":"b"
        GET /v2/keys/key?wait=true&quorum=true&waitIndex=1 => 200 "action":"set","node":{"key":"/key","value":"a""#,
    )])
}

/// Unlike go-etcd, a user of curl who sends no `value` means to keep the value.
#[test]
fn v2_put_of_curl_without_a_value_empties_no_key() -> anyhow::Result<()> {
    replay(&[(
        Some("application/x-www-form-urlencoded\r\nUser-Agent: curl/8.5.0"),
        r#"PUT /v2/keys/key ttl=900 => 201 "value":""
        PUT /v2/keys/key ttl=900&prevExist=true => 200 "value":""
        PUT /v2/keys/key value=a => 200 "value":"a"
        PUT /v2/keys/key ttl=900 => 400 would lose its value
        PUT /v2/keys/key ttl=&prevExist=true => 400 would lose its value
        PUT /v2/keys/key?prevValue=a ttl=900 => 400 would lose its value
        PUT /v2/keys/key ttl=900&prevExist=false => 412 "errorCode":105
        PUT /v2/keys/key ttl=900&refresh=true => 200 "value":"a"
        PUT /v2/keys/key prevExist=true => 400 would lose its value
        PUT /v2/keys/key => 400 would lose its value
        PUT /v2/keys/key value= => 200 "key":"/key","value":"",
        PUT /v2/keys/dir dir=true => 201 "dir":true
        PUT /v2/keys/dir ttl=900&prevExist=true => 200 "ttl":"#,
    )])
}

/// This is the library of flanneld, confd, Vault and etcdctl. It sends every field of a user or a role.
#[test]
fn go_client_for_v2_is_served() -> anyhow::Result<()> {
    replay(&[
        (
            FORM,
            r#"PUT /v2/keys/key?prevExist=false ttl=900&value=a => 201 "value":"a"
            PUT /v2/keys/key?prevExist=true refresh=true&ttl=800&value= => 200 "value":"a"
            PUT /v2/keys/key?prevValue=a refresh=true&ttl=800&value= => 200 "value":"a"
            PUT /v2/keys/dir?dir=true&prevExist=false => 201 "dir":true
            PUT /v2/keys/dir?dir=true&prevExist=true refresh=true&ttl=900 => 200 "ttl":
            DELETE /v2/keys/dir?dir=true&recursive=true => 200 "action":"delete""#,
        ),
        (None, r#"GET /v2/keys/key?quorum=false&recursive=false&sorted=false => 200 "value":"a""#),
        (
            JSON,
            r#"PUT /v2/auth/roles/app {"role":"app","permissions":{"kv":{"read":null,"write":null}}} => 201 "role":"app"
            PUT /v2/auth/roles/app {"role":"app","permissions":{"kv":{"read":null,"write":null}},"grant":{"kv":{"read":["/a"],"write":null}}} => 200 "/a"
            PUT /v2/auth/roles/app {"role":"app","permissions":{"kv":{"read":null,"write":null}},"revoke":{"kv":{"read":["/a"],"write":null}}} => 200 "read":[]
            PUT /v2/auth/users/one {"user":"one","password":"one","roles":null} => 201 "user":"one"
            PUT /v2/auth/users/one {"user":"one","roles":null,"grant":["app"]} => 200 "app"
            GET /v2/auth/users => 200 "user":"one""#,
        ),
    ])
}

/// It leaves an empty value out. Up to 0.4.6, which old versions of confd contain, it reads with `consistent`.
#[test]
fn go_etcd_is_served() -> anyhow::Result<()> {
    replay(&[
        (
            Some("application/x-www-form-urlencoded; param=value"),
            r#"PUT /v2/keys/dir/key value=a => 201 "value":"a"
            PUT /v2/keys/dir/key ttl=900 => 200 "value":""
            POST /v2/keys/dir => 201 "value":"""#,
        ),
        (
            None,
            r#"GET /v2/keys/dir?consistent=true&recursive=true&sorted=true => 200 /dir/key
            GET /v2/keys/dir?consistent=true&recursive=true&wait=true&waitIndex=1 => 200 /dir/key
            DELETE /v2/keys/dir/key?dir=false&recursive=false => 200 "action":"delete"
            DELETE /v2/keys/dir?dir=false&recursive=true => 200 "action":"delete""#,
        ),
    ])
}

/// Up to 1.5, APISIX creates its directories with a misspelled condition. Later, it mixes both spellings of JSON.
#[test]
fn apisix_and_lua_resty_etcd_are_served() -> anyhow::Result<()> {
    replay(&[
        (
            FORM,
            r#"PUT /v2/keys/apisix/routes?prev_exist=false dir=true => 201 "dir":true
            PUT /v2/keys/apisix/routes?prev_exist=false dir=true => 403 "errorCode":102
            PUT /v2/keys/apisix/plugins dir=true&value=null => 201 "dir":true
            GET /v2/keys/apisix?recursive=true => 200 /apisix/routes"#,
        ),
        (
            None,
            r#"POST /v3/kv/txn {"compare":[{"target":"CREATE","key":"YQ==","createRevision":0}],"success":[{"requestPut":{"key":"YQ==","value":"eA=="}}]} => 200 "succeeded":true
            POST /v3/kv/txn {"compare":[{"target":"CREATE","key":"YQ==","createRevision":0}],"failure":[{"requestPut":{"key":"YQ==","value":"eQ=="}}]} => 200 response_put
            POST /v3/kv/txn {"compare":[{"key":"YQ==","target":"MOD","result":"EQUAL","mod_revision":"3"}],"success":[{"requestPut":{"key":"YQ==","value":"eg=="}}]} => 200 "succeeded":true
            POST /v3/kv/range {"key":"YQ==","limit":0,"revision":0,"sort_order":0,"sort_target":0,"serializable":false,"keys_only":false,"count_only":false,"min_mod_revision":0,"max_mod_revision":0,"min_create_revision":0,"max_create_revision":0} => 200 "value":"eg=="
            POST /v3/lease/leases => 200 header"#,
        ),
    ])
}

/// A waiter for its lock repeats the attempt with the largest index.
#[test]
fn libkv_is_served() -> anyhow::Result<()> {
    replay(&[(
        FORM,
        r#"PUT /v2/keys/lock?prevExist=false value=a => 201 "value":"a"
        PUT /v2/keys/lock?prevExist=false&prevIndex=18446744073709551615 value=b => 412 "errorCode":105
        DELETE /v2/keys/lock => 200 "value":"a"
        PUT /v2/keys/lock?prevExist=false&prevIndex=18446744073709551615 value=b => 201 "value":"b""#,
    )])
}

/// Before 3.0, Tarantool Cartridge sends the parameters of every write as a form.
#[test]
fn cartridge_releases_only_its_own_lock() -> anyhow::Result<()> {
    replay(&[(
        FORM,
        r#"PUT /v2/keys/lock value=a&prevExist=false => 201 "modifiedIndex":4
        DELETE /v2/keys/lock prevIndex=3 => 412 "errorCode":101
        DELETE /v2/keys/lock prevIndex=4 => 200 "action":"compareAndDelete""#,
    )])
}

/// It leaves its own settings in a permission, and its login in `auth/disable`.
#[test]
fn net_etcd_is_served() -> anyhow::Result<()> {
    replay(&[(
        JSON,
        r#"POST /v3beta/auth/role/add {"name":"app"} => 200 header
        POST /v3beta/auth/role/grant {"name":"app","perm":{"retry_auth":0,"key":"YQ==","permType":"WRITE"}} => 200 header
        POST /v3beta/auth/role/get {"role":"app"} => 200 "permType":"WRITE"
        POST /v3beta/auth/disable {"name":"root","password":"one"} => 200 header"#,
    )])
}

/// The first such request turns the missing list into an empty one. An empty password is no such request.
#[test]
fn empty_roles_of_a_v2_user_can_be_set_once() -> anyhow::Result<()> {
    replay(&[(
        JSON,
        r#"PUT /v2/auth/users/app {"user":"app","roles":[]} => 400 empty password
        PUT /v2/auth/users/app {"user":"app","password":"one"} => 201 "roles":null
        PUT /v2/auth/users/app {"user":"app","password":"","roles":[]} => 400 User not updated
        PUT /v2/auth/users/app {"user":"app","roles":[]} => 200 "roles":[]
        PUT /v2/auth/users/app {"user":"app","roles":[]} => 400 User not updated"#,
    )])
}

#[test]
fn etcd3gw_is_served() -> anyhow::Result<()> {
    replay(&[
        (JSON, r#"POST /v3/lease/grant {"TTL": 900, "ID": 0} => 200 "TTL":"900""#),
        (
            None,
            r#"POST /v3/kv/txn {"compare": [{"key": "YQ==", "result": "EQUAL", "target": "VERSION", "version": 0}], "success": [{"request_put": {"key": "YQ==", "value": ""}}], "failure": []} => 200 "succeeded":true
            POST /v3/kv/txn {"compare": [{"key": "YQ==", "result": "EQUAL", "target": "VALUE", "value": ""}], "success": [{"request_put": {"key": "YQ==", "value": "eA=="}}], "failure": []} => 200 "succeeded":true"#,
        ),
        (
            JSON,
            r#"POST /v3/kv/range {"key": "YQ==", "sort_order": 0, "sort_target": 3} => 200 "value":"eA==""#,
        ),
    ])
}
