//! `cluster init`, `update` and `renew`, and the refusals of `replace` that need no cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::ensure;

use super::{HOSTS, Workstation};

const PLATFORMS: [&str; 2] = ["--for=compose", "--for=systemd"];
const MEMBERS: [&str; 3] = ["node1", "node2", "node3"];

fn stopped_endpoint() -> anyhow::Result<String> {
    Ok(format!("--endpoints=https://127.0.0.1:{}", ::tests::free_port()?))
}

#[test]
fn new_cluster_has_tls_users_compaction_and_backups() -> anyhow::Result<()> {
    for platform in PLATFORMS {
        let workstation = Workstation::new()?;
        let steps = workstation.succeed("init", &[HOSTS, platform])?;
        ensure!(steps.contains("lost with that machine"), "{steps}");
        for member in MEMBERS {
            ensure!(steps.contains(&format!("{member}/member bootstrap")), "{steps}");
            let variables = workstation.variables(member)?;
            for (name, ending) in [
                ("NAME", member),
                ("CERT_FILE", "/server.pem"),
                ("PEER_CERT_ALLOWED_CN", "peer"),
                ("INITIAL_ROOT_PASSWORD_FILE", "/root-password.bcrypt"),
                ("AUTO_REPLACE", "true"),
                ("AUTO_COMPACTION_RETENTION", "8h"),
                ("AUTO_COMPACTION_AT_QUOTA", "true"),
                ("AUTO_DISARM", "true"),
                ("SNAPSHOT_EVERY", "6h"),
                ("SNAPSHOT_KEEP", "4"),
            ] {
                let value = variables.get(&format!("ETCD_{name}"));
                ensure!(value.is_some_and(|value| value.ends_with(ending)), "{name}: {variables:?}");
            }
            ensure!(variables["ETCD_INITIAL_CLUSTER_STATE"].contains("existing"), "{variables:?}");
            ensure!(
                variables.contains_key("ETCD_SNAPSHOT_DIR") && !variables.contains_key("ETCD_ARCHIVE_DIR")
            );
            let mut check = Command::new("sha256sum");
            let checked = check
                .args(["--check", "--strict", "checksums"])
                .current_dir(workstation.path(member))
                .output()?;
            ensure!(checked.status.success(), "{checked:?}");
        }
        let other = Workstation::with_cluster(&[HOSTS, platform])?.identity()?;
        ensure!(
            workstation.identity()?.iter().all(|secret| !other.contains(secret)),
            "two clusters share a secret"
        );
    }
    Ok(())
}

#[test]
fn secrets_are_private_and_no_machine_has_the_ca_key_or_the_password() -> anyhow::Result<()> {
    for platform in PLATFORMS {
        let workstation = Workstation::with_cluster(&[HOSTS, platform])?;
        let is_private = |name: &str| {
            fs::metadata(workstation.path(name))
                .is_ok_and(|about| about.permissions().mode().trailing_zeros() >= 6)
        };
        let (key, password) =
            (workstation.read("admin/ca-key.pem")?, workstation.read("admin/root-password")?);
        let secrets = [key.lines().nth(2).unwrap_or_default(), password.trim()];
        ensure!(secrets.iter().all(|secret| secret.len() >= 32), "{secrets:?}");
        for (name, content) in workstation.files()? {
            ensure!(
                name.starts_with("admin/") || !secrets.iter().any(|secret| content.contains(secret)),
                "{name}"
            );
            let is_for_monitoring =
                ["/prometheus/", "/grafana/", "/certs/ca.pem"].iter().any(|part| name.contains(part));
            ensure!(is_private(&name) || is_for_monitoring, "{name}");
        }
        // A copy of the directory may have lost its modes.
        let folders = ["", "admin", "node1", "node2", "node3", "node1/certs"];
        for name in folders {
            ensure!(is_private(name), "{name}");
            fs::set_permissions(workstation.path(name), fs::Permissions::from_mode(0o755))?;
        }
        workstation.succeed("update", &[])?;
        ensure!(folders.into_iter().all(is_private));
    }
    Ok(())
}

#[test]
fn repeated_init_and_update_change_nothing() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let before = workstation.files()?;
    for (command, flags) in [("init", &[HOSTS][..]), ("update", &[]), ("update", &[])] {
        workstation.succeed(command, flags)?;
        assert_eq!(workstation.changes_since(&before)?, [""; 0], "{command}");
    }
    for flags in
        [&["--hosts=10.0.0.1,10.0.0.2,10.0.0.4"][..], &[HOSTS, "--for=systemd"], &[HOSTS, "--image=other"]]
    {
        workstation.refuse("init", flags, "left as it is")?;
    }
    Ok(())
}

#[test]
fn interrupted_init_is_completed_with_its_ca_and_password() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let before = workstation.files()?;
    fs::remove_dir_all(workstation.path("node3"))?;
    fs::rename(workstation.path("node2/member"), workstation.path("node2/member.partial"))?;
    workstation.succeed("init", &[HOSTS])?;
    assert_eq!(workstation.changes_since(&before)?, [""; 0]);

    for name in MEMBERS.into_iter().chain(["admin/member-certs"]) {
        fs::remove_dir_all(workstation.path(name))?;
    }
    fs::rename(workstation.path("cluster.yaml"), workstation.path("cluster.yaml.partial"))?;
    workstation.succeed("init", &[HOSTS])?;
    for name in ["admin/ca-key.pem", "admin/root-password", "node3/certs/ca.pem"] {
        ensure!(workstation.read(name)? == before[name], "{name}");
    }
    Ok(())
}

#[test]
fn init_refuses_bad_hosts_and_a_directory_with_other_files() -> anyhow::Result<()> {
    let workstation = Workstation::new()?;
    for (hosts, words) in [
        ("--hosts=10.0.0.1:2379", "without a scheme and a port"),
        ("--hosts=10.0.0.256", "not a host name"),
        ("--hosts=db1,DB1,db3", "same name or host"),
        ("--hosts=localhost", "cannot reach"),
    ] {
        workstation.refuse("init", &[hosts], words)?;
    }
    workstation.refuse("update", &[], "cluster.yaml")?;
    ensure!(!workstation.path("").exists());
    fs::create_dir_all(workstation.path("admin"))?;
    fs::write(workstation.path("admin/notes"), "mine")?;
    workstation.refuse("init", &[HOSTS], "has other files")
}

#[test]
fn names_ipv4_and_ipv6_reach_urls_and_certificates() -> anyhow::Result<()> {
    for platform in PLATFORMS {
        let workstation =
            Workstation::with_cluster(&["--hosts=DB1.Example.com,10.0.0.2,[FD00::3]", platform])?;
        let variables = workstation.variables("node3")?;
        assert_eq!(
            variables["ETCD_INITIAL_CLUSTER"],
            "node1=https://db1.example.com:2380,node2=https://10.0.0.2:2380,node3=https://[fd00::3]:2380"
        );
        assert_eq!(variables["ETCD_ADVERTISE_CLIENT_URLS"], "https://[fd00::3]:2379");
        for host in ["db1.example.com", "10.0.0.2", "fd00::3"] {
            ensure!(workstation.certificate_has_host("node3", host), "{host}");
        }
        ensure!(!workstation.certificate_has_host("node3", "10.0.0.4"));
        ensure!(workstation.succeed("update", &[])?.contains("mix IPv4 and IPv6"));
        workstation.edit("extra-hosts: []", "extra-hosts: ['fd00::2', 10.0.0.3]")?;
        ensure!(!workstation.succeed("update", &[])?.contains("mix IPv4 and IPv6"));
    }
    Ok(())
}

#[test]
fn description_reads_the_same_with_crlf_a_bom_and_capitals() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&["--hosts=db1.example.com,10.0.0.2,fd00::3"])?;
    let (before, text) = (workstation.files()?, workstation.read("cluster.yaml")?);
    for variant in [
        text.replace('\n', "\r\n"),
        format!("\u{feff}{text}"),
        format!("\u{feff}{}", text.replace('\n', "\r\n").trim_end()),
        text.replace("db1.example.com", "DB1.Example.COM").replace("fd00::3", "FD00:0::3"),
    ] {
        fs::write(workstation.path("cluster.yaml"), &variant)?;
        workstation.succeed("update", &[])?;
        assert_eq!(workstation.changes_since(&before)?, ["cluster.yaml"], "{variant}");
    }
    Ok(())
}

#[test]
fn unknown_key_is_refused_with_the_nearest_known_one() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    for (known, typed) in [("members", "memebrs"), ("image", "Image"), ("snapshot-keep", "snapshots_keep")] {
        workstation.edit(&format!("{known}:"), &format!("{typed}:"))?;
        for command in ["update", "renew"] {
            workstation.refuse(command, &[], &format!("unknown key {typed:?}: did you mean {known:?}?"))?;
        }
        workstation.edit(&format!("{typed}:"), &format!("{known}:"))?;
    }
    Ok(())
}

#[test]
fn update_and_renew_keep_the_ca_the_token_and_the_password() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let (identity, mut certificate) = (workstation.identity()?, workstation.read("node1/certs/peer.pem")?);
    workstation.edit("snapshot-keep: 4", "snapshot-keep: 8\n  archive-dir: s3://backups/prod")?;
    workstation.edit("image: kvorum", "image: registry.example.com/kvorum:1")?;
    let steps = workstation.succeed("update", &[])?;
    ensure!(steps.contains("node2/member\n") && !steps.contains("bootstrap"), "{steps}");
    let variables = workstation.variables("node2")?;
    ensure!(variables["ETCD_SNAPSHOT_KEEP"] == "8" && variables["ETCD_ARCHIVE_DIR"] == "s3://backups/prod");
    ensure!(workstation.read("node2/.env")?.contains("KVORUM_IMAGE=registry.example.com/kvorum:1\n"));
    ensure!(workstation.read("node1/certs/peer.pem")? == certificate && workstation.identity()? == identity);

    workstation.edit("extra-hosts: []", "extra-hosts: [etcd.example.com]")?;
    for command in ["update", "renew", "renew"] {
        workstation.succeed(command, &[])?;
        let renewed = workstation.read("node1/certs/peer.pem")?;
        ensure!(renewed != certificate && workstation.identity()? == identity, "{command}");
        ensure!(
            ["10.0.0.3", "etcd.example.com"]
                .iter()
                .all(|host| workstation.certificate_has_host("node3", host))
        );
        certificate = renewed;
    }
    Ok(())
}

#[test]
fn lost_ca_key_or_password_is_never_replaced() -> anyhow::Result<()> {
    for name in ["ca-key.pem", "root-password"] {
        let workstation = Workstation::with_cluster(&[HOSTS])?;
        fs::remove_file(workstation.path("admin").join(name))?;
        workstation.refuse("renew", &[], name)?;
        workstation.refuse("replace", &["node3", "--host=10.0.0.4", &stopped_endpoint()?], name)?;
    }
    Ok(())
}

#[test]
fn password_file_with_more_than_the_password_is_refused() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let htpasswd = format!("root:{}", workstation.read("admin/root-password.bcrypt")?);
    for (text, cause) in
        [("word \r\n", "ends with a space"), (&htpasswd, "has a hash"), (&"p".repeat(73), "72 bytes")]
    {
        fs::write(workstation.path("admin/root-password"), text)?;
        workstation.refuse("update", &[], cause)?;
    }
    fs::write(workstation.path("admin/root-password"), "\u{feff}word\r\n")?;
    workstation.succeed("update", &[])?;
    assert_eq!(workstation.read("admin/curlrc")?.lines().next(), Some("user = \"root:word\""));
    Ok(())
}

#[test]
fn refused_replacement_changes_no_file() -> anyhow::Result<()> {
    let workstation = Workstation::with_cluster(&[HOSTS])?;
    let stopped = stopped_endpoint()?;
    for (member, host, words) in [
        ("node4", "--host=10.0.0.4", "no member \"node4\""),
        ("node3", "--host=10.0.0.1", "same name or host"),
        ("node3", "--host=10.0.0.4:2380", "not a host name"),
        ("node3", "--host=10.0.0.4", "needs a quorum"),
    ] {
        workstation.refuse("replace", &[member, host, &stopped, "--command-timeout=200ms"], words)?;
    }
    Ok(())
}
