//! The line of `config check` about the keys that the users of one API protect against the clients of the other.
//!
//! It is a warning only while an older version runs the member, or has run it last. Afterwards, and for restored data, it is a note, at which no script stops.

use flags::settings::Settings;
use migration::rehearsal::{Restriction, StoredAccess, V2Settings};

use crate::config::bool_flag;
use crate::runtime::root_password::READ_ATTEMPTS_MAX;

pub(super) fn v2_settings(settings: &Settings) -> V2Settings {
    V2Settings {
        is_served: bool_flag(settings, "enable-v2"),
        bridge_prefix: Some(settings.value("v2-bridge-prefix").to_owned())
            .filter(|prefix| !prefix.is_empty()),
        requires_root: bool_flag(settings, "require-v2-root"),
    }
}

/// `None` also for a directory that is empty, inaccessible or etcd's. Other checks, and the rehearsal, cover those.
pub(super) fn notice_line(settings: &Settings) -> Option<String> {
    let (path, wal_dir) = (flags::precedence::data_dir(settings), settings.path_value("wal-dir"));
    let v2 = v2_settings(settings);
    if !v2.is_served || datadir::has_etcd_data(&path, wal_dir.as_deref()) {
        return None;
    }
    let is_upgrade = datadir::last_member_version(&path).is_none();
    let read = || server::read_stored_auth(&path, wal_dir.as_deref());
    let stored = match (1..READ_ATTEMPTS_MAX).fold(read(), |result, _| result.or_else(|_| read())) {
        Ok(stored) => stored?,
        Err(error) => {
            return (is_upgrade && datadir::has_wal(&path)).then(|| {
                let cause = stdx::error_chain(&*error);
                let text = format!("clients can be locked out if only one API has users, and the users could not be read: {cause}");
                line("warning", &text)
            });
        }
    };
    let access = StoredAccess {
        has_v3_auth: stored.is_v3_enabled,
        has_v2_auth: stored.is_v2_enabled,
        has_v2_keys: stored.has_v2_keys,
        anonymous_permissions: stored.anonymous_permissions,
        guest_rights: Some(stored.guest_rights),
    };
    let restriction = Restriction::find(&v2, &access)?;
    Some(match restriction.warning().filter(|_| is_upgrade && stored.has_run) {
        Some(warning) => line("warning", &warning),
        None => line("note", restriction.description()),
    })
}

fn line(kind: &str, text: &str) -> String {
    format!("{kind}: {text}\n")
}
