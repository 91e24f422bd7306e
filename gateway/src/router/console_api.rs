//! The routes below `/ui/api/` that etcd's APIs do not have. They take their parameters from the query, and answer in JSON, with
//! keys in base64 and ids as decimal text.

use api::{AccessTarget, Caller, ClusterEventKind, Code, Consistency, LeaseSelection, Logout, UserAccess};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use serde_json::{Value, json};
use types::v2::Path;
use types::{Access, LeaseId, Permission};

use crate::codec::metadata::Metadata;
use crate::context::{Connection, GatewayState};
use crate::status::RpcError;
use crate::v2::basic_auth;
use crate::v2::form::Form;

/// The maximum number of leases, and of locks, in one answer.
const ROWS_MAX: usize = 10_000;

/// A request of the console's own pages.
pub(super) struct ConsoleCall<'a> {
    pub(super) shared: &'a GatewayState,
    pub(super) request: &'a Request<()>,
    pub(super) connection: &'a Connection,
}

impl ConsoleCall<'_> {
    /// `None` if the path is none of these routes.
    pub(super) async fn answer(&self, path: &str) -> Option<Result<Value, RpcError>> {
        Some(match path {
            "/v2-login" => self.check_v2_login().await,
            "/v3/cluster/events" => self.recent_events().await,
            "/v3/cluster/reports" => self.member_reports().await,
            "/v2-access" | "/v3/auth/access" | "/v3/auth/logout" | "/v3/auth/overview"
            | "/v3/lease/overview"
                if self.request.method() != Method::POST =>
            {
                Err(RpcError::new(Code::Unimplemented, "Method Not Allowed"))
            }
            "/v2-access" => self.access_of_v2_users().await,
            "/v3/auth/access" => self.access_of_v3_users().await,
            "/v3/auth/logout" => self.log_out().await,
            "/v3/auth/overview" => self.user_overview().await,
            "/v3/lease/overview" => self.lease_overview().await,
            _ => return None,
        })
    }

    fn v3_caller(&self) -> Result<Caller, RpcError> {
        let Connection { peer_name, address, .. } = self.connection;
        Ok(Metadata::from_json(self.request.headers())?.caller(peer_name.as_ref(), *address))
    }

    fn parameter(&self, name: &str) -> Option<Bytes> {
        Form::from_query(self.request.uri()).get_first(name).cloned()
    }

    fn text_parameter(&self, name: &str) -> Result<Option<String>, RpcError> {
        let text = self.parameter(name).map(|bytes| String::from_utf8(bytes.into()));
        text.transpose().map_err(|_| invalid_parameter(name))
    }

    fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, RpcError> {
        self.text_parameter(name)?.map(|text| text.parse().map_err(|_| invalid_parameter(name))).transpose()
    }

    /// Whether the v2 credentials are right. The v2 API has one answer for a wrong password and for a missing permission.
    async fn check_v2_login(&self) -> Result<Value, RpcError> {
        let member = &self.shared.member;
        // Without the v2 API, this must not become a way to try its passwords.
        let auth = member.v2_auth().filter(|auth| auth.is_enabled() && member.v2_enabled());
        let Some(auth) = auth else { return Ok(json!({ "valid": false })) };
        audit::with_current(|entry| {
            entry.origin_mut().api = "v2";
            entry.set_operation("Login");
            entry.require_line();
        });
        let is_valid =
            auth.is_user(basic_auth::identify_caller(self.request.headers(), self.connection)).await;
        let status = match is_valid {
            Ok(true) => StatusCode::OK,
            Ok(false) => StatusCode::UNAUTHORIZED,
            Err(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        crate::v2::audit::record_answer(status, status.canonical_reason().unwrap_or_default());
        Ok(json!({ "valid": is_valid? }))
    }

    async fn log_out(&self) -> Result<Value, RpcError> {
        audit::with_current(|entry| {
            entry.origin_mut().api = "json";
            entry.set_operation("Logout");
            entry.require_line();
        });
        let token = match self.shared.member.log_out(&self.v3_caller()?).await? {
            Logout::Ended => "ended",
            Logout::Signed => "signed",
            Logout::LevelTooLow => "level-too-low",
        };
        crate::v3::audit::end_call(None);
        Ok(json!({ "token": token }))
    }

    /// For everybody who may list the members.
    async fn member_reports(&self) -> Result<Value, RpcError> {
        self.shared.member.members(&self.v3_caller()?, Consistency::Serializable).await?;
        let one = |report: api::MemberVersionReport| json!({ "id": report.id.0.to_string(), "version": report.version, "applied": report.applied.map(|index| index.0) });
        Ok(self.shared.member.reports().await.into_iter().map(one).collect())
    }

    async fn recent_events(&self) -> Result<Value, RpcError> {
        let one = |event: api::ClusterEvent| {
            let kind = match event.kind {
                ClusterEventKind::Election => "election",
                ClusterEventKind::Alarm => "alarm",
                ClusterEventKind::Compaction => "compaction",
                ClusterEventKind::Member => "member",
            };
            json!({ "time": event.wall_ns / 1_000_000, "kind": kind, "problem": event.is_problem, "text": event.text })
        };
        Ok(self.shared.member.recent_events(&self.v3_caller()?).await?.into_iter().map(one).collect())
    }

    async fn lease_overview(&self) -> Result<Value, RpcError> {
        let rows =
            |name| self.number(name).map(|count: Option<usize>| count.unwrap_or(ROWS_MAX).min(ROWS_MAX));
        let selection = LeaseSelection {
            lease: self.number("lease")?.map(LeaseId),
            lock_prefix: self.parameter("prefix").unwrap_or_default(),
            leases_max: rows("leases")?,
            locks_max: rows("locks")?,
        };
        let overview = self.shared.member.lease_overview(&self.v3_caller()?, selection).await?;
        let lease = |lease: api::LeaseSummary| {
            let keys: Value = lease.first_keys.iter().map(|key| STANDARD.encode(key)).collect();
            json!({ "id": lease.id.0.to_string(), "left": lease.ttl, "granted": lease.granted_ttl, "count": lease.key_count, "keys": keys })
        };
        let lock =
            |(name, clients): (Bytes, usize)| json!({ "name": STANDARD.encode(name), "clients": clients });
        Ok(json!({
            "leases": overview.leases.into_iter().map(lease).collect::<Value>(),
            "count": overview.lease_count,
            "isPartial": overview.is_partial,
            "locks": overview.locks.into_iter().map(lock).collect::<Value>(),
            "hasMoreLocks": overview.has_more_locks,
        }))
    }

    async fn user_overview(&self) -> Result<Value, RpcError> {
        let overview = self.shared.member.user_overview(&self.v3_caller()?).await?;
        let permission = |Permission { access, key, range_end }| {
            let access: &[&str] = match access {
                Access::Read => &["read"],
                Access::Write => &["write"],
                Access::ReadWrite => &["read", "write"],
            };
            json!({ "access": access, "key": STANDARD.encode(key), "end": STANDARD.encode(range_end) })
        };
        let role = |(name, granted): (String, Vec<_>)| json!({ "name": name, "permissions": granted.into_iter().map(permission).collect::<Value>() });
        Ok(json!({
            "users": overview.users.into_iter().map(|(name, roles)| json!({ "name": name, "roles": roles })).collect::<Value>(),
            "roles": overview.roles.into_iter().map(role).collect::<Value>(),
            "isPartial": overview.is_partial,
        }))
    }

    /// The parameter `path` names a node of v2, which is a directory if it ends with a slash. Otherwise `key` names a key of v3.
    fn access_target(&self) -> Result<AccessTarget, RpcError> {
        Ok(match self.text_parameter("path")? {
            Some(text) if text.ends_with('/') => AccessTarget::Directory(Path::clean(&text)),
            Some(text) => AccessTarget::File(Path::clean(&text)),
            None => AccessTarget::Key(self.parameter("key").unwrap_or_default()),
        })
    }

    async fn access_of_v3_users(&self) -> Result<Value, RpcError> {
        Ok(access_json(
            self.shared.member.access_of_v3_users(&self.v3_caller()?, self.access_target()?).await?,
        ))
    }

    async fn access_of_v2_users(&self) -> Result<Value, RpcError> {
        // Without the v2 API, this must not become a way to try its passwords.
        if !self.shared.member.v2_enabled() {
            return Err(api::ApiError::PermissionDenied.into());
        }
        let caller = basic_auth::identify_caller(self.request.headers(), self.connection);
        Ok(access_json(self.shared.member.access_of_v2_users(caller, self.access_target()?).await?))
    }
}

fn invalid_parameter(name: &str) -> RpcError {
    RpcError::new(Code::InvalidArgument, format!("kvorum: the parameter {name} is not valid"))
}

fn access_json(users: Vec<UserAccess>) -> Value {
    users
        .into_iter()
        .map(|one| json!({ "user": one.user, "read": one.may_read, "write": one.may_write }))
        .collect()
}
