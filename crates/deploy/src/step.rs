//! The output of the planner, and its words for the operator.

use crate::problem::Problem;
use crate::state::Target;

/// Something that `--yes` does not cover.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Consent {
    /// The member with this name leaves the cluster.
    Remove(String),
    /// The old data on this member's machine is moved aside.
    Discard(String),
    /// An empty cluster is started, although the description has had one before.
    Bootstrap,
    /// The cluster has too few voters to serve during a restart.
    Pause,
}

impl Consent {
    /// What the operator is asked to accept, as a sentence without its full stop.
    pub fn risk(&self) -> String {
        match self {
            Self::Remove(name) => format!("{name} will be removed from the cluster"),
            Self::Discard(name) => format!(
                "the machine of {name} has data that does not belong to this cluster, or no longer does. That data will be moved aside"
            ),
            Self::Bootstrap => "no machine has data, although this cluster may have run before, so a new and empty cluster will be \
                started. To get the data back instead, mount the disks, correct the hosts, or restore a backup"
                .to_owned(),
            Self::Pause => {
                "the cluster has fewer than three voters, so it will not serve while a member restarts".to_owned()
            }
        }
    }

    /// The flag that gives it.
    pub fn flag(&self) -> String {
        match self {
            Self::Remove(name) => format!("--allow-remove={name}"),
            Self::Discard(name) => format!("--allow-discard={name}"),
            Self::Bootstrap => "--allow-bootstrap".to_owned(),
            Self::Pause => "--allow-pause".to_owned(),
        }
    }
}

/// How a start differs from the folder's settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Launch {
    /// Whether this one start may bootstrap a cluster.
    pub bootstraps: bool,
    /// Whether `initial-cluster` is the cluster's member list, which an empty member needs if the description has another.
    pub lists_cluster: bool,
}

/// What to do next. A number is the position of a member in [`Target::members`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Gives the machine the image or the package, without starting it.
    CopyProgram(usize),
    /// Installs the folder and the certificates. A member that runs loads the certificates.
    InstallFiles(usize),
    /// Runs `config check`.
    Check(usize, Launch),
    /// Starts a member that does not run. The machine keeps the previous settings.
    Start(usize, Launch),
    /// The same, for a member that runs.
    Restart(usize, Launch),
    /// Records that the member's settings work, and drops the previous ones.
    Confirm(usize),
    /// Starts the member with the previous settings and program.
    PutBack(usize),
    /// Stops the member, and moves its data aside.
    Discard(usize),
    /// Gives the member with this id the peer URL of the described one.
    UpdatePeerUrl(usize, u64),
    /// Registers the member as a learner.
    AddLearner(usize),
    /// Gives the learner with this id its vote.
    Promote(usize, u64),
    /// Takes a member out of the cluster.
    Remove {
        /// Its id.
        id: u64,
        /// Its name.
        name: String,
        /// Whether the others keep a quorum if it stops before it is removed. Otherwise it stops afterwards.
        stops_first: bool,
    },
    /// Tries the restore, while the member runs.
    TestBackup(usize, Launch),
    /// Stops the member for a restore.
    Stop(usize),
    /// Replaces the member's data, and installs the settings without starting it.
    Restore(usize, Launch),
    /// Starts Prometheus and Grafana with the current files.
    Monitor(usize),
    /// Has the cluster raise its level.
    RaiseLevel,
    /// Gets the operator's consent, or ends the run.
    Ask(Consent),
    /// Observes again. The text says what the operator is waiting for, unless it is empty.
    Wait(String),
    /// Ends the run.
    Fail(Problem),
    /// Nothing is left to do.
    Done,
}

impl Step {
    /// The machine on which the step runs, unless it calls the cluster or does nothing.
    pub fn machine(&self) -> Option<usize> {
        match self {
            Self::CopyProgram(at)
            | Self::InstallFiles(at)
            | Self::Check(at, _)
            | Self::Start(at, _)
            | Self::Restart(at, _)
            | Self::Confirm(at)
            | Self::PutBack(at)
            | Self::Discard(at)
            | Self::TestBackup(at, _)
            | Self::Stop(at)
            | Self::Restore(at, _)
            | Self::Monitor(at) => Some(*at),
            _ => None,
        }
    }

    /// The step's line in a plan. `None` for a step that is not shown.
    pub fn describe(&self, target: &Target) -> Option<String> {
        let name = |at: &usize| &target.members[*at].name;
        let start = |verb: &str, at: &usize, launch: &Launch| {
            format!("{} {}", if launch.bootstraps { "bootstrap" } else { verb }, name(at))
        };
        Some(match self {
            Self::CopyProgram(at) => format!("copy the program to {}", name(at)),
            Self::InstallFiles(at) => format!("install the files of {}", name(at)),
            Self::Check(at, _) => format!("check the settings of {}", name(at)),
            Self::Start(at, launch) => start("start", at, launch),
            Self::Restart(at, launch) => start("restart", at, launch),
            Self::PutBack(at) => format!("put back the last working settings of {}", name(at)),
            Self::Discard(at) => format!("move the old data of {} aside", name(at)),
            Self::UpdatePeerUrl(at, _) => {
                format!("tell the cluster that {} is at {}", name(at), target.members[*at].host)
            }
            Self::AddLearner(at) => format!("add {} as a learner", name(at)),
            Self::Promote(at, _) => format!("promote {}", name(at)),
            Self::Remove { name, .. } => format!("remove {name} from the cluster"),
            Self::TestBackup(at, _) => format!("test the backup on {}", name(at)),
            Self::Stop(at) => format!("stop {}", name(at)),
            Self::Restore(at, _) => format!("restore {}, which drops all writes since the backup", name(at)),
            Self::Monitor(at) => format!("start Prometheus and Grafana on {}", name(at)),
            Self::RaiseLevel => "raise the level, after which a rollback needs a snapshot".to_owned(),
            Self::Confirm(_) | Self::Ask(_) | Self::Wait(_) | Self::Fail(_) | Self::Done => return None,
        })
    }

    /// Whether an operator who has agreed to `plan` has agreed to this step.
    pub fn is_covered_by(&self, plan: &[Self]) -> bool {
        let is_same = |planned: &Self| match (self, planned) {
            (
                Self::Start(at, own) | Self::Restart(at, own),
                Self::Start(other, agreed) | Self::Restart(other, agreed),
            ) => at == other && (agreed.bootstraps || !own.bootstraps),
            (Self::Remove { id, .. }, Self::Remove { id: other, .. }) => id == other,
            (Self::Restore(at, _), Self::Restore(other, _)) => at == other,
            _ => self == planned,
        };
        match self {
            // These complete another step, or change nothing.
            Self::Check(..) | Self::TestBackup(..) | Self::Promote(..) if !plan.is_empty() => true,
            Self::Confirm(_) | Self::PutBack(_) | Self::Wait(_) | Self::Fail(_) | Self::Done => true,
            _ => plan.iter().any(is_same),
        }
    }
}
