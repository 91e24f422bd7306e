//! What etcd's chain of appliers does with a v3 request when it replays its WAL after a restart.
//!
//! It differs from Kvorum's state machine in what it refuses. So alarms, users and roles are kept here during an import,
//! and the state machine only gets the commands that etcd executed, with nothing to refuse them for. A request that
//! crosses the quota is executed, although its client gets an error; the alarm is a later entry.

use std::collections::BTreeSet;

use apply::{ApplyError, OpenError, StateMachine};
use auth::{Auth, RoleRecord};
use backend::{Batch, Store};
use command::Command;
use mvcc::WriteError;
use types::{Alarm, AlarmKind, AuthChange, Author, Index, Permission, TxnOp};

use crate::DirImportError;
use crate::permission::is_permitted;
use crate::version::EtcdVersion;

/// What etcd did with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EtcdOutcome {
    Executed,
    Refused,
    /// Some patch releases execute it, and others do not.
    DependsOnRelease,
}

/// The appliers that a request passes.
#[derive(Clone, Copy, Debug)]
struct AlarmAndAuthChecks {
    corrupt: bool,
    capped: bool,
    auth: bool,
}

/// See the module documentation.
pub(crate) struct Applier {
    alarms: BTreeSet<Alarm>,
    chain: AlarmAndAuthChecks,
    auth: Auth,
}

impl AlarmAndAuthChecks {
    /// The chain after a start.
    fn from_alarms(alarms: &BTreeSet<Alarm>) -> Self {
        Self {
            corrupt: has_alarm(alarms, AlarmKind::Corrupt),
            capped: has_alarm(alarms, AlarmKind::NoSpace),
            auth: true,
        }
    }
}

impl Applier {
    /// Takes the alarms out of `machine`, until [`Applier::stage_alarms`].
    pub(crate) fn open(machine: &StateMachine) -> Result<Self, DirImportError> {
        let alarms: BTreeSet<Alarm> = machine.alarms().list().into_iter().collect();
        let store = machine.store();
        let mut batch = store.batch();
        for alarm in &alarms {
            machine.alarms().apply_alarm(false, *alarm, &mut batch);
        }
        store.write(batch)?;
        Ok(Self {
            chain: AlarmAndAuthChecks::from_alarms(&alarms),
            alarms,
            auth: Auth::open(store).map_err(OpenError::Auth)?,
        })
    }

    pub(crate) fn stage_alarms(&self, machine: &StateMachine, batch: &mut Batch<'_>) {
        for alarm in &self.alarms {
            machine.alarms().apply_alarm(true, *alarm, batch);
        }
    }

    pub(crate) fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(crate) fn predict_etcd_outcome(
        &self,
        machine: &StateMachine,
        command: &Command,
        author: &Author,
        version: EtcdVersion,
    ) -> EtcdOutcome {
        let is_refused = match command {
            Command::Put(_) | Command::GrantLease { .. } => self.chain.corrupt || self.chain.capped,
            // Nested puts are refused only since 3.5.33, 3.6.14 and 3.7.1. Executing them loses no acknowledged write,
            // and a client that is told that there is no space cannot count on its request having had no effect.
            Command::Txn(txn) => {
                let puts = txn.success.iter().chain(&txn.failure).any(|op| matches!(op, TxnOp::Put(_)));
                self.chain.corrupt || self.chain.capped && puts
            }
            Command::DeleteRange(_) | Command::Compact(_) | Command::RevokeLeases(_) => self.chain.corrupt,
            _ => false,
        };
        if is_refused {
            return EtcdOutcome::Refused;
        }
        if !self.chain.auth {
            return EtcdOutcome::Executed;
        }
        match is_permitted(&self.auth, machine.leases(), command, author, version) {
            Some(true) => EtcdOutcome::Executed,
            Some(false) => EtcdOutcome::Refused,
            None => EtcdOutcome::DependsOnRelease,
        }
    }

    /// Executes a change of alarms, users or roles. Returns any other command.
    pub(crate) fn apply(
        &mut self,
        store: &Store,
        command: Command,
        index: Index,
        version: EtcdVersion,
    ) -> Result<Option<Command>, DirImportError> {
        match command {
            Command::Alarm { raise, member, kind } => {
                self.apply_alarm(raise, Alarm { member, kind }, version);
            }
            Command::Auth(change) => self.apply_auth(store, change, index)?,
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn apply_alarm(&mut self, raise: bool, alarm: Alarm, version: EtcdVersion) {
        let was_raised = has_alarm(&self.alarms, alarm.kind);
        if raise {
            self.alarms.insert(alarm);
        } else {
            self.alarms.remove(&alarm);
        }
        if version >= EtcdVersion::V3_6 {
            self.chain = AlarmAndAuthChecks::from_alarms(&self.alarms);
        } else if was_raised != has_alarm(&self.alarms, alarm.kind) {
            // The first alarm of a kind replaces the whole chain, including the check of permissions. Disarming the last
            // one brings back the normal chain, even if the other kind is still raised.
            let is = |kind| raise && alarm.kind == kind;
            self.chain = AlarmAndAuthChecks {
                corrupt: is(AlarmKind::Corrupt),
                capped: is(AlarmKind::NoSpace),
                auth: !raise,
            };
        }
    }

    fn apply_auth(&mut self, store: &Store, change: AuthChange, index: Index) -> Result<(), DirImportError> {
        let mut batch = store.batch();
        if let AuthChange::GrantPermission { role, permission } = &change
            && let Ok(mut permissions) = self.auth.permissions(role)
            && keeps_earlier_permission(&permissions, permission)
        {
            permissions.push(permission.clone());
            auth::stage_role(RoleRecord { name: role.clone(), permissions }, &mut batch);
            auth::stage_state(self.auth.is_enabled(), self.auth.revision() + 1, &mut batch);
            store.write(batch)?;
            self.auth = Auth::open(store).map_err(OpenError::Auth)?;
            return Ok(());
        }
        let mut changed = auth::ChangedRows::default();
        let _refused_in_etcd_too = self.auth.apply(change, index, &mut changed);
        self.auth.stage(&changed, &mut batch);
        Ok(store.write(batch)?)
    }
}

fn has_alarm(alarms: &BTreeSet<Alarm>, kind: AlarmKind) -> bool {
    alarms.iter().any(|alarm| alarm.kind == kind)
}

/// Whether etcd keeps the earlier permission for the same range: it only replaces the first one with the same key.
fn keeps_earlier_permission(permissions: &[Permission], new: &Permission) -> bool {
    let mut same_key = permissions.iter().filter(|old| old.key == new.key);
    same_key.position(|old| old.range_end == new.range_end).is_some_and(|at| at > 0)
}

/// Whether executing the command would change a key.
pub(crate) fn command_changes_keys(
    machine: &StateMachine,
    command: &Command,
) -> Result<bool, DirImportError> {
    let leases = machine.leases();
    // It is never published.
    let mut writer = machine.mvcc().begin_write();
    writer.limit_response_bytes(0);
    let done = match command {
        Command::Put(put) if !put.lease.is_some() || leases.contains(put.lease) => writer.put(put).map(drop),
        Command::DeleteRange(delete) => writer.delete_range(delete).map(drop),
        Command::Txn(txn) => writer.txn(txn, &|lease| leases.contains(lease)).map(drop),
        Command::RevokeLeases(revoked) => {
            return Ok(revoked.iter().any(|lease| leases.key_count(lease.id) > 0));
        }
        _ => Ok(()),
    };
    match done {
        Ok(()) | Err(WriteError::Refused(_)) => Ok(!writer.changes().is_empty()),
        Err(source) => Err(ApplyError::Mvcc { index: machine.position().index, source }.into()),
    }
}
