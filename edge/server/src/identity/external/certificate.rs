//! Reads the user name from a client certificate whose chain the TLS layer has verified.

use std::sync::Arc;

use broker::api::certificate::{AccountUse, Certificate, CertificateLogin, common_name};
use types::limits;
use x509_parser::extensions::GeneralName;

use super::subject::{Rules, distinguished_name};
use crate::identity::is_valid_username;
use crate::telemetry::to_bounded_string;

/// How certificates name their users.
#[derive(Clone, Debug)]
pub(super) struct Naming {
    pub(super) policy: Policy,
    pub(super) rules: Rules,
    /// The accounts that a mapped subject may use, or `*`.
    pub(super) local_users: Vec<String>,
}

/// Which field names the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    /// The subject. The common name gives nothing, but what stops that name stops the certificate.
    Default,
    /// The port's own field. What stops either name stops the certificate.
    ByPort,
    Field(NameField),
}

impl Naming {
    pub(super) fn gives_two_names(&self) -> bool {
        matches!(self.policy, Policy::Default | Policy::ByPort)
    }

    /// Fails with the reason for the audit log.
    pub(super) fn login(&self, der: &[u8], port_field: NameField) -> Result<CertificateLogin, &'static str> {
        let field = match self.policy {
            Policy::Default => NameField::Subject,
            Policy::ByPort => port_field,
            Policy::Field(field) => field,
        };
        let name = field.read(der)?;
        // A common name must not pose as a subject that has an account for the Kafka ports.
        if self.gives_two_names() && field == NameField::CommonName && name.contains('=') {
            return Err("no_identity");
        }
        let other_name = match field {
            _ if !self.gives_two_names() => None,
            NameField::Subject => common_name(&name),
            _ => NameField::Subject.read(der).ok(),
        };
        // No rule can have a longer one.
        let other_name = other_name.filter(|other_name| other_name.len() <= limits::KAFKA_ID_BYTES_MAX);
        let certificate = Certificate { other_name: other_name.map(Arc::from) };
        if field != NameField::Subject {
            return Ok(CertificateLogin { name: name.into(), certificate, account: AccountUse::Required });
        }
        let principal = self.principal(&name).inspect_err(|reason| log_refusal(name.as_bytes(), reason))?;
        // Rules that were copied from a Kafka cluster must not turn `CN=admin` into our administrator.
        let may_be_local =
            principal == name || self.local_users.iter().any(|user| *user == principal || user == "*");
        let account = if may_be_local { AccountUse::Optional } else { AccountUse::Ignored };
        Ok(CertificateLogin { name: principal.into(), certificate, account })
    }

    fn principal(&self, subject: &str) -> Result<String, &'static str> {
        let principal = self.rules.apply(subject).ok_or("no_matching_rule")?;
        if is_valid_username(principal.as_bytes()) { Ok(principal) } else { Err("invalid_username") }
    }
}

/// A Kafka client sees only a closed connection, and the audit event has no user to name.
pub(super) fn log_refusal(subject: &[u8], reason: &str) {
    tracing::info!(subject = to_bounded_string(subject), reason, "certificate refused");
}

/// The part of a certificate that names the user: the subject, its common name, or a subject alternative name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameField {
    Subject,
    CommonName,
    Uri,
    Dns,
    Email,
}

impl NameField {
    /// Returns the first name of this kind, or the reason for the audit log.
    pub(super) fn read(self, der: &[u8]) -> Result<String, &'static str> {
        const MALFORMED: &str = "malformed_certificate";
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|_| MALFORMED)?;
        // A resumed TLS session or a kept HTTP connection can outlive the certificate.
        if !certificate.validity().is_valid() {
            return Err("certificate_expired");
        }
        if self == Self::Subject {
            return distinguished_name(certificate.subject()).ok_or(MALFORMED);
        }
        let name = if self == Self::CommonName {
            certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok())
        } else {
            let extension = certificate.subject_alternative_name().map_err(|_| MALFORMED)?;
            let mut names = extension.into_iter().flat_map(|extension| &extension.value.general_names);
            names.find_map(|name| match (self, name) {
                (Self::Uri, GeneralName::URI(name))
                | (Self::Dns, GeneralName::DNSName(name))
                | (Self::Email, GeneralName::RFC822Name(name)) => Some(*name),
                _ => None,
            })
        };
        name.filter(|name| !name.is_empty()).map(str::to_owned).ok_or("no_identity")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    fn read(field: NameField, params: &CertificateParams) -> Result<String, &'static str> {
        field.read(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
    }

    #[test]
    fn the_first_name_of_the_configured_kind_is_the_user() {
        let mut params = CertificateParams::new(["one.test".to_owned(), "two.test".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "alice");
        assert_eq!(read(NameField::Uri, &params), Err("no_identity"));
        params.subject_alt_names.push(SanType::URI("spiffe://test/a".try_into().unwrap()));
        params.subject_alt_names.push(SanType::Rfc822Name("a@test".try_into().unwrap()));
        let fields = [NameField::CommonName, NameField::Dns, NameField::Uri, NameField::Email];
        let names = fields.map(|field| read(field, &params).unwrap());
        assert_eq!(names, ["alice", "one.test", "spiffe://test/a", "a@test"]);
    }

    #[test]
    fn mapped_subject_uses_only_a_listed_account() {
        let rules = Rules::parse("RULE:CN=(admin|ops)/$1/,DEFAULT").unwrap();
        let naming = Naming { policy: Policy::Default, rules, local_users: vec!["ops".to_owned()] };
        for (name, expected) in [("admin", false), ("ops", true), ("unmapped", true)] {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let login = naming.login(certificate.der(), NameField::Subject);
            assert_eq!(login.unwrap().account == AccountUse::Optional, expected, "{name}");
        }
    }

    #[test]
    fn each_port_knows_the_name_of_the_other_unless_a_policy_gives_them_one() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, " a, b+c\\");
        params.distinguished_name.push(DnType::OrganizationName, "x,CN=admin");
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let logins = |policy| {
            let naming = Naming { policy, rules: Rules::parse("DEFAULT").unwrap(), local_users: Vec::new() };
            [NameField::CommonName, NameField::Subject]
                .map(|port| naming.login(certificate.der(), port).unwrap())
        };
        let [native, kafka] = logins(Policy::ByPort);
        assert_eq!(native.certificate.other_name.unwrap().as_bytes(), &kafka.name[..]);
        assert_eq!(kafka.certificate.other_name.as_ref().unwrap().as_bytes(), &native.name[..]);
        for login in logins(Policy::Default) {
            assert_eq!(login.name, kafka.name);
            assert_eq!(login.certificate.other_name.unwrap().as_bytes(), &native.name[..]);
        }
        for login in logins(Policy::Field(NameField::Subject)) {
            assert_eq!(login.certificate.other_name, None);
        }
    }

    #[test]
    fn subject_must_map_to_a_valid_name() {
        let rules = Rules::parse("RULE:CN=(.*)/$1/").unwrap();
        let naming = Naming { policy: Policy::Default, rules, local_users: Vec::new() };
        assert_eq!(naming.principal("O=other"), Err("no_matching_rule"));
        assert_eq!(naming.principal("CN=*"), Err("invalid_username"));
    }

    #[test]
    fn unusable_certificates_name_nobody() {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "");
        assert_eq!(read(NameField::CommonName, &params), Err("no_identity"));
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        assert_eq!(read(NameField::CommonName, &params), Err("certificate_expired"));
        assert_eq!(NameField::CommonName.read(b"junk"), Err("malformed_certificate"));
    }
}
