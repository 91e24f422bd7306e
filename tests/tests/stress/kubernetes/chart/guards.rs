//! The upgrades that the chart refuses because they would lose data or split the cluster, and what a failed one leaves behind.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{CORE, Release, items, text, with_release};
use crate::kubernetes::ensure_refused;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

fn config_map(release: &Release) -> anyhow::Result<Value> {
    Ok(release.object(&format!("{CORE}/configmaps/kv"))?["data"].take())
}

#[test]
#[ignore = "make test-full PART=kubernetes: needs Helm"]
fn chart_shrinks_only_by_removed_members() -> anyhow::Result<()> {
    with_release(|release| {
        release.upgrade("replicas=5")?;
        (0..5).try_for_each(|at| release.create_pod(at))?;
        ensure_refused(release.upgrade("replicas=2"), "replicas")?;
        // What allowed the first step does not allow the second.
        for at in [4, 3] {
            let shrink = || release.helm(&format!("upgrade prod chart --reuse-values --set=replicas={at}"));
            ensure_refused(shrink(), &format!("kv-{at} is still a member"))?;
            release.set_ready(at, "False")?;
            ensure_refused(shrink(), &format!("kv-{at} still has a volume"))?;
            release.delete(&format!("persistentvolumeclaims/data-kv-{at}"))?;
            shrink()?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "make test-full PART=kubernetes: needs Helm"]
fn chart_refuses_flags_that_split_the_cluster() -> anyhow::Result<()> {
    with_release(|release| {
        for (values, expected) in [
            ("extraArgs={--force-new-cluster}", "use forceNewClusterOn"),
            ("extraArgs={-force-new-cluster=1}", "use forceNewClusterOn"),
            ("extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER", "use forceNewClusterOn"),
            ("extraEnv[0].name=KVORUM_DEFAULT_FORCE_NEW_CLUSTER", "use forceNewClusterOn"),
            ("extraEnv[0].name=ETCD_INITIAL_CLUSTER", "the chart sets --initial-cluster"),
            ("extraArgs={--auto-rejoin=false}", "the chart sets --auto-rejoin"),
            ("forceNewClusterOn=kv-3", "must be a member's name"),
            ("forceNewClusterOn=kv-0,restore.enabled=true", "excludes restore.enabled"),
        ] {
            ensure_refused(release.upgrade(values), expected)?;
        }
        release.upgrade("extraArgs={--initial-cluster-state=existing,--log-outputs,name}").map(drop)
    })
}

/// A restore in a new Kubernetes cluster gets claims, which stay, and the next one does not inherit its target.
#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn restore_creates_claims_and_refuses_an_old_target() -> anyhow::Result<()> {
    with_release(check_repeated_restores)
}

fn check_repeated_restores(release: &Release) -> anyhow::Result<()> {
    let upgrade = |values: &str| release.helm(&format!("upgrade prod chart --reuse-values --set={values}"));
    release.upgrade("restore.enabled=true,restore.extraArgs={--to-revision=7}")?;
    upgrade("restore.enabled=false")?;
    for at in 0..3 {
        let claim = release.object(&format!("{CORE}/persistentvolumeclaims/data-kv-{at}"))?;
        ensure!(
            claim["metadata"]["deletionTimestamp"].is_null() && claim["spec"]["resources"].is_object(),
            "{claim}"
        );
    }
    ensure_refused(upgrade("restore.enabled=true"), "the target of an earlier restore (--to-revision=7)")?;
    upgrade("restore.enabled=true,restore.extraArgs={--to-revision=9}").map(drop)
}

/// Without server-side apply, as in Helm 3, an upgrade does not remove what a failed one has added.
#[test]
#[ignore = "make test-full PART=kubernetes: needs Helm"]
fn upgrade_overrides_what_a_failed_one_has_set() -> anyhow::Result<()> {
    with_release(|release| {
        let words = "upgrade --install prod chart --values=values.json --server-side=false";
        // No pod ever becomes ready.
        let fail_with = |values: &str| {
            let result = release.helm(&format!("{words} --set={values} --wait --wait-for-jobs --timeout=3s"));
            ensure_refused(result, "UPGRADE FAILED")?;
            config_map(release)
        };
        release.helm(words)?;
        let original = config_map(release)?;
        ensure!(fail_with("forceNewClusterOn=kv-1")?["ETCD_FORCE_NEW_CLUSTER"] == "true");
        release.helm(words)?;
        ensure!(config_map(release)? == original);

        let first = fail_with("restore.enabled=true")?["CURRENT_JOB"].take();
        ensure!(
            fail_with("restore.enabled=true")?["CURRENT_JOB"] == first,
            "a repeated command starts other jobs"
        );
        let jobs = release.object(JOBS)?;
        let name = text(&items(&jobs["items"]).next().context("a job")?["metadata"]["name"]);
        let running =
            |count: u32| json!({"active": count, "ready": count, "startTime": "2020-01-01T00:00:00Z"});
        release.set_status(&format!("{JOBS}/{name}"), running(1))?;
        ensure_refused(release.helm(words), &format!("the job {name} is still restoring"))?;
        release.set_status(&format!("{JOBS}/{name}"), running(0))?;
        release.helm(words)?;
        ensure!(config_map(release)? == original);
        ensure!(
            fail_with("restore.enabled=true")?["CURRENT_JOB"] != first,
            "a later restore takes the old jobs"
        );
        Ok(())
    })
}

#[test]
#[ignore = "make test-full PART=kubernetes: needs Helm"]
fn open_prefixes_must_name_the_bridged_keys() -> anyhow::Result<()> {
    with_release(|release| {
        let words = "upgrade --install prod chart --values=values.json --dry-run=server";
        let bridge = "auth.rootSecret=root,extraArgs={--enable-v2=true,--v2-bridge-prefix=/v2/}";
        let dry_run = |prefix: &str| {
            release.helm(&format!("{words} --set={bridge},auth.v2AnonymousPrefixes={{{prefix}}}"))
        };
        ensure_refused(dry_run("/coreos.com/network"), "it must name the bridged keys")?;
        ensure!(dry_run("/v2/coreos.com/network")?.contains("v2-anonymous"));
        Ok(())
    })
}
