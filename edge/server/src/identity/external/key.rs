//! A token issuer's public keys. Each key has one algorithm, so a token cannot choose how it is verified.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation, signature};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;
use x509_parser::oid_registry::OID_EC_P256;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

/// Makes `jsonwebtoken` use `ring`, like TLS. Its own backends would add a second cryptography library.
static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| {
        Ok(Box::new(Key { id: None, algorithm: *algorithm, key: key.clone() }))
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// An RSA key of 2048 to 8192 bits for RS256, or a P-256 key for ES256.
#[derive(Clone, Debug)]
pub(super) struct Key {
    /// The `kid` in the provider's key set.
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    key: DecodingKey,
}

impl Key {
    /// Parses a public key or a certificate. Returns `None` if it is malformed or unsupported.
    pub(super) fn from_pem(text: &[u8]) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(text).ok()?;
        let info = match pem.label.as_str() {
            "CERTIFICATE" => pem.parse_x509().ok()?.tbs_certificate.subject_pki,
            "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&pem.contents).ok()?.1,
            "RSA PUBLIC KEY" => {
                let (_, key) = RSAPublicKey::from_der(&pem.contents).ok()?;
                return Self::rsa(key.modulus, key.exponent);
            }
            _ => return None,
        };
        match info.parsed().ok()? {
            PublicKey::RSA(key) => Self::rsa(key.modulus, key.exponent),
            PublicKey::EC(point) if info.algorithm.parameters()?.as_oid().ok()? == OID_EC_P256 => {
                Some(Self::p256(point.data()))
            }
            _ => None,
        }
    }

    /// Parses one entry of a key set. Returns `None` unless it is a supported signature key.
    pub(super) fn from_jwk(json: &Value) -> Option<Self> {
        let jwk: Jwk = serde::Deserialize::deserialize(json).ok()?;
        let key = match (&jwk.algorithm, DecodingKey::from_jwk(&jwk).ok()?.kind()) {
            (_, DecodingKeyKind::RsaModulusExponent { n, e }) => Self::rsa(n, e)?,
            (AlgorithmParameters::EllipticCurve(ec), DecodingKeyKind::SecretOrDer(point))
                if ec.curve == EllipticCurve::P256 =>
            {
                Self::p256(point)
            }
            _ => return None,
        };
        let common = jwk.common;
        let is_usable = common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature)
            && common.key_operations.is_none_or(|operations| operations.contains(&KeyOperations::Verify))
            && common.key_algorithm.is_none_or(|algorithm| algorithm == key.algorithm.into());
        is_usable.then_some(Self { id: common.key_id, ..key })
    }

    fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        // DER and some providers add a sign byte, which `ring` rejects.
        let [n, e] = [modulus, exponent].map(|number| number.strip_prefix(&[0]).unwrap_or(number));
        let key = DecodingKey::from_rsa_raw_components(n, e);
        (2048..=8192).contains(&(8 * n.len())).then_some(Self { id: None, algorithm: Algorithm::RS256, key })
    }

    fn p256(point: &[u8]) -> Self {
        Self { id: None, algorithm: Algorithm::ES256, key: DecodingKey::from_ec_der(point) }
    }

    /// Returns the claims of `jwt` if this key signed it. The caller must check them.
    pub(super) fn signed_claims(&self, jwt: &[u8]) -> Option<Value> {
        // This fails only if it is installed already.
        let _ = RING.install_default();
        let mut validation = Validation::new(self.algorithm);
        validation.required_spec_claims.clear();
        (validation.validate_exp, validation.validate_aud) = (false, false);
        Some(jsonwebtoken::decode(jwt, &self.key, &validation).ok()?.claims)
    }
}

impl JwtVerifier for Key {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl signature::Verifier<Vec<u8>> for Key {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), signature::Error> {
        let result = match (self.algorithm, self.key.kind()) {
            (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(&RSA_PKCS1_2048_8192_SHA256, message, signed)
            }
            (Algorithm::ES256, DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signed)
            }
            _ => Err(ring::error::Unspecified),
        };
        result.map_err(|_| signature::Error::new())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_strong_signature_keys_are_taken_from_a_key_set() {
        let is_taken = |field: &str, value: Value| {
            let mut jwk = json!({ "kty": "RSA", "n": "_".repeat(344), "e": "AQAB" });
            jwk[field] = value;
            Key::from_jwk(&jwk).is_some()
        };
        assert!(is_taken("use", json!("sig")) && is_taken("alg", json!("RS256")));
        assert!(!is_taken("use", json!("enc")) && !is_taken("key_ops", json!(["encrypt"])));
        assert!(!is_taken("alg", json!("PS256")) && !is_taken("n", json!("_".repeat(172))));
        assert!(Key::from_jwk(&json!({ "kty": "oct", "k": "AQAB" })).is_none());
    }
}
