//! Executes the commands of one entry.
//!
//! INVARIANT: the batch gets the row of a user or role once per entry, however many commands change it. The same holds for
//! changes of a member's URLs and name.

use std::collections::BTreeSet;
use std::sync::Arc;

use auth::Auth;
use backend::{Batch, Store};
use bytes::Bytes;
use command::{
    Command, CommandError, CommandWithAuthor, Effect, GrantedLease, Outcome, Revocation, V2BridgeWriteResult,
};
use lease::{LeaseInfo, Leases};
use membership::{Change, Members};
use mvcc::{KeyEdit, LeaseMove, Writer};
use quota::Alarms;
use types::{Alarm, AlarmKind, AuthOpError, Author, Index, LeaseId, MemberId, Revision, Txn, TxnOp, v2};
use v2auth::V2Auth;
use v2bridge::{Layout, WriteContext, WriteOutcome};
use v2store::V2Store;

use crate::{
    ApplyError, Authorizer, CommandFilter, GuestRights, NodeCondition, apply_site_change, conversion, fork,
    history, level,
};

/// The list is added later: see [`crate::Records`].
const MEMBERS_CHANGED: Effect = Effect::Members(Vec::new());
/// The effect of a command that reports nothing. The fingerprint covers the kind of effect, so it must stay this one.
const NO_CONTENT: Effect = Effect::SetMember;

pub(crate) struct CommandExecutor<'a, 'w> {
    pub(crate) index: Index,
    pub(crate) store: &'a Store,
    pub(crate) writer: &'a mut Writer<'w>,
    pub(crate) v2: &'a V2Store,
    pub(crate) v2_auth: &'a V2Auth,
    pub(crate) members: &'a Members,
    pub(crate) alarms: &'a Alarms,
    pub(crate) leases: &'a Leases,
    pub(crate) auth: &'a Auth,
    pub(crate) guest_rights: &'a GuestRights,
    pub(crate) changed: ChangedRecords,
    pub(crate) filter: Option<&'a CommandFilter>,
}

/// The records whose rows are not in the batch yet.
#[derive(Default)]
pub(crate) struct ChangedRecords {
    auth: auth::ChangedRows,
    v2_auth: v2auth::ChangedRows,
    members: BTreeSet<MemberId>,
}

impl<'w> CommandExecutor<'_, 'w> {
    pub(crate) fn apply(
        &mut self,
        authored: CommandWithAuthor,
        batch: &mut Batch<'_>,
    ) -> Result<Outcome, ApplyError> {
        let CommandWithAuthor { author, command } = authored;
        let result = match self.authorize(&author, &command)? {
            _ if is_refused_under_nospace(&command) && self.alarms.is_raised(AlarmKind::NoSpace) => {
                Err(CommandError::NoSpace)
            }
            Err(why) => Err(CommandError::Auth(why)),
            Ok(()) => match self.filter {
                None => self.execute(command, batch)?,
                Some(filter) => {
                    filter(command).map_or(Ok(Ok(NO_CONTENT)), |kept| self.execute(kept, batch))?
                }
            },
        };
        move_leased_keys(self.leases, self.writer.take_lease_moves());
        Ok(Outcome { revision: self.revision(), result, lacks_rows: self.writer.take_rows_omitted_flag() })
    }

    /// Ends the entry, and stages the rows of the records that it has changed.
    pub(crate) fn finish(self, batch: &mut Batch<'_>) {
        self.auth.stage(&self.changed.auth, batch);
        self.v2_auth.stage(&self.changed.v2_auth, batch);
        for id in self.changed.members {
            self.members.stage(id, batch);
        }
    }

    fn authorize(&self, author: &Author, command: &Command) -> Result<Result<(), AuthOpError>, ApplyError> {
        let Self { auth, v2_auth, leases, guest_rights, .. } = *self;
        let NodeCondition { path, kinds } =
            match (Authorizer { auth, v2_auth, leases, guest_rights }).check(author, command) {
                Ok(Some(condition)) => condition,
                decided => return Ok(decided.map(drop)),
            };
        let is_directory = match command {
            Command::BridgedV2 { prefix, .. } => {
                v2bridge::is_directory(&Layout::new(prefix.clone()), self.writer, leases, &path)
                    .map_err(|source| ApplyError::Mvcc { index: self.index, source })?
            }
            _ => self.v2.is_directory(&path),
        };
        let is_permitted = is_directory.is_none_or(|is_directory| kinds.includes(is_directory));
        Ok(if is_permitted { Ok(()) } else { Err(AuthOpError::Denied) })
    }

    fn execute(
        &mut self,
        command: Command,
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, ApplyError> {
        let index = self.index;
        let failed = |source| ApplyError::Mvcc { index, source };
        Ok(match command {
            Command::Put(put) if put.lease.is_some() && !self.leases.contains(put.lease) => {
                Err(CommandError::LeaseNotFound)
            }
            Command::Put(put) => {
                separate_command_error(self.writer.put(&put)).map_err(failed)?.map(Effect::Put)
            }
            Command::DeleteRange(delete) => separate_command_error(self.writer.delete_range(&delete))
                .map_err(failed)?
                .map(Effect::DeleteRange),
            Command::Txn(txn) => {
                let exists = |lease| self.leases.contains(lease);
                separate_command_error(self.writer.txn(&txn, &exists)).map_err(failed)?.map(Effect::Txn)
            }
            Command::Compact(revision) => separate_command_error(self.writer.compact(revision))
                .map_err(failed)?
                .map(|()| Effect::Compact),
            Command::V2 { write, now } => Ok(Effect::V2(self.v2.apply(&write, now, batch))),
            Command::V2Auth(change) => {
                let verdict = self.v2_auth.apply(&change, &mut self.changed.v2_auth);
                self.v2.skip_indexes(verdict.indexes);
                Ok(Effect::V2Auth(verdict.result))
            }
            Command::BridgedV2 { prefix, write, now, lease } => {
                self.apply_bridged_v2_write(prefix, &write, now, lease, batch).map_err(failed)?
            }
            Command::ExpireBridged { prefix, leases } => {
                self.expire_bridged_v2_keys(prefix, &leases, batch).map_err(failed)?
            }
            Command::SetMember(member) => {
                let done = self.members.apply_member_attributes(&member);
                self.changed.members.extend(done.is_ok().then_some(member.id));
                batch.delete(backend::Family::Meta, &conversion::unpublished_member_key(member.id));
                done.map(|()| Effect::SetMember).map_err(CommandError::Member)
            }
            Command::AddMember(member) => {
                let done = self.change_members(&Change::Add(member.clone()), batch);
                for url in member.peer_urls.iter().filter(|_| done.is_ok()) {
                    batch.delete(backend::Family::Meta, &fork::vacant_url_key(url));
                }
                done
            }
            Command::PromoteMember(id) => self.change_members(&Change::Promote(id), batch),
            Command::UpdateMember { id, peer_urls } => {
                let done = self.members.apply_peer_urls(id, peer_urls);
                self.changed.members.extend(done.is_ok().then_some(id));
                done.map(|()| MEMBERS_CHANGED).map_err(CommandError::Member)
            }
            Command::RemoveMember(id) => {
                let done = self.change_members(&Change::Remove(id), batch);
                if done.is_ok() {
                    self.alarms.disarm_member(id, batch);
                }
                done
            }
            Command::Alarm { raise, member, kind } => {
                let done = self.alarms.apply_alarm(raise, Alarm { member, kind }, batch);
                Ok(Effect::Alarms(done.into_iter().collect()))
            }
            Command::GrantLease { id, ttl } => self.grant_lease(id, ttl, batch),
            Command::RevokeLeases(leases) => self.revoke_leases(&leases, batch).map_err(failed)?,
            Command::CheckpointLeases(mut leases) => {
                leases.retain(|lease| {
                    self.leases.apply_checkpoint(lease.id, lease.born, lease.remaining, batch).is_ok()
                });
                Ok(Effect::Checkpointed(leases))
            }
            Command::Auth(change) => {
                let done = self.auth.apply(change, self.index, &mut self.changed.auth);
                done.map(Effect::Auth).map_err(CommandError::Auth)
            }
            Command::RaiseLevel(level) => {
                level::raise_cluster_level(self.store, level, batch)?;
                Ok(NO_CONTENT)
            }
            Command::CheckHash => Ok(NO_CONTENT),
            Command::NameHistory(id) => {
                history::set_history_id(self.store, id, index, batch)?;
                Ok(NO_CONTENT)
            }
            Command::Site(change) => apply_site_change(self.members, change, batch)
                .map(|()| MEMBERS_CHANGED)
                .map_err(CommandError::Member),
        })
    }

    fn grant_lease(&self, id: LeaseId, ttl: i64, batch: &mut Batch<'_>) -> Result<Effect, CommandError> {
        let born = self.index;
        self.leases
            .apply_grant(id, LeaseInfo { ttl, remaining: 0, born, deadline: None }, batch)
            .map_err(from_lease_error)?;
        Ok(Effect::Granted { id, ttl, born })
    }

    fn revoke_leases(
        &mut self,
        leases: &[Revocation],
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        let mut revoked = Vec::new();
        for lease in leases {
            let Ok((born, mut keys)) = self.leases.apply_revoke(lease.id, lease.born, batch) else {
                continue;
            };
            keys.try_for_each(|key| self.writer.apply_edit(KeyEdit::delete(key)))?;
            self.writer.end_request();
            revoked.push((lease.id, born));
        }
        Ok(if revoked.is_empty() { Err(CommandError::LeaseNotFound) } else { Ok(Effect::Revoked(revoked)) })
    }

    fn apply_bridged_v2_write(
        &mut self,
        prefix: Bytes,
        write: &v2::Write,
        now: v2::Timestamp,
        lease: LeaseId,
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        let layout = Layout::new(prefix);
        let mut context = self.bridge_write_context(&layout, batch);
        let WriteOutcome { result, granted, ended } = match v2bridge::apply(&mut context, write, now, lease) {
            Ok(written) => written,
            Err(v2bridge::ApplyError::Lease(why)) => return Ok(Err(from_lease_error(why))),
            Err(v2bridge::ApplyError::Keyspace(error)) => return Err(error),
        };
        let born = self.index;
        let granted = granted.map(|v2bridge::GrantedLease { id, ttl, deadline }| GrantedLease {
            id,
            ttl,
            born,
            deadline,
        });
        let (prefix, result) = (layout.prefix().clone(), result.map(Arc::new));
        Ok(Ok(Effect::Bridged(V2BridgeWriteResult { prefix, result, granted, ended })))
    }

    fn expire_bridged_v2_keys(
        &mut self,
        prefix: Bytes,
        leases: &[Revocation],
        batch: &mut Batch<'_>,
    ) -> Result<Result<Effect, CommandError>, mvcc::WriteError> {
        let layout = Layout::new(prefix);
        let mut context = self.bridge_write_context(&layout, batch);
        let mut revoked = Vec::new();
        for lease in leases {
            revoked.append(&mut v2bridge::expire(&mut context, lease.id, lease.born)?);
        }
        Ok(if revoked.is_empty() { Err(CommandError::LeaseNotFound) } else { Ok(Effect::Revoked(revoked)) })
    }

    fn bridge_write_context<'r, 'b, 's>(
        &'r mut self,
        layout: &'r Layout,
        batch: &'b mut Batch<'s>,
    ) -> WriteContext<'r, 'w, 'b, 's> {
        WriteContext { layout, writer: self.writer, leases: self.leases, batch, born: self.index }
    }

    fn change_members(&self, change: &Change, batch: &mut Batch<'_>) -> Result<Effect, CommandError> {
        self.members.apply_change(change, batch).map_err(CommandError::Member)?;
        Ok(MEMBERS_CHANGED)
    }

    fn revision(&self) -> Revision {
        self.writer.revision()
    }
}

/// Whether a command needs space: writes that may add a v3 version, and new leases. Deletes and compactions do not.
pub fn is_refused_under_nospace(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::GrantLease { .. } => true,
        Command::Txn(txn) => contains_put(txn),
        Command::BridgedV2 { write, .. } => {
            !matches!(write, v2::Write::Delete { .. } | v2::Write::CompareAndDelete { .. })
        }
        _ => false,
    }
}

// Checks both branches, because a rejection must not depend on what is stored. The depth of transactions is limited.
fn contains_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        TxnOp::Put(_) => true,
        TxnOp::Txn(inner) => contains_put(inner),
        TxnOp::Range(_) | TxnOp::Delete(_) => false,
    })
}

fn from_lease_error(why: lease::LeaseError) -> CommandError {
    match why {
        lease::LeaseError::NotFound => CommandError::LeaseNotFound,
        lease::LeaseError::Exists => CommandError::LeaseExists,
        lease::LeaseError::TtlTooLarge => CommandError::LeaseTtlTooLarge,
        lease::LeaseError::TooMany => CommandError::TooManyLeases,
    }
}

// A rejected request is an outcome. Any other error stops the member.
fn separate_command_error<T>(
    result: Result<T, mvcc::WriteError>,
) -> Result<Result<T, CommandError>, mvcc::WriteError> {
    match result {
        Ok(done) => Ok(Ok(done)),
        Err(mvcc::WriteError::Refused(why)) => Ok(Err(match why {
            mvcc::RequestError::KeyNotFound => CommandError::KeyNotFound,
            mvcc::RequestError::LeaseNotFound => CommandError::LeaseNotFound,
            mvcc::RequestError::Compacted => CommandError::Compacted,
            mvcc::RequestError::FutureRevision => CommandError::FutureRevision,
        })),
        Err(fatal) => Err(fatal),
    }
}

pub(crate) fn move_leased_keys(leases: &Leases, moves: Vec<LeaseMove>) {
    for LeaseMove { key, source, target } in moves {
        leases.apply_key_move(&key, source, target);
    }
}
