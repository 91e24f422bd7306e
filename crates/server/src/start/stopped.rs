//! What a stopped member would tell its peers.
//!
//! INVARIANT: nothing in the data directory is changed.

use std::error::Error;

use apply::Position;
use backend::{Options, Store};
use datadir::ReadOnlyDataDir;
use lifecycle::{MemberStatus, PeerRecords, Phase};
use quota::Alarms;
use types::{Alarm, AlarmKind, ClusterId, Index, MemberId, Term};

use crate::state::peer_registry::describe_history;
use crate::storage::log_members::members_at_log_end;

/// Memory for reading the database, in bytes.
const MEMORY_BYTES: usize = 16 << 20;

/// The status of the member in `dir`, whose data must have been verified. Alarms and the id of the history are those of the
/// last flush.
pub fn stopped_member_status(dir: &ReadOnlyDataDir) -> Result<MemberStatus, Box<dyn Error + Send + Sync>> {
    let mut status = MemberStatus::default();
    status.phase = Phase::Empty;
    let Some(log) = wal::inspect(dir.wal())? else { return Ok(status) };
    let (Some(identity), Some(wal)) = (log.identity, log.reader) else { return Ok(status) };
    let options = Options { memory_bytes: MEMORY_BYTES, ..Options::default() };
    let store = Store::open_read_only(&dir.generations().current()?.path, &options)?;
    let position = Position::load(&store)?.unwrap_or_default();
    (status.cluster, status.member) = (ClusterId(identity.cluster), MemberId(identity.member));
    (status.phase, status.applied) = (Phase::Running, position.index);
    (status.members, status.sites) = members_at_log_end(&store, &wal, Index(log.found?.hard_state.commit))?;
    let own = status.members.iter().find(|member| member.id == status.member);
    status.name = Some(own.map_or_default(|own| own.name.clone()));
    status.is_corrupt =
        Alarms::open(&store)?.contains(Alarm { member: status.member, kind: AlarmKind::Corrupt });
    describe_history(&store, &mut status);
    // A snapshot may have been installed just before the member stopped.
    let last = (Term(wal.term(wal.last_index()).unwrap_or_default()), Index(wal.last_index()));
    status.handshake.last_entry = last.max((position.term, position.index));
    let records = datadir::read_peers(dir.member_dir()).ok().flatten();
    status.handshake.records = records.and_then(|bytes| PeerRecords::decode(&bytes)).unwrap_or_default();
    Ok(status)
}
