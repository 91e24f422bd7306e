//! Three restores in a row from encrypted backups in MinIO, which has a private CA: undoing a delete, the loss of all volumes,
//! and a new Kubernetes cluster. A new namespace stands for the last, since it has none of the release's claims and secrets.

use std::env;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use ::tests::etcdctl::kvorumctl;
use ::tests::object_store::CREDENTIALS;
use ::tests::revision_clock::{self, ensure_jumped};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::guide;
use super::node::{ADDRESS, Node};
use super::release::{Release, UPGRADE};
use crate::kubernetes::{ensure_refused, stdout_of};

/// The empty list in the guide's command, into which it has operators put their arguments.
const NO_ARGUMENTS: &str = "extraArgs=[]";
/// Where the backups go after the second restore.
const NEW_LOCATION: &str = "s3://backups/third";

#[test]
#[ignore = "make test-full PART=kubelet: needs a kubelet, MinIO, root and cgroup v1"]
fn chart_undoes_a_delete_restores_again_and_into_a_new_cluster_needs_root() -> anyhow::Result<()> {
    Node::with(|node| {
        let store = Store::start(node)?;
        Release::with(node, |release| {
            store.create_secrets(release)?;
            release.install(&store.values("s3://backups/prod"), "")?;
            release.wait_for_members(3)?;
            let since = revision_clock::now();
            undo_delete(release)?;
            ensure_jumped(put(release, "app/c")?, since)?;
            restore_again(release)
        })?;
        Release::with(node, |release| restore_into_new_cluster(release, &store))
    })
}

/// MinIO on the node. It ends with the node.
struct Store {
    dir: PathBuf,
    port: u16,
    recipient: String,
}

impl Store {
    fn start(node: &Node) -> anyhow::Result<Self> {
        // A node that stays up may have the stores of earlier runs.
        let port = rand::random_range(20_000..30_000);
        let dir = node.dir().join(format!("store-{port}"));
        fs::create_dir_all(dir.join("data/backups"))?;
        fs::create_dir(dir.join("certs"))?;
        kvorumctl(&["tls", "init", "--hosts", ADDRESS, "--dir", &dir.join("pki").display().to_string()])?;
        fs::copy(dir.join("pki/server.pem"), dir.join("certs/public.crt"))?;
        fs::copy(dir.join("pki/server-key.pem"), dir.join("certs/private.key"))?;
        stdout_of(Command::new("age-keygen").arg("-o").arg(dir.join("identity")))?;
        let recipient = stdout_of(Command::new("age-keygen").arg("-y").arg(dir.join("identity")))?;

        let mut minio = node.command();
        minio.args([
            format!("MINIO_ROOT_USER={}", CREDENTIALS[0]),
            format!("MINIO_ROOT_PASSWORD={}", CREDENTIALS[1]),
        ]);
        minio.args(["MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CI_CD=on", "setsid", "--fork"]);
        minio.arg(env::var_os("MINIO").context("MINIO is not set; `.ci/prepare test` installs it")?);
        minio.args(["server", &format!("--address={ADDRESS}:{port}"), "--certs-dir"]);
        minio.args([dir.join("certs"), dir.join("data")]);
        let log = File::create(node.dir().join("log/minio.log"))?;
        ensure!(minio.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).status()?.success());
        Ok(Self { dir, port, recipient: recipient.trim().to_owned() })
    }

    fn create_secrets(&self, release: &Release) -> anyhow::Result<()> {
        let (dir, url, [key, secret]) =
            (self.dir.display(), format!("https://{ADDRESS}:{}", self.port), CREDENTIALS);
        release
            .wait_for(&format!("curl -fsS -m 30 --cacert {dir}/pki/ca.pem {url}/minio/health/cluster"), "")?;
        let variables =
            format!("AWS_ENDPOINT_URL={url}\nAWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY={secret}\n");
        fs::write(release.dir().join("s3.env"), variables)?;
        let script = format!(
            "kubectl create secret generic s3 --from-env-file=$DIR/s3.env
            kubectl create secret generic s3-ca --from-file=ca.crt={dir}/pki/ca.pem
            kubectl create secret generic backup-key --from-file={dir}/identity"
        );
        release.run(&script).map(drop)
    }

    fn values(&self, location: &str) -> Value {
        let recipients = [&self.recipient];
        json!({"backup": {"location": location, "credentialsSecret": "s3", "caSecret": "s3-ca", "recipients": recipients}})
    }
}

/// The guide's command that restores, with this argument.
fn restore_command(argument: &str) -> anyhow::Result<String> {
    let [restore, _] = guide::blocks("Restore")?;
    ensure!(restore.contains(NO_ARGUMENTS), "the guide has other arguments: {restore}");
    Ok(restore.replace(NO_ARGUMENTS, &format!("extraArgs=[\"{argument}\"]")))
}

/// Runs a restore that does not end in time, and returns the label selector for the pods of its jobs.
fn start_failing_restore(release: &Release, command: &str) -> anyhow::Result<String> {
    ensure_refused(release.run(&guide::with_flags(command, "--timeout=5s")), "UPGRADE FAILED")?;
    let id = release.run("kubectl get configmap kvorum -o 'jsonpath={.data.CURRENT_JOB}'")?;
    Ok(format!("--selector 'job-name in (kvorum-0-{id},kvorum-1-{id},kvorum-2-{id})'"))
}

/// Waits until all three jobs have given up.
fn wait_for_failure(release: &Release, pods: &str) -> anyhow::Result<()> {
    let phases = format!("kubectl get pods {pods} -o 'jsonpath={{.items[*].status.phase}}'");
    release.wait_for(&phases, &["Failed"; 9].join(" ")).map(drop)
}

fn put(release: &Release, key: &str) -> anyhow::Result<u64> {
    Ok(release.kvorumctl(&format!("put {key} x -w json | jq .header.revision"))?.trim().parse()?)
}

fn ensure_restored(release: &Release, keys: &[&str]) -> anyhow::Result<()> {
    release.wait_for_members(3)?;
    (0..3).try_for_each(|member| release.ensure_keys(member, keys))
}

fn ensure_old_data_is_kept(release: &Release) -> anyhow::Result<()> {
    let volumes = release.retained_volumes()?;
    ensure!(volumes.len() == 3, "three volumes must be retained: {volumes:?}");
    volumes
        .iter()
        .try_for_each(|path| release.run(&format!("kvorum verify --data-dir {path}/data")).map(drop))
}

/// Two attempts fail first. The jobs of the first can start only after the second, and must leave the volumes empty.
fn undo_delete(release: &Release) -> anyhow::Result<()> {
    let early = put(release, "app/a")?;
    let good = put(release, "app/b")?;
    release.kvorumctl("del --prefix app/")?;
    let [stop] = guide::blocks("Undo a mistaken delete")?;
    release.run(&stop)?;

    let command = restore_command(&format!("--to-revision={early}"))?;
    let waiting =
        start_failing_restore(release, &guide::with_flags(&command, "--set backup.credentialsSecret=late"))?;
    let states = format!("kubectl get pods {waiting} -o 'jsonpath={{..state}}'");
    release.wait_for(&states, r#"secret \"late\" not found"#)?;
    let beyond_the_end = start_failing_restore(release, &restore_command("--to-revision=999999")?)?;
    release.run("kubectl create secret generic late --from-env-file=$DIR/s3.env")?;
    wait_for_failure(release, &waiting)?;
    ensure!(release.run(&states)?.matches("kvorumctl: no such file or directory").count() == 9);
    wait_for_failure(release, &beyond_the_end)?;
    ensure_old_data_is_kept(release)?;

    let [_, start] = guide::blocks("Restore")?;
    release.run(&restore_command(&format!("--to-revision={good}"))?)?;
    release.run(&start)?;
    ensure_restored(release, &["app/a", "app/b"])?;
    ensure_old_data_is_kept(release)
}

/// The guide's command does not go to the first restore's target. It finds two histories, and the test chooses the later.
fn restore_again(release: &Release) -> anyhow::Result<()> {
    release.lose_volumes(&[0, 1, 2])?;
    release.wait_for("kubectl logs kvorum-0", "snapshot restore")?;

    let [restore, _] = guide::blocks("Restore")?;
    let pods = start_failing_restore(release, &restore)?;
    wait_for_failure(release, &pods)?;
    let log = release.run(&format!("kubectl logs $(kubectl get pods {pods} -o name | tail -n 1)"))?;
    let choices = log.lines().zip(log.lines().skip(1)).filter_map(|(history, command)| {
        let snapshot = command.split_once("kvorumctl snapshot restore ")?.1.split(' ').next()?;
        Some((history.split_once("archived until ")?.1, snapshot))
    });
    let (_, later) = choices.max().context("the log offers no history")?;
    release.run(&restore_command(later)?)?;

    // Unlike the guide's command, this one leaves the snapshot in the values.
    release.run(&format!("{UPGRADE} --set restore.enabled=false,backup.location={NEW_LOCATION}"))?;
    ensure_restored(release, &["app/a", "app/b", "app/c"])?;
    let third = release.run(&format!("{UPGRADE} --set restore.enabled=true"));
    ensure_refused(third, "still has the target of an earlier restore")?;
    put(release, "app/d")?;
    // The members archive their last writes when they stop.
    release.run("kubectl delete statefulset kvorum --cascade=foreground").map(drop)
}

fn restore_into_new_cluster(release: &Release, store: &Store) -> anyhow::Result<()> {
    let [restore, start] = guide::blocks("Restore")?;
    let flags = restore.strip_prefix(UPGRADE).context("the guide has another command")?;
    store.create_secrets(release)?;
    release.install(&store.values(NEW_LOCATION), flags)?;
    release.run(&start)?;
    ensure_restored(release, &["app/a", "app/b", "app/c", "app/d"])
}
