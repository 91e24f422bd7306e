//! Kvorum compared with etcd, and used by the clients that were written for etcd.

mod acceptance;
mod etcd_3_7;
mod etcdctl;
mod metrics;
mod migration;
mod protocol;
mod python;
mod v3_user_over_v2;
