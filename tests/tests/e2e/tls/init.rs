//! `kvorumctl tls init`: a cluster with the printed flags must work, and existing files must never be overwritten.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use ::tests::{EtcdRelease, ServerBinary, StandaloneServer, etcdctl, until};
use anyhow::{Context, ensure};

use crate::tls::member::{TIMEOUT, spawn_cluster};

fn run_tls_init(dir: &Path, more: &[&str]) -> anyhow::Result<Output> {
    let words = [&["tls", "init", "--dir", "certs"][..], more].concat();
    Command::new(etcdctl::kvorumctl_path()?).args(words).current_dir(dir).output().context("run kvorumctl")
}

/// The arguments after `program` in a printed line.
fn printed_args(text: &str, program: &str) -> anyhow::Result<Vec<String>> {
    let line = text.lines().find_map(|line| line.trim().strip_prefix(program)?.strip_prefix(' '));
    Ok(line.with_context(|| format!("no {program} in {text}"))?.split(' ').map(str::to_owned).collect())
}

#[test]
#[ignore = "make test-interop: needs curl and etcd"]
fn flags_printed_by_tls_init_start_a_cluster() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let made = run_tls_init(dir.path(), &["--hosts", "127.0.0.1,node1.example"])?;
    let text = String::from_utf8(made.stdout)?;
    ensure!(made.status.success(), "{text}{}", String::from_utf8_lossy(&made.stderr));
    for key in ["ca", "server", "peer", "client"] {
        let mode = fs::metadata(dir.path().join(format!("certs/{key}-key.pem")))?.permissions().mode();
        ensure!(mode & 0o777 == 0o600, "{key}: {mode:o}");
    }
    let flags = printed_args(&text, "kvorum")?;
    let mut members = Vec::new();
    for name in ["a", "b", "c"] {
        members.push(StandaloneServer::new(&ServerBinary::kvorum()?, name, |client, peer| {
            // Replaces the ports by those of the test.
            let ported = |flag: &String| {
                flag.replace(":2379", &format!(":{client}")).replace(":2380", &format!(":{peer}"))
            };
            flags.iter().map(ported).collect()
        })?);
    }
    spawn_cluster(&mut members, "https")?;
    for member in &members {
        let port = format!(":{}", member.client_port);
        let call = |program: &Path, words: &[String]| -> anyhow::Result<Output> {
            let words = words.iter().map(|word| word.replace(":2379", &port));
            Ok(Command::new(program).env("ETCDCTL_API", "3").args(words).output()?)
        };
        let words = printed_args(&text, "curl")?;
        let healthy = || {
            let response = call(Path::new("curl"), &words).ok()?;
            String::from_utf8_lossy(&response.stdout).contains("\"true\"").then_some(())
        };
        ensure!(until(TIMEOUT, healthy).is_some(), "{} is not ready:\n{}", member.name, member.log());
        for (program, name) in [
            (EtcdRelease::V3_4.program("etcdctl")?, "etcdctl"),
            (EtcdRelease::V3_5.program("etcdctl")?, "etcdctl"),
            (etcdctl::kvorumctl_path()?, "kvorumctl"),
        ] {
            let response = call(&program, &printed_args(&text, name)?)?;
            let output = String::from_utf8_lossy(&response.stdout).into_owned()
                + &String::from_utf8_lossy(&response.stderr);
            ensure!(
                response.status.success() && output.contains("is healthy"),
                "{}: {output}",
                program.display()
            );
        }
        let alone =
            Command::new("curl").args(["-sk", &format!("https://127.0.0.1{port}/health")]).output()?;
        ensure!(!alone.status.success(), "a client without a certificate was accepted");
        for (name, is_accepted) in [("peer", true), ("client", false)] {
            let files = ["--cert", &format!("certs/{name}.pem"), "--key", &format!("certs/{name}-key.pem")];
            let url = format!("https://127.0.0.1:{}/members", member.peer_port);
            let mut curl = Command::new("curl");
            let response =
                curl.args(["-fsk", "--http1.1", &url]).args(files).current_dir(dir.path()).output()?;
            ensure!(response.status.success() == is_accepted, "{name}.pem on the peer port: {response:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs OpenSSL"]
fn tls_init_overwrites_no_file() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let certs = dir.path().join("certs");
    let read = |name: &str| fs::read(certs.join(name)).with_context(|| name.to_owned());
    let refused = |made: Output, words: &str| -> anyhow::Result<()> {
        let output = String::from_utf8_lossy(&made.stderr).into_owned();
        ensure!(!made.status.success() && output.contains(words), "{output} without {words}");
        Ok(())
    };
    for host in ["https://10.0.0.1", "10.0.0.1:2379", ""] {
        refused(run_tls_init(dir.path(), &["--hosts", host])?, "is not a host name or IP address")?;
    }
    refused(run_tls_init(dir.path(), &["--hosts", "10.0.0.1", "--client", "peer"])?, "on their peer port")?;
    ensure!(!certs.exists(), "files were created");
    ensure!(run_tls_init(dir.path(), &["--hosts", "10.0.0.1"])?.status.success());
    let names = ["ca.pem", "ca-key.pem", "server.pem", "server-key.pem", "peer.pem", "client-key.pem"];
    let before = names.map(read).into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    // Run it again for other hosts: existing files are kept, and missing ones are created with the existing CA.
    fs::remove_file(certs.join("client.pem"))?;
    refused(run_tls_init(dir.path(), &["--hosts", "10.0.0.2"])?, "client.pem")?;
    fs::rename(certs.join("client-key.pem"), certs.join("old"))?;
    let made = run_tls_init(dir.path(), &["--hosts", "10.0.0.2"])?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    ensure!(String::from_utf8_lossy(&made.stdout).matches("kept ").count() == 3);
    for (name, bytes) in names.iter().zip(&before).filter(|(name, _)| !name.starts_with("client")) {
        ensure!(read(name)? == *bytes, "{name} was overwritten");
    }
    let verified = Command::new("openssl")
        .args(["verify", "-CAfile", "ca.pem", "client.pem"])
        .current_dir(&certs)
        .output()?;
    ensure!(verified.status.success(), "{}", String::from_utf8_lossy(&verified.stderr));
    // A CA that was created by another tool has another name.
    fs::remove_file(certs.join("client.pem"))?;
    fs::remove_file(certs.join("client-key.pem"))?;
    let request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=other", "-days", "9"];
    let files = ["-keyout", "ca-key.pem", "-out", "ca.pem"];
    ensure!(Command::new("openssl").args(request).args(files).current_dir(&certs).output()?.status.success());
    refused(run_tls_init(dir.path(), &["--hosts", "10.0.0.2"])?, "was created by another tool")
}

#[test]
fn tls_init_names_kept_certificates_that_do_not_fit() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let expect = |words: &[&str], count: usize, text: &str| {
        let output = run_tls_init(dir.path(), words)?;
        let warnings = String::from_utf8(output.stderr)?;
        ensure!(output.status.success() && warnings.lines().count() == count, "{warnings}");
        ensure!(warnings.lines().all(|line| line.contains(text)), "{warnings}");
        Ok(())
    };
    let remove = |name: &str| {
        ["", "-key"]
            .iter()
            .try_for_each(|part| fs::remove_file(dir.path().join(format!("certs/{name}{part}.pem"))))
    };
    expect(&["--hosts=a,::2", "--client=root"], 0, "")?;
    expect(&["--hosts=a,::2", "--client=root"], 0, "")?;
    expect(&["--hosts=a", "--client=ana"], 1, "belongs to CN=root")?;
    expect(&["--hosts=a,b,10.0.0.2", "--member-dir=."], 2, "is not valid for b, 10.0.0.2")?;
    ["server", "peer"].into_iter().try_for_each(remove)?;
    expect(&["--hosts=a,b,10.0.0.2"], 0, "")?;
    remove("ca")?;
    expect(&["--hosts=b"], 3, "not signed by the new CA")
}

#[test]
fn hash_of_roots_password_reaches_every_new_member_dir() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("input"), "two words\n")?;
    let mut command = etcdctl::kvorumctl_command()?;
    command.args(["tls", "init", "--hosts=a", "--root-password"]).current_dir(&dir);
    let refused = command.output()?;
    ensure!(String::from_utf8_lossy(&refused.stderr).contains("empty password"), "{refused:?}");
    ensure!(command.stdin(fs::File::open(dir.path().join("input"))?).output()?.status.success());

    ensure!(run_tls_init(dir.path(), &["--hosts=a", "--member-dir=."])?.status.success());
    let file = dir.path().join("root-password.bcrypt");
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);
    let setting = format!("--initial-root-password-file={}", file.display());
    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &[&setting])?;
    member.wait_log_line(&["turned authentication on"])?;
    let list = |user| etcdctl::kvorumctl(&["--endpoints", &member.url(), user, "user", "list"]);
    assert_eq!(list("--user=root:two words")?, "root\n");
    ensure!(list("--user=root:two").is_err());
    Ok(())
}
