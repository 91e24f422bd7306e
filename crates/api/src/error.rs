//! Errors that clients see. Texts and codes are exactly etcd's, because its Go client maps errors by their text.

use std::fmt;

/// The gRPC status codes used by [`ApiError`], with their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The caller canceled the call.
    Canceled = 1,
    /// No other code fits.
    Unknown = 2,
    /// The request is invalid, regardless of the state.
    InvalidArgument = 3,
    /// The caller's deadline expired.
    DeadlineExceeded = 4,
    /// The requested object does not exist.
    NotFound = 5,
    /// The caller may not do this.
    PermissionDenied = 7,
    /// A limit was reached.
    ResourceExhausted = 8,
    /// The current state does not allow the operation.
    FailedPrecondition = 9,
    /// The revision is outside of the available history.
    OutOfRange = 11,
    /// This member does not support the operation.
    Unimplemented = 12,
    /// An internal error of the member.
    Internal = 13,
    /// Temporarily unavailable; the client can retry.
    Unavailable = 14,
    /// Data is damaged.
    DataLoss = 15,
    /// The caller is not authenticated.
    Unauthenticated = 16,
}

macro_rules! api_errors {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $text:literal;)*) => {
        /// Every error that a member can return to a client.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum ApiError {
            $($(#[$doc])* $name,)*
            /// The memory is too small for more keys, or for a response. [`Self::no_memory`] builds the text.
            NoMemory(Box<str>),
            /// The memory or the disk is too small to record a deletion. [`Self::deletion_too_large`] builds the text.
            DeletionTooLarge(Box<str>),
            /// After a membership change, a voter on another host would have to reach a peer URL on loopback.
            /// [`Self::loopback_peer_url`] builds the text.
            LoopbackPeerUrl(Box<str>),
            /// The member cannot confirm that its snapshot would have every acknowledged write. [`Self::stale_snapshot`] builds the text.
            StaleSnapshot(Box<str>),
            /// An internal error of this member, described by the text, which is logged and sent to the caller.
            Internal(String),
            /// Another error as locks and elections pass it on: with its text, but with the code [`Code::Unknown`].
            WithoutCode(Box<ApiError>),
        }

        impl ApiError {
            /// The gRPC status code.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                    Self::NoMemory(_) | Self::DeletionTooLarge(_) => Code::ResourceExhausted,
                    // After `Unavailable`, etcdctl would ask for the snapshot again without end.
                    Self::LoopbackPeerUrl(_) | Self::StaleSnapshot(_) => Code::FailedPrecondition,
                    Self::Internal(_) | Self::WithoutCode(_) => Code::Unknown,
                }
            }

            /// The error text as sent to the client.
            pub fn text(&self) -> &str {
                match self {
                    $(Self::$name => $text,)*
                    Self::NoMemory(text)
                    | Self::DeletionTooLarge(text)
                    | Self::LoopbackPeerUrl(text)
                    | Self::StaleSnapshot(text) => text,
                    Self::Internal(text) => text,
                    Self::WithoutCode(error) => error.text(),
                }
            }
        }
    };
}

api_errors! {
    /// The key in the request is empty.
    EmptyKey = InvalidArgument, "etcdserver: key is not provided";
    /// A put with `ignore_value` or `ignore_lease` for a missing key, or an empty operation in a transaction.
    KeyNotFound = InvalidArgument, "etcdserver: key not found";
    /// A put has both a value and `ignore_value`.
    ValueProvided = InvalidArgument, "etcdserver: value is provided";
    /// A put has both a lease and `ignore_lease`.
    LeaseProvided = InvalidArgument, "etcdserver: lease is provided";
    /// The transaction has more compares or operations than allowed.
    TooManyOps = InvalidArgument, "etcdserver: too many operations in txn request";
    /// One branch of a transaction writes the same key twice.
    DuplicateKey = InvalidArgument, "etcdserver: duplicate key given in txn request";
    /// The sort order or sort target is unknown.
    InvalidSortOption = InvalidArgument, "etcdserver: invalid sort option";
    /// The encoded request exceeds the size limit.
    RequestTooLarge = InvalidArgument, "etcdserver: request is too large";
    /// The revision has been compacted.
    Compacted = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    /// The revision has not been reached yet.
    FutureRevision = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    /// The database has reached its quota, or the disk is almost full.
    NoSpace = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    /// The lease of a put does not exist.
    LeaseNotFound = NotFound, "etcdserver: requested lease not found";
    /// A lease with the requested id exists already.
    LeaseExists = FailedPrecondition, "etcdserver: lease already exists";
    /// The TTL of a lease exceeds 9,000,000,000 seconds.
    LeaseTtlTooLarge = OutOfRange, "etcdserver: too large lease TTL";
    /// The maximum number of leases is reached. etcd has no such limit.
    TooManyLeases = ResourceExhausted, "kvorum: too many leases";
    /// The request was executed, but there is no memory for its response. It may have been a write, so the text must not
    /// sound as if it had been refused.
    Unsent = ResourceExhausted,
        "kvorum: the request was executed, but there is no memory for its large response; read less at once, or raise \
         --response-memory";
    /// There is no leader.
    NoLeader = Unavailable, "etcdserver: no leader";
    /// The leader changed while the request was in progress. A read can be retried.
    LeaderChanged = Unavailable, "etcdserver: leader changed";
    /// This member is shutting down.
    Stopped = Unavailable, "etcdserver: server stopped";
    /// The request timed out. It may have been executed, or may still be.
    TimedOut = Unavailable, "etcdserver: request timed out";
    /// As [`ApiError::TimedOut`], for a request that started shortly before the current leader was elected.
    TimedOutLeaderFailed = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    /// As [`ApiError::TimedOut`], while this member had no connection to a majority.
    TimedOutConnectionLost = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    /// The member has too many requests in progress; the client should retry later.
    TooManyRequests = Unknown, "etcdserver: too many requests";
    /// The data of the members differs; this member has stopped serving requests.
    Corrupt = DataLoss, "etcdserver: corrupt cluster";
    /// The peer URLs are invalid or missing.
    BadMemberUrls = InvalidArgument, "etcdserver: given member URLs are invalid";
    /// A member with this id exists already.
    MemberExists = FailedPrecondition, "etcdserver: member ID already exist";
    /// Another member has one of these peer URLs.
    PeerUrlExists = FailedPrecondition, "etcdserver: Peer URLs already exists";
    /// No member has this id.
    MemberNotFound = NotFound, "etcdserver: member not found";
    /// The member with this id was removed and cannot return. v3 uses the same error as for an unknown member.
    MemberRemoved = NotFound, "etcdserver: member not found";
    /// Only a learner can be promoted.
    MemberNotLearner = FailedPrecondition, "etcdserver: can only promote a learner member";
    /// The learner is still missing too much of the log.
    LearnerNotReady = FailedPrecondition,
        "etcdserver: can only promote a learner member which is in sync with leader";
    /// The maximum number of learners is reached.
    TooManyLearners = FailedPrecondition, "etcdserver: too many learner members in cluster";
    /// After the change there would be no majority of started members. etcd's own code for this error does not reach
    /// the client either.
    NotEnoughStarted = Unknown,
        "etcdserver: re-configuration failed due to not enough started members";
    /// After the change there would be no majority of reachable members.
    Unhealthy = Unavailable, "etcdserver: unhealthy cluster";
    /// Another membership change is in progress. In etcd, the second change times out.
    ChangePending = Unavailable, "kvorum: another membership change is in progress";
    /// Only the leader can execute the request.
    NotLeader = FailedPrecondition, "etcdserver: not leader";
    /// The new leader is not a voting member, or is unreachable.
    BadTransferee = FailedPrecondition, "etcdserver: bad leader transferee";
    /// The leader transfer did not finish in time. It may still succeed.
    TransferTimedOut = Unknown, "etcdserver: request timed out, leader transfer took too long";
    /// A range stream only supports the order of keys.
    StreamSorted = Unimplemented, "RangeStream does not support custom sort orders";
    /// A range stream does not support revision filters.
    StreamFiltered = Unimplemented, "RangeStream does not support revision filters";
    /// The version for a downgrade is malformed.
    BadVersion = InvalidArgument, "etcdserver: wrong downgrade target version format";
    /// A downgrade to this version is not possible.
    BadDowngrade = InvalidArgument, "etcdserver: invalid downgrade target version";
    /// No downgrade is in progress.
    NoDowngrade = FailedPrecondition, "etcdserver: no inflight downgrade job";
    /// The lease expired while its client waited for a lock.
    SessionExpired = Unknown, "mutex: session is expired";
    /// The caller does not lead the election, or its lease ended while it waited.
    NotElected = Unknown, "election: not leader";
    /// The election has no leader.
    NoElectedLeader = Unknown, "election: no leader";
    /// The member can no longer observe the election.
    ObserveClosed = Unknown, "election: observe closed early";
    /// A request to an election lacks the `leader` field.
    MissingLeaderKey = Unknown, "\"leader\" field must be provided";
    /// The user root does not exist. Without it, nobody could disable authentication again.
    RootUserMissing = FailedPrecondition, "etcdserver: root user does not exist";
    /// The user root does not have the role root.
    RootRoleMissing = FailedPrecondition, "etcdserver: root user does not have root role";
    /// A user with this name exists already.
    UserExists = FailedPrecondition, "etcdserver: user name already exists";
    /// The user name is empty, or authentication is enabled and the caller sent no credentials.
    UserEmpty = InvalidArgument, "etcdserver: user name is empty";
    /// The user does not exist.
    UserNotFound = FailedPrecondition, "etcdserver: user name not found";
    /// A role with this name exists already.
    RoleExists = FailedPrecondition, "etcdserver: role name already exists";
    /// The role does not exist.
    RoleNotFound = FailedPrecondition, "etcdserver: role name not found";
    /// The role name is empty.
    RoleEmpty = InvalidArgument, "etcdserver: role name is empty";
    /// The user does not exist, or the password is wrong.
    AuthFailed = InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password";
    /// A password was sent for a user without a password. etcd has no specific code for this error.
    NoPasswordUser = Unknown,
        "auth: authentication failed, password was given for no password user";
    /// The permission is missing in the request.
    PermissionNotGiven = InvalidArgument, "etcdserver: permission not given";
    /// The caller's roles do not allow the operation.
    PermissionDenied = PermissionDenied, "etcdserver: permission denied";
    /// The user does not have the role.
    RoleNotGranted = FailedPrecondition, "etcdserver: role is not granted to the user";
    /// The role does not have the permission.
    PermissionNotGranted = FailedPrecondition,
        "etcdserver: permission is not granted to the role";
    /// A token was requested while authentication is disabled.
    AuthNotEnabled = FailedPrecondition, "etcdserver: authentication is not enabled";
    /// The token is invalid or has expired.
    InvalidAuthToken = Unauthenticated, "etcdserver: invalid auth token";
    /// The change would remove the last user with full access, or the range of a permission is invalid.
    InvalidAuthManagement = InvalidArgument, "etcdserver: invalid auth management";
    /// Users or roles were changed after the token was issued.
    AuthOldRevision = InvalidArgument, "etcdserver: revision of auth store is old";
    /// This member cannot issue tokens: it has only the key that verifies them.
    VerifyOnly = Unknown, "auth: token signing attempted with verify-only key";
    /// bcrypt uses only the first 72 bytes of a password.
    PasswordTooLong = Unknown, "bcrypt: password length exceeds 72 bytes";
    /// Everybody could log in with an empty password. etcd accepts it.
    PasswordEmpty = InvalidArgument,
        "kvorum: the password is empty; set one, or add the user with --no-password if it logs in with a certificate";
    /// The maximum number of users or roles is reached. etcd has no such limit.
    TooManyUsers = ResourceExhausted, "kvorum: too many users or roles";
    /// This member does not support the call.
    Unserved = Unimplemented, "kvorum: not supported";
    /// This member is a learner, which only supports a few calls.
    LearnerUnsupported = FailedPrecondition, "etcdserver: rpc not supported for learner";
    /// A standby member has lost the active site.
    CutOff = Unavailable,
        "kvorum: this standby member has no leader, and has not executed the request; use another member";
    /// See [`crate::AuthApi::requires_v2_root`].
    V2RootRequired = PermissionDenied,
        "kvorum: permission denied: only v2 has users, so this call needs a root of v2; use `kvorumctl --user` with its correct password; \
         etcdctl cannot send a v2 password, and needs a client certificate with the common name of a root of v2; \
         --require-v2-root=false on the members admits everybody to this call, and so to all v2 data";
    /// See [`crate::AuthApi::waiting_for_auth`].
    AuthOff = Unavailable,
        "kvorum: authentication is off, so this member with --initial-root-password-file has not executed the request";
    /// The member does not know a simple token, and still fetches those of its peers.
    TokensPending = Unavailable,
        "kvorum: this member is still fetching the tokens of the other members, and has not executed the request";
    /// The member requires authentication, and was asked to turn it off.
    AuthRequired = FailedPrecondition,
        "kvorum: authentication cannot be disabled at a member with --initial-root-password-file; restart all members without \
         that setting first";
}

impl ApiError {
    /// A refusal for lack of memory. `details` continues the sentence, and begins with "for".
    pub fn no_memory(details: impl fmt::Display) -> Self {
        Self::NoMemory(format!("kvorum: not enough memory {details}").into())
    }

    /// The refusal of a deletion.
    pub fn deletion_too_large(details: impl fmt::Display) -> Self {
        Self::DeletionTooLarge(format!("kvorum: too many keys to delete at once: {details}").into())
    }

    /// The refusal of a membership change because of a peer URL on loopback.
    pub fn loopback_peer_url(details: impl fmt::Display) -> Self {
        Self::LoopbackPeerUrl(
            format!("kvorum: other hosts cannot reach a peer URL on loopback: {details}").into(),
        )
    }

    /// The refusal of a snapshot. `cause` continues the sentence after "because".
    pub fn stale_snapshot(cause: impl fmt::Display) -> Self {
        Self::StaleSnapshot(
            format!(
                "kvorum: this member may lack recent writes, because {cause}; save the snapshot from another member, or use \
                 `kvorumctl snapshot save --allow-stale` to save what this member has"
            )
            .into(),
        )
    }

    /// Whether `text` is that of [`Self::stale_snapshot`].
    pub fn is_stale_snapshot_text(text: &str) -> bool {
        text.starts_with("kvorum: this member may lack recent writes")
    }

    /// Whether the caller has not proven a user who may do this.
    pub fn is_denial(&self) -> bool {
        match self {
            Self::PermissionDenied
            | Self::InvalidAuthToken
            | Self::UserEmpty
            | Self::AuthFailed
            | Self::AuthOldRevision
            | Self::V2RootRequired => true,
            Self::WithoutCode(error) => error.is_denial(),
            _ => false,
        }
    }

    /// The HTTP status in the v2 API. With 507, the request has changed nothing.
    pub fn v2_status(&self, is_write: bool) -> u16 {
        match self {
            Self::RequestTooLarge | Self::PasswordEmpty | Self::PasswordTooLong => 400,
            // etcd's status for a change of users that is never allowed.
            Self::AuthRequired => 403,
            // etcd's status for a change that does not fit the current members. Its Go client shows the body.
            Self::LoopbackPeerUrl(_) => 409,
            // Clients try the next member after this status as after 500, but the Go client names it.
            Self::NoSpace | Self::TooManyLeases | Self::NoMemory(_) | Self::DeletionTooLarge(_) => 507,
            Self::Unsent if !is_write => 507,
            // etcd's status for every failure of a member. Its Go client reports it as "has no leader", and drops the body.
            _ => 500,
        }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl std::error::Error for ApiError {}

/// Why a member fails a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthError {
    /// The member knows no leader.
    NoLeader,
    /// The read of the check has failed.
    Read(ApiError),
    /// The member serves no clients, for this reason.
    NotServing(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_codes_and_statuses_are_stable() {
        for (error, text, code, status) in [
            (ApiError::no_memory("for x"), "kvorum: not enough memory for x", 8, 507),
            (ApiError::deletion_too_large("x"), "kvorum: too many keys to delete at once: x", 8, 507),
            (
                ApiError::loopback_peer_url("x"),
                "kvorum: other hosts cannot reach a peer URL on loopback: x",
                9,
                409,
            ),
            (
                ApiError::stale_snapshot("x"),
                "kvorum: this member may lack recent writes, because x; ",
                9,
                500,
            ),
            (ApiError::CutOff, "kvorum: this standby member has no leader", 14, 500),
            (ApiError::V2RootRequired, "kvorum: permission denied: only v2 has users", 7, 500),
            (ApiError::AuthOff, "kvorum: authentication is off", 14, 500),
            (ApiError::TokensPending, "kvorum: this member is still fetching the tokens", 14, 500),
            (ApiError::AuthRequired, "kvorum: authentication cannot be disabled", 9, 403),
            (ApiError::NoSpace, "etcdserver: mvcc: database space exceeded", 8, 507),
            (ApiError::Unsent, "kvorum: the request was executed", 8, 500),
            (ApiError::TooManyRequests, "etcdserver: too many requests", 2, 500),
            (ApiError::Internal("x: kvorum: not enough memory".to_owned()), "x: ", 2, 500),
        ] {
            assert!(error.text().starts_with(text), "{error}");
            assert_eq!((error.code() as u8, error.v2_status(true)), (code, status), "{error}");
            assert_eq!(
                ApiError::is_stale_snapshot_text(error.text()),
                matches!(error, ApiError::StaleSnapshot(_))
            );
            assert_eq!(error.is_denial(), error == ApiError::V2RootRequired);
        }
        assert_eq!(ApiError::Unsent.v2_status(false), 507);
    }
}
