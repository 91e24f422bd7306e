//! The records that outcomes report: the member list, a v2 user or a v2 role.
//!
//! A command of a few bytes can change a record of megabytes, and one entry can have thousands of such commands. So an outcome
//! at first only names its record, and the fingerprint reads the record from the state. The outcome gets a copy only if
//! somebody waits for it and the record is small. Otherwise it [lacks rows](Outcome::lacks_rows), and the caller copies the
//! record when it has the memory.

use command::{Command, Effect, Outcome};
use membership::Members;
use types::v2auth::ChangeResult;
use v2auth::V2Auth;

use crate::fingerprint::FingerprintHasher;

/// Applying copies no larger record into an outcome, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 << 10;

/// The parts of the state that have records.
#[derive(Clone, Copy)]
pub struct Records<'a> {
    /// The members.
    pub members: &'a Members,
    /// The users and roles of v2.
    pub v2_auth: &'a V2Auth,
}

impl Records<'_> {
    /// Whether the outcome reports a record.
    pub fn is_reported_by(outcome: &Outcome) -> bool {
        matches!(
            outcome.result,
            Ok(Effect::Members(_) | Effect::V2Auth(Ok(ChangeResult::User { .. } | ChangeResult::Role(_))))
        )
    }

    /// The current size of the existing record that the outcome of `command` will report, in bytes.
    pub fn bytes_for_command(self, command: &Command) -> usize {
        match command {
            Command::AddMember(_)
            | Command::PromoteMember(_)
            | Command::RemoveMember(_)
            | Command::UpdateMember { .. } => self.members.list_bytes(),
            Command::V2Auth(change) => self.v2_auth.rewritten_bytes(change),
            _ => 0,
        }
    }

    /// The current size of the record that `outcome` reports, in bytes.
    pub fn bytes_for_outcome(self, outcome: &Outcome) -> usize {
        match &outcome.result {
            Ok(Effect::Members(_)) => self.members.list_bytes(),
            Ok(Effect::V2Auth(Ok(ChangeResult::User { user, .. }))) => self.v2_auth.user_bytes(&user.name),
            Ok(Effect::V2Auth(Ok(ChangeResult::Role(role)))) => self.v2_auth.role_bytes(&role.name),
            _ => 0,
        }
    }

    /// Copies the current record into an outcome that reports one. If it has been deleted since, the outcome lacks it.
    pub fn copy_into(self, outcome: &mut Outcome) {
        match &mut outcome.result {
            Ok(Effect::Members(members)) => (*members, outcome.lacks_rows) = (self.members.list(), false),
            Ok(Effect::V2Auth(Ok(result))) => outcome.lacks_rows = !self.v2_auth.complete_result(result),
            _ => {}
        }
    }

    /// Continues the fingerprint of a new outcome with the record that it names.
    pub(crate) fn add_to_fingerprint(self, outcome: &Outcome, digest: &mut FingerprintHasher) {
        match &outcome.result {
            Ok(Effect::Members(_)) => self.members.for_each(|member| digest.add_member(member)),
            Ok(Effect::V2Auth(Ok(result))) => {
                self.v2_auth.visit_result(result, |text| digest.add_bytes(text.as_bytes()));
            }
            _ => {}
        }
    }

    /// Copies the record into a new outcome if it is small, and has at most `bytes_max`. Returns the size of the copy.
    pub(crate) fn copy_if_small(self, outcome: &mut Outcome, bytes_max: usize) -> usize {
        if !Self::is_reported_by(outcome) {
            return 0;
        }
        outcome.lacks_rows = true;
        let bytes = (bytes_max > 0).then(|| self.bytes_for_outcome(outcome));
        let Some(bytes) = bytes.filter(|bytes| *bytes <= bytes_max.min(RECORD_BYTES_MAX)) else { return 0 };
        self.copy_into(outcome);
        bytes
    }
}
