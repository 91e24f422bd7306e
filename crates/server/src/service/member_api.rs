//! The interface to the gateway. One list of calls implements [`api::Member`] twice: for [`Member`], which executes them
//! as [`ANONYMOUS`], and for [`AuthenticatedMember`], which executes them as its caller.

use std::sync::Arc;
use std::time::Duration;

use api::{
    AddedMember, AlarmAction, ApiError, AppendRates, AuthReply, AuthRequest, Caller, ClusterEvent, Compact,
    Consistency, Downgrade, GrantedLease, Header, KvHash, LeaseStatus, MemberVersionReport, RaftStats,
    RangeStream, Reply, SnapshotStream, StageLatencies, Stats, Status, V2Auth, V2Reply, V2Ttl, V2Watcher,
    WatchStream,
};
use async_trait::async_trait;
use members::Change;
use types::{
    Alarm, DeleteRange, DeleteReply, HistoryId, LeaseId, Limits, MemberId, MemberRecord, MemberUrl,
    PrefixStatsPage, PrefixStatsQuery, Put, PutReply, RangeQuery, RangeReply, Revision, SiteName, SiteSurvey,
    Txn, TxnReply, v2,
};

use crate::auth::authenticator::ANONYMOUS;
use crate::member::Member;
use crate::service::member_reports;

/// A member on behalf of a caller.
struct AuthenticatedMember {
    member: Arc<Member>,
    caller: Caller,
}

/// What is checked before a call is executed, while authentication is enabled.
#[derive(Clone, Copy)]
enum RequiredAuth {
    /// The caller must have the role root.
    Root,
    /// The caller must be a user. A direct call of [`Member`] is not checked: the public HTTP endpoints make it.
    User,
    /// No permission: the handler gets the caller, and checks its permissions.
    InHandler,
}

impl Member {
    fn authorize_anonymous_call(&self, check: RequiredAuth) -> Result<(), ApiError> {
        match check {
            RequiredAuth::Root => self.node.require_root(&ANONYMOUS).map(drop),
            RequiredAuth::User => Ok(()),
            RequiredAuth::InHandler => self.node.check_required_v3_auth(),
        }
    }
}

impl AuthenticatedMember {
    async fn authorize_call(&self, check: RequiredAuth) -> Result<(), ApiError> {
        self.member.wait_for_caller_token(&self.caller).await;
        match check {
            RequiredAuth::Root => self.member.node.require_root(&self.caller).map(drop),
            RequiredAuth::User => self.member.node.require_user(&self.caller).map(drop),
            RequiredAuth::InHandler => self.member.node.check_required_v3_auth(),
        }
    }
}

/// Implements the listed calls for both types. A `checked` call names its [`RequiredAuth`], and its handler is given the member
/// and the caller. The others are the same for every caller.
macro_rules! implement_calls {
    (
        checked |$member:ident, $caller:ident| {
            $($check:ident $call:ident($($arg:ident: $type:ty),*) -> $reply:ty = $handler:expr;)*
        }
        unchecked { $(async fn $async:ident($($a_arg:ident: $a_type:ty),*) -> $a_reply:ty = $a_handler:expr;)* }
        unchecked { $(fn $sync:ident($($s_arg:ident: $s_type:ty),*) -> $s_reply:ty = $s_handler:expr;)* }
    ) => {
        #[async_trait]
        impl api::Member for Member {
            fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn api::Member> {
                Arc::new(AuthenticatedMember { member: self, caller })
            }

            fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
                Ok(Box::new(self.open_watch_stream(ANONYMOUS.clone(), requires_leader)?))
            }

            async fn require_root(&self) -> Result<(), ApiError> {
                self.require_root_of_either_api(&ANONYMOUS).await
            }

            $(async fn $call(&self, $($arg: $type),*) -> Result<$reply, ApiError> {
                self.authorize_anonymous_call(RequiredAuth::$check)?;
                #[allow(unused_variables, reason = "not every handler needs the caller")]
                let ($member, $caller) = (self, &ANONYMOUS);
                $handler
            })*

            $(async fn $async(&self, $($a_arg: $a_type),*) -> $a_reply {
                let $member = self;
                $a_handler
            })*

            $(fn $sync(&self, $($s_arg: $s_type),*) -> $s_reply {
                let $member = self;
                $s_handler
            })*
        }

        #[async_trait]
        impl api::Member for AuthenticatedMember {
            fn for_caller(self: Arc<Self>, caller: Caller) -> Arc<dyn api::Member> {
                Arc::clone(&self.member).for_caller(caller)
            }

            fn watch(&self, requires_leader: bool) -> Result<Box<dyn WatchStream>, ApiError> {
                Ok(Box::new(self.member.open_watch_stream(self.caller.clone(), requires_leader)?))
            }

            async fn require_root(&self) -> Result<(), ApiError> {
                self.wait_for_token().await;
                self.member.require_root_of_either_api(&self.caller).await
            }

            async fn wait_for_token(&self) {
                self.member.wait_for_caller_token(&self.caller).await;
            }

            $(async fn $call(&self, $($arg: $type),*) -> Result<$reply, ApiError> {
                self.authorize_call(RequiredAuth::$check).await?;
                #[allow(unused_variables, reason = "not every handler needs the caller")]
                let ($member, $caller) = (&*self.member, &self.caller);
                $handler
            })*

            $(async fn $async(&self, $($a_arg: $a_type),*) -> $a_reply {
                let $member = &*self.member;
                $a_handler
            })*

            $(fn $sync(&self, $($s_arg: $s_type),*) -> $s_reply {
                let $member = &*self.member;
                $s_handler
            })*
        }
    };
}

implement_calls! {
    checked |member, caller| {
        InHandler range(query: RangeQuery, consistency: Consistency) -> Reply<RangeReply> =
            member.handle_range(caller, query, consistency).await;
        InHandler range_stream(query: RangeQuery, consistency: Consistency) -> Box<dyn RangeStream> =
            member.handle_range_stream(caller, query, consistency).await;
        InHandler prefix_stats(query: PrefixStatsQuery, consistency: Consistency) -> Reply<PrefixStatsPage> =
            member.handle_prefix_stats(caller, query, consistency).await;
        InHandler put(put: Put) -> Reply<PutReply> = member.handle_put(caller, put).await;
        InHandler delete_range(delete: DeleteRange) -> Reply<DeleteReply> =
            member.handle_delete_range(caller, delete).await;
        InHandler txn(txn: Txn, serializable_reads: bool) -> Reply<TxnReply> =
            member.handle_txn(caller, txn, serializable_reads).await;
        InHandler compact(compact: Compact) -> Reply<()> = member.handle_compact(caller, compact).await;

        InHandler lease_grant(id: LeaseId, ttl: i64) -> Reply<GrantedLease> =
            member.grant_lease(caller, id, ttl).await;
        InHandler lease_revoke(id: LeaseId) -> Reply<()> = member.revoke_lease(caller, id).await;
        InHandler lease_keep_alive(ids: Vec<LeaseId>) -> Reply<Vec<Option<i64>>> =
            member.keep_alive(caller, &ids).await;
        InHandler lease_time_to_live(id: LeaseId, keys: bool) -> Reply<LeaseStatus> =
            member.time_to_live(caller, id, keys).await;
        InHandler leases() -> Reply<Vec<LeaseId>> = member.list_leases(caller).await;

        InHandler auth(request: AuthRequest) -> Reply<AuthReply> = member.handle_auth(caller, request).await;
        InHandler auth_with_hash(request: AuthRequest, hash: String) -> Reply<AuthReply> =
            member.handle_auth_with_password_hash(caller, request, hash).await;

        User members(consistency: Consistency) -> Reply<Vec<MemberRecord>> =
            member.list_members(consistency).await;
        InHandler member_add(peer_urls: Vec<MemberUrl>, learner: bool) -> Reply<AddedMember> =
            member.add_member(caller, &peer_urls, learner).await;
        InHandler member_remove(id: MemberId) -> Reply<Vec<MemberRecord>> =
            member.change_membership(caller, Change::Remove(id)).await;
        InHandler member_update(id: MemberId, peer_urls: Vec<MemberUrl>) -> Reply<Vec<MemberRecord>> = {
            let peer_urls = peer_urls.iter().map(ToString::to_string).collect();
            member.change_membership(caller, Change::Update { id, peer_urls }).await
        };
        InHandler member_promote(id: MemberId) -> Reply<Vec<MemberRecord>> =
            member.promote_member(caller, id).await;
        User sites(consistency: Consistency) -> Reply<SiteSurvey> = member.list_sites(consistency).await;
        InHandler promote_site(site: SiteName, accepts_fewer_failures: bool) -> Result<Header, String> =
            member.activate_site(caller, site, accepts_fewer_failures).await;

        User status() -> Reply<Status> = Ok(member.collect_status());
        User history_id() -> Reply<Option<HistoryId>> = Ok(member.read_history_id());
        User recent_events() -> Vec<ClusterEvent> = Ok(member.node.events.lock().newest_first());
        InHandler alarm(action: AlarmAction) -> Reply<Vec<Alarm>> = member.handle_alarm(caller, action).await;
        Root hash() -> Reply<u32> = member.hash_keyspace().await;
        Root hash_kv(revision: Option<Revision>) -> Reply<KvHash> = member.hash_history(revision).await;
        InHandler move_leader(target: MemberId) -> () = {
            member.require_root_of_either_api(caller).await?;
            member.transfer_leadership(target).await
        };
        InHandler snapshot() -> Box<dyn SnapshotStream> = {
            member.require_root_of_either_api(caller).await?;
            member.export_snapshot().await
        };
        Root defragment() -> () = member.run_defragment().await;
        Root downgrade(action: Downgrade) -> Reply<String> = member.handle_downgrade(&action);
    }

    // The gateway checks the callers of v2. Health, statistics and metrics are public.
    unchecked {
        async fn v2_get(get: v2::Get, consistency: Consistency) -> Result<V2Reply, ApiError> =
            member.handle_v2_get(get, v2::Page::ALL, consistency).await.map(|(reply, _)| reply);
        async fn v2_get_page(get: v2::Get, page: v2::Page, consistency: Consistency) -> Result<(V2Reply, bool), ApiError> =
            member.handle_v2_get(get, page, consistency).await;
        async fn v2_write(write: v2::Write, ttl: V2Ttl) -> Result<V2Reply, ApiError> =
            member.handle_v2_write(write, ttl).await;
        async fn v2_watch(watch: v2::Watch) -> Result<Result<V2Watcher, v2::V2Error>, ApiError> =
            member.handle_v2_watch(watch);
        async fn is_v2_path_in_v3(caller: api::V2Caller, path: v2::Path) -> bool =
            member.has_visible_v3_keys(caller, &path).await;
        async fn v2_sizes(query: types::V2SizesQuery) -> Result<Option<types::V2Sizes>, ApiError> =
            member.measure_v2_tree(query).await;
        async fn health(consistency: Consistency) -> Result<(), api::HealthError> =
            member.check_health(consistency).await;
        async fn reports() -> Vec<MemberVersionReport> = member_reports::collect_member_reports(&member.node, member.id).await;
        async fn draining() -> () = member.lock_calls.wait_draining().await;
        async fn wait_for_election() -> () = member.node.shared.wait_for_election(member.node.config.raft.election_timeout).await;
    }

    unchecked {
        fn header() -> Header = member.response_header(member.revision());
        fn limits() -> Limits = member.node.config.api.limits;
        fn allows_large_v2_listings() -> bool = member.node.memory.allows_large_v2_listings;
        fn spare_key_memory_bytes() -> Option<isize> = member.node.memory.spare_bytes(&member.node.state.load());
        fn unreleased_key_memory_bytes() -> usize = member.node.memory.fragmented_bytes();
        fn working_memory_percent() -> usize = member.node.memory.plan().queue_percent;
        fn unavailable_reason() -> Option<&str> = member.node.shared.unavailable_reason();
        fn waiting_for_auth() -> Option<types::MemberCondition> = member.node.waiting_for_auth();
        fn is_removed() -> bool = member.node.shared.is_removed();
        fn has_failed() -> bool = member.node.shared.has_failed_or_was_removed();
        fn is_cut_off() -> bool = member.node.shared.is_cut_off();
        fn requires_v2_root() -> bool = member.node.requires_v2_root();
        fn has_leader() -> bool = member.node.shared.leader() != MemberId(0);
        fn is_learner() -> bool = member.node.config.cluster.site.is_none() && member.node.state.load().members.is_learner(member.id);
        fn auth_enabled() -> bool = member.node.state.load().auth.is_enabled();
        // Invalid credentials are reported when the request is executed.
        fn identify_caller(caller: &Caller) -> () = drop(member.node.identify_caller(caller));
        fn v2_enabled() -> bool = member.node.config.api.enable_v2;
        fn v2_recent_events(after: u64) -> Option<(u64, Vec<Arc<v2::Event>>)> =
            member.node.v2_bridge.key_layout().is_none().then(|| member.node.state.load().v2.recent_events(after));
        fn v2_auth() -> Option<&dyn V2Auth> = Some(member);
        fn report_owner(written: Revision) -> () = member.lock_calls.report_lock_owner(written);
        fn has_reported_owner(written: Revision) -> bool = member.lock_calls.has_reported_lock_owner(written);
        fn stats() -> Option<Stats> = Some(member.v2_stats());
        fn raft_stats() -> Option<RaftStats> = Some(member.collect_raft_stats());
        fn append_rates() -> (AppendRates, AppendRates) = member.node.shared.v2_stats.append_rates();
        fn stages(span: Duration) -> StageLatencies = member.metrics.work.stage_latencies(span);
        fn metrics() -> String = member.metrics.render(member);
    }
}
