//! Members with TLS, and their clients: curl and etcdctl.
//!
//! INVARIANT: every process started here is stopped here, by its process id, regardless of how the test ends.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ::tests::free_port;
use anyhow::{Context, ensure};
use tempfile::TempDir;
use tests::{Program, Release, until};

use crate::tls::pki::Pki;

/// Timeout for the start of a cluster, and for conditions.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(40);

/// A Kvorum or etcd member.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    /// The flags for its next start.
    pub(crate) flags: Vec<String>,
    /// The program for its next start.
    pub(crate) program: Program,
    folder: TempDir,
    child: Option<Child>,
}

/// The output and exit code of curl.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CurlOutput {
    pub(crate) code: i32,
    pub(crate) body: String,
}

impl Member {
    /// Creates a member without starting it. `flags` gets its client and peer port.
    pub(crate) fn new(
        program: &Program,
        name: &str,
        flags: impl Fn(u16, u16) -> Vec<String>,
    ) -> anyhow::Result<Self> {
        let (client_port, peer_port) = (free_port()?, free_port()?);
        let mut all: Vec<String> =
            ["--name", name, "--data-dir", "data", "--enable-v2=true"].map(str::to_owned).to_vec();
        all.extend(flags(client_port, peer_port));
        if program.path.ends_with("etcd") {
            all.extend(["--logger=zap", "--log-outputs=stderr"].map(str::to_owned));
        }
        let folder = tempfile::Builder::new().prefix("kvorum-tls-member-").tempdir()?;
        let (program, name) = (program.clone(), name.to_owned());
        Ok(Self { name, client_port, peer_port, flags: all, program, folder, child: None })
    }

    pub(crate) fn spawn(&mut self) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let child = Command::new(&self.program.path)
            .args(&self.flags)
            .env_remove("ETCD_BINARY")
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("start {}", self.program.path.display()))?;
        self.child = Some(child);
        Ok(())
    }

    pub(crate) fn stop(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().context("it is not running")?;
        ensure!(Command::new("kill").args(["-TERM", &child.id().to_string()]).status()?.success());
        let ended = until(TIMEOUT, || child.try_wait().ok().flatten());
        if ended.is_none() {
            child.kill()?;
        }
        child.wait()?;
        ensure!(ended.is_some(), "it does not exit after SIGTERM");
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().context("it is not running")?;
        child.kill()?;
        Ok(child.wait().map(drop)?)
    }

    pub(crate) fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.client_port)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// Waits for a log line that contains all of these texts, and returns it.
    pub(crate) fn line_with(&self, words: &[&str]) -> anyhow::Result<String> {
        let find = || {
            let log = self.log();
            log.lines().find(|line| words.iter().all(|word| line.contains(word))).map(str::to_owned)
        };
        until(TIMEOUT, find)
            .with_context(|| format!("no line of {} has {words:?}:\n{}", self.name, self.log()))
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("log")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let from = lines.len().saturating_sub(30);
            eprintln!("the log of {} ends with:\n{}", self.name, lines[from..].join("\n"));
        }
    }
}

/// Three members that use the shop's certificates for each other and require client certificates. `more` are
/// additional flags.
pub(crate) fn three(shop: &Pki, more: &[&str]) -> anyhow::Result<Vec<Member>> {
    three_of(&Program::kvorum()?, shop, more)
}

/// Like [`three`], with any program.
pub(crate) fn three_of(program: &Program, shop: &Pki, more: &[&str]) -> anyhow::Result<Vec<Member>> {
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        members.push(Member::new(program, name, |client, peer| {
            let mut flags = client_flags(shop, client);
            flags.extend(peer_flags(shop, peer));
            flags.extend(more.iter().map(ToString::to_string));
            flags
        })?);
    }
    found(&mut members, "https")?;
    for member in &members {
        wait_healthy(shop, member)?;
    }
    Ok(members)
}

/// Starts members as a new cluster that uses this scheme between members.
pub(crate) fn found(members: &mut [Member], scheme: &str) -> anyhow::Result<()> {
    let pairs: Vec<String> = members
        .iter()
        .map(|member| format!("{}={scheme}://127.0.0.1:{}", member.name, member.peer_port))
        .collect();
    for member in members {
        member.flags.extend(["--initial-cluster".to_owned(), pairs.join(",")]);
        member.spawn()?;
    }
    Ok(())
}

/// Flags for HTTPS with required client certificates.
pub(crate) fn client_flags(shop: &Pki, port: u16) -> Vec<String> {
    let url = format!("https://127.0.0.1:{port}");
    let words = ["--listen-client-urls", &url, "--advertise-client-urls", &url, "--client-cert-auth"];
    let mut flags: Vec<String> = words.map(str::to_owned).to_vec();
    flags.extend(files(
        shop,
        [("cert-file", "server.pem"), ("key-file", "server-key.pem"), ("trusted-ca-file", "ca.pem")],
    ));
    flags
}

/// Flags for HTTPS between members.
pub(crate) fn peer_flags(shop: &Pki, port: u16) -> Vec<String> {
    let url = format!("https://127.0.0.1:{port}");
    let words =
        ["--listen-peer-urls", &url, "--initial-advertise-peer-urls", &url, "--peer-client-cert-auth"];
    let mut flags: Vec<String> = words.map(str::to_owned).to_vec();
    flags.extend(peer_files(shop));
    flags
}

/// Flags for the certificates between members.
pub(crate) fn peer_files(shop: &Pki) -> Vec<String> {
    let named = [
        ("peer-cert-file", "peer.pem"),
        ("peer-key-file", "peer-key.pem"),
        ("peer-trusted-ca-file", "ca.pem"),
    ];
    files(shop, named)
}

fn files<const N: usize>(shop: &Pki, named: [(&str, &str); N]) -> Vec<String> {
    named.into_iter().flat_map(|(flag, file)| [format!("--{flag}"), shop.arg(file)]).collect()
}

/// Waits until it is healthy for a client with the certificate `client`.
pub(crate) fn wait_healthy(shop: &Pki, member: &Member) -> anyhow::Result<()> {
    let url = format!("{}/health", member.url());
    let healthy =
        || curl(shop, Some("client"), &[&url]).ok().filter(|answer| answer.body.contains("\"true\""));
    let found = until(TIMEOUT, healthy);
    found.map(drop).with_context(|| format!("{} is not ready:\n{}", member.name, member.log()))
}

/// Runs curl with the shop's CA and the certificate of this name.
pub(crate) fn curl(shop: &Pki, certificate: Option<&str>, arguments: &[&str]) -> anyhow::Result<CurlOutput> {
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", "10", "--noproxy", "*", "--cacert", &shop.arg("ca.pem")]);
    if let Some(name) = certificate {
        command.args([
            "--cert",
            &shop.arg(&format!("{name}.pem")),
            "--key",
            &shop.arg(&format!("{name}-key.pem")),
        ]);
    }
    let Output { status, stdout, .. } = command.args(arguments).stdin(Stdio::null()).output()?;
    Ok(CurlOutput { code: status.code().unwrap_or(-1), body: String::from_utf8_lossy(&stdout).into_owned() })
}

/// Runs etcdctl with the shop's CA and the certificate `client`.
pub(crate) fn etcdctl(
    shop: &Pki,
    release: Release,
    endpoints: &str,
    arguments: &[&str],
) -> anyhow::Result<String> {
    let (fine, said) = etcdctl_as(shop, "client", release, endpoints, arguments)?;
    ensure!(fine, "etcdctl {arguments:?} fails: {said}");
    Ok(said)
}

/// Runs etcdctl with the shop's CA and the certificate of this name. Returns whether it succeeded, and its output.
pub(crate) fn etcdctl_as(
    shop: &Pki,
    name: &str,
    release: Release,
    endpoints: &str,
    arguments: &[&str],
) -> anyhow::Result<(bool, String)> {
    let (cert, key) = (shop.arg(&format!("{name}.pem")), shop.arg(&format!("{name}-key.pem")));
    let ca = shop.arg("ca.pem");
    let output = Command::new(release.program("etcdctl")?)
        .env("ETCDCTL_API", "3")
        .args(["--endpoints", endpoints, "--cacert", &ca, "--cert", &cert, "--key", &key])
        .arg("--command-timeout=15s")
        .args(arguments)
        .stdin(Stdio::null())
        .output()?;
    let said =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    Ok((output.status.success(), said))
}
