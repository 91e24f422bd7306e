//! The recorded history: all requests of clients, and their responses.
//!
//! The start and end of operations are numbered in one sequence, so that any two moments are ordered.

use bytes::Bytes;
use command::{Command, Outcome};
use types::{Author, KeyRange, KeyValue, Revision};

/// A request.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    /// A write, through the log.
    Write {
        /// Its unique bytes in the log.
        data: Bytes,
    },
    /// A linearizable read.
    LinearRead(KeyRange),
    /// A serializable read.
    SerialRead(KeyRange),
}

/// A response.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// The write was done.
    Done(Box<Outcome>),
    /// The result of a read, with the v2 index.
    Read {
        /// The revision that was read.
        revision: Revision,
        /// The pairs.
        pairs: Vec<KeyValue>,
        /// The index of the v2 keyspace.
        v2_index: u64,
    },
    /// The write was certainly not executed.
    Refused,
}

/// One operation.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    /// The member that received it.
    pub(crate) node: usize,
    /// The number of that member's run between two crashes.
    pub(crate) process: u64,
    /// The request.
    pub(crate) request: Request,
    /// The moment when it was sent.
    pub(crate) began: u64,
    /// The moment of the response. `None` if the client gave up earlier: then it may have been executed or not.
    pub(crate) ended: Option<u64>,
    /// The response.
    pub(crate) response: Option<Response>,
}

/// All operations of a run, by number.
#[derive(Default)]
pub(crate) struct History {
    /// The operations.
    pub(crate) operations: Vec<Operation>,
    /// Whether the client of each operation has given up.
    timed_out: Vec<bool>,
    moments: u64,
}

impl History {
    /// The number of the next operation.
    pub(crate) fn next_id(&self) -> u64 {
        self.operations.len() as u64
    }

    /// Records the start of an operation.
    pub(crate) fn begin_operation(&mut self, node: usize, process: u64, request: Request) -> u64 {
        let (number, began) = (self.next_id(), self.next_logical_time());
        self.operations.push(Operation { node, process, request, began, ended: None, response: None });
        self.timed_out.push(false);
        number
    }

    /// Records a response; returns whether the client still waits for it.
    pub(crate) fn end_operation(&mut self, number: u64, answer: Response) -> bool {
        let moment = self.next_logical_time();
        let at = number as usize;
        let operation = &mut self.operations[at];
        let waits = !self.timed_out[at] && operation.response.is_none();
        if waits {
            operation.ended = Some(moment);
        }
        // That a write was not executed must be true even if the client has given up.
        if waits || (operation.response.is_none() && matches!(answer, Response::Refused)) {
            operation.response = Some(answer);
        }
        waits
    }

    /// The client gives up; returns whether it was still waiting.
    pub(crate) fn time_out_operation(&mut self, number: u64) -> bool {
        let at = number as usize;
        let waits = !self.timed_out[at] && self.operations[at].response.is_none();
        self.timed_out[at] = true;
        waits
    }

    /// Whether there is a response.
    pub(crate) fn is_answered(&self, number: u64) -> bool {
        self.operations[number as usize].response.is_some()
    }

    /// The command of a write.
    pub(crate) fn encoded_command(&self, number: u64) -> Option<&Bytes> {
        match &self.operations.get(number as usize)?.request {
            Request::Write { data } => Some(data),
            Request::LinearRead(_) | Request::SerialRead(_) => None,
        }
    }

    fn next_logical_time(&mut self) -> u64 {
        self.moments += 1;
        self.moments
    }
}

impl Request {
    /// A write of `command`.
    pub(crate) fn from_command(command: &Command) -> Self {
        Self::Write { data: command.encode(&Author::Nobody) }
    }
}
