//! How members recognize each other: proofs, announcements, and the lookups that both cause. A proof is the key itself here.

use lifecycle::decision::{Answer, Reply};
use lifecycle::state_machine::RunEvent;
use lifecycle::{MemberStatus, PublicKey};
use types::MemberId;

use super::PlantedFault;
use super::host::host_at;
use super::world::World;

/// No member has this key.
const UNKNOWN_KEY: PublicKey = PublicKey([0; 32]);

/// The key that the process with this number makes.
pub(super) fn new_key(process: u64) -> PublicKey {
    let mut bytes = [1; 32];
    bytes[..8].copy_from_slice(&process.to_le_bytes());
    PublicKey(bytes)
}

impl World {
    /// Whether the member on `host` takes the owner of `key` for `member`. The request waits for the lookup that it causes.
    pub(super) fn authenticate(&mut self, host: usize, member: MemberId, key: Option<PublicKey>) -> bool {
        let now = self.instant();
        let check = |world: &mut Self| {
            world.hosts[host].parts().0.life_cycle.authenticate(
                now,
                member,
                Some(&|pinned| Some(*pinned) == key),
            )
        };
        if check(self).needs_lookup {
            self.look_up(host);
        }
        check(self).is_accepted
    }

    pub(super) fn ask_once(&self, host: usize, urls: impl IntoIterator<Item = String>) -> Vec<Answer> {
        let reply = |url: &str| match self.fetch_status(host, host_at(url)) {
            Some(status) => Reply::Status(Box::new(status)),
            None => Reply::Silent("no answer".to_owned()),
        };
        urls.into_iter().map(|url| Answer::new(&url, reply(&url))).collect()
    }

    fn look_up(&mut self, host: usize) {
        let (now, mut answers) = (self.instant(), Vec::new());
        let own = self.hosts[host].parts().0.status(now);
        loop {
            let urls = self.hosts[host].parts().0.life_cycle.look_up(now, &own, &answers).urls;
            if urls.len() == answers.len() {
                return self.save_records(host);
            }
            answers = self.ask_once(host, urls);
        }
    }

    pub(super) fn announce(&mut self, host: usize, to: usize) {
        let Some((own, theirs)) = self.fetch_status(to, host).zip(self.fetch_status(host, to)) else {
            return;
        };
        if own.cluster == theirs.cluster && self.planted != Some(PlantedFault::NoAnnouncements) {
            let key = own.key;
            self.receive_announcement(to, own, key);
            self.tell(host, RunEvent::AnnouncementAnswered(Box::new(theirs)));
        }
    }

    fn receive_announcement(&mut self, host: usize, status: MemberStatus, key: Option<PublicKey>) {
        if self.hosts[host].member().is_some() {
            let now = self.instant();
            self.hosts[host]
                .parts()
                .0
                .life_cycle
                .receive_announcement(now, status, &|pinned| Some(*pinned) == key);
            self.look_up(host);
        }
    }

    /// A caller without a member's key claims to be the leader.
    pub(super) fn check_unknown_caller(&mut self, host: usize) {
        let leader = self.hosts[host].parts().0.replica.raft_state().leader;
        if self.authenticate(host, leader, Some(UNKNOWN_KEY)) {
            self.truth.fail("peer keys", format!("m{host} takes an unknown caller for {leader}"));
        }
    }
}
