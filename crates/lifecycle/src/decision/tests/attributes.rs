//! Member 1 starts on its data with another name, or with other client URLs.

use super::*;
use crate::decision::{BackupState, DirectoryState, decide};

const REFUSED: &str = "Refuse(OtherAttributes";
const BALANCER: &str = "http://balancer:2379";

fn renamed(name: &str, client_urls: &[&str]) -> StartFlags {
    StartFlags {
        name: name.to_owned(),
        client_urls: client_urls.iter().map(ToString::to_string).collect(),
        client_ports: vec![2379],
        logged_members: running(1, 20).members,
        ..flags(1, false)
    }
}

#[track_caller]
fn check(flags: &StartFlags, answers: &[Answer], expected: &str) {
    let own = DirectoryState::Intact(Box::new(MemberStatus { phase: Phase::Opening, ..running(1, 20) }));
    let decision = format!("{:?}", decide(flags, &own, answers, &BackupState::None));
    assert!(decision.starts_with(expected), "{decision}");
}

#[test]
fn name_and_client_url_of_another_member_are_refused() {
    check(&renamed("m2", &["http://m1:2379"]), &[], REFUSED);
    check(&renamed("m1", &["http://m2:2379"]), &[], REFUSED);
    check(&renamed("new", &["http://new:2379"]), &[], "Restart");
    check(&StartFlags { forces: true, ..renamed("m2", &["http://m2:2379"]) }, &[], "Restart");
}

#[test]
fn member_that_has_never_started_is_recognized_by_its_peer_url() {
    for (name, client_url, expected) in [
        ("m4", "http://m1:2379", REFUSED),
        ("m1", "http://m4:2379", REFUSED),
        ("m1", "http://m1:2379", "Restart"),
    ] {
        let mut flags = StartFlags { own_urls: vec![url(4)], ..renamed(name, &[client_url]) };
        flags.logged_members.push(MemberRecord { name: String::new(), ..record(4, false) });
        check(&flags, &[], expected);
    }
}

#[test]
fn member_can_move_to_the_former_address_of_another() {
    let flags = StartFlags { own_urls: vec![url(2)], ..renamed("m1", &["http://m2:2379"]) };
    let this_process = MemberStatus { process: Some(flags.process), phase: Phase::Opening, ..running(1, 20) };
    check(&flags, &[answer(1, None), answer(2, this_process), answer(3, None)], "Restart");
    check(&flags, &[Answer::new("", Reply::Pending)], "Wait(FirstAnswers");
    check(&flags, &[answer(1, None), answer(2, running(2, 20)), answer(3, None)], REFUSED);
    check(&flags, &[answer(1, None), answer(2, None), answer(3, None)], REFUSED);
}

#[test]
fn published_duplicates_still_start() {
    let mut flags = renamed("m2", &["http://m2:2379"]);
    flags.logged_members[0] = MemberRecord { id: MemberId(1), peer_urls: vec![url(1)], ..record(2, true) };
    check(&flags, &[], "Restart");
    // The start that gave it this name has ended before it was published.
    flags.logged_members[0] = record(1, false);
    check(&flags, &[], "Restart");
}

#[test]
fn several_members_can_restart_without_a_name() {
    for (client_url, expected) in [("http://m1:2379", "Restart"), ("http://m2:2379", REFUSED)] {
        let mut flags = renamed("default", &[client_url]);
        flags.logged_members[1].name.clone_from(&flags.name);
        check(&flags, &[], expected);
    }
}

#[test]
fn members_can_come_to_share_client_urls() {
    let all = ["http://m1:2379", "http://m2:2379", "http://m3:2379"];
    for shared in [&[BALANCER][..], &["http://localhost:2379"], &all] {
        let mut flags = renamed("m1", shared);
        flags.logged_members[1].client_urls.clone_from(&flags.client_urls);
        check(&flags, &[], "Restart");
    }
}

#[test]
fn members_on_one_host_can_swap_their_client_ports() {
    let mut flags = renamed("m1", &["http://m1:22379"]);
    flags.logged_members[1].peer_urls = vec!["http://m1:22380".to_owned()];
    flags.logged_members[1].client_urls.clone_from(&flags.client_urls);
    check(&flags, &[], REFUSED);
    check(&StartFlags { client_ports: vec![22379], ..flags }, &[], "Restart");
}

#[test]
fn running_peer_has_the_newer_list() {
    let mut peer = running(2, 30);
    peer.members[2].name = "new".to_owned();
    let answers = [answer(2, peer), answer(3, None)];
    check(&renamed("m3", &["http://m1:2379"]), &answers, "Restart");
    check(&renamed("new", &["http://m1:2379"]), &answers, REFUSED);
    let pending = [Answer::new(&url(2), Reply::Pending)];
    check(&renamed("new", &["http://m1:2379"]), &pending, "Wait(FirstAnswers");
    check(&renamed("m1", &["http://m1:2379"]), &pending, "Restart");
}
