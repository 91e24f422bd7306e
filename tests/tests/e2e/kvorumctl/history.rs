//! `history` and `ls`, against Kvorum and etcd, and with users.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use ::tests::etcdctl::{create_users, kvorumctl};
use ::tests::{Client, ServerBinary, StandaloneServer};
use anyhow::ensure;
use serde_json::Value;

use crate::kvorumctl::{run_with_env, stderr_text, stdout_text};

/// The stdout and stderr of a command that must succeed.
fn run(url: &str, line: &[u8]) -> anyhow::Result<(String, String)> {
    let words: Vec<&OsStr> = line.split(|byte| *byte == b' ').map(OsStr::from_bytes).collect();
    let output = run_with_env(&words, &[("ETCDCTL_ENDPOINTS", url)])?;
    ensure!(output.status.success(), "{}: {}", line.escape_ascii(), stderr_text(&output));
    Ok((stdout_text(&output), stderr_text(&output)))
}

fn check_history(program: &ServerBinary) -> anyhow::Result<()> {
    let server = StandaloneServer::start(program, &["--bcrypt-cost=4"])?;
    let (url, client) = (server.url(), Client::new(server.address())?);
    let expect = |line: &[u8], versions: &str, note: &str| {
        let (out, err) = run(&url, line)?;
        ensure!(out == versions && err.contains(note), "{}: {out}{err}", line.escape_ascii());
        Ok(())
    };
    expect(b"history key-a", "", "has no versions, and nothing is compacted")?;
    // At the revisions 2 to 8.
    for line in [
        &b"put key-a 1"[..],
        b"put key-a 2",
        b"put key-a\xff \x1b\n\xff",
        b"del key-a",
        b"put other 1",
        b"put key-a 3",
        b"del key-a",
    ] {
        run(&url, line)?;
    }
    expect(b"history key-a", "2 PUT \"1\"\n3 PUT \"2\"\n5 DELETE\n7 PUT \"3\"\n8 DELETE\n", "all versions")?;
    client.compact(4)?;
    expect(
        b"history key-a",
        "3 PUT \"2\"\n5 DELETE\n7 PUT \"3\"\n8 DELETE\n",
        "before revision 4 is compacted",
    )?;
    expect(b"history key-a\xff", "4 PUT \"\\x1b\\n\\xff\"\n", "revision 4")?;
    client.compact(6)?;
    expect(b"history key-a", "7 PUT \"3\"\n8 DELETE\n", "revision 6")?;
    expect(b"history key-a\xff --hex", "4 PUT \\x1b\\x0a\\xff\n", "revision 6")?;
    let json: Value = serde_json::from_str(&run(&url, b"history key-a -w json")?.0)?;
    ensure!(
        json["compact_revision"] == 6
            && json["events"][0]["kv"]["value"] == "Mw=="
            && json["events"][1]["type"] == 1,
        "{json}"
    );
    for format in ["table", "fields"] {
        ensure!(run(&url, format!("history key-a -w {format}").as_bytes())?.0.contains("DELETE"), "{format}");
    }

    // More than one page, and more than etcd sends at once.
    let revisions =
        (0..1100).map(|_| client.put("key-long", &"x".repeat(1000))).collect::<Result<Vec<_>, _>>()?;
    client.delete("key-long")?;
    let listed = run(&url, b"history key-long")?.0;
    let puts = listed.lines().filter_map(|line| line.split_once(" PUT ")?.0.parse::<i64>().ok());
    ensure!(puts.eq(revisions) && listed.ends_with(" DELETE\n"), "{} lines", listed.lines().count());

    create_users(|words| kvorumctl(&[&["--endpoints", &url], words].concat()).map(drop))?;
    expect(b"history key-a --user=ana:word", "7 PUT \"3\"\n8 DELETE\n", "revision 6")?;
    ensure!(
        run(&url, b"history other --user=ana:word")
            .is_err_and(|error| error.to_string().contains("permission denied"))
    );
    Ok(())
}

#[test]
fn history_lists_every_life_of_a_key_back_to_the_compaction() -> anyhow::Result<()> {
    check_history(&ServerBinary::kvorum()?)
}

#[test]
#[ignore = "make test-interop: needs etcd"]
fn history_lists_the_same_from_etcd() -> anyhow::Result<()> {
    check_history(&ServerBinary::etcd()?)
}

#[test]
fn ls_lists_a_level_without_its_slash_at_a_revision_and_with_limited_rights() -> anyhow::Result<()> {
    let server = StandaloneServer::start(&ServerBinary::kvorum()?, &["--bcrypt-cost=4"])?;
    let url = server.url();
    for key in [&b"/app/a"[..], b"/app/d/1", b"/app/d/2", b"/app/\x1b\n\xff", b"/apple/x"] {
        run(&url, &[b"put ", key, b" 1"].concat())?;
    }
    let level = "\"/app/\\x1b\\n\\xff\"\n/app/a\n/app/d/\n";
    for (line, expected) in [
        ("ls", "/app/\n/apple/\n"),
        ("ls /app/", level),
        ("ls /app", &format!("{level}/apple/\n")),
        ("ls /app/ --rev=2", "/app/a\n"),
        ("ls /app/d -w json", "[\"/app/d/1\",\"/app/d/2\"]\n"),
    ] {
        assert_eq!(run(&url, line.as_bytes())?.0, expected, "{line}");
    }
    create_users(|words| kvorumctl(&[&["--endpoints", &url], words].concat()).map(drop))?;
    run(&url, b"role grant-permission reader read /app/ --prefix --user=root:secret")?;
    let (out, err) = run(&url, b"ls /app --user=ana:word")?;
    ensure!(out == level && err.contains("only the keys below /app/"), "{out}{err}");
    ensure!(
        run(&url, b"ls --user=ana:word").is_err_and(|error| error.to_string().contains("permission denied"))
    );
    Ok(())
}
