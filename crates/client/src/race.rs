//! Opens connections to one endpoint after the other, without waiting for those that are silent.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::error::Failure;

/// The next endpoint is tried after this time, or sooner, so that all are tried within the second one.
const DELAY_MAX: Duration = Duration::from_millis(500);
const ROUND_TIME_MAX: Duration = Duration::from_millis(1500);

/// The connections that one request is opening. Dropping it gives them up.
pub(crate) struct ConnectionRace<T> {
    tasks: JoinSet<(usize, Result<T, Failure>)>,
    /// The numbers of their endpoints.
    pub(crate) pending: BTreeSet<usize>,
    delay: Duration,
}

impl<T: Send + 'static> ConnectionRace<T> {
    pub(crate) fn new(endpoints: usize) -> Self {
        Self {
            tasks: JoinSet::new(),
            pending: BTreeSet::new(),
            delay: DELAY_MAX.min(ROUND_TIME_MAX / endpoints.max(1) as u32),
        }
    }

    /// Does nothing while that endpoint is pending.
    pub(crate) fn start(
        &mut self,
        endpoint: usize,
        open: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) {
        if self.pending.insert(endpoint) {
            self.tasks.spawn(async move { (endpoint, open.await) });
        }
    }

    /// The first outcome; `None` when it is time for another endpoint.
    pub(crate) async fn next(&mut self) -> Option<(usize, Result<T, Failure>)> {
        let (endpoint, outcome) =
            tokio::time::timeout(self.delay, self.tasks.join_next()).await.ok()??.ok()?;
        self.pending.remove(&endpoint);
        Some((endpoint, outcome))
    }
}
