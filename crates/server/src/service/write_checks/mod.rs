//! The checks that a client's write passes before it is proposed, whether it comes from v2, from the bridge or from v3.
//!
//! The first check that fails gives the error. [`Member::check_write`] runs these, in this order:
//!
//! 1. **Corruption.** A corrupt member refuses every write, except those with which an operator repairs the cluster.
//! 2. **Credentials** ([`author`]). They come before space, so that an invalid token raises no alarm.
//! 3. **Space** on the disk, in the quota, and in the budget of v2. An exceeded quota raises NOSPACE. A write that lacks only
//!    the space that a job has reserved waits for up to a second, and raises no alarm.
//! 4. **Permissions.** They come after space, as they do when the write is applied. A member that requires authentication
//!    then refuses the write if that is off.
//! 5. **The rows of a deletion** must fit on the disk or into memory ([`deletion`]).
//! 6. **The response** waits for its memory. Previous values that can never fit are refused.
//!
//! [`super::propose`] then encodes the write, refuses it if it is too large ([`size`]) or if the member has stopped, and waits for a place
//! in Raft. The writes ahead of it use memory meanwhile, so [`Member::check_admitted_write`] runs the rest only after that wait:
//!
//! 7. **Growth** of the keys, leases, v2 nodes, users and roles must fit the smallest voter ([`growth`]).
//! 8. **The row of a large user or role** must fit into memory when it is written again ([`accounts`]).
//! 9. **Very long keys** must leave memory for merging the files. This check counts the keys that pass, so it is the last.
//!
//! The gateway has checked a client of v2 before all that. Applying checks the permissions again, and refuses writes under NOSPACE.
//! While nothing is short, no check looks up a single key, so that an ordinary put only reads a few flags.

mod accounts;
mod author;
mod deletion;
pub(super) mod growth;
pub(super) mod size;

use api::{ApiError, Caller, V2Writer};
use apply::is_refused_under_nospace;
use command::Command;
use raft_node::ProposalKind;
use types::v2::Write;
use types::{Alarm, AlarmKind, Author, Txn, TxnOp};

use crate::member::Member;
use crate::metrics::durations::RequestTimer;
use crate::service::admission_control::{first_command_key, set_request_key_prefix};

/// Who asks for a write.
#[derive(Clone, Copy)]
pub(crate) enum WriteOrigin<'a> {
    /// A client of v2, with or without the bridge.
    V2(&'a V2Writer),
    /// A client of v3.
    V3(&'a Caller),
    /// A client of v3 that changes the alarms or the members, which a corrupt member must still allow.
    Operator(&'a Caller),
}

impl<'a> WriteOrigin<'a> {
    /// The credentials of v3.
    fn caller(self) -> Option<&'a Caller> {
        match self {
            Self::V2(_) => None,
            Self::V3(caller) | Self::Operator(caller) => Some(caller),
        }
    }
}

/// A write that may wait for its place in Raft.
pub(super) struct CheckedWrite<'a> {
    pub(super) author: Author,
    /// The member measures a write of v3 from the moment at which it knows the caller.
    pub(super) timer: Option<RequestTimer<'a>>,
    /// The memory that is reserved for the user, role or member list in its response.
    pub(super) record_bytes: usize,
}

impl Member {
    /// Runs the checks 1 to 6.
    pub(super) async fn check_write(
        &self,
        origin: WriteOrigin<'_>,
        command: &Command,
    ) -> Result<CheckedWrite<'_>, ApiError> {
        if self.node.shared.is_corrupt() && !matches!(origin, WriteOrigin::Operator(_)) {
            return Err(ApiError::Corrupt);
        }
        let (author, label) = match origin {
            WriteOrigin::V2(writer) => (Author::V2(Box::new(writer.author.clone())), None),
            WriteOrigin::V3(_) | WriteOrigin::Operator(_) => {
                (self.identify_author(origin, command).await?, command.label())
            }
        };
        let timer = label.map(|label| self.metrics.work.durations.start_request(label));
        let mut checked = CheckedWrite { author, timer, record_bytes: 0 };
        self.check_space(command).await?;
        // Unauthorized clients must not fill the log.
        if !self.fits_cluster_level(&checked.author)
            || origin.caller().is_some() && self.node.authorize_command(&checked.author, command).is_err()
        {
            // Boxed, so that other writes need no memory for it.
            checked.author = Box::pin(self.authorize_after_catching_up(origin, command)).await?;
        }
        if origin.caller().is_some() || !api::V2Auth::is_enabled(self) {
            self.node.check_required_v3_auth()?;
        }
        set_request_key_prefix(first_command_key(command));
        deletion::check_deletion_fits(&self.node.state, &self.node.memory, command)?;
        self.reserve_write_response(command).await?;
        checked.record_bytes = self.reserve_reported_record(command).await?;
        Ok(checked)
    }

    /// Runs the checks 7 to 9.
    pub(super) fn check_admitted_write(&self, command: &Command) -> Result<(), ApiError> {
        self.check_growth(command)?;
        self.check_account_rows(command)?;
        self.check_key_lengths(command)
    }

    async fn check_space(&self, command: &Command) -> Result<(), ApiError> {
        let disk = &self.node.disk;
        // Boxed, so that other writes need no memory for it.
        if disk.is_reserved() && needs_space(command) && !Box::pin(disk.wait_for_reserved_space()).await {
            return Err(ApiError::NoSpace);
        }
        if !self.lacks_space_for(command) {
            return Ok(());
        }
        // The alarm would stop v3, from which the budget of v2 is separate.
        if !matches!(command, Command::V2 { .. }) {
            // Boxed, so that other writes need no memory for it.
            Box::pin(self.raise_no_space_alarm()).await;
        }
        Err(ApiError::NoSpace)
    }

    fn lacks_space_for(&self, command: &Command) -> bool {
        let node = &self.node;
        match command {
            // A full budget rejects only a write that grows the tree, because clients renew their locks by writing the same value.
            Command::V2 { write, .. } => {
                has_v2_value(write)
                    && (node.disk.is_low()
                        || node.quota.is_v2_full() && growth::grows_v2_tree(&node.state.load(), write))
            }
            _ => node.is_full() && is_refused_under_nospace(command) && !self.unblocks_compaction(command),
        }
    }

    /// The rows of a deletion are only removed by a compaction at a later revision. So that there can be one, a member
    /// without space admits a put without a value while everything else is compacted.
    fn unblocks_compaction(&self, command: &Command) -> bool {
        let mvcc = &self.node.state.load().mvcc;
        matches!(command, Command::Put(put) if put.value.is_empty() && !put.ignore_value)
            && mvcc.compacted_revision() == mvcc.revision()
    }

    /// Raises the alarm if it is the quota of a voter that is exceeded.
    async fn raise_no_space_alarm(&self) {
        let (alarm, quota) = (Alarm { member: self.id, kind: AlarmKind::NoSpace }, &self.node.quota);
        if !quota.needs_alarm(&self.node.disk)
            || self.node.state.load().members.is_learner(self.id)
            || quota.is_about_to_shrink(&self.node.state.load(), &self.node.shared)
        {
            return;
        }
        let is_raised = self.node.state.load().alarms.contains(alarm);
        if !is_raised && let Some(_raising) = quota.try_begin_raising_alarm() {
            // The client gets the same error if this fails, and the next write tries again.
            let raise = Command::Alarm { raise: true, member: alarm.member, kind: alarm.kind }
                .encode(&Author::Member);
            let _raised = self.propose_with_record(raise, ProposalKind::Normal, None).await;
        }
    }
}

/// Whether a command is refused on a disk without room for the writes of clients.
fn needs_space(command: &Command) -> bool {
    match command {
        Command::V2 { write, .. } => has_v2_value(write),
        _ => is_refused_under_nospace(command),
    }
}

/// Deletes and refreshes of a TTL have none, and are never rejected for lack of space.
fn has_v2_value(write: &Write) -> bool {
    match write {
        Write::Set { refresh, .. }
        | Write::Update { refresh, .. }
        | Write::CompareAndSwap { refresh, .. } => !refresh,
        Write::Create { .. } => true,
        Write::Delete { .. } | Write::CompareAndDelete { .. } | Write::Expire { .. } => false,
    }
}

/// Estimates a transaction by its worse branch, because the state may change before it is applied. `of_op` estimates an
/// operation that is no transaction, and `combine` joins the estimates within a branch.
fn estimate_txn<T: Ord + Default>(txn: &Txn, of_op: &impl Fn(&TxnOp) -> T, combine: fn(T, T) -> T) -> T {
    let of_branch = |ops: &[TxnOp]| {
        let estimates = ops.iter().map(|op| match op {
            TxnOp::Txn(nested) => estimate_txn(nested, of_op, combine),
            _ => of_op(op),
        });
        estimates.fold(T::default(), combine)
    };
    of_branch(&txn.success).max(of_branch(&txn.failure))
}
