//! A cluster that is as described, for the examples to change.

use std::time::Duration;

use crate::{
    Check, Cluster, Data, DescribedMember, Machine, Member, Process, Restored, State, Step, Target, next_step,
};

pub(super) const LEVEL: u32 = 8;

/// The members are `node0` at `host0` with the id 0, and so on. The first one leads.
pub(super) struct Example {
    pub(super) target: Target,
    pub(super) state: State,
}

impl Example {
    pub(super) fn serving(count: usize) -> Self {
        let described = |at| DescribedMember { name: format!("node{at}"), host: format!("host{at}") };
        let members: Vec<_> = (0..count).map(described).collect();
        let machines = members.iter().map(|member| {
            Ok(Machine {
                data: Data::Own,
                served_as: Some(member.host.clone()),
                process: Process::Serving,
                is_current: true,
                ..empty_machine()
            })
        });
        let listed = members.iter().zip(0..).map(|(member, id)| Member {
            id,
            name: member.name.clone(),
            host: member.host.clone(),
            has_started: true,
            is_leader: id == 0,
            serving_for: Some(Duration::from_mins(1)),
            answers: true,
            ..Member::default()
        });
        let cluster = Cluster { members: listed.collect(), has_leader: true, level: Some(LEVEL) };
        let state = State {
            machines: machines.collect(),
            cluster: Some(cluster),
            all_answer: true,
            ..State::default()
        };
        let target = Target {
            members,
            is_protected: true,
            start_timeout: Duration::from_mins(5),
            ..Target::default()
        };
        let example = Self { target, state };
        assert_eq!(example.next(), Step::Done);
        example
    }

    pub(super) fn empty(count: usize) -> Self {
        let state = State { machines: vec![Ok(empty_machine()); count], ..State::default() };
        Self { state, ..Self::serving(count) }
    }

    pub(super) fn next(&self) -> Step {
        next_step(&self.target, &self.state)
    }

    pub(super) fn machine(&mut self, at: usize) -> &mut Machine {
        self.state.machines[at].as_mut().expect("the machine was reached")
    }

    pub(super) fn cluster(&mut self) -> &mut Cluster {
        self.state.cluster.as_mut().expect("a member answers")
    }

    pub(super) fn member(&mut self, at: usize) -> &mut Member {
        &mut self.cluster().members[at]
    }

    pub(super) fn set_down(&mut self, at: usize, process: Process) {
        self.machine(at).process = process;
        self.member(at).serving_for = None;
    }

    pub(super) fn cut_off(&mut self, at: usize) {
        self.member(at).serving_for = None;
        self.state.machines[at] = Err("no route".to_owned());
    }

    pub(super) fn lose_data(&mut self, at: usize) {
        self.set_down(at, Process::Stopped);
        self.machine(at).data = Data::Empty;
    }

    pub(super) fn lose_leader(&mut self) {
        self.cluster().has_leader = false;
        for at in 0..self.target.members.len() {
            self.set_down(at, Process::Waiting("it has no leader".to_owned()));
        }
    }

    pub(super) fn set_restored(&mut self, at: usize, is_started: bool) {
        self.set_down(at, Process::Stopped);
        self.machine(at).restored = Some(Restored { identity: "backup".to_owned(), is_started });
    }

    pub(super) fn delete_last_line(&mut self) {
        self.target.members.pop();
        self.state.machines.pop();
    }
}

fn empty_machine() -> Machine {
    Machine { program_level: Some(LEVEL), has_files: true, check: Check::Passed, ..Machine::default() }
}
