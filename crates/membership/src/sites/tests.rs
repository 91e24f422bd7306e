//! Enumerates the states of a switchover, and applies each step to a real member list.

use std::time::Duration;

use backend::{Options, Store};
use types::{MemberHealth, MemberSite, MembershipError};

use super::*;
use crate::{Change, Members};

type HealthChange = fn(&mut MemberHealth);

fn site(name: &str) -> SiteName {
    name.to_owned().try_into().expect("valid")
}

/// One member per letter, with ids from 1. The letter is its site, in upper case for a voter; `X` and `x` have none.
fn cluster(store: &Store, letters: &str, active: Option<&str>) -> Members {
    let (members, mut batch) = (Members::open(store).expect("open"), store.batch());
    for (id, letter) in (1..).map(MemberId).zip(letters.chars()) {
        let (name, learner) = (format!("m{id}"), letter.is_lowercase());
        members.add_initial(
            MemberRecord { id, name, peer_urls: vec![], client_urls: vec![], learner },
            &mut batch,
        );
        let own = Some(letter.to_lowercase().to_string()).filter(|name| name != "x");
        members
            .apply_site(id, own.map(|own| MemberSite::new(site(&own), false)), &mut batch)
            .expect("a member");
    }
    if let Some(active) = active {
        members.apply_activation(site(active), None, &mut batch).expect("it has a member");
    }
    members
}

fn empty_store() -> Store {
    Store::open_in_memory(&Options::in_memory()).expect("open")
}

/// Bit `n` of `silent` is for the member with the id `n + 1`.
fn survey(members: &Members, silent: u32) -> SiteSurvey {
    let (mut survey, mut health) = (SiteSurvey::default(), MemberHealth::default());
    health.lag = Some(Duration::ZERO);
    (survey.members, survey.sites) = (members.list(), members.sites());
    let answering = survey.members.iter().filter(|member| silent >> (member.id.0 - 1) & 1 == 0);
    survey.health = answering.map(|member| (member.id, health)).collect();
    survey
}

fn has_working_quorum(survey: &SiteSurvey) -> bool {
    let voters = voters(survey);
    has_quorum(voters.iter().filter(|voter| survey.health.contains_key(&voter.id)).count(), voters.len())
}

/// Takes all possible steps, checks each, and returns them with the last leader.
fn run(store: &Store, members: &Members, mut leader: MemberId, silent: u32) -> (Vec<SiteStep>, MemberId) {
    let (mut steps, mut batch) = (Vec::new(), store.batch());
    while let Some(step) = next_site_step(&survey(members, silent), leader) {
        match step.clone() {
            SiteStep::Activate(site) => {
                members.apply_activation(site, members.sites().active.as_ref(), &mut batch)
            }
            SiteStep::Promote(id) => members.apply_change(&Change::Promote(id), &mut batch),
            SiteStep::Demote(id) => members.apply_demotion(id, &mut batch),
            SiteStep::Transfer(id) => {
                leader = id;
                Ok(())
            }
        }
        .expect("the log accepts what the leader proposes");
        steps.push(step);
        let after = survey(members, silent);
        assert!(has_working_quorum(&after), "{steps:?} {after:?}");
        assert!(!members.is_learner(leader) && after.health.contains_key(&leader), "{steps:?} {after:?}");
        assert!(steps.len() <= after.members.len() + 2, "{steps:?}");
    }
    (steps, leader)
}

#[test]
fn switchover_keeps_a_quorum_from_every_state_and_ends_if_the_target_is_healthy() {
    let (store, mut finished) = (empty_store(), 0);
    for (east, west) in [(1, 1), (1, 3), (2, 2), (3, 1), (3, 2), (3, 3), (3, 4), (5, 2)] {
        let count = east + west;
        for (east_voters, west_voters) in (0..=east).flat_map(|one| (0..=west).map(move |other| (one, other)))
        {
            let parts = [
                ("E", east_voters),
                ("e", east - east_voters),
                ("W", west_voters),
                ("w", west - west_voters),
            ];
            let letters: String = parts.iter().map(|(letter, count)| letter.repeat(*count)).collect();
            for (silent, leader) in
                (0..1 << count).flat_map(|silent| (1..=count as u64).map(move |id| (silent, MemberId(id))))
            {
                let members = cluster(&store, &letters, Some("w"));
                let before = survey(&members, silent);
                if !has_working_quorum(&before)
                    || members.is_learner(leader)
                    || !before.health.contains_key(&leader)
                {
                    continue;
                }
                let (steps, leader) = run(&store, &members, leader, silent);
                assert!(members.voters().len() >= west.min(east_voters + west_voters), "{letters} {steps:?}");
                if silent >> east == 0 {
                    let wanted: Vec<_> = (east as u64 + 1..=count as u64).map(MemberId).collect();
                    assert!(
                        members.voters() == wanted && wanted.contains(&leader),
                        "{letters} {silent:b} {steps:?}"
                    );
                    finished += 1;
                }
            }
        }
    }
    assert!(finished > 1000, "{finished}");
}

#[test]
fn votes_move_in_turn_and_a_silent_voter_goes_first() {
    use SiteStep::{Demote, Promote, Transfer};
    let (store, id) = (empty_store(), MemberId);
    let (steps, _) = run(&store, &cluster(&store, "EEEwww", Some("w")), id(1), 0b100);
    let wanted = [
        Promote(id(4)),
        Demote(id(3)),
        Promote(id(5)),
        Demote(id(2)),
        Transfer(id(5)),
        Promote(id(6)),
        Demote(id(1)),
    ];
    assert_eq!(steps, wanted);
}

#[test]
fn switchover_waits_for_an_unhealthy_member_of_the_target() {
    let store = empty_store();
    assert_eq!(next_site_step(&survey(&cluster(&store, "EEEwww", Some("w")), 0b10_0000), MemberId(1)), None);
}

#[test]
fn leader_activates_its_site_unless_the_voters_are_spread_or_unknown() {
    let store = empty_store();
    for (letters, activates) in [
        ("E", true),
        ("EEE", true),
        ("EW", true),
        ("EEEWWW", true),
        ("EEEx", true),
        ("EEX", false),
        ("XXX", false),
        ("EWN", false),
        ("EEW", false),
    ] {
        let step = next_site_step(&survey(&cluster(&store, letters, None), 0), MemberId(1));
        assert_eq!(step, activates.then(|| SiteStep::Activate(site("e"))), "{letters}");
    }
}

#[test]
fn promotion_is_refused_with_its_cause() {
    use SiteRefusal::{FewerFailures, NoSites, Unhealthy, UnknownSite, VoterWithoutSite};
    let store = empty_store();
    let check = |letters, accepts, change: HealthChange| {
        let mut survey = survey(&cluster(&store, letters, None), 0b1);
        survey.health.entry(MemberId(4)).and_modify(change);
        check_site_promotion(&survey, &site("w"), accepts)
    };
    assert_eq!(check("EEEwww", false, |_| {}), Ok(()));
    assert_eq!(check("XXX", true, |_| {}), Err(NoSites));
    assert_eq!(check("EEEn", true, |_| {}), Err(UnknownSite("e, n".to_owned())));
    assert_eq!(check("EXEwww", true, |_| {}), Err(VoterWithoutSite("m2".to_owned())));
    assert_eq!(
        (check("EEEww", false, |_| {}), check("EEEww", true, |_| {})),
        (Err(FewerFailures(0, 1)), Ok(()))
    );
    assert_eq!(check("wEEE", true, |_| {}), Err(Unhealthy("m1".to_owned(), "does not answer".to_owned())));
    let faults: [(HealthChange, &str); 4] = [
        (|health| health.lag = None, "lags"),
        (|health| health.lag = Some(Duration::from_millis(1200)), "lags by 1.2 s"),
        (|health| health.is_full = true, "full"),
        (|health| health.is_corrupt = true, "differs"),
    ];
    for (fault, words) in faults {
        let refusal = check("EEEwww", true, fault);
        assert!(
            matches!(&refusal, Err(Unhealthy(name, why)) if name == "m4" && why.contains(words)),
            "{refusal:?}"
        );
    }
}

#[test]
fn hashes_must_be_those_of_a_majority_of_the_voters() {
    let store = empty_store();
    let survey = survey(&cluster(&store, "EEEww", Some("e")), 0);
    let (no_hash, differs) =
        (|id: &str| Err(SiteRefusal::NoHash(id.into())), |id: &str| Err(SiteRefusal::Differs(id.into())));
    // 0 is no answer.
    for (hashes, expect) in [
        ([7, 7, 7, 7, 7], Ok(())),
        ([0, 7, 7, 7, 7], Ok(())),
        ([8, 7, 7, 7, 7], Ok(())),
        ([7, 7, 7, 7, 0], no_hash("m5")),
        ([7, 0, 8, 7, 7], no_hash("m2")),
        ([7, 7, 0, 7, 8], differs("m5")),
        ([7, 7, 8, 8, 8], differs("m4")),
    ] {
        let answers = (1..).map(MemberId).zip(hashes).filter(|(_, hash)| *hash != 0).collect();
        assert_eq!(check_site_hashes(&survey, &site("w"), &answers), expect, "{hashes:?}");
    }
}

#[test]
fn lag_of_a_site_is_that_of_its_best_intact_member() {
    let store = empty_store();
    let lags = |letters, silent| {
        let mut survey = survey(&cluster(&store, letters, Some("e")), silent);
        for (id, health) in &mut survey.health {
            (health.lag, health.is_corrupt) = (Some(Duration::from_secs(id.0)), id.0 == 2);
        }
        ["e", "w"].map(|name| survey.lag_of(&site(name)).map(|lag| lag.as_secs()))
    };
    assert_eq!(lags("Ewww", 0), [Some(1), Some(3)]);
    assert_eq!(lags("Ewww", 0b1), [None, Some(3)]);
    assert_eq!(lags("Ewww", 0b1100), [Some(1), None]);
}

#[test]
fn outdated_changes_are_refused() {
    use MembershipError::{LastVoter, NotFound, NotLearner};
    let store = empty_store();
    let (members, mut batch) = (cluster(&store, "EEeWww", Some("w")), store.batch());
    assert_eq!(members.apply_demotion(MemberId(1), &mut batch), Err(LastVoter));
    assert_eq!(members.apply_demotion(MemberId(4), &mut batch), Err(NotFound));
    assert_eq!(members.apply_change(&Change::Promote(MemberId(3)), &mut batch), Err(NotLearner));
    assert_eq!(members.apply_activation(site("e"), None, &mut batch), Err(NotFound));
    assert_eq!(members.apply_activation(site("n"), Some(&site("w")), &mut batch), Err(NotFound));
}

/// Three voters restart four times, in every order and with every flag.
#[test]
fn flags_alone_never_leave_fewer_than_three_voters() {
    let (store, flags) = (empty_store(), [None, Some("e"), Some("n")]);
    for mut choices in 0..9_u64.pow(4) {
        let (members, mut batch) = (cluster(&store, "EEE", Some("e")), store.batch());
        for _ in 0..4 {
            let flag = flags[(choices % 3) as usize].map(|name| MemberSite::new(site(name), false));
            let _refused = members.apply_site(MemberId(choices / 3 % 3 + 1), flag, &mut batch);
            run(&store, &members, MemberId(1), 0);
            assert_eq!(members.voters().len(), 3, "{:?}", members.sites());
            choices /= 9;
        }
    }
}

#[test]
fn voter_changes_its_site_only_if_enough_voters_are_left() {
    let store = empty_store();
    for (letters, active, is_allowed) in [
        ("EEE", Some("e"), false),
        ("XEE", Some("e"), false),
        ("XXE", Some("e"), false),
        ("eEE", Some("e"), true),
        ("EEEE", Some("e"), true),
        ("XEEE", Some("e"), true),
        ("EXX", Some("e"), true),
        ("ENN", None, true),
    ] {
        let changed = cluster(&store, letters, active)
            .validate_site(MemberId(1), Some(&MemberSite::new(site("n"), false)));
        assert_eq!(changed.is_ok(), is_allowed, "{letters}");
    }
}

#[test]
fn sites_survive_a_restart_and_end_with_their_last_member() {
    let store = empty_store();
    let (members, mut batch) = (cluster(&store, "Ew", None), store.batch());
    members.apply_activation(site("e"), None, &mut batch).expect("it has a member");
    store.write(batch).expect("write");
    let stored = || Members::open(&store).expect("open").sites();
    assert!(stored() == members.sites() && stored().is_standby(MemberId(2)));
    let mut batch = store.batch();
    members.apply_change(&Change::Remove(MemberId(2)), &mut batch).expect("a learner");
    members.apply_site(MemberId(1), None, &mut batch).expect("a member");
    store.write(batch).expect("write");
    assert_eq!([stored(), members.sites()], [types::Sites::default(), types::Sites::default()]);
}
