//! The recorded history: all requests of clients, and their responses.
//!
//! The start and end of operations are numbered in one sequence, so that any two moments are ordered.

use bytes::Bytes;
use command::{Command, Outcome};
use types::{KeyRange, KeyValue, Revision};

/// A request.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    /// A write, through the log.
    Write {
        /// Its unique bytes in the log.
        data: Bytes,
    },
    /// A linearizable read.
    Linear(KeyRange),
    /// A serializable read.
    Serial(KeyRange),
}

/// A response.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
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
    pub(crate) place: usize,
    /// The number of that member's run between two crashes.
    pub(crate) life: u64,
    /// The request.
    pub(crate) ask: Ask,
    /// The moment when it was sent.
    pub(crate) began: u64,
    /// The moment of the response. `None` if the client gave up earlier: then it may have been executed or not.
    pub(crate) ended: Option<u64>,
    /// The response.
    pub(crate) answer: Option<Answer>,
}

/// All operations of a run, by number.
#[derive(Default)]
pub(crate) struct History {
    /// The operations.
    pub(crate) operations: Vec<Operation>,
    /// Whether the client of each operation has given up.
    given_up: Vec<bool>,
    moments: u64,
}

impl History {
    /// The number of the next operation.
    pub(crate) fn next(&self) -> u64 {
        self.operations.len() as u64
    }

    /// Records the start of an operation.
    pub(crate) fn begin(&mut self, place: usize, life: u64, ask: Ask) -> u64 {
        let (number, began) = (self.next(), self.moment());
        self.operations.push(Operation { place, life, ask, began, ended: None, answer: None });
        self.given_up.push(false);
        number
    }

    /// Records a response; returns whether the client still waits for it.
    pub(crate) fn end(&mut self, number: u64, answer: Answer) -> bool {
        let moment = self.moment();
        let at = number as usize;
        let operation = &mut self.operations[at];
        let waits = !self.given_up[at] && operation.answer.is_none();
        if waits {
            operation.ended = Some(moment);
        }
        // That a write was not executed must be true even if the client has given up.
        if waits || (operation.answer.is_none() && matches!(answer, Answer::Refused)) {
            operation.answer = Some(answer);
        }
        waits
    }

    /// The client gives up; returns whether it was still waiting.
    pub(crate) fn give_up(&mut self, number: u64) -> bool {
        let at = number as usize;
        let waits = !self.given_up[at] && self.operations[at].answer.is_none();
        self.given_up[at] = true;
        waits
    }

    /// Whether there is a response.
    pub(crate) fn is_answered(&self, number: u64) -> bool {
        self.operations[number as usize].answer.is_some()
    }

    /// The command of a write.
    pub(crate) fn data(&self, number: u64) -> Option<&Bytes> {
        match &self.operations.get(number as usize)?.ask {
            Ask::Write { data } => Some(data),
            Ask::Linear(_) | Ask::Serial(_) => None,
        }
    }

    fn moment(&mut self) -> u64 {
        self.moments += 1;
        self.moments
    }
}

impl Ask {
    /// A write of `command`.
    pub(crate) fn write(command: &Command) -> Self {
        Self::Write { data: command.encode() }
    }
}
