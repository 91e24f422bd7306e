//! The client for `ETCDCTL_API=2`, with the commands, flags, output and exit codes that etcdctl has in this mode.
//!
//! It is a separate command line that uses the same client library.

mod error;
mod flags;
mod health;
mod keys;
mod members;
mod output;
mod roles;
mod session;
mod users;
mod watch;

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::commands::local::version;
use crate::commands::maintenance::backup;
use crate::error::{CliError, CliResult, exit};
use crate::flags::with_go_bool_flags;
use crate::help::{print_if_help_error, strip_bool_values, with_help};
use crate::invocation::{Invocation, block_on};
use crate::output::{eprint_line, print, print_line};

use flags::GlobalFlags;
use session::V2Session;

/// The command line for `ETCDCTL_API=2`.
#[derive(Debug, Parser)]
#[command(
    about = "Command-line client for etcd's v2 API (ETCDCTL_API=2), compatible with etcdctl.",
    after_help = "Environment variables: ETCDCTL_ENDPOINTS, ETCDCTL_USERNAME, ETCDCTL_PASSWORD, ETCDCTL_CERT_FILE, ETCDCTL_KEY_FILE, \
                  ETCDCTL_CA_FILE, ETCDCTL_DISCOVERY_SRV. Flags override them.\n\nExamples:\n  ETCDCTL_API=2 kvorumctl set \
                  /message hello --ttl 60\n  ETCDCTL_API=2 kvorumctl ls --recursive -p /\n  ETCDCTL_API=2 kvorumctl \
                  watch --forever --recursive /",
    max_term_width = 100,
    disable_version_flag = true
)]
struct CommandLine {
    #[command(flatten)]
    globals: GlobalFlags,
    #[command(subcommand)]
    action: Option<V2Command>,
}

/// The commands.
#[derive(Debug, Subcommand)]
enum V2Command {
    /// Read a key.
    Get(keys::GetArgs),
    /// List a directory.
    Ls(keys::LsArgs),
    /// Set a key.
    Set(keys::SetArgs),
    /// Create a key that does not exist.
    Mk(keys::MkArgs),
    /// Update an existing key.
    Update(keys::UpdateArgs),
    /// Remove a key or a directory.
    Rm(keys::RmArgs),
    /// Create a directory that does not exist.
    Mkdir(keys::DirArgs),
    /// Create a directory, or change its TTL.
    Setdir(keys::DirArgs),
    /// Change the TTL of an existing directory.
    Updatedir(keys::DirArgs),
    /// Remove an empty directory, or a key.
    Rmdir(keys::DirArgs),
    /// Wait for a change of a key and print it.
    Watch(watch::WatchArgs),
    /// Run a command for each change of a key.
    ExecWatch(watch::ExecWatchArgs),
    /// Check the health of the cluster.
    ClusterHealth(health::ClusterHealthArgs),
    /// List, add and remove members.
    #[command(subcommand)]
    Member(members::MemberCommand),
    /// Manage users and their roles.
    #[command(subcommand)]
    User(users::UserCommand),
    /// Manage roles and their permissions.
    #[command(subcommand)]
    Role(roles::RoleCommand),
    /// Turn authentication on or off.
    #[command(subcommand)]
    Auth(roles::AuthCommand),
    /// Copy the data directory of a stopped member.
    Backup(backup::BackupArgs),
}

/// The names of all long flags.
fn collect_long_flags(root: &Command, names: &mut BTreeSet<String>) {
    for arg in root.get_arguments() {
        names.extend(arg.get_long().map(str::to_owned));
        names.extend(arg.get_all_aliases().into_iter().flatten().map(str::to_owned));
    }
    root.get_subcommands().for_each(|command| collect_long_flags(command, names));
}

/// Go's flags may have one dash or two: `-peers` is `--peers`. A certificate is not a flag, although it begins with dashes, so
/// it is moved to the end, behind `--`.
fn normalize_dashes(words: impl Iterator<Item = OsString>, names: &BTreeSet<String>) -> Vec<OsString> {
    const WITH_CERTIFICATES: [&str; 2] = ["--swap-with-value", "--with-value"];
    let (mut flags, mut certificate, mut are_flags) = (Vec::<OsString>::new(), None, true);
    for word in words {
        let text = word.to_str().unwrap_or_default();
        are_flags &= text != "--";
        let name = text.strip_prefix('-').and_then(|flag| flag.split('=').next()).unwrap_or_default();
        let is_of_flag = flags.last().is_some_and(|last| WITH_CERTIFICATES.iter().any(|flag| last == flag));
        if are_flags && text.starts_with("-----BEGIN ") && !is_of_flag && certificate.is_none() {
            certificate = Some(word);
        } else if are_flags && name.len() > 1 && names.contains(name) {
            flags.push(format!("-{text}").into());
        } else {
            flags.push(word);
        }
    }
    if certificate.is_some() && are_flags {
        flags.push("--".into());
    }
    flags.extend(certificate);
    flags
}

/// Runs a v2 command.
pub(crate) fn run(name: &'static str, invocation: &Invocation) -> CliResult {
    let mut root = with_go_bool_flags(CommandLine::command().name(name).bin_name(name))
        .infer_subcommands(false)
        .args_override_self(true)
        .mut_subcommands(|command| {
            let path = format!("{name} {}", command.get_name());
            with_help(
                command,
                &path,
                &format!("`{name} --help` lists the flags that stand before the command."),
            )
        });
    let mut names = BTreeSet::new();
    collect_long_flags(&root, &mut names);
    let words = normalize_dashes(invocation.arguments.iter().skip(1).cloned(), &names);
    let words = std::iter::once(OsString::from(name)).chain(words);
    let matches = root.try_get_matches_from_mut(words);
    if let Ok(matches) = &matches {
        crate::quoted_paths::check(&root, matches)?;
    }
    let parsed = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(parsed) => parsed,
        Err(error) => return print_help_or_fail(&root, &error),
    };
    if parsed.globals.version {
        print_line(&format!("{name} version: {}\nAPI version: 2", version::version_for_program(name)))?;
        return Ok(());
    }
    let Some(command) = parsed.action else {
        let mut help = CommandLine::command().name(name).bin_name(name);
        return print(strip_bool_values(&help.render_help().to_string()).as_bytes());
    };
    if let V2Command::Backup(command) = command {
        return block_on(async {
            command.run(&invocation.environment).await.map_err(error::strip_error_prefix)
        });
    }
    block_on(async {
        let is_health = matches!(command, V2Command::ClusterHealth(_));
        let session =
            match V2Session::open(&parsed.globals, &invocation.environment, command.reads_locally()).await {
                Err(_) if is_health => {
                    eprint_line("cluster may be unhealthy: failed to list members");
                    return Err(CliError::silent(error::EXIT_SERVER));
                }
                session => session?,
            };
        let manages_users = matches!(command, V2Command::User(_) | V2Command::Role(_) | V2Command::Auth(_));
        let result = command.run(&session).await;
        let has_answered = !result.as_ref().is_err_and(|failure| failure.status == error::EXIT_SERVER);
        if manages_users && has_answered && session.follows_v3().await {
            eprint_line(
                "note: v2 follows the users of v3, which you manage without ETCDCTL_API=2. Its own users and roles, such as \
                 guest, count only after its own `auth enable`",
            );
        }
        result
    })
}

impl V2Command {
    fn reads_locally(&self) -> bool {
        match self {
            Self::Get(keys::GetArgs { consistency, .. }) | Self::Ls(keys::LsArgs { consistency, .. }) => {
                consistency.is_local()
            }
            _ => false,
        }
    }

    async fn run(self, session: &V2Session) -> CliResult {
        match self {
            Self::Get(command) => command.run(session).await,
            Self::Ls(command) => command.run(session).await,
            Self::Set(command) => command.run(session).await,
            Self::Mk(command) => command.run(session).await,
            Self::Update(command) => command.run(session).await,
            Self::Rm(command) => command.run(session).await,
            Self::Mkdir(command) => command.put_dir(session, Some(false)).await,
            Self::Setdir(command) => command.put_dir(session, None).await,
            Self::Updatedir(command) => command.put_dir(session, Some(true)).await,
            Self::Rmdir(command) => command.remove_dir(session).await,
            Self::Watch(command) => command.run(session).await,
            Self::ExecWatch(command) => command.run(session).await,
            Self::ClusterHealth(command) => command.run(session).await,
            Self::Member(command) => command.run(session).await,
            Self::User(command) => command.run(session).await,
            Self::Role(command) => command.run(session).await,
            Self::Auth(command) => command.run(session).await,
            // Handled earlier, because it does not need a connection.
            Self::Backup(_) => Ok(()),
        }
    }
}

/// Prints help if it was requested; otherwise prints etcdctl's message.
fn print_help_or_fail(root: &Command, error: &clap::Error) -> CliResult {
    if let Some(done) = print_if_help_error(error) {
        return done;
    }
    if error.kind() == ErrorKind::InvalidSubcommand {
        let word = error.get(clap::error::ContextKind::InvalidSubcommand);
        let word = word.map_or_default(ToString::to_string);
        return Err(CliError {
            status: exit::INVALID_INPUT,
            text: None,
            details: vec![format!("No help topic for '{word}'")],
        });
    }
    let usage = crate::usage::usage_error(root, error);
    let text = usage.text.unwrap_or_default();
    let details = std::iter::once(text).chain(usage.details).collect();
    Err(CliError { status: exit::ERROR, text: None, details })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_dash_flags_are_normalized_but_not_pem_values() {
        const PEM: &str = "-----BEGIN CERTIFICATE-----";
        let names = ["peers", "ttl", "swap-with-value"].map(str::to_owned).into_iter().collect();
        let normalize = |words: &[&str]| {
            let words = words.iter().map(OsString::from);
            normalize_dashes(words, &names)
                .into_iter()
                .map(|word| word.into_string().expect("text"))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            normalize(&["-peers", "a", "get", "-x", "-ttl=5"]),
            ["--peers", "a", "get", "-x", "--ttl=5"]
        );
        assert_eq!(normalize(&["set", "/k", PEM, "--ttl", "60"]), ["set", "/k", "--ttl", "60", "--", PEM]);
        assert_eq!(
            normalize(&["set", "/k", PEM, "-swap-with-value", PEM]),
            ["set", "/k", "--swap-with-value", PEM, "--", PEM]
        );
        assert_eq!(normalize(&["set", "--", "-peers", PEM]), ["set", "--", "-peers", PEM]);
    }
}
