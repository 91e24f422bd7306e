//! Converts the refusals of consensus and of the state machine into the errors that clients get.

use api::Fault;
use command::{Effect, Refused};
use types::MemberRefusal;

use crate::auth::authenticator;

pub(crate) fn refused(why: consensus::QueueError) -> Fault {
    match why {
        consensus::QueueError::Busy => Fault::TooManyRequests,
        consensus::QueueError::Stopped => Fault::Stopped,
    }
}

pub(crate) fn done(result: Result<Effect, Refused>) -> Result<Effect, Fault> {
    result.map_err(|why| match why {
        Refused::KeyNotFound => Fault::KeyNotFound,
        Refused::LeaseNotFound => Fault::LeaseNotFound,
        Refused::Compacted => Fault::Compacted,
        Refused::FutureRevision => Fault::FutureRevision,
        Refused::NoSpace => Fault::NoSpace,
        Refused::LeaseExists => Fault::LeaseExists,
        Refused::LeaseTtlTooLarge => Fault::LeaseTtlTooLarge,
        Refused::TooManyLeases => Fault::TooManyLeases,
        Refused::Member(why) => refusal(why),
        Refused::Auth(why) => authenticator::refused(why),
    })
}

pub(crate) fn refusal(why: MemberRefusal) -> Fault {
    match why {
        MemberRefusal::Exists => Fault::MemberExists,
        MemberRefusal::Removed => Fault::MemberRemoved,
        MemberRefusal::UrlExists => Fault::PeerUrlExists,
        MemberRefusal::NotFound => Fault::MemberNotFound,
        MemberRefusal::NotLearner => Fault::MemberNotLearner,
        MemberRefusal::TooManyLearners => Fault::TooManyLearners,
        MemberRefusal::LastVoter => Fault::NotEnoughStarted,
    }
}

// Cannot happen: a command determines the type of its outcome. Still, it is an error and not a panic.
pub(crate) fn odd() -> Fault {
    Fault::Broken("kvorum: the outcome of the request has an unexpected type".to_owned())
}
