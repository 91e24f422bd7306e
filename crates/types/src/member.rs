//! The members of a cluster as shown to clients, and alarms.

use std::fmt;

use crate::MemberId;

/// The name of a member that starts without `--name`, as in etcd.
pub const DEFAULT_MEMBER_NAME: &str = "default";

/// A member in the member list.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct MemberRecord {
    /// Derived from the peer URLs and the cluster token.
    pub id: MemberId,
    /// The name; empty until the member has started for the first time.
    pub name: String,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// The URLs for clients; empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner: it receives the log but does not vote.
    pub learner: bool,
}

impl MemberRecord {
    /// Whether the member has ever started. It publishes its name at the first start.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// Why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipError {
    /// A member with this id exists already.
    Exists,
    /// The member with this id was removed and cannot return.
    Removed,
    /// Another member has one of these peer URLs.
    UrlExists,
    /// No member has this id.
    NotFound,
    /// Only a learner can be promoted.
    NotLearner,
    /// The maximum number of learners is reached.
    TooManyLearners,
    /// The member is the last voting member.
    LastVoter,
}

/// The kind of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// A member's database exceeds its quota.
    NoSpace,
    /// A member's data differs from that of the others.
    Corrupt,
}

/// A problem of a member, known to the whole cluster until the alarm is disarmed.
///
/// Its `Display` format is that of etcd's member status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Alarm {
    /// The affected member. Clients can also raise an alarm for id 0, which is no member.
    pub member: MemberId,
    /// The kind of alarm.
    pub kind: AlarmKind,
}

impl fmt::Display for AlarmKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        })
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.member != MemberId::default() {
            write!(f, "memberID:{} ", self.member.0)?;
        }
        write!(f, "alarm:{} ", self.kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_shown_as_in_the_status_of_etcd() {
        let check = |member, kind, expect| {
            assert_eq!(Alarm { member: MemberId(member), kind }.to_string(), expect);
        };
        check(123, AlarmKind::NoSpace, "memberID:123 alarm:NOSPACE ");
        check(0, AlarmKind::Corrupt, "alarm:CORRUPT ");
    }
}
