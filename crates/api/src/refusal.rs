//! The refusals that have no variant in [`ApiError`], with their texts, gRPC codes and v2 statuses.
//!
//! That enum is exhaustive, so it carries them as the text of [`ApiError::Broken`].
//!
//! INVARIANT: only this file converts between a kind and its text. No text of the table begins with another one.

use std::fmt;

use crate::{ApiError, Code};

/// etcd's status for every failure of a member. Its Go client reports it as "has no leader", and drops the body.
const INTERNAL_SERVER_ERROR: u16 = 500;
/// Clients try the next member after this status too, but the Go client names it.
const INSUFFICIENT_STORAGE: u16 = 507;
/// etcd's status for a change of users that is never allowed.
const FORBIDDEN: u16 = 403;
/// etcd's status for a change that does not fit the current members. Its Go client shows the body.
const CONFLICT: u16 = 409;

macro_rules! refusal_kinds {
    ($($(#[$doc:meta])* $name:ident = $code:ident, $status:ident, $text:expr;)*) => {
        /// Why a member has not executed a request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum RefusalKind {
            $($(#[$doc])* $name,)*
        }

        impl RefusalKind {
            const ALL: &[Self] = &[$(Self::$name),*];

            pub(crate) fn code(self) -> Code {
                match self { $(Self::$name => Code::$code,)* }
            }

            fn v2_status(self) -> u16 {
                match self { $(Self::$name => $status,)* }
            }

            fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

refusal_kinds! {
    /// The memory is too small for more keys, or for a response.
    NoMemory = ResourceExhausted, INSUFFICIENT_STORAGE, "kvorum: not enough memory";
    /// The memory or the disk is too small to record a deletion.
    DeletionTooLarge = ResourceExhausted, INSUFFICIENT_STORAGE, "kvorum: too many keys to delete at once:";
    /// A standby member has lost the active site.
    CutOff = Unavailable, INTERNAL_SERVER_ERROR, ApiError::CUT_OFF;
    /// See [`crate::Member::requires_v2_root`].
    V2RootRequired = PermissionDenied, INTERNAL_SERVER_ERROR,
        "kvorum: permission denied: only v2 has users, so this call needs a root of v2; use `kvorumctl --user` with its correct password; \
         etcdctl cannot send a v2 password, and needs a client certificate with the common name of a root of v2; \
         --require-v2-root=false on the members admits everybody to this call, and so to all v2 data";
    /// See [`crate::Member::waiting_for_auth`].
    AuthOff = Unavailable, INTERNAL_SERVER_ERROR,
        "kvorum: authentication is off, so this member with --initial-root-password-file has not executed the request";
    /// The member does not know a simple token, and still fetches those of its peers.
    TokensPending = Unavailable, INTERNAL_SERVER_ERROR,
        "kvorum: this member is still fetching the tokens of the other members, and has not executed the request";
    /// The member requires authentication, and was asked to turn it off.
    AuthRequired = FailedPrecondition, FORBIDDEN,
        "kvorum: authentication cannot be disabled at a member with --initial-root-password-file; restart all members without \
         that setting first";
    /// After a membership change, a voter on another host would have to reach a peer URL on loopback.
    LoopbackPeerUrl = FailedPrecondition, CONFLICT, "kvorum: other hosts cannot reach a peer URL on loopback:";
}

impl RefusalKind {
    /// The error of this kind, whose text continues with a space and the `details`.
    pub fn error(self, details: impl fmt::Display) -> ApiError {
        ApiError::Broken(format!("{} {details}", self.text()))
    }

    /// The error of this kind.
    pub fn without_details(self) -> ApiError {
        ApiError::Broken(self.text().to_owned())
    }

    /// The kind of `error`, if it is a refusal.
    pub fn of(error: &ApiError) -> Option<Self> {
        let ApiError::Broken(text) = error else { return None };
        Self::ALL.iter().copied().find(|kind| text.starts_with(kind.text()))
    }
}

impl ApiError {
    /// The HTTP status in the v2 API. With 507, the request has changed nothing.
    pub fn v2_status(&self, is_write: bool) -> u16 {
        match self {
            Self::RequestTooLarge | Self::PasswordEmpty | Self::PasswordTooLong => 400,
            Self::NoSpace | Self::TooManyLeases => INSUFFICIENT_STORAGE,
            Self::Unsent if !is_write => INSUFFICIENT_STORAGE,
            _ => RefusalKind::of(self).map_or(INTERNAL_SERVER_ERROR, RefusalKind::v2_status),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn each_kind_survives_the_round_trip() {
        for &kind in RefusalKind::ALL {
            for error in [kind.without_details(), kind.error("of 3 MiB")] {
                assert_eq!(RefusalKind::of(&error), Some(kind));
                assert_eq!(error.is_denial(), kind == RefusalKind::V2RootRequired);
            }
        }
    }

    #[test]
    fn texts_codes_and_statuses_are_stable() {
        for (error, text, code, status) in [
            (RefusalKind::NoMemory.error("for x"), "kvorum: not enough memory for x", 8, 507),
            (RefusalKind::DeletionTooLarge.error("x"), "kvorum: too many keys to delete at once: x", 8, 507),
            (ApiError::cut_off(), "kvorum: this standby member has no leader", 14, 500),
            (ApiError::v2_root_required(), "kvorum: permission denied: only v2 has users", 7, 500),
            (ApiError::NoSpace, "etcdserver: mvcc: database space exceeded", 8, 507),
            (ApiError::Unsent, "kvorum: the request was executed", 8, 500),
            (ApiError::TooManyRequests, "etcdserver: too many requests", 2, 500),
            (ApiError::Broken("x: kvorum: not enough memory".to_owned()), "x: ", 2, 500),
        ] {
            assert!(error.text().starts_with(text), "{error}");
            assert_eq!((error.code() as u8, error.v2_status(true)), (code, status), "{error}");
        }
        assert_eq!(ApiError::Unsent.v2_status(false), 507);
    }
}
