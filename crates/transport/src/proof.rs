//! The key pair of a member, and the Ed25519 signatures by which it proves who it is. Whose key to believe is not decided here.
//!
//! INVARIANT: each statement names its kind and one process of its receiver, so its signature is of no use anywhere else.

use std::sync::Arc;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use types::{ClusterId, MemberId};

/// From this cluster level on, every member has a key, so no request counts without a proof.
pub const PROOF_LEVEL: u32 = 9;

/// A key pair.
#[derive(Clone, Debug)]
pub struct PeerKey(Arc<Ed25519KeyPair>);

/// The public half of a [`PeerKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(pub [u8; 32]);

/// What a member signs.
#[derive(Clone, Copy, Debug)]
pub enum Statement<'a> {
    /// It sends requests as a member.
    Request {
        /// The cluster of both members.
        cluster: ClusterId,
        /// The member that signs.
        sender: MemberId,
        /// The member that it calls.
        receiver: MemberId,
        /// The random number of the receiver's process.
        challenge: u64,
    },
    /// It announces its status.
    Announcement {
        /// The random number in the receiver's status.
        process: u64,
        /// The JSON, which names the sender and its cluster.
        status: &'a [u8],
    },
    /// It fetches converted data from the process that has this key.
    Conversion(PublicKey),
}

/// A statement, and a signature that is not verified yet.
#[derive(Debug)]
pub struct Proof {
    message: Vec<u8>,
    signature: Vec<u8>,
}

impl PeerKey {
    /// The pair that follows from this secret.
    #[expect(clippy::missing_panics_doc, reason = "the length of the seed is fixed")]
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(Arc::new(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed")))
    }

    /// Its public half.
    #[expect(clippy::missing_panics_doc, reason = "the length of the key is fixed")]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes"))
    }

    /// The signature, in hexadecimal digits.
    pub fn sign(&self, statement: Statement<'_>) -> String {
        hex::encode(self.0.sign(&statement.message()))
    }
}

impl TryFrom<String> for PublicKey {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        hex::FromHex::from_hex(text).map(Self)
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        hex::encode(key.0)
    }
}

impl Statement<'_> {
    fn message(self) -> Vec<u8> {
        match self {
            Self::Request { cluster, sender, receiver, challenge } => {
                format!("kvorum request {cluster} {sender} {receiver} {challenge}").into_bytes()
            }
            Self::Announcement { process, status } => {
                [format!("kvorum announcement {process} ").as_bytes(), status].concat()
            }
            Self::Conversion(holder) => format!("kvorum conversion {}", String::from(holder)).into_bytes(),
        }
    }
}

impl Proof {
    /// `signature` should be a result of [`PeerKey::sign`]. Any other text proves nothing.
    pub fn new(statement: Statement<'_>, signature: &str) -> Self {
        Self { message: statement.message(), signature: hex::decode(signature).unwrap_or_default() }
    }

    /// Whether the owner of `key` has signed the statement.
    pub fn is_signed_by(&self, key: &PublicKey) -> bool {
        UnparsedPublicKey::new(&ED25519, key.0).verify(&self.message, &self.signature).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_proves_only_its_own_statement_and_key() {
        let (key, other) = (PeerKey::from_seed(&[1; 32]), PeerKey::from_seed(&[2; 32]));
        let request = |cluster, sender, receiver, challenge| Statement::Request {
            cluster: ClusterId(cluster),
            sender: MemberId(sender),
            receiver: MemberId(receiver),
            challenge,
        };
        let statements = [
            request(1, 2, 3, 4),
            request(9, 2, 3, 4),
            request(1, 9, 3, 4),
            request(1, 2, 9, 4),
            request(1, 2, 3, 9),
            Statement::Announcement { process: 4, status: b"{}" },
            Statement::Announcement { process: 9, status: b"{}" },
            Statement::Announcement { process: 4, status: b"[]" },
            Statement::Conversion(key.public()),
            Statement::Conversion(other.public()),
        ];
        for (signed, statement) in statements.iter().enumerate() {
            let signature = key.sign(*statement);
            for (checked, statement) in statements.iter().enumerate() {
                let proof = Proof::new(*statement, &signature);
                assert_eq!(proof.is_signed_by(&key.public()), signed == checked, "{signed}, {checked}");
                assert!(!proof.is_signed_by(&other.public()));
            }
            for text in ["", "zz", "00"] {
                assert!(!Proof::new(*statement, text).is_signed_by(&key.public()));
            }
        }
    }
}
