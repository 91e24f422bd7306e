//! What `import` does with each kind of key and of dump: v2, the bridge, leases, users, and other clients.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use ::tests::cluster::{ClusterConfig, LinkState};
use ::tests::etcdctl::kvorumctl_command;
use ::tests::v2::V2Client;
use ::tests::{Cluster, ServerBinary, repository_root};
use anyhow::{Context as _, ensure};

use super::slips::run_script;
use super::{TIMEOUT, TestMember, stderr_text, stdout_text};

/// `is TEXT COMMAND…` expects the command to print that text, and `refused TEXT COMMAND…` expects an error that contains it.
const CHECKS: &str = r#"exec 9>&2; BASH_XTRACEFD=9; set -eux
is() { local printed; printed=$("${@:2}"); test "$printed" = "$1"; }
refused() { if "${@:2}" 2> error; then return 1; fi; grep -F -- "$1" error || { cat error >&2; return 1; }; }
"#;

pub(super) fn check_script(member: &TestMember, script: &str) -> anyhow::Result<()> {
    let output = run_script(member, &format!("{CHECKS}{script}"))?;
    ensure!(output.status.success(), "{}", stderr_text(&output));
    Ok(())
}

pub(super) fn start_with(flags: &[&str]) -> anyhow::Result<TestMember> {
    Ok(TestMember(Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(flags))?))
}

pub(super) fn v2_client(member: &TestMember) -> V2Client {
    V2Client::new(&[member.member().address()], TIMEOUT)
}

#[test]
fn prefix_comes_back_in_both_apis_and_a_repeat_writes_nothing() -> anyhow::Result<()> {
    // The batches are larger than these limits.
    let member = start_with(&["--max-txn-ops=8", "--max-request-bytes=4096"])?;
    for number in 0..150 {
        member.client()?.put(&format!("/app/many/{number}"), &"x".repeat(1000))?;
    }
    check_script(
        &member,
        r#"ctl put /app/a 1; v2 set /app/_hidden/x 'a&b+c%;ä'; v2 mkdir /app/empty; v2 set /apple 1
        v2 mk --in-order /app/jobs first; v2 mk --in-order /app/jobs second
        ctl snapshot save backup.db; ctl export --prefix /app/ before.jsonl; head -1 before.jsonl | grep '"kvorumExport":2'
        ctl export --from backup.db --prefix /app/ | sed '1d;$d' | cmp - <(sed '1d;$d' before.jsonl)
        refused --from ctl export backup.db
        ctl del --prefix /app/; v2 rm -r /app; v2 set /apple 2
        ctl import --prefix /app/ --dry-run backup.db | grep -Fx '+ v2 "/app/_hidden/x"'
        is '158 created, 0 updated, 0 deleted, 0 unchanged' ctl import --prefix /app/ - < <(cat backup.db)
        is 'a&b+c%;ä' v2 get /app/_hidden/x; is 2 v2 get /apple
        ctl export --prefix /app/ | grep '"path"' | cmp - <(grep '"path"' before.jsonl)
        ctl export after.jsonl
        is '0 created, 0 updated, 0 deleted, 158 unchanged' ctl import --delete before.jsonl
        ctl export | cmp - after.jsonl

        ctl put /app/a $'\e[2J'; v2 set /app/_new 1
        is '~ "/app/a" = "1" (now "\x1b[2J")
- v2 "/app/_new" (now "1")
dry run: 0 created, 1 updated, 1 deleted, 157 unchanged' ctl import --dry-run --show-values --delete before.jsonl
        ctl import --dry-run -w json before.jsonl | grep -F '"changes":[{"action":"update","api":"v3","key":"/app/a"}]}'
        ctl import --prefix /app --delete backup.db; is 1 v2 get /apple; refused 'not found' v2 get /app/_new

        v2 rmdir /app/empty; v2 set /app/empty file
        refused 'add --delete' ctl import before.jsonl; is file v2 get /app/empty
        is '1 created, 0 updated, 1 deleted, 157 unchanged' ctl import --delete before.jsonl"#,
    )?;
    let mut client = v2_client(&member);
    let jobs = client.request("GET", "/app/jobs?sorted=true", &[])?.body["node"]["nodes"].clone();
    ensure!(
        jobs[0]["value"] == "first" && jobs[0]["createdIndex"].as_u64() < jobs[1]["createdIndex"].as_u64(),
        "{jobs}"
    );
    member.mark_passed()
}

#[test]
fn keys_with_a_lease_or_ttl_come_back_only_on_request() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    check_script(
        &member,
        r"grant() { ctl lease grant 600 | cut -d ' ' -f 2; }; running=$(grant); ended=$(grant)
        ctl put --lease $running /running 1; ctl put --lease $ended /ended 1; ctl put /taken 1; ctl put --lease $running /freed 1
        v2 set /lock 1 --ttl 600; v2 mkdir /session --ttl 600; v2 set /session/a 1
        ctl export keys.jsonl
        ctl del /running; ctl lease revoke $ended; ctl put --lease $running /taken 2; ctl put /freed 2; ctl put --lease $running /new 1
        v2 rm /lock; v2 rm -r /session; v2 set /dir/new 1 --ttl 600
        refused 'still differ' ctl import --delete keys.jsonl > report
        grep -x '0 created, 0 updated, 0 deleted, 0 unchanged, 9 skipped for a lease or TTL' report
        is 3 grep -c 'had none in the source' error
        refused 'still differ' ctl import --delete --with-leases keys.jsonl > report
        grep -x '4 created, 0 updated, 0 deleted, 0 unchanged, 5 skipped for a lease or TTL' report
        is '' ctl get /ended; is 1 v2 get /session/a; is 1 v2 get /dir/new
        ctl lease revoke $running; is /freed ctl get --prefix / --keys-only",
    )?;
    for path in ["/lock", "/session"] {
        let node = v2_client(&member).request("GET", path, &[])?;
        ensure!(node.node("ttl").as_i64().is_some_and(|ttl| (400..=601).contains(&ttl)), "{node:?}");
    }
    member.mark_passed()
}

#[test]
fn import_fails_only_for_a_lease_or_ttl_that_the_source_lacks() -> anyhow::Result<()> {
    for flags in [&[][..], &["--v2-bridge-prefix=/v2/"]] {
        let member = start_with(flags)?;
        check_script(
            &member,
            r"lease=$(ctl lease grant 600 | cut -d ' ' -f 2)
            plain() { ctl put $1 $2; }; leased() { ctl put --lease $lease $1 $2; }; remove() { ctl del $1; }
            check() {
              plain /config good; leased /lock one; ctl export keys.jsonl
              leased /lock two; leased /extra 1; ctl import --dry-run keys.jsonl; ctl import keys.jsonl
              refused /extra ctl import --delete keys.jsonl; remove /extra
              for value in bad good; do leased /config $value; refused /config ctl import keys.jsonl; done
              refused 'still differ' ctl import --dry-run keys.jsonl > report; grep 'config.*had none in the source' report
              remove /config; ctl import --delete keys.jsonl
            }
            check
            plain() { v2 set $1 $2; }; leased() { v2 set $1 $2 --ttl 600; }; remove() { v2 rm $1; }
            check",
        )?;
        member.mark_passed()?;
    }
    Ok(())
}

#[test]
fn writes_of_other_clients_during_an_import_are_kept() -> anyhow::Result<()> {
    check_writes_of_other_clients(false)
}

#[test]
fn writes_of_other_clients_are_kept_after_a_compaction() -> anyhow::Result<()> {
    check_writes_of_other_clients(true)
}

fn check_writes_of_other_clients(compacts: bool) -> anyhow::Result<()> {
    let member = TestMember::start()?;
    let (v3, mut v2) = (member.client()?, v2_client(&member));
    let mut write = |keys: &[&str], value: &str| {
        keys.iter()
            .try_for_each(|key| v3.put(key, value).and(v2.request("PUT", key, &[("value", value)])).map(drop))
    };
    write(&["/deleted", "/quiet", "/written"], "saved")?;
    let export = stdout_text(&member.run_kvorumctl(&["export"])?);
    write(&["/deleted", "/quiet", "/written"], "wrong")?;

    let mut command = kvorumctl_command()?;
    command.args(["--endpoints", &member.url(), "import", "--delete", "-"]);
    let mut import = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut input = import.stdin.take().context("it was piped")?;
    // That is more than a pipe holds, so the import has begun when it is written.
    input.write_all(format!("{export}{}", "\n".repeat(1 << 20)).as_bytes())?;
    write(&["/new", "/written"], "meanwhile")?;
    let revision = v3.delete("/deleted").and_then(|_| v3.put("/new", "meanwhile"))?;
    v2.request("DELETE", "/deleted", &[])?;
    if compacts {
        v3.compact(revision)?;
    }
    drop(input);
    let done = import.wait_with_output()?;
    ensure!(
        stdout_text(&done) == "0 created, 2 updated, 0 deleted, 0 unchanged, 6 changed meanwhile\n",
        "{done:?}"
    );
    ensure!(done.status.success() && v3.get("/deleted")?.is_none());
    ensure!(v2.request("GET", "/deleted", &[])?.body["errorCode"] == 100);
    for (key, value) in [("/new", "meanwhile"), ("/quiet", "saved"), ("/written", "meanwhile")] {
        ensure!(
            v3.get(key)?.as_deref() == Some(value) && v2.request("GET", key, &[])?.node("value") == value,
            "{key}"
        );
    }
    member.mark_passed()
}

#[test]
fn delete_goes_on_after_a_compaction() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    // The keys fill three pages. The loop ends with the script, which removes its directory.
    check_script(
        &member,
        r#"ctl export --prefix /app/ empty.jsonl
        { head -1 empty.jsonl; seq -f '{"key":"/app/%g","value":"1"}' 4500; echo '{"end":true}'; } | ctl import --skip-hash-check -
        compact() { ctl compact "$(ctl put /other 1 -w json | grep -o '"revision":[0-9]*' | cut -d : -f 2)"; }
        { while test -e empty.jsonl && ! test -e finished; do compact; done; } > /dev/null 2>&1 9>&1 &
        is '0 created, 0 updated, 4500 deleted, 0 unchanged' ctl import --delete --prefix /app/ empty.jsonl
        touch finished; wait"#,
    )?;
    member.mark_passed()
}

#[test]
fn member_that_lags_does_not_report_deleted_keys_as_unchanged() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 3).with_links())?;
    let leader = cluster.wait_leader()?;
    let (client, late) = (cluster.member(leader).client()?, cluster.other_members(leader)[0]);
    let file = cluster.dir().join("keys.jsonl").display().to_string();
    let endpoint = format!("--endpoints={}", cluster.member(late).setup.client_url());
    let run = |words: &[&str]| -> anyhow::Result<_> {
        Ok(kvorumctl_command()?.args([endpoint.as_str(), "--command-timeout=30s"]).args(words).output()?)
    };
    client.put("/a", "1")?;
    ensure!(run(&["export", "--api=v3", &file])?.status.success());
    cluster.links().set_link_state(leader, late, LinkState::Slow(Duration::from_millis(300)));
    client.delete("/a")?;
    let done = run(&["import", "--api=v3", &file])?;
    ensure!(stdout_text(&done) == "1 created, 0 updated, 0 deleted, 0 unchanged\n", "{done:?}");
    cluster.mark_passed()
}

#[test]
fn dump_of_v3_deletes_only_where_it_is_complete() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    check_script(
        &member,
        r#"ctl put /a/1 one; ctl put /a/2 ''; ctl put /b/1 other; v2 set /a/v2 1
        dump() { ctl get --prefix /a/ -w json "$@"; }; dump > dump.json; dump --limit 1 > page.json
        refused --keys-only ctl import <(dump --keys-only)
        refused --count-only ctl import <(echo '{"header":{},"count":2}')
        refused 'only a part' ctl import --delete --prefix /a/ page.json
        refused 'needs --prefix' ctl import --delete dump.json
        refused 'lists only' ctl import --delete --prefix /b/ dump.json
        refused 'no field' ctl import <(ctl del --prefix /a/ -w json)
        refused truncated ctl import <(head -c -9 dump.json)
        refused 'import reads' ctl import <(echo key=value)
        refused --to-time ctl import --to-time 2027-01-05T09:00:00Z dump.json
        is '' ctl get --prefix /a/; ctl put /a/3 later
        is '2 created, 0 updated, 1 deleted, 0 unchanged' ctl import --delete --prefix / dump.json
        is other ctl get /b/1 --print-value-only; is 1 v2 get /a/v2
        pretty() { printf '\xef\xbb\xbf'; sed 's/[{,]/&\r\n  /g' dump.json; }
        is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import <(pretty)
        is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import <(printf '\xff\xfe'; tr -d '\n' < dump.json | sed 's/./&\x00/g')"#,
    )?;
    member.mark_passed()
}

#[test]
fn dump_of_a_narrower_prefix_spares_the_keys_beside_it() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    check_script(
        &member,
        r"for key in db1 db2 web mail; do ctl put svc/$key 1; done
        ctl get --prefix svc/db -w json > two.json; ctl get svc/db1 -w json > one.json; ctl put svc/db10 later
        is '0 created, 0 updated, 0 deleted, 1 unchanged' ctl import --delete --prefix svc/ one.json 2> notes
        grep 'spares 4 keys' notes
        is '0 created, 0 updated, 0 deleted, 1 unchanged' ctl import --delete --prefix svc/db1 one.json
        is '0 created, 0 updated, 1 deleted, 2 unchanged' ctl import --delete --prefix svc/ two.json 2> notes
        grep 'spares 2 keys.*An export or a snapshot' notes
        for key in web mail; do is 1 ctl get svc/$key --print-value-only; done; is '' ctl get svc/db10",
    )?;
    member.mark_passed()
}

#[test]
fn empty_prefix_is_refused() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    check_script(
        &member,
        r"ctl put a 1; ctl put b 1; refused '--prefix is empty' ctl import --rev=2 --delete --prefix=
        is 1 ctl get b --print-value-only",
    )?;
    member.mark_passed()
}

#[test]
fn indented_export_reads_like_a_clean_one_and_compressed_file_gets_advice() -> anyhow::Result<()> {
    let (member, dir) = (TestMember::start()?, tempfile::tempdir()?);
    check_script(&member, r#"ctl put a $'<ä>\n}\n"'; v2 set /dir/b 1"#)?;
    let mut indented = Vec::new();
    for line in stdout_text(&member.run_kvorumctl(&["export"])?).lines() {
        writeln!(indented, "{:#}", serde_json::from_str::<serde_json::Value>(line)?)?;
    }
    fs::write(dir.path().join("indented"), indented)?;
    let script = r#"ctl del a; is '1 created, 0 updated, 0 deleted, 2 unchanged' ctl import $file
        refused --skip-hash-check ctl import <(sed 's/"1"/"2"/' $file); refused truncated ctl import <(sed '$d' $file)
        ctl snapshot save - | gzip > backup.db.gz; refused 'Unpack a compressed file' ctl import backup.db.gz"#;
    check_script(&member, &format!("file={}/indented\n{script}", dir.path().display()))?;
    member.mark_passed()
}

#[test]
fn v2_value_that_is_not_utf_8_is_compared_exactly() -> anyhow::Result<()> {
    let (member, dir) = (TestMember::start()?, tempfile::tempdir()?);
    let mut client = v2_client(&member);
    let run = |script: &str| check_script(&member, &format!("files={}\n{script}", dir.path().display()));
    client.request("PUT", "/c/bytes", &[("value", "caf%E9")])?;
    fs::write(dir.path().join("dump"), client.request("GET", "/c?recursive=true", &[])?.body.to_string())?;
    let unchanged = r#"is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import $files/dump 2> notes
        grep -F 'U+FFFD in "/c/bytes"' notes
        is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import $files/backup.db"#;
    run(&format!("ctl snapshot save $files/backup.db\n{unchanged}"))?;
    // A read shows no difference.
    client.request("PUT", "/c/bytes", &[("value", "caf%E8")])?;
    run(
        r"is 'dry run: 0 created, 1 updated, 0 deleted, 1 unchanged' tail -1 <(ctl import --dry-run $files/backup.db)
        is '0 created, 1 updated, 0 deleted, 1 unchanged' ctl import $files/backup.db",
    )?;
    run(unchanged)?;
    member.mark_passed()
}

#[test]
fn dump_of_v2_deletes_nothing_that_it_cannot_show() -> anyhow::Result<()> {
    let (member, dir) = (TestMember::start()?, tempfile::tempdir()?);
    check_script(&member, "for key in /a/x /a/_hidden /a/sub/y /b; do v2 set $key 1; done")?;
    for (name, path) in [
        ("all", "/a?recursive=true"),
        ("level", "/a"),
        ("page", "/a?limit=1"),
        ("last", "/a?hidden=true&after=/a/sub"),
        ("hidden", "/a?recursive=true&hidden=true"),
        ("error", "/none"),
    ] {
        fs::write(dir.path().join(name), v2_client(&member).request("GET", path, &[])?.body.to_string())?;
    }
    let script = r"v2 rm /a/x; v2 set /a/new/z 1; v2 set /a/new/_kept 1; v2 set /a/sub/new 1; ctl put /a/v3 1
        refused 'Key not found' ctl import $dumps/error
        refused 'only a part' ctl import --delete $dumps/page; refused 'only a part' ctl import --delete $dumps/last
        is '1 created, 0 updated, 1 deleted, 2 unchanged' ctl import --delete $dumps/level; is 1 v2 get /a/sub/y
        is '0 created, 0 updated, 1 deleted, 4 unchanged' ctl import --delete $dumps/all
        for key in /a/x /a/_hidden /a/new/_kept /b; do is 1 v2 get $key; done; is 1 ctl get /a/v3 --print-value-only
        is '0 created, 0 updated, 2 deleted, 5 unchanged' ctl import --delete $dumps/hidden";
    check_script(&member, &format!("dumps={}\n{script}", dir.path().display()))?;
    member.mark_passed()
}

#[test]
fn prefix_of_v2_selects_the_keys_of_the_bridge() -> anyhow::Result<()> {
    let member = start_with(&["--v2-bridge-prefix=/v2/"])?;
    check_script(
        &member,
        r#"v2 set /app/a 1; v2 mkdir /app/session --ttl 600; v2 set /app/session/x 1; v2 set /other 1
        revision=$(ctl put /app/v3 1 -w json | grep -o '"revision":[0-9]*' | cut -d : -f 2)
        ctl snapshot save backup.db; ctl export --prefix /app/ keys.jsonl
        for source in backup.db keys.jsonl --rev=$revision; do
          v2 rm -r /app; v2 set /app/new 1; v2 set /other 2
          is '1 created, 0 updated, 1 deleted, 1 unchanged, 2 skipped for a lease or TTL' ctl import --prefix /app/ --delete $source
          is 1 v2 get /app/a; is 2 v2 get /other
        done
        ctl import --prefix /app/ --with-leases backup.db; v2 -o json get /app/session/x | grep '"ttl"'"#,
    )?;
    member.mark_passed()
}

#[test]
fn export_of_format_2_opens_and_needs_v2_only_for_its_nodes() -> anyhow::Result<()> {
    let fixture = repository_root().join("tests/fixtures/export-2.jsonl");
    let file = format!("file={}\n", fixture.display());
    let (plain, bridged) = (TestMember::start()?, start_with(&["--v2-bridge-prefix=/v2/"])?);
    for member in [plain, bridged] {
        let script = r"is '7 created, 0 updated, 0 deleted, 0 unchanged, 1 skipped for a lease or TTL' ctl import --delete $file 2> notes
            grep 'A new job sorts before them' notes; is hidden v2 get /app/_h; is job v2 get /app/jobs/00000000000000004711
            ctl import --with-leases $file | grep '^1 created'; is v3 ctl get /app/a --print-value-only";
        check_script(&member, &format!("{file}{script}"))?;
        member.mark_passed()?;
    }
    let member = start_with(&["--enable-v2=false"])?;
    let script = r#"refused --api=v3 ctl import $file; is '' ctl get /app/a
        ctl import --api v3 $file; ctl export keys.jsonl; head -1 keys.jsonl | grep '"kvorumExport":1'; ctl import --delete keys.jsonl"#;
    check_script(&member, &format!("{file}{script}"))?;
    member.mark_passed()
}

#[test]
fn value_that_v2_cannot_send_is_exported_only_from_a_backup() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    v2_client(&member).request("PUT", "/bytes", &[("value", "%FF")])?;
    check_script(
        &member,
        r#"refused 'not UTF-8' ctl export keys.jsonl; refused 'no history' ctl import --api v2 --rev 1
        ctl snapshot save - | ctl export --from - keys.jsonl; v2 rm /bytes; ctl import keys.jsonl
        ctl snapshot save - | ctl export --from - | grep -F '{"path":"/bytes","valueBase64":"/w=="}'"#,
    )?;
    member.mark_passed()
}

#[test]
fn import_logs_in_to_both_apis() -> anyhow::Result<()> {
    let member = TestMember::start()?;
    check_script(
        &member,
        r"ctl put app/a 1; v2 set /app/b 1; ctl export all.jsonl
        ctl user add root:pw; ctl user add app:pw; ctl role add app; ctl role grant-permission app readwrite app/ --prefix
        ctl user grant-role app app; ctl del app/a; v2 rm /app/b; ctl auth enable
        refused --v2-user ctl --user app:pw import all.jsonl; is '' ctl --user app:pw get app/a
        is '2 created, 0 updated, 0 deleted, 1 unchanged' ctl --user root:pw import all.jsonl
        ctl --user app:pw export --prefix app/ app.jsonl 2> notes; grep 'v2 keys are left out' notes
        is '0 created, 0 updated, 0 deleted, 1 unchanged' ctl --user app:pw import --delete app.jsonl
        is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import --api v2 --v2-user root:pw all.jsonl",
    )?;
    member.mark_passed()
}
