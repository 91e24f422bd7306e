//! Member and cluster ids, derived as in etcd, so that a migrated cluster keeps its ids.

use sha1::{Digest, Sha1};
use types::{ClusterId, MemberId};

/// Returns the id of a member: the first eight bytes of the SHA-1 of its sorted peer URLs and the cluster token, all
/// concatenated without separators.
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for url in sorted {
        hash.update(url);
    }
    hash.update(token);
    MemberId(truncate_sha1_to_u64(hash))
}

/// Returns the id of a member that is added to a running cluster. The time replaces the token, so that adding the same
/// URLs again results in another id. It is in seconds since 1970-01-01 UTC.
pub fn joining_member_id(peer_urls: &[String], unix_seconds: i64) -> MemberId {
    member_id(peer_urls, &unix_seconds.to_string())
}

/// Returns the id of a cluster: the first eight bytes of the SHA-1 of the ids of its initial members, in ascending
/// order, eight bytes each, big-endian.
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.0.to_be_bytes());
    }
    ClusterId(truncate_sha1_to_u64(hash))
}

fn truncate_sha1_to_u64(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    let (first, _) = digest.split_first_chunk::<8>().expect("a SHA-1 has twenty bytes");
    u64::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_member_id(peer_urls: &[&str], token: &str, expect: &str) -> MemberId {
        let urls: Vec<String> = peer_urls.iter().map(ToString::to_string).collect();
        let id = member_id(&urls, token);
        assert_eq!(id.to_string(), expect);
        id
    }

    #[test]
    fn default_flags_give_the_ids_of_etcd() {
        let id = assert_member_id(&["http://localhost:2380"], "etcd-cluster", "8e9e05c52164694d");
        assert_eq!(cluster_id(&[id]).to_string(), "cdf818194e3a8c32");
    }

    /// The ids shown in etcd's documentation.
    #[test]
    fn ids_match_the_example_in_etcd_docs() {
        let of = |host: u8| {
            let url = format!("https://192.168.16.{host}:2380");
            member_id(&[url], "etcd-cluster-1")
        };
        let mut ids = [of(227), of(228), of(229)];
        assert_eq!(cluster_id(&ids).to_string(), "cabc8098aa3afc98");
        ids.sort_unstable();
        assert_eq!(
            ids.map(|id| id.to_string()),
            ["3e5097be4ea17ebe", "67d47e92a1704b1a", "b4725a5341abf1a0"]
        );
    }

    /// The ids that etcd 3.4.23 logged for three members, one of them with two URLs.
    #[test]
    fn ids_of_three_members_match_etcd() {
        let local = assert_member_id(&["http://127.0.0.1:32580"], "tok", "81aa092991119423");
        let c = assert_member_id(&["http://127.0.0.1:9"], "tok", "b50b0c437406e953");
        let b = assert_member_id(&["http://127.0.0.1:8", "http://127.0.0.1:7"], "tok", "20f305d496252906");
        assert_eq!(cluster_id(&[local, b, c]).to_string(), "1fd196d7df3d7b44");
    }
}
