//! Pages of a directory, and listings that exceed the memory for responses.

use std::time::Duration;

use ::tests::http1::{self, LineStream};
use ::tests::metrics::metric_sum;
use ::tests::v2::V2Client;
use ::tests::{ServerBinary, StandaloneServer, until};
use anyhow::{Context as _, ensure};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_mins(1);
const TREE_AND_BRIDGE: [&[&str]; 2] = [&[], &["--v2-bridge-prefix=/v2/"]];

fn start(flags: &[&str]) -> anyhow::Result<(StandaloneServer, V2Client)> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, flags)?;
    let client = V2Client::new(&[server.address()], TIMEOUT);
    Ok((server, client))
}

fn children(node: &Value) -> Vec<Value> {
    node["nodes"].as_array().cloned().unwrap_or_default()
}

fn post_jobs(client: &mut V2Client, count: usize, value: &str) -> anyhow::Result<()> {
    for _ in 0..count {
        let posted = client.request("POST", "/jobs?noValueOnSuccess=true", &[("value", value)])?;
        ensure!(posted.status == 201, "{posted:?}");
    }
    Ok(())
}

#[test]
fn each_page_is_a_slice_of_the_whole_listing() -> anyhow::Result<()> {
    // In the bridge, the keys of the directory `a` come after those of `a-1` and `a.b`.
    let keys = [
        "0", "Z/x", "_h", "_i/x", "a/x", "a/y/z", "a/_h", "a-1/x", "a-1-1", "a-1-2", "a-1-3", "a.b", "a0",
        "b",
    ];
    for flags in TREE_AND_BRIDGE {
        let (_server, mut client) = start(flags)?;
        for directory in ["", "/d"] {
            for key in keys {
                ensure!(
                    client.request("PUT", &format!("{directory}/{key}"), &[("value", key)])?.status == 201
                );
            }
            ensure!(client.request("PUT", &format!("{directory}/empty"), &[("dir", "true")])?.status == 201);
            for options in ["quorum=true", "recursive=true"] {
                let whole = client.request("GET", &format!("{directory}/?{options}"), &[])?.body;
                ensure!(whole.get("more").is_none() && children(&whole["node"]).len() == 11, "{whole}");
                for name in ["", "0", "5", "Z", "_", "_h", "a", "a-1", "a-1-2", "a.b", "b", "empty", "z"] {
                    let after = format!("{directory}/{name}");
                    let (mut later, mut earlier) = (children(&whole["node"]), children(&whole["node"]));
                    later.retain(|node| node["key"].as_str() > Some(&after));
                    earlier.retain(|node| name.is_empty() || node["key"].as_str() < Some(&after));
                    earlier.reverse();
                    for (order, rest) in [("", later), ("&descending=true", earlier)] {
                        for limit in [1, 2, 3, 11, usize::MAX] {
                            let path = format!("{directory}/?{options}&limit={limit}&after={after}{order}");
                            let page = client.request("GET", &path, &[])?.body;
                            ensure!(
                                children(&page["node"]) == rest[..limit.min(rest.len())],
                                "{flags:?} {path}: {page}"
                            );
                            ensure!(page["more"] == (rest.len() > limit), "{flags:?} {path}: {page}");
                        }
                    }
                }
            }
        }
    }
    Ok(())
}

/// The keys of all nodes below `node`.
fn keys_below(node: &Value) -> Vec<String> {
    let with_subtree = |child: &Value| {
        [vec![child["key"].as_str().unwrap_or_default().to_owned()], keys_below(child)].concat()
    };
    children(node).iter().flat_map(with_subtree).collect()
}

#[test]
fn hidden_nodes_are_listed_on_request_in_every_page() -> anyhow::Result<()> {
    for flags in TREE_AND_BRIDGE {
        let (_server, mut client) = start(flags)?;
        for key in ["/Z", "/_d/_e/f", "/_h", "/a/_h"] {
            ensure!(client.request("PUT", key, &[("value", "1")])?.status == 201);
        }
        let all = ["/Z", "/_d", "/_d/_e", "/_d/_e/f", "/_h", "/a", "/a/_h"];
        for (query, expected) in [
            ("hidden=true&recursive=true", &all[..]),
            ("hidden=true", &["/Z", "/_d", "/_h", "/a"]),
            ("hidden=true&recursive=true&limit=2", &all[..4]),
            ("hidden=true&recursive=true&limit=1&after=/_d", &["/_h"]),
            ("hidden=true&recursive=true&after=/_h", &all[5..]),
            ("hidden=false&recursive=true", &["/Z", "/a"]),
        ] {
            let body = client.request("GET", &format!("/?{query}"), &[])?.body;
            ensure!(keys_below(&body["node"]) == expected, "{flags:?} {query}: {body}");
            ensure!((body["includesHidden"] == true) == query.starts_with("hidden=true"), "{query}: {body}");
        }
        for (method, path) in
            [("GET", "/?hidden=maybe"), ("GET", "/?hidden=true&wait=true"), ("DELETE", "/Z?hidden=true")]
        {
            ensure!(client.request(method, path, &[])?.error_code() == 209, "{method} {path}");
        }
    }
    Ok(())
}

#[test]
fn page_parameters_are_checked_except_in_waits() -> anyhow::Result<()> {
    for flags in TREE_AND_BRIDGE {
        let (_server, mut client) = start(flags)?;
        ensure!(client.request("PUT", "/d/a?limit=1", &[("value", "1")])?.error_code() == 209);
        let index = client.request("PUT", "/d/a", &[("value", "1")])?.modified_index();
        let event = client.request("GET", &format!("/d/a?limit=x&wait=true&waitIndex={index}"), &[])?;
        ensure!(event.node("value") == "1", "{event:?}");
        for bad in [
            "limit=0",
            "limit=-1",
            "limit=",
            "limit=x",
            "after=a",
            "after=/e/a",
            "after=/d/a/b",
            "after=/d/%ff",
        ] {
            ensure!(client.request("GET", &format!("/d?{bad}"), &[])?.error_code() == 209, "{bad}");
        }
        ensure!(client.request("GET", "/d?after=", &[])?.nodes().len() == 1);
        ensure!(client.request("GET", "/absent?limit=1", &[])?.error_code() == 100);
        let file = client.request("GET", "/d/a?limit=1", &[])?;
        ensure!(file.node("value") == "1" && file.body["more"] == false, "{file:?}");
    }
    Ok(())
}

#[test]
fn large_listing_has_the_bytes_of_its_small_parts() -> anyhow::Result<()> {
    for flags in TREE_AND_BRIDGE {
        let (server, mut client) = start(flags)?;
        let send = |method, path: &str| {
            let request = http1::encode_request(method, &format!("/v2/keys{path}?recursive=true"), &[], None);
            http1::send_on_new_connection(server.address(), &request, TIMEOUT)
        };
        let mut parts = Vec::new();
        for (at, text) in
            ["plain", "%22%3c%0a%01%5c", "%c3%a4%e2%80%a8", "%ff%e2%80zz"].into_iter().enumerate()
        {
            for key in ["a", "b/c", "b/%22"] {
                ensure!(
                    client
                        .request("PUT", &format!("/{at}/{key}"), &[("value", &text.repeat(40_000))])?
                        .status
                        == 201
                );
            }
            ensure!(client.request("PUT", &format!("/{at}/empty"), &[("dir", "true")])?.status == 201);
            let part = send("GET", &format!("/{at}"))?.body_text();
            parts.push(part[r#"{"action":"get","node":"#.len()..part.len() - 2].to_owned());
        }
        let expected =
            [r#"{"action":"get","node":{"dir":true,"nodes":["#, &parts.join(","), "]}}\n"].concat();
        ensure!(send("GET", "/")?.body == expected.as_bytes(), "{flags:?}");
        ensure!(send("HEAD", "/")?.header("content-length") == Some(&*expected.len().to_string()));
    }
    Ok(())
}

#[test]
fn only_an_explicit_response_memory_caps_a_listing() -> anyhow::Result<()> {
    let (mut server, mut client) = start(&[])?;
    // Each of these characters takes six bytes in JSON.
    post_jobs(&mut client, 45, &"<".repeat(1_000_000))?;
    let head = http1::encode_request("HEAD", "/v2/keys/jobs", &[], None);
    ensure!(http1::send_on_new_connection(server.address(), &head, TIMEOUT)?.status == 200);
    server.flags.push("--response-memory=256MiB".to_owned());
    server.kill()?;
    server.restart()?;
    client.switch_to_next_member();
    let refused = client.request("GET", "/jobs?quorum=true", &[])?;
    ensure!(
        refused.status == 507 && refused.body.to_string().contains("limit=1000 and after="),
        "{refused:?}"
    );
    ensure!(client.request("GET", "/jobs?limit=1", &[])?.body["more"] == true);
    Ok(())
}

#[test]
fn slow_reader_keeps_deleted_values_until_new_keys_need_the_memory() -> anyhow::Result<()> {
    const JOBS: usize = 200;
    // Keys may use 28 MiB, and a response 16 MiB. Below a limit of 64 MiB, the measured memory plays no part.
    let (server, mut client) = start(&["--memory-limit=63MiB"])?;
    let value = "v".repeat(128 << 10);
    for is_refilled in [false, true] {
        post_jobs(&mut client, JOBS, &value)?;
        let request = http1::encode_request("GET", "/v2/keys/jobs", &[], None);
        let reader = LineStream::open(server.address(), &request, TIMEOUT)?;
        reader.wait_first_byte(TIMEOUT)?;
        ensure!(client.request("DELETE", "/jobs?recursive=true", &[])?.status == 200);
        if is_refilled {
            post_jobs(&mut client, JOBS, &value)?;
            let ended = || {
                metric_sum(server.address(), "kvorum_gateway_limits_total", "gave-way")
                    .ok()
                    .filter(|count| *count > 0.0)
            };
            until(TIMEOUT, ended).context("the listing was not ended")?;
        }
        let whole =
            reader.into_reply().ok().and_then(|reply| serde_json::from_slice::<Value>(&reply.body).ok());
        ensure!(whole.map(|body| children(&body["node"]).len()) == (!is_refilled).then_some(JOBS));
    }
    Ok(())
}
