//! The copy as a new cluster of one member, and the commands to try it.
//!
//! INVARIANT: the copy has its own cluster id, knows no other member, and listens on loopback ports that no member uses.
//! It reads no variable, so none can point it at etcd's directories.
//! INVARIANT: a client needs the same certificates for the copy as for etcd.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};

use restore::RestorePlan;

use super::cluster::EtcdCluster;
use super::error::Error;
use super::plan::{Plan, ServerTls};

const NAME: &str = "rehearsal";
/// Below the range for outgoing connections, and that of Kubernetes' node ports.
const PORTS: Range<u16> = 24_000..30_000;
const PORT_TRIES_MAX: usize = 100;

pub(crate) struct TrialCluster {
    scratch: PathBuf,
    client_url: String,
    peer_url: String,
    /// The flags that it takes from etcd.
    etcd_flags: Vec<String>,
}

impl TrialCluster {
    pub(crate) fn new(scratch: &Path, cluster: &EtcdCluster, plan: &Plan) -> Result<Self, Error> {
        let records = || cluster.members.iter().map(|member| &member.record);
        let urls = || records().flat_map(|record| record.client_ur_ls.iter().chain(&record.peer_ur_ls));
        // A member that is down needs its ports again.
        let is_free = |port: &u16| {
            !urls().any(|url| url.ends_with(&format!(":{port}")))
                && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
        };
        let mut pairs =
            (0..PORT_TRIES_MAX).map(|_| rand::random_range(PORTS) & !1).map(|port| [port, port + 1]);
        let [client, peer] = pairs.find(|pair| pair.iter().all(is_free)).ok_or(Error::Port)?;
        let url = |tls, port| {
            format!("{}://127.0.0.1:{port}", if tls == ServerTls::Off { "http" } else { "https" })
        };
        Ok(Self {
            scratch: scratch.to_owned(),
            client_url: url(plan.client_port_tls, client),
            peer_url: url(plan.peer_port_tls, peer),
            etcd_flags: plan.trial_flags.clone(),
        })
    }

    pub(crate) fn restore_plan(&self) -> RestorePlan {
        let token = format!("{NAME}-{:x}", rand::random::<u64>());
        RestorePlan::new(
            self.scratch.join("data"),
            NAME,
            &format!("{NAME}={}", self.peer_url),
            &self.peer_url,
            &token,
        )
        .expect("one member with a valid URL")
    }

    pub(crate) fn start_instructions(&self, cluster: &EtcdCluster) -> String {
        let Self { scratch, client_url, peer_url, etcd_flags } = self;
        let program = std::env::current_exe().unwrap_or_else(|_| "kvorum".into());
        let mut start = vec![
            "env".to_owned(),
            "-i".to_owned(),
            program.display().to_string(),
            format!("--name={NAME}"),
            format!("--data-dir={}", scratch.join("data").display()),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
        ];
        start.extend(etcd_flags.iter().cloned());
        let client = program.with_file_name("kvorumctl").display().to_string();
        let mut read = vec!["env".to_owned(), "-i".to_owned(), client, format!("--endpoints={client_url}")];
        if client_url.starts_with("https") {
            let files = cluster.source.tls.clone().unwrap_or_default();
            // The certificate is only known to be valid for the host that was called.
            read.push(match files.cacert.filter(|_| cluster.source.endpoint.host() == "127.0.0.1") {
                Some(cacert) => format!("--cacert={}", absolute_path_text(&cacert)),
                None => "--insecure-skip-tls-verify".to_owned(),
            });
            if let Some((cert, key)) = files.pair {
                read.extend([
                    format!("--cert={}", absolute_path_text(&cert)),
                    format!("--key={}", absolute_path_text(&key)),
                ]);
            }
        }
        read.extend(cluster.user.iter().map(|user| format!("--user={user}")));
        read.extend(["get", "", "--prefix", "--keys-only"].map(str::to_owned));
        let remove = ["rm".to_owned(), "-r".to_owned(), scratch.display().to_string()];
        format!(
            "To try the copy, as a new cluster of one member:\n  {}\nTo read from it:\n  {}\n\
             It has all of etcd's secrets, and takes space. Delete it before the swap:\n  {}\n",
            shell_command(&start),
            shell_command(&read),
            shell_command(&remove)
        )
    }
}

fn absolute_path_text(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

/// A line for a POSIX shell.
fn shell_command(words: &[String]) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_=/.:,+@".contains(letter);
    let quoted = |word: &String| {
        if !word.is_empty() && word.chars().all(is_plain) {
            word.clone()
        } else {
            format!("'{}'", word.replace('\'', r"'\''"))
        }
    };
    words.iter().map(quoted).collect::<Vec<_>>().join(" ")
}
