//! The Helm chart against a real kube-apiserver, which validates and stores its objects. No controller or kubelet runs, so
//! these tests create the pods and claims that the chart looks at. The module `kubelet` runs the chart for real.

mod certificates;
mod guards;
mod rendering;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::node::cache_dir;
use ::tests::{ServerBinary, StandaloneServer, free_port, repository_root};
use anyhow::Context as _;
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::{curl, get_with_retry, start_api_server_with_flags, stdout_of};

const CORE: &str = "/api/v1/namespaces/default";
const STATEFUL_SET: &str = "/apis/apps/v1/namespaces/default/statefulsets/kv";

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn parse_objects(yaml: &str) -> anyhow::Result<Vec<Value>> {
    Ok(serde_norway::Deserializer::from_str(yaml).map(Value::deserialize).collect::<Result<_, _>>()?)
}

struct Release {
    dir: PathBuf,
    port: u16,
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
        parse_objects(&self.helm(&format!("template {words}"))?)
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
        let conditions = json!([{"type": "Ready", "status": status}]);
        self.set_status(&format!("{CORE}/pods/kv-{at}"), json!({"conditions": conditions}))
    }

    fn set_status(&self, path: &str, status: Value) -> anyhow::Result<()> {
        let mut object = self.object(path)?;
        object["status"] = status;
        stdout_of(curl(self.port, &format!("{path}/status")).args(["-XPUT", "-d", &object.to_string()]))
            .map(drop)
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
}

fn prepare(dir: &Path, port: u16) -> anyhow::Result<Release> {
    let release = Release { dir: dir.to_owned(), port };
    std::os::unix::fs::symlink(repository_root().join("docker/helm/kvorum"), dir.join("chart"))?;
    let values = json!({"fullnameOverride": "kv", "backup": {"location": "s3://backups/prod"}});
    fs::write(dir.join("values.json"), values.to_string())?;
    get_with_retry(port, CORE)?;
    release.create(&format!("{CORE}/serviceaccounts"), &json!({"metadata": {"name": "default"}}))?;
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
