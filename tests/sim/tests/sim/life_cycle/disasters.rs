//! The procedures of docs/operations/standby.md, with random timing, and what each of them promises.

use std::ops::Range;

use command::Command;
use lifecycle::recovery::RecoveryAction;
use raft_node::MemberChange;
use rand::RngExt as _;
use types::{NextStep, SiteName};

use super::host::{Host, JoinMode, name};
use super::member::Member;
use super::world::{NEVER, SECOND, World, site_flags};
use crate::invariants::{CheckResult, Violation};
use crate::random::pick_one;

const EAST: Range<usize> = 0..3;
const WEST: Range<usize> = 3..6;

impl World {
    pub(super) fn run_disaster(&mut self) -> CheckResult {
        let mode = pick_one(&mut self.rng, &[JoinMode::Manual, JoinMode::AutoReplace, JoinMode::AutoRejoin]);
        self.hosts = site_flags(EAST.len(), WEST.len(), mode)
            .into_iter()
            .map(|flags| Host { flags, ..Host::default() })
            .collect();
        match self.rng.random_range(0..8) {
            0 => self.recover_three_zones(),
            1 => self.promote_without_inner_links(),
            2 => self.set_active_site_back(),
            3 => self.recover_removed_member(),
            _ => self.give_up_failover(),
        }
    }

    fn expect(&self, holds: bool, rule: &str) -> CheckResult {
        self.truth.result()?;
        if holds { Ok(()) } else { Err(Violation::new("disaster", format!("not so: {rule}"))) }
    }

    fn all_of(&self, mut hosts: Range<usize>, holds: impl Fn(&Member) -> bool) -> bool {
        hosts.all(|host| self.hosts[host].member().is_some_and(&holds))
    }

    fn cut_between(&mut self, near: Range<usize>, far: Range<usize>) {
        for one in near {
            for other in far.clone().filter(|other| *other != one) {
                self.cut(one, other, NEVER);
            }
        }
        self.wait(6 * SECOND);
    }

    /// Confirms a recovery beside all members of the west at once. Returns its revision and its term.
    fn fail_over(&mut self) -> Result<(u64, u64), Violation> {
        self.cut_between(EAST, WEST);
        self.expect(
            self.all_of(WEST, |member| member.is_cut_off) && self.all_of(EAST, |member| !member.is_cut_off),
            "only the standby refuses its clients",
        )?;
        WEST.for_each(|host| self.leave_request(host, RecoveryAction::Recover, EAST.map(name).collect()));
        self.wait(8 * SECOND);
        let starts: Vec<_> = self
            .members()
            .filter(|(_, member)| member.is_leader())
            .filter_map(|(_, member)| member.stored.recovery.as_ref()?.start)
            .collect();
        self.expect(starts.len() == 1, "exactly one of several recoveries succeeds")?;
        Ok((starts[0].0, starts[0].1.0))
    }

    fn give_up_failover(&mut self) -> CheckResult {
        self.set_up()?;
        let (kept, first) = (self.hosts[0].history(), self.fail_over()?);
        let untold = self.rng.random_range(WEST);
        let is_fenced_first = self.rng.random()
            || WEST.into_iter().all(|host| host == untold || self.hosts[host].history().is_none());
        if is_fenced_first {
            self.end_faults();
            self.wait(4 * SECOND);
            let (chosen, gives_up_both) = (self.rng.random_range(EAST), self.rng.random());
            if gives_up_both {
                WEST.for_each(|host| self.give_up(host));
                EAST.for_each(|host| self.rejoin(host));
            }
            self.wait_a_while();
            self.keep(chosen);
            self.wait(12 * SECOND);
        } else {
            self.restart(untold, NEVER);
            WEST.for_each(|host| self.give_up(host));
            self.end_faults();
            self.restart(untold, 6 * SECOND);
            for _ in 0..12 * SECOND {
                self.wait(1);
                self.expect(
                    self.all_of(EAST, Member::has_leader),
                    "a member that was not told fences nobody",
                )?;
            }
        }
        self.expect(self.all_of(EAST, Member::has_leader), "the side that is kept serves")?;
        self.follow_advice()?;
        self.expect(
            self.hosts[0].history() == kept && self.all_of(WEST, |member| !member.is_cut_off),
            "the west is the standby again",
        )?;
        let second = self.fail_over()?;
        self.expect(
            second.0 > first.0 * 3 / 2 && second.1 > first.1 * 3 / 2,
            "a later recovery begins above one that was given up",
        )?;
        self.end_faults();
        self.wait(4 * SECOND);
        self.expect(
            EAST.into_iter().all(|host| self.hosts[host].condition.next_step == NextStep::Rejoin),
            "a later recovery fences the old site",
        )
    }

    fn recover_removed_member(&mut self) -> CheckResult {
        // The east does not have the URL of a removed member of the west, so only its key can raise the alert there.
        self.loses_keys = false;
        self.set_up()?;
        let (id, others) = (self.hosts[5].parts().1.member(), 0..5);
        self.cut_between(5..6, others.clone());
        self.change_members(0, &Command::RemoveMember(id), MemberChange::Remove(id));
        self.recover(5);
        self.wait_a_while();
        self.end_faults();
        self.wait(4 * SECOND);
        self.expect(self.all_of(others, Member::has_leader), "a removed member fences nobody")?;
        self.expect(
            self.all_of(0..6, |member| member.life_cycle.has_split_brain(self.instant())),
            "both sides raise an alert",
        )
    }

    fn promote_without_inner_links(&mut self) -> CheckResult {
        self.set_up()?;
        self.cut_between(3..4, 4..5);
        self.switch_over(0);
        self.wait(SECOND);
        self.expect(
            self.all_of(WEST, |member| member.stored.sites.is_standby(member.stored.member)),
            "a site without its inner links is not promoted",
        )
    }

    fn set_active_site_back(&mut self) -> CheckResult {
        self.set_up()?;
        let copies: Vec<_> = EAST.map(|host| self.hosts[host].parts().1.copy()).collect();
        // Then the voters use the same term twice.
        if self.rng.random() {
            EAST.for_each(|host| self.restart(host, 1));
        }
        self.follow_advice()?;
        let applied =
            |world: &mut Self| WEST.map(|host| world.hosts[host].parts().1.applied).collect::<Vec<_>>();
        let before = applied(self);
        self.truth.expects_loss = true;
        for (host, copy) in EAST.zip(copies) {
            self.truth.observe_copy(&copy);
            self.replace_disk(host, Some(copy));
        }
        if self.rng.random() {
            self.cut_between(EAST, WEST);
            self.wait(20 * SECOND);
            self.end_faults();
        }
        self.wait(10 * SECOND);
        self.restart(3, 1);
        self.wait(3 * SECOND);
        let has_kept_data = applied(self) == before;
        self.expect(
            has_kept_data && self.all_of(WEST, |member| member.life_cycle.has_split_brain(self.instant())),
            "a standby that is ahead raises an alert, and keeps its data",
        )
    }

    fn recover_three_zones(&mut self) -> CheckResult {
        self.hosts.truncate(3);
        for (number, host) in self.hosts.iter_mut().enumerate() {
            (host.flags.site, host.flags.is_zone) = (SiteName::try_from(format!("zone{number}")).ok(), true);
        }
        self.set_up()?;
        self.wait(3 * SECOND);
        for host in 0..self.rng.random_range(1..3) {
            self.replace_disk(host, None);
        }
        self.follow_advice()?;
        self.expect(
            self.all_of(EAST, |member| member.stored.members.iter().all(|one| !one.learner)),
            "three zones get their votes back",
        )
    }
}
