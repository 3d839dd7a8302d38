//! What the node knows about a client certificate.
//!
//! By default a certificate logs in as its subject, and has its common name as a second name. Allow rules and accounts
//! apply only under the first. What stops a client, which is a deny rule or a deleted account, applies under both.
//! With `MALACHI_MTLS_POLICY=by_port`, the native and HTTP ports swap the two.

use std::sync::Arc;

use bytes::Bytes;

/// The certificate with which a session logged in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its second name, if it has one.
    pub other_name: Option<Arc<str>>,
}

/// A certificate that the TLS layer has verified.
#[derive(Clone, Debug)]
pub struct CertificateLogin {
    /// Its name on this port.
    pub name: Bytes,
    pub certificate: Certificate,
    pub account: AccountUse,
}

/// What an account of the certificate's name means to its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountUse {
    /// It must exist.
    Required,
    /// It applies if it exists.
    Optional,
    /// It belongs to somebody else.
    Ignored,
}

/// The common name of a subject in the form of RFC 2253. That form lists the parts of a
/// subject backwards, so the certificate's first common name is in the last part that has one.
#[must_use]
pub fn common_name(subject: &str) -> Option<String> {
    let parts = split_unescaped(subject, ',');
    let mut attributes = parts.into_iter().rev().flat_map(|part| split_unescaped(part, '+'));
    let escaped = attributes.find_map(|attribute| attribute.strip_prefix("CN="))?;
    let mut name = String::new();
    let mut characters = escaped.chars();
    while let Some(character) = characters.next() {
        name.push(if character == '\\' { characters.next()? } else { character });
    }
    // A common name must not pose as a subject.
    Some(name).filter(|name| !name.is_empty() && !name.contains('='))
}

fn split_unescaped(text: &str, separator: char) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if character == separator && !is_escaped {
            parts.push(&text[start..index]);
            start = index + separator.len_utf8();
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    parts.push(&text[start..]);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_name_is_the_first_in_the_certificate() {
        for (subject, expected) in [
            ("CN=alice", Some("alice")),
            ("OU=a,CN=alice,O=b", Some("alice")),
            ("CN=second,CN=first,O=b", Some("first")),
            ("O=b+CN=first+CN=second", Some("first")),
            (r"CN=\ a\, Inc.\\,O=b", Some(r" a, Inc.\")),
            (r"CN=alice,O=b\,CN=admin", Some("alice")),
            (r"CN=CN\=admin", None),
            ("O=b", None),
            ("alice", None),
            ("CN=", None),
            (r"CN=a\", None),
        ] {
            assert_eq!(common_name(subject).as_deref(), expected, "{subject}");
        }
    }
}
