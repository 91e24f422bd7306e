//! The administrator's secrets: the renewal of certificates, the login of `admin/env`, and what Git sees of them.

use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use ::tests::{ServerBinary, StandaloneServer, etcdctl, until};
use ::tls::CertRequest;
use anyhow::{Context as _, ensure};

use super::{HOSTS, Workstation};
use crate::kvorumctl::{TIMEOUT, stderr_text, stdout_text};

const DAY: Duration = Duration::from_hours(24);

/// A cluster whose CA and certificates have these times left. The directory `old` keeps copies of them.
fn aged_cluster(ca_days: u32, days: u32) -> anyhow::Result<Workstation> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let old = workstation.dir().join("old");
    ::tls::generate_certs(&CertRequest {
        folder: old.clone(),
        hosts: Vec::new(),
        client: "client".to_owned(),
        validity: days * DAY,
        authority_validity: ca_days * DAY,
    })?;
    for entry in fs::read_dir(&old)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let is_for_members = name.starts_with("server") || name.starts_with("peer");
        let dir = workstation.path(if is_for_members { "admin/member-certs" } else { "admin" });
        fs::copy(old.join(&name), dir.join(&name))?;
    }
    // As in a directory of 0.9.0.
    for name in ["admin/monitoring.pem", "admin/monitoring-key.pem"] {
        fs::remove_file(workstation.path(name))?;
    }
    Ok(workstation)
}

fn verify(workstation: &Workstation, ca: &str, certificate: &str) -> anyhow::Result<()> {
    let words = ["verify", "-no-CApath", "-CAfile", ca, certificate];
    let output = Command::new("openssl").args(words).current_dir(workstation.dir()).output()?;
    ensure!(output.status.success(), "{words:?}: {output:?}");
    Ok(())
}

fn ensure_update_changes_nothing(workstation: &Workstation) -> anyhow::Result<()> {
    let before = workstation.files()?;
    workstation.succeed("update", &[])?;
    assert_eq!(workstation.changes_since(&before)?, [""; 0]);
    Ok(())
}

#[test]
fn update_renews_certificates_only_in_their_last_90_days() -> anyhow::Result<()> {
    for (days, is_renewed) in [(0, true), (89, true), (91, false)] {
        let workstation = aged_cluster(1000, days)?;
        let before = workstation.files()?;
        workstation.succeed("update", &[])?;
        let changes = workstation.changes_since(&before)?;
        let has_changed = |name: &str| changes.iter().any(|other| other == name);
        for name in ["admin/member-certs/server.pem", "admin/member-certs/peer.pem", "admin/client.pem"] {
            ensure!(has_changed(name) == is_renewed, "{days} days: {changes:?}");
        }
        ensure!(!has_changed("admin/ca.pem"));
        for name in ["prod/admin/monitoring.pem", "prod/node1/certs/peer.pem"] {
            verify(&workstation, "old/ca.pem", name)?;
        }
        ensure_update_changes_nothing(&workstation)?;
    }
    Ok(())
}

#[test]
fn expiring_ca_is_issued_again_with_its_key() -> anyhow::Result<()> {
    for (command, ca_days) in [("update", 0), ("update", 89), ("renew", 0), ("renew", 1000)] {
        let workstation = aged_cluster(ca_days, 100)?;
        let other_ca = Workstation::with_cluster(&[HOSTS])?.read("admin/ca.pem")?;
        fs::write(workstation.path("admin/ca.pem"), workstation.read("admin/ca.pem")? + &other_ca)?;
        let key = workstation.read("admin/ca-key.pem")?;
        let output = workstation.run(command, &[])?;
        ensure!(output.status.success(), "{output:?}");
        ensure!(stderr_text(&output).contains("Give all clients the new prod/admin/ca.pem"), "{output:?}");
        let ca = workstation.read("node1/certs/ca.pem")?;
        ensure!(workstation.read("admin/ca-key.pem")? == key && ca.ends_with(&other_ca));
        // Another CA with the same name could hide this one from OpenSSL.
        fs::write(workstation.dir().join("new-ca.pem"), ca.replace(&other_ca, ""))?;
        for name in ["old/peer.pem", "prod/node1/certs/peer.pem", "prod/admin/monitoring.pem"] {
            verify(&workstation, "new-ca.pem", name)?;
            if ca_days > 0 {
                verify(&workstation, "old/ca.pem", name)?;
            }
        }
        ensure_update_changes_nothing(&workstation)?;
        workstation.succeed("renew", &[])?;
        ensure!(workstation.read("node1/certs/ca.pem")? == ca);
    }
    Ok(())
}

#[test]
fn git_ignores_the_directory_unless_the_user_has_other_rules() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let git = |words: &[&str]| {
        let mut command = Command::new("git");
        command.args(words).env_clear().env("PATH", env::var("PATH")?).current_dir(workstation.dir());
        let output = command.output()?;
        ensure!(output.status.success(), "{output:?}");
        anyhow::Ok(stdout_text(&output))
    };
    git(&["init"])?;
    assert_eq!(git(&["status", "--porcelain"])?, "");
    fs::write(workstation.path(".gitignore"), "*\n!cluster.yaml\n")?;
    workstation.succeed("update", &[])?;
    assert_eq!(git(&["status", "--porcelain", "--untracked-files"])?, "?? prod/cluster.yaml\n");
    Ok(())
}

#[test]
fn env_logs_etcdctl_in_to_both_apis_and_never_shows_the_password() -> anyhow::Result<()> {
    const PASSWORD: &str = "=a: 'b\" $c\\!";
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    fs::write(workstation.path("admin/root-password"), PASSWORD)?;
    workstation.succeed("update", &[])?;
    let file = |name: &str| workstation.path("node1/certs").join(name).display().to_string();
    let mut member = StandaloneServer::new(&ServerBinary::kvorum()?, "node1", |client, peer| {
        vec![
            format!("--listen-client-urls=https://127.0.0.1:{client}"),
            format!("--advertise-client-urls=https://127.0.0.1:{client}"),
            format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            format!("--cert-file={}", file("server.pem")),
            format!("--key-file={}", file("server-key.pem")),
            format!("--initial-root-password-file={}", file("root-password.bcrypt")),
        ]
    })?;
    member.spawn()?;
    symlink(etcdctl::command().get_program(), workstation.dir().join("etcdctl"))?;
    let path = format!("{}:{}", workstation.dir().display(), env::var("PATH")?);
    let script = format!(
        "set -eu; source prod/admin/env; ETCDCTL_ENDPOINTS={}; etcdctl put a b; ETCDCTL_API=2 etcdctl set /a c",
        member.https_url()
    );
    let run = || {
        let mut command = Command::new("bash");
        command.args(["-c", &script]).env_clear().env("PATH", &path).current_dir(workstation.dir());
        command.stdin(Stdio::null()).output()
    };
    let output = until(TIMEOUT, || run().ok().filter(|output| output.status.success()))
        .with_context(|| format!("{:?}\n{}", run(), member.log_tail()))?;
    assert_eq!((stdout_text(&output).as_str(), stderr_text(&output).as_str()), ("OK\nc\n", ""));
    Ok(())
}
