//! Finds the leases that an entry changes, before it is applied. Keys and values are skipped, not decoded.

use prost::Message;
use types::{Index, LeaseChange, LeaseId};

use crate::record::{LeaseCheckpointListRecord, LeaseGrantRecord, LeaseRevokeListRecord};

/// The operations of a [`crate::record::CommandRecord`] that grant, end or checkpoint leases.
#[derive(Clone, PartialEq, Message)]
struct LeaseOperations {
    #[prost(message, optional, tag = "5")]
    v2_write: Option<V2WriteLease>,
    #[prost(message, optional, tag = "12")]
    grant: Option<LeaseGrantRecord>,
    #[prost(message, optional, tag = "13")]
    revoke: Option<LeaseRevokeListRecord>,
    #[prost(message, optional, tag = "14")]
    checkpoint: Option<LeaseCheckpointListRecord>,
}

/// The lease that a bridged [`crate::record::V2WriteRecord`] may grant.
#[derive(Clone, PartialEq, Message)]
struct V2WriteLease {
    #[prost(sfixed64, tag = "14")]
    lease: i64,
}

/// What the commands of an entry may do to leases, in order. It ends at bytes that are no command, which stop the member
/// when they are applied.
pub fn lease_changes(mut entry: &[u8]) -> Vec<(LeaseId, LeaseChange)> {
    let mut changes = Vec::new();
    while !entry.is_empty()
        && let Ok(record) = LeaseOperations::decode_length_delimited(&mut entry)
    {
        let granted = record.grant.map(|grant| grant.id).or(record.v2_write.map(|write| write.lease));
        if let Some(id) = granted.filter(|id| *id != 0) {
            changes.push((LeaseId(id), LeaseChange::Grant));
        }
        if let Some(list) = record.revoke {
            changes.extend(list.leases.iter().map(|lease| (LeaseId(lease.id), LeaseChange::End)));
        }
        if let Some(list) = record.checkpoint {
            changes.extend(list.leases.iter().map(|lease| {
                let reset = LeaseChange::Reset(Index(lease.born));
                (LeaseId(lease.id), if lease.remaining > 0 { LeaseChange::Checkpoint } else { reset })
            }));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::record::{CommandRecord, Operation, V2WriteRecord};
    use crate::{Checkpoint, Command, Revocation};

    #[test]
    fn every_command_on_a_lease_is_found() {
        let revocation = |id| vec![Revocation { id: LeaseId(id), born: None }];
        let checkpoint = |remaining| Checkpoint { id: LeaseId(4), born: Index(9), remaining };
        let bridged = Operation::V2(V2WriteRecord { lease: 5, ..V2WriteRecord::default() });
        let bridged = CommandRecord { operation: Some(bridged), ..CommandRecord::default() };
        let commands = [
            Command::GrantLease { id: LeaseId(1), ttl: 10 },
            Command::Compact(7),
            Command::RevokeLeases(revocation(2)),
            Command::ExpireBridged { prefix: Bytes::from_static(b"/v2"), leases: revocation(3) },
            Command::CheckpointLeases(vec![checkpoint(30), checkpoint(0)]),
        ];
        let mut entry = commands.map(|command| command.encode(&types::Author::Nobody)).concat();
        entry.extend(bridged.encode_length_delimited_to_vec());
        let expected = [
            (1, LeaseChange::Grant),
            (2, LeaseChange::End),
            (3, LeaseChange::End),
            (4, LeaseChange::Checkpoint),
            (4, LeaseChange::Reset(Index(9))),
            (5, LeaseChange::Grant),
        ];
        assert_eq!(lease_changes(&entry), expected.map(|(id, change)| (LeaseId(id), change)));
    }
}
