//! The swap from etcd: its [`rehearsal`] beside a running etcd, and the [`conversion`] of its data at the first start.

pub mod conversion;
pub mod rehearsal;
