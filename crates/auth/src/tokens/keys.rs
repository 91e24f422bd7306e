//! Reads keys from PEM files, in all formats that Go supports.

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED_SIGNING,
    EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaKeyPair,
};
use pem::Pem;
use x509_parser::asn1_rs::FromDer as _;
use x509_parser::der_parser::ber::BerObjectContent;
use x509_parser::der_parser::parse_der;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::Method;

/// A signing key with its public key.
pub(super) enum PrivateKey {
    Rsa { pkcs1: Vec<u8>, public_pkcs1: Vec<u8> },
    Ecdsa { pkcs8: Vec<u8>, point: Vec<u8> },
    Ed25519 { pkcs8: Vec<u8>, point: Vec<u8> },
}

/// The first PEM block, except for curve parameters.
pub(super) fn first_pem_block(text: &[u8]) -> Option<Pem> {
    // OpenSSL writes the curve parameters before the key.
    pem::parse_many(text).ok()?.into_iter().find(|block| block.tag() != "EC PARAMETERS")
}

/// The signing key; `None` if it does not fit the method.
pub(super) fn parse_private_key(method: Method, block: &Pem) -> Option<PrivateKey> {
    match method {
        Method::Hs256 | Method::Hs384 | Method::Hs512 => None,
        Method::Rs256 | Method::Rs384 | Method::Rs512 | Method::Ps256 | Method::Ps384 | Method::Ps512 => {
            let pair = match block.tag() {
                "RSA PRIVATE KEY" => RsaKeyPair::from_der(block.contents()),
                _ => RsaKeyPair::from_pkcs8(block.contents()),
            };
            let pair = pair.ok()?;
            let public_pkcs1 = pair.public_key().as_ref().to_vec();
            let pkcs1 = if block.tag() == "RSA PRIVATE KEY" {
                block.contents().to_vec()
            } else {
                pkcs8_to_pkcs1(block.contents())?
            };
            Some(PrivateKey::Rsa { pkcs1, public_pkcs1 })
        }
        Method::Es256 | Method::Es384 | Method::Es512 => {
            let pair = parse_ecdsa_key(method, block)?;
            let point = pair.public_key().as_ref().to_vec();
            let pkcs8 = pair.to_pkcs8v1().ok()?.as_ref().to_vec();
            Some(PrivateKey::Ecdsa { pkcs8, point })
        }
        Method::EdDsa => {
            let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(block.contents()).ok()?;
            Some(PrivateKey::Ed25519 {
                point: pair.public_key().as_ref().to_vec(),
                pkcs8: block.contents().to_vec(),
            })
        }
    }
}

/// The algorithm of an ECDSA method.
pub(super) fn ecdsa_algorithm(method: Method) -> Option<&'static EcdsaSigningAlgorithm> {
    match method {
        Method::Es256 => Some(&ECDSA_P256_SHA256_FIXED_SIGNING),
        Method::Es384 => Some(&ECDSA_P384_SHA384_FIXED_SIGNING),
        Method::Es512 => Some(&ECDSA_P521_SHA512_FIXED_SIGNING),
        _ => None,
    }
}

fn parse_ecdsa_key(method: Method, block: &Pem) -> Option<EcdsaKeyPair> {
    let curve = ecdsa_algorithm(method)?;
    match block.tag() {
        "EC PRIVATE KEY" => EcdsaKeyPair::from_private_key_der(curve, block.contents()).ok(),
        _ => EcdsaKeyPair::from_pkcs8(curve, block.contents()).ok(),
    }
}

/// The bytes of a public key: PKCS#1 for RSA, the point for elliptic curves.
pub(super) fn parse_public_key(block: &Pem) -> Option<Vec<u8>> {
    match block.tag() {
        "RSA PUBLIC KEY" => Some(block.contents().to_vec()),
        "PUBLIC KEY" => Some(public_key_bytes(&SubjectPublicKeyInfo::from_der(block.contents()).ok()?.1)),
        "CERTIFICATE" => {
            Some(public_key_bytes(parse_x509_certificate(block.contents()).ok()?.1.public_key()))
        }
        _ => None,
    }
}

/// The size of a private or public key, if it is one of RSA.
pub(super) fn rsa_bits(block: &Pem) -> Option<usize> {
    // In a private key, a version precedes the modulus.
    let (pkcs1, position) = match block.tag() {
        "RSA PRIVATE KEY" => (block.contents().to_vec(), 1),
        "PRIVATE KEY" => (pkcs8_to_pkcs1(block.contents())?, 1),
        _ => (parse_public_key(block)?, 0),
    };
    let (_, fields) = parse_der(&pkcs1).ok()?;
    let BerObjectContent::Integer(modulus) = fields.as_sequence().ok()?.get(position)?.content else {
        return None;
    };
    Some(8 * modulus.len() - modulus.first()?.leading_zeros() as usize)
}

fn public_key_bytes(info: &SubjectPublicKeyInfo<'_>) -> Vec<u8> {
    info.subject_public_key.data.to_vec()
}

/// The key in PKCS#8, after the version and the algorithm.
fn pkcs8_to_pkcs1(pkcs8: &[u8]) -> Option<Vec<u8>> {
    let (_, fields) = parse_der(pkcs8).ok()?;
    Some(fields.as_sequence().ok()?.get(2)?.as_slice().ok()?.to_vec())
}
