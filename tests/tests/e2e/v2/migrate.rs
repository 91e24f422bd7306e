//! `kvorumctl migrate`: from etcd to Kvorum, from Kvorum to etcd, and within one cluster that then shows the copy in
//! v2.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::v2::V2Client;
use ::tests::{Client, Cluster, ServerBinary, StandaloneServer};
use anyhow::{Context, ensure};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(20);
const PREFIX: &str = "--prefix=/v2/";

/// The output and exit status of the program.
struct CliOutput {
    out: String,
    err: String,
    status: i32,
}

fn run_migrate_command(endpoint: SocketAddr, arguments: &[&str]) -> anyhow::Result<CliOutput> {
    let kvorum = ServerBinary::kvorum()?.path;
    let program = kvorum.with_file_name("kvorumctl");
    ensure!(program.is_file(), "there is no {}; run `make test`, which builds it first", program.display());
    let mut command = Command::new(program);
    let output = command.arg(format!("--endpoints={endpoint}")).arg("migrate").args(arguments).output();
    let output = output.context("run kvorumctl")?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let status = output.status.code().context("it was killed")?;
    Ok(CliOutput { out: text(&output.stdout), err: text(&output.stderr), status })
}

fn write_v2_tree(address: SocketAddr) -> anyhow::Result<V2Client> {
    let mut client = V2Client::new(&[address], TIMEOUT);
    for number in 0..150 {
        client.request_with_retry("PUT", &format!("/app/many/{number:03}"), &[("value", "some")])?;
    }
    for (path, form) in [
        ("/app/one", &[("value", "1")][..]),
        ("/app/odd%20name%2B", &[("value", "a%26b%3D%C3%A4")]),
        ("/app/empty", &[("value", "")]),
        ("/leased", &[("value", "x"), ("ttl", "600")]),
        ("/bare", &[("dir", "true")]),
        ("/going", &[("dir", "true"), ("ttl", "500")]),
        ("/going/inside", &[("value", "y")]),
        ("/_hidden/x", &[("value", "h")]),
    ] {
        let response = client.request_with_retry("PUT", path, form)?;
        ensure!(response.status == 201, "{response:?}");
    }
    Ok(client)
}

/// The tree without fields that differ between clusters.
fn read_tree(client: &mut V2Client) -> anyhow::Result<Value> {
    fn strip_metadata(node: &mut Value) {
        if let Some(fields) = node.as_object_mut() {
            fields.retain(|name, _| matches!(name.as_str(), "key" | "value" | "dir" | "nodes"));
        }
        node["nodes"].as_array_mut().into_iter().flatten().for_each(strip_metadata);
    }
    let mut response =
        client.request_with_retry("GET", "/?recursive=true&sorted=true&quorum=true", &[])?.body;
    strip_metadata(&mut response["node"]);
    Ok(response["node"].take())
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn migrate_copies_a_tree_between_etcd_and_kvorum() -> anyhow::Result<()> {
    let etcd = StandaloneServer::start(&ServerBinary::etcd()?, &[])?;
    let ours = StandaloneServer::start(&ServerBinary::kvorum()?, &["--v2-bridge-prefix=/v2/"])?;
    let mut source = write_v2_tree(etcd.address())?;
    let v3 = Client::new(ours.address())?;
    let to_us = format!("--dest-endpoints={}", ours.address());
    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us, "--dry-run"])?;
    ensure!(
        printed.status == 0 && printed.out.contains("create /v2/app/one\n"),
        "{}{}",
        printed.out,
        printed.err
    );
    ensure!(printed.out.contains("would create 157 keys"), "{}", printed.out);
    ensure!(v3.get_prefix("/v2/")?.count == 0, "a dry run has written keys");

    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us])?;
    ensure!(printed.status == 0, "{}{}", printed.out, printed.err);
    ensure!(
        printed.out.contains("read 155 files and 4 directories, 2 with a time to live"),
        "{}",
        printed.out
    );
    ensure!(
        printed.out.contains("created 157 keys below /v2/, overwrote 0, 0 were already the same"),
        "{}",
        printed.out
    );
    ensure!(
        printed.out.contains("read back 157 keys") && !printed.out.contains("changed meanwhile"),
        "{}",
        printed.out
    );
    ensure!(
        !printed.out.contains("verified") && printed.out.contains("name each with --path"),
        "{}",
        printed.out
    );
    // Kvorum's v2 API must show the same as etcd's.
    let mut target = V2Client::new(&[ours.address()], TIMEOUT);
    ensure!(read_tree(&mut source)? == read_tree(&mut target)?, "{}", read_tree(&mut target)?);
    let ttl = target.request_with_retry("GET", "/leased", &[])?.node("ttl").as_i64().unwrap_or(0);
    ensure!((500..=600).contains(&ttl), "{ttl}");
    ensure!(v3.get("/v2/app/odd name+")?.as_deref() == Some("a&b=ä"));
    let inside = v3.get_prefix("/v2/going/")?.kvs;
    ensure!(inside.len() == 2 && inside.iter().all(|kv| kv.lease != 0), "{inside:?}");

    // Migrate again after changes on both sides.
    source.request_with_retry("PUT", "/app/one", &[("value", "2")])?;
    source.request_with_retry("PUT", "/app/new", &[("value", "n")])?;
    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us])?;
    ensure!(printed.status == 1 && printed.err.contains("exists: /v2/app/one\n"), "{}", printed.err);
    ensure!(v3.get("/v2/app/new")?.is_none(), "keys were copied");
    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us, "--overwrite", "-w", "json"])?;
    let report: Value = serde_json::from_str(&printed.out).context(printed.err)?;
    ensure!(report["created"] == 1 && report["overwritten"] == 1 && report["same"] == 156, "{report}");
    ensure!(read_tree(&mut source)? == read_tree(&mut target)?);
    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us, "--path=/_hidden"])?;
    ensure!(printed.status == 0 && v3.get("/v2/_hidden/x")?.as_deref() == Some("h"), "{}", printed.err);
    // etcd's listing does not show that this key is gone.
    let printed = run_migrate_command(etcd.address(), &[PREFIX, &to_us, "--delete"])?;
    ensure!(printed.status == 0 && v3.get("/v2/_hidden/x")?.is_some(), "{}", printed.err);

    // Migrate back: from our v2 API, which uses the bridge, to etcd's v3 keys.
    let to_etcd = format!("--dest-endpoints={}", etcd.address());
    let printed = run_migrate_command(ours.address(), &[PREFIX, &to_etcd])?;
    ensure!(
        printed.status == 0 && printed.out.contains("created 159 keys"),
        "{}{}",
        printed.out,
        printed.err
    );
    let back = Client::new(etcd.address())?.get_prefix("/v2/")?;
    ensure!(back.count == 159 && back.kvs.iter().filter(|kv| kv.lease != 0).count() == 3, "{}", back.count);
    let absent = run_migrate_command(ours.address(), &[PREFIX, "--path=/absent"])?;
    ensure!(absent.status == 1 && absent.err.contains("Key not found"), "{}", absent.err);
    Ok(())
}

#[test]
fn bridge_serves_the_tree_migrated_within_a_cluster() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    cluster.start_all()?;
    let address = cluster.member(0).address();
    let before = read_tree(&mut write_v2_tree(address)?)?;
    let printed = run_migrate_command(address, &[PREFIX])?;
    ensure!(
        printed.status == 0 && printed.out.contains("verified 158 keys"),
        "{}{}",
        printed.out,
        printed.err
    );
    cluster.member_mut(0).terminate()?;
    cluster.member_mut(0).setup.flags.push("--v2-bridge-prefix=/v2/".to_owned());
    cluster.start_all()?;
    cluster.member(0).wait_log_text(&["is kept, but hidden"])?;
    let after = read_tree(&mut V2Client::new(&[address], TIMEOUT))?;
    ensure!(before == after, "{after}");
    cluster.mark_passed()
}

#[test]
fn second_run_is_verified_only_if_the_copy_equals_the_source() -> anyhow::Result<()> {
    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let (mut v2, v3) = (V2Client::new(&[member.address()], TIMEOUT), Client::new(member.address())?);
    let migrate = |flags: &[&str], status: i32, text: &str| {
        let CliOutput { out, err, status: actual } =
            run_migrate_command(member.address(), &[&[PREFIX], flags].concat())?;
        let printed = out + &err;
        ensure!(actual == status && printed.contains(text), "{flags:?}: {printed}");
        ensure!(printed.contains("verified") == text.contains("verified"), "{flags:?}: {printed}");
        Ok(())
    };
    for path in ["/app/_dir/_gone", "/app/_state", "/apple"] {
        v2.request("PUT", path, &[("value", "%EF%BF%BD")])?;
    }
    v2.request("PUT", "/empty", &[("dir", "true")])?;
    migrate(&[], 0, "verified 4 keys")?;

    v2.request("PUT", "/app/_state", &[("value", "2")])?;
    v2.request("PUT", "/empty/a", &[("value", "1")])?;
    v2.request("DELETE", "/app/_dir?recursive=true", &[])?;
    v3.put("/v2/apples", "of a v3 client")?;
    migrate(&["--dry-run"], 1, "exists: /v2/app/_state")?;
    migrate(&["--overwrite", "--dry-run"], 1, "the copy would have 2 keys that the source lacks")?;
    migrate(
        &["--overwrite", "--keep-other-keys", "--dry-run"],
        0,
        "2 keys that the source lacks would stay",
    )?;
    migrate(&[], 1, "exists: /v2/app/_state")?;
    migrate(&["--overwrite"], 1, "extra: /v2/app/_dir/_gone\nextra: /v2/apples\nhint: if v3 clients write")?;
    let success =
        "kept 2 keys that the source lacks\nread back 3 keys: the copy has every node of the source\n";
    migrate(&["--keep-other-keys"], 0, success)?;
    migrate(&["--delete", "--dry-run"], 0, "delete /v2/app/_dir/_gone\n")?;
    ensure!(v3.get("/v2/app/_dir/_gone")?.is_some() && v3.get("/v2/app/_state")?.as_deref() == Some("2"));
    migrate(&["--delete", "--path=/app"], 0, "deleted 1 keys that the source lacks\nverified 1 keys")?;
    ensure!(v3.get("/v2/app/_dir/_gone")?.is_none() && v3.get("/v2/apples")?.is_some());
    migrate(&["--delete"], 0, "verified 3 keys")?;

    v2.request("PUT", "/binary", &[("value", "%FF")])?;
    migrate(&[], 1, "its value is not text: /binary\nError")
}

#[test]
#[ignore = "make test-full PART=migration: takes long"]
fn migrate_reads_a_tree_in_pages_if_its_listing_is_refused_at_length() -> anyhow::Result<()> {
    let source = StandaloneServer::start(&ServerBinary::kvorum()?, &["--response-memory=256MiB"])?;
    let target = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    // Each of these characters takes six bytes in JSON.
    let (mut client, job) = (write_v2_tree(source.address())?, "<".repeat(1_000_000));
    for number in 0..45 {
        client.request("PUT", &format!("/app/jobs/a%2B%26{number}"), &[("value", &job)])?;
    }
    ensure!(client.request("GET", "/app/jobs", &[])?.status == 507);
    let to_target = format!("--dest-endpoints={}", target.address());
    let printed = run_migrate_command(source.address(), &[PREFIX, &to_target, "--command-timeout=60s"])?;
    ensure!(
        printed.status == 0 && printed.out.contains("read 201 files and 6 dir"),
        "{}{}",
        printed.out,
        printed.err
    );
    ensure!(Client::new(target.address())?.get("/v2/app/jobs/a+&44")? == Some(job));
    Ok(())
}
