//! What members and `doctor` report about the expiry of certificates.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ::tests::cluster::ClusterConfig;
use ::tests::etcdctl::kvorumctl_command;
use ::tests::metrics::metric_sum;
use ::tests::object_store::{ObjectStore, PREFIX};
use ::tests::{Cluster, ServerBinary, StandaloneServer};
use ::tls::{CertFiles, CertRequest};
use anyhow::{Context as _, ensure};

const DAY: Duration = Duration::from_hours(24);

/// Creates the missing files like `kvorumctl tls init`, which allows only whole days, and at least one.
fn generate_certs(dir: &Path, validity: Duration) -> anyhow::Result<CertFiles> {
    Ok(::tls::generate_certs(&CertRequest {
        folder: dir.to_owned(),
        hosts: vec!["127.0.0.1".to_owned()],
        client: "client".to_owned(),
        validity,
        authority_validity: validity,
    })?)
}

#[test]
fn doctor_ignores_an_expired_ca_beside_a_valid_one() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let expired = generate_certs(&dir.path().join("expired"), Duration::ZERO)?.authority.pair.cert;
    let valid = generate_certs(&dir.path().join("valid"), 100 * DAY + DAY / 2)?.authority.pair.cert;
    let bundle = dir.path().join("bundle.pem");
    fs::write(&bundle, [fs::read(expired)?, fs::read(valid)?].concat())?;

    let member = StandaloneServer::start(&ServerBinary::kvorum()?, &[])?;
    let output = kvorumctl_command()?
        .args(["--endpoints", &member.url(), "doctor", "--all", "--cacert"])
        .arg(bundle)
        .output()?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("bundle.pem: valid for 100 days"), "{output:?}");
    Ok(())
}

#[test]
fn member_warns_about_a_reloaded_certificate_that_expires_soon() -> anyhow::Result<()> {
    let cluster = Cluster::start(&ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_tls())?;
    let member = cluster.member(0);
    ensure!(!member.log().contains("expires soon"), "{}", member.log());

    let dir = &member.setup.tls.as_ref().context("it has TLS")?.dir;
    for name in ["server.pem", "server-key.pem"] {
        fs::remove_file(dir.join(name))?;
    }
    generate_certs(dir, DAY)?;
    member.wait_log_line(&["a certificate expires soon", "server.pem"])?;
    cluster.mark_passed()
}

#[test]
#[ignore = "make test-interop: needs MinIO"]
fn member_reports_the_expiry_of_the_buckets_ca() -> anyhow::Result<()> {
    let store = ObjectStore::start()?;
    let config =
        ClusterConfig::new(&ServerBinary::kvorum()?, 1).with_flags(&[&format!("--archive-dir={PREFIX}")]);
    let mut cluster = Cluster::new_unstarted(&config)?;
    let ca = generate_certs(&cluster.dir().join("bucket"), DAY)?.authority.pair.cert;
    let environment = &mut cluster.member_mut(0).setup.environment;
    environment.extend(store.environment());
    environment.push(("AWS_CA_BUNDLE".to_owned(), ca.display().to_string()));
    cluster.start_all()?;

    let member = cluster.member(0);
    member.wait_log_line(&["a certificate expires soon", "bucket/ca.pem"])?;
    let labels = r#"listener="backup",file="trusted-ca""#;
    let reported = metric_sum(member.address(), "kvorum_tls_certificate_not_after_seconds", labels)?;
    assert_eq!(reported as i64, ::tls::not_after(&ca)?[0].1);
    cluster.mark_passed()
}
