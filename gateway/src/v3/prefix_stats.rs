//! The call that returns the sizes of the keys below a prefix.

use std::sync::Arc;

use api::{Caller, Consistency, Member};
use proto::kvorumpb as pb;
use types::{KeyStats, PrefixStatsQuery, Revision};

use crate::status::RpcError;
use crate::v3::convert;
use crate::v3::unary::{read_consistency, require_voter};

pub(crate) async fn prefix_stats(
    member: &Arc<dyn Member>,
    caller: &Caller,
    request: pb::PrefixStatsRequest,
) -> Result<pb::PrefixStatsResponse, RpcError> {
    let consistency = read_consistency(request.serializable);
    if consistency == Consistency::Linearizable {
        require_voter(member)?;
    }
    let query = PrefixStatsQuery {
        prefix: request.prefix,
        separator: if request.separator.is_empty() { "/".into() } else { request.separator },
        depth: usize::try_from(request.depth).unwrap_or(usize::MAX),
        limit: usize::try_from(request.limit).unwrap_or(usize::MAX),
        at: u64::try_from(request.revision).ok().filter(|at| *at > 0).map(Revision),
        continuation: request.continuation,
    };
    let reply = member.prefix_stats(caller, query, consistency).await?;
    let (groups, omitted) = reply.body.groups.finish();
    let groups = groups.into_iter().map(|group| pb::KeyGroup {
        name: group.name,
        is_key: group.is_key,
        stats: Some(stats_to_proto(&group.stats)),
    });
    Ok(pb::PrefixStatsResponse {
        header: Some(convert::header_to_proto(reply.header)),
        revision: reply.body.at.to_wire(),
        groups: groups.collect(),
        omitted: Some(stats_to_proto(&omitted)),
        continuation: reply.body.continuation,
    })
}

fn stats_to_proto(stats: &KeyStats) -> pb::KeyStats {
    let KeyStats { keys, key_bytes, value_bytes, versions, leased, newest_revision, history_bytes, .. } =
        *stats;
    pb::KeyStats { keys, key_bytes, value_bytes, versions, leased, newest_revision, history_bytes }
}
