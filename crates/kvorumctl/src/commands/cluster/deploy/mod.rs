//! `cluster`: writes a description of a cluster, and from it a folder for each machine and one for the administrator.
//!
//! The description and the administrator's secrets are the only state, and everything else is derived from them. So every
//! command can be repeated. The scripts that the folders get are in `docker/cluster`.

mod credentials;
mod description;
mod directory;
mod folders;
mod host;
mod replace;
mod settings;

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use stdx::shell_quote;

use self::credentials::{Credentials, Renewal};
use self::description::{Description, Platform};
use self::directory::ClusterDir;
use self::host::Host;
use crate::error::{CliError, CliResult};
use crate::output::print;
use crate::session::Session;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Prepare a new cluster with TLS, users and backups.
    Init(InitArgs),
    /// Write the folders again, after an edit of cluster.yaml.
    Update(DirArg),
    /// Write the folders again, with new certificates from the same CA.
    Renew(DirArg),
    /// Register a new machine for a lost member, and write the folders again.
    Replace(replace::ReplaceArgs),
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
}

impl ClusterCommand {
    pub(crate) async fn run(self, session: &Session) -> CliResult {
        match self {
            Self::Init(args) => args.run(),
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
        let new = Description::new(hosts.clone(), self.platform.unwrap_or_default(), self.image.clone());
        // What is written must be readable again, so the arguments pass the checks of the file.
        Description::parse(&new.to_text()).map_err(CliError::bad_arguments)?;
        let dir = ClusterDir::create(&self.place.dir)?;
        let description = if dir.has_description() {
            let old = dir.read_description()?;
            let is_same = old.members.iter().map(|member| &member.host).eq(&hosts)
                && self.platform.is_none_or(|platform| platform == old.platform)
                && self.image.is_none_or(|image| image == old.image);
            if !is_same {
                return Err(dir.already_used());
            }
            old
        } else {
            Credentials::create(&dir, None, &credentials::random_password())?;
            dir.write_description(&new.to_text())?;
            new
        };
        let mut text = write_folders(&dir, &description, Renewal::IfNeeded)?;
        text.push_str("\nCopy each folder to its machine, and start the member:\n");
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

impl DirArg {
    fn write_again(&self, renewal: Renewal) -> CliResult {
        let dir = ClusterDir::open(&self.dir)?;
        let description = dir.read_description()?;
        let text = write_folders(&dir, &description, renewal)?;
        print((text + &restart_steps(&dir, &description, description.members.iter())).as_bytes())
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
             address of each machine as extra-hosts in cluster.yaml, and run `kvorumctl cluster update`.\n",
        );
    }
    Ok(text)
}

fn restart_steps<'a>(
    dir: &ClusterDir,
    description: &Description,
    members: impl Iterator<Item = &'a description::Member>,
) -> String {
    format!(
        "\nCopy each folder to its machine, and run its script. Go to the next machine only when the member serves:\n{}",
        machine_commands(dir, description, members, "")
    )
}

fn machine_commands<'a>(
    dir: &ClusterDir,
    description: &Description,
    members: impl Iterator<Item = &'a description::Member>,
    command: &str,
) -> String {
    let user = if description.platform == Platform::Systemd { "root@" } else { "" };
    let mut text = String::new();
    for description::Member { name, host } in members {
        let (folder, target) =
            (shell_quote(dir.path().join(name)), shell_quote(format!("{user}{}:", host.in_url())));
        let _ = writeln!(text, "  scp -rp {folder} {target} && ssh {user}{host} {name}/member{command}");
    }
    text
}
