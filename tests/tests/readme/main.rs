//! What the README promises, with real members. These are the process tests of `make test`: keep them few and short, and put
//! special cases into `e2e`.

mod failures;
mod maintenance;
mod operation;
mod quick_start;

use std::fs;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, Member};
use ::tests::http1::{encode_request, send_on_new_connection};
use ::tests::{ServerBinary, repository_root, table_after};
use anyhow::{Context as _, ensure};

const TIMEOUT: Duration = Duration::from_mins(1);

fn config(size: usize, flags: &[&str]) -> anyhow::Result<ClusterConfig> {
    Ok(ClusterConfig::new(&ServerBinary::kvorum()?, size).with_flags(flags))
}

fn read_file(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(repository_root().join(path)).with_context(|| format!("read {path}"))
}

/// Sends a request as curl does, and returns the body of its successful response.
fn curl(member: &Member, method: &str, target: &str, data: Option<&str>) -> anyhow::Result<String> {
    let headers = [("Content-Type".to_owned(), "application/x-www-form-urlencoded".to_owned())];
    let request = encode_request(method, target, &headers, data.map(str::as_bytes));
    let reply = send_on_new_connection(member.address(), &request, TIMEOUT)?;
    ensure!(reply.status < 300, "{method} {target}: {} {}", reply.status, reply.body_text());
    Ok(reply.body_text())
}

#[test]
fn every_row_of_the_readme_has_a_test() -> anyhow::Result<()> {
    let tests = concat!(
        include_str!("failures.rs"),
        include_str!("maintenance.rs"),
        include_str!("operation.rs"),
        include_str!("quick_start.rs")
    );
    let table = table_after(&read_file("README.md")?, "## Why Kvorum").context("the table")?;
    ensure!(!table.rows.is_empty());
    for row in table.rows {
        let subject = row[0].trim_start_matches('[').split([']', ',']).next().unwrap_or_default();
        let comment = format!("/// The row \"{subject}\".");
        ensure!(tests.contains(&format!("{comment}\n#[test]")), "no test has the comment `{comment}`");
    }
    Ok(())
}
