//! A minimal certificate authority. Keys are ECDSA P-256, and everything is passed as PEM text.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

pub(super) const CA_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates start this early, so that a host whose clock is behind accepts them.
const BACKDATE: Duration = Duration::from_secs(3600);

/// Whom a certificate identifies.
#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(super) common_name: String,
    /// A node's DNS names and IP addresses. A client has none, and its certificate lacks serverAuth, which
    /// the peer port requires.
    pub(super) hosts: Vec<String>,
}

impl Subject {
    /// A node's first host, as the settings take it.
    pub(crate) fn peer_host(&self) -> Option<String> {
        self.hosts.first().map(|host| if host.contains(':') { format!("[{host}]") } else { host.clone() })
    }
}

pub(super) struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    not_after: SystemTime,
}

impl Authority {
    /// Returns the certificate of a new CA with this key.
    pub(super) fn self_sign(key: &KeyPair) -> anyhow::Result<String> {
        // The old and the new CA of a rotation share a bundle, so their names must differ.
        let id = u32::from_be_bytes(*key.public_key_raw().last_chunk().context("the key is too short")?);
        let subject = Subject { common_name: format!("Malachi CA {id:08x}"), hosts: Vec::new() };
        let mut params = params(&subject, SystemTime::now() + CA_DAYS * DAY)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params.self_signed(key)?.pem())
    }

    /// Uses the first certificate in `pem`. Fails if it has expired or does not match `key`.
    pub(super) fn open(pem: &str, key: KeyPair) -> anyhow::Result<Self> {
        let (_, block) = parse_x509_pem(pem.as_bytes())?;
        let ca = block.parse_x509()?;
        let public_key = &*ca.public_key().subject_public_key.data;
        ensure!(public_key == key.public_key_raw(), "the CA certificate does not match the CA key");
        ensure!(ca.validity().is_valid(), "the CA certificate has expired or is not valid yet");
        let not_after = ca.validity().not_after.to_datetime().into();
        Ok(Self { pem: pem.to_owned(), issuer: Issuer::from_ca_cert_pem(pem, key)?, not_after })
    }

    /// Returns a certificate that expires after `days`, or with the CA if that is sooner.
    pub(super) fn issue(&self, subject: &Subject, key: &KeyPair, days: u32) -> anyhow::Result<String> {
        let mut params = params(subject, self.not_after.min(SystemTime::now() + days * DAY))?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            if subject.hosts.is_empty() { vec![ClientAuth] } else { vec![ServerAuth, ClientAuth] };
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// Issues `pem` again, for the same subject and key. Fails unless this CA signed it.
    pub(super) fn renew(&self, pem: &str, key: &KeyPair, days: u32) -> anyhow::Result<String> {
        let old = parse_x509_pem(pem.as_bytes())?.1;
        let ca = parse_x509_pem(self.pem.as_bytes())?.1;
        let old = old.parse_x509()?;
        let ca = ca.parse_x509()?;
        ensure!(!old.is_ca(), "a CA cannot be renewed; create a new one in another directory");
        ensure!(old.verify_signature(Some(ca.public_key())).is_ok(), "another CA issued it");
        ensure!(*old.public_key().subject_public_key.data == *key.public_key_raw(), "its key file differs");
        let common_name = old.subject().iter_common_name().next().context("it has no common name")?;
        let is_node = old.extended_key_usage()?.is_some_and(|usage| usage.value.server_auth);
        let names = old.subject_alternative_name()?.map(|names| &names.value.general_names);
        ensure!(is_node == names.is_some(), "`malachi cert` did not issue it");
        let hosts = names.into_iter().flatten().filter_map(host).collect();
        self.issue(&Subject { common_name: common_name.as_str()?.to_owned(), hosts }, key, days)
    }
}

fn params(subject: &Subject, not_after: SystemTime) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(subject.hosts.clone())?;
    let now = SystemTime::now();
    params.distinguished_name.push(DnType::CommonName, subject.common_name.as_str());
    (params.not_before, params.not_after) = ((now - BACKDATE).into(), not_after.into());
    // The default derives from the key, so a renewal would repeat it, which browsers reject.
    params.serial_number = Some(u64::try_from(now.duration_since(UNIX_EPOCH)?.as_nanos())?.into());
    Ok(params)
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}
