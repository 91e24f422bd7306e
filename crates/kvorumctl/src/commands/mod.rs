//! The commands: one folder per subject.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod concurrency;
pub(crate) mod kv;
pub(crate) mod local;
pub(crate) mod maintenance;
pub(crate) mod status;
pub(crate) mod support;

use clap::{Command, Subcommand};

use self::auth::{enable, role, user};
use self::cluster::{deploy, downgrade, member, migrate, move_leader, raise_level, site};
use self::concurrency::{elect, lease, lock};
use self::kv::{compaction, del, get, history, keys, ls, make_mirror, put, transfer, txn, watch};
use self::local::{completion, context, man, options, tls, version};
use self::maintenance::{alarm, backup, defrag, hashkv, snapshot};
use self::status::{check, doctor, endpoint, overview, top};
use crate::error::CliResult;
use crate::session::Session;

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Write a key.
    Put(put::PutArgs),
    /// Read a key or a range of keys.
    Get(get::GetArgs),
    /// List one level of the keys below a prefix.
    Ls(ls::LsArgs),
    /// List the versions of a key, including its deletions.
    History(history::HistoryArgs),
    /// Delete a key or a range of keys.
    Del(del::DelArgs),
    /// Compare, then read and write, in one transaction.
    Txn(txn::TxnArgs),
    /// Show changes of keys as they happen.
    Watch(watch::WatchArgs),
    /// Count keys and their sizes by prefix.
    #[command(subcommand)]
    Keys(keys::KeysCommand),
    /// Discard the history before a revision.
    Compaction(compaction::CompactionArgs),
    /// Manage leases: keys that expire.
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// Take a named lock, and run a command under it.
    Lock(lock::LockArgs),
    /// Take part in an election, or watch its leaders.
    Elect(elect::ElectArgs),
    /// List, add, replace and remove members.
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Show health, status and hashes of each member.
    Endpoint(endpoint::EndpointArgs),
    /// Transfer leadership to another member.
    MoveLeader(move_leader::MoveLeaderArgs),
    /// List the sites, and move the votes to the standby.
    #[command(subcommand)]
    Site(site::SiteCommand),
    /// List and disarm alarms, and recover from NOSPACE.
    #[command(subcommand)]
    Alarm(alarm::AlarmCommand),
    /// Return free space of the database to the disk.
    Defrag(defrag::DefragArgs),
    /// Save, check and restore snapshots.
    // As in etcdctl, where no other command begins with that letter.
    #[command(subcommand, alias = "s")]
    Snapshot(snapshot::SnapshotCommand),
    /// Copy the data directory of a member.
    Backup(backup::BackupArgs),
    /// Print the hash of the keys in a snapshot.
    Hashkv(hashkv::HashKvArgs),
    /// Copy keys to another cluster, then mirror their changes.
    MakeMirror(make_mirror::MakeMirrorArgs),
    /// Write keys and values as lines of JSON.
    Export(transfer::export::ExportArgs),
    /// Bring keys back from a backup, an export or the history.
    Import(transfer::import::ImportArgs),
    /// Copy a v2 tree into v3 keys.
    Migrate(migrate::MigrateArgs),
    /// End the time for a rollback, and use the newest format.
    #[command(after_help = raise_level::HELP)]
    RaiseLevel,
    /// Prepare etcd for an older version; Kvorum needs no such step.
    #[command(subcommand)]
    Downgrade(downgrade::DowngradeCommand),
    /// Turn authentication on or off.
    #[command(subcommand)]
    Auth(enable::AuthCommand),
    /// Manage users, passwords and their roles.
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage roles and their permissions.
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Show each member in one line.
    Status(overview::StatusArgs),
    /// Check the cluster for problems.
    Doctor(doctor::DoctorArgs),
    /// Show members, request rates and latencies, live.
    Top(top::TopArgs),
    /// Measure performance, or memory use.
    #[command(subcommand)]
    Check(check::CheckCommand),
    /// Prepare the machines of a cluster, and keep them current.
    #[command(subcommand)]
    Cluster(deploy::ClusterCommand),
    /// Create a CA and certificates.
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Print the version.
    Version(version::VersionArgs),
    /// Print a completion script for a shell.
    Completion(completion::CompletionArgs),
    /// Print the manual page, or write all of them.
    Man(man::ManArgs),
    /// List the flags that all commands share.
    Options(options::OptionsArgs),
    /// Save connection flags under a name.
    #[command(subcommand)]
    Context(context::ContextCommand),
}

impl CliCommand {
    /// Whether the command connects to members.
    pub(crate) fn needs_cluster(&self) -> bool {
        !matches!(
            self,
            Self::Snapshot(snapshot::SnapshotCommand::Status(_) | snapshot::SnapshotCommand::Restore(_))
                | Self::Backup(_)
                | Self::Hashkv(_)
                | Self::Cluster(_)
                | Self::Tls(_)
                | Self::Version(_)
                | Self::Completion(_)
                | Self::Man(_)
                | Self::Options(_)
                | Self::Context(_)
        )
    }

    /// `definition` builds the whole command line for a program name, for `completion` and `man`.
    pub(crate) async fn run(self, session: &Session, definition: fn(&str) -> Command) -> CliResult {
        match self {
            Self::Put(action) => action.run(session).await,
            Self::Get(action) => action.run(session).await,
            Self::Ls(action) => action.run(session).await,
            Self::History(action) => Box::pin(action.run(session)).await,
            Self::Status(_) => overview::StatusArgs::run(session).await,
            Self::Del(action) => action.run(session).await,
            Self::Txn(action) => action.run(session).await,
            Self::Watch(action) => action.run(session).await,
            Self::Compaction(action) => action.run(session).await,
            Self::Lease(action) => action.run(session).await,
            Self::Lock(action) => action.run(session).await,
            Self::Elect(action) => action.run(session).await,
            Self::Member(action) => action.run(session).await,
            Self::Endpoint(action) => action.run(session).await,
            Self::MoveLeader(action) => action.run(session).await,
            Self::Site(action) => action.run(session).await,
            Self::Alarm(action) => action.run(session).await,
            Self::Defrag(action) => action.run(session).await,
            Self::Snapshot(action) => action.run(session).await,
            Self::Backup(action) => action.run(&session.environment).await,
            Self::Hashkv(action) => action.run(session.output).await,
            Self::MakeMirror(action) => Box::pin(action.run(session)).await,
            Self::Migrate(action) => Box::pin(action.run(session)).await,
            Self::RaiseLevel => raise_level::run(session).await,
            Self::Downgrade(action) => action.run(session).await,
            Self::Auth(action) => action.run(session).await,
            Self::User(action) => action.run(session).await,
            Self::Role(action) => action.run(session).await,
            Self::Check(action) => action.run(session).await,
            Self::Cluster(action) => action.run(session).await,
            Self::Tls(action) => action.run(session),
            Self::Version(_) => version::VersionArgs::run(session.name),
            Self::Completion(action) => action.run(definition(session.name)),
            Self::Man(action) => action.run(definition(session.name), session.name),
            Self::Options(_) => options::OptionsArgs::run(session),
            Self::Context(action) => action.run(session),
            Self::Export(action) => action.run(session).await,
            Self::Import(action) => action.run(session).await,
            Self::Keys(action) => Box::pin(action.run(session)).await,
            Self::Doctor(action) => Box::pin(action.run(session)).await,
            Self::Top(action) => action.run(session).await,
        }
    }
}
