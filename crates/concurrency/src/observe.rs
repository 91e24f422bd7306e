//! Observing an election: all leaders and the changes of their values.

use std::collections::VecDeque;
use std::sync::Arc;

use api::{ApiError, Caller, Consistency, Header, Member, WatchBody, WatchReply, WatchStream};
use bytes::Bytes;
use types::{Event, EventKind, KeyValue};

use crate::wait::{self, WatchReplyKind};
use crate::{error, session};

/// Starts to observe an election.
pub fn observe(member: Arc<dyn Member>, caller: Caller, name: Bytes) -> Observer {
    Observer { member, caller, name, state: ObserveState::Unknown, pending: VecDeque::new() }
}

/// An observer of an election.
pub struct Observer {
    member: Arc<dyn Member>,
    caller: Caller,
    name: Bytes,
    state: ObserveState,
    // Leaders and values from the last watch reply. Empty before the next reply is read.
    pending: VecDeque<(Header, KeyValue)>,
}

/// What the observer is watching.
enum ObserveState {
    /// Nothing: the current leader must be read.
    Unknown,
    /// All keys of the election, because there is no leader.
    NoLeader(Box<dyn WatchStream>),
    /// The key of the leader.
    Leader(Box<dyn WatchStream>),
}

impl Observer {
    /// The next leader, or the next value of the current one. Cancel safe.
    pub async fn next(&mut self) -> Result<(Header, KeyValue), ApiError> {
        loop {
            if let Some(leader) = self.pending.pop_front() {
                return Ok(leader);
            }
            if let Err(cause) = self.advance().await {
                if cause.is_denial() {
                    audit::with_current(|entry| entry.deny_running_stream(cause.to_string()));
                }
                return Err(error::strip_grpc_code(ApiError::ObserveClosed));
            }
        }
    }

    async fn advance(&mut self) -> Result<(), ApiError> {
        match &mut self.state {
            ObserveState::Unknown => self.read_leader().await,
            ObserveState::NoLeader(stream) => {
                let reply = stream.next().await?;
                self.on_candidate_events(&reply)
            }
            ObserveState::Leader(stream) => {
                let reply = stream.next().await?;
                self.on_leader_events(&reply)
            }
        }
    }

    /// Reads the current leader.
    async fn read_leader(&mut self) -> Result<(), ApiError> {
        let found = self
            .member
            .range(&self.caller, session::lock_owner_query(&self.name), Consistency::Linearizable)
            .await?;
        let start = found.header.revision.next();
        if let Some(kv) = found.body.kvs.into_iter().next() {
            return self.watch_leader(found.header, kv, start);
        }
        let spec = wait::watch_spec(session::prefix_range(&self.name), start);
        let mut stream = self.member.watch(&self.caller, false)?;
        stream.create(types::WatchSpec { without_deletes: true, ..spec });
        self.state = ObserveState::NoLeader(stream);
        Ok(())
    }

    /// Reports a leader and watches its key from a revision on.
    fn watch_leader(&mut self, header: Header, kv: KeyValue, start: types::Revision) -> Result<(), ApiError> {
        let mut stream = self.member.watch(&self.caller, false)?;
        stream.create(wait::watch_spec(wait::single_key_range(&kv.key), start));
        self.state = ObserveState::Leader(stream);
        self.pending.push_back((header, kv));
        Ok(())
    }

    /// Handles a watch reply while there is no leader.
    fn on_candidate_events(&mut self, reply: &WatchReply) -> Result<(), ApiError> {
        match wait::classify_reply(reply)? {
            WatchReplyKind::NoEvents => Ok(()),
            WatchReplyKind::Compacted => {
                self.state = ObserveState::Unknown;
                Ok(())
            }
            WatchReplyKind::Events => match watch_events(reply).find(|event| event.kind == EventKind::Put) {
                Some(event) => {
                    let revision = event.kv.mod_revision;
                    let header = Header { revision, ..reply.header };
                    self.watch_leader(header, event.kv.clone(), revision.next())
                }
                None => Ok(()),
            },
        }
    }

    /// Handles a watch reply about the leader's key.
    fn on_leader_events(&mut self, reply: &WatchReply) -> Result<(), ApiError> {
        match wait::classify_reply(reply)? {
            WatchReplyKind::NoEvents => {}
            WatchReplyKind::Compacted => self.state = ObserveState::Unknown,
            WatchReplyKind::Events => {
                for event in watch_events(reply) {
                    if event.kind == EventKind::Delete {
                        self.state = ObserveState::Unknown;
                        break;
                    }
                    self.pending.push_back((reply.header, event.kv.clone()));
                }
            }
        }
        Ok(())
    }
}

fn watch_events(reply: &WatchReply) -> impl Iterator<Item = &Event> {
    let events = match &reply.body {
        WatchBody::Events { events, .. } => events.as_ref(),
        _ => &[],
    };
    events.iter().map(|shared| &shared.event)
}
