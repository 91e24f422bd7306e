//! Step-by-step tests of a follower whose state machine is behind its log.

use raft::eraftpb::{Entry, Message, MessageType};

use super::*;
use crate::message::MessageBody;

const LEADER: MemberId = MemberId(8);
const ME: MemberId = MemberId(7);

fn new_follower(wal: &Wal, hard_state: HardState) -> TestReplica {
    let config = ReplicaConfig { voters: vec![ME, LEADER], ..replica_config(BOOTSTRAP_INDEX) };
    Replica::new(&config, wal.reader(), hard_state, Arc::new(NoSnapshots)).expect("the replica starts")
}

/// Receives the entry at `index` from the leader, already committed.
fn receive_committed_entry(replica: &mut TestReplica, index: u64, data: Vec<u8>) {
    let entry = Entry { index, term: 2, data: data.into(), ..Entry::default() };
    let mut message = Message { from: LEADER.0, to: ME.0, term: 2, commit: index, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    (message.index, message.log_term) = (index - 1, if index == 2 { 1 } else { 2 });
    message.entries = vec![entry].into();
    replica.receive(Envelope { from: LEADER, to: ME, body: MessageBody::Raft(message) });
}

#[test]
fn snapshot_waits_until_committed_entries_are_applied() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_follower(&wal, hard_state);
    receive_committed_entry(&mut replica, 2, Vec::new());
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["2@2  []"]);
    let (voters, id) = (vec![ME, LEADER], Bytes::from_static(b"s"));
    let mark = SnapshotMeta { index: Index(9), term: Term(2), voters, learners: Vec::new(), id };
    replica.snapshot_fetched(SnapshotOffer { from: LEADER, mark: mark.clone() });
    // Entry 2 could contain a membership change, which is reported when it is applied.
    assert!(replica.next_output().is_none());
    replica.report_applied(Index(2));
    let append = replica.next_output().expect("work").append.expect("something to write");
    assert_eq!(append.snapshot, Some(mark));
}

#[test]
fn follower_limits_unapplied_entries() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_follower(&wal, hard_state);
    let mut last = BOOTSTRAP_INDEX;
    while replica.last_index().0 == last {
        last += 1;
        assert!(last < 200, "it accepts entries without a limit");
        receive_committed_entry(&mut replica, last, vec![0; 1 << 20]);
        drain_outputs(&mut replica, &mut wal);
    }
    replica.report_applied(Index(last - 1));
    receive_committed_entry(&mut replica, last, Vec::new());
    assert_eq!(drain_outputs(&mut replica, &mut wal), [format!("{last}@2  []")]);
}

#[test]
fn follower_rejects_entries_while_disk_is_full() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_follower(&wal, hard_state);
    receive_committed_entry(&mut replica, 2, Vec::new());
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["2@2  []"]);
    replica.report_applied(Index(2));
    replica.set_disk_full(true);
    receive_committed_entry(&mut replica, 3, Vec::new());
    assert!(drain_outputs(&mut replica, &mut wal).is_empty());
    replica.set_disk_full(false);
    receive_committed_entry(&mut replica, 3, Vec::new());
    assert_eq!(drain_outputs(&mut replica, &mut wal), ["3@2  []"]);
}

#[test]
fn full_disk_accepts_entries_up_to_its_allowance() {
    let (mut wal, hard_state) = open_wal(&SimDisk::default());
    let mut replica = new_follower(&wal, hard_state);
    replica.set_disk_full(true);
    replica.set_full_disk_allowance(1500);
    receive_committed_entry(&mut replica, 2, vec![0; 1000]);
    // The first entry is not written, so this figure is out of date.
    replica.set_full_disk_allowance(1500);
    receive_committed_entry(&mut replica, 3, vec![0; 1000]);
    drain_outputs(&mut replica, &mut wal);
    assert_eq!(wal.last_index(), 2);
    replica.set_full_disk_allowance(1500);
    receive_committed_entry(&mut replica, 3, vec![0; 1000]);
    drain_outputs(&mut replica, &mut wal);
    assert_eq!(wal.last_index(), 3);
}

#[test]
fn read_index_without_context_is_malformed() {
    let mut message = Message { from: LEADER.0, to: ME.0, ..Message::default() };
    message.set_msg_type(MessageType::MsgReadIndex);
    let check = |message: &Message| {
        let bytes = Envelope { from: LEADER, to: ME, body: MessageBody::Raft(message.clone()) }.encode();
        Envelope::decode(LEADER, ME, bytes).map(|_| ())
    };
    assert_eq!(check(&message), Err(DecodeError::Malformed));
    message.entries = vec![Entry::default()].into();
    assert_eq!(check(&message), Ok(()));
}

#[test]
fn unapplied_conf_change_delays_single_voter_election() {
    const MANY: u64 = 70_000;
    let restart = |kind: u8| {
        let (mut wal, _) = open_wal(&SimDisk::default());
        let mut batch = Batch::new();
        let last = BOOTSTRAP_INDEX + MANY;
        for index in BOOTSTRAP_INDEX + 1..=last {
            batch.entry(index, 2, if index == last { kind } else { 0 }, b"", b"");
        }
        let hard_state = HardState { term: 2, vote: 0, commit: last };
        batch.hard_state(hard_state);
        wal.append(&mut batch, Durability::Synced).expect("the disk works");
        new_replica(&wal, hard_state, BOOTSTRAP_INDEX).raft_state().role
    };
    assert_eq!([restart(0), restart(1)], [Role::Candidate, Role::Follower]);
}
