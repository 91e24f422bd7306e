//! `export` and `import`.

use std::fs;
use std::io::Write as _;

use ::tests::Client;
use anyhow::{Context, ensure};

use crate::kvorumctl::{TestMember, stderr_text, stdout_text};

#[test]
fn import_restores_exported_keys() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let client = member.client()?;
    for number in 0..450 {
        client.put(&format!("out/{number:04}"), &format!("value {number}"))?;
    }
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let bytes = dir.path().join("bytes");
    fs::write(&bytes, b"\xff\x00\n")?;
    ensure!(
        member.run_kvorumctl(&["put", "out/words", "two\nlines \"quoted\""])?.status.success(),
        "a value with a line feed was not written"
    );
    let revision = client.put("out/last", "x")?;
    let file = path("out.jsonl");
    let done = member.run_kvorumctl(&["export", "--prefix", "out/", &file])?;
    ensure!(done.status.success() && stderr_text(&done).contains("exported 452 keys"), "{done:?}");
    ensure!(fs::read_dir(dir.path())?.count() == 2, "other files are left behind");

    // Later changes: one key is created, one updated, one deleted.
    client.put("out/more", "x")?;
    client.put("out/0007", "other")?;
    client.delete("out/0008")?;
    let rehearsed = member.run_kvorumctl(&["import", "--dry-run", "--delete", &file])?;
    let output = stdout_text(&rehearsed);
    for line in [
        "~ \"out/0007\"",
        "+ \"out/0008\"",
        "- \"out/more\"",
        "dry run: 1 created, 1 updated, 1 deleted, 450 unchanged",
    ] {
        ensure!(output.contains(line), "{line} is not in {rehearsed:?}");
    }
    ensure!(
        !output.contains("value") && client.get("out/0007")?.as_deref() == Some("other"),
        "a dry run shows values or changes keys"
    );
    let done = member.run_kvorumctl(&["import", "--delete", "-w", "json", &file])?;
    let report: serde_json::Value = serde_json::from_slice(&done.stdout)?;
    ensure!((report["created"] == 1) && (report["updated"] == 1) && (report["deleted"] == 1), "{report}");
    ensure!(
        client.get("out/0007")?.as_deref() == Some("value 7") && client.get("out/more")?.is_none(),
        "the old state was not restored"
    );
    let again = member.run_kvorumctl(&["import", "--delete", &file])?;
    ensure!(stdout_text(&again).starts_with("0 created, 0 updated, 0 deleted, 452 unchanged"), "{again:?}");

    check_streamed_get(&member, &client)?;

    check_import_prefix_guards_and_large_values(&member, &client, &file, &path("large.jsonl"))?;

    // Import under another prefix, and export an old revision.
    ensure!(
        member
            .run_kvorumctl(&["import", "--prefix", "out/", "--dest-prefix", "in/", &file])?
            .status
            .success(),
        "the import failed"
    );
    ensure!(client.get_prefix("in/")?.kvs.len() == 452, "keys are missing");
    ensure!(client.get("in/words")?.as_deref() == Some("two\nlines \"quoted\""), "the value has changed");
    let old = member.run_kvorumctl(&["export", "--prefix", "out/", "--rev", &(revision - 1).to_string()])?;
    ensure!(
        stdout_text(&old).lines().count() == 451 + 2 && !stdout_text(&old).contains("out/last"),
        "the export does not have one key less, and two extra lines"
    );
    member.mark_passed()
}

fn check_import_prefix_guards_and_large_values(
    member: &TestMember,
    client: &Client,
    file: &str,
    large: &str,
) -> anyhow::Result<()> {
    // Somebody meant --dest-prefix.
    client.put("precious/1", "x")?;
    let refused = member.run_kvorumctl(&["import", "--delete", "--prefix", "precious/", file])?;
    ensure!(
        !refused.status.success() && stderr_text(&refused).contains("--dest-prefix"),
        "other keys would be deleted: {refused:?}"
    );
    // A variable for the prefix was not set.
    let refused =
        member.run_kvorumctl(&["import", "--delete", "--prefix", "out/", "--dest-prefix", "", file])?;
    ensure!(
        !refused.status.success() && stderr_text(&refused).contains("all other keys"),
        "everything else would be deleted: {refused:?}"
    );
    ensure!(client.get("precious/1")?.is_some(), "other keys were deleted");

    // Large values, of which two do not fit into one request.
    for name in ["large/1", "large/2"] {
        client.put(name, &"x".repeat(900_000))?;
    }
    ensure!(member.run_kvorumctl(&["export", "--prefix", "large/", large])?.status.success(), "not exported");
    let done = member.run_kvorumctl(&["import", "--dest-prefix", "copied/", "--prefix", "large/", large])?;
    ensure!(stdout_text(&done).starts_with("2 created"), "{done:?}");
    Ok(())
}

/// `get --stream` reads large results in parts, and must print the same as without `--stream`.
fn check_streamed_get(member: &TestMember, client: &Client) -> anyhow::Result<()> {
    for number in 0..700 {
        client.put(&format!("out/more/{number}"), "x")?;
    }
    let (export, pieces) = (["get", "out/", "--prefix"], ["get", "out/", "--prefix", "--stream"]);
    ensure!(
        stdout_text(&member.run_kvorumctl(&export)?) == stdout_text(&member.run_kvorumctl(&pieces)?)
            && member.run_kvorumctl(&pieces)?.status.success(),
        "the output differs"
    );
    let some = member.run_kvorumctl(&[
        "get",
        "out/",
        "--prefix",
        "--stream",
        "--limit",
        "1100",
        "--keys-only",
        "-w",
        "jsonl",
    ])?;
    ensure!(stdout_text(&some).lines().count() == 1100, "the limit is not respected");
    ensure!(
        member.run_kvorumctl(&["del", "out/more/", "--prefix"])?.status.success(),
        "the keys were not deleted"
    );
    Ok(())
}

#[test]
fn import_refuses_damaged_or_truncated_file() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let client = member.client()?;
    for number in 0..5 {
        client.put(&format!("torn/{number}"), "x")?;
    }
    let export = stdout_text(&member.run_kvorumctl(&["export", "--prefix", "torn/"])?);
    client.delete("torn/0")?;
    let dir = tempfile::tempdir()?;
    let lines: Vec<&str> = export.lines().collect();
    ensure!(lines.len() == 7, "{export}");
    let without = |at: usize| -> String {
        lines
            .iter()
            .enumerate()
            .filter(|(line, _)| *line != at)
            .map(|(_, line)| format!("{line}\n"))
            .collect::<Vec<_>>()
            .concat()
    };
    let cases = [
        ("its last line is missing", without(6)),
        ("the line is truncated", export.get(..export.len() - 3).context("it is longer")?.to_owned()),
        ("first line", without(0)),
        ("checksum", without(3)),
        ("checksum", export.replace("\"value\":\"x\"", "\"value\":\"y\"")),
        ("not valid JSON", export.replace("\"torn/2\"", "torn/2")),
        ("after the end", format!("{export}{}\n", lines[1])),
    ];
    for (reason, text) in cases {
        let path = dir.path().join("file");
        fs::File::create(&path)?.write_all(text.as_bytes())?;
        let refused = member.run_kvorumctl(&["import", &path.display().to_string()])?;
        let output = stderr_text(&refused);
        ensure!(refused.status.code() == Some(3) && output.contains(reason), "{reason}: {refused:?}");
        ensure!(client.get("torn/0")?.is_none(), "{reason}: nothing was imported");
    }
    // What editors and Git do to a file is no damage.
    let crlf = export.replace('\n', "\r\n");
    let utf_16 = format!("\u{feff}{crlf}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        format!("\u{feff}{crlf}\r\n"),
        crlf,
        export.replace('\n', "\r"),
        format!("\n{}", export.replace('\n', " \n\n")),
        export.trim_end().to_owned(),
    ];
    for text in texts.map(String::into_bytes).into_iter().chain([utf_16]) {
        let path = dir.path().join("file");
        fs::write(&path, &text)?;
        let imported = member.run_kvorumctl(&["import", &path.display().to_string()])?;
        ensure!(imported.status.success() && client.get("torn/0")?.is_some(), "{text:?}: {imported:?}");
        client.delete("torn/0")?;
    }
    member.mark_passed()
}

#[test]
fn edited_export_is_refused_until_suggested_flag_is_given() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let client = member.client()?;
    for key in ["app/changed", "app/kept", "app/removed", "other"] {
        client.put(key, "old")?;
    }
    let export = stdout_text(&member.run_kvorumctl(&["export", "--prefix", "app/"])?);
    let [head, changed, kept, _, end] = export.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("{export}")
    };
    let changed = changed.replace("old", "new");
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("file").display().to_string();
    let import = |lines: &[&str], flags: &[&str]| {
        fs::write(&path, lines.join("\n"))?;
        member.run_kvorumctl(&[&["import", "--delete", &path], flags].concat())
    };
    let edited = [head, &changed, "", kept, end, r#"{"key": "app/added", "value": "1"}"#];
    let refused = import(&edited, &[])?;
    ensure!(
        refused.status.code() == Some(3) && stderr_text(&refused).contains("add --skip-hash-check"),
        "{refused:?}"
    );
    for (lines, reason) in [
        ([head, &changed, kept, ""], "its last line is missing"),
        ([head, &changed, &changed, end], "lines 2 and 3 have the same key"),
        ([r#"{"kvorumExport":1}"#, &changed, kept, end], "line 1: the prefix is missing"),
        ([head, &changed, r#"{"key":"app/n","value":1}"#, end], "line 3: the value must be a string"),
        ([head, &changed, r#"{"key":"app/n","value":"","valueBase64":"/w=="}"#, end], "remove one"),
    ] {
        let refused = import(&lines, &["--skip-hash-check"])?;
        ensure!(
            refused.status.code() == Some(3) && stderr_text(&refused).contains(reason),
            "{reason}: {refused:?}"
        );
    }

    let done = import(&edited, &["--skip-hash-check"])?;
    ensure!(stdout_text(&done) == "1 created, 1 updated, 1 deleted, 1 unchanged\n", "{done:?}");
    let all = stdout_text(&member.run_kvorumctl(&["get", "", "--prefix"])?);
    ensure!(all == "app/added\n1\napp/changed\nnew\napp/kept\nold\nother\nold\n", "{all}");
    member.mark_passed()
}
