//! Tests authorization against a model without intervals, which checks every possible key.

use ::auth::Auth;
use command::CommandWithAuthor;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use types::{
    Access, AuthChange, AuthOpError, Author, Compare, CompareResult, CompareTarget, Identity, Permission,
    RangeEnd, RangeQuery,
};

use super::*;
use crate::authorize;

/// Combinations of author, command and permissions.
const COMBINATIONS: usize = 120_000;
/// Combinations for each set of permissions.
const COMBINATIONS_PER_SETUP: usize = 400;

const USERS: [&str; 4] = ["alice", "bob", "carol", "dave"];
const ROLES: [&str; 4] = ["r1", "r2", "r3", "r4"];

fn random_name(rng: &mut StdRng) -> Bytes {
    (0..rng.random_range(1..=2)).map(|_| rng.random_range(b'a'..=b'd')).collect()
}

fn random_wire_range(rng: &mut StdRng) -> (Bytes, Bytes) {
    let end = match rng.random_range(0..4) {
        0 => Bytes::new(),
        1 => Bytes::from_static(b"\0"),
        _ => random_name(rng),
    };
    (random_name(rng), end)
}

fn random_range(rng: &mut StdRng) -> KeyRange {
    let (key, end) = random_wire_range(rng);
    KeyRange::from_wire(Key::new(key).expect("not empty"), end)
}

/// Every key at which a range of the names above can begin, and so at least one between any two boundaries.
fn all_keys() -> Vec<Vec<u8>> {
    let mut keys = vec![vec![0]];
    for first in b"abcd" {
        keys.push(vec![*first]);
        keys.push(vec![*first, 0]);
        for second in b"abcd" {
            keys.push(vec![*first, *second]);
            keys.push(vec![*first, *second, 0]);
        }
    }
    keys
}

/// What the model knows about a user.
#[derive(Default)]
struct ModelUser {
    is_root: bool,
    permissions: Vec<Permission>,
}

struct PermissionModel {
    users: Vec<(String, ModelUser)>,
    revision: u64,
    keys: Vec<Vec<u8>>,
    /// The attached keys of each lease.
    leases: Vec<(LeaseId, Vec<Vec<u8>>)>,
}

impl PermissionModel {
    fn permits_key(known: &ModelUser, write: bool, key: &[u8]) -> bool {
        known.permissions.iter().any(|permission| {
            let fits = match permission.access {
                Access::Read => !write,
                Access::Write => write,
                Access::ReadWrite => true,
            };
            let end = permission.range_end.as_ref();
            let inside = match end {
                [] => permission.key == key,
                [0] => permission.key.as_ref() <= key,
                end => permission.key.as_ref() <= key && key < end,
            };
            fits && inside
        })
    }

    fn permits_range(&self, known: &ModelUser, write: bool, range: &KeyRange) -> bool {
        let single = |range: &KeyRange| matches!(range.end, RangeEnd::Single);
        if single(range) || range.is_empty() {
            return Self::permits_key(known, write, &range.start);
        }
        self.keys.iter().filter(|key| range.contains(key)).all(|key| Self::permits_key(known, write, key))
    }

    fn attached_keys(&self, id: LeaseId) -> &[Vec<u8>] {
        self.leases.iter().find(|(known, _)| *known == id).map_or(&[], |(_, keys)| keys)
    }

    fn permits_put(&self, known: &ModelUser, put: &Put) -> bool {
        let own = KeyRange::single(put.key.clone());
        self.permits_range(known, true, &own)
            && self.attached_keys(put.lease).iter().all(|key| Self::permits_key(known, true, key))
            && (!put.prev_kv || self.permits_range(known, false, &own))
    }

    fn permits_delete(&self, known: &ModelUser, delete: &DeleteRange) -> bool {
        self.permits_range(known, true, &delete.range)
            && (!delete.prev_kv || self.permits_range(known, false, &delete.range))
    }

    fn permits_txn(&self, known: &ModelUser, txn: &Txn) -> bool {
        txn.compare.iter().all(|compare| self.permits_range(known, false, &compare.range))
            && txn.success.iter().chain(&txn.failure).all(|op| match op {
                TxnOp::Range(query) => self.permits_range(known, false, &query.range),
                TxnOp::Put(put) => self.permits_put(known, put),
                TxnOp::Delete(delete) => self.permits_delete(known, delete),
                TxnOp::Txn(inner) => self.permits_txn(known, inner),
            })
    }

    fn permits(&self, author: &Author, command: &Command) -> bool {
        let identity = match author {
            Author::Member => return true,
            Author::Nobody | Author::V2(_) => {
                return matches!(command, Command::Auth(AuthChange::Authenticate { .. }));
            }
            Author::User(identity) => identity,
        };
        let known = self.users.iter().find(|(name, _)| *name == identity.user).map(|(_, known)| known);
        let is_root = known.is_some_and(|known| known.is_root);
        let fresh = identity.revision >= self.revision;
        let of_keys =
            |may: &dyn Fn(&ModelUser) -> bool| fresh && known.is_some_and(|known| is_root || may(known));
        match command {
            Command::Put(put) => of_keys(&|known| self.permits_put(known, put)),
            Command::DeleteRange(delete) => of_keys(&|known| self.permits_delete(known, delete)),
            Command::Txn(txn) => of_keys(&|known| self.permits_txn(known, txn)),
            Command::GrantLease { .. } | Command::Auth(AuthChange::Authenticate { .. }) => true,
            Command::RevokeLeases(leases) => leases.iter().all(|lease| {
                let keys = self.attached_keys(lease.id);
                keys.is_empty()
                    || is_root
                    || of_keys(&|known| keys.iter().all(|key| Self::permits_key(known, true, key)))
            }),
            _ => is_root,
        }
    }
}

fn random_put(rng: &mut StdRng, lease: LeaseId) -> Put {
    Put {
        key: Key::new(random_name(rng)).expect("not empty"),
        value: Bytes::new(),
        lease,
        prev_kv: rng.random_ratio(1, 2),
        ignore_value: false,
        ignore_lease: false,
    }
}

fn random_txn(rng: &mut StdRng, depth: usize) -> Txn {
    let compares = rng.random_range(0..2);
    let compare = (0..compares).map(|_| Compare {
        range: random_range(rng),
        result: CompareResult::Equal,
        target: CompareTarget::Version(0),
    });
    let compare = compare.collect();
    let mut branch = || -> Vec<TxnOp> {
        let count = rng.random_range(0..3);
        let mut op = || match rng.random_range(0..if depth == 0 { 3 } else { 4 }) {
            0 => TxnOp::Range(RangeQuery::new(random_range(rng))),
            1 => {
                let lease = LeaseId(rng.random_range(0..4));
                TxnOp::Put(random_put(rng, lease))
            }
            2 => TxnOp::Delete(DeleteRange { range: random_range(rng), prev_kv: rng.random_ratio(1, 2) }),
            _ => TxnOp::Txn(random_txn(rng, depth - 1)),
        };
        (0..count).map(|_| op()).collect()
    };
    Txn { compare, success: branch(), failure: branch() }
}

fn random_command(rng: &mut StdRng) -> Command {
    match rng.random_range(0..14) {
        0..=3 => {
            let lease = LeaseId(rng.random_range(0..4));
            Command::Put(random_put(rng, lease))
        }
        4..=6 => {
            Command::DeleteRange(DeleteRange { range: random_range(rng), prev_kv: rng.random_ratio(1, 2) })
        }
        7..=8 => Command::Txn(random_txn(rng, 2)),
        9 => {
            let revoke = |id: usize| Revocation { id: LeaseId(id as i64), born: None };
            let count = 1 + rng.random_range(0..2);
            Command::RevokeLeases((0..count).map(|_| revoke(rng.random_range(0..4))).collect())
        }
        10 => Command::GrantLease { id: LeaseId(9), ttl: 1 },
        11 => Command::Compact(1),
        12 => alarm_command(rng.random_ratio(1, 2), 1, AlarmKind::NoSpace),
        _ => match rng.random_range(0..4) {
            0 => Command::AddMember(member_record(7, "x")),
            1 => Command::RemoveMember(MemberId(2)),
            2 => Command::Auth(AuthChange::AddRole { name: "x".into() }),
            _ => Command::Auth(AuthChange::Authenticate {
                user: "alice".into(),
                token: "t".into(),
                revision: 1,
                issued_s: 0,
            }),
        },
    }
}

fn random_author(rng: &mut StdRng, revision: u64) -> Author {
    match rng.random_range(0..10) {
        0 => Author::Nobody,
        1 => Author::Member,
        2 => Author::User(Identity { user: "unknown".into(), revision }),
        3 => Author::User(Identity { user: "root".into(), revision }),
        _ => {
            let revision = if rng.random_ratio(1, 8) { revision - 1 } else { revision };
            Author::User(Identity { user: (*USERS.choose(rng).expect("not empty")).to_owned(), revision })
        }
    }
}

fn change_auth(machine: &mut StateMachine, change: AuthChange) -> Result<Effect, CommandError> {
    let signed = CommandWithAuthor { author: Author::Member, command: Command::Auth(change) };
    let entry = Entry {
        index: Index(machine.position().index.0 + 1),
        term: Term(2),
        data: signed.command.encode(&signed.author),
        awaited: vec![0],
    };
    let outcomes = machine.apply(&[entry]).expect("well-formed").outcomes;
    outcomes.into_iter().flatten().next().expect("one").result
}

/// A machine with random users, roles, permissions and leases, and the corresponding model.
fn random_accounts(rng: &mut StdRng, machine: &mut StateMachine) -> PermissionModel {
    let mut users: Vec<(String, ModelUser)> =
        vec![("root".into(), ModelUser { is_root: true, ..ModelUser::default() })];
    let mut roles: Vec<(&str, Vec<Permission>)> = ROLES.iter().map(|role| (*role, Vec::new())).collect();
    for (role, permissions) in &mut roles {
        change_auth(machine, AuthChange::AddRole { name: (*role).into() }).expect("new");
        for _ in 0..rng.random_range(0..4) {
            let (key, range_end) = random_wire_range(rng);
            let access = *[Access::Read, Access::Write, Access::ReadWrite].choose(rng).expect("not empty");
            let permission = Permission { access, key, range_end };
            let role = (*role).to_owned();
            let granted =
                change_auth(machine, AuthChange::GrantPermission { role, permission: permission.clone() });
            if granted.is_ok() {
                permissions.retain(|old| old.key != permission.key || old.range_end != permission.range_end);
                permissions.push(permission);
            } else {
                assert_eq!(
                    granted,
                    Err(CommandError::Auth(AuthOpError::InvalidManagement)),
                    "{permission:?}"
                );
            }
        }
    }
    for user in USERS {
        change_auth(machine, AuthChange::AddUser { name: user.into(), hash: None }).expect("new");
        let mut known = ModelUser::default();
        for (role, permissions) in &roles {
            if rng.random_ratio(1, 2) {
                change_auth(machine, AuthChange::GrantRole { user: user.into(), role: (*role).into() })
                    .expect("both exist");
                known.permissions.extend(permissions.iter().cloned());
            }
        }
        users.push((user.to_owned(), known));
    }
    change_auth(machine, AuthChange::AddUser { name: "root".into(), hash: None }).expect("new");
    change_auth(machine, AuthChange::GrantRole { user: "root".into(), role: "root".into() })
        .expect("the root role exists");
    change_auth(machine, AuthChange::Enable).expect("there is a root user");
    PermissionModel { users, revision: machine.auth().revision(), keys: all_keys(), leases: Vec::new() }
}

fn attach_random_keys(machine: &mut StateMachine, rng: &mut StdRng) -> Vec<(LeaseId, Vec<Vec<u8>>)> {
    let mut leases = Vec::new();
    for id in 1..4 {
        let mut commands = vec![Command::GrantLease { id: LeaseId(id), ttl: 9 }];
        let mut keys: Vec<Vec<u8>> = Vec::new();
        for _ in 0..rng.random_range(0..3) {
            let put = random_put(rng, LeaseId(id));
            let key = put.key.as_bytes().to_vec();
            // A key is attached to one lease only.
            let taken = leases.iter().any(|(_, keys): &(LeaseId, Vec<Vec<u8>>)| keys.contains(&key));
            if !taken && !keys.contains(&key) {
                keys.push(key);
                commands.push(Command::Put(put));
            }
        }
        assert!(apply_commands(machine, &commands).iter().all(Result::is_ok));
        leases.push((LeaseId(id), keys));
    }
    leases
}

#[test]
fn authorization_agrees_with_per_key_model() {
    let rng = &mut StdRng::seed_from_u64(0);
    let (mut allowed, mut refused) = (0, 0);
    while allowed + refused < COMBINATIONS {
        let options = Options::in_memory();
        let mut machine = bootstrapped_machine(&options);
        let leases = attach_random_keys(&mut machine, rng);
        let model = PermissionModel { leases, ..random_accounts(rng, &mut machine) };
        let auth: &Auth = machine.auth();
        for _ in 0..COMBINATIONS_PER_SETUP {
            let command = random_command(rng);
            let author = random_author(rng, model.revision);
            let expect = model.permits(&author, &command);
            let got = authorize::authorize(auth, machine.leases(), &author, &command);
            assert_eq!(got.is_ok(), expect, "{author:?} sends {command:?}: {got:?}");
            if expect { allowed += 1 } else { refused += 1 }
        }
    }
    assert!(allowed > COMBINATIONS / 10 && refused > COMBINATIONS / 10, "{allowed} and {refused}");
}

#[test]
fn users_and_roles_survive_restart() {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let model = random_accounts(&mut StdRng::seed_from_u64(0), &mut machine);
    let kept = |machine: &StateMachine| {
        let auth = machine.auth();
        let rights = ["root", "alice", "bob", "carol", "dave"].map(|user| auth.rights(user));
        let permissions = ROLES.map(|role| auth.permissions(role).expect("the role exists"));
        (auth.revision_if_enabled(), auth.users(), auth.roles(), rights, permissions)
    };
    let before = kept(&machine);
    assert_eq!(before.0, Some(model.revision));
    machine.store().flush().expect("flushed");
    drop(machine);
    assert_eq!(kept(&open_state_machine(&options)), before);
}

// CVE-2026-33343: nested operations are checked like all others.
#[test]
fn cve_2026_33343_nested_transactions_need_permissions() {
    let secret = || KeyRange::single(key("secret"));
    let nested = |op: TxnOp| Txn {
        success: vec![TxnOp::Txn(Txn { failure: vec![op], ..Txn::default() })],
        ..Txn::default()
    };
    let put = Put { key: key("secret"), ..put_request("k") };
    for op in [
        TxnOp::Range(RangeQuery::new(secret())),
        TxnOp::Put(put),
        TxnOp::Delete(DeleteRange { range: secret(), prev_kv: false }),
    ] {
        assert_eq!(authorize_alice(&Command::Txn(nested(op))), Err(AuthOpError::Denied));
    }
    assert_eq!(authorize_alice(&Command::Txn(nested(TxnOp::Put(put_request("k"))))), Ok(()));
}

// CVE-2026-44283: a transaction must not reveal previous values, or attach a key to somebody else's lease.
#[test]
fn cve_2026_44283_prev_kv_and_lease_in_txn_need_permissions() {
    let txn = |put: Put| Command::Txn(Txn { success: vec![TxnOp::Put(put)], ..Txn::default() });
    for make in [Command::Put as fn(Put) -> Command, |put| {
        Command::Txn(Txn { success: vec![TxnOp::Put(put)], ..Txn::default() })
    }] {
        assert_eq!(authorize_alice(&make(put_request("k"))), Ok(()), "alice may write it");
        assert_eq!(
            authorize_alice(&make(Put { prev_kv: true, ..put_request("k") })),
            Err(AuthOpError::Denied)
        );
        assert_eq!(
            authorize_alice(&make(Put { lease: LeaseId(1), ..put_request("k") })),
            Err(AuthOpError::Denied)
        );
        assert_eq!(
            authorize_alice(&make(Put { lease: LeaseId(2), ..put_request("k") })),
            Ok(()),
            "the lease has no keys"
        );
    }
    assert_eq!(
        authorize_alice(&txn(Put { lease: LeaseId(1), ..put_request("k") })),
        Err(AuthOpError::Denied)
    );
}

// CVE-2026-33413: compactions, alarms and leases require permissions.
#[test]
fn cve_2026_33413_compact_alarm_and_lease_need_permissions() {
    let nobody = |command: &Command| {
        let machine = machine_with_auth();
        authorize::authorize(machine.auth(), machine.leases(), &Author::Nobody, command)
    };
    let of_lease = |id| Command::RevokeLeases(vec![Revocation { id: LeaseId(id), born: None }]);
    for command in [
        Command::Compact(1),
        alarm_command(true, 1, AlarmKind::NoSpace),
        Command::GrantLease { id: LeaseId(5), ttl: 9 },
        of_lease(2),
        Command::AddMember(member_record(7, "x")),
    ] {
        assert_eq!(nobody(&command), Err(AuthOpError::UserEmpty), "{command:?}");
    }
    for command in [Command::Compact(1), alarm_command(true, 1, AlarmKind::NoSpace), of_lease(1)] {
        assert_eq!(authorize_alice(&command), Err(AuthOpError::Denied), "{command:?}");
    }
    assert_eq!(authorize_alice(&of_lease(2)), Ok(()));
}

// Passwords are changed when others know them: their old authentication then becomes invalid, even that of root.
#[test]
fn password_change_invalidates_earlier_authentication() {
    let mut machine = machine_with_auth();
    let of_then = |user: &str, machine: &StateMachine| {
        Author::User(Identity { user: user.into(), revision: machine.auth().revision() })
    };
    let may = |machine: &StateMachine, author: &Author, command: &Command| {
        authorize::authorize(machine.auth(), machine.leases(), author, command)
    };
    let (root, alice) = (of_then("root", &machine), of_then("alice", &machine));
    let of_root = [
        Command::Auth(AuthChange::Disable),
        Command::Auth(AuthChange::AddUser { name: "eve".into(), hash: None }),
        Command::Compact(1),
        Command::RemoveMember(MemberId(2)),
        Command::GrantLease { id: LeaseId(5), ttl: 9 },
        Command::RevokeLeases(vec![Revocation { id: LeaseId(1), born: None }]),
    ];
    change_auth(&mut machine, AuthChange::AddRole { name: "other".into() }).expect("new");
    for command in &of_root {
        assert_eq!(may(&machine, &root, command), Ok(()), "other changes do not matter: {command:?}");
    }
    change_auth(&mut machine, AuthChange::SetPassword { name: "root".into(), hash: "x".into() })
        .expect("known");
    for command in &of_root {
        assert_eq!(may(&machine, &root, command), Err(AuthOpError::OldRevision), "{command:?}");
        assert_eq!(may(&machine, &of_then("root", &machine), command), Ok(()), "{command:?}");
    }
    assert_eq!(may(&machine, &alice, &Command::GrantLease { id: LeaseId(5), ttl: 9 }), Ok(()));
    // A new user with the same name is another user.
    change_auth(&mut machine, AuthChange::DeleteUser { name: "alice".into() }).expect("known");
    change_auth(&mut machine, AuthChange::AddUser { name: "alice".into(), hash: None }).expect("new");
    change_auth(&mut machine, AuthChange::GrantRole { user: "alice".into(), role: "root".into() })
        .expect("known");
    assert_eq!(may(&machine, &alice, &Command::Compact(1)), Err(AuthOpError::OldRevision));
}

// etcd 3.5 checked nothing while there was no space: anybody could disable authentication (etcd-io/etcd#22386).
#[test]
fn permissions_are_enforced_during_nospace_alarm() {
    let mut machine = machine_with_auth();
    let raise =
        CommandWithAuthor { author: Author::Member, command: alarm_command(true, 1, AlarmKind::NoSpace) };
    let revision = machine.auth().revision();
    let by_alice = |command| CommandWithAuthor {
        author: Author::User(Identity { user: "alice".into(), revision }),
        command,
    };
    let secret = KeyRange::single(key("secret"));
    let steps = [
        (raise, None),
        (by_alice(Command::Auth(AuthChange::Disable)), Some(AuthOpError::Denied)),
        (
            by_alice(Command::DeleteRange(DeleteRange { range: secret, prev_kv: false })),
            Some(AuthOpError::Denied),
        ),
        (
            by_alice(Command::RevokeLeases(vec![Revocation { id: LeaseId(1), born: None }])),
            Some(AuthOpError::Denied),
        ),
    ];
    for (signed, refusal) in steps {
        let index = Index(machine.position().index.0 + 1);
        let data = signed.command.encode(&signed.author);
        let entry = Entry { index, term: Term(2), data, awaited: vec![0] };
        let outcomes = machine.apply(&[entry]).expect("well-formed").outcomes;
        let outcome = outcomes.into_iter().flatten().next().expect("one").result;
        assert_eq!(outcome.err(), refusal.map(CommandError::Auth), "{signed:?}");
    }
}

fn put_request(text: &'static str) -> Put {
    Put {
        key: key(text),
        value: Bytes::new(),
        lease: LeaseId::NONE,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

/// alice may only write `k`. The key `secret` is attached to lease 1, and lease 2 has no keys.
fn machine_with_auth() -> StateMachine {
    let options = Options::in_memory();
    let mut machine = bootstrapped_machine(&options);
    let secret = Put { key: key("secret"), lease: LeaseId(1), ..put_request("k") };
    let commands = [
        Command::GrantLease { id: LeaseId(1), ttl: 9 },
        Command::GrantLease { id: LeaseId(2), ttl: 9 },
        Command::Put(secret),
    ];
    assert!(apply_commands(&mut machine, &commands).iter().all(Result::is_ok));
    let permission =
        Permission { access: Access::Write, key: Bytes::from_static(b"k"), range_end: Bytes::new() };
    for step in [
        AuthChange::AddUser { name: "root".into(), hash: None },
        AuthChange::GrantRole { user: "root".into(), role: "root".into() },
        AuthChange::AddUser { name: "alice".into(), hash: None },
        AuthChange::AddRole { name: "r".into() },
        AuthChange::GrantPermission { role: "r".into(), permission },
        AuthChange::GrantRole { user: "alice".into(), role: "r".into() },
        AuthChange::Enable,
    ] {
        change_auth(&mut machine, step).expect("legal");
    }
    machine
}

fn authorize_alice(command: &Command) -> Result<(), AuthOpError> {
    let machine = machine_with_auth();
    let revision = machine.auth().revision();
    let author = Author::User(Identity { user: "alice".into(), revision });
    authorize::authorize(machine.auth(), machine.leases(), &author, command)
}
