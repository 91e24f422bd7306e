//! Advice for the errors of JSON calls whose texts must stay as in etcd, because clients compare them. It is sent in the
//! further field `hint`.
//!
//! INVARIANT: a hint contains nothing of the request.

use api::ApiError;

use crate::rpc::Rpc;
use crate::status::RpcError;

const LOGIN: &str = "POST the name and the password to /v3/auth/authenticate, and send the token of the response in the \
     header Authorization; v3 does not accept curl -u";

/// The only cause of a missing permission for keys while v3 has no users.
pub(crate) const BRIDGED_KEYS: &str = "only v2 has users, so v3 clients have the rights of v2's role guest on the keys below \
     --v2-bridge-prefix; leave those keys out of the range, or grant their path to that role";

/// The advice for an error of `rpc`, if the error often comes from a mistake in writing the request.
pub(crate) fn for_error(error: &RpcError, rpc: Option<Rpc>) -> Option<String> {
    let example = |advice: &str| rpc.map(|rpc| format!("{advice}, as in curl -d '{}'", example_request(rpc)));
    match error.kind.as_ref()? {
        ApiError::EmptyKey => {
            let hint = example("send the field key in base64 in the JSON body, not in the URL")?;
            let all_keys = "; to read all keys, set both key and range_end to AA==";
            Some(hint + if rpc == Some(Rpc::Range) { all_keys } else { "" })
        }
        ApiError::KeyNotFound if rpc == Some(Rpc::Txn) => {
            let advice = "a put with ignore_value or ignore_lease needs a key that exists, and each operation needs one of \
                 request_range, request_put, request_delete_range and request_txn";
            Some(advice.to_owned())
        }
        ApiError::UserEmpty if rpc == Some(Rpc::UserAdd) => example("send the field name")
            .map(|hint| format!("{hint}; if authentication is enabled, {LOGIN}")),
        ApiError::UserEmpty | ApiError::InvalidAuthToken => Some(LOGIN.to_owned()),
        ApiError::PasswordEmpty => example("send the field password"),
        ApiError::AuthFailed => {
            example("send the name and the password of a v3 user as plain text, not in base64")
        }
        ApiError::LeaseNotFound => {
            let advice = "the lease has expired or was revoked, or its id is wrong; send the id in decimal and as a string, \
                 because JavaScript and jq can round large numbers";
            Some(advice.to_owned())
        }
        ApiError::MemberNotFound | ApiError::MemberRemoved => {
            example("send the id in decimal and as a string, as /v3/cluster/member/list shows it")
        }
        ApiError::StaleSnapshot(_) => Some(
            "to get what this member has, send the header Grpc-Metadata-Kvorum-Allow-Stale: true".to_owned(),
        ),
        ApiError::RoleEmpty
        | ApiError::PermissionNotGiven
        | ApiError::BadMemberUrls
        | ApiError::MissingLeaderKey => example("check the names and the form of the fields"),
        _ => None,
    }
}

/// Appends the field `hint` to the fields of a JSON object.
pub(crate) fn push_field(fields: &mut String, hint: Option<&str>) {
    if let Some(hint) = hint {
        fields.push_str(",\"hint\":");
        fields.push_str(&serde_json::Value::from(hint).to_string());
    }
}

/// A typical body for a call. `Zm9v` and `YmFy` are `foo` and `bar`.
pub(crate) fn example_request(rpc: Rpc) -> &'static str {
    match rpc {
        Rpc::Put => r#"{"key":"Zm9v","value":"YmFy"}"#,
        Rpc::Range | Rpc::DeleteRange | Rpc::KeyVersions | Rpc::Unlock => r#"{"key":"Zm9v"}"#,
        Rpc::Txn => r#"{"success":[{"request_put":{"key":"Zm9v","value":"YmFy"}}]}"#,
        Rpc::Compact | Rpc::HashKv => r#"{"revision":"2"}"#,
        Rpc::Watch => r#"{"create_request":{"key":"Zm9v"}}"#,
        Rpc::LeaseGrant => r#"{"TTL":"60"}"#,
        Rpc::LeaseRevoke
        | Rpc::LeaseTimeToLive
        | Rpc::LeaseKeepAlive
        | Rpc::MemberRemove
        | Rpc::MemberPromote => r#"{"ID":"1234"}"#,
        Rpc::MoveLeader => r#"{"targetID":"1234"}"#,
        Rpc::Alarm => r#"{"action":"GET"}"#,
        Rpc::Downgrade => r#"{"action":"VALIDATE","version":"3.6"}"#,
        Rpc::MemberAdd => r#"{"peerURLs":["http://HOST:2380"]}"#,
        Rpc::MemberUpdate => r#"{"ID":"1234","peerURLs":["http://HOST:2380"]}"#,
        Rpc::Authenticate | Rpc::UserAdd | Rpc::UserChangePassword => {
            r#"{"name":"NAME","password":"PASSWORD"}"#
        }
        Rpc::UserGet | Rpc::UserDelete | Rpc::RoleAdd => r#"{"name":"NAME"}"#,
        Rpc::UserGrantRole => r#"{"user":"NAME","role":"ROLE"}"#,
        Rpc::UserRevokeRole => r#"{"name":"NAME","role":"ROLE"}"#,
        Rpc::RoleGet | Rpc::RoleDelete => r#"{"role":"ROLE"}"#,
        Rpc::RoleGrantPermission => r#"{"name":"ROLE","perm":{"permType":"READ","key":"Zm9v"}}"#,
        Rpc::RoleRevokePermission => r#"{"role":"ROLE","key":"Zm9v"}"#,
        Rpc::Lock => r#"{"name":"Zm9v","lease":"1234"}"#,
        Rpc::Campaign => r#"{"name":"Zm9v","lease":"1234","value":"YmFy"}"#,
        Rpc::Proclaim => {
            r#"{"leader":{"name":"Zm9v","key":"Zm9vLzRkMg==","rev":"2","lease":"1234"},"value":"YmFy"}"#
        }
        Rpc::Resign => r#"{"leader":{"name":"Zm9v","key":"Zm9vLzRkMg==","rev":"2","lease":"1234"}}"#,
        Rpc::Leader | Rpc::Observe => r#"{"name":"Zm9v"}"#,
        Rpc::PrefixStats => r#"{"prefix":"Zm9v"}"#,
        Rpc::SitePromote => r#"{"site":"NAME"}"#,
        _ => "{}",
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::DynamicMessage;

    use super::*;
    use crate::descriptors::POOL;

    #[test]
    fn examples_have_only_known_fields_and_valid_values() {
        for rpc in Rpc::ALL {
            let (service, method) = rpc.service_and_method();
            let service = POOL.get_service_by_name(service).expect("a known service");
            let method = service.methods().find(|known| known.name() == method).expect("a known method");
            let mut source = serde_json::Deserializer::from_str(example_request(*rpc));
            let parsed = DynamicMessage::deserialize(method.input(), &mut source);
            assert!(parsed.is_ok(), "{rpc:?}: {parsed:?}");
        }
    }
}
