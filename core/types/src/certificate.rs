//! Explains the certificates that Java and OpenSSL accept, but rustls does not.

use std::fmt::Display;

/// The name of the verifier's error, and its cause and remedy. HTTP clients hide the error's type, but not its name.
const ADVICE: [(&str, &str); 3] = [
    (
        "UnsupportedCertVersion",
        "the certificate, or that of an intermediate CA, has X.509 version 1, which Malachi cannot verify; issue it \
         again with an extension, which makes it version 3, as in `openssl x509 -req ... -extfile <(echo \
         subjectAltName=DNS:HOST)`",
    ),
    (
        "UnsupportedSignatureAlgorithm",
        "the certificate is signed with an algorithm that Malachi does not accept, such as SHA-1; issue it again with \
         SHA-256, from a CA with a key of type RSA, P-256, P-384, P-521 or Ed25519",
    ),
    (
        "CaUsedAsEndEntity",
        "the certificate is that of a CA, which Malachi does not accept for a server or client; issue another with \
         it, or create it again with `openssl req -x509 ... -addext basicConstraints=CA:FALSE`",
    ),
];

/// The cause and the remedy of a TLS error, if it is about such a certificate, explained already or not.
pub fn advice(error: &dyn Display) -> Option<&'static str> {
    let text = error.to_string();
    ADVICE
        .into_iter()
        .find(|(name, advice)| text.contains(name) || text.contains(advice))
        .map(|(_, advice)| advice)
}

/// The [`advice`] for `error`, or else its own text.
pub fn explain(error: &dyn Display) -> String {
    advice(error).map_or_else(|| error.to_string(), str::to_owned)
}
