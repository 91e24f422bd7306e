//! Many small requests at once for a large user, role or member list are all answered, and kill no member.

use std::net::SocketAddr;

use ::tests::cluster::ClusterConfig;
use ::tests::http1::{self, LineStream, Reply};
use ::tests::json::base64;
use ::tests::metrics::metric_sum;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use testbed::disk::TmpfsDisk;
use testbed::small_machine::MachineLimits;

use super::{TIMEOUT, call, expect_error};

fn v3_request(path: &str, body: &Value) -> Vec<u8> {
    http1::encode_request("POST", &format!("/v3/{path}"), &[], Some(body.to_string().as_bytes()))
}

fn v2_request(method: &str, path: &str, body: &Value) -> Vec<u8> {
    http1::encode_request(method, &format!("/v2/auth/{path}"), &[], Some(body.to_string().as_bytes()))
}

fn send(address: SocketAddr, request: &[u8]) -> anyhow::Result<Reply> {
    let reply = http1::send_on_new_connection(address, request, TIMEOUT)?;
    ensure!(reply.status < 300, "{}: {}", reply.status, reply.body_text());
    Ok(reply)
}

/// Sends all requests before it reads a response. Each response must contain the text that comes with its request.
fn send_at_once(
    address: SocketAddr,
    requests: impl Iterator<Item = (Vec<u8>, String)>,
) -> anyhow::Result<()> {
    let open = |(request, text): (Vec<u8>, String)| Ok((LineStream::open(address, &request, TIMEOUT)?, text));
    let streams = requests.map(open).collect::<anyhow::Result<Vec<_>>>()?;
    let check = |(stream, text): (LineStream, String)| {
        let reply = stream.into_reply()?;
        let body = reply.body_text();
        ensure!(reply.status < 300 && body.contains(&text), "{} without {text}: {body:.200}", reply.status);
        Ok(())
    };
    std::thread::scope(|scope| {
        let readers: Vec<_> = streams.into_iter().map(|stream| scope.spawn(move || check(stream))).collect();
        readers.into_iter().try_for_each(|reader| reader.join().ok().context("a reader has panicked")?)
    })
}

fn item(number: usize) -> String {
    format!("/{number:0999}")
}

fn grant_permission(role: &str, key: &str) -> Vec<u8> {
    v3_request("auth/role/grant", &json!({"name": role, "perm": {"key": base64(key)}}))
}

fn grant_patterns(patterns: &[String]) -> Vec<u8> {
    v2_request("PUT", "roles/large", &json!({"role": "large", "grant": {"kv": {"read": patterns}}}))
}

/// Builds each kind of record from `items` items of 1 KB, and then changes and reads it with `count` requests at once.
fn change_and_read_large_records(address: SocketAddr, items: usize, count: usize) -> anyhow::Result<()> {
    let at_once =
        |request: &dyn Fn(usize) -> (Vec<u8>, String)| send_at_once(address, (0..count).map(request));
    let read_at_once = |request: Vec<u8>, text: String| at_once(&|_| (request.clone(), text.clone()));
    let (old, new) = ((0..items).map(item).collect::<Vec<_>>(), |number| format!("/new/{number}/"));
    let grant_roles =
        |roles: &[String]| v2_request("PUT", "users/large", &json!({"user": "large", "grant": roles}));

    call(address, "auth/role/add", &json!({"name": "large"}))?;
    call(address, "auth/user/add", &json!({"name": "large", "options": {"no_password": true}}))?;
    send(address, &v2_request("PUT", "roles/large", &json!({"role": "large"})))?;
    send(address, &v2_request("PUT", "users/large", &json!({"user": "large", "password": "word"})))?;
    for part in old.chunks(100) {
        let for_each = |request: &dyn Fn(&String) -> Vec<u8>| {
            send_at_once(address, part.iter().map(|item| (request(item), String::new())))
        };
        for_each(&|item| grant_permission("large", item))?;
        for_each(&|item| v3_request("auth/role/add", &json!({"name": item})))?;
        for_each(&|item| v3_request("auth/user/grant", &json!({"user": "large", "role": item})))?;
        send(address, &grant_patterns(part))?;
        send(address, &grant_roles(part))?;
    }

    at_once(&|number| (grant_permission("large", &new(number)), String::new()))?;
    read_at_once(v3_request("auth/role/get", &json!({"role": "large"})), base64(&new(count - 1)))?;
    read_at_once(v3_request("auth/user/get", &json!({"name": "large"})), item(items - 1))?;
    read_at_once(v3_request("auth/role/list", &json!({})), item(items - 1))?;
    at_once(&|number| (v3_request("auth/role/delete", &json!({"role": item(number)})), String::new()))?;

    at_once(&|number| (grant_patterns(&[new(number)]), new(number)))?;
    at_once(&|number| (grant_roles(&[new(number)]), new(number)))?;
    read_at_once(v2_request("GET", "roles/large", &Value::Null), new(count - 1))?;
    read_at_once(v2_request("GET", "roles", &Value::Null), new(count - 1))?;

    let member = call(address, "cluster/member/list", &json!({}))?["members"][0].clone();
    let urls: Vec<_> = (0..items * 10).map(|number| format!("http://127.0.0.1:{}", 1 + number)).collect();
    let added = call(address, "cluster/member/add", &json!({"peerURLs": urls, "isLearner": true}))?;
    ensure!(added["members"].as_array().map(Vec::len) == Some(2));
    let last_url = urls.last().context("a URL")?;
    let update = json!({"ID": member["ID"], "peerURLs": member["peerURLs"]});
    read_at_once(v3_request("cluster/member/update", &update), last_url.clone())?;
    read_at_once(v3_request("cluster/member/list", &json!({})), last_url.clone())
}

#[test]
fn concurrent_requests_for_large_records_are_all_answered() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    change_and_read_large_records(server.address(), 100, 50)
}

#[test]
#[ignore = "make test-full PART=memory: needs root and cgroups"]
fn concurrent_requests_for_large_records_fit_the_container_needs_root() -> anyhow::Result<()> {
    let config = ClusterConfig::new(&ServerBinary::kvorum()?, 1).on_disk().with_timing(500, 5000);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let limits = MachineLimits { memory_bytes: Some(128 << 20), disk_bytes_per_second: None };
    cluster.member_mut(0).set_machine_limits(limits)?;
    cluster.start_all()?;
    change_and_read_large_records(cluster.member(0).address(), 500, 500)?;
    cluster.member_mut(0).kill()?;
    cluster.restart(0)?;
    ensure!(cluster.member(0).machine().oom_kills()? == 0);
    cluster.mark_passed()
}

#[test]
fn unread_v2_user_that_repeats_a_large_role_holds_it_once() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    let address = server.address();
    send(address, &v2_request("PUT", "roles/large", &json!({"role": "large"})))?;
    send(address, &grant_patterns(&(0..200).map(item).collect::<Vec<_>>()))?;
    let user = json!({"user": "u", "password": "word", "roles": vec!["large"; 2000]});
    send(address, &v2_request("PUT", "users/u", &user))?;
    for path in ["users/u", "users"] {
        let stream = LineStream::open(address, &v2_request("GET", path, &Value::Null), TIMEOUT)?;
        stream.wait_first_byte(TIMEOUT)?;
        let resident = metric_sum(address, "process_resident_memory_bytes", "")?;
        ensure!(resident < 200e6, "{path}: a response of 400 MB needs {resident} bytes");
    }
    Ok(())
}

#[test]
fn full_member_refuses_more_users_and_roles_until_some_are_deleted() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=4000000"])?;
    let (address, client) = (server.address(), Client::with_timeout(server.address(), TIMEOUT)?);
    let long = |number: usize| item(number).repeat(100);
    let grants: [&dyn Fn(usize) -> Vec<u8>; 2] =
        [&|number| grant_permission("large", &long(number)), &|number| grant_patterns(&[long(number)])];
    for grant in grants {
        call(address, "auth/role/add", &json!({"name": "large"}))?;
        send(address, &v2_request("PUT", "roles/large", &json!({"role": "large"})))?;
        let refusal = "not enough memory for more keys, users and roles";
        expect_error((0..20).try_for_each(|number| send(address, &grant(number)).map(drop)), refusal)?;
        expect_error(call(address, "auth/role/add", &json!({"name": "more"})), refusal)?;
        expect_error(call(address, "auth/role/add", &json!({"name": "large"})), "already exists")?;
        call(address, "auth/user/add", &json!({"name": "root", "options": {"no_password": true}}))?;
        call(address, "auth/user/grant", &json!({"user": "root", "role": "root"}))?;
        call(address, "auth/user/delete", &json!({"name": "root"}))?;
        call(address, "auth/role/delete", &json!({"role": "large"}))?;
        send(address, &v2_request("DELETE", "roles/large", &Value::Null))?;
        client.put("key", "value")?;
    }
    Ok(())
}

/// Returns the request that grants a key.
type GrantFn = fn(String) -> Vec<u8>;

/// Adds a role of v3 and one of v2, both named `large`.
fn add_large_roles(address: SocketAddr) -> anyhow::Result<[GrantFn; 2]> {
    call(address, "auth/role/add", &json!({"name": "large"}))?;
    send(address, &v2_request("PUT", "roles/large", &json!({"role": "large"})))?;
    Ok([|key| grant_permission("large", &key), |key| grant_patterns(&[key])])
}

/// Takes the key away from both roles.
fn revoke_from_large_roles(address: SocketAddr, key: &str) -> anyhow::Result<()> {
    call(address, "auth/role/revoke", &json!({"role": "large", "key": base64(key)}))?;
    let revocation = json!({"role": "large", "revoke": {"kv": {"read": [key]}}});
    send(address, &v2_request("PUT", "roles/large", &revocation)).map(drop)
}

#[test]
fn role_stops_growing_at_a_sixteenth_of_the_capacity() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=128MiB"])?;
    let (address, long) = (server.address(), |number: usize| item(number).repeat(250));
    for grant in add_large_roles(address)? {
        (0..17).try_for_each(|number| send(address, &grant(long(number))).map(drop))?;
        expect_error(send(address, &grant(item(0))), "for a larger user or role: this one has 4 MiB")?;
    }
    // It changes the access to a key that the role has.
    send(address, &grant_permission("large", &long(0)))?;
    call(address, "auth/role/add", &json!({"name": "other"}))?;
    send(address, &grant_permission("other", &long(0)))?;
    revoke_from_large_roles(address, &long(0))?;
    send(address, &grant_permission("large", &item(0))).map(drop)
}

#[test]
#[ignore = "make test-interop: needs root"]
fn full_disk_refuses_grants_to_large_roles_but_no_revocation_needs_root() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    let disk = TmpfsDisk::mount(&cluster.member(0).dir().join("disk"), 300 << 20)?;
    cluster.member_mut(0).setup.flags.push("--data-dir=disk/data".to_owned());
    cluster.start_all()?;
    let (address, long) = (cluster.member(0).address(), item(0).repeat(100));
    let grants = add_large_roles(address)?;
    grants.iter().try_for_each(|grant| send(address, &grant(long.clone())).map(drop))?;
    disk.fill()?;
    for grant in grants {
        let mut keys = (1..).map(item);
        let refused = until(TIMEOUT, || send(address, &grant(keys.next()?)).err());
        let refused = refused.context("all grants are accepted")?.to_string();
        ensure!(refused.contains("database space exceeded"), "{refused}");
    }
    call(address, "auth/role/add", &json!({"name": "small"}))?;
    send(address, &grant_permission("small", "key"))?;
    revoke_from_large_roles(address, &long)?;
    cluster.member_mut(0).kill()?;
    drop(disk);
    cluster.mark_passed()
}
