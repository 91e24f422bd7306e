//! Asks the other members on behalf of one whose directory is gone, and reports what [`LostDirectory`] makes of their answers.

use std::sync::Arc;

use lifecycle::decision::LostDirectory;
use lifecycle::{CALL_INTERVAL, MemberStatus, StatusPoller};
use tokio::sync::watch;
use types::MemberCondition;

use crate::config::Config;

/// Returns when the member `own` was removed, and may exit.
pub(crate) async fn wait_for_removal(
    own: MemberStatus,
    Config { startup: settings, server, .. }: &Config,
    tls: Option<Arc<tls::Client>>,
    condition: &watch::Sender<MemberCondition>,
) {
    let (mut lost, mut poller) = (LostDirectory::default(), StatusPoller::new(tls, CALL_INTERVAL));
    poller.ask_as_member_of(own.cluster);
    (lost.own, lost.must_exist) = (own, settings.params.joins);
    lost.listed_urls = lifecycle::other_peer_urls(&settings.params).await;
    loop {
        let urls = lost.urls_to_ask(&poller.answers());
        poller.ask(urls);
        lost.would_force =
            server.cluster.has_force_flag && datadir::has_wal(&settings.data_dir) && !settings.was_forced();
        let Some(advice) = lost.reason_to_stay(&poller.answers()) else {
            return tracing::warn!(
                "this member has lost its data directory and was removed from its cluster, so it exits"
            );
        };
        condition.send_replace(advice);
        poller.changed().await;
    }
}
