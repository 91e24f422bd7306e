//! A client that calls a member with or without a token, over JSON or gRPC, with the same body.

use std::net::SocketAddr;
use std::time::Duration;

use ::tests::{grpc, http1};
use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// Timeout for a response; includes an election on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The response of a member.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiResponse {
    /// The gRPC status code; 0 is success.
    pub(crate) code: u16,
    /// The text of an error.
    pub(crate) text: String,
    /// The response as JSON.
    pub(crate) body: Value,
}

impl ApiResponse {
    /// The body, or an error if the call failed.
    pub(crate) fn into_body(self) -> anyhow::Result<Value> {
        ensure!(self.code == 0, "{} ({})", self.text, self.code);
        Ok(self.body)
    }
}

/// Methods whose JSON path does not follow the general rule: gRPC name and JSON path.
const IRREGULAR_PATHS: [(&str, &str); 9] = [
    ("Auth/Authenticate", "auth/authenticate"),
    ("Auth/UserRevokeRole", "auth/user/revoke"),
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership"),
    ("KV/DeleteRange", "kv/deleterange"),
    ("KV/Compact", "kv/compaction"),
    ("Auth/UserChangePassword", "auth/user/changepw"),
    ("Auth/UserGrantRole", "auth/user/grant"),
    ("Auth/RoleGrantPermission", "auth/role/grant"),
    ("Auth/RoleRevokePermission", "auth/role/revoke"),
];

/// The JSON path of a gRPC method.
pub(crate) fn json_api_path(method: &str) -> anyhow::Result<String> {
    if let Some((_, path)) = IRREGULAR_PATHS.iter().find(|(name, _)| *name == method) {
        return Ok(format!("/v3/{path}"));
    }
    let (service, name) = method.split_once('/').context("a service and a method")?;
    let mut words = String::new();
    for (at, char) in name.char_indices() {
        if char.is_uppercase() && at > 0 && service == "Auth" {
            words.push('/');
        }
        words.push(char.to_ascii_lowercase());
    }
    let service = service.to_lowercase();
    // `LeaseGrant` of `Lease` is `lease/grant`, `AuthEnable` of `Auth` is `auth/enable`.
    let rest = words.strip_prefix(&service).map_or(words.as_str(), |rest| rest.trim_start_matches('/'));
    let rest = if service == "cluster" { rest.replacen("member", "member/", 1) } else { rest.to_owned() };
    Ok(format!("/v3/{service}/{rest}"))
}

/// A header line.
pub(crate) fn header_pair(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

/// Calls a method over JSON with these headers.
pub(crate) fn call_json(
    address: SocketAddr,
    method: &str,
    headers: &[(String, String)],
    body: &Value,
) -> anyhow::Result<ApiResponse> {
    let request =
        http1::encode_request("POST", &json_api_path(method)?, headers, Some(body.to_string().as_bytes()));
    parse_json_response(&http1::send_on_new_connection(address, &request, TIMEOUT)?)
}

/// Parses a JSON response.
pub(crate) fn parse_json_response(reply: &http1::Reply) -> anyhow::Result<ApiResponse> {
    let body: Value = serde_json::from_slice(&reply.body).with_context(|| reply.body_text())?;
    if reply.status == 200 {
        return Ok(ApiResponse { code: 0, text: String::new(), body });
    }
    let code = body["code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let text = body["message"].as_str().unwrap_or_default().to_owned();
    Ok(ApiResponse { code: code.with_context(|| reply.body_text())?, text, body })
}

/// Calls a method over gRPC with this metadata.
pub(crate) fn call_grpc(
    address: SocketAddr,
    method: &str,
    metadata: &[(String, String)],
    body: &Value,
) -> anyhow::Result<ApiResponse> {
    let known = grpc::method_by_name(method).with_context(|| format!("there is no method {method}"))?;
    let message = grpc::encode(known.input(), &body.to_string())?;
    let reply = grpc::call(address, &grpc::method_path(&known), metadata, &message, TIMEOUT)?;
    parse_grpc_response(method, &reply)
}

/// Parses a gRPC response. If there are several messages, only the first is used.
pub(crate) fn parse_grpc_response(method: &str, reply: &grpc::Reply) -> anyhow::Result<ApiResponse> {
    let known = grpc::method_by_name(method).with_context(|| format!("there is no method {method}"))?;
    let mut ends = reply.headers.iter().chain(&reply.trailers);
    let code = ends.clone().find(|(name, _)| name == "grpc-status").context("a status")?.1.parse()?;
    let text = ends.find(|(name, _)| name == "grpc-message").map_or("", |(_, text)| text).to_owned();
    let message = reply.messages.iter().flatten().next();
    let body = message.map(|message| grpc::decode(known.output(), message)).transpose()?;
    let body = body.map_or(Ok(Value::Null), |body| serde_json::from_str(&body))?;
    Ok(ApiResponse { code, text, body })
}

/// Encodes bytes as in protobuf's JSON format.
pub(crate) fn base64_json_value(text: &str) -> Value {
    STANDARD.encode(text).into()
}

/// A user of one member.
#[derive(Clone, Debug)]
pub(crate) struct UserClient {
    pub(crate) address: SocketAddr,
    pub(crate) token: Option<String>,
}

impl UserClient {
    pub(crate) fn anonymous(address: SocketAddr) -> Self {
        Self { address, token: None }
    }

    /// Logs in.
    pub(crate) fn log_in(address: SocketAddr, name: &str, password: &str) -> anyhow::Result<Self> {
        let body = json!({"name": name, "password": password});
        let result = call_json(address, "Auth/Authenticate", &[], &body)?.into_body()?;
        let token = result["token"].as_str().context("a token")?;
        Ok(Self { address, token: Some(token.to_owned()) })
    }

    /// The same user and token at another member.
    pub(crate) fn with_member_address(&self, address: SocketAddr) -> Self {
        Self { address, token: self.token.clone() }
    }

    /// Calls a method over JSON.
    pub(crate) fn call_json(&self, method: &str, body: &Value) -> anyhow::Result<ApiResponse> {
        call_json(self.address, method, &self.auth_headers("Authorization"), body)
    }

    /// Calls a method over gRPC.
    pub(crate) fn call_grpc(&self, method: &str, body: &Value) -> anyhow::Result<ApiResponse> {
        call_grpc(self.address, method, &self.auth_headers("token"), body)
    }

    pub(crate) fn put(&self, key: &str) -> anyhow::Result<ApiResponse> {
        self.call_grpc("KV/Put", &json!({"key": base64_json_value(key), "value": base64_json_value("v")}))
    }

    pub(crate) fn get(&self, key: &str) -> anyhow::Result<ApiResponse> {
        self.call_json("KV/Range", &json!({"key": base64_json_value(key)}))
    }

    pub(crate) fn auth_headers(&self, name: &str) -> Vec<(String, String)> {
        self.token.iter().map(|token| header_pair(name, token)).collect()
    }
}

/// Creates the users `root` and `alice`, and a role that lets alice read and write keys that start with `a`. Then
/// enables authentication.
pub(crate) fn enable_auth(address: SocketAddr, root: &str, alice: &str) -> anyhow::Result<()> {
    let anonymous = UserClient::anonymous(address);
    let permission =
        json!({"permType": "READWRITE", "key": base64_json_value("a"), "range_end": base64_json_value("b")});
    for (method, body) in [
        ("Auth/UserAdd", json!({"name": "root", "password": root})),
        ("Auth/UserGrantRole", json!({"user": "root", "role": "root"})),
        ("Auth/UserAdd", json!({"name": "alice", "password": alice})),
        ("Auth/RoleAdd", json!({"name": "own"})),
        ("Auth/RoleGrantPermission", json!({"name": "own", "perm": permission})),
        ("Auth/UserGrantRole", json!({"user": "alice", "role": "own"})),
        ("Auth/AuthEnable", json!({})),
    ] {
        anonymous.call_json(method, &body)?.into_body().with_context(|| method.to_owned())?;
    }
    Ok(())
}
