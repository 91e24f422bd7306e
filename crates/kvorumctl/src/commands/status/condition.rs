//! What a member says in `/health` about its state. That needs no gRPC, quorum or login.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;

/// `STATE: REASON (next step: STEP)`. `None` for a member that has nothing to say, and for etcd.
pub(crate) async fn fetch_condition(client: &client::Client, timeout: Option<Duration>) -> Option<String> {
    let health: serde_json::Value =
        serde_json::from_slice(&client.http_get("/health", None, timeout).await.ok()?.body).ok()?;
    let [state, detail, next] = ["state", "detail", "next_step"].map(|field| health[field].as_str());
    Some(format!("{}: {} (next step: {})", state?, detail?, next?).replace(char::is_control, " "))
}

/// Why the members at these clients do not reach their peers. etcd does not say.
pub(super) async fn fetch_peer_failures(
    clients: Vec<client::Client>,
    timeout: Option<Duration>,
) -> BTreeSet<String> {
    let fetch = |client: client::Client| async move {
        let page = client.http_get_with_token("/health?serializable=true&peers=true", timeout).await.ok()?;
        let health: serde_json::Value = serde_json::from_slice(&page.body).ok()?;
        serde_json::from_value::<Vec<String>>(health["peer_failures"].clone()).ok()
    };
    let lists = clients.into_iter().map(fetch).collect::<JoinSet<_>>().join_all().await;
    lists.into_iter().flatten().flatten().map(|text| text.replace(char::is_control, " ")).collect()
}

/// The state and the rest, if `reason` comes from [`fetch_condition`].
pub(super) fn split_condition(reason: &str) -> Option<(&'static str, &str)> {
    let (name, rest) = reason.split_once(": ")?;
    types::MemberState::ALL.iter().find(|state| state.name() == name).map(|state| (state.name(), rest))
}
