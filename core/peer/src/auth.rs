//! Mutual authentication of two nodes with a shared secret.
//!
//! ```text
//! proof = HMAC-SHA256(secret, label binding:blob dialer_hello:blob acceptor_hello:blob)
//! ```
//!
//! Each role has its own label, which prevents reflection attacks. The MAC covers both hellos, so the nonces,
//! node ids, cluster id and offered versions cannot be altered in transit. The channel binding is unique to
//! the underlying TLS session, which defeats a man in the middle that terminates TLS. The `hmac` crate
//! compares proofs in constant time.

use std::fmt;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use types::codec::{Codec, Writer};
use types::limits;

/// The authentication method. Both sides must use the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Authentication {
    /// No authentication. For development only: anyone who can reach the port is trusted.
    Open = 0,
    /// A secret shared by all nodes.
    Secret = 1,
    /// Certificates only, verified in both directions by the transport.
    Certificate = 2,
}

impl fmt::Display for Authentication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "no authentication",
            Self::Secret => "the cluster secret",
            Self::Certificate => "certificates",
        })
    }
}

/// The secret is shorter than [`limits::PEER_SECRET_BYTES_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the secret must have at least {} bytes", limits::PEER_SECRET_BYTES_MIN)]
pub struct SecretTooShort;

/// The cluster's shared secret. Redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Arc<[u8]>);

impl Secret {
    /// Fails if `secret` is shorter than [`limits::PEER_SECRET_BYTES_MIN`] bytes.
    pub fn new(secret: &[u8]) -> Result<Self, SecretTooShort> {
        if secret.len() < limits::PEER_SECRET_BYTES_MIN {
            Err(SecretTooShort)
        } else {
            Ok(Self(secret.into()))
        }
    }

    /// The raw secret, for key derivation.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// What a node requires before it trusts a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trust {
    /// The peer must prove that it knows the secret.
    Secret(Secret),
    /// The transport must have verified the peer's certificate. The caller that creates the link ensures
    /// this.
    Certificate,
    /// Trust any peer. For development only.
    Insecure,
}

impl Trust {
    /// The authentication method to advertise in the hello.
    #[must_use]
    pub fn authentication(&self) -> Authentication {
        match self {
            Self::Secret(_) => Authentication::Secret,
            Self::Certificate => Authentication::Certificate,
            Self::Insecure => Authentication::Open,
        }
    }

    pub(crate) fn secret(&self) -> Option<&Secret> {
        match self {
            Self::Secret(secret) => Some(secret),
            Self::Certificate | Self::Insecure => None,
        }
    }
}

/// The side of the connection that a node is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Dialer,
    Acceptor,
}

impl Role {
    pub(crate) fn other(self) -> Self {
        match self {
            Self::Dialer => Self::Acceptor,
            Self::Acceptor => Self::Dialer,
        }
    }

    fn label(self) -> &'static [u8] {
        match self {
            Self::Dialer => b"malachi peer 1 dialler",
            Self::Acceptor => b"malachi peer 1 accepter",
        }
    }
}

/// The handshake data that both proofs cover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transcript<'a> {
    pub(crate) binding: &'a [u8],
    pub(crate) dialer: &'a [u8],
    pub(crate) acceptor: &'a [u8],
}

impl Transcript<'_> {
    fn mac(&self, secret: &Secret, prover: Role) -> Hmac<Sha256> {
        let mut bytes = BytesMut::new();
        bytes.extend_from_slice(prover.label());
        bytes.put_blob(self.binding);
        bytes.put_blob(self.dialer);
        bytes.put_blob(self.acceptor);
        let mut mac = Hmac::<Sha256>::new_from_slice(&secret.0).expect("HMAC accepts keys of any length");
        mac.update(&bytes);
        mac
    }

    /// Computes the proof for `prover`. The proof is empty if there is no secret.
    pub(crate) fn prove(&self, secret: Option<&Secret>, prover: Role) -> Bytes {
        secret.map_or_else(Bytes::new, |secret| {
            Bytes::copy_from_slice(&self.mac(secret, prover).finalize().into_bytes())
        })
    }

    /// Whether `proof` is valid for `prover`.
    pub(crate) fn verify(&self, secret: Option<&Secret>, prover: Role, proof: &[u8]) -> bool {
        match secret {
            None => proof.is_empty(),
            Some(secret) => self.mac(secret, prover).verify_slice(proof).is_ok(),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn proof_binds_secret_role_channel_and_both_hellos() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let good = Transcript { binding: b"x", dialer: b"one", acceptor: b"two" };
        let proof = good.prove(Some(&secret), Role::Dialer);
        let hex: String = proof.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
        assert!(good.verify(Some(&secret), Role::Dialer, &proof));
        assert!(!good.verify(Some(&secret), Role::Acceptor, &proof));
        assert!(!good.verify(Some(&secret), Role::Dialer, &proof[..31]));
        assert!(!good.verify(Some(&secret), Role::Dialer, b""));
        let other = Secret::new(b"0123456789abcdeg").unwrap();
        assert!(!good.verify(Some(&other), Role::Dialer, &proof));
        for bad in [
            Transcript { binding: b"", ..good },
            Transcript { dialer: b"onet", acceptor: b"wo", ..good },
            Transcript { dialer: b"two", acceptor: b"one", ..good },
        ] {
            assert!(!bad.verify(Some(&secret), Role::Dialer, &proof));
        }
    }

    #[test]
    fn proof_must_be_empty_without_a_secret() {
        let transcript = Transcript { binding: b"", dialer: b"", acceptor: b"" };
        assert_eq!(transcript.prove(None, Role::Dialer), Bytes::new());
        assert!(transcript.verify(None, Role::Dialer, b""));
        assert!(!transcript.verify(None, Role::Dialer, b"x"));
    }

    #[test]
    fn secret_has_a_minimum_length_and_is_redacted() {
        assert_eq!(Secret::new(b"0123456789abcde"), Err(SecretTooShort));
        assert_eq!(format!("{:?}", Secret::new(b"0123456789abcdef").unwrap()), "***");
    }

    const GOLDEN: &str = "6d52150936a712cbc4c653ee5fba85a14df7643fdd68e6c13a45a811ee7ba7a4";
}
