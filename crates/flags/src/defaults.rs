//! Settings that spell out a default of etcd, as packaged environment files do, and that count as unset.
//!
//! What these defaults mean depends on other settings. The simpler cases are in [`super::Flag::is_alias_for_default`].

use crate::settings::{Notice, Settings};
use crate::values::parse_urls;

/// etcd's default of `--initial-cluster`.
const INITIAL_CLUSTER: &str = "default=http://localhost:2380";
/// The default of `--initial-advertise-peer-urls`.
const PEER_URL: &str = "http://localhost:2380";

/// Removes such settings, once all sources have been read.
pub(super) fn unset_defaults(settings: &mut Settings) {
    // With a real list in another source, the member must not bootstrap alone.
    let hides_list = settings
        .notices
        .iter()
        .any(|notice| matches!(notice, Notice::Overruled { name: "initial-cluster", winner, .. } if winner == settings.origin("initial-cluster")));
    if has_unused_initial_cluster(settings) && !hides_list {
        settings.unset("initial-cluster");
    }
    // Otherwise the URL stays a given one, to which a recovery or a restore moves the member.
    if settings.value("initial-advertise-peer-urls") == PEER_URL
        && listens_everywhere(settings, "listen-peer-urls")
        && !lists_only_localhost(settings)
    {
        settings.unset("initial-advertise-peer-urls");
    }
}

/// Whether `--initial-cluster` is at etcd's default, and cannot be meant, because the member has another name or uses discovery.
/// For a v2 proxy, it is a list of other processes.
pub(super) fn has_unused_initial_cluster(settings: &Settings) -> bool {
    let uses_discovery = ["discovery", "discovery-srv", "discovery-endpoints"]
        .iter()
        .any(|flag| !settings.value(flag).is_empty());
    settings.value("initial-cluster") == INITIAL_CLUSTER
        && (uses_discovery
            || settings.value("name") != types::DEFAULT_MEMBER_NAME && settings.value("proxy") == "off")
}

/// Whether `--initial-cluster` has only this member, at the default peer URL.
pub fn lists_only_localhost(settings: &Settings) -> bool {
    settings.value("initial-cluster") == format!("{}={PEER_URL}", settings.value("name"))
}

fn listens_everywhere(settings: &Settings, flag: &str) -> bool {
    parse_urls(settings.value(flag)).is_ok_and(|urls| urls.first().is_some_and(|url| url.host() == "0.0.0.0"))
}
