//! The members according to the database and the WAL together. A member that the uncommitted end of the log adds may
//! already run, and have entries that this one lacks.

use apply::{ApplyError, Position, apply_site_change};
use backend::Store;
use command::{Command, SiteChange, decode_commands};
use membership::{Change, Members};
use types::{Index, MemberRecord, Sites};
use wal::WalReader;

/// The WAL is read in parts of this size, in bytes.
pub(super) const READ_BYTES: u64 = 1 << 20;

/// The members after the entry `commit`, and as learners those that later entries add, with their sites. Nothing is written.
pub(crate) fn members_at_log_end(
    store: &Store,
    wal: &WalReader,
    commit: Index,
) -> Result<(Vec<MemberRecord>, Sites), Box<dyn std::error::Error + Send + Sync>> {
    let mut next = Position::load(store)?.unwrap_or_default().index.0 + 1;
    let (members, mut unwritten, end) = (Members::open(store)?, store.batch(), wal.last_index() + 1);
    while next < end {
        for entry in wal.entries(next, end, READ_BYTES)? {
            let (index, is_committed) = (Index(next), next <= commit.0);
            next += 1;
            let commands = decode_commands(raft_node::entry_commands(entry));
            for authored in commands.map_err(|source| ApplyError::Entry { index, source })? {
                let change = match authored.command {
                    Command::AddMember(new) => {
                        Change::Add(MemberRecord { learner: new.learner || !is_committed, ..new })
                    }
                    Command::PromoteMember(id) if is_committed => Change::Promote(id),
                    Command::RemoveMember(id) if is_committed => Change::Remove(id),
                    Command::UpdateMember { id, peer_urls } if is_committed => {
                        let _refused = members.apply_peer_urls(id, peer_urls);
                        continue;
                    }
                    Command::SetMember(published) => {
                        let _refused = members.apply_member_attributes(&published);
                        continue;
                    }
                    Command::Site(change) if is_committed || matches!(change, SiteChange::Set(..)) => {
                        let _refused = apply_site_change(&members, change, &mut unwritten);
                        continue;
                    }
                    _ => continue,
                };
                let _refused = members.apply_change(&change, &mut unwritten);
            }
        }
    }
    Ok((members.list(), members.sites()))
}
