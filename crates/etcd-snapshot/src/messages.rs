//! Protobuf messages that etcd only uses on disk.

/// A row of the bucket `lease`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    /// In seconds.
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// The remaining seconds at the last checkpoint; 0 if there was none.
    #[prost(int64, tag = "3")]
    pub(crate) remaining: i64,
}
