//! The shared data types of Kvorum: keys, ranges, revisions, ids, requests to both keyspaces and their responses.
//!
//! This crate has no logic except validation, and sums that members and clients must compute alike. The gateway parses and
//! validates requests, so that all other crates can rely on well-formed values.

mod auth;
mod condition;
mod event;
mod history;
mod id;
mod key;
mod kv;
mod lease;
mod level;
mod limits;
mod member;
mod password_file;
mod prefix_stats;
mod revision;
mod revision_clock;
mod secret;
mod site;
mod url;
pub mod v2;
pub mod v2_access;
mod v2_sizes;
pub mod v2auth;
mod watch;

pub use auth::{
    Access, AuthChange, AuthOpError, AuthOutcome, Author, Identity, Permission, ROOT, V2_ANONYMOUS_ROLE,
};
pub use condition::{MemberCondition, MemberState, NextStep};
pub use event::{Event, EventKind, KeyVersions};
pub use history::{ClusterHistory, HISTORY_LEVEL, HISTORY_ROW, HistoryId, HistoryState, RecoveryRecord};
pub use id::{ClusterId, LeaseId, MemberId};
pub use key::{Key, KeyRange, RangeEnd};
pub use kv::{
    Compare, CompareResult, CompareTarget, DeleteRange, DeleteReply, KeyValue, OpReply, Put, PutReply,
    RangeQuery, RangeReply, RevisionBounds, SortOrder, SortTarget, TXN_DEPTH_MAX, Txn, TxnOp, TxnReply,
    TxnResponse,
};
pub use lease::LeaseChange;
pub use level::{
    FIRST_LEVEL, LEVEL, LEVEL_ROW, LOGOUT_LEVEL, PREVIOUS_LEVEL, REVISION_CLOCK_LEVEL, SERVING_LEVEL_MIN,
    SNAPSHOT_STORAGE_VERSION, V2_AUTHOR_LEVEL,
};
pub use limits::{Limits, QUOTA_FULL_PERCENT, QUOTA_ROOM_PERCENT};
pub use member::{Alarm, AlarmKind, DEFAULT_MEMBER_NAME, MemberRecord, MembershipError};
pub use password_file::{PasswordFileError, PasswordLine};
pub use prefix_stats::{KeyGroup, KeyGroups, KeyStats, PrefixStatsPage, PrefixStatsQuery};
pub use revision::{FORCED_TERMS, Index, Revision, Term};
pub use revision_clock::{ClockError, REVISION_BUMP_DEFAULT, RevisionClock};
pub use secret::{PASSWORD_BYTES_MAX, Secret};
pub use site::{MemberHealth, MemberSite, SiteName, SiteNameError, SiteSurvey, Sites};
pub use url::{MemberUrl, Scheme, UrlError, parse_urls};
pub use v2_sizes::{V2Size, V2Sizes, V2SizesQuery};
pub use watch::{SharedEvent, WatchId, WatchSpec};
