//! The names, selectors, values and monitoring objects that the chart renders, alone and as a subchart.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::{CORE, Release, STATEFUL_SET, items, parse_objects, text, with_release};
use crate::kubernetes::{ensure_refused, stdout_of};

/// Checks that the alert for a lost majority fires with two of three members down, and not with one.
fn check_majority_alert(release: &Release, job: &str, relabelings: &Value) -> anyhow::Result<()> {
    let drops_pod = items(relabelings).any(|step| step["action"] == "labeldrop" && step["regex"] == "pod");
    let case = |down: usize, firing: usize| {
        let series = (0..3).map(|at| {
            // The operator gives each target this label.
            let pod = if drops_pod { String::new() } else { format!(r#",pod="kv-{at}""#) };
            let values = if at < down { "0x10" } else { "1x10" };
            json!({"series": format!(r#"up{{job="{job}",instance="kv-{at}"{pod}}}"#), "values": values})
        });
        let expr = r#"count(ALERTS{alertname="etcdInsufficientMembers"}) or vector(0)"#;
        json!({
            "interval": "1m",
            "input_series": series.collect::<Vec<_>>(),
            "promql_expr_test": [{"expr": expr, "eval_time": "5m", "exp_samples": [{"labels": "{}", "value": firing}]}],
        })
    };
    let cases = json!({"rule_files": ["rules.json"], "tests": [case(1, 0), case(2, 1)]});
    fs::write(release.dir.join("cases.json"), cases.to_string())?;
    stdout_of(Command::new("promtool").current_dir(&release.dir).args(["test", "rules", "cases.json"]))
        .map(drop)
}

fn check_monitoring(release: &Release) -> anyhow::Result<()> {
    let flags = "--show-only=templates/monitoring.yaml \
                 --set=fullnameOverride=kv,monitoring.alerts=true,monitoring.serviceMonitor=true,monitoring.dashboard=true";
    let objects = release.template(&format!("kv chart {flags}"))?;
    release.helm("package chart --version=1.0.0")?;
    ensure!(release.template(&format!("kv kvorum-1.0.0.tgz {flags}"))? == objects, "the package differs");
    let find = |kind: &str, name: &str| {
        objects.iter().find(|one| one["kind"] == kind && one["metadata"]["name"] == name).context("an object")
    };
    let rules = find("PrometheusRule", "kv")?["spec"].to_string();
    let relabelings = &find("ServiceMonitor", "kv")?["spec"]["endpoints"][0]["relabelings"];
    let job = text(&relabelings[0]["replacement"]);
    ensure!(rules.contains(job) && !rules.contains(".*etcd.*"), "the alerts are not those of {job}");
    fs::write(release.dir.join("rules.json"), rules)?;
    check_majority_alert(release, job, relabelings)?;
    let dashboard = release.create(&format!("{CORE}/configmaps"), find("ConfigMap", "kv-dashboard")?)?;
    ensure!(serde_json::from_str::<Value>(text(&dashboard["data"]["kvorum.json"]))?["panels"].is_array());
    Ok(())
}

fn check_release_names(release: &Release) -> anyhow::Result<()> {
    for name in ["a".repeat(46).as_str(), "kv.prod", "1kv"] {
        ensure_refused(release.helm(&format!("install {name} chart")), "set fullnameOverride")?;
    }
    // YAML reads `no` as a boolean.
    for name in ["a".repeat(45).as_str(), "no"] {
        release.helm(&format!("install {name} chart --set=restore.enabled=true,backup.location=s3://b/p"))?;
    }
    release.helm("install short chart --set-string=fullnameOverride=no,nameOverride=no")?;
    Ok(())
}

fn check_restore_job_names(release: &Release) -> anyhow::Result<()> {
    let name = |values: &str| {
        let flags = "--show-only=templates/restore.yaml --set=restore.enabled=true,backup.location=s3://b/p";
        let job = release
            .template(&format!("kv chart {flags},{values}"))?
            .into_iter()
            .find(|one| one["kind"] == "Job");
        anyhow::Ok(job.context("a job")?["metadata"]["name"].take())
    };
    let first = name("image.tag=a")?;
    ensure!(name("image.tag=a")? == first);
    ensure!(
        name("image.tag=b")? != first && name("image.tag=a,restore.extraArgs={--mark-compacted}")? != first
    );
    Ok(())
}

fn check_held_level(release: &Release) -> anyhow::Result<()> {
    for (values, expected) in [("replicas=3", None), ("maxLevel=null", None), ("maxLevel=6", Some("6"))] {
        let objects = release.template(&format!("kv chart --set={values}"))?;
        let set = objects.iter().find(|one| one["kind"] == "StatefulSet").context("a StatefulSet")?;
        let found = items(&set["spec"]["template"]["spec"]["containers"][0]["env"])
            .find(|one| one["name"] == "ETCD_MAX_LEVEL");
        ensure!(found.map(|one| text(&one["value"])) == expected, "{values}: {found:?}");
        let restore =
            "--show-only=templates/restore.yaml --set=restore.enabled=true,backup.location=s3://b/p";
        let jobs = serde_json::to_string(&release.template(&format!("kv chart {restore},{values}"))?)?;
        ensure!(jobs.split_once("--max-level=").map(|(_, rest)| &rest[..1]) == expected, "{values}: {jobs}");
    }
    Ok(())
}

fn check_compaction(release: &Release) -> anyhow::Result<()> {
    let flags = |words: &str| {
        let objects = release.template(&format!("kv chart {words}"))?;
        let set = objects.iter().find(|one| one["kind"] == "StatefulSet").context("a StatefulSet")?;
        let all = items(&set["spec"]["template"]["spec"]["containers"][0]["args"]).map(text);
        anyhow::Ok(
            all.filter_map(|flag| flag.strip_prefix("--auto-compaction-")).collect::<Vec<_>>().join(" "),
        )
    };
    // Helm reads a number in a file as a float.
    let revisions = json!({"compaction": {"mode": "revision", "retention": 10_000_000}});
    fs::write(release.dir.join("revisions.json"), revisions.to_string())?;
    for (words, expected) in [
        ("--set=replicas=3", ""),
        // As after `--reuse-values` from a chart without this value.
        ("--set=compaction=null", ""),
        ("--set=compaction.retention=1h", "mode=periodic retention=1h"),
        ("--set=compaction.retention=1h,compaction.mode=null", "mode=periodic retention=1h"),
        ("--values=revisions.json", "mode=revision retention=10000000"),
        ("--set=compaction.atQuota=true", "at-quota"),
        ("--set=compaction.atQuota=true,compaction.retention=1h", "mode=periodic retention=1h at-quota"),
    ] {
        let found = flags(words)?;
        ensure!(found == expected, "{words}: {found}");
    }
    ensure_refused(flags("--set-string=compaction.atQuota=false"), "compaction/atQuota")?;
    ensure_refused(flags("--set=compaction.mode=hourly"), "compaction/mode")?;
    ensure_refused(flags("--set=compaction.retension=1h"), "retension")?;
    ensure_refused(flags("--set=backup.recipient=age1"), "recipient")
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn chart_renders_valid_names_flags_and_monitoring() -> anyhow::Result<()> {
    with_release(|release| {
        check_monitoring(release)?;
        check_release_names(release)?;
        check_restore_job_names(release)?;
        check_held_level(release)?;
        check_compaction(release)
    })
}

/// The file with root's password that the stored release gives its members. It must be in the mount of root's secret.
fn root_password_file(release: &Release, values: &str) -> anyhow::Result<String> {
    const NAME: &str = "ETCD_INITIAL_ROOT_PASSWORD_FILE";
    release.helm(&format!("upgrade --install prod chart --values=values.json --no-hooks --set={values}"))?;
    let spec = release.member_spec()?;
    let member = &spec["containers"][0];
    if !items(&member["env"]).any(|one| one["valueFrom"]["configMapKeyRef"]["key"] == NAME) {
        return Ok(String::new());
    }
    let volume = items(&spec["volumes"]).find(|one| one["secret"]["secretName"] == "admin");
    let name = &volume.context("a volume")?["name"];
    let mount = items(&member["volumeMounts"]).find(|one| one["name"] == *name).context("a mount")?;
    let file = text(&release.object(&format!("{CORE}/configmaps/kv"))?["data"][NAME]).to_owned();
    ensure!(file.is_empty() || file == format!("{}/password", text(&mount["mountPath"])), "{file}");
    Ok(file)
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn new_cluster_with_root_secret_requires_authentication_from_its_start() -> anyhow::Result<()> {
    const USERS: &str = "auth.rootSecret=admin";
    with_release(|release| {
        for (values, is_required) in [
            (USERS, true),
            (USERS, true),
            ("replicas=3", false),
            // The cluster may be open, and its rollout must not wait for the job, even if it is repeated after a failure.
            (USERS, false),
            (USERS, false),
        ] {
            let file = root_password_file(release, values)?;
            ensure!(file.is_empty() != is_required, "{values}: {file:?}");
        }
        Ok(())
    })
}

/// The hook that gives the members root's password file, if the last upgrade has one.
fn auth_enabled_hook(release: &Release) -> anyhow::Result<Option<Value>> {
    let hooks = parse_objects(&release.helm("get hooks prod")?)?;
    let find = |name| hooks.iter().find(|hook| hook["metadata"]["name"] == name);
    let weight = |hook: &Value| text(&hook["metadata"]["annotations"]["helm.sh/hook-weight"]).parse::<u8>();
    if let Some((job, hook)) = find("kv-users").zip(find("kv-auth-enabled")) {
        ensure!(weight(job)? < weight(hook)?, "it does not wait for the job: {hook}");
    }
    Ok(find("kv-auth-enabled").cloned())
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn root_secret_of_an_upgrade_requires_authentication_after_its_job() -> anyhow::Result<()> {
    with_release(|release| {
        root_password_file(release, "replicas=3")?;
        ensure!(auth_enabled_hook(release)?.is_none());

        root_password_file(release, "auth.rootSecret=admin")?;
        let hook = auth_enabled_hook(release)?.context("no hook")?;
        let spec = release.member_spec()?;
        let variable = items(&spec["containers"][0]["env"])
            .find(|one| one["name"] == "KVORUM_DEFAULT_INITIAL_ROOT_PASSWORD_FILE");
        let source = &variable.context("no variable")?["valueFrom"]["configMapKeyRef"];
        ensure!(source["name"] == hook["metadata"]["name"] && source["optional"] == true, "{source}");
        ensure!(hook["data"][text(&source["key"])] == "/etc/kvorum/root/password", "{hook}");

        release.create(&format!("{CORE}/configmaps"), &hook)?;
        root_password_file(release, "auth.rootSecret=admin")?;
        ensure!(auth_enabled_hook(release)?.is_none(), "a member could start while it is replaced");
        root_password_file(release, "replicas=3")?;
        ensure!(auth_enabled_hook(release)?.context("the setting stays")?["data"]["file"] == "");
        Ok(())
    })
}

/// Makes a parent with `helm create`, and with this chart as `kvorum` and as `app`.
fn create_parent(release: &Release, values: &Value) -> anyhow::Result<()> {
    release.helm("create kvorum-app")?;
    release.helm("package chart --version=1.0.0 --destination=kvorum-app/charts")?;
    let append = |file: &str, more: &Value| {
        let path = release.dir.join("kvorum-app").join(file);
        anyhow::Ok(fs::write(&path, fs::read_to_string(&path)? + &serde_norway::to_string(more)?)?)
    };
    let dependency = |alias| json!({"name": "kvorum", "version": "1.0.0", "alias": alias});
    append("Chart.yaml", &json!({"dependencies": [dependency("kvorum"), dependency("app")]}))?;
    append("values.yaml", values)
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn subcharts_share_no_name_or_selector() -> anyhow::Result<()> {
    with_release(|release| {
        let values =
            json!({"auth": {"rootSecret": "root"}, "monitoring": {"alerts": true, "dashboard": true}});
        create_parent(release, &json!({"kvorum": values, "app": values}))?;
        // The second contains the names of all three charts.
        for name in ["web", "kvorum-app"] {
            let objects = release.template(&format!("{name} kvorum-app"))?;
            let mut names = BTreeSet::new();
            for object in &objects {
                let (kind, name) = (text(&object["kind"]), text(&object["metadata"]["name"]));
                ensure!(names.insert((kind, name)), "there are two of {kind} {name}");
                let selector = &object["spec"]["selector"];
                let Some(labels) = selector.get("matchLabels").unwrap_or(selector).as_object() else {
                    continue;
                };
                let selected = objects.iter().filter(|other| {
                    labels
                        .iter()
                        .all(|(key, value)| other["spec"]["template"]["metadata"]["labels"][key] == *value)
                });
                ensure!(selected.count() == 1, "{kind} {name} does not select the pods of one object");
            }
        }
        Ok(())
    })
}

/// The pod templates of the members and of both kinds of job, with values below `prefix`.
fn pod_templates(release: &Release, words: &str, prefix: &str) -> anyhow::Result<Vec<Value>> {
    let mut objects = release.template(&format!("{words} --set={prefix}auth.rootSecret=root"))?;
    let restore = format!("{prefix}restore.enabled=true,{prefix}backup.location=s3://b/p");
    objects.extend(release.template(&format!("{words} --set={restore}"))?);
    let pods = objects.iter().map(|object| object["spec"]["template"].clone());
    Ok(pods.filter(|pod| pod["spec"]["enableServiceLinks"] == false).collect())
}

/// A quota refuses a pod if one container lacks a request.
#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn every_container_has_requests() -> anyhow::Result<()> {
    with_release(|release| {
        let pods = pod_templates(release, "kv chart", "")?;
        ensure!(pods.len() == 6);
        for spec in pods.iter().map(|pod| &pod["spec"]) {
            for container in items(&spec["initContainers"]).chain(items(&spec["containers"])) {
                let requests = &container["resources"]["requests"];
                ensure!(requests["cpu"].is_string() && requests["memory"].is_string(), "{container}");
            }
        }
        Ok(())
    })
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn parent_values_reach_every_pod() -> anyhow::Result<()> {
    with_release(|release| {
        let own = json!({
            "image": {"repository": "old.test:5000/team/kvorum", "tag": "1", "pullSecrets": [{"name": "own"}]},
            "podLabels": {"team": "a"},
            "podAnnotations": {"note": "b"},
            "priorityClassName": "high",
            "podSecurityContext": {"runAsUser": "", "runAsGroup": "", "fsGroup": ""},
        });
        let global =
            json!({"imageRegistry": "new.test", "imagePullSecrets": ["all"], "storageClass": "fast"});
        create_parent(release, &json!({"global": global, "kvorum": own, "app": own}))?;
        let pods = pod_templates(release, "web kvorum-app", "app.")?;
        ensure!(pods.len() == 8);
        for pod in &pods {
            let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
            ensure!(metadata["labels"]["team"] == "a" && metadata["annotations"]["note"] == "b", "{pod}");
            ensure!(spec["priorityClassName"] == "high");
            ensure!(spec["containers"][0]["image"] == "new.test/team/kvorum:1");
            ensure!(spec["imagePullSecrets"] == json!([{"name": "own"}, {"name": "all"}]));
            let context = &spec["securityContext"];
            ensure!(context["runAsNonRoot"] == true);
            ensure!(["runAsUser", "runAsGroup", "fsGroup"].iter().all(|field| context[field].is_null()));
        }
        release.helm("install web kvorum-app --set=app.fullnameOverride=kv")?;
        ensure!(
            release.object(STATEFUL_SET)?["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"]
                == "fast"
        );
        ensure_refused(release.upgrade(r"podLabels.app\.kubernetes\.io/name=x"), "they select the members")
    })
}

#[test]
#[ignore = "make test-interop: needs Helm and kube-apiserver"]
fn setting_that_a_rollback_has_left_is_emptied_until_the_next_job() -> anyhow::Result<()> {
    with_release(|release| {
        root_password_file(release, "replicas=3")?;
        root_password_file(release, "auth.rootSecret=admin")?;
        release.create(&format!("{CORE}/configmaps"), &auth_enabled_hook(release)?.context("no hook")?)?;
        release.helm("rollback prod")?;

        root_password_file(release, "auth.rootSecret=admin")?;
        let hooks = parse_objects(&release.helm("get hooks prod")?)?;
        let mut files: Vec<_> = hooks
            .iter()
            .filter(|hook| hook["metadata"]["name"] == "kv-auth-enabled")
            .map(|hook| (text(&hook["metadata"]["annotations"]["helm.sh/hook"]), text(&hook["data"]["file"])))
            .collect();
        files.sort_unstable();
        assert_eq!(files, [("post-install,post-upgrade", "/etc/kvorum/root/password"), ("pre-upgrade", "")]);
        Ok(())
    })
}
