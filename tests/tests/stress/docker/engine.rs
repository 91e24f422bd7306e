//! A Docker engine: either the one that is running, or one that is started for the test and stopped afterwards.
//!
//! INVARIANT: dropping [`Engine`] removes everything that the test created on it, also if the test fails.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tempfile::TempDir;
use tests::{repository_root, until};

/// Timeout for the start of an engine.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// The image of the members. On an existing engine, the default name `kvorum` belongs to the user.
pub(crate) const IMAGE: &str = "kvorum-test-member";

/// The name of the runtime base image on an existing engine.
const RUNTIME_IMAGE: &str = "kvorum-test-runtime";

/// The image for Prometheus in compose.yaml.
const PROMETHEUS_IMAGE: &str = "kvorum-test-prometheus";

/// A Docker engine with a compose command.
pub(crate) struct Engine {
    /// The process and directory of an engine that was started here.
    daemon: Option<(Child, TempDir)>,
    host: Option<String>,
    /// `docker compose` or `docker-compose`.
    run_compose: Vec<&'static str>,
    compose_project: String,
}

impl Engine {
    /// Finds a running engine, or installs and starts one.
    pub(crate) fn find_or_start() -> anyhow::Result<Self> {
        let compose_project = format!("kvorum-test-{}", std::process::id());
        let mut engine = Self { daemon: None, host: None, run_compose: Vec::new(), compose_project };
        ensure!(is_root()?, "building the base images needs root");
        if !engine.is_running() {
            install_docker().context("no Docker engine is running, and none can be installed")?;
            engine.start().context("no Docker engine is running, and none can be started")?;
        }
        let candidates: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];
        let works = |words: &&[&'static str]| {
            engine.build_command(words).arg("version").output().is_ok_and(|out| out.status.success())
        };
        engine.run_compose =
            candidates.into_iter().find(works).context("`docker compose` is not installed")?.to_vec();
        Ok(engine)
    }

    /// The prefix of all names that this test uses on the engine.
    pub(crate) fn compose_project(&self) -> &str {
        &self.compose_project
    }

    /// Builds the base images, so that no registry is needed. On an existing engine, they get separate names.
    pub(crate) fn build_base_images(&self, program: &Path) -> anyhow::Result<()> {
        let mut command = self.build_command(&["docker/stand-ins", "--program"]);
        run_command(command.arg(program)).map(drop)
    }

    /// Builds the image for Prometheus in compose.yaml from this machine's program.
    pub(crate) fn build_prometheus_image(&self, program: &Path) -> anyhow::Result<()> {
        let dir = tempfile::tempdir().context("make a directory")?;
        std::fs::copy(program, dir.path().join("prometheus")).context("copy prometheus")?;
        let base = if self.host.is_some() { "gcr.io/distroless/cc-debian13" } else { RUNTIME_IMAGE };
        let text = format!(
            "FROM {base}\nCOPY prometheus /bin/prometheus\nWORKDIR /prometheus\nENTRYPOINT [\"/bin/prometheus\"]\n"
        );
        std::fs::write(dir.path().join("Dockerfile"), text).context("write its Dockerfile")?;
        let dir = dir.path().to_str().context("a directory's name is text")?;
        self.run_docker(&["build", "--quiet", "--tag", PROMETHEUS_IMAGE, dir]).map(drop)
    }

    /// Runs docker.
    pub(crate) fn run_docker(&self, words: &[&str]) -> anyhow::Result<String> {
        run_command(self.build_command(&["docker"]).args(words))
    }

    /// Runs compose on compose.yaml.
    pub(crate) fn run_compose(&self, words: &[&str]) -> anyhow::Result<String> {
        run_command(
            self.build_command(&self.run_compose).args(["--project-name", &self.compose_project]).args(words),
        )
    }

    /// Runs a script in `dir`. Its `docker compose` uses this engine and project, and needs no terminal.
    /// The caller must name [`IMAGE`] in `.env` there, because a variable would override what the script adds to that file.
    pub(crate) fn shell(&self, dir: &Path, script: &str) -> Command {
        let compose = self.run_compose.join(" ");
        let prelude = format!(
            r#"docker() {{ case "$1 $2" in
              'compose exec') shift 2; [[ $1 != -T ]] || shift; command {compose} exec -T "$@" ;;
              compose*) command {compose} "${{@:2}}" ;;
              *) command docker "$@" ;;
            esac; }}"#
        );
        let mut command = self.build_command(&["bash", "-ec", &format!("{prelude}\n{script}")]);
        command
            .current_dir(dir)
            .env("COMPOSE_PROJECT_NAME", &self.compose_project)
            .env_remove("KVORUM_IMAGE");
        command
    }

    /// The id of a service's container.
    pub(crate) fn container_id(&self, service: &str) -> anyhow::Result<String> {
        let found = self.run_docker(&[
            "ps",
            "--all",
            "--quiet",
            "--filter",
            &format!("label=com.docker.compose.project={}", self.compose_project),
            "--filter",
            &format!("label=com.docker.compose.service={service}"),
        ])?;
        ensure!(found.trim().lines().count() == 1, "{service} does not have exactly one container: {found}");
        Ok(found.trim().to_owned())
    }

    fn build_command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).current_dir(repository_root());
        match &self.host {
            Some(host) => {
                command.env("DOCKER_HOST", host);
            }
            None => {
                command.env("BUILDER_IMAGE", "kvorum-test-builder").env("RUNTIME_IMAGE", RUNTIME_IMAGE);
            }
        }
        command.env("KVORUM_IMAGE", IMAGE).env("PROMETHEUS_IMAGE", PROMETHEUS_IMAGE);
        command
    }

    fn is_running(&self) -> bool {
        self.build_command(&["docker"]).arg("info").output().is_ok_and(|output| {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            output.status.success() && text.contains("Server Version")
        })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let dir = tempfile::Builder::new().prefix("kvorum-docker-").tempdir().context("make a directory")?;
        let at = |name: &str| dir.path().join(name);
        let host = format!("unix://{}", at("socket").display());
        let log = File::create(at("log")).context("make its log")?;
        let child = Command::new("dockerd")
            .args(["--host", &host])
            // Do not change the machine's firewall: published ports and the bridge work without rules.
            .args(["--iptables=false", "--ip-forward=false"])
            .arg("--data-root")
            .arg(at("data"))
            .arg("--exec-root")
            .arg(at("run"))
            .arg("--pidfile")
            .arg(at("pid"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share its log")?)
            .stderr(log)
            .spawn()
            .context("start dockerd")?;
        let log = at("log");
        self.host = Some(host);
        self.daemon = Some((child, dir));
        let answers = until(START_TIMEOUT, || {
            let (child, _) = self.daemon.as_mut()?;
            let ended = child.try_wait().ok().flatten();
            let answers = ended.is_none() && self.is_running();
            (ended.is_some() || answers).then_some(answers)
        });
        if answers != Some(true) {
            let text = std::fs::read_to_string(log).unwrap_or_default();
            let lines: Vec<&str> = text.lines().rev().take(3).collect();
            self.stop();
            bail!("dockerd does not respond; its log ends with {lines:?}");
        }
        Ok(())
    }

    fn stop(&mut self) {
        if let Some((mut child, _folder)) = self.daemon.take() {
            // On SIGTERM it unmounts its file systems. Only then the directory can be deleted.
            let _ = Command::new("kill").args(["-TERM", &child.id().to_string()]).status();
            let ended = until(START_TIMEOUT, || child.try_wait().ok().flatten());
            if ended.is_none() && child.kill().is_err() {
                print_uncaptured("docker: the engine could not be stopped");
            }
            let _ = child.wait();
            // Every engine creates this bridge. As no other engine was running, it can be removed.
            let _ = Command::new("ip").args(["link", "delete", "docker0"]).stderr(Stdio::null()).status();
        }
        self.host = None;
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if !self.run_compose.is_empty() {
            // After a successful test, there is nothing left to remove.
            let _ = self.run_compose(&["--profile", "monitoring", "down", "-v", "--timeout", "2"]);
            let tags = self.run_docker(&["images", "--format", "{{.Tag}}", IMAGE]).unwrap_or_default();
            for tag in tags.lines() {
                let _ = self.run_docker(&["rmi", &format!("{IMAGE}:{tag}")]);
            }
        }
        self.stop();
    }
}

/// Runs a command; returns its output, or an error with everything it printed.
pub(crate) fn run_command(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("run {command:?}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} exited with {}:\n{stdout}{stderr}", output.status);
    Ok(stdout)
}

/// Prints a line even if the test passes.
pub(crate) fn print_uncaptured(line: &str) {
    // The test harness hides the output of `eprintln!` if a test passes.
    drop(writeln!(std::io::stderr(), "{line}"));
}

fn is_root() -> anyhow::Result<bool> {
    Ok(run_command(Command::new("id").arg("-u"))?.trim() == "0")
}

/// Installs Debian's Docker engine and docker-compose, if necessary.
fn install_docker() -> anyhow::Result<()> {
    run_command(Command::new(".ci/prepare").arg("docker").current_dir(repository_root())).map(drop)
}
