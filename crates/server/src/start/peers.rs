//! Loads what a starting member knows about its peers.

use std::path::Path;
use std::sync::Arc;

use lifecycle::state_machine::Running;
use lifecycle::{MemberStatus, PeerRecords};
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
    let registry = PeerRegistry {
        identity,
        state: Arc::clone(state),
        shared: Arc::clone(shared),
        wal,
        clock: Arc::clone(&handles.clock),
        life_cycle: Running::new(std::time::Instant::now(), base.id, saved, base.has_left_cluster).into(),
        condition: handles.condition.clone(),
        changed: tokio::sync::Notify::new(),
    };
    Arc::new(registry)
}

/// The records in the directory `member_dir`, if they were written on the WAL that has the id `directory`. Without them, the
/// member learns the same from the first peer that it meets.
fn load_records(member_dir: &Path, member: MemberId, directory: u64) -> Option<PeerRecords> {
    let bytes = datadir::read_peers(member_dir).inspect_err(|error| {
        tracing::warn!(%error, "the data directories of the other members are unknown, and are recorded again");
    });
    PeerRecords::decode(&bytes.ok()??).filter(|records| records.directories.get(&member) == Some(&directory))
}
