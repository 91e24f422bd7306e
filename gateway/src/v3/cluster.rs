//! The v3 calls for cluster membership, leadership and alarms.

use std::sync::Arc;

use api::{AlarmAction, ApiError, Caller, Code, Consistency, Header, Member};
use proto::etcdserverpb as pb;
use types::{Alarm, AlarmKind, MemberId, MemberRecord, MemberUrl, parse_urls};

use crate::status::RpcError;
use crate::v3::convert;
use crate::v3::unary::{read_consistency, require_voter};

pub(crate) async fn member_list(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MemberListRequest,
) -> Result<pb::MemberListResponse, RpcError> {
    require_voter(member)?;
    let reply = member.members(caller, read_consistency(!request.linearizable)).await?;
    Ok(pb::MemberListResponse {
        header: header_without_revision(reply.header),
        members: members_to_proto(reply.body),
    })
}

pub(crate) async fn member_add(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MemberAddRequest,
) -> Result<pb::MemberAddResponse, RpcError> {
    require_voter(member)?;
    let urls = parse_urls(request.peer_ur_ls.iter().map(String::as_str));
    let reply =
        member.member_add(caller, urls.map_err(|_| ApiError::BadMemberUrls)?, request.is_learner).await?;
    Ok(pb::MemberAddResponse {
        header: header_without_revision(reply.header),
        member: Some(convert::member_to_proto(reply.body.member)),
        members: members_to_proto(reply.body.members),
    })
}

pub(crate) async fn member_remove(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MemberRemoveRequest,
) -> Result<pb::MemberRemoveResponse, RpcError> {
    require_voter(member)?;
    let reply = member.member_remove(caller, MemberId(request.id)).await?;
    Ok(pb::MemberRemoveResponse {
        header: header_without_revision(reply.header),
        members: members_to_proto(reply.body),
    })
}

pub(crate) async fn member_update(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MemberUpdateRequest,
) -> Result<pb::MemberUpdateResponse, RpcError> {
    require_voter(member)?;
    // Unlike those of a new member, these URLs are not sorted.
    let urls = request.peer_ur_ls.iter().map(|text| MemberUrl::parse(text));
    let urls: Vec<MemberUrl> = urls.collect::<Result<_, _>>().map_err(|_| ApiError::BadMemberUrls)?;
    if urls.is_empty() {
        return Err(ApiError::BadMemberUrls.into());
    }
    let reply = member.member_update(caller, MemberId(request.id), urls).await?;
    Ok(pb::MemberUpdateResponse {
        header: header_without_revision(reply.header),
        members: members_to_proto(reply.body),
    })
}

pub(crate) async fn member_promote(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MemberPromoteRequest,
) -> Result<pb::MemberPromoteResponse, RpcError> {
    require_voter(member)?;
    let id = MemberId(request.id);
    let reply = member.member_promote(caller, id).await;
    if matches!(reply, Err(ApiError::MemberNotLearner))
        && member
            .sites(caller, Consistency::Serializable)
            .await
            .is_ok_and(|survey| survey.body.sites.is_standby(id))
    {
        let text = "kvorum: a member of a standby site gets its vote only with `kvorumctl site promote`";
        return Err(RpcError::new(Code::FailedPrecondition, text));
    }
    let reply = reply?;
    Ok(pb::MemberPromoteResponse {
        header: header_without_revision(reply.header),
        members: members_to_proto(reply.body),
    })
}

pub(crate) async fn move_leader(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, RpcError> {
    require_voter(member)?;
    member.move_leader(caller, MemberId(request.target_id)).await?;
    // This response has no header in any version of etcd.
    Ok(pb::MoveLeaderResponse::default())
}

pub(crate) async fn alarm(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::AlarmRequest,
) -> Result<pb::AlarmResponse, RpcError> {
    use pb::alarm_request::AlarmAction as Wire;
    require_voter(member)?;
    let kind = parse_alarm_kind(request.alarm)?;
    let one = |kind| Alarm { member: MemberId(request.member_id), kind };
    let action = match (Wire::try_from(request.action), kind) {
        (Ok(Wire::Get), kind) => AlarmAction::Get(kind),
        (Ok(Wire::Activate), Some(kind)) => AlarmAction::Raise(one(kind)),
        (Ok(Wire::Deactivate), Some(kind)) => AlarmAction::Lower(one(kind)),
        (Err(_), _) => return Err(unknown_value_error("alarm")),
        (Ok(Wire::Activate | Wire::Deactivate), None) => {
            // Every alarm has a kind, so nothing changes. The read refuses a caller without a valid token.
            let header = convert::header_to_proto(member.alarm(caller, AlarmAction::Get(None)).await?.header);
            return Ok(pb::AlarmResponse { header: Some(header), alarms: Vec::new() });
        }
    };
    let reply = member.alarm(caller, action).await?;
    let alarms = reply.body.into_iter().map(alarm_to_proto).collect();
    Ok(pb::AlarmResponse { header: Some(convert::header_to_proto(reply.header)), alarms })
}

fn parse_alarm_kind(number: i32) -> Result<Option<AlarmKind>, RpcError> {
    match pb::AlarmType::try_from(number) {
        Ok(pb::AlarmType::None) => Ok(None),
        Ok(pb::AlarmType::Nospace) => Ok(Some(AlarmKind::NoSpace)),
        Ok(pb::AlarmType::Corrupt) => Ok(Some(AlarmKind::Corrupt)),
        Err(_) => Err(unknown_value_error("alarm")),
    }
}

fn alarm_to_proto(alarm: Alarm) -> pb::AlarmMember {
    let kind = match alarm.kind {
        AlarmKind::NoSpace => pb::AlarmType::Nospace,
        AlarmKind::Corrupt => pb::AlarmType::Corrupt,
    };
    pb::AlarmMember { member_id: alarm.member.0, alarm: kind.into() }
}

fn unknown_value_error(what: &str) -> RpcError {
    RpcError::new(Code::InvalidArgument, format!("kvorum: unknown {what}"))
}

/// Responses of the Cluster service have no revision in their headers.
#[allow(clippy::unnecessary_wraps, reason = "messages have their header in an Option")]
fn header_without_revision(header: Header) -> Option<pb::ResponseHeader> {
    Some(convert::header_to_proto(Header { revision: types::Revision::default(), ..header }))
}

fn members_to_proto(members: Vec<MemberRecord>) -> Vec<pb::Member> {
    members.into_iter().map(convert::member_to_proto).collect()
}
