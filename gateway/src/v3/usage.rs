//! The call that returns the heaviest clients and prefixes of this member.
//!
//! INVARIANT: if v3 requires authentication, only its root gets an answer. If only v2 does, only a root of v2 does,
//! or with `--require-v2-root=false`, everybody gets one without the users and prefixes of v2.

use std::sync::Arc;
use std::time::Duration;

use admission::{ClientIdentity, Request, Usage};
use api::{ApiError, Caller, Member, V2Caller};
use bytes::Bytes;
use proto::kvorumpb::{self as pb, client_usage::Kind};
use types::Secret;
use types::v2auth::Access;

use crate::status::RpcError;
use crate::v3::convert;

/// The length of each list. The response is small, so that it does not wait behind the load that it explains.
const ROWS_MAX: usize = 10;

pub(crate) async fn usage(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::UsageRequest,
) -> Result<pb::UsageResponse, RpcError> {
    // Root was only checked if authentication was enabled before and after.
    let is_checked = || member.auth_enabled() || member.requires_v2_root();
    let (was_checked, call) = (is_checked(), Request::current().ok_or(ApiError::Unserved)?);
    let is_v2_root = !member.auth_enabled() && may_read_v2_usage(member.as_ref(), request, &call).await?;
    if !is_v2_root || member.auth_enabled() {
        member.require_root(caller).await?;
    }
    if member.waiting_for_auth().is_some() {
        return Err(ApiError::AuthOff.into());
    }
    let shows_v2 = is_v2_root || was_checked && is_checked();
    let heaviest = call.scheduler().top_usage(usize::MAX);
    let clients =
        heaviest.clients.iter().filter(|(who, _)| shows_v2 || !matches!(who, ClientIdentity::V2User(_)));
    let prefixes = heaviest.prefixes.iter().filter(|(prefix, _)| shows_v2 || !prefix.is_v2());
    let prefixes = prefixes.map(|(prefix, usage)| pb::PrefixUsage {
        prefix: Bytes::copy_from_slice(prefix.as_bytes()),
        v2: prefix.is_v2(),
        usage: Some(usage_to_proto(usage)),
    });
    Ok(pb::UsageResponse {
        header: Some(convert::header_to_proto(member.header())),
        period_micros: saturating_micros(heaviest.period),
        clients: clients.map(client_to_proto).take(ROWS_MAX).collect(),
        prefixes: prefixes.take(ROWS_MAX).collect(),
        v2_hidden: !shows_v2 && member.v2_enabled(),
    })
}

async fn may_read_v2_usage(
    member: &dyn Member,
    request: pb::UsageRequest,
    call: &Request,
) -> Result<bool, ApiError> {
    let Some(auth) = member.v2_auth().filter(|auth| auth.is_enabled()) else { return Ok(true) };
    let name = String::from_utf8(request.v2_user.into()).ok();
    // Without the v2 API, this call must not become a way to try its passwords.
    let Some(name) = name.filter(|name| !name.is_empty() && member.v2_enabled()) else { return Ok(false) };
    let password = Secret::new(&request.v2_password[..]);
    auth.permits(V2Caller::Password { name, password, address: call.client_address() }, Access::Root).await
}

fn client_to_proto((client, usage): &(ClientIdentity, Usage)) -> pb::ClientUsage {
    let (kind, name) = match client {
        ClientIdentity::User(name) => (Kind::User, name.to_string()),
        ClientIdentity::V2User(name) => (Kind::V2User, name.to_string()),
        ClientIdentity::Address(address) => (Kind::Address, address.to_string()),
        other @ ClientIdentity::Local => (Kind::Local, other.to_string()),
    };
    pb::ClientUsage { kind: kind.into(), name, usage: Some(usage_to_proto(usage)) }
}

fn usage_to_proto(usage: &Usage) -> pb::Usage {
    pb::Usage {
        requests: usage.requests,
        received_bytes: usage.received_bytes,
        sent_bytes: usage.sent_bytes,
        read_micros: saturating_micros(usage.read_time),
        wait_micros: saturating_micros(usage.wait_time),
        weight: u64::try_from(usage.weight()).unwrap_or(u64::MAX),
    }
}

fn saturating_micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
