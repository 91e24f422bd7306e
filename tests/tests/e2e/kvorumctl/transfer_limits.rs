//! Whatever a member has accepted can be listed, exported, imported and migrated: the deepest v2 key, and the largest value.

use anyhow::Context as _;

use super::TestMember;
use super::import_rules::{check_script, start_with, v2_client};

#[test]
fn deepest_v2_key_is_listed_exported_imported_and_migrated() -> anyhow::Result<()> {
    let (member, dir) = (TestMember::start()?, tempfile::tempdir()?);
    let script = r"deep=$(printf '/d%.0s' {1..256}); v2 set $deep 1; v2 set /other 1
        is 257 wc -l < <(v2 ls -r /); v2 ls -r / | grep -Fx $deep
        ctl export keys.jsonl; ctl snapshot save backup.db; v2 -o json ls -r / > dump.json
        for source in keys.jsonl backup.db dump.json; do
          v2 rm -r /d
          is '256 created, 0 updated, 0 deleted, 1 unchanged' ctl import --delete $source; is 1 v2 get $deep
        done
        refused truncated ctl import <(head -c 50000 dump.json)
        ctl migrate --prefix=/v2/ | grep 'verified 2 keys'; is 1 ctl get /v2$deep --print-value-only

        refused 'limits of a v2 path' ctl import --api v2 --dest-prefix /a/b/ keys.jsonl > report
        grep '2 too large' report; is 1 v2 get /a/b/other";
    check_script(&member, &format!("cd {}\n{script}", dir.path().display()))?;
    member.mark_passed()
}

/// Writes ever smaller values, until the member accepts one.
fn write_largest(bytes_max: usize, mut is_accepted: impl FnMut(&str) -> bool) -> anyhow::Result<()> {
    let found = (bytes_max - 100..=bytes_max).rev().find(|bytes| is_accepted(&"x".repeat(*bytes)));
    found.map(drop).context("no value is accepted")
}

/// A member in which both APIs have the largest value at `/app/large`, and a small one after it.
fn member_with_largest_values(flags: &[&str]) -> anyhow::Result<TestMember> {
    let member = start_with(&[&["--max-request-bytes=4096"], flags].concat())?;
    let (v3, mut v2) = (member.client()?, v2_client(&member));
    write_largest(4096, |value| v3.put("/app/large", value).is_ok())?;
    write_largest(4096, |value| {
        v2.request("PUT", "/app/large", &[("value", value)]).is_ok_and(|reply| reply.status == 201)
    })?;
    check_script(&member, "ctl put /app/small 1; v2 set /app/small 1")?;
    Ok(member)
}

#[test]
fn largest_values_come_back_in_both_apis() -> anyhow::Result<()> {
    for flags in [&[][..], &["--v2-bridge-prefix=/v2/"]] {
        let member = member_with_largest_values(flags)?;
        check_script(
            &member,
            r#"ctl export keys.jsonl; values() { ctl get /app/large; v2 get /app/large; }; before=$(values)
            ctl del /app/large; v2 rm /app/large
            ctl import keys.jsonl | grep '^2 created'; is "$before" values
            ctl put /app/large other; v2 set /app/large other
            ctl import keys.jsonl | grep '^0 created, 2 updated'; is "$before" values

            longer=/$(printf 'p%.0s' {1..100})
            refused "$longer/large\": it is too large" ctl import --prefix /app/ --dest-prefix $longer/ keys.jsonl > report
            grep '2 too large' report; is 1 ctl get $longer/small --print-value-only; is 1 v2 get $longer/small"#,
        )?;
        member.mark_passed()?;
    }
    Ok(())
}

#[test]
fn migrate_copies_the_largest_value_and_names_one_that_cannot_fit() -> anyhow::Result<()> {
    let member = member_with_largest_values(&[])?;
    check_script(
        &member,
        r#"ctl migrate --prefix=/v2/ | grep 'verified 2 keys'
        longer=/$(printf 'p%.0s' {1..100})
        refused "too large: $longer/app/large" ctl migrate --prefix=$longer/; is 1 ctl get $longer/app/small --print-value-only"#,
    )?;
    member.mark_passed()
}

#[test]
fn import_is_not_bound_by_the_default_limit_of_the_client() -> anyhow::Result<()> {
    let member = start_with(&["--max-request-bytes=4000000"])?;
    check_script(
        &member,
        r"head -c 3000000 /dev/zero | ctl --max-request-bytes=4000000 put large; ctl export keys.jsonl; ctl del large
        is '1 created, 0 updated, 0 deleted, 0 unchanged' ctl --command-timeout=1m import keys.jsonl",
    )?;
    member.mark_passed()
}
