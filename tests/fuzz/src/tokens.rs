//! Authentication tokens.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use auth::tokens::{Method, Signer, SimpleTokens};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const SECRET: &[u8] = b"a secret of tests";
const TTL: Duration = Duration::from_mins(5);

// The private keys were not kept.
const P521: &[u8] = b"-----BEGIN PUBLIC KEY-----
MIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQBA7wCY9S1mTIwAgIHUqJ5jaN+Nqfl
P38C0qWfblGLWYmYrr3bZ0OVfcbj2fuoFugml3jL79s59FYeRTWEqfXRFWgBTFBY
0v/WI196/RZR+v9ieCIWPfsHam1RoPH8Ke9krHomUJKpo4cjZX9Q9PnykCSQ5BGb
3FE9wHZe/VLLgn9fFQc=
-----END PUBLIC KEY-----
";
const RSA: &[u8] = b"-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAufY1ZOgSTLF0gthbKMgS
TeIhEt3vxtP6H4xI8mYvavHqLmlt8MrB34PxjTdbqFemn6Kvlf5GNYOt5AGAYock
O5AE7KVtTvN8xiTroOO7csUOu5solbJyshvVQk6gbgaZ+TY37Zn+fb8p7FSaSA9L
bT1qpIHDsoZfPb7kjD8xBHh0ucH2mAdCu4VQW7mone2uU04wrWVAlNP/O2LXho4V
0LllWeGKRLEkZP4OHj+yRNwZXA3TGN6PE6jdsxjakmQLvi/CS+ztD0XlwfqmVh6Z
7WPwi3brJT9h7kmO0TNdpEgVK5bizn6+YTdzVHoB8d70yMh7PqFlqw3HM22iPjAE
IwIDAQAB
-----END PUBLIC KEY-----
";

static HMAC_SIGNER: LazyLock<Signer> =
    LazyLock::new(|| Signer::new(Method::Hs256, TTL, None, Some(SECRET)).expect("a secret"));
static ECDSA_SIGNER: LazyLock<Signer> =
    LazyLock::new(|| Signer::new(Method::Es512, TTL, Some(P521), None).expect("a key"));
static RSA_SIGNER: LazyLock<Signer> =
    LazyLock::new(|| Signer::new(Method::Ps256, TTL, Some(RSA), None).expect("a key"));
static SIMPLE: LazyLock<SimpleTokens> = LazyLock::new(|| SimpleTokens::new(TTL));

/// A token. If the input has no full stop, it contains the claims of a token that is signed with the correct secret.
pub(crate) fn fuzz_token(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert_eq!(SIMPLE.owner_of(&text, Instant::now()), None, "an unknown token is accepted");
    assert!(
        ECDSA_SIGNER.verify(&text, 0).is_none() && RSA_SIGNER.verify(&text, 0).is_none(),
        "an invalid signature"
    );
    if text.contains('.') {
        if let Some((head_and_claims, _)) = text.rsplit_once('.')
            && HMAC_SIGNER.verify(&text, 0).is_some()
        {
            assert_eq!(sign_jwt(head_and_claims), text, "a wrong signature is accepted");
        }
        return;
    }
    let head = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256","typ":"JWT"}"#);
    let token = sign_jwt(&format!("{head}.{}", URL_SAFE_NO_PAD.encode(input)));
    let Some(identity) = HMAC_SIGNER.verify(&token, 0) else { return };
    let again = HMAC_SIGNER.sign(&identity.user, identity.revision, None, 0).expect("there is a secret");
    assert_eq!(HMAC_SIGNER.verify(&again, 0), Some(identity), "a signed token has other claims");
}

fn sign_jwt(head_and_claims: &str) -> String {
    let sum = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), head_and_claims.as_bytes());
    format!("{head_and_claims}.{}", URL_SAFE_NO_PAD.encode(sum))
}
