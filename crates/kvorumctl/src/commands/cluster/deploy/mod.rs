//! `cluster`: writes a description of a cluster, and from it a folder for each machine and one for the administrator.
//!
//! The description and the administrator's secrets are the only state, and everything else is derived from them. So every
//! command can be repeated. The scripts that the folders get are in `docker/cluster`.

mod admin;
mod apply;
mod credentials;
mod description;
mod directory;
mod folders;
mod host;
mod replace;
mod settings;
mod spec;

use std::fmt::Write as _;
use std::fs;
use std::path::{self, Path, PathBuf};

use clap::{Args, Subcommand};
use stdx::shell_quote;

use self::credentials::{Credentials, Renewal};
use self::description::{Description, Platform};
use self::directory::{ClusterDir, failed};
use self::host::Host;
use crate::error::{CliError, CliResult};
use crate::output::{eprint_line, print};
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Prepare a new cluster with TLS, users and backups.
    Init(InitArgs),
    /// Make the machines as cluster.yaml describes them. Run it as admin/apply.
    Apply(apply::ApplyArgs),
    /// Only write the folders again, after an edit of cluster.yaml.
    Update(DirArg),
    /// Write the folders again, with new certificates from the same CA.
    Renew(DirArg),
    /// Register a new machine for a lost member, and write the folders again.
    Replace(replace::ReplaceArgs),
    /// Decide the steps of the script `member`.
    #[command(hide = true)]
    Member(apply::MemberArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DirArg {
    /// The cluster's directory, which has cluster.yaml and the folders.
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  kvorumctl cluster init --dir=prod --hosts=10.0.0.1,10.0.0.2,10.0.0.3")]
pub(crate) struct InitArgs {
    #[command(flatten)]
    place: DirArg,
    /// The host name or IP address of each machine.
    #[arg(long, required = true, value_delimiter = ',', value_name = "HOSTS")]
    hosts: Vec<String>,
    /// What runs the members. Default: compose.
    #[arg(long = "for", value_name = "compose|systemd", hide_possible_values = true)]
    platform: Option<Platform>,
    /// The image of the members, for Compose. Default: kvorum.
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
    /// The Debian package for the machines, for systemd. Default: the one that they have.
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// The login on the machines. Default: that of your ssh, or root for systemd without --sudo.
    #[arg(long, value_name = "NAME")]
    ssh_user: Option<String>,
    /// Use sudo on the machines.
    #[arg(long)]
    sudo: bool,
}

impl ClusterCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Init(args) => args.run(),
            Self::Apply(args) => Box::pin(args.run(session)).await,
            Self::Member(args) => Box::pin(args.run(session)).await,
            Self::Update(args) => args.write_again(Renewal::IfNeeded),
            Self::Renew(args) => args.write_again(Renewal::Always),
            Self::Replace(args) => Box::pin(args.run(session)).await,
        }
    }
}

impl InitArgs {
    fn run(self) -> CliResult {
        let hosts = self.hosts.iter().map(|host| Host::parse(host)).collect::<Result<Vec<_>, _>>();
        let hosts = hosts.map_err(|reason| CliError::bad_arguments(format!("--hosts: {reason}")))?;
        let new = Description {
            package: self.package.as_deref().map(|file| package_path(file, &self.place.dir)).transpose()?,
            ssh_user: self.ssh_user,
            uses_sudo: self.sudo,
            ..Description::new(hosts.clone(), self.platform.unwrap_or_default(), self.image.clone())
        };
        // What is written must be readable again, so the arguments pass the checks of the file.
        Description::parse(&new.to_text()).map_err(CliError::bad_arguments)?;
        let dir = ClusterDir::create(&self.place.dir)?;
        let description = if dir.has_description() {
            let old = dir.read_description()?;
            let is_same = old.members.iter().map(|member| &member.host).eq(&hosts)
                && self.platform.is_none_or(|platform| platform == old.platform)
                && self.image.is_none_or(|image| image == old.image)
                && (new.package.is_none() || new.package == old.package)
                && (new.ssh_user.is_none() || new.ssh_user == old.ssh_user)
                && (old.uses_sudo || !new.uses_sudo);
            if !is_same {
                return Err(dir.already_used());
            }
            old
        } else {
            Credentials::create_new(&dir)?;
            dir.mark_new()?;
            dir.write_description(&new.to_text())?;
            new
        };
        let mut text = write_folders(&dir, &description, Renewal::IfNeeded)?;
        text.push_str(&apply_advice(&dir));
        text.push_str(&machine_commands(&dir, &description, description.members.iter(), " bootstrap"));
        let _ = writeln!(text, "\nThen check the cluster:\n  {} doctor", dir.admin_command());
        let _ = writeln!(
            text,
            "\nKeep a copy of {} in a safe place, and off the machines: it has the CA's key and root's password.",
            dir.path().display()
        );
        if settings::backup_dir(&description).is_some_and(|dir| dir.starts_with('/')) {
            text.push_str(
                "Each member saves its backups on its own machine, and they are lost with that machine. Copy them elsewhere \
                 with `member copy-backups DIR`, or set archive-dir to a bucket in cluster.yaml.\n",
            );
        }
        print(text.as_bytes())
    }
}

/// The path of a package from the cluster's directory, so that both can be moved together.
fn package_path(file: &Path, dir: &Path) -> Result<String, CliError> {
    fs::metadata(file).map_err(failed("read", file))?;
    let [file, dir] = [file, dir].map(|path| path::absolute(path).map_err(failed("read", path)));
    let (file, dir) = (file?, dir?);
    let beside = dir.parent().and_then(|parent| file.strip_prefix(parent).ok());
    Ok(beside.map_or_else(|| file.clone(), |rest| Path::new("..").join(rest)).display().to_string())
}

impl DirArg {
    fn write_again(&self, renewal: Renewal) -> CliResult {
        let dir = ClusterDir::open(&self.dir)?;
        let description = dir.read_description()?;
        let has_folder = |member: &&description::Member| dir.path().join(&member.name).exists();
        let (old, mut new): (Vec<_>, Vec<_>) = description.members.iter().partition(has_folder);
        // Without any folder, nothing tells which members the cluster has.
        let old = if old.is_empty() { std::mem::take(&mut new) } else { old };
        let mut text = write_folders(&dir, &description, renewal)? + &apply_advice(&dir);
        for member in new {
            let (admin, name, url) = (dir.admin_command(), &member.name, description.peer_url(&member.host));
            let _ = writeln!(text, "  {admin} member add {name} --learner --peer-urls={}", shell_quote(url));
            text.push_str(&machine_commands(&dir, &description, [member].into_iter(), ""));
            let _ = writeln!(text, "  {admin} member promote {name}");
        }
        text.push_str(&machine_commands(&dir, &description, old.into_iter(), ""));
        for entry in fs::read_dir(dir.path()).map_err(failed("read", dir.path()))?.flatten() {
            let is_listed = description.members.iter().any(|member| entry.file_name() == *member.name);
            if !is_listed && entry.path().join(folders::CHECKSUMS).exists() {
                eprint_line(&format!(
                    "warning: {} belongs to no member in cluster.yaml. Remove that member from the cluster, and delete the folder",
                    entry.path().display()
                ));
            }
        }
        print(text.as_bytes())
    }
}

/// Writes all folders, and returns a text that says so.
fn write_folders(dir: &ClusterDir, description: &Description, renewal: Renewal) -> Result<String, CliError> {
    let credentials = Credentials::load(dir, description, renewal)?;
    folders::write(dir, description, &credentials)?;
    let names: Vec<&str> = description.members.iter().map(|member| member.name.as_str()).collect();
    let mut text = format!("Wrote the folders admin, {} in {}.\n", names.join(", "), dir.path().display());
    let has_address = |is_v4: bool| {
        description
            .members
            .iter()
            .any(|member| matches!(member.host, Host::Address(address) if address.is_ipv4() == is_v4))
    };
    if has_address(true) && has_address(false) && description.extra_hosts.is_empty() {
        text.push_str(
            "\nThe hosts mix IPv4 and IPv6, and a member refuses a peer whose address is not in the certificates. So first list the other \
             address of each machine as extra-hosts in cluster.yaml.\n",
        );
    }
    Ok(text)
}

/// The commands for those who work by hand follow this text.
fn apply_advice(dir: &ClusterDir) -> String {
    format!(
        "\nNow run:\n  {}\n\nOr do its work by hand, one command after the other:\n",
        shell_quote(dir.admin().join("apply"))
    )
}

/// The first argument of ssh.
fn login(description: &Description, host: &str) -> String {
    let needs_root = description.platform == Platform::Systemd && !description.uses_sudo;
    match description.ssh_user.as_deref().or(needs_root.then_some("root")) {
        Some(user) => format!("{user}@{host}"),
        None => host.to_owned(),
    }
}

fn machine_commands<'a>(
    dir: &ClusterDir,
    description: &Description,
    members: impl Iterator<Item = &'a description::Member>,
    command: &str,
) -> String {
    let sudo = if description.uses_sudo { "sudo " } else { "" };
    let mut text = String::new();
    for description::Member { name, host } in members {
        let (folder, target) =
            (shell_quote(dir.path().join(name)), shell_quote(login(description, &host.in_url()) + ":"));
        let login = login(description, &host.to_string());
        let _ = writeln!(text, "  scp -rp {folder} {target} && ssh {login} {sudo}{name}/member{command}");
    }
    text
}
