//! Reads TLS and SASL settings from Kafka client properties, under Java's or librdkafka's names.
//!
//! A property that asks for protection is honoured or refused, and never ignored.

use std::collections::BTreeMap;
use std::path::PathBuf;

use client::{Tls, TlsFiles};
use kafka::properties::Property;

use crate::sasl::Sasl;

const PROTOCOL: &str = "security.protocol";
const PEM_ONLY: &str = "certificates and keys must be unencrypted PEM files";
/// Only librdkafka knows these, and its files have no escapes.
const VERBATIM: [&str; 5] =
    ["sasl.username", "sasl.password", "ssl.ca.location", "ssl.certificate.location", "ssl.key.location"];
/// The starts of the security properties whose absence weakens nothing. The passwords open files that `Tls::open`
/// refuses, and the others tune logins that the importer does not make.
const NEEDLESS: [&str; 8] = [
    "ssl.key.password",
    "ssl.keystore.password",
    "ssl.truststore.password",
    "sasl.kerberos.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.login.connect.timeout.ms",
    "sasl.login.read.timeout.ms",
];

/// Client properties. Each is removed when it is used. Errors never quote a value, which may be a password.
#[derive(Default)]
pub struct Properties(BTreeMap<String, String>);

impl Properties {
    /// Adds the lines of a properties file.
    pub fn read(&mut self, text: &str) -> Result<(), String> {
        let mut escaped = String::new();
        for line in text.split_inclusive(['\n', '\r']) {
            if VERBATIM.iter().any(|name| line.trim_start().starts_with(name)) {
                escaped.push_str(&line.replace('\\', r"\\"));
            } else {
                escaped.push_str(line);
            }
        }
        for Property { line, name, value } in kafka::properties::parse(&escaped)? {
            self.insert(&name, &value).map_err(|error| format!("line {line}: {error}"))?;
        }
        Ok(())
    }

    /// Adds or replaces one `key=value`, which has no escapes.
    pub fn set(&mut self, property: &str) -> Result<(), &'static str> {
        let (key, value) = property.split_once(['=', ':']).ok_or("expected a property as KEY=VALUE")?;
        self.insert(key.trim(), value.trim())
    }

    fn insert(&mut self, key: &str, value: &str) -> Result<(), &'static str> {
        // An invisible character could hide `security.protocol`.
        if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
            return Err("expected a property as KEY=VALUE, whose key has only ASCII letters, digits and ._-");
        }
        self.0.insert(key.replace("sasl.mechanisms", "sasl.mechanism"), value.to_owned());
        Ok(())
    }

    /// The keys that had no effect.
    pub fn unused(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn security(&mut self) -> Result<(Option<Tls>, Option<Sasl>), String> {
        let protocol = self.0.remove(PROTOCOL).map(|it| it.to_uppercase());
        let host_check = self.0.remove("ssl.endpoint.identification.algorithm");
        // Elsewhere, an empty value asks for nothing. And a key without one may be a stray password.
        self.0.retain(|_, value| !value.is_empty());
        let (has_tls, has_sasl) = match protocol.as_deref() {
            None => return self.check_nothing_is_protected().map(|()| (None, None)),
            Some("PLAINTEXT") => (false, false),
            Some("SSL") => (true, false),
            Some("SASL_PLAINTEXT") => (false, true),
            Some("SASL_SSL") => (true, true),
            Some(_) => return Err(format!("{PROTOCOL} must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")),
        };
        let tls = has_tls.then(|| self.tls_files(host_check.as_deref())).transpose()?;
        let sasl = has_sasl.then(|| self.sasl()).transpose()?;
        self.refuse_unused("security.")?;
        if has_sasl {
            self.refuse_unused("sasl.")?;
        }
        let Some(files) = tls else { return Ok((None, sasl)) };
        self.refuse_unused("ssl.")?;
        let tls = Tls::open(&files).map_err(|error| format!("{error} ({PEM_ONLY})"))?;
        Ok((Some(tls), sasl))
    }

    /// A user who gives a certificate, a login or a misspelt protocol does not expect clear text.
    fn check_nothing_is_protected(&self) -> Result<(), String> {
        let is_about_security = |key: &&String| {
            key.split(['.', '_', '-']).any(|word| {
                ["security", "ssl", "tls", "sasl"].iter().any(|known| word.eq_ignore_ascii_case(known))
            })
        };
        self.unused().find(is_about_security).map_or(Ok(()), |key| {
            Err(format!(
                "{key} is set, but {PROTOCOL} is not; set it to SSL, SASL_SSL, SASL_PLAINTEXT or PLAINTEXT"
            ))
        })
    }

    fn refuse_unused(&self, prefix: &str) -> Result<(), String> {
        for key in self.unused() {
            let name = key.to_ascii_lowercase();
            if name.starts_with(prefix) && !NEEDLESS.iter().any(|start| name.starts_with(start)) {
                return Err(format!(
                    "the importer cannot honour {key} as it is set; remove it, or use another listener ({PEM_ONLY})"
                ));
            }
        }
        Ok(())
    }

    /// Removes a property whose value asks for what the importer does anyway.
    fn remove_if(&mut self, key: &str, is_met: impl Fn(&str) -> bool) {
        self.0.retain(|name, value| name != key || !is_met(value));
    }

    fn tls_files(&mut self, host_check: Option<&str>) -> Result<TlsFiles, String> {
        for key in ["ssl.truststore.type", "ssl.keystore.type"] {
            self.remove_if(key, |value| value.eq_ignore_ascii_case("PEM"));
        }
        // The importer offers TLS 1.3 and 1.2. Java falls back from the version in `ssl.protocol` too.
        self.remove_if("ssl.protocol", |value| ["TLS", "TLSv1.2", "TLSv1.3"].contains(&value));
        self.remove_if("ssl.enabled.protocols", |list| list.split(',').any(|it| it.trim() == "TLSv1.2"));
        let any_host = match host_check.map(str::to_ascii_lowercase).as_deref() {
            None | Some("https") => false,
            Some("" | "none") => true,
            Some(_) => {
                return Err("ssl.endpoint.identification.algorithm must be https, none or empty".to_owned());
            }
        };
        let verification = self.0.remove("enable.ssl.certificate.verification");
        let insecure = match verification.map(|it| it.to_ascii_lowercase()).as_deref() {
            None | Some("true") => false,
            Some("false") => true,
            Some(_) => return Err("enable.ssl.certificate.verification must be true or false".to_owned()),
        };
        let ca_file = self.path(["ssl.ca.location", "ssl.truststore.location"]);
        let ca_pem = self.0.remove("ssl.truststore.certificates").or_else(|| self.0.remove("ssl.ca.pem"));
        // A continued line loses its line ends.
        let ca_pem = ca_pem.map(|text| {
            text.replace("-----BEGIN", "\n-----BEGIN")
                .replace("-----END", "\n-----END")
                .replace("CERTIFICATE-----", "CERTIFICATE-----\n")
        });
        let chain = self.path(["ssl.certificate.location", "ssl.keystore.location"]);
        let identity = chain.map(|chain| {
            let key = self.0.remove("ssl.key.location").map_or_else(|| chain.clone(), PathBuf::from);
            (chain, key)
        });
        Ok(TlsFiles { ca_file, ca_pem, identity, insecure, any_host })
    }

    /// The file that librdkafka's or Java's key names. If they name different ones, Java's stays unused.
    fn path(&mut self, [librdkafka, java]: [&str; 2]) -> Option<PathBuf> {
        let path = self.0.remove(librdkafka).or_else(|| self.0.remove(java))?;
        self.remove_if(java, |other| other == path);
        Some(path.into())
    }

    fn sasl(&mut self) -> Result<Sasl, String> {
        let jaas = jaas_options(&self.0.remove("sasl.jaas.config").unwrap_or_default());
        // The name is not quoted: after a misplaced quote, it is a part of the password.
        if jaas.keys().any(|name| !["username", "password", "serviceName", "debug"].contains(&name.as_str()))
        {
            return Err(
                "the importer can honour only the username and password of sasl.jaas.config".to_owned()
            );
        }
        let mechanism = self.0.remove("sasl.mechanism").unwrap_or_default().to_uppercase();
        let mut login = |name: &str| {
            let value = self.0.remove(&format!("sasl.{name}")).or_else(|| jaas.get(name).cloned());
            value.ok_or_else(|| format!("{mechanism} needs sasl.{name} or sasl.jaas.config"))
        };
        match &*mechanism {
            "PLAIN" | "SCRAM-SHA-256" | "SCRAM-SHA-512" => {
                Ok(Sasl::Password { user: login("username")?, password: login("password")?, mechanism })
            }
            "OAUTHBEARER" => {
                // Java reads a token's file with this class.
                self.remove_if("sasl.login.callback.handler.class", |class| {
                    class.ends_with(".OAuthBearerLoginCallbackHandler")
                });
                let key = "sasl.oauthbearer.token.endpoint.url";
                let path = self.0.remove(key).and_then(|url| url.strip_prefix("file:").map(PathBuf::from));
                path.map(Sasl::TokenFile).ok_or_else(|| format!("OAUTHBEARER needs {key}=file:PATH"))
            }
            _ => Err("sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER".to_owned()),
        }
    }
}

/// The `name=value` pairs of a login module, such as `Module required username="ann" password='a b';`.
fn jaas_options(mut config: &str) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    while let Some((before, after)) = config.split_once('=') {
        let name = before.split_whitespace().next_back().unwrap_or_default();
        let mut rest = after.trim_start().chars();
        let mut value = String::new();
        match rest.next() {
            Some(quote @ ('"' | '\'')) => {
                while let Some(letter) = rest.next().filter(|letter| *letter != quote) {
                    value.extend(if letter == '\\' { rest.next() } else { Some(letter) });
                }
            }
            first => value.extend(
                first
                    .into_iter()
                    .chain(&mut rest)
                    .take_while(|letter| !letter.is_whitespace() && *letter != ';'),
            ),
        }
        options.insert(name.to_owned(), value);
        config = rest.as_str();
    }
    options
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const LOGIN: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n";

    fn read(text: &str) -> Properties {
        let mut properties = Properties::default();
        properties.read(text).unwrap();
        properties
    }

    fn login(properties: &mut Properties) -> [String; 2] {
        let Ok((None, Some(Sasl::Password { user, password, .. }))) = properties.security() else {
            panic!("expected a password without TLS");
        };
        [user, password]
    }

    #[test]
    fn login_is_read_from_a_java_file() {
        let mut properties = read(
            "# C:\\users\rsecurity.protocol sasl_\\\r\n  plaintext\nsasl.mechanism: PL\\u0041IN\nacks=all\nstray\n\
             sasl.jaas.config=Module required \\\n  username='password=x' \\\n  password\\=\"a \\\\\"=;\";",
        );
        assert_eq!(login(&mut properties), ["password=x", "a \"=;"]);
        assert!(properties.unused().eq(["acks"]));
        let unquoted = format!("{LOGIN}sasl.jaas.config=Module required username = ann password=secret;");
        assert_eq!(login(&mut read(&unquoted)), ["ann", "secret"]);
    }

    #[test]
    fn login_of_librdkafka_has_no_escapes() {
        let text = format!("sasl.username=corp\\user\r\nsasl.password=a\\tb\\\r\n{LOGIN}");
        assert_eq!(login(&mut read(&text)), [r"corp\user", r"a\tb\"]);
    }

    #[test]
    fn key_with_an_invisible_character_is_refused() {
        for text in
            ["a=1\n\u{feff}security.protocol=SSL", "a=1\ns\0e\0c\0=\0", "a=1\n\"security.protocol\": 1"]
        {
            assert!(Properties::default().read(text).unwrap_err().starts_with("line 2: "));
        }
    }

    #[test]
    fn security_property_that_would_be_ignored_is_refused() {
        let password = format!("{LOGIN}sasl.username=u\nsasl.password=p\n");
        let tls = "security.protocol=SSL\nssl.ca.location=ca.pem\n";
        for (before, key, value) in [
            ("", "ssl.ca.location", "ca.pem"),
            ("", "sasl.password", "p"),
            ("", "consumer.security.protocol", "SSL"),
            ("", "KAFKA_SECURITY_PROTOCOL", "SSL"),
            (tls, "ssl.keystore.key", "-----BEGIN"),
            (tls, "ssl.truststore.location", "other.pem"),
            (tls, "ssl.truststore.type", "JKS"),
            (tls, "ssl.key.location", "key-without-certificate.pem"),
            (tls, "ssl.crl.location", "crl.pem"),
            (tls, "ssl.cipher.suites", "TLS_AES_256_GCM_SHA384"),
            (tls, "ssl.enabled.protocols", "TLSv1.3"),
            (tls, "ssl.endpoint.identification.algorithm", "ldaps"),
            (tls, "enable.ssl.certificate.verification", "no"),
            (password.as_str(), "sasl.client.callback.handler.class", "Handler"),
            (password.as_str(), "sasl.jaas.config", "Module required tokenauth=true;"),
        ] {
            let error = read(&format!("{before}{key}={value}")).security().err().expect(key);
            assert!(error.contains(key), "{error}");
        }
    }
}
