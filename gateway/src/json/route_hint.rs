//! Advice for a request whose path or method belongs to no JSON call.
//!
//! INVARIANT: a hint names only routes that exist, and nothing of the request, whose path may contain a key.

use crate::codec::json_hint::example_request;
use crate::rpc::Rpc;

/// Only so many letters of a path are compared, which bounds the work.
const LETTERS_MAX: usize = 64;

/// What users know from etcdctl, v2 or gRPC, with the call that does it.
const SYNONYMS: [(&str, Rpc); 21] = [
    ("/kv/get", Rpc::Range),
    ("/kv/list", Rpc::Range),
    ("/kv/keys", Rpc::Range),
    ("/kv/set", Rpc::Put),
    ("/kv/del", Rpc::DeleteRange),
    ("/kv/delete", Rpc::DeleteRange),
    ("/kv/compact", Rpc::Compact),
    ("/kv/watch", Rpc::Watch),
    ("/lease/create", Rpc::LeaseGrant),
    ("/lease/list", Rpc::LeaseLeases),
    ("/lease/ttl", Rpc::LeaseTimeToLive),
    ("/lease/renew", Rpc::LeaseKeepAlive),
    ("/cluster/members", Rpc::MemberList),
    ("/endpoint/status", Rpc::Status),
    ("/maintenance/defrag", Rpc::Defragment),
    ("/maintenance/move-leader", Rpc::MoveLeader),
    ("/snapshot/save", Rpc::Snapshot),
    ("/alarm/list", Rpc::Alarm),
    ("/auth/login", Rpc::Authenticate),
    ("/auth/token", Rpc::Authenticate),
    ("/auth/user/passwd", Rpc::UserChangePassword),
];

/// The advice for a call with another method than POST.
pub(crate) fn for_method(rpc: Rpc) -> String {
    format!("every v3 route takes POST with a JSON body, as in curl -X POST -d '{}'", example_request(rpc))
}

/// The advice for an unknown path, which is given without its version prefix.
pub(crate) fn for_path(path: &str) -> String {
    if let Some(probe) =
        ["/health", "/version", "/metrics", "/livez", "/readyz"].iter().find(|known| **known == path)
    {
        return format!("use GET {probe}, without a prefix");
    }
    let nearest = nearest_call(path).and_then(|rpc| Some((rpc.json_paths().first()?, example_request(rpc))));
    match nearest {
        Some((route, body)) => format!("the nearest route is POST /v3{route}, with a body like {body}"),
        None => "GET /openapi.json lists the routes of v3".to_owned(),
    }
}

/// The call whose route is most like the path. The route may lack its first parts, and a key may follow it.
fn nearest_call(path: &str) -> Option<Rpc> {
    let routes = Rpc::ALL.iter().flat_map(|rpc| rpc.json_paths().iter().map(|route| (*route, *rpc)));
    let known = || routes.clone().chain(SYNONYMS);
    let nearest = |asked: &str| {
        let asked = letters(asked);
        let tails =
            known().flat_map(|(route, rpc)| route.match_indices('/').map(move |(at, _)| (&route[at..], rpc)));
        let distance_max = asked.len().div_ceil(4);
        let distances = tails
            .map(|(tail, rpc)| (letters(tail), rpc))
            .filter(|(tail, _)| tail.len().abs_diff(asked.len()) <= distance_max)
            .map(|(tail, rpc)| (strsim::levenshtein(&asked, &tail), rpc));
        let best = distances.min_by_key(|(distance, _)| *distance);
        best.filter(|(distance, _)| *distance <= distance_max).map(|(_, rpc)| rpc)
    };
    let starts = path.match_indices('/').skip(1).take(3).map(|(at, _)| &path[..at]);
    nearest(path).or_else(|| starts.filter_map(nearest).last())
}

fn letters(path: &str) -> String {
    let letters = path.chars().filter(char::is_ascii_alphabetic);
    letters.take(LETTERS_MAX).map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistaken_paths_lead_to_the_intended_call() {
        for (path, expected) in [
            ("/kv/get", Some(Rpc::Range)),
            ("/kv/rnage", Some(Rpc::Range)),
            ("/kv/range/some/long/key", Some(Rpc::Range)),
            ("/keys/message", Some(Rpc::Range)),
            ("/KV/Put/", Some(Rpc::Put)),
            ("/put", Some(Rpc::Put)),
            ("/kv/delete_range", Some(Rpc::DeleteRange)),
            ("/lease/keep-alive", Some(Rpc::LeaseKeepAlive)),
            ("/members", Some(Rpc::MemberList)),
            ("/member/list", Some(Rpc::MemberList)),
            ("/status", Some(Rpc::Status)),
            ("/auth/users/add", Some(Rpc::UserAdd)),
            ("/", None),
            ("/something/else", None),
        ] {
            assert_eq!(nearest_call(path), expected, "{path}");
        }
    }
}
