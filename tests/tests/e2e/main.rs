//! Kvorum as operators and clients see it: real processes, sockets and files.

mod audit;
mod auth;
mod backup;
mod bootstrap;
mod client_quirks;
mod cluster;
mod deployments;
mod first_use;
mod kvorumctl;
mod manual;
mod memory_limit;
mod mirror;
mod misspellings;
mod name_server;
mod observability;
mod platforms;
mod procedures;
mod proxy;
mod quota;
mod recovery;
mod scrape;
mod slow_machines;
mod storage;
mod support;
mod tls;
mod v2;
