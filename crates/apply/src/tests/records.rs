//! An entry of many small changes to a large user, role or member costs one copy of it, and has the results of 0.9.0.

use backend::Family;
use command::SiteChange;
use types::v2auth::{Change, ChangeResult, Rights, Role};
use types::{Access, AuthChange, Author, MemberSite, Permission, SiteName};

use super::budget::{apply_entry, next_entry, open_rows, read_rows};
use super::*;

/// The items of a large record, and the commands of an entry that changes it.
const ITEMS: usize = 1000;
const COMMANDS: usize = 200;

fn item(number: usize) -> String {
    format!("/tenants/{number:07}/services/configuration")
}

fn items(count: usize) -> Vec<String> {
    (0..count).map(item).collect()
}

fn grant_permission(role: &str, key: String, range_end: &str, access: Access) -> Command {
    let permission = Permission { access, key: key.into(), range_end: range_end.to_owned().into() };
    Command::Auth(AuthChange::GrantPermission { role: role.to_owned(), permission })
}

fn revoke_permission(role: &str, key: String, range_end: &str) -> Command {
    let (role, range_end) = (role.to_owned(), range_end.to_owned().into());
    Command::Auth(AuthChange::RevokePermission { role, key: key.into(), range_end })
}

fn grant_role(user: &str, role: String) -> Command {
    Command::Auth(AuthChange::GrantRole { user: user.to_owned(), role })
}

fn readable(patterns: Vec<String>) -> Rights {
    Rights { read: Some(patterns), write: None }
}

fn update_v2_role(grant: Option<Rights>, revoke: Option<Rights>) -> Command {
    Command::V2Auth(Change::UpdateRole { name: "large".to_owned(), grant, revoke })
}

fn update_v2_user(hash: Option<String>, grant: Vec<String>, revoke: Vec<String>) -> Command {
    Command::V2Auth(Change::UpdateUser { name: "large".to_owned(), hash, grant, revoke })
}

/// Has a user and a role `large` in v2 and in v3, and its first member has many client URLs.
fn machine_with_large_records() -> StateMachine {
    let (mut machine, name) = (bootstrapped_machine(&Options::in_memory()), || "large".to_owned());
    let hash = Some("hash".to_owned());
    let mut commands = vec![
        Command::Auth(AuthChange::AddUser { name: name(), hash: hash.clone() }),
        Command::Auth(AuthChange::AddRole { name: name() }),
        Command::V2Auth(Change::CreateUser { name: name(), hash, roles: items(ITEMS) }),
        Command::V2Auth(Change::CreateRole(Role { name: name(), rights: readable(items(ITEMS)) })),
        Command::SetMember(MemberRecord { client_urls: items(ITEMS), ..member_record(1, "a") }),
    ];
    for item in items(ITEMS) {
        commands.push(grant_permission("large", item.clone(), "", Access::Read));
        commands.push(Command::Auth(AuthChange::AddRole { name: item.clone() }));
        commands.push(grant_role("large", item));
    }
    apply_entry(&mut machine, commands);
    machine
}

/// Each kind of command that changes a large record, by the number of the command.
const CHANGES: [fn(usize) -> Command; 13] = [
    |number| grant_permission("large", item(ITEMS + number), "", Access::Read),
    |number| grant_permission("large", item(number), "", Access::Write),
    |number| revoke_permission("large", item(number), ""),
    |number| Command::Auth(AuthChange::RevokeRole { user: "large".to_owned(), role: item(number) }),
    |number| grant_role("large", item(number)),
    |number| Command::Auth(AuthChange::SetPassword { name: "large".to_owned(), hash: item(number) }),
    |number| Command::Auth(AuthChange::DeleteRole { name: item(number) }),
    |number| update_v2_role(Some(readable(vec![item(ITEMS + number)])), None),
    |number| update_v2_role(None, Some(readable(vec![item(number)]))),
    |number| update_v2_user(None, vec![item(ITEMS + number)], Vec::new()),
    |number| update_v2_user(None, Vec::new(), vec![item(number)]),
    |number| update_v2_user(Some(item(number)), Vec::new(), Vec::new()),
    |number| Command::UpdateMember { id: MemberId(1), peer_urls: vec![item(number)] },
];

fn reported_items(outcome: &Outcome) -> usize {
    match &outcome.result {
        Ok(Effect::Members(members)) => members.iter().map(|member| member.client_urls.len()).sum(),
        Ok(Effect::V2Auth(Ok(ChangeResult::User { user, .. }))) => user.roles.iter().flatten().count(),
        Ok(Effect::V2Auth(Ok(ChangeResult::Role(role)))) => role.rights.read.iter().flatten().count(),
        Ok(Effect::Auth(_)) => 0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn entry_writes_a_large_record_once_and_copies_it_into_no_outcome() {
    let mut machine = machine_with_large_records();
    for change in CHANGES {
        let before = machine.store().written_bytes();
        let outcomes = apply_entry(&mut machine, (0..COMMANDS).map(change)).outcomes.concat();
        // A row for each command would be 9 MB.
        let written = machine.store().written_bytes() - before;
        assert!((10_000..100_000).contains(&written), "{:?}: {written} bytes", change(0));
        for outcome in &outcomes {
            assert_eq!((reported_items(outcome), outcome.lacks_rows), (0, Records::is_reported_by(outcome)));
        }
        let restarted = open_rows(&read_rows(machine.store())).expect("opens");
        assert!(accounts_and_members(&restarted) == accounts_and_members(&machine), "{:?}", change(0));
    }
}

fn accounts_and_members(machine: &StateMachine) -> impl PartialEq + use<> {
    let (v3, v2) = (machine.auth(), machine.v2_auth());
    (
        (v3.revision(), v3.is_enabled(), v3.user_records(), v3.role_records(), v3.memory_bytes()),
        (v2.is_enabled(), v2.users(), v2.roles(), v2.memory_bytes()),
        machine.members().list(),
    )
}

#[test]
fn outcome_gets_its_large_record_later_unless_that_was_deleted() {
    let mut machine = machine_with_large_records();
    let commands = [CHANGES[7](0), CHANGES[9](0), CHANGES[12](0)];
    let outcomes = apply_entry(&mut machine, commands).outcomes.concat();
    let complete = |machine: &StateMachine| -> Vec<_> {
        let records = Records { members: machine.members(), v2_auth: machine.v2_auth() };
        let complete = |mut outcome: Outcome| {
            records.copy_into(&mut outcome);
            (!outcome.lacks_rows).then(|| reported_items(&outcome))
        };
        outcomes.iter().cloned().map(complete).collect()
    };
    assert_eq!(complete(&machine), [Some(ITEMS + 1), Some(ITEMS + 1), Some(ITEMS)]);
    apply_entry(&mut machine, [Command::V2Auth(Change::DeleteRole("large".to_owned()))]);
    assert_eq!(complete(&machine), [None, Some(ITEMS + 1), Some(ITEMS)]);
}

#[test]
fn awaited_outcome_has_its_small_record_as_of_its_own_command() {
    let mut machine = bootstrapped_machine(&Options::in_memory());
    let create = Change::CreateRole(Role { name: "large".to_owned(), rights: readable(items(1)) });
    let commands = [Command::V2Auth(create), CHANGES[7](0), CHANGES[7](1), CHANGES[7](2)];
    let entry = Entry { awaited: vec![0, 1, 3], ..next_entry(&machine, commands) };
    let outcomes = machine.apply([&entry]).expect("well-formed").outcomes.concat();
    assert_eq!(outcomes.iter().map(reported_items).collect::<Vec<_>>(), [1, 2, 0, 4]);
}

#[test]
fn permission_does_not_keep_its_entry_in_memory() {
    let mut machine = bootstrapped_machine(&Options::in_memory());
    let add = Command::Auth(AuthChange::AddRole { name: "r".to_owned() });
    let entry = next_entry(&machine, [add, grant_permission("r", item(0), "z", Access::Read)]);
    machine.apply([&entry]).expect("well-formed");
    assert_eq!(machine.auth().permissions("r").map(|granted| granted.len()), Ok(1));
    assert!(entry.data.is_unique());
}

/// Merging takes as long as the role is large, and every change of the role would repeat it.
#[test]
fn checks_that_need_no_keys_merge_no_permissions() {
    let mut machine = machine_with_large_records();
    let add_root = Command::Auth(AuthChange::AddUser { name: "root".to_owned(), hash: None });
    let grants = [("root", "root"), ("root", "large"), ("large", "large")];
    let grants = grants.map(|(user, role)| grant_role(user, role.to_owned()));
    apply_entry(
        &mut machine,
        [add_root].into_iter().chain(grants).chain([Command::Auth(AuthChange::Enable)]),
    );
    let auth = machine.auth();
    let identity = |user: &str| types::Identity { user: user.to_owned(), revision: auth.revision() };
    let [root, user] = ["root", "large"].map(|user| Author::User(identity(user)));
    assert!(auth.require_root(&root).is_ok() && auth.authorize(&root).is_ok());
    assert!(auth.require_root(&user).is_err() && auth.require_user(&user).is_ok());
    assert!(auth.is_identity_valid(&identity("large")) && auth.rights_bytes() < ITEMS);
    assert!(auth.authorize(&user).is_ok() && auth.rights_bytes() > ITEMS);
}

/// A generator whose numbers do not depend on the version of a library.
struct Sequence(u64);

impl Sequence {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % end
    }

    fn name(&mut self) -> String {
        ["root", "guest", "a", "z"][self.below(4)].to_owned()
    }

    fn names(&mut self) -> Vec<String> {
        (0..self.below(3)).map(|_| self.name()).collect()
    }

    fn rights(&mut self) -> Rights {
        let [read, write] = [(); 2].map(|()| (self.below(3) > 0).then(|| self.names()));
        Rights { read, write }
    }

    fn encoded_command(&mut self) -> Bytes {
        let (name, other, id) = (self.name(), self.name(), MemberId(1 + self.below(3) as u64));
        let (hash, end) = ((self.below(3) > 0).then(|| self.name()), ["", "\0", "h"][self.below(3)]);
        let command = match self.below(36) {
            0 | 1 => Command::Auth(AuthChange::AddUser { name, hash }),
            2 => Command::Auth(AuthChange::DeleteUser { name }),
            3 => Command::Auth(AuthChange::SetPassword { name, hash: other }),
            4..=6 => grant_role(&name, other),
            7 => Command::Auth(AuthChange::RevokeRole { user: name, role: other }),
            8 | 9 => Command::Auth(AuthChange::AddRole { name }),
            10 => Command::Auth(AuthChange::DeleteRole { name }),
            11..=14 => grant_permission(&name, other, end, [Access::Read, Access::Write][self.below(2)]),
            15 | 16 => revoke_permission(&name, other, end),
            17 => Command::Auth([AuthChange::Enable, AuthChange::Disable][self.below(2)].clone()),
            18 => Command::V2Auth(Change::PutUser { name, hash, listed: self.below(2) == 0 }),
            19 => Command::V2Auth(Change::CreateUser { name, hash, roles: self.names() }),
            20..=23 => {
                Command::V2Auth(Change::UpdateUser { name, hash, grant: self.names(), revoke: self.names() })
            }
            24 => Command::V2Auth(Change::DeleteUser(name)),
            25 => Command::V2Auth(Change::CreateRole(Role { name, rights: self.rights() })),
            26..=29 => {
                let [grant, revoke] = [(); 2].map(|()| (self.below(3) > 0).then(|| self.rights()));
                Command::V2Auth(Change::UpdateRole { name, grant, revoke })
            }
            30 => Command::V2Auth(Change::DeleteRole(name)),
            31 => Command::V2Auth([Change::Enable, Change::Disable][self.below(2)].clone()),
            32 => Command::UpdateMember { id, peer_urls: self.names() },
            33 => {
                Command::SetMember(MemberRecord { client_urls: self.names(), ..member_record(id.0, &name) })
            }
            34 if self.below(20) == 0 => Command::RemoveMember(id),
            34 => Command::AddMember(member_record(id.0, "")),
            _ => {
                let site = MemberSite::new(SiteName::try_from(name).expect("a valid name"), false);
                return Command::Site(SiteChange::Set(id, Some(site))).encode(&Author::Member);
            }
        };
        command.encode(&Author::Member)
    }
}

/// Members of both versions apply the same log during an upgrade. The numbers are those that 0.9.0 computes.
#[test]
fn fingerprint_and_rows_equal_those_of_the_released_version() {
    let (mut machine, mut sequence) = (bootstrapped_machine(&Options::in_memory()), Sequence(1));
    let mut rows_checksum = 0;
    for number in 0..1000 {
        let commands: Vec<Bytes> = (0..=sequence.below(30)).map(|_| sequence.encoded_command()).collect();
        let awaited = (0..commands.len() * (number % 2)).collect();
        let entry = Entry { data: commands.concat().into(), awaited, ..next_entry(&machine, []) };
        machine.apply([&entry]).expect("well-formed");
        for (family, key, value) in read_rows(machine.store()) {
            if matches!(family, Family::Meta | Family::Members) {
                rows_checksum = crc32c::crc32c_append(rows_checksum, &[key, value].join(&b'='));
            }
        }
    }
    let fingerprint = machine.fingerprints().newest().map(|(_, fingerprint)| fingerprint.0);
    assert_eq!((fingerprint, rows_checksum), (Some(0x15fa_eb72_3610_bb52), 0x7d2d_531b));
    let restarted = open_rows(&read_rows(machine.store())).expect("opens");
    assert!(accounts_and_members(&restarted) == accounts_and_members(&machine));
}
