//! Nothing committed is lost: an entry that one member considers committed is the same at all members forever, a
//! confirmed leader has all committed entries, and a response belongs to the command that was requested.

use std::collections::BTreeMap;

use bytes::Bytes;
use command::{Command, Outcome};
use raft_node::MemberChange;
use types::Author;

use super::{CheckResult, Violation, ensure_invariant};

const NAME: &str = "committed";

/// An entry that a member considered committed.
pub(crate) struct Entry {
    /// Its term.
    pub(crate) term: u64,
    /// Its bytes.
    pub(crate) data: Bytes,
    /// The requested change of the membership.
    pub(crate) change: Option<MemberChange>,
    /// Its commands.
    pub(crate) commands: Vec<Command>,
    /// Their outcomes, once a member has applied them.
    pub(crate) outcomes: Option<Vec<Outcome>>,
    node: usize,
}

/// The committed log.
#[derive(Default)]
pub(crate) struct CommittedLog {
    entries: BTreeMap<u64, Entry>,
}

impl CommittedLog {
    /// A member received this entry as committed.
    pub(crate) fn check_commit(
        &mut self,
        node: usize,
        entry: &raft_node::CommittedEntry<u64>,
    ) -> CheckResult {
        let (index, term) = (entry.index.0, entry.term.0);
        if let Some(first) = self.entries.get(&index) {
            let same = first.term == term && first.data == entry.data && first.change == entry.change;
            return ensure_invariant(NAME, same, || {
                format!(
                    "index {index} is committed with term {} at member {}, and with term {term} at member {node}{}",
                    first.term,
                    first.node,
                    if first.term == term { ", with other bytes" } else { "" }
                )
            });
        }
        let commands = command::decode_commands(entry.data.clone())
            .map_err(|error| Violation::new(NAME, format!("entry {index} cannot be read: {error}")))?;
        let commands = commands.into_iter().map(|authored| authored.command).collect();
        let data = entry.data.clone();
        let change = entry.change;
        self.entries.insert(index, Entry { term, data, change, commands, outcomes: None, node });
        Ok(())
    }

    /// A member leads in a term: it must have the last entry that was committed in an earlier term.
    pub(crate) fn check_leader(
        &self,
        node: usize,
        term: u64,
        first: u64,
        term_at: impl Fn(u64) -> Option<u64>,
    ) -> CheckResult {
        let older = self.entries.iter().rev().find(|(_, entry)| entry.term < term);
        let Some((index, entry)) = older.filter(|(index, _)| **index >= first) else { return Ok(()) };
        let found = term_at(*index);
        ensure_invariant(NAME, found == Some(entry.term), || {
            format!(
                "member {node} leads and has term {found:?} at index {index}, where term {} is committed",
                entry.term
            )
        })
    }

    /// A command was answered: it must be at this position in the log.
    pub(crate) fn check_command_position(&self, index: u64, number: usize, wanted: &Bytes) -> CheckResult {
        let entry = self.entries.get(&index);
        let found =
            entry.and_then(|entry| entry.commands.get(number)).map(|command| command.encode(&Author::Nobody));
        ensure_invariant(NAME, found.as_ref() == Some(wanted), || {
            format!("the response was for command {number} of entry {index}, which is another command")
        })
    }

    /// The entries, in order.
    pub(crate) fn entries(&self) -> &BTreeMap<u64, Entry> {
        &self.entries
    }

    /// An entry, to store its outcomes.
    pub(crate) fn entry_mut(&mut self, index: u64) -> Option<&mut Entry> {
        self.entries.get_mut(&index)
    }

    /// The last index.
    pub(crate) fn last_index(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }
}
