//! Checks a write against `--max-request-bytes`.
//!
//! A condition on the written key makes a request a little larger. If that counted, the largest values could only be copied or
//! brought back by a write that overwrites whatever another client has written meanwhile. The author does not count either, so that
//! every user can write the largest value.
//!
//! INVARIANT: a key and a value fit with a condition only if they fit without one, so nothing larger is ever stored.

use bytes::Bytes;
use command::Command;
use types::v2::{Expiry, Path, Write};
use types::{Author, CompareTarget, Key, LeaseId, Put, Txn, TxnOp};
use v2bridge::Layout;

/// Whether a client's write fits although its own encoding does not.
pub(in crate::service) fn fits_without_extras(command: &Command, bytes_max: usize) -> bool {
    command.encode(&Author::Nobody).len() <= bytes_max || fits_without_condition(command, bytes_max)
}

fn fits_without_condition(command: &Command, bytes_max: usize) -> bool {
    plain_write(command).is_some_and(|plain| plain.encode(&Author::Nobody).len() <= bytes_max)
}

/// For a conditional write of one key, the shortest command that stores the same key and value.
fn plain_write(command: &Command) -> Option<Command> {
    match command {
        Command::Txn(txn) => conditional_put(txn).map(|put| plain_put(put.key.clone(), &put.value)),
        Command::V2 { write, now } => {
            let (path, value) = conditional_v2_write(write)?;
            let (path, value) = (path.clone(), value.clone());
            let write = Write::Set { path, value, dir: false, expiry: Expiry::Never, refresh: false };
            Some(Command::V2 { write, now: *now })
        }
        Command::BridgedV2 { prefix, write, .. } => {
            let (path, value) = conditional_v2_write(write)?;
            Some(plain_put(Key::new(Layout::new(prefix.clone()).file_key(path))?, value))
        }
        _ => None,
    }
}

/// The put of a transaction that has nothing else but one comparison of a number of the same key.
fn conditional_put(txn: &Txn) -> Option<&Put> {
    let ([compare], [TxnOp::Put(put)], []) = (&txn.compare[..], &txn.success[..], &txn.failure[..]) else {
        return None;
    };
    let is_of_same_key = compare.range.as_single() == Some(put.key.as_bytes());
    (is_of_same_key && !matches!(compare.target, CompareTarget::Value(_))).then_some(put)
}

/// A `prevValue` can have any size, so it counts.
fn conditional_v2_write(write: &Write) -> Option<(&Path, &Bytes)> {
    match write {
        Write::Create { path, value, in_order: false, .. } => Some((path, value)),
        Write::CompareAndSwap { path, value, condition, .. } if condition.prev_value.is_none() => {
            Some((path, value))
        }
        _ => None,
    }
}

fn plain_put(key: Key, value: &Bytes) -> Command {
    let (value, lease) = (value.clone(), LeaseId::NONE);
    Command::Put(Put { key, value, lease, prev_kv: false, ignore_value: false, ignore_lease: false })
}

#[cfg(test)]
mod tests {
    use types::{Compare, CompareResult, KeyRange};

    use super::*;

    #[test]
    fn only_a_number_of_the_written_key_is_free() {
        let key = |name: &'static str| Key::new(name.into()).expect("not empty");
        let plain = plain_put(key("a"), &vec![0; 1000].into());
        let (Command::Put(put), bytes) = (&plain, plain.encode(&Author::Nobody).len()) else {
            unreachable!("it is a put")
        };
        let fits = |compared, target, puts, bytes_max| {
            let compare =
                Compare { range: KeyRange::single(key(compared)), result: CompareResult::Equal, target };
            let txn = Txn {
                compare: vec![compare],
                success: vec![TxnOp::Put(put.clone()); puts],
                failure: Vec::new(),
            };
            fits_without_condition(&Command::Txn(txn), bytes_max)
        };
        assert!(fits("a", CompareTarget::Mod(7), 1, bytes));
        assert!(!fits("a", CompareTarget::Mod(7), 1, bytes - 1));
        assert!(!fits("a", CompareTarget::Mod(7), 2, bytes));
        assert!(!fits("b", CompareTarget::Mod(7), 1, bytes));
        assert!(!fits("a", CompareTarget::Value("old".into()), 1, bytes));
    }
}
