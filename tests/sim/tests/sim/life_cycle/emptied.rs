//! A member whose directory is deleted while it runs. Drives [`LostDirectory`] as `kvorum` does, and checks its decisions against
//! the real histories.

use lifecycle::decision::{Answer, LostDirectory, Reply};
use types::NextStep;

use super::PlantedFault;
use super::host::{Process, url};
use super::member::Member;
use super::world::{Round, SECOND, World};

/// A member that could have learned of its removal for this long must have exited.
const EXIT_TIME: Round = 2 * SECOND;

pub(super) struct Emptied {
    pub(super) lost: LostDirectory,
    /// Its real history. The process knows neither this nor the following.
    history: Option<usize>,
    /// Whether its next start would bootstrap without asking anybody.
    would_bootstrap_alone: bool,
    /// Whether it has reached a member of that history with a leader.
    has_met_leader: bool,
    /// Whether it has reached a member of that history that has applied its removal.
    has_met_removal: bool,
    /// Since when its flags have led to such a member without a pause.
    may_exit_since: Option<Round>,
}

impl World {
    pub(super) fn empty_directory(&mut self, host: usize) {
        let (now, machine) = (self.instant(), &mut self.hosts[host]);
        let Some(member) = machine.member().filter(|member| member.removed_at.is_none()) else { return };
        let (mut lost, flags) = (LostDirectory::default(), &machine.flags);
        lost.own = member.status(now);
        lost.listed_urls = flags.listed.iter().copied().filter(|other| *other != host).map(url).collect();
        lost.must_exist = flags.must_exist || self.planted == Some(PlantedFault::EmptiedIgnoresFlags);
        machine.process = Process::Emptied(Box::new(Emptied {
            lost,
            history: machine.history(),
            would_bootstrap_alone: flags.listed.len() == 1 && !flags.must_exist,
            has_met_leader: false,
            has_met_removal: false,
            may_exit_since: None,
        }));
        (machine.dir, machine.aside) = (None, None);
        machine.polls.clear();
    }

    pub(super) fn step_emptied(&mut self, host: usize) {
        let machine = &mut self.hosts[host];
        let urls = machine.emptied().expect("it was emptied").lost.urls_to_ask(&machine.answers());
        if self.planted != Some(PlantedFault::EmptiedAsksNobody) {
            machine.ask(self.now, &urls);
        }
        self.poll_statuses(host);
        self.observe_cluster_of(host);
        let (emptied, mut answers) =
            (self.hosts[host].emptied().expect("it was emptied"), self.hosts[host].answers());
        for answer in &mut answers {
            self.plant_in_answer(&emptied.lost, answer);
        }
        let advice = emptied.lost.reason_to_stay(&answers);
        let mistake = match advice.as_ref().map(|advice| advice.next_step) {
            None if !emptied.has_met_removal => Some("exits with what may be the last copy"),
            None if emptied.would_bootstrap_alone => Some("exits, and would bootstrap alone"),
            Some(NextStep::ReplaceMember) if !emptied.has_met_leader => {
                Some("advises to give up what may be the last copy")
            }
            Some(_) if emptied.may_exit_since.is_some_and(|since| self.now >= since + EXIT_TIME) => {
                Some("stays after its removal")
            }
            _ => None,
        };
        if let Some((mistake, history)) = mistake.zip(emptied.history) {
            self.truth.fail_unless_copied(history, format!("the emptied m{host} {mistake}"));
        }
        if let Some(advice) = advice {
            self.report(host, advice);
        } else {
            self.log(host, format_args!("exits after its removal"));
            self.count("emptied and removed");
            self.exit(host);
        }
    }

    fn observe_cluster_of(&mut self, host: usize) {
        let Emptied { lost, history, .. } = self.hosts[host].emptied().expect("it was emptied");
        let is_peer = |(other, peer): &(usize, &Member)| {
            self.reaches(host, *other)
                && peer.removed_at.is_none()
                && self.hosts[*other].dir.iter().any(|dir| dir.history == *history)
        };
        let cluster = || self.members().filter(is_peer);
        let has_leader = cluster().any(|(_, peer)| peer.has_leader());
        let informed: Vec<_> = cluster()
            .filter(|(_, peer)| peer.is_removed(lost.own.member))
            .map(|(other, _)| url(other))
            .collect();
        let may_exit = informed.iter().any(|url| lost.listed_urls.contains(url));
        let Process::Emptied(emptied) = &mut self.hosts[host].process else { return };
        emptied.has_met_leader |= has_leader;
        emptied.has_met_removal |= !informed.is_empty();
        emptied.may_exit_since = emptied.may_exit_since.or(Some(self.now)).filter(|_| may_exit);
    }

    fn plant_in_answer(&self, LostDirectory { own, .. }: &LostDirectory, answer: &mut Answer) {
        match (self.planted, &mut answer.reply) {
            (Some(PlantedFault::EmptiedTrustsOtherHistory), Reply::Status(peer)) => {
                peer.history = own.history;
            }
            (Some(PlantedFault::EmptiedTrustsSilence), reply @ Reply::Silent(_)) => {
                let mut peer = own.clone();
                (peer.process, peer.members) = (None, Vec::new());
                *reply = Reply::Status(Box::new(peer));
            }
            _ => {}
        }
    }
}
