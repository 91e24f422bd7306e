//! Looks for the backups of a member without data, which must not bootstrap an empty cluster beside them.
//!
//! Ids alone do not show whose backups they are: a restore, a replacement or a new peer URL gives a cluster other ids than its flags
//! lead to. So a file counts unless its content shows another cluster. Files in a bucket and encrypted files always count, because
//! a member has neither the permission nor the key to read them.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use backup_store::Location;
use lifecycle::decision::BackupState;
use restore::SnapshotCluster;
use types::{ClusterId, FORCED_TERMS, MemberId, MemberRecord};
use wal_archive::{LogFile, SnapshotFile};

use crate::StartupSettings;

const DEFAULT_PEER_PORT: &str = "2380";

fn locations(settings: &StartupSettings) -> impl Iterator<Item = &PathBuf> {
    let snapshots = settings.snapshot_dir.iter().filter(|_| settings.snapshot_dir != settings.archive_dir);
    settings.archive_dir.iter().chain(snapshots)
}

/// What is known without a listing.
pub(crate) fn unlisted(settings: &StartupSettings) -> BackupState {
    if locations(settings).next().is_some() { BackupState::Unlisted } else { BackupState::None }
}

/// Lists the directories and buckets. `members` are the initial ones.
pub(crate) async fn list(settings: &StartupSettings, members: &[MemberRecord]) -> BackupState {
    for path in locations(settings) {
        let (location, path, access) =
            (path.display().to_string(), path.clone(), settings.backup_access.clone());
        let planned = PlannedCluster::new(members, &settings.params.token);
        let search = move || planned.has_backups_in(&Location::open(&path, &access)?);
        match tokio::task::spawn_blocking(search).await.map_err(io::Error::from).flatten() {
            Ok(false) => {}
            Ok(true) => return BackupState::Found { location, command: restore_command(settings, members) },
            Err(error) => return BackupState::Unreadable(format!("{location}: {error}")),
        }
    }
    BackupState::None
}

/// The cluster that the flags would bootstrap.
struct PlannedCluster {
    id: ClusterId,
    /// The ids of its members, and those that they had if the cluster began without TLS, at the same port or at the default one.
    members: BTreeSet<MemberId>,
    peer_urls: BTreeSet<String>,
}

impl PlannedCluster {
    fn new(members: &[MemberRecord], token: &str) -> Self {
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        let peer_urls: BTreeSet<_> = members.iter().flat_map(|member| member.peer_urls.clone()).collect();
        let secure = peer_urls.iter().filter_map(|url| url.strip_prefix("https://")?.rsplit_once(':'));
        let before_tls = secure
            .flat_map(|(host, port)| [port, DEFAULT_PEER_PORT].map(|port| format!("http://{host}:{port}")))
            .map(|url| membership::member_id(&[url], token));
        Self { id: membership::cluster_id(&ids), members: before_tls.chain(ids).collect(), peer_urls }
    }

    /// Whether files in `location` count as backups of this cluster.
    fn has_backups_in(&self, location: &Location) -> io::Result<bool> {
        let files = match location.list("") {
            Err(error)
                if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind())
                    && !location.is_bucket() =>
            {
                Vec::new()
            }
            files => files?,
        };
        // One readable file of another cluster speaks for all files of its writer, unless one is of this cluster.
        let (mut writers, mut foreign, mut own) = (BTreeSet::new(), BTreeSet::new(), self.members.clone());
        for path in files.iter().map(|file| &file.path) {
            let needs_reading = |writer| !location.is_bucket() && !own.contains(&writer);
            let (writer, is_own) = if let Some(file) = SnapshotFile::parse(path) {
                let content = needs_reading(file.member).then(|| SnapshotCluster::read(path).ok()).flatten();
                (file.member, content.map(|cluster| self.is_same(&cluster)))
            } else if let Some(file) = LogFile::parse(path) {
                let content =
                    needs_reading(file.member).then(|| wal_archive::Reader::open(path).ok()).flatten();
                (file.member, content.map(|log| log.header().cluster == self.id))
            } else {
                continue;
            };
            writers.insert(writer);
            match is_own {
                Some(true) => own.insert(writer),
                Some(false) => foreign.insert(writer),
                None => continue,
            };
        }
        Ok(writers.iter().any(|writer| own.contains(writer) || !foreign.contains(writer)))
    }

    /// Whether `found` is this cluster, or what has become of it.
    fn is_same(&self, found: &SnapshotCluster) -> bool {
        let ids: Vec<_> = found.members.iter().map(|member| member.id).collect();
        // It still has the ids of its bootstrap, so at the same URLs, it had another token.
        let is_as_bootstrapped = found.term.0 < FORCED_TERMS && membership::cluster_id(&ids) == found.id;
        let mut urls = found.members.iter().flat_map(|member| &member.peer_urls);
        found.id == self.id
            || ids.iter().any(|id| self.members.contains(id))
            || !is_as_bootstrapped && urls.any(|url| self.peer_urls.contains(url))
    }
}

fn restore_command(settings: &StartupSettings, members: &[MemberRecord]) -> String {
    let params = &settings.params;
    let pairs =
        members.iter().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let own_urls: Vec<String> = params.peer_urls.iter().map(ToString::to_string).collect();
    // The command is run in another directory than the member.
    let path = |path: &PathBuf| {
        let absolute = std::path::absolute(path).ok().filter(|_| !backup_store::is_url(path));
        absolute.as_ref().unwrap_or(path).display().to_string()
    };
    let flags = [
        // Only this flag takes a directory by itself, also one that has only snapshots.
        ("archive-dir", locations(settings).next().map(path)),
        ("identity", settings.backup_access.encrypts().then(|| "KEY-FILE".to_owned())),
        ("data-dir", Some(path(&settings.data_dir))),
        ("wal-dir", settings.wal_dir.as_ref().map(path)),
        ("name", Some(params.name.clone())),
        ("initial-cluster", Some(pairs.collect::<Vec<_>>().join(","))),
        ("initial-cluster-token", Some(params.token.clone())),
        ("initial-advertise-peer-urls", Some(own_urls.join(","))),
    ];
    let snapshots = locations(settings).nth(1).map(path).map(stdx::shell_quote);
    let flags =
        flags.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", stdx::shell_quote(value?))));
    std::iter::once("kvorumctl snapshot restore".to_owned())
        .chain(snapshots)
        .chain(flags)
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use types::Term;

    use super::*;

    fn members(urls: &str, token: &str) -> Vec<MemberRecord> {
        let record = |url: &str| {
            let peer_urls = vec![url.to_owned()];
            let id = membership::member_id(&peer_urls, token);
            MemberRecord { id, name: String::new(), peer_urls, client_urls: Vec::new(), learner: false }
        };
        urls.split(' ').map(record).collect()
    }

    fn bootstrapped(urls: &str, token: &str) -> SnapshotCluster {
        let members = members(urls, token);
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        SnapshotCluster { id: membership::cluster_id(&ids), term: Term(2), members }
    }

    #[test]
    fn cluster_is_recognized_after_its_ids_or_urls_have_changed() {
        const URLS: &str = "https://a:1 https://b:1";
        let restored = |urls| SnapshotCluster { term: Term(FORCED_TERMS), ..bootstrapped(urls, "restore") };
        let replaced =
            |urls| SnapshotCluster { members: members(URLS, "later"), ..bootstrapped(urls, "own") };
        let planned = PlannedCluster::new(&members(URLS, "own"), "own");
        for (case, found, is_same) in [
            ("unchanged", bootstrapped(URLS, "own"), true),
            ("before TLS", bootstrapped("http://a:1 http://b:1", "own"), true),
            ("before TLS at another port", bootstrapped("http://a:2380 http://b:2380", "own"), true),
            ("before it has grown", bootstrapped("https://a:1", "own"), true),
            ("all members replaced", replaced(URLS), true),
            ("grown and replaced", replaced("https://a:1"), true),
            ("restored", restored(URLS), true),
            ("another token", bootstrapped(URLS, "other"), false),
            ("other machines", bootstrapped("https://c:1", "own"), false),
            ("restored on other machines", restored("https://c:1"), false),
        ] {
            assert_eq!(planned.is_same(&found), is_same, "{case}");
        }
    }
}
