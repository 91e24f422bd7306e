//! A model of a cluster whose members lag, move, lose their keys and pins, and are added, removed and replaced, in which every member
//! calls every other. The simulator has the pins beside Raft, with restores, recoveries and sites.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use types::{Index, MemberId, MemberRecord};

use super::recovery::with_leader;
use super::{answer, key, record, restored, running, started, url};
use crate::decision::{Answer, Reply};
use crate::state_machine::Running;
use crate::{MemberStatus, PublicKey};

const SEEDS: u64 = 300;
const STEPS: usize = 25;
/// The key of a caller that has never been a member.
const UNKNOWN_KEY: u64 = 0;

struct Process {
    status: MemberStatus,
    machine: Running,
}

struct Model {
    rng: StdRng,
    now: Instant,
    /// The member list after each change.
    log: Vec<Vec<MemberRecord>>,
    /// The running members, by their addresses.
    processes: BTreeMap<String, Process>,
    /// What answers at the addresses that members have left: nothing, or a member of another restore with the same id.
    leftovers: BTreeMap<String, MemberStatus>,
    last_number: u64,
}

impl Process {
    fn new(now: Instant, status: MemberStatus) -> Self {
        let mut records = status.records().clone();
        records.directories.insert(status.member, 100 + status.member.0);
        Self { machine: Running::new(now, status.member, records, false), status }
    }

    /// A request that waits for the lookup which it causes.
    fn accepts(
        &mut self,
        now: Instant,
        member: MemberId,
        signer: Option<PublicKey>,
        network: &[Answer],
    ) -> bool {
        let verifier = |pinned: &PublicKey| Some(*pinned) == signer;
        let (proof, mut answers) = (signer.map(|_| &verifier as _), Vec::new());
        if self.machine.authenticate(now, member, proof).needs_lookup {
            for _ in 0..3 {
                let urls = self.machine.look_up(now, &self.status, &answers).urls;
                answers = network.iter().filter(|answer| urls.contains(&answer.url)).cloned().collect();
            }
        }
        self.machine.authenticate(now, member, proof).is_accepted
    }
}

impl Model {
    fn new(seed: u64) -> Self {
        let (rng, now) = (StdRng::seed_from_u64(seed), Instant::now());
        let mut model = Self {
            rng,
            now,
            log: vec![Vec::new()],
            processes: BTreeMap::new(),
            leftovers: BTreeMap::new(),
            last_number: 3,
        };
        (0..3).for_each(|_| model.add(None));
        model
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn change_members(&mut self, change: impl FnOnce(&mut Vec<MemberRecord>)) {
        let mut members = self.log.last().cloned().expect("it begins with an entry");
        change(&mut members);
        self.log.push(members);
    }

    fn catch_up(&self, status: &mut MemberStatus) {
        status.applied = Index(10 + self.log.len() as u64);
        status.members.clone_from(self.log.last().expect("it begins with an entry"));
    }

    fn add(&mut self, address: Option<String>) {
        let number = self.next_number();
        let (address, learner) = (address.unwrap_or_else(|| url(number)), self.rng.random());
        let new = MemberRecord { peer_urls: vec![address.clone()], learner, ..record(number, true) };
        self.change_members(|members| members.push(new));
        let mut status = started(number, running(number, 0));
        self.catch_up(&mut status);
        self.processes.insert(address, Process::new(self.now, status));
    }

    fn step(&mut self) {
        self.now += Duration::from_secs(self.rng.random_range(0..8));
        let address = self.processes.keys().choose(&mut self.rng).cloned().expect("a member is left");
        let (mut process, number) =
            (self.processes.remove(&address).expect("it was listed"), self.next_number());
        let id = process.status.member;
        let remove = |members: &mut Vec<MemberRecord>| members.retain(|member| member.id != id);
        match self.rng.random_range(0..10) {
            0 if self.processes.len() > 1 => return self.change_members(remove),
            1 => {
                self.change_members(remove);
                return self.add(Some(address));
            }
            2 => {
                self.change_members(|members| {
                    members
                        .iter_mut()
                        .filter(|member| member.id == id)
                        .for_each(|member| member.peer_urls = vec![url(number)]);
                });
                self.catch_up(&mut process.status);
                self.processes.insert(url(number), process);
                if self.rng.random() {
                    self.leftovers.insert(address, started(number, restored(id.0)));
                }
                return;
            }
            3 if self.processes.len() < 5 => self.add(None),
            4 => process.status = started(number, process.status),
            5 => process = Process::new(self.now, process.status),
            _ => self.catch_up(&mut process.status),
        }
        self.processes.insert(address, process);
    }

    /// Returns how many members were accepted by one that does not have their address.
    fn check(&mut self, seed: u64) -> usize {
        let running: Vec<_> = self
            .processes
            .iter()
            .map(|(address, process)| (address.clone(), process.status.clone()))
            .collect();
        let network: Vec<_> = running
            .iter()
            .cloned()
            .chain(self.leftovers.clone())
            .map(|(address, status)| Answer::new(&address, Reply::Status(Box::new(status))))
            .collect();
        let mut indirect = 0;
        for receiver in self.processes.values_mut() {
            let own = receiver.status.clone();
            for (address, sender) in running.iter().filter(|(_, sender)| sender.member != own.member) {
                let lists = |status: &MemberStatus, address: &String| {
                    status.member_at(std::slice::from_ref(address)).is_some()
                };
                let is_recorded = |address: &String| {
                    own.member_at(std::slice::from_ref(address)).is_some_and(|member| member.id != own.member)
                };
                let is_known_to_peer = running
                    .iter()
                    .any(|(at, peer)| is_recorded(at) && peer.applied > own.applied && lists(peer, address));
                let is_accepted = receiver.accepts(self.now, sender.member, sender.key, &network);
                assert!(
                    is_accepted || !is_recorded(address) && !is_known_to_peer,
                    "seed {seed}: {address} is locked out"
                );
                indirect += usize::from(is_accepted && !is_recorded(address));
                for signer in [None, Some(key(UNKNOWN_KEY)), own.key] {
                    assert!(
                        !receiver.accepts(self.now, sender.member, signer, &network),
                        "seed {seed}: {signer:?}"
                    );
                }
            }
        }
        indirect
    }
}

#[test]
fn member_is_accepted_while_a_known_peer_has_its_address_and_nobody_else_ever_is() {
    let mut indirect = 0;
    for seed in 0..SEEDS {
        let mut model = Model::new(seed);
        for _ in 0..STEPS {
            model.step();
            if model.rng.random() {
                indirect += model.check(seed);
            }
        }
    }
    assert!(indirect > SEEDS as usize, "too few members have lagged: {indirect}");
}

#[test]
fn request_without_a_proof_counts_only_just_after_a_status_without_a_key() {
    let (began, peer) = (Instant::now(), started(2, running(2, 30)));
    let keyless = MemberStatus { key: None, ..peer.clone() };
    let starting = MemberStatus { is_recovering: None, ..keyless.clone() };
    let mut receiver = Process::new(began, started(1, running(1, 30)));
    for (seconds, status, expected) in [
        (0, Some(starting), false),
        (1, Some(keyless.clone()), true),
        (9, None, true),
        (20, None, false),
        (21, Some(keyless.clone()), true),
        (26, Some(peer), false),
        (27, Some(keyless), true),
    ] {
        let now = began + Duration::from_secs(seconds);
        assert_eq!(
            receiver.accepts(now, MemberId(2), None, &[answer(2, status)]),
            expected,
            "after {seconds} s"
        );
    }
}

#[test]
fn initial_url_gives_a_key_only_to_a_member_without_a_leader() {
    let (now, network) = (Instant::now(), [answer(7, started(7, running(7, 30)))]);
    for (own, expected) in [(running(1, 30), true), (with_leader(running(1, 30)), false)] {
        let Process { status, machine } = Process::new(now, started(1, own));
        let mut receiver = Process { status, machine: machine.with_initial_urls(vec![url(7)]) };
        assert_eq!(receiver.accepts(now, MemberId(7), Some(key(7)), &network), expected);
    }
}

#[test]
fn lookup_asks_only_recorded_urls_and_ends() {
    let (now, own) = (Instant::now(), started(1, running(1, 30)));
    let mut machine = Process::new(now, own.clone()).machine;
    assert!(machine.look_up(now, &own, &[]).urls.is_empty());
    assert!(machine.authenticate(now, MemberId(9), None).needs_lookup);
    let behind = MemberStatus { members: vec![record(8, true)], ..started(2, running(2, 20)) };
    assert_eq!(machine.look_up(now, &own, &[answer(2, behind)]).urls, BTreeSet::from([url(2), url(3)]));
    assert!(machine.look_up(now + Duration::from_secs(5), &own, &[]).urls.is_empty());
}

#[test]
fn lookup_waits_for_the_first_answer_of_a_distant_member() {
    let (began, own) = (Instant::now(), started(1, running(1, 30)));
    let mut machine = Process::new(began, own.clone()).machine;
    let verifier = |pinned: &PublicKey| *pinned == key(2);
    assert!(machine.authenticate(began, MemberId(2), Some(&verifier)).needs_lookup);
    let after = |seconds| began + Duration::from_secs(seconds);
    for seconds in 0..8 {
        let lookup = machine.look_up(after(seconds), &own, &[Answer::new(&url(2), Reply::Pending)]);
        assert!(lookup.urls.contains(&url(2)), "after {seconds} s");
    }
    let answers = [answer(2, started(2, running(2, 30)))];
    assert!(machine.look_up(after(8), &own, &answers).has_new_keys);
    assert!(machine.look_up(after(13), &own, &answers).urls.is_empty());
}
