//! Converts the refusals of consensus and of the state machine into the errors that clients get.

use api::ApiError;
use command::{CommandError, Effect};
use types::MembershipError;

use crate::auth::authenticator;

pub(crate) fn map_queue_error(why: raft_node::QueueError) -> ApiError {
    match why {
        raft_node::QueueError::Busy => ApiError::TooManyRequests,
        raft_node::QueueError::Stopped => ApiError::Stopped,
    }
}

pub(crate) fn map_command_error(result: Result<Effect, CommandError>) -> Result<Effect, ApiError> {
    result.map_err(|why| match why {
        CommandError::KeyNotFound => ApiError::KeyNotFound,
        CommandError::LeaseNotFound => ApiError::LeaseNotFound,
        CommandError::Compacted => ApiError::Compacted,
        CommandError::FutureRevision => ApiError::FutureRevision,
        CommandError::NoSpace => ApiError::NoSpace,
        CommandError::LeaseExists => ApiError::LeaseExists,
        CommandError::LeaseTtlTooLarge => ApiError::LeaseTtlTooLarge,
        CommandError::TooManyLeases => ApiError::TooManyLeases,
        CommandError::Member(why) => map_membership_error(why),
        CommandError::Auth(why) => authenticator::auth_error(why),
    })
}

pub(crate) fn map_membership_error(why: MembershipError) -> ApiError {
    match why {
        MembershipError::Exists => ApiError::MemberExists,
        MembershipError::Removed => ApiError::MemberRemoved,
        MembershipError::UrlExists => ApiError::PeerUrlExists,
        MembershipError::NotFound => ApiError::MemberNotFound,
        MembershipError::NotLearner => ApiError::MemberNotLearner,
        MembershipError::TooManyLearners => ApiError::TooManyLearners,
        MembershipError::LastVoter => ApiError::NotEnoughStarted,
    }
}

// Cannot happen: a command determines the type of its outcome. Still, it is an error and not a panic.
pub(crate) fn unexpected_outcome() -> ApiError {
    ApiError::Internal("kvorum: the outcome of the request has an unexpected type".to_owned())
}
