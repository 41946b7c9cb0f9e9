//! An issuer's public keys, as its JWKS lists them. No I/O.

use std::collections::BTreeMap;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::Deserialize;

use crate::{
    json::Object,
    token::{Algorithm, Token},
};

/// Public keys, indexed by `kid`.
pub(crate) type Keys = BTreeMap<String, Key>;

#[derive(Clone, Debug)]
pub(crate) enum Key {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256 { point: Vec<u8> },
}

/// Parses a JWKS, skipping keys with an unsupported type or use (RFC 7517). An empty set is valid,
/// and revokes all keys.
pub(crate) fn parse(jwks: &[u8]) -> Option<Keys> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<Object>,
    }
    let set: Set = serde_json::from_slice(jwks).ok()?;
    Some(
        set.keys
            .iter()
            .filter_map(|key| Some((key.text("kid")?.to_owned(), Key::read(key)?)))
            .collect(),
    )
}

impl Key {
    fn read(key: &Object) -> Option<Self> {
        let allows = |name, wanted: &str| key.get(name).is_none_or(|value| value == wanted);
        let bytes = |name| URL_SAFE_NO_PAD.decode(key.text(name)?).ok();
        // Strip leading zeros: some issuers include a sign byte, which aws-lc rejects.
        let number =
            |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>());
        let verifies = match key.get("key_ops") {
            Some(operations) => {
                operations.as_array()?.iter().any(|operation| operation == "verify")
            }
            None => true,
        };
        if !verifies || !allows("use", "sig") {
            return None;
        }
        match key.text("kty")? {
            "RSA" if allows("alg", "RS256") => {
                let modulus = number("n")?;
                let exponent = number("e")?;
                (2048..=8192)
                    .contains(&(modulus.len() * 8))
                    .then_some(Self::Rsa { modulus, exponent })
            }
            "EC" if allows("alg", "ES256") && key.text("crv")? == "P-256" => {
                const UNCOMPRESSED: &[u8] = &[4];
                let x = bytes("x")?;
                let y = bytes("y")?;
                (x.len() == 32 && y.len() == 32)
                    .then(|| Self::P256 { point: [UNCOMPRESSED, &x, &y].concat() })
            }
            _ => None,
        }
    }

    pub(crate) fn has_signed(&self, token: &Token<'_>) -> bool {
        match (self, token.algorithm) {
            (Self::Rsa { modulus, exponent }, Algorithm::Rs256) => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, token.signed, &token.signature).is_ok()
            }
            (Self::P256 { point }, Algorithm::Es256) => {
                let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
                key.verify(token.signed, &token.signature).is_ok()
            }
            (Self::Rsa { .. }, Algorithm::Es256) | (Self::P256 { .. }, Algorithm::Rs256) => false,
        }
    }
}
