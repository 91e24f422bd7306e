//! The inputs of the planner: what the description asks for, and what the machines and the members report.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::step::Consent;

/// A line below `members` in the description. Steps refer to it by its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    /// The member's name.
    pub name: String,
    /// Its host, in the spelling of [`Member::host`].
    pub host: String,
}

/// What a run may change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// All machines, and the member list.
    #[default]
    Cluster,
    /// Only the machine at this position.
    Machine(usize),
    /// The same, to start its member for a new cluster.
    Bootstrap(usize),
}

/// The description, and the options of the run.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Target {
    /// The members that the cluster should have.
    pub members: Vec<DescribedMember>,
    /// What the run may change.
    pub scope: Scope,
    /// Whether no run has seen a member of this description with data.
    pub is_new: bool,
    /// Whether data without users would stay closed to other machines.
    pub is_protected: bool,
    /// Whether an empty member takes the place of the voter with its name and host.
    pub replaces_itself: bool,
    /// Whether the run raises the cluster to the level of the described program.
    pub raises_level: bool,
    /// The quota, if the description decides it.
    pub quota_bytes: Option<u64>,
    /// A digest of the backup and the options of a restore.
    pub restore: Option<String>,
    /// How long a member may take to serve.
    pub start_timeout: Duration,
}

/// Everything that a run knows.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// For each described member, its machine, or why that was not reached.
    pub machines: Vec<Result<Machine, String>>,
    /// `None` if no member with data answers.
    pub cluster: Option<Cluster>,
    /// Whether a process answers on every described host.
    pub all_answer: bool,
    /// What the operator has agreed to.
    pub consents: BTreeSet<Consent>,
    /// The time since the last step that changed something.
    pub waited: Duration,
    /// For how long this run has seen no member serve.
    pub down_for: Duration,
}

/// What lies in a machine's data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Data {
    /// Nothing.
    #[default]
    Empty,
    /// The data of this member.
    Own,
    /// The data of a member with this name, but of another cluster.
    OtherCluster,
    /// The data of the member with this other name.
    OtherMember(String),
}

/// The member's process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Process {
    /// It does not run, or its supervisor is about to start it again.
    #[default]
    Stopped,
    /// It runs, and is still opening its data or does not answer.
    Starting,
    /// It runs, and gives this reason for not serving.
    Waiting(String),
    /// It serves. A learner does so when it has a leader and has caught up.
    Serving,
}

/// The result of `config check` with the described settings and program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Check {
    /// It has not run.
    #[default]
    Pending,
    /// The member can start.
    Passed,
    /// Its report.
    Failed(String),
}

/// The last restore of a machine's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// See [`Target::restore`].
    pub identity: String,
    /// Whether the member has been started since.
    pub is_started: bool,
}

/// A machine that was reached.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub struct Machine {
    /// Why the description cannot be applied there.
    pub conflict: Option<String>,
    /// The highest level that the described program supports. `None` until the machine has that program.
    pub program_level: Option<u32>,
    /// Whether it has the current folder and certificates.
    pub has_files: bool,
    /// It can be a guess until the machine has the program.
    pub data: Data,
    /// Whether its data must never take part in the cluster again.
    pub is_fenced: bool,
    /// Whether its member has found that the cluster which serves has another history.
    pub has_other_history: bool,
    /// The host under which a member of this cluster has last served there.
    pub served_as: Option<String>,
    /// The last restore of its data.
    pub restored: Option<Restored>,
    /// The member's process.
    pub process: Process,
    /// Whether the member has the described settings and program.
    pub is_current: bool,
    /// Whether the member has another program than the described one.
    pub changes_program: bool,
    /// Whether the machine still keeps the settings from before the last start.
    pub has_previous: bool,
    /// Whether Prometheus should run there, and does not have the current files.
    pub needs_monitoring: bool,
    /// The check of the settings in this run.
    pub check: Check,
    /// Whether this run has tried the backup there.
    pub is_backup_tested: bool,
    /// Whether this run has started the member, and has not seen it serve yet.
    pub is_started: bool,
    /// Whether this run has put the previous settings back.
    pub is_put_back: bool,
}

/// The member list, as a member reports it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// Voters and learners.
    pub members: Vec<Member>,
    /// Whether the list is from a member that serves. Otherwise it can be out of date.
    pub has_leader: bool,
    /// The cluster's level.
    pub level: Option<u32>,
}

/// Whose member it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Site {
    /// It is in the described site, or the cluster has no sites.
    #[default]
    Own,
    /// It is in another site, or may be about to join one.
    Other,
    /// The cluster could not be asked, for this reason.
    Unknown(String),
}

/// An entry of the member list.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its name, or its host if it has none yet.
    pub name: String,
    /// The host in its peer URL.
    pub host: String,
    /// Whether it has no vote.
    pub is_learner: bool,
    /// Whether it has ever run.
    pub has_started: bool,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whose member it is.
    pub site: Site,
    /// For how long this run has seen it serve without a break. `None` if it does not serve.
    pub serving_for: Option<Duration>,
    /// Whether its probe is answered.
    pub answers: bool,
    /// The size that counts towards its quota.
    pub size_bytes: u64,
    /// Its quota.
    pub quota_bytes: u64,
}
