//! The members after each kind of history, including those that need a crash at an exact moment.
//!
//! In a list of members, `1` is a voter and `2L` a learner. `2@7` has the peer URL of member 7. A state is a member list,
//! and after `/` its ConfState, if that differs.

use types::MemberRecord;

use super::MembershipError::{Inconsistent, Uncertain};
use super::*;

const VERSIONS: [&str; 4] = ["3.4", "3.5", "3.6", "3.7"];

fn member(word: &str) -> MemberRecord {
    let bare = word.replace('L', "");
    let (id, url) = bare.split_once('@').unwrap_or((&bare, &bare));
    MemberRecord {
        id: parse_id(id).expect("an id"),
        name: String::new(),
        peer_urls: vec![url.to_owned()],
        client_urls: Vec::new(),
        learner: word.contains('L'),
    }
}

fn members(text: &str) -> Vec<MemberRecord> {
    text.split_whitespace().map(member).collect()
}

fn changes(text: &str) -> Vec<Change> {
    let changes =
        text.split_terminator(", ").map(|change| match change.split_once(' ').expect("two words") {
            ("add", word) => Change::Add(member(word)),
            ("promote", word) => Change::Promote(member(word).id),
            ("update", word) => Change::Update(member(word).id, member(word).peer_urls),
            ("remove", word) => Change::Remove(member(word).id),
            ("version", word) => Change::ClusterVersion(EtcdVersion::parse(word)),
            _ => panic!("{change} is unknown"),
        });
    changes.collect()
}

/// `history` is `snapshot | applied changes | database | unapplied changes`.
#[track_caller]
fn check(version: &str, history: &str, expected: Result<&str, MembershipError>) {
    let cluster_version = EtcdVersion::parse(version);
    let state = |text: &str| {
        let (listed, roles) = text.split_once('/').unwrap_or((text, text));
        Membership {
            listed: members(listed).into_iter().map(|member| (member.id, member)).collect(),
            roles: members(roles).iter().map(|member| (member.id, Role::listed(member))).collect(),
            cluster_version,
            ..Membership::default()
        }
    };
    let parts: Vec<&str> = history.split('|').map(str::trim).collect();
    let records = Records {
        snapshot: state(parts[0]),
        applied: changes(parts[1]),
        database: (!parts[2].is_empty()).then(|| state(parts[2])),
        database_version: if version == "3.0" { EtcdVersion::V3_5 } else { cluster_version },
        unapplied: changes(parts[3]),
    };
    let (replay, checked) = records.replay();
    assert_eq!(checked.and(replay.last.raft_members()), expected.map(members), "{version}: {history}");
}

#[test]
fn changes_have_the_same_result_before_and_after_the_consistent_index() {
    for (changes, expected) in [
        ("add 4", "1 2 3L 4"),
        ("add 2@7, add 3@7, add 2L@7", "1 2 3L"),
        ("add 4@2, add 4L@3", "1 2 3L"),
        ("promote 3", "1 2 3"),
        ("promote 2, promote 4", "1 2 3L"),
        ("update 2@7, add 4@2", "1 2@7 3L 4@2"),
        ("update 3@7", "1 2 3L@7"),
        ("update 2@1, update 4@7", "1 2 3L"),
        ("remove 2, remove 3", "1"),
        ("remove 4, add 4", "1 2 3L 4"),
        ("remove 3, promote 3, update 3@7, add 4L", "1 2 4L"),
        ("promote 3, add 4L", "1 2 3 4L"),
    ] {
        for version in VERSIONS {
            check(version, &format!("1 2 3L | {changes} | {expected} |"), Ok(expected));
            check(version, &format!("1 2 3L | | 1 2 3L | {changes}"), Ok(expected));
            check(version, &format!("1 2 3L | | | {changes}"), Ok(expected));
        }
    }
}

#[test]
fn removed_id_is_never_added_again() {
    for version in VERSIONS {
        check(version, "1 2 | | | remove 2, add 2", Ok("1"));
    }
}

#[test]
fn refused_learner_does_not_displace_its_second_attempt() {
    for version in VERSIONS {
        check(version, "| add 1, add 2L, add 3L, promote 2, add 4L@3, promote 4 | 1 2 4@3 |", Ok("1 2 4@3"));
    }
}

#[test]
fn learner_limit_is_certain_only_before_3_6_or_in_the_database() {
    for version in ["3.4", "3.5"] {
        check(version, "1 | | | add 2L, add 3L", Ok("1 2L"));
    }
    for version in ["3.6", "3.7"] {
        for recorded in ["1", "1 2L", "1 2L 3L"] {
            check(version, &format!("1 | add 2L, add 3L | {recorded} |"), Ok(recorded));
        }
        check(version, "1 | | 1 | add 2L", Err(Uncertain(MemberId(2))));
        check(version, "1 | add 2L | 1 2L | add 3L", Err(Uncertain(MemberId(3))));
        check(version, "1 | add 2L | 1 2L | add 3L, remove 3", Ok("1 2L"));
    }
}

#[test]
fn program_may_be_newer_than_the_cluster_version() {
    check("3.5", "1 | add 2L, add 3L | 1 2L 3L |", Ok("1 2L 3L"));
    check("3.5", "1 | add 2L | 1 2L | version 3.6, add 3L", Err(Uncertain(MemberId(3))));
    check("3.0", "1 | add 2L | 1 2L | add 3L", Err(Uncertain(MemberId(3))));
    check("3.0", "1 | add 2L, add 3L | 1 2L | add 4L", Ok("1 2L"));
}

#[test]
fn updated_learner_gets_no_vote_before_3_7() {
    for version in ["3.4", "3.5", "3.6"] {
        check(version, "1 2 / 1 2L | | |", Ok("1 2L"));
        check(version, "1 2 / 1 2L | promote 2 | 1 2 / 1 2L | promote 2", Ok("1 2L"));
        check(version, "1 | add 2L, update 2, promote 2, add 3L | 1 2 3L / 1 2L 3L |", Ok("1 2L 3L"));
    }
    check("3.7", "1 2 / 1 2L | | 1 2 / 1 2L |", Ok("1 2"));
}

#[test]
fn promotion_after_an_update_depends_on_the_release() {
    let unapplied = "1 2L | | 1 2L | update 2, promote 2";
    check("3.4", unapplied, Ok("1 2L"));
    check("3.7", unapplied, Ok("1 2"));
    for version in ["3.5", "3.6"] {
        check(version, unapplied, Err(Uncertain(MemberId(2))));
        check(version, "1 2L | update 2, promote 2 | 1 2 |", Ok("1 2"));
        check(version, "1 2L | update 2, promote 2 | 1 2 / 1 2L |", Ok("1 2L"));
    }
}

#[test]
fn conf_state_that_is_missing_or_from_a_backup_is_ignored() {
    for version in VERSIONS {
        for stale in ["", "1", "1 2 3", "7 8L"] {
            check(version, &format!("1 2 | promote 2, add 3@2 | 1 2 / {stale} |"), Ok("1 2"));
        }
    }
}

#[test]
fn stale_member_list_changes_no_vote_before_3_7() {
    for version in ["3.4", "3.5", "3.6"] {
        check(version, "1 2 | | 1 2 7 / |", Ok("1 2"));
        check(version, "1 2 3 | remove 2, remove 3 | 1 2 / 1 |", Ok("1"));
        check(version, "1 2L | promote 2 | 1 2L / 1 2 |", Ok("1 2"));
    }
}

#[test]
fn unexplained_disagreement_is_an_error() {
    for history in ["1 | add 2 | 1 2 / 1 |", "1 2L | promote 2 | 1 2 / 1 2L |", "1 2 | | 1 / 1 2 |"] {
        check("3.6", history, Err(Inconsistent(MemberId(2))));
    }
}
