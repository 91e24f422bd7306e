//! Signed tokens: JSON Web Tokens with etcd's claims `username`, `revision` and `exp`, and optionally `kvorum_history`.
//!
//! INVARIANT: a token is only verified with the configured method and key, regardless of the method that it names.

use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, EcdsaKeyPair, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Number;
use types::{HistoryId, Identity};

use super::Method;
use super::keys::{self, PrivateKey};

/// Signs and verifies tokens.
pub struct Signer {
    method: Method,
    ttl: Duration,
    signing_key: Option<SigningKey>,
    verifying_key: VerifyingKey,
}

enum SigningKey {
    Library(EncodingKey),
    // `jsonwebtoken` does not support this curve.
    P521(EcdsaKeyPair),
}

enum VerifyingKey {
    Library(DecodingKey),
    P521(Vec<u8>),
}

/// Why the keys cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetUpError {
    /// There is no key or secret.
    #[error("auth: missing key data")]
    MissingKey,
    /// The private and the public key do not belong together.
    #[error("auth: public and private keys don't match")]
    Mismatch,
    /// The private key is missing in the file, or does not fit the method.
    #[error(
        "auth: the priv-key is not usable: it must be unencrypted PEM, fit the sign-method, and have 2048 to 8192 bits if it is RSA"
    )]
    BadPrivateKey,
    /// The public key is missing in the file, or does not fit the method.
    #[error("auth: the pub-key file does not contain a PEM public key for this sign-method")]
    BadPublicKey,
}

/// Why a token cannot be signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignError {
    /// There is no signing key.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// The library returned an error, for example because the key is too short.
    #[error("auth: the token could not be signed")]
    Failed,
}

#[derive(Serialize)]
struct Claims<'a> {
    username: &'a str,
    revision: u64,
    exp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    kvorum_history: Option<HistoryId>,
}

#[derive(Deserialize)]
struct HistoryClaim {
    kvorum_history: HistoryId,
}

/// The claims that matter in a received token. Others are skipped, because a parsed value can need much more memory than
/// its text.
#[derive(Clone, Deserialize)]
struct ReceivedClaims {
    username: String,
    revision: Number,
    #[serde(default, deserialize_with = "deserialize_non_null_number")]
    exp: Option<Number>,
    #[serde(default, deserialize_with = "deserialize_non_null_number")]
    nbf: Option<Number>,
}

/// The header of a token, which anybody can write.
#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
}

/// A time must be a number if it is there: `null` does not mean that there is no limit.
fn deserialize_non_null_number<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Number>, D::Error> {
    Number::deserialize(source).map(Some)
}

impl Signer {
    /// Creates a signer from the contents of the key files.
    pub fn new(
        method: Method,
        ttl: Duration,
        public: Option<&[u8]>,
        private: Option<&[u8]>,
    ) -> Result<Self, SetUpError> {
        if matches!(method, Method::Hs256 | Method::Hs384 | Method::Hs512) {
            // The library refuses an empty secret.
            let (secret, is_missing) = (private.unwrap_or_default(), |_| SetUpError::MissingKey);
            let signing_key =
                Some(SigningKey::Library(EncodingKey::from_secret(secret).map_err(is_missing)?));
            let verifying_key = VerifyingKey::Library(DecodingKey::from_secret(secret).map_err(is_missing)?);
            return Ok(Self { method, ttl, signing_key, verifying_key });
        }
        let private = private.map(|text| {
            let key = keys::first_pem_block(text).and_then(|block| keys::parse_private_key(method, &block));
            key.ok_or(SetUpError::BadPrivateKey)
        });
        let public = public.map(|text| {
            let key = keys::first_pem_block(text).and_then(|block| keys::parse_public_key(&block));
            key.ok_or(SetUpError::BadPublicKey)
        });
        let (private, public) = (private.transpose()?, public.transpose()?);
        let known = match &private {
            Some(PrivateKey::Rsa { public_pkcs1, .. }) => Some(public_pkcs1.clone()),
            Some(PrivateKey::Ecdsa { point, .. } | PrivateKey::Ed25519 { point, .. }) => Some(point.clone()),
            None => None,
        };
        if let (Some(known), Some(public)) = (&known, &public)
            && known != public
        {
            return Err(SetUpError::Mismatch);
        }
        let public = known.or(public).ok_or(SetUpError::MissingKey)?;
        let signing_key = private.map(|private| signing_key(method, &private)).transpose()?;
        Ok(Self { method, ttl, signing_key, verifying_key: verifying_key(method, public) })
    }

    /// The size of the RSA key in a key file, if no token can be signed or verified with that size.
    pub fn unsupported_rsa_bits(text: &[u8]) -> Option<usize> {
        keys::rsa_bits(&keys::first_pem_block(text)?).filter(|bits| !(2048..=8192).contains(bits))
    }

    /// Issues a token for a user, valid for an auth revision, and in `history`. `now_s` is the current time in seconds since 1970.
    pub fn sign(
        &self,
        user: &str,
        revision: u64,
        history: Option<HistoryId>,
        now_s: i64,
    ) -> Result<String, SignError> {
        let ttl = i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX);
        let claims =
            Claims { username: user, revision, exp: now_s.saturating_add(ttl), kvorum_history: history };
        match self.signing_key.as_ref().ok_or(SignError::VerifyOnly)? {
            SigningKey::Library(key) => {
                let algorithm = jwt_algorithm(self.method).ok_or(SignError::Failed)?;
                jsonwebtoken::encode(&Header::new(algorithm), &claims, key).map_err(|_| SignError::Failed)
            }
            SigningKey::P521(pair) => sign_p521(pair, &claims),
        }
    }

    /// The history that a token names. This does not verify the token.
    pub fn history_of(token: &[u8]) -> Option<HistoryId> {
        let claims = URL_SAFE_NO_PAD.decode(token.split(|byte| *byte == b'.').nth(1)?).ok()?;
        Some(serde_json::from_slice::<HistoryClaim>(&claims).ok()?.kvorum_history)
    }

    /// The user and revision of a token; `None` if the token is invalid at `now_s`.
    pub fn verify(&self, token: &str, now_s: i64) -> Option<Identity> {
        let claims = match &self.verifying_key {
            VerifyingKey::Library(key) => {
                let mut validation = Validation::new(jwt_algorithm(self.method)?);
                // The times are checked below, with the given clock.
                validation.validate_exp = false;
                validation.validate_aud = false;
                validation.required_spec_claims.clear();
                jsonwebtoken::decode::<ReceivedClaims>(token, key, &validation).ok()?.claims
            }
            VerifyingKey::P521(point) => verify_p521(point, token)?,
        };
        let time = |number: Option<Number>| match number {
            None => Some(None),
            Some(number) => number.as_f64().map(Some),
        };
        let now = now_s as f64;
        if time(claims.exp)?.is_some_and(|ends| now >= ends)
            || time(claims.nbf)?.is_some_and(|begins| now < begins)
        {
            return None;
        }
        let (user, revision) = (claims.username, claims.revision);
        let revision = revision.as_u64().or_else(|| revision.as_f64().map(|revision| revision as u64))?;
        Some(Identity { user, revision })
    }
}

fn signing_key(method: Method, private: &PrivateKey) -> Result<SigningKey, SetUpError> {
    Ok(match private {
        PrivateKey::Rsa { pkcs1, .. } => SigningKey::Library(EncodingKey::from_rsa_der(pkcs1)),
        PrivateKey::Ed25519 { pkcs8, .. } => SigningKey::Library(EncodingKey::from_ed_der(pkcs8)),
        PrivateKey::Ecdsa { pkcs8, .. } if method == Method::Es512 => {
            let curve = keys::ecdsa_algorithm(method).ok_or(SetUpError::BadPrivateKey)?;
            let pair = EcdsaKeyPair::from_pkcs8(curve, pkcs8).map_err(|_| SetUpError::BadPrivateKey)?;
            SigningKey::P521(pair)
        }
        PrivateKey::Ecdsa { pkcs8, .. } => SigningKey::Library(EncodingKey::from_ec_der(pkcs8)),
    })
}

fn verifying_key(method: Method, public: Vec<u8>) -> VerifyingKey {
    match method {
        Method::Es512 => VerifyingKey::P521(public),
        Method::Es256 | Method::Es384 => VerifyingKey::Library(DecodingKey::from_ec_der(&public)),
        Method::EdDsa => VerifyingKey::Library(DecodingKey::from_ed_der(&public)),
        _ => VerifyingKey::Library(DecodingKey::from_rsa_der(&public)),
    }
}

/// `None` if `jsonwebtoken` does not support the method.
fn jwt_algorithm(method: Method) -> Option<Algorithm> {
    Some(match method {
        Method::Rs256 => Algorithm::RS256,
        Method::Rs384 => Algorithm::RS384,
        Method::Rs512 => Algorithm::RS512,
        Method::Ps256 => Algorithm::PS256,
        Method::Ps384 => Algorithm::PS384,
        Method::Ps512 => Algorithm::PS512,
        Method::Es256 => Algorithm::ES256,
        Method::Es384 => Algorithm::ES384,
        Method::Es512 => return None,
        Method::Hs256 => Algorithm::HS256,
        Method::Hs384 => Algorithm::HS384,
        Method::Hs512 => Algorithm::HS512,
        Method::EdDsa => Algorithm::EdDSA,
    })
}

fn sign_p521(pair: &EcdsaKeyPair, claims: &Claims<'_>) -> Result<String, SignError> {
    let claims = serde_json::to_vec(claims).map_err(|_| SignError::Failed)?;
    let head = URL_SAFE_NO_PAD.encode(br#"{"alg":"ES512","typ":"JWT"}"#);
    let message = format!("{head}.{}", URL_SAFE_NO_PAD.encode(claims));
    let signature = pair.sign(&SystemRandom::new(), message.as_bytes()).map_err(|_| SignError::Failed)?;
    Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

fn verify_p521(point: &[u8], token: &str) -> Option<ReceivedClaims> {
    let (message, signature) = token.rsplit_once('.')?;
    let (head, claims) = message.split_once('.')?;
    let head: JwtHeader = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(head).ok()?).ok()?;
    if head.alg != "ES512" {
        return None;
    }
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    let key = UnparsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point);
    key.verify(message.as_bytes(), &signature).ok()?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()
}
