//! Tests of the decision, for a cluster of the members 1, 2 and 3.

mod announcements;
mod attributes;
mod backups;
mod enumeration;
mod lost_directory;
mod pins;
mod recovery;
mod relations;
mod rules;
mod windows;

use types::{ClusterId, HistoryId, HistoryState, Index, MemberId, MemberRecord, Term};

use super::{Answer, BackupState, Reply, StartFlags};
use crate::PublicKey;
use crate::status::{BackupCheck, MemberStatus, Phase};

const CLUSTER: ClusterId = ClusterId(0xc);
const HISTORY: HistoryId = HistoryId(0xa);
/// The last acknowledged write.
const LAST_WRITE: (Term, Index) = (Term(2), Index(30));

fn url(number: u64) -> String {
    format!("http://m{number}:2380")
}

fn record(number: u64, has_served: bool) -> MemberRecord {
    let client_urls = has_served.then(|| format!("http://m{number}:2379")).into_iter().collect();
    MemberRecord {
        id: MemberId(number),
        name: format!("m{number}"),
        peer_urls: vec![url(number)],
        client_urls,
        learner: false,
    }
}

fn flags(number: u64, rejoins: bool) -> StartFlags {
    StartFlags {
        name: format!("m{number}"),
        own_urls: vec![url(number)],
        cluster: CLUSTER,
        member: MemberId(number),
        members: (1..=3).map(|number| record(number, false)).collect(),
        rejoins,
        process: number,
        ..StartFlags::default()
    }
}

fn empty(number: u64) -> MemberStatus {
    MemberStatus {
        name: Some(format!("m{number}")),
        phase: Phase::Empty,
        cluster: CLUSTER,
        ..MemberStatus::default()
    }
}

fn empty_with(number: u64, backups: BackupCheck) -> MemberStatus {
    MemberStatus { backups, ..empty(number) }
}

fn found_backups() -> BackupState {
    BackupState::Found { location: String::new(), command: String::new() }
}

/// On a new directory, before its first contact.
fn bootstrapped(number: u64) -> MemberStatus {
    let mut status = MemberStatus {
        phase: Phase::Bootstrapped,
        member: MemberId(number),
        members: flags(number, false).members,
        applied: Index(1),
        history: Some(HistoryState::Unnamed(Index(1))),
        ..empty(number)
    };
    status.handshake.records.directories.insert(MemberId(number), 200 + number);
    status.handshake.last_entry = (Term(1), Index(1));
    status
}

/// From a snapshot, with the old ids.
fn restored(number: u64) -> MemberStatus {
    let mut status = MemberStatus { phase: Phase::Running, restore_hash: Some(7), ..bootstrapped(number) };
    (status.applied, status.history) = (Index(2), Some(HistoryState::Unnamed(Index(2))));
    status.handshake.last_entry = (Term(1_000_000), Index(2));
    status
}

/// On its own directory, whose log ends at `last`.
fn running(number: u64, last: u64) -> MemberStatus {
    let mut status = MemberStatus {
        phase: Phase::Running,
        members: (1..=3).map(|number| record(number, true)).collect(),
        applied: Index(last),
        history: Some(HistoryState::Named(HISTORY, Index(6))),
        restore_hash: Some(0),
        ..bootstrapped(number)
    };
    status.handshake.records.directories = (1..=3).map(|number| (MemberId(number), 100 + number)).collect();
    status.handshake.last_entry = (LAST_WRITE.0, Index(last));
    status
}

fn key(number: u64) -> PublicKey {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    PublicKey(bytes)
}

/// As the process with this number tells it after its start. It has the key with that number.
fn started(process: u64, status: MemberStatus) -> MemberStatus {
    MemberStatus { process: Some(process), key: Some(key(process)), is_recovering: Some(false), ..status }
}

/// What the URL of the member `number` answers.
fn answer(number: u64, status: impl Into<Option<MemberStatus>>) -> Answer {
    Answer::new(
        &url(number),
        status.into().map_or(Reply::Silent("refused".to_owned()), |status| Reply::Status(Box::new(status))),
    )
}
