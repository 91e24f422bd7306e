//! The plan that the operator is shown: the steps that the planner will take if each of them succeeds.

use std::time::Duration;

use crate::planner::next_step;
use crate::state::{Check, Cluster, Data, Machine, Member, Process, Restored, State, Target};
use crate::step::{Launch, Step};

/// Far more than seven machines can need.
const STEPS_MAX: usize = 1000;
/// Longer than every timeout.
const LONG: Duration = Duration::MAX;

/// All steps from `state` on, without the waits. The last one is [`Step::Done`] or [`Step::Fail`].
pub fn plan(target: &Target, state: &State) -> Vec<Step> {
    let (mut state, mut steps) = (state.clone(), Vec::new());
    for _ in 0..STEPS_MAX {
        let step = next_step(target, &state);
        predict(target, &mut state, &step);
        let is_last = matches!(step, Step::Done | Step::Fail(_));
        if !matches!(step, Step::Wait(_)) {
            steps.push(step);
        }
        if is_last {
            break;
        }
    }
    steps
}

fn predict(target: &Target, state: &mut State, step: &Step) {
    let mut change =
        |at: &usize, change: &dyn Fn(&mut Machine)| state.machines[*at].iter_mut().for_each(change);
    let install = |machine: &mut Machine, launch: &Launch| {
        (machine.is_current, machine.changes_program) = (!launch.lists_cluster, false);
    };
    match step {
        // The level of a program is known only when the machine has it.
        Step::CopyProgram(at) => {
            let level = state.cluster.as_ref().and_then(|cluster| cluster.level);
            change(at, &|machine| machine.program_level = level.or(Some(0)));
        }
        Step::InstallFiles(at) => change(at, &|machine| machine.has_files = true),
        Step::Check(at, _) => change(at, &|machine| machine.check = Check::Passed),
        Step::Start(at, launch) | Step::Restart(at, launch) => change(at, &|machine| {
            install(machine, launch);
            (machine.process, machine.is_started) = (Process::Starting, true);
            machine.restored.iter_mut().for_each(|restored| restored.is_started = true);
        }),
        Step::Confirm(at) => change(at, &|machine| {
            (machine.is_started, machine.has_previous) = (false, false);
            machine.served_as = Some(target.members[*at].host.clone());
        }),
        Step::PutBack(at) => change(at, &|machine| machine.is_put_back = true),
        Step::Discard(at) => change(at, &|machine| {
            (machine.data, machine.process, machine.check) = (Data::Empty, Process::Stopped, Check::Pending);
            (machine.is_started, machine.is_fenced) = (false, false);
        }),
        Step::TestBackup(at, _) => change(at, &|machine| machine.is_backup_tested = true),
        Step::Stop(at) => change(at, &|machine| machine.process = Process::Stopped),
        Step::Restore(at, launch) => change(at, &|machine| {
            install(machine, launch);
            (machine.data, machine.process, machine.is_fenced) = (Data::Own, Process::Stopped, false);
            machine.restored =
                target.restore.clone().map(|identity| Restored { identity, is_started: false });
        }),
        Step::Monitor(at) => change(at, &|machine| machine.needs_monitoring = false),
        Step::RaiseLevel => {
            let level = state.machines.iter().flatten().filter_map(|machine| machine.program_level).max();
            state.cluster.iter_mut().for_each(|cluster| cluster.level = level);
        }
        Step::Ask(consent) => drop(state.consents.insert(consent.clone())),
        Step::Wait(_) => pass_time(target, state),
        _ => {}
    }
    predict_members(target, state, step);
    if !matches!(step, Step::Wait(_)) {
        state.waited = Duration::ZERO;
    }
}

fn predict_members(target: &Target, state: &mut State, step: &Step) {
    let Some(Cluster { members, .. }) = &mut state.cluster else { return };
    let serves_restored = |machine: &Machine| {
        machine.process == Process::Serving
            && machine.restored.as_ref().map(|last| &last.identity) == target.restore.as_ref()
    };
    match step {
        Step::UpdatePeerUrl(at, id) => {
            let moved = members.iter_mut().filter(|member| member.id == *id);
            moved.for_each(|member| member.host.clone_from(&target.members[*at].host));
        }
        Step::AddLearner(at) => members.push(Member { is_learner: true, ..new_member(target, *at) }),
        Step::Promote(_, id) => {
            members.iter_mut().filter(|member| member.id == *id).for_each(|member| member.is_learner = false);
        }
        Step::Remove { id, .. } => members.retain(|member| member.id != *id),
        // A machine that was away joins the restored cluster. Otherwise a new one begins.
        Step::Restore(..) if !state.machines.iter().flatten().any(serves_restored) => state.cluster = None,
        _ => {}
    }
}

fn new_member(target: &Target, at: usize) -> Member {
    let described = &target.members[at];
    // A small id could be that of a listed member.
    Member {
        id: u64::MAX - at as u64,
        name: described.name.clone(),
        host: described.host.clone(),
        ..Member::default()
    }
}

/// All members that run come to serve. Those that are down stay so, and every timeout passes.
fn pass_time(target: &Target, state: &mut State) {
    let has_leader = state.cluster.as_ref().is_some_and(|cluster| cluster.has_leader);
    let runs = |machine: &Machine| {
        matches!(machine.process, Process::Starting | Process::Waiting(_))
            && !(machine.is_fenced && has_leader)
    };
    let mut has_changed = false;
    for (at, machine) in state.machines.iter_mut().enumerate() {
        let Some(machine) = machine.as_mut().ok().filter(|machine| runs(machine)) else { continue };
        let cluster = state.cluster.get_or_insert_with(|| Cluster {
            members: (0..target.members.len()).map(|at| new_member(target, at)).collect(),
            ..Cluster::default()
        });
        for member in cluster.members.iter_mut().filter(|member| member.host == target.members[at].host) {
            (member.serving_for, member.has_started, cluster.has_leader) = (Some(LONG), true, true);
            (machine.process, machine.data, has_changed) = (Process::Serving, Data::Own, true);
        }
    }
    let members = state.cluster.iter_mut().flat_map(|cluster| &mut cluster.members);
    for time in members.filter_map(|member| member.serving_for.as_mut()) {
        has_changed |= std::mem::replace(time, LONG) != LONG;
    }
    if !has_changed {
        (state.waited, state.down_for) = (LONG, LONG);
    }
}
