//! A machine with one address, its flags, its disk and its supervisor. Over time, it can have many member ids.

use std::collections::BTreeSet;

use lifecycle::decision::{Answer, Reply};
use lifecycle::state_machine::Starting;
use lifecycle::{BootstrapParams, InitialClusterSource};
use types::{ClusterId, MemberCondition, MemberRecord, MemberSite, SiteName};

use super::directory::Directory;
use super::emptied::Emptied;
use super::member::Member;
use super::world::Round;

pub(super) const TOKEN: &str = "token";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JoinMode {
    #[default]
    Manual,
    AutoReplace,
    AutoRejoin,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Flags {
    /// The hosts in `--initial-cluster`.
    pub(super) listed: BTreeSet<usize>,
    pub(super) token: &'static str,
    pub(super) must_exist: bool,
    pub(super) forces: bool,
    pub(super) mode: JoinMode,
    pub(super) site: Option<SiteName>,
    /// Whether each host has a site of its own, and is meant to vote.
    pub(super) is_zone: bool,
}

#[derive(Default)]
pub(super) enum Process {
    #[default]
    Down,
    /// With the cluster that its flags would bootstrap.
    Starting(Box<Starting>, ClusterId),
    Running(Box<Member>),
    /// Its peer port is closed.
    Emptied(Box<Emptied>),
}

/// The requests for the status at one URL.
pub(super) struct Poll {
    pub(super) answer: Answer,
    /// When the current request is sent.
    pub(super) sent_at: Round,
    pub(super) answered_at: Round,
}

#[derive(Default)]
pub(super) struct Host {
    pub(super) flags: Flags,
    pub(super) dir: Option<Directory>,
    /// The directory that a member has moved aside last.
    pub(super) aside: Option<Directory>,
    pub(super) disk_snapshot: Option<Directory>,
    pub(super) process: Process,
    /// Whether the process has executed itself again, so that nobody has asked for its start.
    pub(super) is_restarted_in_place: bool,
    /// When the process has started, or when the supervisor starts it.
    pub(super) start_at: Round,
    pub(super) paused_until: Round,
    /// How far its wall clock has been set forward.
    pub(super) clock_steps_ms: i64,
    pub(super) polls: Vec<Poll>,
    /// What it has said last, also before an exit, and since when it has had that next step.
    pub(super) condition: MemberCondition,
    pub(super) advised_at: Round,
}

pub(super) fn name(host: usize) -> String {
    format!("m{host}")
}

pub(super) fn url(host: usize) -> String {
    format!("http://m{host}:2380")
}

pub(super) fn host_at(url: &str) -> usize {
    usize::from(url.as_bytes()["http://m".len()] - b'0')
}

pub(super) fn host_of(member: &MemberRecord) -> usize {
    host_at(&member.peer_urls[0])
}

impl Flags {
    pub(super) fn params(&self, host: usize) -> BootstrapParams {
        let list: Vec<_> = self.listed.iter().map(|one| format!("{}={}", name(*one), url(*one))).collect();
        BootstrapParams {
            name: name(host),
            peer_urls: types::parse_urls([url(host).as_str()]).expect("it is valid"),
            token: self.token.to_owned(),
            source: InitialClusterSource::List(list.join(",")),
            joins: self.must_exist,
            name_server: None,
            tls: None,
        }
    }

    pub(super) fn member_site(&self) -> Option<MemberSite> {
        self.site.clone().map(|site| MemberSite::new(site, !self.must_exist))
    }
}

impl Host {
    pub(super) fn member(&self) -> Option<&Member> {
        if let Process::Running(member) = &self.process { Some(member) } else { None }
    }

    pub(super) fn emptied(&self) -> Option<&Emptied> {
        if let Process::Emptied(emptied) = &self.process { Some(emptied) } else { None }
    }

    /// Only for a host whose member runs.
    pub(super) fn parts(&mut self) -> (&mut Member, &mut Directory) {
        let (Process::Running(member), Some(dir)) = (&mut self.process, &mut self.dir) else {
            unreachable!("no member runs")
        };
        (member, dir)
    }

    pub(super) fn history(&self) -> Option<usize> {
        self.dir.as_ref()?.settled_history()
    }

    pub(super) fn ask(&mut self, now: Round, urls: &[String]) {
        for url in urls {
            if self.polls.iter().all(|poll| poll.answer.url != *url) {
                self.polls.push(Poll {
                    answer: Answer::new(url, Reply::Pending),
                    sent_at: now,
                    answered_at: now,
                });
            }
        }
    }

    pub(super) fn answers(&self) -> Vec<Answer> {
        self.polls.iter().map(|poll| poll.answer.clone()).collect()
    }
}
