//! v3 authentication with real processes and sockets: what users may do at each member, whatever happens to the
//! members, and what others may not do.

mod advisories;
mod generator;
mod hashed_password;
mod initial_root_password;
mod jwt;
mod lagging_member;
mod members;
mod model;
mod model_v2;
mod new_passwords;
mod permissions;
mod priority;
mod routes;
mod shared_roles;
mod short_key;
mod token_sync;
mod user_client;
mod v2_follows_v3;
mod watch_order;
mod watch_renewal;
