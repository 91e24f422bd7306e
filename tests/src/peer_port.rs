//! Requests to the peer port, as `docs/FORMATS.md` describes them.

use std::fs;

use anyhow::anyhow;

use crate::cluster::Member;

/// The headers by which `sender` says who it is, without a proof.
pub fn member_headers(cluster: u64, sender: u64, receiver: u64) -> Vec<(String, String)> {
    let ids = [("X-Etcd-Cluster-ID", cluster), ("X-Server-From", sender), ("X-Raft-To", receiver)];
    let constants = [
        ("X-Kvorum-Form", "1"),
        ("X-Kvorum-Level", "99"),
        ("X-Kvorum-Handshake", "{}"),
        ("X-Server-Version", "3.5.0"),
        ("X-Min-Cluster-Version", "3.0.0"),
    ];
    let ids = ids.map(|(name, id)| (name.to_owned(), format!("{id:x}")));
    ids.into_iter().chain(constants.map(|(name, value)| (name.to_owned(), value.to_owned()))).collect()
}

/// The secret of the member's key pair.
pub fn key_seed(member: &Member) -> anyhow::Result<[u8; 32]> {
    fs::read(member.data_dir().join("member/peer-key"))?
        .try_into()
        .map_err(|_| anyhow!("the key has another length"))
}
