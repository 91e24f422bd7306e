//! Endpoints, certificates, locations and keys, as operators really give them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Command, Output};

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_path;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::{Cluster, ServerBinary, free_port};
use anyhow::ensure;

use super::{failed_with, printed, succeeded};

fn list_at(endpoint: &str, ca_file: &str) -> anyhow::Result<Output> {
    let mut command = Command::new(kvorumctl_path()?);
    command.env_clear().envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hush")]);
    command.envs([("AWS_ENDPOINT_URL", endpoint), ("AWS_CA_BUNDLE", ca_file)]);
    Ok(command.args(["snapshot", "list", PREFIX]).output()?)
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn mistyped_location_is_no_directory_and_a_pasted_key_is_not_printed() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    for location in ["s3:/backups/a", "s3:backups", "s3://backups/a ", " s3://backups/a", "s3://backups/ a/"]
    {
        for command in ["list", "status"] {
            failed_with(&store.kvorumctl(&["snapshot", command, location])?, "must be like s3://")?;
        }
        let output =
            ServerBinary::kvorum()?.run(&["config", "check", &format!("--archive-dir={location}")])?;
        failed_with(&output, "must be like s3://")?;
    }
    let output = store.kvorumctl(&["snapshot", "status", PREFIX, "--identity=AGE-SECRET-KEY-1HUSH"])?;
    ensure!(!printed(&output).contains("HUSH"));
    failed_with(&output, "takes the name of a file")
}

#[test]
fn variable_with_the_name_that_compose_reads_is_reported() -> anyhow::Result<()> {
    let mut cluster = Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1))?;
    cluster.member_mut(0).setup.environment.push(("KVORUM_BACKUP_RECIPIENTS".to_owned(), "age1".to_owned()));
    cluster.start_all()?;
    cluster.member(0).wait_log_line(&["KVORUM_BACKUP_RECIPIENTS", "has no effect"])?;
    cluster.mark_passed()
}

#[test]
fn recipients_without_a_key_are_refused() -> anyhow::Result<()> {
    for value in [",", " ", ", \n"] {
        let flag = format!("--backup-recipients={value}");
        failed_with(
            &ServerBinary::kvorum()?.run(&["config", "check", "--archive-dir=a", &flag])?,
            "and no key",
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn failed_connection_names_the_proxy_variable() -> anyhow::Result<()> {
    let (store, mut command) = (ObjectStore::start()?, Command::new(kvorumctl_path()?));
    command
        .env_clear()
        .envs(store.environment())
        .env("http_proxy", format!("http://127.0.0.1:{}", free_port()?));
    failed_with(&command.args(["snapshot", "list", PREFIX]).output()?, "http_proxy is set")
}

#[test]
fn web_page_is_no_empty_bucket() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let endpoint = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            drop(stream.write_all(
                b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 13\r\n\r\n<html></html>",
            ));
        }
    });
    failed_with(&list_at(&endpoint, "")?, "(text/html) is no listing of S3")
}

#[test]
#[ignore = "make test-interop: needs OpenSSL"]
fn self_signed_certificate_is_trusted_only_if_it_is_in_the_bundle() -> anyhow::Result<()> {
    let (dir, port) = (tempfile::tempdir()?, free_port()?);
    for name in ["own", "other"] {
        let request = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=store -addext subjectAltName=IP:127.0.0.1 \
             -addext basicConstraints=critical,CA:TRUE -keyout {name}.key -out {name}.pem"
        );
        succeeded(&Command::new("openssl").args(request.split_whitespace()).current_dir(&dir).output()?)?;
    }
    let file = |name| dir.path().join(name).display().to_string();
    // Any https server shows whether the handshake succeeds.
    let mut cluster =
        Cluster::new_unstarted(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[
            &format!("--listen-metrics-urls=https://127.0.0.1:{port}"),
            &format!("--cert-file={}", file("own.pem")),
            &format!("--key-file={}", file("own.key")),
        ]))?;
    cluster.start_all()?;
    let endpoint = format!("https://127.0.0.1:{port}");
    failed_with(&list_at(&endpoint, &file("own.pem"))?, "the store answers 404")?;
    failed_with(&list_at(&endpoint, &file("other.pem"))?, "AWS_CA_BUNDLE")?;
    cluster.mark_passed()
}
