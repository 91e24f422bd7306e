//! `tls init`: creates a CA and certificates for a cluster, and prints the flags to use them.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt as _, fchown, lchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use clap::{Args, Subcommand};
use stdx::shell_quote;
use tls::{CertFiles, CertRequest, GeneratedCertPair, generate_certs};

use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print};
use crate::password::{self, PASSWORD_HASH_FILE};
use crate::session::Session;

/// The common name of the peer certificate. One CA signs everything, so this name is what tells members from clients.
const PEER_NAME: &str = "peer";

const DEFAULT_CLIENT: &str = "client";
const DAY: Duration = Duration::from_hours(24);

#[derive(Debug, Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a CA, and certificates for servers, peers and clients.
    Init(TlsInitArgs),
}

#[derive(Debug, Args)]
#[command(
    after_help = "Existing files are kept; only missing ones are created, signed by the CA in the directory.\n\nExample:\n  kvorumctl tls init --hosts 10.0.0.1,10.0.0.2,10.0.0.3,node1,node2,node3 --dir certs"
)]
pub(crate) struct TlsInitArgs {
    /// All host names and IP addresses that members are reached by.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOSTS")]
    hosts: Vec<String>,
    /// Directory for the files.
    #[arg(long, default_value = "certs", value_name = "DIR")]
    dir: PathBuf,
    /// Also copy the files that members need into this existing directory, in place of older ones. If root runs the command, new files in both directories then belong to that directory's owner.
    #[arg(long, value_name = "DIR")]
    member_dir: Option<PathBuf>,
    /// Also ask for root's password, and write its hash to root-password.bcrypt, for the members' --initial-root-password-file. This replaces an older hash.
    #[arg(long)]
    root_password: bool,
    /// Common name of the client certificate; with --client-cert-auth it is the user name.
    #[arg(long, default_value = DEFAULT_CLIENT, value_name = "NAME")]
    client: String,
    /// Validity of the certificates, in days.
    #[arg(long, default_value_t = 1825, value_parser = clap::value_parser!(u32).range(1..=36_500), value_name = "DAYS")]
    days: u32,
    /// Validity of the CA, in days.
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500), value_name = "DAYS")]
    ca_days: u32,
}

impl TlsCommand {
    pub(crate) fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Init(verb) => verb.run(session),
        }
    }
}

impl TlsInitArgs {
    fn run(self, session: &Session) -> CliResult {
        let hosts: Vec<String> = self.hosts.iter().map(|host| host.trim().to_owned()).collect();
        for host in &hosts {
            if host.is_empty() || host.contains(['/', ' ']) || (host.contains(':') && !is_ip_address(host)) {
                let text =
                    format!("{host:?} is not a host name or IP address; --hosts takes no ports and no URLs");
                return Err(CliError::bad_arguments(text));
            }
        }
        if self.client == PEER_NAME {
            return Err(CliError::bad_arguments(format!(
                "--client must not be {PEER_NAME:?}: members accept a certificate with that name on their peer port"
            )));
        }
        let ask = || password::prompt("Password of root: ").and_then(password::require_non_empty);
        let root_password = self.root_password.then(ask).transpose()?;
        // The printed flags contain absolute paths, so that they work in any directory.
        let folder = std::path::absolute(&self.dir).map_err(|error| CliError::io(error.to_string()))?;
        let request = CertRequest {
            folder,
            hosts,
            client: self.client,
            validity: DAY * self.days,
            authority_validity: DAY * self.ca_days,
        };
        let files = generate_certs(&request).map_err(|error| CliError::io(error.to_string()))?;
        if let Some(password) = root_password {
            let path = request.folder.join(PASSWORD_HASH_FILE);
            password::hash_line(&password)
                .map_err(|error| io::Error::other(error.to_string()))
                .and_then(|line| replace_private_file(&path, line.as_bytes()))
                .map_err(|error| CliError::io(format!("cannot write {}: {error}", path.display())))?;
        }
        let text = if let Some(dir) = &self.member_dir {
            install_member_files(&files, &request.folder, dir).map_err(|error| {
                CliError::io(format!("cannot copy the members' certificates to {}: {error}", dir.display()))
            })?;
            format!("{}copied the members' files to {}\n", list_files(&files), dir.display())
        } else {
            cert_usage_instructions(session.name, &request, &files)
        };
        print(text.as_bytes())?;
        warn_about_kept_files(&request, &files);
        Ok(())
    }
}

/// Names each certificate from an earlier run that does not do what this one asks for.
fn warn_about_kept_files(request: &CertRequest, CertFiles { authority, server, peer, client }: &CertFiles) {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let user = Some(&request.client).filter(|name| *name != DEFAULT_CLIENT);
    let hosts = &request.hosts[..];
    let wanted =
        [(authority, &[][..], None), (server, hosts, None), (peer, hosts, None), (client, &[][..], user)];
    for (GeneratedCertPair { pair, .. }, hosts, user) in wanted.into_iter().filter(|(made, ..)| made.is_old) {
        let missing: Vec<_> =
            hosts.iter().map(String::as_str).filter(|host| tls::lacks_host(&pair.cert, host)).collect();
        let fault = match tls::not_after(&pair.cert).unwrap_or_default().first() {
            None => "cannot be read".to_owned(),
            Some(_) if !missing.is_empty() => format!("is not valid for {}", missing.join(", ")),
            Some(_) if !authority.is_old => "is not signed by the new CA".to_owned(),
            Some((_, end)) if *end < now => "has expired".to_owned(),
            Some((subject, _)) if user.is_some_and(|name| *subject != format!("CN={name}")) => {
                format!("belongs to {subject}")
            }
            Some(_) => continue,
        };
        eprint_line(&format!(
            "warning: {} was kept, but {fault}. To replace it, move it and {} away, and repeat this command with all hosts",
            pair.cert.display(),
            pair.key.display()
        ));
    }
}

fn is_ip_address(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok()
}

/// Copies all but the CA's key and the client's files from `source` to `target`. Running members reload them.
fn install_member_files(
    CertFiles { authority, server, peer, client }: &CertFiles,
    source: &Path,
    target: &Path,
) -> io::Result<()> {
    let (user, group) = owner_of_new_files(source)?;
    for made in [authority, server, peer, client].into_iter().filter(|made| !made.is_old) {
        [&made.pair.cert, &made.pair.key].into_iter().try_for_each(|path| lchown(path, user, group))?;
    }
    let hash = Some(source.join(PASSWORD_HASH_FILE)).filter(|path| path.exists());
    let certificates =
        [&authority.pair.cert, &server.pair.key, &server.pair.cert, &peer.pair.key, &peer.pair.cert];
    for path in certificates.into_iter().chain(&hash) {
        replace_private_file(&target.join(path.file_name().unwrap_or_default()), &fs::read(path)?)?;
    }
    Ok(())
}

/// If root runs the command, the user and the group of `dir`.
fn owner_of_new_files(dir: &Path) -> io::Result<(Option<u32>, Option<u32>)> {
    let about = dir.metadata()?;
    Ok(rustix::process::geteuid().is_root().then_some((about.uid(), about.gid())).unzip())
}

/// Replaces a file atomically. Only its owner can read it.
fn replace_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    let (user, group) = owner_of_new_files(dir)?;
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    io::Write::write_all(&mut file, content)?;
    fchown(&file, user, group)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    stdx::sync_path(dir)
}

fn list_files(CertFiles { authority, server, peer, client }: &CertFiles) -> String {
    let mut text = String::new();
    for GeneratedCertPair { pair, is_old } in [authority, server, peer, client] {
        let done = if *is_old { "kept" } else { "made" };
        let _ = writeln!(text, "{done} {} {}", pair.cert.display(), pair.key.display());
    }
    text
}

/// The list of created files, and instructions for using them.
fn cert_usage_instructions(program: &str, request: &CertRequest, files: &CertFiles) -> String {
    let CertFiles { authority, server, peer, client } = files;
    let mut text = list_files(files);
    let ca = shell_quote(&authority.pair.cert);
    let _ = write!(
        text,
        "\nDo not copy {} to the members: anyone who has it can sign certificates.\n\nMembers, beside --name, --data-dir and \
         --initial-cluster:\n  kvorum --cert-file={} --key-file={} --trusted-ca-file={ca} --client-cert-auth \
         --peer-cert-file={} --peer-key-file={} --peer-trusted-ca-file={ca} --peer-client-cert-auth \
         --peer-cert-allowed-cn={PEER_NAME}",
        authority.pair.key.display(),
        shell_quote(&server.pair.cert),
        shell_quote(&server.pair.key),
        shell_quote(&peer.pair.cert),
        shell_quote(&peer.pair.key),
    );
    let first = request.hosts.first().map_or("localhost", String::as_str);
    let listened = if is_ip_address(first) { bracket_ipv6(first) } else { "0.0.0.0".to_owned() };
    let called = bracket_ipv6(first);
    let _ = write!(
        text,
        " --listen-client-urls=https://{listened}:2379 --advertise-client-urls=https://{called}:2379 \
         --listen-peer-urls=https://{listened}:2380 --initial-advertise-peer-urls=https://{called}:2380\n\nClients:\n"
    );
    let (cert, key) = (shell_quote(&client.pair.cert), shell_quote(&client.pair.key));
    for tool in if program == "etcdctl" { vec!["etcdctl"] } else { vec!["kvorumctl", "etcdctl"] } {
        let _ = writeln!(
            text,
            "  {tool} --cacert={ca} --cert={cert} --key={key} --endpoints=https://{called}:2379 endpoint health"
        );
    }
    let _ = writeln!(text, "  curl --cacert {ca} --cert {cert} --key {key} https://{called}:2379/health");
    text
}

fn bracket_ipv6(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}
