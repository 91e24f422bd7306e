//! Runs every command of the guide's page for Compose, in a copy of the checkout. The volumes are created by the last release.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tests::{Client, ServerBinary, repository_root, until};

use super::engine::{Engine, IMAGE, run_command};
use super::page::{Step, read_steps};
use super::{MEMBERS, TIMEOUT, monitoring, wait_healthy};

const RESTORE: &str = "Restore a snapshot";
const SCHEDULED: &str = "Restore a scheduled backup";
const TLS: &str = "Turn on TLS";
const UPGRADE: &str = "Upgrade and roll back";

struct Operator {
    engine: Engine,
    dir: TempDir,
    /// The page's commands, each with whether it was run.
    steps: Vec<(Step, bool)>,
    /// The commands so far that define a variable or a function.
    definitions: Vec<String>,
}

impl Operator {
    fn shell(&self, command: &str) -> anyhow::Result<String> {
        let script = format!("exec 2>&1\n{}\n{command}", self.definitions.join("\n"));
        run_command(self.engine.shell(self.dir.path(), &script).env("TEST_IMAGE", IMAGE))
    }

    fn run(&mut self, heading: &str, blocks: &[usize]) -> anyhow::Result<String> {
        self.run_replacing(heading, blocks, ("", ""))
    }

    /// Runs the code blocks with these numbers below `heading`, and returns what they have printed.
    fn run_replacing(
        &mut self,
        heading: &str,
        blocks: &[usize],
        (from, to): (&str, &str),
    ) -> anyhow::Result<String> {
        let (mut number, mut printed) = (0, String::new());
        for at in 0..self.steps.len() {
            let step = self.steps[at].0.clone().replace(from, to);
            number += usize::from(step.heading == heading && step.position.1 == 0);
            if step.heading != heading || !blocks.contains(&number) {
                continue;
            }
            eprintln!("$ {}", step.command);
            let repeated =
                step.is_repeated.then(|| until(TIMEOUT, || self.shell(&step.command).ok())).flatten();
            let output = repeated.map_or_else(|| self.shell(&step.command), Ok)?;
            ensure!(step.accepts(true, &output), "`{}` prints\n{output}", step.command);
            printed += &output;
            self.steps[at].1 = true;
            if step.command.split(' ').next().is_some_and(|word| word.contains(['=', '('])) {
                self.definitions.push(step.command);
            }
        }
        Ok(printed)
    }

    fn write(&self, value: &str) -> anyhow::Result<()> {
        self.shell(&format!(
            "etcdctl put key {value}; curl -fsS 127.0.0.1:2379/v2/keys/key -X PUT -d value={value}"
        ))
        .map(drop)
    }

    fn expect_value(&self, value: &str) -> anyhow::Result<()> {
        for (name, port) in MEMBERS {
            wait_healthy(&self.engine, name)?;
            let printed = self.shell(&format!(
                "etcdctl --endpoints=127.0.0.1:{port} get key; curl -fsS 127.0.0.1:{port}/v2/keys/key"
            ))?;
            ensure!(printed.matches(value).count() == 2, "{name} lacks {value}: {printed}");
        }
        Ok(())
    }

    fn lose_data_volumes(&self) -> anyhow::Result<()> {
        self.shell("docker compose rm -sf infra{0,1,2}; docker volume rm ${COMPOSE_PROJECT_NAME}_infra{0,1,2}; docker compose up -d")?;
        until(TIMEOUT, || self.shell("docker compose logs infra0 | grep 'kvorum restore'").ok())
            .map(drop)
            .context("the log names no command")
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        // The engine knows neither this container nor the volume of the override file.
        self.definitions.clear();
        drop(self.shell("docker rm -fv $COMPOSE_PROJECT_NAME-s3 || true; docker compose --profile monitoring down -v -t 2"));
    }
}

/// Runs `work`, and fails if two members are stopped at once meanwhile.
fn with_quorum(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    let is_done = AtomicBool::new(false);
    let is_down = |host: &u8| {
        std::net::TcpStream::connect_timeout(
            &([172, 30, 79, *host], 2379).into(),
            std::time::Duration::from_millis(200),
        )
        .is_err()
    };
    std::thread::scope(|scope| {
        let observer = scope.spawn(|| {
            until(10 * TIMEOUT, || {
                // One of them must be down before and after the other.
                let has_lost_quorum =
                    [[10, 11, 10], [10, 12, 10], [11, 12, 11]].iter().any(|hosts| hosts.iter().all(is_down));
                (has_lost_quorum || is_done.load(Ordering::Relaxed)).then_some(has_lost_quorum)
            })
        });
        let outcome = work();
        is_done.store(true, Ordering::Relaxed);
        outcome?;
        ensure!(observer.join().ok().flatten() == Some(false), "two members were stopped at once");
        Ok(())
    })
}

fn change_options_and_upgrade(operator: &mut Operator) -> anyhow::Result<()> {
    operator.shell("echo ETCD_AUTO_COMPACTION_RETENTION=wrong >> .env")?;
    let failure = operator.shell("docker/rolling-restart").err().context("a wrong option is accepted")?;
    ensure!(failure.to_string().contains("infra0 does not serve"), "{failure}");
    operator.run("Change an option", &[1])?;
    for (block, level) in [(1, types::LEVEL), (2, types::PREVIOUS_LEVEL), (1, types::LEVEL)] {
        operator.run(UPGRADE, &[block])?;
        let levels =
            operator.shell("curl -s 127.0.0.1:{2379,22379,32379}/metrics | grep ^kvorum_supported_level")?;
        ensure!(levels.matches(&format!(" {level}")).count() == MEMBERS.len(), "{levels}");
        operator.expect_value("first")?;
    }
    let failure = operator.shell("KVORUM_IMAGE=localhost/missing docker/rolling-restart").err();
    ensure!(failure.context("a missing image is accepted")?.to_string().contains("no member is restarted"));
    operator.run(UPGRADE, &[3])?;
    operator
        .shell(&format!("curl -s 127.0.0.1:2379/metrics | grep -x 'kvorum_cluster_level {}'", types::LEVEL))
        .map(drop)
}

fn restore_from_each_source(operator: &mut Operator) -> anyhow::Result<()> {
    operator.run("Save a snapshot", &[1])?;
    operator.write("second")?;
    let printed = operator.run(RESTORE, &[1, 2])?;
    operator.expect_value("first")?;
    let name = printed
        .split_whitespace()
        .find_map(|word| word.strip_prefix("--put-back="))
        .context("no way back")?;
    operator.run_replacing(RESTORE, &[3], ("replaced-by-ID", name))?;
    operator.expect_value("second")?;
    operator.run(RESTORE, &[4])?;

    operator.run("Turn on scheduled backups", &[1])?;
    operator.write("archived")?;
    operator.run("Turn on scheduled backups", &[2])?;
    operator.shell("mv backups/* backups/restore; chown -R 65532 backups/restore")?;
    operator.run(SCHEDULED, &[4])?;
    operator.lose_data_volumes()?;
    operator.run(SCHEDULED, &[1, 3])?;
    operator.expect_value("archived")?;

    operator.shell(
        r#"mkdir -p s3/backups; age-keygen -o backup.key
        docker run -d --name $COMPOSE_PROJECT_NAME-s3 --network ${COMPOSE_PROJECT_NAME}_default --ip 172.30.79.20 --user 0 \
          -e MINIO_UPDATE=off -v "$MINIO:/minio:ro" -v "$PWD/s3:/s3" --entrypoint /minio $TEST_IMAGE server /s3
        printf '%s\n' AWS_{ACCESS_KEY_ID,SECRET_ACCESS_KEY}=minioadmin AWS_REGION=us-east-1 AWS_ENDPOINT_URL=http://172.30.79.20:9000 \
          ETCD_ARCHIVE_DIR=s3://backups/prod ETCD_BACKUP_RECIPIENTS=$(age-keygen -y backup.key) >> .env
        docker/rolling-restart"#,
    )?;
    until(TIMEOUT, || operator.shell("ls s3/backups/prod/snapshot-*").ok())
        .context("no snapshot is uploaded")?;
    import_deleted_prefix_from_bucket(operator)?;
    operator.write("uploaded")?;
    operator.lose_data_volumes()?;
    let failure = operator.run(SCHEDULED, &[1]).err().context("encrypted backups need no key")?;
    ensure!(failure.to_string().contains("--identity"), "{failure}");
    operator.run_replacing(SCHEDULED, &[2, 3], ("/backups/2", "/backups/3"))?;
    operator.shell("docker rm -fv $COMPOSE_PROJECT_NAME-s3")?;
    operator.expect_value("uploaded")
}

/// Runs the command of the page on failures, beside a client whose every write depends on its previous one.
fn import_deleted_prefix_from_bucket(operator: &Operator) -> anyhow::Result<()> {
    let client = Client::with_timeout(([127, 0, 0, 1], MEMBERS[1].1).into(), TIMEOUT)?;
    operator.shell("curl -fsS 127.0.0.1:2379/v2/keys/app/v2 -X PUT -d value=saved")?;
    let target = format!("--to-revision={}", client.put("app/v3", "saved")?);
    operator.shell(
        "etcdctl del --prefix app/; curl -fsS '127.0.0.1:2379/v2/keys/app?recursive=true' -X DELETE",
    )?;
    let is_import = |step: &Step| step.command.contains("kvorumctl import") && step.command.contains("s3://");
    let step = read_steps("operations/failures.md")?
        .into_iter()
        .find(is_import)
        .context("the page has no such command")?;
    let import = step.command.replace("--to-time=2027-01-05T09:00:00Z", &target);
    until(TIMEOUT, || operator.shell(&format!("{import} --dry-run")).ok())
        .context("the revision is not uploaded")?;

    let is_done = AtomicBool::new(false);
    let (printed, writes) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut last = None;
            for count in 1_u64.. {
                ensure!(client.get("counter")? == last, "a write of the other client is lost");
                client.put("counter", last.insert(count.to_string()))?;
                if is_done.load(Ordering::Relaxed) {
                    break;
                }
            }
            Ok(last)
        });
        let printed = operator.shell(&import);
        is_done.store(true, Ordering::Relaxed);
        (printed, writer.join().expect("the thread does not panic"))
    });
    let printed = printed?;
    ensure!(
        printed.contains("3 created, 0 updated, 0 deleted") && client.get("counter")? == writes?,
        "{printed}"
    );
    ensure!(client.get("app/v3")?.as_deref() == Some("saved"), "{printed}");
    operator.shell("curl -fsS 127.0.0.1:32379/v2/keys/app/v2 | grep saved").map(drop)
}

fn turn_on_tls_and_users(operator: &mut Operator) -> anyhow::Result<()> {
    operator.engine.build_prometheus_image(Path::new("/usr/bin/prometheus"))?;
    // As if a user other than root had created it.
    operator
        .shell("install -d -o 1234 certs; docker compose --profile monitoring up -d --no-deps prometheus")?;
    let without_terminal = ("secure-cluster", "secure-cluster --yes <<< change-me");
    with_quorum(|| operator.run_replacing(TLS, &[1], without_terminal).map(drop))?;
    // A repeat must not open http again, so it asks for nothing.
    operator.run(TLS, &[1])?;
    monitoring::check_tls_targets()?;
    operator.shell("docker compose --profile monitoring down; docker compose up -d; docker compose --profile monitoring up -d prometheus")?;
    MEMBERS.iter().try_for_each(|(name, _)| wait_healthy(&operator.engine, name))?;
    monitoring::check_tls_targets()?;
    operator.shell("docker compose exec infra1 kvorumctl --user root:change-me get key | grep uploaded")?;
    for request in [
        "http://127.0.0.1:2379/version",
        "https://127.0.0.1:2379/v2/keys/key",
        r#"https://127.0.0.1:2379/v3/kv/range -d '{"key":"a2V5"}'"#,
    ] {
        ensure!(
            operator.shell(&format!("curl -fsS --cacert certs/ca.pem {request}")).is_err(),
            "{request} is served"
        );
    }
    let exposed = operator.shell(
        "docker cp $(docker compose ps -q infra0):/certs copied > /dev/null 2>&1; test -s copied/peer-key.pem
        find certs copied -name '*-key.pem' -perm /077; find certs ! -uid 1234; find copied -name ca-key.pem",
    )?;
    ensure!(exposed.is_empty(), "{exposed}");
    Ok(())
}

fn restore_with_tls_after_loss_of_all_volumes(operator: &mut Operator) -> anyhow::Result<()> {
    operator.shell("mv backup.db before-tls.db")?;
    operator.run_replacing("Save a snapshot", &[1], ("kvorumctl", "kvorumctl --user root:change-me"))?;
    operator.shell("docker compose --profile monitoring down -v")?;
    operator.run(TLS, &[2])?;

    let dry_run = "docker compose run --rm --no-deps -T infra0 restore - --dry-run < before-tls.db";
    let refusal = operator.shell(dry_run).err().context("the old peer URLs are accepted")?.to_string();
    let is_https_list = |word: &&str| word.starts_with("--initial-cluster=") && word.contains("https://");
    let option = refusal.split_whitespace().find(is_https_list).with_context(|| refusal.clone())?;
    operator.shell(&format!("{dry_run} {option}"))?;

    operator.run(RESTORE, &[1, 2])?;
    operator.shell("docker compose exec infra0 kvorumctl --user root:change-me get key | grep uploaded")?;
    ensure!(operator.shell("docker compose exec infra0 kvorumctl get key").is_err(), "the users are lost");
    Ok(())
}

#[test]
#[ignore = "make test-full PART=compose: needs Docker"]
fn every_command_of_the_compose_guide_works_needs_root() -> anyhow::Result<()> {
    let image_setting = format!("KVORUM_IMAGE={IMAGE}");
    let steps = read_steps("operations/compose.md")?.into_iter();
    let steps = steps.map(|step| (step.replace("KVORUM_IMAGE=kvorum", &image_setting), false)).collect();
    let operator = &mut Operator {
        engine: Engine::find_or_start()?,
        dir: tempfile::tempdir()?,
        steps,
        definitions: Vec::new(),
    };
    let copy = r#"git ls-files -z | xargs -0 cp --parents -t "$0"; install -D "$(.ci/released ad2cb37d)" "$0/target/kvorum""#;
    run_command(operator.engine.shell(&repository_root(), copy).arg(operator.dir.path()))?;
    operator.shell(&format!("echo {image_setting} >> .env"))?;
    operator.engine.build_base_images(&ServerBinary::kvorum()?.path)?;
    operator.run("Start the cluster", &[1])?;
    operator.shell(
        r"docker compose down -v; printf 'FROM %s\nCOPY kvorum /usr/local/bin/\n' $TEST_IMAGE | docker build -t $TEST_IMAGE -f - target
        docker/rolling-restart",
    )?;
    operator.write("first")?;
    with_quorum(|| change_options_and_upgrade(operator))?;
    restore_from_each_source(operator)?;
    turn_on_tls_and_users(operator)?;
    restore_with_tls_after_loss_of_all_volumes(operator)?;
    let left: Vec<_> = operator.steps.iter().filter(|(_, was_run)| !was_run).collect();
    ensure!(left.is_empty(), "these commands were not run: {left:?}");
    Ok(())
}
