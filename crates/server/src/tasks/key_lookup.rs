//! Asks the recorded URLs for their status while a proof has failed, or an announcement needs a confirmation. The state machine of
//! the life cycle chooses the URLs, and pins the keys.
//!
//! INVARIANT: however many proofs fail, a URL gets one request at a time, with a pause between two.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use lifecycle::{CALL_INTERVAL, StatusPoller};
use tokio::sync::Notify;

use crate::state::peer_registry::PeerRegistry;

/// The shortest pause between two requests to one URL. The first stream of a new member may wait for so long.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// Streams wait for it, so its runtime must not wait for the disk. It does not keep the database of a stopped member open.
pub(crate) async fn run(
    peers: Weak<PeerRegistry>,
    needs_lookup: &Notify,
    tls: Option<Arc<tls::Client>>,
    election: Duration,
) {
    let mut poller =
        StatusPoller::new(tls, CALL_INTERVAL).with_pause_min(PAUSE_MIN).with_election_timeout(election);
    let mut is_running = false;
    loop {
        tokio::select! {
            () = poller.changed(), if is_running => {}
            () = needs_lookup.notified() => poller.ask_again_soon(),
        }
        let Some(peers) = peers.upgrade() else { return };
        let (own, answers) = (peers.status(), poller.answers());
        let lookup = peers.life_cycle.lock().look_up(Instant::now(), &own, &answers);
        if lookup.has_new_keys {
            peers.key_changes.send_replace(());
        }
        if answers.iter().any(|answer| !lookup.urls.contains(&answer.url)) {
            poller.clear();
        }
        if lookup.is_urgent {
            poller.ask_again_soon();
        }
        is_running = !lookup.urls.is_empty();
        poller.ask(lookup.urls);
    }
}
