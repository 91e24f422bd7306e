//! The request of a group. It is encoded once, and all clients of the group share its bytes.

use bytes::Bytes;
use serde_json::{Value, json};
use tests::grpc;
use tests::json::base64;

use super::mix::{Api, Group, Kind};

pub(super) const EVENT_KEY: &str = "event";
/// The value of an event begins with this, and a number of six digits. Both have a fixed place in base64 too.
pub(super) const EVENT_MARKER: &str = "~~~~~~";
pub(super) const LOCK_NAME: &str = "lock";

pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) content_type: &'static str,
    pub(super) body: Bytes,
    /// Whether the member has to expect more of the body.
    pub(super) stays_open: bool,
}

/// The key that a group reads or writes. It exists from the start, so that a full store accepts its writes.
pub(super) fn group_key(group: &Group) -> String {
    format!("value-{}", group.bytes)
}

impl Request {
    pub(super) fn new(group: &Group, lease: i64) -> anyhow::Result<Self> {
        let (key, value) = (group_key(group), "v".repeat(group.bytes));
        let writes = matches!(group.kind, Kind::Write | Kind::IdleAfterWrite | Kind::PartialBody);
        let stays_open = group.kind == Kind::PartialBody;
        if group.api == Api::V2 {
            let path = match group.kind {
                Kind::Wait => format!("/v2/keys/{EVENT_KEY}?wait=true"),
                Kind::Watch => format!("/v2/keys/{EVENT_KEY}?wait=true&stream=true"),
                Kind::PartialHead => "/version".to_owned(),
                _ => format!("/v2/keys/{key}"),
            };
            let (method, body) =
                if writes { ("PUT", format!("value={value}").into()) } else { ("GET", Bytes::new()) };
            return Ok(Self {
                method,
                path,
                content_type: "application/x-www-form-urlencoded",
                body,
                stays_open,
            });
        }
        let watch = |number| {
            let key =
                if number < group.active_watches() { EVENT_KEY } else { &format!("unchanged-{number}") };
            let revision = u8::from(group.kind == Kind::ResumingWatch);
            json!({"create_request": {"key": base64(key), "start_revision": revision}})
        };
        let (json_path, path, messages) = match group.kind {
            Kind::Watch | Kind::ResumingWatch => {
                ("watch", "/etcdserverpb.Watch/Watch", (0..group.watches).map(watch).collect())
            }
            Kind::KeepAlive => (
                "lease/keepalive",
                "/etcdserverpb.Lease/LeaseKeepAlive",
                vec![json!({"ID": lease.to_string()})],
            ),
            Kind::Lock => ("lock/lock", "/v3lockpb.Lock/Lock", vec![json!({"name": base64(LOCK_NAME)})]),
            _ if writes => (
                "kv/put",
                "/etcdserverpb.KV/Put",
                vec![json!({"key": base64(&key), "value": base64(&value)})],
            ),
            _ => ("kv/range", "/etcdserverpb.KV/Range", vec![json!({"key": base64(&key)})]),
        };
        let messages = messages.iter().map(Value::to_string);
        if group.api == Api::Json {
            let (path, body) = (format!("/v3/{json_path}"), messages.collect::<String>().into());
            return Ok(Self { method: "POST", path, content_type: "application/json", body, stays_open });
        }
        let method = grpc::method_by_path(path).expect("it is a method of etcd");
        let mut body = Vec::new();
        for message in messages {
            let message = grpc::encode(method.input(), &message)?;
            let length = (message.len() as u32 + u32::from(stays_open)).to_be_bytes();
            body.extend([&[0][..], &length, &message].concat());
        }
        let (path, stays_open) = (path.to_owned(), stays_open || method.is_client_streaming());
        Ok(Self { method: "POST", path, content_type: "application/grpc", body: body.into(), stays_open })
    }
}
