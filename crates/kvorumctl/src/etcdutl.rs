//! The offline tool `etcdutl`: works on snapshots and data directories, without connecting to members.
//!
//! It has its own command line for the commands in `commands/`, with the flags of etcdutl 3.5 and 3.6. Like there,
//! environment variables do not set flags.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::arg_order::move_subcommands_first;
use crate::command_line::adapt_help_examples;
use crate::commands::cluster::migrate;
use crate::commands::local::completion;
use crate::commands::local::version;
use crate::commands::maintenance::backup;
use crate::commands::maintenance::defrag;
use crate::commands::maintenance::hashkv;
use crate::commands::maintenance::snapshot;
use crate::error::{CliError, CliResult};
use crate::flags::with_go_bool_flags;
use crate::help::with_help;
use crate::invocation::{Invocation, block_on, print_error_details_first};
use crate::output::Output;
use crate::usage::print_help_or_fail;

/// The program name that selects this tool.
pub(crate) const NAME: &str = "etcdutl";

#[derive(Debug, Parser)]
#[command(
    name = NAME,
    about = "Offline tool for snapshots and data directories of Kvorum and etcd, compatible with etcdutl.",
    max_term_width = 100,
    disable_version_flag = true
)]
struct CommandLine {
    /// Output format: simple, json, jsonl, yaml, fields or table.
    #[arg(short = 'w', long, global = true, default_value = "simple", value_name = "FORM")]
    write_out: String,
    #[command(subcommand)]
    action: EtcdutlCommand,
}

/// The commands.
#[derive(Debug, Subcommand)]
enum EtcdutlCommand {
    /// Check and restore snapshots.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Print the hash of the keys in a snapshot.
    Hashkv(hashkv::HashKvArgs),
    /// Copy the data directory of a member.
    Backup(backup::BackupArgs),
    /// Prepare a data directory for another version.
    Migrate(MigrateArgs),
    /// Return free space of a stopped member's database to the disk.
    Defrag(DefragArgs),
    /// Print a completion script for a shell.
    Completion(completion::CompletionArgs),
    /// Print the version.
    Version(version::VersionArgs),
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Check a snapshot file and summarize its content.
    Status(snapshot::status::StatusArgs),
    /// Create a member's data directory from a snapshot.
    Restore(Box<snapshot::restore::RestoreArgs>),
    /// Only prints an error, since this must be done with `etcdctl snapshot save`.
    #[command(hide = true)]
    Save(SaveArgs),
}

#[derive(Debug, Args)]
struct SaveArgs {
    #[arg(hide = true)]
    _args: Vec<String>,
}

#[derive(Debug, Args)]
struct MigrateArgs {
    /// Data directory of a stopped member.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Version to prepare it for, such as 3.6.
    #[arg(long, value_name = "X.Y")]
    target_version: String,
    /// Accepted for etcdutl; has no effect.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct DefragArgs {
    /// Data directory of a stopped member.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

/// The command line. Directories that etcdctl does not require are required here.
fn build_command() -> Command {
    let needs = |inner: Command, flags: &'static [&'static str]| {
        flags.iter().fold(inner, |inner, flag| inner.mut_arg(flag, |arg| arg.required(true)))
    };
    let root = CommandLine::command()
        .mut_subcommand("backup", |inner| needs(inner, &["data_dir", "target"]))
        .mut_subcommand("snapshot", |inner| {
            inner.mut_subcommand("restore", |inner| needs(inner, &["data_dir"]))
        });
    with_go_bool_flags(root).mut_subcommands(|inner| adapt_help_examples(inner, NAME))
}

/// Runs a command.
pub(crate) fn run(invocation: &Invocation) -> CliResult {
    let more = "-w selects the output format. To talk to running members, use etcdctl.";
    let mut root = with_help(build_command(), NAME, more);
    let words = move_subcommands_first(&root, invocation.arguments.iter().skip(1).cloned().collect());
    let words = std::iter::once(OsString::from(NAME)).chain(words);
    let matches = root.try_get_matches_from_mut(words);
    if let Ok(matches) = &matches {
        crate::quoted_paths::check(&root, matches)?;
    }
    let parsed = match matches.and_then(|matches| CommandLine::from_arg_matches(&matches)) {
        Ok(parsed) => parsed,
        Err(error) => return print_help_or_fail::<()>(&root, &error).map(drop),
    };
    let output = Output::new(&parsed.write_out, false)?;
    block_on(parsed.action.run(output, &invocation.environment)).map_err(print_error_details_first)
}

impl EtcdutlCommand {
    async fn run(
        self,
        output: Output,
        environment: &std::collections::BTreeMap<String, String>,
    ) -> CliResult {
        match self {
            Self::Snapshot(SnapshotCommand::Status(inner)) => inner.run(output, environment).await,
            Self::Snapshot(SnapshotCommand::Restore(inner)) => inner.run(environment).await,
            Self::Snapshot(SnapshotCommand::Save(_)) => {
                Err(CliError::bad_arguments("In order to download snapshot use: `etcdctl snapshot save ...`"))
            }
            Self::Hashkv(inner) => inner.run(output).await,
            Self::Backup(inner) => inner.run(environment).await,
            Self::Migrate(inner) => {
                migrate::version::check_target_version(&inner.target_version, &inner.data_dir)
            }
            Self::Defrag(inner) => defrag::run_offline(inner.data_dir).await,
            Self::Completion(inner) => inner.run(build_command()),
            Self::Version(_) => version::VersionArgs::run(NAME),
        }
    }
}
