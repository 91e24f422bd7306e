//! Decides whether the etcd that wrote a WAL permitted a request. The WAL also has the requests that it denied.
//!
//! Two checks came in patch releases: of nested transactions (3.4.42, 3.5.28, 3.6.9), and of the lease and `prev_kv` of
//! a put in a transaction (3.4.44, 3.5.30, 3.6.11). etcd's files name only its minor version.

use apply::authorize;
use auth::Auth;
use command::Command;
use lease::Leases;
use types::{Author, LeaseId, ROOT, Txn, TxnOp};

use crate::version::EtcdVersion;

/// Whether etcd permits the command. `None` if that depends on its patch release.
pub(crate) fn is_permitted(
    auth: &Auth,
    leases: &Leases,
    command: &Command,
    author: &Author,
    version: EtcdVersion,
) -> Option<bool> {
    if !auth.is_enabled() {
        return Some(true);
    }
    // Unlike Kvorum, etcd does not ask whether the password has changed since the authentication.
    let is_root = matches!(author, Author::User(identity) if auth.has_role(&identity.user, ROOT));
    let is_allowed = |command: &Command| authorize(auth, leases, author, command).is_ok();
    match command {
        Command::Txn(txn) if version < EtcdVersion::V3_7 && !is_allowed(command) => {
            let checked = txn_part_checked_by_all_versions(txn);
            let is_empty =
                checked.compare.is_empty() && checked.success.is_empty() && checked.failure.is_empty();
            (!is_empty && !is_allowed(&Command::Txn(checked))).then_some(false)
        }
        Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => Some(is_allowed(command)),
        Command::RevokeLeases(revoked) => {
            let permissions = auth.authorize(author);
            let writes =
                |key: &[u8]| permissions.as_ref().is_ok_and(|permissions| permissions.can_write_key(key));
            Some(is_root || revoked.iter().all(|lease| leases.all_lease_keys_match(lease.id, writes)))
        }
        Command::Auth(_) => Some(is_root),
        // etcd checks the others before it proposes them, if at all.
        _ => Some(true),
    }
}

/// The part of a transaction that every release checks.
fn txn_part_checked_by_all_versions(txn: &Txn) -> Txn {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use apply::{Entry, Position, StateMachine};
    use backend::{Options, Store};
    use proto::etcdserverpb as pb;
    use types::{Access, AuthChange, Identity, Index, Permission, Term};

    use super::*;
    use crate::messages::InternalRequest;
    use crate::request::RequestContext;

    /// Authentication is enabled, and the user `w` may write the key `w`, and read the key `r`.
    fn auth_state_machine() -> (StateMachine, Author) {
        let store = Store::open_in_memory(&Options::in_memory()).expect("opens");
        let mut machine = StateMachine::open(Arc::new(store)).expect("opens");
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
        let data =
            changes.into_iter().flat_map(|change| Command::Auth(change).encode(&Author::Nobody)).collect();
        machine
            .apply([&Entry { index: Index(1), term: Term(1), data, awaited: Vec::new() }])
            .expect("applied");
        let author = Author::User(Identity { user: "w".to_owned(), revision: machine.auth().revision() });
        (machine, author)
    }

    #[test]
    fn permission_verdict_depends_on_the_etcd_version() {
        use pb::request_op::Request::{RequestPut, RequestRange, RequestTxn};
        let put =
            |key: &'static str, prev_kv| pb::PutRequest { key: key.into(), prev_kv, ..Default::default() };
        let txn =
            |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
        let alone = |put| InternalRequest { put: Some(put), ..InternalRequest::default() };
        let in_txn = |op| InternalRequest { txn: Some(txn(op)), ..InternalRequest::default() };
        let wide = pb::RangeRequest { key: "r".into(), range_end: "z".into(), ..Default::default() };
        let (machine, author) = auth_state_machine();
        for (request, before_3_7, since_3_7) in [
            (alone(put("w", false)), Some(true), true),
            (alone(put("w", true)), Some(false), false),
            (in_txn(RequestPut(put("secret", false))), Some(false), false),
            (in_txn(RequestRange(wide)), Some(false), false),
            (in_txn(RequestTxn(txn(RequestPut(put("w", false))))), Some(true), true),
            (in_txn(RequestTxn(txn(RequestPut(put("secret", false))))), None, false),
            (in_txn(RequestPut(put("w", true))), None, false),
        ] {
            let origin =
                RequestContext { cluster: 1, index: Index(2), version: EtcdVersion::V3_5, has_peers: false };
            let command = crate::request::convert_v3(request, &origin, |_| None).expect("a command");
            let verdicts = ["", "3.5.0", "3.7.0"].map(|version| {
                is_permitted(machine.auth(), machine.leases(), &command, &author, EtcdVersion::parse(version))
            });
            assert_eq!(verdicts, [before_3_7, before_3_7, Some(since_3_7)], "{command:?}");
        }
    }
}
