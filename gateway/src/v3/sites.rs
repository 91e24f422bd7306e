//! The calls that list the sites, and promote one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::{Caller, Code, Member};
use proto::kvorumpb as pb;
use types::{MemberRecord, SiteName};

use crate::status::RpcError;
use crate::v3::convert::header_to_proto;
use crate::v3::unary::{read_consistency, require_voter};

pub(crate) async fn site_list(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::SiteListRequest,
) -> Result<pb::SiteListResponse, RpcError> {
    require_voter(member)?;
    let reply = member.sites(caller, read_consistency(!request.linearizable)).await?;
    let (survey, sites) = (&reply.body, &reply.body.sites);
    let text = |site: Option<&SiteName>| site.map_or_default(SiteName::to_string);
    let micros = |lag: Option<Duration>| lag.and_then(|lag| lag.as_micros().try_into().ok()).unwrap_or(-1);
    let member_to_proto = |member: &MemberRecord| pb::SiteMember {
        id: member.id.0,
        name: member.name.clone(),
        is_learner: member.learner,
        lag_micros: micros(survey.health.get(&member.id).and_then(|health| health.lag)),
        problem: survey.problem_of(member.id).unwrap_or_default(),
        ignores_site: survey.health.get(&member.id).is_some_and(|health| health.ignores_site),
        may_bootstrap: sites.members.get(&member.id).is_some_and(|site| site.may_bootstrap),
    };
    let site_to_proto = |site: Option<&SiteName>| {
        let mut members: Vec<_> = survey.members_of(site).into_iter().map(member_to_proto).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        pb::Site { name: text(site), lag_micros: micros(site.and_then(|site| survey.lag_of(site))), members }
    };
    let names: BTreeSet<_> = survey.members.iter().map(|member| sites.site_of(member.id)).collect();
    Ok(pb::SiteListResponse {
        header: Some(header_to_proto(reply.header)),
        active: text(sites.active.as_ref()),
        is_switching: survey.is_switching(),
        sites: names.into_iter().filter(|_| !sites.members.is_empty()).map(site_to_proto).collect(),
    })
}

pub(crate) async fn site_promote(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::SitePromoteRequest,
) -> Result<pb::SitePromoteResponse, RpcError> {
    require_voter(member)?;
    let site = SiteName::try_from(request.site)
        .map_err(|error| RpcError::new(Code::InvalidArgument, format!("kvorum: {error}")))?;
    match member.promote_site(caller, site, request.accept_fewer_failures).await? {
        Ok(header) => Ok(pb::SitePromoteResponse { header: Some(header_to_proto(header)) }),
        Err(refusal) => Err(RpcError::new(Code::FailedPrecondition, format!("kvorum: {refusal}"))),
    }
}
