//! What the audit log says about a call of v3. A request type cannot be served without saying that here.

use std::collections::BTreeSet;

use api::{ApiError, Caller, Code, Member};
use audit::{Entry, Verdict};
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{authpb, etcdserverpb as pb, health, kvorumpb, v3electionpb as election, v3lockpb as lock};

use crate::rpc::Rpc;
use crate::status::RpcError;

/// Names the call. `api` is `grpc` or `json`.
pub(crate) fn begin_call(rpc: Rpc, api: &'static str) {
    audit::with_current(|entry| {
        entry.origin_mut().api = api;
        entry.set_operation(rpc.service_and_method().1);
        if !is_read(rpc) {
            entry.require_line();
        }
        if rpc.is_blocking() {
            entry.mark_waits_after_write();
        }
    });
}

/// Whether a call needs no line, unless it is denied or its request asks for one. Monitoring repeats those that are not about keys.
fn is_read(rpc: Rpc) -> bool {
    use Rpc::{
        Alarm, AuthStatus, HealthCheck, History, KeyVersions, Leader, LeaseLeases, LeaseTimeToLive,
        MemberList, PrefixStats, Range, RangeStream, SiteList, Status, Txn, Usage,
    };
    rpc.is_long_lived_stream()
        || matches!(
            rpc,
            Range | RangeStream | Txn | Leader | PrefixStats | KeyVersions | LeaseTimeToLive | LeaseLeases
        )
        || matches!(rpc, Status | MemberList | Alarm | AuthStatus | HealthCheck | Usage | History | SiteList)
}

/// Records the answer. A call that was refused early has no user yet, whom `caller` then proves.
pub(crate) fn end_unary_call(error: Option<&RpcError>, member: &dyn Member, caller: impl FnOnce() -> Caller) {
    end_call(error);
    if error.is_some() && audit::with_current(|entry| entry.lacks_user()) == Some(true) {
        member.identify_caller(&caller());
    }
}

pub(crate) fn end_call(error: Option<&RpcError>) {
    audit::with_current(|entry| entry.answer(error.map_or(Verdict::Ok, verdict)));
}

/// In place of the parser's error, which may quote a value.
pub(crate) fn end_unreadable_call() {
    audit::with_current(|entry| entry.answer(Verdict::Failed("the request cannot be read".into())));
}

fn verdict(error: &RpcError) -> Verdict {
    use ApiError::{TimedOut, TimedOutConnectionLost, TimedOutLeaderFailed, Unsent};
    let text = error.text.clone();
    match (&error.kind, error.code) {
        (Some(kind), _) if kind.is_denial() => Verdict::Denied(text),
        // Locks and elections report timeouts without their code.
        (Some(TimedOut | TimedOutLeaderFailed | TimedOutConnectionLost | Unsent), _)
        | (_, Code::Unavailable) => Verdict::Unknown(text),
        (_, Code::Canceled | Code::DeadlineExceeded) => Verdict::Canceled,
        _ => Verdict::Failed(text),
    }
}

/// A request that can say what it is about.
pub(crate) trait Audited {
    fn describe(&self, entry: &mut Entry);

    /// Whether it reads a range that can have no key, as the gRPC proxy does twice a second.
    fn is_probe(&self) -> bool {
        false
    }

    /// Adds it to the record of the running call.
    fn record(&self) {
        audit::with_current(|entry| self.describe(entry));
    }
}

macro_rules! audited {
    (without_details: $($plain:ty),*; |$request:ident, $entry:ident| $($type:ty => $describe:expr,)*) => {
        $(impl Audited for $plain {
            fn describe(&self, _: &mut Entry) {}
        })*
        $(impl Audited for $type {
            fn describe(&self, $entry: &mut Entry) {
                let $request = self;
                $describe;
            }
        })*
    };
}

audited! {
    without_details: pb::LeaseLeasesRequest, pb::StatusRequest, pb::HashRequest, pb::HashKvRequest,
        pb::SnapshotRequest, pb::MemberListRequest, pb::AuthEnableRequest, pb::AuthDisableRequest, pb::AuthStatusRequest,
        pb::AuthUserListRequest, pb::AuthRoleListRequest, health::HealthCheckRequest, kvorumpb::UsageRequest,
        kvorumpb::HistoryRequest, kvorumpb::CompareMembersRequest, kvorumpb::LevelRaiseRequest, kvorumpb::SiteListRequest;
    |request, entry|
    pb::DeleteRangeRequest => entry.add_key(request.key.clone(), request.range_end.clone()),
    pb::PutRequest => {
        entry.add_key(request.key.clone(), Bytes::new());
        add_lease(entry, request.lease);
    },
    pb::TxnRequest => describe_txn(entry, request),
    pb::CompactionRequest => entry.add_number("compact_revision", request.revision),
    kvorumpb::KeyVersionsRequest => entry.add_key(request.key.clone(), Bytes::new()),
    kvorumpb::PrefixStatsRequest => add_prefix(entry, &request.prefix),

    pb::LeaseGrantRequest => entry.add_number("ttl", request.ttl),
    pb::LeaseRevokeRequest => add_lease(entry, request.id),
    pb::LeaseTimeToLiveRequest => add_lease(entry, request.id),

    pb::MoveLeaderRequest => {
        entry.mark_acts_without_write();
        entry.add_id("target_member", request.target_id);
    },
    kvorumpb::SitePromoteRequest => entry.add_text("site", &request.site),
    pb::AlarmRequest => if request.action() != pb::alarm_request::AlarmAction::Get {
        entry.require_line();
        entry.add_text("action", request.action().as_str_name());
        entry.add_text("alarm", request.alarm().as_str_name());
        entry.add_id("target_member", request.member_id);
    },
    pb::DowngradeRequest => {
        entry.add_text("action", request.action().as_str_name());
        entry.add_text("version", &request.version);
    },
    pb::MemberAddRequest => entry.add_texts("peer_urls", &request.peer_ur_ls),
    pb::MemberRemoveRequest => entry.add_id("target_member", request.id),
    pb::MemberPromoteRequest => entry.add_id("target_member", request.id),
    pb::MemberUpdateRequest => {
        entry.add_id("target_member", request.id);
        entry.add_texts("peer_urls", &request.peer_ur_ls);
    },

    pb::AuthenticateRequest => {
        entry.mark_login();
        entry.set_claimed_user(&request.name);
    },
    pb::AuthUserAddRequest => entry.add_text("target_user", &request.name),
    pb::AuthUserGetRequest => entry.add_text("target_user", &request.name),
    pb::AuthUserDeleteRequest => entry.add_text("target_user", &request.name),
    pb::AuthUserChangePasswordRequest => entry.add_text("target_user", &request.name),
    pb::AuthUserGrantRoleRequest => {
        entry.add_text("target_user", &request.user);
        entry.add_text("role", &request.role);
    },
    pb::AuthUserRevokeRoleRequest => {
        entry.add_text("target_user", &request.name);
        entry.add_text("role", &request.role);
    },
    pb::AuthRoleAddRequest => entry.add_text("role", &request.name),
    pb::AuthRoleGetRequest => entry.add_text("role", &request.role),
    pb::AuthRoleDeleteRequest => entry.add_text("role", &request.role),
    pb::AuthRoleGrantPermissionRequest => {
        entry.add_text("role", &request.name);
        request.perm.iter().for_each(|permission| add_permission(entry, permission));
    },
    pb::AuthRoleRevokePermissionRequest => {
        entry.add_text("role", &request.role);
        entry.add_key(request.key.clone(), request.range_end.clone());
    },

    lock::LockRequest => add_queue(entry, &request.name, request.lease),
    lock::UnlockRequest => entry.add_key(request.key.clone(), Bytes::new()),
    election::CampaignRequest => add_queue(entry, &request.name, request.lease),
    election::LeaderRequest => add_queue(entry, &request.name, 0),
    election::ProclaimRequest => request.leader.iter().for_each(|leader| entry.add_key(leader.key.clone(), Bytes::new())),
    election::ResignRequest => request.leader.iter().for_each(|leader| entry.add_key(leader.key.clone(), Bytes::new())),
}

impl Audited for pb::DefragmentRequest {
    fn describe(&self, entry: &mut Entry) {
        entry.mark_acts_without_write();
    }
}

impl Audited for pb::RangeRequest {
    fn describe(&self, entry: &mut Entry) {
        entry.add_key(self.key.clone(), self.range_end.clone());
    }

    fn is_probe(&self) -> bool {
        self.count_only && self.key == self.range_end && self.key != [0][..]
    }
}

/// Adds each range of the comparisons and of both branches once, and the leases of the puts.
fn describe_txn(entry: &mut Entry, txn: &pb::TxnRequest) {
    let (mut ranges, mut txns, none) = (Vec::new(), vec![txn], &Bytes::new());
    let mut leases = BTreeSet::new();
    while let Some(txn) = txns.pop() {
        ranges.extend(txn.compare.iter().map(|compare| (&compare.key, &compare.range_end)));
        for op in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
            match op {
                Op::RequestRange(range) => ranges.push((&range.key, &range.range_end)),
                Op::RequestPut(put) => {
                    ranges.push((&put.key, none));
                    leases.extend(Some(put.lease).filter(|lease| *lease != 0));
                }
                Op::RequestDeleteRange(delete) => ranges.push((&delete.key, &delete.range_end)),
                Op::RequestTxn(nested) => txns.push(nested),
            }
            if matches!(op, Op::RequestPut(_) | Op::RequestDeleteRange(_)) {
                entry.require_line();
            }
        }
    }
    match Vec::from_iter(leases)[..] {
        [lease] => add_lease(entry, lease),
        ref all => {
            entry.add_texts("leases", &all.iter().map(|lease| format!("{lease:x}")).collect::<Vec<_>>());
        }
    }
    ranges.sort_unstable();
    ranges.dedup();
    for (key, range_end) in ranges {
        entry.add_key(key.clone(), range_end.clone());
    }
}

fn add_lease(entry: &mut Entry, lease: i64) {
    if lease != 0 {
        entry.add_id("lease", lease.cast_unsigned());
    }
}

fn add_prefix(entry: &mut Entry, prefix: &[u8]) {
    let range = types::KeyRange::with_prefix(Bytes::copy_from_slice(prefix));
    entry.add_key(range.start.clone(), Bytes::copy_from_slice(range.wire_end()));
}

/// The keys of a lock or an election.
fn add_queue(entry: &mut Entry, name: &[u8], lease: i64) {
    add_prefix(entry, &[name, b"/"].concat());
    add_lease(entry, lease);
}

fn add_permission(entry: &mut Entry, permission: &authpb::Permission) {
    entry.add_text("permission", permission.perm_type().as_str_name());
    entry.add_key(permission.key.clone(), permission.range_end.clone());
}
