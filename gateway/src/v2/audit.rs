//! What the audit log says about a request of v2. The operation is its method and route, so no route can be forgotten.

use audit::{Entry, Verdict};
use http::{Method, StatusCode};
use types::v2::Path;
use types::v2auth::{Change, Rights};

/// `path` begins with `/v2/`.
pub(crate) fn describe_request(entry: &mut Entry, method: &Method, path: &str) {
    let routes = [
        ("/v2/keys", None),
        ("/v2/members", Some("target_member")),
        ("/v2/auth/users", Some("target_user")),
        ("/v2/auth/roles", Some("role")),
    ];
    let found = routes.into_iter().find_map(|(route, field)| {
        let rest = path.strip_prefix(route).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
        Some((route, field, rest))
    });
    let route = found.map_or(path, |(route, ..)| route);
    entry.origin_mut().api = "v2";
    entry.set_operation([method.as_str(), " ", route].concat());
    if !method.is_safe() || matches!(route, "/v2/auth/users" | "/v2/auth/roles") {
        entry.require_line();
    }
    match found {
        Some((_, None, key)) => entry.add_v2_path(Path::clean(key).as_str()),
        Some((_, Some(field), name)) if name.len() > 1 => entry.add_text(field, name.trim_matches('/')),
        _ => {}
    }
}

/// Adds which roles or rights a change gives and takes.
pub(crate) fn describe_change(entry: &mut Entry, change: &Change) {
    let paths = |rights: &Rights| {
        let lists = [("read", &rights.read), ("write", &rights.write)].into_iter();
        lists
            .flat_map(|(kind, paths)| paths.iter().flatten().map(move |path| format!("{kind} {path}")))
            .collect()
    };
    let (grant, revoke): (Vec<String>, Vec<String>) = match change {
        Change::CreateUser { roles, .. } => (roles.clone(), Vec::new()),
        Change::UpdateUser { grant, revoke, .. } => (grant.clone(), revoke.clone()),
        Change::CreateRole(role) => (paths(&role.rights), Vec::new()),
        Change::UpdateRole { grant, revoke, .. } => {
            (grant.as_ref().map_or_default(paths), revoke.as_ref().map_or_default(paths))
        }
        _ => return,
    };
    entry.add_texts("grant", &grant);
    entry.add_texts("revoke", &revoke);
}

/// `error` is fixed text: the details of an error may quote values.
pub(crate) fn record_answer(status: StatusCode, error: &'static str) {
    audit::with_current(|entry| {
        entry.answer(match status {
            StatusCode::UNAUTHORIZED => Verdict::Denied(error.into()),
            _ if status.is_success() => Verdict::Ok,
            _ if status.is_server_error() && status != StatusCode::INSUFFICIENT_STORAGE => {
                Verdict::Unknown(error.into())
            }
            _ => Verdict::Failed(error.into()),
        });
    });
}
