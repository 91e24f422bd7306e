//! One member continues after the others have lost their volumes, with `kvorum recover` and with `forceNewClusterOn`, and no
//! member founds a cluster by accident.

use ::tests::revision_clock::{self, ensure_jumped};
use anyhow::{Context as _, ensure};
use serde_json::json;

use super::guide;
use super::node::Node;
use super::release::{Release, UPGRADE};
use crate::kubernetes::ensure_refused;

#[test]
#[ignore = "make test-full PART=kubelet: needs a kubelet, root and cgroup v1"]
fn survivor_continues_alone_and_the_others_join_it_needs_root() -> anyhow::Result<()> {
    Node::with(|node| {
        Release::with(node, |release| {
            release.install(&json!({}), "")?;
            release.wait_for_members(3)?;
            release.kvorumctl("put app/key kept")?;
            release.ensure_keys(2, &["app/key"])?;
            check_recoveries(release)?;
            check_forced_start(release)?;
            check_start_needs_member_list(release)
        })
    })
}

/// Two pods lose their volumes twice. The third time, they cannot be scheduled, and return with their data afterwards.
fn check_recoveries(release: &Release) -> anyhow::Result<()> {
    let [recover, rejoin] = guide::blocks("A majority of the volumes is lost")?;
    for returns in [false, false, true] {
        if returns {
            release
                .run("kubectl cordon $(kubectl get nodes -o name); kubectl delete pod kvorum-0 kvorum-1")?;
        } else {
            release.lose_volumes(&[0, 1])?;
            release.wait_for("kubectl logs kvorum-0", "has data, but no leader")?;
            release.wait_for("kubectl logs kvorum-2", "this member has no quorum")?;
        }
        let since = revision_clock::now();
        let printed = release.run(&recover)?;
        let (_, rest) =
            printed.split_once("The cluster is recovered, and serves at revision ").context("no recovery")?;
        ensure_jumped(rest.split('.').next().unwrap_or_default().parse::<u64>()?, since)?;
        if returns {
            release.run("kubectl uncordon $(kubectl get nodes -o name)")?;
            for pod in ["kvorum-0", "kvorum-1"] {
                release.wait_for(&format!("kubectl logs {pod}"), "this member is fenced")?;
                release.run(&rejoin.replace("kvorum-0", pod))?;
            }
        }
        release.wait_for_members(3)?;
        (0..3).try_for_each(|member| release.ensure_keys(member, &["app/key"]))?;
    }
    Ok(())
}

fn check_forced_start(release: &Release) -> anyhow::Result<()> {
    let [force, rejoin] = guide::blocks("Force a new cluster in the Helm chart")?;
    release.lose_volumes(&[0, 1])?;
    release.wait_for("kubectl logs kvorum-0", "has data, but no leader")?;
    release.wait_for("kubectl logs kvorum-2 --since=10s", "broadcasting vote request")?;

    release.run(&force)?;
    release.wait_for_members(1)?;
    release.ensure_keys(2, &["app/key"])?;
    // It starts with the flag again, as when the value is forgotten.
    release.run("kubectl delete pod kvorum-2")?;
    release.wait_for_members(1)?;
    release.ensure_keys(2, &["app/key"])?;

    let too_early = release.run(&format!("{UPGRADE} --set forceNewClusterOn="));
    ensure_refused(too_early, "kvorum-0 may have data of the old cluster")?;
    // The survivor's container may restart before its pod is replaced, and must then not force a new cluster again.
    let source = r#"kubectl get pod kvorum-2 -o json |
        jq -r '.spec.containers[0].env[] | select(.name == "ETCD_FORCE_NEW_CLUSTER").valueFrom.configMapKeyRef.key'"#;
    let value =
        format!("kubectl get configmap kvorum -o 'jsonpath={{.data.{}}}'", release.run(source)?.trim());
    ensure!(release.run(&value)? == "true");
    release.run(&rejoin)?;
    ensure!(release.run(&value)? == "false");
    release.wait_for_members(3)?;
    (0..3).try_for_each(|member| release.ensure_keys(member, &["app/key"]))
}

/// Without the list, a member with an empty volume would found a cluster of its own.
fn check_start_needs_member_list(release: &Release) -> anyhow::Result<()> {
    release.run(r#"kubectl patch configmap kvorum -p '{"data": {"ETCD_INITIAL_CLUSTER": null}}'"#)?;
    release.run("kubectl delete pod kvorum-0")?;
    let reason = "kubectl get pod kvorum-0 -o 'jsonpath={..waiting.message}'";
    release.wait_for(reason, "couldn't find key ETCD_INITIAL_CLUSTER").map(drop)
}
