//! Kvorum compared with etcd, and used by the clients that were written for etcd.

mod acceptance;
mod etcdctl;
mod metrics;
mod migration;
mod newest;
mod protocol;
mod python;
mod rust_client;
