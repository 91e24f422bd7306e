//! `import` and `export` with the v2 bridge: the tree that it has replaced, v2's events, dumps of v3, and TTLs.

use anyhow::ensure;

use super::TestMember;
use super::import_rules::{check_script, start_with, v2_client};

const BRIDGE: &str = "--v2-bridge-prefix=/v2/";

#[test]
fn tree_that_the_bridge_has_replaced_is_imported_only_on_request() -> anyhow::Result<()> {
    let (mut member, dir) = (TestMember::start()?, tempfile::tempdir()?);
    let enter = format!("cd {}\n", dir.path().display());
    let before = "v2 set /app/a old; ctl snapshot save before.db; ctl migrate --prefix=/v2/";
    check_script(&member, &format!("{enter}{before}"))?;
    member.0.member_mut(0).setup.flags.push(BRIDGE.to_owned());
    member.0.member_mut(0).terminate()?;
    member.0.restart(0)?;
    member.0.wait_ready()?;
    let script = r"v2 set /app/a new; v2 set /app/b new; v2 set /later/a new; ctl snapshot save after.db
        for flags in --prefix=/app/ '--api=v2 --prefix=/app/' '--api=v2 --prefix=/later/'; do
          ctl export --from after.db $flags old.jsonl 2> notes; grep -- --v2-bridge-prefix notes
          refused 'bridge has replaced' ctl import --delete $flags old.jsonl
        done
        ctl export --from after.db --prefix /later/ | ctl import --delete - 2> notes; grep 'lacks the keys' notes
        refused 'bridge has replaced' ctl import --prefix /app/ before.db
        refused differs ctl import --v2-bridge-prefix /other/ after.db
        for key in /app/a /app/b /later/a; do is new v2 get $key; done

        ctl export --from after.db --prefix /app/ --v2-bridge-prefix /v2/ live.jsonl
        for source in live.jsonl after.db; do
          v2 rm /app/a
          is '1 created, 0 updated, 0 deleted, 1 unchanged' ctl import --delete --prefix /app/ $source; is new v2 get /app/a
        done
        ctl import --delete --prefix /app/ --v2-bridge-prefix '' before.db
        is old v2 get /app/a; refused 'not found' v2 get /app/b; is new v2 get /later/a";
    check_script(&member, &format!("{enter}{script}"))?;
    member.mark_passed()
}

#[test]
fn each_bridged_key_gets_its_own_event_and_jobs_keep_their_order() -> anyhow::Result<()> {
    let member = start_with(&[BRIDGE])?;
    let (v3, mut v2) = (member.client()?, v2_client(&member));
    for number in 0..250 {
        v2.request("POST", "/app/jobs", &[("value", "job")])?;
        v3.put(&format!("/v2/app/files/{number}"), "file")?;
    }
    for flags in ["--prefix=/app/", "--api=v3 --prefix=/v2/app/"] {
        let script =
            format!("ctl export {flags} keys.jsonl; ctl del --prefix /v2/; ctl import {flags} keys.jsonl");
        check_script(&member, &script)?;
        let revisions = |prefix| -> anyhow::Result<Vec<i64>> {
            Ok(v3.get_prefix(prefix)?.kvs.iter().map(|pair| pair.mod_revision).collect())
        };
        ensure!(revisions("/v2/app/jobs/")?.is_sorted(), "{flags}");
        ensure!(std::collections::BTreeSet::from_iter(revisions("/v2/app/")?).len() == 500, "{flags}");
    }
    member.mark_passed()
}

#[test]
fn dump_of_v3_spares_the_bridge_unless_it_shows_its_keys() -> anyhow::Result<()> {
    let member = start_with(&[BRIDGE])?;
    check_script(
        &member,
        r"ctl put /app/a 1; ctl put /app2/b 1; v2 set /app/x 1; ctl get --prefix /app -w json > dump.json
        for flags in --prefix=/app --prefix=/ '--api=v3 --prefix=/'; do
          is '0 created, 0 updated, 0 deleted, 2 unchanged' ctl import --delete $flags dump.json
        done
        refused 'lists only' ctl import --delete --api v2 --prefix /app dump.json; is 1 v2 get /app/x
        v2 set /app/z 1; ctl get --prefix /v2/app/ -w json > dump.json; v2 set /app/y 1
        is '0 created, 0 updated, 1 deleted, 2 unchanged' ctl import --delete --prefix /app/ dump.json",
    )?;
    member.mark_passed()
}

#[test]
fn bridged_keys_keep_the_ttl_of_a_directory_above_the_prefix() -> anyhow::Result<()> {
    let member = start_with(&[BRIDGE])?;
    check_script(
        &member,
        r#"v2 mkdir /session --ttl 600; v2 set /session/d/x 1; v2 set /lock 1 --ttl 600
        lease=$(ctl lease grant 600 | cut -d ' ' -f 2)
        revision=$(ctl put --lease $lease /v2/leader 1 -w json | grep -o '"revision":[0-9]*' | cut -d : -f 2)
        ctl snapshot save backup.db; ctl export all.jsonl; ctl export --prefix /session/d/ live.jsonl
        ctl export --from backup.db --v2-bridge-prefix /v2/ --prefix /session/d/ saved.jsonl
        v2 rm -r /session; v2 rm /lock; ctl lease revoke $lease
        skipped='0 created, 0 updated, 0 deleted, 0 unchanged, 1 skipped for a lease or TTL'
        for source in backup.db live.jsonl saved.jsonl --rev=$revision; do
          is "$skipped" ctl import --prefix /session/d/ $source
          is "$skipped" ctl import --api v3 --prefix /v2/session/d/ $source
        done
        for source in live.jsonl saved.jsonl; do
          ctl import --with-leases $source; v2 -o json get /session/d/x | grep '"ttl"'; v2 rm -r /session
        done
        ctl import --with-leases all.jsonl; v2 -o json get /lock | grep '"ttl"'; is '' ctl get /v2/leader"#,
    )?;
    member.mark_passed()
}

#[test]
fn root_of_v2_exports_and_imports_all_keys_while_only_v2_has_users() -> anyhow::Result<()> {
    let member = start_with(&[BRIDGE])?;
    check_script(
        &member,
        r"ctl put plain 1; v2 set /app/a 1; v2 set /lock 1 --ttl 600
        v2 user add app:secret; v2 user add root:secret; v2 auth enable
        for flags in '' --user=root:wrong --user=app:secret --v2-user=app:secret; do
          refused 'permission denied' ctl export $flags; refused 'permission denied' ctl export --api=v3 $flags
        done
        refused 'permission denied' ctl --user=app:secret put /v2/app/a 2
        for flags in --user=root:secret --v2-user=root:secret '--user=other:pw --v2-user=root:secret'; do
          ctl export $flags keys.jsonl; ctl del plain; ctl --user=root:secret del --prefix /v2/
          is '3 created, 0 updated, 0 deleted, 0 unchanged' ctl import --with-leases --delete $flags keys.jsonl
          is 1 v2 -u root:secret get /app/a
        done",
    )?;
    member.mark_passed()
}

#[test]
fn migrate_leaves_the_keys_of_its_own_bridge_alone() -> anyhow::Result<()> {
    let member = start_with(&[BRIDGE])?;
    check_script(
        &member,
        r"v2 set /app/a 1; ctl migrate --prefix=/v2/ --delete | grep 'verified 1 keys'
        ctl put /v2/no//path 1
        for prefix in /v2/ /; do refused 'its own source' ctl migrate --prefix=$prefix --delete; done
        is 1 ctl get /v2/no//path --print-value-only; is 1 v2 get /app/a
        ctl migrate --prefix=/copy/ --delete | grep 'verified 1 keys'",
    )?;
    member.mark_passed()
}
