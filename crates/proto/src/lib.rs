//! etcd's protobuf messages and services, and Kvorum's own, generated from the .proto files in `proto/`.
//!
//! There is no logic here: the gateway converts the messages to typed requests. Package names, field numbers and types
//! are the public interface; changing one breaks every client.

/// All messages and services as an encoded `FileDescriptorSet`, for the JSON API and for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// A method of a service.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    /// The service, with its package.
    pub service: &'static str,
    /// The name of the method.
    pub name: &'static str,
    /// Whether the client sends a stream of messages.
    pub streams_in: bool,
    /// Whether the server sends a stream of messages.
    pub streams_out: bool,
}

/// The methods of all services, in the order of the .proto files.
pub const METHODS: &[Method] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

pub use generated::{authpb, etcdserverpb, health, kvorumpb, mvccpb, reflection, v3electionpb, v3lockpb};

#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::pedantic,
    reason = "generated code; the documentation is in the .proto files"
)]
mod generated {
    /// Key-value pairs and events.
    pub mod mvccpb {
        include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
    }
    /// Users, roles, permissions.
    pub mod authpb {
        include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
    }
    /// The services of the v3 API.
    pub mod etcdserverpb {
        include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));
    }
    /// Locks.
    pub mod v3lockpb {
        include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
    }
    /// Elections.
    pub mod v3electionpb {
        include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
    }
    /// Kvorum's own service.
    pub mod kvorumpb {
        include!(concat!(env!("OUT_DIR"), "/kvorumpb.rs"));
    }
    /// The standard gRPC health service.
    pub mod health {
        include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
    }
    /// The standard gRPC reflection service. The messages of its older version are identical on the wire.
    pub mod reflection {
        include!(concat!(env!("OUT_DIR"), "/grpc.reflection.v1.rs"));
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_types::{FileDescriptorSet, field_descriptor_proto::Type};

    use super::*;

    /// The number of fields in all of etcd's messages.
    const FIELD_COUNT: usize = 261;

    /// One line per field of etcd's messages, as `package.Message.field = number TYPE`.
    fn describe_fields() -> Vec<String> {
        let set = FileDescriptorSet::decode(DESCRIPTORS).expect("valid descriptors");
        let mut lines = Vec::new();
        let is_etcds = |package: &str| !package.starts_with("grpc.") && package != "kvorumpb";
        for file in set.file.iter().filter(|file| is_etcds(file.package())) {
            for message in &file.message_type {
                for field in &message.field {
                    let kind = Type::try_from(field.r#type.unwrap_or_default()).expect("a known type");
                    lines.push(format!(
                        "{}.{}.{} = {} {kind:?}",
                        file.package(),
                        message.name(),
                        field.name(),
                        field.number()
                    ));
                }
            }
        }
        lines
    }

    #[test]
    fn field_names_numbers_and_types_match_etcd() {
        let fields = describe_fields();
        for expected in [
            "mvccpb.KeyValue.create_revision = 2 Int64",
            "etcdserverpb.Compare.range_end = 64 Bytes",
            "etcdserverpb.LeaseTimeToLiveResponse.grantedTTL = 4 Int64",
            "etcdserverpb.Member.peerURLs = 3 String",
            "etcdserverpb.StatusResponse.dbSizeInUse = 9 Int64",
            "etcdserverpb.WatchResponse.events = 11 Message",
            "etcdserverpb.ResponseHeader.raft_term = 4 Uint64",
            "v3electionpb.LeaderKey.rev = 3 Int64",
        ] {
            assert!(fields.iter().any(|field| field == expected), "{expected} is missing");
        }
        assert_eq!(fields.len(), FIELD_COUNT, "fields were added or removed");
    }

    #[test]
    fn decoded_bytes_fields_share_receive_buffer() {
        let put =
            etcdserverpb::PutRequest { key: "k".into(), value: "v".repeat(100).into(), ..Default::default() };
        let buffer = bytes::Bytes::from(put.encode_to_vec());
        let decoded = etcdserverpb::PutRequest::decode(buffer.clone()).expect("it was just encoded");
        assert!(buffer.as_ptr_range().contains(&decoded.value.as_ptr()));
    }
}
