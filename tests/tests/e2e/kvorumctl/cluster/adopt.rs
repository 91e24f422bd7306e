//! `cluster adopt`, with the files that version 0.8.0's page for three machines leaves behind.

use std::fs;
use std::process::Output;

use anyhow::ensure;

use super::Workstation;
use crate::kvorumctl::stderr_text;

const LIST: &str =
    "node1=https://DB1.Example.com:2380,node2=https://10.0.0.2:2380,node3=https://[fd00:0::3]:2380";

fn create_ca(workstation: &Workstation, dir: &str) -> anyhow::Result<()> {
    let hosts = "--hosts=DB1.Example.com,10.0.0.2,fd00::3,etcd.example.com";
    let output = workstation.kvorumctl(&["tls", "init", "--dir", dir, hosts], "")?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

fn old_set_up(more: &str) -> anyhow::Result<Workstation> {
    let workstation = Workstation::new()?;
    create_ca(&workstation, "ca")?;
    let env = format!(
        "\nKVORUM_NAME=node2\nKVORUM_ADVERTISE_HOST=10.0.0.2\n\nKVORUM_INITIAL_CLUSTER={LIST}\n\n\
         KVORUM_INITIAL_CLUSTER_STATE=existing\nKVORUM_BIND_ADDRESS=0.0.0.0\n{more}"
    );
    fs::write(workstation.dir().join(".env"), env)?;
    Ok(workstation)
}

fn adopt(workstation: &Workstation, ca_dir: &str, input: &str) -> anyhow::Result<Output> {
    workstation.kvorumctl(&["cluster", "adopt", "--dir=prod", "--env=.env", "--ca-dir", ca_dir], input)
}

#[test]
fn adopted_password_may_end_with_a_space() -> anyhow::Result<()> {
    let workstation = old_set_up("")?;
    let output = adopt(&workstation, "ca", "\u{feff}word \r\n")?;
    ensure!(output.status.success() && workstation.run("update", &[])?.status.success(), "{output:?}");
    assert_eq!(workstation.read("admin/root-password")?, "word \n");
    Ok(())
}

#[test]
fn adopted_cluster_keeps_its_ca_urls_token_and_settings() -> anyhow::Result<()> {
    let workstation = old_set_up("KVORUM_ARCHIVE_DIR=/backups/1\r\nKVORUM_SNAPSHOT_EVERY=1h\r\n")?;
    let output = adopt(&workstation, "ca", "it's $ecret\n")?;
    ensure!(output.status.success() && stderr_text(&output).contains("password of root"), "{output:?}");
    assert_eq!(workstation.read("admin/root-password")?, "it's $ecret\n");
    assert_eq!(
        workstation.read("node1/certs/ca.pem")?,
        fs::read_to_string(workstation.dir().join("ca/ca.pem"))?
    );
    for host in ["db1.example.com", "fd00::3", "etcd.example.com"] {
        ensure!(workstation.certificate_has_host("node1", host), "{host}");
    }
    let variables = workstation.variables("node1")?;
    for (name, value) in [
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "https://DB1.Example.com:2380"),
        ("ETCD_INITIAL_CLUSTER", LIST),
        ("ETCD_INITIAL_CLUSTER_TOKEN", LIST),
        ("ETCD_AUTO_REPLACE", "true"),
        ("ETCD_ARCHIVE_DIR", "/backups/1"),
        ("ETCD_SNAPSHOT_EVERY", "1h"),
    ] {
        assert_eq!(variables[name], value);
    }
    let is_added = |name: &String| {
        ["ROOT_PASSWORD", "COMPACTION", "DISARM", "SNAPSHOT_DIR"].iter().any(|part| name.contains(part))
    };
    ensure!(!variables.keys().any(is_added), "{variables:?}");

    let before = workstation.files()?;
    let output = adopt(&workstation, "ca", "")?;
    ensure!(output.status.success(), "{output:?}");
    workstation.succeed("update", &[])?;
    assert_eq!(workstation.changes_since(&before)?, [""; 0]);
    Ok(())
}

#[test]
fn adopt_refuses_no_password_another_ca_and_another_clusters_directory() -> anyhow::Result<()> {
    let workstation = old_set_up("")?;
    workstation.refuse("adopt", &["--env=.env", "--ca-dir=ca"], "password is empty")?;
    create_ca(&workstation, "certs")?;
    workstation.refuse("adopt", &["--env=.env", "--ca-dir=ca"], "another CA")?;
    fs::remove_dir_all(workstation.dir().join("certs"))?;
    workstation.succeed("init", &[super::HOSTS])?;
    workstation.refuse("adopt", &["--env=.env", "--ca-dir=ca"], "left as it is")
}
