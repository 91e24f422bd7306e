//! Decides whether the etcd that wrote a log executed an entry. The log also has the requests that it denied.
//!
//! Two checks came in patch releases: of nested transactions (3.4.42, 3.5.28, 3.6.9), and of the lease and `prev_kv` of
//! a put in a transaction (3.4.44, 3.5.30, 3.6.11). etcd's files name only its minor version.

use apply::{Machine, may};
use command::Command;
use types::{Author, LeaseId, Txn, TxnOp};

/// The first minor version whose releases all make both checks.
const ALWAYS_CHECKED_SINCE: (u32, u32) = (3, 7);

/// The author with whom the state machine decides as etcd did. `None` if that depends on etcd's patch release.
/// `version` is the cluster's, such as `3.5.0`.
pub(crate) fn author_for(
    machine: &Machine,
    command: &Command,
    author: Author,
    version: &str,
) -> Option<Author> {
    let (auth, leases) = (machine.auth(), machine.leases());
    match command {
        // etcd checks these before it proposes them, if at all.
        Command::GrantLease { .. } | Command::Compact(_) | Command::Alarm { .. } => Some(Author::Member),
        Command::RevokeLeases(revoked) if revoked.iter().all(|lease| leases.key_count(lease.id) == 0) => {
            Some(Author::Member)
        }
        Command::Txn(txn) if minor(version) < Some(ALWAYS_CHECKED_SINCE) => {
            let is_allowed = |command: &Command| may(auth, leases, &author, command).is_ok();
            (is_allowed(command) == is_allowed(&Command::Txn(always_checked(txn)))).then_some(author)
        }
        _ => Some(author),
    }
}

/// The part of a transaction that every release checks.
fn always_checked(txn: &Txn) -> Txn {
    let mut txn = txn.clone();
    for branch in [&mut txn.success, &mut txn.failure] {
        branch.retain_mut(|op| {
            if let TxnOp::Put(put) = op {
                (put.lease, put.prev_kv) = (LeaseId::NONE, false);
            }
            !matches!(op, TxnOp::Txn(_))
        });
    }
    txn
}

fn minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use apply::{Entry, Position};
    use proto::etcdserverpb as pb;
    use store::{Options, Store};
    use types::{Access, AuthChange, Identity, Index, Permission, Term};

    use super::*;
    use crate::messages::Internal;

    /// Authentication is enabled, and the user `w` may write the key `w`, and read the key `r`.
    fn machine() -> (Machine, Author) {
        let store = Store::open(Path::new("/permission"), &Options::in_memory()).expect("opens");
        let mut machine = Machine::open(Arc::new(store)).expect("opens");
        machine.bootstrap(Position::default(), &[]).expect("written");
        let mut changes = Vec::new();
        for name in ["root", "w"].map(str::to_owned) {
            changes.push(AuthChange::AddUser { name: name.clone(), hash: None });
            changes.push(AuthChange::AddRole { name: name.clone() });
            changes.push(AuthChange::GrantRole { user: name.clone(), role: name });
        }
        for (access, key) in [(Access::Write, "w"), (Access::Read, "r")] {
            let permission = Permission { access, key: key.into(), range_end: "".into() };
            changes.push(AuthChange::GrantPermission { role: "w".to_owned(), permission });
        }
        changes.push(AuthChange::Enable);
        let data = changes.into_iter().flat_map(|change| Command::Auth(change).encode()).collect();
        machine
            .apply([&Entry { index: Index(1), term: Term(1), data, awaited: Vec::new() }])
            .expect("applied");
        let author = Author::User(Identity { user: "w".to_owned(), revision: machine.auth().revision() });
        (machine, author)
    }

    #[test]
    fn entry_is_judged_as_its_etcd_did_or_left_undecided() {
        use pb::request_op::Request::{RequestPut, RequestRange, RequestTxn};
        let put =
            |key: &'static str, prev_kv| pb::PutRequest { key: key.into(), prev_kv, ..Default::default() };
        let txn =
            |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
        let alone = |put| Internal { put: Some(put), ..Internal::default() };
        let in_txn = |op| Internal { txn: Some(txn(op)), ..Internal::default() };
        let wide = pb::RangeRequest { key: "r".into(), range_end: "z".into(), ..Default::default() };
        let (machine, author) = machine();
        for (request, before_3_7, since_3_7) in [
            (alone(put("w", false)), Some(true), true),
            (alone(put("w", true)), Some(false), false),
            (in_txn(RequestPut(put("secret", false))), Some(false), false),
            (in_txn(RequestRange(wide)), Some(false), false),
            (in_txn(RequestTxn(txn(RequestPut(put("w", false))))), Some(true), true),
            (in_txn(RequestTxn(txn(RequestPut(put("secret", false))))), None, false),
            (in_txn(RequestPut(put("w", true))), None, false),
        ] {
            let command = crate::request::v3(request, |_| None).expect("a command");
            let is_executed = |version| {
                let author = author_for(&machine, &command, author.clone(), version)?;
                Some(may(machine.auth(), machine.leases(), &author, &command).is_ok())
            };
            let verdicts = ["", "3.5.0", "3.7.0"].map(is_executed);
            assert_eq!(verdicts, [before_3_7, before_3_7, Some(since_3_7)], "{command:?}");
        }
    }
}
