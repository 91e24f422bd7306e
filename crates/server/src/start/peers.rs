//! Loads what a starting member knows about its peers.

use std::path::Path;
use std::sync::Arc;

use lifecycle::state_machine::Running;
use lifecycle::{MemberStatus, PeerRecords};
use transport::PeerKey;
use types::MemberId;
use wal::WalReader;

use super::BaseComponents;
use crate::config::{Config, Handles};
use crate::state::peer_registry::PeerRegistry;
use crate::state::replicated::ReplicatedStateCell;
use crate::state::status::SharedStatus;

pub(super) fn open_registry(
    config: &Config,
    handles: &Handles,
    base: &BaseComponents,
    state: &Arc<ReplicatedStateCell>,
    shared: &Arc<SharedStatus>,
    wal: WalReader,
) -> Arc<PeerRegistry> {
    // It is derived from the WAL's salt, so the directories of all releases have one, and it moves with them.
    let directory = base.provisional_history.0;
    let mut saved =
        shared.member_dir().and_then(|dir| load_records(dir, base.id, directory)).unwrap_or_default();
    saved.directories.insert(base.id, directory);
    let aside = shared
        .member_dir()
        .and_then(Path::parent)
        .and_then(datadir::last_moved_aside)
        .map(|dir| datadir::member_dir(&dir));
    for dir in shared.member_dir().into_iter().chain(aside.as_deref()) {
        let json = datadir::RecoveryFile::Successor.read(dir).ok().flatten().unwrap_or_default();
        let before = saved.clone();
        saved.add_choice_of(&serde_json::from_slice(&json).unwrap_or_default());
        if saved != before && Some(dir) == shared.member_dir() {
            audit::record_history_change(handles.audit.as_ref(), "Unfence", "its history is kept");
        }
    }
    drop(handles.audit.clone().map(|log| shared.audit.set(log)));
    let mut identity = MemberStatus::default();
    (identity.name, identity.cluster, identity.member) =
        (Some(config.cluster.name.clone()), base.cluster, base.id);
    identity.process = Some(rand::random());
    identity.rejoins = config.cluster.auto_rejoin
        || config.cluster.auto_replace && membership::is_rejoined_member_id(base.id);
    let (key, unsaved_seed) = load_key(shared.member_dir());
    identity.key = Some(key.public());
    let life_cycle = Running::new(std::time::Instant::now(), base.id, saved, base.has_left_cluster);
    let registry = PeerRegistry {
        identity,
        key,
        unsaved_seed: unsaved_seed.into(),
        state: Arc::clone(state),
        shared: Arc::clone(shared),
        wal,
        clock: Arc::clone(&handles.clock),
        life_cycle: life_cycle.with_initial_urls(config.initial_cluster.listed_urls.clone()).into(),
        condition: handles.condition.clone(),
        changed: tokio::sync::Notify::new(),
        needs_lookup: Arc::default(),
        key_changes: tokio::sync::watch::Sender::default(),
    };
    Arc::new(registry)
}

/// The key in the directory `member_dir`, or else a new one. Also returns its secret if that cannot be stored yet.
///
/// The peers fetch a new key by themselves, so a full disk stops no start.
fn load_key(member_dir: Option<&Path>) -> (PeerKey, Option<[u8; 32]>) {
    if let Some(seed) = member_dir.and_then(datadir::read_peer_key) {
        return (PeerKey::from_seed(&seed), None);
    }
    let seed = rand::random();
    let failure = member_dir.and_then(|dir| datadir::write_peer_key(dir, &seed).err());
    if let Some(error) = &failure {
        tracing::warn!(%error, "cannot store the key of this member; trying again");
    }
    (PeerKey::from_seed(&seed), failure.map(|_| seed))
}

/// The records in the directory `member_dir`, if they were written on the WAL that has the id `directory`. Without them, the
/// member learns the same from the first peer that it meets.
fn load_records(member_dir: &Path, member: MemberId, directory: u64) -> Option<PeerRecords> {
    let bytes = datadir::read_peers(member_dir).inspect_err(|error| {
        tracing::warn!(%error, "the data directories of the other members are unknown, and are recorded again");
    });
    PeerRecords::decode(&bytes.ok()??).filter(|records| records.directories.get(&member) == Some(&directory))
}
