//! The Helm chart against a real kube-apiserver. In place of a kubelet, the test runs the commands of the stored objects as
//! processes, each member in a network namespace of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ::tests::etcdctl::kvorumctl_path;
use ::tests::node::cache_dir;
use ::tests::{ServerBinary, StandaloneServer, free_port, repository_root, until};
use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{KillOnDrop, TIMEOUT, curl, get_with_retry, start_api_server_with_flags};

const MEMBERS_MAX: usize = 5;
const CORE: &str = "/api/v1/namespaces/default";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const STATEFUL_SET: &str = "/apis/apps/v1/namespaces/default/statefulsets/kv";
const OWN_SECRETS: &str = "tls.serverSecret=server,tls.peerSecret=peer,tls.clientSecret=client";

fn stdout_of(command: &mut Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = command.output()?;
    ensure!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    Ok(String::from_utf8(stdout)?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn ensure_refused(result: anyhow::Result<String>, expected: &str) -> anyhow::Result<()> {
    let error = result.err().with_context(|| format!("no refusal with {expected:?}"))?.to_string();
    // The error starts with the command, which may have the same words.
    ensure!(error.rsplit("Error").next().is_some_and(|why| why.contains(expected)), "{expected:?}: {error}");
    Ok(())
}

/// A namespace for each member, and one with the bridge between them, in which the jobs and clients run.
struct Network(String);

impl Network {
    fn create() -> anyhow::Result<Self> {
        let network = Self(format!("kvorum-chart-{}", std::process::id()));
        let ip = |words: String| stdout_of(Command::new("ip").args(words.split(' ')));
        let hub = network.name(None);
        ip(format!("netns add {hub}"))?;
        ip(format!("-n {hub} link add hub up type bridge"))?;
        ip(format!("-n {hub} address add 10.9.0.100/24 dev hub"))?;
        for at in 0..MEMBERS_MAX {
            let own = network.name(Some(at));
            ip(format!("netns add {own}"))?;
            ip(format!("-n {hub} link add pod{at} up master hub type veth peer name eth0 netns {own}"))?;
            ip(format!("-n {own} address add 10.9.0.{}/24 dev eth0", at + 1))?;
            ip(format!("-n {own} link set eth0 up"))?;
            ip(format!("-n {own} link set lo up"))?;
        }
        Ok(network)
    }

    fn name(&self, member: Option<usize>) -> String {
        format!("{}-{}", self.0, member.map_or("hub".to_owned(), |at| at.to_string()))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for member in (0..MEMBERS_MAX).map(Some).chain([None]) {
            drop(Command::new("ip").args(["netns", "delete", &self.name(member)]).output());
        }
    }
}

struct Release {
    dir: PathBuf,
    port: u16,
    network: Network,
}

impl Release {
    fn helm(&self, words: &str) -> anyhow::Result<String> {
        let mut command = Command::new(cache_dir()?.join("kubernetes/bin/helm"));
        command.env_clear().env("HOME", &self.dir).current_dir(&self.dir).args(words.split(' '));
        command.args(["--kube-token=secret", "--kube-insecure-skip-tls-verify"]);
        stdout_of(command.arg(format!("--kube-apiserver=https://127.0.0.1:{}", self.port)))
    }

    /// Without a controller, no job ever ends, so the values must not have `auth`: Helm would wait for its hook.
    fn upgrade(&self, values: &str) -> anyhow::Result<String> {
        self.helm(&format!("upgrade --install prod chart --values=values.json --set={values}"))
    }

    fn template(&self, words: &str) -> anyhow::Result<Vec<Value>> {
        let all = self.helm(&format!("template {words}"))?;
        Ok(serde_norway::Deserializer::from_str(&all).map(Value::deserialize).collect::<Result<_, _>>()?)
    }

    fn create_users_job(&self) -> anyhow::Result<Value> {
        let words = "prod chart --values=values.json,auth.json --show-only=templates/users.yaml";
        self.create(JOBS, &self.template(words)?[0])
    }

    fn delete(&self, path: &str) -> anyhow::Result<()> {
        stdout_of(curl(self.port, &format!("{CORE}/{path}")).arg("-XDELETE")).map(drop)
    }

    /// Creates a member's claim and pod, as the StatefulSet's controller would.
    fn create_pod(&self, at: usize) -> anyhow::Result<()> {
        let claim = format!("data-kv-{at}");
        let mut template = self.object(STATEFUL_SET)?["spec"]["volumeClaimTemplates"][0].take();
        template["metadata"]["name"] = json!(claim);
        self.create(&format!("{CORE}/persistentvolumeclaims"), &template)?;
        let mut spec = self.member_spec()?;
        let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": claim}});
        spec["volumes"].as_array_mut().context("the volumes")?.push(volume);
        self.create(
            &format!("{CORE}/pods"),
            &json!({"metadata": {"name": format!("kv-{at}")}, "spec": spec}),
        )?;
        self.set_ready(at, "True")
    }

    fn set_ready(&self, at: usize, status: &str) -> anyhow::Result<()> {
        let path = format!("{CORE}/pods/kv-{at}/status");
        let mut pod = self.object(&path)?;
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": status}]);
        stdout_of(curl(self.port, &path).args(["-XPUT", "-d", &pod.to_string()])).map(drop)
    }

    /// The secrets for the server, the peers and the clients.
    fn certificates(&self) -> anyhow::Result<[BTreeMap<String, String>; 3]> {
        let secret = |purpose| self.secret(&json!(format!("kv-{purpose}-tls")));
        Ok([secret("server")?, secret("peer")?, secret("client")?])
    }

    /// Checks that a client with `ca` accepts the stored server certificate for this name or address.
    fn verify_server(&self, ca: &str, host: &str) -> anyhow::Result<()> {
        fs::write(self.dir.join("ca.crt"), ca)?;
        fs::write(self.dir.join("server.crt"), &self.secret(&json!("kv-server-tls"))?["tls.crt"])?;
        let option = if host.parse::<IpAddr>().is_ok() { "-verify_ip" } else { "-verify_hostname" };
        let words = ["verify", "-CAfile", "ca.crt", option, host, "server.crt"];
        stdout_of(Command::new("openssl").current_dir(&self.dir).args(words)).map(drop)
    }

    fn object(&self, path: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&stdout_of(&mut curl(self.port, path))?)?)
    }

    fn create(&self, path: &str, object: &Value) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&stdout_of(curl(self.port, path).args(["-d", &object.to_string()]))?)?)
    }

    fn member_spec(&self) -> anyhow::Result<Value> {
        Ok(self.object(STATEFUL_SET)?["spec"]["template"]["spec"].take())
    }

    fn secret(&self, name: &Value) -> anyhow::Result<BTreeMap<String, String>> {
        let data = BTreeMap::<String, String>::deserialize(
            &self.object(&format!("{CORE}/secrets/{}", text(name)))?["data"],
        )?;
        data.into_iter().map(|(key, value)| Ok((key, String::from_utf8(STANDARD.decode(value)?)?))).collect()
    }

    /// The directory of a volume. Without a definition, it is the claim of a member.
    fn volume(&self, pod: &Value, name: &Value, member: &str) -> anyhow::Result<PathBuf> {
        let volume = items(&pod["volumes"]).find(|volume| volume["name"] == *name).unwrap_or(&Value::Null);
        let (secret, claim) =
            (&volume["secret"]["secretName"], &volume["persistentVolumeClaim"]["claimName"]);
        let own = format!("{}-{member}", text(name));
        let dir = self.dir.join(secret.as_str().or(claim.as_str()).unwrap_or(&own));
        fs::create_dir_all(&dir)?;
        for (file, content) in
            secret.is_string().then(|| self.secret(secret)).transpose()?.unwrap_or_default()
        {
            if !dir.join(&file).exists() {
                fs::write(dir.join(file), content)?;
            }
        }
        Ok(dir)
    }

    /// What a kubelet would run for a container.
    fn command(&self, pod: &Value, container: &Value, member: Option<usize>) -> anyhow::Result<Command> {
        let name = format!("kv-{}", member.unwrap_or_default());
        let mut variables = BTreeMap::new();
        for variable in items(&container["env"]) {
            let (from, secret) = (&variable["valueFrom"], &variable["valueFrom"]["secretKeyRef"]);
            let map = &from["configMapKeyRef"];
            let value = match secret["key"].as_str() {
                Some(key) => self.secret(&secret["name"])?.remove(key).context("the key of a secret")?,
                None if map.is_object() => {
                    let stored = self.object(&format!("{CORE}/configmaps/{}", text(&map["name"])))?;
                    match stored["data"][text(&map["key"])].as_str() {
                        Some(value) => value.to_owned(),
                        None if map["optional"] == true => continue,
                        None => anyhow::bail!("the config map lacks {}", map["key"]),
                    }
                }
                None if from["fieldRef"]["fieldPath"] == "metadata.name" => name.clone(),
                None => text(&variable["value"]).to_owned(),
            };
            variables.insert(text(&variable["name"]).to_owned(), value);
        }
        let mut replacements: Vec<_> =
            variables.iter().map(|(name, value)| (format!("$({name})"), value.clone())).collect();
        replacements
            .push(("/usr/local/bin/".to_owned(), kvorumctl_path()?.with_file_name("").display().to_string()));
        for mount in items(&container["volumeMounts"]) {
            let dir = self.volume(pod, &mount["name"], &name)?;
            replacements.push((text(&mount["mountPath"]).to_owned(), dir.display().to_string()));
        }
        let expand =
            |word: &str| replacements.iter().fold(word.to_owned(), |word, (old, new)| word.replace(old, new));
        let mut command = Command::new("ip");
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin").current_dir(&self.dir);
        // `ip` gives the command mounts of its own.
        command.args([
            "netns",
            "exec",
            &self.network.name(member),
            "sh",
            "-c",
            "mount --bind hosts /etc/hosts && exec \"$@\"",
            "-",
        ]);
        command.args(
            items(&container["command"]).chain(items(&container["args"])).map(|word| expand(text(word))),
        );
        command.envs(variables.iter().map(|(name, value)| (name, expand(value))));
        Ok(command)
    }

    fn start_member(&self, at: usize) -> anyhow::Result<KillOnDrop> {
        let pod = self.member_spec()?;
        let log = File::options().create(true).append(true).open(self.dir.join(format!("kv-{at}.log")))?;
        Ok(KillOnDrop(
            self.command(&pod, &pod["containers"][0], Some(at))?
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()?,
        ))
    }

    fn run_job(&self, job: &Value) -> anyhow::Result<()> {
        let pod = &job["spec"]["template"]["spec"];
        let mut containers = items(&pod["initContainers"]).chain(items(&pod["containers"]));
        containers.try_for_each(|container| stdout_of(&mut self.command(pod, container, None)?).map(drop))
    }

    /// Runs kvorumctl as the last step of the job for users does.
    fn kvorumctl(&self, users_job: &Value, words: &[&str]) -> anyhow::Result<String> {
        let pod = &users_job["spec"]["template"]["spec"];
        let mut container = pod["containers"][0].clone();
        container["args"] = json!(words);
        stdout_of(&mut self.command(pod, &container, None)?)
    }

    /// Waits until the readiness probes of this many members pass.
    fn wait_ready(&self, count: usize) -> anyhow::Result<()> {
        let path = self.member_spec()?["containers"][0]["readinessProbe"]["httpGet"]["path"].take();
        for at in 1..=count {
            let mut probe = Command::new("ip");
            probe.args([
                "netns",
                "exec",
                &self.network.name(None),
                "curl",
                "-fs",
                "-m",
                "10",
                "--noproxy",
                "*",
            ]);
            probe.arg(format!("http://10.9.0.{at}:2381{}", text(&path)));
            until(TIMEOUT, || stdout_of(&mut probe).ok())
                .with_context(|| format!("member {at} is not ready"))?;
        }
        Ok(())
    }
}

fn prepare(dir: &Path, port: u16) -> anyhow::Result<Release> {
    let release = Release { dir: dir.to_owned(), port, network: Network::create()? };
    std::os::unix::fs::symlink(repository_root().join("docker/helm/kvorum"), dir.join("chart"))?;
    let mut hosts = "10.9.0.1 kv-client.default.svc\n".to_owned();
    (0..MEMBERS_MAX).try_for_each(|at| writeln!(hosts, "10.9.0.{} kv-{at}.kv.default.svc", at + 1))?;
    fs::write(dir.join("hosts"), hosts)?;
    let values = json!({
        "fullnameOverride": "kv",
        "backup": {"location": dir.join("backups"), "caSecret": "kv-client-tls"},
        "audit": {"enabled": true},
        "extraArgs": ["--bcrypt-cost=4"],
    });
    fs::write(dir.join("values.json"), values.to_string())?;
    let ana = json!({"name": "ana", "secret": "ana", "prefix": "app/", "access": "readwrite"});
    fs::write(dir.join("auth.json"), json!({"auth": {"rootSecret": "root", "users": [ana]}}).to_string())?;
    get_with_retry(port, CORE)?;
    release.create(&format!("{CORE}/serviceaccounts"), &json!({"metadata": {"name": "default"}}))?;
    for name in ["root", "ana"] {
        let secret =
            json!({"metadata": {"name": name}, "stringData": {"password": format!("{name}'s: word")}});
        release.create(&format!("{CORE}/secrets"), &secret)?;
    }
    Ok(release)
}

/// Runs a test beside a kube-apiserver of its own. The directory stays if the test fails.
fn with_release(test: impl FnOnce(&Release) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let (dir, port) = (tempfile::Builder::new().prefix("kvorum-chart-").tempdir()?.keep(), free_port()?);
    eprintln!("data and logs are in {}", dir.display());
    let store = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let api_server = start_api_server_with_flags(&dir, &store.url(), &[], port)?;
    test(&prepare(&dir, port)?)?;
    drop(api_server);
    Ok(fs::remove_dir_all(dir)?)
}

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

/// A restore in a new Kubernetes cluster gets claims, which stay, and the next one does not inherit its target.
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

#[test]
#[ignore = "make test-interop: needs Helm, kube-apiserver and root"]
fn chart_renders_valid_names_and_monitoring_needs_root() -> anyhow::Result<()> {
    with_release(|release| {
        check_monitoring(release)?;
        check_release_names(release)?;
        check_restore_job_names(release)?;
        check_repeated_restores(release)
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
#[ignore = "make test-interop: needs Helm, kube-apiserver and root"]
fn subcharts_share_no_name_or_selector_needs_root() -> anyhow::Result<()> {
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
#[ignore = "make test-interop: needs Helm, kube-apiserver and root"]
fn every_container_has_requests_needs_root() -> anyhow::Result<()> {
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
#[ignore = "make test-interop: needs Helm, kube-apiserver and root"]
fn parent_values_reach_every_pod_needs_root() -> anyhow::Result<()> {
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
#[ignore = "make test-full: needs Helm"]
fn member_does_not_start_without_its_list() -> anyhow::Result<()> {
    with_release(|release| {
        release.upgrade("replicas=3")?;
        release.delete("configmaps/kv")?;
        release.create(&format!("{CORE}/configmaps"), &json!({"metadata": {"name": "kv"}}))?;
        ensure_refused(release.start_member(0).map(|_| String::new()), "lacks \"ETCD_INITIAL_CLUSTER\"")
    })
}

#[test]
#[ignore = "make test-full: needs Helm"]
fn chart_reissues_certificates_or_refuses_the_upgrade() -> anyhow::Result<()> {
    with_release(|release| {
        release.upgrade("replicas=3")?;
        release.create_pod(0)?;
        let [server, peer, client] = release.certificates()?;
        let ca = &client["ca.crt"];
        for host in ["kv-client.default.svc", "kv-0.kv.default.svc", "kv-0.kv.default.svc.cluster.local"] {
            release.verify_server(ca, host)?;
        }

        release.upgrade("tls.extraNames={etcd.example.test,10.9.0.1}")?;
        release.verify_server(ca, "etcd.example.test")?;
        release.verify_server(ca, "10.9.0.1")?;
        ensure!(release.certificates()?[1..] == [peer, client.clone()]);

        release.delete("secrets/kv-server-tls")?;
        release.upgrade("replicas=3")?;
        ensure!(release.certificates()?[0] != server);
        release.verify_server(ca, "kv-client.default.svc")?;

        release.delete("secrets/kv-ca")?;
        for purpose in ["server", "peer", "client"] {
            ensure_refused(release.upgrade("replicas=3"), "its CA kv-ca does not")?;
            release.delete(&format!("secrets/kv-{purpose}-tls"))?;
        }
        release.upgrade("replicas=3")?;
        let [_, peer, client] = release.certificates()?;
        ensure!(client["ca.crt"] != *ca && client["ca.crt"] == peer["ca.crt"]);
        release.verify_server(&client["ca.crt"], "kv-client.default.svc")?;

        let replaced = (release.secret(&json!("kv-ca"))?, release.certificates()?);
        for revision in 1..=3 {
            release.helm(&format!("rollback prod {revision}"))?;
            ensure!(
                (release.secret(&json!("kv-ca"))?, release.certificates()?) == replaced,
                "the old CA is back"
            );
        }

        let adopted =
            "tls.serverSecret=kv-server-tls,tls.peerSecret=kv-peer-tls,tls.clientSecret=kv-client-tls";
        for (values, expected) in [
            ("tls.peerCommonName=other", "needs tls.peerSecret"),
            (&format!("{OWN_SECRETS},tls.extraNames={{a.test}}"), "tls.extraNames is only"),
            (OWN_SECRETS, "cannot change while kv-0 runs"),
            (&format!("{adopted},tls.peerCommonName=other"), "cannot change while kv-0 runs"),
            ("tls.enabled=false", "peerNetworkTrusted"),
            ("tls.enabled=false,peerNetworkTrusted=true", "tls.enabled cannot change"),
        ] {
            ensure_refused(release.upgrade(values), expected)?;
        }
        release.upgrade(adopted)?;
        ensure!(release.certificates()?[1] == peer);
        release.delete("pods/kv-0")?;
        release.upgrade(&format!("{OWN_SECRETS},tls.peerCommonName=other")).map(drop)
    })
}

#[test]
#[ignore = "make test-full: needs Helm"]
fn reinstall_needs_the_tls_setting_of_the_volumes() -> anyhow::Result<()> {
    with_release(|release| {
        release.upgrade("tls.enabled=true")?;
        release.create_pod(1)?;
        let certificates = release.certificates()?;
        release.helm("uninstall prod")?;
        release.delete("pods/kv-1")?;
        ensure_refused(
            release.upgrade("tls.enabled=false,peerNetworkTrusted=true"),
            "is from tls.enabled=true",
        )?;
        release.upgrade("tls.enabled=true")?;
        ensure!(release.certificates()? == certificates);
        Ok(())
    })
}

#[test]
#[ignore = "make test-full: needs Helm"]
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
#[ignore = "make test-full: needs Helm"]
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

#[test]
#[ignore = "make test-full: needs Helm"]
fn chart_forces_a_new_cluster_only_while_the_survivor_is_alone() -> anyhow::Result<()> {
    with_release(|release| {
        let ordinals = || {
            let spec = release.object(STATEFUL_SET)?["spec"].take();
            anyhow::Ok((spec["ordinals"]["start"].as_u64().unwrap_or(0), spec["replicas"].as_u64()))
        };
        release.upgrade("replicas=3")?;
        let users = release.create_users_job()?;
        let on_survivor = |words: &str| {
            let words = format!("--endpoints=https://kv-1.kv.default.svc:2379 {words}");
            let mut job = users.clone();
            let variables = job["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut()?;
            variables.retain(|variable| variable["name"] != "ETCDCTL_ENDPOINTS");
            release.kvorumctl(&job, &words.split(' ').collect::<Vec<_>>()).ok()
        };
        let mut members = (0..3).map(|at| release.start_member(at)).collect::<anyhow::Result<Vec<_>>>()?;
        release.wait_ready(3)?;
        on_survivor("put key kept").context("the put fails")?;
        members.clear();
        [0, 2].iter().try_for_each(|at| fs::remove_dir_all(release.dir.join(format!("data-kv-{at}"))))?;

        release.upgrade("forceNewClusterOn=kv-1")?;
        ensure!(ordinals()? == (1, Some(1)));
        let forced = release.member_spec()?;
        // The second start is that of a value that was forgotten.
        for _ in 0..2 {
            members.clear();
            members.push(release.start_member(1)?);
            ensure!(until(TIMEOUT, || on_survivor("get key")).context("no leader")?.contains("kept"));
        }

        release.create_pod(0)?;
        release.delete("pods/kv-0")?;
        let path = format!("{STATEFUL_SET}/status");
        let mut set = release.object(&path)?;
        set["status"] = json!({"replicas": 1, "readyReplicas": 1});
        stdout_of(curl(release.port, &path).args(["-XPUT", "-d", &set.to_string()]))?;
        ensure_refused(release.upgrade("replicas=3"), "kv-0 may have data of the old cluster")?;
        release.delete("persistentvolumeclaims/data-kv-0")?;
        release.upgrade("replicas=3")?;
        ensure!(ordinals()? == (0, Some(3)));
        // The survivor's container may restart before its pod is replaced.
        let restart = release.command(&forced, &forced["containers"][0], Some(1))?;
        ensure!(restart.get_envs().all(|(name, _)| name != "ETCD_FORCE_NEW_CLUSTER"));

        members.extend([release.start_member(0)?, release.start_member(2)?]);
        release.wait_ready(3)?;
        ensure!(release.kvorumctl(&users, &["member", "list"])?.matches("false\n").count() == 3);
        ensure!(release.kvorumctl(&users, &["get", "key"])?.contains("kept"));
        Ok(())
    })
}

#[test]
#[ignore = "make test-full: needs Helm"]
fn chart_founds_replaces_grows_and_restores_a_cluster() -> anyhow::Result<()> {
    with_release(found_replace_grow_and_restore)
}

/// Follows the guide: the job fails between its two steps, and not after them.
fn change_root_password(release: &Release, users: &Value) -> anyhow::Result<()> {
    let pod = &users["spec"]["template"]["spec"];
    let mut container = pod["containers"][0].clone();
    container["args"] = json!(["user", "passwd", "root", "--interactive=false"]);
    let input = release.dir.join("password");
    fs::write(&input, "new\n")?;
    stdout_of(release.command(pod, &container, None)?.stdin(File::open(input)?))?;
    ensure_refused(release.run_job(users).map(|()| String::new()), "authentication failed")?;
    release.delete("secrets/root")?;
    let secret = json!({"metadata": {"name": "root"}, "stringData": {"password": "new"}});
    release.create(&format!("{CORE}/secrets"), &secret)?;
    release.run_job(users)
}

fn found_replace_grow_and_restore(release: &Release) -> anyhow::Result<()> {
    let dir = &release.dir;
    release.upgrade("replicas=3")?;
    let users = release.create_users_job()?;
    let mut members = (0..3).map(|at| release.start_member(at)).collect::<anyhow::Result<Vec<_>>>()?;
    release.wait_ready(3)?;
    // As after the install, and after an upgrade.
    (0..2).try_for_each(|_| release.run_job(&users))?;
    change_root_password(release, &users)?;
    let ana_job = serde_json::from_str(&users.to_string().replace("\"root\"", "\"ana\""))?;
    let as_ana = |key| release.kvorumctl(&ana_job, &["put", key, "kept"]);
    as_ana("app/key")?;
    ensure!(as_ana("other").is_err_and(|error| error.to_string().contains("permission denied")));
    let mut v2 = Command::new("ip");
    v2.args(["netns", "exec", &release.network.name(None)]).current_dir(dir.join("kv-client-tls"));
    v2.args(
        "curl -sk -m 10 --noproxy * --cert tls.crt --key tls.key https://10.9.0.1:2379/v2/members".split(' '),
    );
    ensure!(stdout_of(&mut v2)?.contains("404 page not found"), "v2 is open");

    let is_audited =
        || fs::read_to_string(dir.join("kv-0.log")).ok()?.contains(r#""written":["app/key"]"#).then_some(());
    until(TIMEOUT, is_audited).context("the put has no line")?;

    let pod = release.member_spec()?;
    let member = release.command(&pod, &pod["containers"][0], Some(0))?;
    ensure!(
        member
            .get_envs()
            .any(|(name, file)| name == "AWS_CA_BUNDLE" && file.is_some_and(|file| Path::new(file).exists()))
    );

    let (template, certificate) = (release.member_spec()?, release.secret(&json!("kv-peer-tls"))?);
    release.upgrade("replicas=5")?;
    ensure!(release.member_spec()? == template && release.secret(&json!("kv-peer-tls"))? == certificate);
    drop(members.pop());
    fs::remove_dir_all(dir.join("data-kv-2"))?;
    members.extend((2..5).map(|at| release.start_member(at)).collect::<anyhow::Result<Vec<_>>>()?);
    release.wait_ready(5)?;
    ensure!(release.kvorumctl(&users, &["member", "list"])?.matches("false\n").count() == 5);
    ensure_refused(release.upgrade("replicas=5,backup.recipient=age1"), "recipient")?;

    members.clear();
    (0..5).try_for_each(|at| fs::remove_dir_all(dir.join(format!("data-kv-{at}"))))?;
    release.upgrade("replicas=3,restore.enabled=true")?;
    let jobs = release.object(JOBS)?;
    items(&jobs["items"])
        .filter(|job| text(&job["metadata"]["name"]).contains("restore"))
        .try_for_each(|job| release.run_job(job))?;
    release.upgrade("replicas=3")?;
    members.extend((0..3).map(|at| release.start_member(at)).collect::<anyhow::Result<Vec<_>>>()?);
    release.wait_ready(3)?;
    ensure!(release.kvorumctl(&users, &["get", "app/key"])?.contains("kept"));
    Ok(())
}
