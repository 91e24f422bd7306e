//! Tests of changes, permission checks, restarts and damaged rows.

mod model;

use backend::Options;
use types::v2auth::{ROOT, Rights};

use super::*;

fn rights(read: &[&str], write: &[&str]) -> Rights {
    let list = |list: &[&str]| Some(list.iter().map(|&text| text.to_owned()).collect());
    Rights { read: list(read), write: list(write) }
}

fn put_user(name: &str) -> Change {
    Change::PutUser { name: name.to_owned(), hash: Some(format!("hash of {name}")), listed: false }
}

fn grant_role_change(name: &str, role: &str) -> Change {
    let grant = vec![role.to_owned()];
    Change::UpdateUser { name: name.to_owned(), hash: None, grant, revoke: Vec::new() }
}

fn create_role(name: &str, rights: Rights) -> Change {
    Change::CreateRole(Role { name: name.to_owned(), rights })
}

fn key_access(path: &str, write: bool, recursive: bool) -> Access {
    Access::Key { path: path.to_owned(), write, recursive }
}

/// Applies one change as one batch.
fn apply(auth: &V2Auth, store: &Store, change: &Change) -> ApplyResult {
    let (mut batch, mut changed) = (store.batch(), ChangedRows::default());
    let outcome = auth.apply(change, &mut changed);
    auth.stage(&changed, &mut batch);
    store.write(batch).expect("write");
    outcome
}

#[test]
fn users_and_roles_survive_restart() {
    let options = Options::in_memory();
    let store = Store::open_in_memory(&options).expect("open");
    let auth = V2Auth::open(&store).expect("open");
    let indexes = |change: &Change| apply(&auth, &store, change).indexes;
    assert_eq!(indexes(&Change::Enable), 0, "the user root does not exist");
    assert_eq!(indexes(&put_user(ROOT)), 5, "plus four for the auth directories");
    assert_eq!(indexes(&put_user("ann")), 1);
    assert_eq!(indexes(&Change::CreateRole(Role { name: "bare".to_owned(), ..Role::default() })), 1);
    assert_eq!(indexes(&create_role("r", rights(&["/a*"], &[]))), 1);
    assert_eq!(indexes(&grant_role_change("ann", "r")), 1);
    assert_eq!(indexes(&Change::Enable), 2, "plus one for the role guest");
    let (users, roles) = (auth.users(), auth.roles());
    assert_eq!(
        roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>(),
        ["bare", "guest", "r", "root"]
    );
    store.flush().expect("flush");
    store.close();
    let store = Store::open_in_memory(&options).expect("open");
    let auth = V2Auth::open(&store).expect("open");
    assert!(auth.is_enabled());
    assert_eq!((auth.users(), auth.roles()), (users, roles));
    assert_eq!(auth.password_hash("ann").as_deref(), Some("hash of ann"));
    assert_eq!(
        apply(&auth, &store, &Change::DeleteUser(ROOT.to_owned())).result,
        Err(V2AuthError::RootStays)
    );
    assert_eq!(apply(&auth, &store, &Change::Disable).indexes, 1);
    assert_eq!(apply(&auth, &store, &Change::DeleteUser(ROOT.to_owned())).result, Ok(ChangeResult::Done));
}

#[test]
fn pattern_matches_exact_key_or_starred_prefix_only() {
    let store = Store::open_in_memory(&Options::in_memory()).expect("open");
    let auth = V2Auth::open(&store).expect("open");
    apply(&auth, &store, &put_user("ann"));
    apply(&auth, &store, &create_role("r", rights(&["/a", "/d/*", ""], &["/d/x"])));
    apply(&auth, &store, &grant_role_change("ann", "r"));
    let check = |path, write, recursive, expect| {
        let permits = auth.permits_user("ann", "hash of ann", &key_access(path, write, recursive));
        assert_eq!(permits, expect, "{path} write {write} recursive {recursive}");
    };
    check("/a", false, false, true);
    check("/a", false, true, false);
    check("/a/", false, false, false);
    check("/ab", false, false, false);
    check("", false, false, false);
    check("/d", false, false, false);
    check("/d/", false, true, true);
    check("/d/x/y", false, true, true);
    check("/d/x", true, false, true);
    check("/d/x", true, true, false);
    check("/d/y", true, false, false);
    assert!(!auth.permits_user("ann", "another hash", &key_access("/a", false, false)));
    assert!(!auth.permits_user("ann", "hash of ann", &Access::Root));
    assert!(!auth.permits_guest(&key_access("/a", false, false)), "the role guest does not exist");
    apply(&auth, &store, &grant_role_change("ann", ROOT));
    assert!(auth.permits_user("ann", "hash of ann", &Access::Root));
    assert!(auth.permits_user("ann", "hash of ann", &key_access("/anything", true, true)));
}

#[test]
fn open_fails_and_names_damaged_row() {
    let store = Store::open_in_memory(&Options::in_memory()).expect("open");
    let auth = V2Auth::open(&store).expect("open");
    apply(&auth, &store, &put_user("ann"));
    let key = b"v2auth/user/ann";
    let good = store.get(backend::Family::Meta, key).expect("read").expect("it is there").to_vec();
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        let mut batch = store.batch();
        batch.put(backend::Family::Meta, key, &bad);
        store.write(batch).expect("write");
        let error = V2Auth::open(&store).err().expect("the damage is detected");
        assert_eq!(error.to_string(), "the row v2auth/user/ann of the v2 users is damaged", "bit {bit}");
    }
}
