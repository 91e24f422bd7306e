//! What goes wrong: failures of hosts, disks, links and clocks, and commands at the wrong time or place.

use command::SiteChange;
use lifecycle::config_from_flags;
use lifecycle::recovery::RecoveryAction;
use raft_node::ProposalKind;
use rand::RngExt as _;

use super::directory::Directory;
use super::host::{Flags, TOKEN, name};
use super::world::{NEVER, Round, SECOND, World};
use crate::random::{pick_one, weighted_index};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Stop,
    /// As a member with little memory does after a snapshot.
    RestartInPlace,
    /// Its directory is gone after that.
    RestartWithoutData,
    Pause,
    CutLink,
    /// It reaches no other host, or only those of its site.
    Isolate,
    Reconnect,
    LoseDisk,
    /// Its directory is deleted while its member runs.
    EmptyDirectory,
    /// `member remove`, if that has happened.
    RemoveEmptied,
    SnapshotDisk,
    RollBackDisk,
    /// It gets the directory of another host.
    CopyDisk,
    /// From one backup for all hosts.
    Restore,
    Force,
    WrongToken,
    WrongState,
    StepClock,
    Recover,
    RecoverStopped,
    Rejoin,
    GiveUp,
    Keep,
    Switchover,
}

/// Whom a fault of a sequence hits.
#[derive(Clone, Copy)]
enum Victim {
    Chosen,
    Second,
    /// All but the chosen one, at once.
    Others,
    /// All, one after the other.
    Each,
}

/// The weights and the steps of sequences. Some faults do harm only together, which chance alone would rarely bring about.
const SEQUENCES: &[(u64, &[(Victim, Fault)])] = {
    use Fault::{
        CopyDisk, CutLink, EmptyDirectory, Force, GiveUp, Isolate, Keep, LoseDisk, Pause, Reconnect, Recover,
        RecoverStopped, Rejoin, RemoveEmptied, RestartInPlace, RestartWithoutData, Restore, RollBackDisk,
        SnapshotDisk, StepClock, Stop, Switchover, WrongState, WrongToken,
    };
    use Victim::{Chosen, Each, Others, Second};
    &[
        (8, &[(Chosen, Stop)]),
        (2, &[(Each, Stop)]),
        (3, &[(Chosen, Pause)]),
        (4, &[(Chosen, CutLink)]),
        (4, &[(Chosen, Isolate)]),
        (4, &[(Others, Reconnect)]),
        (5, &[(Chosen, LoseDisk)]),
        (4, &[(Chosen, Isolate), (Chosen, LoseDisk), (Chosen, Reconnect)]),
        (2, &[(Others, LoseDisk), (Chosen, Stop)]),
        (2, &[(Chosen, EmptyDirectory)]),
        (1, &[(Others, EmptyDirectory)]),
        (3, &[(Chosen, EmptyDirectory), (Chosen, RemoveEmptied)]),
        (1, &[(Chosen, Isolate), (Chosen, EmptyDirectory), (Chosen, RemoveEmptied), (Others, Stop)]),
        (1, &[(Others, EmptyDirectory), (Chosen, Recover)]),
        (3, &[(Chosen, SnapshotDisk), (Chosen, RollBackDisk)]),
        (1, &[(Others, SnapshotDisk)]),
        (1, &[(Chosen, RollBackDisk)]),
        (2, &[(Chosen, CopyDisk)]),
        (1, &[(Chosen, Restore)]),
        (1, &[(Each, Restore)]),
        (3, &[(Chosen, Force), (Second, Stop)]),
        (3, &[(Chosen, Isolate), (Chosen, Force), (Chosen, StepClock), (Chosen, Reconnect)]),
        (2, &[(Others, Stop), (Chosen, Force), (Second, Force)]),
        (1, &[(Others, Force)]),
        (1, &[(Each, RestartInPlace)]),
        (2, &[(Others, Stop), (Chosen, Force), (Others, LoseDisk), (Chosen, RestartInPlace)]),
        (1, &[(Chosen, Isolate), (Others, RestartWithoutData)]),
        (1, &[(Chosen, WrongToken)]),
        (2, &[(Chosen, WrongState)]),
        (1, &[(Chosen, StepClock)]),
        (2, &[(Chosen, Recover)]),
        (3, &[(Others, Stop), (Chosen, Recover)]),
        (1, &[(Others, Stop), (Chosen, RecoverStopped)]),
        (3, &[(Chosen, Isolate), (Chosen, Recover), (Chosen, Reconnect)]),
        (1, &[(Others, Isolate), (Chosen, Recover), (Second, Recover), (Others, Reconnect), (Each, Rejoin)]),
        (2, &[(Chosen, Rejoin)]),
        (2, &[(Chosen, Isolate), (Chosen, Recover), (Chosen, GiveUp), (Chosen, Reconnect)]),
        (2, &[(Chosen, Isolate), (Chosen, Recover), (Chosen, Reconnect), (Second, Keep)]),
        (1, &[(Chosen, GiveUp)]),
        (1, &[(Each, Keep)]),
        (8, &[(Chosen, Switchover)]),
    ]
};

impl World {
    pub(super) fn inject_fault(&mut self) {
        let weights: Vec<_> = SEQUENCES.iter().map(|(weight, _)| *weight).collect();
        let (hosts, (_, sequence)) =
            (self.shuffled_hosts(), SEQUENCES[weighted_index(&mut self.rng, &weights)]);
        for (step, (victim, fault)) in sequence.iter().enumerate() {
            let victims = match victim {
                Victim::Chosen => &hosts[..1],
                Victim::Second => &hosts[1..2],
                Victim::Others => &hosts[1..],
                Victim::Each => &hosts,
            };
            let span = pick_one(&mut self.rng, &[1, SECOND, 4 * SECOND, 12 * SECOND, NEVER, NEVER]);
            for (number, host) in victims.iter().enumerate() {
                if if number == 0 { step > 0 } else { matches!(victim, Victim::Each) } {
                    self.wait_a_while();
                }
                if self.truth.result().is_ok() {
                    self.inject(*host, *fault, span);
                }
            }
        }
    }

    fn inject(&mut self, host: usize, fault: Fault, span: Round) {
        let other = (host + self.rng.random_range(1..self.hosts.len())) % self.hosts.len();
        self.log(host, format_args!("FAULT {fault:?}, for {span} rounds, with m{other}"));
        let (until, machine) = (self.now + span, &mut self.hosts[host]);
        match fault {
            Fault::Stop => self.restart(host, span),
            Fault::RestartInPlace | Fault::RestartWithoutData => {
                if machine.member().is_some() {
                    self.restart_in_place(host);
                    self.hosts[host].dir.take_if(|_| matches!(fault, Fault::RestartWithoutData));
                }
            }
            Fault::Pause => machine.paused_until = until,
            Fault::CutLink => self.cut(host, other, until),
            Fault::Isolate => {
                let site = machine.flags.site.clone();
                let (near, far): (Vec<_>, Vec<_>) = self
                    .all_hosts()
                    .partition(|one| *one == host || site.is_some() && self.hosts[*one].flags.site == site);
                for one in near {
                    for other in &far {
                        self.cut(one, *other, until);
                    }
                }
            }
            Fault::Reconnect => self.reconnect(host),
            Fault::LoseDisk => self.replace_disk(host, None),
            Fault::EmptyDirectory => self.empty_directory(host),
            Fault::RemoveEmptied => {
                let id = machine.emptied().map(|emptied| emptied.lost.own.member);
                if let Some((id, leader)) = id.zip(self.leaders().pop()) {
                    self.run_member_command(leader, membership::Change::Remove(id));
                }
            }
            Fault::SnapshotDisk => machine.disk_snapshot = machine.dir.as_ref().map(Directory::copy),
            Fault::RollBackDisk | Fault::CopyDisk => {
                let source = if matches!(fault, Fault::CopyDisk) {
                    &self.hosts[other].dir
                } else {
                    &machine.disk_snapshot
                };
                if let Some(copy) = source.as_ref().map(Directory::copy) {
                    self.truth.observe_copy(&copy);
                    self.replace_disk(host, Some(copy));
                }
            }
            Fault::Restore => self.restore(host),
            Fault::Force => self.change_flags(host, |flags| flags.forces = true),
            Fault::WrongToken => self.change_flags(host, |flags| flags.token = "mistyped"),
            Fault::WrongState => self.change_flags(host, |flags| flags.must_exist ^= true),
            Fault::StepClock => {
                machine.clock_steps_ms += pick_one(&mut self.rng, &[-3_600_000, 20_000, 3_600_000]);
            }
            Fault::Recover => {
                self.wait(2 * SECOND);
                self.recover(host);
            }
            Fault::RecoverStopped => {
                self.restart(host, 1);
                self.leave_request(
                    host,
                    RecoveryAction::Recover,
                    self.all_hosts().filter(|other| *other != host).map(name).collect(),
                );
            }
            Fault::Rejoin => self.rejoin(host),
            Fault::GiveUp => self.give_up(host),
            Fault::Keep => self.keep(host),
            Fault::Switchover => self.switch_over(host),
        }
    }

    pub(super) fn cut(&mut self, one: usize, other: usize, until: Round) {
        (self.cut_until[one][other], self.cut_until[other][one]) = (until, until);
    }

    fn reconnect(&mut self, host: usize) {
        for other in self.all_hosts() {
            self.cut(host, other, self.cut_until[host][other].min(self.now));
        }
    }

    pub(super) fn replace_disk(&mut self, host: usize, dir: Option<Directory>) {
        self.restart(host, 1);
        (self.hosts[host].dir, self.hosts[host].aside) = (dir, None);
    }

    pub(super) fn change_flags(&mut self, host: usize, change: impl FnOnce(&mut Flags)) {
        change(&mut self.hosts[host].flags);
        self.restart(host, 1);
    }

    fn restore(&mut self, host: usize) {
        let current =
            self.members().find(|(_, member)| member.is_ready).map(|(_, member)| member.database.rows());
        self.backup = self.backup.take().or(current);
        let listed = self
            .all_hosts()
            .filter(|other| self.hosts[*other].flags.site == self.hosts[host].flags.site)
            .collect();
        let initial = config_from_flags(&Flags { listed, token: TOKEN, ..Flags::default() }.params(host));
        if let Some(backup) = &self.backup {
            let restored = Directory::restore(&initial, self.rng.random(), backup);
            self.replace_disk(host, Some(restored));
        }
    }

    /// `site promote` for the site that is not active.
    pub(super) fn switch_over(&mut self, host: usize) {
        if !self.read_index(host) {
            return;
        }
        let survey = self.survey_sites(host);
        let standby =
            survey.sites.members.values().find(|site| Some(&site.name) != survey.sites.active.as_ref());
        if let Some(site) =
            standby.filter(|site| membership::check_site_promotion(&survey, &site.name, true).is_ok())
        {
            self.change_sites(
                host,
                SiteChange::Activate(site.name.clone(), survey.sites.active.clone()),
                ProposalKind::Normal,
            );
        }
    }

    /// All hosts run, and reach each other. Their disks and flags stay as they are.
    pub(super) fn end_faults(&mut self) {
        self.has_delays = false;
        for host in self.all_hosts() {
            self.log(
                host,
                format_args!("has no more faults, and the history {:?}", self.hosts[host].history()),
            );
            self.reconnect(host);
            let machine = &mut self.hosts[host];
            machine.paused_until = machine.paused_until.min(self.now);
            machine.start_at = machine.start_at.min(self.now);
            machine.advised_at = self.now;
        }
    }
}
