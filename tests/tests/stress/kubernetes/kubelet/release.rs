//! A release named `kvorum` in a namespace of its own, and an operator's shell for it on the node.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ::tests::etcdctl::kvorumctl_path;
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::guide;
use super::node::{IMAGE, Node};

/// The password of root after the install.
pub(super) const PASSWORD: &str = "root's: word";
/// The folder of the chart.
pub(super) const CHART: &str = "docker/helm/kvorum";
/// The command with which the guide changes values.
pub(super) const UPGRADE: &str = "helm upgrade kvorum docker/helm/kvorum --reuse-values";

const TIMEOUT: Duration = Duration::from_mins(5);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Release<'a> {
    node: &'a Node,
    namespace: String,
    dir: PathBuf,
    began: Instant,
}

impl<'a> Release<'a> {
    /// Runs a test in a new namespace, which stays if the test fails.
    pub(super) fn with<T>(
        node: &'a Node,
        test: impl FnOnce(&Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let namespace = format!("test-{:08x}", rand::random::<u32>());
        let release = Self { node, dir: node.dir().join(&namespace), namespace, began: Instant::now() };
        fs::create_dir(&release.dir)?;
        release.run(
            r#"cp /etc/kubernetes/super-admin.conf "$KUBECONFIG"
            kubectl config set-context --current --namespace "$NAMESPACE"
            kubectl create namespace "$NAMESPACE""#,
        )?;
        let result = test(&release).with_context(|| {
            let state = release.try_run("kubectl get pods,jobs,pvc,pv; kubectl get events | tail -n 30");
            state.unwrap_or_else(|error| error.to_string())
        })?;
        release.run(r#"kubectl delete namespace "$NAMESPACE" --timeout=5m"#)?;
        Ok(result)
    }

    /// The directory in `$DIR`.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Runs a script in bash, where the guide's function is defined, and `kvorumctl` reaches the client service.
    pub(super) fn try_run(&self, script: &str) -> anyhow::Result<String> {
        let [set_aside] = guide::blocks("Set a volume aside")?;
        let (dir, namespace) = (self.dir.display(), &self.namespace);
        let mut command = self.node.command();
        command.args([
            format!("DIR={dir}"),
            format!("NAMESPACE={namespace}"),
            format!("KUBECONFIG={dir}/kubeconfig"),
            format!("ETCDCTL_CACERT={dir}/ca.crt"),
            format!("ETCDCTL_CERT={dir}/tls.crt"),
            format!("ETCDCTL_KEY={dir}/tls.key"),
            format!("ETCDCTL_ENDPOINTS=https://kvorum-client.{namespace}.svc:2379"),
            "ETCDCTL_COMMAND_TIMEOUT=30s".to_owned(),
            "ETCDCTL_DIAL_TIMEOUT=30s".to_owned(),
        ]);
        let script = format!("PATH=\"$(dirname \"$1\"):$PATH\"\n{set_aside}{script}");
        command.args(["bash", "-euo", "pipefail", "-c", &script, "bash"]).arg(kvorumctl_path()?);
        let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output()?;
        let (stdout, stderr) = (String::from_utf8(stdout)?, String::from_utf8_lossy(&stderr));
        ensure!(status.success(), "Error: {stdout}{stderr}");
        Ok(stdout)
    }

    /// The same, and prints the script and its output to the test's log.
    pub(super) fn run(&self, script: &str) -> anyhow::Result<String> {
        eprintln!("[{:.0?}] {}", self.began.elapsed(), script.trim_end());
        let result = self.try_run(script);
        eprintln!("{}", result.as_ref().map_or_else(ToString::to_string, Clone::clone));
        result
    }

    /// Repeats a script until it succeeds and prints `expected`, and returns its output.
    pub(super) fn wait_for(&self, script: &str, expected: &str) -> anyhow::Result<String> {
        eprintln!("[{:.0?}] waiting for {expected:?} from {script}", self.began.elapsed());
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.try_run(script) {
                Ok(output) if output.contains(expected) => return Ok(output),
                last => ensure!(Instant::now() < deadline, "{script} does not print {expected:?}: {last:?}"),
            }
            // Reason to sleep: each attempt starts kubectl, which would take the processor from the node.
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Installs the chart as the guide says, with these further values and flags.
    pub(super) fn install(&self, values: &Value, flags: &str) -> anyhow::Result<()> {
        self.install_chart(CHART, values, flags)
    }

    /// The same for the chart in another folder.
    pub(super) fn install_chart(&self, chart: &str, values: &Value, flags: &str) -> anyhow::Result<()> {
        // Five members must fit on a node with two cores.
        let small = json!({"resources": {"requests": {"cpu": "50m"}}, "extraArgs": ["--bcrypt-cost=4"]});
        fs::write(self.dir.join("small.json"), small.to_string())?;
        fs::write(self.dir.join("values.json"), values.to_string())?;
        let [install] = guide::blocks("Install")?;
        let install = install
            .replace("PASSWORD", &format!("\"{PASSWORD}\""))
            .replace("IMAGE", IMAGE)
            .replace(CHART, chart);
        self.run(&guide::with_flags(
            &install,
            &format!("--values $DIR/small.json,$DIR/values.json {flags}"),
        ))?;
        let script = r#"for file in ca.crt tls.crt tls.key; do
              kubectl get secret kvorum-client-tls -o "jsonpath={.data.${file/./\\.}}" | base64 -d > "$DIR/$file"
            done"#;
        self.run(script).map(drop)
    }

    /// Runs kvorumctl as root.
    pub(super) fn kvorumctl(&self, words: &str) -> anyhow::Result<String> {
        self.run(&as_root(words))
    }

    /// Waits until this many pods are up to date and ready, and are the cluster's only members, all voting.
    pub(super) fn wait_for_members(&self, count: usize) -> anyhow::Result<()> {
        let status = r"kubectl get statefulset kvorum -o json | jq -c '.metadata.generation as $wanted | .status |
            [.observedGeneration == $wanted, .replicas, .updatedReplicas, .readyReplicas]'";
        self.wait_for(status, &format!("[true,{count},{count},{count}]"))?;
        let voters = as_root("member list -w json | jq -c '[.members[].isLearner == true]'");
        self.wait_for(&voters, &json!(vec![false; count]).to_string()).map(drop)
    }

    /// Checks that a member has exactly these keys below `app/`.
    pub(super) fn ensure_keys(&self, member: usize, expected: &[&str]) -> anyhow::Result<()> {
        let endpoint = format!("ETCDCTL_ENDPOINTS=https://kvorum-{member}.kvorum.$NAMESPACE.svc:2379");
        // The member's name may still resolve to its earlier pod.
        let keys = self.wait_for(&format!("{endpoint} {}", as_root("get --prefix app/ --keys-only")), "")?;
        let keys: Vec<_> = keys.split_whitespace().collect();
        ensure!(keys == expected, "kvorum-{member} has {keys:?} instead of {expected:?}");
        Ok(())
    }

    /// Deletes the claims, volumes and pods of these members at once, and waits until they have new, empty ones.
    pub(super) fn lose_volumes(&self, members: &[usize]) -> anyhow::Result<()> {
        let names =
            |prefix: &str| members.iter().map(|at| format!("{prefix}{at}")).collect::<Vec<_>>().join(" ");
        let (claims, pods) = (names("data-kvorum-"), names("kvorum-"));
        self.run(&format!(
            "volumes=$(kubectl get pvc {claims} -o 'jsonpath={{..volumeName}}')
            kubectl delete pvc {claims} --wait=false
            kubectl delete pod {pods} --wait=false
            for volume in $volumes; do kubectl wait --for=delete pv/$volume --timeout=5m; done"
        ))?;
        let phases = format!("kubectl get pvc {claims} -o 'jsonpath={{..phase}}'");
        self.wait_for(&phases, &vec!["Bound"; members.len()].join(" ")).map(drop)
    }

    /// The directories of the namespace's volumes that were retained when their claims were deleted.
    pub(super) fn retained_volumes(&self) -> anyhow::Result<Vec<String>> {
        let paths = r#"kubectl get pv -o json | jq -r '.items[] |
            select(.spec.claimRef.namespace == env.NAMESPACE and .status.phase == "Released") |
            select(.spec.persistentVolumeReclaimPolicy == "Retain").spec.local.path'"#;
        Ok(self.run(paths)?.lines().map(str::to_owned).collect())
    }
}

/// The command for kvorumctl as root.
pub(super) fn as_root(words: &str) -> String {
    format!("kvorumctl --user \"root:{PASSWORD}\" {words}")
}
