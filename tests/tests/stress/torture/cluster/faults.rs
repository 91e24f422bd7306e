//! Random faults of a running cluster.

use std::thread;
use std::time::Duration;

use ::tests::cluster::LinkState;
use ::tests::{Cluster, operator_actions};
use rand::RngExt as _;
use rand::rngs::StdRng;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A member is killed with SIGKILL.
    Kill,
    /// The leader is killed with SIGKILL.
    KillLeader,
    /// A member is killed with SIGKILL, and again while it starts.
    KillTwice,
    /// All members are killed at once with SIGKILL.
    KillAll,
    /// A member is stopped with SIGTERM.
    Terminate,
    /// The leader is stopped with SIGTERM.
    TerminateLeader,
    /// A member is paused with SIGSTOP.
    Pause,
    /// The leader is paused with SIGSTOP.
    PauseLeader,
    /// One member is isolated: its messages are held back.
    Partition,
    /// The leader is isolated: its messages are held back.
    PartitionLeader,
    /// One member is isolated: its connections are closed.
    Cut,
    /// The leader receives no messages.
    DeafLeader,
    /// The leader's messages do not arrive.
    MuteLeader,
    /// Messages between two members only arrive in one direction.
    OneWay,
    /// All links are slow.
    Slow,
    /// A member loses its data and is replaced by a new one.
    Replace,
}

/// All faults.
pub(super) const ALL: [Fault; 16] = [
    Fault::Kill,
    Fault::KillLeader,
    Fault::KillTwice,
    Fault::KillAll,
    Fault::Terminate,
    Fault::TerminateLeader,
    Fault::Pause,
    Fault::PauseLeader,
    Fault::Partition,
    Fault::PartitionLeader,
    Fault::Cut,
    Fault::DeafLeader,
    Fault::MuteLeader,
    Fault::OneWay,
    Fault::Slow,
    Fault::Replace,
];

impl Fault {
    /// Chooses a random fault.
    pub(crate) fn random(rng: &mut StdRng) -> Self {
        ALL.get(rng.random_range(0..ALL.len())).copied().unwrap_or(Fault::Kill)
    }

    /// Causes the fault, waits for one to three election timeouts, and undoes it. Stopped processes are not
    /// restarted.
    pub(crate) fn inject(self, cluster: &mut Cluster, rng: &mut StdRng) -> anyhow::Result<()> {
        let some = rng.random_range(0..cluster.len());
        let leader = cluster.leader().unwrap_or(some);
        let one = match self {
            Self::KillLeader
            | Self::TerminateLeader
            | Self::PauseLeader
            | Self::PartitionLeader
            | Self::DeafLeader
            | Self::MuteLeader => leader,
            _ => some,
        };
        let others = cluster.other_members(one);
        match self {
            Self::Kill | Self::KillLeader => cluster.member_mut(one).kill()?,
            Self::KillTwice => {
                cluster.member_mut(one).kill()?;
                cluster.spawn_member(one)?;
                // Reason to sleep: the start is interrupted at a random moment.
                thread::sleep(Duration::from_millis(rng.random_range(0..200)));
                cluster.member_mut(one).kill()?;
            }
            Self::KillAll => (0..cluster.len()).try_for_each(|number| cluster.member_mut(number).kill())?,
            Self::Terminate | Self::TerminateLeader => {
                cluster.member_mut(one).terminate()?;
            }
            Self::Replace => {
                cluster.member_mut(one).kill()?;
                operator_actions::replace_member(cluster, one)?;
                cluster.member_mut(one).wait_ready()?;
            }
            Self::Pause | Self::PauseLeader => cluster.member(one).pause()?,
            Self::Partition | Self::PartitionLeader => {
                cluster.links().partition(&[one], &others, LinkState::Silent);
            }
            Self::Cut => cluster.links().partition(&[one], &others, LinkState::Cut),
            Self::DeafLeader => {
                for other in &others {
                    cluster.links().set_link_state(*other, one, LinkState::Silent);
                }
            }
            Self::MuteLeader => {
                for other in &others {
                    cluster.links().set_link_state(one, *other, LinkState::Silent);
                }
            }
            Self::OneWay => {
                cluster.links().set_link_state(
                    one,
                    others[rng.random_range(0..others.len())],
                    LinkState::Silent,
                );
            }
            Self::Slow => {
                let delay = Duration::from_millis(rng.random_range(5..40));
                for other in &others {
                    cluster.links().set_both_directions(one, *other, LinkState::Slow(delay));
                }
            }
        }
        let election = Duration::from_millis(cluster.settings().election_ms);
        // Reason to sleep: the duration of the fault is random.
        thread::sleep(election.mul_f64(rng.random_range(1.0..3.0)));
        if matches!(self, Self::Pause | Self::PauseLeader) {
            cluster.member(one).resume()?;
        }
        cluster.links().heal();
        Ok(())
    }
}
