//! Selects the function of a unary call.

/// A future that is compiled as a function of its own. One that awaits every call directly has 400 KB of code, and takes
/// minutes to optimize, again in each crate that serves a connection.
pub(crate) type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Executes `$run` with `$act` as the function of a unary call. Streaming calls have separate arms.
macro_rules! with_unary {
    ($rpc:expr, $act:ident => $run:expr, $($other:pat => $other_run:expr),* $(,)?) => {
        match $rpc {
            $crate::rpc::Rpc::Put => { let $act = $crate::v3::unary::put; $run }
            $crate::rpc::Rpc::Range => { let $act = $crate::v3::unary::range; $run }
            $crate::rpc::Rpc::Txn => { let $act = $crate::v3::unary::txn; $run }
            $crate::rpc::Rpc::DeleteRange => { let $act = $crate::v3::unary::delete_range; $run }
            $crate::rpc::Rpc::Compact => { let $act = $crate::v3::unary::compact; $run }
            $crate::rpc::Rpc::LeaseGrant => { let $act = $crate::v3::lease::grant; $run }
            $crate::rpc::Rpc::LeaseRevoke => { let $act = $crate::v3::lease::revoke; $run }
            $crate::rpc::Rpc::LeaseTimeToLive => { let $act = $crate::v3::lease::time_to_live; $run }
            $crate::rpc::Rpc::LeaseLeases => { let $act = $crate::v3::lease::list; $run }
            $crate::rpc::Rpc::Status => { let $act = $crate::v3::unary::status; $run }
            $crate::rpc::Rpc::Hash => { let $act = $crate::v3::unary::hash; $run }
            $crate::rpc::Rpc::HashKv => { let $act = $crate::v3::unary::hash_kv; $run }
            $crate::rpc::Rpc::MoveLeader => { let $act = $crate::v3::cluster::move_leader; $run }
            $crate::rpc::Rpc::Alarm => { let $act = $crate::v3::cluster::alarm; $run }
            $crate::rpc::Rpc::Defragment => { let $act = $crate::v3::unary::defragment; $run }
            $crate::rpc::Rpc::Downgrade => { let $act = $crate::v3::unary::downgrade; $run }
            $crate::rpc::Rpc::MemberList => { let $act = $crate::v3::cluster::member_list; $run }
            $crate::rpc::Rpc::MemberAdd => { let $act = $crate::v3::cluster::member_add; $run }
            $crate::rpc::Rpc::MemberRemove => { let $act = $crate::v3::cluster::member_remove; $run }
            $crate::rpc::Rpc::MemberUpdate => { let $act = $crate::v3::cluster::member_update; $run }
            $crate::rpc::Rpc::MemberPromote => { let $act = $crate::v3::cluster::member_promote; $run }
            $crate::rpc::Rpc::Authenticate => { let $act = $crate::v3::auth::authenticate; $run }
            $crate::rpc::Rpc::AuthEnable => { let $act = $crate::v3::auth::enable; $run }
            $crate::rpc::Rpc::AuthDisable => { let $act = $crate::v3::auth::disable; $run }
            $crate::rpc::Rpc::AuthStatus => { let $act = $crate::v3::auth::status; $run }
            $crate::rpc::Rpc::UserAdd => { let $act = $crate::v3::auth::user_add; $run }
            $crate::rpc::Rpc::UserGet => { let $act = $crate::v3::auth::user_get; $run }
            $crate::rpc::Rpc::UserList => { let $act = $crate::v3::auth::user_list; $run }
            $crate::rpc::Rpc::UserDelete => { let $act = $crate::v3::auth::user_delete; $run }
            $crate::rpc::Rpc::UserChangePassword => { let $act = $crate::v3::auth::user_change_password; $run }
            $crate::rpc::Rpc::UserGrantRole => { let $act = $crate::v3::auth::user_grant_role; $run }
            $crate::rpc::Rpc::UserRevokeRole => { let $act = $crate::v3::auth::user_revoke_role; $run }
            $crate::rpc::Rpc::RoleAdd => { let $act = $crate::v3::auth::role_add; $run }
            $crate::rpc::Rpc::RoleGet => { let $act = $crate::v3::auth::role_get; $run }
            $crate::rpc::Rpc::RoleList => { let $act = $crate::v3::auth::role_list; $run }
            $crate::rpc::Rpc::RoleDelete => { let $act = $crate::v3::auth::role_delete; $run }
            $crate::rpc::Rpc::RoleGrantPermission => { let $act = $crate::v3::auth::role_grant_permission; $run }
            $crate::rpc::Rpc::RoleRevokePermission => { let $act = $crate::v3::auth::role_revoke_permission; $run }
            $crate::rpc::Rpc::Lock => { let $act = $crate::v3::lock::lock; $run }
            $crate::rpc::Rpc::Unlock => { let $act = $crate::v3::lock::unlock; $run }
            $crate::rpc::Rpc::Campaign => { let $act = $crate::v3::lock::campaign; $run }
            $crate::rpc::Rpc::Proclaim => { let $act = $crate::v3::lock::proclaim; $run }
            $crate::rpc::Rpc::Leader => { let $act = $crate::v3::lock::leader; $run }
            $crate::rpc::Rpc::Resign => { let $act = $crate::v3::lock::resign; $run }
            $crate::rpc::Rpc::HealthCheck => { let $act = $crate::v3::health::check; $run }
            $crate::rpc::Rpc::Usage => { let $act = $crate::v3::usage::usage; $run }
            $crate::rpc::Rpc::PrefixStats => { let $act = $crate::v3::prefix_stats::prefix_stats; $run }
            $crate::rpc::Rpc::History => { let $act = $crate::v3::history::history; $run }
            $crate::rpc::Rpc::KeyVersions => { let $act = $crate::v3::history::key_versions; $run }
            $crate::rpc::Rpc::CompareMembers => { let $act = $crate::v3::unary::compare_members; $run }
            $crate::rpc::Rpc::LevelRaise => { let $act = $crate::v3::unary::level_raise; $run }
            $crate::rpc::Rpc::SiteList => { let $act = $crate::v3::sites::site_list; $run }
            $crate::rpc::Rpc::SitePromote => { let $act = $crate::v3::sites::site_promote; $run }
            $($other => $other_run,)*
        }
    };
}
pub(crate) use with_unary;
