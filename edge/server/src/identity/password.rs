//! Password hashing and password policy.
//!
//! Hashes are Argon2id, stored as PHC strings. Verification reads the parameters from the string, within
//! limits, so hashes stay valid when the configured cost changes. SCRAM verifiers may follow the string.

use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, PasswordHasher, PasswordVerifier, Version};
use broker::api::kafka::scram::{
    LAST_CREDENTIAL, Mechanism, NO_PASSWORD, SEPARATOR, credential_for_passwords, without_verifiers,
};
use connection::kafka::scram::Verifier;
use types::limits;

use super::scram::is_credential_of;
use crate::config::{Environment, Values};

/// Maximum password length. Bounds the part of the hashing cost that grows with the input.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1024;
const SALT_BYTES: usize = 16;
const TAG_BYTES: usize = 32;
/// Limits on the memory, passes and lanes of a stored hash. This broker never produces a hash above them.
const MEMORY_KIB_MAX: u32 = 64 * 1024;
const PASSES_MAX: u32 = 16;
const LANES_MAX: u32 = 16;
const LIGHT_MEMORY_KIB: u32 = 8 * 1024;
/// The most memory that one hash takes.
pub(super) const HASH_BYTES_MAX: usize = MEMORY_KIB_MAX as usize * 1024;

/// The Argon2 cost for new hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// 64 MiB, 3 passes, 4 lanes.
    Full,
    /// 8 MiB, 1 pass. For development and tests, where logins should be fast and the passwords are public.
    Light,
}

/// The hashing cost and strength requirements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PasswordPolicy {
    pub(super) cost: Cost,
    /// Whether to reject short and trivial passwords.
    pub(super) require_strong: bool,
    /// Minimum length of a strong password, in characters.
    pub(super) chars_min: usize,
    /// Whether a new hash is followed by SCRAM verifiers.
    pub(super) scram: bool,
}

/// Builds the password policy from the configuration.
pub(crate) fn password_policy(values: &mut Values, environment: Environment) -> PasswordPolicy {
    let cost = match values.text("PASSWORD_HASH") {
        Some("light") => Cost::Light,
        Some(_) => Cost::Full,
        None if environment != Environment::Production => Cost::Light,
        None => Cost::Full,
    };
    if cost == Cost::Light && environment == Environment::Production {
        values.refuse("PASSWORD_HASH", "is too weak against brute force for production");
    }
    PasswordPolicy {
        cost,
        require_strong: environment == Environment::Production || values.flag("REQUIRE_STRONG_PASSWORDS"),
        chars_min: configured_chars_min(values),
        scram: values.flag("KAFKA_SCRAM"),
    }
}

/// Why hashing failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The OS provided no random bytes for the salt.
    #[error("cannot generate random bytes")]
    NoRandomness,
    /// Argon2 failed, most likely for lack of memory.
    #[error("password hashing failed")]
    Failed,
}

impl PasswordPolicy {
    /// Whether `password` is acceptable as a new password of `user`.
    pub(crate) fn allows(&self, user: &[u8], password: &[u8]) -> bool {
        (1..=PASSWORD_BYTES_MAX).contains(&password.len())
            && !(self.require_strong && self.weakness(user, password).is_some())
    }

    /// Why `password` is not strong, as a clause for an error message. `None` if it is.
    pub(super) fn weakness(&self, user: &[u8], password: &[u8]) -> Option<String> {
        let length = String::from_utf8_lossy(password).chars().count();
        let required = self.chars_min;
        if length < required {
            return Some(format!("it has {length} characters, but {required} are required"));
        }
        super::trivial::problem(&user[..user.len().min(limits::USER_NAME_BYTES_MAX)], password)
            .map(str::to_owned)
    }

    /// Hashes `password` with a fresh salt and returns the PHC string. CPU-intensive.
    pub(crate) fn hash(&self, password: &[u8]) -> Result<String, Error> {
        self.hash_replacing(password, None)
    }

    /// Like [`hash`](Self::hash), but the SCRAM verifiers keep the salts that they have in `replaced`.
    pub(super) fn hash_replacing(&self, password: &[u8], replaced: Option<&str>) -> Result<String, Error> {
        let mut salt = [0; SALT_BYTES];
        getrandom::fill(&mut salt).map_err(|_| Error::NoRandomness)?;
        let hash = self.hasher().hash_password_with_salt(password, &salt).map_err(|_| Error::Failed)?;
        let verifiers =
            if self.scram { super::scram::verifiers(password, replaced) } else { Ok(String::new()) };
        Ok(hash.to_string() + &verifiers.map_err(|_| Error::NoRandomness)?)
    }

    /// Whether `password` matches `hash`, or the credential that Kafka's API has set last in its place. Every check
    /// runs Argon2, so that a missing or malformed hash takes just as long and no guess is cheap.
    pub(crate) fn verify(&self, hash: Option<&str>, password: &[u8]) -> bool {
        // An empty or oversized password can never match, but is hashed anyway.
        let (password, has_valid_length) = match password.get(..PASSWORD_BYTES_MAX) {
            Some(start) if password.len() > PASSWORD_BYTES_MAX => (start, false),
            Some(_) | None => (password, !password.is_empty()),
        };
        let parsed = hash.and_then(|hash| PasswordHash::new(without_verifiers(hash)).ok());
        match parsed.filter(|parsed| parsed.hash.is_some() && is_within_cost_limits(parsed)) {
            Some(parsed) => self.hasher().verify_password(password, &parsed).is_ok() && has_valid_length,
            None => {
                let mut tag = [0; TAG_BYTES];
                let hashed = self.hasher().hash_password_into(password, &[0; SALT_BYTES], &mut tag);
                std::hint::black_box((hashed.is_ok(), tag));
                let credential = hash.and_then(credential_for_passwords);
                credential.is_some_and(|credential| is_credential_of(credential, password))
                    && has_valid_length
            }
        }
    }

    fn hasher(&self) -> Argon2<'static> {
        let (memory_kib, passes, lanes) = match self.cost {
            Cost::Full => (64 * 1024, 3, 4),
            Cost::Light => (LIGHT_MEMORY_KIB, 1, 1),
        };
        let params = Params::new(memory_kib, passes, lanes, Some(TAG_BYTES));
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params.expect("the Argon2 parameters are valid"))
    }
}

/// Whether `hash` has the cost that development mode gives it.
pub(super) fn is_light(hash: &str) -> bool {
    PasswordHash::new(without_verifiers(hash))
        .is_ok_and(|hash| hash.params.get_decimal("m") == Some(LIGHT_MEMORY_KIB))
}

fn is_within_cost_limits(hash: &PasswordHash) -> bool {
    let within = |name, max| hash.params.get_decimal(name).is_none_or(|value| value <= max);
    within("m", MEMORY_KIB_MAX) && within("t", PASSES_MAX) && within("p", LANES_MAX)
}

/// Returns `hash` if logins can verify all of its parts within the cost limits.
pub fn importable_hash(hash: &[u8]) -> Option<&str> {
    let hash = std::str::from_utf8(hash).ok()?;
    let is_usable =
        hash.splitn(1 + Mechanism::ALL.len(), SEPARATOR).enumerate().all(|(index, part)| match index {
            _ if part.len() > limits::PASSWORD_HASH_BYTES_MAX => false,
            0 => {
                part == NO_PASSWORD || part == LAST_CREDENTIAL || is_subject(part) || is_complete_argon2(part)
            }
            _ => Verifier::parse(part).is_some(),
        });
    is_usable.then_some(hash)
}

fn is_subject(phc: &str) -> bool {
    phc.starts_with(broker::api::session::Subject::HASH_PREFIX) && phc.bytes().all(|it| it.is_ascii_graphic())
}

fn is_complete_argon2(phc: &str) -> bool {
    let Ok(parsed) = PasswordHash::new(phc) else { return false };
    parsed.algorithm.as_str().parse::<Algorithm>().is_ok()
        && parsed.version.is_some_and(|version| Version::try_from(version).is_ok())
        // A repeated parameter could pass the limits with one value and be used with the other.
        && parsed.params.iter().count() == 3
        && ["m", "t", "p"].into_iter().all(|name| parsed.params.get_decimal(name).is_some())
        && is_within_cost_limits(&parsed)
        && Params::try_from(&parsed).is_ok()
        && parsed.hash.is_some()
}

/// `MIN_PASSWORD_LEN` if strong passwords are required, and otherwise 0.
pub(super) fn configured_chars_min(values: &Values) -> usize {
    if values.flag("REQUIRE_STRONG_PASSWORDS") { values.count("MIN_PASSWORD_LEN") } else { 0 }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(super) mod tests {
    use super::*;

    pub(crate) const LIGHT: PasswordPolicy =
        PasswordPolicy { cost: Cost::Light, require_strong: false, chars_min: 12, scram: false };

    #[test]
    fn hash_with_scram_verifiers_is_verified_and_imported() {
        let hash = PasswordPolicy { scram: true, ..LIGHT }.hash(b"secret").unwrap();
        assert!(Mechanism::ALL.iter().all(|it| it.verifier(&hash).is_some()));
        assert!(LIGHT.verify(Some(&hash), b"secret") && !LIGHT.verify(Some(&hash), b"other"));
        let scram_only = hash.replace(without_verifiers(&hash), NO_PASSWORD);
        assert!(!LIGHT.verify(Some(&scram_only), b"secret"));
        assert!(
            importable_hash(hash.as_bytes()).is_some() && importable_hash(scram_only.as_bytes()).is_some()
        );
        assert_eq!(importable_hash(hash.replace("$4096:", "$1:").as_bytes()), None);
    }

    #[test]
    fn sent_password_is_checked_against_the_last_credential() {
        let credential = |mechanism: Mechanism, password: &str| {
            let verifiers = super::super::scram::verifiers(password.as_bytes(), None).unwrap();
            mechanism.verifier(&verifiers).unwrap().to_owned()
        };
        for [first, last] in [[Mechanism::Sha256, Mechanism::Sha512], [Mechanism::Sha512, Mechanism::Sha256]]
        {
            let hash = format!("{LAST_CREDENTIAL};{};{}", credential(first, "old"), credential(last, "new"));
            assert!(LIGHT.verify(Some(&hash), b"new"));
            assert!(!LIGHT.verify(Some(&hash), b"old"));
            assert!(importable_hash(hash.as_bytes()).is_some(), "a backup must restore it");
        }
        let empty = format!("{LAST_CREDENTIAL};{}", credential(Mechanism::Sha256, ""));
        assert!(!LIGHT.verify(Some(&empty), b""));
        assert!(!LIGHT.verify(Some(LAST_CREDENTIAL), b"new"));
    }

    #[test]
    fn single_sign_on_account_is_imported_but_has_no_password() {
        assert!(importable_hash(b"$sso$abcdefghijkl").is_some());
        assert!(!LIGHT.verify(Some("$sso$abcdefghijkl"), b"abcdefghijkl"));
    }

    #[test]
    fn only_the_exact_password_verifies_and_hashes_are_salted() {
        let first = LIGHT.hash(b"secret").unwrap();
        let second = LIGHT.hash(b"secret").unwrap();
        assert_ne!(first, second);
        assert!(first.starts_with("$argon2id$v=19$m=8192,t=1,p=1$"), "{first}");
        assert!(LIGHT.verify(Some(&first), b"secret") && LIGHT.verify(Some(&second), b"secret"));
        for wrong in ["secre", "secrets", "Secret", "", "secretsecret"] {
            assert!(!LIGHT.verify(Some(&first), wrong.as_bytes()), "{wrong}");
        }
        assert!(!LIGHT.verify(None, b"secret"));
    }

    #[test]
    fn full_cost_hash_has_documented_parameters_and_verifies_under_light_policy() {
        let full = PasswordPolicy { cost: Cost::Full, ..LIGHT };
        let hash = full.hash(b"secret").unwrap();
        let parts: Vec<&str> = hash.split('$').collect();
        assert_eq!(parts[1..4], ["argon2id", "v=19", "m=65536,t=3,p=4"]);
        assert_eq!((parts[4].len(), parts[5].len()), (22, 43), "16 bytes of salt, 32 of tag");
        assert!(LIGHT.verify(Some(&hash), b"secret") && !LIGHT.verify(Some(&hash), b"other"));
    }

    #[test]
    fn malformed_or_too_expensive_hash_never_verifies() {
        let good = LIGHT.hash(b"secret").unwrap();
        for bad in [
            String::new(),
            "plain".to_owned(),
            good.replace("m=8192", "m=4194304"),
            good.replace("t=1", "t=1000"),
            good.replace("argon2id", "argon2x"),
            good[..good.len() - 4].to_owned(),
        ] {
            assert!(!LIGHT.verify(Some(&bad), b"secret"), "{bad}");
        }
    }

    #[test]
    fn length_is_always_checked_and_strength_only_when_required() {
        let strong = PasswordPolicy { require_strong: true, ..LIGHT };
        for (password, weak, allowed) in [
            ("", true, false),
            ("x", true, true),
            ("admin123", true, true),
            ("a-long-passphrase", false, true),
            ("äöüéèêàâçñßø", false, true),
            ("äöüéèêàâçñß", true, true),
        ] {
            assert_eq!(LIGHT.allows(b"ann", password.as_bytes()), allowed, "{password}");
            assert_eq!(strong.allows(b"ann", password.as_bytes()), allowed && !weak, "{password}");
        }
        assert!(
            LIGHT.allows(b"ann", &[b'x'; PASSWORD_BYTES_MAX])
                && !LIGHT.allows(b"ann", &[b'x'; PASSWORD_BYTES_MAX + 1])
        );
        assert!(!LIGHT.verify(Some(&LIGHT.hash(&[b'x'; PASSWORD_BYTES_MAX]).unwrap()), &[b'x'; 1025]));
    }

    #[test]
    fn only_complete_argon2_hashes_of_bounded_cost_are_imported() {
        let policy = PasswordPolicy { cost: Cost::Light, require_strong: false, chars_min: 0, scram: false };
        let hash = policy.hash(b"x").unwrap();
        assert_eq!(importable_hash(hash.as_bytes()), Some(&hash[..]));
        for (from, to) in [
            ("m=8192", "m=4194304"),
            ("m=8192", "m=1"),
            ("m=8192", "m=8192,m=4194304"),
            ("t=1", "t=9999"),
            ("t=1", "t=0"),
            ("p=1", "p=4294967295"),
            ("v=19", "v=7"),
            ("argon2id", "scrypt"),
            (&hash[hash.rfind('$').unwrap()..], ""),
        ] {
            assert_eq!(importable_hash(hash.replace(from, to).as_bytes()), None, "{to}");
        }
    }
}
