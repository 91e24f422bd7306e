//! The operator's request to raise the cluster beyond [`types::PREVIOUS_LEVEL`], which ends the time for a rollback.
//!
//! INVARIANT: the level rises only if every member, also a learner, has just said that it allows the new one.

use api::{ApiError, LevelChange};
use command::Command;
use raft_node::ProposalKind;
use types::{Author, LEVEL};

use crate::member::Member;
use crate::service::error::map_command_error;
use crate::tasks::upgrade::{MemberLevel, query_levels};

impl Member {
    /// Raises the cluster to the level of its newest member. The inner error names each member that holds it back.
    pub(super) async fn raise_level_fully(&self) -> Result<Result<LevelChange, String>, ApiError> {
        self.read_index().await?;
        let members = query_levels(&self.node).await;
        let level = members.iter().filter_map(|member| member.supported).fold(LEVEL, u32::max);
        let previous = self.node.state.load().level();
        if previous < level {
            let obstacles: Vec<_> =
                members.iter().filter_map(|member| describe_obstacle(member, level)).collect();
            if !obstacles.is_empty() {
                let obstacles = obstacles.join("; ");
                return Ok(Err(format!(
                    "the level stays at {previous}, because not all members allow level {level}: {obstacles}"
                )));
            }
            let entry = Command::RaiseLevel(level).encode(&Author::Member);
            map_command_error(self.propose(entry, ProposalKind::Normal).await?.result)?;
        }
        Ok(Ok(LevelChange { previous, level }))
    }
}

/// Why `member` does not allow `level`, and what to do about it.
fn describe_obstacle(member: &MemberLevel, level: u32) -> Option<String> {
    let MemberLevel { record, is_starting, allowed, supported } = member;
    let name = if record.name.is_empty() { record.id.to_string() } else { record.name.clone() };
    Some(match *allowed {
        Some(allowed) if allowed >= level => return None,
        Some(_) if *supported >= Some(level) => {
            format!("{name} has a lower --max-level, so restart it without that setting")
        }
        Some(_) => format!("{name} runs an older version, so upgrade it"),
        None if *is_starting => format!("{name} is starting or waiting, so see `kvorumctl status`"),
        None => format!("{name} does not answer, so start or remove it"),
    })
}
