//! Transactions and filtered pages with large responses.

use ::tests::json::base64;
use ::tests::{ServerBinary, StandaloneServer};
use anyhow::ensure;
use serde_json::json;

use super::{call, count_keys, expect_error, prefix, put_keys};

#[test]
fn txn_is_refused_only_if_a_branch_would_lose_previous_values() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=16MiB"])?;
    let address = server.address();
    ["k/a/", "k/b/"].iter().try_for_each(|keys| put_keys(address, keys, 50, 100_000, 0))?;
    let take = |directory: &str| {
        let mut delete = prefix(directory);
        delete["prev_kv"] = true.into();
        json!({"request_delete_range": delete})
    };
    let mut many = vec![take("none"); 100];
    many[1] = take("k");
    for txn in [
        json!({"success": [take("k")]}),
        json!({"failure": [take("k/a"), take("k/b")]}),
        json!({"success": [{"request_txn": {"success": [take("k")]}}]}),
        json!({"success": [{"request_range": prefix("k/a")}, take("k/b")]}),
        json!({"success": many}),
    ] {
        expect_error(call(address, "kv/txn", &txn), "not enough memory for the previous values")?;
        ensure!(count_keys(address, "k")? == 100, "{txn}");
    }
    let either = json!({"request_txn": {"success": [take("k/a")], "failure": [take("k/b")]}});
    let reply =
        call(address, "kv/txn", &json!({"success": [either], "failure": [{"request_range": prefix("k")}]}))?;
    let taken = &reply["responses"][0]["response_txn"]["responses"][0]["response_delete_range"]["prev_kvs"];
    ensure!(taken.as_array().map(Vec::len) == Some(50));
    Ok(())
}

#[test]
fn filtered_page_that_fits_is_not_shortened() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--memory-limit=16MiB"])?;
    put_keys(server.address(), "k/", 50, 100_000, 0)?;
    let query = json!({"key": base64("k/"), "range_end": base64("k0"), "limit": 100, "min_mod_revision": 1});
    ensure!(call(server.address(), "kv/range", &query)?["kvs"].as_array().map(Vec::len) == Some(50));
    Ok(())
}
