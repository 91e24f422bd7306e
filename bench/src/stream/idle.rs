//! The memory used by an idle watch, and by an idle stream.

use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::Progress;
use super::meter::CpuMeter;
use super::watch::{self, Asked, WatchLayout};
use super::{Figure, Goal, Target};
use crate::proc;

/// Time for background work before the server's memory is measured.
const SETTLE: Duration = Duration::from_secs(3);

/// The distribution of idle watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Idle {
    streams: u64,
    watches: u64,
    /// Target for the memory of one watch in bytes.
    bytes_max: Option<u64>,
}

const LINKS: u64 = 10;

impl Idle {
    /// Many watches on few streams.
    pub(super) const WATCHES: Self = Self { streams: 1, watches: 10_000, bytes_max: Some(200) };
    /// Many streams with one watch each.
    pub(super) const STREAMS: Self = Self { streams: 1000, watches: 1, bytes_max: None };

    fn layout(self, scale: u64) -> WatchLayout {
        if self.streams == 1 {
            WatchLayout { connections: LINKS, streams: 1, watches: (self.watches / scale).max(1) }
        } else {
            WatchLayout { connections: LINKS, streams: (self.streams / scale).max(1), watches: self.watches }
        }
    }

    /// A description of the scenario.
    pub(super) fn title(self, scale: u64) -> String {
        let layout = self.layout(scale);
        format!("{} idle watches on {} streams, {LINKS} connections", layout.count(), LINKS * layout.streams)
    }

    /// Runs the scenario.
    pub(super) async fn measure(self, target: &Target, scale: u64) -> Result<Vec<Figure>> {
        let layout = self.layout(scale);
        sleep(SETTLE).await;
        let before = proc::memory(target.pid)?;
        let meter = CpuMeter::start(target)?;
        let (progress, mut tasks) = (Progress::new(), JoinSet::new());
        let asked = Asked { keys: layout.count(), start_revision: 0 };
        watch::create(&target.authority, layout, asked, &progress, &mut tasks).await?;
        let used = meter.usage()?;
        sleep(SETTLE).await;
        let after = proc::memory(target.pid)?;
        progress.check()?;
        let each = |kib: u64| kib as f64 * 1024.0 / layout.count() as f64;
        let wanted = self.bytes_max.map_or(Goal::Less, |bytes| Goal::AtMost(bytes as f64));
        let mut figures = vec![
            Figure::new(
                "RSS bytes per watch or stream",
                each(after.rss_kib.saturating_sub(before.rss_kib)),
                wanted,
            ),
            Figure::new(
                "of them anonymous",
                each(after.anon_kib.saturating_sub(before.anon_kib)),
                Goal::Less,
            ),
            Figure::new("created/s", layout.count() as f64 / used.seconds, Goal::More),
        ];
        figures.extend(used.figures());
        Ok(figures)
    }
}
