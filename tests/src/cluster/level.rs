//! The level of a cluster, as its data directories show it. Reading it there sends no request that a test could count.

use std::fs;

use anyhow::Context as _;
use types::{LEVEL, SERVING_LEVEL_MIN};

use super::{Cluster, Member};
use crate::node::ServerBinary;
use crate::wait::{TIMEOUT, until};

impl Member {
    /// The format of its data directory, which follows the cluster's level. `None` if Kvorum has no data there.
    pub fn format(&self) -> Option<u32> {
        let text = fs::read_to_string(self.data_dir().join("member/format")).ok()?;
        text.trim().strip_prefix("kvorum ")?.parse().ok()
    }

    fn max_level(&self) -> Option<u32> {
        let flags = self.setup.flags.iter().filter_map(|flag| flag.strip_prefix("--max-level="));
        let variables = self.setup.environment.iter().filter(|(name, _)| name == "ETCD_MAX_LEVEL");
        variables.map(|(_, value)| value.as_str()).chain(flags).next_back()?.parse().ok()
    }
}

impl Cluster {
    /// Waits until all members have exactly this level.
    pub fn wait_level(&self, level: u32) -> anyhow::Result<()> {
        let formats = || self.members.iter().map(Member::format).collect::<Vec<_>>();
        until(TIMEOUT, || formats().iter().all(|format| *format == Some(level)).then_some(()))
            .with_context(|| format!("the members have the levels {:?}, and not {level}", formats()))
    }

    /// A new cluster can serve before it has heard its slowest member. Until it has risen further, writes take other paths.
    pub(super) fn wait_highest_level(&self) -> anyhow::Result<()> {
        let current = ServerBinary::kvorum()?.path;
        if self.members.iter().any(|member| member.program.path != current || member.format().is_none()) {
            return Ok(());
        }
        let caps = self.members.iter().filter_map(Member::max_level);
        self.wait_level(caps.fold(LEVEL, u32::min).max(SERVING_LEVEL_MIN))
    }
}
